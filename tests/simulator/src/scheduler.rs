//! One thread for everything: shards, kernels and clients get their turns in an order that the seed
//! chooses.

mod crashes;
mod ending;
mod in_step;
mod replicating;
mod requests;

use std::cell::RefCell;
use std::rc::Rc;

use crate::canary::Canary;
use crate::cluster::{Cluster, Standing};
use crate::network::Network;
use crate::shards_under_test::{Data, ShardsUnderTest, Storage};
use ringway_checker::chance::Chance;
use ringway_checker::clients::glutton::Glutton;
use ringway_checker::clients::queues::{HOUR_MS, QueuePlan};
use ringway_checker::clients::script::{Script, Scripted};
use ringway_checker::clients::sweeper::Sweeper;
use ringway_checker::clients::vandal::Vandal;
use ringway_checker::clients::worker::{Habits, Worker};
use ringway_checker::clients::{ClientSide, Found, Outside};
use ringway_checker::{Checker, Event};
use ringway_shards::queue::partitions::Partitions;

pub(crate) use in_step::Observed;

/// Longest that a shard gets no turn, in nanoseconds.
const STARVED_NS_MAX: usize = 60_000_000;
/// Longest stall of the whole machine, in nanoseconds.
const STALL_NS_MAX: u64 = 60_000_000;
/// Longest jump of the clock when nothing moves, in nanoseconds.
const JUMP_NS_MAX: u64 = 5_000_000;
/// Rounds without an event after which the clock may jump.
const QUIET_ROUNDS: u32 = 3;
/// Nanoseconds within which a calm plane has answered everything, and within which it gives up
/// every lease: half a second where 400 seeds needed 0.14 s at most, since no wait or lease of a
/// run is longer than 60 ms. A shard that is woken only by some later timer is caught by this.
const ANSWERED_NS: u64 = 500_000_000;
/// Nanoseconds after which a shard repeats a read that has failed.
const REREAD_NS: u64 = 1_000_000_000;
/// Nanoseconds within which every message is there: a step of the wall clock is noticed after a
/// second at the latest.
const COMES_NS: u64 = 1_500_000_000;
/// The same after a restart, which gives leases of subscriptions five seconds.
const RESTARTED_NS: u64 = 6_000_000_000;
/// Nanoseconds within which all scripts end: a step that has failed often pauses for 30 s, and
/// may fail again.
const SCRIPTS_NS: u64 = 300_000_000_000;
/// Nanoseconds within which everything ends: connections linger for a second at most.
const ENDED_NS: u64 = 3_000_000_000;

/// Smallest steps of the wall clock, in milliseconds.
const SLEW_MS: u64 = 40;

/// Bytes of a pipe or a buffer that count as wide.
const WIDE_BYTES: usize = 64 << 10;
/// Things left open that a failure names.
const OPEN_SHOWN_MAX: usize = 20;

/// A shard between two turns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Sleep {
    Awake,
    /// It has said that it will sleep and looks once more for work.
    Announced,
    Asleep {
        deadline_ns: Option<u64>,
    },
}

/// A plane, its clients and what lies between them.
pub struct Scheduler {
    /// Everything outside the shards.
    pub network: Rc<RefCell<Network>>,
    /// The shards.
    pub shards: ShardsUnderTest,
    /// What clients saw.
    pub checker: Checker,
    sleep: Vec<Sleep>,
    /// Of the layout, if the shards run on a cluster.
    standing: Standing,
    starved_until_ns: Vec<u64>,
    workers: Vec<Worker>,
    vandals: Vec<Vandal>,
    glutton: Option<Glutton>,
    sweeper: Sweeper,
    scripts: Vec<Scripted>,
    chance: Chance,
    connections: u64,
    messages: u64,
    found: Found,
}

impl Scheduler {
    /// So many shards with clients drawn by `chance`. `cluster` creates the hosts for their
    /// partitions, if they run on a cluster.
    pub fn new(
        network: Rc<RefCell<Network>>,
        shards: usize,
        plans: Rc<[QueuePlan]>,
        mut chance: Chance,
        cluster: impl FnOnce(Partitions) -> Option<Box<dyn Cluster>>,
    ) -> Self {
        let workers = chance.between(1, 8);
        let vandals = if chance.once_in(2) { chance.between(1, 3) } else { 0 };
        let faults = network.borrow().faults().clone();
        let narrowest = faults.buffers[0].1.min(faults.pipe_bytes);
        // Through narrow pipes and small buffers its appetite would not fit the steps of a run.
        let wide = faults.pipe_bytes >= WIDE_BYTES && faults.buffers[1].1 >= WIDE_BYTES;
        let glutton = wide.then(|| Glutton::new(chance.fork(), shards));
        let worker = |_| Worker::new(chance.fork(), plans.clone(), shards, narrowest);
        let workers = (0..workers).map(worker).collect();
        let vandals = (0..vandals).map(|_| Vandal::new(chance.fork(), shards + 1)).collect();
        // Names stay in their partition when they are renamed if it is one of 12, 6, 4, 3, 2 or 1.
        let partitions = Partitions::new(chance.pick(&[shards, shards, 6, 12]), shards);
        let storage = match cluster(partitions) {
            Some(cluster) => Storage::Cluster(cluster),
            None if faults.stores => {
                Storage::Data(Box::new(Data::new(chance.between(1, u64::MAX >> 1))))
            }
            None => Storage::Memory,
        };
        Self {
            shards: ShardsUnderTest::new(&network, partitions, storage),
            standing: Standing::Serves,
            network,
            checker: Checker::new(),
            sleep: vec![Sleep::Awake; shards],
            starved_until_ns: vec![0; shards],
            workers,
            vandals,
            glutton,
            sweeper: Sweeper::new(chance.fork(), plans, shards),
            scripts: Vec::new(),
            chance,
            connections: 0,
            messages: 1,
            found: Found::default(),
        }
    }

    /// Leaves only a few workers, which have these habits.
    pub fn keep_to(&mut self, habits: Habits) {
        let workers = self.workers.drain(..).take(self.chance.between(1, 4) as usize);
        self.workers = workers.map(|worker| worker.with_habits(habits)).collect();
        (self.vandals, self.glutton) = (Vec::new(), None);
    }

    /// Adds a client that follows a script.
    pub fn run_script(&mut self, script: Box<dyn Script>, chance: Chance) {
        self.scripts.push(Scripted::new(script, chance, self.sleep.len()));
    }

    /// Adds what the shards themselves have counted to the network's tally.
    pub fn tally_shards(&mut self) {
        let mut network = self.network.borrow_mut();
        for (name, count) in self.shards.figures() {
            network.count_many(name, count);
        }
    }

    /// How many connections and messages clients have made.
    pub fn totals(&self) -> (u64, u64) {
        (self.connections, self.messages - 1)
    }

    /// Lets the world run wild for so many steps.
    pub fn run(&mut self, steps: u64) {
        self.set_wall(0);
        for _ in 0..steps {
            self.pass_time();
            self.crash_at_times();
            self.replicate_at_times();
            let shard = self.chance.below(self.sleep.len());
            match self.chance.below(10) {
                0..=2 => self.visit(shard),
                3..=5 => self.network.borrow_mut().progress(shard),
                _ => self.visit_client(),
            }
            if !self.scripts.is_empty() && self.chance.once_in(20) {
                self.with_outside(|outside, this| {
                    this.scripts.iter_mut().for_each(|script| script.step(outside));
                });
            }
        }
    }

    fn pass_time(&mut self) {
        let mut by_ns = self.chance.between(0, 4_000);
        if self.chance.once_in(100) {
            by_ns += self.chance.between(0, 1_000_000);
        }
        let faults = self.network.borrow().faults().clone();
        if self.chance.happens(faults.stall) {
            by_ns += self.chance.between(1, STALL_NS_MAX);
            self.network.borrow_mut().count("stalls");
        }
        self.network.borrow_mut().advance(by_ns);
        if self.chance.happens(faults.clock_step) {
            let little = self.chance.between(0, 2 * SLEW_MS) as i64 - SLEW_MS as i64;
            let hour = HOUR_MS as i64;
            let ahead_ms = self.chance.pick(&[-hour, 0, hour]) + little;
            self.set_wall(ahead_ms);
            self.network.borrow_mut().count("steps of the wall clock");
        }
        if self.chance.happens(faults.full_disk) {
            self.shards.fill_disk(self.chance.once_in(2));
        }
        if self.chance.happens(faults.starved_shard) {
            let shard = self.chance.below(self.sleep.len());
            let until_ns = self.chance.magnitude(STARVED_NS_MAX) as u64;
            self.starved_until_ns[shard] = self.network.borrow().now_ns() + until_ns;
            self.network.borrow_mut().count("starved shards");
        }
    }

    fn set_wall(&mut self, ahead_ms: i64) {
        let mut network = self.network.borrow_mut();
        network.set_wall(ahead_ms);
        let (at_ns, wall_ms) = (network.now_ns(), network.wall_ms());
        self.checker.record(Event::Clock { at_ns, wall_ms });
    }

    /// A shard gets its turn, goes to sleep, or sleeps on.
    fn visit(&mut self, shard: usize) {
        if self.shards.tend_files() {
            return self.crash_with(false);
        }
        if self.network.borrow().now_ns() < self.starved_until_ns[shard] {
            return;
        }
        match self.sleep[shard] {
            Sleep::Awake => {
                if !self.turn(shard) {
                    self.network.borrow_mut().set_parked(shard, true);
                    self.sleep[shard] = Sleep::Announced;
                }
            }
            Sleep::Announced => {
                let deadline_ns = self.shards.next_deadline(shard);
                if self.shards.has_work(shard) {
                    self.wake(shard);
                } else {
                    self.network.borrow_mut().count("parks");
                    self.sleep[shard] = Sleep::Asleep { deadline_ns };
                }
            }
            Sleep::Asleep { deadline_ns } => {
                if self.wakes(shard, deadline_ns) {
                    self.wake(shard);
                }
            }
        }
    }

    fn wakes(&mut self, shard: usize, deadline_ns: Option<u64>) -> bool {
        let mut network = self.network.borrow_mut();
        let now_ns = network.now_ns();
        let due = deadline_ns.is_some_and(|deadline_ns| deadline_ns <= now_ns)
            && network.canary() != Some(Canary::DeadlineIgnored);
        let spurious = network.faults().spurious_wake;
        let rung = network.hear_doorbell(shard);
        due || rung || network.pending(shard) || self.chance.happens(spurious)
    }

    fn wake(&mut self, shard: usize) {
        self.network.borrow_mut().set_parked(shard, false);
        self.sleep[shard] = Sleep::Awake;
    }

    fn visit_client(&mut self) {
        let (workers, vandals) = (self.workers.len(), self.vandals.len());
        let client = self.chance.below(workers + vandals + usize::from(self.glutton.is_some()));
        self.with_outside(|outside, this| {
            if client < workers {
                this.workers[client].step(outside);
            } else if client < workers + vandals {
                this.vandals[client - workers].step(outside);
            } else {
                this.glutton.iter_mut().for_each(|glutton| glutton.step(outside));
            }
        });
    }

    /// Lends clients what they reach outside themselves.
    fn with_outside(&mut self, act: impl FnOnce(&mut Outside<'_>, &mut Clients<'_>)) {
        let Self { network, checker, connections, messages, found, .. } = self;
        let Self { workers, vandals, glutton, sweeper, scripts, .. } = self;
        let mut network = network.borrow_mut();
        let network = &mut *network;
        let mut outside = Outside { network, checker, connections, messages, found };
        act(&mut outside, &mut Clients { workers, vandals, glutton, sweeper, scripts });
    }
}

/// All clients.
struct Clients<'a> {
    workers: &'a mut Vec<Worker>,
    vandals: &'a mut Vec<Vandal>,
    glutton: &'a mut Option<Glutton>,
    sweeper: &'a mut Sweeper,
    scripts: &'a mut Vec<Scripted>,
}

//! Scripts for three pools of one queue during a deploy. The old one refuses every other job, and
//! one freezes with its first job. Each job has to run, and a refusal must cost it no attempt.
//! Only the new pool declares the queue with options, which it has to get also if it is not first.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use ringway_protocol::options::PoolKind;
use ringway_protocol::reply::Delivery;
use ringway_protocol::request::{Finish, Outcome, Range, Subscribe};
use ringway_protocol::{Attribute, Code, GroupId, LeaseId, QueueId, QueueOptions, Reply, Request};
use ringway_requests::definition::Patch;
use ringway_requests::words::{Ask, Declare, FIRST_PARTITION, Passed, Refuse, from_json, to_json};

use super::relay::has_messages;
use super::script::{Script, Turn};

const JOBS: u8 = 24;
/// Nanoseconds between two signs of life, and until the job of a frozen pool has to be elsewhere.
const LIFE_NS: u64 = 1_000_000_000;
const RETURNED_NS: u64 = 60_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Role {
    /// It puts the jobs, and can run all of them.
    New,
    Old,
    Freezing,
}

/// What the pools know together. The payload of a job is its number.
#[derive(Default, Debug)]
struct Deploy {
    subscribed: BTreeSet<Role>,
    /// Each end of a subscription can cost an attempt.
    ended_subscriptions: u32,
    puts: u8,
    is_all_put: bool,
    stored: BTreeSet<u8>,
    run: BTreeSet<u8>,
    deliveries: BTreeMap<u8, u32>,
    /// The job of the frozen pool, and when it arrived.
    frozen: Option<(u8, u64)>,
    /// The working pools that have seen the empty queue after the last put.
    finished: BTreeSet<Role>,
}

/// One of the pools.
#[derive(Debug)]
pub struct Pool {
    role: Role,
    deploy: Rc<RefCell<Deploy>>,
    queue: Option<QueueId>,
    has_asked_to_subscribe: bool,
    /// Its jobs, each with its lease and its index there.
    held: VecDeque<(u8, LeaseId, u32)>,
    /// When it last asked for the figures, and whether all jobs had been put then.
    looked: (u64, bool),
}

impl Pool {
    /// Creates the three pools.
    pub fn all() -> [Self; 3] {
        let deploy = Rc::default();
        [Role::New, Role::Old, Role::Freezing].map(|role| {
            let (queue, has_asked_to_subscribe, held, looked) = Default::default();
            Self { role, deploy: Rc::clone(&deploy), queue, has_asked_to_subscribe, held, looked }
        })
    }
}

impl Script for Pool {
    fn queues(&self) -> &'static [&'static str] {
        &["deployed"]
    }

    fn is_done(&self) -> bool {
        self.deploy.borrow().finished.len() == 2
    }

    fn ask(&mut self, turn: &mut Turn<'_, '_>) {
        let (mut deploy, now_ns) = (self.deploy.borrow_mut(), turn.outside.network.now_ns());
        let Some(queue) = self.queue else {
            let options = QueueOptions { deliveries_max: 0, ..QueueOptions::default() };
            let options = (self.role == Role::New).then_some(options);
            return turn.ask(Request::Declare { name: self.queues()[0], options });
        };
        deploy.is_all_put |= self.role == Role::New && deploy.puts == JOBS;
        if self.role == Role::Freezing && deploy.frozen.is_some() {
            return;
        }
        if !turn.is_subscribed() {
            let is_again = std::mem::replace(&mut self.has_asked_to_subscribe, true);
            deploy.ended_subscriptions += u32::from(is_again);
            self.held.clear();
            let kind = turn.chance.pick(&[PoolKind::Processes, PoolKind::SharedProcess]);
            let messages = if self.role == Role::Freezing { 1 } else { turn.chance.pick(&[1, 4]) };
            let (group, lease_ms) = (GroupId::DEFAULT, kind.lease_ms());
            let subscribe =
                Subscribe { queue, group, messages, bytes: 0, batch_max: 0, lease_ms, rate: 0 };
            turn.ask(Request::Subscribe(subscribe));
        } else if let Some(&(job, lease, index)) = self.held.front() {
            if self.role == Role::Old && job % 2 == 1 {
                let ask = to_json(&Ask::Refuse(Refuse { lease: lease.0, index }));
                return turn.ask(Request::Control { queue, ask: &ask });
            }
            deploy.run.insert(job);
            let range = Range { first: index, count: 1 };
            turn.ask(Request::Finish(Finish { queue, lease, range, outcome: Outcome::Done(&[]) }));
        } else if self.role == Role::New && deploy.subscribed.len() == 3 && deploy.puts < JOBS {
            deploy.puts += 1;
            let attributes = turn.chance.few(&[Attribute::Key(b"k"), Attribute::Priority(3)], 1);
            turn.put(queue, &attributes, &[deploy.puts]);
        } else if now_ns >= self.looked.0 + LIFE_NS {
            self.looked = (now_ns, deploy.is_all_put);
            turn.ask(Request::Stat { queue: Some(queue) });
        }
    }

    fn learn(&mut self, reply: Reply<'_>, turn: &mut Turn<'_, '_>) {
        let deploy = Rc::clone(&self.deploy);
        let deploy = &mut *deploy.borrow_mut();
        match reply {
            Reply::Declared { queue, created } => {
                self.queue = Some(queue);
                if self.role == Role::New && !created {
                    turn.outside.network.count("queues that a pool created first");
                    turn.ask(Request::Describe { queue });
                }
            }
            Reply::Described(queue) => turn.expect(queue.options.deliveries_max == 0, || {
                format!("a declaration has not set its options: {queue:?}")
            }),
            Reply::Subscribed { .. } => _ = deploy.subscribed.insert(self.role),
            Reply::Put(_) => _ = deploy.stored.insert(deploy.puts),
            Reply::Delivery(delivery) => self.receive(&delivery, deploy, turn),
            Reply::Settled(..) => _ = self.held.pop_front(),
            Reply::Refused { code: Code::Conflict, .. } if self.queue.is_none() => {
                let options = Patch::new().with("deliveries_max", 0_u64);
                let declare = Declare { restores: true, ..Declare::new(self.queues()[0], options) };
                let ask = to_json(&Ask::Declare(declare));
                turn.ask(Request::Control { queue: QueueId(FIRST_PARTITION), ask: &ask });
            }
            // The next declaration shows whether the server could restore the options.
            Reply::Control(_) if self.queue.is_none() => turn.rest(),
            Reply::Control(json) => {
                let job = self.held.pop_front();
                turn.expect(from_json(json) != Ok(Passed::Last), || {
                    format!("{job:?} fails although a pool can run it")
                });
                turn.outside.network.count("jobs that a pool refused");
            }
            Reply::Figures(figures) if self.looked.1 && !has_messages(&figures) => {
                if self.role != Role::Freezing {
                    deploy.finished.insert(self.role);
                }
                if deploy.finished.len() == 2 {
                    deploy.judge(turn);
                }
            }
            Reply::Refused { .. } => turn.rest(),
            _ => {}
        }
    }
}

impl Pool {
    fn receive(&mut self, delivery: &Delivery<'_>, deploy: &mut Deploy, turn: &mut Turn<'_, '_>) {
        let (Some(records), now_ns) = (delivery.records, turn.outside.network.now_ns()) else {
            return;
        };
        let counts = delivery.runs().flat_map(|run| (0..run.count).map(move |_| run.deliveries));
        for (index, (record, count)) in (0..).zip(records.iter().zip(counts)) {
            let job = record.payload[0];
            deploy.deliveries.insert(job, count);
            self.held.push_back((job, delivery.lease, index));
            if self.role == Role::Freezing {
                deploy.frozen = Some((job, now_ns));
                turn.excuse();
            } else if let Some((_, since_ns)) = deploy.frozen.filter(|it| it.0 == job) {
                turn.expect(now_ns - since_ns < RETURNED_NS, || {
                    "a frozen pool kept its job".into()
                });
                turn.outside.network.count("jobs that left a frozen pool");
            }
        }
    }
}

impl Deploy {
    fn judge(&self, turn: &mut Turn<'_, '_>) {
        turn.expect(self.stored.is_subset(&self.run), || format!("a job is lost: {self:?}"));
        for (job, count) in &self.deliveries {
            let was_frozen = self.frozen.is_some_and(|it| it.0 == *job);
            turn.expect(*count <= 1 + u32::from(was_frozen) + self.ended_subscriptions, || {
                format!("job {job} has lost an attempt without a cause: {self:?}")
            });
        }
    }
}

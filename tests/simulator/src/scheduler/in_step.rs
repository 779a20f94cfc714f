//! A schedule in which the plane finishes all work after each step of a client.

use ringway_checker::clients::ClientSide;
use ringway_checker::{Answer, Moment};
use ringway_protocol::reply::GROUP_COLUMNS;
use ringway_shards::queue::wheel::TICK_NS;

use super::{Scheduler, Sleep};

/// One step here does about as much as so many of a random schedule, and takes their time.
const STEPS_TOGETHER: u64 = 10;
const STEP_NS_MAX: u64 = 200_000;
/// The plane has finished when no shard has worked or waited for the disk in so many rounds.
const IDLE_ROUNDS: u32 = 2;
const ROUNDS_MAX: u32 = 100_000;

/// The results that a fast path must not change.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Observed {
    Answer(Moment, Answer),
    /// The figures of each group of each queue after a step.
    Groups(Vec<Vec<u64>>),
    /// The next results may come from payloads that were read from the disk.
    FirstRead,
    /// Leases have also expired. Other messages pass a suspect whose record has to be read.
    ColdSuspects,
}

impl Scheduler {
    pub(crate) fn run_in_step(&mut self, steps: u64) -> Vec<Observed> {
        let (mut observed, mut has_read) = (Vec::new(), false);
        self.set_wall(0);
        for _ in 0..steps / STEPS_TOGETHER {
            self.reach_next_step();
            self.finish_work();
            self.checker.answers = Some(Vec::new());
            self.visit_client();
            self.finish_work();
            self.with_outside(|outside, this| {
                this.scripts.iter_mut().for_each(|it| it.step(outside))
            });
            if !has_read && self.network.borrow().tally().contains_key("whole reads") {
                has_read = true;
                observed.push(Observed::FirstRead);
            }
            let groups = self.shards.groups();
            let expired = GROUP_COLUMNS[1..].iter().position(|it| *it == "expired_leases");
            if has_read && groups.iter().any(|it| it[expired.expect("it is a column")] > 1) {
                observed.push(Observed::ColdSuspects);
            }
            let mut answers = self.checker.answers.take().unwrap_or_default();
            answers.sort_by_key(|(moment, _)| (moment.connection, moment.name));
            for (moment, mut answer) in answers {
                if let Answer::Delivered(delivered) = &mut answer {
                    // The id of a lease has no meaning.
                    delivered.lease = delivered.lease.min(1);
                }
                observed.push(Observed::Answer(moment, answer));
            }
            observed.push(Observed::Groups(groups));
        }
        self.sleep.fill(Sleep::Awake);
        observed
    }

    /// A start from a log fires the timers of the current tick at once, and one from a checkpoint
    /// at the end of the tick. Runs differ in their checkpoints, so a start waits for that end.
    fn reach_next_step(&mut self) {
        let before_ns = self.network.borrow().now_ns();
        (0..STEPS_TOGETHER).for_each(|_| self.crash_at_times());
        let now_ns = self.network.borrow().now_ns();
        let has_restarted = now_ns > before_ns;
        let mut next_ns = now_ns + self.chance.between(0, STEP_NS_MAX);
        if has_restarted {
            next_ns = next_ns.next_multiple_of(TICK_NS);
        }
        self.network.borrow_mut().advance(next_ns - now_ns);
    }

    pub(super) fn finish_work(&mut self) {
        let mut idle = 0;
        for _ in 0..ROUNDS_MAX {
            let events = self.network.borrow().trace().events();
            self.shards.tend_files();
            let mut is_busy = false;
            for shard in 0..self.sleep.len() {
                self.network.borrow_mut().advance(0);
                self.network.borrow_mut().progress_all(shard);
                is_busy |= self.turn(shard) || self.network.borrow().pending(shard);
            }
            is_busy |=
                self.shards.waits_for_disk() || self.network.borrow().trace().events() > events;
            idle = if is_busy { 0 } else { idle + 1 };
            if idle == IDLE_ROUNDS {
                return;
            }
        }
        panic!("the plane never finishes its work");
    }
}

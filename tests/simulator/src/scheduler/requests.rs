//! A run in which the [generator](ringway_generator) sends any request, in place of the clients
//! whose messages the checker follows.

use ringway_checker::clients::ClientSide;
use ringway_generator::{Generator, Stage, drain};

use super::*;

/// One step in so many compares the stores with their replays.
const STEPS_PER_REPLAY: u32 = 150;
/// One step in so many lets time pass for the timers of queues, up to so many nanoseconds.
const JUMPS: [(u32, usize); 2] = [(100, 30_000_000), (1_500, 1_500_000_000)];
/// A request whose refusal is judged takes the place of so many steps.
const STEPS_PER_JUDGED_REQUEST: u64 = 20;
/// The load ends early at such a backlog. The checks after each turn visit all of its segments, so
/// that the drain of a larger one can take the time of a thousand seeds.
const MESSAGES_MAX: u64 = 1_500;

/// The logs that may stay in a directory without queues, since they are not worth a checkpoint.
const SLACK_BYTES: u64 = 1 << 20;

impl Scheduler {
    /// Lets the generator send requests for so many steps. With `judges_refusals`, the plane
    /// finishes each request before the next one, and a refused one must leave all queues as they
    /// were.
    pub(crate) fn run_requests(
        &mut self,
        generator: &mut Generator,
        steps: u64,
        judges_refusals: bool,
    ) {
        (self.workers, self.vandals, self.glutton) = Default::default();
        self.set_wall(0);
        for step in 0..steps {
            if self.shards.messages() > MESSAGES_MAX {
                break;
            }
            self.pass_time();
            if let Some((_, most_ns)) = JUMPS.into_iter().find(|it| self.chance.once_in(it.0)) {
                self.network.borrow_mut().advance(self.chance.between(1, most_ns as u64));
            }
            self.crash_at_times();
            self.replicate_at_times();
            let shard = self.chance.below(self.sleep.len());
            match self.chance.below(10) {
                _ if judges_refusals && step % STEPS_PER_JUDGED_REQUEST > 0 => continue,
                _ if judges_refusals => self.judge_request(generator),
                0..=3 => self.visit(shard),
                4..=5 => self.network.borrow_mut().progress(shard),
                6 => self.network.borrow_mut().progress_all(shard),
                _ => self.with_outside(|outside, _| generator.step(outside)),
            }
            if self.chance.once_in(if judges_refusals { 10 } else { STEPS_PER_REPLAY }) {
                self.shards.check_replays();
            }
        }
        self.sleep.fill(Sleep::Awake);
    }

    fn judge_request(&mut self, generator: &mut Generator) {
        let mut step = |this: &mut Self, is_active| {
            generator.is_active = is_active;
            this.with_outside(|outside, _| generator.step(outside));
            this.finish_work();
            generator.is_last_refused()
        };
        step(self, false);
        let (before, (packed, states)) = (self.shards.facts(), self.shards.instances());
        if !step(self, true) && step(self, false) {
            // A request that reads a finished instance from the disk lets it be packed, which
            // changes only how it is stored.
            let instances = self.shards.instances();
            if instances.0 > packed && instances.1 == states {
                return;
            }
            let after = self.shards.facts();
            let (gone, new) = (&before - &after, &after - &before);
            assert!(before == after, "a refused request has changed {gone:?} to {new:?}");
            self.network.borrow_mut().count("refusals that changed nothing");
        }
    }

    /// Lets workers finish all work in the calm world, after which the room has to return.
    pub(crate) fn drain(&mut self, generator: &mut Generator) -> Result<(), String> {
        self.shards.thinned_steps = Some(0);
        drain(generator, &mut Calm { scheduler: self, quiet: 0 })?;
        let [done, refused] = generator.totals();
        self.network.borrow_mut().count_many("generated requests carried out", done);
        self.network.borrow_mut().count_many("generated requests refused", refused);
        self.shards.check_replays();
        if self.shards.directory().is_some() { self.await_room(SLACK_BYTES) } else { Ok(()) }
    }
}

struct Calm<'a> {
    scheduler: &'a mut Scheduler,
    quiet: u32,
}

impl Stage for Calm<'_> {
    fn lend(&mut self, act: &mut dyn FnMut(&mut Outside<'_>)) {
        self.scheduler.with_outside(|outside, _| act(outside));
    }

    fn pass(&mut self) {
        self.scheduler.pass_round(&mut self.quiet);
    }

    fn rest(&mut self, ns: u64) {
        let until_ns = self.scheduler.network.borrow().now_ns() + ns;
        while self.scheduler.network.borrow().now_ns() < until_ns {
            self.pass();
        }
        self.quiet = 0;
        if self.scheduler.chance.once_in(STEPS_PER_REPLAY / 4) {
            self.scheduler.shards.check_replays();
        }
    }
}

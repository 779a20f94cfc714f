//! The end of a run: everything is answered, every message comes, and connections close.

use ringway_shards::limits::CHECKPOINT_RATE_BYTES;

use super::*;
use crate::backlog::Account;

/// After a read, the requests that have waited for it are served within this time.
const SERVED_NS: u64 = 10_000_000;
/// Nanoseconds within which the files of consumed messages are freed.
const ROOM_NS: u64 = 30_000_000_000;

impl Scheduler {
    /// Ends all faults, and lets clients send no new requests.
    pub fn calm(&mut self) {
        if self.network.borrow().disk.has_failed() {
            // A shard will hear of it and end the process.
            self.crash();
        }
        self.calm_cluster();
        self.shards.fill_disk(false);
        self.network.borrow_mut().calm();
        // Every time of day for which a message was scheduled has come.
        self.set_wall(2 * HOUR_MS as i64);
        self.with_outside(|outside, this| {
            this.workers.iter_mut().for_each(|worker| worker.calm(outside));
            this.glutton.iter_mut().for_each(Glutton::calm);
        });
        for mut vandal in std::mem::take(&mut self.vandals) {
            self.with_outside(|outside, _| vandal.calm(outside));
        }
    }

    /// Runs the calm world until every request is answered.
    pub fn settle_requests(&mut self) -> Result<(), String> {
        self.settle("every request is answered in time", ANSWERED_NS, Self::is_answered)
    }

    /// Runs the calm world until all scripts have ended and deleted their queues.
    pub fn end_scripts(&mut self) -> Result<(), String> {
        self.settle("every script ends", SCRIPTS_NS, |this| {
            this.scripts.iter().all(Scripted::is_done)
        })
    }

    /// Runs the calm world until the sweeper has emptied every queue.
    pub fn sweep(&mut self) -> Result<(), String> {
        // What clients that went had put may still be on its way into the queues.
        self.settle("the connections of clients that went are closed in time", ENDED_NS, |this| {
            !this.network.borrow().any_abandoned()
        })?;
        let within_ns = if self.shards.store() { RESTARTED_NS } else { COMES_NS };
        self.settle("every queue is emptied in time", within_ns, |this| this.sweeper.is_done())
    }

    /// Lets the client with the backlog consume it, after the other queues are empty. Returns the
    /// bytes that were read and written meanwhile.
    pub(crate) fn consume_backlog(&mut self, account: &Account) -> Result<[u64; 2], String> {
        self.sweep()?;
        let bytes = |this: &Self| {
            let disk = &this.network.borrow().disk;
            [disk.reads.bytes, disk.written_bytes]
        };
        let before = bytes(self);
        account.is_calm.set(true);
        self.end_scripts()?;
        Ok([0, 1].map(|at| bytes(self)[at] - before[at]))
    }

    /// Runs the calm world until the directory has little more than the messages that are kept.
    pub fn await_room(&mut self, slack_bytes: u64) -> Result<(), String> {
        let queues = self.shards.queues();
        self.shards.directory().into_iter().for_each(|it| it.keep_real_pauses());
        // The pause before the next checkpoint grows with the last one.
        let bytes = self.shards.directory().map_or(0, |it| it.archive().checkpoint().bytes());
        let within_ns = ROOM_NS + 1_000_000_000 * (bytes / CHECKPOINT_RATE_BYTES);
        self.settle("room returns", within_ns, |this| this.shards.has_room(&queues, slack_bytes))
    }

    /// Disconnects all clients, sometimes after the plane has stopped. Runs until all is complete.
    pub fn end(&mut self) -> Result<(), String> {
        let shards = self.sleep.len();
        let holding = self.shards.holding();
        assert!(holding.is_empty(), "the sweeper found all queues empty, and yet: {holding:?}");
        if self.chance.once_in(2) {
            self.with_outside(|outside, this| {
                this.workers.iter_mut().for_each(|worker| worker.leave(outside));
                this.glutton.iter_mut().for_each(|glutton| glutton.leave(outside));
                this.sweeper.leave(outside);
                this.scripts.iter_mut().for_each(|script| script.leave(outside));
            });
            self.settle("every socket is closed in time", ENDED_NS, |this| {
                this.network.borrow().open_sockets().is_empty()
            })?;
        }
        self.network.borrow_mut().excuse_all();
        self.shards.stop();
        self.sleep.fill(Sleep::Awake);
        self.settle("every shard stops in time", ENDED_NS, |this| {
            let stopped = this.shards.have_stopped();
            if stopped {
                this.network.borrow_mut().close_listeners();
            }
            stopped && this.network.borrow().open_sockets().is_empty()
        })?;
        (0..shards).for_each(|shard| self.network.borrow().assert_nothing_held(shard));
        Ok(())
    }

    /// Tells the checker when requests have waited for the repeat of a read.
    pub fn note_stalls(&mut self) {
        for at_ns in &self.network.borrow().disk.reads.failures_ns {
            self.checker.note_stall(*at_ns..at_ns + REREAD_NS);
        }
    }

    /// Lets everything move until it is `done`, within so many nanoseconds of simulated time.
    fn settle(
        &mut self,
        what: &str,
        within_ns: u64,
        done: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let mut quiet = 0;
        let (mut came_to, mut until_ns) = ((0, usize::MAX), 0);
        let reread_ns = self.network.borrow().disk.reads.failed_ns().map_or(0, |at| at + REREAD_NS);
        loop {
            if done(self) {
                return Ok(());
            }
            let now_ns = self.network.borrow().now_ns();
            let comes_to = (self.sweeper.taken(), self.checker.outstanding().min(came_to.1));
            if until_ns == 0 || came_to != comes_to {
                // One message of a key at a time, or one put after the other that waits for room:
                // it may take long while it gets on.
                (came_to, until_ns) = (comes_to, now_ns.max(reread_ns) + within_ns);
            }
            if now_ns >= until_ns {
                break;
            }
            self.pass_round(&mut quiet);
        }
        let mut open: Vec<String> = self.workers.iter().flat_map(Worker::waiting).collect();
        open.push(self.sweeper.waiting());
        open.extend(self.scripts.iter().map(Scripted::waiting));
        open.extend(self.network.borrow().open_sockets());
        open.truncate(OPEN_SHOWN_MAX);
        let (open, sleep) = (open.join("; "), &self.sleep);
        Err(format!("it never came about that {what}: {open}; shards: {sleep:?}"))
    }

    /// Runs a round, and lets time pass. `quiet` counts the rounds without an event.
    pub(super) fn pass_round(&mut self, quiet: &mut u32) {
        let before = self.network.borrow().trace().events();
        self.round();
        let events = self.network.borrow().trace().events();
        *quiet = if events == before { *quiet + 1 } else { 0 };
        let by_ns = if *quiet > QUIET_ROUNDS { self.quiet_ns() } else { 1_000 };
        self.network.borrow_mut().advance(by_ns);
    }

    /// Everything gets on once.
    fn round(&mut self) {
        self.replicate();
        for shard in 0..self.sleep.len() {
            self.network.borrow_mut().progress_all(shard);
            // Turn, announce, sleep: three visits.
            for _ in 0..3 {
                if !self.shards.has_stopped(shard) {
                    self.visit(shard);
                }
            }
        }
        self.with_outside(|outside, this| {
            this.workers.iter_mut().for_each(|worker| worker.step(outside));
            this.glutton.iter_mut().for_each(|glutton| glutton.step(outside));
            this.scripts.iter_mut().for_each(|script| script.step(outside));
        });
        let abandoned = self.network.borrow().any_abandoned();
        if !abandoned && !self.workers.is_empty() && self.is_answered() && !self.awaits_reread() {
            self.with_outside(|outside, this| this.sweeper.step(outside));
        }
    }

    /// Returns true while the puts of a client that went can wait behind a failed read.
    fn awaits_reread(&self) -> bool {
        let network = self.network.borrow();
        network
            .disk
            .reads
            .failed_ns()
            .is_some_and(|at| network.now_ns() < at + REREAD_NS + SERVED_NS)
    }

    fn is_answered(&self) -> bool {
        let glutton = self.glutton.as_ref().is_none_or(Glutton::is_done);
        glutton && self.workers.iter().all(Worker::is_done)
    }

    /// How long nothing will happen.
    fn quiet_ns(&self) -> u64 {
        let network = self.network.borrow();
        let now_ns = network.now_ns();
        let deadline_ns = |sleep: &Sleep| match sleep {
            Sleep::Asleep { deadline_ns } => *deadline_ns,
            _ => None,
        };
        let deadlines = self.sleep.iter().filter_map(deadline_ns);
        let sweeper = Some(self.sweeper.rests_until_ns());
        let next = deadlines.chain(network.next_due_ns()).chain(sweeper);
        let next = next.filter(|due_ns| *due_ns > now_ns).min();
        next.map_or(JUMP_NS_MAX, |due_ns| due_ns - now_ns).min(JUMP_NS_MAX)
    }
}

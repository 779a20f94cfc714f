//! The interface of a shard to the loop that drives it and to the embedding program: whether it has
//! work, until when it may sleep, commands, lanes, and how long its turns take.

use hdrhistogram::Histogram;
use ringway_protocol::Kind;

use super::{Life, Shard};
use crate::lane::Command;
use crate::limits::LANE_ROUNDS_PER_TURN_MAX;
use crate::queue::stores::Stores;
use crate::stats::ShardStats;
use crate::storage::log::Log;
use crate::world::World;

/// Nanoseconds between two publications of the percentiles.
const PUBLISH_NS: u64 = 1_000_000_000;
/// The length in nanoseconds of the window over which the percentiles of requests are computed.
const REQUESTS_NS: u64 = 2_000_000_000;
/// A turn longer than this counts as this long, in nanoseconds.
const LONGEST_NS: u64 = 60_000_000_000;
/// Nanoseconds between two readings of the thread's CPU time, which needs a system call of 200 ns.
/// The CPU time is also read after each turn that took at least half of this interval.
const READ_NS: u64 = 1_000_000;

impl<W: World> Shard<W> {
    /// Returns true if a turn would find work. The loop checks this while it spins and before it
    /// sleeps.
    #[inline]
    pub fn has_work(&self) -> bool {
        let journal = self.performer.stores.journal();
        self.world.pending()
            || self.handoffs.has_arrivals()
            || self.handoffs.has_unsent(journal.committed())
            || self.lanes.have_arrivals(journal.committed())
            || self.executor.has_work()
            || !self.rearming.is_empty()
            || self.replies_left
            || !self.closing.is_empty()
            || self.operations.have_work(journal.committed())
            || self.log.as_ref().is_some_and(|log| log.has_work(&self.performer.stores))
            || self.loader.as_ref().is_some_and(|loader| loader.has_work())
            || self.proposer.as_ref().is_some_and(|it| it.has_work(&self.performer.stores))
            || self.must_hand_over()
            || self.unread.has_new_room
            || (self.operations.has_spent() && !self.stalled.is_empty())
    }

    /// Returns true if the disk is writing or syncing. The thread that does this may need the same
    /// CPU, so the shard should not spin.
    #[inline]
    pub fn waits_for_disk(&self) -> bool {
        self.log.as_ref().is_some_and(Log::waits_for_disk)
            || self.proposer.as_ref().is_some_and(|proposer| !proposer.is_quiet())
    }

    /// Publishes the CPU time of the thread before it sleeps, unless that was done a moment ago.
    pub fn read_cpu_time(&mut self) {
        let Self { turns, world, performer, .. } = self;
        turns.read_if_due(world.now_ns(), performer.stats(), || world.cpu_ns());
    }

    /// Records that the thread of the shard has slept.
    #[inline]
    pub fn slept(&mut self) {
        self.turns.slept();
    }

    /// Returns the monotonic clock as this turn read it.
    pub fn now_ns(&self) -> u64 {
        self.performer.now.ns
    }

    /// Returns when the next timer fires, on the world's clock.
    pub fn next_deadline(&self) -> Option<u64> {
        let deadlines = [
            self.performer.stores.next_deadline(),
            self.performer.stores.accounts_deadline(),
            self.timers.next_deadline(),
            self.executor.next_deadline(),
            self.listeners.retry_at(),
            self.log.as_ref().and_then(Log::next_deadline),
            self.loader.as_ref().and_then(|loader| loader.next_deadline()),
            self.next_look_while_stopping(),
            self.history.next_deadline(),
            self.unread.next_deadline().map(|look_ns| look_ns.max(self.admit_takes_ns)),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns the number of messages in all queues. During the shutdown, it counts only messages
    /// that would be lost if the shard stopped now.
    pub fn messages(&self) -> u64 {
        match self.life {
            Life::Serving => self.performer.stores.messages(),
            _ => self.performer.stores.messages_at_risk(),
        }
    }

    /// Returns the phase of the shard's shutdown.
    pub fn life(&self) -> Life {
        self.life
    }

    /// Returns the world, for the loop that drives the shard.
    pub fn world(&mut self) -> &mut W {
        &mut self.world
    }

    /// Returns the counters of this shard.
    pub fn stats(&self) -> &ShardStats {
        self.performer.stats()
    }

    /// Returns the stores of this shard.
    pub fn stores(&mut self) -> &mut Stores {
        &mut self.performer.stores
    }

    /// Carries out the commands of the process and the requests of lanes.
    #[inline]
    pub(super) fn serve_lanes(&mut self) {
        if !self.lanes.have_arrivals(self.performer.stores.journal().committed()) {
            return;
        }
        while let Some(command) = self.lanes.next_command() {
            self.worked(1);
            match command {
                Command::Lane(end) => self.lanes.add(end),
                Command::Drain => self.drain(),
                Command::Answer(to) => {
                    // The process may have stopped waiting.
                    let _ = to.try_send(());
                }
                Command::LeftOver(to) => {
                    // The process may have stopped waiting for the answer.
                    let _ = to.try_send(self.performer.stores.left_over());
                }
                Command::Users(users) => self.replace_users(users),
                Command::Stop => self.stop(),
            }
        }
        let served = self.lanes.serve(&mut self.performer);
        self.worked(served);
    }

    /// Gives threads their next jobs while they finish them faster than a turn takes, and no socket
    /// has work.
    #[inline]
    pub(super) fn feed_lanes(&mut self) {
        for _ in 0..LANE_ROUNDS_PER_TURN_MAX {
            let is_needed = self.world.pending() || self.handoffs.has_arrivals();
            if is_needed || !self.lanes.serve_after_push(&mut self.performer) {
                break;
            }
            self.answer();
        }
    }

    /// Sends the replies and messages for threads whose changes were committed in this turn.
    #[inline]
    pub(super) fn push_to_lanes(&mut self) {
        self.lanes.answer(self.performer.stores.journal().committed());
    }
}

/// The durations of a shard's turns that did some work, since it started.
///
/// This also measures how long the host kept the thread off its CPU during these turns, which
/// delays the shard as well.
#[derive(Debug)]
pub(crate) struct Turns {
    durations: Histogram<u64>,
    /// The durations without the time in which the thread was kept from its CPU.
    own: Histogram<u64>,
    /// The clock and the thread's CPU time when both were read last, if the thread has not slept
    /// since.
    read: Option<(u64, u64)>,
    /// When the CPU time is read again.
    read_at_ns: u64,
    published_ns: u64,
    /// The durations of requests in the last seconds.
    requests: Histogram<u64>,
    requests_until_ns: u64,
}

impl Turns {
    pub fn new() -> Self {
        let durations = Histogram::new_with_max(LONGEST_NS, 2).expect("the bounds are in order");
        Self {
            own: durations.clone(),
            requests: durations.clone(),
            requests_until_ns: 0,
            durations,
            read: None,
            read_at_ns: 0,
            published_ns: 0,
        }
    }

    /// Records a turn that began at `began_ns`, with its duration. `cpu_ns` reads the thread's CPU
    /// time.
    #[inline]
    pub fn note(
        &mut self,
        (began_ns, took_ns): (u64, u64),
        stats: &ShardStats,
        cpu_ns: impl FnOnce() -> u64,
    ) {
        let mut kept_off_ns = 0;
        if took_ns >= READ_NS / 2 || began_ns >= self.read_at_ns {
            kept_off_ns = self.read(began_ns + took_ns, stats, cpu_ns());
        }
        stats.longest_turn_ns.raise(took_ns);
        stats.busy_ns.add(took_ns);
        self.durations.saturating_record(took_ns);
        self.own.saturating_record(took_ns.saturating_sub(kept_off_ns));
        if began_ns.saturating_sub(self.published_ns) >= PUBLISH_NS {
            self.published_ns = began_ns;
            stats.turn_p9999_ns.set(self.durations.value_at_quantile(0.9999));
            stats.turn_own_p9999_ns.set(self.own.value_at_quantile(0.9999));
        }
    }

    /// Reads the thread's CPU time if the last reading is old enough.
    pub fn read_if_due(&mut self, now_ns: u64, stats: &ShardStats, cpu_ns: impl FnOnce() -> u64) {
        if now_ns >= self.read_at_ns {
            stats.cpu_ns.set(cpu_ns());
            self.read_at_ns = now_ns + READ_NS;
        }
    }

    /// Records the duration of a request.
    #[inline]
    pub fn note_request(&mut self, kind: Kind, took_ns: u64, now_ns: u64, stats: &ShardStats) {
        stats.durations.of(kind).add(took_ns);
        if now_ns >= self.requests_until_ns {
            self.publish_requests(now_ns, stats);
        }
        self.requests.saturating_record(took_ns);
    }

    /// Publishes the percentiles of the requests since the last call, and resets the histogram.
    #[cold]
    fn publish_requests(&mut self, now_ns: u64, stats: &ShardStats) {
        self.requests_until_ns = now_ns + REQUESTS_NS;
        if !self.requests.is_empty() {
            stats.request_p50_ns.set(self.requests.value_at_quantile(0.5));
            stats.request_p99_ns.set(self.requests.value_at_quantile(0.99));
            self.requests.reset();
        }
    }

    /// Records a reading of the CPU time. Returns the nanoseconds since the last reading in which
    /// the thread did not run.
    fn read(&mut self, now_ns: u64, stats: &ShardStats, cpu_ns: u64) -> u64 {
        stats.cpu_ns.set(cpu_ns);
        let kept_off_ns = self.read.map_or(0, |(then_ns, cpu_then_ns)| {
            now_ns.saturating_sub(then_ns).saturating_sub(cpu_ns.saturating_sub(cpu_then_ns))
        });
        stats.kept_off_ns.add(kept_off_ns);
        self.read = Some((now_ns, cpu_ns));
        self.read_at_ns = now_ns + READ_NS;
        kept_off_ns
    }

    /// Records that the thread has slept, so that this time does not count as taken by the host.
    #[inline]
    pub fn slept(&mut self) {
        self.read = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn what_the_host_took_is_told_apart_from_the_turn() {
        let (mut turns, stats) = (Turns::new(), ShardStats::default());
        turns.note((10 * MS, 0), &stats, || 5 * MS);
        turns.note((11 * MS, 6 * MS), &stats, || 8 * MS);
        assert_eq!((stats.longest_turn_ns.get(), stats.kept_off_ns.get()), (6 * MS, 4 * MS));
        let longest = |all: &Histogram<u64>| all.max() / MS;
        assert_eq!((longest(&turns.durations), longest(&turns.own)), (6, 2));
    }

    #[test]
    fn sleep_is_not_taken_by_the_host() {
        let (mut turns, stats) = (Turns::new(), ShardStats::default());
        turns.note((10 * MS, 0), &stats, || 5 * MS);
        turns.slept();
        turns.note((500 * MS, 2 * MS), &stats, || 7 * MS);
        assert_eq!((stats.kept_off_ns.get(), stats.cpu_ns.get()), (0, 7 * MS));
    }

    #[test]
    fn the_cpu_time_is_not_read_each_turn() {
        let (mut turns, stats) = (Turns::new(), ShardStats::default());
        turns.note((10 * MS, 0), &stats, || 5 * MS);
        turns.note((10 * MS + 10, 1), &stats, || unreachable!("it was read a moment ago"));
    }
}

//! A few figures of each queue in one table, and the rules by which a queue needs attention.
//!
//! A survey of 100,000 queues reads only this table. A row is renewed when the accounts count its
//! queue, so requests pay nothing for it. Rules that depend on time store when they will apply.
//! Times are seconds of the monotonic clock, counted from 1 so that 0 can stand for none.

use ringway_protocol::QueueId;
use ringway_protocol::name::is_internal;
use ringway_requests::attention::Cause;
use ringway_requests::survey::Totals;

use super::groups::Group;
use super::queue::Queue;
use crate::clock::Now;
use crate::log::dead_letter::QUEUE_HEADER;
use crate::log::logs::SCHEDULED;
use crate::log::segments::Segments;

/// The causes that a queue can have, the worst first.
pub(crate) const CAUSES: [Cause; 11] = [
    Cause::WorkersFail,
    Cause::Stuck,
    Cause::QueueFull,
    Cause::DeployFailed,
    Cause::WorkflowStuck,
    Cause::ScheduleRefused,
    Cause::MessagesExpire,
    Cause::LeasesExpire,
    Cause::DeadLetters,
    Cause::JobsFail,
    Cause::Paused,
];
/// Those that are events. They last for a while after the latest one.
const EVENTS: [Cause; 6] = [
    Cause::WorkersFail,
    Cause::DeployFailed,
    Cause::QueueFull,
    Cause::MessagesExpire,
    Cause::LeasesExpire,
    Cause::JobsFail,
];
const EVENT_SECONDS: u32 = 60;
/// Pools report each second.
const REPORT_SECONDS: u32 = 5;
/// Seconds without a delivery after which ready messages are stuck: if their subscribers have
/// left, if no consumer holds a message, and otherwise.
pub(crate) const LEFT_SECONDS: u32 = 15;
const IDLE_SECONDS: u32 = 60;
const BUSY_SECONDS: u32 = 3_600;
/// A failed attempt outweighs so many successes, so the score grows if over a tenth fail.
const FAILURE_SCORE: i64 = 9;
const FAILING_SCORE: u8 = 3 * FAILURE_SCORE as u8;

pub(crate) fn second_of(ms: u64) -> u32 {
    (ms / 1_000) as u32 + 1
}

/// The row of a queue. A slot without a queue has the id 0.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Gauges {
    pub id: u64,
    pub bytes: u64,
    pub ready: u32,
    pub leased: u32,
    /// Messages that wait for their time, or behind another one of their key.
    pub later: u32,
    /// When its oldest message was put, and when it was last used.
    pub oldest_s: u32,
    pub used_s: u32,
    /// Puts and acknowledgements in that second.
    rates: [u32; 2],
    /// From when each of [`CAUSES`] applies, and until when each of [`EVENTS`] does.
    from_s: [u32; CAUSES.len()],
    until_s: [u32; EVENTS.len()],
    /// The low bits of the counters that show events.
    counters: [u32; 5],
    score: u8,
    has_causes: bool,
    /// False until its first renewal.
    pub is_read: bool,
    pub is_internal: bool,
    pub has_consumers: bool,
    /// Whether it has schedules, and a workflow.
    pub sections: [bool; 2],
}

/// Since when the ready messages of a group have waited without a delivery.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Waiting {
    pub since_s: u32,
    /// The low bits of its deliveries and acknowledgements then.
    takes: u16,
    /// Whether its last consumers were subscribers, and whether it has had any since the last look.
    pub had_subscribers: bool,
    pub has_subscribers: bool,
}

/// What a queue does not know of itself.
pub(crate) struct Surroundings {
    /// Whether it has dead letters that no other queue reports.
    pub has_letters: bool,
    /// `None` unless it belongs to a workflow.
    pub stuck_instances: Option<usize>,
}

impl Gauges {
    /// Forgets an earlier queue of its slot.
    pub fn assign(&mut self, queue: &Queue) {
        if self.id != queue.id.0 {
            let is_internal = is_internal(queue.name.as_str());
            *self = Self { id: queue.id.0, is_internal, ..Self::default() };
        }
    }

    /// Reads a queue that has changed.
    pub fn renew(
        &mut self,
        queue: &mut Queue,
        segments: &Segments,
        around: Surroundings,
        now: Now,
    ) {
        let now_s = second_of(now.ms());
        self.is_read = true;
        self.read_figures(queue, segments, now);
        let schedules = queue.control.as_ref().map(|control| &control.schedules);
        let is_refused = schedules.is_some_and(|it| it.failing > 0);
        let has_schedules = schedules.is_some_and(|it| !it.all.is_empty());
        let is_target =
            !self.has_consumers && self.ready > 0 && queue.has_foreign_letters(segments);
        let has_letters = is_target || queue.name.is_dead_letter() && queue.logs.live() > 0;
        self.sections = [has_schedules, around.stuck_instances.is_some()];
        if self.is_internal {
            return;
        }
        let is_limited = queue.is_limited(now) && !queue.groups.iter().any(|it| it.1.is_deserted());
        let may_wait = has_letters || queue.pause.takes || is_limited;
        *self.start_of(Cause::Stuck) = queue.note_waiting(may_wait, now_s).unwrap_or(0);
        let is_paused = queue.groups.iter().any(|(_, group)| group.paused);
        for (cause, applies) in [
            (Cause::WorkflowStuck, around.stuck_instances > Some(0)),
            (Cause::ScheduleRefused, is_refused),
            (Cause::DeadLetters, around.has_letters || is_target || queue.pending_letters() > 0),
            (Cause::Paused, is_paused || queue.pause.puts || queue.pause.takes),
        ] {
            let from_s = self.start_of(cause);
            if applies != (*from_s > 0) {
                *from_s = if applies { now_s } else { 0 };
            }
        }
        self.read_counters(queue, now_s);
        self.has_causes = self.from_s != [0; _];
    }

    fn read_figures(&mut self, queue: &Queue, segments: &Segments, now: Now) {
        let narrow = |count: u64| count.try_into().unwrap_or(u32::MAX);
        let scheduled = queue.logs.get(SCHEDULED).map_or(0, |log| log.live);
        let later = scheduled + queue.sum(|group| group.delayed() + group.keys.blocked());
        [self.ready, self.leased, self.later] = [queue.ready(), queue.leased(), later].map(narrow);
        self.rates = [queue.puts, queue.acks].map(|meter| narrow(meter.per_second(now.ns)));
        self.oldest_s = queue.oldest_ms(segments).map_or(0, second_of);
        self.used_s =
            if queue.counters.puts > 0 { second_of(queue.used_ns / 1_000_000) } else { 0 };
        self.has_consumers = self.leased > 0 || queue.sum(|group| group.waits.count.into()) > 0;
        self.bytes = queue.held_bytes();
    }

    /// Takes the counters of the queue as they are, and returns the earlier ones.
    pub fn skip_events(&mut self, queue: &Queue) -> [u32; 5] {
        let counters = [
            queue.counted(|it| it.expired_leases),
            queue.counted(|it| it.nacks).saturating_sub(queue.counted(|it| it.dead_lettered)),
            queue.counted(|it| it.acks),
            queue.counted(|it| it.takes),
            queue.counted(|it| it.expired),
        ];
        std::mem::replace(&mut self.counters, counters.map(|it| it as u32))
    }

    fn read_counters(&mut self, queue: &Queue, now_s: u32) {
        let before = self.skip_events(queue);
        let grown = |at: usize| i64::from(self.counters[at].wrapping_sub(before[at]) as i32).max(0);
        let [expired, failed, done, taken, outdated] = std::array::from_fn(grown);
        self.score = (i64::from(self.score) + FAILURE_SCORE * failed - done).clamp(0, 255) as u8;
        for (cause, has_happened) in [
            (Cause::MessagesExpire, outdated > 0 && !queue.name.is_dead_letter()),
            (Cause::LeasesExpire, expired > 0 && !queue.retries_by_timeout()),
            (Cause::JobsFail, failed > 0 && self.score >= FAILING_SCORE),
        ] {
            has_happened.then(|| self.note(cause, now_s));
        }
        if taken > 0 || self.has_consumers || queue.pause.takes {
            *self.start_of(Cause::MessagesExpire) = 0;
        }
        // With a long back-off, the next failure may be far away.
        let lasts = self.score >= FAILING_SCORE && queue.sum(Group::delayed) > 0;
        let until_s = self.end_of(Cause::JobsFail);
        *until_s = if lasts { u32::MAX } else { (now_s + EVENT_SECONDS).min(*until_s) };
        if self.score == 0 {
            *self.start_of(Cause::JobsFail) = 0;
        }
    }

    /// Notes one of [`EVENTS`].
    pub fn note(&mut self, event: Cause, now_s: u32) {
        // A healthy pool is without workers for a moment too.
        let patience_s = if event == Cause::WorkersFail { REPORT_SECONDS + 1 } else { 0 };
        if *self.end_of(event) <= now_s || *self.start_of(event) == 0 {
            *self.start_of(event) = now_s + patience_s;
        }
        let is_reported = matches!(event, Cause::WorkersFail | Cause::DeployFailed);
        let seconds = if is_reported { REPORT_SECONDS } else { EVENT_SECONDS };
        (*self.end_of(event), self.has_causes) = (now_s + seconds, !self.is_internal);
    }

    /// Forgets the events that other options may prevent, so that an operator sees whether they do.
    pub fn forget_refusals(&mut self) {
        (*self.start_of(Cause::QueueFull), *self.start_of(Cause::LeasesExpire)) = (0, 0);
    }

    /// Returns the causes that apply, the worst first, each with its start.
    #[inline]
    pub fn causes(&self, now_s: u32) -> impl Iterator<Item = (Cause, u32)> {
        let all = CAUSES.iter().zip(&self.from_s).take(usize::from(self.has_causes) * CAUSES.len());
        all.map(|(cause, from_s)| (*cause, *from_s)).filter(move |(cause, from_s)| {
            let event = || EVENTS.iter().position(|it| it == cause);
            (1..=now_s).contains(from_s) && event().is_none_or(|at| now_s < self.until_s[at])
        })
    }

    /// Returns its puts and its acknowledgements in a second.
    #[inline]
    pub fn rates(&self, now_s: u32) -> [u32; 2] {
        if now_s <= self.used_s + 2 { self.rates } else { [0; 2] }
    }

    #[inline]
    pub fn totals(&self, queues: u64) -> Totals {
        let [ready, leased, later] = [self.ready, self.leased, self.later].map(u64::from);
        Totals { queues, ready, leased, later, bytes: self.bytes }
    }

    pub fn has_letters(&self) -> bool {
        self.causes(u32::MAX).any(|(cause, _)| cause == Cause::DeadLetters)
    }

    pub fn queue(&self) -> QueueId {
        QueueId(self.id)
    }

    fn end_of(&mut self, event: Cause) -> &mut u32 {
        &mut self.until_s[EVENTS.iter().position(|it| *it == event).expect("it is an event")]
    }

    fn start_of(&mut self, cause: Cause) -> &mut u32 {
        &mut self.from_s[CAUSES.iter().position(|it| *it == cause).expect("it is one of queues")]
    }
}

impl Queue {
    /// Returns when the first group will count as stuck.
    fn note_waiting(&mut self, may_wait: bool, now_s: u32) -> Option<u32> {
        let places = self.groups.places();
        let note = |index: usize| {
            let waits = self.ready_for(index, self.groups.get(index)?) > 0 && !may_wait;
            let group = self.groups.at_mut(index);
            let (takes, has_subscribers) = (
                (group.counters.takes + group.counters.acks) as u16,
                group.waits.subscriptions > 0,
            );
            let before = group.waiting;
            let is_same = (takes, has_subscribers) == (before.takes, before.has_subscribers);
            let since_s = if is_same && before.since_s > 0 { before.since_s } else { now_s };
            group.waiting = Waiting {
                since_s: if waits && !group.paused { since_s } else { 0 },
                had_subscribers: has_subscribers
                    || before.has_subscribers
                    || is_same && before.had_subscribers,
                takes,
                has_subscribers,
            };
            group.stuck_from_s()
        };
        (0..places).filter_map(note).min()
    }

    /// Returns true if its first message is a dead letter that has moved here from another queue.
    fn has_foreign_letters(&self, segments: &Segments) -> bool {
        let may_have = self.has_headers && !self.name.is_dead_letter();
        let first = may_have.then(|| self.messages_from(segments, 0).next()).flatten();
        let home = first.and_then(|one| segments.traits_of(&one).header(QUEUE_HEADER));
        home.is_some_and(|name| name != self.name.as_str().as_bytes())
    }
}

impl Group {
    /// Returns true if its last consumers were subscribers, and have left.
    fn is_deserted(&self) -> bool {
        self.waiting.had_subscribers && self.waits.subscriptions == 0
    }

    /// Returns when its ready messages count as stuck, unless one is delivered until then.
    pub fn stuck_from_s(&self) -> Option<u32> {
        let patience_s = match self.waiting {
            Waiting { since_s: 0, .. } => return None,
            _ if self.leased > 0 => BUSY_SECONDS,
            _ if self.is_deserted() => LEFT_SECONDS,
            _ => IDLE_SECONDS,
        };
        Some(self.waiting.since_s + patience_s)
    }
}

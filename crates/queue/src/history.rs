//! The last hour of a shard's queues, minute by minute, for charts. It is kept only in memory.
//!
//! Requests report nothing to it. The first turns after the end of a minute sweep over the queues
//! and read their counters. This needs no timer: nothing changes while a shard sleeps, so a late
//! sweep finds the figures of the minute in which the shard last ran.
//!
//! The table has a fixed size. When it is full, queues that are in use replace quiet ones.

use ringway_protocol::name::is_internal;
use ringway_protocol::{QueueId, Rejection};
use ringway_requests::words;
use ringway_requests::words::{MINUTE_MS, Minute};

use crate::clock::Now;
use crate::state::queue::Queue;
use crate::stores::Stores;

const MINUTE_NS: u64 = MINUTE_MS * 1_000_000;
const MINUTES: u64 = 60;

/// Queues of a shard that have a history, of 0.8 KiB each.
pub const SERIES_MAX: usize = 1_024;

/// Slots of queues, and further groups of these queues, after which a turn interrupts a sweep.
const SWEPT_PER_TURN_MAX: usize = 256;

/// The histories of the queues of one shard. Minutes count from 1; the first sweep ends minute 0.
#[derive(Default)]
pub struct History {
    /// When [`History::advance`] has work next. It stays in the past during a sweep.
    due_ns: u64,
    began_ns: u64,
    /// The minute in which the last sweep began, and the minute that it ends.
    current: u64,
    ended: u64,
    /// Where the sweep continues: the place of a store, and a position in its catalog.
    sweep: Option<(usize, usize)>,
    series: Vec<Series>,
    /// Indices into `series`: those of queues in the order of their ids, and the unused ones.
    index: Vec<(QueueId, usize)>,
    free: Vec<usize>,
    /// Whether a queue has ever found no room. Until then, a queue without a series has had no
    /// message before.
    has_overflowed: bool,
    /// Whether a queue that is in use has found no room in this sweep.
    is_crowded: bool,
}

impl History {
    /// Reserves the table. Its pages are touched only when queues get messages.
    pub fn new() -> Self {
        Self {
            series: Vec::with_capacity(SERIES_MAX),
            index: Vec::with_capacity(SERIES_MAX),
            free: Vec::with_capacity(SERIES_MAX),
            ..Self::default()
        }
    }

    /// Reads some queues if a minute has ended. Call it before the requests of a turn. Returns true
    /// if the next turn has to continue.
    #[inline]
    pub fn advance(&mut self, stores: &Stores, now: Now) -> bool {
        now.ns >= self.due_ns && self.sweep_some(stores, now)
    }

    /// Returns the minutes of a queue as far as they are known, including the current one.
    pub fn of(&self, stores: &Stores, id: QueueId, now: Now) -> Result<words::History, Rejection> {
        let queue = stores.get(id).catalog.get(id)?;
        let mut history = words::History::default();
        let mut series = match self.find(id) {
            Ok(at) => self.series[self.index[at].1],
            Err(_) if is_internal(queue.name.as_str()) => return Ok(history),
            Err(_) if self.knows_all() || queue.counters.puts == 0 => Series::UNUSED,
            Err(_) => return Ok(history),
        };
        if self.sweep.is_some() && series.last < self.ended {
            series.record(self.ended, queue);
        }
        series.record(self.current, queue);
        for minute in series.first.max(self.current.saturating_sub(MINUTES - 1))..=self.current {
            let age_ms = now.ns.saturating_sub(self.start_ns(minute)) / 1_000_000;
            let start_ms = now.wall_ms.saturating_sub(age_ms);
            let [waiting, put, done] = series.at(minute).map(u64::from);
            history.minutes.push(Minute { start_ms, waiting, put, done });
        }
        Ok(history)
    }

    #[cold]
    fn sweep_some(&mut self, stores: &Stores, now: Now) -> bool {
        if self.current == 0 {
            self.began_ns = now.ns;
        }
        if self.sweep.is_none() {
            (self.ended, self.current) = (self.current, (now.ns - self.began_ns) / MINUTE_NS + 1);
        }
        let ((first, mut position), mut swept) = (self.sweep.take().unwrap_or_default(), 0);
        for (place, store) in stores.iter().enumerate().skip(first) {
            for queue in store.catalog.slots_from(position) {
                if swept >= SWEPT_PER_TURN_MAX {
                    self.sweep = Some((place, position));
                    return true;
                }
                let queue = queue.filter(|queue| queue.counters.puts > 0);
                swept += queue.inspect(|queue| self.note(queue)).map_or(1, |it| it.groups.places());
                position += 1;
            }
            position = 0;
        }
        self.make_room();
        self.due_ns = self.start_ns(self.current + 1);
        false
    }

    /// Ends the minute of a queue. Gives it a series if there is room.
    fn note(&mut self, queue: &Queue) {
        let at = match self.find(queue.id) {
            Ok(at) => return self.series[self.index[at].1].record(self.ended, queue),
            Err(at) => at,
        };
        let is_used = self.ended > 0 && queue.used_ns >= self.start_ns(self.ended);
        if self.has_overflowed && !is_used || is_internal(queue.name.as_str()) {
            return;
        }
        if self.index.len() == SERIES_MAX {
            self.has_overflowed = true;
            self.is_crowded |= is_used;
            return;
        }
        let mut series = Series::UNUSED;
        series.record(self.ended, queue);
        if !self.knows_all() {
            // The counters include earlier minutes, so they only serve as the base for the next.
            series.first = self.ended + 1;
        }
        let place = self.free.pop().unwrap_or(self.series.len());
        match self.series.get_mut(place) {
            Some(unused) => *unused = series,
            None => self.series.push(series),
        }
        self.index.insert(at, (queue.id, place));
    }

    /// Frees the series of deleted queues, and if room is needed those of quiet queues.
    fn make_room(&mut self) {
        let is_crowded = std::mem::take(&mut self.is_crowded);
        self.index.retain(|&(_, place)| {
            let Series { last, changed, .. } = self.series[place];
            let is_quiet = changed == 0 || changed + MINUTES <= self.current;
            let is_freed = last < self.ended || is_crowded && is_quiet;
            self.free.extend(is_freed.then_some(place));
            !is_freed
        });
    }

    /// Returns true if each queue that had messages at the last whole sweep has a series.
    fn knows_all(&self) -> bool {
        !self.has_overflowed && self.due_ns > 0
    }

    fn find(&self, id: QueueId) -> Result<usize, usize> {
        self.index.binary_search_by_key(&id, |entry| entry.0)
    }

    fn start_ns(&self, minute: u64) -> u64 {
        self.began_ns + (minute - 1) * MINUTE_NS
    }
}

/// The minutes of one queue.
#[derive(Clone, Copy)]
struct Series {
    /// The first and the last minute that are known, and the last one with a put or an ack.
    first: u64,
    last: u64,
    changed: u64,
    /// The counters of puts and acks at the end of the last minute.
    totals: [u64; 2],
    /// For each minute: the ready messages at its end, its puts and its acks.
    ring: [[u32; 3]; MINUTES as usize],
}

impl Series {
    /// The series of a queue that has never had a message.
    const UNUSED: Self = Self { first: 1, last: 0, changed: 0, totals: [0; 2], ring: [[0; 3]; _] };

    fn at(&mut self, minute: u64) -> &mut [u32; 3] {
        &mut self.ring[(minute % MINUTES) as usize]
    }

    /// Ends a minute. Nothing has happened between the last minute and this one.
    fn record(&mut self, minute: u64, queue: &Queue) {
        let [waiting, ..] = *self.at(self.last);
        for slept in (self.last + 1..minute).take(MINUTES as usize) {
            *self.at(slept) = [waiting, 0, 0];
        }
        let totals = [queue.counters.puts, queue.counted(|counters| counters.acks)];
        let [put, done] = [0, 1].map(|at| totals[at].saturating_sub(self.totals[at]));
        *self.at(minute) = [queue.ready(), put, done].map(|it| it.try_into().unwrap_or(u32::MAX));
        if totals != self.totals {
            self.changed = minute;
        }
        (self.last, self.totals) = (minute, totals);
    }
}

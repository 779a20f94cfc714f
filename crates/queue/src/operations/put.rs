//! Puts: which messages are accepted, where they are stored, and what a full queue does.
//!
//! An ordinary batch needs only [`Store::put`] and its fast path. The remaining code is for queues
//! and messages that use more features.

pub(crate) mod atomic;
mod dropping;
mod fifo;
pub(crate) mod held;
pub(crate) mod holdings;
pub(crate) mod repeats;

use std::ops::RangeInclusive;

use ringway_protocol::record::record_bytes;
use ringway_protocol::reply::PutOutcome;
use ringway_protocol::request::Put;
use ringway_protocol::{Attribute, Code, QueueId, QueueOptions, Records, Rejection, Tags};

use self::repeats::Numbered;
use crate::clock::Now;
use crate::limits::SEGMENT_BYTES;
use crate::log::changes;
use crate::log::changes::Change;
use crate::log::logs::{LOGS, SCHEDULED};
use crate::log::piece::{Alike, walk};
use crate::log::segments::{Segments, segment_bytes};
use crate::log::timers::Timer;
use crate::origin::Origin;
use crate::state::control::tracking::Putting;
use crate::state::free::Wanted;
use crate::state::leases::Consumer;
use crate::state::placements::{Admission, Part, Placement, Scratch, Stored};
use crate::state::queue::Queue;
use crate::state::quota::Leeway;
use crate::store::Store;
use crate::trials::FastPath;

/// A queue may waste the memory that its puts fill in such a part of a second. Compacting messages
/// that young would cost more than all else if they leave out of order.
const SLACKS_PER_SECOND: u64 = 64;

const TOO_LARGE: Rejection =
    Rejection::new(Code::TooLarge, "the batch is larger than the queue could ever hold");
const NO_LIFETIME: Rejection = Rejection::new(
    Code::InvalidOption,
    "the time to live of a message is 0: leave it out if the message is not to expire",
);
pub(crate) const PAUSED: Rejection =
    Rejection::new(Code::Paused, "puts to the queue are paused: resume it, or try again later");

/// The place of a batch among the held puts of its queue.
#[derive(Clone, Copy, Debug)]
enum Turn {
    /// It does not have to wait behind them.
    First,
    /// It comes after them, from this connection if that is known.
    Last(Option<Consumer>),
}

/// Puts batches, and finds room for them in the queue.
///
/// A batch is stored as a whole or not at all. The queue's limits count its messages and the bytes
/// of their records. Most batches fit the tail segment. Others need new segments, whose size grows
/// with the memory that the queue holds and with the batch.
///
/// If the queue is full, the batch is refused or held, or the oldest ready messages are dropped.
/// The module `free` chooses these.
impl Store {
    /// Appends a batch, all of it or nothing, and writes to `stored` where it went. If the queue is
    /// full and its policy is to hold puts, the put waits and the answer comes later.
    #[inline(always)]
    pub fn put(
        &mut self,
        put: &Put<'_>,
        origin: Origin,
        now: Now,
        stored: &mut Stored,
    ) -> Result<Admission, Rejection> {
        match self.store(put, Turn::Last(Some(Consumer::of(origin))), now, stored) {
            Ok(()) => Ok(Admission::Stored),
            Err(why) => self.hold_or_refuse(put, Some(origin), now, why),
        }
    }

    /// Appends a batch like [`Store::put`], but refuses it if it would have to wait.
    #[inline]
    pub fn put_at_once(
        &mut self,
        put: &Put<'_>,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        self.put_at_once_by(None, put, now, stored)
    }

    /// Like [`Store::put_at_once`], for a sender that may hold messages of the queue.
    #[inline]
    fn put_at_once_by(
        &mut self,
        putter: Option<Consumer>,
        put: &Put<'_>,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        let outcome = self.store(put, Turn::Last(putter), now, stored);
        outcome.or_else(|why| self.hold_or_refuse(put, None, now, why).map(drop))
    }

    /// Like [`Store::put_at_once`], for messages that may exceed quotas.
    pub(crate) fn put_with(
        &mut self,
        leeway: Leeway,
        put: &Put<'_>,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        self.uses.leeway = leeway;
        let outcome = self.put_at_once(put, now, stored);
        self.uses.leeway = Leeway::None;
        outcome
    }

    /// Appends a batch whatever the limits, the quotas and the pause of its queue say.
    pub(crate) fn put_beyond_limits(
        &mut self,
        put: &Put<'_>,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        (self.uses.leeway, self.controlled.ignores_limits) = (Leeway::Unlimited, true);
        let outcome = self.put_carefully(put, Turn::First, now, stored);
        (self.uses.leeway, self.controlled.ignores_limits) = (Leeway::None, false);
        outcome
    }

    /// Appends a batch like [`Store::put_at_once`], but a refusal leaves no trace. So the caller
    /// can try its messages again one by one.
    #[inline(always)]
    pub fn try_put(
        &mut self,
        put: &Put<'_>,
        origin: &Origin,
        now: Now,
        stored: &mut Stored,
    ) -> bool {
        let is_stored =
            self.store(put, Turn::Last(Some(Consumer::of(*origin))), now, stored).is_ok();
        if is_stored {
            let slot = put.queue.slot() as u32;
            FastPath::PutSeries.note_in(|| self.catalog.at(slot).oldest_states(&self.segments));
        }
        is_stored
    }

    /// Returns how many more messages, and how many bytes, fit the limits of a queue now. Returns
    /// `None` if a batch does not mean the same as its messages one by one.
    pub fn room(&self, id: QueueId) -> Option<Wanted> {
        let queue = self.catalog.get(id).ok().filter(|_| !self.has_workflow(id))?;
        Some(Wanted {
            messages: queue.options.messages_max.saturating_sub(queue.logs.live()),
            bytes: queue.options.bytes_max.saturating_sub(queue.used_bytes()),
        })
    }

    /// Appends a batch, all of it or nothing. Does not count a refusal.
    fn store(
        &mut self,
        put: &Put<'_>,
        turn: Turn,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        let (records, mut found) = (&put.records, self.catalog.get_mut(put.queue)?);
        let slot = put.queue.slot() as u32;
        stored.level = found.options.level.promised();
        // A producer's numbers have no effect unless the queue deduplicates messages.
        let numbered = put.producer.is_some() && found.options.dedup_ms > 0;
        if records.tags().meets(Tags::QUEUEING)
            || numbered
            || found.is_careful()
            || !FastPath::PlainPut.is_on()
        {
            return self.put_carefully(put, turn, now, stored);
        }
        let wanted = Wanted::of(records);
        let first_sequence = found.logs.first.next_sequence();
        if !found.has_room(wanted) {
            self.make_room(slot, wanted)?;
            found = self.catalog.at_mut(slot);
        }
        FastPath::PlainPut.note_in(|| found.oldest_states(&self.segments));
        found.append(&mut self.segments, 0, records, now);
        found.has_headers |= records.tags().meets(Tags::HEADER);
        found.counters.puts += wanted.messages;
        found.puts.add(now.ns, records.count());
        found.used_ns = now.ns;
        self.segments.changes.record_often(slot, || Change::stored(slot, first_sequence, records));
        found.check_some(found.counters.puts, records.count());
        if !self.waits.slots.is_empty() && found.groups.wait() {
            self.offer_all(put.queue);
        }
        stored.set_whole(first_sequence, records.count());
        Ok(())
    }

    /// Like [`Store::put_at_once`], for messages that come from a queue.
    pub(crate) fn put_as(
        &mut self,
        putting: Putting,
        put: &Put<'_>,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        self.controlled.putting = putting;
        let outcome = self.put_at_once(put, now, stored);
        self.controlled.putting = Putting::New;
        outcome
    }
}

impl Queue {
    /// Appends records to a log, without checking the queue's limits.
    #[inline(always)]
    pub(crate) fn append(
        &mut self,
        segments: &mut Segments,
        priority: usize,
        records: &Records<'_>,
        now: Now,
    ) {
        if !self.logs.make(priority).append_batch(segments, records, now) {
            self.append_to_new(segments, priority, records.as_bytes(), records.count(), now);
        }
    }

    /// Appends a copy of a record that the queue already holds in another log.
    #[inline]
    pub(crate) fn append_copy(
        &mut self,
        segments: &mut Segments,
        priority: usize,
        record: &[u8],
        now: Now,
    ) {
        if !self.logs.make(priority).append(segments, record, 1, now) {
            self.append_to_new(segments, priority, record, 1, now);
        }
    }

    /// Returns the smallest and the largest size of the segments that it opens for short records.
    pub(crate) fn usual_segment_bytes(&self) -> RangeInclusive<u32> {
        let sizes = segment_bytes();
        sizes[0] as u32..=sizes[size_for(u64::MAX, self.options.bytes_max)] as u32
    }

    /// Appends messages whose records are only on the disk: their number and length, their stub,
    /// and the sequence under which the first one is stored, if that is not its own.
    pub(crate) fn append_outlined(
        &mut self,
        segments: &mut Segments,
        priority: usize,
        Alike { count: mut left, length, stub }: Alike<'_>,
        mut origin: Option<u64>,
        now: Now,
    ) {
        while left > 0 {
            let wanted = (self.logs.held_bytes() / 4).max(u64::from(left) * u64::from(length));
            let size = size_for(wanted, self.options.bytes_max);
            let size = size.max(size_holding(length as usize));
            let (slot, log) = (self.id.slot() as u32, self.logs.make(priority));
            segments.changes.reserve_sequences(slot, log.next_sequence());
            let count =
                log.append_outlined(segments, size, slot, Alike { count: left, length, stub }, now);
            if let Some(origin) = &mut origin {
                segments[log.tail].note_origin(*origin, count);
                *origin += u64::from(count);
            }
            left -= count;
        }
    }

    /// Appends records that do not fit the tail. Opens new segments for them, and uses the rest of
    /// the tail if it is large.
    #[cold]
    fn append_to_new(
        &mut self,
        segments: &mut Segments,
        priority: usize,
        mut bytes: &[u8],
        mut left: u32,
        now: Now,
    ) {
        let wanted = (self.logs.held_bytes() / 4).max(2 * bytes.len() as u64);
        let size = size_for(wanted, self.options.bytes_max);
        let passing = self.puts.per_second(now.ns) * bytes.len() as u64 / u64::from(left.max(1));
        let (slot, log) = (self.id.slot() as u32, self.logs.at_mut(priority));
        segments.changes.reserve_sequences(slot, log.next_sequence());
        let sizes = segment_bytes();
        let slack = sizes[size_for(passing / SLACKS_PER_SECOND, self.options.bytes_max)];
        if bytes.len() <= sizes[size] && log.tail_room(segments) <= sizes[size] / 8 {
            log.open_tail(segments, size, slot);
        }
        loop {
            let room = log.tail_room(segments);
            let whole = (left, bytes.len() as u32);
            let (count, length) = if bytes.len() <= room { whole } else { walk(bytes, left, room) };
            if count > 0 {
                let (part, rest) = bytes.split_at(length as usize);
                let appended = log.append(segments, part, count, now);
                assert!(appended, "a part that was cut to the tail's room fits it");
                (bytes, left) = (rest, left - count);
            }
            if left == 0 {
                return log.allow_waste(slack as u64);
            }
            log.open_tail(segments, size.max(size_holding(record_bytes(bytes))), slot);
        }
    }

    /// Returns the bytes that count towards the queue's limit: the records of its messages, also of
    /// kept ones, the blobs to which they refer, and the blobs that are kept on its behalf. Memory
    /// that is only waiting for a slow socket does not count, so the result is the same on a
    /// replica.
    #[inline(always)]
    pub fn used_bytes(&self) -> u64 {
        let waiting = self.known_rare().map_or(0, |rare| rare.waiting_blob_bytes);
        self.logs.used_bytes() + waiting
    }

    /// Returns true if a put fits the queue's limits for certain. It may also fit if this returns
    /// false: see [`find_room`].
    #[inline(always)]
    fn has_room(&self, wanted: Wanted) -> bool {
        self.logs.live() + wanted.messages <= self.options.messages_max
            && self.used_bytes() + wanted.bytes <= self.options.bytes_max
    }

    /// Refuses a put that would not fit if the queue were empty.
    pub(crate) fn could_hold(&self, wanted: Wanted) -> Result<(), Rejection> {
        let QueueOptions { messages_max, bytes_max, .. } = self.options;
        let fits = wanted.messages <= messages_max && wanted.bytes <= bytes_max;
        if fits { Ok(()) } else { Err(TOO_LARGE) }
    }

    /// Writes to `stored` where each record went.
    fn answer_each(&mut self, scratch: &mut Scratch, stored: &mut Stored) {
        let mut next = scratch.firsts;
        scratch.sequences.clear();
        stored.clear();
        for placement in &scratch.placements {
            let (sequence, outcome) = match *placement {
                Placement::Priority(priority) => {
                    let sequence = next[priority];
                    next[priority] += 1;
                    let scheduled = priority == SCHEDULED;
                    (sequence, if scheduled { PutOutcome::Scheduled } else { PutOutcome::Stored })
                }
                Placement::Known(sequence) | Placement::Job(sequence) => {
                    (sequence, PutOutcome::Duplicate)
                }
                Placement::SameAs(first) => (scratch.sequences[first], PutOutcome::Duplicate),
            };
            scratch.sequences.push(sequence);
            stored.add(sequence, outcome);
            self.counters.duplicates += u64::from(outcome == PutOutcome::Duplicate);
        }
        stored.finish();
    }

    /// Remembers the ids of the new records by priority, as they are recorded. So a store that
    /// follows has the same window, and the ids of a priority share their answer. The ids of
    /// repeated jobs come last, and need their own change, because their records are not stored.
    fn remember_each(&mut self, segments: &mut Segments, scratch: &mut Scratch, now: Now) {
        let queue = self.id.slot() as u32;
        let (window, Scratch { ids, placements, sequences, .. }) =
            (&mut self.memory().window, scratch);
        let new = placements.iter().enumerate().filter_map(|(index, placement)| match placement {
            Placement::Priority(priority) => Some((*priority, index)),
            Placement::Job(_) => Some((LOGS, index)),
            _ => None,
        });
        if !new.clone().is_sorted() {
            ids.withdraw(window);
        }
        let used = new.clone().fold(0_u32, |bits, (priority, _)| bits | 1 << priority);
        for priority in (0..=LOGS).filter(|priority| used & 1 << priority != 0) {
            for (_, index) in new.clone().filter(|it| it.0 == priority) {
                ids.answer_one(index, window, sequences[index], now.ms());
                if let Some(digest) = ids.digest(index).filter(|_| priority == LOGS) {
                    let (sequence, hashes) = (sequences[index], &digest.to_bytes());
                    segments.changes.record(|| Change::Remembered { queue, sequence, hashes });
                }
            }
        }
    }

    /// Returns why a put cannot be stored while earlier puts are held: it is too large for the
    /// queue, or the queue is full.
    pub fn refusal_behind_held_puts(&self, put: &Put<'_>) -> Rejection {
        // With deduplication, it is not known yet how many of the messages are new.
        let all_new = self.options.dedup_ms == 0 && !put.records.tags().meets(Tags::DEDUPLICATION);
        let size = if all_new { self.could_hold(Wanted::of(&put.records)) } else { Ok(()) };
        size.err().unwrap_or_else(|| self.full())
    }

    /// Returns true if the queue's limits show that a batch does not fit now. Returns false if the
    /// batch may contain duplicates, which need no room, or if it can never fit, so that the
    /// attempt to store it finds the reason.
    fn has_no_room_for(&self, records: &[u8], count: u32) -> bool {
        let (bytes, count, live) = (records.len() as u64, u64::from(count), self.logs.counted());
        let QueueOptions { messages_max, bytes_max, dedup_ms, .. } = self.options;
        let will_fit = count <= messages_max && bytes <= bytes_max;
        dedup_ms == 0
            && self.memory.is_none()
            && live > 0
            && will_fit
            && (live + count > messages_max || self.used_bytes() + bytes > bytes_max)
            && !self.has_any_job(records)
    }
}

/// Refuses a time to live of 0, which is usually the rest of a deadline that has passed.
fn check_lifetimes(records: Records<'_>) -> Result<(), Rejection> {
    let mut attributes = records.iter().flat_map(|record| record.attributes());
    if attributes.any(|it| it == Attribute::TimeToLiveMs(0)) { Err(NO_LIFETIME) } else { Ok(()) }
}

/// Returns the index of the smallest segment size with at least `wanted` bytes, or of the largest
/// size that a queue with the limit `bytes_max` uses.
fn size_for(wanted: u64, bytes_max: u64) -> usize {
    let [small, middle, large] = segment_bytes();
    let grows = |size, larger| (size as u64) < wanted && larger as u64 <= bytes_max / 8;
    // A trial with small segments stays with them.
    usize::from(grows(small, middle))
        + usize::from(grows(middle, large) && middle == SEGMENT_BYTES[1])
}

/// Returns the index of the smallest segment size that holds a record.
fn size_holding(record_bytes: usize) -> usize {
    let [small, middle, _] = segment_bytes();
    usize::from(record_bytes > small) + usize::from(record_bytes > middle)
}

/// Puts that need more than appending a batch to the first log: messages with keys, priorities,
/// delays, times to live or deduplication ids, and producers that number their messages.
///
/// First, each record gets a placement. Then the whole batch is checked against the queue's limits.
/// Only then is anything stored. The fast path for all other puts is [`Store::store`].
impl Store {
    /// Puts a batch for which the fast path in [`Store::store`] is not sufficient.
    #[cold]
    fn put_carefully(
        &mut self,
        put: &Put<'_>,
        turn: Turn,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        let (tags, checked) = (put.records.tags(), &mut Vec::new());
        let mut put = *put;
        if tags.meets(Tags::BLOB) && tags.meets(Tags::ID | Tags::DEDUPLICATION) {
            *checked = repeats::with_checksums(put.records, &self.segments.blobs);
            put.records = Records::parse(checked, put.records.count())?;
        }
        let (put, mut scratch) = (&put, self.scratch.take());
        scratch.ids.clear();
        let outcome = self.admit(put, turn, now, &mut scratch, stored);
        if outcome.is_err()
            && !scratch.ids.is_empty()
            && let Ok(queue) = self.catalog.get_mut(put.queue)
        {
            queue.memory().window.withdraw();
        }
        if outcome.is_ok() && put.records.tags().meets(Tags::BLOB) {
            // No message refers to the uploads of duplicates.
            self.abandon_named(put.records);
        }
        self.scratch.put_back(scratch);
        outcome
    }

    fn admit(
        &mut self,
        put: &Put<'_>,
        turn: Turn,
        now: Now,
        scratch: &mut Scratch,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        let queue = self.catalog.get_mut(put.queue)?;
        if queue.pause.puts && !self.controlled.ignores_limits {
            return Err(PAUSED);
        }
        if put.records.tags().meets(Tags::TIME_TO_LIVE) && self.controlled.putting == Putting::New {
            check_lifetimes(put.records)?;
        }
        let producer = put.producer.filter(|_| queue.options.dedup_ms > 0);
        let numbered = producer.map(|producer| Numbered::new(producer, put.records));
        if let Some(numbered) = numbered
            && queue.repeats_batch(numbered, put.records.count(), now, &mut scratch.answer)?
        {
            stored.repeat(&scratch.answer);
            queue.counters.duplicates += u64::from(put.records.count());
            return Ok(());
        }
        scratch.putter = None;
        if let Turn::Last(putter) = turn {
            if queue.held_puts.puts > 0 && !queue.has_all_jobs(put.records.as_bytes()) {
                return Err(queue.refusal_behind_held_puts(put));
            }
            scratch.putter = putter;
        }
        let claim = self.claim_for_put(put)?;
        let queue = self.catalog.at_mut(put.queue.slot() as u32);
        queue.rest(&mut self.segments, &mut self.discarded);
        queue.decide(put.records, now, scratch);
        queue.check_duplicates(put.records, now, scratch)?;
        self.check_not_held(put, scratch)?;
        let queue = self.catalog.at_mut(put.queue.slot() as u32);
        queue.note_tags(put.records.tags());
        queue.review_tenants(&self.segments, put.records.count(), &mut self.discarded);
        let placed = self.on_placed(put, now, scratch);
        claim.into_iter().for_each(|claim| self.end_put_claim(put.queue, claim));
        placed?;
        self.answer_parts(put, numbered, now, scratch, stored)
    }

    /// Stores the new records of a batch with their blobs: all of them or none.
    #[inline]
    pub(crate) fn store_placed(
        &mut self,
        put: &Put<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<(), Rejection> {
        let (mut put, rewritten) = (*put, &mut Vec::new());
        if put.records.tags().meets(Tags::PUT_OPTION) {
            *rewritten = repeats::without_options(put.records);
            put.records = Records::parse(rewritten, put.records.count())?;
        }
        let put = &put;
        let blob_bytes = self.hold_blobs(put, scratch)?;
        let outcome = self.store_parts(put, blob_bytes, now, scratch);
        if outcome.is_err() {
            self.let_blobs_go(scratch);
        }
        outcome
    }

    /// Stores the new records of a batch: all of them or none.
    fn store_parts(
        &mut self,
        put: &Put<'_>,
        blob_bytes: u64,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<(), Rejection> {
        let id = put.queue;
        let queue = self.catalog.get_mut(id)?;
        let has_quotas = queue.quotas != 0;
        queue.gather(put.records, now, scratch, true);
        if !scratch.ids.is_empty() {
            queue.prepare_fifo(put.records, now, scratch).inspect_err(|_| queue.sweep_keys())?;
        }
        let (messages, bytes) = scratch.new_messages(put.records);
        let needed = Wanted { messages, bytes: blob_bytes + bytes };
        if needed.messages == 0 {
            // Duplicates need no room, even if the queue exceeds its limits.
            return Ok(());
        }
        let mut outcome = Ok(());
        if has_quotas {
            outcome = self.check_quotas(id, needed.messages, needed.bytes);
        }
        let queue = self.catalog.get_mut(id)?;
        if outcome.is_ok() && !queue.has_room(needed) && !self.controlled.ignores_limits {
            outcome = self.make_room(id.slot() as u32, needed);
        }
        let queue = self.catalog.get_mut(id)?;
        outcome.inspect_err(|_| queue.sweep_keys())?;
        for priority in scratch.logs() {
            let Part { bytes, count, .. } = &scratch.parts[priority];
            let part;
            let records = if bytes.is_empty() {
                &put.records
            } else {
                part = Records::parse(bytes, *count).expect("they are parts of a valid batch");
                &part
            };
            scratch.firsts[priority] = self.append_part(id, priority, records, now);
        }
        self.follow_parts(id, messages, now, scratch);
        Ok(())
    }

    /// Appends records to a log, and returns their first sequence.
    pub(crate) fn append_part(
        &mut self,
        id: QueueId,
        priority: usize,
        records: &Records<'_>,
        now: Now,
    ) -> u64 {
        let slot = id.slot() as u32;
        let queue = self.catalog.at_mut(slot);
        let first = queue.logs.make(priority).next_sequence();
        queue.append(&mut self.segments, priority, records, now);
        self.segments.changes.record_often(slot, || Change::stored(slot, first, records));
        first
    }

    /// Completes a put whose messages have just been appended: updates counters, keys, blobs and
    /// timers, and offers the messages to waiting consumers.
    pub(crate) fn follow_parts(
        &mut self,
        id: QueueId,
        added: u64,
        now: Now,
        scratch: &mut Scratch,
    ) {
        let slot = id.slot() as u32;
        let queue = self.catalog.at_mut(slot);
        queue.counters.puts += added;
        queue.puts.add(now.ns, added as u32);
        for priority in scratch.logs() {
            self.follow_up(id, priority, &scratch.parts[priority], now);
        }
        self.catalog.at_mut(slot).sweep_keys();
        if !scratch.blobs.is_empty() {
            self.name_blobs(id, scratch);
        }
        self.follow_due(slot, now);
    }

    /// Stores the keys, due times and expiry times of messages that were just appended.
    fn follow_up(&mut self, id: QueueId, priority: usize, part: &Part, now: Now) {
        let Self { catalog, segments, schedule, .. } = self;
        let Ok(queue) = catalog.get_mut(id) else { return };
        queue.label(segments, priority, &part.keys);
        let log = queue.logs.at_mut(priority);
        if priority == SCHEDULED {
            let mut due = part.due.iter();
            log.visit_newest(segments, part.count, |segments, spot| {
                let (due_ns, at) = due.next().expect("a scheduled message is due some time");
                schedule.insert(*due_ns, *at, segments.note_entry(spot));
            });
        }
        if !part.mortal.is_empty() {
            queue.mortal = true;
            let log = queue.logs.at(priority);
            let (mut index, mut mortal) = (0, part.mortal.iter().peekable());
            log.visit_newest(segments, part.count, |segments, spot| {
                if let Some((_, ttl_ms)) = mortal.next_if(|(at, _)| *at == index) {
                    let due_ns = now.ns.saturating_add(ttl_ms * 1_000_000);
                    schedule.insert_expiry(due_ns, segments.note_entry(spot));
                }
                index += 1;
            });
        }
    }

    /// Writes to `stored` where each message went, and remembers this for later duplicates.
    fn answer_parts(
        &mut self,
        put: &Put<'_>,
        numbered: Option<Numbered>,
        now: Now,
        scratch: &mut Scratch,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        let queue = self.catalog.get_mut(put.queue)?;
        if let Some(priority) = scratch.together.filter(|priority| *priority != SCHEDULED) {
            let (first, count) = (scratch.firsts[priority], put.records.count());
            stored.set_whole(first, count);
            if !scratch.ids.is_empty() {
                scratch.ids.answer(&mut queue.memory().window, first, now.ms());
            }
        } else {
            queue.answer_each(scratch, stored);
            if !scratch.ids.is_empty() {
                queue.remember_each(&mut self.segments, scratch, now);
            }
        }
        if let Some(numbered @ Numbered { producer, .. }) = numbered {
            scratch.answer.clear();
            scratch.answer.extend(stored.stretches());
            numbered.sign(&mut scratch.answer);
            let count = put.records.count();
            let memory = queue.memory();
            memory.producers.record(
                producer.id,
                producer.sequence,
                count,
                &scratch.answer,
                now.ms(),
            );
            self.segments.changes.record(|| Change::Numbered {
                queue: put.queue.slot() as u32,
                producer: producer.id,
                number: producer.sequence,
                count,
                answer: changes::List::Values(&scratch.answer),
            });
        }
        self.watch_memory(put.queue.slot() as u32);
        Ok(())
    }

    /// Arms the timer for the next time at which the queue in `slot` can forget earlier puts,
    /// unless it is armed.
    pub(crate) fn watch_memory(&mut self, slot: u32) {
        let queue = self.catalog.at_mut(slot);
        if queue.memory.is_none() || queue.rare().memory.is_some() {
            return;
        }
        if let Some(at_ms) = queue.memory.as_ref().and_then(|memory| memory.next_forget_ms()) {
            let timer = self.wheel.arm(at_ms.saturating_mul(1_000_000), Timer::Memory(slot));
            queue.rare().memory = Some(timer);
        }
    }

    /// Forgets some entries that are too old, and arms the timer for the next check.
    pub(crate) fn look_at_memory(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        queue.rare().memory = None;
        if queue.memory.as_mut().is_some_and(|memory| memory.expire(now.ms())) {
            self.segments.changes.record_time_for(slot);
        }
        self.watch_memory(slot);
    }
}

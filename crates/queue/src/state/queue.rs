//! One queue: its logs, groups, options and figures.

use std::cell::Cell;
use std::collections::BTreeMap;

use ringway_protocol::reply::{GROUP_COLUMNS, QUEUE_COLUMNS};
use ringway_protocol::{Level, QueueId, QueueName, QueueOptions, SpreadOrder};
use ringway_requests::moves::{Filter, HeldKeys};

use super::control::Control;
use super::dedup::Memory;
use super::features::Featured;
use super::groups::{Counters as GroupCounters, Group, Groups};
use super::handlers::Handlers;
use super::held::HeldList;
use super::keys::Keys;
use crate::clock::Now;
use crate::containers::rarely::Rarely;
use crate::containers::rate::Meter;
use crate::containers::wheel::TimerId;
use crate::limits::HANDLER_TTL_MS;
use crate::log::logs::{LOGS, Logs, SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::log::share::Bytes;
use crate::state::account::Account;
use crate::trials::{State, States};

/// In release builds, the invariants of a queue are checked once for this many messages.
const CHECKED_MESSAGES: u64 = 64;

/// The state and the figures of one queue. For its invariants, see [`Queue::check`].
///
/// State that few queues need is boxed, so that an idle queue needs little memory.
#[derive(Debug)]
pub(crate) struct Queue {
    pub id: QueueId,
    pub name: QueueName,
    pub options: QueueOptions,
    pub logs: Logs,
    pub groups: Groups,
    /// The keys of the queue's messages. The table is created for the first message with a key.
    pub keys: Option<Box<Keys>>,
    /// The record of earlier puts by which repeats are detected. It is created on first use.
    pub memory: Option<Box<Memory>>,
    /// Limits, tenants, jobs and schedules, if the queue uses any of them.
    pub control: Option<Box<Control>>,
    /// The seed for the hashes of keys and deduplication ids.
    pub seed: u64,
    /// Whether a message with its own time to live may be in the queue.
    pub mortal: bool,
    /// Whether a message may have a header, and so a caller or a limit of attempts.
    pub has_headers: bool,
    /// Whether a message may have an attribute that decides how it is queued.
    pub has_attributes: bool,
    /// Whether a scheduled message may have a key or a session.
    pub has_scheduled_keys: bool,
    /// Whether an administrator has named a limit on messages or bytes, which SQS must not lift.
    pub has_chosen_limits: bool,
    /// A set bit for each option that removes messages, if a request has named it. This is not
    /// stored: it matters only after a restart that has lost the queues.
    pub named: u8,
    /// Whether a put may have to check more than the limits: see [`Queue::is_careful`].
    special: bool,
    pub pause: Pause,
    /// A set bit for each of the plane's quotas that applies to the queue's name.
    pub quotas: u32,
    /// When the queue was last used or last found to hold messages, in nanoseconds of the monotonic
    /// clock.
    pub used_ns: u64,
    /// The timer for the next check for expired messages. It is armed while the queue has a time to
    /// live and holds messages.
    pub lifetimes: Option<TimerId>,
    rare: Option<Box<Rare>>,
    /// Messages put per second.
    pub puts: Meter,
    /// Messages acknowledged per second.
    pub acks: Meter,
    pub counters: Counters,
    /// The dead-letter queue, after the first dead letter. That queue may have been deleted since.
    pub dead_letters: Option<QueueId>,
    /// Puts that wait for room in the queue.
    pub held_puts: Rarely<HeldList>,
    /// Its sizes at the last count, and whether it has to be counted again.
    pub account: Account,
    pub is_changed: bool,
}

/// Which requests to a queue are paused.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Pause {
    pub puts: bool,
    pub takes: bool,
}

/// State that few queues need.
#[derive(Debug, Default)]
pub(crate) struct Rare {
    /// The timer that ends messages which are kept after they are done. It is armed while the queue
    /// limits their age and is not empty.
    pub kept: Option<TimerId>,
    /// The timer that deletes an unused queue. It is armed only if the queue's options ask for
    /// that.
    pub idle: Option<TimerId>,
    /// The timer that makes the queue forget earlier puts.
    pub memory: Option<TimerId>,
    /// In a deleted queue, the sequence up to which the callers of its messages were told.
    pub told_until: u64,
    /// Where the last request to move messages stopped, if there were more to examine.
    pub stopped_move: Option<Box<StoppedMove>>,
    /// The counters of all deleted groups together.
    pub gone_groups: GroupCounters,
    /// Bytes of blobs that are kept for a limited time and count for this queue: see `blobs`.
    pub waiting_blob_bytes: u64,
    /// The messages and bytes that were last published for the quotas.
    pub published: (u64, u64),
    /// Whether `published` may be out of date.
    pub stirred: bool,
    /// The facts about the queue that every shard of the plane needs.
    pub known_to_plane: KnownToPlane,
    /// For a later part of a spread queue, the id of that queue. This is not stored.
    pub whole: Option<QueueId>,
    /// Messages that purges have taken out of cursors and not ended yet. A message counts once for
    /// each group that had it.
    pub purging: u64,
    /// Features, and moves in the background.
    pub featured: Option<Box<Featured>>,
    pub handlers: Option<Box<Handlers>>,
    /// The size of the features and of `known_to_plane`, unless they have changed since.
    pub settings_bytes: Cell<Option<Bytes>>,
}

/// The facts about a queue that every shard of the plane needs, besides its id. The shard that runs
/// the queue stores them for the next start.
#[derive(Clone, Debug, Default)]
pub struct KnownToPlane {
    /// The patterns to which the queue is bound, with the numbers of the bindings.
    pub patterns: BTreeMap<Box<str>, u64>,
    /// The ids of the parts if the queue is spread, and the order that it keeps then.
    pub spread: Option<(SpreadOrder, Vec<u64>)>,
}

/// The counters of a queue since it was declared, in messages. Its groups have counters of their
/// own.
///
/// Invariant: `puts` = live messages + messages that are gone.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Counters {
    /// Stored, dead letters included.
    pub puts: u64,
    /// Refused because the queue was full or because they were too large, dead letters included.
    pub refused: u64,
    /// Not stored, because they repeated messages that were stored before.
    pub duplicates: u64,
    /// Scheduled messages that were removed before they were due.
    pub removed: u64,
    /// Moved to another queue.
    pub moved_out: u64,
}

impl Queue {
    /// Creates an empty queue.
    pub fn new(id: QueueId, name: QueueName, options: QueueOptions, seed: u64, part: u8) -> Self {
        let mut queue = Self {
            id,
            name,
            options,
            logs: Logs::new(options.keeps(), part),
            groups: Groups::new(),
            keys: None,
            memory: None,
            control: None,
            seed,
            mortal: false,
            has_headers: false,
            has_attributes: false,
            has_scheduled_keys: false,
            has_chosen_limits: false,
            named: 0,
            special: false,
            pause: Pause::default(),
            quotas: 0,
            used_ns: 0,
            lifetimes: None,
            rare: None,
            puts: Meter::new(),
            acks: Meter::new(),
            counters: Counters::default(),
            dead_letters: None,
            held_puts: Rarely::new(),
            account: Account::default(),
            is_changed: false,
        };
        queue.note_specialities();
        queue
    }

    /// Returns the state that few queues need, and creates it if necessary.
    #[cold]
    pub fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    /// Returns the state that few queues need, if it exists.
    #[inline]
    pub fn known_rare(&self) -> Option<&Rare> {
        self.rare.as_deref()
    }

    /// Recomputes `special` after a change of options, pause state or quotas.
    pub fn note_specialities(&mut self) {
        let timed = self.options.ttl_ms > 0 || self.options.keep_ms > 0;
        self.special = timed || self.pause.puts || self.quotas != 0 || self.control.is_some();
    }

    /// Returns the keys of the queue, and creates the table if necessary.
    pub fn keys(&mut self) -> &mut Keys {
        self.keys.get_or_insert_with(|| Box::new(Keys::new(self.seed)))
    }

    /// Returns the queue's record of earlier puts, and creates it if necessary.
    pub fn memory(&mut self) -> &mut Memory {
        self.memory.get_or_insert_with(|| Box::new(Memory::new(&self.options, self.seed)))
    }

    /// Returns true if a put cannot take the fast path, even if its messages have no special
    /// attributes.
    #[inline]
    pub fn is_careful(&self) -> bool {
        self.held_puts.puts > 0 || self.special && self.needs_more_checks()
    }

    fn needs_more_checks(&self) -> bool {
        self.pause.puts
            || self.quotas != 0
            || self.options.ttl_ms > 0 && self.lifetimes.is_none()
            || self.keeps_unwatched()
            || self.control.as_deref().is_some_and(Control::follows_puts)
    }

    /// Returns how many messages consumers of a group could take now, including those that are
    /// delivered alone. Messages that wait behind another message of their key do not count.
    pub fn ready_for(&self, index: usize, group: &Group) -> u64 {
        // During a purge, `blocked_messages` may exceed `waiting`: it still counts messages that
        // wait behind purged ones and have left the cursors themselves.
        let waiting = self.waiting(index) + u64::from(group.keys.count);
        waiting.saturating_sub(group.keys.blocked())
    }

    /// Returns how many messages a group's cursors have for it, including those that are delivered
    /// alone.
    #[inline(always)]
    fn waiting(&self, group: usize) -> u64 {
        self.logs.ready(group) + self.logs.suspects(group)
    }

    /// Returns the number of ready messages in all groups together.
    pub fn ready(&self) -> u64 {
        self.groups.iter().map(|(index, group)| self.ready_for(index, group)).sum()
    }

    /// Returns the number of leased messages in all groups together.
    pub fn leased(&self) -> u64 {
        self.groups.iter().map(|(_, group)| group.leased).sum()
    }

    /// Returns true if only one group needs a message, and the queue does not keep it afterwards.
    pub fn is_freed_by_one_end(&self, segments: &Segments, one: &Piece) -> bool {
        let log = self.logs.at(priority_of(one.sequence));
        log.kept.is_none() && log.needing(&segments[one.segment], one.sequence) == 1
    }

    pub(super) fn sum(&self, counter: impl Fn(&Group) -> u64) -> u64 {
        self.groups.iter().map(|(_, group)| counter(group)).sum()
    }

    /// Adds up a counter of all groups, including deleted ones.
    pub fn counted(&self, counter: impl Fn(&GroupCounters) -> u64) -> u64 {
        let gone = self.known_rare().map_or(0, |rare| counter(&rare.gone_groups));
        gone + self.sum(|group| counter(&group.counters))
    }

    /// Returns the figures of the queue in the order of [`QUEUE_COLUMNS`].
    pub fn figures(&self, segments: &Segments, now: Now) -> [u64; QUEUE_COLUMNS.len()] {
        let scheduled = self.logs.get(SCHEDULED).map_or(0, |log| log.live);
        [
            self.ready(),
            self.leased(),
            self.held_bytes(),
            self.logs.live_bytes(),
            self.counters.puts,
            self.counted(|counters| counters.takes),
            self.counted(|counters| counters.acks),
            self.counted(|counters| counters.nacks),
            self.counted(|counters| counters.expired_leases),
            self.counted(|counters| counters.redeliveries),
            self.counted(|counters| counters.dead_lettered),
            self.counted(|counters| counters.dropped),
            self.counters.refused,
            self.counted(|counters| counters.purged),
            self.sum(|group| u64::from(group.waits.takes)),
            self.sum(Group::delayed),
            self.sum(|group| group.keys.blocked()),
            scheduled,
            self.groups.len() as u64,
            self.sum(|group| u64::from(group.waits.subscriptions)),
            self.counted(|counters| counters.expired),
            self.counted(|counters| counters.removed) + self.counters.removed,
            self.counters.duplicates,
            u64::from(self.held_puts.puts),
            self.held_puts.bytes,
            self.logs.kept().messages,
            self.counted(|counters| counters.dead_letters_refused),
            self.counters.moved_out,
            self.oldest_ms(segments).map_or(0, |put_ms| now.ms().saturating_sub(put_ms)),
            self.puts.per_second(now.ns),
            self.acks.per_second(now.ns),
            u64::from(self.pause.puts) + 2 * u64::from(self.pause.takes),
            self.logs.live(),
            self.options.level.promised() as u64,
            self.is_limited(now).into(),
        ]
    }

    /// Returns the figures of a group in the order of [`GROUP_COLUMNS`].
    pub fn group_figures(&self, index: usize) -> [u64; GROUP_COLUMNS.len()] {
        let group = self.groups.at(index);
        let counters = &group.counters;
        [
            self.logs.first.cursors.at(index).sequence,
            self.ready_for(index, group),
            group.leased,
            group.keys.blocked(),
            group.delayed(),
            counters.takes,
            counters.acks,
            counters.nacks,
            counters.expired_leases,
            counters.redeliveries,
            counters.dead_lettered,
            counters.expired,
            counters.dropped,
            counters.purged,
            counters.removed,
            u64::from(group.waits.takes),
            u64::from(group.waits.subscriptions),
        ]
    }

    /// Returns when the oldest message was put that is due and not done.
    pub(super) fn oldest_ms(&self, segments: &Segments) -> Option<u64> {
        let logs = (0..SCHEDULED).filter_map(|priority| self.logs.get(priority));
        logs.filter_map(|log| log.oldest_put_ms(segments)).min()
    }

    /// Asserts the invariants that hold after every batch.
    #[inline(always)]
    pub fn check(&self) {
        if self.logs.is_single() && self.groups.places() == 1 {
            let group = self.groups.at(0);
            let purging = self.known_rare().map_or(0, |rare| rare.purging);
            let held = self.waiting(0) + group.held() + purging;
            assert!(self.logs.first.live == held, "a held message is ready or the group has it");
        }
        assert!(self.logs.live_bytes() <= self.logs.held_bytes(), "live bytes are held");
        if cfg!(debug_assertions) {
            self.check_groups();
        }
    }

    /// Checks the invariants after `messages` more messages have brought a counter to `all`.
    /// Release builds check only when `all` passes a multiple of 64. That suffices, because a wrong
    /// count stays wrong.
    #[inline(always)]
    pub fn check_some(&self, all: u64, messages: u32) {
        if cfg!(debug_assertions) || all % CHECKED_MESSAGES < u64::from(messages) {
            self.check_now();
        }
    }

    #[cold]
    fn check_now(&self) {
        self.check();
    }

    fn check_groups(&self) {
        let scheduled = self.logs.get(SCHEDULED).map_or(0, |log| log.live);
        for (index, group) in self.groups.iter() {
            let held = self.waiting(index) + group.held();
            assert!(held + scheduled <= self.logs.live(), "a group holds live messages");
        }
    }
}

/// Tells [trials](crate::trials) which states a fast path meets.
impl Queue {
    /// Returns the states of the segments of some messages.
    pub fn states(&self, segments: &Segments, pieces: &[Piece]) -> States {
        pieces.iter().fold(States::default(), |all, it| all | self.states_of(segments, it.segment))
    }

    /// Returns the states of the oldest segment.
    pub fn oldest_states(&self, segments: &Segments) -> States {
        let oldest = self.logs.first.slots(segments).next();
        oldest.map(|slot| self.states_of(segments, slot)).unwrap_or_default()
    }

    /// Returns the states of one segment.
    pub fn states_of(&self, segments: &Segments, slot: u32) -> States {
        let (segment, is_replicated) = (&segments[slot], self.options.level == Level::Replicated);
        State::OnDisk.when(segment.is_cold())
            | State::Compacted.when(!segment.is_cold() && !segment.is_plain())
            | State::Replayed.when(segment.is_replayed && !is_replicated)
            | State::TakenOver.when(segment.is_replayed && is_replicated)
    }
}

/// Where the last move request stopped.
#[derive(Debug)]
pub(crate) struct StoppedMove {
    pub filter: Filter,
    /// The part of the queue and the sequence from which the next request continues.
    pub part: usize,
    pub at: u64,
    pub held: HeldKeys,
    /// The time until which the next request may continue at `at`, in milliseconds of the monotonic
    /// clock.
    pub until_ms: u64,
}

impl Queue {
    /// Returns the memory that is held for the queue: its segments, the blobs to which its messages
    /// refer, and the blobs that are kept on its behalf.
    #[inline]
    pub fn held_bytes(&self) -> u64 {
        let waiting = self.known_rare().map_or(0, |rare| rare.waiting_blob_bytes);
        self.logs.held_bytes() + self.logs.blob_bytes() + waiting
    }

    /// Returns true if a blob might fit after the queue has dropped the messages that it keeps for
    /// later groups. Otherwise the blob is refused anyway, and dropping them would be useless.
    pub fn could_free(&self, blob_bytes: u64) -> bool {
        self.logs.live_bytes().saturating_add(blob_bytes) <= self.options.bytes_max
    }
}

impl Queue {
    /// Returns a message that is not gone.
    pub fn message(&self, segments: &Segments, sequence: u64) -> Option<Piece> {
        let slot = self.logs.get(priority_of(sequence))?.find(segments, sequence)?;
        let is_there =
            segments[slot].first_sequence <= sequence && !segments[slot].is_gone(sequence);
        is_there.then(|| segments.piece(slot, sequence, 1))
    }

    /// Returns the messages from a sequence on that some group needs, in the order of their
    /// sequences. Scheduled ones come last.
    pub fn messages_from(&self, segments: &Segments, from: u64) -> impl Iterator<Item = Piece> {
        let logs = (priority_of(from)..LOGS).filter_map(|priority| self.logs.get(priority));
        let slots = logs.flat_map(|log| log.slots(segments));
        let slots =
            slots.filter(move |slot| segments[*slot].live > 0 && segments[*slot].end() > from);
        slots.flat_map(move |slot| {
            let sequences = segments[slot].first_sequence.max(from)..segments[slot].end();
            let live = sequences.filter(move |sequence| !segments[slot].is_gone(*sequence));
            live.map(move |sequence| segments.piece(slot, sequence, 1))
        })
    }
}

/// Returns the shorter of two times to live in milliseconds, except for the job of a failure
/// handler. 0 means that there is none.
pub(crate) fn lifetime_ms(queue: u64, message: u64) -> Option<u64> {
    let queue = if message == HANDLER_TTL_MS { 0 } else { queue };
    [queue, message].into_iter().filter(|ms| *ms > 0).min()
}

impl Queue {
    /// Returns true if messages of this queue can expire.
    #[inline]
    pub fn is_mortal(&self) -> bool {
        self.mortal || self.options.ttl_ms > 0
    }

    /// Returns true if expired messages become dead letters.
    pub(crate) fn keeps_expired(&self) -> bool {
        self.options.dead_letter_expired && self.has_dead_letters()
    }

    /// Returns true if a message has expired.
    pub fn has_expired(&self, segments: &Segments, piece: &Piece, now: Now) -> bool {
        self.expires_at_ms(segments, piece).is_some_and(|at_ms| now.ms() >= at_ms)
    }

    /// Returns when a message expires, in milliseconds of the monotonic clock.
    pub fn expires_at_ms(&self, segments: &Segments, piece: &Piece) -> Option<u64> {
        let segment = &segments[piece.segment];
        let own = if self.mortal {
            segment.traits_of(segment.index(piece.sequence), piece.offset).traits().ttl_ms
        } else {
            0
        };
        let put_ms = segment.put_at_ms(piece.sequence);
        lifetime_ms(self.options.ttl_ms, own).map(|ttl_ms| put_ms.saturating_add(ttl_ms))
    }

    /// Splits a piece into stretches of expired and unexpired messages. Calls `visit` for each
    /// stretch, with true if it has expired. Reads the records only if messages may have their own
    /// times to live.
    pub fn cull(
        &self,
        segments: &Segments,
        piece: Piece,
        now: Now,
        mut visit: impl FnMut(Piece, bool),
    ) {
        let segment = &segments[piece.segment];
        let (mut rest, mut end) = (piece, piece.offset);
        if !self.mortal {
            // The messages are in the order in which they were put, and have the same time to live.
            let count = segment.put_before(piece.sequence, piece.count, self.oldest_put_ms(now));
            if count == piece.count {
                return visit(piece, true);
            }
            if count > 0 {
                visit(rest.split_front(count, segment.span(rest.offset, count)), true);
            }
            return visit(rest, false);
        }
        let (mut run, mut expired) = (0, false);
        for index in 0..piece.count {
            let bytes = segment.span(end, 1);
            let sequence = piece.sequence + u64::from(index);
            let one = Piece { sequence, offset: end, bytes, count: 1, ..piece };
            let has = self.has_expired(segments, &one, now);
            if run > 0 && has != expired {
                visit(rest.split_front(run, end - rest.offset), expired);
                run = 0;
            }
            (run, expired, end) = (run + 1, has, end + bytes);
        }
        visit(rest, expired);
    }

    /// Returns the earliest time, in milliseconds of the monotonic clock, at which an unexpired
    /// message can have been put. Considers only the queue's time to live.
    pub fn oldest_put_ms(&self, now: Now) -> u64 {
        (now.ms() + 1).saturating_sub(self.options.ttl_ms)
    }
}

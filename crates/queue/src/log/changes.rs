//! Records every change of the queues as a value. A change describes the result of a request, not
//! the request itself.
//!
//! A request or a timer decides something and changes the store. If a journal needs the change, the
//! code that makes the change also records it. [`Store::apply`] brings another store into the same
//! state from the recorded changes alone. It makes no decisions, and uses only the recorded time.
//!
//! For each group, a message is waiting, leased, or done. State that can be derived from this is
//! not recorded: which keys are busy, which messages wait behind another one of their key, and
//! where messages are in memory. Waiting consumers, subscriptions, held puts and figures are not
//! recorded either.

pub(crate) mod job;
pub(crate) mod reservations;
pub(crate) mod returned;
pub(crate) mod series;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringway_protocol::bytes::{Reader, text};
use ringway_protocol::{
    BlobId, Code, GroupId, LeaseId, Level, QueueId, QueueOptions, Records, Rejection,
};

use self::job::Job;
use super::journal::Journal;
use super::piece::Piece;
use crate::clock::Now;
use crate::containers::heap::heap;
use crate::containers::slab::NIL;

pub(crate) const UNFIT: Rejection =
    Rejection::new(Code::Conflict, "a change does not fit the state of the queues");

const UNKNOWN_CHANGE: Rejection =
    Rejection::malformed("a change has a number that this version does not know");

/// Defines the changes. The encoding of each begins with its number, and the fields follow in
/// order.
macro_rules! changes {
    ($($(#[$doc:meta])* $number:literal $name:ident { $($field:ident: $type:ty),* $(,)? })*) => {
        /// A change. Queues are named by their slots, except in `Declared`, which has the whole id.
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum Change<'a> {
            $($(#[$doc])* $name { $($field: $type),* },)*
        }

        impl<'a> Change<'a> {
            #[inline(never)]
            pub fn encode(&self, out: &mut Vec<u8>) {
                self.encode_inline(out);
            }

            #[inline(always)]
            pub fn encode_inline(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$name { $($field),* } => {
                        out.push($number);
                        $(Field::write($field, out);)*
                    })*
                }
            }

            #[inline(never)]
            pub fn decode(reader: &mut Reader<'a>) -> Result<Self, Rejection> {
                Self::decode_fields(reader.u8()?, reader)
            }

            #[inline(always)]
            fn decode_fields(number: u8, reader: &mut Reader<'a>) -> Result<Self, Rejection> {
                Ok(match number {
                    $($number => Self::$name { $($field: Field::read(reader)?),* },)*
                    _ => return Err(UNKNOWN_CHANGE),
                })
            }
        }
    };
}

changes! {
    /// The clocks at the time of the following changes.
    1 Time { ns: u64, wall_ms: u64 }
    /// A queue was created. The sequences of its messages contain `part`, its number within a
    /// spread queue.
    2 Declared { queue: QueueId, part: u8, options: QueueOptions, name: &'a str }
    3 Renamed { queue: u32, name: &'a str }
    4 Altered { queue: u32, options: QueueOptions }
    5 Paused { queue: u32, puts: bool, takes: bool }
    /// A queue was deleted with all of its messages.
    6 Deleted { queue: u32 }
    /// A group was created, or its flags have changed. `last` is the highest incarnation that a
    /// group of the queue has had.
    7 Group {
        queue: u32, group: GroupId, paused: bool, single_active: bool, last: u16, name: &'a str,
    }
    /// A new group begins at these sequences, one for each log that the queue had.
    8 Joined { queue: u32, group: u16, starts: List<'a, u64> }
    /// All waiting messages of a group are done. If `kept`, the queue may keep them for later
    /// groups.
    9 Purged { queue: u32, group: u16, kept: bool }
    10 GroupDeleted { queue: u32, group: u16 }
    /// Messages were stored or scheduled. Their log is part of the sequence.
    11 Stored { queue: u32, sequence: u64, count: u32, records: &'a [u8] }
    /// A numbered batch of a producer got this answer, which a repeat of the batch gets as well.
    12 Numbered {
        queue: u32, producer: u64, number: u64, count: u32, answer: List<'a, Stretch>,
    }
    /// The newest message is done for all groups but this one.
    13 Reserved { queue: u32, group: u16, sequence: u64 }
    /// A scheduled message is due and was appended to the log of its priority.
    14 Due { queue: u32, sequence: u64 }
    15 Leased { queue: u32, group: u16, lease: LeaseId, ends_ns: u64, messages: List<'a, Piece> }
    16 Extended { queue: u32, lease: LeaseId, ends_ns: u64 }
    /// A lease has ended, and all of its messages are done.
    17 Acknowledged { queue: u32, lease: LeaseId }
    /// Messages left a lease and kept their history of deliveries. The next change says whether
    /// they are done, ready, delayed or dead letters.
    18 Released { queue: u32, lease: LeaseId, first: u32, count: u32 }
    /// Waiting messages are ready, with this history of deliveries.
    19 Ready { queue: u32, group: u16, messages: Piece }
    /// Waiting messages are ready at `due_ns`. If `may_expire`, they may expire before that.
    20 Delayed { queue: u32, group: u16, messages: Piece, due_ns: u64, may_expire: bool }
    /// Waiting messages become dead letters at `due_ns`, for the reason with this number.
    21 Condemned { queue: u32, group: u16, messages: Piece, due_ns: u64, reason: u8 }
    /// Like one of the last three changes for each row: see [`returned`]. This change occurs only
    /// in checkpoints, and is never sent to other hosts.
    63 Returned { queue: u32, group: u16, rows: &'a [u8] }
    /// Waiting messages are done for a group. If `kept`, the queue may keep them for later groups.
    22 Done { queue: u32, group: u16, sequence: u64, count: u32, kept: bool }
    /// Messages that no group had leased were removed.
    23 Removed { queue: u32, sequence: u64, count: u32 }
    /// The queue no longer keeps the done messages from `sequence` up to, but not including, `end`.
    24 Forgotten { queue: u32, sequence: u64, end: u64 }
    /// A chunk of a blob arrived. The first chunk creates the blob.
    25 Chunk { queue: u32, blob: BlobId, offset: u64, total: u64, bytes: &'a [u8] }
    /// A queue was bound to a pattern. The number determines the place of the binding in listings.
    26 Bound { queue: u32, number: u64, pattern: &'a str }
    27 Unbound { queue: u32, pattern: &'a str }
    /// A queue was spread over these parts, of which it is the first.
    28 Spread { queue: u32, per_key: bool, parts: List<'a, u64> }
    /// The number in the id of the first queue, the time that corresponds to this number, and how
    /// many slots the catalog has.
    29 Began { number: u64, ns: u64, slots: u32 }
    /// A lease belongs to a subscription or to an operation that moves messages. Neither survives a
    /// restart of the server.
    30 Pushed { queue: u32, lease: LeaseId }
    /// A log continues at a later sequence, and the messages in between are gone. A queue with
    /// the level `memory` reserves sequences in this way, and the put of a repeated job records
    /// `Remembered`. Otherwise, this change and the next three occur only in checkpoints.
    31 Continued { queue: u32, sequence: u64 }
    /// Messages that a queue holds. They are appended to their log.
    32 Held { queue: u32, sequence: u64, count: u32, records: &'a [u8] }
    /// The hashes of deduplication ids, 16 bytes each. Their messages have consecutive sequences.
    33 Remembered { queue: u32, sequence: u64, hashes: &'a [u8] }
    /// The queue may have forgotten batches of a producer with numbers below this one.
    34 Forgot { queue: u32, producer: u64, below: u64 }
    /// The workflow of a queue has a new version of its definition. An empty text means that no
    /// instance needs the version any more. This change and the following ones occur in both logs
    /// and checkpoints.
    35 Workflow { queue: u32, version: u32, text: &'a str }
    /// A part of an instance of the workflow has changed.
    36 Instance { queue: u32, id: &'a str, part: u64, bytes: &'a [u8] }
    /// An instance of the workflow was deleted.
    37 InstanceGone { queue: u32, id: &'a str }
    /// Like `Held`, without the records: see [`payloads`]. This change and the next two occur only
    /// in checkpoints and abstracts, and are never sent to other hosts.
    38 Outlined { queue: QueueId, sequence: u64, rows: &'a [u8] }
    /// Like `Chunk`, without the bytes.
    39 OutlinedChunk { queue: u32, blob: BlobId, offset: u64, total: u64, length: u32 }
    /// The payload of a part that the instance has already is stored under this hash.
    40 OutlinedPart { queue: QueueId, id: &'a str, part: u64, hash: u64, length: u32 }
    /// The deduplication ids of messages that were just outlined, in otherwise empty records. This
    /// change occurs only in abstracts, and is never stored.
    41 Identified { queue: u32, sequence: u64, count: u32, records: &'a [u8] }
    /// Like one `Leased` for each of the messages. The ids of the leases count up. This change
    /// and the next one are never sent to other hosts, which may not know them.
    42 LeasedEach { queue: u32, group: u16, lease: LeaseId, ends_ns: u64, messages: Piece }
    /// Like one `Acknowledged` for each of `count` leases, whose ids count up.
    43 AcknowledgedEach { queue: u32, lease: LeaseId, count: u32 }
    /// The controls of a queue, in JSON. This change and the following ones are made only if
    /// all hosts know them.
    44 Controlled { queue: u32, controls: &'a str }
    /// The rate of a group, or of its tenant with this hash, allows the next message at `due_ns`.
    45 Paced { queue: u32, group: u16, tenant: u64, due_ns: u64 }
    46 JobsEnded { queue: u32, jobs: List<'a, Job> }
    /// An error, a result or another note about the job whose id has this hash.
    47 JobNoted { queue: u32, id: u128, what: u8, attempt: u32, at_ms: u64, bytes: &'a [u8] }
    /// The oldest outcomes are forgotten.
    48 JobsForgotten { queue: u32, count: u32 }
    /// The rule of a schedule, in JSON. An empty text deletes the schedule.
    49 Scheduled { queue: u32, name: &'a str, rule: &'a str }
    /// The next time and the last runs of a schedule, in JSON.
    50 ScheduleRan { queue: u32, name: &'a str, state: &'a str }
    /// The settings of a queue, in JSON.
    51 Settings { queue: u32, settings: &'a str }
    /// The last move tasks of a queue, in JSON.
    52 Moves { queue: u32, tasks: &'a str }
    /// The newest move task has moved so many messages in all.
    53 MoveAdvanced { queue: u32, moved: u64 }
    /// Like `Pushed`, for the subscription of a pool. This change and the following ones are made
    /// only if all hosts read format 9.
    54 Pooled { queue: u32, lease: LeaseId }
    /// A pool has begun a job, for which it has this limit of attempts, or 0.
    55 Begun { queue: u32, lease: LeaseId, sequence: u64, attempts_max: u32 }
    /// The labels of the newest `count` outcomes, oldest first.
    56 JobsLabelled { queue: u32, count: u32, labels: &'a [u8] }
    /// The name of a schedule's owner; empty if an unrestricted client has set the schedule.
    57 ScheduleOwned { queue: u32, name: &'a str, owner: &'a str }
    /// The last error of a message whose letter is pending.
    58 Explained { queue: u32, group: u16, sequence: u64, error: &'a str, traceback: &'a str }
    /// A lease belongs to a receive of SQS, whose attempt id has this hash, or 0.
    59 Received { queue: u32, lease: LeaseId, attempt: u64 }
    /// Follows `Group` with the whole number and the whole last incarnation, once a queue has had
    /// more than 65,535 groups. It needs format 13.
    60 GroupNumbered { queue: u32, number: u64, last: u64 }
    /// Consecutive [records](super::records) of history.
    67 History { queue: u32, kind: u8, position: u64, bytes: &'a [u8] }
    /// Like `History`, without the bytes. If there are none, it only tells the next position.
    68 OutlinedHistory { queue: QueueId, kind: u8, position: u64, length: u32 }
    /// Finished instances are only in their records, and in these rows of their index.
    69 InstancesPacked { queue: u32, rows: &'a [u8] }
    /// The instances whose records are before this position were deleted.
    70 InstancesForgotten { queue: u32, below: u64 }
    /// Notes about a job are only in a record.
    71 JobPacked { queue: u32, id: u128, what: u8, position: u64, length: u32 }
    /// A group has delivered its first message. It needs format 14.
    72 Consumed { queue: u32, group: u16 }
}

impl<'a> Change<'a> {
    /// Decodes the next change and passes it to `then`, with the reader after it. The changes that
    /// each job causes get their own copy of `then`, in which no further match on the kind is left.
    #[inline(always)]
    pub fn with_next<T>(
        reader: &mut Reader<'a>,
        then: impl FnOnce(Self, &mut Reader<'a>) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        macro_rules! frequent {
            ($($number:literal)*) => {
                match reader.peek() {
                    $([$number, rest @ ..] => {
                        *reader = Reader::new(rest);
                        then(Self::decode_fields($number, reader)?, reader)
                    })*
                    _ => then(Self::decode(reader)?, reader),
                }
            };
        }
        frequent!(1 11 15 17 46 56)
    }

    /// Describes records that were stored in a queue, from `sequence` on.
    #[inline]
    pub fn stored(queue: u32, sequence: u64, records: &Records<'a>) -> Self {
        let (count, records) = (records.count(), records.as_bytes());
        Change::Stored { queue, sequence, count, records }
    }
}

/// The changes of a store that the log of the shard has not taken yet.
///
/// A queue with the level `memory` keeps its name, options and groups after a restart, but not its
/// messages, so changes of its messages are not recorded. All other changes have to survive a power
/// failure before the reply that reports them is sent, except for changes of messages in queues
/// with the level `written`.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub journal: Rc<Journal>,
    pub recorded: Option<Recorded>,
    /// The current time.
    pub now: Now,
    /// Whether the store only applies the changes of another one.
    pub follows: bool,
    /// Whether it keeps its keys, tenants and jobs indexed meanwhile, to take over at once.
    pub is_standby: bool,
    /// Whether a series of leases or acknowledgements is recorded as one change.
    pub joins_series: bool,
    /// The slots of the queues that got messages with keys while the store was ignoring keys.
    pub keyed: BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct Recorded {
    pub bytes: Vec<u8>,
    /// The last time that was written to `bytes`.
    pub noted: Option<Now>,
    /// Whether a change in `bytes` must survive a power failure.
    pub must_sync: bool,
    /// The levels of queues that are not durable, by slot.
    pub levels: BTreeMap<u32, Level>,
    /// The ends of the [`reservations`] that this store has recorded, by slot.
    reserved: BTreeMap<u32, u64>,
    /// Caches the slot and the level of the queue that was looked up last.
    last: (u32, Level),
}

impl Recorded {
    fn level(&mut self, queue: u32) -> Level {
        if self.levels.is_empty() {
            return Level::Durable;
        }
        if self.last.0 != queue {
            self.last = (queue, self.levels.get(&queue).copied().unwrap_or(Level::Durable));
        }
        self.last.1
    }

    #[inline(never)]
    fn note_time(&mut self, now: Now) {
        Change::Time { ns: now.ns, wall_ms: now.wall_ms }.encode_inline(&mut self.bytes);
        self.noted = Some(now);
    }

    pub(crate) fn set_level(&mut self, queue: u32, level: Level) {
        match level {
            Level::Durable | Level::Replicated => self.levels.remove(&queue),
            level => self.levels.insert(queue, level),
        };
        self.last = (u32::MAX, Level::Durable);
    }
}

impl Changes {
    /// Returns true if the store looks at the keys of its messages only when it takes over.
    pub fn ignores_keys(&self) -> bool {
        self.follows && !self.is_standby
    }

    /// Records a change if the shard has a log. Otherwise `change` is not called.
    #[inline(always)]
    pub fn record<'a>(&mut self, change: impl FnOnce() -> Change<'a>) {
        if self.recorded.is_some() {
            self.write(&change());
        }
    }

    /// Like [`Changes::record`], for a frequent change of the messages of the queue in a slot. Each
    /// caller gets an encoder for its kind of change alone.
    #[inline(always)]
    pub fn record_often<'a>(&mut self, queue: u32, change: impl FnOnce() -> Change<'a>) {
        if self.recorded.is_some() {
            self.write_often(queue, change);
        }
    }

    #[inline(never)]
    fn write_often<'a>(&mut self, queue: u32, change: impl FnOnce() -> Change<'a>) {
        let Some(out) = self.begin(Some(queue)) else { return };
        let change = change();
        debug_assert!(change.is_of_messages() && change.queue() == Some(queue));
        change.encode_inline(out);
    }

    #[cold]
    fn write(&mut self, change: &Change<'_>) {
        let Some(recorded) = &mut self.recorded else { return };
        match change {
            Change::Declared { queue, options, .. } => {
                recorded.set_level(queue.slot() as u32, options.level);
            }
            Change::Altered { queue, options } => recorded.set_level(*queue, options.level),
            Change::Deleted { queue } => {
                // Its leases end over several turns, but at once in a store that applies this.
                recorded.set_level(*queue, Level::Memory);
                recorded.reserved.remove(queue);
            }
            _ => {}
        }
        let queue = change.queue().filter(|_| change.is_of_messages());
        self.begin(queue).into_iter().for_each(|out| change.encode(out));
    }

    /// Gives the next changes a position and a time, and returns their buffer. `queue` is set if
    /// they concern its messages. Returns `None` if these are only in memory.
    #[inline]
    fn begin(&mut self, queue: Option<u32>) -> Option<&mut Vec<u8>> {
        let recorded = self.recorded.as_mut()?;
        let level = queue.map_or(Level::Durable, |queue| recorded.level(queue));
        if level.is_memory() {
            return None;
        }
        recorded.must_sync |= level != Level::Written;
        self.journal.append();
        if recorded.noted != Some(self.now) {
            recorded.note_time(self.now);
        }
        Some(&mut recorded.bytes)
    }

    /// Notes that nothing is left of a deleted queue.
    pub fn forget_deleted(&mut self, queue: u32) {
        self.recorded.iter_mut().for_each(|recorded| recorded.set_level(queue, Level::Durable));
    }

    /// Records only the time.
    pub fn record_time(&mut self) {
        self.begin(None);
    }

    /// Records the time as safely as the messages of the queue in a slot.
    pub fn record_time_for(&mut self, queue: u32) {
        self.begin(Some(queue));
    }

    /// Exchanges the buffer for recorded changes. Both buffers must be empty.
    pub fn swap_buffer(&mut self, buffer: &mut Vec<u8>) {
        if let Some(recorded) = &mut self.recorded {
            debug_assert!(recorded.bytes.is_empty() && buffer.is_empty());
            std::mem::swap(&mut recorded.bytes, buffer);
        }
    }

    /// Returns true if the shard has a log.
    #[inline]
    pub fn are_recorded(&self) -> bool {
        self.recorded.is_some()
    }

    /// Returns true if the messages of the queue in a slot are recorded.
    pub fn is_stored(&mut self, queue: u32) -> bool {
        self.recorded.as_mut().is_some_and(|recorded| !recorded.level(queue).is_memory())
    }

    /// Returns true if the dead letters of the queue in a slot have to wait for room in the log.
    pub fn lacks_room(&mut self, queue: u32) -> bool {
        !self.journal.has_room() && self.is_stored(queue)
    }

    /// Returns true if not even errors and short results have room.
    pub fn lacks_last_room(&mut self, queue: u32) -> bool {
        !self.journal.has_last_room() && self.is_stored(queue)
    }

    #[inline]
    pub fn now(&self) -> Now {
        self.now
    }

    #[inline]
    pub fn tell_time(&mut self, now: Now) {
        self.now = now;
    }
}

impl Change<'_> {
    /// Returns the slot of the queue that must exist for this change, if the change names one.
    pub(crate) fn queue(&self) -> Option<u32> {
        match *self {
            Change::Time { .. } | Change::Began { .. } | Change::Declared { .. } => None,
            Change::Outlined { queue, .. }
            | Change::OutlinedPart { queue, .. }
            | Change::OutlinedHistory { queue, .. } => Some(queue.slot() as u32),
            Change::Renamed { queue, .. }
            | Change::OutlinedChunk { queue, .. }
            | Change::Altered { queue, .. }
            | Change::Paused { queue, .. }
            | Change::Deleted { queue }
            | Change::Group { queue, .. }
            | Change::GroupNumbered { queue, .. }
            | Change::Consumed { queue, .. }
            | Change::Joined { queue, .. }
            | Change::Purged { queue, .. }
            | Change::GroupDeleted { queue, .. }
            | Change::Stored { queue, .. }
            | Change::Numbered { queue, .. }
            | Change::Reserved { queue, .. }
            | Change::Due { queue, .. }
            | Change::Leased { queue, .. }
            | Change::LeasedEach { queue, .. }
            | Change::AcknowledgedEach { queue, .. }
            | Change::Ready { queue, .. }
            | Change::Returned { queue, .. }
            | Change::Delayed { queue, .. }
            | Change::Condemned { queue, .. }
            | Change::Explained { queue, .. }
            | Change::Done { queue, .. }
            | Change::Removed { queue, .. }
            | Change::Forgotten { queue, .. }
            | Change::Chunk { queue, .. }
            | Change::Extended { queue, .. }
            | Change::Acknowledged { queue, .. }
            | Change::Released { queue, .. }
            | Change::Pushed { queue, .. }
            | Change::Pooled { queue, .. }
            | Change::Received { queue, .. }
            | Change::Begun { queue, .. }
            | Change::JobsLabelled { queue, .. }
            | Change::ScheduleOwned { queue, .. }
            | Change::Bound { queue, .. }
            | Change::Unbound { queue, .. }
            | Change::Spread { queue, .. }
            | Change::Continued { queue, .. }
            | Change::Held { queue, .. }
            | Change::Identified { queue, .. }
            | Change::Remembered { queue, .. }
            | Change::Forgot { queue, .. }
            | Change::Workflow { queue, .. }
            | Change::Instance { queue, .. }
            | Change::History { queue, .. }
            | Change::InstancesPacked { queue, .. }
            | Change::InstancesForgotten { queue, .. }
            | Change::JobPacked { queue, .. }
            | Change::Controlled { queue, .. }
            | Change::Paced { queue, .. }
            | Change::JobsEnded { queue, .. }
            | Change::JobNoted { queue, .. }
            | Change::JobsForgotten { queue, .. }
            | Change::Scheduled { queue, .. }
            | Change::ScheduleRan { queue, .. }
            | Change::Settings { queue, .. }
            | Change::Moves { queue, .. }
            | Change::MoveAdvanced { queue, .. }
            | Change::InstanceGone { queue, .. } => Some(queue),
        }
    }

    /// Returns an error for a change whose queue does not exist, unless it has no effect. Logs of
    /// earlier versions have the ends of leases after the deletion of their queue.
    pub(crate) fn without_queue(&self) -> Result<(), Rejection> {
        match self {
            Change::Released { .. } | Change::Extended { .. } => Ok(()),
            _ => Err(UNFIT),
        }
    }

    /// Returns true for changes that queues with the level `memory` do not need after a restart.
    pub(crate) fn is_of_messages(&self) -> bool {
        !matches!(
            self,
            Change::Began { .. }
                | Change::Declared { .. }
                | Change::Renamed { .. }
                | Change::Altered { .. }
                | Change::Paused { .. }
                | Change::Deleted { .. }
                | Change::Group { .. }
                | Change::GroupNumbered { .. }
                | Change::Joined { .. }
                | Change::GroupDeleted { .. }
                | Change::Bound { .. }
                | Change::Unbound { .. }
                | Change::Spread { .. }
                | Change::Workflow { .. }
                | Change::Controlled { .. }
                | Change::Paced { .. }
                | Change::Scheduled { .. }
                | Change::ScheduleRan { .. }
                | Change::ScheduleOwned { .. }
                | Change::Settings { .. }
                | Change::Moves { .. }
                | Change::MoveAdvanced { .. }
        )
    }
}

/// A type that fields of changes can have.
///
/// The encoding of changes: the number of the change, then its fields in order. Numbers are
/// little-endian. Bytes and texts begin with their length in four bytes, lists with their number of
/// values.
pub(crate) trait Field<'a>: Sized {
    fn write(&self, out: &mut Vec<u8>);
    fn read(reader: &mut Reader<'a>) -> Result<Self, Rejection>;
}

macro_rules! numbers {
    ($($type:ident)*) => {
        $(impl Field<'_> for $type {
            #[inline]
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            #[inline]
            fn read(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
                reader.$type()
            }
        })*
    };
}

numbers!(u8 u16 u32 u64);

macro_rules! ids {
    ($($type:ident)*) => {
        $(impl Field<'_> for $type {
            #[inline]
            fn write(&self, out: &mut Vec<u8>) {
                self.0.write(out);
            }

            #[inline]
            fn read(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
                Field::read(reader).map(Self)
            }
        })*
    };
}

ids!(QueueId LeaseId GroupId BlobId);

impl Field<'_> for u128 {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        Ok(u128::from(reader.u64()?) | u128::from(reader.u64()?) << 64)
    }
}

impl Field<'_> for bool {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        reader.u8().map(|byte| byte != 0)
    }
}

impl Field<'_> for QueueOptions {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        Self::decode(reader)
    }
}

impl<'a> Field<'a> for &'a [u8] {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u32).write(out);
        out.extend_from_slice(self);
    }

    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, Rejection> {
        let length = reader.u32()? as usize;
        reader.bytes(length)
    }
}

impl<'a> Field<'a> for &'a str {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        self.as_bytes().write(out);
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, Rejection> {
        text(Field::read(reader)?)
    }
}

/// The location in memory is not encoded, because each store chooses its own.
impl Field<'_> for Piece {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        self.sequence.write(out);
        let numbers = [self.count, self.deliveries, self.first_ms].map(u32::to_le_bytes);
        out.extend_from_slice(numbers.as_flattened());
        (self.losses as u8).write(out);
    }

    #[inline]
    fn read(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        Ok(Self {
            sequence: reader.u64()?,
            count: reader.u32()?,
            deliveries: reader.u32()?,
            first_ms: reader.u32()?,
            losses: reader.u8()?.into(),
            segment: NIL,
            offset: 0,
            bytes: 0,
        })
    }
}

impl Field<'_> for Stretch {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        self.first_sequence.write(out);
        [self.count, self.what].iter().for_each(|number| number.write(out));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        let (first_sequence, count, what) = (reader.u64()?, reader.u32()?, reader.u32()?);
        Ok(Self { first_sequence, count, what })
    }
}

/// A list of values: a slice when a change is recorded, or encoded values when it is read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum List<'a, T> {
    Values(&'a [T]),
    Written { count: u32, bytes: &'a [u8] },
}

impl<'a, T: Field<'a> + Copy> List<'a, T> {
    /// Iterates over the values. Encoded ones were checked when the list was read.
    pub fn iter(&self) -> impl Iterator<Item = T> + 'a {
        let (values, mut reader): (&[T], _) = match *self {
            List::Values(values) => (values, Reader::new(&[])),
            List::Written { bytes, .. } => (&[], Reader::new(bytes)),
        };
        let written =
            std::iter::from_fn(
                move || {
                    if reader.is_empty() { None } else { T::read(&mut reader).ok() }
                },
            );
        values.iter().copied().chain(written)
    }
}

impl<'a, T: Field<'a> + Copy> Field<'a> for List<'a, T> {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            List::Values(values) => {
                (values.len() as u32).write(out);
                values.iter().for_each(|value| value.write(out));
            }
            List::Written { count, bytes } => {
                count.write(out);
                out.extend_from_slice(bytes);
            }
        }
    }

    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, Rejection> {
        let count = reader.u32()?;
        let whole = reader.peek();
        for _ in 0..count {
            T::read(reader)?;
        }
        let length = whole.len() - reader.peek().len();
        Ok(List::Written { count, bytes: &whole[..length] })
    }
}

/// Messages of a batch with consecutive sequences and the same outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stretch {
    /// The sequence of the first message.
    pub first_sequence: u64,
    /// The number of messages.
    pub count: u32,
    /// The outcome, as a number of the protocol.
    pub what: u32,
}

heap!(Changes: recorded, keyed);
heap!(Recorded: bytes, levels, reserved);

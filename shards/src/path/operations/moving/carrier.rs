//! Brings leased messages to their new queues, with their blobs, and then settles their lease.
//! Messages that a queue refuses return as if they had not been taken.

use std::collections::{BTreeMap, BTreeSet};

use ringway_protocol::Tag;
use ringway_protocol::limits::{CHUNK_BYTES_MAX, MOVE_MESSAGES_MAX};
use ringway_protocol::request::{Download, Range, Upload, encode_remove, encode_settle};
use ringway_protocol::{
    Attribute, BlobId, HEADER_BYTES, Kind, LeaseId, Permission, QueueId, Record, Reply, Request,
    record,
};
use ringway_requests::moves::{Arrival, Spans};

use crate::origin::UserId;
use crate::path::operations::among::{EACH, EACH_ONCE, FIND, LATER, MOVED, each, once};
use crate::path::operations::{ALONE, Operation, Runner, ShardReply};
use crate::queue::{Return, hash_of_key, named_queue};

/// The targets that one move remembers as closed. After that, it refuses all messages.
const CLOSED_MAX: usize = 64;
/// The origins whose ids one move remembers.
const ORIGINS_MAX: usize = 256;

/// Messages of one queue or part.
pub(super) struct Leased {
    pub from: QueueId,
    pub lease: LeaseId,
    pub records: Vec<u8>,
    /// The queue whose dead letters these are.
    pub base: Option<QueueId>,
    /// Its name, if that replaces the names in their headers.
    pub died_in: Option<String>,
}

/// What lets a target recognize the leased messages if their round is repeated.
pub(super) struct Repeatable {
    /// See [`Arrival::source`].
    pub source: String,
    /// The sequence of each message.
    pub sequences: Vec<u64>,
    /// The sequences that the move had left before this round.
    pub left: Spans,
}

/// Where messages go.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Queue(QueueId),
    /// The queue in the header `ringway-queue` of each. If there are names, it must be one of them.
    /// If no queue has this name, it may have been renamed, and the `base` gets the message.
    Origins(&'a [String]),
    /// The queue does not exist, so they stay.
    Missing,
    /// They are deleted.
    Nowhere,
}

/// One of the leased messages.
#[derive(Clone, Copy)]
struct Message<'a> {
    /// Its index in the lease.
    place: u32,
    /// The record as it is stored.
    bytes: &'a [u8],
    record: Record<'a>,
}

/// Carries the messages of one lease.
pub(super) struct Carrier<'a> {
    operation: &'a Operation,
    target: Target<'a>,
    user: UserId,
    redrive: bool,
    /// The origins that get no further message. An empty name stands for any other target.
    pub closed: Vec<String>,
    /// The ids of the origins that have got messages. Their successors get none.
    pub origins: BTreeMap<String, QueueId>,
    /// Whether a shard was overloaded, and may accept the refused messages soon.
    pub is_put_off: bool,
    /// Hashes of the keys of which a queue has refused a single message.
    pub refused_keys: BTreeSet<u32>,
    /// `None` if no task would repeat this round.
    pub repeatable: Option<Repeatable>,
    /// The places of the messages that are in their new queues.
    stored: Vec<u32>,
}

impl<'a> Carrier<'a> {
    pub fn new(operation: &'a Operation, target: Target<'a>, user: UserId, redrive: bool) -> Self {
        let (closed, origins, is_put_off, refused_keys, repeatable, stored) = Default::default();
        Self {
            operation,
            target,
            user,
            redrive,
            closed,
            origins,
            is_put_off,
            refused_keys,
            repeatable,
            stored,
        }
    }

    /// Returns how many messages have arrived, and how many stay. [`Carrier::settle`] must follow.
    pub async fn carry(&mut self, leased: &Leased) -> (u32, u32) {
        let (mut left, target) = (messages(&leased.records), self.target);
        let count = left.len() as u32;
        let name_of = |message: &Message<'_>| match target {
            Target::Origins(_) => {
                leased.died_in.as_deref().or(named_queue(&message.record)).unwrap_or("").to_owned()
            }
            _ => String::new(),
        };
        while let Some(name) = left.first().map(name_of).filter(|_| !self.is_put_off) {
            let together = Vec::from_iter(left.extract_if(.., |message| name_of(message) == name));
            if self.closed.len() < CLOSED_MAX
                && !self.closed.contains(&name)
                && !self.bring(&name, together, leased).await
                && !self.is_put_off
            {
                self.closed.push(name);
            }
        }
        self.stored.sort_unstable();
        (self.stored.len() as u32, count - self.stored.len() as u32)
    }

    /// Returns the sequences of the messages that have arrived, if the round is repeatable.
    pub fn stored_sequences(&self) -> Spans {
        let mut all = Arrival::default();
        if let Some(Repeatable { sequences, .. }) = &self.repeatable {
            self.stored.iter().for_each(|place| all.push(sequences[*place as usize]));
        }
        all.sequences.reverse();
        all.sequences
    }

    /// Ends the lease: the source loses the messages that have arrived, and keeps the others.
    pub async fn settle(&self, leased: &Leased) {
        let runs = self.stored.chunk_by(|one, next| one + 1 == *next);
        let ranges = Vec::from_iter(runs.map(|it| Range { first: it[0], count: it.len() as u32 }));
        let Leased { from, lease, .. } = *leased;
        if !ranges.is_empty() {
            let mut ack = Vec::new();
            encode_settle(Kind::Ack, (from, lease), &ranges, Tag::new(ALONE, 0), &mut ack);
            let (shard, here) = self.operation.with(|it| (it.shard_of(from), it.here()));
            // Other shards have committed their puts before they replied, but this one has not.
            // Its own log has the puts before the end of the lease.
            if shard != here {
                self.operation.committed().await;
            }
            let body = |out: &mut Vec<u8>| out.extend_from_slice(&ack[HEADER_BYTES..]);
            self.operation.ask(shard, MOVED, body, |_, _| ()).await;
        } else if !leased.records.is_empty() {
            self.operation.with(|runner| runner.give_back(from, lease));
        }
    }

    /// Puts the messages for one target. Returns false if it accepts no further ones.
    async fn bring(&mut self, name: &str, mut left: Vec<Message<'_>>, leased: &Leased) -> bool {
        let (to, to_origin) = match self.target {
            Target::Queue(to) => (to, leased.base == Some(to)),
            Target::Origins(allowed) => {
                // Any producer can write such a header.
                let may = self
                    .operation
                    .with(|it| it.performer.gate.may(self.user, Permission::Administer, name));
                let is_listed = allowed.is_empty() || allowed.iter().any(|it| it == name);
                if name.is_empty() || !may || !is_listed {
                    return true;
                }
                if self.operation.with(|it| it.performer.check_named(name)).is_err() {
                    self.is_put_off = true;
                    return false;
                }
                let Some(to) = open(self.operation, name).await.or(leased.base) else {
                    return true;
                };
                if self.origins.len() < ORIGINS_MAX {
                    self.origins.entry(name.to_owned()).or_insert(to);
                }
                if self.origins.get(name).is_some_and(|known| *known != to) {
                    return true;
                }
                (to, true)
            }
            Target::Missing => return false,
            Target::Nowhere => {
                self.stored.extend(left.iter().map(|message| message.place));
                return true;
            }
        };
        let spread = self.operation.with(|runner| {
            let (here, spreads) = (runner.here(), &mut runner.performer.spreads);
            let spread = spreads.get(to)?.clone();
            // A repeated round must reach the same part.
            let round =
                self.repeatable.as_ref().map(|it| it.sequences[0] / u64::from(MOVE_MESSAGES_MAX));
            let turn = round.map_or_else(|| spreads.turn(), |it| it as usize) % spread.parts.len();
            Some((spreads.on(&spread, here).unwrap_or(turn), spread))
        });
        let part_of = |message: &Message<'_>| match &spread {
            Some((rest, spread)) => spread.parts[spread.of_moved(&message.record, *rest)],
            None => to,
        };
        let how = Return { redrive: self.redrive, to_origin };
        let mut accepts = true;
        while let Some(part) = left.first().map(part_of) {
            let together = Vec::from_iter(left.extract_if(.., |message| part_of(message) == part));
            accepts &= self.put_with_blobs(&together, leased.from, part, how).await;
        }
        accepts
    }

    /// Like [`Carrier::put`], but copies blobs first that are in another partition.
    async fn put_with_blobs(
        &mut self,
        all: &[Message<'_>],
        from: QueueId,
        to: QueueId,
        how: Return,
    ) -> bool {
        let far =
            |it: &Message<'_>| it.record.blob().filter(|_| from.partition() != to.partition());
        for some in all.chunk_by(|one, next| far(one).or(far(next)).is_none()) {
            let (first, mut id, mut bytes) = (some[0], BlobId::NONE, Vec::new());
            let accepts = match far(&first) {
                None => self.put(some, to, how).await,
                Some((blob, length))
                    if copy(self.operation, from, to, blob, length, &mut id).await.is_some() =>
                {
                    let kept = first
                        .record
                        .attributes()
                        .filter(|it| !matches!(it, Attribute::Blob { .. }));
                    let attributes = Vec::from_iter(kept.chain([Attribute::Blob { id, length }]));
                    record::write(&mut bytes, &attributes, first.record.payload);
                    self.put(&[Message { bytes: &bytes, ..first }], to, how).await
                }
                // Later messages may pass it, unless it has a key or a session.
                Some(_) => first.record.ordered_by().is_none(),
            };
            if id != BlobId::NONE && self.stored.last() != Some(&first.place) {
                self.operation.with(|runner| runner.give_up_blob(id));
            }
            if !accepts {
                return false;
            }
        }
        true
    }

    /// Puts messages. Returns false if the queue accepts no further ones.
    async fn put(&mut self, messages: &[Message<'_>], to: QueueId, how: Return) -> bool {
        let is_held = |it: &Message<'_>| {
            hash_of_key(&it.record).is_some_and(|key| self.refused_keys.contains(&key))
        };
        let messages = Vec::from_iter(messages.iter().filter(|it| !is_held(it)));
        let shard = self.operation.with(|runner| runner.shard_of(to));
        let body = |out: &mut Vec<u8>| {
            if let Some(Repeatable { source, sequences, left }) = &self.repeatable {
                let mut these = Arrival { source: source.clone(), sequences: Vec::new() };
                messages.iter().for_each(|it| these.push(sequences[it.place as usize]));
                once(out, &these, left);
            }
            each(out, to, how);
            messages.iter().for_each(|message| out.extend_from_slice(message.bytes));
        };
        let kind = if self.repeatable.is_some() { EACH_ONCE } else { EACH };
        let marks =
            self.operation.ask(shard, kind, body, |_, reply| reply.frame.body.to_vec()).await;
        let stored = messages.iter().zip(&marks).filter(|(_, mark)| **mark == 1);
        self.stored.extend(stored.map(|(message, _)| message.place));
        let refused = messages.iter().zip(&marks).filter(|(_, mark)| **mark == 0);
        self.refused_keys.extend(refused.filter_map(|(it, _)| hash_of_key(&it.record)));
        self.is_put_off |= marks.last() == Some(&LATER);
        marks.len() == messages.len() && !self.is_put_off
    }
}

fn messages(mut records: &[u8]) -> Vec<Message<'_>> {
    let mut messages = Vec::new();
    while let Some((record, rest)) = record::first(records) {
        let bytes = &records[..records.len() - rest.len()];
        messages.push(Message { place: messages.len() as u32, bytes, record });
        records = rest;
    }
    messages
}

/// Returns the queue with this name, if it exists.
pub(super) async fn find(operation: &Operation, name: &str) -> Option<QueueId> {
    let shard = operation.with(|runner| runner.shard_of(runner.partitions().id_named(name)));
    let body = |out: &mut Vec<u8>| out.extend_from_slice(name.as_bytes());
    let id = operation.ask(shard, FIND, body, |_, reply| reply.frame.body.try_into().ok()).await;
    id.map(u64::from_le_bytes).filter(|id| *id != 0).map(QueueId)
}

pub(super) async fn name_of(operation: &Operation, queue: QueueId) -> Option<String> {
    let name = |reply: Reply<'_>| match reply {
        Reply::Described(description) => Some(description.name.to_owned()),
        _ => None,
    };
    ask(operation, queue, Request::Describe { queue }, name).await
}

/// Removes a message of a queue or part for all groups. Returns 1 if it was there.
pub(super) async fn remove(operation: &Operation, queue: QueueId, sequence: u64) -> u32 {
    let request = |out: &mut _| encode_remove(queue, &[sequence], Tag::new(ALONE, 0), out);
    operation.with(|runner| runner.ask_frame(runner.shard_of(queue), request));
    let mut removed = 0;
    let count = |_: &mut Runner<'_>, reply: ShardReply<'_>| {
        if let Ok(Reply::Removal(removal)) = Reply::decode(reply.frame) {
            removed = removal.removed;
        }
    };
    operation.replies(count).await;
    removed
}

/// Like [`find`], but a server that declares queues automatically does so.
pub(super) async fn open(operation: &Operation, name: &str) -> Option<QueueId> {
    let partition = operation.with(|runner| runner.partitions().id_named(name));
    let opened =
        |reply: Reply<'_>| if let Reply::Opened { queue } = reply { Some(queue) } else { None };
    ask(operation, partition, Request::Open { name }, opened).await
}

/// Copies a blob chunk by chunk. Sets `copy` as soon as the new blob has an id.
async fn copy(
    operation: &Operation,
    from: QueueId,
    to: QueueId,
    blob: BlobId,
    total: u64,
    copy: &mut BlobId,
) -> Option<()> {
    for offset in (0..total.max(1)).step_by(CHUNK_BYTES_MAX) {
        let wanted = Download { queue: from, blob, offset, length: CHUNK_BYTES_MAX as u32 };
        let bytes = ask(operation, from, Request::Download(wanted), |reply| match reply {
            Reply::Downloaded { bytes, .. } => Some(bytes.to_vec()),
            _ => None,
        });
        let chunk = Upload { queue: to, blob: *copy, offset, total, bytes: &bytes.await? };
        let uploaded = ask(operation, to, Request::Upload(chunk), |reply| match reply {
            Reply::Uploaded { blob, .. } => Some(blob),
            _ => None,
        });
        *copy = uploaded.await?;
    }
    Some(())
}

async fn ask<T>(
    operation: &Operation,
    queue: QueueId,
    request: Request<'_>,
    read: impl Fn(Reply<'_>) -> Option<T>,
) -> Option<T> {
    operation.with(|runner| runner.ask_request(runner.shard_of(queue), 0, &request));
    let mut value = None;
    operation.replies(|_, reply| value = Reply::decode(reply.frame).ok().and_then(&read)).await;
    value
}

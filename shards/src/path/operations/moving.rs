//! Moves messages from one queue to another, on whatever shards they are. The messages are leased,
//! put into the other queue, and acknowledged when the put is committed. So no message is lost on
//! the way. A message whose lease ends meanwhile exists twice. Messages that the other queue
//! refuses return as if they had not been taken.
//!
//! If the request names no target, each message goes to the queue in its header `ringway-queue`.
//! Messages with the same header are put together. If no queue has this name, the queue may have
//! been renamed: a dead letter then goes to the queue whose dead letters are being moved.
//!
//! The parts of a spread queue are moved one after the other. The next request for the same
//! messages continues with the part where this one has stopped.

mod background;

use ringway_protocol::reply::{self, Moved};
use ringway_protocol::request::{self, Range, encode_settle};
use ringway_protocol::{Kind, LeaseId, Permission, QueueId, Record, Rejection, Reply, record};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::among::{EACH, GIVE, Given, each, given};
use super::holds::Held;
use super::runner::{Begun, Runner};
use super::{ALONE, Operation};
use crate::origin::Origin;
use crate::path::handoff::NO_SUCH_SHARD;
use crate::path::perform::Performer;
use crate::queue::{Return, named_queue};

/// The offset of the conditions for messages in the body of a move.
const FILTER_AT: usize = 24;

/// A move of messages.
struct Move {
    /// The parts of the queue that loses the messages, or only the queue itself if it is not
    /// spread.
    parts: Vec<QueueId>,
    to: Option<QueueId>,
    redrive: bool,
    /// A hash of the conditions for messages. The next request with the same hash continues where
    /// this one stops.
    digest: u64,
    /// For a move in the background, the queues to which messages may return.
    origins: Option<Vec<String>>,
}

/// Messages of one part, which are leased.
struct Taken {
    /// The index of the part.
    at: usize,
    lease: LeaseId,
    records: Vec<u8>,
    /// Whether the part may have more messages to move.
    more: bool,
    /// Whether these can move only after some of the leased messages have.
    are_blocked: bool,
    /// The queue whose dead letters these are.
    base: Option<QueueId>,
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

impl Runner<'_> {
    pub(super) fn move_messages(
        &mut self,
        origin: Origin,
        wanted: &request::Move<'_>,
        body: &[u8],
    ) -> Result<Begun, Rejection> {
        self.performer.may_put()?;
        let request::Move { to, redrive, group, .. } = *wanted;
        let parts = self.performer.spreads.parts(wanted.from);
        if to.is_some_and(|to| !self.partitions().has(to.partition())) {
            return Err(NO_SUCH_SHARD);
        }
        if let Some(shard) = self.full(&parts)? {
            return Ok(Begun::Full(shard));
        }
        let digest = xxh3_64_with_seed(&body[FILTER_AT..], group.0.into());
        let (task, body) = (Move { parts, to, redrive, digest, origins: None }, body[8..].to_vec());
        Ok(self.spawn((origin, Kind::Move), Some(Held::Everything), |operation| async move {
            if let Some(moved) = task.run(&operation, &body).await {
                operation.with(|runner| runner.reply(0, |out, ids| reply::moved(out, ids, moved)));
            }
        }))
    }
}

impl Move {
    /// Moves the messages of one part. `body` is the body of the request after the id
    /// of the queue that loses the messages. Returns `None` if it has replied with a refusal.
    async fn run(self, operation: &Operation, body: &[u8]) -> Option<Moved> {
        let taken = self.take(operation, body).await?;
        let mut left = messages(&taken.records);
        let (mut moved, mut refused) = (0, 0);
        while let Some(first) = left.first().copied() {
            let name = named_queue(&first.record);
            // Any producer can write such a header, so check that the user may administer the queue
            // that it names.
            let may_use = |name: &&str| {
                if let Some(origins) = &self.origins {
                    return origins.iter().any(|origin| origin == name);
                }
                operation.with(|runner| {
                    let user = runner.call().origin.identity.user;
                    runner.performer.gate.may(user, Permission::Administer, name)
                })
            };
            let to = match (self.to, name.filter(may_use)) {
                (Some(to), _) => Some(to),
                (None, Some(name)) => open(operation, name).await.or(taken.base),
                (None, None) => None,
            };
            // Finds all messages that go to the same queue or part as the first one, to put them
            // together.
            let spread = operation.with(|runner| {
                let spread = runner.performer.spreads.get(to?)?.clone();
                let turn = runner.performer.spreads.turn();
                let rest = runner
                    .performer
                    .spreads
                    .on(&spread, runner.here())
                    .unwrap_or(turn % spread.parts.len());
                Some((spread, rest))
            });
            let queue_of = |message: &Message<'_>| match &spread {
                Some((spread, rest)) => Some(spread.parts[spread.of(&message.record, *rest)]),
                None => to,
            };
            let queue = queue_of(&first);
            let together = left.extract_if(.., |message| {
                let is_named_alike = self.to.is_some() || named_queue(&message.record) == name;
                is_named_alike && queue_of(message) == queue
            });
            let together: Vec<_> = together.collect();
            let to_origin = self.to.is_none() || taken.base == to;
            let how = Return { redrive: self.redrive, to_origin };
            let from = self.parts[taken.at];
            let stored = match queue {
                Some(to)
                    if (self.origins.is_some() || self.redrive && self.to.is_none())
                        && to.partition() != from.partition() =>
                {
                    background::put_with_blobs(operation, &together, (from, to), how).await
                }
                _ => put(operation, &together, queue, how).await,
            };
            refused += (together.len() - stored.len()) as u32;
            moved += stored.len() as u32;
            if !stored.is_empty() {
                let runs = stored.chunk_by(|one, next| one + 1 == *next);
                let ranges = runs.map(|run| Range { first: run[0], count: run.len() as u32 });
                let ranges: Vec<_> = ranges.collect();
                operation.with(|runner| {
                    runner.ask_frame(runner.shard_of(from), |out| {
                        encode_settle(Kind::Ack, (from, taken.lease), &ranges, (ALONE, 0), out);
                    });
                });
                operation.replies(|_, _| ()).await;
            }
        }
        operation.with(|runner| {
            if refused > 0 {
                runner.give_back(self.parts[taken.at], taken.lease);
            }
            let next = taken.at + usize::from(!taken.more || taken.are_blocked && moved == 0);
            let more = next < self.parts.len();
            let Performer { spreads, now, .. } = &mut *runner.performer;
            let stopped = more.then_some((next, self.digest));
            spreads.note_move(self.parts[0], stopped, now.ms());
            Some(Moved { moved, refused, more })
        })
    }

    /// Leases messages of the first part that has any. If a part refuses, replies with the refusal
    /// and returns `None`.
    async fn take(&self, operation: &Operation, body: &[u8]) -> Option<Taken> {
        let first = operation.with(|runner| {
            let Performer { spreads, now, .. } = &*runner.performer;
            spreads.move_goes_on_at(self.parts[0], self.digest, now.ms())
        });
        let last = self.parts.len() - 1;
        let mut at = first.min(last);
        loop {
            let from = self.parts[at];
            let wanted = |out: &mut Vec<u8>| {
                out.extend_from_slice(&from.0.to_le_bytes());
                out.extend_from_slice(body);
            };
            let shard = operation.with(|runner| runner.shard_of(from));
            let taken = operation.ask(shard, GIVE, wanted, |runner, reply| {
                if reply.frame.header.code != 0 {
                    runner.pass_on(0, reply.frame);
                    return None;
                }
                let given = given(reply.frame).expect("shards speak one protocol");
                let Given { delivery, more, are_blocked, base } = given;
                let records = delivery.records.map_or(&[][..], |records| records.as_bytes());
                let (lease, records) = (delivery.lease, records.to_vec());
                Some(Taken { at, lease, records, more, are_blocked, base })
            });
            let taken = taken.await?;
            if !taken.records.is_empty() || taken.more || at == last {
                return Some(taken);
            }
            at += 1;
        }
    }
}

/// Returns the queue with this name, if it exists.
async fn open(operation: &Operation, name: &str) -> Option<QueueId> {
    let partitions = operation.with(|runner| runner.partitions());
    let shard = partitions.shard(partitions.named(name));
    let body = |out: &mut Vec<u8>| out.extend_from_slice(name.as_bytes());
    let opened = operation.ask(shard, Kind::Open as u8, body, |_, reply| {
        if let Ok(Reply::Opened { queue }) = Reply::decode(reply.frame) {
            Some(queue)
        } else {
            None
        }
    });
    opened.await
}

/// Puts messages into a queue, and waits for the commit. Returns the indices of the messages that
/// were stored.
async fn put(
    operation: &Operation,
    messages: &[Message<'_>],
    to: Option<QueueId>,
    how: Return,
) -> Vec<u32> {
    let partitions = operation.with(|runner| runner.partitions());
    let Some(to) = to.filter(|to| partitions.has(to.partition())) else { return Vec::new() };
    let body = |out: &mut Vec<u8>| {
        each(out, to, how);
        messages.iter().for_each(|message| out.extend_from_slice(message.bytes));
    };
    let stored = operation.ask(partitions.shard_of(to), EACH, body, |runner, reply| {
        let stored = messages.iter().zip(reply.frame.body).filter(|(_, stored)| **stored != 0);
        (stored.map(|(message, _)| message.place).collect(), reply.shard == runner.here())
    });
    let (stored, is_here) = stored.await;
    // Another shard replies only after its commit, but this shard replies at once.
    if is_here {
        operation.committed().await;
    }
    stored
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

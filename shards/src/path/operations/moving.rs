//! Moves messages from one queue to another, on whatever shards they are. The messages are leased,
//! put into the other queue, and acknowledged when the put is committed. So no message is lost on
//! the way. A message whose lease ends meanwhile exists twice.
//!
//! `rounds` carries out the moves that queues store as tasks, and `carrier` brings leased messages
//! to their queues. This file serves the request `Move` of released clients, which repeat it. The
//! parts of a spread queue are moved one after the other, and the next request for the same
//! messages continues with the part where this one has stopped.

mod carrier;
mod rounds;

use ringway_protocol::reply::{self, Moved};
use ringway_protocol::{Kind, QueueId, Rejection, request};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::carrier::{Carrier, Leased, Target};
use super::Operation;
use super::among::{GIVE, Given, given};
use super::holds::Held;
use super::runner::{Begun, Runner};
use crate::origin::Origin;
use crate::path::handoff::NO_SUCH_SHARD;
use crate::path::perform::Performer;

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
}

/// Messages of one part, which are leased.
struct Taken {
    /// The index of the part.
    at: usize,
    leased: Leased,
    /// Whether the part may have more messages to move.
    more: bool,
    /// Whether these can move only after some of the leased messages have.
    are_blocked: bool,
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
        let (task, body) = (Move { parts, to, redrive, digest }, body[8..].to_vec());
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
        let user = operation.with(|runner| runner.call().origin.identity.user);
        let target = self.to.map_or(Target::Origins(&[]), Target::Queue);
        let mut carrier = Carrier::new(operation, target, user, self.redrive);
        let (moved, refused) = carrier.carry(&taken.leased).await;
        operation.with(|runner| {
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
                let leased =
                    Leased { from, lease: delivery.lease, records: records.to_vec(), base };
                Some(Taken { at, leased, more, are_blocked })
            });
            let taken = taken.await?;
            if !taken.leased.records.is_empty() || taken.more || at == last {
                return Some(taken);
            }
            at += 1;
        }
    }
}

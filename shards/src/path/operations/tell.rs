//! Tells all shards about changes that each of them must know: bindings, and deleted queues. The
//! client gets its reply when all shards have applied the change.
//!
//! Only the shard that runs a queue changes its bindings, and the rings keep the order of requests.
//! So all shards apply the changes of one queue's bindings in the same order. Other shards pass
//! such requests on to the shard of the queue.

use std::rc::Rc;

use ringway_protocol::request::Binding;
use ringway_protocol::{Frame, Header, Kind, QueueId, Rejection, Reply, reply};

use super::among::{Change, DEAD_LETTERS, TELL};
use super::holds::Held;
use super::runner::{Begun, Runner};
use super::{Operation, ShardReply};
use crate::limits::SHED_GROWTH_PERCENT;
use crate::origin::Origin;
use crate::storage::archive::Shortage;

/// An id that no connection has, because its generation is higher than that of any connection.
const NO_PEER: u64 = 1 << 62;
/// The memory of a binding on each shard, and what each byte of its pattern adds.
const BINDING_BYTES: usize = 300;
const BINDING_BYTES_PER_BYTE: usize = 10;

impl Operation {
    /// Tells all other shards about a change that this shard has made. Returns when all of them
    /// have applied it. `change` is the encoded change.
    pub async fn tell(&self, change: &[u8]) {
        self.tell_all(TELL, change).await;
    }

    /// Sends a request to all other shards, and waits for their replies.
    pub async fn tell_all(&self, kind: u8, body: &[u8]) {
        self.with(|runner| {
            let here = runner.here();
            for shard in (0..runner.handoffs.shards()).filter(|shard| *shard != here) {
                runner.ask((shard, 0), kind, |out| out.extend_from_slice(body));
            }
        });
        self.replies(|_, _| ()).await;
    }
}

impl Runner<'_> {
    pub(super) fn bind(
        &mut self,
        origin: Origin,
        binding: Binding<'_>,
    ) -> Result<Begun, Rejection> {
        let (queue, pattern) = (binding.queue, binding.pattern.as_str());
        self.performer.stores.get(queue).stat(queue, self.performer.now)?;
        let (number, made) = self.performer.bindings.bind(queue, pattern)?;
        if made {
            let bytes =
                self.handoffs.shards() * (BINDING_BYTES + BINDING_BYTES_PER_BYTE * pattern.len());
            let on_disk = self.performer.check_disk(Shortage::Growth);
            if let Err(why) =
                on_disk.and_then(|()| self.performer.spend(bytes, SHED_GROWTH_PERCENT))
            {
                self.performer.bindings.remove(queue, pattern);
                return Err(why);
            }
            self.performer.stores.of(queue).note_binding(queue, pattern, Some(number));
        }
        let change = Change::Bind { number, queue, pattern };
        Ok(self.tell((origin, Kind::Bind), change, u64::from(made)))
    }

    pub(super) fn unbind(
        &mut self,
        origin: Origin,
        binding: Binding<'_>,
    ) -> Result<Begun, Rejection> {
        let (queue, pattern) = (binding.queue, binding.pattern.as_str());
        self.performer.stores.get(queue).stat(queue, self.performer.now)?;
        let removed = self.performer.bindings.remove(queue, pattern);
        if removed {
            self.performer.stores.of(queue).note_binding(queue, pattern, None);
        }
        Ok(self.tell((origin, Kind::Unbind), Change::Unbind { queue, pattern }, removed.into()))
    }

    pub(super) fn delete(&mut self, origin: Origin, queue: QueueId) -> Result<Begun, Rejection> {
        let removed = self.performer.delete(queue)?;
        self.performer.bindings.forget(queue);
        Ok(self.tell((origin, Kind::Delete), Change::Forget { queue }, removed))
    }

    /// Tells all shards to forget a queue that was deleted because it was not used. No client gets
    /// the reply.
    pub fn forget(&mut self, queue: QueueId) {
        if self.performer.bindings.has(queue) {
            self.performer.bindings.forget(queue);
            self.tell((self.no_origin(), Kind::Delete), Change::Forget { queue }, 0);
        }
    }

    /// Tells all other shards about a change, and then replies with `outcome`. Does so even if this
    /// shard had nothing to change: an earlier change can still be on its way, and the reply must
    /// come after it.
    fn tell(&mut self, asked: (Origin, Kind), change: Change<'_>, outcome: u64) -> Begun {
        self.performer.count_request(asked.0);
        change.propose(self.performer);
        let change = change.encode();
        self.spawn(asked, None, |operation| async move {
            operation.tell(&change).await;
            operation.with(|runner| {
                runner.reply(0, |out, ids| reply::number(out, asked.1, ids, outcome));
            });
        })
    }

    /// Passes a request on to the shard of its queue, and the reply back to the client. Later
    /// requests of the connection wait for the reply.
    ///
    /// The request must not overtake earlier ones either. Puts to parts of a spread queue have gone
    /// directly to the shards of the parts. So this first awaits a reply from each of these shards,
    /// which comes after everything that was sent to them before.
    pub(super) fn relay(
        &mut self,
        asked: (Origin, Kind),
        queue: QueueId,
        frame: Frame<'_>,
    ) -> Result<Begun, Rejection> {
        let (here, shard) = (self.here(), self.shard_of(queue));
        let mut fences = self.performer.spreads.parts(queue);
        fences.retain(|part| ![here, shard].contains(&self.shard_of(*part)));
        if let Some(shard) = self.full(fences.iter().chain([&queue]))? {
            return Ok(Begun::Full(shard));
        }
        Ok(self.pass_to(asked, Some(Held::Everything), shard, fences, frame))
    }

    /// Tells the home shard of a spread queue that a part of it on this shard has created a
    /// dead-letter queue for itself.
    pub fn ask_for_dead_letters(&mut self, part: QueueId) {
        let Some(queue) = self.performer.spreads.whole(part) else { return };
        if self.shard_of(queue) == self.here() {
            _ = self.make_dead_letters(self.no_origin(), queue);
            return;
        }
        let header = Header { kind: DEAD_LETTERS, length: 8, ..Header::request(Kind::Alter, 0, 0) };
        let frame = Frame { header, body: &queue.0.to_le_bytes() };
        self.pass_to(
            (self.no_origin(), Kind::Alter),
            None,
            self.shard_of(queue),
            Vec::new(),
            frame,
        );
    }

    fn pass_to(
        &mut self,
        asked: (Origin, Kind),
        held: Option<Held>,
        shard: usize,
        fences: Vec<QueueId>,
        frame: Frame<'_>,
    ) -> Begun {
        let header = Header { stream: 0, ..frame.header };
        let request = [&header.encode()[..], frame.body].concat();
        self.spawn(asked, held, |operation| async move {
            operation.with(|runner| {
                for part in fences {
                    runner.ask((runner.shard_of(part), 0), Kind::Ping as u8, |_| ());
                }
            });
            operation.replies(|_, _| ()).await;
            operation.with(|runner| {
                runner.ask_frame(shard, |out| out.extend_from_slice(&request));
            });
            operation.pass_on().await;
        })
    }

    /// Asks the shard of a queue for its name, on which permissions depend. `renames` is the number
    /// of renames so far.
    pub fn ask_name(&mut self, queue: QueueId, renames: u64) -> Result<Begun, Rejection> {
        self.check_room(false)?;
        if let Some(shard) = self.full([&queue])? {
            return Ok(Begun::Full(shard));
        }
        let gate = Rc::clone(&self.performer.gate);
        gate.ask_name(queue);
        let shard = self.shard_of(queue);
        Ok(self.spawn((self.no_origin(), Kind::Describe), None, |operation| async move {
            let id = |out: &mut Vec<u8>| out.extend_from_slice(&queue.0.to_le_bytes());
            let learn = |_: &mut Runner<'_>, reply: ShardReply<'_>| {
                let name = match Reply::decode(reply.frame) {
                    Ok(Reply::Described(description)) => Some(description.name),
                    _ => None,
                };
                gate.learn_name(queue, name, renames);
            };
            operation.ask(shard, Kind::Describe as u8, id, learn).await;
        }))
    }

    pub(super) fn no_origin(&self) -> Origin {
        Origin::of_server(self.here() as u8, NO_PEER)
    }
}

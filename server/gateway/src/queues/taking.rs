//! Takes, within what a connection may hold.
//!
//! A take asks for so many bytes, and its shard counts those of the messages. Payloads that are too
//! long for a message lie beside the queue and count here: messages that would be too much stay in
//! the queue.

use super::{Queues, Refused};
use crate::budget::Share;
use crate::leases::Named;
use crate::response::Owed;
use ringway_proto::{LongPayload, TakeRequest};
use ringway_protocol::reply::Delivery;
use ringway_protocol::request::Take;
use ringway_protocol::{Code, QueueId, Record, Reply, Request, Tags};
use ringway_shards::gateway::OwnedReply;
use ringway_shards::limits::{REQUESTS_IN_FLIGHT_MAX, TAKE_BYTES_DEFAULT, WAIT_BYTES_MAX};
use ringway_shards::path::perform::promised_bytes;

/// The first waiting takes of a connection may reserve half of its room for replies.
const LARGE_WAITS_BYTES: usize = WAIT_BYTES_MAX / 2;
/// What further ones ask for: so little that all requests may wait at the same time. The first
/// message comes whatever its size.
const SMALL_WAIT_BYTES: u32 = (WAIT_BYTES_MAX - LARGE_WAITS_BYTES) as u32 / REQUESTS_IN_FLIGHT_MAX;
/// Bytes of a trailer that is read into memory. No step and no message of SQS has more.
const TRAILER_BYTES_MAX: usize = 16 << 20;

/// A delivery. Dropped before it is handed on, it goes back to its queue.
#[derive(Debug)]
pub struct Taken {
    pub queue: QueueId,
    reply: OwnedReply,
    share: Share,
    /// The shard of the follower that it is for.
    follower: Option<usize>,
    /// The trailers of its long payloads, by the ids of these.
    trailers: Vec<(u64, Vec<u8>)>,
}

/// A message of a delivery.
pub struct TakenMessage<'a> {
    pub sequence: u64,
    pub deliveries: u32,
    pub record: Record<'a>,
    /// Its payload, if that is too long for the record.
    pub long: Option<LongPayload>,
}

impl<'a> TakenMessage<'a> {
    /// Returns the messages of a delivery in their order.
    pub fn all(delivery: &Delivery<'a>) -> impl Iterator<Item = Self> + use<'a> {
        let places = delivery.runs().flat_map(|run| {
            (0..u64::from(run.count)).map(move |at| (run.first_sequence + at, run.deliveries))
        });
        let has_long = delivery.records.is_some_and(|it| it.tags().meets(Tags::BLOB));
        let records = delivery.records.into_iter().flat_map(|records| records.iter());
        places.zip(records).map(move |((sequence, deliveries), record)| {
            let blob = has_long.then(|| record.blob()).flatten();
            let long = blob.map(|(blob, bytes)| LongPayload { id: blob.0, bytes });
            TakenMessage { sequence, deliveries, record, long }
        })
    }
}

impl Taken {
    pub fn delivery(&self) -> Delivery<'_> {
        delivery_of(&self.reply).expect("it was looked at when it came")
    }

    /// The same delivery for a follower, if it is one, which this shard serves.
    pub fn for_follower(self, shard: Option<usize>) -> Self {
        Self { follower: shard, ..self }
    }

    /// Its lease as the client gets it; `None` if it has no messages.
    pub fn lease(&self) -> Option<Named> {
        let (id, count) = (self.delivery().lease, self.delivery().count());
        (id.0 != 0).then_some(Named { id, count, follower: self.follower })
    }

    /// Its messages in their order, with trailers as a part of their payloads.
    pub fn stored(&self) -> impl Iterator<Item = TakenMessage<'_>> {
        TakenMessage::all(&self.delivery())
    }

    /// Its messages as they were sent.
    pub fn messages(&self) -> impl Iterator<Item = TakenMessage<'_>> {
        self.stored().map(|mut message| {
            message.record = message.record.as_sent();
            if let Some(long) = &mut message.long
                && let Some((_, trailer)) = self.trailers.iter().find(|it| it.0 == long.id)
            {
                long.bytes -= trailer.len() as u64;
                message.record = message.record.with_trailer(trailer);
            }
            message
        })
    }

    /// Its messages are on their way to the client, and stay under their lease.
    pub fn hand_on(mut self) -> Owed {
        self.reply.hand_on();
        (self.reply, self.share)
    }

    /// Like [`Taken::hand_on`], for the only delivery of a response.
    pub fn respond(mut self) -> Owed {
        self.reply.hand_on_as_response();
        (self.reply, self.share)
    }
}

fn delivery_of(reply: &OwnedReply) -> Result<Delivery<'_>, Refused> {
    match reply.reply()? {
        Reply::Delivery(delivery) => Ok(delivery),
        _ => unreachable!("a take brings a delivery"),
    }
}

impl Queues {
    /// Takes messages. Dropped before they come, it gives them back.
    pub async fn take(&self, wanted: &TakeRequest) -> Result<Taken, Refused> {
        let taken = self.on(&wanted.queue, async |queue| {
            let take = Take {
                queue,
                messages_max: wanted.messages_max,
                bytes_max: wanted.bytes_max,
                wait_ms: wanted.wait_ms,
                lease_ms: wanted.lease_ms,
                group: self.group(queue, &wanted.group).await?,
                // Acknowledged when all of it is here: what is long comes later than its message.
                acknowledged: false,
            };
            self.take_from(take, wanted.in_parts).await
        });
        let mut taken = taken.await?;
        if taken.delivery().records.is_some_and(|it| it.tags().meets(Tags::BLOB)) {
            taken.trailers = Box::pin(self.read_trailers(&taken)).await?;
        }
        Ok(taken)
    }

    async fn read_trailers(&self, taken: &Taken) -> Result<Vec<(u64, Vec<u8>)>, Refused> {
        let mut trailers = Vec::new();
        for TakenMessage { record, long, .. } in taken.stored() {
            let bytes = record.trailer_bytes();
            let Some(long) = long.filter(|_| (1..=TRAILER_BYTES_MAX).contains(&bytes)) else {
                continue;
            };
            let mut trailer = Vec::new();
            while trailer.len() < bytes {
                let offset = long.bytes - (bytes - trailer.len()) as u64;
                trailer.extend_from_slice(&self.read_long(taken.queue, long, offset).await?);
            }
            trailers.push((long.id, trailer));
        }
        Ok(trailers)
    }

    /// Takes from a queue. With `in_parts` the client reads long payloads by itself.
    pub async fn take_from(&self, mut take: Take, in_parts: bool) -> Result<Taken, Refused> {
        let (queue, follower) = (take.queue, None);
        let mut share = Share::new(&self.outgoing);
        loop {
            if take.messages_max == 1 && take.bytes_max == 0 {
                take.bytes_max = SMALL_WAIT_BYTES;
            }
            let reply = self.take_within_room(take).await?;
            let delivery = match delivery_of(&reply) {
                // The queue was spread further during the wait.
                Err(why) if why.code == Code::NoSuchLease && take.wait_ms > 0 => {
                    take.wait_ms = 0;
                    continue;
                }
                delivery => delivery?,
            };
            if in_parts || !delivery.records.is_some_and(|it| it.tags().meets(Tags::BLOB)) {
                return Ok(Taken { queue, reply, share, follower, trailers: Vec::new() });
            }
            let records = delivery.records.iter().flat_map(|records| records.iter());
            let long = records.enumerate().filter_map(|(at, it)| Some((at as u32, it.blob()?.1)));
            let long: Vec<_> = long.collect();
            let Some(fitting) = fitting(&long, take.bytes_max) else {
                let bytes = long.iter().map(|(_, length)| *length as usize).sum();
                let time_ms = self.shard.config.request_ms;
                // Rare and large: it would make every take's future larger.
                Box::pin(share.wait_for(bytes, &self.session, time_ms)).await?;
                return Ok(Taken { queue, reply, share, follower, trailers: Vec::new() });
            };
            // All of it goes back as if it had not been taken. That is done when its shard has
            // replied to something else; another client may be quicker then.
            drop(reply);
            self.stat(queue).await?;
            (take.messages_max, take.wait_ms) = (fitting, 0);
        }
    }

    /// Sends a take. If other waiting takes have reserved much, it waits for fewer bytes.
    async fn take_within_room(&self, mut take: Take) -> Result<OwnedReply, Refused> {
        let send = |take: Take| {
            self.begin(take.queue, move |out, number| Request::Take(take).encode(0, number, out))
        };
        let (mut reserved, bytes) = (Share::new(&self.waiting), promised_bytes(&take));
        let is_large_wait = take.wait_ms > 0 && bytes > SMALL_WAIT_BYTES as usize;
        if is_large_wait && !reserved.grow_within(bytes, LARGE_WAITS_BYTES) {
            // A backlog is still taken in full batches. An attempt id of SQS holds for one take.
            if !self.session.is_receiver() {
                let reply = send(Take { wait_ms: 0, ..take })?.await?;
                if delivery_of(&reply)?.count() > 0 {
                    return Ok(reply);
                }
            }
            take.bytes_max = SMALL_WAIT_BYTES;
        }
        Ok(send(take)?.await?)
    }
}

/// How many messages are to be taken instead, if the long ones among them, which are given by their
/// places and lengths, have more bytes than were asked for. One comes whatever its size.
fn fitting(long: &[(u32, u64)], bytes_max: u32) -> Option<u32> {
    let bytes_max = if bytes_max == 0 { TAKE_BYTES_DEFAULT } else { bytes_max as usize };
    let mut left = bytes_max.min(WAIT_BYTES_MAX) as u64;
    long.iter().find_map(|&(at, length)| {
        let fits = length <= left;
        left = left.saturating_sub(length);
        (!fits && at > 0).then_some(at)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_messages_are_taken_up_to_the_bytes_that_were_asked_for() {
        assert_eq!(fitting(&[], 1), None);
        assert_eq!(fitting(&[(0, 16 << 20)], 1), None, "one comes whatever its size");
        assert_eq!(fitting(&[(3, 16 << 20)], 1), Some(3), "by itself, the next time");
        let three = [(0, 100_000), (1, 100_000), (5, 100_000)];
        assert_eq!(fitting(&three, 300_000), None);
        assert_eq!(fitting(&three, 299_999), Some(5));
        assert_eq!(fitting(&three, 0), Some(5), "256 KiB");
        assert_eq!(fitting(&[(0, 9 << 20), (1, 1)], u32::MAX), Some(1));
    }
}

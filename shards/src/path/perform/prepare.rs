//! Carries out requests on one part of a spread queue, and puts for cross-shard operations. These
//! puts never wait for room. If the messages of a batch belong to several parts of a spread queue,
//! either all parts store their messages or none does.

use ringway_protocol::bytes::Reader;
use ringway_protocol::request::Put;
use ringway_protocol::{Frame, Header, Kind, Level, QueueId, Records, Rejection, Request};

use super::owners::owned;
use super::{Asker, DRAINING, Performed, Performer};
use crate::origin::UserId;
use crate::path::operations::among::answer;
use crate::world::Outgoing;

impl Performer {
    /// Puts a batch into a queue of this shard. If the queue is full, the batch is refused and
    /// never waits for room. The result is in `self.stored`.
    #[inline]
    fn admit(&mut self, user: UserId, put: &Put<'_>) -> Result<(), Rejection> {
        if self.draining { Err(DRAINING) } else { self.admit_share(user, put) }
    }

    /// Like [`Performer::admit`], for one queue of a publish.
    #[inline]
    pub fn admit_share(&mut self, user: UserId, put: &Put<'_>) -> Result<(), Rejection> {
        let records = self.check_share(user, put)?;
        let put = &records.as_ref().map_or(Ok(*put), |records| owned(put, records))?;
        self.stores.of(put.queue).put_at_once(put, self.now, &mut self.stored)?;
        self.note_put(put);
        Ok(())
    }

    /// Puts records into a queue of this shard, unless it is full. Returns the sequence of the
    /// first message.
    #[inline]
    pub fn enqueue(
        &mut self,
        user: UserId,
        queue: QueueId,
        records: Records<'_>,
    ) -> Result<u64, Rejection> {
        self.admit(user, &Put::new(queue, records))?;
        Ok(self.stored.first_sequence())
    }

    /// Carries out a request for a spread queue on one of its parts.
    pub fn perform_on(
        &mut self,
        part: QueueId,
        asker: Asker,
        frame: Frame<'_>,
        out: &mut Outgoing,
    ) -> Performed {
        let mut request = Request::decode(frame);
        match &mut request {
            Ok(Request::Put(put)) => put.queue = part,
            Ok(Request::Ack(settle) | Request::Nack(settle)) => settle.queue = part,
            Ok(Request::Extend { queue, .. }) => *queue = part,
            Ok(_) => unreachable!("other requests are not about one part"),
            Err(_) => {}
        }
        self.carry_out(asker, &frame, request, out)
    }

    /// Puts a batch for an operation. A full queue refuses it, even if clients' puts would wait for
    /// room.
    pub fn put_now(&mut self, asker: Asker, frame: Frame<'_>, out: &mut Outgoing) -> Performed {
        self.count_request(asker.origin);
        let header = Header { kind: Kind::Put as u8, ..frame.header };
        let user = asker.origin.identity.user;
        let put = match Request::decode(Frame { header, ..frame }) {
            Ok(Request::Put(put)) => self.admit(user, &put),
            Ok(_) => unreachable!("the kind says what is decoded"),
            Err(why) => Err(why),
        };
        match put {
            Ok(()) => {
                self.write_receipt(asker, out);
                Performed::Answered
            }
            Err(why) => self.refuse(asker, Some(Kind::Put), why, out),
        }
    }

    /// Makes a queue keep a copy of a batch, if it would store the batch now. Replies with the
    /// number of the copy plus one, so that the reply is never 0.
    pub fn prepare(&mut self, asker: Asker, frame: Frame<'_>, out: &mut Outgoing) -> Performed {
        self.count_request(asker.origin);
        let header = Header { kind: Kind::Put as u8, ..frame.header };
        let prepared = match Request::decode(Frame { header, ..frame }) {
            Ok(Request::Put(put)) => {
                self.check_share(asker.origin.identity.user, &put).and_then(|it| {
                    let put = it.as_ref().map_or(Ok(put), |records| owned(&put, records))?;
                    self.stores.of(put.queue).prepare(&put, self.now)
                })
            }
            Ok(_) => unreachable!("the kind says what is decoded"),
            Err(why) => Err(why),
        };
        match prepared {
            Ok(number) => {
                answer(out, frame.header, |out| {
                    out.extend_from_slice(&(u64::from(number) + 1).to_le_bytes());
                });
                Performed::Answered
            }
            Err(why) => self.refuse(asker, Some(Kind::Put), why, out),
        }
    }

    /// Returns the level at which the messages of the last put are stored.
    pub fn last_level(&self) -> Level {
        self.stored.level()
    }

    /// Stores a copy that [`Performer::prepare`] has made, or drops it.
    pub fn decide(&mut self, asker: Asker, frame: Frame<'_>, out: &mut Outgoing) -> Performed {
        let decision = || -> Result<_, Rejection> {
            let mut reader = Reader::new(frame.body);
            Ok((QueueId(reader.u64()?), reader.u64()?, reader.u64()? != 0))
        };
        let (queue, number, stores) = decision().expect("shards speak one protocol");
        let number = (number - 1) as u32;
        if !stores {
            self.stores.of(queue).drop_prepared(number);
            answer(out, frame.header, |_| ());
            return Performed::Answered;
        }
        match self.stores.of(queue).store_prepared(queue, number, self.now, &mut self.stored) {
            Ok(()) => {
                self.count_put();
                self.write_receipt(asker, out);
                Performed::Answered
            }
            Err(why) => self.refuse(asker, Some(Kind::Put), why, out),
        }
    }
}

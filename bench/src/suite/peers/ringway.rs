//! Ringway's native protocol, for the load that drives all systems.

use ringway_measure::runner::figure::Failure;
use ringway_protocol::Tag;
use ringway_protocol::greeting::Greet;
use ringway_protocol::reply::{Delivery, Receipt, Settlement};
use ringway_protocol::request::{Range, Take, encode_settle, put_prefix};
use ringway_protocol::{
    Frame, HEADER_BYTES, Header, Kind, LeaseId, Level, QueueId, QueueOptions, Records, Reply,
    Request, frame, record,
};

use super::early::Early;
use super::host::Safety;
use super::once::Once;
use super::wire::{Answers, Wire};
use super::{Counts, Id, Peer, PeerRun};
use crate::queue_figures::take;
use crate::suite::failed;

const QUEUE: &str = "jobs";

/// A connection. Without `LEASES`, messages are acknowledged as they are delivered.
pub(super) struct Ringway<const LEASES: bool> {
    queue: QueueId,
    /// The level that the reply to each put has to confirm.
    level: Level,
    /// The last take: its number of messages, and its frame.
    take: (u32, Vec<u8>),
    /// Messages whose acknowledgement the server has confirmed, and the load has not counted yet.
    settled: u32,
}

impl<const LEASES: bool> Peer for Ringway<LEASES> {
    fn open(wire: &mut Wire) -> Result<Self, Failure> {
        ask(wire, &Request::Greet(Greet::new(&[])))?;
        Ok(Self { queue: QueueId(0), level: Level::Memory, take: (0, Vec::new()), settled: 0 })
    }

    fn join(&mut self, wire: &mut Wire, _: u32, run: &PeerRun) -> Result<(), Failure> {
        self.level = match run.safety {
            Safety::Memory => Level::Memory,
            Safety::Written => Level::Written,
            Safety::Synced => Level::Durable,
            Safety::Replicated => Level::Replicated,
        };
        self.queue = declare(wire, Some(QueueOptions { level: self.level, ..Default::default() }))?;
        Ok(())
    }

    fn put(&mut self, out: &mut Vec<u8>, messages: &mut Once, count: u32) {
        frame::write(out, Header::request(Kind::Put, 0, 1), |out| {
            put_prefix(out, self.queue, count);
            (0..count).for_each(|_| record::write(out, &[], messages.next()));
        });
    }

    /// Reads the reply to a put, a take or an acknowledgement. They may come in any order.
    #[inline(always)]
    fn read(&mut self, answers: &mut Answers, early: &mut Early) -> Result<(), Failure> {
        let frame = next_frame(answers)?;
        if let Some(receipt) = Receipt::of_plain(frame).filter(|it| it.level == self.level) {
            early.confirmed += u64::from(receipt.count);
        } else if let Some(settlement) = Settlement::of_complete(frame) {
            self.settled += settlement.settled;
        } else if let Some(Delivery { lease, records: Some(one), .. }) = Delivery::of_single(frame)
        {
            early.push((lease.0, 0), &one.as_bytes()[record::RECORD_HEADER_BYTES..]);
        } else {
            return read_batch(frame, early);
        }
        Ok(())
    }

    fn take(&mut self, out: &mut Vec<u8>, count: u32) {
        if self.take.0 != count {
            self.take = (count, Vec::new());
            let take = Take { acknowledged: !LEASES, ..take(self.queue, count) };
            Request::Take(take).encode(0, 1, &mut self.take.1);
        }
        out.extend_from_slice(&self.take.1);
    }

    /// The id of a message is its lease, and its index in that lease.
    fn settle(&mut self, out: &mut Vec<u8>, ids: &[Id]) {
        for of_lease in ids.chunk_by(|one, next| one.0 == next.0).filter(|_| LEASES) {
            let (lease, first) = of_lease[0];
            let range = Range { first: first as u32, count: of_lease.len() as u32 };
            encode_settle(Kind::Ack, (self.queue, LeaseId(lease)), &[range], Tag::new(0, 1), out);
        }
    }

    fn settle_reply(&mut self, wire: &mut Wire, count: u32) -> Result<(), Failure> {
        if LEASES {
            while self.settled < count {
                self.read(&mut wire.answers, &mut wire.early)?;
            }
            self.settled -= count;
        }
        Ok(())
    }

    fn check_end(&mut self, wire: &mut Wire, _: &PeerRun, counts: Counts) -> Result<(), Failure> {
        let queue = declare(wire, None)?;
        match ask(wire, &Request::Delete { queue })? {
            Reply::Removed(left) if left == counts.put - counts.settled => Ok(()),
            other => Err(unexpected(&other)),
        }
    }
}

fn declare(wire: &mut Wire, options: Option<QueueOptions>) -> Result<QueueId, Failure> {
    match ask(wire, &Request::Declare { name: QUEUE, options })? {
        Reply::Declared { queue, .. } => Ok(queue),
        other => Err(unexpected(&other)),
    }
}

#[inline(never)]
fn read_batch(frame: Frame<'_>, early: &mut Early) -> Result<(), Failure> {
    match Reply::decode(frame).map_err(failed)? {
        Reply::Delivery(delivery) if delivery.count() > 0 => {
            for (index, message) in (0..).zip(delivery.records.iter().flat_map(Records::iter)) {
                early.push((delivery.lease.0, index), message.payload);
            }
        }
        other => return Err(unexpected(&other)),
    }
    Ok(())
}

fn ask<'a>(wire: &'a mut Wire, request: &Request<'_>) -> Result<Reply<'a>, Failure> {
    request.encode(0, 1, &mut wire.outgoing);
    wire.send()?;
    match Reply::decode(next_frame(&mut wire.answers)?).map_err(failed)? {
        refusal @ Reply::Refused { .. } => Err(unexpected(&refusal)),
        reply => Ok(reply),
    }
}

#[inline(always)]
fn next_frame(answers: &mut Answers) -> Result<Frame<'_>, Failure> {
    let header = answers.bytes(HEADER_BYTES)?.first_chunk().map(Header::decode);
    let header = header.expect("so many bytes were read");
    let body = answers.bytes(header.length as usize)?;
    Ok(Frame { header, body })
}

fn unexpected(reply: &Reply<'_>) -> Failure {
    failed(format!("ringway has answered with {reply:?}"))
}

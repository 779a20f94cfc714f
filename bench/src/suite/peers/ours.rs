//! Ringway under the load of the peers, with one message in each request.

use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

use super::host::{HostServer, Safety, free_port};
use super::wire::{Answers, Wire};
use super::{Counts, Id, Peer, PeerRun};
use crate::queue_figures::take;
use ringway_measure::runner::figure::Failure;
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::subject::Bench;
use ringway_protocol::greeting::Greet;
use ringway_protocol::request::{Put, Range, encode_settle};
use ringway_protocol::{
    Frame, HEADER_BYTES, Header, Kind, LeaseId, QueueId, Records, Reply, Request, record,
};

/// A connection with the native protocol.
pub(super) struct Ours {
    queue: QueueId,
    record: Vec<u8>,
}

impl Peer for Ours {
    fn start(bench: &Bench, safety: Safety) -> Result<HostServer, Failure> {
        assert!(matches!(safety, Safety::Memory), "`ringway load` measures stored queues");
        let (port, mut command) = (free_port()?, Command::new(&bench.program));
        command.args(["serve", "--listen", &format!("127.0.0.1:{port}"), "--shard-ports", "0"]);
        // Waiting for the load must not count as work.
        command.args(LoadRun::ROUND_TRIP.serve_arguments(bench, None)).args(["--spin", "0us"]);
        let answers = || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok();
        HostServer::spawn("ringway", command, port, answers)
    }

    fn open(wire: &mut Wire) -> Result<Self, Failure> {
        Request::Greet(Greet::new(&[])).encode(0, 1, &mut wire.outgoing);
        Request::Declare { name: "jobs", options: None }.encode(0, 2, &mut wire.outgoing);
        wire.send()?;
        reply(&mut wire.answers)?;
        match reply(&mut wire.answers)? {
            Reply::Declared { queue, .. } => Ok(Self { queue, record: Vec::new() }),
            other => Err(unexpected(&other)),
        }
    }

    fn put(&mut self, out: &mut Vec<u8>, payload: &[u8]) {
        self.record.clear();
        record::write(&mut self.record, &[], payload);
        let records = Records::parse(&self.record, 1).expect("it is one record");
        Request::Put(Put::new(self.queue, records)).encode(0, 1, out);
    }

    fn put_reply(&mut self, answers: &mut Answers) -> Result<(), Failure> {
        match reply(answers)? {
            Reply::Put(receipt) if receipt.count == 1 => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    fn take(&mut self, out: &mut Vec<u8>, count: u32) {
        assert!(count == 1, "`ringway load` measures batches");
        Request::Take(take(self.queue, 1)).encode(0, 1, out);
    }

    fn take_reply(
        &mut self,
        answers: &mut Answers,
        _: u32,
        mut on_message: impl FnMut(Id, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match reply(answers)? {
            Reply::Delivery(delivery) if delivery.count() == 1 => {
                let mut messages = delivery.records.iter().flat_map(Records::iter);
                messages.try_for_each(|it| on_message((delivery.lease.0, 0), it.payload))
            }
            other => Err(unexpected(&other)),
        }
    }

    fn settle(&mut self, out: &mut Vec<u8>, ids: &[Id]) {
        for (lease, _) in ids {
            let (lease, only) = ((self.queue, LeaseId(*lease)), Range { first: 0, count: 1 });
            encode_settle(Kind::Ack, lease, &[only], (0, 1), out);
        }
    }

    fn settle_reply(&mut self, answers: &mut Answers, count: u32) -> Result<(), Failure> {
        (0..count).try_for_each(|_| match reply(answers)? {
            Reply::Settled(settlement, _) if settlement.settled == 1 => Ok(()),
            other => Err(unexpected(&other)),
        })
    }

    fn check_end(&mut self, wire: &mut Wire, _: &PeerRun, counts: Counts) -> Result<(), Failure> {
        Request::Delete { queue: self.queue }.encode(0, 1, &mut wire.outgoing);
        wire.send()?;
        match reply(&mut wire.answers)? {
            Reply::Removed(left) if left == counts.put - counts.settled => Ok(()),
            other => Err(unexpected(&other)),
        }
    }
}

fn reply(answers: &mut Answers) -> Result<Reply<'_>, Failure> {
    let header = answers.bytes(HEADER_BYTES)?.first_chunk().map(Header::decode);
    let header = header.expect("so many bytes were read");
    let body = answers.bytes(header.length as usize)?;
    Reply::decode(Frame { header, body }).map_err(|why| Failure::Failed(why.to_string()))
}

fn unexpected(reply: &Reply<'_>) -> Failure {
    Failure::Failed(format!("ringway has answered with {reply:?}"))
}

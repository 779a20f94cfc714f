//! How a worker acknowledges, returns and rejects messages, extends leases, and moves dead letters
//! back.

use ringway_protocol::frame::Kind;
use ringway_protocol::request::{DEAD_LETTER, Move, Range, encode_nack, encode_settle};
use ringway_protocol::{GroupId, LeaseId, Request};

use super::{Held, Known, Worker};
use crate::clients::peer::{Asked, Server};
use crate::{Ask, How, Settled};

impl Worker {
    /// Settles all or some messages of a lease. Sometimes they were settled before, or the lease
    /// never existed.
    pub(super) fn settle(&mut self, server: &mut Server<'_, '_>) {
        let at = self.chance.below(self.leases.len());
        let mut held = self.leases[at];
        if self.chance.once_in(3) {
            self.leases.remove(at);
        }
        if self.chance.once_in(50) {
            held.lease = LeaseId::new(u32::MAX, 0, self.chance.between(0, 9) as u32).0;
        }
        let ranges = self.ranges(held.count);
        let nacks = self.chance.happens(self.conduct.nacks);
        let how = match self.chance.below(6) {
            _ if !nacks => How::Ack,
            0 => How::Reject,
            1 | 2 => How::Nack(self.plans[0].scene.ms(self.chance.between(1, 30)) as u32),
            _ => How::Nack(0),
        };
        self.send_settlement(held, &ranges, how, server);
    }

    pub(super) fn send_settlement(
        &mut self,
        Held { queue, lease, .. }: Held,
        ranges: &[Range],
        how: How,
        server: &mut Server<'_, '_>,
    ) {
        let pairs = ranges.iter().map(|range| (range.first, range.count)).collect();
        let ask = Ask::Settle(Settled { queue: queue.0, lease, ranges: pairs }, how);
        let (stream, lease) = (self.stream(), (queue, LeaseId(lease)));
        server.peer.ask(Asked::Other, ask, stream, server.outside, |name, out| match how {
            How::Ack => encode_settle(Kind::Ack, lease, ranges, name, out),
            How::Nack(delay_ms) => encode_nack(lease, ranges, delay_ms, name, out),
            How::Reject => encode_nack(lease, ranges, DEAD_LETTER, name, out),
        });
    }

    /// Changes the remaining time of a lease to a longer or shorter one.
    pub(super) fn extend(&mut self, server: &mut Server<'_, '_>) {
        let Held { queue, lease, .. } = self.leases[self.chance.below(self.leases.len())];
        let (stream, units) = (self.stream(), self.chance.between(0, 60));
        let lease_ms = self.plans[0].scene.ms(units) as u32;
        let ask = Ask::Extend { queue: queue.0, lease, lease_ms };
        let request = Request::Extend { queue, lease: LeaseId(lease), lease_ms };
        server.ask(Asked::Other, ask, stream, &request);
    }

    pub(super) fn ranges(&mut self, count: u32) -> Vec<Range> {
        if self.chance.once_in(2) {
            return vec![Range { first: 0, count }];
        }
        let mut ranges = Vec::new();
        let mut first = 0;
        while first < count {
            let length = self.chance.magnitude((count - first) as usize) as u32;
            if self.chance.once_in(2) {
                ranges.push(Range { first, count: length });
            }
            first += length;
        }
        if ranges.is_empty() {
            ranges.push(Range { first: 0, count: 1 });
        }
        ranges
    }

    /// Moves dead letters back to the queue that they came from. If the id of the dead-letter queue
    /// is unknown, this only opens that queue.
    pub(super) fn redrive(&mut self, known: &Known, server: &mut Server<'_, '_>) {
        let Some(dead) = known.dead else {
            let dead = self.plans[known.index].name.dead_letter();
            let dead = dead.expect("names of a run are short");
            let (asked, name) = (Asked::OpenDead(known.index), dead.as_str());
            return server.ask(asked, Ask::Other, 0, &Request::Open { name });
        };
        let (group, limit) = (GroupId::DEFAULT, self.chance.between(1, 20) as u32);
        let to = Some(known.queue);
        let request = Move { from: dead, to, group, limit, redrive: true, filter: None };
        let ask = Ask::Move { from: dead.0, group: group.0, to: known.queue.0 };
        server.outside.network.count("redrives");
        server.ask(Asked::Other, ask, 0, &Request::Move(request));
    }
}

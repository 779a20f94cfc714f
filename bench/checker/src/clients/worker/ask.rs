//! Chooses a worker's next request.

use ringway_protocol::request::{self, ChangeGroup, GroupFlags, GroupOperation, Take};
use ringway_protocol::{GroupId, QueueId, Request};

use super::{Known, Worker};
use crate::clients::peer::{Asked, Server};
use crate::clients::queues::{GroupPlan, StartPlan};
use crate::{Ask, Start, parcel};

/// Streams that a client uses.
const STREAMS: u64 = 3;
/// A client binds an unbound queue with a probability of 1 in this number, so that the queue misses
/// some published messages.
const BINDS: u32 = 6;
/// Requests in flight at which a client stops administering queues. If the connection ends, the
/// outcome of all of them is unknown, and so is the state of their queues.
const ADMINISTERS_BELOW: usize = 16;

impl Worker {
    pub(super) fn ask(&mut self, server: &mut Server<'_, '_>) {
        let index = self.chance.below(self.plans.len());
        let Some(known) = self.queues[index].clone() else {
            return self.declare(index, server);
        };
        let (known, plans) = (&known, self.plans.clone());
        let plan = &plans[index];
        let may_administer = server.peer.outstanding() < ADMINISTERS_BELOW;
        let unbound = may_administer && plan.topic.is_some() && !known.bound;
        let unknown = known.groups.iter().position(Option::is_none);
        if let Some(nth) = unknown.filter(|_| self.chance.once_in(2)) {
            return self.make_group(known, nth, server);
        }
        if unbound && self.chance.once_in(BINDS) && self.keeps(known.queue, server) {
            return self.bind(known, true, server);
        }
        match self.chance.below(20) {
            0 => self.ask_read_only(known.queue, server),
            1 if plan.changes.volatile && self.chance.once_in(4) => self.remove(known, server),
            1 if plan.redriven => self.redrive(known, server),
            2..=6 if !plan.empty => self.put(known, server),
            7..=10 if !self.leases.is_empty() => self.settle(server),
            11 if !plan.empty && !self.leases.is_empty() => self.transfer(known, server),
            12 => self.publish(server),
            13 if self.conduct.subscribes => self.push(known, server),
            15 | 16 if may_administer && self.administer(known, server) => {}
            14 if !self.leases.is_empty() => self.extend(server),
            _ => self.take(known, server),
        }
    }

    pub(super) fn stream(&mut self) -> u32 {
        self.chance.between(0, STREAMS - 1) as u32
    }

    pub(super) fn declare(&mut self, index: usize, server: &mut Server<'_, '_>) {
        let plan = &self.plans[index];
        let mut name = plan.name.as_str();
        let options = Some(plan.options);
        let (mut asked, mut request) = (Asked::Declare(index), Request::Declare { name, options });
        if plan.is_found_by_name() && self.chance.once_in(2) {
            let alias = plan.alias.as_ref().filter(|_| self.chance.once_in(2));
            name = alias.map_or(name, |alias| alias.as_str());
            (asked, request) = (Asked::Open(index), Request::Open { name });
        }
        server.ask(asked, Ask::Other, 0, &request);
    }

    pub(super) fn make_group(&mut self, known: &Known, nth: usize, server: &mut Server<'_, '_>) {
        let plan = &self.plans[known.index];
        let GroupPlan { ref name, start, single_active } = plan.groups[nth];
        let (start, judged) = match start {
            StartPlan::Earliest => (request::Start::Earliest, Start::Earliest),
            StartPlan::Latest => (request::Start::Latest, Start::Latest),
            StartPlan::Sequence(at) => (request::Start::Sequence(at), Start::Sequence(at)),
            StartPlan::Lately => {
                let later_ms = plan.scene.ms(self.chance.between(0, 50));
                let at_ms = server.outside.network.wall_ms() + later_ms - plan.scene.ms(40);
                (request::Start::TimeMs(at_ms), Start::Time(at_ms))
            }
        };
        let (queue, flags) = (known.queue, GroupFlags { single_active, paused: false });
        let operation = GroupOperation::Create { start, flags };
        let (name, single) = (name.as_str(), single_active);
        let ask = Ask::Group { queue: queue.0, name: nth as u64, start: judged, single };
        let asked = Asked::Group((known.index, queue.0), nth, *server.outside.messages);
        server.ask(asked, ask, 0, &Request::Group(ChangeGroup { queue, name, operation }));
    }

    /// Returns the default group, or a random one of the queue's groups that the client knows.
    pub(super) fn any_group(&mut self, known: &Known) -> GroupId {
        let nth = self.chance.below(known.groups.len() + 1).checked_sub(1);
        let nth = nth.filter(|nth| known.groups[*nth].is_some());
        let groups = &self.plans[known.index].groups;
        self.active |= nth.is_some_and(|nth| groups[nth].single_active);
        nth.and_then(|nth| known.groups[nth]).unwrap_or(GroupId::DEFAULT)
    }

    pub(super) fn take(&mut self, known: &Known, server: &mut Server<'_, '_>) {
        let (stream, group) = (self.stream(), self.any_group(known));
        let chance = &mut self.chance;
        let scene = &self.plans[known.index].scene;
        let (queue, messages_max) = (known.queue, chance.magnitude(128) as u32);
        // The messages of such a take are lost if its reply is lost. A client that disconnects
        // often would leave hardly any message that must not be lost.
        let acknowledged = chance.once_in(if self.conduct.stays() { 3 } else { 100 });
        let take = Take {
            queue,
            messages_max,
            bytes_max: if chance.once_in(2) { 0 } else { chance.magnitude(100_000) as u32 },
            wait_ms: if chance.once_in(2) { 0 } else { scene.ms(chance.between(1, 40)) as u32 },
            lease_ms: if chance.once_in(2) { 0 } else { scene.ms(chance.between(1, 60)) as u32 },
            group,
            acknowledged,
        };
        Self::send_take(known, take, stream, server);
    }

    pub(super) fn send_take(known: &Known, take: Take, stream: u32, server: &mut Server<'_, '_>) {
        let Take { queue, messages_max, group, acknowledged, .. } = take;
        if group != GroupId::DEFAULT {
            server.outside.network.count("takes from groups");
        }
        let (queue, waits) = (queue.0, take.wait_ms > 0);
        let ask = Ask::Take { queue, group: group.0, messages_max, for_good: acknowledged, waits };
        let asked = Asked::Take(known.index, (queue, group));
        server.ask(asked, ask, stream, &Request::Take(take));
    }

    fn ask_read_only(&mut self, queue: QueueId, server: &mut Server<'_, '_>) {
        let stream = self.stream();
        let body = parcel::payload(*server.outside.messages, self.chance.magnitude(2000));
        let (asked, request) = match self.chance.below(6) {
            0 => (Asked::Other, Request::Ping),
            1 => (Asked::Stat(queue.0), Request::Stat { queue: Some(queue) }),
            2 => (Asked::Other, Request::List { cursor: 0, limit: 10, prefix: "queue/" }),
            3 => (Asked::Groups(queue.0), Request::Groups { queue }),
            4 => (Asked::Other, Request::Bindings { cursor: 0, limit: 10 }),
            _ => (Asked::Echo(body.clone()), Request::Echo(&body)),
        };
        server.ask(asked, Ask::Other, stream, &request);
    }
}

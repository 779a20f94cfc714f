//! Tells the audit log what has become of the requests of a connection, when their replies leave.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::rc::Rc;

use ringway_protocol::frame::REPLY;
use ringway_protocol::{Code, Header, Kind, Rejection};

use super::gate::refusal_with;
use super::{Event, Gate, Happened};

/// One request of HTTP or gRPC, which may be made of several requests to the shards.
#[derive(Debug)]
pub(crate) struct Visit {
    /// The address of its client, which a proxy may have named.
    pub address: Option<IpAddr>,
    /// The queues for which it has a line, each with whether that is a refusal.
    logged: RefCell<Vec<(String, bool)>>,
}

impl Visit {
    pub fn new(address: Option<IpAddr>) -> Self {
        Self { address, logged: RefCell::default() }
    }

    /// Returns true if the log has no such event of this visit yet.
    fn is_new(&self, event: &Event) -> bool {
        let line = (event.queue.clone(), matches!(event.what, Happened::Refused(..)));
        let mut logged = self.logged.borrow_mut();
        let is_new = !logged.contains(&line);
        logged.extend(is_new.then_some(line));
        is_new
    }
}

/// A request on its way to the audit log.
#[derive(Debug)]
pub(crate) struct Pending {
    pub header: Header,
    pub kind: Kind,
    /// The event if the request succeeds.
    pub event: Event,
    /// Whether it is logged unless a permission is missing.
    pub is_audited: bool,
    pub visit: Option<Rc<Visit>>,
}

impl Pending {
    /// Sends the event for the request's outcome.
    pub fn end(mut self, gate: &Gate, refusal: Option<Rejection>) {
        let is_forbidden = refusal.is_some_and(|why| why.code == Code::Forbidden);
        self.event.what = refusal.map_or(self.event.what, |why| Happened::Refused(self.kind, why));
        if (self.is_audited || is_forbidden) && self.visit.is_none_or(|it| it.is_new(&self.event)) {
            gate.send(self.event);
        }
    }
}

/// The requests of a connection that have no reply yet, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Trail(VecDeque<Pending>);

impl Trail {
    pub fn add(&mut self, pending: Pending) {
        self.0.push_back(pending);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Looks at a reply. `body` is needed for refusals.
    pub fn hear(&mut self, gate: &Gate, reply: Header, body: &[u8]) {
        let is_for = |Pending { header, .. }: &Pending| {
            (header.kind | REPLY, header.stream, header.request)
                == (reply.kind, reply.stream, reply.request)
        };
        if let Some(pending) = self.0.iter().position(is_for).and_then(|at| self.0.remove(at)) {
            let code = Code::from_number(reply.code).filter(|code| *code != Code::Ok);
            pending.end(gate, code.map(|code| refusal_with(code, body)));
        }
    }

    /// Logs the requests whose connection has ended, since they may have been carried out.
    pub fn end(self, gate: &Gate) {
        self.0.into_iter().for_each(|pending| pending.end(gate, None));
    }
}

//! Checks the permissions and the rate limits of a request's user before the request is dispatched.
//!
//! Permissions apply to names, but most requests contain the id of a queue. If the queue is on
//! another shard, the first such request waits until that shard has sent the name.

use std::ops::Deref;
use std::rc::Rc;

use ringway_protocol::name::REPORTS;
use ringway_protocol::pattern::Pattern;
use ringway_protocol::{
    Code, Frame, Header, Kind, Permission, QueueId, Rejection, Request, Tags, Target,
};
use ringway_requests::operations::Operation;
use ringway_requests::queues;
use ringway_requests::words::{Ask, Declare, from_json};

use super::{Dispatcher, messages_put, stall};
use crate::origin::UserId;
use crate::path::connection::{Connection, Stall};
use crate::path::decode::Flow;
use crate::path::handoff::NO_SUCH_SHARD;
use crate::path::operations::{Begun, Runner};
use crate::users::{Gate, Happened, Name, Pending, audited, may_be_audited};

const NO_SUCH_QUEUE: Rejection =
    Rejection::new(Code::NoSuchQueue, "no queue has this id, or the user may not see it");

/// The object to which a permission applies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Subject<'a> {
    Queue(QueueId),
    Name(&'a str),
    Server,
}

/// The name of a queue of this shard or of another one.
enum QueueName<'a> {
    Here(&'a str),
    Elsewhere(Rc<str>),
}

impl Deref for QueueName<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Here(name) => name,
            Self::Elsewhere(name) => name,
        }
    }
}

/// Why a request is not dispatched now.
enum Halt {
    Refused(Rejection),
    Stalled(Stall),
}

impl<S> Dispatcher<'_, S> {
    /// Dispatches a frame after expanding the names of its user's reply queues to their full form.
    #[inline(never)]
    pub(super) fn dispatch_for_user(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        frame: Frame<'_>,
    ) -> Flow {
        let (user, gate) = (connection.identity_of(frame.header).user, &self.performer.gate);
        let body = match gate.place_replies(user, frame) {
            Ok(body) => body,
            Err(why) => {
                let kind = Kind::from_number(frame.header.kind).expect("it was decoded");
                if let Some(pending) = pending(gate, connection, kind, frame) {
                    pending.end(gate, Some(why));
                }
                connection.counted = false;
                return self.refuse(connection, peer, frame, why);
            }
        };
        let body = body.as_deref().unwrap_or(frame.body);
        let header = Header { length: body.len() as u32, ..frame.header };
        self.pass(connection, peer, Frame { header, body })
    }

    /// Examines a frame and counts its messages against the rate limits. Returns `None` if the
    /// frame may be dispatched. If the frame stalls afterwards, it is not examined again.
    #[inline(never)]
    pub(super) fn admit(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        frame: Frame<'_>,
        is_examined: bool,
    ) -> Option<Flow> {
        let mut outcome = if is_examined { self.examine(connection, frame) } else { Ok(()) };
        // The connection of a proxy carries the puts of many clients.
        let is_of_proxy = || connection.session.as_ref().is_some_and(|it| it.is_of_proxy());
        if outcome.is_ok() && self.reception.connection_puts_max > 0 && !is_of_proxy() {
            outcome = self.pace(connection, frame).map_err(Halt::Refused);
        }
        match outcome {
            Ok(()) => {
                connection.counted = true;
                None
            }
            Err(Halt::Refused(why)) => Some(self.refuse(connection, peer, frame, why)),
            Err(Halt::Stalled(why)) => Some(stall(connection, why)),
        }
    }

    fn examine(&mut self, connection: &mut Connection<S>, frame: Frame<'_>) -> Result<(), Halt> {
        // A frame of an unknown kind is refused later.
        let Some(kind) = Kind::from_number(frame.header.kind) else { return Ok(()) };
        let user = connection.identity_of(frame.header).user;
        // Later checks can refuse these too.
        let is_followed = self.performer.gate.has_log()
            && (may_be_audited(kind as u8) || matches!(kind, Kind::Finish | Kind::Open));
        let [first, second] = subjects(kind, frame);
        let grant = match (first, second) {
            (Some((Subject::Queue(queue), permission)), None)
                if !is_followed && !matches!(kind, Kind::Browse | Kind::Workflow) =>
            {
                Some(self.performer.gate.grant(queue, user, permission))
            }
            _ => None,
        };
        if grant.is_none() || grant != connection.granted {
            let gate = Rc::clone(&self.performer.gate);
            let mut pending = pending(&gate, connection, kind, frame);
            for subject in [first, second].into_iter().flatten() {
                self.check(&gate, user, kind, subject, &mut pending)?;
            }
            if let Some(pending) = pending.filter(|_| is_followed) {
                connection.trail.get_or_insert_default().add(pending);
            }
            connection.granted = grant;
        }
        if !kind.permissions().contains(&Permission::Put) || !self.performer.gate.is_limited(user) {
            return Ok(());
        }
        let (messages, bytes) = (messages_put(frame), bytes_put(frame));
        self.performer.gate.pay(user, messages, bytes).map_err(Halt::Refused)
    }

    /// Checks one permission. Adds its queue to the event for the audit log, and ends that with a
    /// refusal.
    fn check(
        &mut self,
        gate: &Gate,
        user: UserId,
        kind: Kind,
        (subject, permission): (Subject<'_>, Option<Permission>),
        pending: &mut Option<Pending>,
    ) -> Result<(), Halt> {
        let name = match subject {
            Subject::Server => QueueName::Here(""),
            Subject::Name(name) => QueueName::Here(name),
            Subject::Queue(queue) => self.name_of(queue)?,
        };
        // Every user may browse the reports of pools, but sees only the reports about queues that
        // are visible to that user.
        let permission = permission.filter(|_| kind != Kind::Browse || *name != *REPORTS);
        // The requests about workflows that need this permission only read.
        let is_watching = kind == Kind::Workflow && gate.watches(user, &name);
        let permission = permission.filter(|it| !is_watching || *it != Permission::Take);
        if let Some(Pending { event, .. }) = pending {
            event.queue.extend([if event.queue.is_empty() { "" } else { " " }, &name]);
        }
        let Err(why) = gate.check(user, permission, &name) else { return Ok(()) };
        pending.take().into_iter().for_each(|pending| pending.end(gate, Some(why)));
        let is_hidden = matches!(subject, Subject::Queue(_)) && !gate.shows(user, &name);
        Err(Halt::Refused(if is_hidden { NO_SUCH_QUEUE } else { why }))
    }

    /// Returns the name of a queue. If another shard has to be asked for it, the request waits.
    fn name_of(&mut self, queue: QueueId) -> Result<QueueName<'_>, Halt> {
        let partitions = self.performer.stores.partitions();
        if !partitions.has(queue.partition()) {
            return Err(Halt::Refused(NO_SUCH_SHARD));
        }
        partitions.check_served(&[queue]).map_err(Halt::Refused)?;
        if partitions.shard_of(queue) == self.performer.shard {
            let name = self.performer.stores.get(queue).name(queue);
            return name.map(QueueName::Here).map_err(Halt::Refused);
        }
        let renames = self.performer.renames();
        match self.performer.gate.name(queue, renames) {
            Name::Known(name) => return Ok(QueueName::Elsewhere(name)),
            Name::None => return Err(Halt::Refused(NO_SUCH_QUEUE)),
            Name::Asked => return Err(Halt::Stalled(Stall::Name(queue))),
            Name::Unknown => {}
        }
        let mut runner = Runner::new(self.operations, self.performer, self.handoffs);
        match runner.ask_name(queue, renames).map_err(Halt::Refused)? {
            Begun::Full(shard) => Err(Halt::Stalled(Stall::Handoff(shard))),
            _ => Err(Halt::Stalled(Stall::Name(queue))),
        }
    }
}

/// Describes a request for the audit log, if there is one.
fn pending<S>(
    gate: &Gate,
    connection: &Connection<S>,
    kind: Kind,
    frame: Frame<'_>,
) -> Option<Pending> {
    gate.has_log().then(|| {
        let (header, what) = (frame.header, audited(kind, frame));
        let visit = connection.session.as_ref().and_then(|it| it.visit_of(header.request));
        let address = visit.as_ref().map_or(connection.address, |visit| visit.address);
        let user = connection.identity_of(header).user;
        let event = gate.event(what.unwrap_or(Happened::Request(kind)), user, address);
        Pending { header, kind, event, is_audited: what.is_some(), visit }
    })
}

/// Returns the bytes that count against a user's rate. A blob counts with its message. Otherwise
/// its first chunks would use up the rate, and the remaining ones would be refused at each attempt.
fn bytes_put(frame: Frame<'_>) -> usize {
    let records = match Request::decode(frame) {
        Ok(Request::Upload(_)) => return 0,
        Ok(Request::Put(put)) => Some(put.records),
        Ok(Request::Transfer(transfer)) => Some(transfer.put.records),
        Ok(Request::Publish(publish)) => Some(publish.records),
        _ => None,
    };
    let named = records.iter().filter(|it| it.tags().meets(Tags::BLOB)).flat_map(|it| it.iter());
    let lengths = named.filter_map(|record| record.blob()).map(|(_, length)| length as usize);
    lengths.fold(frame.body.len(), usize::saturating_add)
}

/// Returns the subjects of a request, each with the permission that the request needs for it.
/// `None` stands for any permission. A request that cannot be decoded has no subjects, and is
/// refused later.
#[inline]
fn subjects(kind: Kind, frame: Frame<'_>) -> [Option<(Subject<'_>, Option<Permission>)>; 2] {
    let needed = kind.permissions().first().copied();
    let is_plain = kind.target() == Target::Queue
        && !matches!(kind, Kind::Stat | Kind::Rename | Kind::Workflow | Kind::Control);
    if is_plain {
        let id = frame.body.first_chunk().map(|id| QueueId(u64::from_le_bytes(*id)));
        return [id.map(|id| (Subject::Queue(id), needed)), None];
    }
    subjects_of(frame, needed)
}

#[cold]
fn subjects_of(
    frame: Frame<'_>,
    needed: Option<Permission>,
) -> [Option<(Subject<'_>, Option<Permission>)>; 2] {
    let queue = |queue| Some((Subject::Queue(queue), needed));
    let Ok(request) = Request::decode(frame) else { return [None, None] };
    match request {
        // A user with any permission for a queue may open it. Creating the queue needs a further
        // permission: see `Performer::may_declare`.
        Request::Declare { name, .. } | Request::Open { name } => {
            [Some((Subject::Name(name), None)), None]
        }
        Request::Stat { queue: Some(id) } => [queue(id), None],
        Request::Stat { queue: None } | Request::Bindings { .. } => {
            [Some((Subject::Server, Some(Permission::Operate))), None]
        }
        Request::Rename { queue: id, name } => [queue(id), Some((Subject::Name(name), needed))],
        Request::Move(wanted) => [queue(wanted.from), wanted.to.and_then(queue)],
        Request::Transfer(transfer) => {
            let to = Subject::Queue(transfer.put.queue);
            [queue(transfer.settle.queue), Some((to, Some(Permission::Put)))]
        }
        Request::Publish(publish) => [Some((Subject::Name(publish.name), needed)), None],
        // The queue gets the messages that are published under these names, so the user needs the
        // permission for the names too.
        Request::Bind(binding) => {
            let names = fixed_beginning(&binding.pattern);
            [queue(binding.queue), Some((Subject::Name(names), needed))]
        }
        Request::Unbind(binding) => [queue(binding.queue), None],
        Request::Control { queue, ask } => [control_subject(queue, ask), None],
        Request::Workflow { queue, .. } => {
            [Some((Subject::Queue(queue), Operation::of(frame).and_then(|it| it.permission))), None]
        }
        _ => [None, None],
    }
}

/// Returns the subject of a request of job control. A listing of all schedules has none: it leaves
/// out the queues that the user may not see.
fn control_subject(queue: QueueId, ask: &str) -> Option<(Subject<'_>, Option<Permission>)> {
    let parsed = from_json(ask).ok()?;
    let subject = match &parsed {
        // The audit log gets the address in place of a queue.
        Ask::Close(close) => {
            let address = ask.matches(close.address.as_str()).next().unwrap_or_default();
            return Some((Subject::Name(address), Some(Permission::Operate)));
        }
        _ if parsed.is_about_partition() => return None,
        Ask::Declare(Declare { name, .. }) | Ask::Queue(queues::Ask::Create(name, _)) => {
            // A name that JSON has escaped needs the permission for all queues.
            Subject::Name(ask.matches(name.as_str()).next().unwrap_or_default())
        }
        _ => Subject::Queue(queue),
    };
    Some((subject, Operation::of_control(&parsed).permission))
}

/// Returns the part of a pattern before its first wildcard. All names that match the pattern begin
/// with it.
fn fixed_beginning<'a>(pattern: &Pattern<'a>) -> &'a str {
    let text = pattern.as_str();
    match text.find(['*', '>']) {
        Some(wild) => text[..wild].trim_end_matches(['.', '/']),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use ringway_protocol::limits::FRAME_BYTES_MAX;
    use ringway_protocol::request::{Binding, Move};
    use ringway_protocol::{GroupId, Split, frame};

    use super::*;

    fn check(request: Request<'_>, expected: &[(Subject<'_>, Option<Permission>)]) {
        let mut bytes = Vec::new();
        request.encode(0, 1, &mut bytes);
        let Ok(Split::Frame(frame)) = frame::split(&bytes, FRAME_BYTES_MAX) else {
            panic!("a whole frame");
        };
        let found = subjects(request.kind(), frame).into_iter().flatten();
        assert_eq!(found.collect::<Vec<_>>(), expected, "{request:?}");
    }

    #[test]
    fn requests_need_permissions_for_all_that_they_are_about() {
        let administer = Some(Permission::Administer);
        let [one, other] = [7, 8].map(|number| QueueId::new(1, 0, number));
        check(Request::Open { name: "a" }, &[(Subject::Name("a"), None)]);
        check(Request::Purge { queue: one }, &[(Subject::Queue(one), administer)]);
        check(Request::Stat { queue: Some(one) }, &[(Subject::Queue(one), None)]);
        check(Request::Stat { queue: None }, &[(Subject::Server, Some(Permission::Operate))]);
        check(Request::List { cursor: 0, limit: 1, prefix: "" }, &[]);
        check(
            Request::Rename { queue: one, name: "b" },
            &[(Subject::Queue(one), administer), (Subject::Name("b"), administer)],
        );
        let (to, group) = (Some(other), GroupId::DEFAULT);
        let wanted = Move { from: one, to, group, limit: 1, redrive: false, filter: None };
        check(
            Request::Move(wanted),
            &[(Subject::Queue(one), administer), (Subject::Queue(other), administer)],
        );
    }

    #[test]
    fn requests_about_workflows_need_what_they_do() {
        let queue = QueueId(1);
        for (ask, needed) in [
            (r#"{"show":"4711"}"#, Some(Permission::Take)),
            (r#"{"start":{"id":"4711"}}"#, Some(Permission::Put)),
            (r#"{"define":""}"#, Some(Permission::Administer)),
            ("{}", None),
        ] {
            check(Request::Workflow { queue, ask }, &[(Subject::Queue(queue), needed)]);
        }
    }

    #[test]
    fn a_binding_needs_the_names_that_it_listens_to() {
        for (pattern, fixed) in
            [("orders.>", "orders"), ("orders.*.new", "orders"), (">", ""), ("a.b", "a.b")]
        {
            let binding =
                Binding { queue: QueueId(1), pattern: Pattern::new(pattern).expect("a pattern") };
            let administer = Some(Permission::Administer);
            check(
                Request::Bind(binding),
                &[(Subject::Queue(QueueId(1)), administer), (Subject::Name(fixed), administer)],
            );
        }
    }
}

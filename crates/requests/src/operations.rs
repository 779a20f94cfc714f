//! The table of the operations that frames of the kinds `Control` and `Workflow` carry as JSON. The
//! gate, the audit log and both clients decide by it. All other operations are [`Kind`]s.

use ringway_protocol::{Frame, Kind, Permission, Request};
use ringway_workflows::words::Ask as Flow;

use crate::queues::Ask as OfQueue;
use crate::words::{Ask, from_json};

/// A row of the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Operation {
    /// The key of its request.
    pub name: &'static str,
    /// The permission that it needs for its queue; `None` if any is enough.
    pub permission: Option<Permission>,
    /// Its name in the audit log; `None` if it appears there only when it is forbidden.
    pub audit: Option<&'static str>,
    /// Whether a client may send it again when the reply was lost.
    pub is_repeatable: bool,
}

const ANY: Option<Permission> = None;
const PUT: Option<Permission> = Some(Permission::Put);
const TAKE: Option<Permission> = Some(Permission::Take);
const ADMIN: Option<Permission> = Some(Permission::Administer);
const AGAIN: bool = true;
const ONCE: bool = false;

macro_rules! operations {
    ($table:ident, $of:ident($ask:ty):
        $($pattern:pat => $name:literal, $permission:ident, $again:ident, $audit:expr;)*) => {
        impl Operation {
            /// All operations of this kind of frame.
            pub const $table: &[Self] = &[$(Self::new($name, $permission, $again, $audit)),*];

            /// Returns the operation of a request.
            pub fn $of(ask: &$ask) -> Self {
                match ask {
                    $($pattern => Self::new($name, $permission, $again, $audit),)*
                }
            }
        }
    };
}

operations! {
    CONTROL, of_control(Ask):
    // Creating or changing the queue needs more: only its shard knows whether that happens.
    Ask::Declare(_) => "declare", ANY, AGAIN, Some("declare");
    Ask::Alter(_) => "alter", ADMIN, AGAIN, Some("alter");
    Ask::Update(_) => "update", ADMIN, AGAIN, Some("alter");
    Ask::Options {} => "options", ANY, AGAIN, None;
    Ask::Configure(_) => "configure", ADMIN, AGAIN, Some("configure");
    Ask::Controls {} => "controls", ANY, AGAIN, None;
    Ask::Show(_) => "show", ANY, AGAIN, None;
    Ask::Wait(_) => "wait", ANY, AGAIN, None;
    Ask::Cancel(_) => "cancel", PUT, AGAIN, Some("job-cancel");
    Ask::Withdraw(_) => "withdraw", PUT, AGAIN, None;
    Ask::Retry(_) => "retry", PUT, ONCE, Some("job-retry");
    Ask::Delete(_) => "delete", ADMIN, ONCE, Some("job-delete");
    // A repeat finds the task by its id.
    Ask::Move(_) => "move", ADMIN, AGAIN, Some("move");
    Ask::Watch {} => "watch", TAKE, AGAIN, None;
    Ask::WaitWatch(_) => "wait_watch", TAKE, AGAIN, None;
    Ask::SetSchedule(_) => "set_schedule", ADMIN, AGAIN, Some("schedule-set");
    Ask::RemoveSchedule(_) => "remove_schedule", ADMIN, ONCE, Some("schedule-remove");
    Ask::PauseSchedule(_) => "pause_schedule", ADMIN, AGAIN, Some("schedule-pause");
    Ask::ResumeSchedule(_) => "resume_schedule", ADMIN, AGAIN, Some("schedule-resume");
    Ask::RunSchedule(_) => "run_schedule", PUT, ONCE, Some("schedule-run");
    Ask::Schedules(_) => "schedules", ANY, AGAIN, None;
    Ask::AllSchedules(_) => "all_schedules", ANY, AGAIN, None;
    Ask::History {} => "history", ANY, AGAIN, None;
    // This needs the permission to operate.
    Ask::Usage(_) => "usage", ANY, AGAIN, None;
    Ask::Survey(_) => "survey", ANY, AGAIN, None;
    Ask::Consumers(_) => "consumers", ANY, AGAIN, None;
    // These need it too, and the second also that to administer all queues.
    Ask::Connections(_) => "connections", ANY, AGAIN, None;
    Ask::Close(_) => "close", ANY, AGAIN, Some("connection-close");
    // This needs any permission but that to put.
    Ask::DeadLetters(_) => "dead_letters", ANY, AGAIN, None;
    Ask::Jobs(_) => "jobs", ANY, AGAIN, None;
    Ask::Summary {} => "summary", ANY, AGAIN, None;
    Ask::Begin(_) => "begin", TAKE, AGAIN, None;
    Ask::Postpone(_) => "postpone", TAKE, AGAIN, None;
    Ask::Refuse(_) => "refuse", TAKE, AGAIN, None;
    Ask::Handlers(_) => "handlers", TAKE, AGAIN, None;
    Ask::Queue(OfQueue::Definition {}) => "queue.definition", ANY, AGAIN, None;
    Ask::Queue(OfQueue::Define(_)) => "queue.define", ADMIN, ONCE, Some("define");
    Ask::Queue(OfQueue::Create(..)) => "queue.create", ADMIN, ONCE, Some("create");
    Ask::Queue(OfQueue::Deliveries(_)) => "queue.deliveries", TAKE, ONCE, None;
    Ask::Queue(OfQueue::ExtendOne { .. }) => "queue.extend_one", TAKE, ONCE, None;
    Ask::Queue(OfQueue::Attempt { .. }) => "queue.attempt", TAKE, AGAIN, None;
    Ask::Queue(OfQueue::Lift {}) => "queue.lift", PUT, AGAIN, None;
    Ask::Queue(OfQueue::Overdue {}) => "queue.overdue", ANY, AGAIN, None;
    Ask::Queue(OfQueue::EndDelays {}) => "queue.end_delays", ADMIN, ONCE, Some("end-delays");
    Ask::Queue(OfQueue::Clear {}) => "queue.clear", ADMIN, ONCE, Some("clear");
    Ask::Queue(OfQueue::StartMove(_)) => "queue.start_move", ADMIN, ONCE, Some("move-start");
    Ask::Queue(OfQueue::CancelMove(_)) => "queue.cancel_move", ADMIN, ONCE, Some("move-cancel");
    Ask::Queue(OfQueue::Moves {}) => "queue.moves", ANY, AGAIN, None;
}

operations! {
    WORKFLOW, of_workflow(Flow):
    // This also needs the permission to put into the queues of the steps.
    Flow::Define(_) => "define", ADMIN, AGAIN, Some("workflow");
    Flow::Definition {} => "definition", TAKE, AGAIN, None;
    Flow::Start(_) => "start", PUT, AGAIN, None;
    Flow::Show(_) => "show", TAKE, AGAIN, None;
    Flow::Wait(_) => "wait", TAKE, AGAIN, None;
    Flow::List(_) => "list", TAKE, AGAIN, None;
    Flow::ListIn(..) => "list_in", TAKE, AGAIN, None;
    Flow::Signal(_) => "signal", PUT, AGAIN, None;
    Flow::Complete(_) => "complete", PUT, AGAIN, Some("workflow");
    Flow::Retry(_) => "retry", PUT, AGAIN, Some("workflow");
    Flow::Cancel(_) => "cancel", PUT, AGAIN, Some("workflow");
}

impl Operation {
    const fn new(
        name: &'static str,
        permission: Option<Permission>,
        is_repeatable: bool,
        audit: Option<&'static str>,
    ) -> Self {
        Self { name, permission, audit, is_repeatable }
    }

    /// Returns the operation in a frame; `None` if it has another kind or is not understood.
    pub fn of(frame: Frame<'_>) -> Option<Self> {
        match Request::decode(frame).ok()? {
            Request::Control { ask, .. } => from_json(ask).ok().map(|it| Self::of_control(&it)),
            Request::Workflow { ask, .. } => from_json(ask).ok().map(|it| Self::of_workflow(&it)),
            _ => None,
        }
    }
}

/// Returns true if a frame of this kind carries an [`Operation`].
#[inline]
pub fn has_operation(kind: u8) -> bool {
    kind == Kind::Control as u8 || kind == Kind::Workflow as u8
}

/// Returns the first key of the JSON in such a frame, without reading the rest.
pub fn key_of(frame: Frame<'_>) -> Option<std::borrow::Cow<'_, str>> {
    #[derive(serde::Deserialize)]
    struct Key<'a>(#[serde(borrow)] std::borrow::Cow<'a, str>);
    let json = frame.body.get(8..).filter(|_| has_operation(frame.header.kind))?;
    let rest = json.trim_ascii_start().strip_prefix(b"{")?;
    let key = serde_json::Deserializer::from_slice(rest).into_iter().next()?;
    key.ok().map(|Key(key)| key)
}

/// Returns true if a request may sleep in the server until an event.
#[inline]
pub fn may_sleep(frame: Frame<'_>) -> bool {
    has_operation(frame.header.kind)
        && key_of(frame).is_some_and(|key| key.starts_with("wait") || key == "move")
}

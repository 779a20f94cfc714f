//! The requests of job control and their replies: JSON, in every protocol.
//!
//! Times are milliseconds since 1970. Payloads are texts. If one is not valid UTF-8, its field has
//! the ending `_base64`.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use crate::calls::Withdraw;
use crate::definition::Patch;

/// The id in the first request for the schedules of all queues. It stands for the first partition.
pub const FIRST_PARTITION: u64 = 1;

/// A request about a queue's jobs, limits or schedules.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Ask {
    /// Creates a queue, or finds it. The id of the request is not read. Reply: [`Defined`].
    Declare(Declare),
    /// Changes the options that are given: all or none. Reply: [`Defined`].
    Alter(Patch),
    /// Like `Alter`, for a declaration with `update`. It leaves the features that were altered
    /// since the same declaration.
    Update(Patch),
    /// Returns all options. Reply: [`Defined`].
    Options {},
    /// Changes the controls that are given, and keeps the remaining ones. Reply: [`Controls`].
    Configure(Controls),
    /// Returns the controls that are set. Reply: [`Controls`].
    Controls {},
    /// Describes the job with this id. Reply: [`Job`].
    Show(String),
    /// Removes a waiting job, or marks a running one. A finished job stays as it is.
    /// Reply: [`Job`].
    Cancel(String),
    /// Keeps a call from beginning, because its caller no longer waits. Reply: true if its job was
    /// removed at once.
    Withdraw(Withdraw),
    /// Replays the dead letter of a job, or ends the delay of a job. Reply: [`Job`].
    Retry(String),
    /// Forgets a finished job, and deletes its dead letter. Reply: the [`Job`] as it was.
    Delete(String),
    /// Tells a consumer which jobs it should stop. Reply: [`Watched`].
    Watch {},
    /// Waits for the end of a job. Reply: the [`Job`] at its end, or when the time is over.
    Wait(Wait),
    /// Waits until a further job is cancelled, or the limits change. Reply: [`Watched`].
    WaitWatch(WaitWatch),
    /// Begins to move the messages that wait now, unless the queue has a move with this id. Then
    /// waits for its end. Reply: [`Moved`].
    Move(Move),
    /// A request about the settings of the queue, single deliveries, or moves in the background.
    Queue(crate::queues::Ask),
    /// Creates or replaces a schedule of the queue. Reply: [`FullSchedule`].
    SetSchedule(FullRule),
    /// Deletes the schedule with this name. Reply: the [`FullSchedule`] as it was.
    RemoveSchedule(String),
    /// Lets a schedule leave out its times. Reply: [`FullSchedule`].
    PauseSchedule(String),
    /// Lets a schedule continue with its next time. Reply: [`FullSchedule`].
    ResumeSchedule(String),
    /// Runs a schedule now, in addition to its times. Reply: [`FullSchedule`].
    RunSchedule(String),
    /// Lists the schedules of the queue. Reply: [`Page`].
    Schedules(List),
    /// Lists the schedules of all queues that the user may see. The first request goes to
    /// [`FIRST_PARTITION`]. Reply: [`Page`].
    AllSchedules(List),
    /// Returns the figures of the queue in the last hour. Reply: [`History`].
    History {},
    /// Lists jobs. Reply: [`JobPage`].
    Jobs(JobList),
    /// Returns the figures of job control. Reply: [`Summary`].
    Summary {},
    /// Tells the server that a pool begins a leased job. Reply: [`Begun`].
    Begin(Begin),
    /// Lets a leased job run again later, without using an attempt. Reply: false if its lease has
    /// ended.
    Postpone(Postpone),
    /// Tells the server that a pool cannot run a leased job. Reply: [`Passed`].
    Refuse(Refuse),
    /// Names the failure handlers of a pool's tasks. Reply: false if the lease has ended.
    Handlers(TaskHandlers),
    /// Shows what uses memory and disk. The first request goes to [`FIRST_PARTITION`].
    /// Reply: [`Usage`](crate::usage::Usage).
    Usage(crate::usage::Start),
    /// Reads a page of the overview of all queues.
    Survey(Box<crate::survey::Survey>),
    /// Reads a page of the consumers of all queues, from this position.
    Consumers(u32),
    /// Reads a page of the connections of all shards, from this position.
    Connections(u32),
    /// Closes a connection of the partition's shard.
    Close(crate::survey::Close),
    /// Reads a page of the dead letters in this queue, without their payloads.
    DeadLetters(crate::survey::Letters),
}

impl Ask {
    /// Returns true if the queue id of its request stands only for a partition.
    pub fn is_about_partition(&self) -> bool {
        matches!(
            self,
            Self::AllSchedules(_)
                | Self::Usage(_)
                | Self::Survey(_)
                | Self::Consumers(_)
                | Self::Connections(_)
                | Self::Close(_)
        )
    }

    /// Returns the lease of a request about a leased job.
    pub fn lease(&self) -> Option<u64> {
        match self {
            Self::Begin(Begin { lease, .. })
            | Self::Postpone(Postpone { lease, .. })
            | Self::Handlers(TaskHandlers { lease, .. })
            | Self::Refuse(Refuse { lease, .. }) => Some(*lease),
            _ => None,
        }
    }
}

/// A job that a pool begins.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Begin {
    /// Its lease.
    pub lease: u64,
    /// Its index in the delivery.
    pub index: u32,
    /// The number of the pool's workers.
    pub workers: u32,
    /// The limit of attempts that its task or pool has; 0 for that of the queue.
    #[serde(default)]
    pub attempts_max: u32,
    /// Whether it has waited in the pool for so long that the rates have to allow it again.
    #[serde(default, rename = "late")]
    pub is_late: bool,
    /// Whether it runs already.
    #[serde(default, rename = "running")]
    pub is_running: bool,
    /// Whether the sessions of the pool may move to another pool while it is busy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moves_sessions: bool,
}

/// Whether a pool may begin a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Begun {
    /// Yes. The delivery counts as an attempt.
    Noted,
    /// No, its lease has ended.
    Stale,
    /// No, it was cancelled: return it as not begun.
    Cancelled,
    /// No, it would exceed a rate: return it as not begun.
    Limited,
}

/// A leased job that runs again later.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Postpone {
    /// Its lease.
    pub lease: u64,
    /// Its index in the delivery.
    pub index: u32,
    /// Milliseconds until it is ready again.
    pub delay_ms: u32,
}

/// A leased job that its pool cannot run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Refuse {
    /// Its lease.
    pub lease: u64,
    /// Its index in the delivery.
    pub index: u32,
}

/// What has become of a job that a pool cannot run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Passed {
    /// It goes to another pool, and has used no attempt.
    Returned,
    /// Its lease had ended.
    Stale,
    /// All pools have refused it. It is still leased: report its failure.
    Last,
}

/// The failure handlers of a pool's tasks, for the jobs that name none.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TaskHandlers {
    /// A lease of the pool. It stands for its group, and for the part of a spread queue.
    pub lease: u64,
    /// The handler of each task; empty if it has none.
    pub tasks: BTreeMap<String, String>,
}

/// Returns the name of the task that a payload calls, if it is written without escapes.
pub fn task_in(payload: &[u8]) -> Option<&str> {
    #[derive(Deserialize)]
    struct Call<'a> {
        task: &'a str,
    }
    let object = payload.trim_ascii_start().starts_with(b"{").then_some(payload)?;
    serde_json::from_slice(object).ok().map(|call: Call<'_>| call.task)
}

/// The payload of the job that follows a final failure.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailureCall {
    /// The task that the failed job has named.
    pub task: String,
    /// Its only argument.
    pub args: [FailedJob; 1],
}

/// A job that has failed for good.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailedJob {
    /// The name of its queue.
    pub queue: String,
    /// Its id, if it has one.
    pub id: Option<String>,
    /// Its task, if it names one.
    pub task: Option<String>,
    /// How often it has run.
    pub attempts: u32,
    /// Its last error.
    pub error: String,
    /// Its payload, unless that is too long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The same if it is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
}

/// Selects jobs.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct JobList {
    /// Only jobs of this task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Only those in this state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<State>,
    /// Only those of this tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Where to continue: see [`JobPage::next`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// Most jobs to return; 0 for 100, which is the most.
    pub limit: u32,
}

impl JobList {
    /// Most jobs of a page.
    pub const LIMIT_MAX: u32 = 100;
}

/// Some jobs: unfinished ones in the order of their sequences, and then finished ones, the latest
/// first. A page can be empty although more follow.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobPage {
    /// The jobs, without their results and with only their last error.
    pub jobs: Vec<LabelledJob>,
    /// The value of [`JobList::after`] for the next page, unless this is the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A job with its task and its owner.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LabelledJob {
    /// The job.
    #[serde(flatten)]
    pub job: Job,
    /// The name of its task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The name of its producer, if that user has only the permission to put.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The group in which it has this state, if its queue has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Whether it is dead and cannot run again, because it was cancelled or put anew.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
    /// How many more dead letters have its id, up to 100: those of other groups and of earlier
    /// jobs. Lists have 0 here, and show each such letter as a dead job.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub other_letters: u32,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl std::ops::Deref for LabelledJob {
    type Target = Job;

    fn deref(&self) -> &Job {
        &self.job
    }
}

/// The figures of a queue's job control. Counters begin at the start of the server.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// How many jobs have ended, by the name of their state; empty if the queue has had no ids.
    pub ended: BTreeMap<String, u64>,
    /// The option whose limit holds back all ready messages now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// The number of schedules.
    pub schedules: u64,
    /// Those whose last run has put no message.
    pub failing_schedules: u64,
    /// Runs that were left out or refused.
    pub left_out_runs: u64,
    /// The queue to which its dead letters move on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<String>,
    /// Messages that have failed for good, and whose dead letters wait for room.
    #[serde(default)]
    pub pending_letters: u64,
}

/// A queue that is to exist.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Declare {
    /// Its name.
    pub name: String,
    /// The options in which it differs from the defaults of the server.
    #[serde(default)]
    pub options: Patch,
    /// Whether a client repeats it after a restart, and has found the queue with other options. The
    /// queue then gets as many of these options as is safe.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restores: bool,
    /// The restored options that the client has declared with an update. They replace other values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub updated: Vec<String>,
}

impl Declare {
    /// Returns an ordinary declaration.
    pub fn new(name: &str, options: Patch) -> Self {
        Self { name: name.into(), options, ..Self::default() }
    }
}

/// A queue with the values of all its options.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Defined {
    /// Its id.
    pub queue: u64,
    /// Whether this request has created it.
    pub created: bool,
    /// The values.
    pub options: Patch,
}

/// A move of messages, which the server carries out also if its client or its leader goes away.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Move {
    /// A random text of up to 64 bytes, by which a repeat of the request finds the move.
    pub id: String,
    /// The queue that gets the messages. Without one, each returns to the queue in which it died.
    pub to: Option<String>,
    /// Whether the dead letters of the queue move, wherever they are, and not its own messages.
    pub dead_letters: bool,
    /// Whether the headers of dead letters are taken off.
    pub redrive: bool,
    /// The number of the group whose messages move.
    pub group: u32,
    /// Only messages with a header of this name and these bytes.
    pub header: Option<(String, Vec<u8>)>,
    /// The most messages.
    pub messages_max: Option<u64>,
    /// The longest wait for the end, up to an hour.
    pub wait_ms: u32,
}

/// What a move has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Moved {
    /// Messages that are in their new queue.
    pub moved: u64,
    /// Messages that stay, because their new queue has refused them or does not exist.
    pub refused: u64,
    /// Whether it continues.
    pub state: crate::queues::MoveState,
}

/// A wait for the end of a job.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wait {
    /// The id of the job.
    pub id: String,
    /// The longest wait, up to an hour.
    pub wait_ms: u32,
    /// A random number that all requests of one wait have. If its job ends between two of them,
    /// that end is reported, even if the id is used again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// Whether an earlier request with this token has found the job. A server that has started
    /// since then reports the first end of that id.
    #[serde(default)]
    pub found: bool,
}

/// A wait for news about the jobs that consumers have.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WaitWatch {
    /// The last reply. If it is out of date, the request does not wait.
    pub known: Watched,
    /// The longest wait, up to an hour.
    pub wait_ms: u32,
}

/// The limits of a queue, which hold for each of its groups, how long it tracks jobs, and further
/// settings. In a request, 0, false or an empty name removes a control. A reply has only those that
/// are set.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Controls {
    /// Deliveries in a time, such as `10/s`, `100/m` or `3/10s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
    /// Messages that may be leased at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// The rate of each tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_rate: Option<String>,
    /// The concurrency of each tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_concurrency: Option<u32>,
    /// Milliseconds for which the outcome of a job is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub track_ms: Option<u64>,
    /// The queue to which dead letters are moved on from `NAME.dead`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<String>,
    /// Whether a take can get several messages of one key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_batches: Option<bool>,
}

/// The state of a job.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Its delay is not over.
    Scheduled,
    /// It waits for a consumer, for a limit, or for an earlier message of its key.
    #[default]
    Waiting,
    /// A consumer has it.
    Running,
    /// It has failed, and runs again after a pause.
    Retrying,
    /// It was cancelled while a consumer had it. It is not delivered again.
    Cancelling,
    /// It was acknowledged.
    Done,
    /// It has become a dead letter.
    Dead,
    /// It was cancelled.
    Cancelled,
    /// Its time to live has ended.
    Expired,
    /// It was purged, removed, dropped, or moved to another queue.
    Removed,
}

impl std::str::FromStr for State {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        from_json(&to_json(&name.trim().to_ascii_lowercase())).map_err(|_| {
            "a state is scheduled, waiting, running, retrying, cancelling, done, dead, cancelled, \
             expired or removed"
                .to_owned()
        })
    }
}

impl State {
    /// Returns true if the job has left its queue.
    #[inline]
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Done | Self::Dead | Self::Cancelled | Self::Expired | Self::Removed)
    }

    /// Returns the word for the state in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Cancelling => "cancelling",
            Self::Done => "done",
            Self::Dead => "dead",
            Self::Cancelled => "cancelled",
            Self::Expired => "expired",
            Self::Removed => "removed",
        }
    }
}

/// A message with an id.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Job {
    /// The id.
    pub id: String,
    /// The state.
    pub state: State,
    /// The deliveries since the job was put or replayed.
    pub attempts: u32,
    /// The sequence of an unfinished job in its queue, or of a dead one in the dead-letter queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// Its tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// When the job was put or replayed, or its delay ended.
    pub put_ms: u64,
    /// When a scheduled or retrying job is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_ms: Option<u64>,
    /// When the job finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// The last failures, oldest first.
    #[serde(default)]
    pub errors: Vec<Failure>,
    /// The last report of progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// The result that the worker has reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The result, if it is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_base64: Option<String>,
    /// The length of a result that was too long to be kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped_result_bytes: Option<u64>,
}

/// A failed attempt of a job.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// The number of the delivery, from 1.
    pub attempt: u32,
    /// When the attempt failed.
    pub at_ms: u64,
    /// The error.
    pub error: String,
}

/// What a consumer needs to know while it runs jobs.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Watched {
    /// The sequences of leased messages that were cancelled.
    pub cancelling: Vec<u64>,
    /// Whether the queue has limits. These count deliveries, so the consumer should take no message
    /// before it can begin it.
    pub limited: bool,
}

/// When a schedule runs, and which message it puts. In the queue of a workflow, the message starts
/// an instance.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// The name, which is unique within the queue.
    pub name: String,
    /// Five fields, six with seconds in front, or a word such as `@daily`.
    pub cron: String,
    /// A time zone such as `Europe/Berlin`; UTC without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The payload. Replies have it only for users who may take from the queue or administer it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The payload, if it is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// The tenant of the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Whether the schedule runs although its previous job or instance is not finished.
    #[serde(default)]
    pub overlap: bool,
    /// Whether times that are over a minute ago are left out. Otherwise they have one run together.
    #[serde(default)]
    pub skip_missed: bool,
}

/// The attributes of a schedule's messages, besides their tenant.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attributes {
    /// From 0 to 7. Without one, a task gets the priority that most messages of its queue have had,
    /// and any other message 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// Of the reserved names, they may have `ringway-task`, `ringway-attempts`, `ringway-timeout`
    /// and `ringway-on-failure`. Replies have them only if they have the payload.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
}

impl Attributes {
    /// Sets the priority.
    #[must_use]
    pub fn priority(self, priority: u8) -> Self {
        Self { priority: Some(priority), ..self }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.insert(name.into(), value.into());
        self
    }
}

/// A rule with the attributes of its messages. Its JSON has the fields of both.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FullRule {
    /// The rule.
    #[serde(flatten)]
    pub rule: Rule,
    /// The attributes.
    #[serde(flatten)]
    pub attributes: Attributes,
}

impl From<Rule> for FullRule {
    fn from(rule: Rule) -> Self {
        Self { rule, attributes: Attributes::default() }
    }
}

impl std::ops::Deref for FullRule {
    type Target = Rule;

    fn deref(&self) -> &Rule {
        &self.rule
    }
}

/// A schedule with the attributes of its messages. In JSON they are beside its rule, because
/// released clients refuse a rule with further fields.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullSchedule {
    /// The schedule.
    #[serde(flatten)]
    pub schedule: Schedule,
    /// The attributes.
    #[serde(flatten)]
    pub attributes: Attributes,
}

impl FullSchedule {
    /// Joins the two parts.
    pub fn new(schedule: Schedule, attributes: Attributes) -> Self {
        Self { schedule, attributes }
    }
}

impl std::ops::Deref for FullSchedule {
    type Target = Schedule;

    fn deref(&self) -> &Schedule {
        &self.schedule
    }
}

/// A schedule and its state.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Schedule {
    /// The name of its queue.
    pub queue: String,
    /// Its definition.
    pub rule: Rule,
    /// Whether it is paused.
    pub paused: bool,
    /// Its next time, unless it is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<u64>,
    /// The last run that has put a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Run>,
    /// The last run that has put none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<Refusal>,
}

/// A run of a schedule.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Run {
    /// When the message was put.
    pub at_ms: u64,
    /// The id of the job or instance.
    pub id: String,
}

/// A run of a schedule that was refused or left out.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Refusal {
    /// When the run was tried.
    pub at_ms: u64,
    /// Why no message was put.
    pub reason: String,
}

/// Selects schedules.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct List {
    /// Only those with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Where to continue: see [`Next`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

/// Some schedules. A page can be empty although more follow.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Page {
    /// The schedules; those of one queue in the order of their names.
    pub schedules: Vec<FullSchedule>,
    /// The request for the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Next>,
}

/// Where a listing continues.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Next {
    /// The id to which the request goes. In a listing of all schedules it only names a partition.
    pub queue: u64,
    /// The value for [`List::after`].
    pub after: String,
}

/// The length of a [`Minute`].
pub const MINUTE_MS: u64 = 60_000;

/// The last hour of a queue, as far as the server knows it.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct History {
    /// Up to 60 minutes, oldest first. The last one is not over.
    pub minutes: Vec<Minute>,
    /// The ids of the further parts of a spread queue. Each has a history of its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<u64>,
}

/// The figures of a queue in one minute.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Minute {
    /// When the minute began.
    pub start_ms: u64,
    /// The messages that were ready at its end, in all groups together.
    pub waiting: u64,
    /// The messages that were put.
    pub put: u64,
    /// The messages that were acknowledged, in all groups together.
    pub done: u64,
}

/// Returns a value of this module as JSON.
#[inline(never)] // so that crates share its code
pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all keys are texts")
}

/// Reads a value of this module, or says what is wrong with the JSON.
#[inline(never)]
pub fn from_json<T: DeserializeOwned>(json: &str) -> Result<T, String> {
    serde_json::from_str(json).map_err(|why| why.to_string())
}

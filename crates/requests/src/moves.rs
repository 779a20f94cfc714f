//! The stored state of a move: what it has done, and what is left to do.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringway_protocol::QueueId;
use ringway_protocol::request::HeaderFilter;
use serde::{Deserialize, Serialize};

use crate::queues::{MoveState, MoveTask, Order};
use crate::words::{Moved, from_json, to_json};

/// A move.
///
/// Earlier versions of this format read only `listed`, and know no filters. So that a member with
/// such a version does not move too much, its state there is `Cancelled` unless SQS has begun it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Task {
    /// Its order and its count.
    #[serde(flatten)]
    pub listed: MoveTask,
    /// The state of a task that SQS has not begun.
    #[serde(default)]
    pub own_state: Option<MoveState>,
    /// The messages that stay.
    #[serde(default)]
    pub refused: u64,
    /// `None` after its end.
    #[serde(default)]
    pub plan: Option<Plan>,
}

impl Task {
    /// Returns a running task that SQS has not begun.
    pub fn unlisted(order: Order, plan: Plan, started_ms: u64) -> Self {
        let listed =
            MoveTask { order, started_ms, total: 0, moved: 0, state: MoveState::Cancelled };
        Self { listed, own_state: Some(MoveState::Running), refused: 0, plan: Some(plan) }
    }

    /// Returns its id, which is unique in its queue.
    pub fn id(&self) -> &str {
        &self.listed.order.id
    }

    /// Returns true if SQS has begun it.
    pub fn is_of_sqs(&self) -> bool {
        self.own_state.is_none()
    }

    /// Returns what it has done.
    pub fn result(&self) -> Moved {
        let state = self.own_state.unwrap_or(self.listed.state);
        Moved { moved: self.listed.moved, refused: self.refused, state }
    }

    /// Ends the task, and returns its plan.
    pub fn end(&mut self, state: MoveState) -> Option<Plan> {
        *self.own_state.as_mut().unwrap_or(&mut self.listed.state) = state;
        self.listed.order.origins.clear();
        self.plan.take()
    }
}

/// What a queue remembers of moves, and of the dead letters that have left it. Each list has its
/// newest entry first.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Trail {
    /// The earlier values of the option `dead_letters`.
    pub former_targets: Vec<FormerName>,
    /// The other queues whose dead letters this one has got. A full list stands for all queues.
    pub origins: Vec<String>,
    /// The earlier names of the queue, which its older dead letters have in their headers.
    pub former_names: Vec<FormerName>,
    /// What the last rounds of moves have brought to this queue.
    #[serde(default)]
    pub arrivals: Vec<Arrival>,
}

/// Messages that a move brings to a queue. Two shards commit apart from each other, so after a
/// crash the source may still have messages that the target has stored.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Arrival {
    /// Stands for the move, and for the queue and the group that the messages leave.
    pub source: String,
    /// Their sequences there, in the order of the messages.
    pub sequences: Vec<Range<u64>>,
}

impl Arrival {
    /// Adds a message.
    pub fn push(&mut self, sequence: u64) {
        match self.sequences.last_mut() {
            Some(last) if last.end == sequence => last.end += 1,
            _ => self.sequences.push(sequence..sequence + 1),
        }
    }

    /// Returns true if it has this message.
    pub fn contains(&self, sequence: u64) -> bool {
        self.sequences.iter().any(|range| range.contains(&sequence))
    }
}

/// A name that a queue had, or to which its dead letters went.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FormerName {
    /// The name.
    pub name: String,
    /// When that ended.
    pub until_ms: u64,
}

/// An entry of the change `Moves`. The trail is stored with an ended task of its own, since earlier
/// versions of this format accept nothing but tasks there.
#[derive(Serialize, Deserialize)]
struct Entry<T> {
    #[serde(flatten)]
    task: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    trail: Option<Trail>,
}

/// Returns the JSON that the change `Moves` stores.
pub fn encode(tasks: &[Task], trail: &Trail) -> String {
    let mut holder = Task::unlisted(Order::default(), Plan::default(), 0);
    holder.end(MoveState::Cancelled);
    let mut entries = Vec::from_iter(tasks.iter().map(|task| Entry { task, trail: None }));
    if *trail != Trail::default() {
        entries.push(Entry { task: &holder, trail: Some(trail.clone()) });
    }
    to_json(&entries)
}

/// Reads the result of [`encode`].
pub fn decode(json: &str) -> Option<(Vec<Task>, Trail)> {
    let mut entries: Vec<Entry<Task>> = from_json(json).ok()?;
    let trail = entries.last_mut().and_then(|last| last.trail.take());
    let tasks = entries.into_iter().map(|it| it.task).filter(|task| !task.id().is_empty());
    Some((tasks.collect(), trail.unwrap_or_default()))
}

/// The rest of a move. It knows queues by their names, since repartitioning changes ids.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The queues that lose messages. The last one is next.
    pub sources: Vec<Source>,
    /// Whether the spans of all sources are known.
    pub is_surveyed: bool,
    /// The id of the target since the last start, so that no new queue with its name replaces it.
    #[serde(skip)]
    pub target: Option<QueueId>,
    /// The same for the queues to which dead letters return.
    #[serde(skip)]
    pub origins: BTreeMap<String, QueueId>,
    /// Whether a start has found it unfinished, so that its target may have messages that its
    /// source has as well. Only this task can recognize them.
    #[serde(skip)]
    pub is_resumed: bool,
    /// The messages of the next part that their targets have stored, and that are not counted yet.
    #[serde(default)]
    pub carried: Spans,
    /// The conditions for messages.
    pub filter: Filter,
    /// Whether the headers of dead letters are taken off.
    pub redrive: bool,
    /// Whether the messages are deleted instead.
    pub deletes: bool,
    /// The user who must be allowed to administer each target; `None` for no such check.
    pub user: Option<String>,
    /// The most messages that may still move.
    pub messages_left: Option<u64>,
    /// The targets that were full or paused. They get nothing more, so that no message passes an
    /// earlier one of its key.
    pub closed: Vec<String>,
    /// How many more seconds the move waits for a target that takes nothing, before it closes it.
    pub patience: u8,
    /// Whether a message has passed the filter, but did not wait for the group.
    pub has_missed: bool,
    /// The keys of such messages, and of refused ones.
    pub held: HeldKeys,
    /// The selected messages that wait behind those, and so have stayed.
    #[serde(default)]
    pub held_back: u64,
    /// The sources at the start, if the move begins again until no message is held back.
    #[serde(default)]
    pub again: Vec<Source>,
}

/// Hashes of the keys of which a selected message has had to stay. Later ones must not pass it.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct HeldKeys(BTreeSet<u32>);

impl HeldKeys {
    /// Each round stores the set. With so many keys, it stands for all keys.
    const MAX: usize = 256;

    /// Returns the set of all keys.
    pub fn all() -> Self {
        Self((0..Self::MAX as u32).collect())
    }

    /// Adds a key.
    pub fn insert(&mut self, hash: u32) {
        if self.0.len() < Self::MAX {
            self.0.insert(hash);
        }
    }

    /// Returns true if a key may have been added.
    pub fn contains(&self, hash: u32) -> bool {
        self.0.len() == Self::MAX || self.0.contains(&hash)
    }
}

/// A queue that loses messages.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Source {
    /// `None` for the queue that has the task.
    pub name: Option<String>,
    /// If other queues can share it for their dead letters, the one whose letters move.
    pub died_in: Option<String>,
    /// If it is a source several times, the times of death that belong to this one.
    #[serde(default)]
    pub died_ms: Option<Range<u64>>,
    /// The sequences that are left in each of its parts.
    pub parts: Vec<Spans>,
}

impl Plan {
    /// Returns a plan for all messages of the queue that has the task.
    pub fn of_own_messages() -> Self {
        Self { sources: vec![Source::default()], ..Self::default() }
    }

    /// Adds the queues that may have dead letters of `origin`, unless they are sources already.
    pub fn add_places(&mut self, origin: &str, names: &[String]) {
        for name in names {
            if name != origin && self.sources.iter().all(|it| it.name.as_ref() != Some(name)) {
                let (name, died_in) = (Some(name.clone()), Some(origin.to_owned()));
                self.sources.push(Source { name, died_in, ..Source::default() });
            }
        }
    }

    /// Adds an earlier target of the dead letters of `origin`. If it was a target again later, each
    /// of these periods is a source, so that the letters return in the order of their deaths.
    pub fn add_former_place(&mut self, origin: &str, FormerName { name, until_ms }: &FormerName) {
        let Some(later) = self.sources.iter_mut().rfind(|it| it.name.as_ref() == Some(name)) else {
            return self.add_places(origin, std::slice::from_ref(name));
        };
        let end_ms = later.died_ms.as_ref().map_or(u64::MAX, |it| it.end);
        let border_ms = (until_ms + 1).min(end_ms);
        later.died_ms = Some(border_ms..end_ms);
        let earlier = Source { died_ms: Some(0..border_ms), ..later.clone() };
        self.sources.push(earlier);
    }

    /// Begins another pass if the move waits for messages that were held back, and says so.
    pub fn begin_again(&mut self) -> bool {
        let waits = self.held_back > 0 && !self.again.is_empty() && self.messages_left != Some(0);
        if waits {
            (self.sources, self.held, self.held_back) =
                (self.again.clone(), HeldKeys::default(), 0);
        }
        waits
    }

    /// Returns the source whose turn it is. The plan must not be complete.
    pub fn next_source(&mut self) -> &mut Source {
        self.sources.last_mut().expect("the plan is not complete")
    }

    /// Drops the sources that are exhausted. Returns true if nothing is left to do.
    pub fn is_complete(&mut self) -> bool {
        if self.is_surveyed {
            self.sources.retain(|source| source.parts.iter().any(|spans| !spans.is_empty()));
        }
        self.sources.is_empty() || self.messages_left == Some(0)
    }
}

/// Ranges of sequences, one for each priority. The last one is next.
pub type Spans = Vec<Range<u64>>;

/// The conditions for the messages of a move.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Filter {
    /// The number of the group for which they wait.
    pub group: u32,
    /// A header that they have.
    pub header: Option<(String, Vec<u8>)>,
    /// The queue in which they have died.
    pub died_in: Option<String>,
    /// When they have died.
    #[serde(default)]
    pub died_ms: Option<Range<u64>>,
    /// The earlier names of that queue.
    #[serde(default)]
    pub former_names: Vec<FormerName>,
    /// The job whose dead letter is wanted, for whichever group it waits.
    pub job: Option<DeadJob>,
}

/// Tells the dead letter of a job from those of other groups, and of earlier jobs with its id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeadJob {
    /// The id of the job.
    pub id: String,
    /// The name of its group.
    pub group: String,
    /// When it died.
    pub died_ms: u64,
}

impl Filter {
    /// Returns the header that they have.
    pub fn header(&self) -> Option<HeaderFilter<'_>> {
        self.header.as_ref().map(|(name, value)| HeaderFilter { name, value })
    }

    /// Returns true if it names one message by its sequence.
    pub fn names_sequence(&self) -> bool {
        self.header().is_some_and(|it| it.name == HeaderFilter::OWN_SEQUENCE)
    }

    /// Narrows spans to the one sequence that the filter names, if it does.
    pub fn narrow(&self, spans: &mut Spans) {
        if let Some(HeaderFilter { name: HeaderFilter::OWN_SEQUENCE, value }) = self.header() {
            let one = str::from_utf8(value).ok().and_then(|it| it.parse::<u64>().ok());
            let one = one.filter(|one| spans.iter().any(|span| span.contains(one)));
            *spans = Vec::from_iter(one.map(|one| one..one + 1));
        }
    }
}

/// The next messages of a move.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Portion {
    /// Their conditions.
    pub filter: Filter,
    /// The sequences that the move has not examined yet.
    pub spans: Spans,
    /// The most messages.
    pub limit: u32,
    /// Set if a message has passed the filter, but does not wait for the group.
    pub has_missed: bool,
    /// See [`Plan::held`].
    pub held: HeldKeys,
    /// See [`Plan::held_back`].
    pub held_back: u64,
    /// Set to the sequence of the job's dead letter, if no group has leased it.
    pub found: Option<u64>,
    /// Set to the sequences of the leased messages, in their order.
    pub leased: Vec<Range<u64>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_versions_read_a_trail_as_a_task_that_has_ended() {
        let order = Order { id: "one".into(), ..Order::default() };
        let plan = Plan { messages_left: Some(u64::MAX), ..Plan::default() };
        let trail = Trail { origins: vec!["jobs".into()], ..Trail::default() };
        let running = [Task::unlisted(order, plan, 7)];
        let json = encode(&running, &trail);
        let (tasks, read) = decode(&json).unwrap();
        assert_eq!((to_json(&tasks), read), (to_json(&running), trail));
        let earlier: Vec<MoveTask> = from_json(&json).unwrap();
        assert!(earlier.iter().all(|task| task.state == MoveState::Cancelled));
        assert_eq!(decode(&to_json(&earlier)).unwrap().0.len(), 1);
    }
}

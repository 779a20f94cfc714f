//! The features of a queue's definition, and the state that follows from them.

use std::collections::BTreeMap;

use ringway_protocol::{Code, LeaseId, Rejection};
use ringway_requests::definition::Features;
use ringway_requests::moves::{self, Plan, Task, Trail};
use ringway_requests::words::{Controls, from_json, to_json};

use super::queue::Queue;
use crate::containers::wheel::TimerId;
use crate::log::changes::Change;

/// Maximum bytes of the settings of a queue, and of the order of a move, in JSON.
pub(crate) const JSON_BYTES_MAX: usize = 64 << 10;

pub(crate) const TOO_LONG: Rejection =
    Rejection::new(Code::TooLarge, "the settings of a queue or of a move have at most 64 KiB");

/// The label under which [`Queue::has_chosen_limits`] is stored. Earlier versions keep a label that
/// they do not know, so this needs no new format.
const CHOSEN_LIMITS: &str = "ringway-chosen-limits";
/// The label under which [`Queue::task_handlers`] are stored, in JSON.
const HANDLERS: &str = "ringway-failure-handlers";

/// The state of a queue that uses features.
#[derive(Debug, Default)]
pub(crate) struct Featured {
    pub features: Features,
    pub moves: Moves,
    /// The leases that single messages have got, by sequence. Some have ended. This is not
    /// recorded, but found among the leases when it is first needed.
    pub own_leases: Option<BTreeMap<u64, LeaseId>>,
}

impl Featured {
    /// Returns true if a setting differs from its default, or a move runs or is listed.
    pub fn is_configured(&self) -> bool {
        let mut off = Features::default();
        off.revision = self.features.revision;
        self.features.clone().without_choices() != off
            || self.moves.tasks.iter().any(|task| task.plan.is_some() || task.is_of_sqs())
    }
}

impl Queue {
    /// Passes the stored state of the features on as changes.
    pub fn write_features<E>(
        &self,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (queue, featured) = (self.id.slot() as u32, self.known_featured());
        let limits = featured.map(|it| it.features.limits()).unwrap_or_default();
        if limits != Controls::default() {
            write(&Change::Controlled { queue, controls: &to_json(&limits) })?;
        }
        if featured.is_some() || self.has_chosen_limits || self.task_handlers().is_some() {
            write(&Change::Settings { queue, settings: &self.settings_json() })?;
        }
        featured.map_or(Ok(()), |it| write(&Change::Moves { queue, tasks: &it.moves.to_json() }))
    }

    /// Returns the JSON of the change `Settings`.
    pub fn settings_json(&self) -> String {
        let mut features = self.features().cloned().unwrap_or_default();
        features.labels.remove(CHOSEN_LIMITS);
        features.labels.extend(self.has_chosen_limits.then(|| (CHOSEN_LIMITS.into(), "1".into())));
        features.labels.remove(HANDLERS);
        features.labels.extend(self.task_handlers().map(|it| (HANDLERS.into(), to_json(it))));
        features.settings_json()
    }

    /// Applies the change `Settings`.
    pub fn apply_settings(&mut self, mut new: Features) {
        self.has_chosen_limits = new.labels.remove(CHOSEN_LIMITS).is_some();
        let handlers = new.labels.remove(HANDLERS).and_then(|json| from_json(&json).ok());
        let has_handlers = handlers.is_some();
        let have_changed = self.set_task_handlers(handlers.unwrap_or_default());
        let is_for_labels = self.has_chosen_limits || has_handlers || have_changed;
        if self.features().is_some() || !is_for_labels || new != Features::default() {
            let features = &mut self.featured().features;
            *features = new.with_limits(features.limits());
        }
    }

    /// Returns the state of the features, and creates it if necessary.
    pub fn featured(&mut self) -> &mut Featured {
        self.rare().settings_bytes.set(None);
        self.rare().featured.get_or_insert_default()
    }

    #[inline]
    pub fn known_featured(&self) -> Option<&Featured> {
        self.known_rare()?.featured.as_deref()
    }

    /// Returns the features; `None` if the queue has never used one.
    #[inline]
    pub fn features(&self) -> Option<&Features> {
        self.known_featured().map(|it| &it.features)
    }

    pub fn trail(&self) -> Option<&Trail> {
        self.known_featured().map(|it| &it.moves.trail)
    }

    /// Returns true if a take can get several messages of one key.
    #[inline]
    pub fn has_key_batches(&self) -> bool {
        self.keys.is_some() && self.features().is_some_and(|it| it.key_batches)
    }

    /// Returns true if the end of a lease does not make its messages suspects.
    pub fn retries_by_timeout(&self) -> bool {
        self.features().is_some_and(|it| it.retries_by_timeout)
    }
}

/// The moves of one queue.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// Newest first.
    pub(crate) tasks: Vec<Task>,
    pub trail: Trail,
    /// The pass over `NAME.dead` that forwards dead letters. A start begins a new one.
    pub forwarding: Option<Plan>,
    /// When the next rounds may begin: of that pass, of the task of SQS, and of the other tasks.
    pub forward_ns: u64,
    pub sqs_ns: u64,
    pub tasks_ns: u64,
    /// Counts rounds, so that these tasks take turns.
    pub rounds: usize,
    pub is_in_round: bool,
    /// The armed timer and its time.
    pub timer: Option<(u64, TimerId)>,
}

impl Moves {
    /// Returns the part that is stored.
    pub(crate) fn to_json(&self) -> String {
        moves::encode(&self.tasks, &self.trail)
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Task> + Clone {
        self.tasks.iter().filter(|task| task.plan.is_some())
    }

    pub(crate) fn find(&mut self, id: &str) -> Option<&mut Task> {
        self.tasks.iter_mut().find(|task| task.id() == id)
    }
}

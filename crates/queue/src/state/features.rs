//! The features of a queue's definition, and the state that follows from them.

use std::collections::BTreeMap;

use ringway_jobs::definition::Features;
use ringway_jobs::moves::{self, Plan, Task, Trail};
use ringway_jobs::words::{Controls, to_json};
use ringway_protocol::{Code, LeaseId, Rejection};

use super::queue::Queue;
use crate::containers::wheel::TimerId;
use crate::log::changes::Change;

/// Maximum bytes of the settings of a queue, and of the order of a move, in JSON.
pub(crate) const JSON_BYTES_MAX: usize = 64 << 10;

pub(crate) const TOO_LONG: Rejection =
    Rejection::new(Code::TooLarge, "the settings of a queue or of a move have at most 64 KiB");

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
        self.features != off
            || self.moves.tasks.iter().any(|task| task.plan.is_some() || task.is_of_sqs())
    }

    /// Passes the stored state on as changes of the queue in this slot.
    pub fn write<E>(
        &self,
        queue: u32,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let limits = self.features.limits();
        if limits != Controls::default() {
            write(&Change::Controlled { queue, controls: &to_json(&limits) })?;
        }
        write(&Change::Settings { queue, settings: &self.features.settings_json() })?;
        write(&Change::Moves { queue, tasks: &self.moves.to_json() })
    }
}

impl Queue {
    /// Returns the state of the features, and creates it if necessary.
    pub fn featured(&mut self) -> &mut Featured {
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

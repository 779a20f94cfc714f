//! The features of a queue's definition, and the state that follows from them.
//!
//! | module | job |
//! |---|---|
//! | `deliveries` | finds one message of a delivery, and gives it a lease of its own |
//! | `moves`, `plan` | the tasks that move messages, and what is left to do for each |
//!
//! Takes of several messages of one key are in `take::batches`.

mod deliveries;
mod moves;

use std::collections::BTreeMap;

use ringway_jobs::definition::Features;
use ringway_jobs::words::{Controls, from_json, to_json};
use ringway_protocol::{Code, LeaseId, Rejection};

use self::moves::Moves;
use super::Store;
use super::catalog::Queue;
use super::changes::{Change, UNFIT};

pub use self::moves::Round;

/// Maximum bytes of the settings of a queue, and of the order of a move, in JSON.
pub(super) const JSON_BYTES_MAX: usize = 64 << 10;

pub(super) const TOO_LONG: Rejection =
    Rejection::new(Code::TooLarge, "the settings of a queue or of a move have at most 64 KiB");

/// The state of a queue that uses features.
#[derive(Debug, Default)]
pub(super) struct Featured {
    pub features: Features,
    pub moves: Moves,
    /// The leases that single messages have got, by sequence. Some have ended. This is not
    /// recorded, but found among the leases when it is first needed.
    own_leases: Option<BTreeMap<u64, LeaseId>>,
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
        write(&Change::Moves { queue, tasks: &to_json(&self.moves.tasks) })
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

impl Store {
    /// Applies a change of the moves of a queue.
    pub(super) fn apply_moves(&mut self, slot: u32, change: Change<'_>) -> Result<(), Rejection> {
        let featured = self.catalog.at_mut(slot).featured();
        match change {
            Change::Moves { tasks, .. } => {
                featured.moves.tasks = from_json(tasks).or(Err(UNFIT))?
            }
            Change::MoveAdvanced { moved, .. } => {
                featured.moves.tasks.first_mut().ok_or(UNFIT)?.listed.moved = moved;
            }
            _ => return Err(UNFIT),
        }
        Ok(())
    }
}

//! The settings that the options of a queue have no room for. Amazon SQS needs them, and they hold
//! for all interfaces. A queue that uses none of this has no [`Extras`].
//!
//! | module | job |
//! |---|---|
//! | `deliveries` | finds one message of a delivery, and gives it a lease of its own |
//! | `moves` | plans moves in the background: of dead letters to their queue, and back |
//!
//! Takes of several messages of one key are in `take::batches`.

mod deliveries;
mod moves;

use std::collections::BTreeMap;

use ringway_jobs::queues::{Definition, Settings};
use ringway_jobs::words::{from_json, to_json};
use ringway_protocol::{Code, LeaseId, QueueId, QueueName, QueueOptions, Rejection};

use self::moves::Moves;
use super::Store;
use super::catalog::Queue;
use super::changes::{Change, UNFIT};
use crate::world::Now;

pub use self::moves::Round;

/// Maximum bytes of the settings of a queue, and of the order of a move, in JSON.
const JSON_BYTES_MAX: usize = 64 << 10;

const TOO_LONG: Rejection =
    Rejection::new(Code::TooLarge, "the settings of a queue or of a move have at most 64 KiB");
const REVISED: Rejection =
    Rejection::new(Code::Conflict, "the settings have changed meanwhile: read them again");

/// The settings of one queue, and the state that follows from them.
#[derive(Debug, Default)]
pub(super) struct Extras {
    pub settings: Settings,
    pub moves: Moves,
    /// The leases that single messages have got, by sequence. Some have ended. This is not
    /// recorded, but found among the leases when it is first needed.
    own_leases: Option<BTreeMap<u64, LeaseId>>,
}

impl Extras {
    /// Returns true if a setting differs from its default, or a move was ordered.
    pub fn is_configured(&self) -> bool {
        let revision = self.settings.revision;
        self.settings != Settings { revision, ..Settings::default() }
            || !self.moves.tasks.is_empty()
    }

    /// Passes the stored state on as changes of the queue in this slot.
    pub fn write<E>(
        &self,
        queue: u32,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        write(&Change::Settings { queue, settings: &to_json(&self.settings) })?;
        write(&Change::Moves { queue, tasks: &to_json(&self.moves.tasks) })
    }
}

impl Queue {
    /// Returns the extras, and creates them if necessary.
    fn extras(&mut self) -> &mut Extras {
        self.rare().extras.get_or_insert_default()
    }

    #[inline]
    pub fn known_extras(&self) -> Option<&Extras> {
        self.known_rare()?.extras.as_deref()
    }

    /// Returns true if a take can get several messages of one key.
    #[inline]
    pub fn has_key_batches(&self) -> bool {
        self.keys.is_some() && self.known_extras().is_some_and(|it| it.settings.key_batches)
    }

    /// Returns true if the end of a lease does not make its messages suspects.
    pub fn retries_by_timeout(&self) -> bool {
        self.known_extras().is_some_and(|it| it.settings.retries_by_timeout)
    }
}

impl Store {
    /// Returns the definition of a queue.
    pub fn definition(&self, id: QueueId) -> Result<Definition, Rejection> {
        let queue = self.catalog.get(id)?;
        let QueueOptions { lease_ms, ttl_ms, deliveries_max, dedup_ms, .. } = queue.options;
        let settings = queue.known_extras().map(|it| it.settings.clone()).unwrap_or_default();
        Ok(Definition { lease_ms, ttl_ms, deliveries_max, dedup_ms, settings })
    }

    /// Replaces the definition of a queue, if it still has the revision of the new one.
    pub fn redefine(&mut self, id: QueueId, new: Definition, now: Now) -> Result<(), Rejection> {
        let (queue, slot) = (self.catalog.get(id)?, id.slot() as u32);
        let Definition { lease_ms, ttl_ms, deliveries_max, dedup_ms, mut settings } = new;
        if settings.revision != queue.known_extras().map_or(0, |it| it.settings.revision) {
            return Err(REVISED);
        }
        settings.revision += 1;
        settings.dead_letters.as_deref().map(QueueName::new).transpose()?;
        let json = Some(to_json(&settings)).filter(|it| it.len() <= JSON_BYTES_MAX);
        let json = json.ok_or(TOO_LONG)?;
        let dedup_max = if dedup_ms == 0 { 0 } else { queue.options.dedup_max };
        let options =
            QueueOptions { lease_ms, ttl_ms, deliveries_max, dedup_ms, dedup_max, ..queue.options };
        self.alter(id, options, now)?;
        self.segments.changes.record(|| Change::Settings { queue: slot, settings: &json });
        self.catalog.at_mut(slot).extras().settings = settings;
        self.watch_moves(slot, now);
        Ok(())
    }

    /// Applies a change of the settings or moves of a queue.
    pub(super) fn apply_extras(&mut self, slot: u32, change: Change<'_>) -> Result<(), Rejection> {
        let extras = self.catalog.at_mut(slot).extras();
        match change {
            Change::Settings { settings, .. } => {
                extras.settings = from_json(settings).or(Err(UNFIT))?;
            }
            Change::Moves { tasks, .. } => extras.moves.tasks = from_json(tasks).or(Err(UNFIT))?,
            Change::MoveAdvanced { moved, .. } => {
                extras.moves.tasks.first_mut().ok_or(UNFIT)?.moved = moved;
            }
            _ => return Err(UNFIT),
        }
        Ok(())
    }
}

//! The only methods of this layer that `operations` may call. Each reports an event of a queue or
//! of its messages, to which jobs, workflows and moves react.

use ringway_protocol::request::Put;
use ringway_protocol::{QueueId, QueueName, QueueOptions, Rejection, Tags};
use ringway_requests::definition::Features;
use ringway_requests::words::to_json;

use crate::clock::Now;
use crate::log::cache::{Load, Want};
use crate::log::changes::Change;
use crate::log::piece::Piece;
use crate::log::timers::Timer;
use crate::state::groups::GroupSlot;
use crate::state::leases::End;
use crate::state::placements::Scratch;
use crate::store::Store;

/// The life of a queue.
impl Store {
    pub(crate) fn on_declared(&mut self, id: QueueId) {
        self.adopt_letters(id.slot() as u32, 0);
    }

    /// Can refuse the new options of a queue, before it gets them.
    pub(crate) fn on_altering(&self, id: QueueId, new: &QueueOptions) -> Result<(), Rejection> {
        self.check_results_stay(id, new)
    }

    /// Gives a queue other features, and records them.
    pub(crate) fn on_defined(&mut self, id: QueueId, old: &Features, new: Features, now: Now) {
        let (slot, settings, limits) = (id.slot() as u32, new.settings_json(), new.limits());
        if let Some(former) = &old.dead_letters
            && new.dead_letters.as_ref() != Some(former)
        {
            self.note_former_target(slot, former.clone(), now);
        }
        self.catalog.at_mut(slot).featured().features = new;
        if settings != old.settings_json() {
            self.record_settings(slot);
            self.watch_moves(slot, now);
        }
        if limits != old.limits() {
            let controls = &to_json(&limits);
            self.segments.changes.record(|| Change::Controlled { queue: slot, controls });
            self.change_limits(id, &limits, now);
        }
    }

    pub(crate) fn on_renaming(&mut self, slot: u32) {
        self.note_former_name(slot);
    }

    /// The name decides which messages are jobs, and whether tenants take turns.
    pub(crate) fn on_renamed(&mut self, slot: u32, before: &QueueName) {
        let queue = self.catalog.at_mut(slot);
        if before.is_dead_letter() && queue.has_headers {
            queue.note_tags(Tags::ID | Tags::TENANT);
        }
        self.find_jobs_again(slot, None);
    }

    pub(crate) fn on_deleting_group(&mut self, slot: u32, group: usize) {
        self.find_jobs_again(slot, Some(group));
    }

    /// The queue is still in the catalog.
    pub(crate) fn on_deleting(&mut self, id: QueueId) {
        self.remove_replaced_letters(id.slot() as u32);
        self.forget_messages(id);
    }

    pub(crate) fn on_deleted(&mut self, slot: u32) {
        self.discard_workflow(slot);
        self.discard_control(slot);
    }
}

/// The life of a message.
impl Store {
    /// Stores the records of a put whose places are decided: all new ones or none.
    #[inline]
    pub(crate) fn on_placed(
        &mut self,
        put: &Put<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<(), Rejection> {
        self.place_starts(put, scratch)?;
        match self.catalog.at(put.queue.slot() as u32).control {
            None => self.store_placed(put, now, scratch),
            Some(_) => self.store_jobs(put, now, scratch),
        }
    }

    /// Ends messages that have just left their lease. Cancelled and withdrawn ones do not return.
    #[inline]
    pub(crate) fn on_unleased(&mut self, holder: GroupSlot, piece: Piece, end: End) {
        match self.catalog.at(holder.slot).control {
            None => self.end_unleased(holder, piece, end),
            Some(_) => self.end_controlled(holder, piece, end),
        }
    }

    /// Messages of this queue have died.
    pub(crate) fn on_died(&mut self, slot: u32, now: Now) {
        if self.catalog.at(slot).known_jobs().is_some() {
            self.watch_control(slot, now);
        }
    }

    /// `NAME.dead` has got letters of this queue, which may have to move on.
    pub(crate) fn on_dead_letters(&mut self, slot: u32, now: Now) {
        self.watch_moves(slot, now);
    }

    /// Redriven steps still wait for the word of their workflow.
    pub(crate) fn on_replayed(&mut self, holder: GroupSlot, piece: Piece, now: Now) {
        self.offer_steps(holder, piece, now);
    }
}

/// Time and the disk.
impl Store {
    /// A timer of this layer has fired. That of a wait belongs to a sleeping request.
    pub(crate) fn on_timer(&mut self, timer: Timer, now: Now) {
        match timer {
            Timer::Wait(slot) => self.end_sleep(slot, now),
            Timer::Workflow(slot) => self.wake_workflow(slot),
            Timer::Control(slot) => self.wake_control(slot, now),
            Timer::Moves(slot) => self.wake_moves(slot, now),
            _ => unreachable!("`expire` handles the other timers itself"),
        }
    }

    /// Returns the history that has to be read, or `None` if it is not needed any more.
    pub(crate) fn on_load(&self, want: &Want) -> Option<Load> {
        match want {
            Want::Instance(queue, id) => self.begin_instance(*queue, id),
            Want::Notes(queue, ids, are_all) => self.begin_notes(*queue, ids, *are_all),
            Want::Window(_) | Want::Blob(..) => None,
        }
    }

    /// History has been read, except for the `lost` parts.
    pub(crate) fn on_loaded(&mut self, want: &Want, load: Load, lost: &[(u32, u32)]) {
        match (want, &self.segments.cache) {
            (Want::Instance(queue, id), _) if load.records.is_empty() => {
                self.end_instance(*queue, id, lost.is_empty().then_some(load));
            }
            (_, Some(cache)) => cache.records.borrow_mut().end_load(&load, lost),
            (_, None) => {}
        }
    }
}

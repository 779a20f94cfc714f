//! Keeps a directory working with the files that it has, while freed room is lost.
//!
//! ext4 reserves some blocks for root. If root has used them, they are refilled before any other
//! user gets room. No file can grow then, and a file that is shortened stays short. So whole files
//! change their roles: a reserve becomes a log file or a checkpoint, and a file that a checkpoint
//! frees becomes a reserve. Checkpoints are padded, and use two files in turn. All further files
//! are deleted as usual, which refills root's blocks in the end.

use std::sync::atomic::Ordering::Relaxed;

use super::State;
use super::reserves::PAGE_BYTES;
use crate::limits::LOG_START_BYTES;
use crate::storage::archive::budget::Budget;
use crate::storage::archive::{Archive, lock};
use crate::storage::files::keep_as_reserve;
use crate::storage::folder::{LOG_RESERVE, RESERVE, SECOND_RESERVE};
use crate::storage::format::{FileKind, StoredFile};
use crate::storage::room::{Room, is_ext};

impl Archive {
    /// Returns false if not even the reserves let a file grow, because freed room is lost.
    pub fn can_grow(&self) -> bool {
        self.growth.can_grow.load(Relaxed)
    }

    /// Returns true if that can happen to this user on this file system.
    pub(super) fn may_lose_room(&self) -> bool {
        let find_out = || !rustix::process::geteuid().is_root() && is_ext(self.folder.path());
        *self.growth.may_lose_room.get_or_init(find_out)
    }

    /// Assumes that freed room is lost until some is available.
    pub(super) fn note_loss(&self, state: &mut State, room: Room) {
        let is_used_up = || Room::of_volume(self.folder.path()).free_bytes == 0;
        state.loses_freed_room = room.free_bytes == 0
            && (state.loses_freed_room || self.may_lose_room() && is_used_up());
        self.growth.can_grow.store(!state.loses_freed_room, Relaxed);
    }

    /// Like [`Archive::can_grow`], but risks a few pages to be sure.
    pub(in crate::storage) fn regains_room(&self) -> bool {
        let state = &mut *lock(&self.growth.state);
        self.note_loss(state, self.measure());
        if state.loses_freed_room {
            self.set_reserve(RESERVE, self.reserved_in(RESERVE).saturating_sub(2 * PAGE_BYTES));
            self.note_loss(state, self.measure());
        }
        self.can_grow()
    }

    pub(super) fn second_reserve_bytes(&self) -> u64 {
        if self.may_lose_room() { self.reserved_in(SECOND_RESERVE) } else { 0 }
    }

    /// Returns by how much the state may grow, so that it fits both files of the checkpoints. They
    /// can be the reserve with `held` bytes, and the checkpoint that was just `replaced`.
    pub(super) fn fixed_state_room(&self, budget: Budget, [held, replaced]: [u64; 2]) -> u64 {
        let mut files = [held, replaced, self.second_reserve_bytes(), self.checkpoint().bytes()];
        files.sort_unstable();
        match files {
            // The budget has such a margin.
            [.., shorter, _] if shorter >= LOG_START_BYTES && self.may_lose_room() => {
                (shorter + LOG_START_BYTES).saturating_sub(budget.next_bytes)
            }
            // No checkpoint brings room back, so consumers may use all that the logs have.
            _ => budget.log_bytes,
        }
    }

    /// Turns a file that is not needed into a reserve if its room would be lost. Returns false if
    /// it should be deleted.
    pub(in crate::storage) fn keeps_room_of(&self, file: &StoredFile) -> bool {
        if self.can_grow() {
            return false;
        }
        let _unchanged = lock(&self.growth.state);
        self.ask_to_tend();
        let name = if file.header.kind == FileKind::Checkpoint { RESERVE } else { LOG_RESERVE };
        keep_as_reserve(&file.path, name)
    }
}

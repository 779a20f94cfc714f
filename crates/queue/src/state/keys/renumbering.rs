//! Gives the keys of a queue's remaining messages the lowest slots, in new tables.

use std::collections::BTreeMap;

use super::{FREE_STATE, KeyStates, State};
use crate::containers::names::NO_HASH;
use crate::containers::pages::Discarded;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::state::queue::Queue;

/// So many unused slots cost a group too little to number the keys again.
const SPARE_SLOTS: u64 = 1_024;

impl Queue {
    /// Returns the number of slots in the largest table of keys.
    #[inline]
    pub fn key_slots(&self) -> usize {
        let Some(keys) = &self.keys else { return 0 };
        let places = self.groups.iter().map(|(_, group)| group.keys.aside.places.slots());
        places.fold(keys.names.slots(), usize::max)
    }

    /// Returns true if the keys of the queue's messages fill less than half of its table.
    pub fn has_sparse_keys(&self) -> bool {
        let behind = self.groups.iter().map(|(_, group)| group.keys.blocked_messages).max();
        let keys_max = self.logs.live().saturating_sub(behind.unwrap_or(0));
        self.keys
            .as_ref()
            .is_some_and(|keys| keys.names.slots() as u64 > 2 * keys_max + SPARE_SLOTS)
    }

    /// Visits each message that is not gone.
    #[cold]
    pub fn renumber_keys(&mut self, segments: &mut Segments, discarded: &mut Discarded) {
        let Some(keys) = self.keys.as_deref_mut() else { return };
        let (mut names, mut slots) = (keys.names.emptied(), BTreeMap::new());
        for slot in Vec::from_iter(self.logs.iter().flat_map(|log| log.slots(segments))) {
            segments[slot].change_keys(|old| {
                // The key of a pending letter may have lost its name, but has to remain a key.
                let hash = Some(keys.names.hash(old)).filter(|hash| *hash != NO_HASH);
                *slots.entry(old).or_insert_with(|| names.slot(hash.unwrap_or(old.into())))
            });
        }
        keys.names = names;
        for group in self.groups.iter_mut() {
            if let Some(mut old) = group.take_keys() {
                *group.keys = old.renumbered(&slots);
                discarded.add(old);
            }
        }
    }
}

impl KeyStates {
    /// Returns the same states under the new slots of their keys.
    fn renumbered(&mut self, slots: &BTreeMap<u32, u32>) -> Self {
        let new_of = |old| slots.get(old).copied().unwrap_or(NO_KEY);
        let mut new = Self {
            blocked_messages: self.blocked_messages,
            are_ignored: self.are_ignored,
            followers: self.followers.iter().map(|(key, at)| (new_of(key), *at)).collect(),
            passed: std::mem::take(&mut self.passed),
            ..Self::default()
        };
        for (&old, &slot) in slots {
            let State { needed, busy, .. } = self.states.get(old);
            *new.states.get_mut(slot) = State { needed, busy, ..FREE_STATE };
            for mut at in self.lists(old).map(|list| list.first) {
                while let Some(place) = self.aside.places.get(at) {
                    new.set_aside(slot, place.piece);
                    at = place.next;
                }
            }
            self.holder(old).into_iter().for_each(|holder| new.note_holder(slot, holder));
        }
        new
    }
}

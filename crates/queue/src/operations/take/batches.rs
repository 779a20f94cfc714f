//! Delivers several messages of one key to a take, in queues with the setting `key_batches`.
//!
//! A take gets as many messages of a key as it can, and then turns to the next key. Keys that were
//! served lately come last. Subscriptions, priorities above 0 and queues with tenants keep to one
//! message of each key.

use ringway_protocol::Rejection;
use ringway_protocol::request::Take;

use super::Taken;
use crate::clock::Now;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::state::keys::RECENT_KEYS;
use crate::state::leases::Consumer;
use crate::state::queue::Queue;
use crate::state::selection::{Selection, limits};
use crate::store::Store;

/// A take moves the cursor over so many messages, to find further ones of their keys.
const PASSED_PER_TAKE: u32 = 256;
/// It does not while so many messages are ready behind the cursor.
const READY_MAX: u64 = 1_024;

impl Store {
    /// Like [`Store::deliver`]. In a queue with key batches, `share` counts keys, not messages.
    #[inline]
    pub(crate) fn deliver_to_take(
        &mut self,
        take: &Take,
        group: usize,
        share: u32,
        consumer: Consumer,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        let Self { catalog, segments, selection, leases, discarded, .. } = self;
        let queue = catalog.get_mut(take.queue)?;
        if queue.has_key_batches() && !leases.is_full() {
            queue.end_unused_turns(segments, discarded);
            selection.begin(now);
            queue.collect_batches(take, group, share, segments, now, selection);
            if selection.count > 0 {
                return self.hand_out(take, group, None, consumer, now, taken);
            }
        }
        self.deliver(take, group, share, consumer, now, taken)
    }
}

impl Queue {
    /// Selects messages until one has expired or has to be loaded. An ordinary selection deals with
    /// these.
    #[cold]
    fn collect_batches(
        &mut self,
        take: &Take,
        group: usize,
        keys_max: u32,
        segments: &mut Segments,
        now: Now,
        selection: &mut Selection,
    ) {
        if self.has_tenants() || self.logs.ready(group) > self.logs.first.ready(group) {
            return;
        }
        let limits = limits(take, take.messages_max.min(self.allowance(group, now)));
        if self.logs.first.cursors.at(group).returned() < READY_MAX {
            let most = PASSED_PER_TAKE.min(self.room_aside(segments, group, 0));
            self.pass_unseen(segments, group, 0, most.into());
        }
        let segments = &*segments;
        let fits = |queue: &Self, selection: &Selection, one: &Piece| {
            selection.wants_more(limits)
                && (selection.count == 0 || one.bytes <= selection.left(limits).bytes_max)
                && segments.is_ready(one)
                && !queue.has_expired(segments, one, now)
        };
        for _ in 0..keys_max {
            let first = self.next_first(segments, group).filter(|it| fits(self, selection, it));
            let Some(Piece { segment, sequence, .. }) = first else { return };
            let cursor = self.logs.first.cursors.at_mut(group);
            selection.add(cursor.remove_returned(segments, sequence).expect("it is ready"));
            let key = segments[segment].key_of(sequence);
            let until = self.groups.at_mut(group).keys.begin_batch(key);
            if key == NO_KEY {
                continue;
            }
            while let Some(one) = self.groups.at(group).keys.next_follower(key, until, segments)
                && fits(self, selection, &one)
            {
                self.groups.at_mut(group).keys.take_follower(key, one.sequence, segments);
                selection.add(Piece { losses: 0, ..one });
            }
        }
    }

    /// Returns the oldest ready message whose key was not served lately, or else the one whose key
    /// has waited longest.
    fn next_first(&self, segments: &Segments, group: usize) -> Option<Piece> {
        let (cursor, keys) = (self.logs.first.cursors.at(group), &self.groups.at(group).keys);
        let after = |from| cursor.ready.first_within(segments, from..u64::MAX, 1);
        let ready = std::iter::successors(after(0), |one| after(one.end())).take(RECENT_KEYS + 1);
        ready.min_by_key(|one| keys.recency(segments[one.segment].key_of(one.sequence)))
    }
}

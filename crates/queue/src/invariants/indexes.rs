//! Checks and describes the indexes of keys, tenants and jobs, so that tests can compare those that
//! a standby has kept with those that another store builds when it takes over.

use std::collections::{BTreeMap, BTreeSet};

use crate::log::logs::priority_of;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::state::queue::Queue;
use crate::store::Store;

/// Where a message is that a group needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    InFlight,
    Ready,
    Aside,
    Unseen,
}

impl Store {
    /// Returns the facts in the indexes of a store that has just taken over, as far as its changes
    /// determine them. Panics if an index does not fit the messages.
    pub fn describe_indexes(&self) -> BTreeSet<String> {
        self.check_invariants();
        let mut all = BTreeSet::new();
        for queue in self.catalog.iter() {
            let name = queue.name.as_str();
            for (group, _) in queue.groups.iter() {
                let messages = self.places(queue, group);
                self.check_tenants(queue, group, &messages);
                let keys = self.describe_keys(queue, group, &messages);
                all.extend(keys.iter().map(|key| format!("{name}, group {group}: {key}")));
            }
            if let Some(jobs) = queue.known_jobs() {
                all.extend(jobs.unfinished().map(|slot| format!("{name}: {:?}", jobs[slot])));
                all.extend(jobs.orphans().iter().map(|id| format!("{name}: orphan {id}")));
                all.insert(format!("{name}: group {} cancels {:?}", jobs.group, jobs.cancelling));
            }
        }
        all
    }

    /// Returns each message that a group needs, in order, unless its letter is pending.
    fn places(&self, queue: &Queue, index: usize) -> Vec<(Piece, Place)> {
        let (segments, group, mut all) = (&self.segments, queue.groups.at(index), Vec::new());
        let mut add = |piece: Piece, place| {
            segments[piece.segment].for_each_message(piece, |one| all.push((one, place)));
        };
        let leased =
            self.leases.of_group(group.leases).flat_map(|it| it.unsettled_pieces(segments));
        let delayed = group.delayed.iter().flat_map(|it| it.unended());
        leased.chain(delayed).for_each(|piece| add(piece, Place::InFlight));
        group.keys.pieces().for_each(|piece| add(*piece, Place::Aside));
        for log in queue.logs.urgent_first().map(|priority| queue.logs.at(priority)) {
            log.cursors.at(index).returned_from(segments, 0).for_each(|it| add(it, Place::Ready));
            for (slot, first, count) in log.ahead(segments, index, 0) {
                let sequence = segments[slot].first_sequence + u64::from(first);
                add(segments.piece(slot, sequence, count), Place::Unseen);
            }
        }
        all.sort_unstable_by_key(|(one, _)| one.sequence);
        all
    }

    fn check_tenants(&self, queue: &Queue, group: usize, messages: &[(Piece, Place)]) {
        let Some(control) = queue.control.as_ref().filter(|_| queue.has_tenants()) else { return };
        let subqueues = &control.limiters[group].as_ref().expect("it has listed").subqueues;
        let listed = BTreeSet::from_iter(subqueues.listed());
        for (one, place) in messages.iter().filter(|(one, _)| !one.is_suspect()) {
            let tenant = subqueues.names.hash_of(self.segments.traits_of(one).tenant());
            let needs_turn = matches!(place, Place::Ready | Place::Unseen);
            assert!(!needs_turn || listed.contains(&(tenant, one.sequence)), "{one:?} has a turn");
        }
    }

    fn describe_keys(&self, queue: &Queue, group: usize, all: &[(Piece, Place)]) -> Vec<String> {
        let (states, mut by_key) = (&queue.groups.at(group).keys, BTreeMap::<_, Vec<_>>::new());
        for (one, place) in all {
            let key = self.segments[one.segment].key_of(one.sequence);
            let name = self.segments.traits_of(one).ordered_by();
            assert_eq!(name.is_some(), key != NO_KEY, "a segment knows the key of {one:?}");
            assert!(!states.is_passed(one.sequence), "its key counts {one:?}");
            by_key.entry(key).or_default().push((one.sequence, *place));
        }
        let mut facts = vec![format!("{} blocked", states.blocked_messages)];
        let Some(keys) = &queue.keys else { return facts };
        for key in 1..keys.names.slots() as u32 {
            let messages = by_key.remove(&key).unwrap_or_default();
            assert_eq!(states.needed(key) as usize, messages.len(), "a key counts its messages");
            let holds = |(sequence, place): &&(u64, Place)| match place {
                Place::InFlight => !states.is_follower(key, *sequence),
                _ => *place == Place::Ready,
            };
            let holders = Vec::from_iter(messages.iter().filter(holds));
            if !states.are_ignored {
                let is_busy = messages.iter().any(|(_, place)| *place != Place::Unseen);
                let found = (states.is_busy(key), holders.len());
                assert_eq!(found, (is_busy, is_busy.into()), "one has the key: {messages:?}");
                if let [(sequence, Place::Ready)] = holders[..] {
                    let noted = queue.waiting_holder(&self.segments, group, key);
                    assert_eq!(noted.map(|it| it.sequence), Some(*sequence), "a holder is noted");
                    check_ready(*sequence, &messages);
                }
            }
            // Changes do not tell which priority gets a key next.
            let shown = messages.iter().map(|(sequence, place)| match place {
                Place::Aside if !queue.logs.is_single() => (*sequence, Place::Ready),
                _ => (*sequence, *place),
            });
            let fact = format!("key {:x} has {:?}", keys.names.hash(key), Vec::from_iter(shown));
            facts.extend((!messages.is_empty()).then_some(fact));
        }
        facts
    }
}

/// Checks that a ready message may be delivered before the further messages of its key.
fn check_ready(sequence: u64, messages: &[(u64, Place)]) {
    let own = || messages.iter().filter(|it| priority_of(it.0) == priority_of(sequence));
    assert!(own().all(|it| it.0 >= sequence), "the oldest one is next: {messages:?}");
    let flies = |it: &(u64, Place)| it.1 == Place::InFlight;
    assert_eq!(own().any(flies), messages.iter().any(flies), "priorities wait: {messages:?}");
}

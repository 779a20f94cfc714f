//! Makes the parts of each spread queue agree before the shards serve. They are stored in different
//! logs, so a crash can interrupt a request between them, and a cluster can lose some of them.
//!
//! All shards decide from the same [`Known`], so they need no messages to reach the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringway_protocol::QueueId;

use super::{Known, Shard};
use crate::path::operations::among::{Change, Part};
use crate::path::operations::spread::Spread;
use crate::queue::ids::id_of;
use crate::queue::{GroupsOfPart, Store};
use crate::world::World;

/// The parts of one name, by their numbers.
type Found<'a> = BTreeMap<usize, (QueueId, Part<'a>)>;

impl<W: World> Shard<W> {
    pub(super) fn mend_spread_queues(&mut self, known: &Known) {
        let new = self.replace_lost_parts(known);
        self.align_parts(known, &new);
        self.end_unlisted_parts(known);
        let is_of_workflow =
            |part| Part::decode(part).is_ok_and(|it| it.name.ends_with(ringway_workflows::SUFFIX));
        let parts = known.parts.iter().filter(|(_, (_, part))| is_of_workflow(part));
        self.performer.spreads.of_workflows = parts.map(|(id, _)| *id).collect();
    }

    /// Replaces the parts in a Raft group that was given up by empty ones, so that the other parts
    /// keep their messages. Returns the ids of the new parts.
    ///
    /// Parts are found by name, because a crash may leave a new part that is not in the list yet.
    fn replace_lost_parts(&mut self, known: &Known) -> BTreeSet<QueueId> {
        let mut new = BTreeSet::new();
        if !self.performer.stores.partitions().is_split() {
            return new;
        }
        let mut by_name = BTreeMap::<_, Found<'_>>::new();
        for (id, (_, description)) in &known.parts {
            // Hosts with format 10 describe no parts, and cannot give up groups.
            let Ok(part) = Part::decode(description) else { continue };
            by_name.entry(part.name).or_default().insert(part.number.into(), (*id, part));
        }
        let mut counts = BTreeMap::<usize, u64>::new();
        for found in by_name.values() {
            let Some((model, places)) = self.places_to_mend(found, known) else { continue };
            let mut parts = Vec::new();
            for (number, partition) in places.into_iter().enumerate() {
                parts.push(found.get(&number).map(|it| it.0).unwrap_or_else(|| {
                    let count = counts.entry(partition).or_default();
                    let id = QueueId(id_of(partition as u8, known.id_number + *count));
                    let part = Part { number: number as u8, partition, ..model };
                    self.create_part(&part, (*count == 0).then_some(known.id_number));
                    *count += 1;
                    new.insert(id);
                    id
                }));
            }
            let (home, order, stores) =
                (parts[0], model.options.spread_order, &mut self.performer.stores);
            if stores.partitions().shard_of(home) == self.config.shard {
                stores.of(home).note_parts(home, order, &parts);
            }
            self.performer.spreads.remove(home);
            self.performer.add_spread(Spread { parts, order });
        }
        new
    }

    /// Returns a part that is left and the partitions of all parts, if a queue has lost some.
    fn places_to_mend<'a>(
        &self,
        found: &Found<'a>,
        known: &Known,
    ) -> Option<(Part<'a>, Vec<usize>)> {
        let (partitions, (last, (_, model))) =
            (self.performer.stores.partitions(), found.last_key_value()?);
        let is_lost = |it| known.was_never_used(it) && partitions.absence(it).is_none();
        let is_there = |(number, it): &(usize, usize)| found.contains_key(number) || is_lost(*it);
        let (places, count_min) = if let Some((home, _)) = found.get(&0) {
            let listed = &self.performer.spreads.get(*home)?.parts;
            listed.iter().find(|part| !known.parts.contains_key(part))?;
            (Vec::from_iter(listed.iter().map(|part| part.partition())), listed.len())
        } else {
            let (home, count) = (
                partitions.named(model.name),
                usize::from(model.options.spread).min(partitions.count()),
            );
            let places = (0..count.max(last + 1)).map(|it| (home + it) % partitions.count());
            (places.collect(), last + 1)
        };
        let is_served = places.iter().all(|it| partitions.absence(*it).is_none());
        let places = places.into_iter().enumerate().take_while(is_there).map(|it| it.1);
        Some((*model, Vec::from_iter(places))).filter(|it| is_served && it.1.len() >= count_min)
    }

    /// Creates a part if this shard runs its partition, whose first queue gets `first_number`.
    fn create_part(&mut self, part: &Part<'_>, first_number: Option<u64>) {
        let performer = &mut self.performer;
        if performer.stores.partitions().shard(part.partition) != self.config.shard {
            return;
        }
        if let Some(number) = first_number {
            let store = performer.stores.at(part.partition);
            store.begin_ids_at(number, performer.now);
            store.continue_ids_at(self.config.first_id_number);
            store.record_changes();
        }
        match part.declare(performer) {
            Ok(_) => log::warn!("a part of {} was lost, and begins empty", part.name),
            Err(why) => log::error!("a lost part of {} cannot be replaced: {why}", part.name),
        }
    }

    /// Gives all parts of a spread queue the same groups. If a part is missing, the queue was being
    /// deleted, so its other parts are deleted too.
    ///
    /// Other requests that a crash has interrupted may have changed only some parts. In that case,
    /// the options, pauses and flags of groups differ between the parts until the next such
    /// request.
    fn align_parts(&mut self, known: &Known, new: &BTreeSet<QueueId>) {
        let (performer, here) = (&mut self.performer, self.config.shard);
        let partitions = performer.stores.partitions();
        let is_served = |spread: &Rc<Spread>| partitions.check_served(&spread.parts).is_ok();
        for spread in performer.spreads.all().into_iter().filter(is_served) {
            let old = spread.parts.iter().filter(|part| !new.contains(part));
            let groups = old.map(|part| known.parts.get(part).map(|it| &it.0));
            let groups = groups.collect::<Option<Vec<_>>>();
            let groups = groups.map(|groups| GroupsOfPart::in_common(&groups));
            for part in spread.parts.iter().filter(|part| partitions.shard_of(**part) == here) {
                let (store, now) = (performer.stores.of(*part), performer.now);
                // This fails for the part that is missing.
                let _ = match &groups {
                    Some(groups) => store.restore_groups(*part, groups, now),
                    None => store.delete(*part).map(drop),
                };
            }
            if groups.is_none() {
                Change::Forget { queue: spread.parts[0] }.apply(performer);
            }
        }
    }

    /// Deletes parts of spread queues that no shard knows, because the server ended while the queue
    /// was being spread or deleted. A dead-letter queue that a part has created for itself is
    /// spread like its queue instead.
    fn end_unlisted_parts(&mut self, known: &Known) {
        let partitions = self.performer.stores.partitions();
        let performer = &mut self.performer;
        let parts: Vec<QueueId> = performer.stores.iter().flat_map(Store::further_parts).collect();
        let is_lost = |part: &QueueId| {
            let name = performer.stores.get(*part).name(*part).unwrap_or_default();
            // Its first part is absent, or is lost and waits for the absent ones.
            let waits =
                partitions.check_whole().is_err() && known.was_never_used(partitions.named(name));
            performer.spreads.whole(*part).is_none()
                && performer.check_named(name).is_ok()
                && !waits
        };
        for part in parts.into_iter().filter(is_lost).collect::<Vec<_>>() {
            let store = performer.stores.of(part);
            let base = store.queue_of_dead_letters(part);
            match base.filter(|base| performer.spreads.whole(*base).is_some()) {
                Some(base) => performer.stores.of(base).spread_dead_letters(base),
                // The part was listed a moment ago, so its deletion cannot fail.
                None => drop(performer.stores.of(part).delete(part)),
            }
        }
    }
}

//! Creates, changes and deletes groups.

use ringway_protocol::limits::GROUPS_PER_QUEUE_MAX;
use ringway_protocol::request::{DEFAULT_GROUP_NAME, GroupFlags, Start};
use ringway_protocol::{Code, GroupId, QueueId, QueueName, Rejection};

use crate::clock::Now;
use crate::log::Log;
use crate::log::changes::{Change, List};
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::segment::NO_KEY;
use crate::log::segment::kept::Revival;
use crate::log::segments::Segments;
use crate::state::ending::Ending;
use crate::state::groups::{GroupNumber, GroupSlot};
use crate::state::keys::Keys;
use crate::state::purges::Going;
use crate::state::queue::{Queue, lifetime_ms};
use crate::store::Store;

const GROUP_GONE: Rejection = Rejection::new(Code::NoSuchGroup, "the group was deleted meanwhile");

pub(super) const GROUP_OF_WORKFLOW: Rejection = Rejection::new(
    Code::Conflict,
    "the queue of a workflow needs the group `default`, in which the workflow gets its results",
);

impl Store {
    /// Creates a group that begins at `start`, or finds an existing one with the same name and
    /// flags. Returns its number, and true if it was created. Visits segments of the queue.
    pub fn create_group(
        &mut self,
        id: QueueId,
        name: &str,
        start: Start,
        flags: GroupFlags,
        now: Now,
    ) -> Result<(GroupId, bool), Rejection> {
        QueueName::check(name.as_bytes())?;
        let queue = self.catalog.get_mut(id)?;
        if let Ok(index) = queue.groups.named(name) {
            // An application has to start also while an operator has paused its group.
            let known = queue.groups.at(index).flags();
            if known.single_active != flags.single_active || flags.paused && !known.paused {
                let sentence = "the group exists with other flags: alter it, or delete it first";
                return Err(Rejection::new(Code::Conflict, sentence));
            }
            return Ok((queue.groups.id(index), false));
        }
        if queue.groups.len() == GROUPS_PER_QUEUE_MAX as usize {
            let sentence = "the queue has as many groups as it may have";
            return Err(Rejection::new(Code::ResourceExhausted, sentence));
        }
        let (key_bytes, index) = (queue.key_bytes(), queue.groups.add(name));
        queue.groups.at_mut(index).set_flags(flags);
        let group = queue.groups.id(index);
        self.record_group(id, index);
        self.join_group(id, index, start, now);
        self.report_indexes(id.slot() as u32, key_bytes);
        Ok((group, true))
    }

    /// Creates the cursors of a new group, which begins at `start`. Visits segments of the queue.
    pub(crate) fn join_group(&mut self, id: QueueId, index: usize, start: Start, now: Now) {
        let purged = self.purged_until(id);
        let queue = self.catalog.at_mut(id.slot() as u32);
        let starts = queue.starts(&self.segments, start, purged, now);
        self.join_group_at(id, index, &starts, now);
    }

    /// Records the number, the name and the flags of a group after a change.
    pub(crate) fn record_group(&mut self, id: QueueId, index: usize) {
        let Ok(queue) = self.catalog.get(id) else { return };
        for change in queue.groups.describe(id.slot() as u32, index) {
            self.segments.changes.record(|| change);
        }
    }

    /// Creates the cursors of a new group, which begin at these sequences. Visits segments of the
    /// queue.
    pub(crate) fn join_group_at(&mut self, id: QueueId, index: usize, starts: &[u64], now: Now) {
        let (queue, group, starts_list) = (id.slot() as u32, index as u16, List::Values(starts));
        let change = || Change::Joined { queue, group, starts: starts_list };
        self.segments.changes.record(change);
        let queue = self.catalog.at_mut(queue);
        let before = queue.logs.live();
        queue.join(&mut self.segments, index, starts, now);
        let revived = queue.logs.live() - before;
        queue.check();
        if revived > 0 {
            self.watch_lifetimes(id.slot() as u32, now);
            self.stir(id, now.ns);
        }
    }

    /// Returns true if the queue has several groups, which each get its messages.
    pub fn has_groups(&self, id: QueueId) -> bool {
        self.catalog.get(id).is_ok_and(|queue| queue.groups.len() > 1)
    }

    /// Visits the groups of a queue: number, flags, name, and figures in the order of
    /// [`GROUP_COLUMNS`](ringway_protocol::reply::GROUP_COLUMNS).
    pub fn groups(
        &self,
        id: QueueId,
        mut visit: impl FnMut(GroupId, GroupFlags, &str, &[u64]),
    ) -> Result<(), Rejection> {
        let queue = self.catalog.get(id)?;
        for (index, group) in queue.groups.iter() {
            let figures = queue.group_figures(index);
            visit(queue.groups.id(index), group.flags(), group.name(), &figures);
        }
        Ok(())
    }

    /// Changes the flags of a group. Returns its number.
    pub fn alter_group(
        &mut self,
        id: QueueId,
        name: &str,
        flags: GroupFlags,
    ) -> Result<GroupId, Rejection> {
        let queue = self.catalog.get_mut(id)?;
        let index = queue.groups.named(name)?;
        queue.groups.at_mut(index).set_flags(flags);
        let group = queue.groups.id(index);
        self.record_group(id, index);
        self.change_activity(id.slot() as u32, index);
        self.offer(id, index);
        Ok(group)
    }

    /// Deletes a group. Its leases end, its waiting consumers are refused, and messages that no
    /// other group needs are gone. The last group of a queue cannot be deleted. Visits the messages
    /// that the group needed.
    pub fn delete_group(&mut self, id: QueueId, name: &str) -> Result<GroupId, Rejection> {
        let queue = self.catalog.get_mut(id)?;
        let index = queue.groups.named(name)?;
        if queue.groups.len() == 1 {
            let sentence = "a queue keeps its last group: make another one first";
            return Err(Rejection::new(Code::Conflict, sentence));
        }
        if name == DEFAULT_GROUP_NAME && queue.name.as_str().ends_with(ringway_workflows::SUFFIX) {
            return Err(GROUP_OF_WORKFLOW);
        }
        let group = queue.groups.id(index);
        self.remove_group(id, index);
        Ok(group)
    }

    pub(crate) fn remove_group(&mut self, id: QueueId, index: usize) {
        let slot = id.slot() as u32;
        self.finish_purges(id);
        self.on_deleting_group(slot, index);
        let queue = self.catalog.at_mut(slot);
        // Save the counters before the group's messages end, because these messages must not count
        // as purged.
        let counters = queue.groups.at(index).counters;
        queue.rare().gone_groups.add(&counters);
        let change = Change::Purged { queue: slot, group: index as u16, kept: true };
        self.segments.changes.record(|| change);
        let mut going = Going::default();
        queue.take_cursors(&self.segments, index, &mut going);
        let ending = Ending::GroupDeleted;
        while !queue.end_going(&mut self.segments, &mut going, &mut { u32::MAX }, ending) {}
        self.end_leases(GroupSlot { slot, group: index }, &mut { u32::MAX });
        self.end_delayed(GroupSlot { slot, group: index });
        self.refuse_waits(GroupSlot { slot, group: index }, GROUP_GONE, &mut { u32::MAX });
        self.forget_limiter(slot, index);
        let queue = self.catalog.at_mut(slot);
        queue.logs.leave(&mut self.segments, index);
        queue.groups.remove(index);
        let change = Change::GroupDeleted { queue: slot, group: index as u16 };
        self.segments.changes.record(|| change);
        queue.check();
        self.stir(id, self.uses.clock_ns);
    }

    /// Forgets the limits and turns of a deleted group.
    fn forget_limiter(&mut self, slot: u32, group: usize) {
        let control = self.catalog.at_mut(slot).control.as_mut();
        control.and_then(|it| it.limiters.get_mut(group)).map(Option::take);
    }
}

impl Queue {
    /// Returns the sequence at which a new group begins, for each log.
    fn starts(
        &mut self,
        segments: &Segments,
        start: Start,
        purged: [u64; SCHEDULED],
        now: Now,
    ) -> Vec<u64> {
        let logs = self.logs.numbered_mut().filter(|(priority, _)| *priority != SCHEDULED);
        let starts = logs.map(|(priority, log)| {
            position(log, segments, priority, start, now).max(purged[priority])
        });
        starts.collect()
    }

    /// Creates the cursors of a group, and brings back kept messages from their start on.
    fn join(&mut self, segments: &mut Segments, group: usize, starts: &[u64], now: Now) {
        let Self { logs, keys, options, seed, .. } = self;
        let has_keys = !segments.changes.ignores_keys();
        for (priority, log) in logs.numbered_mut() {
            if priority != SCHEDULED {
                // A log without a start was never used, so the group begins with its first message.
                let of_log = starts.iter().find(|start| priority_of(**start) == priority);
                let first = of_log.copied().unwrap_or_else(|| log.next_sequence());
                log.revive(segments, first, |put_ms, record| {
                    let traits = record.traits();
                    let ttl_ms = lifetime_ms(options.ttl_ms, traits.ttl_ms);
                    if ttl_ms.is_some_and(|ttl_ms| now.ms() >= put_ms + ttl_ms) {
                        return Revival::Erased;
                    }
                    let new = || Box::new(Keys::new(*seed));
                    let hold = |_| keys.get_or_insert_with(new).slot_of(&record);
                    Revival::Back(record.ordered_by().filter(|_| has_keys).map_or(NO_KEY, hold))
                });
                log.join(segments, group, first);
            }
        }
        self.count_keys(segments, group);
    }
}

/// Returns where a group begins in one log. A start sequence belongs to one log. In the other logs,
/// the group begins at the earliest message.
pub(super) fn position(
    log: &Log,
    segments: &Segments,
    priority: usize,
    start: Start,
    now: Now,
) -> u64 {
    match start {
        Start::Latest => log.next_sequence(),
        Start::Sequence(sequence) if priority_of(sequence) == priority => sequence,
        Start::Earliest | Start::Sequence(_) => log.earliest(segments),
        Start::TimeMs(wall_ms) => {
            let ago_ms = now.wall_ms.saturating_sub(wall_ms);
            match now.ms().checked_sub(ago_ms) {
                _ if wall_ms > now.wall_ms => log.next_sequence(),
                Some(at_ms) => log.first_since(segments, at_ms),
                None => log.earliest(segments),
            }
        }
    }
}

/// Restores the groups of a spread queue after a crash. All of its parts must have the same groups.
impl Store {
    /// Returns the groups of a part of a spread queue.
    pub fn groups_of_part(&self, id: QueueId) -> Result<GroupsOfPart, Rejection> {
        let groups = &self.catalog.get(id)?.groups;
        let all = groups.iter().map(|(_, group)| (group.number, group.name().into()));
        let (groups, last_incarnation) = (all.collect(), groups.last_incarnation);
        Ok(GroupsOfPart { groups, last_incarnation })
    }

    /// Skips the numbers that groups may have got after a backup, since their consumers may still
    /// be connected. Call it with the time of the restore, for all parts of a queue or for none.
    pub fn skip_groups_after_backup(&mut self, restored_ms: u64) {
        let behind = self.catalog.iter().filter(|it| it.groups.last_incarnation < restored_ms);
        for id in Vec::from_iter(behind.map(|queue| queue.id)) {
            let Ok(queue) = self.catalog.get_mut(id) else { continue };
            queue.groups.last_incarnation = restored_ms;
            let (first, _) = queue.groups.iter().next().expect("a queue has a group");
            self.record_group(id, first);
        }
    }

    /// Gives a part of a spread queue these groups after a crash. Groups that the part does not
    /// have yet begin at its first message.
    pub fn restore_groups(
        &mut self,
        id: QueueId,
        wanted: &GroupsOfPart,
        now: Now,
    ) -> Result<(), Rejection> {
        let has = self.groups_of_part(id)?;
        if has.last_incarnation == wanted.last_incarnation && has.groups == wanted.groups {
            return Ok(());
        }
        self.catalog.get_mut(id)?.groups.last_incarnation = wanted.last_incarnation;
        // The queue must always have a group, so the unwanted groups are removed last.
        for (group, name) in wanted.groups.iter().filter(|group| !has.groups.contains(group)) {
            let groups = &mut self.catalog.get_mut(id)?.groups;
            if groups.get(group.index()).is_some() {
                groups.relabel(*group, name);
                self.record_group(id, group.index());
            } else {
                groups.insert(*group, name);
                self.record_group(id, group.index());
                self.join_group(id, group.index(), Start::Earliest, now);
            }
        }
        let is_wanted =
            |old: &GroupNumber| wanted.groups.iter().any(|(it, _)| it.index() == old.index());
        let old = has.groups.iter().filter(|(group, _)| !is_wanted(group));
        old.for_each(|(group, _)| self.remove_group(id, group.index()));
        let (first, _) = wanted.groups.first().expect("a queue has a group");
        self.record_group(id, first.index());
        Ok(())
    }
}

/// The groups of a part of a spread queue.
#[derive(Clone, Debug, Default)]
pub struct GroupsOfPart {
    /// Their numbers and names.
    pub groups: Vec<(GroupNumber, Box<str>)>,
    /// The highest incarnation that a group of this part has had.
    pub last_incarnation: u64,
}

impl GroupsOfPart {
    /// Returns the groups that a spread queue has after a crash. A request that created or deleted
    /// a group may have reached the disk in some parts only. Such a request was never answered, so
    /// the group is dropped.
    pub fn in_common(parts: &[&Self]) -> Self {
        let newest = parts.iter().max_by_key(|part| part.last_incarnation);
        let mut all = newest.map(|part| (*part).clone()).unwrap_or_default();
        let is_in_all =
            |group: &(GroupNumber, Box<str>)| parts.iter().all(|it| it.groups.contains(group));
        // No group is in all parts if the only group was being replaced. Then the groups of the
        // newest part are kept.
        if all.groups.iter().any(is_in_all) {
            all.groups.retain(is_in_all);
        }
        all
    }
}

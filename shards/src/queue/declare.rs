//! Declares, alters and describes queues and their groups, counts their usage against quotas, and
//! deletes unused queues.

use ringway_protocol::bytes::{Reader, text};
use ringway_protocol::limits::GROUPS_PER_QUEUE_MAX;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::reply::{Description, ListEntry, QUEUE_COLUMNS};
use ringway_protocol::request::{GroupFlags, Start};
use ringway_protocol::{
    Code, GroupId, Level, QueueId, QueueName, QueueOptions, Rejection, SpreadOrder,
};

use super::admin::Going;
use super::catalog::{KnownToPlane, Pause, Queue, fit};
use super::changes::{Change, List};
use super::groups::Group;
use super::keys::{Keys, NO_KEY};
use super::log::Log;
use super::log::logs::{SCHEDULED, priority_of};
use super::log::segment::Revival;
use super::log::segments::Segments;
use super::quota::{Ledger, Quotas};
use super::time::lifetime_ms;
use super::{Store, Timer};
use crate::limits::EXPIRED_PER_CALL_MAX;
use crate::world::Now;

const GROUP_GONE: Rejection = Rejection::new(Code::NoSuchGroup, "the group was deleted meanwhile");

/// Declares, finds, describes, lists and alters queues. The messages of a queue that is altered,
/// paused or renamed stay.
///
/// A part that is added to a spread queue later gets the groups and the pause state of the other
/// parts, so that all parts are alike. Groups have the same indices and numbers in each part. The
/// encoding is:
///
/// ```text
///  | last_incarnation u16 | pause u8 | 0 u8 | groups u32 |
///  then for each: | group u32 | flags u8 | name_length u8 | name ... |
/// ```
impl Store {
    /// Sets the first number for the ids of queues, leases, subscriptions and blobs, none of which
    /// may exist yet. The number must be higher than all that an earlier run of the server may have
    /// used: see `PlaneConfig::first_id_number`.
    pub fn begin_ids_at(&mut self, number: u64, now: Now) {
        self.catalog.begin_at(number, now.ns);
        self.continue_ids_at(number);
    }

    /// Sets the lowest number for the ids of new leases, subscriptions and blobs. Unlike the ids of
    /// queues, these ids do not continue the numbering of an earlier run.
    pub fn continue_ids_at(&mut self, number: u64) {
        self.leases.ids.begin_at(number);
        self.subscriptions.ids.begin_at(number);
        self.segments.blobs.ids.begin_at(number);
    }

    /// Creates a queue, or finds an existing one with the same name and options. Returns its id,
    /// and true if it was created. Without options, a new queue gets the defaults, and an existing
    /// queue may have any options.
    pub fn declare(
        &mut self,
        name: &str,
        options: Option<QueueOptions>,
    ) -> Result<(QueueId, bool), Rejection> {
        self.declare_part(name, options, 0)
    }

    /// Declares a part of a spread queue, or an ordinary queue if `part` is 0. The sequences of its
    /// messages contain `part`. Otherwise like [`Store::declare`].
    pub fn declare_part(
        &mut self,
        name: &str,
        options: Option<QueueOptions>,
        part: u8,
    ) -> Result<(QueueId, bool), Rejection> {
        let (id, made) = self.catalog.declare(name, options, part, self.uses.clock_ns)?;
        if made {
            let Queue { options, name, .. } = self.catalog.get(id)?;
            let (options, name) = (*options, name.as_str());
            self.segments.changes.record(|| Change::Declared { queue: id, part, options, name });
            self.begin_use(id);
        }
        Ok((id, made))
    }

    /// Starts to track the use of a new queue, for its quotas and its idle timer.
    pub(super) fn begin_use(&mut self, id: QueueId) {
        let queue = self.catalog.at_mut(id.slot() as u32);
        queue.used_ns = self.uses.clock_ns;
        if let Some(ledger) = &mut self.uses.ledger {
            ledger.place(queue);
        }
        self.watch_use(id.slot() as u32);
    }

    /// Returns the options of a queue.
    pub fn options(&self, id: QueueId) -> Result<&QueueOptions, Rejection> {
        self.catalog.get(id).map(|queue| &queue.options)
    }

    /// Returns the options, pause state and name of a queue that consists of `parts` parts.
    pub fn describe(&self, id: QueueId, parts: u16) -> Result<Description<'_>, Rejection> {
        let Queue { options, pause, name, .. } = self.catalog.get(id)?;
        let (puts_paused, takes_paused) = (pause.puts, pause.takes);
        // Report the level 0, so that a client that sends these options back does not change the
        // level of the queue.
        let (mut options, name) =
            (QueueOptions { level: Level::Memory, ..*options }, name.as_str());
        // A dead-letter queue is spread like its queue, whatever its own options say.
        options.spread = options.spread.max(if parts > 1 { parts } else { 0 });
        Ok(Description { options, puts_paused, takes_paused, parts, name })
    }

    /// Returns the name of a queue.
    pub fn name(&self, id: QueueId) -> Result<&str, Rejection> {
        self.catalog.get(id).map(|queue| queue.name.as_str())
    }

    /// Returns the id of the queue with this name.
    pub fn open(&self, name: &str) -> Result<QueueId, Rejection> {
        self.catalog.open(name)
    }

    /// Visits up to `limit` queues whose names start with `prefix`, from position `from` on, where
    /// 0 is the first. Returns the position where the next call continues, or `None` after the last
    /// queue. Each call examines a bounded number of slots, so it may visit fewer queues although
    /// more follow.
    pub fn list(
        &self,
        from: u32,
        limit: u32,
        prefix: &str,
        visit: &mut dyn FnMut(ListEntry<'_>),
    ) -> Option<u32> {
        self.catalog.list(from, limit, prefix, visit)
    }

    /// Replaces the options of a queue, at once for all of its messages. Lower limits on messages
    /// and bytes remove no message that a group needs. Visits each segment if the queue begins or
    /// ceases to keep messages that are done.
    pub fn alter(&mut self, id: QueueId, options: QueueOptions, now: Now) -> Result<(), Rejection> {
        let queue = self.catalog.get(id)?;
        let level = queue.options.level;
        let options = self.catalog.with_level(fit(&queue.name, options)?, level)?;
        if options.level.is_memory() != level.is_memory() {
            let sentence = "messages in memory are not written later: declare another queue with \
                the new level, and move them";
            return Err(Rejection::new(Code::InvalidOption, sentence));
        }
        let before = self.set_options(id.slot() as u32, options, now);
        let queue = self.catalog.get_mut(id)?;
        queue.trim_kept(&mut self.segments);
        queue.check();
        let slot = id.slot() as u32;
        if options.ttl_ms != before.ttl_ms {
            if let Some(timer) = queue.lifetimes.take() {
                self.wheel.disarm(timer);
            }
            self.look_at_lifetimes(slot, &mut { EXPIRED_PER_CALL_MAX }, now);
        }
        if options.keep_ms != before.keep_ms {
            if let Some(timer) = self.catalog.at_mut(slot).rare().kept.take() {
                self.wheel.disarm(timer);
            }
            self.look_at_kept(slot, now);
        }
        if options.idle_ms != before.idle_ms {
            self.stir(id, now.ns);
            self.watch_use(slot);
        }
        self.note_held(id);
        self.try_held_puts(id);
        self.offer_all(id);
        Ok(())
    }

    /// Replaces the options of a queue and returns the previous ones. The caller must have checked
    /// the new options.
    pub(super) fn set_options(
        &mut self,
        slot: u32,
        options: QueueOptions,
        now: Now,
    ) -> QueueOptions {
        self.segments.changes.record(|| Change::Altered { queue: slot, options });
        let queue = self.catalog.at_mut(slot);
        let before = std::mem::replace(&mut queue.options, options);
        queue.note_specialities();
        if options.dedup_ms == 0 {
            queue.memory = None;
        }
        if let Some(memory) = &mut queue.memory {
            memory.set_limits(&options, now);
        }
        queue.logs.keep(&mut self.segments, options.keeps());
        before
    }

    /// Returns an error if a queue cannot have these options.
    pub fn check_options(&self, id: QueueId, options: &QueueOptions) -> Result<(), Rejection> {
        fit(&self.catalog.get(id)?.name, *options).map(|_| ())
    }

    /// Pauses or resumes the puts and the takes of a queue. Paused puts are refused, and paused
    /// takes find no messages.
    pub fn pause(&mut self, id: QueueId, puts: bool, takes: bool) -> Result<(), Rejection> {
        let queue = self.catalog.get_mut(id)?;
        queue.pause = Pause { puts, takes };
        queue.note_specialities();
        let slot = id.slot() as u32;
        self.segments.changes.record(|| Change::Paused { queue: slot, puts, takes });
        self.try_held_puts(id);
        self.offer_all(id);
        Ok(())
    }

    /// Renames a queue. Its dead-letter queue is renamed with it. The caller must make sure that
    /// the new name belongs to this shard.
    pub fn rename(&mut self, id: QueueId, name: &str) -> Result<(), Rejection> {
        let (slot, name) = (id.slot() as u32, QueueName::new(name)?);
        let queue = self.catalog.get(id)?;
        if queue.name == name {
            return Ok(());
        }
        let taken = |name: &QueueName| self.catalog.named(name);
        let dead_letters = queue.name.dead_letter().and_then(|dead_letters| taken(&dead_letters));
        if taken(&name).is_some() {
            return Err(Rejection::new(Code::Conflict, "another queue has that name"));
        }
        fit(&name, queue.options)?;
        let dead_letters_name = name.dead_letter();
        if dead_letters.is_some()
            && dead_letters_name.as_ref().is_none_or(|name| taken(name).is_some())
        {
            let sentence = "the name that its dead-letter queue would get is too long, or taken";
            return Err(Rejection::new(Code::Conflict, sentence));
        }
        self.give_name(slot, name);
        if let (Some(dead_letters), Some(name)) = (dead_letters, dead_letters_name) {
            self.give_name(dead_letters, name);
        }
        Ok(())
    }

    pub(super) fn give_name(&mut self, slot: u32, name: QueueName) {
        self.segments.changes.record(|| Change::Renamed { queue: slot, name: name.as_str() });
        let before = self.catalog.at(slot).name.clone();
        self.catalog.rename(slot, name);
        let queue = self.catalog.at_mut(slot);
        if let Some(ledger) = &mut self.uses.ledger {
            ledger.place(queue);
        }
        // Dead-letter queues are found by name, so two cached ids may be wrong now: the id of this
        // queue's dead-letter queue, and the id of this queue in the queue whose dead letters it
        // received.
        queue.dead_letters = None;
        if let Some(base) = before.as_str().strip_suffix(DEAD_LETTER_SUFFIX)
            && let Some(base) = QueueName::new(base).ok().and_then(|name| self.catalog.named(&name))
        {
            self.catalog.at_mut(base).dead_letters = None;
        }
    }

    /// Appends the groups and the pause state of a queue to `out`, for [`Store::take_on_traits`].
    pub fn write_traits(&self, id: QueueId, out: &mut Vec<u8>) -> Result<(), Rejection> {
        let Queue { groups, pause, .. } = self.catalog.get(id)?;
        out.extend_from_slice(&groups.last_incarnation.to_le_bytes());
        out.extend_from_slice(&[u8::from(pause.puts) | u8::from(pause.takes) << 1, 0]);
        out.extend_from_slice(&(groups.len() as u32).to_le_bytes());
        for (index, group) in groups.iter() {
            let GroupFlags { paused, single_active } = group.flags();
            let flags = u8::from(paused) | u8::from(single_active) << 1;
            out.extend_from_slice(&groups.id(index).0.to_le_bytes());
            out.extend_from_slice(&[flags, group.name().len() as u8]);
            out.extend_from_slice(group.name().as_bytes());
        }
        Ok(())
    }

    /// Gives a new part the groups and the pause state that another part has written. No client may
    /// use the new part yet, and all of its groups begin at its first message.
    ///
    /// Groups that were created after the traits were written stay. Several requests may spread a
    /// queue at the same time, so the traits of one of them may be outdated when they arrive.
    pub fn take_on_traits(
        &mut self,
        id: QueueId,
        traits: &[u8],
        now: Now,
    ) -> Result<(), Rejection> {
        let mut reader = Reader::new(traits);
        let (last_incarnation, pause) = (reader.u16()?, reader.u8()?);
        reader.reserved(1)?;
        let mut wanted = Vec::new();
        for _ in 0..reader.u32()? {
            let (group, flags) = (GroupId(reader.u32()?), reader.u8()?);
            let length = usize::from(reader.u8()?);
            let flags = GroupFlags { paused: flags & 1 != 0, single_active: flags & 2 != 0 };
            wanted.push((group, flags, text(reader.bytes(length)?)?));
        }
        for (group, flags, name) in &wanted {
            let groups = &mut self.catalog.get_mut(id)?.groups;
            match groups.get(group.index()) {
                Some(newer) if newer.incarnation > last_incarnation => continue,
                Some(_) => groups.relabel(*group, name),
                None => {
                    groups.insert(*group, name);
                    self.record_group(id, group.index());
                    self.join_group(id, group.index(), Start::Earliest, now);
                }
            }
            self.alter_group(id, name, *flags)?;
        }
        let groups = &self.catalog.get(id)?.groups;
        let is_wanted = |index| wanted.iter().any(|(group, ..)| group.index() == index);
        let old = groups.iter().filter(|(_, group)| group.incarnation <= last_incarnation);
        let found = old.map(|(index, _)| index);
        let unlisted: Vec<usize> = found.filter(|index| !is_wanted(*index)).collect();
        unlisted.into_iter().for_each(|index| self.remove_group(id, index));
        let queue = self.catalog.get_mut(id)?;
        let last_incarnation = last_incarnation.max(queue.groups.last_incarnation);
        queue.groups.last_incarnation = last_incarnation;
        let first = queue.groups.iter().next().map(|(index, _)| index);
        self.record_group(id, first.expect("a queue has a group"));
        self.pause(id, pause & 1 != 0, pause & 2 != 0)
    }

    /// Returns true if a group of the queue has a single active consumer.
    pub fn has_single_active(&self, id: QueueId) -> Result<bool, Rejection> {
        let groups = &self.catalog.get(id)?.groups;
        Ok(groups.iter().any(|(_, group)| group.single_active))
    }

    /// Returns the figures of a queue in the order of [`QUEUE_COLUMNS`].
    pub fn stat(&self, id: QueueId, now: Now) -> Result<[u64; QUEUE_COLUMNS.len()], Rejection> {
        self.catalog.get(id).map(|queue| queue.figures(&self.segments, now))
    }

    /// Returns the bytes of memory that are held for a queue.
    pub fn held_bytes(&self, id: QueueId) -> Result<u64, Rejection> {
        self.catalog.get(id).map(|queue| queue.held_bytes())
    }

    /// Returns the number of queues.
    pub fn queues(&self) -> usize {
        self.catalog.len()
    }

    /// Returns the number of messages in all queues.
    pub fn messages(&self) -> u64 {
        self.segments.live
    }

    /// Returns the names of queues whose messages are lost if the process ends now, and how many
    /// there are. A message counts once, however
    /// many groups need it. Visits every queue.
    pub fn left_over(&self) -> Vec<(String, u64)> {
        let holding = self.catalog.iter().filter(|queue| queue.logs.live() > 0);
        let holding = holding.filter(|queue| !self.is_recorded(queue.id));
        holding.map(|queue| (queue.name.as_str().to_owned(), queue.logs.live())).collect()
    }

    /// Returns the number of ready and of leased messages in all groups of all queues. Visits every
    /// queue, so it is only for tests.
    pub fn ready_and_leased(&self) -> (u64, u64) {
        let sums = self.catalog.iter().map(|queue| (queue.ready(), queue.leased()));
        sums.fold((0, 0), |(ready, leased), (more, also)| (ready + more, leased + also))
    }
}

/// Creates, changes and deletes groups.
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
            if queue.groups.at(index).flags() != flags {
                let sentence = "the group exists with other flags: alter it, or delete it first";
                return Err(Rejection::new(Code::Conflict, sentence));
            }
            return Ok((queue.groups.id(index), false));
        }
        if queue.groups.len() == GROUPS_PER_QUEUE_MAX as usize {
            let sentence = "the queue has as many groups as it may have";
            return Err(Rejection::new(Code::ResourceExhausted, sentence));
        }
        let index = queue.groups.add(name)?;
        queue.groups.at_mut(index).set_flags(flags);
        let group = queue.groups.id(index);
        self.record_group(id, index);
        self.join_group(id, index, start, now);
        Ok((group, true))
    }

    /// Creates the cursors of a new group, which begins at `start`. Visits segments of the queue.
    fn join_group(&mut self, id: QueueId, index: usize, start: Start, now: Now) {
        let purged = self.purged_until(id);
        let queue = self.catalog.at_mut(id.slot() as u32);
        let starts = queue.starts(&self.segments, (start, purged), now);
        self.join_group_at(id, index, &starts, now);
    }

    /// Records the number, the name and the flags of a group after a change.
    fn record_group(&mut self, id: QueueId, index: usize) {
        let Ok(queue) = self.catalog.get(id) else { return };
        self.segments.changes.record(|| {
            let (group, groups) = (queue.groups.at(index), &queue.groups);
            let GroupFlags { paused, single_active } = group.flags();
            Change::Group {
                queue: id.slot() as u32,
                group: groups.id(index),
                paused,
                single_active,
                last: groups.last_incarnation,
                name: group.name(),
            }
        });
    }

    /// Creates the cursors of a new group, which begin at these sequences. Visits segments of the
    /// queue.
    pub(super) fn join_group_at(&mut self, id: QueueId, index: usize, starts: &[u64], now: Now) {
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
        let group = queue.groups.id(index);
        self.remove_group(id, index);
        Ok(group)
    }

    pub(super) fn remove_group(&mut self, id: QueueId, index: usize) {
        let slot = id.slot() as u32;
        self.finish_purges(id);
        self.hand_on_jobs(slot, index);
        let queue = self.catalog.at_mut(slot);
        // Save the counters before the group's messages end, because these messages must not count
        // as purged.
        let counters = queue.groups.at(index).counters;
        queue.rare().gone_groups.add(&counters);
        let change = Change::Purged { queue: slot, group: index as u16, kept: true };
        self.segments.changes.record(|| change);
        let mut going = Going::default();
        queue.take_cursors(&self.segments, index, &mut going);
        while !queue.end_going(&mut self.segments, &mut going, &mut { u32::MAX }, true) {}
        self.end_leases((slot, index), &mut { u32::MAX });
        self.end_delayed((slot, index));
        self.refuse_waits((slot, index), GROUP_GONE, &mut { u32::MAX });
        self.forget_limiter(slot, index);
        let queue = self.catalog.at_mut(slot);
        queue.logs.leave(&mut self.segments, index);
        queue.groups.remove(index);
        let change = Change::GroupDeleted { queue: slot, group: index as u16 };
        self.segments.changes.record(|| change);
        queue.check();
        self.stir(id, self.uses.clock_ns);
    }
}

impl Group {
    pub fn flags(&self) -> GroupFlags {
        GroupFlags { paused: self.paused, single_active: self.single_active }
    }

    pub(super) fn set_flags(&mut self, flags: GroupFlags) {
        (self.paused, self.single_active) = (flags.paused, flags.single_active);
    }
}

impl Queue {
    /// Returns the sequence at which a new group begins, for each log.
    fn starts(
        &mut self,
        segments: &Segments,
        (start, purged): (Start, [u64; SCHEDULED]),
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
        let follows = segments.changes.follows;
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
                    let hold = |_| keys.get_or_insert_with(new).hold_record(&record);
                    Revival::Back(record.ordered_by().filter(|_| !follows).map_or(NO_KEY, hold))
                });
                log.join(segments, group, first);
            }
        }
        self.count_keys(segments, group);
    }
}

/// Returns where a group begins in one log. A start sequence belongs to one log. In the other logs,
/// the group begins at the earliest message.
fn position(log: &Log, segments: &Segments, priority: usize, start: Start, now: Now) -> u64 {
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
        let all = groups.iter().map(|(index, group)| (groups.id(index), group.name().into()));
        let (groups, last_incarnation) = (all.collect(), groups.last_incarnation);
        Ok(GroupsOfPart { groups, last_incarnation })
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
            |old: &GroupId| wanted.groups.iter().any(|(it, _)| it.index() == old.index());
        let old = has.groups.iter().filter(|(group, _)| !is_wanted(group));
        old.for_each(|(group, _)| self.remove_group(id, group.index()));
        self.catalog.get_mut(id)?.groups.last_incarnation = wanted.last_incarnation;
        let (first, _) = wanted.groups.first().expect("a queue has a group");
        self.record_group(id, first.index());
        Ok(())
    }
}

/// The groups of a part of a spread queue.
#[derive(Clone, Debug, Default)]
pub struct GroupsOfPart {
    /// Their numbers and names.
    pub groups: Vec<(GroupId, Box<str>)>,
    /// The highest incarnation that a group of this part has had.
    pub last_incarnation: u16,
}

impl GroupsOfPart {
    /// Returns the groups that a spread queue has after a crash. A request that created or deleted
    /// a group may have reached the disk in some parts only. Such a request was never answered, so
    /// the group is dropped.
    pub fn in_common(parts: &[&Self]) -> Self {
        let newest = parts.iter().max_by_key(|part| part.last_incarnation);
        let mut all = newest.map(|part| (*part).clone()).unwrap_or_default();
        let is_in_all =
            |group: &(GroupId, Box<str>)| parts.iter().all(|it| it.groups.contains(group));
        // No group is in all parts if the only group was being replaced. Then the groups of the
        // newest part are kept.
        if all.groups.iter().any(is_in_all) {
            all.groups.retain(is_in_all);
        }
        all
    }
}

/// The facts about this store's queues that every shard of the plane needs: their bindings and
/// parts. Shards notify each other of changes. After a restart they get all facts from the stores.
impl Store {
    /// Notes that a queue was bound to a pattern.
    pub(super) fn note_bound(&mut self, queue: u32, number: u64, pattern: &str) {
        self.segments.changes.record(|| Change::Bound { queue, number, pattern });
        self.known_to_plane(queue).patterns.insert(pattern.into(), number);
    }

    /// Notes that a binding was removed.
    pub(super) fn note_unbound(&mut self, queue: u32, pattern: &str) {
        self.segments.changes.record(|| Change::Unbound { queue, pattern });
        self.known_to_plane(queue).patterns.remove(pattern);
    }

    /// Notes that a queue was spread over these parts, of which it is the first. A queue with only
    /// one part is not spread.
    pub(super) fn note_spread(&mut self, queue: u32, order: SpreadOrder, parts: Vec<u64>) {
        let (per_key, list) = (order == SpreadOrder::PerKey, List::Values(&parts));
        self.segments.changes.record(|| Change::Spread { queue, per_key, parts: list });
        self.known_to_plane(queue).spread = (parts.len() > 1).then_some((order, parts));
    }

    fn known_to_plane(&mut self, queue: u32) -> &mut KnownToPlane {
        &mut self.catalog.at_mut(queue).rare().known_to_plane
    }

    /// Notes a change of a queue's bindings: the number of a new binding, or `None` if it was
    /// removed.
    pub fn note_binding(&mut self, queue: QueueId, pattern: &str, number: Option<u64>) {
        if self.catalog.get(queue).is_err() {
            return;
        }
        match number {
            Some(number) => self.note_bound(queue.slot() as u32, number, pattern),
            None => self.note_unbound(queue.slot() as u32, pattern),
        }
    }

    /// Notes the parts of a spread queue, of which it is the first. Several requests can spread a
    /// queue at the same time, so parts that were noted before stay.
    pub fn note_parts(&mut self, queue: QueueId, order: SpreadOrder, parts: &[QueueId]) {
        let Ok(known) = self.catalog.get(queue).map(Queue::known_rare) else { return };
        let noted = known.and_then(|rare| rare.known_to_plane.spread.as_ref());
        let parts = match noted {
            Some((_, noted)) if noted.len() > parts.len() => noted.clone(),
            _ => parts.iter().map(|part| part.0).collect(),
        };
        self.note_spread(queue.slot() as u32, order, parts);
    }

    /// Notes that a spread queue has only the parts in `left`, because its other parts are deleted.
    pub fn note_parts_gone(&mut self, queue: QueueId, order: SpreadOrder, left: &[QueueId]) {
        if self.catalog.get(queue).is_ok() {
            let left = left.iter().map(|part| part.0).collect();
            self.note_spread(queue.slot() as u32, order, left);
        }
    }

    /// Returns the queues that have bindings or parts, which every shard has to know.
    pub fn all_known_to_plane(&self) -> impl Iterator<Item = (QueueId, &KnownToPlane)> {
        self.catalog
            .iter()
            .filter_map(|queue| Some((queue.id, &queue.known_rare()?.known_to_plane)))
    }

    /// Returns the queue of this store whose dead letters go to the queue `dead_letters`.
    pub fn queue_of_dead_letters(&self, dead_letters: QueueId) -> Option<QueueId> {
        let name = self.catalog.get(dead_letters).ok()?.name.as_str();
        self.catalog.open(name.strip_suffix(DEAD_LETTER_SUFFIX)?).ok()
    }

    /// Notes that the dead-letter queue of a part must be spread like its queue. The shard does
    /// this later.
    pub fn spread_dead_letters(&mut self, part: QueueId) {
        self.dead_letters_alone.push(part);
    }

    /// Returns the parts of spread queues in this store, except for first parts.
    pub fn further_parts(&self) -> Vec<QueueId> {
        let parts = self.catalog.iter().filter(|queue| queue.logs.part_number() > 0);
        parts.map(|queue| queue.id).collect()
    }

    /// Applies the quotas of a plane to all queues, existing and new, in place of earlier ones.
    pub fn set_quotas(&mut self, quotas: Quotas) {
        let is_same = match &self.uses.ledger {
            Some(ledger) => ledger.quotas.is(&quotas),
            None => quotas.is_empty(),
        };
        if is_same {
            return;
        }
        let shard = self.uses.first_partition.unwrap_or(self.catalog.shard().into());
        let mut ledger = Box::new(Ledger { quotas, shard, changed: Vec::new() });
        for queue in self.catalog.iter_mut() {
            // The queue's usage is not published under the new quotas yet.
            let rare = queue.rare();
            (rare.published, rare.stirred) = ((0, 0), false);
            queue.quotas = 0;
            ledger.place(queue);
        }
        self.uses.ledger = Some(ledger);
    }

    /// Publishes the current usage of the queues under quotas. Call it once a turn.
    #[inline]
    pub fn publish_usage(&mut self) {
        if let Some(ledger) = &self.uses.ledger
            && !ledger.changed.is_empty()
        {
            self.publish_changed();
        }
    }

    fn publish_changed(&mut self) {
        let Some(ledger) = &mut self.uses.ledger else { return };
        let mut changed = std::mem::take(&mut ledger.changed);
        for id in changed.drain(..) {
            let Ok(queue) = self.catalog.get_mut(id) else { continue };
            queue.rare().stirred = false;
            let held = (queue.logs.live(), queue.used_bytes());
            ledger.publish(queue, held);
        }
        ledger.changed = changed;
    }

    /// Refuses a put if it would exceed one of the quotas that apply to its queue.
    #[cold]
    pub(super) fn check_quotas(
        &mut self,
        id: QueueId,
        messages: u64,
        bytes: u64,
    ) -> Result<(), Rejection> {
        self.publish_usage();
        let bits = self.catalog.get(id)?.quotas;
        let Some(ledger) = &self.uses.ledger else { return Ok(()) };
        ledger.quotas.check(bits, messages, bytes)
    }

    /// Sets the time for functions that do not get it as an argument. Call it first in each turn.
    #[inline]
    pub fn tell_time(&mut self, now: Now) {
        self.uses.clock_ns = now.ns;
        self.segments.changes.tell_time(now);
    }

    /// Returns a queue that was deleted because it was not used. Returns each of them once.
    pub fn next_deleted(&mut self) -> Option<QueueId> {
        self.uses.deleted.pop_front()
    }

    /// Notes that a queue was used, and that its number of messages or bytes may have changed.
    #[inline]
    pub(super) fn stir(&mut self, id: QueueId, now_ns: u64) {
        if let Ok(queue) = self.catalog.get_mut(id) {
            self.uses.note(queue, now_ns);
        }
    }

    /// Notes that a queue's number of messages or bytes may have changed. This does not count as
    /// use.
    pub(super) fn note_held(&mut self, id: QueueId) {
        if let Some(ledger) = &mut self.uses.ledger
            && let Ok(queue) = self.catalog.get_mut(id)
            && queue.quotas != 0
        {
            ledger.note(queue);
        }
    }

    /// Arms the timer that deletes a queue if it is not used, or disarms it if the queue's options
    /// do not ask for that.
    pub(super) fn watch_use(&mut self, slot: u32) {
        let queue = self.catalog.at_mut(slot);
        let at_ns = queue.idle_at_ns();
        if let Some(timer) = queue.known_rare().and_then(|rare| rare.idle) {
            self.wheel.disarm(timer);
            queue.rare().idle = None;
        }
        if let Some(at_ns) = at_ns {
            queue.rare().idle = Some(self.wheel.arm(at_ns, Timer::Idle(slot)));
        }
    }

    /// Restarts the idle time of all queues. The journal does not record which queues had waiting
    /// consumers, and these consumers need a moment to reconnect.
    pub fn count_all_as_used(&mut self, now: Now) {
        self.catalog.iter_mut().for_each(|queue| queue.used_ns = now.ns);
    }

    /// Deletes a queue if it was idle for long enough, and arms its timer again otherwise.
    pub(super) fn look_at_use(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        queue.rare().idle = None;
        if queue.is_in_use() {
            queue.used_ns = now.ns;
        } else if queue.idle_at_ns().is_some_and(|at_ns| at_ns <= now.ns) {
            let id = queue.id;
            self.delete(id).expect("the queue was just looked at");
            self.uses.deleted.push_back(id);
            return;
        }
        self.watch_use(slot);
    }

    /// Disarms the timers of a queue that is being deleted, and publishes that it holds nothing any
    /// more.
    pub(super) fn forget_use(&mut self, slot: u32) {
        let queue = self.catalog.at_mut(slot);
        if let Some(ledger) = &mut self.uses.ledger {
            ledger.forget(queue);
        }
        if queue.known_rare().is_none() {
            return;
        }
        let rare = queue.rare();
        let moves = rare.featured.take().and_then(|it| it.moves.timer).map(|(_, timer)| timer);
        let timers = [rare.idle.take(), rare.kept.take(), rare.memory.take(), moves];
        for timer in timers.into_iter().flatten() {
            self.wheel.disarm(timer);
        }
    }
}

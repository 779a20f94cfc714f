//! Declares, finds, describes, lists, alters and renames queues.

use ringway_protocol::bytes::{Reader, text};
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::reply::{Description, ListEntry, QUEUE_COLUMNS};
use ringway_protocol::request::{GroupFlags, Start};
use ringway_protocol::{Code, Level, QueueId, QueueName, QueueOptions, Rejection};

use super::define::has_no_jobs;
use super::groups::GROUP_OF_WORKFLOW;
use crate::clock::Now;
use crate::limits::EXPIRED_PER_CALL_MAX;
use crate::log::changes::Change;
use crate::state::catalog::{check_spread, fit};
use crate::state::groups::GroupNumber;
use crate::state::queue::{Pause, Queue};
use crate::store::Store;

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
///  after 65,535 groups, the whole numbers: | last_incarnation u64 | for each: group u64 |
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
            self.on_declared(id);
        }
        Ok((id, made))
    }

    /// Starts to track the use of a new queue, for its quotas and its idle timer.
    pub(crate) fn begin_use(&mut self, id: QueueId) {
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
        let options = self.check_options(id, &options)?;
        self.on_altering(id, &options)?;
        let before = self.set_options(id.slot() as u32, options, now);
        let queue = self.catalog.get_mut(id)?;
        queue.trim_kept(&mut self.segments);
        queue.check();
        let slot = id.slot() as u32;
        let (queue, gauges) = self.catalog.with_gauges(slot);
        (options != before).then(|| gauges.forget_refusals());
        if options.ttl_ms != before.ttl_ms {
            queue.forget_spared();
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
    pub(crate) fn set_options(
        &mut self,
        slot: u32,
        options: QueueOptions,
        now: Now,
    ) -> QueueOptions {
        self.segments.changes.record(|| Change::Altered { queue: slot, options });
        let queue = self.catalog.at_mut(slot);
        let sizes = queue.usual_segment_bytes();
        let before = std::mem::replace(&mut queue.options, options);
        if queue.usual_segment_bytes() != sizes {
            // The next checkpoint cuts the messages into other segments.
            let slots = Vec::from_iter(queue.logs.iter().flat_map(|it| it.slots(&self.segments)));
            slots.into_iter().for_each(|slot| self.segments.count_again(slot));
        }
        queue.note_specialities();
        if before.dedup_ms > 0 && options.dedup_ms == 0 {
            queue.memory = None;
        }
        if let Some(memory) = &mut queue.memory {
            memory.set_limits(&options, now);
        }
        queue.logs.keep(&mut self.segments, options.keeps());
        // The ids may be due sooner now.
        if let Some(timer) = queue.known_rare().and_then(|rare| rare.memory) {
            self.wheel.rearm(timer, now.ns);
        }
        before
    }

    /// Returns the options with the level that the queue would get, or an error if it cannot have
    /// them.
    pub fn check_options(
        &self,
        id: QueueId,
        options: &QueueOptions,
    ) -> Result<QueueOptions, Rejection> {
        let queue = self.catalog.get(id)?;
        let level = queue.options.level;
        check_spread(&queue.name, queue.options.spread, options.spread)?;
        let options = self.catalog.with_level(fit(&queue.name, *options)?, level)?;
        if options.level.is_memory() != level.is_memory() {
            let sentence = "a queue cannot change between memory and disk: declare another queue \
                with the new level, and move the messages";
            return Err(Rejection::new(Code::InvalidOption, sentence));
        }
        Ok(options)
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
        check_spread(&name, 0, queue.options.spread)
            .map_err(|why| Rejection { code: Code::Conflict, ..why })?;
        if has_no_jobs(&name) && self.definition_of(id)?.has_features() {
            let sentence = "the queues of dead letters and of workflows have no limits or job \
                            control: switch these off first";
            return Err(Rejection::new(Code::Conflict, sentence));
        }
        if name.as_str().ends_with(ringway_workflows::SUFFIX)
            && queue.groups.default_group().is_none()
        {
            return Err(GROUP_OF_WORKFLOW);
        }
        let dead_letters_name = name.dead_letter();
        if dead_letters.is_some()
            && dead_letters_name.as_ref().is_none_or(|name| taken(name).is_some())
        {
            let sentence = "the name that its dead-letter queue would get is too long, or taken";
            return Err(Rejection::new(Code::Conflict, sentence));
        }
        self.on_renaming(slot);
        self.give_name(slot, name);
        if let (Some(dead_letters), Some(name)) = (dead_letters, dead_letters_name) {
            self.give_name(dead_letters, name);
        }
        Ok(())
    }

    pub(crate) fn give_name(&mut self, slot: u32, name: QueueName) {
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
        self.on_renamed(slot, &before);
    }

    /// Appends the groups and the pause state of a queue to `out`, for [`Store::take_on_traits`].
    pub fn write_traits(&self, id: QueueId, out: &mut Vec<u8>) -> Result<(), Rejection> {
        let Queue { groups, pause, .. } = self.catalog.get(id)?;
        out.extend_from_slice(&(groups.last_incarnation as u16).to_le_bytes());
        out.extend_from_slice(&[u8::from(pause.puts) | u8::from(pause.takes) << 1, 0]);
        out.extend_from_slice(&(groups.len() as u32).to_le_bytes());
        for (_, group) in groups.iter() {
            let GroupFlags { paused, single_active } = group.flags();
            let flags = u8::from(paused) | u8::from(single_active) << 1;
            out.extend_from_slice(&group.number.short().0.to_le_bytes());
            out.extend_from_slice(&[flags, group.name().len() as u8]);
            out.extend_from_slice(group.name().as_bytes());
        }
        if groups.have_long_numbers() {
            out.extend_from_slice(&groups.last_incarnation.to_le_bytes());
            out.extend(groups.iter().flat_map(|(_, group)| group.number.0.to_le_bytes()));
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
        let (mut last_incarnation, pause) = (u64::from(reader.u16()?), reader.u8()?);
        reader.reserved(1)?;
        let mut wanted = Vec::new();
        for _ in 0..reader.u32()? {
            let (group, flags) = (GroupNumber(reader.u32()?.into()), reader.u8()?);
            let length = usize::from(reader.u8()?);
            let flags = GroupFlags { paused: flags & 1 != 0, single_active: flags & 2 != 0 };
            wanted.push((group, flags, text(reader.bytes(length)?)?));
        }
        if !reader.is_empty() {
            last_incarnation = reader.u64()?;
            for (group, ..) in &mut wanted {
                *group = GroupNumber(reader.u64()?);
            }
        }
        let groups = &mut self.catalog.get_mut(id)?.groups;
        groups.last_incarnation = last_incarnation.max(groups.last_incarnation);
        for (group, flags, name) in &wanted {
            let groups = &mut self.catalog.get_mut(id)?.groups;
            match groups.get(group.index()) {
                Some(newer) if newer.number.incarnation() > last_incarnation => continue,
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
        let old = groups.iter().filter(|(_, group)| group.number.incarnation() <= last_incarnation);
        let found = old.map(|(index, _)| index);
        let unlisted: Vec<usize> = found.filter(|index| !is_wanted(*index)).collect();
        unlisted.into_iter().for_each(|index| self.remove_group(id, index));
        let first = self.catalog.get(id)?.groups.iter().next().map(|(index, _)| index);
        self.record_group(id, first.expect("a queue has a group"));
        self.pause(id, pause & 1 != 0, pause & 2 != 0)
    }

    /// Returns true if a group of the queue has a single active consumer.
    pub fn has_single_active(&self, id: QueueId) -> Result<bool, Rejection> {
        let groups = &self.catalog.get(id)?.groups;
        Ok(groups.iter().any(|(_, group)| group.single_active))
    }

    /// Returns true if the queue exists, and may hold messages with keys.
    pub fn holds_keys(&self, id: QueueId) -> bool {
        self.catalog.get(id).is_ok_and(|queue| queue.keys.is_some() && queue.logs.live() > 0)
    }

    /// Returns true if the queue exists, and remembers deduplication ids.
    pub fn remembers_ids(&self, id: QueueId, now: Now) -> bool {
        let memory = self.catalog.get(id).ok().and_then(|queue| queue.memory.as_ref());
        memory.is_some_and(|it| it.window.has_any(now.ms()))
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

//! The queues that a client opened or declared, with their names, options, groups, bindings, and
//! all ids that they have had. `restoring` uses this after a restart of the server.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use ringway_protocol::request::{DEFAULT_GROUP_NAME, GroupFlags};
use ringway_protocol::{GroupId, Level, QueueId, QueueOptions};
use ringway_requests::definition::Patch;
use ringway_requests::words::{Controls, FullRule};

/// Queues that are remembered. If there are more, the one that was stored first is forgotten.
const REMEMBERED_MAX: usize = 65_536;

/// The queues that a client opened or declared.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// Whether any queue has a new id. Otherwise requests need no lookup.
    has_moved: AtomicBool,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// A ring: once all places are in use, `next` is the place of the oldest entry.
    queues: Vec<Remembered>,
    next: usize,
    names: HashMap<String, usize>,
    /// The places by id, for old and new ids.
    ids: HashMap<QueueId, usize>,
    /// When the server was last known to have all bindings; `None` if the client has made none.
    bound_at: Option<Instant>,
}

/// The setup of a queue, and the ids that it has had.
#[derive(Clone, Debug)]
pub(super) struct Remembered {
    pub name: String,
    /// The last one is current. Each restart of the server adds one.
    ids: Vec<QueueId>,
    pub learned: Moment,
    /// The options of the declaration; `None` if the queue was only opened.
    pub declared: Option<Option<QueueOptions>>,
    /// Names the options of `declared` that replace those of another program after a restart.
    pub updated: Patch,
    pub groups: Vec<RememberedGroup>,
    /// Whether this client has deleted the default group.
    pub lacks_default_group: bool,
    pub patterns: Vec<String>,
    /// The controls, if this client has changed them.
    pub controls: Option<Box<Controls>>,
    /// The features that are on, and that [`Controls`] lacks.
    pub features: Patch,
    /// The schedules that this client has set, by name.
    pub schedules: BTreeMap<String, FullRule>,
    /// The workflow that this client has defined.
    pub workflow: Option<String>,
}

/// A consumer group. After a restart the server may assign the groups' numbers in another order.
/// The program therefore keeps using the first number that it got for a group.
#[derive(Clone, Debug)]
pub(super) struct RememberedGroup {
    pub name: String,
    pub flags: GroupFlags,
    /// The number that the program knows.
    pub number: GroupId,
    /// The number on the server now.
    pub id: GroupId,
    /// Whether the program created or looked up the group, so that it has to exist after a restart.
    pub is_restored: bool,
}

/// When an id was learned.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub at: Instant,
    /// Identifies the queues of the server that the client used then.
    pub dataset: Option<u64>,
}

impl Moment {
    pub fn now(dataset: Option<u64>) -> Self {
        Self { at: Instant::now(), dataset }
    }
}

impl Remembered {
    pub fn id(&self) -> QueueId {
        *self.ids.last().expect("a queue is remembered with its id")
    }
}

impl Directory {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current id of a queue.
    #[inline]
    pub fn current(&self, queue: QueueId) -> QueueId {
        // A stale value costs one refused request, so the order of this access does not matter.
        if !self.has_moved.load(Ordering::Relaxed) {
            return queue;
        }
        self.known().find(queue).map_or(queue, |known| known.id())
    }

    /// The current id of a group.
    #[inline]
    pub fn current_group(&self, queue: QueueId, group: GroupId) -> GroupId {
        if group == GroupId::DEFAULT || !self.has_moved.load(Ordering::Relaxed) {
            return group;
        }
        let mut known = self.known();
        let groups = known.find(queue).map_or(&[][..], |known| &known.groups);
        groups.iter().find(|known| known.number == group).map_or(group, |known| known.id)
    }

    /// The entry of a queue.
    pub(super) fn get(&self, queue: QueueId) -> Option<Remembered> {
        self.known().find(queue).cloned()
    }

    /// The entry of the queue with this name.
    pub(super) fn named(&self, name: &str) -> Option<Remembered> {
        let known = self.known();
        known.names.get(name).map(|place| known.queues[*place].clone())
    }

    /// Stores a queue that was opened, or declared with these options.
    pub(super) fn learn(
        &self,
        name: &str,
        id: QueueId,
        declared: Option<Option<QueueOptions>>,
        learned: Moment,
    ) {
        let mut known = self.known();
        if let Some(place) = known.names.get(name).copied() {
            let queue = &mut known.queues[place];
            if queue.id() == id {
                queue.learned = learned;
                queue.declared = declared.or(queue.declared);
                return;
            }
            // The queue was deleted and created again. The old id must not refer to the new queue.
            known.forget(place);
        }
        let (name, ids) = (name.to_owned(), vec![id]);
        let (updated, groups, patterns, controls, features, schedules) = Default::default();
        known.add(Remembered {
            name,
            ids,
            learned,
            declared,
            updated,
            groups,
            lacks_default_group: false,
            patterns,
            controls,
            features,
            schedules,
            workflow: None,
        });
    }

    /// Changes the entry of a queue, if there is one.
    fn change(&self, queue: QueueId, change: impl FnOnce(&mut Remembered)) {
        if let Some(known) = self.known().find(queue) {
            change(known);
        }
    }

    /// Removes the entry of a queue that was deleted.
    pub fn forget(&self, queue: QueueId) {
        let mut known = self.known();
        if let Some(place) = known.ids.get(&queue).copied() {
            known.forget(place);
        }
    }

    /// Stores the new ids of a queue and its groups after a restart.
    pub(super) fn replace(
        &self,
        queue: QueueId,
        id: QueueId,
        groups: Vec<RememberedGroup>,
        learned: Moment,
    ) {
        let mut known = self.known();
        let Some(place) = known.ids.get(&queue).copied() else { return };
        let replaced = &mut known.queues[place];
        (replaced.learned, replaced.groups) = (learned, groups);
        // Several callers may restore one queue at the same time.
        if replaced.id() != id {
            replaced.ids.push(id);
            known.ids.insert(id, place);
        }
        self.has_moved.store(true, Ordering::Relaxed);
    }

    /// Stores changed options of a queue. The level 0 leaves its level as it was.
    pub fn altered(&self, queue: QueueId, mut options: QueueOptions) {
        self.change(queue, |known| {
            let Some(declared) = &mut known.declared else { return };
            if options.level == Level::Memory {
                options.level = declared.map_or(Level::Memory, |before| before.level);
            }
            *declared = Some(options);
        });
    }

    /// Stores the options that a declaration may change.
    pub fn updated(&self, queue: QueueId, options: Patch) {
        self.change(queue, |known| known.updated = options);
    }

    /// Stores the controls of a queue.
    pub fn configured(&self, queue: QueueId, controls: &Controls) {
        self.change(queue, |known| known.controls = Some(Box::new(controls.clone())));
    }

    /// Stores the features of a queue that its controls lack.
    pub fn featured(&self, queue: QueueId, features: Patch) {
        self.change(queue, |known| known.features = features);
    }

    /// Stores or removes a schedule of a queue.
    pub fn scheduled(&self, queue: QueueId, name: &str, rule: Option<FullRule>) {
        self.change(queue, |known| match rule {
            Some(rule) => _ = known.schedules.insert(name.to_owned(), rule),
            None => _ = known.schedules.remove(name),
        });
    }

    /// Stores the definition of the workflow of a queue.
    pub fn defined(&self, queue: QueueId, workflow: &str) {
        self.change(queue, |known| known.workflow = Some(workflow.to_owned()));
    }

    /// Stores a new name of a queue, and its id, which may have changed.
    pub fn renamed(&self, queue: QueueId, name: &str, id: QueueId) {
        let mut known = self.known();
        let Some(place) = known.ids.get(&queue).copied() else { return };
        let mut renamed = known.queues[place].clone();
        known.forget(place);
        name.clone_into(&mut renamed.name);
        if renamed.id() != id {
            renamed.ids.push(id);
            self.has_moved.store(true, Ordering::Relaxed);
        }
        known.add(renamed);
    }

    /// Stores a group of a queue. `is_needed` says whether it has to exist after a restart. Returns
    /// the number that the program uses for the group.
    pub fn learn_group(
        &self,
        queue: QueueId,
        name: &str,
        (id, flags): (GroupId, GroupFlags),
        is_needed: bool,
    ) -> GroupId {
        self.change(queue, |known| known.lacks_default_group &= name != DEFAULT_GROUP_NAME);
        let mut known = self.known();
        let Some(queue) = known.find(queue).filter(|_| id != GroupId::DEFAULT) else { return id };
        let groups = &mut queue.groups;
        let is_free = |number: &GroupId| groups.iter().all(|known| known.number != *number);
        let others = (0..u32::MAX).rev().map(GroupId);
        let free = std::iter::once(id).chain(others).find(is_free).expect("there are more numbers");
        let number = match groups.iter_mut().find(|known| known.name == name) {
            Some(known) => {
                if known.number == known.id && known.id != id {
                    known.number = free;
                }
                (known.id, known.flags) = (id, flags);
                known.is_restored |= is_needed;
                known.number
            }
            None => {
                let (name, number) = (name.to_owned(), free);
                groups.push(RememberedGroup { name, flags, number, id, is_restored: is_needed });
                number
            }
        };
        if number != id {
            self.has_moved.store(true, Ordering::Relaxed);
        }
        number
    }

    /// The number that the program uses for a listed group.
    pub fn listed_group(
        &self,
        queue: QueueId,
        name: &str,
        id: GroupId,
        flags: GroupFlags,
    ) -> GroupId {
        match self.has_moved.load(Ordering::Relaxed) {
            true => self.learn_group(queue, name, (id, flags), false),
            false => id,
        }
    }

    /// Removes a deleted group from the entry of its queue.
    pub fn forget_group(&self, queue: QueueId, name: &str) {
        self.change(queue, |known| {
            known.groups.retain(|known| known.name != name);
            known.lacks_default_group |= name == DEFAULT_GROUP_NAME;
        });
    }

    /// Stores or removes a binding of a queue.
    pub fn learn_pattern(&self, queue: QueueId, pattern: &str, is_bound: bool) {
        self.known().bound_at.get_or_insert_with(Instant::now);
        self.change(queue, |known| {
            known.patterns.retain(|known| known != pattern);
            if is_bound {
                known.patterns.push(pattern.to_owned());
            }
        });
    }

    /// When the server was last known to have all bindings; `None` if the client has made none.
    pub(super) fn bound_at(&self) -> Option<Instant> {
        self.known().bound_at
    }

    /// Notes that the server had all bindings at this time.
    pub(super) fn set_bound_at(&self, at: Instant) {
        self.known().bound_at = Some(at);
    }

    /// The queues that have bindings.
    pub(super) fn bound(&self) -> Vec<QueueId> {
        let known = self.known();
        let queues = known.names.values().map(|place| &known.queues[*place]);
        queues.filter(|queue| !queue.patterns.is_empty()).map(Remembered::id).collect()
    }
}

impl Known {
    fn find(&mut self, queue: QueueId) -> Option<&mut Remembered> {
        self.ids.get(&queue).map(|place| &mut self.queues[*place])
    }

    fn add(&mut self, queue: Remembered) {
        let place = match self.queues.len() {
            REMEMBERED_MAX => self.next,
            unused => unused,
        };
        if place < self.queues.len() {
            self.forget(place);
            self.next = (place + 1) % REMEMBERED_MAX;
        }
        self.names.insert(queue.name.clone(), place);
        self.ids.extend(queue.ids.iter().map(|id| (*id, place)));
        match self.queues.get_mut(place) {
            Some(free) => *free = queue,
            None => self.queues.push(queue),
        }
    }

    /// Removes the name and ids of an entry. Its place is reused later.
    fn forget(&mut self, place: usize) {
        let Self { queues, names, ids, .. } = self;
        // A newer entry may have the same name.
        if names.get(&queues[place].name) == Some(&place) {
            names.remove(&queues[place].name);
        }
        for id in &queues[place].ids {
            if ids.get(id) == Some(&place) {
                ids.remove(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u32) -> QueueId {
        QueueId::new(number, 0, number)
    }

    #[test]
    fn every_id_that_a_queue_had_leads_to_the_last_one() {
        let directory = Directory::default();
        directory.learn("orders", id(1), None, Moment::now(None));
        directory.learn("invoices", id(2), Some(None), Moment::now(None));
        let (first, second) = (GroupId::new(1, 1), GroupId::new(2, 2));
        let learn = |name, number| {
            let group = (number, GroupFlags::default());
            directory.learn_group(id(1), name, group, true)
        };
        assert_eq!([learn("audit", first), learn("billing", second)], [first, second]);
        for (old, new) in [(1, 3), (3, 4)] {
            let mut groups = directory.get(id(old)).expect("it is known").groups;
            // The restarted server numbers the groups in another order.
            (groups[0].id, groups[1].id) = (second, first);
            directory.replace(id(old), id(new), groups, Moment::now(None));
        }
        assert_eq!([1, 3, 4, 2, 9].map(|old| directory.current(id(old))), [4, 4, 4, 2, 9].map(id));
        let group = |number| directory.current_group(id(1), number);
        assert_eq!([first, second].map(group), [second, first]);
        let third = GroupId::new(3, 3);
        assert_eq!(group(third), third, "unknown numbers stay as they are");
        let other = directory.listed_group(id(4), "new", first, GroupFlags::default());
        assert!(
            other != first && group(other) == first,
            "a number that is in use is not given out"
        );
        directory.renamed(id(4), "orders-2", id(5));
        assert_eq!(directory.current(id(1)), id(5));
        directory.forget(id(3));
        assert_eq!(directory.current(id(1)), id(1));
    }

    #[test]
    fn an_alter_without_a_level_keeps_the_declared_one() {
        let directory = Directory::default();
        let options = |level, lease_ms| QueueOptions { level, lease_ms, ..Default::default() };
        directory.learn("orders", id(1), Some(Some(options(Level::Written, 5))), Moment::now(None));
        directory.altered(id(1), options(Level::Memory, 7));
        let declared = || directory.get(id(1)).expect("it is known").declared;
        assert_eq!(declared(), Some(Some(options(Level::Written, 7))));
        directory.altered(id(1), options(Level::Durable, 7));
        assert_eq!(declared(), Some(Some(options(Level::Durable, 7))));
    }

    #[test]
    fn a_queue_that_was_created_again_does_not_inherit_old_ids() {
        let directory = Directory::default();
        directory.learn("orders", id(1), Some(None), Moment::now(None));
        directory.learn("orders", id(2), None, Moment::now(None));
        directory.has_moved.store(true, Ordering::Relaxed);
        assert_eq!(directory.current(id(1)), id(1));
        assert!(directory.get(id(1)).is_none());
    }

    #[test]
    fn the_oldest_queue_is_forgotten_when_there_are_too_many() {
        let directory = Directory::default();
        let last = REMEMBERED_MAX as u32 + 10;
        for number in 1..=last {
            directory.learn(&number.to_string(), id(number), None, Moment::now(None));
        }
        let mut known = directory.known();
        assert_eq!(known.queues.len(), REMEMBERED_MAX);
        assert_eq!((known.names.len(), known.ids.len()), (REMEMBERED_MAX, REMEMBERED_MAX));
        assert!(known.find(id(10)).is_none() && known.find(id(11)).is_some());
    }
}

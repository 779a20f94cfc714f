//! The consumer groups of a queue: their names, flags, leases and counters.
//!
//! The position of a group is in the cursors of the queue's logs, at the group's index. The methods
//! that create, change and delete groups are in `operations::groups`.

use ringway_protocol::limits::GROUPS_PER_QUEUE_MAX;
use ringway_protocol::request::GroupFlags;
use ringway_protocol::{Code, GroupId, Rejection};

use super::delayed::Delayed;
use super::keys::KeyStates;
use super::waits::Turns;
use super::weights::Rotation;
use crate::containers::heap::heap;
use crate::containers::rarely::Rarely;
use crate::containers::slab::NIL;
use crate::log::changes::{Change, Changes};
use crate::log::journal::CONTENTS_FORMAT;

/// Names a group within its store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct GroupSlot {
    /// The slot of its queue in the catalog.
    pub slot: u32,
    /// Its index among the groups of that queue.
    pub group: usize,
}

/// The name of the group that each new queue has.
const DEFAULT_GROUP: &str = "default";

const NO_SUCH_GROUP: Rejection =
    Rejection::new(Code::NoSuchGroup, "the queue has no group of that number or name");

/// The highest incarnation that formats before 13 can store.
const SHORT_INCARNATION_MAX: u64 = u16::MAX as u64;

/// Names a group of a queue for ever: 48 bits of incarnation, which counts the groups that the
/// queue has created, and 16 bits of index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupNumber(pub u64);

impl GroupNumber {
    fn new(incarnation: u64, index: usize) -> Self {
        Self(incarnation << 16 | index as u64)
    }

    pub(crate) fn index(self) -> usize {
        self.short().index()
    }

    pub(crate) fn incarnation(self) -> u64 {
        self.0 >> 16
    }

    /// Returns the index with the lower 16 bits of the incarnation.
    pub(crate) fn short(self) -> GroupId {
        GroupId(self.0 as u32)
    }

    /// Returns the id for clients. An index needs only ten bits, so six further bits of the
    /// incarnation fit above it, and an id returns after 2^22 incarnations at the earliest.
    fn id(self) -> GroupId {
        let further = ((self.0 >> 32) as u16) << GROUPS_PER_QUEUE_MAX.ilog2();
        GroupId(self.short().0 | u32::from(further))
    }
}

const _: () = assert!(GROUPS_PER_QUEUE_MAX == 1 << 10, "ids of stored groups must not change");

/// The counters of a group since it was created, in messages unless stated otherwise.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Counters {
    /// Delivered. A message counts each time.
    pub takes: u64,
    /// Acknowledged, on delivery or later.
    pub acks: u64,
    /// Returned by their consumer.
    pub nacks: u64,
    /// Number of leases that ran out.
    pub expired_leases: u64,
    /// Delivered again, each time counted.
    pub redeliveries: u64,
    /// Moved to the dead-letter queue.
    pub dead_lettered: u64,
    /// Dead letters that their queue refused.
    pub dead_letters_refused: u64,
    /// Ended because their time to live was over.
    pub expired: u64,
    /// Dropped by the policy `drop-oldest`.
    pub dropped: u64,
    /// Dropped by a purge.
    pub purged: u64,
    /// Removed one by one, or moved to another queue.
    pub removed: u64,
}

impl Counters {
    /// Adds the counters of a group that was deleted.
    pub fn add(&mut self, gone: &Self) {
        self.takes += gone.takes;
        self.acks += gone.acks;
        self.nacks += gone.nacks;
        self.expired_leases += gone.expired_leases;
        self.redeliveries += gone.redeliveries;
        self.dead_lettered += gone.dead_lettered;
        self.dead_letters_refused += gone.dead_letters_refused;
        self.expired += gone.expired;
        self.dropped += gone.dropped;
        self.purged += gone.purged;
        self.removed += gone.removed;
    }
}

/// The suffix of the names of groups that ignore keys. Such a group can have several messages with
/// the same key in flight.
const UNKEYED: &str = ".unkeyed";

/// One consumer group.
#[derive(Debug)]
pub(crate) struct Group {
    /// The name, or `None` for [`DEFAULT_GROUP`].
    pub name: Option<Box<str>>,
    pub number: GroupNumber,
    /// Caches `number.id()`, which each take compares.
    id: GroupId,
    pub paused: bool,
    pub single_active: bool,
    /// Whether it has delivered a message since format 14.
    pub is_consumed: bool,
    /// Number of leased messages.
    pub leased: u64,
    /// The slot of the first of its leases, or `NIL`.
    pub leases: u32,
    pub waits: Rarely<Turns>,
    pub keys: Rarely<KeyStates>,
    /// Messages that were returned with a delay. Created for the first such message.
    pub delayed: Option<Box<Delayed>>,
    pub counters: Counters,
    /// If priorities have shares: the priority that is served now, and the rest of its share.
    pub turn: Rotation,
    /// Number of dropped messages that no delivery has reported yet.
    pub untold_drops: u32,
    pub waiting: super::gauges::Waiting,
}

impl Group {
    /// Returns how many messages were returned with a delay that is not over.
    #[inline]
    pub fn delayed(&self) -> u64 {
        self.delayed.as_ref().map_or(0, |delayed| delayed.messages())
    }

    /// Returns true if it has or has had a consumer.
    pub fn is_used(&self) -> bool {
        self.is_consumed || self.leased > 0 || self.waits.takes > 0 || self.waits.subscriptions > 0
    }

    /// Notes that it delivers messages.
    #[inline(always)]
    pub fn note_consumer(&mut self, queue: u32, changes: &mut Changes) {
        if !self.is_consumed {
            self.mark_consumed(queue, changes);
        }
    }

    #[cold]
    fn mark_consumed(&mut self, queue: u32, changes: &mut Changes) {
        if changes.journal.allows(CONTENTS_FORMAT) {
            self.is_consumed = true;
            changes.record(|| Change::Consumed { queue, group: self.number.index() as u16 });
        }
    }

    /// Returns true if the dead letter of a message is pending.
    pub fn is_pending(&self, sequence: u64) -> bool {
        self.delayed.as_ref().is_some_and(|delayed| delayed.is_pending(sequence))
    }

    /// Returns how many messages the group has that are not ready: leased, delayed, or set aside
    /// because their key is busy.
    #[inline]
    pub fn held(&self) -> u64 {
        self.leased + self.delayed() + u64::from(self.keys.count)
    }

    /// Returns true if every consumer can get the next messages: the group is not paused, no
    /// consumer waits for them, and there is no single active consumer.
    #[inline]
    pub fn serves_all(&self) -> bool {
        !self.paused && !self.single_active && self.waits.wanted == 0
    }

    /// Creates a group without a name. The caller must set a name unless it is the default group.
    fn new(number: GroupNumber) -> Self {
        Self {
            name: None,
            number,
            id: number.id(),
            paused: false,
            single_active: false,
            is_consumed: false,
            leased: 0,
            leases: NIL,
            waits: Rarely::new(),
            keys: Rarely::new(),
            delayed: None,
            counters: Counters::default(),
            turn: Rotation::default(),
            untold_drops: 0,
            waiting: Default::default(),
        }
    }

    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or(DEFAULT_GROUP)
    }

    pub fn set_number(&mut self, number: GroupNumber) {
        (self.number, self.id) = (number, number.id());
    }

    fn set_name(&mut self, name: &str) {
        self.name = (name != DEFAULT_GROUP).then(|| name.into());
        self.take_keys();
    }

    /// Takes out the states of the keys. No message that the group needs may have a key.
    pub fn take_keys(&mut self) -> Option<Box<KeyStates>> {
        let states = self.keys.take();
        if self.name().ends_with(UNKEYED) {
            self.keys.are_ignored = true;
        }
        states
    }
}

/// The groups of one queue by index. The index of a deleted group is used again.
#[derive(Debug)]
pub(crate) struct Groups {
    first: Option<Group>,
    more: Vec<Option<Box<Group>>>,
    /// The highest incarnation that a group of this queue has had. It is equal in all parts of a
    /// spread queue, so that later groups get the same numbers.
    pub last_incarnation: u64,
}

impl Groups {
    /// Creates the groups of a new queue: only the default group.
    pub fn new() -> Self {
        Self { first: Some(Group::new(GroupNumber(0))), more: Vec::new(), last_incarnation: 0 }
    }

    /// Returns the group with this number and its index.
    #[inline]
    pub fn find(&self, group: GroupId) -> Result<(usize, &Group), Rejection> {
        let index = (group.0 % GROUPS_PER_QUEUE_MAX) as usize;
        let found = self.get(index).filter(|found| found.id == group);
        found.map_or_else(|| self.find_later_default(group), |found| Ok((index, found)))
    }

    /// Clients do not ask for the number of the default group. So that number also names a default
    /// group that was created again.
    #[cold]
    fn find_later_default(&self, group: GroupId) -> Result<(usize, &Group), Rejection> {
        let found = self.iter().find(|(_, it)| group == GroupId::DEFAULT && it.name.is_none());
        found.ok_or(NO_SUCH_GROUP)
    }

    /// Returns the default group and its index, unless it was deleted.
    pub fn default_group(&self) -> Option<(usize, &Group)> {
        self.find(GroupId::DEFAULT).ok()
    }

    /// Returns the index of the group with this name.
    pub fn named(&self, name: &str) -> Result<usize, Rejection> {
        let mut groups = self.iter();
        groups.find(|(_, group)| group.name() == name).map(|(index, _)| index).ok_or(NO_SUCH_GROUP)
    }

    /// Returns the number of the group at an index.
    pub fn id(&self, index: usize) -> GroupId {
        self.at(index).id
    }

    #[inline(always)]
    pub fn get(&self, index: usize) -> Option<&Group> {
        if index == 0 { self.first.as_ref() } else { self.more.get(index - 1)?.as_deref() }
    }

    /// Returns a group that must exist.
    #[inline(always)]
    pub fn at(&self, index: usize) -> &Group {
        self.get(index).expect("a group that holds something is there")
    }

    /// Returns a group that must exist.
    #[inline(always)]
    pub fn at_mut(&mut self, index: usize) -> &mut Group {
        let group = if index == 0 {
            self.first.as_mut()
        } else {
            self.more.get_mut(index - 1).and_then(|group| group.as_deref_mut())
        };
        group.expect("a group that holds something is there")
    }

    /// Iterates over the groups with their indices.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (usize, &Group)> {
        let more = self.more.iter().map(|group| group.as_deref());
        let all = std::iter::once(self.first.as_ref()).chain(more).enumerate();
        all.filter_map(|(index, group)| Some((index, group?)))
    }

    /// Iterates over the groups.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        let more = self.more.iter_mut().filter_map(|group| group.as_deref_mut());
        self.first.iter_mut().chain(more)
    }

    /// Returns the indices of the groups in a vector, so that the caller can change the queue while
    /// it iterates over them.
    pub fn indices(&self) -> Vec<usize> {
        self.iter().map(|(index, _)| index).collect()
    }

    /// Returns true if a group has a waiting consumer that can be served.
    #[inline]
    pub fn wait(&self) -> bool {
        self.first.as_ref().is_some_and(|group| group.waits.want_messages())
            || self.more.iter().flatten().any(|group| group.waits.want_messages())
    }

    /// Returns true if a group has waiting takes or subscriptions.
    pub fn are_attended(&self) -> bool {
        let mut groups = self.iter();
        groups.any(|(_, group)| group.waits.takes + group.waits.subscriptions > 0)
    }

    /// Returns the number of groups.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Returns the number of indices, used or not.
    #[inline]
    pub fn places(&self) -> usize {
        1 + self.more.len()
    }

    /// Adds a group and returns its index. The group gets a number that no earlier group has had.
    pub fn add(&mut self, name: &str) -> usize {
        self.last_incarnation += 1;
        // Clients use the id of the default group without asking for it.
        if GroupNumber::new(self.last_incarnation, 0).id() == GroupId::DEFAULT {
            self.last_incarnation += 1;
        }
        let free = (0..).find(|index| self.get(*index).is_none());
        let index = free.expect("the index after the last group is free");
        self.insert(GroupNumber::new(self.last_incarnation, index), name);
        index
    }

    /// Returns true if an incarnation may need more than the 16 bits of formats before 13.
    pub fn have_long_numbers(&self) -> bool {
        self.last_incarnation > SHORT_INCARNATION_MAX
    }

    /// Returns the changes that describe the number, the name and the flags of a group.
    pub fn describe(&self, queue: u32, index: usize) -> impl Iterator<Item = Change<'_>> {
        let (group, last) = (self.at(index), self.last_incarnation);
        let Group { number, paused, single_active, .. } = *group;
        let (name, group) = (group.name(), number.short());
        let short = Change::Group { queue, group, paused, single_active, last: last as u16, name };
        let long = Change::GroupNumbered { queue, number: number.0, last };
        std::iter::once(short).chain(self.have_long_numbers().then_some(long))
    }

    /// Adds a group with the number that it has in another part or store. Its index must be free.
    pub fn insert(&mut self, number: GroupNumber, name: &str) {
        let index = number.index();
        debug_assert!(self.get(index).is_none(), "the place of a new group is free");
        let mut group = Group::new(number);
        group.set_name(name);
        if index == 0 {
            self.first = Some(group);
            return;
        }
        if self.more.len() < index {
            self.more.resize_with(index, || None);
        }
        self.more[index - 1] = Some(Box::new(group));
    }

    /// Replaces the number and the name of a group. They must not change once clients use the
    /// queue.
    pub fn relabel(&mut self, number: GroupNumber, name: &str) {
        let group = self.at_mut(number.index());
        group.set_number(number);
        if group.name() != name {
            group.set_name(name);
        }
    }

    /// Removes and returns a group.
    pub fn remove(&mut self, index: usize) -> Group {
        let group = if index == 0 {
            self.first.take()
        } else {
            self.more[index - 1].take().map(|group| *group)
        };
        group.expect("a group that is removed is there")
    }
}

impl Group {
    pub fn flags(&self) -> GroupFlags {
        GroupFlags { paused: self.paused, single_active: self.single_active }
    }

    pub(crate) fn set_flags(&mut self, flags: GroupFlags) {
        (self.paused, self.single_active) = (flags.paused, flags.single_active);
    }
}

heap!(Groups: first, more; each more);
// Keys and retries are other kinds of the accounts.
heap!(Group: name, waits);

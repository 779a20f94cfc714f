//! Load shedding: what a plane refuses when memory runs short, so that all other requests still
//! work.
//!
//! The plane has a memory budget, which is compared with the memory that the system reports for the
//! process, so no use of memory can be missed. As usage approaches the budget, three steps refuse
//! more and more of the requests that need memory. Takes and acknowledgements free memory and are
//! always served.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::limits::{
    MEMORY_LOOK_NS, RELEASE_NS, SHED_AGAIN_PERCENT, SHED_CONNECTIONS_PERCENT, SHED_GROWTH_PERCENT,
    SHED_NS_MIN, SHED_PUTS_PERCENT,
};
use crate::queue::Headroom;

/// Percent of the budget that the steps of workflows may fill.
pub(crate) const STEPS_PERCENT: u64 = 97;
/// After how long a full budget may be overdrawn, how fast, and how far: once, and for each shard.
const OVERDRAFT_AFTER_SECONDS: u64 = 1;
const OVERDRAFT_BYTES_PER_SECOND: u64 = 2 << 20;
const OVERDRAFT_BYTES_MAX: u64 = 8 << 20;

/// What is refused. Each step includes the steps before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[repr(u8)]
pub enum Shed {
    /// Nothing.
    #[default]
    Nothing,
    /// New queues, and puts to the largest ones.
    Growth,
    /// Every put.
    Puts,
    /// New connections.
    Connections,
}

impl Shed {
    const ALL: [(Self, u64, &'static str); 4] = [
        (Self::Nothing, 0, "nothing"),
        (Self::Growth, SHED_GROWTH_PERCENT, "new queues and puts to the largest ones"),
        (Self::Puts, SHED_PUTS_PERCENT, "new queues and all puts"),
        (Self::Connections, SHED_CONNECTIONS_PERCENT, "new queues, all puts and new connections"),
    ];

    /// The step for a usage of `percent` of the budget. A step ends somewhat below the percentage
    /// at which it begins.
    fn next(self, percent: u64) -> Self {
        let holds = |(step, from, _): &&(Self, u64, _)| {
            let from = if *step <= self { from.saturating_sub(SHED_AGAIN_PERCENT) } else { *from };
            percent >= from
        };
        Self::ALL.iter().rev().find(holds).map_or(Self::Nothing, |(step, ..)| *step)
    }
}

/// The memory budget and usage of a plane, shared by all shards. A shard that finds the last
/// reading too old reads the usage again.
#[derive(Debug)]
pub struct Budget {
    headroom: Arc<Headroom>,
    used: AtomicU64,
    /// The bytes that the next checkpoint will need.
    reserved: AtomicU64,
    /// The memory with which the queues of all shards detect repeated puts.
    dedup: AtomicU64,
    shed: AtomicU8,
    /// The number of shards that have no room for further replies.
    without_reply_room: AtomicUsize,
    look_at_ns: AtomicU64,
    /// The current step lasts at least until then, so that repeated peaks count as one.
    stays_until_ns: AtomicU64,
    /// When the allocator should next return free memory to the system, while memory is short.
    release_at_ns: AtomicU64,
    /// The last time at which a step of a workflow would have had room.
    full_since_ns: AtomicU64,
    /// The most room that a workflow with children keeps free, and until when that is fresh.
    parents: [AtomicU64; 2],
    /// The number of workflows with running instances, and the bytes of these.
    workflows: [AtomicU64; 2],
    /// The history of each shard in memory and on the disk, and until when that counts.
    histories: Mutex<BTreeMap<usize, (u64, [Held; 2])>>,
}

/// The bytes of the history of some queues, and of the largest one among them.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Held {
    pub all: u64,
    pub largest: u64,
}

impl Held {
    pub fn join(&mut self, other: Self) {
        (self.all, self.largest) = (self.all + other.all, self.largest.max(other.largest));
    }
}

impl Budget {
    /// A budget of so many bytes, at least 1.
    pub fn new(bytes: u64) -> Self {
        let (used, reserved, shed, look_at_ns, stays_until_ns, release_at_ns) = Default::default();
        let headroom = Arc::new(Headroom::default());
        headroom.set_bytes(bytes.max(1));
        Self {
            headroom,
            without_reply_room: AtomicUsize::new(0),
            used,
            dedup: AtomicU64::new(0),
            reserved,
            shed,
            look_at_ns,
            stays_until_ns,
            release_at_ns,
            full_since_ns: AtomicU64::new(0),
            parents: Default::default(),
            workflows: Default::default(),
            histories: Mutex::default(),
        }
    }

    /// Changes the budget to so many bytes, at least 1. Shards notice this at their next reading.
    pub fn set_bytes(&self, bytes: u64) {
        self.headroom.set_bytes(bytes.max(1));
    }

    /// Bytes that the plane may use.
    pub fn bytes(&self) -> u64 {
        self.headroom.bytes()
    }

    /// Returns the memory that is left, from which large requests claim their bytes.
    pub fn headroom(&self) -> &Arc<Headroom> {
        &self.headroom
    }

    /// Bytes that the plane used at the last reading.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// The same, together with the bytes that indexes and the next checkpoint will need.
    pub fn used_or_reserved(&self) -> u64 {
        self.used() + self.headroom.promised() + self.reserved.load(Ordering::Relaxed)
    }

    /// Returns the bytes by which the work that frees memory may exceed its limit. A burst can take
    /// the usage beyond the budget, and only that work lowers it again. Caches and history get time
    /// to make way first, and half of the documented allowance remains.
    pub(crate) fn overdraft_bytes(&self, shards: usize, now_ns: u64) -> u64 {
        let full_ns = now_ns.saturating_sub(self.full_since_ns.load(Ordering::Relaxed));
        let seconds = (full_ns / 1_000_000_000).saturating_sub(OVERDRAFT_AFTER_SECONDS);
        (seconds * OVERDRAFT_BYTES_PER_SECOND).min(OVERDRAFT_BYTES_MAX * (1 + shards as u64))
    }

    /// Changes the part of these bytes that one shard has reserved.
    pub(crate) fn reserve(&self, own: &mut u64, bytes: u64) {
        self.reserved
            .fetch_add(bytes.wrapping_sub(std::mem::replace(own, bytes)), Ordering::Relaxed);
    }

    /// Notes the room that a workflow with children keeps free, and returns the most that any has
    /// kept lately. Each of them calls this once a second.
    pub(crate) fn share_parents(&self, bytes: u64, now_ns: u64) -> u64 {
        const FRESH_NS: u64 = 2_000_000_000;
        let [most, until_ns] = self.parents.each_ref().map(|it| it.load(Ordering::Relaxed));
        let most = if now_ns < until_ns { most } else { 0 };
        if bytes > most / 8 * 7 {
            self.parents[0].store(bytes, Ordering::Relaxed);
            self.parents[1].store(now_ns + FRESH_NS, Ordering::Relaxed);
        }
        most.max(bytes)
    }

    /// Notes the history of a shard for some time from now on, and returns that of all shards.
    pub(crate) fn share_history(
        &self,
        shard: usize,
        own: [Held; 2],
        time_ns: std::ops::Range<u64>,
    ) -> [Held; 2] {
        let mut histories = self.histories.lock().unwrap_or_else(PoisonError::into_inner);
        histories.insert(shard, (time_ns.end, own));
        let mut sums = [Held::default(); 2];
        for (_, held) in histories.values().filter(|(until_ns, _)| *until_ns > time_ns.start) {
            sums.iter_mut().zip(held).for_each(|(sum, held)| sum.join(*held));
        }
        sums
    }

    /// Changes the part of one shard in the memory for deduplication, and returns the sum.
    pub(crate) fn count_dedup(&self, own: &mut u64, bytes: u64) -> u64 {
        change_part(&self.dedup, own, bytes)
    }

    /// Does the same for the number of workflows with running instances, and for their bytes.
    pub(crate) fn count_workflows(&self, own: &mut [u64; 2], new: [u64; 2]) -> [u64; 2] {
        [0, 1].map(|at| change_part(&self.workflows[at], &mut own[at], new[at]))
    }

    /// Notes whether one shard lacks room for replies. Returns true if any shard does.
    pub(crate) fn note_reply_room(&self, own: &mut bool, lacks_room: bool) -> bool {
        let more = usize::from(lacks_room).wrapping_sub(std::mem::replace(own, lacks_room).into());
        if more != 0 {
            self.without_reply_room.fetch_add(more, Ordering::Relaxed);
        }
        self.without_reply_room.load(Ordering::Relaxed) > 0
    }

    /// The current step.
    #[inline]
    pub fn shed(&self) -> Shed {
        Shed::ALL[usize::from(self.shed.load(Ordering::Relaxed))].0
    }

    #[inline]
    pub(crate) fn is_due(&self, now_ns: u64) -> bool {
        now_ns >= self.look_at_ns.load(Ordering::Relaxed)
    }

    /// Whether the allocator should return free memory to the system now. Returns true to one shard
    /// only.
    pub(crate) fn may_release(&self, now_ns: u64) -> bool {
        let at_ns = self.release_at_ns.load(Ordering::Relaxed);
        let (next_ns, relaxed) = (now_ns + RELEASE_NS, Ordering::Relaxed);
        let release_at_ns = &self.release_at_ns;
        now_ns >= at_ns && release_at_ns.compare_exchange(at_ns, next_ns, relaxed, relaxed).is_ok()
    }

    /// Stores the usage. If that changes the step, writes a log message and returns true: the
    /// caller has to wake the other shards.
    pub(crate) fn note(&self, used: u64, now_ns: u64) -> bool {
        self.look_at_ns.store(now_ns + MEMORY_LOOK_NS, Ordering::Relaxed);
        self.used.store(used, Ordering::Relaxed);
        self.headroom.set_used(used);
        if self.used_or_reserved() < self.bytes() / 100 * STEPS_PERCENT {
            self.full_since_ns.store(now_ns, Ordering::Relaxed);
        }
        let before = self.shed();
        let step = |bytes: u64, last: Shed| {
            let percent = bytes.saturating_mul(100) / self.bytes();
            (before.next(percent).min(last), percent)
        };
        // Promised memory holds back only puts. Only the largest queues pay for the reserve, since
        // it is theirs.
        let (shed, percent) = step(used, Shed::Connections)
            .max(step(used + self.headroom.promised(), Shed::Puts))
            .max(step(self.used_or_reserved(), Shed::Growth));
        if shed == before || (shed < before && now_ns < self.stays_until_ns.load(Ordering::Relaxed))
        {
            return false;
        }
        self.stays_until_ns.store(now_ns + SHED_NS_MIN, Ordering::Relaxed);
        // If several shards notice the change, one of them logs it.
        if self.shed.swap(shed as u8, Ordering::Relaxed) == shed as u8 {
            return false;
        }
        let (_, _, refused) = Shed::ALL[shed as usize];
        let mib = self.bytes() >> 20;
        log::warn!("memory: {percent} % of {mib} MiB are used: refusing {refused}");
        true
    }
}

/// Replaces the part of one shard in a sum, and returns the sum.
fn change_part(sum: &AtomicU64, own: &mut u64, new: u64) -> u64 {
    match new.wrapping_sub(std::mem::replace(own, new)) {
        0 => sum.load(Ordering::Relaxed),
        more => sum.fetch_add(more, Ordering::Relaxed).wrapping_add(more),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_left_below_where_it_is_entered() {
        let mut shed = Shed::Nothing;
        for (percent, expected) in [
            (79, Shed::Nothing),
            (80, Shed::Growth),
            (78, Shed::Growth),
            (89, Shed::Growth),
            (96, Shed::Connections),
            (93, Shed::Connections),
            (91, Shed::Puts),
            (87, Shed::Puts),
            (86, Shed::Growth),
            (76, Shed::Nothing),
            (79, Shed::Nothing),
            (400, Shed::Connections),
            (0, Shed::Nothing),
        ] {
            shed = shed.next(percent);
            assert_eq!(shed, expected, "at {percent} %");
        }
    }

    #[test]
    fn the_usage_is_read_at_intervals() {
        let budget = Budget::new(1_000);
        assert!(budget.is_due(5));
        budget.note(905, 5);
        assert_eq!((budget.used(), budget.shed()), (905, Shed::Puts));
        assert!(!budget.is_due(4 + MEMORY_LOOK_NS) && budget.is_due(5 + MEMORY_LOOK_NS));
    }

    #[test]
    fn a_step_lasts_a_second() {
        let budget = Budget::new(1000);
        let steps =
            [(810, 0), (0, 1), (0, SHED_NS_MIN - 1), (910, SHED_NS_MIN - 1), (0, SHED_NS_MIN)];
        let shed = steps.map(|(used, now_ns)| {
            budget.note(used, now_ns);
            budget.shed()
        });
        assert_eq!(shed, [Shed::Growth, Shed::Growth, Shed::Growth, Shed::Puts, Shed::Puts]);
        assert!(budget.note(0, 2 * SHED_NS_MIN - 1), "the other shards have to be told");
        assert_eq!(budget.shed(), Shed::Nothing);
    }
}

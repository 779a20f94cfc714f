//! A hierarchical timing wheel. The cost of arming and disarming a timer does not depend on the
//! number of timers.
//!
//! Time is divided into ticks of about a millisecond. Level 0 has a list for each tick of the
//! current block of 64 ticks, level 1 a list for each block of the current 4,096 ticks, and so on.
//! When the wheel reaches a block, the block's timers move down a level, one timer in each step. A
//! timer never fires early and, if [`Wheel::expire`] is called often enough, at most one tick late.
//! Timers of one tick fire in the order in which they were armed. Lists are indices into one
//! growing array, so there is no unsafe code.

use crate::containers::heap::Heap;
use crate::containers::slab::is_spare;

/// A tick is 2^20 nanoseconds, about 1.05 ms, so that conversion is a shift instead of a division.
const TICK_SHIFT: u32 = 20;
/// Nanoseconds of a tick, by which a timer can fire late.
pub const TICK_NS: u64 = 1 << TICK_SHIFT;
/// Lists of a level; each has a bit in a word.
const SLOTS: usize = 64;
/// Eight levels of six bits cover 48 bits of ticks, enough for 64 bits of nanoseconds.
const LEVELS: usize = 8;
const NIL: u32 = u32::MAX;
/// The list of a timer that is not armed.
const FREE: u16 = u16::MAX;

const _: () = assert!(6 * LEVELS as u32 + TICK_SHIFT >= 64, "every deadline has its level");

/// Identifies an armed timer until it fires or is disarmed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimerId(u32);

#[derive(Debug)]
struct Timer<T> {
    /// The first tick at which it can fire.
    tick: u64,
    /// Neighbours in a circular list. In a free timer, `next` is the next free timer.
    previous: u32,
    next: u32,
    list: u16,
    item: T,
}

/// Timers by deadline. Each carries a `T`.
///
/// Invariant: a list is marked in `occupied` if and only if it is not empty. Every list of a level
/// above 0 begins after `tick`, except for the one that is being moved down.
#[derive(Debug)]
pub struct Wheel<T> {
    timers: Vec<Timer<T>>,
    free: u32,
    armed: usize,
    /// All timers before this tick have fired.
    tick: u64,
    /// The list that is being moved down a level.
    moving: Option<usize>,
    /// One bit for each level with timers, and for each level one bit for each list with timers.
    levels: u8,
    occupied: [u64; LEVELS],
    /// The first timer of each list. This table and the next are created with the first timer.
    firsts: Vec<u32>,
    /// The earliest tick of each list since it was last empty. That timer may have been disarmed.
    earliest: Vec<u64>,
}

impl<T: Copy> Default for Wheel<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Copy> Wheel<T> {
    /// Creates a wheel without timers. Its clock starts with the first [`Wheel::expire`].
    pub fn new() -> Self {
        Self {
            timers: Vec::new(),
            free: NIL,
            armed: 0,
            tick: 0,
            moving: None,
            levels: 0,
            occupied: [0; LEVELS],
            firsts: Vec::new(),
            earliest: Vec::new(),
        }
    }

    /// Returns the number of armed timers.
    pub fn len(&self) -> usize {
        self.armed
    }

    /// Returns true if no timer is armed.
    pub fn is_empty(&self) -> bool {
        self.armed == 0
    }

    /// Arms a timer. If its deadline has passed, it fires at the next [`Wheel::expire`].
    #[inline]
    pub fn arm(&mut self, deadline_ns: u64, item: T) -> TimerId {
        let index = if self.free == NIL {
            self.grow(item)
        } else {
            let index = self.free;
            self.free = self.timers[index as usize].next;
            self.timers[index as usize].item = item;
            index
        };
        self.armed += 1;
        self.link(index, deadline_ns.div_ceil(TICK_NS).max(self.tick));
        TimerId(index)
    }

    #[cold]
    fn grow(&mut self, item: T) -> u32 {
        self.firsts.resize(LEVELS * SLOTS, NIL);
        self.earliest.resize(LEVELS * SLOTS, 0);
        self.timers.push(Timer { tick: 0, previous: NIL, next: NIL, list: FREE, item });
        (self.timers.len() - 1) as u32
    }

    /// Frees unused timers at the end if most are unused. The lowest ones are then used first.
    pub(crate) fn shrink(&mut self, more: usize) {
        if self.armed == 0 && more <= 1 {
            *self = Self { tick: self.tick, ..Self::new() };
        }
        if !is_spare(self.timers.len(), self.armed + more) {
            return;
        }
        while self.timers.pop_if(|timer| timer.list == FREE).is_some() {}
        self.timers.shrink_to_fit();
        self.free = NIL;
        for (index, timer) in self.timers.iter_mut().enumerate().rev() {
            if timer.list == FREE {
                timer.next = std::mem::replace(&mut self.free, index as u32);
            }
        }
    }

    /// Returns the time at which an armed timer fires: its deadline, or up to a tick later.
    pub fn deadline_ns(&self, timer: TimerId) -> u64 {
        self.timers[timer.0 as usize].tick.saturating_mul(TICK_NS)
    }

    /// Disarms a timer and returns what it carried. Panics if it has fired or was disarmed.
    #[inline]
    pub fn disarm(&mut self, timer: TimerId) -> T {
        assert!(
            self.timers[timer.0 as usize].list != FREE,
            "a timer is disarmed while it is armed"
        );
        self.unlink(timer.0);
        self.set_free(timer.0)
    }

    /// Moves an armed timer to another deadline, as if it were disarmed and armed again. Costs
    /// little if the timer is the last one of the same tick.
    #[inline(always)]
    pub fn rearm(&mut self, timer: TimerId, deadline_ns: u64) {
        let tick = deadline_ns.div_ceil(TICK_NS).max(self.tick);
        let Timer { tick: before, next, list, .. } = self.timers[timer.0 as usize];
        assert!(list != FREE, "a timer is moved while it is armed");
        // The last timer of a circular list is followed by the first one.
        if tick != before || self.firsts[usize::from(list)] != next {
            self.relink(timer.0, tick);
        }
    }

    #[inline(never)]
    fn relink(&mut self, index: u32, tick: u64) {
        self.unlink(index);
        self.link(index, tick);
    }

    /// Takes out one timer whose deadline is at or before `now_ns`. Each timer that fires or moves
    /// down a level reduces `budget` by one. At 0 this does nothing, and due timers wait for the
    /// next call.
    pub fn expire(&mut self, now_ns: u64, budget: &mut usize) -> Option<T> {
        let now = now_ns >> TICK_SHIFT;
        loop {
            if *budget == 0 {
                return None;
            }
            if let Some(list) = self.moving {
                let first = self.firsts[list];
                if first == NIL {
                    self.moving = None;
                    continue;
                }
                *budget -= 1;
                self.unlink(first);
                let tick = self.timers[first as usize].tick;
                self.link(first, tick.max(self.tick));
                continue;
            }
            let Some((list, start)) = self.next_list().filter(|(_, start)| *start <= now) else {
                self.tick = self.tick.max(now);
                return None;
            };
            self.tick = start;
            if list >= SLOTS {
                self.moving = Some(list);
                continue;
            }
            *budget -= 1;
            let first = self.firsts[list];
            self.unlink(first);
            return Some(self.set_free(first));
        }
    }

    /// Returns when to call [`Wheel::expire`] next: at most one tick after the earliest deadline.
    /// After a timer was disarmed this can be too early, once.
    #[inline]
    pub fn next_deadline(&self) -> Option<u64> {
        if self.moving.is_some_and(|list| self.firsts[list] != NIL) {
            return Some(self.tick.saturating_mul(TICK_NS));
        }
        let (list, _) = self.next_list()?;
        // The last tick would begin after the largest number of nanoseconds.
        Some(self.earliest[list].saturating_mul(TICK_NS))
    }

    /// Returns the next list and its first tick: the first list of the lowest level with timers.
    #[inline]
    fn next_list(&self) -> Option<(usize, u64)> {
        if self.levels == 0 {
            return None;
        }
        let level = self.levels.trailing_zeros();
        let slot = self.occupied[level as usize].trailing_zeros();
        let above = 6 * (level + 1);
        let start = (self.tick >> above << above) | u64::from(slot) << (6 * level);
        Some((level as usize * SLOTS + slot as usize, start))
    }

    /// Appends a timer to the list of its tick, which must not be in the past.
    #[inline(always)]
    fn link(&mut self, index: u32, tick: u64) {
        debug_assert!(tick >= self.tick);
        // The highest bit in which the two ticks differ determines the level. The current tick
        // belongs to level 0.
        let level = (63 - ((tick ^ self.tick) | 1).leading_zeros()) / 6;
        let slot = (tick >> (6 * level)) as usize % SLOTS;
        let list = level as usize * SLOTS + slot;
        let first = self.firsts[list];
        let (previous, next) = if first == NIL {
            self.firsts[list] = index;
            self.earliest[list] = tick;
            self.occupied[level as usize] |= 1 << slot;
            self.levels |= 1 << level;
            (index, index)
        } else {
            self.earliest[list] = self.earliest[list].min(tick);
            let last = self.timers[first as usize].previous;
            self.timers[last as usize].next = index;
            self.timers[first as usize].previous = index;
            (last, first)
        };
        let timer = &mut self.timers[index as usize];
        (timer.tick, timer.list) = (tick, list as u16);
        (timer.previous, timer.next) = (previous, next);
    }

    #[inline(always)]
    fn unlink(&mut self, index: u32) {
        let Timer { previous, next, list, .. } = self.timers[index as usize];
        let list = usize::from(list);
        if next == index {
            self.firsts[list] = NIL;
            let level = list / SLOTS;
            self.occupied[level] &= !(1 << (list % SLOTS));
            if self.occupied[level] == 0 {
                self.levels &= !(1 << level);
            }
            return;
        }
        self.timers[previous as usize].next = next;
        self.timers[next as usize].previous = previous;
        if self.firsts[list] == index {
            self.firsts[list] = next;
        }
    }

    #[inline]
    fn set_free(&mut self, index: u32) -> T {
        let timer = &mut self.timers[index as usize];
        timer.list = FREE;
        timer.next = self.free;
        self.free = index;
        self.armed -= 1;
        timer.item
    }
}

impl<T> Heap for Wheel<T> {
    fn heap_bytes(&self) -> usize {
        self.timers.heap_bytes() + self.firsts.heap_bytes() + self.earliest.heap_bytes()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Op {
        Arm { in_ns: u64 },
        Disarm { which: usize },
        Rearm { which: usize, in_ns: u64 },
        Pass { ns: u64, budget: usize },
    }

    fn op() -> impl Strategy<Value = Op> {
        let delay = || {
            prop_oneof![
                0_u64..5_000_000,
                0_u64..300_000_000,
                0_u64..60_000_000_000,
                0_u64..50_000_000_000_000,
                Just(0),
            ]
        };
        prop_oneof![
            4 => delay().prop_map(|in_ns| Op::Arm { in_ns }),
            1 => any::<usize>().prop_map(|which| Op::Disarm { which }),
            1 => (any::<usize>(), delay()).prop_map(|(which, in_ns)| Op::Rearm { which, in_ns }),
            3 => (delay(), prop_oneof![4 => Just(10_000), 1 => 0_usize..9])
                .prop_map(|(ns, budget)| Op::Pass { ns, budget }),
        ]
    }

    fn check(start_ns: u64, ops: Vec<Op>) {
        let mut wheel = Wheel::new();
        let mut model: BTreeMap<(u64, usize), TimerId> = BTreeMap::new();
        let mut now_ns = start_ns;
        for (number, op) in ops.into_iter().enumerate() {
            match op {
                Op::Arm { in_ns } => {
                    let deadline_ns = now_ns + in_ns;
                    let timer = wheel.arm(deadline_ns, (deadline_ns, number));
                    model.insert((deadline_ns, number), timer);
                }
                Op::Disarm { which } => {
                    let Some(key) = model.keys().nth(which % model.len().max(1)).copied() else {
                        continue;
                    };
                    assert_eq!(wheel.disarm(model.remove(&key).unwrap()), key);
                }
                Op::Rearm { which, in_ns } => {
                    let Some(key) = model.keys().nth(which % model.len().max(1)).copied() else {
                        continue;
                    };
                    let (timer, deadline_ns) = (model.remove(&key).unwrap(), now_ns + in_ns);
                    wheel.rearm(timer, deadline_ns);
                    wheel.timers[timer.0 as usize].item = (deadline_ns, number);
                    model.insert((deadline_ns, number), timer);
                }
                Op::Pass { ns, budget } => {
                    now_ns += ns;
                    let (mut left, mut last_tick) = (budget, 0);
                    while let Some((deadline_ns, armed)) = wheel.expire(now_ns, &mut left) {
                        assert!(deadline_ns <= now_ns, "a timer never fires early");
                        assert!(model.remove(&(deadline_ns, armed)).is_some());
                        let tick = deadline_ns.div_ceil(TICK_NS);
                        assert!(tick >= last_tick || budget < 10_000, "in the order of deadlines");
                        last_tick = tick;
                    }
                    let due = model.keys().filter(|(deadline, _)| deadline + TICK_NS <= now_ns);
                    assert!(left == 0 || due.count() == 0, "a timer fires at most a tick late");
                }
            }
            assert_eq!(wheel.len(), model.len());
            let earliest = model.keys().next().map(|(deadline_ns, _)| *deadline_ns);
            assert_eq!(wheel.next_deadline().is_some(), earliest.is_some());
            if let (Some(next), Some(earliest)) = (wheel.next_deadline(), earliest) {
                assert!(next < earliest.max(now_ns) + TICK_NS, "never late by more than a tick");
            }
        }
        // Driven by its own deadlines, the wheel fires all timers without many needless wake-ups.
        let mut steps = 0;
        while let Some(next_ns) = wheel.next_deadline() {
            now_ns = now_ns.max(next_ns);
            while wheel.expire(now_ns, &mut 10_000).is_some() {}
            steps += 1;
            assert!(steps <= 2 * model.len() + 2, "no more wakes than timers and stale lists");
        }
        assert!(wheel.is_empty());
    }

    proptest! {
        #[test]
        fn a_wheel_is_a_map_by_deadline(
            start_ns in prop_oneof![Just(0_u64), 0_u64..1 << 62],
            ops in prop::collection::vec(op(), 1..200),
        ) {
            check(start_ns, ops);
        }
    }

    #[test]
    fn timers_of_one_tick_fire_in_the_order_of_arming() {
        let mut wheel = Wheel::new();
        let timers: Vec<_> = (0..100).map(|item| wheel.arm(40_000_000_000, item)).collect();
        [99, 0, 7].into_iter().for_each(|item| wheel.rearm(timers[item], 40_000_000_000));
        let mut fired = Vec::new();
        while let Some(item) = wheel.expire(40_001_048_576, &mut 1_000) {
            fired.push(item);
        }
        assert_eq!(fired, (1..7).chain(8..100).chain([0, 7]).collect::<Vec<_>>());
    }

    #[test]
    #[should_panic(expected = "while it is armed")]
    fn a_timer_that_fired_cannot_be_disarmed() {
        let mut wheel = Wheel::new();
        let timer = wheel.arm(0, ());
        assert!(wheel.expire(TICK_NS, &mut 1).is_some());
        wheel.disarm(timer);
    }

    #[test]
    fn the_end_of_time_is_no_deadline_that_has_passed() {
        let mut wheel = Wheel::new();
        wheel.arm(u64::MAX, ());
        assert_eq!(wheel.next_deadline(), Some(u64::MAX));
    }
}

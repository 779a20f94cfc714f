//! Limits the rate and the concurrency of a group, and of each of its tenants.
//!
//! A rate is a token bucket in the form of one time: when the next message is due. Each message
//! moves that time on by the interval of the rate.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ringway_requests::interval_ns;
use ringway_requests::words::Controls;

use super::subqueues::Subqueues;
use crate::containers::heap::heap;
use crate::containers::names::{NO_HASH, NO_NAME, Names};
use crate::log::changes::{Change, Changes};
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::state::groups::GroupSlot;

/// Unused time counts up to this much, so that a late timer or consumer does not lower the rate.
const BURST_NS: u64 = 50_000_000;

/// Deliveries at intervals above this are recorded. After a start, faster rates wait one interval.
const RECORDED_NS: u64 = 1_000_000_000;

/// Maximum number of tenants that one take wakes.
const WOKEN_PER_CALL_MAX: usize = 8_192;

/// Stands for the whole group where a change has the hash of a tenant.
const WHOLE_GROUP: u64 = NO_HASH;

/// The limits of a queue.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Limits {
    group: Limit,
    tenant: Limit,
}

/// A rate and a concurrency. 0 means no limit.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct Limit {
    interval_ns: u64,
    leased_max: u32,
}

impl Limits {
    /// Reads the limits, or says what is wrong with a rate.
    pub fn of(controls: &Controls) -> Result<Self, String> {
        let limit = |rate: &Option<String>, concurrency: Option<u32>| {
            let interval = rate.as_deref().map_or(Ok(0), interval_ns);
            interval.map(|interval_ns| Limit { interval_ns, leased_max: concurrency.unwrap_or(0) })
        };
        Ok(Self {
            group: limit(&controls.rate, controls.concurrency)?,
            tenant: limit(&controls.tenant_rate, controls.tenant_concurrency)?,
        })
    }
}

impl Limit {
    /// Returns how many messages may be delivered now.
    fn allowance(self, due_ns: u64, leased: u64, now_ns: u64) -> u32 {
        let Some(unused_ns) = now_ns.checked_sub(due_ns) else { return 0 };
        let paced = unused_ns.min(BURST_NS).checked_div(self.interval_ns);
        let room = match self.leased_max {
            0 => u32::MAX,
            most => u64::from(most).saturating_sub(leased) as u32,
        };
        paced.map_or(room, |more| room.min(1 + more as u32))
    }

    /// Records the time of a slow rate.
    fn record(self, changes: &mut Changes, place: GroupSlot, tenant: u64, due_ns: u64) {
        let (queue, group) = (place.slot, place.group as u16);
        if self.interval_ns > RECORDED_NS {
            changes.record(|| Change::Paced { queue, group, tenant, due_ns });
        }
    }

    /// Returns when the next message is due after a delivery. A move to another shard can exceed
    /// the allowance, and leaves no debt.
    fn after(self, due_ns: u64, count: u32, now_ns: u64) -> u64 {
        let from_ns = due_ns.max(now_ns.saturating_sub(BURST_NS));
        let spent_ns = self.interval_ns.saturating_mul(count.into());
        from_ns.saturating_add(spent_ns).min(now_ns + self.interval_ns)
    }
}

/// What a tenant has used of its limits.
#[derive(Clone, Copy, Default, Debug)]
struct Usage {
    due_ns: u64,
    /// The sequence of the message that has set `due_ns`.
    last: u64,
    leased: u32,
    /// The messages that the selection with this number has picked. It may not deliver them.
    picked: (u64, u32),
    /// Counts the messages that selections have picked, and wraps.
    served: u16,
    is_resting: bool,
}

/// The usage of each tenant, by its slot.
#[derive(Default, Debug)]
pub(crate) struct Tenants {
    limit: Limit,
    usage: Vec<Usage>,
    /// The tenants that have used their rate, by a time at or before their next message.
    resting: BinaryHeap<Reverse<(u64, u32)>>,
    /// No tenant rests beyond this time.
    rests_until_ns: u64,
    /// The number and the time of the current selection.
    selection: u64,
    now_ns: u64,
}

impl Tenants {
    /// Returns true if limits apply to a tenant. Messages without one have no limit of their own.
    #[inline]
    pub fn is_limited(&self, slot: u32) -> bool {
        self.have_limits() && slot != NO_NAME
    }

    #[inline]
    pub fn have_limits(&self) -> bool {
        self.limit != Limit::default()
    }

    /// Returns for how many of these tenants the limits need further memory.
    pub fn lacking_slots(&self, tenants: u64) -> u64 {
        if self.have_limits() { tenants.saturating_sub(self.usage.len() as u64) } else { 0 }
    }

    /// Returns how many messages of a tenant the current selection may have, and how many it has.
    pub fn allowance(&mut self, slot: u32) -> (u32, &mut u32) {
        let Self { limit, selection, now_ns, .. } = *self;
        let usage = self.of(slot);
        if usage.picked.0 != selection {
            usage.picked = (selection, 0);
        }
        (limit.allowance(usage.due_ns, usage.leased.into(), now_ns), &mut usage.picked.1)
    }

    /// Counts a message that the current selection has picked.
    pub fn note_picked(&mut self, slot: u32) {
        *self.allowance(slot).1 += 1;
        let served = &mut self.of(slot).served;
        *served = served.wrapping_add(1);
    }

    fn of(&mut self, slot: u32) -> &mut Usage {
        if self.usage.len() <= slot as usize {
            self.usage.resize(slot as usize + 1, Usage::default());
        }
        &mut self.usage[slot as usize]
    }
}

/// The limits and turns of one group.
#[derive(Debug)]
pub(crate) struct Limiter {
    limit: Limit,
    due_ns: u64,
    /// The sequence of the message that has set `due_ns`.
    last: u64,
    pub tenants: Tenants,
    pub subqueues: Subqueues,
}

impl Limiter {
    pub fn new(limits: Limits, seed: u64) -> Self {
        let tenants = Tenants { limit: limits.tenant, ..Tenants::default() };
        Self {
            limit: limits.group,
            due_ns: 0,
            last: u64::MAX,
            tenants,
            subqueues: Subqueues::new(Names::new(seed)),
        }
    }

    /// Replaces the limits. No message waits longer than the new rate asks. Visits each tenant.
    pub fn change(&mut self, limits: Limits, now_ns: u64) {
        (self.limit, self.tenants.limit) = (limits.group, limits.tenant);
        self.due_ns = self.limit.after(self.due_ns, 0, now_ns);
        for Reverse((_, slot)) in std::mem::take(&mut self.tenants.resting) {
            let due_ns = limits.tenant.after(self.tenants.of(slot).due_ns, 0, now_ns);
            self.tenants.of(slot).due_ns = due_ns;
            self.tenants.resting.push(Reverse((due_ns, slot)));
        }
        (0..self.tenants.usage.len() as u32).for_each(|slot| self.subqueues.rejoin(slot));
    }

    /// Returns how many messages the group may get now.
    pub fn allowance(&self, leased: u64, now_ns: u64) -> u32 {
        self.limit.allowance(self.due_ns, leased, now_ns)
    }

    /// Returns true if the group is at its limit, or takes have found all its tenants at theirs.
    pub fn holds_back(&self, leased: u64, now_ns: u64) -> bool {
        let has_rested = self.tenants.resting.peek().is_some_and(|first| first.0.0 <= now_ns);
        self.allowance(leased, now_ns) == 0 || !has_rested && self.subqueues.are_limited()
    }

    /// Returns the name of the option for which [`Limiter::holds_back`] is true.
    pub fn reached(&self, leased: u64, now_ns: u64) -> &'static str {
        if (1..=leased).contains(&self.limit.leased_max.into()) {
            "concurrency"
        } else if self.due_ns > now_ns {
            "rate"
        } else if self.tenants.resting.is_empty() {
            "tenant_concurrency"
        } else {
            "tenant_rate"
        }
    }

    /// Counts a leased job against the rates once more, because it begins long after its delivery.
    /// Returns false if they do not allow that now.
    pub fn charge_late(
        &mut self,
        segments: &mut Segments,
        place: GroupSlot,
        one: &Piece,
        now_ns: u64,
    ) -> bool {
        let slot = self.subqueues.names.of(segments.traits_of(one).tenant());
        let tenant = self.tenants.usage.get(slot as usize).filter(|_| slot != NO_NAME);
        // Its own delivery does not hold it back.
        let waits = |due_ns: u64, last: u64| due_ns > now_ns && last != one.sequence;
        if waits(self.due_ns, self.last) || tenant.is_some_and(|it| waits(it.due_ns, it.last)) {
            return false;
        }
        self.charge(segments, place, &[*one], false, now_ns);
        true
    }

    /// Returns true if the tenant of a message may get it now.
    pub fn allows(&mut self, segments: &Segments, one: &Piece, now_ns: u64) -> bool {
        self.begin(now_ns);
        self.allows_in_selection(segments, one)
    }

    /// Like [`Limiter::allows`], in a selection that has begun.
    pub fn allows_in_selection(&mut self, segments: &Segments, one: &Piece) -> bool {
        let slot = self.subqueues.names.of(segments.traits_of(one).tenant());
        !self.tenants.is_limited(slot)
            || matches!(self.tenants.allowance(slot), (allowed, picked) if allowed > *picked)
    }

    /// Returns a number that changes when the tenant of a message gets one within its limits.
    pub fn progress_of(&mut self, segments: &Segments, one: &Piece) -> u16 {
        let slot = self.subqueues.names.of(segments.traits_of(one).tenant());
        self.tenants.usage.get(slot as usize).map_or(0, |usage| usage.served)
    }

    /// Begins a selection.
    pub fn begin(&mut self, now_ns: u64) {
        self.tenants.selection += 1;
        self.tenants.now_ns = now_ns;
        self.subqueues.begin();
        self.wake(now_ns);
    }

    /// Lets tenants take turns again whose next message is due.
    fn wake(&mut self, now_ns: u64) {
        for _ in 0..WOKEN_PER_CALL_MAX {
            let first = self.tenants.resting.peek().filter(|first| first.0.0 <= now_ns);
            let Some(Reverse((_, slot))) = first.copied() else { return };
            self.tenants.resting.pop();
            let usage = self.tenants.of(slot);
            usage.is_resting = false;
            match usage.due_ns {
                due_ns if due_ns > now_ns => self.rest(slot, due_ns),
                _ => self.subqueues.rejoin(slot),
            }
        }
    }

    /// Sets when the next message of a tenant is due.
    fn rest(&mut self, slot: u32, due_ns: u64) {
        self.tenants.rests_until_ns = self.tenants.rests_until_ns.max(due_ns);
        let usage = self.tenants.of(slot);
        usage.due_ns = due_ns;
        if !std::mem::replace(&mut usage.is_resting, true) {
            self.tenants.resting.push(Reverse((due_ns, slot)));
        }
    }

    /// Returns when a selection may find more than the last one, without any request in between.
    pub fn next_chance_ns(&mut self, now_ns: u64) -> Option<u64> {
        if self.due_ns > now_ns || self.subqueues.is_unfinished() {
            return Some(self.due_ns.max(now_ns));
        }
        let Reverse((due_ns, _)) = *self.tenants.resting.peek()?;
        // If no selection has begun, the same time would otherwise be due again and again.
        self.wake(now_ns);
        Some(due_ns)
    }

    /// Counts a delivery to the group with this slot and index.
    pub fn charge(
        &mut self,
        segments: &mut Segments,
        place: GroupSlot,
        pieces: &[Piece],
        is_leased: bool,
        now_ns: u64,
    ) {
        for piece in pieces.iter().filter(|_| is_leased) {
            self.count_leased(segments, piece, true);
        }
        let count = pieces.iter().map(|piece| piece.count).sum();
        self.due_ns = self.limit.after(self.due_ns, count, now_ns);
        self.last = pieces.last().map_or(u64::MAX, |piece| piece.end() - 1);
        self.limit.record(&mut segments.changes, place, WHOLE_GROUP, self.due_ns);
        let limit = self.tenants.limit;
        for piece in pieces.iter().filter(|_| limit.interval_ns > 0) {
            segments.slots[piece.segment].for_each_traits(*piece, |one, traits| {
                let slot = self.subqueues.names.of(traits.tenant());
                if slot != NO_NAME {
                    let due_ns = limit.after(self.tenants.of(slot).due_ns, 1, now_ns);
                    self.tenants.of(slot).last = one.sequence;
                    limit.record(
                        &mut segments.changes,
                        place,
                        self.subqueues.names.hash(slot),
                        due_ns,
                    );
                    self.rest(slot, due_ns);
                }
            });
        }
    }

    /// Ends the pause after the last delivery, if it is among these messages that were not begun.
    /// Making up for an earlier one would exceed the burst.
    pub fn refund(
        &mut self,
        segments: &mut Segments,
        place: GroupSlot,
        piece: &Piece,
        now_ns: u64,
    ) {
        if (piece.sequence..piece.end()).contains(&self.last) && self.due_ns > now_ns {
            self.due_ns = now_ns;
            self.limit.record(&mut segments.changes, place, WHOLE_GROUP, now_ns);
        }
        segments.slots[piece.segment].for_each_traits(*piece, |one, traits| {
            let slot = self.subqueues.names.of(traits.tenant());
            let usage = self.tenants.usage.get_mut(slot as usize);
            if let Some(usage) = usage.filter(|it| it.last == one.sequence && it.due_ns > now_ns) {
                usage.due_ns = now_ns;
                self.tenants.limit.record(
                    &mut segments.changes,
                    place,
                    self.subqueues.names.hash(slot),
                    now_ns,
                );
                self.subqueues.rejoin(slot);
            }
        });
    }

    /// Counts messages that enter a lease, or leave it, for their tenants.
    pub fn count_leased(&mut self, segments: &Segments, piece: &Piece, enters: bool) {
        if self.tenants.limit.leased_max == 0 {
            return;
        }
        segments[piece.segment].for_each_traits(*piece, |_, traits| {
            let slot = self.subqueues.names.of(traits.tenant());
            if enters {
                self.tenants.of(slot).leased += 1;
            } else {
                self.tenants.of(slot).leased -= 1;
                self.subqueues.rejoin(slot);
            }
        });
    }

    /// Sets the leased messages of each tenant to 0.
    pub fn forget_leased(&mut self) {
        self.tenants.usage.iter_mut().for_each(|usage| usage.leased = 0);
    }

    /// Forgets some tenants that have no messages, and whose rate allows the next one.
    pub fn sweep(&mut self) {
        let usage = |slot| self.tenants.usage.get(slot as usize);
        self.subqueues
            .sweep(|slot| usage(slot).is_some_and(|it: &Usage| it.leased > 0 || it.is_resting));
    }

    /// Returns the slots of its largest table, and how many tenants wait for their rates.
    #[inline]
    pub fn slots(&self, now_ns: u64) -> (usize, usize) {
        let resting =
            if now_ns < self.tenants.rests_until_ns { self.tenants.resting.len() } else { 0 };
        (self.subqueues.slots(), resting)
    }

    /// Returns the number of [`Limiter::paces`] at most.
    pub fn pace_count(&self) -> usize {
        self.tenants.resting.len() + 1
    }

    /// Builds the tables again. The next selection lists the ready messages.
    #[cold]
    pub fn renumber(&mut self, now_ns: u64) {
        let emptied = Subqueues::new(self.subqueues.names.emptied());
        let old = std::mem::replace(&mut self.subqueues, emptied).names;
        self.tenants.resting = BinaryHeap::new();
        for (slot, usage) in (0..).zip(std::mem::take(&mut self.tenants.usage)) {
            if usage.leased > 0 || usage.due_ns > now_ns {
                let slot = self.subqueues.names.slot(old.hash(slot));
                *self.tenants.of(slot) = usage;
                self.tenants
                    .resting
                    .extend(usage.is_resting.then_some(Reverse((usage.due_ns, slot))));
            }
        }
    }

    /// Applies a recorded time of the group or of a tenant.
    pub fn pace_again(&mut self, tenant: u64, due_ns: u64, now_ns: u64) {
        if tenant == WHOLE_GROUP {
            self.due_ns = due_ns;
        } else {
            self.wake(now_ns);
            let slot = self.subqueues.names.slot(tenant);
            self.rest(slot, due_ns);
            self.sweep();
        }
    }

    /// Returns the arguments with which [`Limiter::pace_again`] restores all times.
    pub fn paces(&self) -> impl Iterator<Item = (u64, u64)> {
        let slots = self.tenants.resting.iter().map(|it| it.0.1);
        let tenants =
            slots.map(|it| (self.subqueues.names.hash(it), self.tenants.usage[it as usize].due_ns));
        tenants.chain((self.due_ns > 0).then_some((WHOLE_GROUP, self.due_ns)))
    }

    /// Continues after another store, whose last change may have used the rates that it did not
    /// record.
    pub fn resume(&mut self, last_ns: u64) {
        for Limit { interval_ns, .. } in [self.limit, self.tenants.limit] {
            if (1..=RECORDED_NS).contains(&interval_ns) {
                self.due_ns = self.due_ns.max(last_ns + interval_ns);
            }
        }
    }
}

heap!(Limiter: tenants, subqueues);
heap!(Tenants: usage, resting);

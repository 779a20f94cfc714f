//! Divides the limit of a tenant among its weighted priorities.
//!
//! The turns of a group's priorities say nothing about one tenant: whichever priority is next when
//! its limit allows a message would get it, and that can be the same one each time. So a subqueue
//! that loses its turn to the limit keeps a *claim*, and the claims of a tenant are served by their
//! weights. A tenant that does not reach its limit has no claims.

use super::Subqueues;
use crate::containers::heap::heap;
use crate::state::weights::Rotation;

/// The contests of the tenants of one group.
///
/// Invariant: a subqueue with a claim is not empty.
#[derive(Default, Debug)]
pub(super) struct Contests {
    are_held: bool,
    /// By the slot of the tenant.
    all: Vec<Contest>,
    /// The tenants whose remaining claims have to take turns again.
    changed: Vec<u32>,
}

#[derive(Clone, Copy, Default, Debug)]
struct Contest {
    /// One bit for each priority.
    claims: u8,
    rotation: Rotation,
}

impl Contests {
    #[inline]
    pub fn has_claim(&self, slot: u32, priority: usize) -> bool {
        self.all.get(slot as usize).is_some_and(|it| it.claims >> priority & 1 == 1)
    }

    pub fn are_settled(&self) -> bool {
        self.changed.is_empty()
    }

    /// Notes that a subqueue has lost its turn.
    pub fn claim(&mut self, slot: u32, priority: usize) {
        if let Some(contest) = self.of(slot) {
            contest.claims |= 1 << priority;
        }
    }

    fn of(&mut self, slot: u32) -> Option<&mut Contest> {
        if self.are_held && self.all.len() <= slot as usize {
            self.all.resize(slot as usize + 1, Contest::default());
        }
        self.all.get_mut(slot as usize)
    }

    /// Returns true if no claim of a tenant comes before this priority.
    pub fn is_next(&self, slot: u32, priority: usize) -> bool {
        let Some(Contest { claims, rotation }) = self.all.get(slot as usize) else { return true };
        rotation.first_of(claims | 1 << priority) == Some(priority)
    }

    /// Notes that a subqueue has delivered a message.
    pub fn note_served(&mut self, slot: u32, priority: usize) {
        if let Some(contest) = self.of(slot) {
            contest.rotation.spend(priority, 1);
            self.withdraw(slot, priority);
        }
    }

    /// Ends the claim of a subqueue. Returns true if its tenant has further ones.
    pub fn withdraw(&mut self, slot: u32, priority: usize) -> bool {
        let Some(contest) = self.all.get_mut(slot as usize) else { return false };
        contest.claims &= !(1 << priority);
        self.changed.extend((contest.claims != 0).then_some(slot));
        contest.claims != 0
    }
}

impl Subqueues {
    /// Says whether priorities are weighted and tenants have limits.
    #[inline]
    pub fn hold_contests(&mut self, are_held: bool) {
        if std::mem::replace(&mut self.contests.are_held, are_held) != are_held {
            self.end_contests();
        }
    }

    /// Forgets all claims, and lets their subqueues take turns again.
    #[cold]
    pub(super) fn end_contests(&mut self) {
        let all = (0..).zip(std::mem::take(&mut self.contests.all));
        all.filter(|(_, it)| it.claims != 0).for_each(|(slot, _)| self.rejoin(slot));
    }

    #[inline]
    pub(super) fn rejoin_contestants(&mut self) {
        while let Some(slot) = self.contests.changed.pop() {
            self.rejoin(slot);
        }
    }
}

heap!(Contests: all, changed);

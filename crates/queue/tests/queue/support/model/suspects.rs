//! Suspects: messages that may crash their consumers. They are delivered alone, if possible to a
//! consumer without other messages.

use super::deliver::Terms;
use super::queue::{Pending, SCHEDULED, priority_of};
use super::{Kind, Model, Result};
use crate::support::outcome::{Delivery, Outcome};

/// Number of lost or slow consumers that makes a message a suspect.
pub const SUSPECT: u8 = 2;
/// Time for which a suspect waits for a consumer without other messages.
const WAIT_MS: u64 = 5_000;

/// Whether a consumer that holds a suspect gets other messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OtherMessages {
    Withheld,
    Allowed,
    /// The lease is a turn between suspects, and withholds other messages until this time.
    Turn(u64),
}

impl Pending {
    pub fn is_suspect(&self) -> bool {
        self.losses >= SUSPECT
    }
}

impl Model {
    /// Whether a client gets other messages besides its suspect. `None` if it has no suspect.
    fn other_messages(&self, client: char) -> Option<OtherMessages> {
        let mut held = self.leases.iter().filter(|lease| lease.alive && lease.client == client);
        held.find_map(|lease| self.terms_now(lease.suspect?))
    }

    fn terms_now(&self, terms: OtherMessages) -> Option<OtherMessages> {
        let OtherMessages::Turn(until_ns) = terms else { return Some(terms) };
        (self.clock.ns < until_ns).then_some(OtherMessages::Withheld)
    }

    /// Returns true if a client gets no messages of a queue, because it holds a suspect of it.
    pub(super) fn is_withheld(&self, client: char, number: usize) -> bool {
        let mut held = self.leases.iter().filter(|lease| lease.alive && lease.client == client);
        let withholds = |terms| self.terms_now(terms) == Some(OtherMessages::Withheld);
        held.any(|lease| lease.queue == number && lease.suspect.is_some_and(withholds))
    }

    /// The next suspect of a group: the oldest of the highest priority.
    fn next_suspect(&self, number: usize, group: &str) -> Option<u64> {
        let queue = self.queue(number);
        let group_state = queue.group(group);
        if group_state.paused || queue.pauses_takes {
            return None;
        }
        let ready = |(sequence, pending): &(&u64, &Pending)| {
            pending.is_suspect() && queue.is_ready(group_state, **sequence, &[])
        };
        let suspects = group_state.pending.iter().filter(ready).map(|(sequence, _)| *sequence);
        suspects.min_by_key(|sequence| (SCHEDULED - priority_of(*sequence), *sequence))
    }

    /// Returns true if the store has delivered other messages before a suspect, and priorities
    /// allow that.
    pub(super) fn has_passed_suspects(
        &self,
        number: usize,
        group: &str,
        real: Option<&Outcome>,
    ) -> bool {
        let (Some(Outcome::Delivery(real)), Some(suspect)) =
            (real, self.next_suspect(number, group))
        else {
            return false;
        };
        let queue = self.queue(number);
        let goes_first = |other: &u64| match queue.options.weighted {
            true => priority_of(*other) != priority_of(suspect),
            false => priority_of(*other) > priority_of(suspect),
        };
        real.messages.first().is_some_and(|first| first.sequence != suspect)
            && queue.group(group).pending.keys().any(goes_first)
    }

    /// Starts the waiting time of the group's suspects if these messages are the only ones that are
    /// ready.
    pub(super) fn note_suspects(&mut self, number: usize, group: &str, sequences: &[u64]) {
        let now_ns = self.clock.ns;
        let group_state = self.queue_mut(number).group_mut(group);
        let waits = |(_, it): &(&u64, &Pending)| it.is_suspect() && it.waits();
        let ready = Vec::from_iter(group_state.pending.iter().filter(waits).map(|it| *it.0));
        if !ready.is_empty() && ready.iter().all(|it| sequences.contains(it)) {
            group_state.suspects_since_ns = now_ns;
        }
    }

    /// The time from which a group's suspects can be delivered to any consumer.
    pub(super) fn suspects_until_ns(&self, number: usize, group: &str) -> Option<u64> {
        let since_ns = self.queue(number).group(group).suspects_since_ns;
        self.next_suspect(number, group).map(|_| since_ns + WAIT_MS * 1_000_000)
    }

    /// Returns `None` if a client cannot get a suspect of a group now, and otherwise whether it
    /// gets other messages besides it.
    fn may_have_suspect(&self, number: usize, group: &str, client: char) -> Option<OtherMessages> {
        let until_ns = self.suspects_until_ns(number, group)?;
        let is_free = !self.leases.iter().any(|lease| lease.alive && lease.client == client);
        match self.other_messages(client) {
            Some(_) => None,
            None if is_free => Some(OtherMessages::Withheld),
            None => (until_ns <= self.clock.ns).then_some(OtherMessages::Allowed),
        }
    }

    /// The terms of other messages that are pushed to a client, if they take a turn between
    /// suspects.
    pub(super) fn turn_of(
        &self,
        number: usize,
        group: &str,
        client: char,
    ) -> Option<OtherMessages> {
        let is_free = self.may_have_suspect(number, group, client) == Some(OtherMessages::Withheld);
        let until_ns = self.suspects_until_ns(number, group)?;
        (is_free && self.queue(number).options.weighted).then_some(OtherMessages::Turn(until_ns))
    }

    /// The waiting request that gets the next suspect of a group: the first whose client has no
    /// messages, or the first one at all if the suspect has waited for too long.
    pub(super) fn next_for_suspect(&self, number: usize, group: &str) -> Option<usize> {
        let terms =
            |request: &usize| self.may_have_suspect(number, group, self.requests[*request].client);
        let able: Vec<usize> =
            self.in_turn(number, group).filter(|request| terms(request).is_some()).collect();
        let free = able.iter().find(|request| terms(request) == Some(OtherMessages::Withheld));
        free.or(able.first()).copied()
    }

    /// Delivers a group's next suspect.
    pub(super) fn deliver_suspect(
        &mut self,
        number: usize,
        group: &str,
        terms: Terms,
    ) -> (Delivery, Vec<u64>) {
        let other_messages = self.may_have_suspect(number, group, terms.client);
        let suspect = self.next_suspect(number, group).expect("there is one");
        let delivery = self.deliver_chosen(number, group, &[suspect], terms);
        if delivery.lease.is_some() {
            self.leases.last_mut().expect("it was just made").suspect = other_messages;
        }
        (delivery, vec![suspect])
    }

    /// Delivers a suspect to a new take, unless a waiting request gets it.
    pub(super) fn take_suspect(
        &mut self,
        number: usize,
        group: &str,
        kind: &Kind,
        client: char,
    ) -> Result<Option<Outcome>> {
        let terms = Terms::of(kind, 0, client);
        if self.next_for_suspect(number, group).is_some()
            || self.may_have_suspect(number, group, client).is_none()
        {
            return Ok(None);
        }
        if terms.lease_ms.is_some() && self.leases_alive() >= self.limits.leases_max {
            return Err("ResourceExhausted");
        }
        let (delivery, _) = self.deliver_suspect(number, group, terms);
        Ok(Some(Outcome::Delivery(delivery)))
    }
}

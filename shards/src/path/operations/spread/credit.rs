//! Divides the credit of a subscription among the parts of a spread queue.
//!
//! Parts with waiting messages get equal shares, as far as they need them. Other parts keep their
//! credit until it is needed elsewhere. Credit that was taken from a part is given to another only
//! when the first has reported it as unused, so the consumer never holds more than its credit.

use std::cmp::Reverse;

use crate::queue::Demand;

/// The credit of one subscription.
///
/// Invariant: no grant raises the sum of `held` above `messages`.
#[derive(Debug)]
pub(super) struct Division {
    messages: u32,
    bytes: u32,
    parts: Vec<Part>,
    deliveries: u64,
    /// A reused buffer for the indexes of the hungry parts.
    hungry: Vec<usize>,
}

#[derive(Clone, Copy, Default, Debug)]
struct Part {
    /// Its credit, and an upper bound on what it holds, which is never less.
    credit: u32,
    held: u32,
    grants: u32,
    /// Whether the part has reported since the last grant, and whether it needs another.
    is_confirmed: bool,
    is_due: bool,
    waiting: u32,
    /// The credit that it should have, while it is hungry.
    fair: u32,
    /// The number of the last delivery that it has made while another part had to wait.
    served: u64,
}

/// The new credit of a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Grant {
    pub part: usize,
    pub messages: u32,
    pub bytes: u32,
}

impl Division {
    pub fn new(parts: usize, messages: u32, bytes: u32) -> Self {
        let parts = vec![Part::default(); parts];
        let mut division = Self { messages, bytes, parts, deliveries: 0, hungry: Vec::new() };
        division.balance();
        division
    }

    /// Replaces the consumer's credit. Each part gets a grant.
    pub fn replace(&mut self, (messages, bytes): (u32, u32)) {
        (self.messages, self.bytes) = (messages, bytes);
        self.parts.iter_mut().for_each(|part| part.is_due = true);
        self.balance();
    }

    /// Notes the report of a part.
    pub fn hear(&mut self, part: usize, demand: Demand) {
        let for_bytes = u64::from(demand.bytes) * u64::from(self.messages);
        let for_bytes = for_bytes.div_ceil(self.bytes.into()).min(u32::MAX.into()) as u32;
        let part = &mut self.parts[part];
        // Otherwise a grant is on its way, and another report follows.
        if demand.grants == part.grants {
            let used = demand.messages.max(for_bytes.min(part.held));
            part.held = part.credit.max(used);
            (part.waiting, part.is_confirmed) = (demand.waiting, true);
            part.is_due |= demand.asks;
            self.balance();
        }
    }

    /// Notes that a part has delivered. If the credit is too little for all, they take turns.
    pub fn delivered(&mut self, part: usize) {
        if self.parts.iter().any(|it| it.waiting > 0 && it.credit == 0) {
            self.deliveries += 1;
            self.parts[part].served = self.deliveries;
            self.balance();
        }
    }

    /// Returns the next grant that has to be sent.
    pub fn next_grant(&mut self) -> Option<Grant> {
        let (index, part) = self.parts.iter_mut().enumerate().find(|(_, part)| part.is_due)?;
        (part.is_due, part.is_confirmed, part.grants) = (false, false, part.grants.wrapping_add(1));
        let bytes =
            u64::from(self.bytes) * u64::from(part.credit) / u64::from(self.messages.max(1));
        Some(Grant { part: index, messages: part.credit, bytes: (bytes as u32).max(1) })
    }

    fn balance(&mut self) {
        self.find_fair_shares();
        self.take_back();
        let held: u64 = self.parts.iter().map(|part| u64::from(part.held)).sum();
        let mut free = u64::from(self.messages).saturating_sub(held) as u32;
        for index in &self.hungry {
            let part = &mut self.parts[*index];
            part.raise(part.fair, &mut free);
            // Otherwise later parts would keep what they hold, and this one could wait for ever.
            if part.credit < part.fair {
                break;
            }
        }
        if self.hungry.is_empty() {
            let equal = self.messages / self.parts.len() as u32;
            self.parts.iter_mut().for_each(|part| part.raise(equal, &mut free));
        }
    }

    /// Computes the shares of the hungry parts, and orders these by how long they have waited.
    fn find_fair_shares(&mut self) {
        let Self { parts, hungry, .. } = self;
        hungry.clear();
        hungry.extend((0..parts.len()).filter(|index| parts[*index].waiting > 0));
        let (mut left, mut needy) = (self.messages, hungry.len() as u32);
        hungry.sort_unstable_by_key(|index| parts[*index].wants());
        for index in hungry.iter() {
            let part = &mut parts[*index];
            part.fair = if part.wants() <= left / needy { part.wants() } else { u32::MAX };
            if part.fair < u32::MAX {
                (left, needy) = (left - part.fair, needy - 1);
            }
        }
        hungry.sort_unstable_by_key(|index| (parts[*index].served, *index));
        for index in hungry.iter() {
            let part = &mut parts[*index];
            if part.fair == u32::MAX {
                part.fair = left.div_ceil(needy);
                (left, needy) = (left - part.fair, needy - 1);
            }
            part.lower(part.fair);
        }
    }

    /// Takes credit from the parts that are not hungry until the others can get their shares.
    fn take_back(&mut self) {
        let claim = |part: &Part| if part.waiting > 0 { part.fair } else { part.expected() };
        let claimed: u64 = self.parts.iter().map(|part| u64::from(claim(part))).sum();
        let mut missing = claimed.saturating_sub(self.messages.into()) as u32;
        while missing > 0 {
            let others = self.parts.iter_mut().filter(|it| it.waiting == 0 && it.credit > 0);
            let Some(part) = others.min_by_key(|it| (it.is_full(), Reverse(it.credit))) else {
                return;
            };
            // A full part frees nothing at once, so the others have to give as well.
            let freed = if part.is_full() { 0 } else { missing.min(part.credit) };
            part.lower(if freed == 0 { 0 } else { part.credit - freed });
            missing -= freed;
        }
    }
}

impl Part {
    /// The credit that a hungry part needs. It grows quickly, since bytes may be what is missing.
    fn wants(&self) -> u32 {
        self.held.saturating_add(self.waiting.max(self.held / 2))
    }

    /// Whether the part is known to hold more than its credit.
    fn is_full(&self) -> bool {
        self.is_confirmed && self.held > self.credit
    }

    /// What the part will hold, unless its next report says otherwise.
    fn expected(&self) -> u32 {
        if self.is_full() { self.held } else { self.credit }
    }

    fn lower(&mut self, credit: u32) {
        self.is_due |= credit < self.credit;
        self.credit = self.credit.min(credit);
    }

    fn raise(&mut self, credit: u32, free: &mut u32) {
        let credit = credit.min(self.held + *free);
        if credit > self.credit {
            *free -= credit.saturating_sub(self.held);
            (self.credit, self.held, self.is_due) = (credit, self.held.max(credit), true);
        }
    }
}

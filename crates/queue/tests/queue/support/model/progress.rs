//! The ends of leases of pushed messages, which the settlement of earlier messages postpones.

use super::settle::ReturnReason;
use super::{Kind, Lease, Model, Subscription};

impl Subscription {
    /// The end of the lease of a pushed message if an earlier one was settled after `since_ns`,
    /// which restarts the lease time. The time of the settlement is rounded up to an eighth of the
    /// lease time.
    fn waits_until_ns(&self, position: u64, since_ns: u64) -> Option<u64> {
        let lease_ns = self.lease_ms * 1_000_000;
        let step_ns = (self.lease_ms / 8).max(1) * 1_000_000;
        let earlier = self.settled.iter().filter(|(at, ns)| *at < position && *ns >= since_ns);
        let step = earlier.map(|(_, ns)| (ns - self.began_ns) / step_ns + 1).max()?;
        Some(self.began_ns + step * step_ns + lease_ns)
    }
}

impl Model {
    /// The end of the lease of a single message. For a pushed message it can be later than that of
    /// the whole lease, since the settlement of earlier ones postpones it.
    pub(super) fn message_ends_ns(&self, lease: &Lease, index: usize) -> u64 {
        let kind = lease.subscription.map(|request| &self.requests[request].kind);
        let Some(Kind::Subscription(subscription)) = kind else { return lease.ends_ns };
        let position = lease.position + index as u64;
        let waits_until_ns = subscription.waits_until_ns(position, lease.progress_from_ns);
        waits_until_ns.unwrap_or(0).max(lease.ends_ns)
    }

    /// Ends the overdue messages of a lease, which return. The others stay leased.
    pub(super) fn run_out(&mut self, at: usize) {
        let lease = &self.leases[at];
        let (number, group) = (lease.queue, lease.group.clone());
        let unsettled = lease.messages.iter().enumerate().filter(|(_, (_, settled))| !settled);
        let ends = unsettled.map(|(index, _)| (index, self.message_ends_ns(lease, index)));
        let (over, rest): (Vec<_>, Vec<_>) = ends.partition(|(_, ns)| *ns <= self.clock.ns);
        if let Some((_, ends_ns)) = rest.first() {
            self.timers_set += 1;
            (self.leases[at].ends_ns, self.leases[at].timer_number) = (*ends_ns, self.timers_set);
        }
        if !over.is_empty() {
            let over: Vec<usize> = over.into_iter().map(|(index, _)| index).collect();
            self.settle_messages(at, &over, Some(ReturnReason::Lost));
            self.queue_mut(number).group_mut(&group).counts.add("expired_leases", 1);
        }
    }
}

//! The single active consumer of a group, and its successor.

use super::{Lease, Model};

impl Model {
    /// Replaces an active consumer that has unsubscribed, once the group has no more leases.
    pub(super) fn replace_leaving_consumer(&mut self, number: usize, group: &str) {
        let of_group = |lease: &Lease| lease.queue == number && lease.group == group;
        if self.leases.iter().any(|lease| lease.alive && of_group(lease)) {
            return;
        }
        let group_state = self.queues.get(&number).and_then(|queue| queue.groups.get(group));
        if let Some(client) = group_state
            .filter(|group_state| group_state.active_leaves)
            .and_then(|group_state| group_state.active)
        {
            self.replace_active_consumer(number, group, client);
        }
    }

    /// Makes the next waiting consumer the active one if `client` was active.
    pub(super) fn replace_active_consumer(&mut self, number: usize, group: &str, client: char) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        let Some(group_state) = queue.groups.get_mut(group) else { return };
        if group_state.active == Some(client) {
            let next = group_state.turn.iter().map(|request| self.requests[*request].client);
            group_state.active = next.into_iter().find(|other| *other != client);
            group_state.active_leaves = false;
            // The requests of the new active consumer are served in the order in which it made
            // them.
            let is_next =
                |request: &usize| Some(self.requests[*request].client) == group_state.active;
            let (mut next, others): (Vec<_>, Vec<_>) =
                group_state.turn.iter().partition(|a| is_next(a));
            next.sort_unstable();
            group_state.turn = others.into_iter().chain(next).collect();
        }
    }

    /// Applies a change of the group's option for a single active consumer. The first waiting
    /// consumer with credit becomes the active one, or the first one if none has credit.
    pub(super) fn choose_active_consumer(&mut self, number: usize, group: &str) {
        let Self { queues, requests, .. } = self;
        let group_state = queues.get_mut(&number).expect("it is there").group_mut(group);
        let (able, idle): (Vec<_>, Vec<_>) =
            group_state.turn.iter().partition(|request| requests[**request].in_turn);
        group_state.turn = able.into_iter().chain(idle).collect();
        if group_state.single_active && group_state.active.is_none() {
            group_state.active = group_state.turn.front().map(|request| requests[*request].client);
            // The other consumers keep this order while they are inactive.
            for request in &group_state.turn {
                let request = &mut requests[*request];
                request.in_turn &= Some(request.client) == group_state.active;
            }
        }
    }
}

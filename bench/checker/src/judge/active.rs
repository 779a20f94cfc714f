//! Checks that a group with a single active consumer delivers to one connection at a time.

use std::collections::BTreeMap;

use super::super::state::Delivery;
use super::super::{Checker, Verdict};

/// A period in which a connection is certainly the active consumer, because it has received `copy`.
#[derive(Clone, Copy)]
struct Hold {
    seen_ns: u64,
    until_ns: u64,
    copy: usize,
}

impl Checker {
    pub(super) fn one_consumer(&self) {
        let mut lines: BTreeMap<(u64, u32), Vec<usize>> = BTreeMap::new();
        for (copy, group, course) in self.courses() {
            if self.queues[&copy.queue].groups.get(&group).is_some_and(|group| group.single) {
                lines.entry((copy.queue, group)).or_default().extend(course);
            }
        }
        for (of, mut deliveries) in lines {
            // Indexes of deliveries are in the order in which clients saw them.
            deliveries.sort_unstable();
            self.held_by_one(of, &deliveries);
        }
    }

    /// Reports deliveries to a connection while another one is certainly active. Clients may see
    /// deliveries in another order than the server made them. So the later one counts only if its
    /// connection is certainly active as well, or if it began after the earlier one was seen.
    fn held_by_one(&self, of: (u64, u32), deliveries: &[usize]) {
        let mut holds: BTreeMap<u64, Hold> = BTreeMap::new();
        for &place in deliveries {
            let delivery = &self.deliveries[place];
            let (seen_ns, copy) = (delivery.seen_ns, delivery.copy);
            holds.retain(|_, hold| hold.until_ns > seen_ns);
            let until_ns = self.active_until_ns(of.0, delivery);
            let mut others = holds.iter().filter(|(number, _)| **number != delivery.connection);
            let other =
                others.find(|(_, hold)| until_ns > seen_ns || delivery.began_ns >= hold.seen_ns);
            if let Some((number, hold)) = other {
                let (one, two) = (&self.copies[copy], &self.copies[hold.copy]);
                let sentence = format!(
                    "{one} came to connection {} of group {} while connection {number} was active, \
                     which got {two}",
                    delivery.connection, of.1
                );
                self.violation(Verdict::Active, sentence);
            }
            let hold = Hold { seen_ns, until_ns, copy };
            let longest = holds.entry(delivery.connection).or_insert(hold);
            if longest.until_ns < until_ns {
                *longest = hold;
            }
        }
    }

    /// Returns the time until which a connection that received a message is certainly active. This
    /// is the end of the connection. If the connection has ever unsubscribed from the queue, it is
    /// the end of this delivery.
    fn active_until_ns(&self, queue: u64, delivery: &Delivery) -> u64 {
        let connection = &self.connections[&delivery.connection];
        let ended_ns = connection.ended_ns.unwrap_or(u64::MAX);
        if connection.unsubscribed.contains(&queue) {
            return self.over_ns(delivery).min(ended_ns);
        }
        ended_ns
    }
}

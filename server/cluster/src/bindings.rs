//! The copy of a layout's bindings that the leader of group 0 keeps, and their [`Topics`].

use ringway_protocol::QueueId;
use ringway_shards::path::operations::among::Change;
use ringway_shards::queue::partitions::Topics;
use std::collections::{BTreeMap, BTreeSet};

/// The bindings of a layout, and the topics that follow from them.
#[derive(Debug, Default)]
pub struct Bindings {
    /// The group and the patterns of each queue.
    queues: BTreeMap<QueueId, (u8, BTreeSet<Box<str>>)>,
    current: BTreeMap<u8, Topics>,
    /// The topics without the bindings that were removed before the last [`Bindings::narrow`].
    next: Option<BTreeMap<u8, Topics>>,
    has_removed: bool,
}

impl Bindings {
    /// Notes a change of the bindings. `groups` has the group of each partition.
    pub fn apply(&mut self, change: Change<'_>, groups: &[u8]) {
        match change {
            Change::Bind { queue, pattern, .. } => {
                let group = groups[queue.partition()];
                let (_, patterns) = self.queues.entry(queue).or_insert((group, BTreeSet::new()));
                patterns.insert(pattern.into());
                for topics in self.next.iter_mut().chain([&mut self.current]) {
                    topics.entry(group).or_default().add(pattern);
                }
            }
            Change::Unbind { queue, pattern } => {
                let patterns = self.queues.get_mut(&queue);
                self.has_removed |= patterns.is_some_and(|(_, it)| it.remove(pattern));
            }
            Change::Forget { queue } => self.has_removed |= self.queues.remove(&queue).is_some(),
            Change::Spread { .. } => {}
        }
    }

    /// Drops the bindings that were removed before the previous call. A newer removal may not be
    /// committed in its group yet.
    pub fn narrow(&mut self) {
        if let Some(next) = self.next.take() {
            self.current = next;
        }
        if std::mem::take(&mut self.has_removed) {
            self.queues.retain(|_, (_, patterns)| !patterns.is_empty());
            let next = self.next.insert(BTreeMap::new());
            for (group, patterns) in self.queues.values() {
                let topics = next.entry(*group).or_default();
                patterns.iter().for_each(|pattern| topics.add(pattern));
            }
        }
    }

    /// Returns the encoded topics of a group.
    pub fn topics(&self, group: u8) -> Vec<u8> {
        self.current.get(&group).map_or_else(|| Topics::default().encode(), Topics::encode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_binding_stays_for_a_whole_period() {
        let ([one, two], mut bindings) =
            ([0, 1].map(|it| QueueId::new(1, it, 1)), Bindings::default());
        let bind = |queue, pattern| Change::Bind { number: 0, queue, pattern };
        let names = |bindings: &Bindings, group| {
            let topics = Topics::decode(&bindings.topics(group));
            String::from_iter(["a", "b", "c", "d"].into_iter().filter(|it| topics.may_match(it)))
        };
        let removals = [Change::Unbind { queue: one, pattern: "a" }, Change::Forget { queue: two }];
        for change in [bind(one, "a"), bind(one, "b"), bind(two, "c")].into_iter().chain(removals) {
            bindings.apply(change, &[1, 2]);
        }
        bindings.narrow();
        bindings.apply(bind(one, "d"), &[1, 2]);
        assert_eq!([names(&bindings, 1), names(&bindings, 2)], ["abd", "c"]);
        bindings.narrow();
        assert_eq!([names(&bindings, 1), names(&bindings, 2)], ["bd", ""]);
    }
}

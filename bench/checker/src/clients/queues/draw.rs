//! Draws the plans of a run's queues at random.

use std::rc::Rc;

use ringway_protocol::name::partition_of;
use ringway_protocol::options::{FullPolicy, PriorityOrder};
use ringway_protocol::{QueueName, QueueOptions, SpreadOrder};

use super::{Changes, GROWN, GroupPlan, LONG_MS, QueuePlan, Scene, StartPlan};
use crate::chance::Chance;

/// Most topics of a run.
const TOPICS: u64 = 2;
/// Two names on the same partition out of 12 also share it out of 1, 2, 3, 4 and 6. With any of
/// these numbers of shards, both names therefore belong to the same shard.
const PARTITIONS: usize = 12;
/// The highest sequence at which a group starts.
const START_MAX: usize = 300;

/// Draws the queues of a run. The hash of its name decides on which shard a queue lies, so the
/// queues are distributed over all shards.
pub fn draw(scene: Scene, chance: &mut Chance) -> Vec<QueuePlan> {
    let (scene, count) = (Rc::new(scene), chance.between(3, 11));
    (0..count).map(|index| plan(index, &scene, chance)).collect()
}

/// Draws a queue without any feature.
pub(super) fn plain(index: u64, scene: &Rc<Scene>, chance: &mut Chance) -> QueuePlan {
    let name = format!("{}queue/{index}.{}", scene.prefix, chance.between(0, 99));
    let name = QueueName::new(&name).expect("made of letters, digits, a slash and a dot");
    let options = QueueOptions {
        lease_ms: scene.ms(chance.between(1, 40)) as u32,
        wait_max_ms: scene.ms(chance.between(1, 60)) as u32,
        ..QueueOptions::default()
    };
    QueuePlan {
        name,
        alias: None,
        options,
        changes: Changes::default(),
        empty: false,
        groups: Vec::new(),
        keys: 0,
        tenants: 0,
        control: None,
        urgent: false,
        delayed: false,
        mortal: false,
        identified: false,
        numbered: false,
        topic: None,
        redriven: false,
        credit_max: chance.pick(&[2, 8, 64]),
        scene: scene.clone(),
    }
}

fn plan(index: u64, scene: &Rc<Scene>, chance: &mut Chance) -> QueuePlan {
    let mut plan = plain(index, scene, chance);
    plan.add_special_property(index, chance);
    // Each of the first queues has one special property, and most of them have few others. This
    // makes a fault easy to explain.
    if index > 7 || chance.once_in(3) {
        plan.add_features(chance);
    }
    plan.reconcile();
    plan
}

impl QueuePlan {
    /// Gives the queue the special property that belongs to its index.
    fn add_special_property(&mut self, index: u64, chance: &mut Chance) {
        match index {
            0 => {
                self.options.messages_max = chance.between(1, 40);
                if chance.once_in(2) {
                    self.options.full_policy = FullPolicy::Hold;
                }
                self.changes.altered = chance.once_in(3);
            }
            1 => {
                self.options.deliveries_max = chance.between(1, 3) as u32;
                self.redriven = chance.once_in(2);
                self.rename(chance);
            }
            2 => {
                self.options.full_policy = FullPolicy::DropOldest;
                self.options.messages_max = chance.between(1, 60);
            }
            3 => self.changes.volatile = true,
            4 => self.empty = true,
            5 => self.spread(chance),
            6 => {
                self.keep_everything();
                self.group(chance);
            }
            7 => {
                self.changes.paused = true;
                self.group(chance);
                self.groups[0].single_active = true;
            }
            _ => {}
        }
    }

    pub(super) fn group(&mut self, chance: &mut Chance) {
        let groups = chance.between(1, 3);
        let start = |chance: &mut Chance| match chance.below(5) {
            0 => StartPlan::Latest,
            1 => StartPlan::Sequence(chance.magnitude(START_MAX) as u64),
            2 => StartPlan::Lately,
            _ => StartPlan::Earliest,
        };
        self.groups.clear();
        for group in 1..=groups {
            let (start, single_active) = (start(chance), chance.once_in(4));
            self.groups.push(GroupPlan { name: format!("g{group}"), start, single_active });
        }
    }

    pub(super) fn spread(&mut self, chance: &mut Chance) {
        self.options.spread = chance.between(2, GROWN.into()) as u16;
        self.options.spread_order = SpreadOrder::Relaxed;
        match chance.below(3) {
            0 => self.options.spread_order = SpreadOrder::PerKey,
            1 => {
                self.changes.grows = true;
                self.options.spread = chance.between(0, 3) as u16;
            }
            _ => {}
        }
        self.keys = chance.pick(&[0, 1, 3, 20]);
    }

    fn rename(&mut self, chance: &mut Chance) {
        let partition = |name: &str| partition_of(name, PARTITIONS);
        if !chance.once_in(2) {
            return;
        }
        let names = (0..).map(|number| format!("{}.{number}", self.name));
        let mut names = names.filter(|name| partition(name) == partition(self.name.as_str()));
        let alias = names.next().expect("one name out of twelve has its partition");
        self.alias = Some(QueueName::new(&alias).expect("made of letters, digits and dots"));
    }

    /// Adds a random selection of all features of queues.
    fn add_features(&mut self, chance: &mut Chance) {
        if chance.once_in(2) && self.groups.is_empty() {
            self.group(chance);
        }
        if chance.once_in(2) {
            self.keys = chance.pick(&[1, 3, 20]);
        }
        if chance.once_in(3) {
            self.urgent = true;
            let weighted = chance.once_in(2);
            self.options.priority =
                if weighted { PriorityOrder::Weighted } else { PriorityOrder::Strict };
        }
        self.delayed = chance.once_in(3);
        self.mortal = chance.once_in(4);
        if chance.once_in(4) {
            self.options.ttl_ms = self.scene.ms(chance.between(1, 60));
        }
        self.options.dead_letter_expired = chance.once_in(2);
        if chance.once_in(2) {
            let short_ms = self.scene.ms(chance.between(1, 30)) as u32;
            self.options.dedup_ms = if chance.once_in(4) { short_ms } else { LONG_MS };
            self.identified = chance.once_in(2);
            self.numbered = !self.identified || chance.once_in(2);
        }
        if chance.once_in(3) {
            self.topic = Some(chance.between(1, TOPICS));
        }
        if chance.once_in(3) {
            self.options.backoff_ms = self.scene.ms(chance.between(1, 15)) as u32;
            let most_ms = self.scene.ms(chance.between(15, 40)) as u32;
            self.options.backoff_max_ms = if chance.once_in(2) { 0 } else { most_ms };
        }
        if self.options.deliveries_max == 16 && chance.once_in(3) {
            self.options.deliveries_max = chance.between(1, 4) as u32;
        }
        self.add_changes(chance);
    }

    /// Adds random spreading and keeping of messages, and random changes that clients make to the
    /// queue itself.
    fn add_changes(&mut self, chance: &mut Chance) {
        if chance.once_in(4) {
            self.spread(chance);
        }
        if chance.once_in(4) {
            self.options.keep_ms = self.scene.ms(chance.pick(&[5, 50, u64::from(LONG_MS)]));
            self.options.keep_messages = chance.pick(&[0, 0, 100]);
            self.changes.replayed = true;
        }
        self.changes.paused |= chance.once_in(4);
        self.changes.pruned |= chance.once_in(4);
        self.changes.altered |= chance.once_in(6);
        if chance.once_in(4) {
            self.rename(chance);
        }
    }

    /// Makes the queue keep all settled messages, for groups that are created repeatedly.
    pub fn keep_everything(&mut self) {
        self.options.keep_ms = LONG_MS.into();
        let QueueOptions { messages_max, full_policy, ttl_ms, keep_messages, .. } =
            QueueOptions::default();
        (self.options.messages_max, self.options.full_policy) = (messages_max, full_policy);
        (self.options.ttl_ms, self.options.keep_messages) = (ttl_ms, keep_messages);
        (self.mortal, self.alias) = (false, None);
        self.changes = Changes { replayed: true, ..Changes::default() };
    }

    /// Removes options that exclude each other, or that the checker cannot judge together.
    pub fn reconcile(&mut self) {
        let spread = self.options.spread > 1 || self.changes.grows;
        if spread {
            self.groups.iter_mut().for_each(|group| group.single_active = false);
            self.alias = None;
        }
        if self.changes.grows {
            // New parts do not know earlier deduplication ids, and do not keep the order of keys.
            self.options.dedup_ms = 0;
            self.options.spread_order = SpreadOrder::Relaxed;
            self.changes.altered = false;
        }
        if self.options.spread_order == SpreadOrder::PerKey && self.keys > 0 {
            self.numbered = false;
        }
        if self.options.keep_messages > 0 {
            // A client cannot tell which messages remain if both limits apply.
            self.options.keep_ms = 0;
        }
    }
}

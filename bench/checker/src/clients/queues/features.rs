//! Plans of queues that have only a few chosen features, for swarm tests.
//!
//! With all features at once, a queue never stays in one state: one message with a key switches its
//! fast paths off, and one purge ends its backlog.

use std::rc::Rc;

use ringway_protocol::options::{FullPolicy, PriorityOrder};

use super::draw::plain;
use super::{LONG_MS, QueuePlan, Scene};
use crate::chance::Chance;

/// A feature of queues or of their messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "`QueuePlan::add` shows what each one is")]
pub enum Feature {
    Keys,
    FewKeys,
    Tenants,
    Priorities,
    Delays,
    MessageTtl,
    QueueTtl,
    DeadLetters,
    Backoff,
    Groups,
    Deduplication,
    Producers,
    Spread,
    Keep,
    Full,
    Tracking,
    Limits,
    Topics,
    Purges,
    Pauses,
    Removals,
}

impl Feature {
    /// All of them.
    pub const ALL: &[Self] = {
        use Feature::*;
        &[
            Keys,
            FewKeys,
            Tenants,
            Priorities,
            Delays,
            MessageTtl,
            QueueTtl,
            DeadLetters,
            Backoff,
            Groups,
            Deduplication,
            Producers,
            Spread,
            Keep,
            Full,
            Tracking,
            Limits,
            Topics,
            Purges,
            Pauses,
            Removals,
        ]
    };
}

/// Draws a few queues that all have these features, and no others.
pub fn with_features(scene: Scene, features: &[Feature], chance: &mut Chance) -> Vec<QueuePlan> {
    let (scene, count) = (Rc::new(scene), chance.pick(&[1, 1, 2, 4]));
    let plan = |index| {
        let mut plan = plain(index, &scene, chance);
        features.iter().for_each(|feature| plan.add(*feature, chance));
        plan.reconcile();
        plan
    };
    (0..count).map(plan).collect()
}

impl QueuePlan {
    fn add(&mut self, feature: Feature, chance: &mut Chance) {
        let (options, short_ms) = (&mut self.options, self.scene.ms(chance.between(1, 40)));
        match feature {
            Feature::Keys => self.keys = chance.pick(&[20, 500]),
            Feature::FewKeys => self.keys = chance.pick(&[1, 3]),
            Feature::Tenants => self.tenants = chance.pick(&[2, 12, 200]),
            Feature::Priorities => {
                self.urgent = true;
                options.priority = chance.pick(&[PriorityOrder::Strict, PriorityOrder::Weighted]);
            }
            Feature::Delays => self.delayed = true,
            Feature::MessageTtl => {
                (self.mortal, options.dead_letter_expired) = (true, chance.once_in(2));
            }
            Feature::QueueTtl => {
                (options.ttl_ms, options.dead_letter_expired) = (short_ms, chance.once_in(2));
            }
            Feature::DeadLetters => {
                options.deliveries_max = chance.between(1, 3) as u32;
                self.redriven = chance.once_in(2);
            }
            Feature::Backoff => options.backoff_ms = short_ms as u32,
            Feature::Groups => self.group(chance),
            Feature::Deduplication => (self.identified, options.dedup_ms) = (true, LONG_MS),
            Feature::Producers => (self.numbered, options.dedup_ms) = (true, LONG_MS),
            Feature::Spread => self.spread(chance),
            Feature::Keep => {
                let limits = [(short_ms, 0), (LONG_MS.into(), 0), (0, 20)];
                (options.keep_ms, options.keep_messages) = chance.pick(&limits);
                self.changes.replayed = true;
            }
            Feature::Full => {
                let policies = [FullPolicy::Reject, FullPolicy::Hold, FullPolicy::DropOldest];
                options.full_policy = chance.pick(&policies);
                options.messages_max = chance.between(20, 400);
            }
            Feature::Tracking => self.control = Some(r#"{"configure":{"track_ms":60000}}"#),
            Feature::Limits => self.control = Some(r#"{"configure":{"concurrency":150}}"#),
            Feature::Topics => self.topic = Some(1),
            Feature::Purges => self.changes.volatile = true,
            Feature::Pauses => self.changes.paused = true,
            Feature::Removals => self.changes.pruned = true,
        }
    }
}

//! Checks, applies and records the definition of a queue. Each interface ends here.
//!
//! A definition is checked as a whole before anything changes. Its changes are recorded in one
//! turn, so they are in one entry of the log, and a crash keeps all of them or none.

use ringway_protocol::{Code, Level, QueueId, QueueName, QueueOptions, Rejection};
use ringway_requests::definition::{
    Definition, Features, OPTIONS, Patch, UNLIMITED, lift_default_limits,
};
use ringway_requests::interval_ns;
use ringway_requests::words::Controls;
use ringway_workflows::{Refused, SUFFIX};

use crate::clock::Now;
use crate::log::changes::Change;
use crate::log::events::Event;
use crate::state::catalog::{before_lift, defaults_for, fit};
use crate::state::features::{JSON_BYTES_MAX, TOO_LONG};
use crate::store::Store;

pub(crate) fn invalid(sentence: impl Into<String>) -> Refused {
    Refused { code: Code::InvalidOption, sentence: sentence.into() }
}

/// Returns true for the queues of dead letters and of workflows, which have no job control.
pub(crate) fn has_no_jobs(name: &QueueName) -> bool {
    name.is_dead_letter() || name.as_str().ends_with(SUFFIX)
}

impl Store {
    /// Returns the definition of a queue.
    pub fn definition_of(&self, id: QueueId) -> Result<Definition, Rejection> {
        let queue = self.catalog.get(id)?;
        let mut definition = Definition::plain(queue.options);
        definition.features = queue.features().cloned().unwrap_or_default();
        Ok(definition)
    }

    /// Returns the definition of a new queue with this name, if its declaration has no options.
    pub fn default_definition(&self, name: &QueueName) -> Definition {
        Definition::plain(defaults_for(name, self.catalog.defaults()))
    }

    /// Returns the definition that a queue has after a declaration, without changing anything.
    /// Of an existing queue, only the options that the patch names have to match, unless the
    /// declaration `may_alter` it and it [awaits its options](Store::awaits_options).
    pub fn resolve_declaration(
        &self,
        name: &QueueName,
        patch: &Patch,
        may_alter: bool,
    ) -> Result<Definition, Refused> {
        let defaults = self.default_definition(name);
        let Ok(id) = self.open(name.as_str()) else {
            return Ok(self.resolve(name, &defaults, patch)?.with_choices(patch));
        };
        let old = self.definition_of(id)?;
        let (new, patch) = self.redeclared(name, &old, patch)?;
        let new = if may_alter { new.with_choices(&patch) } else { new };
        let mut unlifted = old.clone();
        unlifted.options = before_lift(self.catalog.get(id)?);
        // Released programs rely on a declaration that changes features.
        let compared = OPTIONS.iter().filter(|it| !it.is_feature() || old.features.strict_declare);
        let named = compared.filter(|it| patch.get(it.name).is_some());
        let differences = Vec::from_iter(
            named
                .filter(|it| ![it.of(&old), it.of(&unlifted)].contains(&it.of(&new)))
                .map(|it| format!("{} {} instead of {}", it.name, it.of(&old), it.of(&new))),
        );
        if differences.is_empty() || may_alter && self.awaits_options(id) {
            return Ok(new);
        }
        let sentence = format!(
            "the queue exists with {}: declare it with the same options, or let the declaration \
             update them (--update, or update=True)",
            differences.join(", ")
        );
        Err(Refused { code: Code::Conflict, sentence })
    }

    /// Returns the definition that a queue has after an alteration, without changing anything.
    pub fn resolve_alteration(
        &self,
        name: &QueueName,
        old: &Definition,
        patch: &Patch,
    ) -> Result<Definition, Refused> {
        Ok(self.resolve(name, old, patch)?.after_alteration(old).with_choices(patch))
    }

    /// Returns the definition that a queue has after a declaration with `update`, without changing
    /// anything.
    pub fn resolve_update(
        &self,
        name: &QueueName,
        old: &Definition,
        patch: &Patch,
    ) -> Result<Definition, Refused> {
        self.redeclared(name, old, patch).map(|(new, patch)| new.with_choices(&patch))
    }

    /// Returns a definition with the values of a declaration, and those of them that have counted.
    fn redeclared(
        &self,
        name: &QueueName,
        old: &Definition,
        patch: &Patch,
    ) -> Result<(Definition, Patch), Refused> {
        let patch = old.without_superseded(&self.resolve(name, old, patch)?, patch);
        Ok((self.resolve(name, old, &patch)?.after_declaration(old), patch))
    }

    /// Returns true if a declaration can still give the queue other options. A consumer that starts
    /// before its application creates the queue with the defaults, and waits for its first message.
    pub fn awaits_options(&self, id: QueueId) -> bool {
        self.catalog.get(id).is_ok_and(|queue| {
            // A pool that still loads its code has no subscription, but waits for cancelled jobs.
            let mut waits = queue.groups.iter().map(|(_, group)| &group.waits);
            let has_consumer = waits.any(|it| it.takes > 0 || it.subscriptions > 0)
                || self.sleepers.first_of(&(id.slot() as u32, Event::Watched)).is_some();
            has_consumer
                && queue.counters.puts == 0
                && self.definition_of(id) == Ok(self.default_definition(&queue.name))
        })
    }

    /// Returns a definition with the values of a patch, if a queue with this name can have it.
    pub fn resolve(
        &self,
        name: &QueueName,
        old: &Definition,
        patch: &Patch,
    ) -> Result<Definition, Refused> {
        let mut new = old.clone().patched(patch).map_err(invalid)?;
        for rate in [&mut new.features.rate, &mut new.features.tenant_rate] {
            if !rate.is_empty() && interval_ns(rate).map_err(invalid)? == 0 {
                rate.clear();
            }
        }
        // An earlier version may have stored another default, which has had no effect so far.
        let begins_to_spread = old.options.spread <= 1 && new.options.spread > 1;
        if begins_to_spread && patch.get("spread_order").is_none() {
            new.options.spread_order = defaults_for(name, self.catalog.defaults()).spread_order;
        }
        if has_no_jobs(name) && new.features != old.features && new.has_features() {
            return Err(invalid(
                "the queues of dead letters and of workflows have no limits or job control: set \
                 them on the queues in which the jobs run",
            ));
        }
        // Only SQS allows this, since AWS does.
        let target = new.features.dead_letters.as_deref();
        if target == Some(name.as_str()) && target != old.features.dead_letters.as_deref() {
            return Err(invalid("a queue cannot get its own dead letters"));
        }
        if new.options.level != old.options.level {
            new.options = self.catalog.with_level(new.options, old.options.level)?;
        }
        if new.features.settings_json() != old.features.settings_json() {
            new.features.revision += 1;
        }
        check(name, &new)?;
        Ok(new)
    }

    /// Gives a queue a definition, or changes nothing. Visits the leases and tenants of the queue
    /// if its limits change.
    pub fn define(&mut self, id: QueueId, new: Definition, now: Now) -> Result<(), Rejection> {
        let (old, slot) = (self.definition_of(id)?, id.slot() as u32);
        check(&self.catalog.at(slot).name, &new)?;
        let claim = self.claim_for_features(id, &old.features, &new.features)?;
        if new.options != old.options {
            // A directory from a cluster keeps a level that this server could not give.
            let is_same = new.options.level == old.options.level;
            let level = if is_same { Level::Memory } else { new.options.level };
            self.alter(id, QueueOptions { level, ..new.options }, now)?;
        }
        if new.features == old.features {
            return Ok(());
        }
        self.on_defined(id, &old.features, new.features, now);
        claim.spend();
        Ok(())
    }

    /// Notes that an administrator has named the limits on messages or bytes that a queue has now.
    pub fn choose_limits(&mut self, id: QueueId) -> Result<(), Rejection> {
        let queue = self.catalog.get_mut(id)?;
        // The limits of a queue in memory are never lifted.
        if !queue.options.level.is_memory() && !queue.has_chosen_limits {
            queue.has_chosen_limits = true;
            queue.known_rare().iter().for_each(|rare| rare.settings_bytes.set(None));
            self.record_settings(id.slot() as u32);
        }
        Ok(())
    }

    /// Lets the disk limit a stored queue that has the built-in limits on messages and bytes,
    /// unless they were chosen. Returns true if this has changed the queue.
    pub fn lift_limits(&mut self, id: QueueId, now: Now) -> Result<bool, Rejection> {
        let (queue, mut new) = (self.catalog.get(id)?, self.definition_of(id)?);
        lift_default_limits(&mut new.options);
        let lifts = !queue.has_chosen_limits
            && new.options != queue.options
            && [new.options.messages_max, new.options.bytes_max] == [UNLIMITED; 2];
        if lifts {
            self.define(id, new, now)?;
        }
        Ok(lifts)
    }

    pub(crate) fn record_settings(&mut self, slot: u32) {
        let settings = &self.catalog.at(slot).settings_json();
        self.segments.changes.record(|| Change::Settings { queue: slot, settings });
    }

    /// Returns the controls of a queue.
    pub fn controls(&self, id: QueueId) -> Result<Controls, Rejection> {
        Ok(self.catalog.get(id)?.features().map(Features::controls).unwrap_or_default())
    }
}

fn check(name: &QueueName, new: &Definition) -> Result<(), Rejection> {
    fit(name, new.options)?;
    new.features.dead_letters.as_deref().map(QueueName::new).transpose()?;
    (new.features.settings_json().len() <= JSON_BYTES_MAX).then_some(()).ok_or(TOO_LONG)
}

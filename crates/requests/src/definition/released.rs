//! Converts definitions to and from the forms that released clients and stored data have.

use serde_json::Value as Json;

use super::{Definition, Features, Patch, QueueOption};
use crate::queues::{Definition as OfSqs, Settings};
use crate::words::{Controls, from_json, to_json};

impl From<&Controls> for Patch {
    fn from(controls: &Controls) -> Self {
        from_json(&to_json(controls)).expect("controls are numbers, switches and texts")
    }
}

impl QueueOption {
    /// Returns true if [`Controls`] has this option. It gets no new ones.
    pub fn is_control(&self) -> bool {
        from_json::<Controls>(&format!(r#"{{"{}":null}}"#, self.name)).is_ok()
    }
}

impl Features {
    /// Returns the controls that are set.
    pub fn controls(&self) -> Controls {
        let key_batches = self.key_batches.then_some(true);
        Controls { dead_letters: self.dead_letters.clone(), key_batches, ..self.limits() }
    }

    /// Returns the features that the change `Controlled` stores.
    pub fn limits(&self) -> Controls {
        Controls {
            rate: Some(self.rate.clone()).filter(|it| !it.is_empty()),
            concurrency: Some(self.concurrency).filter(|it| *it > 0),
            tenant_rate: Some(self.tenant_rate.clone()).filter(|it| !it.is_empty()),
            tenant_concurrency: Some(self.tenant_concurrency).filter(|it| *it > 0),
            track_ms: Some(self.track_ms).filter(|it| *it > 0),
            ..Controls::default()
        }
    }

    /// Replaces the features that [`Features::limits`] returns.
    pub fn with_limits(self, limits: Controls) -> Self {
        Self {
            rate: limits.rate.unwrap_or_default(),
            concurrency: limits.concurrency.unwrap_or_default(),
            tenant_rate: limits.tenant_rate.unwrap_or_default(),
            tenant_concurrency: limits.tenant_concurrency.unwrap_or_default(),
            track_ms: limits.track_ms.unwrap_or_default(),
            ..self
        }
    }

    /// Returns the JSON of all other features, which the change `Settings` stores. It leaves out
    /// those that are off, so earlier versions can read it while newer features are not used.
    pub fn settings_json(&self) -> String {
        let json = |it: Self| serde_json::to_value(it).expect("all keys are texts");
        let (mut all, off) =
            (json(self.clone().with_limits(Controls::default())), json(Self::default()));
        if let Json::Object(fields) = &mut all {
            fields.retain(|name, value| off[name] != *value);
        }
        all.to_string()
    }
}

impl Definition {
    /// Returns the part that SQS reads and replaces.
    pub fn of_sqs(self) -> OfSqs {
        let Features { revision, dead_letters, key_batches, retries_by_timeout, labels, .. } =
            self.features;
        OfSqs {
            lease_ms: self.options.lease_ms,
            ttl_ms: self.options.ttl_ms,
            deliveries_max: self.options.deliveries_max,
            dedup_ms: self.options.dedup_ms,
            settings: Settings { revision, dead_letters, key_batches, retries_by_timeout, labels },
        }
    }

    /// Replaces that part, and counts a revision.
    pub fn with_sqs(mut self, new: OfSqs) -> Result<Self, String> {
        let Settings { dead_letters, key_batches, retries_by_timeout, labels, .. } = new.settings;
        let revision = self.features.revision + 1;
        self.features = Features {
            revision,
            dead_letters,
            key_batches,
            retries_by_timeout,
            labels,
            ..self.features
        };
        let patch = Patch::new()
            .with("lease_ms", u64::from(new.lease_ms))
            .with("ttl_ms", new.ttl_ms)
            .with("deliveries_max", u64::from(new.deliveries_max))
            .with("dedup_ms", u64::from(new.dedup_ms));
        self.patched(&patch)
    }
}

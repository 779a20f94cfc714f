//! Remembers which options of a queue were chosen explicitly, so that nothing implicit replaces
//! them. The facts are labels of the queue, which all versions store.

use ringway_protocol::QueueOptions;

use super::{Definition, Features, OPTIONS, Patch, QueueOption};

/// With the name of a feature, this label has the declared value that an alteration has replaced.
const SUPERSEDED: &str = "ringway-superseded-";
/// This label says that `deliveries_max` was chosen, although it has the built-in value.
pub const CHOSEN_DELIVERIES: &str = "ringway-chosen-deliveries";
/// In the queue of a workflow, this label has the queues that have got its steps, oldest first. If
/// one of them is missing, it was deleted on purpose.
const STEP_QUEUES: &str = "ringway-step-queues";
/// Maximum bytes of that label. The queues of any one definition fit.
const STEP_QUEUES_BYTES_MAX: usize = 32 << 10;

fn label_of(option: &QueueOption) -> String {
    format!("{SUPERSEDED}{}", option.name)
}

/// Returns true for the name of such a label.
pub fn is_choice(label: &str) -> bool {
    label.starts_with(SUPERSEDED) || label == CHOSEN_DELIVERIES || label == STEP_QUEUES
}

/// Returns the most attempts that any job of a queue has.
#[inline]
pub fn attempts_ceiling(options: &QueueOptions, features: Option<&Features>) -> u32 {
    let is_chosen = options.deliveries_max != QueueOptions::default().deliveries_max
        || features.is_some_and(|it| it.labels.contains_key(CHOSEN_DELIVERIES));
    if is_chosen && options.deliveries_max > 0 { options.deliveries_max } else { u32::MAX }
}

impl Definition {
    /// Notes that a request has named the options of a patch.
    pub fn with_choices(mut self, patch: &Patch) -> Self {
        if self.options.deliveries_max != QueueOptions::default().deliveries_max {
            self.features.labels.remove(CHOSEN_DELIVERIES);
        } else if patch.get("deliveries_max").is_some() {
            self.features.labels.insert(CHOSEN_DELIVERIES.into(), "1".into());
        }
        self
    }

    /// Notes the values that an alteration of `old` replaces. They are the declared ones, unless
    /// an earlier alteration has set them.
    pub fn after_alteration(mut self, old: &Self) -> Self {
        for option in self.changed_features(old) {
            let (label, before) = (label_of(option), option.of(old));
            match self.features.labels.get(&label) {
                Some(declared) if *declared == option.of(&self).to_string() => {
                    self.features.labels.remove(&label);
                }
                Some(_) => {}
                None => _ = self.features.labels.insert(label, before.to_string()),
            }
        }
        self
    }

    /// Returns a declaration without the values that were altered since the same declaration.
    /// `declared` is this definition with the whole patch. A strict queue refuses them instead.
    pub fn without_superseded(&self, declared: &Self, patch: &Patch) -> Patch {
        let labels = (!self.features.strict_declare).then_some(&self.features.labels);
        let superseded = |option: &QueueOption| labels?.get(&label_of(option));
        patch.only(|it| superseded(it).is_none_or(|old| *old != it.of(declared).to_string()))
    }

    /// Forgets the alterations that a changed declaration replaces.
    pub fn after_declaration(mut self, old: &Self) -> Self {
        for option in self.changed_features(old) {
            self.features.labels.remove(&label_of(option));
        }
        self
    }

    fn changed_features(&self, old: &Self) -> Vec<&'static QueueOption> {
        OPTIONS.iter().filter(|it| it.is_feature() && it.of(self) != it.of(old)).collect()
    }
}

impl Features {
    /// Returns true if the workflow of this queue has sent a step to the queue with this name.
    pub fn has_sent_to(&self, queue: &str) -> bool {
        self.labels.get(STEP_QUEUES).is_some_and(|all| all.split(' ').any(|it| it == queue))
    }

    /// Returns them after the first step for a queue.
    pub fn after_step_to(mut self, queue: &str) -> Self {
        let all = self.labels.entry(STEP_QUEUES.into()).or_default();
        *all = format!("{all} {queue}").trim_start().into();
        while all.len() > STEP_QUEUES_BYTES_MAX {
            all.drain(..all.find(' ').map_or(all.len(), |at| at + 1));
        }
        self
    }

    /// Returns them without the labels of this module, which switch no feature on.
    pub fn without_choices(mut self) -> Self {
        self.labels.retain(|name, _| !is_choice(name));
        self
    }
}

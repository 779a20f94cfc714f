//! Draws values for the rows of the table of options, by their types.

use ringway_protocol::QueueOptions;
use ringway_requests::definition::{Definition, Patch, QueueOption, Type, Value};

use super::Draw;

/// The options for whose end the drain has to wait, so that they stay short.
const AWAITED: [&str; 4] = ["lease_ms", "wait_max_ms", "backoff_ms", "backoff_max_ms"];

impl Draw<'_> {
    /// Returns values for a few of the run's options.
    pub(super) fn patch(&mut self) -> Patch {
        let options = &self.plan.options;
        let chosen = if options.is_empty() { Vec::new() } else { self.chance.few(options, 3) };
        chosen.into_iter().fold(Patch::new(), |patch, it| patch.with(it.name, self.value(it)))
    }

    pub(super) fn options(&mut self) -> QueueOptions {
        Definition::default().patched(&self.patch()).unwrap_or_default().options
    }

    pub(super) fn value(&mut self, option: &QueueOption) -> Value {
        if self.chance.once_in(5) {
            return option.default_value();
        }
        let (few, short_ms) = (self.chance.magnitude(8) as u64, u64::from(self.short_ms()));
        match option.kind {
            Type::Duration(..) if AWAITED.contains(&option.name) => short_ms.into(),
            Type::Duration(_, most) => self.chance.pick(&[short_ms, 3_600_000, most]).into(),
            Type::Count(least, most) => self.chance.pick(&[least, few, few, few, most]).into(),
            Type::Size(least, most) => self.chance.pick(&[least, least + 200 * few, most]).into(),
            Type::Switch => true.into(),
            Type::Choice(words) => self.chance.pick(words).0.into(),
            Type::Rate => self.chance.pick(&["3/h", "2/s", "500/s", "100000/s"]).into(),
            Type::Queue => self.name().into(),
        }
    }
}

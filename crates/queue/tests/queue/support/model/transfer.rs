//! Transfers: an acknowledgement and a put in one step.

use super::{Model, Result};
use crate::support::clock::Clock;
use crate::support::outcome::Outcome;
use crate::support::words::Words;

impl Model {
    /// `transfer QUEUE LEASE RANGE... to TARGET PAYLOAD...`
    pub(super) fn transfer(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let to = words.plain().iter().position(|word| *word == "to").expect("to");
        let specs = words.specs(to + 2, &mut self.numbers, Clock::START_MS);
        let number = self.queue_number(words.word(0))?;
        let lease = self.lease(words.word(1));
        let all = lease.map_or(1, |lease| self.leases[lease].messages.len() as u32);
        let (verdicts, indices) = self.check_ranges(number, lease, &words.ranges(2, all));
        let target = self.queue_number(words.word(to + 1))?;
        let Some(lease) = lease.filter(|_| verdicts.stale + verdicts.unknown == 0) else {
            return Err("Stale");
        };
        self.putter = (target == number).then_some(self.leases[lease].client);
        let runs = self.put_at_once(target, &specs, words.producer());
        self.putter = None;
        let runs = runs.inspect_err(|code| {
            let full = ["QueueFull", "TooLarge"].contains(code);
            self.queue_mut(target).counts.add("refused", if full { specs.len() as u64 } else { 0 });
        })?;
        let group = self.leases[lease].group.clone();
        self.queue_mut(number).group_mut(&group).counts.add("acks", indices.len() as u64);
        self.settle_messages(lease, &indices, None);
        Ok(Outcome::text(format!("{} settled, {}", indices.len(), Outcome::Put(runs))))
    }
}

//! What operators do: purge, delete, pause, rename, remove and move. Also a check of fair shares.

use std::collections::BTreeSet;

use super::deliver::Terms;
use super::queue::{SCHEDULED, priority_of};
use super::{Model, Result};
use crate::support::options::Policy;
use crate::support::outcome::Outcome;
use crate::support::spec::is_of_dead_letter;
use crate::support::words::{Words, sequence_of};

/// The position of a message in the order of delivery: by priority, then by sequence.
fn urgency(sequence: u64) -> (usize, u64) {
    (SCHEDULED - priority_of(sequence), sequence)
}

impl Model {
    /// Drops all messages of each group that are neither leased nor delayed.
    pub(super) fn purge(&mut self, words: &Words<'_>, real: Option<&Outcome>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let queue = self.queue_mut(number);
        // A purge also drops expired messages that the store has not noticed yet.
        let (overdue, _) = queue.overdue();
        for (name, count) in std::mem::take(&mut queue.unnoticed) {
            let counts = &mut queue.group_mut(&name).counts;
            counts.take_away("expired", count);
            counts.add("purged", count);
        }
        queue.overdue.clear();
        let before = queue.live().len();
        let names: Vec<String> = queue.groups.keys().cloned().collect();
        for name in names {
            let group = queue.group_mut(&name);
            let pending: Vec<u64> = group
                .pending
                .iter()
                .filter(|(_, pending)| pending.waits())
                .map(|(sequence, _)| *sequence)
                .collect();
            group.counts.add("purged", pending.len() as u64);
            for sequence in pending {
                queue.done(&name, sequence);
                // Purged messages are not kept for replay.
                if !queue.is_live(sequence) {
                    queue.messages.remove(&sequence);
                }
            }
        }
        let purged = before - queue.live().len();
        Ok(count_with_expired(purged, overdue, real))
    }

    pub(super) fn delete(&mut self, words: &Words<'_>, real: Option<&Outcome>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let (overdue, _) = self.queue(number).overdue();
        Ok(count_with_expired(self.delete_queue(number), overdue, real))
    }

    /// Removes a queue and returns the number of its messages.
    pub(super) fn delete_queue(&mut self, number: usize) -> usize {
        for group in self.queue(number).groups.keys().cloned().collect::<Vec<_>>() {
            self.end_group_requests(number, &group, "NoSuchQueue");
        }
        let queue = self.queues.remove(&number).expect("the queue was looked up before");
        for request in &queue.held {
            self.requests[*request].ended = true;
            self.due.push_back((*request, Outcome::refused("NoSuchQueue")));
        }
        queue.live().len()
    }

    /// `pause QUEUE puts|takes|both|none`
    pub(super) fn pause(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let what = words.word(1);
        let queue = self.queue_mut(number);
        queue.pauses_puts = matches!(what, "puts" | "both");
        queue.pauses_takes = matches!(what, "takes" | "both");
        Ok(Outcome::ok())
    }

    pub(super) fn rename(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let name = crate::support::words::expand(words.word(1));
        super::admit::check_name(&name)?;
        if self.find(&name).is_some_and(|other| other != number) {
            return Err("Conflict");
        }
        super::admit::check_options(&name, &self.queue(number).options)?;
        let before = self.queue(number).name.clone();
        if before == name {
            return Ok(Outcome::ok());
        }
        // The dead-letter queue is renamed as well.
        let dead_letters = self.find(&format!("{before}.dead"));
        let dead_letters_name = format!("{name}.dead");
        if dead_letters.is_some()
            && (dead_letters_name.len() > 255 || self.find(&dead_letters_name).is_some())
        {
            return Err("Conflict");
        }
        self.set_name(number, &name);
        if let Some(dead_letters) = dead_letters {
            self.set_name(dead_letters, &dead_letters_name);
        }
        Ok(Outcome::ok())
    }

    fn set_name(&mut self, number: usize, name: &str) {
        name.clone_into(&mut self.queue_mut(number).name);
        for (known, other) in &mut self.known {
            if *other == number {
                name.clone_into(known);
            }
        }
    }

    /// `remove QUEUE SEQUENCE...`
    pub(super) fn remove(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let (mut removed, mut missing) = (0, 0);
        for word in &words.plain()[1..] {
            let sequence = sequence_of(word);
            let queue = self.queue_mut(number);
            if !queue.is_live(sequence) || queue.is_leased(sequence) {
                missing += 1;
                continue;
            }
            removed += 1;
            if priority_of(sequence) == SCHEDULED {
                queue.counts.add("removed", 1);
            }
            for name in queue.remove(sequence) {
                queue.group_mut(&name).counts.add("removed", 1);
            }
        }
        Ok(Outcome::text(format!("{removed} removed, {missing} missing")))
    }

    /// `move QUEUE to TARGET|origin [limit=N] [group=NAME] [redrive] [filter=HEADER:VALUE]`
    pub(super) fn move_messages(
        &mut self,
        words: &Words<'_>,
        real: Option<&Outcome>,
    ) -> Result<Outcome> {
        let (number, group) = self.queue_and_group(words)?;
        let limit = words.number("limit", 1024) as usize;
        if words.word(2) != "origin" {
            self.queue_number(words.word(2))?;
        }
        let mut selected = Vec::from_iter(self.queue(number).group(&group).pending.clone());
        selected.retain(|(sequence, it)| !it.keeps_place && self.passes(number, *sequence, words));
        // The key of a pending letter is free.
        selected.retain(|(_, it)| it.letter.is_none());
        selected.sort_by_key(|(sequence, _)| urgency(*sequence));
        let (mut moved, mut refused, mut behind_refused, mut returned) = (0, 0, 0, Vec::new());
        // No message passes a selected one of its key that is in flight, or that was refused.
        let (mut in_flight, mut refused_keys) = (BTreeSet::new(), BTreeSet::new());
        for (sequence, pending) in selected {
            let key = self.queue(number).messages[&sequence].spec.key.clone();
            let is_among = |keys: &BTreeSet<_>| key.as_ref().is_some_and(|it| keys.contains(it));
            if moved + refused == limit {
                break;
            } else if !pending.waits() || is_among(&in_flight) {
                in_flight.extend(key);
            } else if !is_among(&refused_keys) && self.move_one(number, &group, sequence, words) {
                moved += 1;
            } else {
                refused += 1;
                behind_refused += usize::from(is_among(&refused_keys));
                refused_keys.extend(key);
                returned.push(sequence);
            }
        }
        self.note_suspects(number, &group, &returned);
        // The store reports more messages if it has not examined all sequences.
        let says_more = real.is_some_and(|real| real.to_string().ends_with(", more"));
        let has_more = || !self.queue(number).group(&group).pending.is_empty();
        let more = moved + refused == limit && (says_more || real.is_none() && has_more());
        let more = if more { ", more" } else { "" };
        // `move_within` counts only leased messages. A later portion leases none of a refused key.
        let with = |refused| Outcome::text(format!("{moved} moved, {refused} refused{more}"));
        let really = (refused - behind_refused..refused).map(with).find(|it| Some(it) == real);
        Ok(really.unwrap_or_else(|| with(refused)))
    }

    /// Returns true if a message has the header that the move asks for.
    fn passes(&self, number: usize, sequence: u64, words: &Words<'_>) -> bool {
        let filter = words.get("filter").map(|f| f.split_once(':').expect("HEADER:VALUE"));
        let headers = &self.queue(number).messages[&sequence].spec.headers;
        filter.is_none_or(|(name, value)| {
            headers.iter().any(|(n, v)| n == name && v == value.as_bytes())
        })
    }

    fn move_one(&mut self, number: usize, group: &str, sequence: u64, words: &Words<'_>) -> bool {
        let mut spec = self.queue(number).messages[&sequence].spec.clone();
        let said = spec.headers.iter().find(|(name, _)| name == "ringway-queue");
        let origin = said.map(|(_, value)| String::from_utf8_lossy(value).into_owned());
        let named = origin.clone();
        let target = match words.word(2) {
            // After the queue was renamed, its dead letters still contain its old name.
            "origin" => named.and_then(|name| {
                let base = self.queue(number).name.strip_suffix(".dead").map(str::to_owned);
                self.find(&name).or_else(|| self.find(&base?))
            }),
            name => self.find(name),
        };
        if words.has("redrive") {
            spec.headers.retain(|(name, _)| !is_of_dead_letter(name));
        }
        let spec = spec.moved();
        let Some(target) = target.filter(|target| *target != number) else { return false };
        let returns = words.word(2) == "origin"
            || origin.as_ref() == Some(&self.queue(target).name)
            || self.queue(number).name == format!("{}.dead", self.queue(target).name);
        let only = self.queue(number).messages[&sequence].spec.group_of_dead_letter();
        let only = only.filter(|_| returns);
        if only.as_ref().is_some_and(|only| !self.queue(target).groups.contains_key(only)) {
            return false;
        }
        let policy = self.queue(target).options.policy;
        if words.has("redrive") && policy == Policy::DropOldest {
            self.queue_mut(target).options.policy = Policy::Reject;
        }
        let outcome = self.put_at_once(target, &[spec], None);
        self.queue_mut(target).options.policy = policy;
        let stored = match outcome {
            Ok(runs) => runs[0].first,
            Err(code) => {
                let full = u64::from(["QueueFull", "TooLarge"].contains(&code));
                self.queue_mut(target).counts.add("refused", full);
                return false;
            }
        };
        if let Some(only) = only {
            let others = self.queue(target).groups.keys().filter(|name| **name != only);
            let others: Vec<String> = others.cloned().collect();
            others.iter().for_each(|name| self.queue_mut(target).done(name, stored));
        }
        let queue = self.queue_mut(number);
        queue.done(group, sequence);
        queue.group_mut(group).counts.add("removed", 1);
        queue.counts.add("moved_out", 1);
        true
    }

    /// `share QUEUE N LETTER LOW HIGH`: takes N messages one by one, acknowledged at once. The
    /// outcome is `yes` if between LOW and HIGH of them begin with LETTER.
    pub(super) fn share(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let (number, group) = self.queue_and_group(words)?;
        let (mut count, wanted) = (0, words.word(2));
        for _ in 0..words.word(1).parse::<u32>().expect("a number") {
            let terms = Terms {
                messages_max: 1,
                fair_share: 1,
                bytes_max: u64::MAX,
                lease_ms: None,
                subscription: None,
                client: words.client(),
                reserved: 0,
            };
            let (delivery, _) = self.deliver(number, &group, terms, None);
            count += delivery.messages.iter().filter(|m| m.text.starts_with(wanted)).count();
        }
        let [low, high] = [3, 4].map(|at| words.word(at).parse::<usize>().expect("a number"));
        Ok(Outcome::text(if (low..=high).contains(&count) {
            "yes".into()
        } else {
            format!("no, {count}")
        }))
    }
}

/// A number of messages. The store's number is accepted if it includes up to `overdue` expired
/// ones.
fn count_with_expired(count: usize, overdue: u64, real: Option<&Outcome>) -> Outcome {
    let more = |extra: u64| Outcome::text(count as u64 + extra);
    let really = (0..=overdue).map(more).find(|outcome| Some(outcome) == real);
    really.unwrap_or(more(0))
}

//! Consumer groups: create, alter, delete and list.

use std::collections::BTreeSet;

use super::queue::{Group, Pending, SCHEDULED, priority_of};
use super::{Model, Result};
use crate::support::clock::Clock;
use crate::support::outcome::Outcome;
use crate::support::words::{Words, expand, sequence_of};

impl Model {
    /// `group create|alter|delete QUEUE NAME ...`
    pub(super) fn change_group(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let number = self.queue_number(words.word(1))?;
        let name = expand(words.word(2));
        let flags = (words.has("paused"), words.has("single"));
        let known = self.queue(number).groups.get(&name);
        let known = known.map(|group| (group.paused, group.single_active));
        match (words.word(0), known) {
            ("create", Some(known)) if known == flags || known == (true, flags.1) => {
                Ok(Outcome::text("exists"))
            }
            ("create", Some(_)) => Err("Conflict"),
            ("create", None) => {
                super::admit::check_name(&name)?;
                self.create_group(number, &name, words.get("start").unwrap_or("earliest"), flags);
                Ok(Outcome::text("created"))
            }
            (_, None) => Err("NoSuchGroup"),
            ("alter", Some(_)) => {
                let group = self.queue_mut(number).group_mut(&name);
                (group.paused, group.single_active) = flags;
                group.active = group.active.filter(|_| flags.1);
                group.active_leaves &= flags.1;
                self.choose_active_consumer(number, &name);
                Ok(Outcome::text("altered"))
            }
            (_, Some(_)) => self.delete_group(number, &name),
        }
    }

    fn create_group(&mut self, number: usize, name: &str, start: &str, flags: (bool, bool)) {
        let clock = self.clock;
        let queue = self.queue_mut(number);
        let mut group = Group { paused: flags.0, single_active: flags.1, ..Group::default() };
        let mut revived = Vec::new();
        for (sequence, message) in &queue.messages {
            let after = |(what, value): (&str, &str)| match what {
                "sequence" => *sequence >= sequence_of(value),
                // A start time refers to the wall clock as it is now.
                _ => {
                    let age_ms = clock.ns / 1_000_000 - message.put_ns / 1_000_000;
                    clock.wall_ms.saturating_sub(age_ms)
                        >= Clock::START_MS + value.parse::<u64>().expect("a time")
                }
            };
            let starts = match start {
                "earliest" => true,
                "latest" => false,
                other => after(other.split_once(':').expect("sequence:N or time:MS")),
            };
            if starts && priority_of(*sequence) != SCHEDULED {
                revived.extend((!queue.is_live(*sequence)).then_some(*sequence));
                group.pending.insert(*sequence, Pending::default());
            }
        }
        queue.groups.insert(name.into(), group);
        for sequence in revived {
            queue.messages.get_mut(&sequence).expect("the message is kept").revived = true;
        }
    }

    /// A new group also gets expired messages that the store still holds, because it has not
    /// noticed their expiry for another group. `shown` returns true for messages that the store
    /// shows to the new group.
    pub fn share_overdue(&mut self, name: &str, group: &str, shown: impl Fn(u64) -> bool) {
        let number = self.find(name).expect("a group was made there");
        let queue = self.queue_mut(number);
        let overdue = queue.overdue.iter().map(|(_, sequence, bytes)| (*sequence, *bytes));
        let overdue: BTreeSet<(u64, u64)> = overdue.filter(|(at, _)| shown(*at)).collect();
        for (sequence, bytes) in overdue {
            if !queue.group(group).pending.contains_key(&sequence) {
                queue.overdue.push((group.into(), sequence, bytes));
                queue.group_mut(group).counts.add("expired", 1);
            }
        }
    }

    fn delete_group(&mut self, number: usize, name: &str) -> Result<Outcome> {
        if self.queue(number).groups.len() == 1 {
            return Err("Conflict");
        }
        self.end_group_requests(number, name, "NoSuchGroup");
        let queue = self.queue_mut(number);
        let group = queue.groups.remove(name).expect("the group was looked up before");
        queue.overdue.retain(|(of, ..)| of != name);
        let unnoticed = queue.unnoticed.remove(name).unwrap_or(0);
        queue.counts.join(&group.counts);
        queue.counts.take_away("expired", unnoticed);
        group.pending.keys().for_each(|sequence| queue.forget_if_done(*sequence));
        Ok(Outcome::text("deleted"))
    }

    /// Ends the leases of a group, and refuses its waiting requests with `code`.
    pub(super) fn end_group_requests(&mut self, number: usize, name: &str, code: &'static str) {
        for lease in &mut self.leases {
            if lease.queue == number && lease.group == name {
                lease.alive = false;
            }
        }
        for request in self.queue(number).group(name).turn.clone() {
            self.remove_request(request);
            self.due.push_back((request, Outcome::refused(code)));
        }
    }

    /// `groups QUEUE [COLUMN...]`: the names in alphabetical order, each with its figures.
    pub(super) fn list_groups(&self, words: &Words<'_>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let queue = self.queue(number);
        let entry = |name: &String| {
            let columns = words.plain()[1..].iter();
            let figures: Vec<_> =
                columns.map(|column| self.group_text(number, name, column)).collect();
            format!("{name} {}", figures.join(" ")).trim_end().to_owned()
        };
        let entries: Vec<_> = queue.groups.keys().map(entry).collect();
        Ok(Outcome::text(entries.join(", ")))
    }
}

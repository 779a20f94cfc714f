//! Requests that change nothing: figures, and messages by their state.

use super::queue::{Group, Queue, SCHEDULED, priority_of};
use super::{Kind, Model, Result};
use crate::support::clock::Clock;
use crate::support::outcome::Outcome;
use crate::support::words::{Words, cursor_of, sequence_of, sequence_text};
use ringway_protocol::Level;

impl Model {
    /// `stat QUEUE [group=NAME] COLUMN...`: figures, or `?` if the model does not know one.
    pub(super) fn stat(&self, words: &Words<'_>) -> Result<Outcome> {
        if words.word(0) == "all" {
            return Ok(Outcome::Undecided);
        }
        let number = self.queue_number(words.word(0))?;
        let figures = words.plain()[1..].iter().map(|column| match words.get("group") {
            Some(group) => self.group_text(number, group, column),
            None => self.figure(number, column).map_or("?".into(), |figure| figure.to_string()),
        });
        Ok(Outcome::text(figures.collect::<Vec<_>>().join(" ")))
    }

    pub(super) fn group_text(&self, number: usize, group: &str, column: &str) -> String {
        let figure = self.group_figure(number, group, column);
        figure.map_or("?".into(), |figure| figure.to_string())
    }

    /// A figure of a group, or `None` if the model does not know it.
    pub fn group_figure(&self, number: usize, group: &str, column: &str) -> Option<u64> {
        let queue = self.queue(number);
        let group_state = queue.group(group);
        let in_state = |state: &str| {
            let pending = group_state.pending.keys();
            pending.filter(|sequence| queue.state(group, **sequence) == state).count() as u64
        };
        let asking = |subscribed: bool| {
            let is = |request: &&usize| {
                matches!(self.requests[**request].kind, Kind::Subscription(_)) == subscribed
            };
            group_state.turn.iter().filter(is).count() as u64
        };
        Some(match column {
            "position" => return None,
            "ready" | "leased" | "blocked" | "delayed" => in_state(column),
            "waiting_takes" => asking(false),
            "subscriptions" => asking(true),
            column => group_state.counts.get(column),
        })
    }

    /// A figure of a queue, or `None` if the model does not know it.
    pub fn figure(&self, number: usize, column: &str) -> Option<u64> {
        let queue = self.queue(number);
        let live = || queue.live();
        Some(match column {
            "held_bytes" | "kept_messages" | "puts_per_second" | "acks_per_second" => return None,
            "held_put_bytes" | "oldest_age_ms" => return None,
            "live_bytes" => live().iter().map(|sequence| queue.messages[sequence].bytes).sum(),
            "messages" => live().len() as u64,
            // All queues of these tests are recorded.
            "level" => Level::Durable as u64,
            "scheduled" => {
                live().iter().filter(|sequence| priority_of(**sequence) == SCHEDULED).count() as u64
            }
            "groups" => queue.groups.len() as u64,
            "held_puts" => queue.held.len() as u64,
            "paused" => u64::from(queue.pauses_puts) + 2 * u64::from(queue.pauses_takes),
            "puts" | "refused" | "duplicates" | "moved_out" | "dead_letters_refused" => {
                queue.counts.get(column)
            }
            column => {
                let groups = queue.groups.keys();
                let own = groups.map(|group| self.group_figure(number, group, column));
                own.sum::<Option<u64>>()? + queue.counts.get(column)
            }
        })
    }

    /// `browse QUEUE STATE [group=NAME] [from=SEQUENCE] [limit=N]`
    pub(super) fn browse(&self, words: &Words<'_>) -> Result<Outcome> {
        let (number, group) = self.queue_and_group(words)?;
        let queue = self.queue(number);
        let state = words.word(1);
        let from = words.get("from").map(sequence_of);
        let from = from.map_or(0, |sequence| cursor_of(state, sequence));
        let limit = words.number("limit", 1024) as usize;
        let found = queue
            .messages
            .keys()
            .copied()
            .filter(|sequence| queue.state(&group, *sequence) == state)
            .filter(|sequence| cursor_of(state, *sequence) >= from);
        let mut found: Vec<u64> = found.collect();
        found.sort_by_key(|sequence| cursor_of(state, *sequence));
        let entry = |sequence: &u64| {
            let message = &queue.messages[sequence];
            let pending = queue.group(&group).pending.get(sequence).copied().unwrap_or_default();
            let lease = pending.lease.map(|lease| self.leases[lease].ends_ns);
            let due_ms = match message.due {
                Some(super::queue::Due::WallMs(ms)) => Some(ms),
                Some(super::queue::Due::Ns(ns)) => Some(self.clock.wall_at(ns)),
                None if pending.keeps_place || pending.letter.is_some() => None,
                None => pending.delayed_until_ns.or(lease).map(|ns| self.clock.wall_at(ns)),
            };
            let due = due_ms
                .map(|ms| format!("@{}", ms.wrapping_sub(Clock::START_MS) as i64))
                .unwrap_or_default();
            let text = message.spec.text(Clock::START_MS);
            let deliveries = match pending.deliveries {
                0 => String::new(),
                count => format!("#{count}"),
            };
            format!("{} {text}{deliveries}{due}", sequence_text(*sequence))
        };
        let entries: Vec<_> = found.iter().take(limit).map(entry).collect();
        let more = if found.len() > limit { ", more" } else { "" };
        let none = if entries.is_empty() { "none" } else { "" };
        Ok(Outcome::text(format!("{}{more}{none}", entries.join(", "))))
    }
}

impl Queue {
    /// The state of a message for a group, as browsing names it.
    pub fn state(&self, group: &str, sequence: u64) -> &'static str {
        let group_state = self.group(group);
        if priority_of(sequence) == SCHEDULED {
            return "scheduled";
        }
        match group_state.pending.get(&sequence) {
            None => "done",
            Some(pending) if pending.lease.is_some() => "leased",
            Some(pending) if pending.keeps_place => "ready",
            Some(pending) if pending.delayed_until_ns.is_some() => "delayed",
            Some(_) if self.is_blocked(group_state, sequence, &[]) => "blocked",
            Some(pending)
                if !(pending.is_suspect() && self.options.weighted)
                    && self.is_less_urgent(group_state, sequence) =>
            {
                "blocked"
            }
            Some(_) => "ready",
        }
    }

    /// Returns true if a message of the same key has a higher priority, so that a take gets that
    /// one.
    fn is_less_urgent(&self, group: &Group, sequence: u64) -> bool {
        let key = &self.messages[&sequence].spec.key;
        let mut urgent =
            group.pending.keys().filter(|other| priority_of(**other) > priority_of(sequence));
        let has_key = |other: &u64| self.messages[other].spec.key == *key;
        key.is_some() && urgent.any(|other| has_key(other) && group.pending[other].letter.is_none())
    }
}

//! Requests to the real store that change nothing: figures and listings.

use ringway_protocol::reply::{GROUP_COLUMNS, QUEUE_COLUMNS};

use super::{Real, Result};
use crate::support::outcome::Outcome;
use crate::support::words::Words;

const NS_PER_MS: u64 = 1_000_000;

impl Real {
    /// `stat QUEUE [group=NAME] COLUMN...`, `stat all`
    pub(super) fn stat(&self, words: &Words<'_>) -> Result<Outcome> {
        let name = words.word(0);
        if name == "all" {
            let (ready, leased) = self.store.ready_and_leased();
            return Ok(Outcome::text(format!("{ready} ready, {leased} leased")));
        }
        self.store.stat(self.queue(name), self.now())?;
        let figures = words.plain()[1..].iter().map(|column| match words.get("group") {
            Some(group) => self.group_figure(name, group, column).to_string(),
            None => self.figure(name, column).to_string(),
        });
        Ok(Outcome::text(figures.collect::<Vec<_>>().join(" ")))
    }

    /// The figures of an existing queue in the order of the columns.
    pub fn figures(&self, name: &str) -> [u64; QUEUE_COLUMNS.len()] {
        self.store.stat(self.queue(name), self.now()).expect("the queue is there")
    }

    /// The figure in one column of a queue.
    pub fn figure(&self, name: &str, column: &str) -> u64 {
        crate::support::figure(&self.figures(name), column)
    }

    /// The figures of an existing group, each with the name of its column.
    pub fn group_figures(&self, name: &str, group: &str) -> Vec<(&'static str, u64)> {
        let mut found = Vec::new();
        let visit = |_, _, known: &str, figures: &[u64]| {
            if known == group {
                found = GROUP_COLUMNS.into_iter().zip(figures.iter().copied()).collect();
            }
        };
        self.store.groups(self.queue(name), visit).expect("the queue is there");
        assert!(!found.is_empty(), "{name} has no group {group}");
        found
    }

    /// The figure in one column of a group.
    pub fn group_figure(&self, name: &str, group: &str, column: &str) -> u64 {
        let figures = self.group_figures(name, group);
        figures.into_iter().find(|(known, _)| *known == column).expect("a column").1
    }

    pub(super) fn list(&self, prefix: &str) -> Outcome {
        let mut entries = Vec::new();
        let mut from = Some(0);
        while let Some(slot) = from {
            from = self.store.list(slot, 2, prefix, &mut |entry| {
                entries.push(format!("{} {}/{}", entry.name, entry.ready, entry.leased));
            });
        }
        Outcome::text(if entries.is_empty() { "none".into() } else { entries.join(", ") })
    }

    /// The time of the next deadline since the start of the case.
    pub fn next_deadline(&self) -> Option<u64> {
        self.store.next_deadline().map(|ns| ns.saturating_sub(self.start_ns))
    }

    /// `next`: the time of the next deadline as text.
    pub(super) fn next(&self) -> Outcome {
        Outcome::text(match self.next_deadline() {
            Some(ns) => format!("{} ms", ns / NS_PER_MS),
            None => "never".into(),
        })
    }
}

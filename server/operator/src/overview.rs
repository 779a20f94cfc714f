//! Joins the pages of all shards to one verdict, and to one sorted list of queues.

use std::collections::{BTreeMap, BTreeSet};

use ringway_requests::attention::{Cause, Entry, Severity};
use ringway_requests::survey::{
    QUEUES_MAX, Rank, Ranked, SECTION_MAX, Section, Survey, Surveyed, Totals, id_of,
};
use ringway_requests::words::Ask;
use serde::Serialize;

use crate::{ITEM_BYTES, Server, control};

/// What needs attention.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Status {
    /// `healthy`, `warning` or `critical`.
    pub verdict: &'static str,
    /// The worst first.
    pub entries: Vec<Entry>,
    /// How many subjects have each cause, and how many of them `entries` leaves out.
    pub causes: BTreeMap<Cause, u64>,
    pub left_out: u64,
    /// How many more hosts of a cluster may fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spare_hosts: Option<i32>,
}

/// The status, and the queues that come first in an order.
#[derive(Debug, Default)]
pub struct Overview {
    pub status: Status,
    pub queues: Vec<Ranked>,
    /// Of all selected queues.
    pub totals: Totals,
    pub sections: [Section; 2],
    /// Where the list continues, if it is cut.
    pub next: Option<Rank>,
}

impl Status {
    /// Returns the status of a server that cannot be surveyed, with what its host knows.
    pub fn without_queues(mut entries: Vec<Entry>, why: &str, now_ms: u64) -> Self {
        if entries.iter().all(|entry| entry.cause != Cause::NotServing) {
            let text = format!("The queues are not served: {}.", why.trim_end_matches('.'));
            let remedy = "Check that the server runs and that its disk answers, and read its log";
            entries.push(Entry::new(Cause::NotServing, "server", &text, remedy).since(now_ms));
        }
        Self::of(entries, BTreeMap::new(), u32::MAX)
    }

    fn of(mut entries: Vec<Entry>, mut causes: BTreeMap<Cause, u64>, most: u32) -> Self {
        let counts = |entries: &[Entry]| {
            let mut counts = BTreeMap::<Cause, u64>::new();
            entries.iter().for_each(|entry| *counts.entry(entry.cause).or_default() += 1);
            counts
        };
        let described = counts(&entries);
        // All shards report their disk, and all parts their spread queue.
        entries.sort_by_key(|entry| (entry.cause, entry.since_ms));
        let mut seen = BTreeSet::new();
        entries.retain(|entry| seen.insert((entry.cause, entry.subject.clone())));
        for (cause, distinct) in counts(&entries) {
            let all = causes.entry(cause).or_default();
            *all = all.saturating_sub(described[&cause]) + distinct;
        }
        entries.sort_by_cached_key(|it| {
            (it.severity, it.cause, it.since_ms / 1_000, it.subject.clone())
        });
        entries.truncate(most as usize);
        let verdict = causes.keys().map(|it| it.severity()).min().map_or("healthy", Severity::name);
        Self {
            verdict,
            left_out: causes.values().sum::<u64>() - entries.len() as u64,
            entries,
            causes,
            spare_hosts: None,
        }
    }

    /// Returns the first entry, and how many follow.
    pub fn summary(&self) -> String {
        match (self.entries.first(), self.causes.values().sum::<u64>()) {
            (None, 0) => "Healthy".to_owned(),
            (None, all) => format!("{all} things need attention."),
            (Some(first), 0 | 1) => first.text.clone(),
            (Some(first), all) => format!("{} (and {} more)", first.text, all - 1),
        }
    }
}

/// Walks over all shards.
pub async fn read<S: Server>(server: &S, wanted: &Survey) -> Result<Overview, S::Error> {
    let mut all = walk(server, wanted).await?;
    while let queues @ 1.. = wanted.queues - all.queues.len() as u32
        && all.next.is_some()
    {
        let rest =
            walk(server, &Survey { queues, entries: 0, after: all.next, ..wanted.clone() }).await?;
        all.queues.extend(rest.queues);
        all.next = rest.next;
    }
    all.queues.sort_by(|a, b| (a.rank.0, a.rank.1, &a.name).cmp(&(b.rank.0, b.rank.1, &b.name)));
    let mut seen = BTreeSet::new();
    all.queues.retain(|queue| seen.insert(queue.id));
    Ok(all)
}

async fn walk<S: Server>(server: &S, wanted: &Survey) -> Result<Overview, S::Error> {
    let (most, mut all) = (wanted.queues.min(QUEUES_MAX) as usize, Surveyed::default());
    let (mut next, mut before, mut is_cut) = (Some((0, 0)), None, false);
    while let Some((partition, position)) = next {
        let ask = Ask::Survey(Survey { position, before, ..wanted.clone() }.into());
        let page: Surveyed = control(server, id_of(partition), &ask).await?;
        all.entries.extend(page.entries);
        all.spare_hosts = all.spare_hosts.or(page.spare_hosts);
        page.causes
            .iter()
            .for_each(|(cause, count)| *all.causes.entry(*cause).or_default() += count);
        all.totals = all.totals.zip(page.totals, u64::saturating_add);
        for (section, more) in all.sections.iter_mut().zip(page.sections) {
            section.count += more.count;
            section.first.extend(more.first);
            section.first.sort();
            section.first.dedup();
            section.first.truncate(SECTION_MAX);
        }
        all.queues.extend(page.queues);
        all.queues.sort_by(|one, other| one.rank.cmp(&other.rank));
        all.queues.truncate(most);
        is_cut = all.queues.len() == most;
        (next, before) =
            (page.next, all.queues.last().filter(|_| is_cut).map(|it| it.rank.clone()));
    }
    let Surveyed { entries, causes, queues, totals, sections, spare_hosts, .. } = all;
    server.hold(queues.iter().map(|queue| ITEM_BYTES + 2 * queue.name.len()).sum())?;
    let next = before.filter(|_| is_cut && totals.queues > most as u64);
    Ok(Overview {
        status: Status { spare_hosts, ..Status::of(entries, causes, wanted.entries) },
        queues,
        totals,
        sections,
        next,
    })
}

//! Shows operators all queues of a shard, in pages that read only the [gauges](Gauges).

mod consumers;
mod entries;
mod letters;

use std::collections::BTreeSet;

use ringway_protocol::QueueId;
use ringway_requests::attention::{Cause, Entry};
use ringway_requests::survey::{
    ENTRIES_MAX, Place, QUEUES_MAX, Rank, Ranked, SECTION_MAX, Sort, Survey, Surveyed,
};

pub use self::consumers::consumers;
use crate::clock::Now;
use crate::partitions::Partitions;
use crate::state::gauges::{Gauges, LEFT_SECONDS, second_of};
use crate::store::Store;
use crate::stores::Stores;

/// The rows that a page reads, and for how many of them a look at a queue counts.
const ROWS_MAX: usize = 1_024;
const ROWS_PER_QUEUE: usize = 8;
/// Queues of a shard that a survey reads before the accounts do, so that it shows recent requests.
const RENEWED_MAX: usize = 512;

/// What a user may know of the queues.
pub trait Sight {
    /// Returns true if no queue is hidden.
    fn shows_all(&self) -> bool;
    /// Returns true if the user may know of this queue.
    fn shows(&self, queue: &str) -> bool;
    /// Returns true if the user may read the ids and errors of all its jobs.
    fn shows_jobs(&self, queue: &str) -> bool;
    /// Returns the spread queue of which this is a further part.
    fn whole(&self, part: QueueId) -> Option<QueueId>;
}

/// Returns true if a walk reaches the shard of this place there.
pub fn begins_shard(partitions: Partitions, (partition, position): Place) -> bool {
    let shard = partitions.shard(partition.into());
    position == 0 && (0..partition.into()).all(|earlier| partitions.shard(earlier) != shard)
}

/// Returns where a walk continues after the shard of this partition.
pub fn next_shard(partitions: Partitions, partition: u8) -> Option<Place> {
    let (own, mut is_passed) = (partitions.shard(partition.into()), [false; 1 << u8::BITS]);
    let is_next = |partition: &usize| {
        is_passed[own] & !std::mem::replace(&mut is_passed[partitions.shard(*partition)], true)
    };
    (0..partitions.count()).find(is_next).map(|partition| (partition as u8, 0))
}

/// Visits the queues of a page. `visit` returns for how many rows its work counts.
fn walk<'a>(
    stores: &'a Stores,
    (first, mut position): Place,
    mut visit: impl FnMut(&'a Store, &'a Gauges, Place) -> usize,
) -> Option<Place> {
    let (partitions, mut work) = (stores.partitions(), 0);
    let own = partitions.shard(first.into());
    for partition in (first.into()..partitions.count()).filter(|it| partitions.shard(*it) == own) {
        let store = stores.get_at(partition);
        for row in store.catalog.gauges.get(position as usize..).unwrap_or_default() {
            let place = (partition as u8, position);
            if work >= ROWS_MAX {
                return Some(place);
            }
            work += if row.id == 0 { 1 } else { visit(store, row, place) };
            position += 1;
        }
        position = 0;
    }
    next_shard(partitions, first)
}

/// Reads the queues that have just changed. Call it when a walk reaches the shard.
pub fn catch_up(stores: &mut Stores, now: Now) {
    let changed = stores.iter().flat_map(|store| store.catalog.changed()).take(RENEWED_MAX);
    for id in Vec::from_iter(changed) {
        stores.of(id).renew_gauges(id.slot() as u32, now);
    }
}

/// Returns a page of a survey. After a start at `started_ms`, consumers get time to return.
pub fn page(
    stores: &Stores,
    partition: u8,
    ask: &Survey,
    sight: &dyn Sight,
    started_ms: u64,
    now: Now,
) -> Surveyed {
    let (mut page, mut ranked, mut troubles) = (Surveyed::default(), Vec::new(), Vec::new());
    let (now_s, search) = (second_of(now.ms()), ask.search.to_ascii_lowercase());
    let is_settled = now_s >= second_of(started_ms) + LEFT_SECONDS;
    let is_selective = !ask.prefix.is_empty() || !search.is_empty();
    let (shows_all, mut hidden) = (sight.shows_all(), BTreeSet::new());
    let needs_names = is_selective || !shows_all || ask.sort == Sort::Name;
    let wants_internal = ask.prefix.starts_with("ringway-") || search.starts_with("ringway-");
    let [after, before] = [&ask.after, &ask.before].map(|it| it.as_ref().map(borrowed));
    let next = walk(stores, (partition, ask.position), |store, row, place| {
        let (name, work) =
            if needs_names { (name_of(store, row), ROWS_PER_QUEUE) } else { ("", 1) };
        if row.is_internal && !(wants_internal && sight.shows(name)) {
            return work;
        }
        let causes = row.causes(now_s).filter(|it| is_settled || it.0 != Cause::Stuck);
        if !shows_all && !sight.shows(name) {
            hidden.extend(causes.map(|(cause, _)| cause));
            return work;
        }
        let mut worst = None;
        for (cause, from_s) in causes {
            troubles.push((cause, from_s, row.queue()));
            worst = worst.or(Some(cause));
        }
        if is_selective && !(name.starts_with(&ask.prefix) && contains(name, &search)) {
            return work;
        }
        let whole = sight.whole(row.queue());
        page.totals = page.totals.zip(row.totals(whole.is_none().into()), u64::wrapping_add);
        for (section, _) in page.sections.iter_mut().zip(row.sections).filter(|it| it.1) {
            section.count += u64::from(whole.is_none());
            if section.first.len() < SECTION_MAX << u8::from(worst.is_some()) {
                section.first.push((worst.is_none(), name_of(store, row).to_owned()));
            }
        }
        let class = worst.map_or(u8::MAX, |cause| cause as u8);
        let name = (ask.sort == Sort::Name).then_some(name);
        let place = u64::from(place.0) << 32 | u64::from(place.1);
        let rank = Rank(class, !figure(row, ask.sort, now_s), name, place);
        if (whole.is_none() || worst.is_some())
            && before.as_ref().is_none_or(|it| rank < *it)
            && after.as_ref().is_none_or(|it| rank > *it)
            && ask.queues > 0
        {
            ranked.push((rank, row.queue(), whole, worst));
        }
        work
    });
    troubles.iter().for_each(|(cause, ..)| *page.causes.entry(*cause).or_default() += 1);
    for (cause, from_s, id) in least(troubles, ask.entries.min(ENTRIES_MAX)) {
        page.entries.extend(entries::of(stores.get(id), id, cause, from_s, sight, now));
    }
    for cause in hidden {
        *page.causes.entry(cause).or_default() += 1;
        page.entries.push(Entry::hidden(cause, "other queues"));
    }
    for (Rank(class, figure, name, place), id, whole, cause) in
        least(ranked, ask.queues.min(QUEUES_MAX))
    {
        let rank = Rank(class, figure, name.unwrap_or_default().to_owned(), place);
        let name = stores.get(id).name(id).unwrap_or_default().to_owned();
        page.queues.push(Ranked { rank, name, id: whole.unwrap_or(id).0, cause });
    }
    Surveyed { next, ..page }
}

/// Returns the queue that has most of a shard's messages, and whether it could be spread.
pub fn busiest(stores: &Stores, now: Now) -> Option<(&str, bool)> {
    let (now_s, mut all) = (second_of(now.ms()), 0);
    let rate = |row: &Gauges| row.rates(now_s).map(u64::from).iter().sum::<u64>();
    let rows = stores.iter().flat_map(|store| &store.catalog.gauges);
    let (most, id) = rows.map(|row| (rate(row), row.queue())).inspect(|it| all += it.0).max()?;
    let queue = (2 * most > all).then(|| stores.get(id).catalog.get(id).ok())??;
    let is_plain = queue.control.is_none() && !stores.get(id).has_workflow(id);
    Some((queue.name.as_str(), is_plain && queue.options.spread < 2))
}

fn name_of<'a>(store: &'a Store, row: &Gauges) -> &'a str {
    store.name(row.queue()).unwrap_or_default()
}

/// An absent name is `None`, since comparing two empty texts took two thirds of a survey's time.
fn borrowed(rank: &Rank) -> Rank<Option<&str>> {
    Rank(rank.0, rank.1, Some(&*rank.2).filter(|name| !name.is_empty()), rank.3)
}

fn contains(name: &str, part: &str) -> bool {
    let is_it = |window: &[u8]| window.eq_ignore_ascii_case(part.as_bytes());
    part.is_empty() || name.as_bytes().windows(part.len()).any(is_it)
}

/// Returns the number by which a queue is sorted. Of equal queues, those in use come first.
#[inline]
fn figure(row: &Gauges, sort: Sort, now_s: u32) -> u64 {
    let figure = match sort {
        Sort::Name => return 0,
        Sort::Bytes => row.bytes,
        Sort::Ready => row.ready.into(),
        Sort::Leased => row.leased.into(),
        Sort::Later => row.later.into(),
        Sort::Oldest => row.oldest_s.wrapping_neg().into(),
        Sort::Puts => row.rates(now_s)[0].into(),
        Sort::Acks => row.rates(now_s)[1].into(),
    };
    let is_recent = row.used_s > 0 && now_s < row.used_s + 3_600;
    figure << 1
        | u64::from(is_recent || row.bytes > 0 || row.has_consumers || row.sections != [false; 2])
}

/// Returns so many of the least items, in any order.
fn least<T: Ord>(mut items: Vec<T>, count: u32) -> Vec<T> {
    if items.len() > count as usize {
        items.select_nth_unstable(count as usize);
        items.truncate(count as usize);
    }
    items
}

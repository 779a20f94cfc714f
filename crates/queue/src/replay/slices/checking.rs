//! In a [trial](crate::trials), compares each state that is written in slices with a whole replay.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use ringway_protocol::QueueId;

use super::survey::{Step, visit_steps};
use super::{Replay, Visit, ends};
use crate::clock::Now;
use crate::log::cache::{Key, StoredRun};
use crate::log::changes::Change;
use crate::log::changes::returned::unpack;
use crate::log::piece::Piece;
use crate::replay::record::Write;
use crate::state::dedup::window::Digest;
use crate::store::Store;

impl Replay<'_> {
    pub(super) fn write_checked(
        self,
        bytes: u64,
        write: Write<'_>,
        visit: Visit<'_>,
    ) -> io::Result<Vec<QueueId>> {
        let (mut sliced, mut whole, mut named) = (Vec::new(), Vec::new(), BTreeSet::new());
        let (queues, messages) = self.write_unchecked(
            bytes,
            &mut |part| io::Write::write_all(&mut sliced, part).and_then(|()| write(part)),
            &mut |run, bytes_of| {
                named.extend(payloads(run));
                visit(run, bytes_of);
            },
        )?;
        let append = &mut |part: &[u8]| io::Write::write_all(&mut whole, part);
        let (_, of_whole) = self.write_unchecked(u64::MAX, append, &mut |_, _| ())?;
        assert_eq!(messages, of_whole, "the messages of slices, then those of a whole replay");
        let stores = [sliced, whole].map(|it| self.store_with(&it).expect("a state fits"));
        let mut needed = BTreeSet::new();
        stores[0].visit_payloads(|run| needed.extend(payloads(run)));
        // The upload of a deleted queue keeps its place for one more checkpoint.
        named.retain(|it| !matches!(it.0, Key::Blob(_)) || needed.contains(it));
        assert_eq!(named, needed, "the payloads that slices name, then those of their state");
        assert_eq!(BTreeSet::from_iter(&queues), BTreeSet::from_iter(&stores[1].queue_ids()));
        let [sliced, whole] = stores.map(facts);
        let [extra, missing] = [sliced.difference(&whole), whole.difference(&sliced)]
            .map(|facts| Vec::from_iter(facts.take(8)));
        assert!(sliced == whole, "slices have {extra:#?}, and a whole replay has {missing:#?}");
        Ok(queues)
    }
}

/// Returns the positions of a run, or only the key of a blob or a part.
fn payloads(StoredRun { key, first, count }: StoredRun) -> impl Iterator<Item = (Key, u64)> {
    let is_whole = matches!(key, Key::Blob(..) | Key::Part(..));
    let positions = if is_whole { 0..1 } else { first..first + u64::from(count) };
    positions.map(move |position| (key, position))
}

/// Describes a state, however its messages are divided among segments and pieces.
fn facts(mut store: Store) -> BTreeSet<String> {
    store.shed_all_applied();
    let mut all = BTreeSet::from_iter(ends(&store).map(|end| format!("end {end:?}")));
    all.insert(format!("{:?}", store.segments.changes.now));
    for queue in store.catalog.iter() {
        if let Some(jobs) = queue.known_jobs() {
            for (index, slot) in jobs.latest_first(None).enumerate() {
                // No change depends on the order of the jobs that are only kept for their letters.
                let index = (!jobs[slot].is_kept).then_some(index);
                all.insert(format!("job {:?}", (queue.id, index, jobs[slot], jobs.label(slot))));
            }
        }
        for slot in queue.logs.iter().flat_map(|log| log.slots(&store.segments)) {
            let segment = &store.segments[slot];
            let runs = segment.stored_runs(0..segment.messages);
            for (index, origin) in runs.flat_map(|(at, count, first)| (at..at + count).zip(first..))
            {
                let sequence = segment.first_sequence + u64::from(index);
                let length = segment.span(segment.offset_of(sequence), 1);
                let stub = segment.outline().map(|outline| outline.stub(index).0);
                let fact = (queue.id, sequence, origin, segment.put_at_ms(sequence), length, stub);
                all.insert(format!("message {fact:?}"));
            }
        }
    }
    let (mut now, mut counts) = (Now::default(), BTreeMap::new());
    let mut add = |step: &Step<'_>| {
        describe(&store, step, counts.entry(step.slot).or_default(), &mut all);
        Ok(true)
    };
    let written = store.write_state(&mut |part| visit_steps(part, 0, &mut now, &mut add).map(drop));
    written.expect("it is written to memory");
    all
}

/// Adds the facts of a change. `ids` counts the deduplication ids of its queue.
fn describe(store: &Store, step: &Step<'_>, ids: &mut u64, all: &mut BTreeSet<String>) {
    let Step { change, slot, now, .. } = *step;
    let mut add = |fact: String| _ = all.insert(format!("{slot} {fact}"));
    let each = |it: Piece| {
        let sequences =
            (0..it.count).map(move |at| (!it.is_settled()).then(|| it.sequence + u64::from(at)));
        sequences.map(move |sequence| (sequence, it.deliveries, it.first_ms, it.losses))
    };
    match change {
        Change::Continued { .. }
        | Change::Outlined { .. }
        | Change::JobsEnded { .. }
        | Change::JobsLabelled { .. } => {}
        Change::Returned { queue, group, rows } => {
            for change in unpack(queue, group, rows).expect("it was just written") {
                describe(store, &Step { change, ..*step }, ids, all);
            }
        }
        // A pause that is over is dropped with some later one.
        Change::Paced { due_ns, .. } if due_ns / 1_000_000 <= store.time_ns() / 1_000_000 => {}
        // It does not matter whether the cursor has passed them.
        Change::Ready { messages: Piece { deliveries: 0, losses: 0, .. }, .. } => {}
        Change::Ready { group, messages, .. } => {
            each(messages).for_each(|it| add(format!("{group} ready {it:?}")));
        }
        Change::Delayed { group, messages, due_ns, .. } => {
            each(messages).for_each(|it| add(format!("{group} delayed {it:?} {due_ns}")));
        }
        Change::Condemned { group, messages, due_ns, reason, .. } => {
            each(messages).for_each(|it| add(format!("{group} dead {it:?} {due_ns} {reason}")));
        }
        Change::Done { group, sequence, count, .. } => {
            (sequence..).take(count as usize).for_each(|it| add(format!("{group} done {it}")));
        }
        Change::Leased { group, lease, ends_ns, messages, .. } => {
            let messages = messages.iter().flat_map(each).enumerate();
            messages.for_each(|it| add(format!("{group} {lease:?} {ends_ns} {it:?}")));
        }
        Change::Remembered { sequence, hashes, .. } => {
            let window = &store.catalog.at(slot).memory.as_ref().expect("it has ids").window;
            for (sequence, hash) in (sequence..).zip(hashes.as_chunks().0) {
                let found = window.find(Digest::from_bytes(*hash), store.time_ns() / 1_000_000);
                if found == Some(sequence) {
                    *ids += 1;
                    add(format!("id {ids} {hash:?} {sequence} {}", now.ms()));
                }
            }
        }
        Change::Numbered { .. } | Change::Forgot { .. } => add(format!("{change:?} {}", now.ms())),
        _ => add(format!("{change:?}")),
    }
}

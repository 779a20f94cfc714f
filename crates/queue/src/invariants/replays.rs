//! Describes the state of a store as a set of facts, so that tests can compare it with a replay of
//! its changes, or with its state before a refused request.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::Write;

use crate::log::changes::Change;
use crate::log::changes::job::Job;
use crate::log::logs::SCHEDULED;
use crate::log::piece::Piece;
use crate::replay::record::{Writer, runs, time_at, write_queue};
use crate::state::queue::Queue;
use crate::store::Store;

/// The most common facts that a difference is shown with.
const SHOWN_MAX: usize = 200;

type Facts = BTreeSet<String>;

impl Store {
    /// Panics unless `replay` has the same state. If it has [taken over](Store::lead), this
    /// includes the state that it has derived. The ends of leases may differ, since each start
    /// extends them.
    pub fn check_replay(&self, replay: &Self, how: &str) {
        assert_eq!(self.queue_ids(), replay.queue_ids(), "a store has the queues of its log");
        let has_derived = !replay.segments.changes.follows;
        for (own, replayed) in self.catalog.iter().zip(replay.catalog.iter()) {
            // A purge is recorded at once, and carried out over many turns.
            let is_purged = self.purges.iter().any(|purge| purge.queue == own.id);
            let has_messages = !own.options.level.is_memory() && !is_purged;
            let [live, logged] = [(self, own), (replay, replayed)].map(|(store, queue)| {
                let mut facts = definition(queue);
                if has_messages {
                    store.list_stored(queue, &mut facts);
                    list_history(queue, &mut facts);
                    has_derived.then(|| list_derived(queue, own.is_mortal(), &mut facts));
                }
                facts
            });
            let (name, more, less) = (own.name.as_str(), &live - &logged, &logged - &live);
            let [more, less] = [&more, &less].map(|it| Vec::from_iter(it.iter().take(5)));
            assert!(
                live == logged,
                "the queue {name} has {more:?}, and {how} {less:?}\nboth have {:#?}",
                Vec::from_iter(live.intersection(&logged).take(SHOWN_MAX))
            );
        }
    }

    /// Returns the state of all queues, without their counters, and without the history that any
    /// request may let them forget.
    pub fn facts(&self) -> Facts {
        let mut all = Facts::new();
        for queue in self.catalog.iter() {
            let mut facts = definition(queue);
            self.list_stored(queue, &mut facts);
            list_derived(queue, false, &mut facts);
            all.extend(facts.iter().map(|fact| format!("{}: {fact}", queue.name.as_str())));
        }
        all
    }

    fn list_stored(&self, queue: &Queue, facts: &mut Facts) {
        self.list_messages(queue, facts);
        let mut changes = Changes::default();
        let Ok(()) = self.write_workflow(queue.id.slot() as u32, |it| changes.add(it, facts));
        facts.insert(format!("instances {changes:?}"));
    }

    fn list_messages(&self, queue: &Queue, facts: &mut Facts) {
        let segments = &self.segments;
        for slot in queue.logs.iter().flat_map(|it| it.slots(segments)) {
            for (first, end, is_kept) in runs(&segments[slot]) {
                let (segment, state) = (&segments[slot], if is_kept { "kept" } else { "needed" });
                let piece = segments.piece(slot, first, (end - first) as u32);
                segment.for_each_traits(piece, |Piece { sequence, .. }, traits| {
                    let labels = [traits.id(), traits.ordered_by(), traits.tenant()];
                    let labels = labels.map(|it| it.unwrap_or_default().escape_ascii().to_string());
                    let put_ms = segment.put_at_ms(sequence);
                    facts.insert(format!(
                        "{sequence} {labels:?} was put at {put_ms}, and is {state}"
                    ));
                });
            }
        }
        for (index, group) in queue.groups.iter() {
            let mut add = |state: &str, piece: Piece| {
                let fact = |it| format!("{it} of {index}: {state}, {} times", piece.deliveries);
                facts.extend((piece.sequence..piece.end()).map(fact));
            };
            for lease in self.leases.of_group(group.leases) {
                let state = format!("{:?}", lease.id);
                lease.unsettled_pieces(segments).for_each(|piece| add(&state, piece));
            }
            if let Some(delayed) = &group.delayed {
                for (piece, _) in delayed.from(0) {
                    add(
                        &format!("delayed {:?}", delayed.dead_letter_reason(piece.sequence)),
                        piece,
                    );
                }
            }
            group.keys.pieces().for_each(|piece| add("waiting", *piece));
            for log in (0..SCHEDULED).filter_map(|priority| queue.logs.get(priority)) {
                log.cursors.at(index).returned_from(segments, 0).for_each(|it| add("waiting", it));
                for (slot, first, count) in log.ahead(segments, index, 0) {
                    let sequence = segments[slot].first_sequence + u64::from(first);
                    add("waiting", Piece::unseen(sequence, slot, 0, count));
                }
            }
        }
    }
}

/// Turns changes into facts. Each store cuts rows and records into changes in its own way, so these
/// are joined.
#[derive(Default, Debug)]
struct Changes {
    packed: Vec<u8>,
    borders: BTreeSet<u64>,
}

impl Changes {
    fn add(&mut self, change: &Change<'_>, facts: &mut Facts) -> Result<(), Infallible> {
        match *change {
            // Each store drops the long payloads of parts at its own time.
            Change::Instance { id, part, .. } | Change::OutlinedPart { id, part, .. } => {
                facts.insert(format!("{id} has {part}"));
            }
            Change::InstancesPacked { rows, .. } => self.packed.extend_from_slice(rows),
            Change::OutlinedHistory { position, length, .. } => {
                self.borders = &self.borders ^ &[position, position + u64::from(length)].into();
            }
            _ => _ = facts.insert(format!("{change:?}")),
        }
        Ok(())
    }
}

/// Adds the outcomes of jobs, and their notes.
fn list_history(queue: &Queue, facts: &mut Facts) {
    let Some(jobs) = queue.known_jobs() else { return };
    let mut changes = Changes::default();
    let Ok(()) = jobs.notes.write(queue.id, |it| changes.add(it, facts));
    facts.extend(changes.borders.iter().map(|it| format!("notes begin or end at {it}")));
    // After the clock was set back, each store corrects the ends in the future at its own time.
    let outcomes =
        jobs.latest_first(None).map(|it| (Job { ended_ms: 0, ..jobs[it] }, jobs.label(it)));
    facts.extend(outcomes.map(|it| format!("{it:?}")));
    let order = jobs.tracked().enumerate();
    facts.extend(order.map(|(at, slot)| format!("outcome {at} is {}", jobs[slot].id)));
}

/// Adds the state that no change records, as far as clients can see it. A take passes an expired
/// message that it cannot end yet, and does not record that.
fn list_derived(queue: &Queue, may_expire: bool, facts: &mut Facts) {
    for (index, group) in queue.groups.iter() {
        let (ready, blocked) = (queue.ready_for(index, group), group.keys.blocked());
        facts.insert(match may_expire {
            true => format!("group {index} has {} ready or blocked", ready + blocked),
            false => format!("group {index} has {ready} ready and {blocked} blocked"),
        });
    }
    let Some(jobs) = queue.known_jobs() else { return };
    for job in jobs.unfinished().map(|slot| jobs[slot]) {
        let is_cancelled = jobs.cancelling.contains(&job.sequence);
        let (id, sequence, group) = (job.id, job.sequence, jobs.group);
        facts.insert(format!("job {id} is {sequence} of {group}, cancelled: {is_cancelled}"));
    }
}

/// Returns the options, features, groups, bindings, parts, moves and schedules of a queue.
fn definition(queue: &Queue) -> Facts {
    let (mut changes, mut time) = (Vec::new(), Vec::new());
    let mut write = |part: &[u8]| changes.write_all(part);
    let mut writer = Writer::new(&mut write);
    write_queue(queue, &mut writer).and_then(|()| writer.flush()).expect("it is in memory");
    // The changes begin with the time of the last use, which is not recorded.
    time_at(queue.used_ns / 1_000_000).encode(&mut time);
    let limits = queue.features().map(|it| it.limits()).unwrap_or_default();
    let mut facts = Facts::from([
        changes[time.len()..].escape_ascii().to_string(),
        queue.settings_json(),
        format!("{limits:?}"),
        format!("{:?}", queue.trail().cloned().unwrap_or_default()),
    ]);
    // A move records its place only when it has moved something, and a start looks again from
    // there.
    let tasks = queue.known_featured().into_iter().flat_map(|it| &it.moves.tasks);
    facts.extend(tasks.map(|it| format!("{:?} {}", (&it.listed, it.own_state), it.plan.is_some())));
    if let Some(control) = &queue.control {
        let Ok(()) = control.schedules.write(0, |it| Changes::default().add(it, &mut facts));
    }
    facts
}

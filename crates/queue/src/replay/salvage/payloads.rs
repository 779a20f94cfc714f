//! Ends a salvage: removes the messages and instances whose payloads cannot be read.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::Range;

use ringway_protocol::QueueId;
use ringway_workflows::Change as Part;

use super::{Loss, Salvage};
use crate::log::cache::{Key, StoredRun};
use crate::log::changes::Change;
use crate::log::logs::priority_of;
use crate::log::records::{INSTANCES, run_of};
use crate::store::Store;

/// Returns the positions of a run that cannot be read, in order.
type Check<'a> = &'a mut dyn FnMut(StoredRun) -> Vec<Range<u64>>;

impl Salvage {
    /// Returns the store, all of whose payloads can be read, and what it lacks. `check` returns the
    /// positions of a run that cannot be read, in order.
    pub fn finish(mut self, check: Check<'_>) -> (Store, Vec<Loss>) {
        self.delete_omitted_queues();
        self.list_last_puts();
        self.list_definitions();
        let mut blobs = BTreeSet::new();
        self.store.segments.blobs.visit_payloads(|run| {
            blobs.extend((!check(run).is_empty()).then_some(run.key));
        });
        for queue in self.store.queue_ids() {
            let sequences = self.unreadable(queue, &blobs, check);
            if !sequences.is_empty() {
                if self.is_exact {
                    self.note_loss(&[]);
                }
                for sequence in self.store.lose(queue, &sequences, self.store.segments.changes.now)
                {
                    self.lose(queue.slot() as u32, sequence..sequence + 1);
                }
            }
            self.remove_broken_instances(queue, check);
            self.remove_broken_notes(queue, check);
        }
        for key in blobs {
            if let Key::Blob(id) = key {
                self.store.give_up_blob(ringway_protocol::BlobId(id));
            }
        }
        (self.store, self.losses)
    }

    fn delete_omitted_queues(&mut self) {
        for id in &self.omissions.queues {
            let Ok(queue) = self.store.catalog.get(*id) else { continue };
            self.losses.push(Loss::Queue(queue.name.as_str().to_owned()));
            self.store.apply_one(Change::Deleted { queue: id.slot() as u32 }).expect("it exists");
        }
    }

    /// Lists the messages in damaged changes whose loss no later put has shown.
    fn list_last_puts(&mut self) {
        for (slot, sequences) in std::mem::take(&mut self.stored) {
            if self.declared.contains_key(&slot) {
                self.find_or_declare(slot, None);
            }
            let Some(queue) = self.store.catalog.find_mut(slot) else { continue };
            let next = queue.logs.make(priority_of(sequences.start)).next_sequence();
            self.lose(slot, sequences.start.max(next)..sequences.end);
        }
        for (_, name) in std::mem::take(&mut self.declared).into_values() {
            if self.store.open(name.as_str()).is_err() {
                self.losses.push(Loss::Queue(name.as_str().to_owned()));
            }
        }
    }

    /// Lists the groups and schedules in damaged changes that their queues lack.
    fn list_definitions(&mut self) {
        let Self { store, groups, schedules, losses, .. } = self;
        for (slot, name) in std::mem::take(groups) {
            let queue = store.catalog.find(slot).filter(|it| it.groups.named(&name).is_err());
            losses.extend(queue.map(|it| Loss::Group { queue: it.name.as_str().into(), name }));
        }
        for (slot, name) in std::mem::take(schedules) {
            let Some(queue) = store.catalog.find(slot) else { continue };
            if queue.control.as_ref().is_none_or(|it| !it.schedules.contains(&name)) {
                losses.push(Loss::Schedule { queue: queue.name.as_str().into(), name });
            }
        }
    }

    /// Returns the sequences of a queue whose records or blobs are damaged, in order.
    fn unreadable(&self, queue: QueueId, blobs: &BTreeSet<Key>, check: Check<'_>) -> Vec<u64> {
        let (segments, mut sequences) = (&self.store.segments, BTreeSet::new());
        let logs = self.store.catalog.at(queue.slot() as u32).logs.iter();
        for segment in logs.flat_map(|log| log.slots(segments)).map(|slot| &segments[slot]) {
            for (index, count, first) in segment.stored_runs(0..segment.messages) {
                let own = segment.first_sequence + u64::from(index);
                let lost = check(StoredRun { key: Key::of_record(queue, first), first, count });
                sequences.extend(lost.into_iter().flatten().map(|at| own + (at - first)));
                let is_damaged = |slot: u32| {
                    let blob = &segments.blobs[slot];
                    blob.is_lost() || blobs.contains(&Key::Blob(blob.id.0))
                };
                let all = (own..own + u64::from(count)).filter(|_| segment.names_blobs());
                sequences.extend(all.filter(|at| segment.blobs_of(*at, 1).any(is_damaged)));
            }
        }
        sequences.into_iter().collect()
    }

    fn remove_broken_notes(&mut self, queue: QueueId, check: Check<'_>) {
        let found = self.store.catalog.at_mut(queue.slot() as u32);
        let queue = found.name.as_str().to_owned();
        let Some(jobs) = found.jobs_in(None) else { return };
        let lost = Vec::from_iter(jobs.record_runs().into_iter().flat_map(check));
        let ids = jobs.lose_records(|record| overlaps(&lost, record));
        self.losses.extend(ids.into_iter().map(|id| Loss::Outcome { queue: queue.clone(), id }));
    }

    fn remove_broken_instances(&mut self, queue: QueueId, check: Check<'_>) {
        let slot = queue.slot() as u32;
        let Some(entry) = self.store.workflows.all.get(&slot) else { return };
        let mut broken = BTreeSet::from_iter(entry.workflow.undefined().map(str::to_owned));
        let Ok(()) = entry.workflow.write(|part| {
            if let Part::Shed { id, hash, length: count, .. } = part
                && !check(StoredRun { key: Key::Part(queue.0, hash), first: 0, count }).is_empty()
            {
                broken.insert(id.to_owned());
            }
            Ok::<_, Infallible>(())
        });
        let runs = entry.workflow.record_runs().map(|run| run_of(queue, INSTANCES, run));
        let lost = Vec::from_iter(runs.flat_map(check));
        let records = entry.workflow.records().filter(|(_, record)| overlaps(&lost, record));
        broken.extend(records.map(|(id, _)| id.to_owned()));
        for id in broken {
            self.store.change_workflow(slot, Part::Removed { id: &id }).expect("it exists");
            let queue = self.store.catalog.at(slot).name.as_str().to_owned();
            self.losses.push(Loss::Instance { queue, id });
        }
    }
}

/// Returns true if a record has any of the lost positions, which ascend.
fn overlaps(lost: &[Range<u64>], record: &Range<u64>) -> bool {
    let next = lost.get(lost.partition_point(|it| it.end <= record.start));
    next.is_some_and(|it| it.start < record.end)
}

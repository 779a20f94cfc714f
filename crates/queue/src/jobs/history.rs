//! The history of a store: finished instances, the outcomes of tracked jobs, and dead jobs. It is
//! read from the disk when a request needs it, and is forgotten early when work needs its room.

use ringway_protocol::{Code, QueueId, Rejection};
use ringway_requests::words::Ask;
use ringway_workflows::{Change as Part, Size};

use crate::clock::Now;
use crate::log::cache::{COLD, Load, StoredRun, Want};
use crate::log::changes::UNFIT;
use crate::log::records::{INSTANCES, NOTES};
use crate::state::control::jobs::notes::RESULT;
use crate::store::Store;

/// The disk has a checkpoint this often: the last one, and the reserve for the next one.
const CHECKPOINTS: usize = 3;
/// Records of a job that a list reads. The latest one may have only its progress.
const LISTED_RECORDS: usize = 2;

const DAMAGED: Rejection = Rejection::new(
    Code::Conflict,
    "the result of the job is damaged on the disk: the server's log names the place",
);

/// The bytes of some history in memory, and on the disk.
pub type HistoryBytes = [u64; 2];

fn bytes_of(size: Size, is_stored: bool) -> HistoryBytes {
    let disk = if is_stored { size.stored + CHECKPOINTS * size.checkpoint } else { 0 };
    [size.heap as u64, disk as u64]
}

/// Makes room.
impl Store {
    /// Returns the history of each workflow and of each queue with jobs. Visits each queue.
    pub fn histories(&self) -> impl Iterator<Item = (QueueId, HistoryBytes)> {
        let jobs = self.catalog.iter().filter_map(|it| Some((it.id, it.known_jobs()?.history())));
        let workflows = self.workflows().map(|(id, it)| (id, it.history()));
        jobs.chain(workflows).map(|(id, size)| (id, bytes_of(size, self.is_recorded(id))))
    }

    /// Forgets the oldest history of a queue beyond these bytes, but at most `most` instances and
    /// jobs. Returns their number.
    pub fn forget_history(
        &mut self,
        queue: QueueId,
        [memory_max, disk_max]: HistoryBytes,
        most: usize,
        now: Now,
    ) -> usize {
        if self.segments.changes.follows {
            return 0;
        }
        let is_stored = self.is_recorded(queue);
        let is_over = |size| {
            let [memory, disk] = bytes_of(size, is_stored);
            memory > memory_max || disk > disk_max
        };
        let instances = self.with_workflow(queue, now, |workflow, changed| {
            workflow.forget_while(most, &is_over, changed)
        });
        let (mut count, changes) = (instances.unwrap_or(0), &mut self.segments.changes);
        changes.journal.note_forgotten(count);
        if let Some(jobs) = self.catalog.get_mut(queue).ok().and_then(|it| it.jobs_in(None)) {
            count += jobs.forget_while(most - count, |it| is_over(it.history()), changes);
            jobs.shrink_now();
        }
        count
    }

    /// Lets the history continue to the disk that has stayed in memory while the disk was full.
    pub fn resume_packing(&mut self, now: Now) {
        let leads = !self.segments.changes.follows;
        for (queue, _) in Vec::from_iter(self.histories().filter(|_| leads)) {
            self.with_workflow(queue, now, |_, _| ());
            if self.catalog.at(queue.slot() as u32).known_jobs().is_some() {
                self.watch_control(queue.slot() as u32, now);
            }
        }
    }

    pub(crate) fn queues_with_jobs(&self) -> usize {
        self.catalog.iter().filter(|queue| queue.known_jobs().is_some()).count()
    }

    /// Frees the unused slots of jobs. While memory is short, the notes of each queue's unfinished
    /// jobs may have `share` bytes.
    pub(crate) fn shrink_jobs(&mut self, share: usize) {
        self.shortage = self.shortage.and(Some(share));
        self.catalog.iter_mut().filter_map(|it| it.jobs_in(None)).for_each(|it| it.shrink_now());
    }
}

/// Reads records.
impl Store {
    /// Refuses a request about a job whose notes have to be loaded, and notes that they are wanted.
    pub fn check_job(&self, queue: QueueId, ask: &Ask) -> Result<(), Rejection> {
        let (found, needs_result) = match ask {
            Ask::Show(id) => (self.shown_slot(queue, id), true),
            Ask::Wait(wait) => (self.find_slot(queue, &wait.id), true),
            Ask::Cancel(id) | Ask::Retry(id) | Ask::Delete(id) => {
                (self.shown_slot(queue, id), false)
            }
            _ => return Ok(()),
        };
        let Ok((found, slot)) = found else { return Ok(()) };
        let jobs = found.known_jobs().expect("it has this job");
        self.check_notes(queue, vec![jobs[slot].id], true)?;
        let result = jobs.notes.places(jobs[slot].id).find(|it| needs_result && it.what == RESULT);
        if result.is_some_and(|it| self.is_damaged(jobs.run_of(it))) {
            Err(DAMAGED)
        } else {
            Ok(())
        }
    }

    /// Like [`Store::check_job`], for the jobs with these hashes: see [`Want::Notes`].
    pub(super) fn check_notes(
        &self,
        queue: QueueId,
        ids: Vec<u128>,
        are_all: bool,
    ) -> Result<(), Rejection> {
        let Some(cache) = &self.segments.cache else { return Ok(()) };
        let (runs, recent) = (self.runs_of_notes(queue, &ids, are_all), cache.records.borrow());
        // A list waits only once, since a busy queue has other jobs on its page each time. Those
        // that have ended meanwhile are in the cache, as a rule.
        if !are_all && recent.is_held || runs.iter().all(|run| recent.get(*run).is_some()) {
            return Ok(());
        }
        cache.demand(Want::Notes(queue, ids, are_all));
        Err(COLD)
    }

    pub(crate) fn begin_notes(&self, queue: QueueId, ids: &[u128], are_all: bool) -> Option<Load> {
        let mut runs = self.runs_of_notes(queue, ids, are_all);
        runs.retain(|run| !self.is_damaged(*run));
        runs.sort_unstable_by_key(|run| run.first);
        Load::of_records(runs)
    }

    fn is_damaged(&self, run: StoredRun) -> bool {
        self.segments.cached_record(run).is_some_and(|record| record.is_empty())
    }

    fn runs_of_notes(&self, queue: QueueId, ids: &[u128], are_all: bool) -> Vec<StoredRun> {
        let jobs = self.catalog.get(queue).ok().and_then(|it| it.known_jobs());
        let Some(jobs) = jobs else { return Vec::new() };
        let most = if are_all { usize::MAX } else { LISTED_RECORDS };
        let of_job = |id: &u128| {
            jobs.notes.places(*id).rev().filter(|it| are_all || it.what != RESULT).take(most)
        };
        ids.iter().flat_map(of_job).map(|place| jobs.run_of(place)).collect()
    }

    /// Applies a change with records. Their bytes stay in the log.
    pub(crate) fn note_records(
        &mut self,
        slot: u32,
        kind: u8,
        position: u64,
        length: u32,
    ) -> Result<(), Rejection> {
        let end = position.checked_add(length.into()).ok_or(UNFIT)?;
        match kind {
            INSTANCES => self.change_workflow(slot, Part::Records { position, length })?,
            NOTES => self.catalog.at_mut(slot).jobs().notes.continue_at(end),
            _ => return Err(UNFIT),
        }
        Ok(())
    }
}

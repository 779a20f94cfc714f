//! Lists the jobs of a queue page by page, and sums up its job control.
//!
//! A page continues after `uSEQUENCE` among the unfinished jobs, or after `fHASH-ENDED` among the
//! finished ones.

use ringway_protocol::{Code, QueueId, Rejection};
use ringway_requests::words::{JobList, JobPage, State, Summary};

use crate::clock::Now;
use crate::log::changes::job::OUTCOMES;
use crate::log::piece::Piece;
use crate::state::control::jobs::Jobs;
use crate::state::control::label::Label;
use crate::state::queue::Queue;
use crate::store::Store;

/// Messages and outcomes that one page examines, and jobs whose state it looks up.
const EXAMINED_MAX: usize = 4_096;
const DESCRIBED_MAX: usize = 256;

const NO_PLACE: Rejection =
    Rejection::new(Code::InvalidOption, "'after' is not from an earlier page");

/// A page that is being filled.
struct Search<'a> {
    list: &'a JobList,
    owner: Option<&'a str>,
    page: JobPage,
    examined: usize,
    described: usize,
    /// The hashes of the jobs on the page.
    hashes: Vec<u128>,
}

impl Search<'_> {
    fn wants(&self, label: &Label<'_>) -> bool {
        !label.id.is_empty()
            && self.list.tenant.as_ref().is_none_or(|tenant| tenant.as_bytes() == label.tenant)
            && self.list.task.as_ref().is_none_or(|task| task.as_bytes() == label.task)
            && self.owner.is_none_or(|owner| owner.as_bytes() == label.owner)
    }

    /// Counts a message or an outcome. Returns true if the page ends after it.
    fn ends(&mut self) -> bool {
        let most = Some(self.list.limit).filter(|it| (1..JobList::LIMIT_MAX).contains(it));
        self.examined += 1;
        self.page.jobs.len() == most.unwrap_or(JobList::LIMIT_MAX) as usize
            || self.examined == EXAMINED_MAX
            || self.described == DESCRIBED_MAX
    }
}

impl Store {
    /// Returns a page of a queue's jobs; with `owner`, only of those that this user has put.
    pub fn list_jobs(
        &self,
        id: QueueId,
        list: &JobList,
        owner: Option<&str>,
        now: Now,
    ) -> Result<JobPage, Rejection> {
        let queue = self.catalog.get(id)?;
        if queue.has_no_jobs() {
            return Err(queue.missing_job());
        }
        let Some(jobs) = queue.known_jobs() else { return Ok(JobPage::default()) };
        let mut search = Search {
            list,
            owner,
            page: JobPage::default(),
            examined: 0,
            described: 0,
            hashes: Vec::new(),
        };
        let (mut from, mut after) = (Some(0), None);
        match list.after.as_deref().map(|it| it.split_at_checked(1).ok_or(NO_PLACE)).transpose()? {
            None => {}
            Some(("u", sequence)) => from = Some(sequence.parse().or(Err(NO_PLACE))?),
            Some(("f", place)) => (from, after) = (None, Some(read_place(place).ok_or(NO_PLACE)?)),
            Some(_) => return Err(NO_PLACE),
        }
        if let Some(from) = from.filter(|_| !list.state.is_some_and(State::is_finished)) {
            search.page.next = self.list_unfinished(queue, jobs, from, &mut search, now);
        }
        if search.page.next.is_none() && list.state.is_none_or(State::is_finished) {
            search.page.next = self.list_finished(queue, jobs, after, &mut search, now);
        }
        self.check_notes(id, search.hashes, false)?;
        Ok(search.page)
    }

    /// Adds unfinished jobs from a sequence on. Returns where to continue, if the page is full.
    fn list_unfinished(
        &self,
        queue: &Queue,
        jobs: &Jobs,
        from: u64,
        search: &mut Search<'_>,
        now: Now,
    ) -> Option<String> {
        let (segments, group) = (&self.segments, queue.groups.at(jobs.group));
        let each = |piece: Piece| {
            (piece.sequence.max(from)..piece.end()).filter_map(|at| queue.message(segments, at))
        };
        // These are few among the waiting ones.
        let messages: Box<dyn Iterator<Item = Piece>> = match search.list.state {
            Some(State::Running | State::Cancelling) => {
                let leases = self.leases.of_group(group.leases);
                let mut pieces =
                    Vec::from_iter(leases.flat_map(|it| it.unsettled_pieces(segments)));
                pieces.sort_unstable_by_key(|piece| piece.sequence);
                Box::new(pieces.into_iter().flat_map(each))
            }
            Some(State::Retrying) => {
                let delayed = group.delayed.iter().flat_map(|it| it.from(from));
                Box::new(delayed.flat_map(|(piece, _)| each(piece)))
            }
            _ => Box::new(queue.messages_from(segments, from)),
        };
        for one in messages {
            let label = Label::of(&segments.traits_of(&one));
            if search.wants(&label)
                && let Some(slot) = jobs.of_message(Some(label.id), one.sequence)
            {
                self.add_to_page(queue, slot, label.id, search, now);
            }
            if search.ends() {
                return Some(format!("u{}", one.end()));
            }
        }
        None
    }

    /// Adds finished jobs that follow the one with this hash and end. Returns where to continue,
    /// if the page is full.
    fn list_finished(
        &self,
        queue: &Queue,
        jobs: &Jobs,
        after: Option<(u128, u64)>,
        search: &mut Search<'_>,
        now: Now,
    ) -> Option<String> {
        let is_it = |slot: &u32| {
            jobs[*slot].state.is_finished() && Some(jobs[*slot].ended_ms) == after.map(|it| it.1)
        };
        let last = after.and_then(|(hash, _)| jobs.find(hash)).filter(is_it);
        // If that job is gone, its time tells the place.
        let until_ms = after.filter(|_| last.is_none()).map_or(u64::MAX, |(_, ended_ms)| ended_ms);
        for slot in jobs.latest_first(last).skip_while(|slot| jobs[*slot].ended_ms > until_ms) {
            let (job, label) = (&jobs[slot], jobs.label(slot));
            if search.list.state.is_none_or(|state| state == job.state)
                && search.wants(&label)
                && self.is_known(queue, slot)
            {
                self.add_to_page(queue, slot, label.id, search, now);
            }
            if search.ends() {
                return Some(format!("f{:x}-{}", job.id, job.ended_ms));
            }
        }
        None
    }

    fn add_to_page(&self, queue: &Queue, slot: u32, id: &[u8], search: &mut Search<'_>, now: Now) {
        let mut shown = self.describe_job(queue, slot, &String::from_utf8_lossy(id), now);
        search.described += 1;
        if search.list.state.is_none_or(|state| state == shown.state) {
            let job = &mut shown.job;
            (job.result, job.result_base64) = (None, None);
            job.errors.drain(..job.errors.len().saturating_sub(1));
            search.page.jobs.push(shown);
            search.hashes.extend(queue.known_jobs().map(|jobs| jobs[slot].id));
        }
    }

    /// Returns the figures of a queue's job control.
    pub fn summary(&self, id: QueueId, now: Now) -> Result<Summary, Rejection> {
        let queue = self.catalog.get(id)?;
        let dead_letters = queue.features().and_then(|it| it.dead_letters.clone());
        let pending_letters = queue.pending_letters();
        let Some(control) = &queue.control else {
            return Ok(Summary { dead_letters, pending_letters, ..Summary::default() });
        };
        let jobs = queue.known_jobs().filter(|_| !queue.has_no_jobs());
        let ended = jobs.iter().flat_map(|jobs| OUTCOMES.iter().zip(jobs.ended));
        Ok(Summary {
            ended: ended.map(|(state, count)| (state.as_str().to_owned(), count)).collect(),
            limit: queue.limit_reached(now).map(str::to_owned),
            schedules: control.schedules.all.len() as u64,
            failing_schedules: control.schedules.failing,
            left_out_runs: control.schedules.left_out,
            dead_letters,
            pending_letters,
        })
    }
}

fn read_place(text: &str) -> Option<(u128, u64)> {
    let (hash, ended_ms) = text.split_once('-')?;
    Some((u128::from_str_radix(hash, 16).ok()?, ended_ms.parse().ok()?))
}

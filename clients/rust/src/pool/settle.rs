//! Tells the server what has become of jobs, and keeps each outcome until the server has it.
//!
//! The server decides what follows from an outcome. If the lease of a job has ended first, its
//! result stays here, and settles the message when that is delivered again.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::sleep;

use super::orphans;
use super::progress::Progress;
use super::{ByIdentity, Claim, Demand, Identity, Lease, News, Outlet};
use crate::tokio::Client;
use crate::{Code, Error, Failed, LeaseId, Outcome, Range, Retry, Settlement, Taken};

/// Outcomes that the server has not accepted and that leave their credit to other jobs, and the
/// bytes of their results. Beyond these limits the pool gets fewer jobs, and finally none.
const HELD_MAX: u32 = 1_024;
const HELD_BYTES_MAX: usize = 64 << 20;
/// Results whose lease has ended, and how long they wait for their message.
const KEPT_MAX: usize = 8_192;
const KEPT: Duration = Duration::from_secs(3600);
/// The first and the longest pause before a request is repeated.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The lease of a job whose subscription has ended, and how often it is renewed.
const RENEWED_LEASE: Duration = Duration::from_secs(10);
const RENEW_EVERY: Duration = Duration::from_secs(2);
/// Bytes that are sent of a result without a caller. The server keeps only the length of such a
/// long one, and would refuse one that exceeds a frame.
const TRACKED_BYTES_MAX: usize = 1_000_000;
/// Bytes of an error in the log.
const LOGGED_BYTES_MAX: usize = 1_000;
/// Most ranges of one acknowledgement.
const RANGES_MAX: usize = ringway_protocol::limits::RANGES_MAX as usize;
/// Deliveries among which an acknowledgement looks for others of its own.
const GATHERED_DELIVERIES: usize = 16;

/// Why a job has no result, and when it runs again.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct JobError {
    pub error: String,
    pub traceback: String,
    pub retry: Retry,
    /// A lower limit of deliveries than that of the queue; 0 for none.
    pub deliveries_max: u32,
    /// Whether SIGTERM or SIGINT has reached the job.
    pub is_interrupted: bool,
    /// Whether the job has only asked to run later, which uses no attempt.
    pub is_postponed: bool,
    /// Whether this pool cannot run the job. It fails only if no other pool can.
    pub is_refused: bool,
}

impl JobError {
    pub fn new(error: impl Into<String>) -> Self {
        Self { error: error.into(), ..Self::default() }
    }
}

/// The reply to a request that has settled these messages under this lease.
#[derive(Debug)]
pub struct Settled(Vec<Identity>, LeaseId, Result<Settlement, Error>);

/// The outcome of a job that the server has not confirmed.
struct Held {
    lease: Lease,
    /// `None` if an acknowledgement suffices.
    outcome: Option<Arc<Result<Vec<u8>, JobError>>>,
    attempt: u32,
    stage: Stage,
    since: Instant,
    /// How often the server has refused it for now.
    refusals: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Sent,
    /// The request is repeated at this time.
    Pausing(Instant),
    /// The lease has ended.
    Kept,
}

impl Held {
    /// Whether the job must not run again. The next delivery of any other job is its retry.
    fn is_final(&self) -> bool {
        !matches!(self.outcome.as_deref(), Some(Err(error)) if error.retry != Retry::Never)
    }

    fn bytes(&self) -> usize {
        self.outcome.as_deref().map_or(0, |outcome| outcome.as_ref().map_or(0, Vec::len))
    }
}

/// Settles jobs without waiting for the server.
pub struct Settler<J> {
    client: Client,
    news: Outlet<J>,
    held: ByIdentity<Held>,
    /// Messages that are acknowledged together, by delivery.
    acks: Vec<(Arc<Taken>, Vec<Range>, Vec<Identity>)>,
    /// Whether the pool belongs to the default group.
    is_default: bool,
    /// Whether the queue has limits.
    pub is_limited: bool,
    /// With limits, outcomes wait here until the server has the current credit. Otherwise it could
    /// deliver a job for a worker that has just ended.
    unsent: Vec<(Identity, Option<Progress>)>,
    /// The progress of running jobs, by their numbers. A result follows it.
    progress: HashMap<u64, Progress>,
    /// Whether results no longer wait for it.
    skips_progress: watch::Sender<bool>,
    /// Has another reference for each request that returns jobs.
    returning: Arc<()>,
    /// When a refusal was last logged.
    complained: Option<Instant>,
}

/// Returns true if the error says that the lease is gone.
fn has_ended(error: &Error) -> bool {
    use Code::{NoSuchGroup, NoSuchLease, NoSuchQueue, Stale};
    matches!(error.code(), Some(NoSuchQueue | NoSuchGroup | NoSuchLease | Stale))
}

impl<J: 'static> Settler<J> {
    pub fn new(client: Client, news: Outlet<J>, group: Option<&str>) -> Self {
        let (held, acks, progress, skips_progress, returning) = Default::default();
        let (is_limited, unsent) = Default::default();
        Self {
            client,
            news,
            held,
            acks,
            is_default: group.is_none_or(|group| group == "default"),
            is_limited,
            unsent,
            progress,
            skips_progress,
            returning,
            complained: None,
        }
    }

    /// Sends results without the progress that still waits before them.
    pub fn skip_progress(&self) {
        self.skips_progress.send_replace(true);
    }

    /// Whether the server has answered all that it can still accept.
    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.returning) == 1
            && self.held.values().all(|held| held.stage == Stage::Kept)
    }

    /// The number of outcomes that the server has not confirmed.
    pub fn unconfirmed(&self) -> usize {
        self.held.len()
    }

    /// The number of those that the server could still accept.
    pub fn unsent(&self) -> usize {
        self.held.values().filter(|held| held.stage != Stage::Kept).count()
    }

    /// Reports that a job has failed. The lowest limit of attempts applies.
    pub fn fail(&mut self, job: Claim, error: JobError) {
        let limits = [job.attempts_max, error.deliveries_max];
        let deliveries_max = limits.into_iter().filter(|limit| *limit > 0).min().unwrap_or(0);
        self.finish(job, Err(JobError { deliveries_max, ..error }));
    }

    /// Reports the result or the error of a job.
    pub fn finish(&mut self, job: Claim, mut outcome: Result<Vec<u8>, JobError>) {
        let progress = (!self.progress.is_empty()).then(|| self.progress.remove(&job.number));
        let progress = progress.flatten();
        let has_news = match &mut outcome {
            Ok(result) if !job.has_caller => {
                result.truncate(TRACKED_BYTES_MAX);
                job.has_id && (!result.is_empty() || progress.is_some())
            }
            _ => true,
        };
        if let Err(error) = &outcome
            && !(error.is_refused || error.is_postponed || job.is_cancelled)
        {
            log_failure(job.identity, &job.lease, job.attempt, &error.error);
        }
        let outcome = has_news.then(|| Arc::new(outcome));
        let (lease, since) = (Lease { is_followed: None, ..job.lease }, Instant::now());
        let held =
            Held { lease, outcome, attempt: job.attempt, stage: Stage::Sent, since, refusals: 0 };
        self.held.insert(job.identity, held);
        match self.is_limited {
            true => self.unsent.push((job.identity, progress)),
            false => self.send(job.identity, progress),
        }
    }

    /// Reports the progress of a job, if its caller or the server wants that.
    pub fn progress(&mut self, job: &Claim, message: Vec<u8>) {
        let has_reader = job.has_caller && job.accepts_progress;
        if has_reader || job.has_id {
            let start = || Progress::start(self.client.clone(), job.identity.sequence, has_reader);
            self.progress.entry(job.number).or_insert_with(start).send(&job.lease, message);
        }
    }

    /// Settles a job with the outcome of its earlier delivery. Returns false if it has to run.
    pub fn adopt(&mut self, job: &Claim) -> bool {
        let Some(held) = self.held.get_mut(&job.identity) else { return false };
        if !held.is_final() {
            self.held.remove(&job.identity);
            return false;
        }
        (held.lease, held.since) = (job.lease.clone(), Instant::now());
        self.send(job.identity, None);
        true
    }

    /// Returns jobs to the queue without counting their deliveries.
    pub fn give_back(&mut self, jobs: impl IntoIterator<Item = Claim>) {
        let mut runs: Vec<(Arc<Taken>, Range)> = Vec::new();
        for Claim { number, lease, .. } in jobs {
            self.progress.remove(&number);
            match runs.last_mut() {
                Some((taken, last))
                    if Arc::ptr_eq(taken, &lease.taken)
                        && last.first + last.count == lease.index =>
                {
                    last.count += 1;
                }
                _ => runs.push((Arc::clone(&lease.taken), lease.range())),
            }
        }
        for (taken, range) in runs {
            let (client, returning) = (self.client.clone(), Arc::clone(&self.returning));
            tokio::spawn(async move {
                while let Err(error) = client.finish(&taken, range, &Outcome::NotBegun).await
                    && !has_ended(&error)
                {
                    log::debug!("jobs cannot be returned yet: {error}");
                    sleep(PAUSE_MAX).await;
                }
                drop(returning);
            });
        }
    }

    /// Notes that the subscription of a source has ended. After a restart or a failover, the leases
    /// of its running jobs and of its outcomes are valid for a few seconds, so they are renewed.
    pub fn detach<'a>(&'a mut self, source: usize, running: impl Iterator<Item = &'a mut Claim>) {
        let running = running.map(|job| {
            if job.lease.source == source && !job.lease.is_detached {
                orphans::follow(job, self.is_default, &self.client, &self.news);
            }
            &mut job.lease
        });
        let held = self.held.values_mut().filter(|held| held.stage != Stage::Kept);
        let mut deliveries = HashMap::new();
        for lease in held.map(|held| &mut held.lease).chain(running) {
            if lease.source == source && !std::mem::replace(&mut lease.is_detached, true) {
                deliveries.insert(lease.taken.lease, Arc::downgrade(&lease.taken));
            }
        }
        for taken in deliveries.into_values() {
            tokio::spawn(renew(self.client.clone(), taken));
        }
    }

    /// Sends the outcomes and acknowledgements that were collected.
    pub fn flush(&mut self, demand: &Demand) {
        if !self.unsent.is_empty() && demand.is_in_force() {
            for (identity, progress) in std::mem::take(&mut self.unsent) {
                self.send(identity, progress);
            }
        }
        for (taken, ranges, messages) in self.acks.drain(..) {
            let (client, news) = (self.client.clone(), self.news.clone());
            tokio::spawn(async move {
                let reply = client.ack(&taken, &ranges).await;
                news.send(News::Settled(Settled(messages, taken.lease, reply)));
            });
        }
    }

    /// Handles the server's reply.
    pub fn note(&mut self, Settled(messages, lease, reply): Settled) {
        for identity in messages {
            let held = self.held.get_mut(&identity);
            // Otherwise the message was delivered again meanwhile.
            let Some(held) = held.filter(|held| held.lease.taken.lease == lease) else { continue };
            let sequence = identity.sequence;
            match &reply {
                Ok(counts) if counts.stale + counts.unknown == 0 => _ = self.held.remove(&identity),
                Err(error)
                    if is_permanent(error) && matches!(held.outcome.as_deref(), Some(Ok(_))) =>
                {
                    let why = format!("the result cannot be stored: {error}");
                    log_failure(identity, &held.lease, held.attempt, &why);
                    let error = JobError { retry: Retry::Never, ..JobError::new(why) };
                    held.outcome = Some(Arc::new(Err(error)));
                    self.send(identity, None);
                }
                Err(error) if !has_ended(error) => {
                    let pause = PAUSE.saturating_mul(1 << held.refusals.min(8)).min(PAUSE_MAX);
                    held.stage = Stage::Pausing(Instant::now() + pause);
                    held.refusals += 1;
                    self.complain(format_args!("the outcome of job {sequence} waits: {error}"));
                }
                _ if held.is_final() => {
                    held.stage = Stage::Kept;
                    self.complain(format_args!(
                        "the lease of job {sequence} has ended, so its outcome waits for the \
                         next delivery"
                    ));
                }
                _ => _ = self.held.remove(&identity),
            }
        }
    }

    /// Repeats the requests that are due, and forgets old results. Returns how much credit is used
    /// by outcomes that the server is slow to accept.
    pub fn look(&mut self, now: Instant) -> u32 {
        let (mut due, mut kept) = (Vec::new(), Vec::new());
        let (mut slow, mut bytes) = (0, 0);
        for (identity, held) in &self.held {
            match held.stage {
                Stage::Kept => {
                    kept.push((now - held.since, held.bytes(), *identity));
                    continue;
                }
                Stage::Pausing(until) if until <= now => due.push(*identity),
                _ => {}
            }
            bytes += held.bytes();
            let uses_credit = !held.lease.is_detached && now - held.since >= PAUSE;
            // An outcome whose reply is only late may have freed its credit already.
            let may_replace = !self.is_limited || held.refusals > 0;
            slow += u32::from(uses_credit && may_replace && bytes <= HELD_BYTES_MAX);
        }
        due.sort_unstable_by_key(|identity| identity.sequence);
        due.into_iter().for_each(|identity| self.send(identity, None));
        self.forget(kept);
        slow.min(HELD_MAX)
    }

    /// Drops the oldest results that wait for their message, as far as they exceed the limits.
    fn forget(&mut self, mut kept: Vec<(Duration, usize, Identity)>) {
        let mut bytes: usize = kept.iter().map(|(_, bytes, _)| bytes).sum();
        let before = kept.len();
        if before > KEPT_MAX || bytes > HELD_BYTES_MAX || kept.iter().any(|it| it.0 > KEPT) {
            kept.sort_unstable_by_key(|(age, ..)| *age);
            while let Some(&(age, its_bytes, identity)) = kept.last()
                && (kept.len() > KEPT_MAX || bytes > HELD_BYTES_MAX || age > KEPT)
            {
                self.held.remove(&identity);
                kept.pop();
                bytes -= its_bytes;
            }
            let count = before - kept.len();
            log::info!("dropped results whose jobs were not delivered to this pool again: {count}");
        }
    }

    fn send(&mut self, identity: Identity, progress: Option<Progress>) {
        let Some(held) = self.held.get_mut(&identity) else { return };
        held.stage = Stage::Sent;
        let (taken, range) = (Arc::clone(&held.lease.taken), held.lease.range());
        let Some(outcome) = held.outcome.clone() else {
            return self.acknowledge(identity, taken, range);
        };
        let (client, news) = (self.client.clone(), self.news.clone());
        let (lease, attempt) = (held.lease.clone(), held.attempt);
        let progress = progress.map(|progress| progress.end(self.skips_progress.subscribe()));
        tokio::spawn(async move {
            if let Some(progress) = progress {
                progress.await;
            }
            if let Err(JobError { is_postponed: true, retry: Retry::After(delay), .. }) = &*outcome
            {
                let reply = client.postpone(&taken, range.first, *delay).await;
                return news.send(News::Settled(Settled(vec![identity], taken.lease, reply)));
            }
            if let Err(JobError { is_refused: true, error, .. }) = &*outcome {
                // The job fails if no other pool can run it.
                if let Some(reply) = client.hub.refuse_job(&taken, range.first).await.transpose() {
                    return news.send(News::Settled(Settled(vec![identity], taken.lease, reply)));
                }
                log_failure(identity, &lease, attempt, error);
            }
            let outcome = match &*outcome {
                Ok(result) => Outcome::Done(result),
                Err(JobError { error, traceback, retry, deliveries_max, .. }) => {
                    let (retry, deliveries_max) = (*retry, *deliveries_max);
                    Outcome::Failed(Failed { error, traceback, retry, deliveries_max })
                }
            };
            let reply = client.finish(&taken, range, &outcome).await;
            news.send(News::Settled(Settled(vec![identity], taken.lease, reply)));
        });
    }

    fn acknowledge(&mut self, identity: Identity, taken: Arc<Taken>, range: Range) {
        let mut recent = self.acks.iter_mut().rev().take(GATHERED_DELIVERIES);
        match recent.find(|(other, ..)| Arc::ptr_eq(other, &taken)) {
            Some((_, ranges, messages)) if ranges.len() < RANGES_MAX => {
                messages.push(identity);
                match ranges.last_mut() {
                    Some(last) if last.first + last.count == range.first => last.count += 1,
                    _ => ranges.push(range),
                }
            }
            _ => self.acks.push((taken, vec![range], vec![identity])),
        }
    }

    /// Logs a delay, but not for each of many jobs.
    fn complain(&mut self, text: std::fmt::Arguments<'_>) {
        if self.complained.is_none_or(|at| at.elapsed() >= RENEWED_LEASE) {
            self.complained = Some(Instant::now());
            log::warn!("{text}");
        }
    }
}

fn log_failure(Identity { sequence, .. }: Identity, lease: &Lease, attempt: u32, error: &str) {
    let id = lease.taken.record_at(lease.offset).id().map(String::from_utf8_lossy);
    let id = id.map(|id| format!(" ({id:?})")).unwrap_or_default();
    let error = &error[..error.floor_char_boundary(LOGGED_BYTES_MAX)];
    log::warn!("job {sequence}{id} in attempt {attempt} has failed: {error:?}");
}

/// Returns true if the server will never accept the result.
fn is_permanent(error: &Error) -> bool {
    matches!(error.code(), Some(Code::TooLarge | Code::Forbidden | Code::Conflict))
}

/// Renews a lease until it has ended or the pool has none of its messages.
async fn renew(client: Client, taken: Weak<Taken>) {
    while let Some((queue, lease)) = taken.upgrade().map(|taken| (taken.queue, taken.lease)) {
        match client.extend_lease(queue, lease, RENEWED_LEASE).await {
            Ok(_) => sleep(RENEW_EVERY).await,
            Err(error) if has_ended(&error) => return,
            Err(_) => sleep(PAUSE).await,
        }
    }
}

//! Job control: single jobs by their ids, the limits of a queue, and its schedules.

use std::time::Duration;

use ringway_protocol::frame::Kind;
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::{Code, QueueId, Reply, Request};
use ringway_requests::operations::Operation;
use ringway_requests::usage::{Start, Usage};
use ringway_requests::words::{
    Ask, FIRST_PARTITION, FullRule, List, Page, Summary, Wait, WaitWatch, from_json, to_json,
};
use serde::de::DeserializeOwned;

use super::restoring::is_unknown;
use super::waiting::Waiting;
#[cfg(doc)]
use crate::Client;
use crate::error::{Error, invalid};
use crate::link::hub::{Again, Hub, To};
use crate::link::{Begun, Deadline, Link};
use crate::wire::mux::Call;
use crate::wire::outbox::Outbox;
use crate::{
    Controls, FullSchedule, Job, JobList, JobPage, LabelledJob, NewMessage, PlacedJob, Schedule,
    ScheduleAttributes, ScheduleRule, Watched,
};

/// The longest sleep before a wait learns that it has found its job.
const FIRST_SLEEP_MS: u32 = 100;

client_methods! {
    /// Changes the controls that are given, and returns all that are set. 0 removes a control.
    /// `docs/jobs.md` describes them.
    fn configure(&self, queue: QueueId, controls: &Controls) -> Result<Controls, Error> {
        let all: Controls = self.control(queue, Ask::Configure(controls.clone())).await?;
        self.directory.configured(queue, &all);
        Ok(all)
    }

    /// Returns the limits of a queue, and how long it tracks jobs.
    fn controls(&self, queue: QueueId) -> Result<Controls, Error> {
        self.control(queue, Ask::Controls {}).await
    }

    /// Puts one message of up to 64 KiB, and returns the id of its job. A message without
    /// [`NewMessage::id`] needs a queue that tracks jobs, or the server will not know that id.
    fn put_job(&self, queue: QueueId, message: &NewMessage<'_>) -> Result<PlacedJob, Error> {
        let mut batch = self.spare_batch();
        batch.add(message)?;
        let placed = self.put_batch(queue, &batch).await;
        self.keep_batch(batch);
        Ok(placed?.job(message))
    }

    /// Describes a job. [`Code::NoSuchJob`] also for a finished one that is not tracked.
    fn job(&self, queue: QueueId, id: &str) -> Result<Job, Error> {
        self.control(queue, Ask::Show(id.into())).await
    }

    /// Like [`Client::job`], with the job's task and owner.
    fn labelled_job(&self, queue: QueueId, id: &str) -> Result<LabelledJob, Error> {
        self.control(queue, Ask::Show(id.into())).await
    }

    /// Returns one page of the jobs that have an id, including the finished ones that are tracked.
    fn jobs(&self, queue: QueueId, wanted: &JobList) -> Result<JobPage, Error> {
        self.control(queue, Ask::Jobs(wanted.clone())).await
    }

    /// Returns figures about the jobs, limits, schedules and dead letters of a queue.
    fn summary(&self, queue: QueueId) -> Result<Summary, Error> {
        self.control(queue, Ask::Summary {}).await
    }

    /// Removes a waiting job, or marks a running one as cancelling. A finished job stays as it is.
    fn cancel_job(&self, queue: QueueId, id: &str) -> Result<Job, Error> {
        self.control(queue, Ask::Cancel(id.into())).await
    }

    /// Replays the dead letter of a job, or ends the delay of a job.
    fn retry_job(&self, queue: QueueId, id: &str) -> Result<Job, Error> {
        self.control(queue, Ask::Retry(id.into())).await
    }

    /// Forgets a finished job and deletes its dead letter. Returns the job as it was.
    fn delete_job(&self, queue: QueueId, id: &str) -> Result<Job, Error> {
        self.control(queue, Ask::Delete(id.into())).await
    }

    /// Waits until a job has finished in any way, also through restarts and failovers. A job that
    /// has finished before is found only if it is tracked. [`Error::NoAnswer`] after the timeout.
    fn wait_for_job(&self, queue: QueueId, id: &str, timeout: Duration) -> Result<Job, Error> {
        let mut waiting = Waiting::new(timeout, &self.options);
        let (token, mut found, mut home) = (Some(crate::random::number()), false, None);
        loop {
            let ask = match waiting.next_request() {
                Some(wait_ms) => {
                    let wait_ms = if found { wait_ms } else { wait_ms.min(FIRST_SLEEP_MS) };
                    Ask::Wait(Wait { id: id.into(), wait_ms, token, found })
                }
                None => Ask::Show(id.into()),
            };
            let shown = self.control_within::<Job>(waiting.reply_deadline(), queue, &ask).await;
            // A server that has lost its queues chooses the same ids again.
            let dataset = self.state.hosts.known().dataset;
            if shown.is_ok() && id.starts_with('@') && *home.get_or_insert(dataset) != dataset {
                let sentence = format!("the job {id} was lost in a restart of the server");
                return Err(Error::Refused { code: Code::NoSuchJob, sentence });
            }
            match shown {
                Ok(job) if job.state.is_finished() => return Ok(job),
                shown => {
                    found |= shown.is_ok();
                    self.keep_waiting(&mut waiting, shown.err()).await?;
                }
            }
        }
    }

    /// Like [`Client::watch_jobs`], but waits until the reply differs from the `known` one. The
    /// end of a cancelled job alone does not end the wait. [`Error::NoAnswer`] after the timeout.
    fn wait_for_cancellations(
        &self,
        queue: QueueId,
        known: &Watched,
        timeout: Duration,
    ) -> Result<Watched, Error> {
        let mut waiting = Waiting::new(timeout, &self.options);
        loop {
            let ask = match waiting.next_request() {
                Some(wait_ms) => Ask::WaitWatch(WaitWatch { known: known.clone(), wait_ms }),
                None => Ask::Watch {},
            };
            match self.control_within::<Watched>(waiting.reply_deadline(), queue, &ask).await {
                Ok(watched) if watched != *known => return Ok(watched),
                watched => self.keep_waiting(&mut waiting, watched.err()).await?,
            }
        }
    }

    /// Tells a consumer which leased messages were cancelled, and whether the queue has limits.
    fn watch_jobs(&self, queue: QueueId) -> Result<Watched, Error> {
        self.control(queue, Ask::Watch {}).await
    }

    /// Creates or replaces a schedule. In the queue `NAME.flow` it starts the workflow `NAME`.
    fn set_schedule(&self, queue: QueueId, rule: &ScheduleRule) -> Result<Schedule, Error> {
        let set = self.set_schedule_with(queue, rule, &ScheduleAttributes::default()).await?;
        Ok(set.schedule)
    }

    /// Like [`Client::set_schedule`], with a priority and headers for its messages.
    fn set_schedule_with(
        &self,
        queue: QueueId,
        rule: &ScheduleRule,
        attributes: &ScheduleAttributes,
    ) -> Result<FullSchedule, Error> {
        let full = FullRule { rule: rule.clone(), attributes: attributes.clone() };
        let set = self.control(queue, Ask::SetSchedule(full.clone())).await?;
        self.directory.scheduled(queue, &rule.name, Some(full));
        Ok(set)
    }

    /// Deletes a schedule, and returns it as it was.
    fn remove_schedule(&self, queue: QueueId, name: &str) -> Result<Schedule, Error> {
        let removed = self.control(queue, Ask::RemoveSchedule(name.into())).await;
        self.directory.scheduled(queue, name, None);
        removed
    }

    /// Lets a schedule leave out its times, until [`Client::resume_schedule`].
    fn pause_schedule(&self, queue: QueueId, name: &str) -> Result<Schedule, Error> {
        self.control(queue, Ask::PauseSchedule(name.into())).await
    }

    /// Lets a schedule continue with its next time.
    fn resume_schedule(&self, queue: QueueId, name: &str) -> Result<Schedule, Error> {
        self.control(queue, Ask::ResumeSchedule(name.into())).await
    }

    /// Runs a schedule now, in addition to its times. [`Schedule::last`] has the id of the job.
    fn run_schedule(&self, queue: QueueId, name: &str) -> Result<Schedule, Error> {
        self.control(queue, Ask::RunSchedule(name.into())).await
    }

    /// Lists the schedules of a queue in the order of their names.
    fn schedules(&self, queue: QueueId) -> Result<Vec<Schedule>, Error> {
        self.list_schedules(Some(queue), None).await.map(without_attributes)
    }

    /// Lists the schedules of all queues that the user may see, or only those with one name, in the
    /// order of their names and queues.
    fn all_schedules(&self, name: Option<&str>) -> Result<Vec<Schedule>, Error> {
        self.list_schedules(None, name).await.map(without_attributes)
    }

    /// Lists schedules with the attributes of their messages: those of one queue or of all, and
    /// with one name or any.
    fn full_schedules(
        &self,
        queue: Option<QueueId>,
        name: Option<&str>,
    ) -> Result<Vec<FullSchedule>, Error> {
        self.list_schedules(queue, name).await
    }

    /// Returns what uses the server's memory and disk. Needs the permission to operate.
    fn usage(&self) -> Result<Usage, Error> {
        let (mut usage, mut next) = (Usage::default(), Some((FIRST_PARTITION, 0)));
        while let Some((partition, position)) = next {
            let ask = Ask::Usage(Start { position });
            usage.add_page(self.send_control(self.deadline(), QueueId(partition), &ask).await?);
            if usage.next.is_some() && usage.next <= next {
                return Err(Error::Protocol("the pages of a listing do not end"));
            }
            next = usage.next;
        }
        Ok(usage)
    }
}

fn without_attributes(schedules: Vec<FullSchedule>) -> Vec<Schedule> {
    schedules.into_iter().map(|it| it.schedule).collect()
}

impl<L: Link> Hub<L> {
    /// Sends a request as it is.
    pub(crate) async fn ask_as_given<T>(
        &self,
        request: Request<'_>,
        read: impl FnOnce(Reply<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        let mut bytes = Vec::new();
        request.encode(0, 0, &mut bytes);
        let Ok(ringway_protocol::frame::Split::Frame(frame)) =
            ringway_protocol::frame::split(&bytes, FRAME_BYTES_MAX)
        else {
            return Err(invalid(Code::TooLarge, "the request does not fit a frame of 1 MiB"));
        };
        let may_repeat =
            Operation::of(frame).map_or(request.kind().is_repeatable(), |it| it.is_repeatable);
        let again = if may_repeat { Again::Harmless } else { Again::Never };
        let write = |outbox: &mut Outbox, number| outbox.request(&request, number);
        let call = Call { kind: request.kind(), queue: QueueId(0), write: &write };
        self.ask((To::Any, again), &call, self.deadline(), read).await
    }

    async fn list_schedules(
        &self,
        queue: Option<QueueId>,
        name: Option<&str>,
    ) -> Result<Vec<FullSchedule>, Error> {
        let (mut found, mut partition, mut after) = (Vec::new(), FIRST_PARTITION, None);
        loop {
            let list = List { name: name.map(Into::into), after: after.clone() };
            let page: Page = match queue {
                Some(queue) => self.control(queue, Ask::Schedules(list)).await?,
                // This id names no queue, so the directory must not replace it.
                None => {
                    let ask = Ask::AllSchedules(list);
                    self.send_control(self.deadline(), QueueId(partition), &ask).await?
                }
            };
            found.extend(page.schedules);
            let Some(next) = page.next else { break };
            if next.queue == partition && Some(&next.after) == after.as_ref() {
                return Err(Error::Protocol("the pages of a listing do not end"));
            }
            (partition, after) = (next.queue, Some(next.after));
        }
        found.sort_by(|a, b| (&a.rule.name, &a.queue).cmp(&(&b.rule.name, &b.queue)));
        Ok(found)
    }

    pub(super) async fn control<T: DeserializeOwned>(
        &self,
        queue: QueueId,
        ask: Ask,
    ) -> Result<T, Error> {
        self.control_within(self.deadline(), queue, &ask).await
    }

    /// Sends a request about a queue, whose id may have changed.
    pub(super) async fn control_within<T: DeserializeOwned>(
        &self,
        deadline: Deadline,
        queue: QueueId,
        ask: &Ask,
    ) -> Result<T, Error> {
        understood(&self.control_text(deadline, queue, ask).await?)
    }

    async fn control_text(
        &self,
        deadline: Deadline,
        queue: QueueId,
        ask: &Ask,
    ) -> Result<String, Error> {
        let mut queue = self.directory.current(queue);
        loop {
            let reply = self.exchange_control(deadline, queue, ask).await;
            if !self.follow(&mut queue, is_unknown(&reply), deadline).await? {
                return reply;
            }
        }
    }

    /// Sends a request to exactly this id.
    pub(super) async fn send_control<T: DeserializeOwned>(
        &self,
        deadline: Deadline,
        queue: QueueId,
        ask: &Ask,
    ) -> Result<T, Error> {
        understood(&self.exchange_control(deadline, queue, ask).await?)
    }

    /// Sends a request if its connection exists, and does not wait for the reply.
    pub(super) fn tell_control(&self, queue: QueueId, ask: &Ask) {
        let (queue, json) = (self.directory.current(queue), to_json(ask));
        let request = Request::Control { queue, ask: &json };
        let write = |outbox: &mut Outbox, number| outbox.request(&request, number);
        let call = Call { kind: Kind::Control, queue: QueueId(0), write: &write };
        drop(self.ready(To::queue(queue)).and_then(|link| Begun::now(link, &call)));
    }

    async fn exchange_control(
        &self,
        deadline: Deadline,
        queue: QueueId,
        ask: &Ask,
    ) -> Result<String, Error> {
        let again =
            if Operation::of_control(ask).is_repeatable { Again::Harmless } else { Again::Never };
        let json = to_json(ask);
        if size_of::<QueueId>() + json.len() > FRAME_BYTES_MAX {
            return Err(invalid(Code::TooLarge, "the request does not fit a frame of 1 MiB"));
        }
        let request = Request::Control { queue, ask: &json };
        let write = |outbox: &mut Outbox, number| outbox.request(&request, number);
        let call = Call { kind: Kind::Control, queue: QueueId(0), write: &write };
        let read = read!(Reply::Control(json) => json.to_owned());
        self.ask((To::queue(queue), again), &call, deadline, read).await
    }
}

/// Reads a reply. This is apart from the requests, which are then compiled once for all replies.
pub(crate) fn understood<T: DeserializeOwned>(reply: &str) -> Result<T, Error> {
    from_json(reply).map_err(|_| Error::Protocol("a reply is not understood"))
}

//! Job control over gRPC, with the values of the native clients.

use std::time::Duration;

use ringway_proto as proto;
use ringway_proto::job_service_client::JobServiceClient;
use ringway_protocol::Code;
use ringway_protocol::frame::Kind;
use ringway_workflows::words::{fields, payload};

use super::{ANSWER_BYTES_MAX, Client, Delivery};
use crate::error::{Error, invalid};
use crate::link::hub::Again;
use crate::requests::milliseconds;
use crate::requests::waiting::Waiting;
use crate::{
    Controls, FullSchedule, Job, JobFailure, JobState, NewMessage, PlacedJob, Schedule,
    ScheduleAttributes, ScheduleRefusal, ScheduleRule, ScheduleRun, Watched,
};

/// Calls a method of the service, and says whether a repeat is harmless.
macro_rules! call {
    ($client:ident.$method:ident($request:expr), $again:ident) => {
        call!($client.$method($request), $again, Duration::ZERO)
    };
    ($client:ident.$method:ident($request:expr), $again:ident, $longer:expr) => {{
        let call = async |channel, request| {
            let service = JobServiceClient::new(channel);
            service.max_decoding_message_size(ANSWER_BYTES_MAX).$method(request).await
        };
        $client.ask_as(Kind::Control, Again::$again, $request, $longer, call).await
    }};
}

impl Client {
    /// Changes the controls that are given, and returns all that are set. 0 removes a control.
    pub async fn configure(&self, queue: &str, wanted: &Controls) -> Result<Controls, Error> {
        let wanted = wanted.clone();
        let wanted = proto::convert_controls!(wanted => proto::Controls);
        let request = proto::SetControlsRequest { queue: queue.into(), controls: Some(wanted) };
        call!(self.set_controls(request), Harmless).map(controls)
    }

    /// Returns the limits of a queue, and how long it tracks jobs.
    pub async fn controls(&self, queue: &str) -> Result<Controls, Error> {
        let request = proto::GetControlsRequest { queue: queue.into() };
        call!(self.get_controls(request), Harmless).map(controls)
    }

    /// Moves one message to its own lease; see [`Client::extend_one`](crate::Client::extend_one).
    pub async fn extend_one(
        &self,
        taken: &Delivery,
        index: u32,
        lease: Duration,
    ) -> Result<Delivery, Error> {
        let (message, queue) = (taken.named(index)?, taken.queue.clone());
        let request = proto::ExtendOneRequest {
            queue: queue.clone(),
            lease: taken.lease.clone(),
            message: index,
            lease_ms: milliseconds(lease),
        };
        let proto::ExtendOneResponse { lease, lease_ms } = call!(self.extend_one(request), Never)?;
        Ok(Delivery { queue, lease, taken: taken.one(&message, (taken.taken.lease, lease_ms)) })
    }

    /// Puts one message and returns its id; see [`Client::put_job`](crate::Client::put_job).
    pub async fn put_job(&self, queue: &str, message: &NewMessage<'_>) -> Result<PlacedJob, Error> {
        Ok(self.put(queue, std::slice::from_ref(message)).await?.job(message))
    }

    /// Describes a job.
    pub async fn job(&self, queue: &str, id: &str) -> Result<Job, Error> {
        let request = proto::GetJobRequest { queue: queue.into(), id: id.into(), wait_ms: 0 };
        job(call!(self.get_job(request), Harmless)?)
    }

    /// Removes a waiting job, or marks a running one as cancelling.
    pub async fn cancel_job(&self, queue: &str, id: &str) -> Result<Job, Error> {
        job(call!(self.cancel_job(job_request(queue, id)), Harmless)?)
    }

    /// Replays the dead letter of a job, or ends the delay of a job.
    pub async fn retry_job(&self, queue: &str, id: &str) -> Result<Job, Error> {
        job(call!(self.retry_job(job_request(queue, id)), Never)?)
    }

    /// Forgets a finished job and deletes its dead letter.
    pub async fn delete_job(&self, queue: &str, id: &str) -> Result<Job, Error> {
        job(call!(self.delete_job(job_request(queue, id)), Never)?)
    }

    /// Waits until a job has finished; see [`Client::wait_for_job`](crate::Client::wait_for_job).
    pub async fn wait_for_job(
        &self,
        queue: &str,
        id: &str,
        timeout: Duration,
    ) -> Result<Job, Error> {
        let mut waiting = Waiting::new(timeout, &self.pool.options);
        loop {
            let wait_ms = waiting.next_request().unwrap_or(0);
            let request = proto::GetJobRequest { queue: queue.into(), id: id.into(), wait_ms };
            let longer = Duration::from_millis(wait_ms.into());
            let shown = async { job(call!(self.get_job(request), Harmless, longer)?) };
            let shown = tokio::time::timeout(waiting.reply_deadline().left(), shown).await;
            match shown.unwrap_or(Err(Error::Timeout { after: timeout })) {
                Ok(job) if job.state.is_finished() => return Ok(job),
                shown => tokio::time::sleep(waiting.next_pause(shown.err())?).await,
            }
        }
    }

    /// Tells a consumer which leased messages were cancelled, and whether the queue has limits.
    pub async fn watch_jobs(&self, queue: &str) -> Result<Watched, Error> {
        let request = proto::WatchJobsRequest { queue: queue.into() };
        let watched = call!(self.watch_jobs(request), Harmless)?;
        Ok(Watched { cancelling: watched.cancelling, limited: watched.limited })
    }

    /// Creates or replaces a schedule.
    pub async fn set_schedule(&self, queue: &str, rule: &ScheduleRule) -> Result<Schedule, Error> {
        Ok(self.set_schedule_with(queue, rule, &ScheduleAttributes::default()).await?.schedule)
    }

    /// Like [`Client::set_schedule`], with a priority and headers for its messages.
    pub async fn set_schedule_with(
        &self,
        queue: &str,
        rule: &ScheduleRule,
        attributes: &ScheduleAttributes,
    ) -> Result<FullSchedule, Error> {
        let unclear = |_| invalid(Code::InvalidOption, "a payload is either a text or base64");
        let payload = payload(rule.payload.as_deref(), rule.payload_base64.as_deref());
        let payload = Some(payload.map_err(unclear)?.into());
        let ScheduleRule { name, cron, zone, tenant, overlap, skip_missed, .. } = rule.clone();
        let priority = attributes.priority.map(u32::from);
        let headers = attributes.headers.clone().into_iter().collect();
        let rule = proto::ScheduleRule {
            name,
            cron,
            zone,
            payload,
            tenant,
            overlap,
            skip_missed,
            priority,
            headers,
        };
        let request = proto::SetScheduleRequest { queue: queue.into(), rule: Some(rule) };
        call!(self.set_schedule(request), Harmless).map(full_schedule)
    }

    /// Deletes a schedule, and returns it as it was.
    pub async fn remove_schedule(&self, queue: &str, name: &str) -> Result<Schedule, Error> {
        call!(self.remove_schedule(schedule_request(queue, name)), Never).map(schedule)
    }

    /// Lets a schedule leave out its times.
    pub async fn pause_schedule(&self, queue: &str, name: &str) -> Result<Schedule, Error> {
        call!(self.pause_schedule(schedule_request(queue, name)), Harmless).map(schedule)
    }

    /// Lets a schedule continue with its next time.
    pub async fn resume_schedule(&self, queue: &str, name: &str) -> Result<Schedule, Error> {
        call!(self.resume_schedule(schedule_request(queue, name)), Harmless).map(schedule)
    }

    /// Runs a schedule now, in addition to its times.
    pub async fn run_schedule(&self, queue: &str, name: &str) -> Result<Schedule, Error> {
        call!(self.run_schedule(schedule_request(queue, name)), Never).map(schedule)
    }

    /// Lists the schedules of a queue in the order of their names.
    pub async fn schedules(&self, queue: &str) -> Result<Vec<Schedule>, Error> {
        Ok(self.full_schedules(queue, "").await?.into_iter().map(|it| it.schedule).collect())
    }

    /// Lists the schedules of all queues that the user may see, or only those with one name.
    pub async fn all_schedules(&self, name: Option<&str>) -> Result<Vec<Schedule>, Error> {
        let found = self.full_schedules("", name.unwrap_or_default()).await?;
        Ok(found.into_iter().map(|it| it.schedule).collect())
    }

    /// Lists schedules with the attributes of their messages. An empty text stands for all queues,
    /// or for all names.
    pub async fn full_schedules(
        &self,
        queue: &str,
        name: &str,
    ) -> Result<Vec<FullSchedule>, Error> {
        let (queue, name, mut found) = (queue.into(), name.into(), Vec::new());
        let mut request = proto::ListSchedulesRequest { queue, name, cursor: String::new() };
        loop {
            let page = call!(self.list_schedules(request.clone()), Harmless)?;
            found.extend(page.schedules.into_iter().map(full_schedule));
            if page.next_cursor.is_empty() {
                found.sort_by(|a, b| (&a.rule.name, &a.queue).cmp(&(&b.rule.name, &b.queue)));
                return Ok(found);
            }
            if page.next_cursor == request.cursor {
                return Err(Error::Protocol("the pages of a listing do not end"));
            }
            request.cursor = page.next_cursor;
        }
    }
}

fn job_request(queue: &str, id: &str) -> proto::JobRequest {
    proto::JobRequest { queue: queue.into(), id: id.into() }
}

fn schedule_request(queue: &str, name: &str) -> proto::ScheduleRequest {
    proto::ScheduleRequest { queue: queue.into(), name: name.into() }
}

fn controls(controls: proto::Controls) -> Controls {
    proto::convert_controls!(controls => Controls)
}

fn job(job: proto::Job) -> Result<Job, Error> {
    let state = match job.state() {
        proto::JobState::Unspecified => return Err(Error::Protocol("a job has an unknown state")),
        proto::JobState::Scheduled => JobState::Scheduled,
        proto::JobState::Waiting => JobState::Waiting,
        proto::JobState::Running => JobState::Running,
        proto::JobState::Retrying => JobState::Retrying,
        proto::JobState::Cancelling => JobState::Cancelling,
        proto::JobState::Done => JobState::Done,
        proto::JobState::Dead => JobState::Dead,
        proto::JobState::Cancelled => JobState::Cancelled,
        proto::JobState::Expired => JobState::Expired,
        proto::JobState::Removed => JobState::Removed,
    };
    let failure =
        |proto::FailedAttempt { attempt, at_ms, error }| JobFailure { attempt, at_ms, error };
    let (result, result_base64) = job.result.as_deref().map(fields).unwrap_or_default();
    Ok(Job {
        id: job.id,
        state,
        attempts: job.attempts,
        sequence: job.sequence,
        tenant: job.tenant,
        put_ms: job.put_ms,
        due_ms: job.due_ms,
        ended_ms: job.ended_ms,
        errors: job.errors.into_iter().map(failure).collect(),
        progress: job.progress,
        result,
        result_base64,
        dropped_result_bytes: job.dropped_result_bytes,
    })
}

fn full_schedule(found: proto::Schedule) -> FullSchedule {
    let mut attributes = ScheduleAttributes::default();
    if let Some(rule) = &found.rule {
        attributes.priority = rule.priority.and_then(|priority| priority.try_into().ok());
        attributes.headers.extend(rule.headers.clone());
    }
    FullSchedule::new(schedule(found), attributes)
}

fn schedule(schedule: proto::Schedule) -> Schedule {
    let proto::Schedule { queue, rule, paused, next_ms, last, refused } = schedule;
    let proto::ScheduleRule { name, cron, zone, payload, tenant, overlap, skip_missed, .. } =
        rule.unwrap_or_default();
    let (payload, payload_base64) = payload.as_deref().map(fields).unwrap_or_default();
    let rule =
        ScheduleRule { name, cron, zone, payload, payload_base64, tenant, overlap, skip_missed };
    let last = last.map(|it| ScheduleRun { at_ms: it.at_ms, id: it.id });
    let refused = refused.map(|it| ScheduleRefusal { at_ms: it.at_ms, reason: it.reason });
    Schedule { queue, rule, paused, next_ms, last, refused }
}

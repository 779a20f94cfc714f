//! The service of job control: single jobs, limits and schedules.

use super::messages::Messages;
use super::{ingest, response, unknown, wire};
use crate::leases::Named;
use crate::queues::{Queues, Refused};
use crate::response::Body;
use bytes::Bytes;
use http::Response;
use ringway_proto::{self as proto, JobState};
use ringway_requests::words::{
    Ask, Attributes, Controls, Failure, FullRule, FullSchedule, JobList, LabelledJob, Refusal,
    Rule, Run, Schedule, State, Watched,
};
use ringway_workflows::words::{fields, payload};
use tonic::Status;

/// Answers a call.
pub async fn serve(
    queues: &Queues,
    method: &str,
    mut messages: Messages,
) -> Result<Response<Body>, Status> {
    Ok(match method {
        "PutJobs" => {
            let request = messages.next().await?.unwrap_or_default();
            let (queue, batch) = wire::read_jobs(&request)?;
            let (receipt, jobs) = queues.put_jobs(queue, &batch).await?;
            response(&proto::PutJobsResponse { receipt: Some(ingest::receipt(receipt)), jobs })
        }
        "GetJob" => {
            let proto::GetJobRequest { queue, id, wait_ms } = messages.only().await?;
            response(&job_of(queues.job(&queue, id, wait_ms.into()).await?))
        }
        "ListJobs" => {
            let request: proto::ListJobsRequest = messages.only().await?;
            let page = queues.jobs(&request.queue, read_list(&request)?).await?;
            response(&proto::ListJobsResponse {
                jobs: page.jobs.into_iter().map(job_of).collect(),
                next_cursor: page.next.unwrap_or_default(),
            })
        }
        "WatchJobs" => {
            let proto::WatchJobsRequest { queue } = messages.only().await?;
            let Watched { cancelling, limited } = queues.control(&queue, &Ask::Watch {}).await?;
            response(&proto::WatchJobsResponse { cancelling, limited })
        }
        "ReplayMessage" => {
            let (queue, sequence) = named(messages.only().await?)?;
            queues.replay(&queue, sequence).await?;
            response(&proto::ReplayMessageResponse { moved: true, refused: false })
        }
        "RemoveMessage" => {
            let (queue, sequence) = named(messages.only().await?)?;
            queues.remove(&queue, sequence).await?;
            response(&proto::RemoveMessageResponse { removed: true })
        }
        "ExtendOne" => {
            let proto::ExtendOneRequest { queue, lease, message, lease_ms } =
                messages.only().await?;
            let (own, lease_ms) =
                queues.extend_one(&queue, Named::read(&lease)?, message, lease_ms).await?;
            response(&proto::ExtendOneResponse { lease: own.to_string(), lease_ms })
        }
        "GetControls" => {
            let proto::GetControlsRequest { queue } = messages.only().await?;
            response(&controls_of(queues.control(&queue, &Ask::Controls {}).await?))
        }
        "SetControls" => {
            let proto::SetControlsRequest { queue, controls } = messages.only().await?;
            let ask = Ask::Configure(read_controls(controls.unwrap_or_default()));
            response(&controls_of(queues.control(&queue, &ask).await?))
        }
        "SetSchedule" => {
            let proto::SetScheduleRequest { queue, rule } = messages.only().await?;
            let ask = Ask::SetSchedule(read_rule(rule.unwrap_or_default()));
            response(&schedule_of(queues.control(&queue, &ask).await?))
        }
        "ListSchedules" => {
            let proto::ListSchedulesRequest { queue, name, cursor } = messages.only().await?;
            let (schedules, next_cursor) = queues.schedules(&queue, &name, &cursor).await?;
            response(&proto::ListSchedulesResponse {
                schedules: schedules.into_iter().map(schedule_of).collect(),
                next_cursor: next_cursor.unwrap_or_default(),
            })
        }
        _ => change(queues, method, messages).await?,
    })
}

/// Answers the calls that only name a job or a schedule.
async fn change(
    queues: &Queues,
    method: &str,
    mut messages: Messages,
) -> Result<Response<Body>, Status> {
    let ask = match method {
        "CancelJob" => Ask::Cancel,
        "RetryJob" => Ask::Retry,
        "DeleteJob" => Ask::Delete,
        "RemoveSchedule" => Ask::RemoveSchedule,
        "PauseSchedule" => Ask::PauseSchedule,
        "ResumeSchedule" => Ask::ResumeSchedule,
        "RunSchedule" => Ask::RunSchedule,
        _ => return Err(unknown()),
    };
    if method.ends_with("Job") {
        let proto::JobRequest { queue, id } = messages.only().await?;
        return Ok(response(&job_of(queues.control(&queue, &ask(id)).await?)));
    }
    let proto::ScheduleRequest { queue, name } = messages.only().await?;
    Ok(response(&schedule_of(queues.control(&queue, &ask(name)).await?)))
}

/// Refuses a request without a sequence, which would otherwise name the first message.
fn named(request: proto::MessageRequest) -> Result<(String, u64), Refused> {
    let missing = || Refused::option("the request lacks the sequence of a message");
    Ok((request.queue, request.sequence.ok_or_else(missing)?))
}

fn read_controls(controls: proto::Controls) -> Controls {
    proto::convert_controls!(controls => Controls)
}

fn controls_of(controls: Controls) -> proto::Controls {
    proto::convert_controls!(controls => proto::Controls)
}

fn read_rule(rule: proto::ScheduleRule) -> FullRule {
    let proto::ScheduleRule { name, cron, zone, payload, tenant, overlap, skip_missed, .. } = rule;
    let (payload, payload_base64) = payload.as_deref().map(fields).unwrap_or_default();
    let mut attributes = Attributes::default();
    // One that is out of range is refused by the shard.
    attributes.priority = rule.priority.map(|it| it.try_into().unwrap_or(u8::MAX));
    attributes.headers.extend(rule.headers);
    let rule = Rule { name, cron, zone, payload, payload_base64, tenant, overlap, skip_missed };
    FullRule { rule, attributes }
}

fn schedule_of(FullSchedule { schedule, attributes, .. }: FullSchedule) -> proto::Schedule {
    let Schedule { queue, rule, paused, next_ms, last, refused } = schedule;
    let Rule { name, cron, zone, payload, payload_base64, tenant, overlap, skip_missed } = rule;
    proto::Schedule {
        queue,
        rule: Some(proto::ScheduleRule {
            name,
            cron,
            zone,
            payload: bytes_of(payload, payload_base64),
            tenant,
            overlap,
            skip_missed,
            priority: attributes.priority.map(u32::from),
            headers: attributes.headers.into_iter().collect(),
        }),
        paused,
        next_ms,
        last: last.map(|Run { at_ms, id }| proto::ScheduleRun { at_ms, id }),
        refused: refused.map(|Refusal { at_ms, reason }| proto::ScheduleRefusal { at_ms, reason }),
    }
}

const STATES: [(State, JobState); 10] = [
    (State::Scheduled, JobState::Scheduled),
    (State::Waiting, JobState::Waiting),
    (State::Running, JobState::Running),
    (State::Retrying, JobState::Retrying),
    (State::Cancelling, JobState::Cancelling),
    (State::Done, JobState::Done),
    (State::Dead, JobState::Dead),
    (State::Cancelled, JobState::Cancelled),
    (State::Expired, JobState::Expired),
    (State::Removed, JobState::Removed),
];

fn read_list(request: &proto::ListJobsRequest) -> Result<JobList, Refused> {
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let mut list = JobList::default();
    (list.tenant, list.after) = (given(&request.tenant), given(&request.cursor));
    list.state = STATES.iter().find(|it| i32::from(it.1) == request.state).map(|it| it.0);
    if list.state.is_none() && request.state != 0 {
        return Err(Refused::option("'state' is no state of a job"));
    }
    if request.limit > JobList::LIMIT_MAX {
        return Err(Refused::option("'limit' is at most 100"));
    }
    list.limit = request.limit;
    Ok(list)
}

fn job_of(labelled: LabelledJob) -> proto::Job {
    let LabelledJob { job, task, owner, group, replaced, other_letters, .. } = labelled;
    let (_, state) = STATES.into_iter().find(|it| it.0 == job.state).expect("it has all states");
    let failure =
        |Failure { attempt, at_ms, error }| proto::FailedAttempt { attempt, at_ms, error };
    proto::Job {
        id: job.id,
        state: state.into(),
        attempts: job.attempts,
        sequence: job.sequence,
        tenant: job.tenant,
        put_ms: job.put_ms,
        due_ms: job.due_ms,
        ended_ms: job.ended_ms,
        errors: job.errors.into_iter().map(failure).collect(),
        progress: job.progress,
        result: bytes_of(job.result, job.result_base64),
        dropped_result_bytes: job.dropped_result_bytes,
        task,
        owner,
        group,
        replaced,
        other_letters,
    }
}

/// Returns the bytes of a field that is a text, base64, or missing.
fn bytes_of(text: Option<String>, base64: Option<String>) -> Option<Bytes> {
    text.map(Bytes::from).or_else(|| payload(None, Some(&base64?)).ok().map(Bytes::from))
}

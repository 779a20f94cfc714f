//! Describes job control: jobs, controls, schedules, and the history of a queue.

use super::endpoint::*;
use super::queues::options;
use super::schema::*;
use ringway_protocol::options::WAIT_MS_MAX;
use ringway_requests::definition::QueueOption;
use ringway_requests::words::{
    Failure, Job, JobList, Minute, Refusal, Rule, Run, Schedule, State, Watched,
};
use utoipa::openapi::path::ParameterIn;
use utoipa::openapi::{ComponentsBuilder, ObjectBuilder};

pub fn endpoints() -> Vec<Endpoint> {
    let of_job = |id, request| endpoint(id, request).shared_parameter("job");
    let wait = range(0, WAIT_MS_MAX).about("How long to wait for its end.");
    let watched = object()
        .field("cancelling", array(sequence_text()))
        .field("limited", boolean())
        .mirrors::<Watched>();
    let minute = object()
        .field("start_ms", unsigned())
        .field("waiting", unsigned())
        .field("put", unsigned())
        .field("done", unsigned())
        .mirrors::<Minute>();
    let history = object().field("minutes", array(minute));
    let selection = object()
        .property("state", choice(names_of::<State>()))
        .property("task", label())
        .property("tenant", label())
        .property("limit", range(1, JobList::LIMIT_MAX).about("Most jobs."))
        .property("cursor", cursor());
    let jobs = object().field("jobs", array(named("Job"))).field("next_cursor", next_cursor());
    vec![
        endpoint("listJobs", "GET /v1/job-list/{queue}")
            .summary("List jobs without their results: unfinished ones, then the latest finished")
            .query(selection)
            .ok("A page, which can be empty although more follow.", jobs),
        of_job("showJob", "GET /v1/jobs/{queue}")
            .summary("Describe a job")
            .query(object().property("wait_ms", wait))
            .ok("The job, finished or not.", named("Job")),
        of_job("deleteJob", "DELETE /v1/jobs/{queue}")
            .summary("Forget a finished job, and delete its dead letter")
            .ok("The job as it was.", named("Job")),
        of_job("cancelJob", "POST /v1/jobs/{queue}/cancel")
            .summary("Remove a waiting job, or mark a running one")
            .ok("The job. A finished one stays as it is.", named("Job")),
        of_job("retryJob", "POST /v1/jobs/{queue}/retry")
            .summary("Replay a dead job, or end a delay")
            .ok("The job.", named("Job")),
        endpoint("watchJobs", "GET /v1/watch/{queue}")
            .summary("Tell a consumer which jobs to stop")
            .ok("The leased jobs that were cancelled, and whether the queue has limits.", watched),
        endpoint("showControls", "GET /v1/controls/{queue}")
            .summary("Show the limits of a queue, and how long it tracks jobs")
            .ok("The controls that are set.", named("Controls")),
        endpoint("setControls", "POST /v1/controls/{queue}")
            .summary("Change controls")
            .body(json(named("Controls")))
            .ok("The controls that are set.", named("Controls")),
        endpoint("showHistory", "GET /v1/history/{queue}")
            .summary("Show the last hour of a queue")
            .ok("Up to 60 minutes, oldest first. The last one is not over.", history),
    ]
}

pub fn schedule_endpoints() -> Vec<Endpoint> {
    let list = |id, request| {
        let name = text().about("Only schedules with this name.");
        endpoint(id, request)
            .query(object().property("name", name).property("cursor", cursor()))
            .ok("A page, which can be empty although more follow.", named("Schedules"))
    };
    let change = |id, request| {
        endpoint(id, request).shared_parameter("schedule").ok("The schedule.", named("Schedule"))
    };
    vec![
        list("listAllSchedules", "GET /v1/schedules").summary("List the schedules of all queues"),
        list("listSchedules", "GET /v1/schedules/{queue}").summary("List the schedules of a queue"),
        change("setSchedule", "PUT /v1/schedules/{queue}")
            .summary("Create or replace a schedule")
            .body(json(named("Rule"))),
        change("removeSchedule", "DELETE /v1/schedules/{queue}").summary("Delete a schedule"),
        change("pauseSchedule", "POST /v1/schedules/{queue}/pause").summary("Pause a schedule"),
        change("resumeSchedule", "POST /v1/schedules/{queue}/resume").summary("Resume a schedule"),
        change("runSchedule", "POST /v1/schedules/{queue}/run").summary("Run a schedule now"),
    ]
}

pub fn components(components: ComponentsBuilder) -> ComponentsBuilder {
    let id = label().about("The id of the job.");
    let name = name(100).about("The name of the schedule.");
    let controls = options(QueueOption::is_control)
        .about("In a request, a control that is left out stays. 0, false or \"\" removes one.");
    let page =
        object().field("schedules", array(named("Schedule"))).field("next_cursor", next_cursor());
    components
        .parameter("job", parameter("id", ParameterIn::Query, id))
        .parameter("schedule", parameter("name", ParameterIn::Query, name))
        .schema("Job", job())
        .schema("Controls", controls)
        .schema("Rule", with_attributes(rule()))
        .schema("Schedule", with_attributes(schedule()))
        .schema("Schedules", page)
}

fn job() -> ObjectBuilder {
    let failure = object()
        .field("attempt", unsigned())
        .field("at_ms", unsigned())
        .field("error", text())
        .mirrors::<Failure>();
    let sequence = "In its queue, or for a dead job in the dead-letter queue.";
    let dropped = "The length of a result that was too long to be kept.";
    object()
        .field("id", text())
        .field("state", choice(names_of::<State>()))
        .field("attempts", unsigned())
        .property("sequence", unsigned().about(sequence))
        .property("sequence_text", sequence_text())
        .property("tenant", text())
        .field("put_ms", unsigned())
        .property("due_ms", unsigned())
        .property("ended_ms", unsigned())
        .field("errors", array(failure))
        .property("progress", text())
        .property("result", text())
        .property("result_base64", base64())
        .property("dropped_result_bytes", unsigned().about(dropped))
        .mirrors::<Job>()
        .property("task", text())
        .property("owner", text().about("The user who has put it, if that user may only put."))
        .property("group", text().about("The group that has this state, if there are several."))
        .property("replaced", boolean().about("Whether it is dead, and was cancelled or put anew."))
        .property("other_letters", unsigned().about("More dead letters with this id, up to 100."))
}

/// A request has these fields in its rule, and a response beside it.
fn with_attributes(object: ObjectBuilder) -> ObjectBuilder {
    let priority = "Without one, a task has the priority that is most used in its queue.";
    let headers = "Such as ringway-task, ringway-attempts, ringway-timeout and ringway-on-failure.";
    object
        .property("priority", range(0, 7).about(priority))
        .property("headers", map(text()).about(headers))
}

fn rule() -> ObjectBuilder {
    closed()
        .property("name", text().read_only(true))
        .field("cron", text().examples(["0 3 * * *"]))
        .property("zone", text().examples(["Europe/Berlin"]))
        .property("payload", payload())
        .property("payload_base64", base64())
        .property("tenant", label())
        .property("overlap", boolean().about("Run although the previous run is not finished."))
        .property("skip_missed", boolean().about("Leave out times that are over a minute ago."))
        .mirrors::<Rule>()
}

fn schedule() -> ObjectBuilder {
    let run = || object().field("at_ms", unsigned());
    object()
        .field("queue", text())
        .field("rule", named("Rule"))
        .field("paused", boolean())
        .property("next_ms", unsigned())
        .property("last", run().field("id", text()).mirrors::<Run>())
        .property("refused", run().field("reason", text()).mirrors::<Refusal>())
        .mirrors::<Schedule>()
}

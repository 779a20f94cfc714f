//! The service of job control.

use super::{Queues, code, declare, wanted, with_plane};
use ringway_gateway::proto::finish_request::Outcome;
use ringway_gateway::proto::job_service_client::JobServiceClient;
use ringway_gateway::proto::{
    Controls, FinishRequest, GetControlsRequest, GetJobRequest, JobFailure, JobRequest, JobState,
    ListJobsRequest, ListSchedulesRequest, MessageRequest, NewJob, PutJobsRequest, ScheduleRequest,
    ScheduleRule, SetControlsRequest, SetScheduleRequest, WatchJobsRequest,
};
use tonic::Code;

fn put(ids: &[&str]) -> PutJobsRequest {
    let job = |id: &&str| NewJob { id: (*id).into(), tenant: "shop".into(), message: None };
    PutJobsRequest { queue: "q".into(), jobs: ids.iter().map(job).collect() }
}

fn job(id: &str) -> JobRequest {
    JobRequest { queue: "q".into(), id: id.into() }
}

async fn finish(queues: &mut Queues, outcome: Outcome) {
    let taken = queues.take(wanted("q", 1, 30_000)).await.unwrap().into_inner();
    assert_eq!(taken.messages[0].headers["ringway-tenant"], "shop");
    let (lease, outcome) = (taken.lease, Some(outcome));
    let finish = FinishRequest { queue: "q".into(), lease, messages: Vec::new(), outcome };
    queues.finish(finish).await.expect("reported");
}

#[test]
fn jobs_are_put_retried_awaited_cancelled_and_deleted() {
    with_plane("", |channel| async move {
        let (mut queues, mut jobs) = (Queues::new(channel.clone()), JobServiceClient::new(channel));
        declare(&mut queues, "q", None).await;
        let set = Controls { track_ms: Some(600_000), concurrency: Some(2), ..Controls::default() };
        let controls = Some(set.clone());
        jobs.set_controls(SetControlsRequest { queue: "q".into(), controls }).await.unwrap();
        let read = jobs.get_controls(GetControlsRequest { queue: "q".into() }).await;
        assert_eq!(read.unwrap().into_inner(), set);
        for wrong in [&["@1"][..], &["a\n"], &[]] {
            assert_eq!(code(jobs.put_jobs(put(wrong)).await), Code::InvalidArgument);
        }
        let placed = jobs.put_jobs(put(&["a", "a", ""])).await.unwrap().into_inner().jobs;
        let placed = Vec::from_iter(placed.iter().map(|it| (&*it.id, it.duplicate)));
        assert_eq!(placed, [("a", false), ("a", true), ("@1", false)]);

        let one = |sequence| MessageRequest { queue: "q".into(), sequence };
        assert_eq!(code(jobs.remove_message(one(None)).await), Code::InvalidArgument);
        let failed =
            JobFailure { error: "no card".into(), dead_letter: true, ..Default::default() };
        finish(&mut queues, Outcome::Failed(failed.clone())).await;
        assert!(jobs.remove_message(one(Some(1))).await.unwrap().get_ref().removed);
        assert!(jobs.replay_message(one(Some(0))).await.unwrap().get_ref().moved);
        assert_eq!(code(jobs.remove_message(one(Some(1))).await), Code::AlreadyExists);
        assert_eq!(code(jobs.replay_message(one(Some(0))).await), Code::AlreadyExists);
        finish(&mut queues, Outcome::Failed(failed)).await;
        assert_eq!(jobs.retry_job(job("a")).await.unwrap().get_ref().state(), JobState::Waiting);
        let wait =
            jobs.get_job(GetJobRequest { queue: "q".into(), id: "a".into(), wait_ms: 60_000 });
        let work = finish(&mut queues, Outcome::Done(vec![255].into()));
        let done = futures_util::future::join(wait, work).await.0.unwrap().into_inner();
        assert_eq!((done.state(), done.result()), (JobState::Done, &[255][..]));
        assert_eq!(done.errors[0].error, "no card");
        assert_eq!(jobs.delete_job(job("a")).await.unwrap().into_inner(), done);
        assert_eq!(code(jobs.cancel_job(job("a")).await), Code::NotFound);

        jobs.put_jobs(put(&["b"])).await.unwrap();
        let taken = queues.take(wanted("q", 1, 0)).await.unwrap().into_inner();
        let cancelled = jobs.cancel_job(job("b")).await.unwrap().into_inner();
        assert_eq!(cancelled.state(), JobState::Cancelling);
        let watched = jobs.watch_jobs(WatchJobsRequest { queue: "q".into() }).await.unwrap();
        assert_eq!(watched.get_ref().cancelling, [taken.messages[0].sequence]);
    });
}

#[test]
fn jobs_are_postponed_and_listed() {
    with_plane("", |channel| async move {
        let (mut queues, mut jobs) = (Queues::new(channel.clone()), JobServiceClient::new(channel));
        declare(&mut queues, "q", None).await;
        jobs.put_jobs(put(&["a", "b", "c"])).await.unwrap();
        finish(&mut queues, Outcome::PostponedMs(600_000)).await;
        let all = ListJobsRequest { queue: "q".into(), ..ListJobsRequest::default() };
        let scheduled = ListJobsRequest { state: JobState::Scheduled.into(), ..all.clone() };
        let found = jobs.list_jobs(scheduled).await.unwrap().into_inner().jobs;
        assert_eq!(Vec::from_iter(found.iter().map(|it| (&*it.id, it.attempts))), [("a", 0)]);
        let first = jobs.list_jobs(ListJobsRequest { limit: 2, ..all.clone() }).await.unwrap();
        let cursor = first.into_inner().next_cursor;
        let rest = jobs.list_jobs(ListJobsRequest { cursor, ..all.clone() }).await.unwrap();
        assert_eq!(Vec::from_iter(rest.get_ref().jobs.iter().map(|it| &*it.id)), ["c"]);
        let wrong = jobs.list_jobs(ListJobsRequest { state: 99, ..all }).await;
        assert_eq!(code(wrong), Code::InvalidArgument);
    });
}

#[test]
fn a_schedule_is_set_paused_run_listed_and_removed() {
    with_plane("", |channel| async move {
        let (mut queues, mut jobs) = (Queues::new(channel.clone()), JobServiceClient::new(channel));
        declare(&mut queues, "q", None).await;
        let rule = Some(ScheduleRule {
            name: "leap".into(),
            cron: "0 3 29 2 *".into(),
            zone: Some("Europe/Berlin".into()),
            payload: Some(vec![255].into()),
            tenant: Some("shop".into()),
            overlap: true,
            skip_missed: false,
            priority: Some(3),
            headers: [("ringway-attempts".into(), "2".into())].into(),
        });
        let set = SetScheduleRequest { queue: "q".into(), rule: rule.clone() };
        assert_eq!(jobs.set_schedule(set).await.unwrap().into_inner().rule, rule);
        let leap = || ScheduleRequest { queue: "q".into(), name: "leap".into() };
        assert!(jobs.pause_schedule(leap()).await.unwrap().get_ref().paused);
        assert!(jobs.resume_schedule(leap()).await.unwrap().get_ref().next_ms.is_some());
        let ran = jobs.run_schedule(leap()).await.unwrap().into_inner();
        let taken = queues.take(wanted("q", 1, 0)).await.unwrap().into_inner();
        assert_eq!(taken.messages[0].headers["ringway-id"], ran.last.clone().unwrap().id);
        assert_eq!(taken.messages[0].headers["ringway-attempts"], "2");
        let page = jobs.list_schedules(ListSchedulesRequest::default()).await.unwrap().into_inner();
        assert_eq!((page.schedules, &*page.next_cursor), (vec![ran], ""));
        jobs.remove_schedule(leap()).await.unwrap();
        assert_eq!(code(jobs.run_schedule(leap()).await), Code::NotFound);
    });
}

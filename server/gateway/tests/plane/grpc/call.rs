//! `Call`, answered by workers that use gRPC as well.

use std::collections::HashMap;

use super::{Ingest, Queues, declare, wanted, with_plane};
use crate::waiting::until_async;
use futures_util::future::join;
use ringway_gateway::proto::finish_request::Outcome;
use ringway_gateway::proto::job_service_client::JobServiceClient;
use ringway_gateway::proto::workflow_service_client::WorkflowServiceClient;
use ringway_gateway::proto::{
    AckRequest, CallPart, CallRequest, CancelRequest, DefineRequest, FinishRequest,
    GetWorkflowStateRequest, IngestRequest, JobFailure, ListRequest, Message, NotBegun,
    StartRequest, TakeRequest, WatchJobsRequest,
};
use tonic::{Code, Status};

/// Takes one job and answers it with these parts: the kind of each, if any, and its payload.
async fn work(queues: &mut Queues, ingest: &mut Ingest, parts: &[(&'static str, &'static str)]) {
    let take: TakeRequest = wanted("jobs", 1, 10_000);
    let taken = queues.take(take).await.expect("taken").into_inner();
    let job = &taken.messages[0];
    let header = |name: &str| String::from_utf8(job.headers[name].to_vec()).expect("a text");
    assert_eq!((header("ringway-session"), header("ringway-parts")), ("u7".into(), "1".into()));
    let messages = parts.iter().map(|(kind, payload)| {
        let correlation = job.headers["ringway-correlation"].clone();
        let mut headers = HashMap::from([("ringway-correlation".to_owned(), correlation)]);
        if !kind.is_empty() {
            headers.insert("ringway-part".to_owned(), (*kind).into());
        }
        Message { payload: (*payload).into(), headers, ..Message::default() }
    });
    let answer = IngestRequest { queue: header("ringway-reply-to"), messages: messages.collect() };
    ingest.ingest(answer).await.expect("answered");
    let ack = AckRequest { queue: "jobs".to_owned(), lease: taken.lease, messages: Vec::new() };
    queues.ack(ack).await.expect("acknowledged");
}

/// Calls a job, and returns what comes and how it ends.
async fn call(queues: &mut Queues) -> (Vec<CallPart>, Result<(), Status>) {
    let message = Message { payload: "job".into(), ..Message::default() };
    let (queue, session) = ("jobs".to_owned(), "u7".to_owned());
    let request = CallRequest { queue, message: Some(message), session };
    let mut answer = queues.call(request).await.expect("it is put").into_inner();
    let mut parts = Vec::new();
    loop {
        match answer.message().await {
            Ok(Some(part)) => parts.push(part),
            end => return (parts, end.map(drop)),
        }
    }
}

#[test]
fn a_call_brings_the_progress_and_the_result_of_a_job() {
    with_plane("", |channel| async move {
        let (mut queues, mut ingest) = (Queues::new(channel.clone()), Ingest::new(channel));
        declare(&mut queues, "jobs", None).await;
        let mut caller = queues.clone();
        let answer =
            [("progress", "half"), ("more", "re"), ("", "sult"), ("more", "re"), ("", "sult")];
        let ((parts, end), ()) =
            join(call(&mut caller), work(&mut queues, &mut ingest, &answer)).await;
        end.expect("the job is done");
        let part = |payload: &'static str, is_progress| {
            let payload = payload.into();
            CallPart { payload, is_progress, attempt: 1 }
        };
        assert_eq!(parts, [part("half", true), part("re", false), part("sult", false)]);

        let answer = [("progress", "half"), ("failed", "ValueError: no such customer")];
        let ((parts, end), ()) =
            join(call(&mut caller), work(&mut queues, &mut ingest, &answer)).await;
        let error = end.expect_err("the job has failed");
        assert_eq!(parts, [part("half", true)]);
        assert_eq!((error.code(), error.message()), (Code::Aborted, answer[1].1));
        replies_are_deleted(&mut queues).await;
    });
}

/// Waits until there is no reply queue.
async fn replies_are_deleted(queues: &mut Queues) {
    let replies = ListRequest { prefix: "ringway-replies/".into(), ..ListRequest::default() };
    until_async("the reply queues are deleted", tokio::time::sleep, async || {
        queues.list(replies.clone()).await.expect("a list").into_inner().queues.is_empty()
    })
    .await;
}

/// Takes one job and reports these outcomes; returns the last request.
async fn finish(queues: &mut Queues, outcomes: Vec<Outcome>) -> FinishRequest {
    let lease = queues.take(wanted("jobs", 1, 10_000)).await.expect("taken").into_inner().lease;
    let mut request = FinishRequest { queue: "jobs".into(), lease, ..FinishRequest::default() };
    let unclear = queues.finish(request.clone()).await.expect_err("it has no outcome");
    assert_eq!(unclear.code(), Code::InvalidArgument);
    for outcome in outcomes {
        request.outcome = Some(outcome);
        queues.finish(request.clone()).await.expect("reported");
    }
    request
}

fn rejected(error: &str) -> Vec<Outcome> {
    let failure = JobFailure { error: error.into(), dead_letter: true, ..JobFailure::default() };
    vec![Outcome::Failed(failure)]
}

#[test]
fn what_a_worker_finishes_reaches_the_caller() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel);
        declare(&mut queues, "jobs", None).await;
        let mut caller = queues.clone();
        let result: Vec<u8> = (0..200_000_u32).map(|number| number as u8).collect();
        let worker = async {
            finish(&mut queues, vec![Outcome::NotBegun(NotBegun {})]).await;
            let done = Outcome::Done(result.clone().into());
            finish(&mut queues, vec![Outcome::Progress("half".into()), done]).await
        };
        let ((parts, end), request) = join(call(&mut caller), worker).await;
        end.expect("the job is done");
        assert_eq!(parts[0], CallPart { payload: "half".into(), is_progress: true, attempt: 1 });
        assert!(parts[1..].iter().flat_map(|part| &part.payload).eq(&result));
        for _ in 0..2 {
            let late = queues.finish(request.clone()).await.expect_err("its lease has ended");
            assert_eq!(late.code(), Code::FailedPrecondition);
        }

        let worker = finish(&mut queues, rejected(&"€".repeat(10_000)));
        let error = join(call(&mut caller), worker).await.0.1.expect_err("the job has failed");
        assert!(error.code() == Code::Aborted && error.message().starts_with("€€"), "{error}");
    });
}

#[test]
fn a_long_message_is_a_whole_answer() {
    with_plane("", |channel| async move {
        let (mut queues, mut ingest) = (Queues::new(channel.clone()), Ingest::new(channel));
        declare(&mut queues, "jobs", None).await;
        let answer = [("", &*"x".repeat(100_000).leak())];
        let ((parts, end), ()) =
            join(call(&mut queues.clone()), work(&mut queues, &mut ingest, &answer)).await;
        end.expect("the job is done");
        assert_eq!(parts.iter().map(|part| part.payload.len()).sum::<usize>(), 100_000);
    });
}

#[test]
fn a_call_that_is_refused_or_cancelled_leaves_no_queue() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel);
        let request = CallRequest { queue: "jobs".into(), ..CallRequest::default() };
        queues.call(request.clone()).await.expect_err("there is no such queue");
        declare(&mut queues, "jobs", None).await;
        drop(queues.call(request).await.expect("it is put"));
        replies_are_deleted(&mut queues).await;
    });
}

#[test]
fn a_step_has_the_tenant_of_its_start_and_is_stopped() {
    with_plane("", |channel| async move {
        let mut flows = WorkflowServiceClient::new(channel.clone());
        let (mut queues, mut jobs) = (Queues::new(channel.clone()), JobServiceClient::new(channel));
        declare(&mut queues, "jobs", None).await;
        let (workflow, id) = (|| "order".to_owned(), || "1".to_owned());
        let definition = "[work]\nqueue = 'jobs'\n".into();
        flows.define(DefineRequest { workflow: workflow(), definition }).await.expect("defined");
        let start = StartRequest { workflow: workflow(), id: id(), ..StartRequest::default() };
        let start = StartRequest { tenant: "shop".into(), priority: 3, ..start };
        flows.start(StartRequest { priority: 8, ..start.clone() }).await.expect_err("too high");
        flows.start(start).await.expect("started");
        let step = queues.take(wanted("jobs", 1, 30_000)).await.unwrap().into_inner().messages;
        let tenant = &step[0].headers["ringway-tenant"];
        assert_eq!((&tenant[..], step[0].sequence >> 60), (&b"shop"[..], 3));
        let cancel = CancelRequest { workflow: workflow(), id: id(), stop: true };
        flows.cancel(cancel).await.expect("cancelled");
        until_async("the worker is told to stop", tokio::time::sleep, async || {
            let watched = jobs.watch_jobs(WatchJobsRequest { queue: "jobs".into() }).await;
            watched.expect("it exists").into_inner().cancelling == [step[0].sequence]
        })
        .await;
    });
}

#[test]
fn a_watch_ends_with_the_error_of_a_failed_step() {
    with_plane("", |channel| async move {
        let mut flows = WorkflowServiceClient::new(channel.clone());
        let mut queues = Queues::new(channel);
        declare(&mut queues, "jobs", None).await;
        let (workflow, id) = (|| "order".to_owned(), || "1".to_owned());
        let definition = "[work]\nqueue = 'jobs'\n".into();
        flows.define(DefineRequest { workflow: workflow(), definition }).await.expect("defined");
        let start = StartRequest { workflow: workflow(), id: id(), ..StartRequest::default() };
        flows.start(start).await.expect("started");
        let watch = flows.watch(GetWorkflowStateRequest { workflow: workflow(), id: id() }).await;
        let (mut watch, mut last) = (watch.expect("it exists").into_inner(), None);
        finish(&mut queues, rejected("no such card")).await;
        while let Some(state) = watch.message().await.expect("a state") {
            last = Some(state);
        }
        let last = last.expect("it has a state");
        assert!(last.state == "failed" && last.stuck.contains("no such card"), "{last:?}");
    });
}

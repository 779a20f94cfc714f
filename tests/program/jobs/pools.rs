//! Pools report on jobs with ids, and stop those that are cancelled.

use super::*;
use crate::work::is_alive;

/// Answers with the lines in the payload, or else with the id and the tenant.
const ECHO: &str = r#"
import json, sys
for job in map(json.loads, sys.stdin):
    for line in json.loads(job["payload"]) or [{"payload": job["id"] + " of " + job["tenant"]}]:
        print(json.dumps({"job": job["job"], **line}), flush=True)
"#;

#[test]
fn results_errors_and_progress_are_kept_without_a_caller() {
    let server = serve();
    let jobs = tracked(&server, "");
    let arguments = ["-n", "1", "--deliveries-max", "3", "--", "python3", "tasks.py"];
    let _pool = Pool::start(&server, ECHO, &arguments);
    let run = |id: &str, lines: Value| {
        let message = NewMessage::new("").id(id).tenant("shop");
        jobs.put_long(&message, lines.to_string().as_bytes()).expect("put");
        ended(&jobs, id)
    };
    assert_eq!(run("a", json!([])).result.as_deref(), Some("a of shop"));
    let job = run("b", json!([{"progress": "1"}, {"progress": "2"}, {}]));
    assert_eq!((job.state, job.progress.as_deref()), (JobState::Done, Some("2")));
    for (most, attempts) in [(1, 1), (2, 2), (9, 3), (0, 3)] {
        let job = run("c", json!([{"error": "no", "retry": 0, "deliveries_max": most}]));
        let errors: Vec<&str> = job.errors.iter().map(|it| it.error.as_str()).collect();
        assert_eq!((job.state, errors), (JobState::Dead, vec!["no"; attempts]));
    }
    assert_eq!(run("d", json!([{"payload": "x".repeat(2 << 20)}])).state, JobState::Done);
    says(&server, "job wait jobs d", 1, "was not kept");
}

#[test]
fn a_cancelled_job_is_stopped_and_is_no_crash() {
    let server = serve();
    let jobs = tracked(&server, "--deliveries-max 1");
    let pool = python(&server, GATED, "2");
    put(&jobs, "wait on");
    wait("one worker is busy", || pool.lines("begun").len() == 1);
    put(&jobs, "pid");
    let pid = ended(&jobs, "pid").result.expect("the other worker has answered");
    for id in ["wait", "never", "next"] {
        put(&jobs, id);
    }
    wait("both are busy", || pool.lines("begun").len() == 3);
    // The pool may have fetched it in advance.
    says(&server, "job cancel jobs never", 0, "is cancel");
    says(&server, "job cancel jobs wait", 0, "is cancelling");
    let job = ended(&jobs, "wait");
    assert_eq!((job.state, job.attempts), (JobState::Cancelled, 1));
    wait("its process ends", || !is_alive(&pid));
    assert_eq!(ended(&jobs, "next").state, JobState::Done);
    pool.touch("go");
    assert_eq!(ended(&jobs, "wait on").state, JobState::Done);
    assert_eq!(pool.lines("begun"), ["wait on", "pid", "wait", "next"]);
    pool.wait_for_workers("three jobs and no failure", |workers| {
        let sum = |name| workers.iter().filter_map(|it| it[name].as_u64()).sum::<u64>();
        sum("jobs") >= 3 && sum("errors") + sum("restarts") == 0
    });
    assert_eq!(figure(&jobs, "dead_lettered"), 0);
}

#[test]
fn a_cancelled_program_may_clean_up_until_its_grace_ends() {
    let program = r#"
import json, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
for job in map(json.loads, sys.stdin):
    print('{"progress": "begun"}', flush=True)
    signal.sigwait([signal.SIGTERM])
    print(job["payload"], flush=True)
"#;
    for (answer, grace, state, error) in [
        (r#"{"payload": "just in time"}"#, "1h", JobState::Done, None),
        (r#"{"error": "cleaned up"}"#, "1h", JobState::Cancelled, Some("cleaned up")),
        ("no answer", "100ms", JobState::Cancelled, Some("it was cancelled")),
    ] {
        let server = serve();
        let jobs = tracked(&server, "");
        let arguments = ["-n1", "--cancel-grace", grace, "--", "python3", "tasks.py"];
        let _pool = Pool::start(&server, program, &arguments);
        put(&jobs, answer);
        wait("it runs", || jobs.job(answer).expect("it is known").progress.is_some());
        jobs.cancel_job(answer).expect("cancelled");
        let job = ended(&jobs, answer);
        assert_eq!((job.state, job.errors.last().map(|it| &*it.error)), (state, error));
    }
}

#[test]
fn a_cancelled_job_that_waits_in_the_pool_is_not_begun() {
    let server = serve();
    let jobs = tracked(&server, "");
    jobs.put(&["fast"; 2_000]).expect("put");
    for id in ["wait", "never", "last"] {
        put(&jobs, id);
    }
    let pool = python(&server, GATED, "1");
    wait("the slow job runs", || pool.lines("begun").len() > 2_000);
    jobs.cancel_job("never").expect("cancelled");
    jobs.cancel_job("wait").expect("cancelled");
    assert_eq!(ended(&jobs, "last").state, JobState::Done);
    let job = ended(&jobs, "never");
    assert_eq!((job.state, job.attempts), (JobState::Cancelled, 0));
    assert_eq!(pool.lines("begun")[2_000..], ["wait", "last"]);
}

#[test]
fn the_pool_of_another_group_stops_a_cancelled_job_too() {
    let server = serve();
    let jobs = tracked(&server, "");
    jobs.create_group("audit", ringway_client::Start::Earliest, Default::default()).expect("made");
    let pool = Pool::start(&server, GATED, &["-n1", "--group=audit", "--python=tasks:handle"]);
    put(&jobs, "wait");
    let _taken = take(&jobs);
    wait("it runs", || !pool.lines("begun").is_empty());
    jobs.cancel_job("wait").expect("cancelled");
    assert_eq!(jobs.watch_jobs().expect("a reply").cancelling, [0]);
    pool.wait_for_log("its job was cancelled");
}

#[test]
fn cancelling_the_job_of_a_step_fails_the_step() {
    let server = serve();
    let (jobs, order) = (tracked(&server, ""), server.client().workflow("order"));
    order.define("[pay]\nqueue = 'jobs'\nretries = 0\n").expect("defined");
    let pool = python(&server, GATED, "1");
    order.start("running", b"wait").expect("started");
    wait("the first step runs", || !pool.lines("begun").is_empty());
    order.start("waiting", b"wait").expect("started");
    wait("the second step is put", || jobs.job("@1").is_ok());
    for (job, instance) in [("@1", "waiting"), ("@0", "running")] {
        jobs.cancel_job(job).expect("cancelled");
        let ended = order.wait(instance, PATIENCE).expect("it ends");
        assert_eq!(ended.stuck.as_deref(), Some("pay: it was cancelled"));
    }
    pool.touch("go");
    order.retry("running", None).expect("it has failed");
    assert_eq!(order.wait("running", PATIENCE).expect("it ends").state, "done");
}

//! No change records which messages are unfinished jobs, so a start has to find the same ones as
//! the server before it had. Requests that would leave a workflow without its results are refused.

use super::*;

/// Runs `check` on the server that `prepare` has used, and again after `kill -9` and a start.
fn before_and_after_a_restart(prepare: impl FnOnce(&Server), check: impl Fn(&Server)) {
    let data = tempfile::tempdir().expect("a temporary folder");
    let serve = || Server::start(&["--shards", "1", "--data", data.path().to_str().unwrap()]);
    let server = serve();
    prepare(&server);
    check(&server);
    drop(server);
    run(&["data", "check", data.path().to_str().unwrap()]).well();
    check(&serve());
}

fn delete_default_group(queue: &Queue, server: &Server) {
    let (client, id) = (server.client(), queue.id().expect("it exists"));
    client.delete_group(id, "default").expect("deleted");
}

fn add_group(queue: &Queue, server: &Server) -> ringway_client::GroupId {
    let (start, flags) = (ringway_client::Start::Earliest, Default::default());
    server.client().create_group(queue.id().unwrap(), "billing", start, flags).expect("created")
}

#[test]
fn a_job_is_cancelled_after_the_default_group_was_deleted() {
    before_and_after_a_restart(
        |server| {
            let jobs = tracked(server, "");
            add_group(&jobs, server);
            delete_default_group(&jobs, server);
            assert_eq!(["tea", "milk"].map(|id| put(&jobs, id)), [false; 2]);
            jobs.cancel_job("tea").expect("cancelled");
        },
        |server| {
            let jobs = server.client().queue("jobs");
            let states = ["tea", "milk"].map(|id| state(&jobs, id));
            assert_eq!(states, [JobState::Cancelled, JobState::Waiting]);
        },
    );
}

#[test]
fn the_latest_message_with_an_id_stays_the_job_when_the_oldest_group_goes() {
    before_and_after_a_restart(
        |server| {
            command(server, "queue declare jobs").well();
            let jobs = server.client().queue("jobs");
            add_group(&jobs, server);
            put(&jobs, "tea");
            let taken = take(&jobs);
            jobs.ack(&taken, &[taken.all()]).expect("settled");
            assert!(!put(&jobs, "tea"));
            delete_default_group(&jobs, server);
        },
        |server| {
            let job = server.client().queue("jobs").job("tea").expect("it is known");
            assert_eq!(job.sequence, Some(1));
        },
    );
}

#[test]
fn a_forwarded_dead_letter_is_no_job() {
    before_and_after_a_restart(
        |server| {
            command(server, "queue declare failed --track 1h").well();
            put(&tracked(server, "--dead-letters failed"), "tea");
            reject_all(&server.client(), "jobs");
            wait("the letter has moved on", || messages(&server.client(), "failed") == 1);
        },
        |server| {
            assert_eq!(code(server.client().queue("failed").job("tea")), Some(Code::NoSuchJob));
            assert_eq!(state(&server.client().queue("jobs"), "tea"), JobState::Dead);
        },
    );
}

/// After a start, such an id made a duplicate of the message for which the new queue chose it.
#[test]
fn an_id_that_another_queue_has_chosen_takes_no_message() {
    before_and_after_a_restart(
        |server| {
            let jobs = tracked(server, "");
            jobs.put(&["first", "second"]).expect("put");
            let taken = take(&jobs);
            jobs.ack(&taken, &[taken.all()]).expect("settled");
            command(server, "queue declare later").well();
            command(server, "queue move jobs later").well();
        },
        |server| assert_eq!(code(server.client().queue("later").job("@1")), Some(Code::NoSuchJob)),
    );
}

#[test]
fn letters_with_a_new_name_are_the_same_jobs_after_a_start() {
    before_and_after_a_restart(
        |server| {
            command(server, "queue declare jobs --deliveries-max 0").well();
            put(&server.client().queue("jobs"), "tea");
            command(server, "queue rename jobs old.dead").well();
            assert!(server.client().queue("old.dead").job("tea").is_err());
            command(server, "queue rename old.dead jobs").well();
        },
        |server| assert_eq!(state(&server.client().queue("jobs"), "tea"), JobState::Waiting),
    );
}

#[test]
fn the_queue_of_a_workflow_keeps_its_shard_and_its_group() {
    let server = serve();
    let refused = |line, text| {
        let finished = command(&server, line);
        assert!(finished.code != Some(0) && finished.stderr.contains(text), "{line}: {finished:?}");
    };
    refused("queue declare order.flow --spread 2", "cannot be spread");
    command(&server, "queue declare order.flow").well();
    refused("queue alter order.flow --spread 2", "cannot be spread");
    let flow = server.client().queue("order.flow");
    add_group(&flow, &server);
    let deleted = server.client().delete_group(flow.id().expect("it exists"), "default");
    assert_eq!(code(deleted), Some(Code::Conflict));
    command(&server, "flow ls").well();
}

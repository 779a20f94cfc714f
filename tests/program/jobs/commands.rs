//! `ringway job`, the flags of job control, and the limits on ids.

use ringway_client::{Batch, Failed};

use super::*;

#[test]
fn a_job_is_put_once_and_followed_to_its_result() {
    let server = serve();
    let (jobs, client) = (tracked(&server, ""), server.client());
    assert_eq!(command(&server, "queue put jobs x --id a --tenant shop").well(), "a\n");
    says(&server, "queue put jobs x --id a", 0, "job a is in jobs already");
    says(&server, "queue put jobs y --id a", 1, "another payload");
    assert_eq!(document(&server, "queue put jobs y --id a --keep-earlier", 0)["existed"], true);
    let late = document(&server, "job wait jobs a --timeout 10ms", 1);
    let fields = [&late["state"], &late["tenant"], &late["sequence"], &late["error"]["code"]];
    assert_eq!(fields, ["waiting", "shop", "0", "NoAnswer"]);
    says(&server, "job delete jobs a", 1, "not finished");

    let taken = take(&jobs);
    assert_eq!(taken.message(0).map(|it| (it.id(), it.tenant())), Some((Some("a"), Some("shop"))));
    let failed = Failed { error: "no\n\x1b[2J", retry: Retry::Never, ..Failed::default() };
    client.finish(&taken, taken.all(), &Outcome::Failed(failed)).expect("finished");
    says(&server, "job wait jobs a", 1, r"job a is dead: no\n\u{1b}[2J");
    let shown = command(&server, "job show jobs a").well();
    assert!(shown.contains("state\tdead\n") && shown.ends_with("Z: no\\n\\u{1b}[2J\n"), "{shown}");

    says(&server, "job retry jobs a", 0, "job a is waiting");
    let taken = take(&jobs);
    client.finish(&taken, taken.all(), &Outcome::Done(b"paid")).expect("finished");
    assert_eq!(command(&server, "job wait jobs a").well(), "paid\n");
    assert_eq!(command(&server, "job wait jobs a --raw --timeout 0s").well(), "paid");
    says(&server, "job cancel jobs a", 1, "job a is done already");
    says(&server, "job delete jobs a", 0, "job a is deleted");
    assert_eq!(document(&server, "job wait jobs a", 1)["error"]["code"], "NoSuchJob");
    assert_eq!(figure(&jobs, "messages") + figure(&client.queue("jobs.dead"), "messages"), 0);
}

#[test]
fn a_queue_that_tracks_jobs_chooses_their_ids() {
    let server = serve();
    let jobs = tracked(&server, "");
    for flags in ["--delay 1h", "--priority 7", "--key k"] {
        let id = command(&server, &format!("queue put jobs x {flags}")).well();
        says(&server, &format!("job cancel jobs {}", id.trim()), 0, "is cancelled");
        says(&server, &format!("job wait jobs {}", id.trim()), 1, "is cancelled");
    }
    let later = jobs.put_job(&NewMessage::new("x").delay(HOUR)).expect("put").id;
    assert_eq!(state(&jobs, &later), JobState::Scheduled);
    jobs.retry_job(&later).expect("its delay ends");
    assert_eq!(id_of(&take(&jobs)), later);
    let long = server.queue_with_input(&["put", "jobs", "--raw", "--id", "long"], &[7; 100_000]);
    assert_eq!(long.well(), "long\n");
    assert!(jobs.put_job(&NewMessage::new("x").id("long").keep_earlier()).expect("put").existed);
    command(&server, "queue alter jobs --track 0").well();
    assert_eq!(command(&server, "queue put jobs x").well(), "");
}

#[test]
fn controls_are_declared_altered_and_shown() {
    let server = serve();
    tracked(&server, "--rate 10/s --concurrency 20 --tenant-rate 1/s --tenant-concurrency 2");
    command(&server, "queue alter jobs --rate 3/10s --concurrency 0 --lease 7s").well();
    let shown = command(&server, "queue describe jobs").well();
    let rows = "rate\t3/10s\ntenant-rate\t1/s\ntenant-concurrency\t2\ntrack\t1h\n";
    assert!(shown.contains("lease\t7s\n") && shown.ends_with(rows), "{shown}");
    says(&server, "queue alter jobs --spread 2", 1, "spread queue");
    says(&server, "queue alter jobs --rate none --spread 2", 1, "spread queue");
    assert_eq!(command(&server, "queue describe jobs").well(), shown);
    let none = "--rate none --tenant-rate 0 --tenant-concurrency 0 --track 0";
    command(&server, &format!("queue alter jobs --spread 2 {none}")).well();
    assert_eq!(document(&server, "queue show jobs", 0)["controls"], json!({}));
    says(&server, "queue declare jobs --rate 1/s", 1, "spread queue");
    says(&server, "queue put jobs x --id a", 1, "spread queue");
    says(&server, "job show jobs a", 1, "spread queue");
    command(&server, "queue put jobs x --tenant shop").well();
    let pool = python(&server, GATED, "1");
    wait("a pool works on a spread queue", || pool.lines("begun") == ["x"]);
}

#[test]
fn wrong_controls_declare_no_queue() {
    let server = serve();
    for (arguments, text) in [
        ("a --rate fast", "is not a rate"),
        ("a --tenant-rate -1/s", "is not a rate"),
        ("a --track 101years", "--track"),
        ("a --rate 1/s --spread 2", "spread queue"),
        ("a.dead --track 1h", "dead letters"),
        ("a.flow --concurrency 1", "workflows"),
    ] {
        says(&server, &format!("queue declare {arguments}"), 2, text);
    }
    assert!(server.client().list("").expect("a list").is_empty());
}

#[test]
fn ids_and_tenants_have_limits() {
    let server = serve();
    let jobs = tracked(&server, "");
    for label in ["", "a\tb", &"ü".repeat(128)] {
        says(&server, &format!("queue put jobs x --id={label}"), 2, "1 to 255 bytes");
        says(&server, &format!("queue put jobs x --tenant={label}"), 2, "1 to 255 bytes");
        assert_eq!(code(jobs.job(label)), Some(Code::InvalidOption));
    }
    says(&server, "queue put jobs x --id @7", 2, "begin with '@'");
    says(&server, "queue put jobs x y --id a", 2, "--id names one job");
    assert_eq!(code(jobs.job(&"x".repeat(2 << 20))), Some(Code::TooLarge));
    let messages = || (0..4_097).map(|number| NewMessage::new("").id(number.to_string()));
    let mut batch = Batch::default();
    messages().for_each(|message| batch.add(&message).expect("it fits"));
    assert_eq!(
        (code(jobs.put_batch(&batch)), figure(&jobs, "messages")),
        (Some(Code::TooLarge), 0)
    );
    let sender = jobs.sender().expect("a sender");
    messages().chain(messages()).for_each(|message| sender.send(&message).expect("sent"));
    sender.flush().expect("stored");
    assert_eq!(figure(&jobs, "messages"), 4_097);
    for id in ["\"a\\ / ü\"", &"x".repeat(255)] {
        assert_eq!((put(&jobs, id), state(&jobs, id)), (false, JobState::Waiting));
    }
}

#[test]
fn a_full_queue_knows_its_ids_and_keeps_dead_letters() {
    let server = serve();
    let jobs = tracked(&server, "--messages-max 1");
    put(&jobs, "dead");
    let taken = take(&jobs);
    jobs.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
    assert_eq!([put(&jobs, "a"), put(&jobs, "a")], [false, true]);
    says(&server, "queue put jobs x --id b", 1, "full");
    assert_eq!(code(jobs.job("b")), Some(Code::NoSuchJob));
    assert_eq!(code(jobs.retry_job("dead")), Some(Code::QueueFull));
    jobs.cancel_job("a").expect("cancelled");
    assert_eq!(jobs.retry_job("dead").expect("there is room").state, JobState::Waiting);
}

#[test]
fn a_rename_or_spread_that_would_lose_job_control_is_refused() {
    let server = serve();
    let elsewhere = |name: &String| {
        ringway_protocol::name::partition_of(name, 2)
            != ringway_protocol::name::partition_of("jobs", 2)
    };
    let name = (0..).map(|it| format!("other-{it}")).find(elsewhere).expect("half of all names");
    let queue = tracked(&server, "");
    says(&server, &format!("queue rename jobs {name}"), 1, "cannot follow");
    command(&server, "queue alter jobs --track 0s").well();
    put(&queue, "a");
    says(&server, "queue alter jobs --spread 2", 1, "spread queue");
}

#[test]
fn a_spread_queue_that_refuses_an_id_does_not_stop_a_publish() {
    let server = serve();
    let (client, mut batch) = (server.client(), ringway_client::Batch::default());
    batch.add(&NewMessage::new("x").id("a")).expect("it is short");
    for (name, spread, stored) in [("wide", 2, 0), ("plain", 0, 1)] {
        let options = ringway_client::QueueOptions { spread, ..Default::default() };
        client
            .bind(client.declare(name, Some(options)).expect("declared"), "event")
            .expect("bound");
        let published = client.publish("event", &batch);
        let Err(ringway_client::Error::PublishRefused(published)) = published else {
            panic!("{published:?}")
        };
        assert_eq!((published.stored, published.refused), (stored, 1));
    }
}

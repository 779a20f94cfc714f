//! The settings and requests that SQS needs, over the other interfaces.

use super::*;

fn payloads(taken: &Taken) -> String {
    taken.messages().map(|it| String::from_utf8_lossy(it.record.payload).into_owned()).collect()
}

#[test]
fn one_message_of_a_key_batch_gets_its_own_lease() {
    let server = serve();
    let jobs = tracked(&server, "--key-batches --lease 1h");
    command(&server, "queue put jobs a b c --key k").well();
    let several = TakeOptions { messages_max: 9, wait: PATIENCE, ..TakeOptions::default() };
    let taken = jobs.take(&several).expect("taken");
    assert_eq!(payloads(&taken), "abc");
    let own = jobs.extend_one(&taken, 1, 2 * HOUR).expect("extended");
    assert_eq!((&*payloads(&own), own.lease_ms), ("b", 7_200_000));
    assert_eq!(code(jobs.extend_one(&taken, 1, HOUR)), Some(Code::NoSuchLease));
    assert_eq!(code(jobs.extend_one(&taken, 2, 13 * HOUR)), Some(Code::InvalidOption));
    let last = document(&server, &format!("queue extend jobs {} --message 2", taken.lease.0), 0);
    jobs.extend(&taken, Duration::from_millis(1)).expect("shortened");
    let again = jobs.take(&several).expect("taken");
    assert_eq!(payloads(&again), "a");
    command(&server, &format!("queue ack jobs {} 0", last["lease"].as_str().expect("an id")))
        .well();
    drop(own);
    wait("the dropped message returns", || figure(&jobs, "leased") == 1);
    assert_eq!(figure(&jobs, "messages"), 2);
}

#[test]
fn dead_letters_go_to_any_queue_and_return_from_there() {
    let server = serve();
    let jobs = tracked(&server, "--dead-letters failed");
    says(&server, "queue alter jobs --dead-letters jobs", 2, "its own dead letters");
    says(&server, "queue alter jobs --spread 2", 1, "need one shard");
    put(&jobs, "a");
    let taken = take(&jobs);
    command(&server, &format!("queue nack jobs {} 0 --reject", taken.lease.0)).well();
    command(&server, "queue declare failed").well();
    wait("it has moved on", || figure(&server.client().queue("failed"), "ready") == 1);
    says(&server, "queue redrive jobs --sequence 0", 2, "--from failed");
    says(&server, "queue redrive jobs --reason expired", 0, "0 messages");
    command(&server, "queue redrive --from failed --header ringway-id=a").well();
    assert_eq!(state(&jobs, "a"), JobState::Waiting);
    let altered = document(&server, "queue alter jobs --dead-letters 0", 0);
    assert_eq!(altered["controls"], json!({ "track_ms": 3_600_000 }));
}

#[test]
fn a_redrive_fetches_only_its_own_dead_letters_of_any_size() {
    let server = serve();
    let (names, long) = (["a", "b", "c", "d"], "x".repeat(70_000));
    command(&server, "queue declare failed").well();
    for name in names {
        command(&server, &format!("queue declare {name} --dead-letters failed")).well();
        command(&server, &format!("queue put {name} {long} --key k")).well();
        let queue = server.client().queue(name);
        let taken = take(&queue);
        command(&server, &format!("queue nack {name} {} 0 --reject", taken.lease.0)).well();
        let dead = server.client().queue(&format!("{name}.dead"));
        wait("it has moved on", || figure(&dead, "moved_out") == 1);
    }
    says(&server, "queue redrive d --reason rejected", 0, "1 message brought");
    command(&server, "queue rm b.dead --yes").well();
    let response = crate::http::ask(&server.address, "POST", "/v1/queues/a/redrive");
    assert!(response.contains(r#""moved":1"#), "{response}");
    for name in &names[1..3] {
        assert_eq!(document(&server, &format!("queue redrive {name}"), 0)["moved"], 1);
    }
}

//! A put is dropped only if it repeats an earlier one, and nothing implicit replaces a choice.

use std::collections::BTreeSet;
use std::path::Path;

use ringway_client::{Batch, Options, QueueOptions};

use super::*;

const HOLDS: &str = "ringway-holds";
const CONFLICT: Result<bool, Option<Code>> = Err(Some(Code::Conflict));

/// Returns whether a message was a duplicate, or the code of its refusal.
fn outcome(client: &Client, queue: &str, message: NewMessage<'_>) -> Result<bool, Option<Code>> {
    let mut batch = Batch::default();
    batch.add(&message).expect("it fits");
    let placed = client.put_batch(client.open(queue).expect("it exists"), &batch);
    placed.map(|it| it.duplicate).map_err(|error| error.code())
}

fn stored_at(path: &Path) -> Server {
    Server::start(&["--shards", "2", "--data", path.to_str().expect("a plain path")])
}

#[test]
fn a_known_id_with_other_content_is_refused_also_after_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let long = |last| [vec![7; 200_000], vec![last]].concat();
    for round in 0..3 {
        let server = stored_at(folder.path());
        let client = server.client();
        for (queue, flag) in [("jobs", "--id"), ("once", "--dedup-id")] {
            client.declare(queue, None).expect("declared");
            let put = |message: NewMessage<'_>| match flag {
                "--id" => outcome(&client, queue, message.id("7")),
                _ => outcome(&client, queue, message.deduplication_id("7")),
            };
            let tea = || NewMessage::new("tea").header("size", "1");
            assert_eq!(put(tea()), Ok(round > 0), "{queue}");
            assert_eq!(put(tea().delay(HOUR).header("tracestate", "a=b")), Ok(true));
            assert_eq!(put(tea().header("milk", "yes")), CONFLICT);
            assert_eq!(put(NewMessage::new("tee").header("size", "1")), CONFLICT);
            assert_eq!(put(NewMessage::new("tee").keep_earlier()), Ok(true));
            for (value, result) in [("True", Ok(true)), ("false", CONFLICT), ("", CONFLICT)] {
                assert_eq!(
                    put(NewMessage::new("tee").header("ringway-keep-earlier", value)),
                    result
                );
            }
            let words = ["put", queue, "--raw", flag, "long"];
            let codes = [1, 1, 2].map(|last| server.queue_with_input(&words, &long(last)).code);
            assert_eq!(codes, [0, 0, 1].map(Some));
            assert_eq!(messages(&client, queue), 2);
        }
        drop(server);
        if round == 1 {
            crate::data::write_checkpoints(folder.path());
        }
    }
}

#[test]
fn a_worker_cannot_lose_the_job_that_it_puts_again() {
    let server = serve();
    let (worker, other) = (server.client(), server.client());
    for (queue, delay_ms) in [("jobs", 0), ("jobs-later", 20), ("once", 0), ("once-later", 20)] {
        let id = worker.declare(queue, None).expect("declared");
        let job = || match queue.starts_with("jobs") {
            true => NewMessage::new("tea").id("7"),
            false => NewMessage::new("tea").deduplication_id("7"),
        };
        let first = job().delay(Duration::from_millis(delay_ms)).keep_earlier();
        assert_eq!(outcome(&other, queue, first.header(HOLDS, "0 other")), Ok(false));
        let taken = take(&worker.queue(queue));
        let message = taken.message(0).expect("it has one");
        let is_option = |(name, _)| [HOLDS, "ringway-keep-earlier"].contains(&name);
        assert!(!message.record.headers().any(is_option), "options are not passed on");
        assert_eq!(outcome(&worker, queue, job().delay(HOUR)), CONFLICT, "{queue}");
        assert_eq!(outcome(&worker, queue, job().keep_earlier()), Ok(true));

        let mut batch = Batch::default();
        batch.add(&job()).expect("it fits");
        let transferred = other.transfer(&taken, &[taken.all()], id, &batch);
        assert_eq!(transferred.map(drop).map_err(|it| it.code()), Err(Some(Code::Conflict)));

        let sequence = message.sequence;
        let holding = |named: String| outcome(&other, queue, job().header(HOLDS, named));
        assert_eq!(outcome(&other, queue, job()), Ok(true));
        assert_eq!(holding(format!("{sequence} {queue}")), CONFLICT, "{queue}");
        assert_eq!(holding(format!("{sequence} another")), Ok(true));
        assert_eq!(holding(format!("{} {queue}", sequence + 1)), Ok(true));
        assert_eq!(holding(format!("{sequence} #{}", id.0)), CONFLICT);
        assert_eq!(holding(format!("{sequence} #{}", id.0 + 1)), Ok(true));
        for nonsense in ["", "nonsense", "x jobs", "7 #jobs", "7 a b"] {
            assert_eq!(holding(nonsense.into()), Err(Some(Code::InvalidOption)), "{nonsense}");
        }
        assert_eq!(messages(&worker, queue), 1);
    }
}

#[test]
fn a_client_names_the_messages_of_its_deliveries_on_every_path() {
    let server = serve();
    let (worker, other) = (server.client(), server.client());
    let mut parts = BTreeSet::new();
    for (number, spread) in [0, 2, 2, 2, 2, 2, 2].into_iter().enumerate() {
        let name = &format!("q{number}");
        let job = || NewMessage::new("tea").key(name.clone()).deduplication_id("7");
        let mut batch = Batch::default();
        batch.add(&job()).expect("it fits");
        let options = QueueOptions { spread, ..Default::default() };
        let id = worker.declare(name, Some(options)).expect("declared");
        worker.bind(id, name).expect("bound");
        worker.put_batch(id, &batch).expect("put");
        let taken = take(&worker.queue(name));
        assert_eq!(outcome(&worker, name, job()), CONFLICT, "{name}");
        assert!(matches!(worker.publish(name, &batch), Err(Error::PublishRefused(_))), "{name}");
        let transferred = worker.transfer(&taken, &[taken.all()], id, &batch);
        assert_eq!(transferred.map(drop).map_err(|it| it.code()), Err(Some(Code::Conflict)));
        let sender = worker.sender(id);
        sender.send(&job()).expect("gathered");
        assert_eq!(sender.flush().map_err(|it| it.code()), Err(Some(Code::Conflict)));
        assert_eq!(outcome(&other, name, job()), Ok(true));
        let sequence = taken.message(0).expect("it has one").sequence;
        let elsewhere = job().header(HOLDS, format!("{sequence} #{}", id.0 + 1));
        assert_eq!(outcome(&other, name, elsewhere), Ok(true));
        parts.insert(sequence >> 52);
        worker.ack(&taken, &[taken.all()]).expect("settled");
        assert_eq!(outcome(&worker, name, job()), Ok(true));
    }
    assert_eq!(parts.len(), 2);
}

#[test]
fn a_conflict_in_a_sender_refuses_only_its_message() {
    let server = serve();
    let client = server.client();
    let sender = client.sender(client.declare("q", None).expect("declared"));
    for number in 0..100 {
        let id = (number - usize::from(number % 10 == 5)).to_string();
        sender.send(&NewMessage::new(number.to_string()).deduplication_id(id)).expect("gathered");
    }
    assert_eq!(sender.flush().map_err(|it| it.code()), Err(Some(Code::Conflict)));
    assert_eq!(messages(&client, "q"), 90);
}

#[test]
fn a_declaration_undoes_no_choice_of_an_operator() {
    let server = serve();
    let rate_and_lease = |line: &str| {
        command(&server, &format!("queue {line}")).well();
        let client = server.client();
        let options = client.options_of(client.open("q").expect("it exists")).expect("described");
        ["rate", "lease_ms"].map(|name| options.get(name).expect("it has all").to_string())
    };
    let [declared, _] = rate_and_lease("declare q --rate 10/s --lease 1m");
    let [altered, _] = rate_and_lease("alter q --rate 1/s");
    assert_ne!(altered, declared);
    let updated = rate_and_lease("declare q --rate 10/s --lease 2m --update");
    assert_eq!(updated, [altered.clone(), "120000".into()]);
    assert_ne!(rate_and_lease("declare q --rate 20/s --lease 3m --update")[0], altered);
}

#[test]
fn a_held_job_is_recognized_after_a_rename_a_redrive_a_move_and_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let long = "7".repeat(1_024);
    let job = |id: &str| NewMessage::new("tea").deduplication_id(id.to_owned());
    let names = ["redriven", "moved"];
    let server = stored_at(folder.path());
    let client = server.client();
    for name in names {
        let id = client.declare(name, None).expect("declared");
        client.bind(id, name).expect("bound");
        assert_eq!(outcome(&client, name, job("done")), Ok(false));
        let done = take(&client.queue(name));
        client.ack(&done, &[done.all()]).expect("settled");
        assert_eq!(outcome(&client, name, job(&long)), Ok(false));
    }
    reject_all(&client, "redriven");
    wait("it is dead", || {
        client.open("redriven.dead").is_ok() && messages(&client, "redriven") == 0
    });
    for line in ["declare aside", "move moved aside", "move aside moved", "redrive redriven"] {
        command(&server, &format!("queue {line}")).well();
    }
    drop(server);
    crate::data::write_checkpoints(folder.path());

    let server = stored_at(folder.path());
    let (worker, other, mut held) = (server.client(), server.client(), Vec::new());
    for name in names {
        let taken = take(&worker.queue(name));
        let mut others = (0..).map(|number| format!("{name}-{number}"));
        let new = others.find(|new| other.rename(taken.queue, new).is_ok()).expect("one fits");
        other.declare(name, None).expect("the old name is free");
        let mut batch = Batch::default();
        batch.add(&job(&long)).expect("it fits");
        assert!(matches!(worker.publish(name, &batch), Err(Error::PublishRefused(_))), "{name}");
        assert_eq!(outcome(&worker, &new, job(&long)), CONFLICT, "{name}");
        assert_eq!(outcome(&worker, &new, job("done")), Ok(true), "an equal payload is no sign");
        assert_eq!(outcome(&other, &new, job(&long)), Ok(true));
        held.push((new, format!("{} #{}", taken.message(0).expect("one").sequence, taken.queue.0)));
        assert_eq!(outcome(&other, &held[held.len() - 1].0, job("stores the lease")), Ok(false));
        std::mem::forget(taken);
    }

    // After this start the messages are leased, and only on the disk.
    drop(server);
    let server = stored_at(folder.path());
    for (queue, holds) in held {
        assert_eq!(outcome(&server.client(), &queue, job(&long).header(HOLDS, holds)), CONFLICT);
    }
}

/// Puts each job again with a command and with a client, and notes what they answer.
const PUTS_AGAIN: &str = r#"
import json, subprocess, sys, ringway
program, address = sys.argv[1:]
for job in map(json.loads, sys.stdin):
    name = job["payload"]
    put = [program, "queue", "put", "jobs", name, f"--{name}", name, "--address", address]
    said = subprocess.run(put, capture_output=True, text=True).stderr
    try:
        options = {name.replace("-", "_"): name}
        ringway.connect(address).open("jobs").put(name, **options)
    except ringway.Conflict as error:
        said += str(error)
    with open("refusals", "a") as file:
        print(said.count("holds the job"), file=file)
    print("{}", flush=True)
"#;

#[test]
fn a_program_of_a_pool_cannot_lose_the_job_that_it_puts_again() {
    let server = serve();
    command(&server, "queue declare jobs").well();
    let program = env!("CARGO_BIN_EXE_ringway");
    let arguments = ["-n", "2", "--", "python3", "tasks.py", program, &server.address];
    let pool = Pool::start(&server, PUTS_AGAIN, &arguments);
    for name in ["id", "dedup-id"] {
        command(&server, &format!("queue put jobs {name} --{name} {name}")).well();
    }
    wait("both have run", || pool.lines("refusals").len() == 2);
    assert_eq!(pool.lines("refusals"), ["2", "2"]);
}

#[test]
fn ids_and_producers_count_for_each_user_and_tenant() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("users.toml");
    let file = ["--users", file.to_str().expect("a path")];
    let tokens = ["a", "b"].map(|user| {
        let words = ["token", "create", user, "--put", "q", "--take", "q", "--administer", "q"];
        run(&[&words[..], &file].concat()).well().trim().to_owned()
    });
    let server = Server::start(&[&["--shards", "2"][..], &file].concat());
    let clients =
        tokens.clone().map(|token| server.client_with(&Options { token, ..Options::default() }));
    let options = QueueOptions { dedup_ms: 600_000, ..QueueOptions::default() };
    clients[0].declare("q", Some(options)).expect("declared");
    for is_repeat in [false, true] {
        for (client, token) in clients.iter().zip(&tokens) {
            for tenant in ["x", "y"] {
                let message = NewMessage::new("tea").deduplication_id("7").tenant(tenant);
                assert_eq!(outcome(client, "q", message), Ok(is_repeat));
                let mut put = crate::command::ringway();
                put.args(["queue", "put", "q", "tea", "--producer=17", "--tenant", tenant]);
                put.env("RINGWAY_ADDRESS", &server.address).env("RINGWAY_TOKEN", token);
                Finished::new(put.output().expect("it runs")).well();
            }
        }
        assert_eq!(messages(&clients[0], "q"), 8);
    }
}

#[test]
fn only_a_group_that_has_had_a_consumer_keeps_an_id_in_use() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut server = stored_at(folder.path());
    command(&server, "queue declare jobs").well();
    command(&server, "queue group create jobs workers").well();
    for round in 0..4 {
        let jobs = server.client().queue("jobs");
        // The group `default` has had a consumer from the third round on.
        assert_eq!((put(&jobs, "report"), put(&jobs, "report")), (round >= 2, true), "{round}");
        if round < 2 {
            assert_eq!(
                command(&server, "queue take jobs --group workers --ack").well(),
                "report\n"
            );
        }
        if round == 1 {
            assert_eq!(command(&server, "queue take jobs --ack").well(), "report\n");
        }
        drop(server);
        if round == 2 {
            crate::data::write_checkpoints(folder.path());
        }
        server = stored_at(folder.path());
    }
}

#[test]
fn a_dropped_job_runs_its_handler_which_is_not_dropped() {
    let server = serve();
    command(&server, "queue declare jobs --messages-max 2 --when-full drop-oldest").well();
    let client = server.client();
    for number in 0..6 {
        let job = NewMessage::new(number.to_string()).on_failure("alarm");
        assert_eq!(outcome(&client, "jobs", job), Ok(false));
    }
    let taken = command(&server, "queue take jobs --count 9 --ack").well();
    let taken = Vec::from_iter(taken.lines());
    assert_eq!(taken[4..], ["4", "5"]);
    for (number, call) in taken[..4].iter().enumerate() {
        let failed = &serde_json::from_str::<Value>(call).expect("a call")["args"][0];
        assert_eq!(failed["payload"], number.to_string());
        assert_eq!(failed["error"], "it was dropped, because its queue was full");
    }
}

#[test]
fn only_a_changed_declaration_replaces_an_alteration() {
    let server = serve();
    for (line, rate) in [
        ("declare api --rate 100/s", "100/s"),
        ("alter api --rate 3/s", "3/s"),
        ("alter api --rate 5/s", "5/s"),
        ("declare api --rate 100/s", "5/s"),
        ("declare api --rate 200/s", "200/s"),
        ("declare api --rate 100/s", "100/s"),
    ] {
        command(&server, &format!("queue {line}")).well();
        assert_eq!(document(&server, "queue describe api", 0)["controls"]["rate"], rate, "{line}");
    }
}

#[test]
fn a_chosen_limit_of_deliveries_is_a_ceiling() {
    let server = serve();
    let client = server.client();
    for (name, flags, attempts) in
        [("a", "", 20), ("b", " --deliveries-max 3", 3), ("c", " --deliveries-max 16", 16)]
    {
        command(&server, &format!("queue declare {name}{flags}")).well();
        outcome(&client, name, NewMessage::new("job").attempts_max(20)).expect("put");
        let mut count = 0;
        while messages(&client, name) > 0 {
            let taken = take(&client.queue(name));
            client.nack(&taken, &[taken.all()]).expect("returned");
            count += 1;
        }
        assert_eq!(count, attempts, "{flags}");
    }
}

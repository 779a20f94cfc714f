//! Each request of job control needs its permission, and a pool only that to take.

use ringway_client::Options;

use super::*;

/// A function that connects to the server without settings of its own.
const CONNECTS: &str = r#"
import os, time, ringway
def handle(job):
    open("begun", "w").write("yes")
    while job.payload == b"wait":
        time.sleep(0.02)
    assert os.environ["RINGWAY_ADDRESS"]
    ringway.connect().close()
"#;

#[test]
fn requests_and_pools_obey_permissions() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = format!("--users={}", folder.path().join("users.toml").display());
    let users =
        ["a --administer jobs --put jobs", "p --put jobs", "w --take jobs", "s --administer other"];
    let tokens = users.map(|user| {
        let words: Vec<&str> = user.split(' ').collect();
        run(&[&["token", "create", &file], &words[..]].concat()).well().trim().to_owned()
    });
    let server = Server::start(&["--shards", "2", &file]);
    let [admin, producer, worker, stranger] =
        tokens.clone().map(|token| server.client_with(&Options { token, ..Options::default() }));
    let queue = admin.declare("jobs", None).expect("made");
    let controls = Controls { track_ms: Some(3_600_000), ..Controls::default() };
    let secret = ScheduleRule { payload: Some("secret".into()), ..rule("s", "@yearly") };
    let allowed = |client: &Client| {
        let codes = [
            ("configure", code(client.configure(queue, &controls))),
            ("show", code(client.job(queue, "a"))),
            ("cancel", code(client.cancel_job(queue, "a"))),
            ("retry", code(client.retry_job(queue, "a"))),
            ("delete", code(client.delete_job(queue, "a"))),
            ("watch", code(client.watch_jobs(queue))),
            ("set", code(client.set_schedule(queue, &secret))),
            ("pause", code(client.pause_schedule(queue, "s"))),
            ("run", code(client.run_schedule(queue, "none"))),
            ("rm", code(client.remove_schedule(queue, "none"))),
        ];
        let passed = |code| matches!(code, None | Some(Code::NoSuchJob | Code::NoSuchSchedule));
        codes.iter().filter(|it| passed(it.1)).map(|it| it.0).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(allowed(&admin), "configure show cancel retry delete set pause run rm");
    let elsewhere = Controls { dead_letters: Some("other".into()), ..Controls::default() };
    assert_eq!(code(admin.configure(queue, &elsewhere)), Some(Code::Forbidden));
    let extend = |it: &Client| code(it.extend_one_of(queue, (ringway_client::LeaseId(1), 0), HOUR));
    assert_eq!([&producer, &worker].map(extend), [Code::Forbidden, Code::NoSuchLease].map(Some));
    let rest = [&producer, &worker, &stranger];
    assert_eq!(rest.map(allowed), ["show cancel retry run", "show watch", ""]);
    assert_eq!(code(admin.usage()), Some(Code::Forbidden), "it needs the permission to operate");
    let seen = |client: &Client| client.all_schedules(None).expect("a list").pop();
    let payloads = rest.map(|client| seen(client).map(|it| it.rule.payload));
    assert_eq!(payloads, [None, Some(secret.payload), None]);

    let token = format!("--token={}", tokens[2]);
    let pool = Pool::start(&server, CONNECTS, &["-n1", &token, "--python=tasks:handle"]);
    let jobs = producer.queue("jobs");
    put(&jobs, "wait");
    wait("it runs", || !pool.lines("begun").is_empty());
    jobs.cancel_job("wait").expect("cancelled");
    assert_eq!(ended(&jobs, "wait").state, JobState::Cancelled);
    let id = command(&server, &format!("queue put jobs x --token={}", tokens[1])).well();
    assert_eq!(ended(&jobs, id.trim()).errors, []);
}

#[test]
fn a_user_fetches_only_the_letters_of_its_own_queue_from_a_shared_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = format!("--users={}", folder.path().join("users.toml").display());
    let [all, own] = [("all", "*"), ("own", "jobs")].map(|(name, queues)| {
        let flags = ["--administer", queues, "--put", queues, "--take", queues];
        run(&[&["token", "create", &file, name], &flags[..]].concat()).well().trim().to_owned()
    });
    let server = Server::start(&["--shards", "2", &file]);
    let as_all = |line| command(&server, &format!("queue {line} --token={all}")).well();
    let client = server.client_with(&Options { token: all.clone(), ..Options::default() });
    as_all("declare failed".to_owned());
    for queue in ["other", "jobs"] {
        as_all(format!("declare {queue} --dead-letters failed"));
        as_all(format!("put {queue} x"));
        reject_all(&client, queue);
    }
    wait("they are forwarded", || messages(&client, "failed") == 2);
    says(&server, &format!("queue redrive --from failed --token={own}"), 1, "permission");
    command(&server, &format!("queue redrive jobs --token={own}")).well();
    assert_eq!(["jobs", "failed"].map(|it| messages(&client, it)), [1, 1]);
}

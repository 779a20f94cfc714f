//! Runs `tests/cases/interfaces.txt` through each interface.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use ringway_client::{MovedAll, Options, QueuePatch};
use ringway_requests::definition::{Definition, QueueOption, Type};

use super::*;
use crate::outcomes::ask;

const CASES: &str = include_str!("../../cases/interfaces.txt");

/// A line of the cases.
struct Step<'a> {
    verb: &'a str,
    queue: &'a str,
    id: &'a str,
    patch: QueuePatch,
}

/// `send` returns the options, the counts of a move or the job, or the name of a refusal's code.
fn check(mut send: impl FnMut(&Server, &Step<'_>) -> Result<Value, String>) {
    let data = tempfile::tempdir().expect("a temporary folder");
    let data_flag = format!("--data={}", data.path().display());
    let server = Server::start(&["--shards=4", "--queue-lease=2m", &data_flag]);
    let client = server.client();
    for line in CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (request, expected) = line.split_once(" => ").unwrap_or((line, "ok"));
        let words = Vec::from_iter(request.split(' '));
        let pairs = words.iter().filter_map(|word| word.split_once('='));
        let patch = pairs.map(|(name, it)| match name {
            "rate" => (name, it.into()),
            _ => (name, serde_json::from_str(it).unwrap_or_else(|_| it.into())),
        });
        let (verb, queue, id) = (words[0], words[1], words[words.len() - 1]);
        let step = Step { verb, queue, id, patch: patch.collect() };
        if verb == "die" {
            client.queue(queue).put_job(&NewMessage::new("").id(id).key("one")).expect(line);
            reject_all(&client, queue);
        } else if verb == "holds" {
            wait(line, || messages(&client, queue).to_string() == id);
        } else {
            let result = send(&server, &step).map_or_else(|code| code, |it| described(&step, &it));
            assert_eq!(result, expected, "{line}");
        }
    }
}

fn described(step: &Step<'_>, reply: &Value) -> String {
    match step.verb {
        "has" if step.patch.iter().any(|(name, it)| reply[name] != json!(it)) => reply.to_string(),
        // The command prints its counts before it fails.
        "redrive" if reply["refused"] != 0 => "Conflict".to_owned(),
        "redrive" => format!("{} moved, {} refused", reply["moved"], reply["refused"]),
        "retry" | "wait" => reply["state"].as_str().expect("a job").to_owned(),
        _ => "ok".to_owned(),
    }
}

fn named(error: Error) -> String {
    match error {
        Error::MoveRefused(_) => "Conflict".to_owned(),
        error => error.code().map_or(error.to_string(), |code| format!("{code:?}")),
    }
}

fn counts(MovedAll { moved, refused }: MovedAll) -> Value {
    json!({ "moved": moved, "refused": refused })
}

#[test]
fn the_cases_through_rust() {
    let send = |client: Client, Step { verb, queue, id, patch }: &Step<'_>| {
        Ok(match *verb {
            "declare" => json!(client.declare_with(queue, patch)?.1),
            "update" => json!(client.declare_or_update(queue, patch)?.1),
            "alter" => json!(client.alter_with(client.open(queue)?, patch)?),
            "has" => json!(client.options_of(client.open(queue)?)?),
            "redrive" => counts(client.redrive_into(client.open(queue)?, None)?),
            "retry" => json!(client.queue(queue).retry_job(id)?),
            "delete" => json!(client.queue(queue).delete_job(id)?),
            _ => json!(client.queue(queue).wait_for_job(id, PATIENCE)?),
        })
    };
    check(|server, step| send(server.client(), step).map_err(named));
}

#[test]
fn the_cases_through_grpc() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let send = async |address: &str, Step { verb, queue, id, patch }: &Step<'_>| {
        let client = ringway_client::grpc::Client::connect(address, &Options::default()).await?;
        Ok(match *verb {
            "declare" => json!(client.declare_with(queue, patch).await?),
            "update" => json!(client.declare_or_update(queue, patch).await?),
            "alter" => json!(client.alter_with(queue, patch).await?),
            "has" => json!(client.options_of(queue).await?),
            "redrive" => counts(client.redrive_into(queue).await?),
            "retry" => json!(client.retry_job(queue, id).await?),
            "delete" => json!(client.delete_job(queue, id).await?),
            _ => json!(client.wait_for_job(queue, id, PATIENCE).await?),
        })
    };
    check(|server, step| runtime.block_on(send(&server.address, step)).map_err(named));
}

#[test]
fn the_cases_through_http() {
    check(|server, Step { verb, queue, id, patch }| {
        let (request, body) = match *verb {
            "declare" => (format!("PUT queues/{queue}"), json!(patch)),
            "update" => (format!("PUT queues/{queue}?update=true"), json!(patch)),
            "alter" => (format!("POST queues/{queue}/alter"), json!(patch)),
            "has" => (format!("GET queues/{queue}"), Value::Null),
            "redrive" => (format!("POST queues/{queue}/redrive"), Value::Null),
            "retry" => (format!("POST jobs/{queue}/retry?id={id}"), Value::Null),
            "delete" => (format!("DELETE jobs/{queue}?id={id}"), Value::Null),
            _ => (format!("GET jobs/{queue}?id={id}&wait_ms=9000"), Value::Null),
        };
        let reply = ask(server, &request, &body);
        match reply["type"].as_str().and_then(|it| it.strip_prefix("urn:ringway:")) {
            Some(code) => Err(code.to_owned()),
            None => Ok(reply.get("options").unwrap_or(&reply).clone()),
        }
    });
}

#[test]
fn the_cases_through_the_command() {
    check(|server, Step { verb, queue, id, patch }| {
        let flags = String::from_iter(patch.iter().map(|(name, value)| {
            let option = QueueOption::named(name).expect(name);
            let unit = if matches!(option.kind, Type::Duration(..)) { "ms" } else { "" };
            format!(" --{}={value}{unit}", option.flag)
        }));
        let line = match *verb {
            "declare" | "alter" | "redrive" => format!("queue {verb} {queue}{flags} --json"),
            "update" => format!("queue declare {queue}{flags} --update --json"),
            "has" => format!("queue show {queue} --json"),
            _ => format!("job {verb} {queue} {id} --json"),
        };
        let mut reply: Value = serde_json::from_str(&command(server, &line).stdout).expect(&line);
        if let Some(code) = reply["error"]["code"].as_str().filter(|it| *it != "JobFailed") {
            return Err(code.to_owned());
        }
        // It leaves out the controls that are off.
        for (name, off) in Definition::default().values().iter() {
            let shown = reply["options"].get(name).or(reply["controls"].get(name));
            reply[name] = shown.cloned().unwrap_or(json!(off));
        }
        Ok(reply)
    });
}

const PYTHON: &str = r#"
import json, sys, ringway
from ringway.core.options import patch_of, values_of
for line in sys.stdin:
    address, verb, name, id, patch = json.loads(line)
    with ringway.connect(address) as client:
        try:
            reply = {"Ok": {
                "declare": lambda: client.declare(name, **values_of(patch)).name,
                "update": lambda: client.declare(name, update=True, **values_of(patch)).name,
                "alter": lambda: client.open(name).alter(**values_of(patch)),
                "has": lambda: patch_of(client.open(name).options()),
                "redrive": lambda: client.open(name).redrive()._asdict(),
                "retry": lambda: {"state": client.open(name).job(id).retry()},
                "delete": lambda: client.open(name).job(id).delete(),
                "wait": lambda: {"state": client.open(name).job(id).wait().state},
            }[verb]()}
        except ringway.MoveIncomplete:
            reply = {"Err": "Conflict"}
        except ringway.RingwayError as error:
            reply = {"Err": type(error).__name__}
    print(json.dumps(reply), flush=True)
"#;

#[test]
fn the_cases_through_python() {
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python/src"));
    python.args(["-Bc", PYTHON]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut python = python.spawn().expect("Python starts");
    let mut replies = BufReader::new(python.stdout.take().expect("a pipe")).lines();
    check(|server, Step { verb, queue, id, patch }| {
        let request = json!([server.address, verb, queue, id, patch]);
        writeln!(python.stdin.as_ref().expect("a pipe"), "{request}").expect("it reads");
        serde_json::from_str(&replies.next().expect("a reply").expect("text")).expect("JSON")
    });
    assert!(python.wait().expect("it ends with its input").success());
}

#[test]
fn a_conflict_names_each_option_with_both_values() {
    let server = Server::start(&["--shards=1"]);
    server.queue(&["declare", "jobs", "--deliveries-max=3", "--ttl=1s"]).well();
    let options = QueuePatch::new().with("deliveries_max", 4).with("full_policy", "hold");
    let error = server.client().declare_with("jobs", &options).unwrap_err().to_string();
    let expected = "exists with deliveries_max 3 instead of 4, full_policy reject instead of hold:";
    assert!(error.contains(expected), "{error}");
}

#[test]
fn an_update_is_repeated_if_an_older_release_restores_the_queue_first() {
    let flags = ["--shards=1", "--listen", &crate::command::free_address()];
    let lease = |ms| QueuePatch::new().with("lease_ms", ms);
    let server = Server::start(&flags);
    let (old, new) = (server.client(), server.client());
    let (queue, _) = old.declare_with("jobs", &lease(1000).with("ttl_ms", 7)).expect("declared");
    new.declare_or_update("jobs", &lease(2000)).expect("updated");
    drop(server);
    let _server = Server::start(&flags);
    let options = [old, new].map(|client| client.describe(queue).expect("restored").options);
    assert_eq!(options.map(|it| (it.lease_ms, it.ttl_ms)), [(1000, 7), (2000, 7)]);
}

#[test]
fn a_restored_queue_still_has_strict_declarations() {
    let flags = ["--shards=1", "--listen", &crate::command::free_address()];
    let rate = |rate| QueuePatch::new().with("rate", rate);
    let server = Server::start(&flags);
    let client = server.client();
    let (queue, _) =
        client.declare_with("jobs", &rate("1/s").with("strict_declare", true)).unwrap();
    drop(server);
    let _server = Server::start(&flags);
    client.describe(queue).expect("restored");
    let error = client.declare_with("jobs", &rate("2/s")).unwrap_err().to_string();
    assert!(error.contains("rate 1/s instead of 2/s"), "{error}");
}

#[test]
fn a_released_client_repeats_the_declaration_of_a_new_one() {
    let server = Server::start(&["--shards=1", "--queue-lease=77s"]);
    for name in ["jobs", "jobs.fifo"] {
        server.queue(&["declare", name, "--deliveries-max=3"]).well();
        let declare = |deliveries_max| {
            let options = ringway_client::QueueOptions { deliveries_max, ..Default::default() };
            server.client().declare(name, Some(options))
        };
        assert!(declare(3).is_ok() && declare(4).is_err());
    }
}

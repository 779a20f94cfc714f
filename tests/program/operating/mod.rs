//! What operators do: find out what is wrong, and mend it.

mod daily;
mod incidents;
mod lists;

use std::process::{Command, Stdio};
use std::time::Duration;

use ringway_client::{Attribute, Batch, Client};
use serde_json::Value;

use crate::command::{Finished, Server, without_settings};
use crate::outcomes::reject;
use crate::waiting::succeeds;

/// Longer than the threshold of any rule here, on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// Runs a line of a shell in which `ringway` reaches this server.
fn shell(server: &Server, line: &str) -> Finished {
    let line = format!("ringway() {{ \"$0\" \"$@\"; }}; {line}");
    let mut command = without_settings(Command::new("bash"));
    command.args(["-ec", &line, env!("CARGO_BIN_EXE_ringway")]).stdin(Stdio::null());
    Finished::new(command.env("RINGWAY_ADDRESS", &server.address).output().expect("a shell"))
}

fn document(server: &Server, words: &str) -> Value {
    let printed = shell(server, &format!("ringway {words} --json"));
    serde_json::from_str(&printed.stdout).unwrap_or_else(|_| panic!("{printed:?}"))
}

/// Returns one field of each item of a list, as texts.
fn column(list: &Value, field: &str) -> Vec<String> {
    let text = |it: &Value| it[field].as_str().map_or_else(|| it[field].to_string(), Into::into);
    list.as_array().expect("a list").iter().map(text).collect()
}

/// Waits until the first entry has this cause, or for `None` until there is none.
fn first_entry(server: &Server, cause: Option<&str>) -> Value {
    succeeds(cause.unwrap_or("the server is healthy"), PATIENCE, || {
        std::thread::sleep(Duration::from_millis(200));
        let status = document(server, "status");
        let of_this_host = ["cpu_taken", "disk_low", "host_sick"].map(Value::from);
        let mut entries = status["entries"].as_array().expect("a list").iter();
        let first = entries.find(|it| !of_this_host.contains(&it["cause"])).unwrap_or(&Value::Null);
        if first["cause"].as_str() == cause { Ok(first.clone()) } else { Err(status) }
    })
}

/// Lets a job of each task fail for good with its error. Their ids are `job-0`, `job-1` and so on.
pub fn fail_jobs(client: &Client, queue: &str, failures: &[(&str, &str)]) {
    let id = client.declare(queue, None).expect("made");
    for (number, (task, error)) in failures.iter().enumerate() {
        let (mut batch, job) = (Batch::default(), format!("job-{number}"));
        let headers = [("ringway-task", *task), ("ringway-id", &job)];
        let headers = headers.map(|(name, it)| Attribute::Header { name, value: it.as_bytes() });
        batch.push(&headers, b"secret").expect("it fits");
        client.put_batch(id, &batch).expect("put");
        reject(client, queue, error, "");
    }
    crate::outcomes::wait_for_ready(client, &format!("{queue}.dead"), failures.len() as u64);
}

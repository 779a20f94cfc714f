//! What became of a job, on each interface: results, failures and late answers.

mod commands;
mod control;
mod http;
mod single;
mod watching;

pub use watching::BROKEN_POOL;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use ringway_client::{Client, Failed, Outcome, Retry, TakeOptions, Taken};
use serde_json::Value;

use crate::command::{Finished, Server, ringway};
use crate::waiting::{reaches, until};

const PATIENCE: Duration = Duration::from_secs(60);
/// Numbers that a floating-point number would change, and a backslash.
const NUMBERS: &str = r#"{"id": 123456789012345678901234567890, "sum": 0.10, "text": "a\n"}"#;
const NO_TEXT: &[u8] = b"\xff\\\n\xfe";

/// A server with the queue `jobs`.
fn served() -> Server {
    let server = Server::start(&["--shards", "2"]);
    server.queue(&["declare", "jobs"]).well();
    server
}

/// Starts the program with these words, and one more argument of any bytes.
fn spawn(server: &Server, words: &str, last: &[u8]) -> Child {
    let mut command = ringway();
    command.args(words.split(' ')).arg(OsStr::from_bytes(last));
    command.env("RINGWAY_ADDRESS", &server.address).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("the program starts")
}

fn output(child: Child) -> Output {
    child.wait_with_output().expect("it ends")
}

/// The stdout of a program that ends well.
fn printed(child: Child) -> Vec<u8> {
    let output = output(child);
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

fn take(client: &Client, queue: &str) -> Taken {
    let queue = client.open(queue).expect("it exists");
    let options = TakeOptions { wait: Duration::from_secs(30), ..TakeOptions::default() };
    let taken = client.take(queue, &options).expect("taken");
    assert_eq!(taken.count(), 1);
    taken
}

/// Takes a job, and makes it a dead letter with this error.
pub fn reject(client: &Client, queue: &str, error: &str, traceback: &str) {
    let taken = take(client, queue);
    let failed = Failed { error, traceback, retry: Retry::Never, ..Failed::default() };
    let settlement = client.finish(&taken, taken.all(), &Outcome::Failed(failed));
    assert_eq!(settlement.expect("reported").settled, 1);
}

/// The status and the body of a request with a token, which may be empty.
fn curl(server: &Server, token: &str, path: &str, arguments: &[&str]) -> (u16, String) {
    let mut command = Command::new("curl");
    command.args(["-sS", "-m", "60", "-w", "%{http_code}"]).args(arguments);
    command.args(["-H", &format!("authorization: Bearer {token}")]);
    command.arg(format!("http://{}{path}", server.address));
    let mut body = Finished::new(command.output().expect("curl is there")).well();
    let status = body.split_off(body.len() - 3);
    (status.parse().expect("a status"), body)
}

/// The reply to a request such as `GET jobs/api?id=7`, whose path is below `/v1/`.
pub fn ask(server: &Server, request: &str, body: &Value) -> Value {
    ask_as(server, "", request, body)
}

pub fn ask_as(server: &Server, token: &str, request: &str, body: &Value) -> Value {
    let (request, body) = (request.replacen(' ', " /v1/", 1), body.to_string());
    let head = format!("authorization: Bearer {token}\r\ncontent-type: application/json");
    let request = format!("{request} HTTP/1.0\r\n{head}\r\ncontent-length: {}\r\n\r\n", body.len());
    let response = crate::http::exchange(server, &(request + &body));
    json(response.split_once("\r\n\r\n").expect("a body").1)
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).expect(text)
}

fn figure(server: &Server, queue: &str, name: &str) -> Value {
    json(&server.queue(&["stat", queue, "--json"]).well())[name].clone()
}

/// Waits until a queue exists and has so many ready messages.
pub fn wait_for_ready(client: &Client, name: &str, messages: u64) {
    let ready = || Some(client.stat_queue(client.open(name).ok()?).ok()?.get(0, "ready"));
    reaches(&format!("the ready messages of {name}"), PATIENCE, Some(messages), ready);
}

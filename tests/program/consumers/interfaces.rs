//! Consumers for each interface. They share a client, and end with their first empty take.

use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::thread;
use std::time::Duration;

use ringway_client::{Client, Options, TakeOptions};
use serde_json::{Value, json};

use super::payload;
use crate::command::{Finished, without_settings};

const CONSUMERS: usize = 64;
const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Runs all consumers with an address, and the number of messages in a take.
pub type Crowd = fn(&str, u32) -> Vec<Consumer>;
type Fallible<T> = Result<T, Box<dyn Error>>;

#[derive(Default)]
pub struct Consumer {
    pub numbers: Vec<u64>,
    pub error: Option<String>,
}

impl Consumer {
    fn note(&mut self, bytes: &[u8]) {
        let number = String::from_utf8_lossy(&bytes[..8]).parse().expect("a number");
        assert!(bytes == payload(number).as_bytes(), "message {number} has changed");
        self.numbers.push(number);
    }
}

fn in_threads(work: impl Fn(&mut Consumer) -> Fallible<()> + Sync) -> Vec<Consumer> {
    let mut all = Vec::from_iter((0..CONSUMERS).map(|_| Consumer::default()));
    thread::scope(|scope| {
        for consumer in &mut all {
            scope.spawn(|| consumer.error = work(consumer).err().map(|it| it.to_string()));
        }
    });
    all
}

fn take_of(messages_max: u32) -> TakeOptions {
    TakeOptions { messages_max, wait: Duration::from_millis(200), ..TakeOptions::default() }
}

pub fn rust(address: &str, most: u32) -> Vec<Consumer> {
    let client = Client::new(address, &Options::default());
    let queue = client.open("backlog").expect("it is there");
    in_threads(|consumer| {
        loop {
            let taken = client.take(queue, &take_of(most))?;
            if taken.is_empty() {
                return Ok(());
            }
            taken.messages().for_each(|it| consumer.note(it.record.payload));
            client.ack(&taken, &[taken.all()])?;
        }
    })
}

pub fn grpc(address: &str, most: u32) -> Vec<Consumer> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (runtime, options) = (runtime.expect("a runtime"), Options::default());
    let client = runtime.block_on(ringway_client::grpc::Client::connect(address, &options));
    let client = client.expect("connected");
    in_threads(|consumer| {
        loop {
            let taken = runtime.block_on(client.take("backlog", &take_of(most)))?;
            if taken.is_empty() {
                return Ok(());
            }
            taken.messages().for_each(|it| consumer.note(it.record.payload));
            runtime.block_on(client.ack(&taken, &[taken.all()]))?;
        }
    })
}

/// Posts JSON on a connection that stays open.
fn post(mut socket: &TcpStream, path: &str, headers: &str, body: Value) -> Fallible<Value> {
    let body = body.to_string();
    let head = format!("POST {path} HTTP/1.1\r\nhost: localhost\r\n{headers}");
    socket.write_all(format!("{head}content-length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    let (mut reader, mut head) = (BufReader::new(socket), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = String::new();
    reader.take(length.ok_or(&*head)?.parse()?).read_to_string(&mut body)?;
    if head.starts_with("HTTP/1.1 200") { Ok(body.parse()?) } else { Err(body.into()) }
}

fn text(value: &Value) -> &[u8] {
    value.as_str().expect("text").as_bytes()
}

pub fn http(address: &str, most: u32) -> Vec<Consumer> {
    in_threads(|consumer| {
        let socket = TcpStream::connect(address)?;
        let ask = |verb, body| post(&socket, &format!("/v1/queues/backlog/{verb}"), "", body);
        loop {
            let taken = ask("take", json!({ "max": most, "wait_ms": 200 }))?;
            let Some(messages) = taken["messages"].as_array().filter(|it| !it.is_empty()) else {
                return Ok(());
            };
            messages.iter().for_each(|it| consumer.note(text(&it["payload"])));
            ask("ack", json!({ "lease": taken["lease"] }))?;
        }
    })
}

pub fn sqs(address: &str, most: u32) -> Vec<Consumer> {
    in_threads(|consumer| {
        let socket = TcpStream::connect(address)?;
        let ask = |action, mut body: Value| {
            body["QueueUrl"] = format!("http://{address}/000000000000/backlog").into();
            let kind = "content-type: application/x-amz-json-1.0";
            post(&socket, "/", &format!("{kind}\r\nx-amz-target: AmazonSQS.{action}\r\n"), body)
        };
        loop {
            let wanted = json!({ "MaxNumberOfMessages": most.min(10), "WaitTimeSeconds": 1 });
            let taken = ask("ReceiveMessage", wanted)?;
            let Some(messages) = taken["Messages"].as_array().filter(|it| !it.is_empty()) else {
                return Ok(());
            };
            let entries = messages.iter().enumerate().map(|(id, message)| {
                consumer.note(text(&message["Body"]));
                json!({ "Id": id.to_string(), "ReceiptHandle": message["ReceiptHandle"] })
            });
            ask("DeleteMessageBatch", json!({ "Entries": Vec::from_iter(entries) }))?;
        }
    })
}

/// Runs a program that compares the payloads itself, and prints their numbers.
fn in_program(command: Command, address: &str, most: u32) -> Vec<Consumer> {
    let arguments = [address.to_owned(), CONSUMERS.to_string(), most.to_string()];
    let said = Finished::new(without_settings(command).args(arguments).output().expect("it runs"));
    let numbers = said.stdout.lines().map(|line| line.parse().expect(line)).collect();
    vec![Consumer { numbers, error: (said.code != Some(0)).then_some(said.stderr) }]
}

pub fn python(address: &str, most: u32) -> Vec<Consumer> {
    let mut command = Command::new("python3");
    command.current_dir(ROOT).env("PYTHONPATH", "clients/python/src");
    command.args(["-B", "tests/program/consumers/threads.py"]);
    in_program(command, address, most)
}

pub fn go(address: &str, most: u32) -> Vec<Consumer> {
    let mut command = Command::new(format!("{ROOT}/scripts/go.sh"));
    command.args(["run", "-C", "tests/program/consumers/go", "."]);
    in_program(command, address, most)
}

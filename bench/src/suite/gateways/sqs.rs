//! Requests of Amazon SQS in JSON: single sends, and batches that are sent, received and deleted.

use std::fs;
use std::time::Duration;

use aws_lc_rs::{digest, hmac};
use ringway_measure::runner::figure::{Failure, Figures};
use ringway_measure::runner::server::Folder;
use ringway_measure::runner::subject::Bench;

use super::{Http1, QUEUE, Speech, drive, measure, post, refused};
use crate::suite::failed;
use crate::suite::peers::host::{HostServer, Port, find, listens, pinned};
use crate::suite::server::{NO_SPIN, PAYLOAD, Stored, dropping, serve};

const BATCH: usize = 10;
/// Both servers are loaded this long first, since Node.js compiles its code meanwhile.
const COMPILING: Duration = Duration::from_secs(3);
const SECRET: &str = "a-secret-that-only-this-benchmark-uses";
const TYPE: &str = "application/x-amz-json-1.0";
/// Starts fauxqs on loopback; its own command listens on all addresses.
const FAUXQS: &str = "import(process.argv[1]).then((it) => \
    it.buildApp({ logger: false }).listen({ host: '127.0.0.1', port: +process.argv[2] }))";

/// Sends one message a request, on 64 connections.
pub fn send(bench: &Bench) -> Result<Figures, Failure> {
    measure(bench, 64, &Http1::of(request("SendMessage", "", &body(&message()))))
}

/// Like [`send`], to a server that verifies each signature.
pub fn send_signed(bench: &Bench) -> Result<Figures, Failure> {
    let folder = Folder::new()?;
    let user =
        format!("[a]\naccess_key = 'A'\nsecret = '{SECRET}'\nput = ['*']\nadminister = ['*']");
    fs::write(folder.data(), user)?;
    let server = serve(bench, &[&["--users", &folder.data().to_string_lossy()], NO_SPIN].concat())?;
    let options = ringway_client::Options { token: SECRET.into(), ..Default::default() };
    let client = ringway_client::Client::connect(server.address(), &options).map_err(failed)?;
    client.declare(QUEUE, Some(dropping())).map_err(failed)?;
    let body = body(&message());
    let request = request("SendMessage", &signature(&body), &body);
    drive(bench, (server.address(), server.id()), 64, &Http1::of(request))
}

/// Sends, receives and deletes batches in a durable queue.
pub fn batches(bench: &Bench) -> Result<Figures, Failure> {
    let stored = Stored::start(bench, NO_SPIN)?;
    cycle(bench, (stored.server[0].address(), stored.server[0].id()))
}

/// Like [`batches`] with fauxqs, which stores nothing.
pub fn fauxqs(bench: &Bench) -> Result<Figures, Failure> {
    let program = find("fauxqs", "npm install --global fauxqs")?.canonicalize()?;
    let (port, mut command) = (Port::reserve()?, pinned(bench.cpus.server, "node"));
    command.args(["-e", FAUXQS]).arg(program.with_file_name("app.js")).arg(port.number.to_string());
    let server = HostServer::spawn("fauxqs", command, vec![port], listens)?;
    cycle(bench, (&format!("127.0.0.1:{}", server.port), server.processes()[0]))
}

fn cycle(bench: &Bench, server: (&str, u32)) -> Result<Figures, Failure> {
    let create = request("CreateQueue", "", &format!(r#"{{"QueueName":"{QUEUE}"}}"#));
    let send = request("SendMessageBatch", "", &entries(vec![message(); BATCH]));
    let receive =
        request("ReceiveMessage", "", &body(&format!(r#""MaxNumberOfMessages":{BATCH}"#)));
    let speech = &Cycle { next: create, send, receive, step: Step::Delete(0) };
    if !bench.is_quick {
        drive(&Bench { duration: COMPILING, ..bench.clone() }, server, 64, speech)?;
    }
    drive(bench, server, 64, speech)
}

/// One connection's requests in turn. A message counts when it is deleted.
#[derive(Clone)]
struct Cycle {
    /// The request to send now, if any.
    next: Vec<u8>,
    send: Vec<u8>,
    receive: Vec<u8>,
    step: Step,
}

#[derive(Clone)]
enum Step {
    Send,
    Receive,
    Delete(usize),
}

impl Speech for Cycle {
    fn ask(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.next);
    }

    fn hear(&mut self, bytes: &[u8], _: &mut Vec<u8>, done: &mut u64) -> Result<usize, Failure> {
        let text = str::from_utf8(bytes).map_err(failed)?;
        let Some((head, body)) = text.split_once("\r\n\r\n") else { return Ok(0) };
        let length = head.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        if body.len() < length.ok_or_else(|| refused(bytes))? {
            return Ok(0);
        }
        if !head.starts_with("HTTP/1.1 200") || body.contains("SenderFault") {
            return Err(refused(bytes));
        }
        (self.step, self.next) = match self.step {
            Step::Send => (Step::Receive, self.receive.clone()),
            Step::Receive => {
                let handles = body
                    .split(r#""ReceiptHandle":""#)
                    .skip(1)
                    .filter_map(|it| it.split('"').next());
                let all = Vec::from_iter(handles.map(|it| format!(r#""ReceiptHandle":"{it}""#)));
                (Step::Delete(all.len()), request("DeleteMessageBatch", "", &entries(all)))
            }
            Step::Delete(count) => {
                *done += count as u64;
                (Step::Send, self.send.clone())
            }
        };
        Ok(bytes.len())
    }
}

fn message() -> String {
    format!(r#""MessageBody":"{}""#, PAYLOAD.escape_ascii())
}

/// Returns the body of a request. fauxqs knows the queue only under this URL.
fn body(fields: &str) -> String {
    format!(r#"{{"QueueUrl":"http://sqs.us-east-1.localhost/000000000000/{QUEUE}",{fields}}}"#)
}

fn entries(all: Vec<String>) -> String {
    let all = all.iter().enumerate().map(|(id, fields)| format!(r#"{{"Id":"{id}",{fields}}}"#));
    body(&format!(r#""Entries":[{}]"#, Vec::from_iter(all).join(",")))
}

fn request(action: &str, headers: &str, body: &str) -> Vec<u8> {
    let head = format!("content-type: {TYPE}\r\nx-amz-target: AmazonSQS.{action}\r\n");
    post("/", &(head + headers), body.as_bytes())
}

/// Returns the headers that sign a `SendMessage` for the next 15 minutes.
fn signature(body: &str) -> String {
    let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    let hash = |text: &str| hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
    let now = jiff::Timestamp::now();
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/us-east-1/sqs/aws4_request", now.strftime("%Y%m%d"));
    let names = "content-type;host;x-amz-date;x-amz-target";
    let request = hash(&format!(
        "POST\n/\n\ncontent-type:{TYPE}\nhost:a\nx-amz-date:{time}\n\
         x-amz-target:AmazonSQS.SendMessage\n\n{names}\n{}",
        hash(body)
    ));
    let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{request}");
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let value = hex(&scope.split('/').chain([&*signed]).fold(format!("AWS4{SECRET}").into(), sign));
    format!(
        "x-amz-date: {time}\r\nauthorization: AWS4-HMAC-SHA256 Credential=A/{scope}, \
         SignedHeaders={names}, Signature={value}\r\n"
    )
}

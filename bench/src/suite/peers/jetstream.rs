//! JetStream: a stream with one subject, and one consumer that all connections share.
//!
//! Every message is acknowledged by itself, since an acknowledgement of all messages up to one
//! would include those of other connections. The server does not answer it. The stream keeps what
//! was acknowledged, as streams of Redis do.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::early::Early;
use super::host::{HostServer, JETSTREAM, NATS, Port, Safety, answers, find, server_command};
use super::nats::{ACKNOWLEDGE, Sent, greet, next, publish};
use super::wire::{Answers, Wire, line, unexpected};
use super::{Counts, Id, Once, Peer, PeerRun};
use crate::suite::failed;
use ringway_measure::runner::figure::Failure;
use ringway_measure::runner::server::Folder;
use ringway_measure::runner::subject::Bench;

/// Subscriptions of each connection: to answers for puts, and to messages.
const ANSWERS: u64 = 1;
const MESSAGES: u64 = 2;
/// What is acknowledged last may be counted so much later.
const COUNTED_WITHIN: Duration = Duration::from_secs(2);
/// How often a new cluster is asked whether it is complete, and the time for each answer.
const PROBES_MAX: u32 = 240;
const PROBE_TIME: Duration = Duration::from_millis(500);

/// NATS with storage.
pub(super) struct JetStream {
    /// Where answers and messages of this connection go, each with a space after it.
    answers: String,
    messages: String,
}

impl Peer for JetStream {
    fn open(wire: &mut Wire) -> Result<Self, Failure> {
        greet(wire)?;
        Ok(Self { answers: String::new(), messages: String::new() })
    }

    fn prepare(&mut self, wire: &mut Wire, run: &PeerRun) -> Result<(), Failure> {
        let in_memory = run.safety == Safety::Memory;
        let storage = if in_memory { "memory" } else { "file" };
        let stream = json!({
            "name": "S",
            "subjects": ["s"],
            "storage": storage,
            "num_replicas": run.safety.servers(),
        });
        request(wire, "STREAM.CREATE.S", &stream)?;
        if !run.takes {
            return Ok(());
        }
        let consumer = json!({ "stream_name": "S", "config": {
            "durable_name": "C",
            "ack_policy": "explicit",
            "max_ack_pending": -1,
            "mem_storage": in_memory,
        }});
        request(wire, "CONSUMER.DURABLE.CREATE.S.C", &consumer).map(|_| ())
    }

    fn join(&mut self, wire: &mut Wire, number: u32, _: &PeerRun) -> Result<(), Failure> {
        (self.answers, self.messages) = (format!("a.{number} "), format!("m.{number} "));
        line(&mut wire.outgoing, format_args!("SUB {}{ANSWERS}", self.answers));
        line(&mut wire.outgoing, format_args!("SUB {}{MESSAGES}", self.messages));
        Ok(())
    }

    fn put(&mut self, out: &mut Vec<u8>, messages: &mut Once, count: u32) {
        (0..count).for_each(|_| publish(out, "s", &self.answers, messages.next()));
    }

    /// Reads an answer to a put, or a message.
    fn read(&mut self, answers: &mut Answers, early: &mut Early) -> Result<(), Failure> {
        let Sent::Message { subscription, id, length } = next(answers)? else {
            return Err(unexpected("PONG", "MSG"));
        };
        let body = answers.body(length)?;
        if subscription == MESSAGES && id != (0, 0) {
            early.push(id, body);
        } else if body.starts_with(b"{\"stream\":") {
            early.confirmed += 1;
        } else {
            return Err(unexpected(&String::from_utf8_lossy(body), "the number of a message"));
        }
        Ok(())
    }

    fn take(&mut self, out: &mut Vec<u8>, count: u32) {
        let wanted = format!("{{\"batch\":{count}}}");
        publish(out, "$JS.API.CONSUMER.MSG.NEXT.S.C", &self.messages, wanted.as_bytes());
    }

    /// The server reads only the two numbers of what it put into this subject.
    fn settle(&mut self, out: &mut Vec<u8>, ids: &[Id]) {
        for (stream, consumer) in ids {
            line(out, format_args!("PUB {ACKNOWLEDGE}S.C.1.{stream}.{consumer}.0.0 0\r\n"));
        }
    }

    fn check_end(&mut self, wire: &mut Wire, run: &PeerRun, counts: Counts) -> Result<(), Failure> {
        let Counts { put, settled } = counts;
        count_is(wire, "STREAM.INFO.S", "/state/messages", put)?;
        if run.takes {
            count_is(wire, "CONSUMER.INFO.S.C", "/num_pending", put - settled)?;
            count_is(wire, "CONSUMER.INFO.S.C", "/num_ack_pending", 0)?;
        }
        Ok(())
    }
}

/// Starts a server, or a cluster of three.
pub(super) fn start(bench: &Bench, safety: Safety) -> Result<HostServer, Failure> {
    if matches!(safety, Safety::Memory | Safety::Written) {
        return HostServer::start(&JETSTREAM, bench, safety);
    }
    check_version()?;
    let (program, is_alone) = (find(NATS.name, NATS.install)?, safety == Safety::Synced);
    let routes = (0..safety.servers()).map(|_| Port::reserve()).collect::<Result<Vec<_>, _>>()?;
    let url = |port: &Port| format!("nats://127.0.0.1:{}", port.number);
    let urls = Vec::from_iter(routes.iter().map(url)).join(",");
    let mut last = None;
    for route in routes {
        let (port, folder) = (Port::reserve()?, Folder::on_disk(bench)?);
        let (data, settings) = (folder.data(), folder.data().with_extension("conf"));
        fs::write(
            &settings,
            format!("jetstream {{ store_dir: {data:?}, sync_interval: always }}"),
        )?;
        let mut command = server_command(&program, bench, safety);
        command.args(NATS.arguments).arg(port.number.to_string()).arg("--config").arg(settings);
        if !is_alone {
            command.args(["--name", &port.number.to_string(), "--cluster_name", "peers"]);
            command.args(["--cluster", &url(&route), "--routes", &urls]);
        }
        let is_ready = |port| answers(port, NATS.hello);
        let server = HostServer::spawn(NATS.name, command, vec![port, route], is_ready)?;
        last = Some(server.with(Some(folder), last));
    }
    let server = last.expect("there is at least one server");
    for _ in 0..PROBES_MAX {
        if is_alone || can_replicate(server.port).unwrap_or(false) {
            return Ok(server);
        }
        std::thread::sleep(PROBE_TIME);
    }
    Err(failed("the NATS servers did not form a cluster"))
}

/// Fails if the server is too old for `sync_interval: always`.
pub(super) fn check_version() -> Result<(), Failure> {
    let version = NATS.version()?;
    if version.split('.').map_while(|number| number.parse::<u32>().ok()).ge([2, 10]) {
        return Ok(());
    }
    let told = format!("NATS {version} cannot sync before it replies: install 2.10 or later.");
    Err(Failure::NotInstalled(told))
}

/// Tries to create a stream with three replicas. A cluster without a leader may not answer at all.
fn can_replicate(port: u16) -> io::Result<bool> {
    let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    socket.set_read_timeout(Some(PROBE_TIME))?;
    let mut out = b"CONNECT {}\r\nSUB probe 1\r\n".to_vec();
    let stream = br#"{"name":"P","storage":"memory","num_replicas":3}"#;
    publish(&mut out, "$JS.API.STREAM.CREATE.P", "probe ", stream);
    socket.write_all(&out)?;
    let mut lines = BufReader::new(socket).lines().map_while(Result::ok);
    Ok(lines.find(|line| line.starts_with('{')).is_some_and(|reply| !reply.contains("\"error\"")))
}

/// Whether the server counts as many as it should, after some time if need be.
fn count_is(wire: &mut Wire, asked: &str, name: &str, wanted: u64) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let told = request(wire, asked, &json!({}))?;
        let counted = told.pointer(name).and_then(Value::as_u64);
        if counted == Some(wanted) {
            return Ok(());
        }
        if began.elapsed() > COUNTED_WITHIN {
            return Err(unexpected(&format!("{name}: {counted:?}"), &wanted.to_string()));
        }
    }
}

/// Asks for something beside messages, and returns the answer.
fn request(wire: &mut Wire, what: &str, body: &Value) -> Result<Value, Failure> {
    line(&mut wire.outgoing, format_args!("SUB r 3\r\nUNSUB 3 1"));
    publish(&mut wire.outgoing, &format!("$JS.API.{what}"), "r ", body.to_string().as_bytes());
    wire.send()?;
    let Sent::Message { length, .. } = next(&mut wire.answers)? else {
        return Err(unexpected("PONG", "MSG"));
    };
    let told = wire.answers.body(length)?;
    match serde_json::from_slice::<Value>(told) {
        Ok(answer) if answer.get("error").is_none() => Ok(answer),
        _ => Err(unexpected(&String::from_utf8_lossy(told), "an answer without an error")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jetstream() -> JetStream {
        JetStream { answers: "a.0 ".into(), messages: "m.0 ".into() }
    }

    #[test]
    fn requests_are_messages() {
        let (mut out, mut jetstream) = (Vec::new(), jetstream());
        jetstream.put(&mut out, &mut Once::new(8), 1);
        jetstream.take(&mut out, 2);
        jetstream.settle(&mut out, &[(7, 8)]);
        let wanted = "PUB s a.0 8\r\n\0\0\0\0\0\0\0\0\r\n\
            PUB $JS.API.CONSUMER.MSG.NEXT.S.C m.0 11\r\n{\"batch\":2}\r\n\
            PUB $JS.ACK.S.C.1.7.8.0.0 0\r\n\r\n";
        assert_eq!(String::from_utf8_lossy(&out), wanted);
    }

    #[test]
    fn answers_and_messages_come_in_any_order_and_errors_are_found() {
        let mut jetstream = jetstream();
        let replies = [
            "MSG s 2 $JS.ACK.S.C.1.7.8.9.0 2\r\nhi\r\n",
            "MSG a.0 1 23\r\n{\"stream\":\"S\",\"seq\":12}\r\n",
            "MSG a.0 1 12\r\n{\"error\":{}}\r\n",
        ];
        let mut wire = Wire::with_replies(&replies.concat());
        assert_eq!(jetstream.put_reply(&mut wire, 1), Ok(()));
        let taken = jetstream.take_reply(&mut wire, 1, |id, payload| {
            assert_eq!((id, payload), ((7, 8), &b"hi"[..]));
            Ok(())
        });
        assert_eq!(taken, Ok(()));
        let told = jetstream.put_reply(&mut wire, 1).expect_err("it was refused").to_string();
        assert!(told.contains("error"), "{told}");
    }
}

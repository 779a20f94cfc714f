//! Asks a server about its cluster. This uses HTTP/1.0, whose response ends with the connection,
//! over the socket of the client, which knows the flags for TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use ringway_client::{Options, Socket, resolve_url};
use ringway_gateway::proto::ClusterStatus;
use serde_json::Value;

use crate::connect::ServerArguments;
use crate::failure::Failure;
use crate::queue::STARTS_WITHIN;

pub const MANUAL: &str = "see docs/cluster.md";
/// How long a status may take: longer than a host waits for a leader.
const STATUS_TIME: Duration = Duration::from_secs(15);
/// How long a change may take. Creating a cluster writes all queues once.
const CHANGE_TIME: Duration = Duration::from_secs(3600);
/// Bytes of a response that are read.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

pub struct Server {
    address: String,
    options: Options,
}

impl Server {
    pub fn new(arguments: &ServerArguments) -> Result<Self, Failure> {
        let options = arguments.connect.options(&arguments.address, &arguments.token)?;
        let (address, options) = resolve_url(&arguments.address, options);
        Ok(Self { address, options })
    }

    pub fn status(&self) -> Result<ClusterStatus, Failure> {
        self.ask("GET /v1/cluster", "", STATUS_TIME)
    }

    pub fn change(&self, name: &str, request: &Value) -> Result<ClusterStatus, Failure> {
        if self.address.contains(',') && !["leave", "lead", "balance"].contains(&name) {
            return Err(Failure::usage("this command is for one host", "name it with --address"));
        }
        self.ask(&format!("POST /v1/cluster/{name}"), &request.to_string(), CHANGE_TIME)
    }

    fn ask(&self, line: &str, body: &str, time: Duration) -> Result<ClusterStatus, Failure> {
        let (token, length) = (&self.options.token, body.len());
        let request = format!(
            "{line} HTTP/1.0\r\nauthorization: Bearer {token}\r\n\
             content-length: {length}\r\n\r\n{body}"
        );
        let unanswered = |why: String| {
            let remedy = "--address is the server's --listen, or its --http-listen if it has one";
            Failure::failed(format!("no answer from {}: {why}", self.address), remedy)
        };
        let response = self.exchange(&request, time).map_err(|why| unanswered(why.to_string()))?;
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        let document: Value = serde_json::from_str(body).unwrap_or_default();
        match (head.split(' ').nth(1), document["detail"].as_str()) {
            (Some("200"), _) => {
                serde_json::from_value(document).map_err(|why| unanswered(why.to_string()))
            }
            (Some("401"), _) => {
                Err(Failure::failed("the token is missing or wrong", "give --token"))
            }
            (_, Some(sentence)) => Err(Failure::failed(sentence, MANUAL)),
            (Some(_), None) => Err(unanswered(body.lines().next().unwrap_or_default().to_owned())),
            (None, None) => Err(unanswered("the connection ended without a response".to_owned())),
        }
    }

    /// Connects, also to a server that a script has started just before.
    fn connect(&self, time: Duration) -> io::Result<Socket> {
        let deadline = Instant::now() + STARTS_WITHIN;
        loop {
            match Socket::connect(&self.address, &self.options, time) {
                Err(why)
                    if why.kind() == ErrorKind::ConnectionRefused && Instant::now() < deadline =>
                {
                    std::thread::sleep(super::LOOK);
                }
                outcome => return outcome,
            }
        }
    }

    fn exchange(&self, request: &str, time: Duration) -> io::Result<String> {
        let (mut socket, mut response) = (self.connect(time)?, Vec::new());
        socket.write_all(request.as_bytes())?;
        match socket.take(RESPONSE_BYTES_MAX).read_to_end(&mut response) {
            Err(error) if response.is_empty() => Err(error),
            _ => Ok(String::from_utf8_lossy(&response).into_owned()),
        }
    }
}

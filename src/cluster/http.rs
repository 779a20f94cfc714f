//! Asks a server about its cluster, over HTTP.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use ringway_client::{Options, Socket, resolve_url};
use ringway_cluster::wire::OTHER_SECRET;
use ringway_command::http::{Cause, Method, Request, StatusCode, exchange, request};
use ringway_gateway::proto::ClusterStatus;
use serde_json::{Value, json};

use crate::connect::ServerArguments;
use crate::failure::Failure;
use crate::patience::Patience;
use crate::terminal::line as plain_text;

pub const MANUAL: &str = "see docs/cluster.md";
/// How long a status may take: longer than a host waits for a leader.
const STATUS_TIME: Duration = Duration::from_secs(15);
/// How long a change may take. Creating a cluster writes all queues once.
const CHANGE_TIME: Duration = Duration::from_secs(3600);
/// How long requests are repeated that a host turns away or drops.
const ELECTION_TIME: Duration = Duration::from_secs(8);
/// How long a host may take to name its cluster, when all hosts are compared.
const COMPARISON_TIME: Duration = Duration::from_secs(2);
/// Characters of an unexpected response that an error shows.
const SHOWN_MAX: usize = 200;

/// A request that has failed.
pub enum Setback {
    /// As it happens when a host changes its role: it ends its connections, and refuses new ones.
    Passing(Failure),
    /// The host has accepted the connection and says nothing, as while it restores its queues.
    Silent(Failure),
    /// The host cannot be reached, or does not speak HTTP.
    Absent(Failure),
    Lasting(Failure),
}

impl Setback {
    pub fn failure(self) -> Failure {
        let (Self::Passing(it) | Self::Silent(it) | Self::Absent(it) | Self::Lasting(it)) = self;
        it
    }
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self::Lasting(failure)
    }
}

pub struct Server {
    /// One address, or several with commas between them.
    address: String,
    options: Options,
    patience: Patience,
}

impl Server {
    pub fn new(arguments: &ServerArguments, patience: Patience) -> Result<Self, Failure> {
        let options = arguments.connect.options(&arguments.address, &arguments.token)?;
        let (address, options) = resolve_url(&arguments.address, options);
        Ok(Self { address, options, patience })
    }

    pub fn status(&self) -> Result<ClusterStatus, Failure> {
        patiently(ELECTION_TIME, || self.look())
    }

    /// Asks for the status once.
    pub fn look(&self) -> Result<ClusterStatus, Setback> {
        self.first_status().map(|(_, status)| status)
    }

    /// Asks for a change once.
    pub fn post(&self, name: &str, request: &Value) -> Result<ClusterStatus, Setback> {
        let request = self.request(Method::POST, &format!("/{name}"), request.to_string())?;
        let host = if self.address.contains(',') { self.first_status()?.0 } else { &self.address };
        let socket = starting(self.patience, || Socket::connect(host, &self.options, STATUS_TIME));
        ask(host, socket, request, CHANGE_TIME)
    }

    /// Fails if the address names hosts of different clusters. Silent hosts do not count, and
    /// are asked last from now on.
    pub fn of_one_cluster(self) -> Result<Self, Failure> {
        let request = self.request(Method::GET, "", String::new())?;
        let options = Options { connect_timeout: COMPARISON_TIME, ..self.options.clone() };
        let cluster_of = |host| {
            let socket = Socket::connect(host, &options, COMPARISON_TIME);
            let status = ask(host, socket, request.clone(), COMPARISON_TIME).ok()?;
            // The other hosts only know that it is down.
            if status.problem.starts_with(OTHER_SECRET) {
                eprintln!("ringway: {host}: {OTHER_SECRET}");
            }
            let id = status.cluster_id;
            (!id.is_empty()).then_some((host, id))
        };
        let hosts = self.address.split(',').filter(|_| self.address.contains(','));
        let found: Vec<_> = std::thread::scope(|scope| {
            let asked: Vec<_> = hosts.map(|host| scope.spawn(move || cluster_of(host))).collect();
            asked.into_iter().filter_map(|it| it.join().expect("asking does not panic")).collect()
        });
        if found.iter().all(|(_, id)| *id == found[0].1) {
            let mut hosts = Vec::from_iter(self.address.split(','));
            hosts.sort_by_key(|host| found.iter().all(|(member, _)| member != host));
            let address = hosts.join(",");
            return Ok(Self { address, ..self });
        }
        let each: Vec<_> =
            found.iter().map(|(host, id)| format!("{host} is in {}", plain_text(id))).collect();
        let sentence = format!("the hosts belong to different clusters: {}", each.join(", "));
        Err(Failure::failed(sentence, "name one of them with --address, and see docs/cluster.md"))
    }

    /// Asks for a change, and again if another host begins to lead meanwhile.
    pub fn change(&self, name: &str, request: &Value) -> Result<ClusterStatus, Failure> {
        let is_for_any_host = matches!(name, "leave" | "lead" | "balance" | "split");
        let has_several = self.address.contains(',');
        if has_several && !is_for_any_host {
            return Err(Failure::usage("this command is for one host", "name it with --address"));
        }
        let member = request["member"].as_str().unwrap_or_default();
        let is_member = |status: &ClusterStatus| !status.members.is_empty();
        let was_new = matches!(name, "init" | "join")
            && self.first_status().is_ok_and(|(_, status)| !is_member(&status));
        // Whether a request without an answer was carried out, so that a second one is refused.
        let has_effect = |status: &ClusterStatus| {
            let has_left = name == "leave" && super::roles(status, member).is_empty();
            let shown = json!(status);
            let mut wanted = request.as_object().into_iter().flatten();
            let is_split = name == "split" && wanted.all(|(field, value)| shown[field] == *value);
            is_member(status) && (was_new || has_left || is_split)
        };
        let mut was_dropped = false;
        // A host refuses requests until its groups have started, which can outlast an election.
        let time = if name == "split" { super::PATIENCE } else { ELECTION_TIME };
        patiently(time, || {
            let post = || self.post(name, request);
            let answer = if was_dropped { despite_silence(post) } else { post() };
            let (failure, may_pass) = match answer {
                Err(Setback::Absent(_)) if was_dropped => {
                    let why =
                        format!("{} has stopped answering, so the result is unknown", self.address);
                    (Failure::failed(why, "run `ringway cluster ls` on another host"), false)
                }
                Err(Setback::Passing(failure)) => (failure, is_for_any_host || was_new),
                Err(Setback::Lasting(failure)) if was_dropped => (failure, false),
                answer => return answer,
            };
            was_dropped = true;
            match despite_silence(|| self.first_status()) {
                Ok((_, status)) if has_effect(&status) => Ok(status),
                Ok((_, status)) if is_for_any_host && !is_member(&status) => Err(failure.into()),
                _ if may_pass => Err(Setback::Passing(failure)),
                _ => Err(failure.into()),
            }
        })
    }

    /// Asks the hosts in turn, until one reports no problem. Otherwise the first status counts, or
    /// else the error of the first host that has accepted.
    fn first_status(&self) -> Result<(&str, ClusterStatus), Setback> {
        let request = self.request(Method::GET, "", String::new())?;
        // One of several hosts that is silent must not use up the time for the others.
        let is_alone = !self.address.contains(',');
        let time = if is_alone { self.patience.or(STATUS_TIME) } else { STATUS_TIME };
        let answers = starting(self.patience, || {
            let (mut answers, mut refused) = (Vec::new(), ErrorKind::InvalidInput.into());
            for host in self.address.split(',') {
                match Socket::connect(host, &self.options, time) {
                    Err(error) if !is_silence(&error) && !is_end(&error) => refused = error,
                    socket => match ask(host, socket, request.clone(), time) {
                        Ok(status) if status.problem.is_empty() => {
                            return Ok(vec![Ok((host, status))]);
                        }
                        answer => answers.push(answer.map(|status| (host, status))),
                    },
                }
            }
            if answers.is_empty() { Err(refused) } else { Ok(answers) }
        });
        let mut answers =
            answers.map_err(|why| Setback::Absent(unanswered(&self.address, &why.to_string())))?;
        answers.swap_remove(answers.iter().position(Result::is_ok).unwrap_or(0))
    }

    fn request(
        &self,
        method: Method,
        route: &str,
        body: String,
    ) -> Result<Request<String>, Failure> {
        request(method, &format!("/v1/cluster{route}"), &self.options.token, body)
            .map_err(|_| Failure::usage("the token has a control character", "check --token"))
    }
}

/// Repeats an attempt until this time has passed since its first failure, which may come late.
fn patiently<T>(
    time: Duration,
    mut attempt: impl FnMut() -> Result<T, Setback>,
) -> Result<T, Failure> {
    let mut failed = None;
    loop {
        match attempt() {
            Err(Setback::Passing(_))
                if failed.get_or_insert_with(Instant::now).elapsed() < time =>
            {
                std::thread::sleep(super::LOOK);
            }
            Err(setback) => return Err(setback.failure()),
            Ok(value) => return Ok(value),
        }
    }
}

/// Repeats an attempt while the host is silent, since an earlier request may keep it busy.
fn despite_silence<T>(attempt: impl Fn() -> Result<T, Setback>) -> Result<T, Setback> {
    loop {
        match attempt() {
            Err(Setback::Silent(_)) => super::waiting::note(super::waiting::BUSY),
            outcome => return outcome,
        }
    }
}

/// Repeats a refused attempt, since a script may have started the server just before.
fn starting<T>(patience: Patience, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let deadline = Instant::now() + patience.until_it_listens();
    loop {
        match attempt() {
            Err(why) if why.kind() == ErrorKind::ConnectionRefused && Instant::now() < deadline => {
                std::thread::sleep(super::LOOK);
            }
            outcome => return outcome,
        }
    }
}

fn unanswered(host: &str, why: &str) -> Failure {
    let remedy = "--address is the server's --listen, or its --http-listen if it has one; a server \
                  with TLS needs --ca";
    Failure::failed(format!("no answer from {host}: {why}"), remedy)
}

fn ask(
    host: &str,
    socket: io::Result<Socket>,
    request: Request<String>,
    time: Duration,
) -> Result<ClusterStatus, Setback> {
    let response = socket.map_err(Cause::from).and_then(|socket| exchange(socket, request, time));
    let (status, body) = response.map_err(|why| {
        let failure = match why.source() {
            Some(source) => unanswered(host, &format!("{why}: {source}")),
            None => unanswered(host, &why.to_string()),
        };
        match why.downcast_ref() {
            _ if has_ended(&why) => Setback::Passing(failure),
            Some(error) if is_silence(error) => Setback::Silent(failure),
            _ => Setback::Absent(failure),
        }
    })?;
    let unexpected = || {
        let text = String::from_utf8_lossy(&body);
        let shown: String = text.lines().next().unwrap_or("").chars().take(SHOWN_MAX).collect();
        unanswered(host, format!("it replies with {status} {}", plain_text(&shown)).trim_end())
    };
    let document: Value = serde_json::from_slice(&body).unwrap_or_default();
    let failure = match (status, document["detail"].as_str()) {
        (StatusCode::OK, _) if document.get("host").is_some() => {
            return Ok(serde_json::from_value(document).map_err(|_| unexpected())?);
        }
        (StatusCode::UNAUTHORIZED, _) => {
            Failure::failed("the token is missing or wrong", "give --token")
        }
        (StatusCode::SERVICE_UNAVAILABLE, Some(sentence)) => {
            return Err(Setback::Passing(Failure::failed(plain_text(sentence), MANUAL)));
        }
        (_, Some(sentence)) => Failure::failed(plain_text(sentence), MANUAL),
        (_, None) => unexpected(),
    };
    Err(failure.into())
}

/// Returns true if the host has ended a connection before its response was complete.
fn has_ended(cause: &Cause) -> bool {
    // The handshake of TLS fails without hyper, for example if it was too slow for the server.
    let error = cause.downcast_ref().or_else(|| cause.source()?.downcast_ref());
    let is_cut = |it: &hyper::Error| it.is_incomplete_message() || it.is_canceled();
    cause.downcast_ref().is_some_and(is_cut) || error.is_some_and(is_end)
}

fn is_end(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), ConnectionReset | BrokenPipe | UnexpectedEof)
}

/// Returns true if a read has timed out. For an attempt to connect, that is `TimedOut`.
fn is_silence(error: &io::Error) -> bool {
    error.kind() == ErrorKind::WouldBlock
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_dropped_late_is_repeated() {
        let time = Duration::from_secs(1);
        let mut dropped = Some(Setback::Passing(unanswered("host", "it has ended")));
        let attempt = || dropped.take().inspect(|_| std::thread::sleep(time)).map_or(Ok(()), Err);
        assert!(patiently(time, attempt).is_ok());
    }
}

//! How many hosts may fail, the remedies that follow from it, and what all hosts have to share.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use ringway_protocol::Request;
use ringway_protocol::greeting::Greet;
use serde_json::Value;

use super::{Cluster, PATIENCE, until};
use crate::command::{Finished, ringway, run};
use crate::waiting::{found, succeeds};

impl Cluster {
    fn await_spare(&self, spare: i64) {
        succeeds("so many hosts may fail", PATIENCE, || {
            let listed = self.ask(0, "ls --json");
            let status: Value = serde_json::from_str(&listed.stdout).unwrap_or_default();
            if status["spare_hosts"] == spare { Ok(()) } else { Err(format!("{listed:?}")) }
        });
    }

    fn may_stop(&self, host: usize) -> bool {
        self.ask(0, &format!("may-stop {}", self.ip(host))).code == Some(0)
    }

    /// Starts an empty host, and types the command of a remedy there.
    fn follow_on_new_host(&mut self, host: usize, entry: &Value) {
        let line = entry["remedy"].as_str().and_then(|it| it.split('`').nth(1)).expect("a command");
        self.start(host);
        let mut command = ringway();
        command.args(line.split(' ').skip(1)).env("RINGWAY_ADDRESS", self.ip(host));
        Finished::new(command.output().expect("it runs")).well();
    }

    /// Waits for an entry of `ringway status` with this cause, whose text has these words.
    fn entry(&self, cause: &str, words: &str, flags: &[&str]) -> Value {
        succeeds(cause, PATIENCE, || {
            let status = run(&[&["status", "--json", "--address", &self.ip(0)], flags].concat());
            let document: Value = serde_json::from_str(&status.stdout).unwrap_or_default();
            let fits = |it: &&Value| it["cause"] == cause && it["text"].to_string().contains(words);
            document["entries"]
                .as_array()
                .and_then(|all| all.iter().find(fits).cloned())
                .ok_or(format!("{status:?}"))
        })
    }
}

fn run_line(line: &str) -> Finished {
    run(&Vec::from_iter(line.split_whitespace().skip_while(|it| *it == "ringway")))
}

#[test]
fn the_figure_counts_the_hosts_with_data_and_each_remedy_works_as_printed() {
    let mut cluster = Cluster::of(4, &[]);
    cluster.await_spare(1);
    assert!(cluster.ask(0, "ls").stderr.contains("a plain cluster: 1 more host may fail"));
    let status = ["status", "--address", &cluster.ip(0)];
    until("the status has the figure", || run(&status).stderr.contains("1 more host may fail"));
    assert!((0..4).all(|host| cluster.may_stop(host)) && !cluster.may_stop(4));

    // Three hosts are left, so the lost one may leave.
    cluster.kill(3);
    let down = cluster.entry("host_down", "no more hosts may fail", &[]);
    assert!(!cluster.may_stop(1) && cluster.may_stop(3));
    assert!(down["remedy"].to_string().contains("at most 1 of the 3"), "{down}");
    run_line(down["command"].as_str().expect("a command")).well();
    cluster.await_spare(1);

    // Two hosts would survive no failure, so this one needs a replacement.
    cluster.kill(2);
    let down = cluster.entry("host_down", "no more hosts may fail", &[]);
    assert_eq!(down["command"], Value::Null);
    cluster.follow_on_new_host(4, &down);
    cluster.await_spare(1);

    cluster.ask(0, &format!("leave {}", cluster.ip(4))).well();
    let few = cluster.entry("copies_missing", "2 of 3 hosts: no more hosts may fail", &[]);
    cluster.follow_on_new_host(5, &few);
    cluster.await_spare(1);

    // Without a majority, the cluster would refuse each change.
    [1, 5].into_iter().for_each(|host| cluster.kill(host));
    let lost = cluster.entry("not_serving", "no majority", &[]);
    assert!(run_line(lost["command"].as_str().expect("a command")).stdout.contains("down"));
    assert_eq!(cluster.entry("host_down", "too few hosts", &[])["command"], Value::Null);
    assert!(!cluster.may_stop(0));

    // A client has to connect again, since only then a balancer can choose another host.
    until("the host refuses, and closes", || {
        let mut socket = TcpStream::connect((cluster.ip(0), 7311)).expect("it listens");
        socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
        let request =
            "POST /v1/queues/jobs/messages HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n";
        let mut response = String::new();
        socket
            .write_all(request.as_bytes())
            .and_then(|()| socket.read_to_string(&mut response))
            .is_ok()
            && response.starts_with("HTTP/1.1 503")
            && response.contains("connection: close")
    });
}

#[test]
fn a_host_that_lacks_its_groups_does_not_count() {
    let mut cluster = Cluster::of(3, &[]);
    cluster.ask(0, "split 2 --move-rate 1MiB").well();
    let client = cluster.client();
    let jobs = client.declare("jobs", None).expect("made");
    for _ in 0..200 {
        client.put(jobs, &[vec![7; 60_000]]).expect("put");
    }
    cluster.await_spare(1);
    cluster.erase(2);
    cluster.start(2);
    let (first, new) = (cluster.ip(0), cluster.ip(2));
    std::thread::scope(|scope| {
        scope.spawn(|| super::ask(&new, &format!("join {first}")).well());
        let lacking = cluster.entry("copies_missing", "lacks its data", &[]);
        assert!(!cluster.may_stop(1));
        assert!(run_line(lacking["command"].as_str().expect("a command")).stderr.contains("split"));
    });
    cluster.await_spare(1);
}

#[test]
fn a_host_does_not_count_from_its_signal_on() {
    let cluster = Cluster::of(3, &["--stop-delay", "5m"]);
    cluster.await_spare(1);
    cluster.server(2).signal("TERM");
    cluster.entry("draining", &cluster.ip(2), &[]);
    cluster.await_spare(0);
    assert!(!cluster.may_stop(1) && cluster.may_stop(2));
}

#[test]
fn a_host_that_stops_answers_the_connections_that_have_waited() {
    let mut cluster = Cluster::of(3, &[]);
    cluster.await_spare(1);
    let host = (cluster.leader() + 1) % 3;
    let server = cluster.servers[host].take().expect("it runs");
    server.suspend();
    let connect = |request: &[u8]| {
        let mut socket = TcpStream::connect((cluster.ip(host), 7311)).expect("it listens");
        socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
        socket.write_all(request).expect("the kernel has room");
        socket
    };
    let mut greeting = Vec::new();
    Request::Greet(Greet::new(b"")).encode(0, 1, &mut greeting);
    let requests = [&b"GET /v1/queues HTTP/1.0\r\n\r\n"[..], &greeting];
    let waiting = [requests; 50].map(|pair| pair.map(connect));
    server.signal("TERM");
    server.signal("CONT");
    for [mut http, mut native] in waiting {
        let (mut status, mut replies) = ([0; 12], Vec::new());
        http.read_exact(&mut status).expect("a response");
        assert!(status.ends_with(b" 200") || status.ends_with(b" 503"), "{status:?}");
        // Commands repeat their attempt only after this sentence.
        native.read_to_end(&mut replies).expect("an orderly end");
        let replies = String::from_utf8_lossy(&replies);
        assert!(!replies.contains("electing"), "{replies}");
    }
    assert_eq!(server.ended().0.code(), Some(0));
}

#[test]
fn a_host_that_restarts_again_and_again_is_named() {
    let mut cluster = Cluster::of(3, &[]);
    for _ in 0..3 {
        cluster.await_spare(1);
        cluster.kill(2);
        cluster.await_spare(0);
        cluster.start(2);
    }
    until("it is named", || {
        let status: Value =
            serde_json::from_str(&cluster.ask(0, "ls --json").stdout).unwrap_or_default();
        [0, 1, 2].map(|host| status["members"][host]["restarts_often"] == true)
            == [false, false, true]
    });
    cluster.entry("host_sick", &cluster.ip(2), &[]);
}

#[test]
fn a_revocation_outlasts_the_host_that_has_seen_it_and_the_secret_can_change() {
    let mut cluster = Cluster::new(&[]);
    let folder = cluster.folder.path().to_owned();
    let path = |name: &str| folder.join(name).display().to_string();
    let users = [0, 1, 2].map(|host| path(&format!("users-{host}.toml")));
    let token = run_line(&format!("token create former --put jobs --users {}", users[0])).well();
    for file in &users[1..] {
        fs::copy(&users[0], file).expect("the test's own file");
    }
    for name in ["earlier", "new"] {
        fs::write(path(name), format!("the {name} secret of this test")).expect("written");
    }
    let hosts = [0, 1, 2].map(|host| cluster.ip(host)).join(",");
    let start = |cluster: &mut Cluster, host: usize, secrets: &str| {
        let flags =
            format!("--token all --users {} --cluster-hosts {hosts} {secrets}", users[host]);
        cluster.flags = flags.split(' ').map(str::to_owned).collect();
        cluster.kill(host);
        cluster.start(host);
    };
    let is_whole =
        |cluster: &Cluster| cluster.ask(0, "ls --token all").stderr.contains("1 more host");
    let is_refused = |cluster: &Cluster, host, token: &str| {
        let line = format!("queue ls --address {} --token {token}", cluster.ip(host));
        found("the host answers", || match run_line(&line) {
            it if it.code == Some(0) => Some(false),
            it => it.stderr.contains("token").then_some(true),
        })
    };
    let [earlier, new] = ["earlier", "new"].map(|it| format!("--cluster-secret-file {}", path(it)));
    (0..3).for_each(|host| start(&mut cluster, host, &earlier));
    until("the cluster is whole", || is_whole(&cluster));
    assert!(!is_refused(&cluster, 1, &token));

    run_line(&format!("token revoke former --users {}", users[2])).well();
    cluster.entry("users_differ", &format!("{}:7310 has other", cluster.ip(2)), &["--token=all"]);
    until("the leader refuses it", || is_refused(&cluster, 0, &token));

    // A host without a majority sees a revocation, and starts again with an older file.
    let lonely = run_line(&format!("token create lonely --put jobs --users {}", users[0])).well();
    fs::copy(&users[0], &users[1]).expect("the test's own file");
    [0, 2].into_iter().for_each(|host| cluster.kill(host));
    let kept = || fs::read(format!("{}/revoked-tokens", cluster.data(1))).unwrap_or_default().len();
    until("it has stored the first revocation", || kept() > 0);
    let before = kept();
    run_line(&format!("token revoke lonely --users {}", users[1])).well();
    until("it has stored the second", || kept() > before);
    fs::copy(&users[0], &users[1]).expect("the test's own file");
    [1, 0, 2].into_iter().for_each(|host| start(&mut cluster, host, &earlier));
    until("the cluster is whole", || is_whole(&cluster));
    until("the leader refuses it", || is_refused(&cluster, 0, &lonely));

    // No file has the first revocation any more, and each host restarts twice.
    fs::copy(&users[0], &users[2]).expect("the test's own file");
    let both = format!("{new} --cluster-earlier-secret-file {}", path("earlier"));
    for secrets in [&both, &new] {
        for host in [2, 1, 0] {
            start(&mut cluster, host, secrets);
            until("the cluster is whole", || is_whole(&cluster));
        }
    }
    (0..3).for_each(|host| cluster.kill(host));
    (0..3).for_each(|host| start(&mut cluster, host, &new));
    until("the cluster is whole", || is_whole(&cluster));
    until("the leader refuses it", || is_refused(&cluster, 0, &token));
}

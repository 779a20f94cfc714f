//! A split cluster beside a host that is unfit, sick or new.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::thread;
use std::time::Duration;

use ringway_client::Code;
use serde_json::Value;

use super::{Cluster, until};
use crate::command::{Server, without_settings};

/// Returns the response of a host, or nothing if a new layout has ended the connection.
fn get(ip: &str, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {ip}\r\nConnection: close\r\n\r\n");
    let ask = |mut socket: TcpStream| {
        let mut response = String::new();
        socket.write_all(request.as_bytes())?;
        socket.read_to_string(&mut response).map(|_| response)
    };
    TcpStream::connect((ip, 7311)).and_then(ask).unwrap_or_default()
}

impl Cluster {
    fn listed_members(&self, host: usize) -> Vec<Value> {
        let status = serde_json::from_str::<Value>(&self.ask(host, "ls --json").stdout);
        status.ok().and_then(|it| it["members"].as_array().cloned()).unwrap_or_default()
    }
}

#[test]
fn a_split_is_refused_while_one_host_has_no_hard_links() {
    let mut cluster = Cluster::of(2, &[]);
    cluster.start_with(2, |flags| {
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/sandbox.py"));
        command.args(["no-hard-links", env!("CARGO_BIN_EXE_ringway")]);
        Server::start_as(without_settings(command), flags)
    });
    cluster.ask(2, &format!("join {}", cluster.ip(0))).well();
    let refusal = format!("not split: {}:7310 cannot create hard links", cluster.ip(2));
    until("the host is named", || cluster.ask(0, "split 2").stderr.contains(&refusal));
    cluster.kill(2);
    cluster.start(2);
    until("it is split", || cluster.ask(0, "split 2").code == Some(0));
}

#[test]
fn a_replacement_is_ready_only_with_all_its_groups() {
    let mut cluster = Cluster::of(3, &[]);
    let client = cluster.client();
    for number in 0..12 {
        let queue = client.declare(&format!("backlog{number}"), None).expect("declared");
        client.put(queue, &vec![vec![7; 40_000]; 10]).expect("stored");
    }
    cluster.ask(0, "split 3 --move-rate 1MiB").well();
    cluster.erase(2);
    cluster.start(2);
    let (new, join) = (cluster.ip(2), format!("join {}", cluster.ip(0)));
    thread::scope(|scope| {
        scope.spawn(|| {
            until("it joins", || {
                let joined = super::ask(&new, &join);
                joined.code == Some(0) || joined.stderr.contains("already")
            });
        });
        until("it is ready", || get(&new, "/readyz").starts_with("HTTP/1.1 200"));
        let mut members = Vec::new();
        until("it lists the members", || {
            members = cluster.listed_members(2);
            !members.is_empty()
        });
        let stored = Vec::from_iter(members.iter().map(|it| it["stored_groups"].to_string()));
        assert_eq!(stored, ["[1,2,3]"; 3]);
    });
}

#[test]
fn a_full_quota_stays_full_while_layouts_change() {
    let cluster = Cluster::of(3, &["--quota", "few/=12,0"]);
    let client = cluster.client();
    let declare = |number| client.declare(&format!("few/{number}"), None).expect("declared");
    let queues = Vec::from_iter((0..12).map(declare));
    queues.iter().for_each(|queue| _ = client.put(*queue, &["held"]).expect("there is room"));
    let (first, lead) = (cluster.ip(0), format!("lead {}", cluster.ip(1)));
    let changes = thread::spawn(move || {
        for change in ["balance", "split 3", &lead, "balance"] {
            until(change, || super::ask(&first, change).code == Some(0));
        }
    });
    for queue in queues.iter().cycle().take_while(|_| !changes.is_finished()) {
        client.put(*queue, &["more"]).expect_err("the quota is full");
    }
    changes.join().expect("all changes succeed");
    until("the quota is the cause", || {
        client.put(queues[0], &["more"]).is_err_and(|it| it.code() == Some(Code::QuotaExceeded))
    });
    until("it has room again", || {
        client.purge(queues[0]).is_ok() && client.put(queues[1], &["more"]).is_ok()
    });
}

#[test]
fn a_host_that_keeps_stalling_is_named() {
    let cluster = Cluster::of(3, &[]);
    cluster.ask(0, "split 3").well();
    let sentence = format!("{}:7310 fails again and again", cluster.ip(2));
    until("it is sick", || {
        cluster.server(2).suspend();
        thread::sleep(Duration::from_millis(800));
        cluster.server(2).signal("CONT");
        thread::sleep(Duration::from_secs(1));
        let listed = cluster.ask(0, "ls");
        listed.stderr.contains(&sentence) && listed.stdout.contains("\tsick\t")
    });
    let metric = format!("ringway_member_sick{{member=\"{}:7310\"", cluster.ip(2));
    until("a metric names it", || {
        let metrics = get(&cluster.ip(0), "/metrics");
        metrics.lines().any(|line| line.starts_with(&metric) && line.ends_with(" 1"))
    });
}

//! A failover does not depend on the wall clocks of the hosts.

use std::io::{PipeWriter, Write};
use std::time::Duration;

use ringway_client::{Client, Error, NewMessage, QueueOptions, TakeOptions};

use super::{Cluster, PATIENCE};
use crate::command::{Server, ringway};

/// Starts a server, and sets its wall clock a day ahead. It runs until the pipe is closed.
fn start_ahead(flags: &[&str], pipes: &mut Vec<PipeWriter>) -> Server {
    let ((reader, mut clock), mut command) = (std::io::pipe().expect("a pipe"), ringway());
    command.stdin(reader);
    let mut server = Server::start_as(command, &[flags, &["--until-stdin-ends"]].concat());
    writeln!(clock, "86400").expect("the server reads its stdin");
    server.next_line_with("86400 s ahead");
    pipes.push(clock);
    server
}

#[test]
fn a_leader_with_a_wrong_clock_ends_no_deadline() {
    let (mut cluster, mut pipes) = (Cluster::of(1, &[]), Vec::new());
    for host in [1, 2] {
        cluster.start_with(host, |flags| start_ahead(flags, &mut pipes));
        cluster.ask(host, &format!("join {}", cluster.ip(0))).well();
    }
    let options = QueueOptions { ttl_ms: 3_600_000, ..QueueOptions::default() };
    let queue = cluster.client().declare("jobs", Some(options)).expect("declared");
    let put_after = |client: &Client, payload: &str, delay| {
        client.put_job(queue, &NewMessage::new(payload).id(payload).delay(delay)).expect("put");
    };
    cluster.client().put(queue, &["fresh"]).expect("put");
    put_after(&cluster.client(), "later", Duration::from_secs(3_600));
    cluster.kill(0);

    let client = cluster.client();
    let take = || {
        let wait = TakeOptions { wait: PATIENCE / 3, ..TakeOptions::default() };
        let taken = client.take(queue, &wait).expect("taken");
        client.ack(&taken, &[taken.all()]).or_else(Error::allow_late).expect("settled");
        taken.message(0).expect("a message").record.payload.to_vec()
    };
    client.open("jobs").expect("another host leads");
    assert_eq!(take(), b"fresh");
    put_after(&client, "soon", Duration::from_millis(50));
    assert_eq!(take(), b"soon");
    assert_eq!(client.stat_queue(queue).expect("figures").get(0, "scheduled"), 1);
}

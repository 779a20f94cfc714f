//! Clients of a cluster whose hosts have one port each, or one address together.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use ringway_client::Pipeline;

use super::*;
use crate::one_port::becomes_direct;

/// Passes each new connection to the current backend, as a load balancer does.
fn service(backend: Arc<Mutex<String>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let copy = |from: &TcpStream, to: &TcpStream| {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        thread::spawn(move || _ = (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
    };
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(&*backend.lock().unwrap()) else { continue };
            copy(&near, &far);
            copy(&far, &near);
        }
    });
    address
}

#[test]
fn a_greeting_names_its_hosts_and_finds_its_shard_through_a_follower() {
    let cluster = Cluster::of(3, &[]);
    cluster.ask(0, &format!("lead {}", cluster.ip(2))).well();
    let greet = |host| Pipeline::connect(&cluster.server(host).address, &Options::default());
    let id = |host| greet(host).expect("it greets").server().id().clone();
    let (passed, direct) = (id(0), id(2));
    assert_eq!((passed.host, passed.start, direct.via), (direct.host, direct.start, direct.host));
    assert!(passed.via != passed.host && passed.via != id(1).via);
    assert_eq!(passed.shard_hosts, [&*cluster.server(2).address; 3]);
    becomes_direct(&cluster.server(0).client());
    cluster.ask(0, "balance").well();
    until("all hosts lead", || greet(0).is_ok_and(|it| it.welcome().shards == 6));
    becomes_direct(&cluster.server(0).client());
}

#[test]
fn a_client_behind_one_address_leaves_a_frozen_follower() {
    let cluster = Cluster::of(3, &[]);
    let [leader, follower] = [0, 1].map(|it| cluster.server((cluster.leader() + it) % 3));
    let backend = Arc::new(Mutex::new(follower.address.clone()));
    // Only the heartbeat would end the connection otherwise, and that takes longer than the test.
    let (heartbeat, reply_timeout) = (10 * PATIENCE, PATIENCE);
    let options = Options { shard_aware: false, heartbeat, reply_timeout, ..Options::default() };
    let client = Client::connect(&service(Arc::clone(&backend)), &options).expect("it greets");
    let queue = client.declare("jobs", None).expect("declared");
    follower.suspend();
    backend.lock().unwrap().clone_from(&leader.address);
    client.stat_queue(queue).expect("another host answers");
}

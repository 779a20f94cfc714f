//! Who may not come in, and hears why; and who has to wait for it.

use std::time::{Duration, Instant};

use crate::peer::{Peer, routes};
use crate::process;
use crate::waiting;
use ringway_protocol::Code;
use ringway_shards::limits::{CONNECTIONS_SPARED, TURNED_AWAY_MAX};

#[test]
fn one_more_than_the_plane_may_have_hears_so() {
    let plane = process::plane(|config| config.connections_max = 4);
    let mut peers: Vec<Peer> = (0..4).map(|_| Peer::connect(plane.address())).collect();
    Peer::silent(plane.address()).expect_dismissal(Code::TooManyConnections, "the fifth of four");
    peers.iter_mut().for_each(Peer::is_served);
}

#[test]
fn one_shard_may_have_all_connections_of_the_plane() {
    let plane = process::plane(|config| config.connections_max = 4);
    let mut peers: Vec<Peer> = (0..4).map(|_| Peer::connect(routes(&plane)[1])).collect();
    Peer::silent(plane.address()).expect_dismissal(Code::TooManyConnections, "the fifth of four");
    peers.iter_mut().for_each(Peer::is_served);
}

#[test]
fn without_memory_only_a_few_are_let_in() {
    // Whatever the process uses is more than that.
    let plane = process::plane(|config| config.memory_bytes = Some(1));
    let few = 2 * CONNECTIONS_SPARED;
    let mut peers: Vec<Peer> = (0..few).map(|_| Peer::connect(plane.address())).collect();
    Peer::silent(plane.address()).expect_dismissal(Code::Overloaded, "there is no memory");
    peers.iter_mut().for_each(Peer::is_served);
}

#[test]
fn an_address_that_connects_too_often_is_turned_away_for_a_while() {
    let plane = process::plane(|config| config.address_connects_max = 5);
    let mut neighbour = Peer::connect(plane.address());
    // On a slow host a second may begin meanwhile; more than two will not.
    let refused = || {
        let mut peer = Peer::silent(plane.address());
        peer.say(&crate::peer::greeting());
        peer.next().code() == Code::TooManyConnections
    };
    waiting::until("one is turned away", refused);
    waiting::until("one may come in again", || !refused());
    neighbour.is_served();
}

#[test]
fn more_than_a_port_takes_a_second_wait_and_are_welcome() {
    const RATE: u32 = 20;
    let plane = process::plane(|config| config.connects_max = RATE);
    let started = Instant::now();
    let peers: Vec<Peer> = (0..=RATE).map(|_| Peer::silent(plane.address())).collect();
    peers.into_iter().map(|it| it.greeted_as(b"", None)).for_each(|mut peer| peer.is_served());
    // A tenth of a second's may come at once.
    let least = Duration::from_millis(850);
    assert!(started.elapsed() >= least, "{RATE} a second came in {:?}", started.elapsed());
}

#[test]
fn a_crowd_that_is_turned_away_takes_no_places() {
    let plane = process::plane(|config| config.connections_max = 4);
    let mut peers: Vec<Peer> = (0..4).map(|_| Peer::connect(plane.address())).collect();
    // They stay although they were told to go, or were closed at once.
    let crowd: Vec<Peer> = (0..100).map(|_| Peer::silent(plane.address())).collect();
    let accepted =
        || -> u64 { plane.stats().iter().map(|stats| stats.connections_accepted.get()).sum() };
    waiting::until("all have been seen", || accepted() == 104);
    // Both shards may have taken the last place at once.
    let most = 4 + 2 * TURNED_AWAY_MAX as u64 + 1;
    assert!(process::connections(&plane) <= most, "{}", process::connections(&plane));
    peers.iter_mut().for_each(Peer::is_served);
    drop(crowd);
}

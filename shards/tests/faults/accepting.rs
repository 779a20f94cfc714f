//! Connections of the plane's one address are dealt out exactly, and stat says where they are.

use crate::peer::{Peer, encoded, greeting};
use crate::process;
use crate::waiting;
use ringway_protocol::{Reply, Request};
use ringway_shards::limits::{CLOSED_PER_TURN_MAX, SENDS_PER_TURN_MAX};

const CONNECTIONS: u64 = 50;

#[test]
fn fifty_connections_differ_by_at_most_one_on_any_number_of_shards() {
    for shards in [2, 4, 12] {
        let plane = process::plane(|config| config.shards = shards);
        let mut peers: Vec<_> = (0..CONNECTIONS).map(|_| Peer::silent(plane.address())).collect();
        let mut answered = vec![0; shards];
        for peer in &mut peers {
            peer.say(&greeting());
            match peer.next().reply() {
                Reply::Welcome(welcome) => answered[usize::from(welcome.shard)] += 1,
                other => panic!("{other:?}"),
            }
        }
        let found = peers[0].figures("connections");
        assert_eq!(found, answered, "stat says where they were welcomed");
        assert_eq!(found.iter().sum::<u64>(), CONNECTIONS);
        let (low, high) = (found.iter().min(), found.iter().max());
        assert!(high.zip(low).is_some_and(|(high, low)| high - low <= 1), "{found:?}");
    }
}

/// More connections than a turn can serve and close: none waits for a request of another.
#[test]
fn a_crowd_that_asks_and_goes_at_once_is_answered_and_closed_in_turn() {
    let plane = process::plane(|config| config.shards = 1);
    let count = 20 * SENDS_PER_TURN_MAX.max(CLOSED_PER_TURN_MAX);
    let mut peers: Vec<_> = (0..count).map(|_| Peer::silent(plane.address())).collect();
    let requests = [greeting(), encoded(Request::Ping, 2)].concat();
    peers.iter_mut().for_each(|peer| peer.say(&requests));
    for peer in &mut peers {
        assert!(matches!(peer.next().reply(), Reply::Welcome(_)));
        assert!(matches!(peer.next().reply(), Reply::Pong));
    }
    drop(peers);
    waiting::until("all are closed", || process::connections(&plane) == 0);
}

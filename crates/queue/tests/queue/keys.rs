//! Browsing a queue with many blocked messages.

use ringway_protocol::reply::Standing;
use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{Attribute, GroupId, QueueId, QueueOptions, Records, record};
use ringway_queue::limits::BROWSE_LOOKED_AT_MAX;
use ringway_queue::{Store, StoreConfig};

use crate::support::{at, figure, put};

fn store() -> Store {
    let defaults = QueueOptions::default();
    let (queues_max, leases_max, waits_max) = (9, 9, 9);
    Store::new(StoreConfig { partition: 0, defaults, queues_max, leases_max, waits_max, seed: 1 })
}

/// Puts `count` messages with the same key.
fn fill(store: &mut Store, queue: QueueId, count: u32, key: &str) {
    let mut bytes = Vec::new();
    (0..count).for_each(|_| record::write(&mut bytes, &[Attribute::Key(key.as_bytes())], b""));
    put(store, queue, Records::parse(&bytes, count).expect("valid"), at(0)).expect("room");
}

/// Reads all pages. Returns their number and the sequences that they show.
fn browse(store: &Store, queue: QueueId, state: MessageState) -> (usize, Vec<u64>) {
    let (mut pages, mut cursor, mut shown) = (0, 0, Vec::new());
    loop {
        let (group, limit, bytes_max) = (GroupId::DEFAULT, 1024, 0);
        let browse = Browse { queue, group, state, cursor, limit, bytes_max };
        let show = |standing: &Standing, _: &[u8]| shown.push(standing.sequence);
        cursor = store.browse(&browse, at(0), show).expect("a valid browse");
        pages += 1;
        if cursor == 0 {
            return (pages, shown);
        }
    }
}

#[test]
fn a_page_of_a_queue_with_keys_examines_a_limited_number_of_messages() {
    const COUNT: u32 = 3 * BROWSE_LOOKED_AT_MAX;
    let mut store = store();
    let (queue, _) = store.declare("q", None).expect("a queue");
    (0..COUNT / 4_096).for_each(|_| fill(&mut store, queue, 4_096, "same"));
    fill(&mut store, queue, 1, "other");
    let row = store.stat(queue, at(0)).expect("the queue is there");
    assert_eq!((figure(&row, "ready"), figure(&row, "blocked")), (2, u64::from(COUNT) - 1));
    let (pages, ready) = browse(&store, queue, MessageState::Ready);
    assert_eq!(ready, [0, COUNT.into()]);
    assert_eq!(pages, 4, "three pages examine the maximum number of messages");
    let (_, blocked) = browse(&store, queue, MessageState::Blocked);
    assert_eq!(blocked, (1..u64::from(COUNT)).collect::<Vec<_>>());
}

//! A series of single takes or acknowledgements is logged as one change, or for a cluster like its
//! requests one by one. It is restored with all of its leases.

use proptest::collection::vec;
use proptest::prelude::*;
use ringway_protocol::request::{Put, Take};
use ringway_protocol::{Attribute, GroupId, LeaseId, QueueId, Records, record};
use ringway_shards::origin::Origin;
use ringway_shards::queue::{Store, Stored};
use ringway_shards::world::Now;

use super::stage::{config, name_in};
use crate::requests::{ack, take};

/// Takes each message by itself, and acknowledges the chosen ones. Returns the log, the queue, and
/// the leases that are left.
fn work(
    messages: &[(usize, bool)],
    together: bool,
    joins: bool,
) -> (Vec<u8>, QueueId, Vec<LeaseId>) {
    let (mut store, now, mut leases) = (Store::new(config()), Now::default(), Vec::new());
    store.record_changes();
    if joins {
        store.join_series();
    }
    let (queue, _) = store.declare(&name_in(0), None).expect("declared");
    for (length, _) in messages {
        let mut bytes = Vec::new();
        record::write(&mut bytes, &[], &vec![1; *length]);
        let put = Put::new(queue, Records::parse(&bytes, 1).expect("a record"));
        store.put_at_once(&put, now, &mut Stored::new()).expect("there is room");
    }
    let (group, bytes_max, wait_ms, lease_ms, acknowledged) = (GroupId::DEFAULT, 0, 0, 0, false);
    let one = Take { queue, messages_max: 1, bytes_max, wait_ms, lease_ms, group, acknowledged };
    while leases.len() < messages.len() {
        if together {
            let asked = (&one, Origin::of_server(0, 1));
            assert!(store.take_each(asked, 0..50, now, |_, lease, _| leases.push(lease.0)) > 0);
        } else {
            leases.push(take(&mut store, queue, false, 0));
        }
    }
    let mut chosen = messages.iter().map(|(_, is_done)| *is_done);
    let done = Vec::from_iter(leases.extract_if(.., |_| chosen.next() == Some(true)));
    if together {
        let count = store.ack_each(queue, done.iter().map(|lease| ((), *lease)), now, drop);
        assert_eq!(count as usize, done.len());
    } else {
        done.into_iter().for_each(|lease| ack(&mut store, queue, lease));
    }
    assert_eq!(store.messages(), leases.len() as u64);
    let mut log = Vec::new();
    store.append_changes(&mut log);
    (log, queue, leases)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn a_series_is_logged_and_restored_whole(
        messages in vec((prop_oneof![Just(100), 0..900_usize], prop::bool::weighted(0.9)), 10..600),
        is_outlined: bool,
        joins: bool,
    ) {
        let (log, queue, left) = work(&messages, true, joins);
        let alone = work(&messages, false, joins).0;
        let is_right = if joins { log.len() < alone.len() } else { log == alone };
        prop_assert!(is_right);
        let mut restored = Store::new(config());
        if is_outlined {
            restored.keep_outlines();
        }
        restored.apply(&log).expect("the changes fit");
        restored.lead();
        prop_assert_eq!(restored.messages(), left.len() as u64);
        left.into_iter().for_each(|lease| ack(&mut restored, queue, lease));
        prop_assert_eq!(restored.messages(), 0);
    }
}

#[test]
fn a_short_message_does_not_pass_urgent_ones_that_exceed_the_bytes_of_a_series() {
    let (mut store, now, mut bytes) = (Store::new(config()), Now::default(), Vec::new());
    let (queue, _) = store.declare(&name_in(0), None).expect("declared");
    (0..15).for_each(|_| record::write(&mut bytes, &[Attribute::Priority(7)], &[1; 5_000]));
    (0..3_000).for_each(|_| record::write(&mut bytes, &[], b"x"));
    let put = Put::new(queue, Records::parse(&bytes, 3_015).expect("records"));
    store.put_at_once(&put, now, &mut Stored::new()).expect("there is room");
    let (group, bytes_max, wait_ms, lease_ms, acknowledged) = (GroupId::DEFAULT, 0, 0, 0, false);
    let one = Take { queue, messages_max: 1, bytes_max, wait_ms, lease_ms, group, acknowledged };
    let asked = (&one, Origin::of_server(0, 1));
    let served = store.take_each(asked, 0..15, now, |_, _, it| assert!(it.2.len() > 5_000));
    assert!((1..15).contains(&served), "{served}");
}

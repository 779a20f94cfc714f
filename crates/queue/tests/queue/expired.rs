//! Takes that meet many expired messages before the timers have removed them.

use ringway_protocol::request::Take;
use ringway_protocol::{Attribute, GroupId, QueueId, QueueOptions};
use ringway_queue::origin::Origin;

use crate::leases::stage::{Stage, take_of};

const OWN_TTL: &[Attribute<'_>] = &[Attribute::TimeToLiveMs(10)];

/// Returns a queue with thousands of expired messages, followed by `a` and `b`.
fn queue_with(ttl_ms: u64, attributes: &[Attribute<'_>], thousands: usize) -> (Stage, QueueId) {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions { ttl_ms, ..QueueOptions::default() });
    (0..thousands).for_each(|_| stage.put_with(queue, &[("old", attributes); 1_000]));
    stage.now.ns += 1_000_000_000;
    stage.put(queue, &["a", "b"]);
    (stage, queue)
}

#[test]
fn one_take_passes_all_that_have_expired_by_the_time_of_their_queue() {
    let (mut stage, queue) = queue_with(10, &[], 100);
    assert_eq!(stage.payloads(queue, 1), ["a"]);
}

#[test]
fn a_take_does_not_stall_its_shard_with_those_that_have_their_own_times() {
    let (mut stage, queue) = queue_with(0, OWN_TTL, 100);
    stage.take(queue, 1);
    assert!((1..100_000).contains(&stage.figure(queue, "expired")));
}

#[test]
fn the_first_live_message_is_left_to_a_waiting_take() {
    let (mut stage, queue) = queue_with(0, OWN_TTL, 10);
    let waiting = Take { wait_ms: 1_000, ..take_of(queue, GroupId::DEFAULT, 1) };
    stage.store.wait(&waiting, Origin::of_server(0, 1), stage.now).unwrap();
    assert_eq!(stage.payloads(queue, 1), ["b"]);
}

#[test]
fn a_queue_without_a_time_to_live_wakes_no_shard() {
    let (stage, _) = queue_with(0, &[Attribute::Priority(1)], 1);
    assert_eq!(stage.store.next_deadline(), None);
}

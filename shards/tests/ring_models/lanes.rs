//! A thread uses a lane. The shard's end needs real queues, so a few lines stand in for it.

#[path = "../../src/lane/thread_end.rs"]
mod thread_end;

use std::sync::Arc;

use ringway_shards::lane::{LaneError, LaneReply, LaneRequest};

use crate::machine::doorbell::Doorbell;
use crate::{Consumer, Producer, RingBuffer, Weakened, check};

const SPINS_BEFORE_SLEEP: u32 = 1;
const SPINS_WITHOUT_PAUSE: u32 = 1;

struct Lane {
    to: Producer<LaneRequest>,
    from: Consumer<LaneReply>,
    shard_bell: Arc<Doorbell>,
    own_bell: Arc<Doorbell>,
    under_way: usize,
}

/// Returns a lane to a shard that stops after so many requests.
fn connect(mut requests: usize) -> Lane {
    let ((to, mut from_lane), (mut to_lane, from)) = (RingBuffer::new(1), RingBuffer::new(1));
    let bells: [Arc<Doorbell>; 2] = Default::default();
    let [shard_bell, own_bell] = bells.clone();
    loom::thread::spawn(move || {
        let [shard_bell, lane_bell] = bells;
        while requests > 0 {
            shard_bell.park_unless(|| !from_lane.is_empty());
            let Ok(request) = from_lane.pop() else { continue };
            requests -= 1;
            if matches!(request, LaneRequest::Unsubscribe) {
                to_lane.push(LaneReply::Unsubscribed).expect("the last reply was taken");
                lane_bell.ring_if_parked();
            }
        }
        drop(to_lane);
        lane_bell.ring();
    });
    Lane { to, from, shard_bell, own_bell, under_way: 0 }
}

/// The second request needs the slot of the first one, and its reply races with the shard's end.
fn ask_until_stopped() {
    let mut lane = connect(2);
    for _ in 0..2 {
        lane.ask(LaneRequest::Unsubscribe).expect("the shard runs");
        lane.wait_until(|| false).expect("a reply was sent");
    }
    assert_eq!(lane.wait_until(|| false).err(), Some(LaneError::Stopped));
}

/// The third request is that of the drop.
fn overfill_and_leave() {
    let mut lane = connect(3);
    for _ in 0..2 {
        lane.send(LaneRequest::Settle { buffer: Vec::new() }).expect("the shard runs");
    }
}

#[test]
fn a_thread_gets_each_reply_and_then_notices_the_stop() {
    check(ask_until_stopped, 2, Weakened::Nothing);
}

#[test]
fn requests_without_replies_pass_a_full_ring() {
    check(overfill_and_leave, 2, Weakened::Nothing);
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_wake_up_is_lost_without_fences() {
    check(ask_until_stopped, 2, Weakened::Fences);
}

#[test]
#[should_panic(expected = "a reply was sent")]
fn the_stop_overtakes_the_last_reply_with_a_relaxed_flag() {
    check(ask_until_stopped, 2, Weakened::Flags);
}

//! A shard sends more to another one than their ring holds, and waits for the replies.
//!
//! A pop rings no doorbell, so a sender must stay awake while a ring is full.

#[allow(dead_code, reason = "the model does not look into batches")]
#[path = "../../src/path/handoff.rs"]
mod handoff;

use std::sync::{Arc, LazyLock};

use ringway_shards::path::{connection, perform};

use self::handoff::{Handoff, Handoffs};
use crate::machine::atomics::yield_now;
use crate::machine::doorbell::Doorbell;
use crate::origin::Identity;
use crate::queue::journal::Journal;
use crate::stats::ShardStats;
use crate::{Weakened, check};

static STATS: LazyLock<ShardStats> = LazyLock::new(ShardStats::default);

/// Runs the turns of a shard until it has got the `expected` items and has sent everything.
fn serve(here: usize, mut handoffs: Handoffs<()>, bells: &[Doorbell; 2], expected: [&str; 2]) {
    let (other, mut arrived) = (1 - here, Vec::new());
    loop {
        while let Some(handoff) = handoffs.next_arrival(other) {
            arrived.push(match handoff {
                Handoff::Requests(batch) => {
                    handoffs.end_replies(other, batch, 0);
                    "requests"
                }
                Handoff::Gone(peer) => {
                    handoffs
                        .signal(other, Handoff::Forgotten { peer, requests: 0, had_effect: false });
                    "gone"
                }
                Handoff::Replies(_) => "replies",
                _ => "forgotten",
            });
        }
        handoffs.flush(&Journal::default(), &STATS, |shard| _ = bells[shard].ring_if_parked());
        if handoffs.has_unsent(0) {
            yield_now();
        } else if arrived.len() < expected.len() {
            bells[here].park_unless(|| handoffs.has_arrivals());
        } else {
            return assert_eq!(arrived, expected);
        }
    }
}

fn exchange() {
    let [mut sender, owner] = Handoffs::connect(2).try_into().expect("two shards");
    let bells = Arc::<[Doorbell; 2]>::default();
    let shared = bells.clone();
    loom::thread::spawn(move || serve(1, owner, &shared, ["requests", "gone"]));
    sender.ask_for(1, (7, Identity::LANE), &STATS);
    sender.signal(1, Handoff::Gone(7));
    serve(0, sender, &bells, ["replies", "forgotten"]);
}

fn check_exchange(weakened: Weakened) {
    // The counters do not fit on the stack of a thread of loom.
    LazyLock::force(&STATS);
    check(exchange, 2, weakened);
}

#[test]
fn everything_passes_full_rings_in_order() {
    check_exchange(Weakened::Nothing);
}

/// The sender spins forever at the full ring of the sleeping shard.
#[test]
#[should_panic(expected = "maximum number of branches")]
fn a_wake_up_is_lost_without_fences() {
    check_exchange(Weakened::Fences);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn slots_are_raced_for_with_relaxed_indices() {
    check_exchange(Weakened::Indices);
}

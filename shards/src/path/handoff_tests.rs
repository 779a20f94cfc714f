//! Tests full rings, late commits, and two shards that both send many long replies.

use ringway_protocol::{Frame, HEADER_BYTES, Header, Kind, LeaseId, QueueId, reply};

use super::handoff::*;
use crate::limits::{HANDOFF_BATCH_BYTES, HANDOFF_SLOTS, UNSENT_SIGNALS_MAX};
use crate::origin::{Identity, Interface};
use crate::queue::journal::Journal;
use crate::stats::ShardStats;

fn frame(body: &[u8]) -> Frame<'_> {
    let mut header = Header::request(Kind::Echo, 0, 9);
    header.length = body.len() as u32;
    Frame { header, body }
}

fn asker(peer: u64) -> (u64, Identity, Promise) {
    (peer, Identity::client(Interface::Http), Promise::default())
}

#[test]
fn a_full_ring_refuses_and_loses_nothing() {
    let (stats, journal) = (ShardStats::default(), Journal::default());
    let mut ends = Handoffs::<()>::connect(2);
    let (mut other, mut own) = (ends.pop().expect("two"), ends.pop().expect("two"));
    let body = vec![1; HANDOFF_BATCH_BYTES];
    let mut asked = 0;
    while own.has_room(1) {
        own.ask(1, asker(asked), (frame(&body), None), &stats);
        own.flush(&journal, &stats, |_| ());
        asked += 1;
    }
    assert_eq!(asked as usize, HANDOFF_SLOTS + 1, "the ring, and the batch being filled");
    assert!(own.has_unsent(0));
    let mut seen = 0;
    while seen < asked {
        match other.next_arrival(0) {
            Some(Handoff::Requests(batch)) => {
                let (entry, rest) = first_entry(&batch).expect("an entry");
                assert_eq!((entry.peer, entry.frame.body.len()), (seen, body.len()));
                assert_eq!(entry.identity, Identity::client(Interface::Http));
                assert!(rest.is_empty());
                other.keep(0, batch);
                seen += 1;
            }
            _ => own.flush(&journal, &stats, |shard| assert_eq!(shard, 1)),
        }
    }
    assert!(!own.has_unsent(0));
}

#[test]
fn buffers_of_batches_that_are_answered_together_come_back() {
    let (stats, journal) = (ShardStats::default(), Journal::default());
    let mut ends = Handoffs::<()>::connect(2);
    let (mut other, mut own) = (ends.pop().expect("two"), ends.pop().expect("two"));
    let mut allocated = 0;
    for _ in 0..100 {
        for _ in 0..4 {
            allocated += u32::from(own.spare.is_empty());
            own.ask(1, asker(7), (frame(b"request"), None), &stats);
            own.flush(&journal, &stats, |_| ());
        }
        while let Some(Handoff::Requests(batch)) = other.next_arrival(0) {
            other.keep(0, batch);
        }
        let mut batch = other.begin_replies(0);
        batch.extend_from_slice(b"all of them");
        other.end_replies(0, batch, 0);
        other.flush(&journal, &stats, |_| ());
        assert!(!other.has_unsent(0), "a surplus keeps nobody awake");
        while let Some(Handoff::Replies(buffer) | Handoff::Buffer(buffer)) = own.next_arrival(1) {
            own.keep(1, buffer);
        }
    }
    assert!(allocated < 10, "{allocated} buffers were made");
    assert!(other.spare.len() < 10, "{} buffers gathered", other.spare.len());
}

#[test]
fn replies_wait_for_their_commit_and_for_no_later_one() {
    let (stats, journal) = (ShardStats::default(), Journal::default());
    let mut ends = Handoffs::<()>::connect(2);
    let (mut other, mut own) = (ends.pop().expect("two"), ends.pop().expect("two"));
    let reply = |own: &mut Handoffs<()>| {
        journal.append();
        let mut batch = own.begin_replies(1);
        entry_prefix(&mut batch, 7, 0, 0, false);
        batch.extend_from_slice(&frame(b"").header.encode());
        own.end_replies(1, batch, journal.appended());
        own.flush(&journal, &stats, |_| panic!("nothing may leave yet"));
        journal.appended()
    };
    let first = reply(&mut own);
    assert!(own.has_unsent(first) && !own.has_unsent(0) && other.next_arrival(0).is_none());
    let last = (0..3).map(|_| reply(&mut own)).last().expect("three");
    for (position, replies) in [(first, 1), (last, 3)] {
        journal.commit(position);
        own.flush(&journal, &stats, |_| ());
        let Some(Handoff::Replies(batch)) = other.next_arrival(0) else {
            panic!("{replies} replies leave")
        };
        assert_eq!(batch.len(), replies * (ENTRY_BYTES + HEADER_BYTES));
    }
    assert!(other.next_arrival(0).is_none() && !own.has_unsent(last));
}

/// Runs one of two busy shards: sends requests while it may, answers requests with `reply`, and
/// counts the unanswered requests in `open`. Returns true if anything has arrived.
fn side(own: &mut Handoffs<()>, other: usize, open: &mut usize, reply: &[u8]) -> bool {
    let (stats, journal) = (ShardStats::default(), Journal::default());
    for _ in 0..12 {
        if *open < 1200 && own.has_room(other) {
            own.ask(other, asker(7), (frame(b"take"), None), &stats);
            *open += 1;
        }
    }
    let mut arrived = false;
    while let Some(arrival) = own.next_arrival(other) {
        arrived = true;
        let (Handoff::Requests(batch) | Handoff::Replies(batch) | Handoff::Buffer(batch)) =
            &arrival
        else {
            unreachable!("nothing else was sent")
        };
        let entries = std::iter::successors(first_entry(batch), |(_, rest)| first_entry(rest));
        let count = entries.count();
        match arrival {
            Handoff::Requests(batch) => {
                let mut out = own.begin_replies(other);
                for _ in 0..count {
                    entry_prefix(&mut out, 7, 0, 0, false);
                    out.extend_from_slice(&frame(reply).header.encode());
                    out.extend_from_slice(reply);
                }
                own.end_replies(other, out, 0);
                own.keep(other, batch);
            }
            Handoff::Replies(batch) => {
                *open -= count;
                own.keep(other, batch);
            }
            _ => {}
        }
    }
    own.flush(&journal, &stats, |_| ());
    arrived
}

#[test]
fn large_answers_both_ways_never_block_each_other() {
    let mut ends = Handoffs::<()>::connect(2);
    let (reply, mut open, mut quiet) = (vec![2; 28 << 10], [0, 0], 0);
    let mut random = 1u64;
    for round in 0..2_000 {
        // One side gets many turns in a row while the other's thread is off its CPU.
        random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        let side_number = (random >> 40) as usize & 1;
        for _ in 0..1 + (random >> 50) % 24 {
            let own = &mut ends[side_number];
            let arrived = side(own, 1 - side_number, &mut open[side_number], &reply);
            quiet = if arrived { 0 } else { quiet + 1 };
        }
        assert!(quiet < 500, "both sides wait for each other in round {round}: {open:?}");
    }
}

#[test]
fn the_replies_to_a_series_name_all_of_their_leases() {
    let mut batch = Vec::new();
    entry_prefix(&mut batch, 7, 9, 0, false);
    batch.extend_from_slice(&[0; HEADER_BYTES]);
    for lease in [LeaseId(4), LeaseId::NONE, LeaseId(5)] {
        reply::single_delivery(&mut batch, 0, 1, lease, 1, 1, &[0; 8]);
    }
    complete_series(&mut batch, 0, 3, 100);
    let (entry, rest) = first_entry(&batch).expect("an entry");
    assert_eq!((entry.peer, entry.released, rest.len()), (7, 300, 0));
    assert_eq!(entry.replies(), (3, &batch[ENTRY_BYTES + HEADER_BYTES..]));
    assert!(entry.all_delivered().eq([4, 5].map(|lease| (QueueId(9), LeaseId(lease)))));
}

#[test]
fn withdrawals_for_a_slow_shard_are_bounded() {
    let (stats, journal) = (ShardStats::default(), Journal::default());
    let mut ends = Handoffs::<()>::connect(2);
    (0..2 * UNSENT_SIGNALS_MAX).for_each(|_| ends[0].end_waits(1, 7, &[1]));
    let arrived = std::iter::from_fn(|| {
        ends[0].flush(&journal, &stats, |_| ());
        ends[1].next_arrival(0)
    });
    assert_eq!(arrived.count(), UNSENT_SIGNALS_MAX);
}

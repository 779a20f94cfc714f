//! When a long queue is purged or deleted, or its messages expire, clients see the result at once.
//! The memory is freed over several turns, each of which does a limited amount of work.

use ringway_protocol::request::{GroupFlags, Start, Take};
use ringway_protocol::{Attribute, Code, GroupId, Level, QueueId, QueueOptions};
use ringway_queue::limits::{DELETED_PER_CALL_MAX, EXPIRED_PER_CALL_MAX, PURGED_PER_CALL_MAX};
use ringway_queue::origin::Origin;
use ringway_queue::{Answer, Asked, Stored, Taken};

use crate::leases::stage::{Stage, take_of};

const ORIGIN: Origin = Origin::of_server(0, 7);

/// Puts thousands of messages with different keys.
fn fill(stage: &mut Stage, queue: QueueId, thousands: usize) {
    let keys: Vec<String> = (0..1_000 * thousands).map(|number| number.to_string()).collect();
    for keys in keys.chunks(1_000) {
        let traits: Vec<_> = keys.iter().map(|key| [Attribute::Key(key.as_bytes())]).collect();
        let batch: Vec<_> = traits.iter().map(|traits| ("old", &traits[..])).collect();
        stage.put_with(queue, &batch);
    }
}

fn next_answer(stage: &mut Stage) -> Option<Answer> {
    stage.store.next_answer(stage.now, &mut Taken::new(), &mut Stored::new())
}

/// Runs turns at the current time until the store has nothing to do, and returns their number.
fn run_turns(stage: &mut Stage, mut after_each: impl FnMut(&mut Stage)) -> u32 {
    let mut turns = 0;
    while stage.store.next_deadline().is_some_and(|ns| ns <= stage.now.ns) {
        stage.store.expire(stage.now);
        after_each(stage);
        turns += 1;
        assert!(turns < 10_000, "the store always has something to do");
    }
    turns
}

#[test]
fn a_purge_of_a_long_queue_takes_several_turns() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions::default());
    fill(&mut stage, queue, 20);
    let (lease, messages) = stage.take(queue, 10);
    assert_eq!(messages.len(), 10);
    assert_eq!(stage.nack_with(queue, lease, &[(0, 2)], 0), 2);
    assert_eq!(stage.store.purge(queue, ORIGIN), Ok(None), "a long purge is answered later");

    // All groups get only messages that are put after the purge, even new groups.
    assert!(stage.payloads(queue, 10).is_empty());
    fill(&mut stage, queue, 1);
    stage.put(queue, &["new"]);
    let start = (Start::Earliest, GroupFlags::default());
    let (group, _) = stage.store.create_group(queue, "g", start.0, start.1, stage.now).unwrap();
    assert_eq!(stage.take_for_group(queue, group, 4_096).1.len(), 1_001);
    assert_eq!(stage.nack_with(queue, lease, &[(2, 1)], 0), 1, "a purge keeps leased messages");
    assert_eq!(stage.payloads(queue, 1), ["old"]);

    let (mut held, mut purged) = (stage.figure(queue, "messages"), None);
    let turns = run_turns(&mut stage, |stage| {
        let left = stage.figure(queue, "messages");
        assert!(held - left <= PURGED_PER_CALL_MAX.into(), "{held}, then {left}");
        held = left;
        purged = purged.or(next_answer(stage));
    });
    assert!(turns >= 18, "{turns} turns");
    let purged = purged.expect("the purge has ended");
    assert!(matches!(purged.asked, Asked::Purge(19_992)), "{purged:?}");
    assert_eq!(stage.figures(queue, ["purged", "messages", "leased"]), [19_992, 8 + 1_001, 1_009]);
    // Eight messages are blocked, since other messages with their keys are leased.
    assert_eq!(stage.payloads(queue, 4_096).len(), 1_001 - 8);
}

#[test]
fn purges_end_in_order_and_each_returns_its_own_count() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions::default());
    for thousands in [3, 2] {
        fill(&mut stage, queue, thousands);
        assert_eq!(stage.store.purge(queue, ORIGIN), Ok(None));
    }
    let mut purged = Vec::new();
    run_turns(&mut stage, |stage| purged.extend(next_answer(stage).map(|answer| answer.asked)));
    assert!(matches!(purged[..], [Asked::Purge(3_000), Asked::Purge(2_000)]), "{purged:?}");
    fill(&mut stage, queue, 3);
    assert_eq!(stage.store.purge(queue, ORIGIN), Ok(None));
    assert_eq!(stage.store.forget(ORIGIN.shard, ORIGIN.peer, stage.now), 1);
    run_turns(&mut stage, |stage| assert!(next_answer(stage).is_none()));
    assert_eq!(
        stage.figure(queue, "messages"),
        0,
        "a purge continues when its connection has closed"
    );
}

#[test]
fn a_deleted_queue_is_gone_at_once_and_freed_over_several_turns() {
    const LEASES: u32 = 5_000;
    const WAITS: u32 = 900;
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions { lease_ms: 1_000, ..QueueOptions::default() });
    fill(&mut stage, queue, 20);
    (0..LEASES).for_each(|_| assert_eq!(stage.take(queue, 1).1.len(), 1));
    let flags = GroupFlags::default();
    let (group, _) = stage.store.create_group(queue, "g", Start::Latest, flags, stage.now).unwrap();
    let take = Take { wait_ms: 500, ..take_of(queue, group, 1) };
    (0..WAITS).for_each(|_| stage.store.wait(&take, ORIGIN, stage.now).unwrap());

    assert_eq!(stage.store.delete(queue), Ok(20_000));
    assert_eq!((stage.store.messages(), stage.store.queues()), (0, 0));
    assert_eq!(stage.store.name(queue).map_err(|why| why.code), Err(Code::NoSuchQueue));
    let next = stage.declare("q", QueueOptions::default());
    stage.put(next, &["next"]);
    // The leases of the deleted queue expire while it is being freed, and return nothing.
    stage.now.ns += 2_000_000_000;
    let mut refused = 0;
    let turns = run_turns(&mut stage, |stage| {
        let before = refused;
        while let Some(answer) = next_answer(stage) {
            assert_eq!(answer.outcome.map_err(|why| why.code), Err(Code::NoSuchQueue));
            refused += 1;
        }
        assert!(refused - before <= 2 * DELETED_PER_CALL_MAX, "{refused} after {before}");
    });
    assert_eq!(refused, WAITS);
    assert!(turns >= LEASES / (2 * DELETED_PER_CALL_MAX), "{turns} turns");
    assert_eq!(stage.payloads(next, 10), ["next"]);
    let all = stage.take_for_group(next, GroupId::DEFAULT, 1);
    assert!(all.1.is_empty() && stage.store.ready_and_leased() == (0, 1));
}

#[test]
fn messages_that_expire_together_are_freed_over_several_turns() {
    let options = QueueOptions { ttl_ms: 1_000, ..QueueOptions::default() };
    for is_keyed in [true, false] {
        let mut stage = Stage::new();
        let queue = stage.declare("q", options);
        match is_keyed {
            true => fill(&mut stage, queue, 10),
            false => (0..10).for_each(|_| stage.put(queue, &["old"; 1_000])),
        }
        stage.now.ns += 1_500_000_000;
        let (mut held, mut turns) = (10_000, 0);
        while held > 0 {
            stage.now.ns += 2_000_000;
            stage.store.expire(stage.now);
            let left = stage.figure(queue, "messages");
            assert!(held - left <= EXPIRED_PER_CALL_MAX.into(), "{held}, then {left}");
            (held, turns) = (left, turns + 1);
            assert!(turns < 100, "the store always has something to do");
        }
        assert_eq!(stage.figure(queue, "expired"), 10_000);
    }
}

#[test]
fn a_take_finds_the_message_behind_many_expired_ones() {
    let mut stage = Stage::new();
    let options = QueueOptions { ttl_ms: 1_000, ..QueueOptions::default() };
    let queue = stage.declare("q", options);
    (0..100).for_each(|_| stage.put(queue, &["old"; 1_000]));
    stage.now.ns += 2_000_000_000;
    stage.put(queue, &["new"]);
    assert_eq!(stage.payloads(queue, 10), ["new"]);
    assert_eq!(stage.figures(queue, ["expired", "messages"]), [100_000, 1]);
}

#[test]
fn the_log_of_a_deleted_queue_is_applied_although_its_leases_have_ended_later() {
    let mut stage = Stage::durable();
    stage.store.record_changes();
    let options = QueueOptions { lease_ms: 1_000, level: Level::Durable, ..Default::default() };
    let queue = stage.declare("q", options);
    fill(&mut stage, queue, 5);
    (0..5_000).for_each(|_| assert_eq!(stage.take(queue, 1).1.len(), 1));
    stage.store.delete(queue).unwrap();
    let (mut before, mut after) = (Vec::new(), Vec::new());
    stage.store.append_changes(&mut before);
    stage.now.ns += 2_000_000_000;
    run_turns(&mut stage, |_| ());
    stage.store.append_changes(&mut after);
    assert!(after.is_empty(), "the deletion includes the ends of the leases");

    let next = stage.declare("q", options);
    stage.put(next, &["next"]);
    stage.store.append_changes(&mut after);
    let mut follower = Stage::durable().store;
    follower.apply(&[before, after].concat()).unwrap();
    assert_eq!((follower.queues(), follower.messages()), (1, 1));
}

//! Many messages whose leases expired twice. They are delivered quickly if their consumers were
//! only slow, and few are lost if one of them crashes its consumer. The rules themselves are cases
//! in `tests/cases/queue`.

use ringway_protocol::{LeaseId, QueueId, QueueOptions};

use crate::leases::stage::Stage;
use crate::support::pair::Pair;
use crate::support::settle;

const MESSAGES: usize = 10_000;
/// More milliseconds than a lease lasts.
const LONG_MS: u64 = 60_000;

/// A queue whose messages have all returned twice, so that their next delivery is the last.
fn stage() -> (Stage, QueueId) {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions { deliveries_max: 3, ..QueueOptions::default() });
    for _ in 0..MESSAGES / 100 {
        stage.put(queue, &["job"; 100]);
    }
    for _ in 0..2 {
        let taken: usize = (0..MESSAGES / 100).map(|_| stage.take(queue, 100).1.len()).sum();
        assert_eq!(taken, MESSAGES);
        (0..MESSAGES / 100).for_each(|_| stage.advance(LONG_MS));
    }
    (stage, queue)
}

fn ack(stage: &mut Stage, queue: QueueId, lease: LeaseId, count: usize) {
    let (mut room, mut verdicts) = (Vec::new(), Vec::new());
    let settle = settle(queue, lease, &[(0, count as u32)], &mut room);
    let settled = stage.store.ack(&settle, stage.now, &mut verdicts).expect("the queue is there");
    assert_eq!(settled.settled as usize, count);
}

#[test]
fn ten_thousand_suspects_take_less_than_a_thousand_deliveries() {
    let (mut stage, queue) = stage();
    let (mut left, mut deliveries) = (MESSAGES, 0);
    while left > 0 {
        let (lease, messages) = stage.take(queue, 256);
        assert!(!messages.is_empty(), "{left} suspects are left, but not delivered");
        assert!(deliveries >= 128 || messages.len() == 1, "the first suspects are delivered alone");
        ack(&mut stage, queue, lease, messages.len());
        (left, deliveries) = (left - messages.len(), deliveries + 1);
    }
    assert!(deliveries < 1_000, "{deliveries} deliveries");
}

#[test]
fn suspects_are_delivered_alone_again_after_a_lease_has_expired() {
    let (mut stage, queue) = stage();
    let mut largest = 0;
    for _ in 0..500 {
        let (lease, messages) = stage.take(queue, 256);
        largest = largest.max(messages.len());
        ack(&mut stage, queue, lease, messages.len());
    }
    assert_eq!(largest, 16);
    assert_eq!(stage.take(queue, 5).1.len(), 5, "no more than the take asks for");
    stage.advance(LONG_MS);
    assert_eq!(stage.take(queue, 256).1.len(), 1);
}

/// Returns a subscription with room for all messages, of which two are suspects. The model alone
/// does not choose their turns, so these tests are no cases.
fn subscribed() -> Pair {
    let mut pair = Pair::new(0);
    let start = "declare q lease=100 priority=weighted; put q a b; take q 2; advance 110; \
                 take q 2; advance 110; put q u v priority=7; \
                 subscribe q credit=9 batch=1 lease=60000 by=x";
    start.split("; ").for_each(|command| pair.run(command));
    pair
}

fn answers(pair: &mut Pair) -> String {
    pair.run("answers");
    pair.script.last().expect("it has run").replace("answers -> ", "")
}

#[test]
fn a_subscription_gets_suspects_and_other_priorities_in_turn() {
    let mut pair = subscribed();
    for (lease, payload) in (3..).zip(["a#3", "u", "b#3", "v"]) {
        assert_eq!(answers(&mut pair), format!("x/1: lease {lease}: {payload}"));
        pair.run(&format!("ack q {lease} all"));
    }
}

#[test]
fn a_long_job_between_suspects_withholds_nothing_when_they_are_overdue() {
    let mut pair = subscribed();
    answers(&mut pair);
    pair.run("ack q 3 all");
    assert_eq!(answers(&mut pair), "x/1: lease 4: u");
    pair.run("advance 5100");
    assert_eq!(answers(&mut pair), "x/1: lease 5: b#3; x/1: lease 6: v");
}

#[test]
fn subscriptions_keep_their_turns_when_suspects_of_two_priorities_die_together() {
    let mut pair = Pair::new(0);
    let script = "declare q lease=18 deliveries=3; put q a b c priority=0,1; take q 2 by=x; \
                  subscribe q credit=3 batch=1 by=x; advance 21; take q 1 by=x; answers; \
                  subscribe q credit=1 by=y; advance 21; answers; advance 21";
    script.split("; ").for_each(|command| pair.run(command));
    assert_eq!(answers(&mut pair), "x/1: lease 7: c#2");
}

//! If many leases, delays or messages end at the same time, they are processed over several turns,
//! each of which does a limited amount of work.

use ringway_protocol::request::{GroupFlags, Start, Subscribe};
use ringway_protocol::{Attribute, GroupId, LeaseId, QueueId, QueueOptions};
use ringway_queue::limits::{
    COMING_BACK_PER_CALL_MAX, DEAD_LETTERS_PER_CALL_MAX, DUE_PER_CALL_MAX, ENDINGS_PER_CALL_MAX,
    TIMERS_PER_CALL_MAX,
};
use ringway_queue::origin::Origin;
use ringway_queue::{Stored, Taken};

use super::stage::Stage;

/// Maximum number of messages in a lease.
const LEASE: u32 = 4_096;
/// Maximum number of messages that return in a turn: the limit, and the rest of a lease that the
/// turn has begun.
const TURN_MAX: u64 = (COMING_BACK_PER_CALL_MAX + LEASE) as u64;

/// Takes a lease of each size.
fn leased(stage: &mut Stage, options: QueueOptions, sizes: &[u32]) -> (QueueId, Vec<LeaseId>) {
    let queue = stage.declare("q", options);
    let most = *sizes.iter().max().expect("some leases");
    let batch = vec!["x"; most as usize];
    let leases = sizes.iter().map(|size| {
        stage.put(queue, &batch[..*size as usize]);
        let (lease, messages) = stage.take(queue, *size);
        assert_eq!(messages.len(), *size as usize);
        lease
    });
    (queue, leases.collect())
}

/// Runs turns at the current time until `column` is 0. Returns its largest change in a turn, and
/// the number of turns.
fn run_turns(stage: &mut Stage, queue: QueueId, column: &str) -> (u64, usize) {
    let (mut most, mut turns) = (0, 0);
    loop {
        let before = stage.figure(queue, column);
        if before == 0 {
            return (most, turns);
        }
        let due_ns = stage.store.next_deadline().expect("there is more to do");
        assert!(due_ns <= stage.now.ns, "the shard does not sleep before that");
        stage.store.expire(stage.now);
        most = most.max(before - stage.figure(queue, column));
        turns += 1;
        assert!(turns < 10_000, "the store always has something to do");
    }
}

#[test]
fn leases_that_expire_together_end_over_several_turns() {
    let mut stage = Stage::new();
    let options = QueueOptions { lease_ms: 1_000, ..QueueOptions::default() };
    let sizes = [LEASE; 40];
    let (queue, _) = leased(&mut stage, options, &sizes);
    stage.now.ns += 2_000_000_000;
    let (most, turns) = run_turns(&mut stage, queue, "leased");
    assert!(most <= TURN_MAX && turns >= 20, "{most} messages in one of {turns} turns");
    let all = u64::from(LEASE) * 40;
    assert_eq!(stage.figures(queue, ["ready", "expired_leases"]), [all, 40]);
}

#[test]
fn the_number_of_leases_that_expire_in_one_turn_is_limited() {
    let mut stage = Stage::new();
    let options = QueueOptions { lease_ms: 1_000, ..QueueOptions::default() };
    let (queue, _) = leased(&mut stage, options, &[1; 5_000]);
    stage.now.ns += 2_000_000_000;
    let (most, _) = run_turns(&mut stage, queue, "leased");
    assert!(most <= TIMERS_PER_CALL_MAX as u64, "{most} in one turn");
    assert_eq!(stage.figure(queue, "ready"), 5_000);
}

#[test]
fn delays_that_end_together_are_processed_over_several_turns() {
    let mut stage = Stage::new();
    let (queue, leases) = leased(&mut stage, QueueOptions::default(), &[LEASE; 20]);
    for lease in leases {
        assert_eq!(stage.nack_with(queue, lease, &[(0, LEASE)], 500), LEASE);
    }
    stage.now.ns += 1_000_000_000;
    let (most, turns) = run_turns(&mut stage, queue, "delayed");
    assert!(most <= TURN_MAX && turns >= 10, "{most} messages in one of {turns} turns");
    assert_eq!(stage.figure(queue, "ready"), u64::from(LEASE) * 20);
}

#[test]
fn messages_that_are_due_together_become_ready_over_several_turns() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions::default());
    stage.put_with(queue, &[("x", &[Attribute::DelayMs(500)][..]); 1_000]);
    stage.now.ns += 1_000_000_000;
    let (most, _) = run_turns(&mut stage, queue, "scheduled");
    assert!(most <= DUE_PER_CALL_MAX as u64, "{most} in one turn");
    assert_eq!(stage.figure(queue, "ready"), 1_000);
}

#[test]
fn a_take_gathers_all_that_it_asks_for_however_scattered() {
    let mut stage = Stage::new();
    let (queue, leases) = leased(&mut stage, QueueOptions::default(), &[1_000]);
    let every_second = |from: u32| (from..1_000).step_by(2).map(|index| (index, 1));
    stage.ack(queue, leases[0], &every_second(0).collect::<Vec<_>>());
    stage.nack_with(queue, leases[0], &every_second(1).collect::<Vec<_>>(), 0);
    assert_eq!(stage.figure(queue, "ready"), 500);
    assert_eq!(stage.take(queue, 1_000).1.len(), 500);
}

#[test]
fn leases_whose_messages_all_become_dead_letters_end_over_several_turns() {
    let mut stage = Stage::new();
    let options = QueueOptions { lease_ms: 1_000, deliveries_max: 1, ..QueueOptions::default() };
    let (queue, _) = leased(&mut stage, options, &[LEASE, 10, LEASE, LEASE, 7]);
    stage.now.ns += 2_000_000_000;
    let (most, turns) = run_turns(&mut stage, queue, "leased");
    assert!(most <= TURN_MAX && turns >= 2, "{most} messages in one of {turns} turns");
    let dead = stage.store.open("q.dead").expect("it was made");
    while stage.figure(queue, "messages") > 0 {
        let before = stage.figure(dead, "ready");
        stage.now.ns += 2_000_000;
        stage.store.expire(stage.now);
        let made = stage.figure(dead, "ready") - before;
        assert!((1..=u64::from(DEAD_LETTERS_PER_CALL_MAX)).contains(&made), "{made} in one turn");
    }
    assert_eq!(stage.figure(dead, "ready"), 3 * u64::from(LEASE) + 17);
}

#[test]
fn the_messages_of_a_large_lease_become_dead_letters_over_several_turns() {
    let mut stage = Stage::new();
    let options = QueueOptions { deliveries_max: 1, ..QueueOptions::default() };
    let queue = stage.declare("q", options);
    let payloads: Vec<String> = (0..LEASE).map(|number| number.to_string()).collect();
    let batch: Vec<&str> = payloads.iter().map(String::as_str).collect();
    stage.put(queue, &batch);
    let (lease, _) = stage.take(queue, LEASE);
    assert_eq!(stage.nack(queue, lease, &[(0, LEASE)]), LEASE);
    let (mut dead_lettered, mut calls) = (0, 0);
    while dead_lettered < u64::from(LEASE) {
        let [dead, delayed] = stage.figures(queue, ["dead_lettered", "delayed"]);
        assert!(
            dead - dead_lettered <= u64::from(DEAD_LETTERS_PER_CALL_MAX),
            "{dead} after {dead_lettered}"
        );
        calls += 1;
        assert!(calls < 100, "{dead} so far");
        assert_eq!(delayed, u64::from(LEASE) - dead, "the other messages are delayed");
        assert!(stage.payloads(queue, 1).is_empty());
        dead_lettered = dead;
        stage.now.ns += 2_000_000;
        stage.store.expire(stage.now);
    }
    let dead = stage.store.open("q.dead").expect("it was made");
    assert_eq!(
        stage.payloads(dead, LEASE),
        payloads,
        "dead letters keep the order of their messages"
    );
    assert_eq!(stage.figure(queue, "messages"), 0);
}

#[test]
fn messages_that_a_full_dead_letter_queue_refuses_do_not_return() {
    let mut stage = Stage::new();
    let options = QueueOptions { deliveries_max: 1, ..QueueOptions::default() };
    let queue = stage.declare("q", options);
    let narrow = QueueOptions { messages_max: 3, deliveries_max: 0, ..QueueOptions::default() };
    let dead = stage.declare("q.dead", narrow);
    stage.put(queue, &["x"; LEASE as usize]);
    let (lease, _) = stage.take(queue, LEASE);
    assert_eq!(stage.nack(queue, lease, &[(0, LEASE)]), LEASE);
    let refused = u64::from(LEASE) - 3;
    assert_eq!(stage.figures(queue, ["dead_lettered", "delayed"]), [3, refused]);
    (0..100).for_each(|_| stage.advance(100));
    assert_eq!(stage.figures(queue, ["ready", "delayed"]), [0, refused]);
    assert!(stage.figure(dead, "refused") >= refused);
}

/// The origin of a client's requests.
fn client(peer: u64) -> Origin {
    Origin::of_server(0, peer)
}

/// Subscribes a client to a group, with one message in each delivery.
fn subscribe(stage: &mut Stage, queue: QueueId, group: GroupId, peer: u64) {
    let wanted =
        Subscribe { queue, group, messages: 65_536, bytes: 0, batch_max: 1, lease_ms: 0, rate: 0 };
    stage.store.subscribe(&wanted, client(peer), stage.now).expect("room for it");
}

/// Pushes all messages that can be pushed. Returns their number, and the client that got the first
/// one.
fn push(stage: &mut Stage) -> (u32, Option<u64>) {
    let (mut taken, mut stored, mut count, mut first) = (Taken::new(), Stored::new(), 0, None);
    while let Some(answer) = stage.store.next_answer(stage.now, &mut taken, &mut stored) {
        count += taken.count;
        first = first.or(Some(answer.origin.peer));
    }
    (count, first)
}

#[test]
fn messages_pushed_to_a_closed_connection_return_over_several_turns() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions::default());
    (0..5).for_each(|_| subscribe(&mut stage, queue, GroupId::DEFAULT, 1));
    stage.put(queue, &["x"; 8_000]);
    assert_eq!(push(&mut stage), (8_000, Some(1)));
    stage.store.forget(0, 1, stage.now);
    assert_eq!(stage.figure(queue, "subscriptions"), 0);
    let back = stage.figure(queue, "ready");
    assert!(back <= u64::from(2 * ENDINGS_PER_CALL_MAX), "{back} at once");
    let (most, turns) = run_turns(&mut stage, queue, "leased");
    let per_turn = u64::from(ENDINGS_PER_CALL_MAX);
    let enough = (8_000_u64.div_ceil(per_turn)) as usize;
    assert!(most <= per_turn && turns <= enough, "{most} messages in one of {turns} turns");
    assert_eq!(stage.figure(queue, "ready"), 8_000);
    assert!(stage.store.next_deadline().is_none_or(|at_ns| at_ns > stage.now.ns));
}

#[test]
fn the_next_active_consumer_starts_after_all_pushed_messages_have_returned() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions::default());
    let flags = GroupFlags { single_active: true, ..GroupFlags::default() };
    let start = Start::Earliest;
    let (group, _) =
        stage.store.create_group(queue, "one", start, flags, stage.now).expect("room for it");
    subscribe(&mut stage, queue, group, 1);
    subscribe(&mut stage, queue, group, 2);
    stage.put(queue, &["x"; 3_000]);
    assert_eq!(push(&mut stage), (3_000, Some(1)));
    stage.store.forget(0, 1, stage.now);
    while stage.figure(queue, "leased") > 0 {
        assert_eq!(push(&mut stage), (0, None), "the oldest may not be back yet");
        stage.store.expire(stage.now);
    }
    assert_eq!(push(&mut stage), (3_000, Some(2)));
}

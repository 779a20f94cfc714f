//! Memory depends on the messages that a queue holds, not on earlier ones. This concerns messages
//! that are set aside because of their keys, timers of messages that are gone, and tables of keys.

use ringway_protocol::request::Move;
use ringway_protocol::{Attribute, GroupId, QueueId, QueueOptions};
use ringway_queue::trials::{Size, Trial};

use crate::leases::stage::Stage;
use crate::support::moving::move_within;

/// The maximum number of messages that a group sets aside because their keys are blocked.
const SET_ASIDE_MAX: u64 = 65_536;
/// A hundred years.
const CENTURY_MS: u64 = 3_155_760_000_000;
/// Bytes that a store may keep for reuse.
const KEPT_BYTES_MAX: i64 = 1 << 20;

/// Puts thousands of messages with the same key.
fn put_of_one_key(stage: &mut Stage, queue: QueueId, thousands: usize) {
    let batch = [("x", &[Attribute::Key(b"k")][..]); 1_000];
    (0..thousands).for_each(|_| stage.put_with(queue, &batch));
}

/// The number of messages that the group has set aside because another one of their key was leased.
fn set_aside(stage: &Stage, queue: QueueId) -> u64 {
    let mut position = 0;
    let see = |_, _, _: &str, figures: &[u64]| position = figures[0];
    stage.store.groups(queue, see).expect("the queue is there");
    position - stage.figure(queue, "acks") - 1
}

fn unlimited() -> QueueOptions {
    QueueOptions { deliveries_max: 0, lease_ms: 1_000, ..QueueOptions::default() }
}

#[test]
fn a_group_that_has_set_aside_the_maximum_still_delivers_the_next_message_of_a_key() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", unlimited());
    put_of_one_key(&mut stage, queue, 70);
    let (mut lease, messages) = stage.take(queue, 256);
    assert_eq!(messages.len(), 1);
    assert_eq!(stage.figure(queue, "blocked"), 69_999);
    let mut before = 0;
    while set_aside(&stage, queue) > before {
        before = set_aside(&stage, queue);
        assert!(stage.take(queue, 256).1.is_empty());
    }
    assert!(set_aside(&stage, queue) >= SET_ASIDE_MAX);
    // No message can be delivered sooner if these are set aside.
    put_of_one_key(&mut stage, queue, 10);
    for round in 0..300 {
        match round % 3 {
            0 => assert_eq!(stage.ack(queue, lease, &[(0, 1)]).settled, 1),
            1 => assert_eq!(stage.nack(queue, lease, &[(0, 1)]), 1),
            _ => stage.advance(1_100),
        }
        let (next, messages) = stage.take(queue, 256);
        assert_eq!(messages.len(), 1, "the next message is delivered in round {round}");
        assert!(set_aside(&stage, queue) <= before);
        lease = next;
    }
    assert_eq!(stage.figure(queue, "acks"), 100);
}

#[test]
fn a_move_leaves_the_many_messages_behind_a_leased_one_and_ends() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", unlimited());
    let to = stage.declare("other", unlimited());
    put_of_one_key(&mut stage, queue, 70);
    let (lease, _) = stage.take(queue, 1);
    let (from, group) = (queue, GroupId::DEFAULT);
    let all = Move { from, to: Some(to), group, limit: 4_096, redrive: false, filter: None };
    let moves = |stage: &mut Stage| {
        (0..200).find(|_| !move_within(&mut stage.store, &all, stage.now).unwrap().more)
    };
    assert!(moves(&mut stage).is_some(), "a move reports when it has ended");
    assert_eq!(stage.figure(to, "messages"), 0);
    assert_eq!(stage.ack(queue, lease, &[(0, 1)]).settled, 1);
    assert!(moves(&mut stage).is_some());
    assert_eq!(stage.figures(queue, ["messages", "blocked"]), [0, 0]);
    assert_eq!(stage.figure(to, "messages"), 69_999);
}

/// Runs turns until the store has nothing to do at the current time.
fn run_until_idle(stage: &mut Stage) {
    let busy = |stage: &Stage| stage.store.next_deadline().is_some_and(|ns| ns <= stage.now.ns);
    for _ in 0..100_000 {
        stage.store.expire(stage.now);
        if !busy(stage) {
            return;
        }
    }
    panic!("the store always has something to do");
}

/// The bytes that a store has allocated in `rounds` rounds, after a hundred rounds to fill its
/// pools.
fn growth(mut round: impl FnMut(&mut Stage), rounds: usize) -> i64 {
    let mut stage = Stage::new();
    for _ in 0..100 {
        round(&mut stage);
    }
    let counted = allocation_counter::measure(|| {
        for _ in 0..rounds {
            round(&mut stage);
            stage.now.ns += 1_000_000;
            stage.store.expire(stage.now);
        }
        run_until_idle(&mut stage);
    });
    counted.bytes_current
}

#[test]
fn an_acknowledged_message_leaves_no_timer_for_its_time_to_live() {
    let grown = growth(
        |stage| {
            let queue = stage.declare("q", QueueOptions::default());
            stage.put_with(queue, &[("x", &[Attribute::TimeToLiveMs(CENTURY_MS)])]);
            let (lease, _) = stage.take(queue, 1);
            stage.ack(queue, lease, &[(0, 1)]);
        },
        50_000,
    );
    assert!(grown < KEPT_BYTES_MAX, "{grown} bytes");
}

#[test]
fn a_removed_or_deleted_message_leaves_no_timer_for_its_delay() {
    for removes in [true, false] {
        let grown = growth(
            |stage| {
                let queue = stage.declare("q", QueueOptions::default());
                stage.put_with(queue, &[("x", &[Attribute::DelayMs(CENTURY_MS)])]);
                let first = 8 << 60 | (stage.figure(queue, "puts") - 1);
                match removes {
                    true => drop(stage.store.remove(queue, [first].into_iter()).unwrap()),
                    false => assert_eq!(stage.store.delete(queue), Ok(1)),
                }
            },
            50_000,
        );
        assert!(grown < KEPT_BYTES_MAX, "{grown} bytes, removed: {removes}");
    }
}

#[test]
fn a_held_message_keeps_no_timers_of_other_messages_in_its_segment() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions::default());
    let batch = [("x", &[Attribute::TimeToLiveMs(CENTURY_MS)][..]); 1_000];
    let counted = allocation_counter::measure(|| {
        for _ in 0..200 {
            stage.put_with(queue, &batch);
            let (lease, messages) = stage.take(queue, 1_000);
            assert_eq!(messages.len(), 1_000);
            stage.ack(queue, lease, &[(1, 999)]);
            stage.store.expire(stage.now);
        }
        run_until_idle(&mut stage);
    });
    assert_eq!(stage.figure(queue, "messages"), 200);
    let held = stage.figure(queue, "held_bytes") as i64;
    let beyond = counted.bytes_current - held;
    // Besides the records, segments keep some data for each message.
    assert!(beyond < 2 * KEPT_BYTES_MAX, "{beyond} bytes beyond {held}");
}

#[test]
fn deleting_a_queue_frees_the_timers_of_its_messages() {
    let round = |stage: &mut Stage, traits: &[Attribute<'_>]| {
        let queue = stage.declare("q", QueueOptions::default());
        let batch = vec![("x", traits); 1_000];
        (0..300).for_each(|_| stage.put_with(queue, &batch));
        assert_eq!(stage.store.delete(queue), Ok(300_000));
        run_until_idle(stage);
    };
    let mut stage = Stage::new();
    // After this round, the pool of segments has its full size.
    round(&mut stage, &[Attribute::Header { name: "name", value: b"value" }]);
    let counted = allocation_counter::measure(|| {
        round(&mut stage, &[Attribute::DelayMs(CENTURY_MS)]);
        round(&mut stage, &[Attribute::Header { name: "name", value: b"value" }]);
    });
    let grown = counted.bytes_current;
    assert!(grown < KEPT_BYTES_MAX, "{grown} bytes");
}

#[test]
fn removing_unused_timers_keeps_the_other_timers() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions::default());
    let other = stage.declare("other", QueueOptions::default());
    let names: Vec<String> = (0..20_000_u64).map(|number| number.to_string()).collect();
    for (number, name) in names.iter().enumerate() {
        // Between 10 s and an hour.
        let delay_ms = 10_000 + (number as u64 * 7_919) % 3_590_000;
        stage.put_with(queue, &[(name, &[Attribute::DelayMs(delay_ms)])]);
        for _ in 0..3 {
            stage.put_with(other, &[("x", &[Attribute::TimeToLiveMs(delay_ms)])]);
        }
        let (lease, _) = stage.take(other, 3);
        stage.ack(other, lease, &[(0, 3)]);
        if number % 50 == 0 {
            stage.store.expire(stage.now);
        }
    }
    run_until_idle(&mut stage);
    let mut seen = 0;
    for second in 0..=3_601 {
        let due: u64 = (0..20_000)
            .map(|number| 10_000 + (number * 7_919) % 3_590_000)
            .filter(|delay_ms| *delay_ms + 2 <= second * 1_000)
            .count() as u64;
        if second % 100 == 0 {
            stage.now.ns = second * 1_000_000_000;
            run_until_idle(&mut stage);
            let ready = stage.figure(queue, "ready");
            assert!(ready >= due, "{ready} of {due} are there after {second} s");
            seen = ready;
        }
    }
    assert!(seen > 19_000);
    assert_eq!(stage.figures(queue, ["scheduled", "messages"])[1], 20_000);
}

#[test]
fn an_empty_queue_frees_its_tables_of_keys() {
    let mut stage = Stage::new();
    let queue = stage.declare("q", QueueOptions::default());
    let names: Vec<String> = (0..200_000).map(|number| format!("{number}")).collect();
    let mut round = |names: &[String], keyed: bool| {
        for names in names.chunks(1_000) {
            let traits = names.iter().map(|name| match (name.as_bytes(), keyed) {
                (key, true) => [Attribute::Key(key)],
                (value, false) => [Attribute::Header { name: "name", value }],
            });
            let traits: Vec<_> = traits.collect();
            let batch: Vec<_> = traits.iter().map(|traits| ("x", &traits[..])).collect();
            stage.put_with(queue, &batch);
        }
        loop {
            let (lease, messages) = stage.take(queue, 1_000);
            if messages.is_empty() {
                return run_until_idle(&mut stage);
            }
            stage.ack(queue, lease, &[(0, messages.len() as u32)]);
        }
    };
    // After this round, the pool of segments has its full size.
    round(&names, false);
    round(&names[..2_000], true);
    let grown = allocation_counter::measure(|| round(&names, true)).bytes_current;
    assert!(grown < 4 * KEPT_BYTES_MAX, "{grown} bytes");
    round(&names[..2_000], true);
    assert_eq!(stage.figures(queue, ["messages", "blocked", "leased"]), [0, 0, 0]);
}

#[test]
fn the_last_segments_of_all_priorities_are_compacted_too() {
    const SEGMENT_BYTES: u32 = 16 << 10;
    let trial = Trial::default().with(Size::SmallSegment, 64);
    trial.with(Size::MiddleSegment, SEGMENT_BYTES).run(|| {
        let (mut stage, payload) = (Stage::new(), "x".repeat(1_000));
        let queue = stage.declare("q", QueueOptions::default());
        for priority in 0..8 {
            stage.put_with(queue, &[(&*payload, &[Attribute::Priority(priority)][..]); 15]);
            let (lease, _) = stage.take(queue, 15);
            stage.ack(queue, lease, &[(1, 14)]);
        }
        run_until_idle(&mut stage);
        let [held, live] = stage.figures(queue, ["held_bytes", "live_bytes"]);
        assert!(held - live <= 3 * u64::from(SEGMENT_BYTES), "{held} for {live}");
    });
}

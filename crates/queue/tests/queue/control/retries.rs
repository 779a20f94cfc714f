//! Retries need little room, and are admitted when their messages are taken.

use allocation_counter::measure;
use proptest::prelude::*;
use ringway_protocol::request::{DEAD_LETTER, Failed, Finish, Outcome, Range, Subscribe, Take};
use ringway_protocol::{Attribute, GroupId, Level, QueueOptions, Rejection};
use ringway_queue::limits::{RETRY_RESERVE_MAX, RETRY_RESERVE_MIN};
use ringway_queue::origin::Origin;
use ringway_queue::{RetryRoom, Stored, Taken, fill_in};

use super::{Shop, tenant};
use crate::leases::stage::{Stage, take_of};
use crate::support::real::follower::contents;
use crate::support::settle;

const MESSAGES: u32 = 4_000;
const HOUR_MS: u32 = 3_600_000;
const ROOM: RetryRoom =
    RetryRoom { memory_bytes: u64::MAX, checkpoint_bytes: u64::MAX, shards: 16 };
const RESERVE: u32 = (RETRY_RESERVE_MAX / ROOM.shards) as u32;

fn options() -> QueueOptions {
    QueueOptions { backoff_ms: HOUR_MS, backoff_max_ms: HOUR_MS, ..QueueOptions::default() }
}

impl Shop {
    /// Returns messages one by one until a take gets none, and counts them.
    fn return_all(&mut self) -> u32 {
        let mut returned = 0;
        while let (lease, messages) = self.stage.take(self.queue, 100)
            && let count @ 1.. = messages.len() as u32
        {
            for index in (0..count).map(|it| it * 101 % count) {
                self.stage.now.ns += 1_001;
                returned += self.stage.nack(self.queue, lease, &[(index, 1)]);
            }
            self.stage.store.append_changes(&mut self.log);
        }
        returned
    }

    /// Acknowledges messages until a take gets none, and counts the takes.
    fn ack_all(&mut self) -> u32 {
        let mut takes = 0;
        while let (lease, messages) = self.stage.take(self.queue, 4_096)
            && !messages.is_empty()
        {
            self.stage.ack(self.queue, lease, &[(0, messages.len() as u32)]);
            takes += 1;
        }
        takes
    }

    /// Returns the size of a checkpoint and the most memory of a start from it. It must restore all
    /// messages, also in the form that other hosts get.
    fn check_checkpoint(&mut self) -> [u64; 2] {
        self.stage.store.append_changes(&mut self.log);
        let (mut follower, mut state, mut sent) = (Stage::durable().store, Vec::new(), Vec::new());
        follower.apply(&self.log).unwrap();
        follower.write_state(&mut |part| std::io::Write::write_all(&mut state, part)).unwrap();
        fill_in(&state, &mut sent, usize::MAX, |_, _| Ok::<_, Rejection>(())).unwrap();
        let expected = contents(&self.stage.store, self.stage.now);
        let [memory, _] = [&state, &sent].map(|changes| {
            let mut store = Stage::durable().store;
            let counted = measure(|| store.apply(changes).map(|()| store.lead()).unwrap());
            store.check_invariants();
            assert!(contents(&store, self.stage.now) == expected);
            counted.bytes_max
        });
        [state.len() as u64, memory]
    }
}

#[test]
fn a_retry_needs_few_bytes_while_it_is_delayed_or_ready_and_at_a_start() {
    for (has_keys, has_tenants) in [(false, false), (true, false), (false, true)] {
        let mut shop = Shop::with("", options());
        for number in 0..MESSAGES {
            let (key, name) = (number.to_le_bytes(), (number % 50).to_string());
            let attributes =
                [has_keys.then_some(Attribute::Key(&key)), has_tenants.then(|| tenant(&name))];
            let attributes = Vec::from_iter(attributes.into_iter().flatten());
            shop.put(&"x".repeat(number as usize % 9), &attributes, 1).unwrap();
        }
        shop.log.reserve(4 << 20);
        let (before, mut held) = (shop.check_checkpoint(), 0);
        for state in ["delayed", "ready"] {
            let counted = measure(|| match state {
                "delayed" => assert_eq!(shop.return_all(), MESSAGES),
                _ => shop.stage.advance(2 * u64::from(HOUR_MS)),
            });
            assert_eq!(shop.stage.figure(shop.queue, state), u64::from(MESSAGES));
            held += counted.bytes_current;
            let after = shop.check_checkpoint();
            let [stored, start] = [0, 1].map(|it| after[it].saturating_sub(before[it]));
            let each = [stored, start, held.max(0) as u64].map(|it| it.div_ceil(MESSAGES.into()));
            println!("{state}, keys {has_keys}, tenants {has_tenants}: {each:?}");
            assert!(each[0] <= 10 && each[1] <= 32 && each[2] <= 32);
        }
        shop.ack_all();
        assert_eq!(shop.stage.store.messages(), 0);
    }
}

#[test]
fn without_room_only_consumers_that_fail_are_held_back() {
    for room in [RetryRoom { memory_bytes: 0, ..ROOM }, RetryRoom { checkpoint_bytes: 1, ..ROOM }] {
        let (mut shop, mut returned) = (Shop::with("", options()), 0);
        shop.stage.store.set_retry_room(room);
        for number in 0..8 {
            shop.queue = shop.stage.declare(&format!("q{number}"), options());
            shop.put("a", &[], MESSAGES).unwrap();
            assert!(shop.ack_all() <= 20 && shop.stage.figure(shop.queue, "ready") == 0);
            shop.put("a", &[], MESSAGES).unwrap();
            returned += shop.return_all();
        }
        assert!((RESERVE..=RESERVE + 8 * (100 + RETRY_RESERVE_MIN as u32)).contains(&returned));
        shop.stage.advance(1_000);
        assert_eq!(shop.return_all(), 1);
        let delayed = shop.stage.figure(shop.queue, "delayed");
        (0..4).for_each(|_| shop.stage.advance(HOUR_MS.into()));
        assert!(u64::from(shop.return_all()) >= delayed, "due retries are delivered");
        shop.stage.advance(1_000);
        assert!(shop.ack_all() <= 30 && shop.stage.figure(shop.queue, "ready") == 0);

        shop.queue =
            shop.stage.declare("memory", QueueOptions { level: Level::OnlyMemory, ..options() });
        shop.put("a", &[], MESSAGES).unwrap();
        assert_eq!(shop.take(MESSAGES).1.len() == MESSAGES as usize, room.memory_bytes > 0);
    }
}

#[test]
fn retries_stop_growing_when_the_checkpoint_has_no_room_left() {
    let mut shop = Shop::with("", options());
    shop.stage.store.set_retry_room(RetryRoom { checkpoint_bytes: 0, ..ROOM });
    shop.put("a", &[], MESSAGES).unwrap();
    assert!(shop.return_all() <= 100 + RETRY_RESERVE_MIN as u32);
    shop.stage.advance(60_000);
    assert_eq!(shop.return_all(), 0);
    (0..4).for_each(|_| shop.stage.advance(HOUR_MS.into()));
    shop.ack_all();
    assert_eq!(shop.stage.store.messages(), 0);
}

#[test]
fn leased_messages_reserve_their_room() {
    let mut shop = Shop::new("");
    let memory_bytes = 32 * (RETRY_RESERVE_MAX + 1_000 * ROOM.shards) as u64;
    shop.stage.store.set_retry_room(RetryRoom { memory_bytes, ..ROOM });
    shop.put("a", &[], MESSAGES).unwrap();
    let leased: usize = (0..40).map(|_| shop.take(100).1.len()).sum();
    assert_eq!(leased as u32, 1_000 + RESERVE / 2);
}

#[test]
fn waiting_consumers_continue_after_acknowledgements_or_with_room() {
    for is_pushed in [false, true] {
        let (mut shop, origin, group) = (Shop::new(""), Origin::of_server(1, 1), GroupId::DEFAULT);
        shop.stage.store.set_retry_room(RetryRoom { memory_bytes: 0, ..ROOM });
        shop.put("a", &[], MESSAGES).unwrap();
        let (Stage { store, now }, queue) = (&mut shop.stage, shop.queue);
        if is_pushed {
            let (messages, bytes, batch_max, lease_ms) = (MESSAGES, 1 << 20, 1_000, 0);
            let subscribe =
                Subscribe { queue, group, messages, bytes, batch_max, lease_ms, rate: 0 };
            store.subscribe(&subscribe, origin, *now).unwrap();
        } else {
            let take = Take { wait_ms: 5_000, ..take_of(queue, group, 1_000) };
            (0..3).for_each(|_| store.wait(&take, origin, *now).unwrap());
        }
        let next = |Stage { store, now }: &mut Stage| {
            let mut taken = Taken::new();
            store
                .next_answer(*now, &mut taken, &mut Stored::new())
                .map(|_| (taken.lease, taken.count))
        };
        let (lease, count) = next(&mut shop.stage).unwrap();
        assert_eq!((count, next(&mut shop.stage)), (RESERVE / 2, None));
        shop.stage.ack(queue, lease, &[(0, count)]);
        assert!(next(&mut shop.stage).is_some() && next(&mut shop.stage).is_none());
        assert!(shop.stage.store.next_deadline().unwrap() < shop.stage.now.ns + 200_000_000);
        assert!(shop.stage.store.set_retry_room(ROOM));
        assert_eq!(next(&mut shop.stage).unwrap().1, 1_000);
    }
}

#[test]
fn pending_letters_share_their_errors_within_a_limit() {
    for different in [3, MESSAGES] {
        let mut stage = Stage::new();
        let [queue, dead] = ["q", "q.dead"].map(|name| stage.store.declare(name, None).unwrap().0);
        stage.store.pause(dead, true, false).unwrap();
        stage.store.set_short_of_memory(true);
        stage.put(queue, &vec!["a"; MESSAGES as usize]);
        let (lease, _) = stage.take(queue, MESSAGES);
        let Stage { store, now } = &mut stage;
        let counted = measure(|| {
            for first in 0..MESSAGES {
                let (error, mut frame) = (&format!("{:200}", first % different), Vec::new());
                let failed =
                    Failed { error, traceback: error, delay_ms: DEAD_LETTER, deliveries_max: 0 };
                let (range, outcome) = (Range { first, count: 1 }, Outcome::Failed(failed));
                let finish = Finish { queue, lease, range, outcome };
                let after = store.after_failure(&finish, &failed, *now).unwrap();
                let settle = settle(queue, lease, &[(first, 1)], &mut frame);
                store.fail(&finish, &settle, after, *now, &mut Vec::new()).unwrap();
                store.expire(*now);
            }
        });
        assert!(counted.bytes_current <= i64::from(32 * MESSAGES), "{counted:?}");
        stage.store.pause(dead, false, false).unwrap();
        (0..20).for_each(|_| stage.advance(1_000));
        let letters = Vec::from_iter((0..4).flat_map(|_| stage.take(dead, 1_000).1));
        let has_error = |at: usize| letters[at].headers.iter().any(|it| it.starts_with("error="));
        assert_eq!([0, MESSAGES as usize - 1].map(has_error), [true, different == 3]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn every_backlog_drains_without_room_after_any_returns(
        flags: [bool; 3],
        steps in prop::collection::vec((0..12_u8, any::<u32>()), 0..30),
    ) {
        play(flags, &steps);
    }
}

fn play(flags: [bool; 3], steps: &[(u8, u32)]) {
    let mut shop = Shop::with("", QueueOptions { deliveries_max: 0, ..options() });
    let (queue, no_room) = (shop.queue, RetryRoom { memory_bytes: 0, shards: 64, ..ROOM });
    for number in 0..600_u32 {
        let (key, name) = ((number % 401).to_le_bytes(), (number % 7).to_string());
        let all = [Attribute::Key(&key), tenant(&name), Attribute::Priority(number as u8 % 3)];
        let used = all.into_iter().zip(flags).filter_map(|(it, is_used)| is_used.then_some(it));
        shop.put("a", &Vec::from_iter(used), 1).unwrap();
    }
    for &(what, bits) in steps {
        match what {
            0 => shop.restart(bits % 2 == 0),
            1 => _ = shop.check_checkpoint(),
            2 | 3 => {
                _ = shop.stage.store.set_retry_room(if bits % 4 == 0 { ROOM } else { no_room })
            }
            4 | 5 => shop.stage.advance((bits % HOUR_MS).into()),
            _ => {
                let (lease, messages) = shop.stage.take(queue, 1 + bits % 400);
                for index in 0..messages.len() as u32 {
                    match bits.rotate_left(index) % 8 {
                        0 => shop.ack(lease, index),
                        1..4 => _ = shop.stage.nack_with(queue, lease, &[(index, 1)], 0),
                        _ => _ = shop.stage.nack(queue, lease, &[(index, 1)]),
                    }
                }
            }
        }
        shop.stage.store.check_invariants();
    }
    shop.stage.store.set_retry_room(no_room);
    shop.stage.advance(2 * u64::from(HOUR_MS));
    shop.ack_all();
    assert_eq!(shop.stage.store.messages(), 0);
}

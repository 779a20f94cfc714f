//! The ids of jobs, from their put until their outcome is forgotten.

use ringway_protocol::request::{DEAD_LETTER, Failed, GroupFlags, Move, Outcome, Start};
use ringway_protocol::{Attribute, Code, GroupId, QueueOptions};
use ringway_requests::words::State::*;

use super::{Shop, id};
use crate::support::moving::move_within;
use crate::support::purge;

const TRACK: &str = r#""track_ms": 60000"#;

#[test]
fn an_id_follows_its_job_through_delay_retry_dead_letter_and_replay() {
    let mut shop = Shop::new(TRACK);
    let check = |shop: &mut Shop, state| {
        for from_checkpoint in [false, true] {
            assert_eq!(shop.state("a"), Some(state));
            shop.restart(from_checkpoint);
        }
        assert!(state.is_finished() || shop.put("x", &[id("a")], 1) == Ok(0));
    };
    assert_eq!(shop.put("x", &[id("a"), Attribute::DelayMs(100)], 3), Ok(1));
    check(&mut shop, Scheduled);
    shop.stage.advance(110);
    check(&mut shop, Waiting);
    for (delay_ms, state) in [(5_000, Retrying), (DEAD_LETTER, Dead)] {
        let (lease, _) = shop.take(9);
        check(&mut shop, Running);
        shop.report(lease, Outcome::Failed(Failed { error: "no card", ..Failed::default() }));
        shop.nack(lease, delay_ms);
        check(&mut shop, state);
        assert_eq!(shop.retry("a"), Ok(Waiting));
    }
    let (lease, _) = shop.take(9);
    shop.report(lease, Outcome::Done(b"paid"));
    shop.ack(lease, 0);
    check(&mut shop, Done);
    let job = shop.job("a").unwrap();
    assert_eq!(
        (job.result.as_deref(), job.errors.len(), job.errors[1].attempt),
        (Some("paid"), 2, 2)
    );
    assert_eq!((shop.retry("a"), shop.stage.store.messages()), (Err(Code::Conflict), 0));
    shop.stage.advance(59_000);
    assert_eq!(shop.state("a"), Some(Done));
    shop.stage.advance(2_000);
    assert_eq!(shop.state("a"), None);
}

#[test]
fn letters_of_one_id_that_die_in_the_same_millisecond_stay_apart() {
    for (deaths, restarts) in [(2, false), (3, true), (300, false)] {
        let mut shop = Shop::with("", QueueOptions { deliveries_max: 1, ..Default::default() });
        for number in 1..=deaths {
            assert_eq!(shop.put(&number.to_string(), &[id("a")], 1), Ok(1));
            let (lease, _) = shop.take(1);
            shop.nack(lease, 0);
            shop.stage.advance(0);
        }
        if restarts {
            shop.restart(true);
        }
        let (store, now) = (&mut shop.stage.store, shop.stage.now);
        let job = store.job(shop.queue, "a", now).unwrap();
        assert_eq!(job.other_letters, (deaths - 1).min(100));
        let from = store.open("q.dead").unwrap();
        let (to, group) = (None, GroupId::DEFAULT);
        let all = Move { from, to, group, limit: 1_000, redrive: true, filter: None };
        let moved = move_within(store, &all, now).unwrap();
        assert_eq!((moved.moved, moved.refused), (1, deaths - 1));
        assert_eq!(shop.take(9).1, deaths.to_string());
    }
}

#[test]
fn a_running_job_that_is_cancelled_does_not_return() {
    let mut shop = Shop::new(TRACK);
    ["a", "b", "c", "d"].into_iter().for_each(|it| assert_eq!(shop.put(it, &[id(it)], 1), Ok(1)));
    let (lease, _) = shop.take(3);
    assert_eq!(
        ["a", "c", "d"].map(|it| shop.cancel(it).unwrap()),
        [Cancelling, Cancelling, Cancelled]
    );
    shop.restart(true);
    assert_eq!(shop.stage.store.watch(shop.queue).unwrap().cancelling, [0, 2]);
    shop.ack(lease, 0);
    shop.stage.advance(31_000);
    assert_eq!(["a", "b", "c"].map(|it| shop.state(it).unwrap()), [Done, Waiting, Cancelled]);
    assert_eq!(shop.take(9).1, "b");
}

#[test]
fn a_refused_put_claims_no_id_and_keeps_the_last_outcome() {
    let mut shop = Shop::with(TRACK, QueueOptions { messages_max: 1, ..Default::default() });
    shop.put("a", &[id("a"), Attribute::TimeToLiveMs(5)], 1).unwrap();
    shop.stage.advance(10);
    // The id that another queue has chosen is replaced.
    shop.put("b", &[id("@7")], 1).unwrap();
    assert_eq!(["a", "c"].map(|it| shop.put(it, &[id(it)], 1)), [Err(Code::QueueFull); 2]);
    purge(&mut shop.stage.store, shop.queue, shop.stage.now).unwrap();
    assert_eq!(
        ["a", "@1", "@7", "c"].map(|it| shop.state(it)),
        [Some(Expired), Some(Removed), None, None]
    );
}

#[test]
fn jobs_continue_in_the_next_group() {
    let mut shop = Shop::new(TRACK);
    shop.put("a", &[id("a")], 1).unwrap();
    let (queue, stage) = (shop.queue, &mut shop.stage);
    let group =
        stage.store.create_group(queue, "b", Start::Earliest, GroupFlags::default(), stage.now);
    let (lease, _) = stage.take_for_group(queue, group.unwrap().0, 1);
    assert_eq!(shop.state("a"), Some(Waiting));
    shop.stage.store.delete_group(queue, "default").unwrap();
    assert_eq!(shop.state("a"), Some(Running));
    shop.ack(lease, 0);
    assert_eq!(shop.state("a"), Some(Done));
}

#[test]
fn the_next_group_keeps_its_job_when_the_id_of_a_dead_one_is_used_again() {
    let mut shop = Shop::new(TRACK);
    let (queue, now) = (shop.queue, shop.stage.now);
    shop.stage.store.create_group(queue, "b", Start::Earliest, GroupFlags::default(), now).unwrap();
    shop.put("first", &[id("a"), Attribute::Priority(1)], 1).unwrap();
    let (lease, _) = shop.take(1);
    shop.nack(lease, DEAD_LETTER);
    shop.stage.store.delete_group(queue, "default").unwrap();
    assert_eq!(shop.put("second", &[id("a")], 1), Ok(1));
    let before = shop.job("a").expect("both messages have this id");
    shop.restart(false);
    assert_eq!(shop.job("a").map(|it| it.sequence), Some(before.sequence));
}

#[test]
fn outcomes_and_errors_are_limited() {
    let mut shop = Shop::new(TRACK);
    shop.put("a", &[], 100).unwrap();
    for _ in 0..100 {
        let (lease, _) = shop.take(1);
        (0..12).for_each(|_| shop.report(lease, Outcome::Failed(Failed::default())));
        shop.report(lease, Outcome::Done(&[b'r'; 65_536]));
        shop.ack(lease, 0);
    }
    shop.stage.store.forget_history(shop.queue, [4 << 20, u64::MAX], 100, shop.stage.now);
    assert_eq!((shop.job("@30"), shop.job("@40").unwrap().errors.len()), (None, 10));
}

#[test]
fn errors_of_unfinished_jobs_are_limited() {
    let (mut shop, error) = (Shop::new(TRACK), &"e".repeat(1_000));
    shop.stage.store.set_short_of_memory(true);
    shop.put("a", &[], 500).unwrap();
    for _ in 0..500 {
        let (lease, _) = shop.take(1);
        let failed = Outcome::Failed(Failed { error, ..Failed::default() });
        (0..10).for_each(|_| shop.report(lease, failed));
        shop.nack(lease, 5_000);
    }
    shop.restart(false);
    let [early, late] = ["@300", "@450"].map(|id| shop.job(id).unwrap());
    assert_eq!((early.errors.len(), late.errors.len(), late.state), (10, 0, Retrying));
}

#[test]
fn a_job_that_only_a_deleted_group_needed_is_removed() {
    let mut shop = Shop::new(TRACK);
    shop.put("a", &[id("a")], 1).unwrap();
    let (store, now) = (&mut shop.stage.store, shop.stage.now);
    store.create_group(shop.queue, "next", Start::Latest, GroupFlags::default(), now).unwrap();
    store.delete_group(shop.queue, "default").unwrap();
    shop.restart(false);
    assert_eq!(shop.state("a"), Some(Removed));
}

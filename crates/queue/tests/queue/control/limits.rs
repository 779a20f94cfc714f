//! Rates, concurrency, and the turns of tenants and keys.

use ringway_protocol::request::Take;
use ringway_protocol::{Attribute, GroupId, QueueOptions};
use ringway_queue::origin::Origin;
use ringway_queue::{Stored, Taken};

use super::{Shop, tenant};
use crate::leases::stage::take_of;

#[test]
fn a_rate_holds_in_every_window_for_any_number_of_waiting_consumers() {
    for (control, rate, consumers) in [("rate", 10, 1), ("rate", 333, 50), ("tenant_rate", 19, 50)]
    {
        let mut shop = Shop::new(&format!(r#""{control}": "{rate}/s""#));
        shop.put("a", &[tenant("a")], 10_000).unwrap();
        let (stage, mut taken, mut counts) = (&mut shop.stage, Taken::new(), Vec::new());
        stage.advance(60_000);
        let take = Take {
            wait_ms: 20_000,
            acknowledged: true,
            ..take_of(shop.queue, GroupId::DEFAULT, 9)
        };
        for peer in 0..consumers {
            stage.store.wait(&take, Origin::of_server(0, peer), stage.now).unwrap();
        }
        for _ in 0..3_000 {
            let mut count = 0;
            while let Some(answer) =
                stage.store.next_answer(stage.now, &mut taken, &mut Stored::new())
            {
                count += taken.count;
                stage.store.wait(&take, answer.origin, stage.now).unwrap();
            }
            counts.push(count);
            stage.advance(5);
        }
        for begun in counts.windows(2_000).map(|window| window.iter().sum::<u32>()) {
            assert!(begun.abs_diff(10 * rate) <= 1 + rate / 20, "{begun} at {rate}/s");
        }
    }
}

#[test]
fn a_waiting_take_sleeps_when_the_pause_of_an_idle_tenant_is_over() {
    let mut shop = Shop::new(r#""tenant_rate": "100/s", "concurrency": 1"#);
    shop.put("a", &[tenant("a")], 2).unwrap();
    assert_eq!(shop.take(1).1, "a");
    let take = Take { wait_ms: 20_000, ..take_of(shop.queue, GroupId::DEFAULT, 1) };
    let stage = &mut shop.stage;
    stage.store.wait(&take, Origin::of_server(0, 1), stage.now).unwrap();
    for ms in [0, 50, 0, 0] {
        stage.advance(ms);
        assert!(
            stage.store.next_answer(stage.now, &mut Taken::new(), &mut Stored::new()).is_none()
        );
    }
    assert!(stage.store.next_deadline() > Some(stage.now.ns));
}

#[test]
fn limits_continue_after_a_restart_and_can_be_changed() {
    let limits = [
        ("rate", r#""1/h""#, r#""none""#),
        ("rate", r#""1/s""#, r#""0""#),
        ("tenant_rate", r#""1/h""#, r#""100/s""#),
        ("concurrency", "1", "2"),
        ("tenant_concurrency", "1", "2"),
    ];
    for (control, low, high) in limits {
        let mut shop = Shop::new(&format!(r#""{control}": {low}"#));
        shop.put("a", &[tenant("a")], 2).unwrap();
        // A delivery that is taken back uses nothing.
        let (lease, _) = shop.take(9);
        shop.stage.store.release(shop.queue, lease, shop.stage.now);
        assert_eq!(shop.take(9).1, "a");
        for from_checkpoint in [false, true] {
            shop.restart(from_checkpoint);
            shop.stage.advance(300);
            assert_eq!(shop.take(9).1, "", "{control}");
            assert_eq!(shop.stage.figure(shop.queue, "limited"), 1, "{control}");
        }
        shop.configure(&format!(r#""{control}": {high}"#));
        shop.stage.advance(10);
        assert_eq!(shop.stage.figure(shop.queue, "limited"), 0, "{control}");
        assert_eq!(shop.take(9).1, "a", "{control}");
    }
}

#[test]
fn tenants_take_turns_within_a_priority_and_skip_those_at_their_limit() {
    let mut shop = Shop::new(r#""tenant_concurrency": 2"#);
    shop.put("a", &[tenant("a")], 4).unwrap();
    shop.put("b", &[tenant("b")], 4).unwrap();
    shop.put("-", &[], 4).unwrap();
    shop.put("B", &[tenant("b"), Attribute::Priority(1)], 1).unwrap();
    let (lease, order) = shop.take(99);
    assert_eq!((&*order, &*shop.take(99).1), ("Bab-a---", ""));
    shop.ack(lease, 0);
    assert_eq!(shop.take(99).1, "b");
}

#[test]
fn a_million_messages_of_one_tenant_or_key_do_not_delay_another() {
    for [hot, other] in [[tenant("a"), tenant("b")], [Attribute::Key(b"a"), Attribute::Key(b"b")]] {
        let mut shop = Shop::with("", QueueOptions { messages_max: 1 << 21, ..Default::default() });
        (0..250).for_each(|_| assert_eq!(shop.put("a", &[hot], 4_000), Ok(4_000)));
        shop.put("b", &[other], 1).unwrap();
        assert_eq!(shop.take(2).1, "ab");
    }
}

#[test]
fn a_tenant_keeps_its_limit_while_many_others_come_and_go() {
    let mut shop = Shop::new(r#""tenant_concurrency": 1"#);
    shop.put("a", &[tenant("a")], 1).unwrap();
    let (first, _) = shop.take(9);
    for number in 0..40_000 {
        shop.put("-", &[tenant(&number.to_string())], 1).unwrap();
        let (lease, _) = shop.take(9);
        shop.ack(lease, 0);
    }
    shop.put("b", &[tenant("a")], 1).unwrap();
    assert_eq!(shop.take(9).1, "");
    shop.ack(first, 0);
    assert_eq!(shop.take(9).1, "b");
}

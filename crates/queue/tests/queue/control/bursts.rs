//! A burst of keys, tenants or ids leaves neither memory nor work for a later take behind.

use allocation_counter::measure;
use ringway_protocol::{Attribute, FullPolicy, QueueOptions};
use ringway_queue::Taken;
use ringway_queue::origin::Origin;
use ringway_requests::moves::Portion;
use ringway_requests::words::State;

use super::{Shop, id, tenant};

const BURST: usize = 100_000;

fn key(key: &str) -> Attribute<'_> {
    Attribute::Key(key.as_bytes())
}

fn shop(controls: &str) -> Shop {
    let options = QueueOptions { lease_ms: 3_600_000, ..Default::default() };
    Shop::with(controls, options)
}

/// Puts messages that have a key, a tenant and an id each. The numbers give their names.
fn fill(shop: &mut Shop, number_of: impl Fn(usize) -> usize) {
    for first in (0..BURST).step_by(1_000) {
        let names = (first..first + 1_000).map(|it| (it.to_string(), number_of(it).to_string()));
        let names = Vec::from_iter(names);
        let all = Vec::from_iter(names.iter().map(|(own, name)| [key(own), tenant(name), id(own)]));
        shop.stage.put_with(shop.queue, &Vec::from_iter(all.iter().map(|it| ("-", &it[..]))));
    }
}

/// Lets turns pass until unused memory is freed.
fn wait(shop: &mut Shop) {
    (0..300).for_each(|_| shop.stage.advance(100));
    shop.stage.store.append_changes(&mut Vec::new());
}

#[test]
fn the_tables_of_a_burst_are_freed_and_the_remaining_messages_keep_their_rules() {
    for (controls, tenants) in [(r#""tenant_concurrency": 1"#, BURST), ("", 3)] {
        let mut shop = shop(controls);
        let mut last = None;
        let counted = measure(|| {
            fill(&mut shop, |number| number % tenants);
            shop.put("a", &[key("k"), tenant("t"), id("a")], 1).unwrap();
            shop.put("b", &[key("k"), id("b")], 1).unwrap();
            shop.put("c", &[key("k"), id("c")], 1).unwrap();
            let takes = Vec::from_iter((0..=BURST / 1_000).map(|_| shop.take(1_000)));
            shop.put("d", &[tenant("t")], 1).unwrap();
            for (lease, payloads) in takes {
                last = last.or(payloads.find('a').map(|at| (lease, at as u32)));
                let others = payloads.match_indices('-').map(|(at, _)| (at as u32, 1));
                if payloads.contains('-') {
                    shop.stage.ack(shop.queue, lease, &Vec::from_iter(others));
                }
                shop.stage.store.append_changes(&mut Vec::new());
            }
            wait(&mut shop);
        });
        assert!(counted.bytes_max > 20 << 20 && counted.bytes_current < 7 << 20, "{counted:?}");
        assert_eq!(shop.put("b", &[key("k"), id("b")], 1), Ok(0));
        assert_eq!(shop.put("e", &[key("k")], 1), Ok(1));
        assert_eq!(shop.state("a"), Some(State::Running));
        let mut rest = shop.take(9).1;
        assert_eq!(rest, if controls.is_empty() { "d" } else { "" });
        let (lease, index) = last.unwrap();
        shop.ack(lease, index);
        for _ in 0..3 {
            let (lease, payloads) = shop.take(9);
            assert_eq!(payloads.replace('d', "").len(), 1);
            shop.stage.ack(shop.queue, lease, &[(0, 9)]);
            rest += &payloads;
        }
        assert_eq!((&*rest.replace('d', ""), rest.len()), ("bce", 4));
    }
}

#[test]
fn key_batches_return_when_the_last_tenant_has_gone() {
    for is_gone_first in [true, false] {
        let mut shop = shop(r#""key_batches": true"#);
        shop.put("t", &[tenant("a")], 1).unwrap();
        let mut lease = Some(shop.take(1).0);
        lease.take_if(|_| is_gone_first).into_iter().for_each(|lease| shop.ack(lease, 0));
        shop.put("k", &[key("k")], 9).unwrap();
        lease.into_iter().for_each(|lease| shop.ack(lease, 0));
        assert_eq!(shop.take(5).1, "kkkkk");
    }
}

#[test]
fn a_key_that_has_had_a_batch_gets_another_one_among_messages_without_keys() {
    let mut shop = shop(r#""key_batches": true"#);
    shop.put("k", &[key("k")], 2).unwrap();
    shop.put("-", &[], 100).unwrap();
    let mut delivered = String::new();
    for _ in 0..20 {
        let (lease, payload) = shop.take(1);
        shop.ack(lease, 0);
        delivered += &payload;
    }
    assert_eq!(delivered.matches('k').count(), 2, "{delivered}");
}

#[test]
fn a_purge_does_not_sort_the_messages_that_wait_for_their_keys_at_once() {
    let mut shop = shop("");
    let all = [[key("a"), tenant("t")], [key("b"), tenant("t")]];
    let batch = Vec::from_iter(all.iter().cycle().take(1_000).map(|it| ("-", &it[..])));
    (0..BURST / 1_000).for_each(|_| shop.stage.put_with(shop.queue, &batch));
    let (queue, store) = (shop.queue, &mut shop.stage.store);
    let counted = measure(|| assert_eq!(store.purge(queue, Origin::of_server(0, 0)), Ok(None)));
    assert!(counted.bytes_total < 200_000, "{counted:?}");
    wait(&mut shop);
    shop.put("n", &[key("a")], 1).unwrap();
    assert_eq!(shop.take(9).1, "n");
}

#[test]
fn a_take_does_not_sort_all_messages_that_have_returned() {
    let mut shop = shop("");
    fill(&mut shop, |number| number % 3);
    for (lease, _) in Vec::from_iter((0..BURST / 1_000).map(|_| shop.take(1_000))) {
        assert_eq!(shop.stage.nack(shop.queue, lease, &[(0, 1_000)]), 1_000);
    }
    // Their entries are in a tree, whose nodes have to be allocated.
    let counted = measure(|| assert_eq!(shop.take(1).1, "-"));
    assert!(counted.count_total < 100, "{counted:?}");
}

#[test]
fn a_move_skips_delayed_messages_and_keeps_the_order_of_their_keys() {
    let mut shop = shop("");
    fill(&mut shop, |_| 0);
    for (lease, _) in Vec::from_iter((0..BURST / 1_000).map(|_| shop.take(1_000))) {
        assert_eq!(shop.stage.nack_with(shop.queue, lease, &[(0, 1_000)], 60_000), 1_000);
    }
    shop.put("b", &[key("70000")], 1).unwrap();
    shop.put("f", &[key("free")], 1).unwrap();
    let (store, mut taken) = (&mut shop.stage.store, Taken::new());
    let spans = store.spans(shop.queue).unwrap();
    let mut portion = Portion { spans, limit: 9, ..Portion::default() };
    store.lease_portion(shop.queue, &mut portion, shop.stage.now, &mut taken).unwrap();
    assert_eq!((taken.count, portion.held_back, portion.spans.len()), (1, 1, 0));
    assert_eq!(portion.leased[0].start, BURST as u64 + 1);
}

#[test]
fn one_leased_message_does_not_keep_a_full_queue_from_dropping_others() {
    let (messages_max, full_policy) = (50_000, FullPolicy::DropOldest);
    let options = QueueOptions { messages_max, full_policy, ..Default::default() };
    let mut shop = Shop::with("", options);
    shop.put("old", &[], 1).unwrap();
    assert_eq!(shop.take(1).1, "old");
    (0..400).for_each(|_| assert_eq!(shop.put("x", &[], 1_000), Ok(1_000)));
}

#[test]
fn a_move_keeps_the_order_of_a_session() {
    let mut shop = shop("");
    shop.put("s", &[Attribute::Header { name: "ringway-session", value: b"one" }], 3).unwrap();
    assert_eq!(shop.take(9).1, "s");
    let (store, mut taken) = (&mut shop.stage.store, Taken::new());
    let spans = store.spans(shop.queue).unwrap();
    let mut portion = Portion { spans, limit: 9, ..Portion::default() };
    store.lease_portion(shop.queue, &mut portion, shop.stage.now, &mut taken).unwrap();
    assert_eq!((taken.count, portion.held_back), (0, 2));
}

#[test]
fn a_message_that_a_move_has_leased_does_not_pass_an_earlier_one_after_a_restart() {
    for (priority, from_checkpoint) in [(0, false), (0, true), (3, false), (3, true)] {
        let mut shop = shop("");
        let [key, priority] = [key("ann"), Attribute::Priority(priority)];
        let colour = Attribute::Header { name: "colour", value: b"red" };
        shop.put("-", &[Attribute::DelayMs(60_000)], 1).unwrap();
        shop.put("a", &[key, priority], 1).unwrap();
        shop.put("b", &[key, priority, colour], 1).unwrap();
        let (store, mut taken) = (&mut shop.stage.store, Taken::new());
        let spans = store.spans(shop.queue).unwrap();
        let mut portion = Portion { spans, limit: 9, ..Portion::default() };
        portion.filter.header = Some(("colour".into(), b"red".into()));
        store.lease_portion(shop.queue, &mut portion, shop.stage.now, &mut taken).unwrap();
        assert_eq!(taken.count, 1);
        shop.restart(from_checkpoint);
        shop.stage.store.release(shop.queue, taken.lease, shop.stage.now);
        for expected in ["a", "b"] {
            let (lease, payloads) = shop.take(9);
            assert_eq!(payloads, expected);
            shop.ack(lease, 0);
        }
    }
}

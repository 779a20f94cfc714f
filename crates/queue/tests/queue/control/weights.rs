//! Priorities keep their order or shares when they compete for a key, a tenant's limit or bytes.

use std::collections::VecDeque;

use ringway_protocol::request::Take;
use ringway_protocol::{Attribute, GroupId, PriorityOrder, QueueOptions};
use ringway_queue::Taken;

use super::{Shop, tenant};
use crate::leases::stage::take_of;

fn weighted(controls: &str) -> Shop {
    Shop::with(controls, QueueOptions { priority: PriorityOrder::Weighted, ..Default::default() })
}

/// Takes and acknowledges messages, and joins their payloads.
fn consume(shop: &mut Shop, most: u32) -> String {
    let (lease, payloads) = shop.take(most);
    shop.stage.ack(shop.queue, lease, &[(0, most)]);
    payloads
}

/// Asserts that there are about eight urgent messages for each other one.
#[track_caller]
fn assert_shares(delivered: &str, [urgent, other]: [&str; 2], case: &str) {
    let [urgent, other] = [urgent, other].map(|payload| delivered.matches(payload).count());
    assert!(other > 9 && (6 * other..=10 * other).contains(&urgent), "{urgent}:{other}, {case}");
}

/// The attributes with which messages are examined at their put, at a take, or one by one.
fn ways_of_examining() -> [Attribute<'static>; 3] {
    [tenant("a"), Attribute::Header { name: "h", value: b"" }, Attribute::TimeToLiveMs(3_600_000)]
}

/// Puts so many messages of a priority, whose keys take turns.
fn put_keyed(shop: &mut Shop, priority: u8, other: Attribute<'_>, keys: u8, count: usize) {
    let names = Vec::from_iter(0..keys);
    let of_key = |key| [Attribute::Key(key), Attribute::Priority(priority), other];
    let (all, payload) = (Vec::from_iter(names.chunks(1).map(of_key)), priority.to_string());
    let messages = Vec::from_iter(all.iter().cycle().take(count).map(|it| (&*payload, &it[..])));
    messages.chunks(1_000).for_each(|batch| shop.stage.put_with(shop.queue, batch));
}

#[test]
fn priorities_share_busy_keys_whichever_came_first() {
    let cases = [(1, 1), (1, 2), (1, 100), (5, 10), (20, 100), (20, 1_000)];
    for ((keys, most), other) in
        cases.into_iter().flat_map(|it| ways_of_examining().map(|way| (it, way)))
    {
        for priorities in [[0, 7], [7, 0]] {
            let mut shop = weighted("");
            for priority in priorities {
                put_keyed(&mut shop, priority, other, keys, 10_000);
                consume(&mut shop, most);
            }
            for restart in [None, Some(false), Some(true)] {
                restart.into_iter().for_each(|from_checkpoint| shop.restart(from_checkpoint));
                let delivered = String::from_iter((0..150).map(|_| consume(&mut shop, most)));
                let case =
                    format!("{keys} keys, takes of {most}, {other:?}, {priorities:?}, {restart:?}");
                assert_shares(&delivered, ["7", "0"], &case);
            }
        }
    }
}

#[test]
fn a_priority_that_has_set_aside_the_maximum_leaves_the_other_its_share() {
    for [crowded, late] in [[0, 7], [7, 0]] {
        let (mut shop, other) = (weighted(""), ways_of_examining()[1]);
        put_keyed(&mut shop, crowded, other, 2, 100_000);
        (0..50).for_each(|_| _ = consume(&mut shop, 10));
        put_keyed(&mut shop, late, other, 2, 10_000);
        let delivered = String::from_iter((0..200).map(|_| consume(&mut shop, 10)));
        assert_shares(&delivered, ["7", "0"], &format!("{crowded} is crowded"));
    }
}

#[test]
fn a_trickle_of_urgent_messages_leaves_a_key_to_its_backlog_in_between() {
    for other in ways_of_examining() {
        let (mut shop, mut delivered) = (weighted(""), String::new());
        put_keyed(&mut shop, 0, other, 1, 1_000);
        for _ in 0..200 {
            put_keyed(&mut shop, 7, other, 1, usize::from(!delivered.ends_with('0')));
            delivered += &consume(&mut shop, 10);
        }
        assert!(!delivered.contains(&"7".repeat(9)), "{other:?}: {delivered}");
    }
}

#[test]
fn urgent_messages_pass_the_backlog_of_their_key() {
    for other in ways_of_examining() {
        let mut shop = Shop::new("");
        put_keyed(&mut shop, 0, other, 1, 1_000);
        consume(&mut shop, 10);
        [3, 7, 5].into_iter().for_each(|priority| put_keyed(&mut shop, priority, other, 1, 2));
        let delivered = String::from_iter((0..9).map(|_| consume(&mut shop, 10)));
        assert_eq!(delivered, "775533000", "{other:?}");
    }
}

#[test]
fn a_message_that_is_only_ready_keeps_no_urgent_one_from_its_key() {
    let orders = [PriorityOrder::Strict, PriorityOrder::Weighted];
    for (priority, other) in
        orders.into_iter().flat_map(|it| ways_of_examining().map(|way| (it, way)))
    {
        for (has_returned, restarts) in [(false, false), (true, false), (false, true), (true, true)]
        {
            let mut shop = Shop::with("", QueueOptions { priority, ..Default::default() });
            if has_returned {
                put_keyed(&mut shop, 0, other, 1, 1);
                let (lease, _) = shop.take(1);
                shop.nack(lease, 0);
            }
            shop.put("-", &[other], 2_000).unwrap();
            put_keyed(&mut shop, 0, other, 1, 2);
            shop.put("-", &[other, Attribute::Priority(3)], 2_000).unwrap();
            consume(&mut shop, 1);
            if restarts {
                shop.restart(true);
            }
            put_keyed(&mut shop, 7, other, 1, 20);
            let case = format!("{priority:?}, {other:?}, {has_returned}, {restarts}");
            let delivered = String::from_iter((0..150).map(|_| consume(&mut shop, 1)));
            assert_eq!(delivered.matches('7').count(), 20, "{case}: {delivered}");
            let rest = std::iter::repeat_with(|| consume(&mut shop, 100));
            let all = delivered + &String::from_iter(rest.take_while(|it| !it.is_empty()));
            assert_eq!(all.matches('0').count(), 2 + usize::from(has_returned), "{case}");
        }
    }
}

#[test]
fn the_limit_of_one_tenant_keeps_no_other_priority_from_its_key() {
    let limits = [r#""tenant_rate": "1/h""#, r#""tenant_concurrency": 1"#];
    for (limit, priority) in limits.into_iter().flat_map(|it| PriorityOrder::ALL.map(|by| (it, by)))
    {
        for (own, other, is_first) in [(0, 7, true), (0, 7, false), (7, 0, true), (7, 0, false)] {
            let mut shop = Shop::with(limit, QueueOptions { priority, ..Default::default() });
            shop.put("a", &[tenant("a"), Attribute::Priority(7)], 1).unwrap();
            put_keyed(&mut shop, own, tenant("a"), 1, is_first.into());
            put_keyed(&mut shop, other, ways_of_examining()[1], 1, 30);
            put_keyed(&mut shop, own, tenant("a"), 1, (!is_first).into());
            assert_eq!(shop.take(1).1, "a");
            let case = format!("{limit}, {priority:?}, {own}, {is_first}");
            let delivered = String::from_iter((0..31).map(|_| consume(&mut shop, 9)));
            assert_eq!(delivered, other.to_string().repeat(30), "{case}");
            shop.configure(r#""tenant_rate": "0", "tenant_concurrency": 0"#);
            assert_eq!(consume(&mut shop, 9), own.to_string(), "{case}");
        }
    }
}

#[test]
fn a_tenant_that_is_always_at_its_limit_gets_its_share_of_a_key() {
    for (own, other) in [(0, 7), (7, 6)] {
        let (mut shop, mut delivered) = (weighted(r#""tenant_concurrency": 1"#), String::new());
        put_keyed(&mut shop, own, tenant("a"), 1, 1_000);
        put_keyed(&mut shop, other, ways_of_examining()[1], 1, 1_000);
        shop.put("a", &[tenant("a"), Attribute::Priority(7)], 1_000).unwrap();
        // Leases overlap, so that the tenant has one whenever the key is released.
        let mut leases = VecDeque::new();
        for _ in 0..600 {
            let takes = std::iter::repeat_with(|| shop.take(1));
            leases.extend(takes.take_while(|it| !it.1.is_empty()));
            let (lease, payload) = leases.pop_front().unwrap();
            shop.ack(lease, 0);
            delivered += &payload;
        }
        assert!(delivered.matches(&own.to_string()).count() >= 10, "{own}: {delivered}");
    }
}

#[test]
fn a_holder_that_its_own_tenant_keeps_passing_over_gives_its_key_away() {
    let mut shop = Shop::new(r#""tenant_concurrency": 1"#);
    shop.put("x", &[tenant("x"), Attribute::Priority(5)], 100).unwrap();
    put_keyed(&mut shop, 2, tenant("x"), 1, 1);
    put_keyed(&mut shop, 0, tenant("y"), 1, 100);
    let others = Vec::from_iter((0..60).map(|_| {
        let (lease, busy) = shop.take(1);
        assert_eq!(busy, "x");
        let other = consume(&mut shop, 1);
        shop.ack(lease, 0);
        other
    }));
    assert!(others.windows(2).all(|pair| pair.concat().contains('0')), "{others:?}");
}

#[test]
fn a_take_with_room_gets_a_key_from_a_tenant_that_it_has_brought_to_its_limit() {
    for priority in PriorityOrder::ALL {
        let options = QueueOptions { priority, ..Default::default() };
        let mut shop = Shop::with(r#""tenant_concurrency": 1"#, options);
        put_keyed(&mut shop, 7, tenant("a"), 6, 600);
        put_keyed(&mut shop, 0, tenant("b"), 1, 1);
        let delivered = String::from_iter((0..3).map(|_| consume(&mut shop, 10)));
        assert!(delivered.contains('0'), "{priority:?}: {delivered}");
    }
}

#[test]
fn a_returned_message_that_has_given_its_key_away_waits_for_it_after_a_restart() {
    for (has_batches, from_checkpoint) in [(false, false), (true, false), (true, true)] {
        let mut shop = Shop::new(&format!(r#""tenant_rate": "1/h", "key_batches": {has_batches}"#));
        put_keyed(&mut shop, 7, tenant("a"), 1, 1);
        put_keyed(&mut shop, 0, tenant("b"), 1, 1);
        let (lease, _) = shop.take(1);
        shop.nack(lease, 0);
        let (lease, payloads) = shop.take(1);
        shop.restart(from_checkpoint);
        shop.configure(r#""tenant_rate": "0""#);
        assert_eq!(payloads + &shop.take(9).1, "0");
        shop.ack(lease, 0);
        assert_eq!(shop.take(9).1, "7");
    }
}

#[test]
fn a_suspect_lets_urgent_messages_have_its_key_and_stays_a_suspect() {
    for (other, restarts) in
        ways_of_examining().into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let mut shop = Shop::new("");
        put_keyed(&mut shop, 0, other, 1, 1);
        for _ in 0..2 {
            assert_eq!(shop.take(1).1, "0");
            shop.stage.advance(60_000);
        }
        put_keyed(&mut shop, 7, other, 1, 2);
        assert_eq!(consume(&mut shop, 9), "7");
        let (lease, _) = shop.take(9);
        if restarts {
            shop.restart(true);
        }
        shop.stage.advance(1_000);
        shop.put("-", &[other], 1).unwrap();
        shop.ack(lease, 0);
        assert_eq!([(); 2].map(|()| consume(&mut shop, 9)), ["0", "-"], "{other:?}, {restarts}");
    }
}

#[test]
fn suspects_keep_back_neither_urgent_messages_nor_other_tenants() {
    let (urgent, plain) = (Attribute::Priority(7), Attribute::Priority(0));
    for (priority, old, new, expected) in [
        (PriorityOrder::Strict, plain, urgent, "NNNsssss"),
        (PriorityOrder::Strict, urgent, plain, "sssssNNN"),
        (PriorityOrder::Strict, plain, plain, "sssssNNN"),
        (PriorityOrder::Weighted, urgent, plain, "sNsNsNss"),
        (PriorityOrder::Strict, tenant("a"), tenant("b"), "sNsNsNss"),
    ] {
        let mut shop = Shop::with("", QueueOptions { priority, ..Default::default() });
        shop.put("s", &[old], 5).unwrap();
        for _ in 0..2 {
            assert_eq!(shop.take(5).1, "sssss");
            shop.stage.advance(60_000);
        }
        shop.put("N", &[new], 3).unwrap();
        assert_eq!(String::from_iter((0..8).map(|_| consume(&mut shop, 1))), expected, "{old:?}");
    }
}

#[test]
fn a_suspect_does_not_wait_for_urgent_messages_that_are_held_back() {
    let mut shop = Shop::new("");
    shop.put("s", &[tenant("a")], 1).unwrap();
    shop.put("U", &[tenant("b"), Attribute::Priority(7)], 9).unwrap();
    for _ in 0..2 {
        let (lease, payloads) = shop.take(10);
        shop.stage.nack_with(shop.queue, lease, &[(0, payloads.len() as u32 - 1)], 0);
        shop.stage.advance(60_000);
    }
    shop.configure(r#""tenant_rate": "1/h""#);
    assert_eq!(String::from_iter((0..3).map(|_| consume(&mut shop, 1))), "Us");
}

#[test]
fn priorities_share_the_limit_of_each_tenant() {
    let limits = [r#""tenant_rate": "50/s""#, r#""tenant_concurrency": 1"#];
    for (limit, most) in limits.into_iter().flat_map(|it| [(it, 1), (it, 100)]) {
        for tenants in [1, 2, 3, 6, 9] {
            let mut shop = weighted(limit);
            for name in (0..tenants).map(|number| number.to_string()) {
                shop.put(&format!("l{name}"), &[tenant(&name)], 500).unwrap();
                shop.put(&format!("H{name}"), &[tenant(&name), Attribute::Priority(7)], 500)
                    .unwrap();
            }
            let mut delivered = String::new();
            for _ in 0..200 {
                let takes = std::iter::repeat_with(|| shop.take(most));
                for (lease, payloads) in Vec::from_iter(takes.take_while(|it| !it.1.is_empty())) {
                    shop.stage.ack(shop.queue, lease, &[(0, most)]);
                    delivered += &payloads;
                }
                shop.stage.advance(20);
            }
            for name in 0..tenants {
                let case = format!("{limit}, tenant {name} of {tenants}, takes of {most}");
                assert_shares(&delivered, [&format!("H{name}"), &format!("l{name}")], &case);
            }
        }
    }
}

#[test]
fn a_crowded_priority_does_not_leave_the_limit_of_a_tenant_to_its_other_one() {
    for (crowded, other) in [(0, 7), (7, 0)] {
        let mut shop = weighted(r#""tenant_rate": "1/s""#);
        shop.put("c", &[tenant("a"), Attribute::Priority(crowded)], 100).unwrap();
        shop.put("o", &[tenant("a"), Attribute::Priority(other)], 100).unwrap();
        let mut delivered = String::new();
        for number in 0..4_000 {
            let name = number.to_string();
            shop.put("-", &[tenant(&name), Attribute::Priority(crowded)], 1).unwrap();
            if number > 20 {
                delivered += &consume(&mut shop, 1);
                shop.stage.advance(10);
            }
        }
        assert!(["c", "o"].iter().all(|it| delivered.matches(it).count() >= 3), "{crowded}");
    }
}

#[test]
fn a_claim_whose_messages_have_gone_holds_nothing_back() {
    let mut shop = weighted(r#""tenant_concurrency": 1"#);
    shop.put("H", &[tenant("a"), Attribute::Priority(7)], 1).unwrap();
    shop.put("X", &[tenant("a"), Attribute::Priority(7), Attribute::TimeToLiveMs(50)], 3).unwrap();
    shop.put("l", &[tenant("a")], 1).unwrap();
    let (lease, first) = shop.take(9);
    shop.stage.advance(1_000);
    shop.ack(lease, 0);
    assert_eq!(first + &shop.take(9).1, "Hl");
}

#[test]
fn a_long_message_gets_its_turn_among_short_ones() {
    for attribute in [Attribute::Header { name: "h", value: b"" }, tenant("a")] {
        let mut shop = weighted("");
        shop.put("H", &[attribute, Attribute::Priority(7)], 4_000).unwrap();
        shop.put(&"l".repeat(2_000), &[attribute], 100).unwrap();
        let take = Take { bytes_max: 1_000, ..take_of(shop.queue, GroupId::DEFAULT, 100) };
        let (mut taken, mut delivered) = (Taken::new(), String::new());
        for _ in 0..100 {
            shop.stage.store.take(&take, shop.stage.now, &mut taken).unwrap();
            for run in taken.runs.iter().map(|it| it.run) {
                let letter = if run.first_sequence >> 60 == 7 { "H" } else { "l" };
                delivered += &letter.repeat(run.count as usize);
            }
        }
        assert_shares(&delivered, ["H", "l"], &format!("{attribute:?}"));
    }
}

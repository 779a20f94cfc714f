//! Large states of each kind: their accounts are right, and their memory returns.

use ringway_queue::Store;
use ringway_requests::words::{Attributes, FullRule, Rule};

use super::*;
use crate::support::{weigh, written_bytes};

const MESSAGES: u32 = 6_000;
const SHAPES: [&str; 7] = ["plain", "keys", "one key", "tenants", "ids", "dedup", "delays"];

fn fill(shape: &str) -> Shop {
    let options =
        QueueOptions { dedup_ms: 3_600_000, lease_ms: 3_600_000, ..QueueOptions::default() };
    let mut shop = Shop::with("", options);
    for number in 0..MESSAGES {
        let name = format!("customer-{number}");
        let attribute = match shape {
            "keys" => Some(Attribute::Key(name.as_bytes())),
            "one key" => Some(Attribute::Key(b"customer")),
            "tenants" => Some(tenant(&name)),
            "ids" => Some(id(&name)),
            "dedup" => Some(Attribute::DeduplicationId(name.as_bytes())),
            "delays" => Some(Attribute::DelayMs(3_600_000 + u64::from(number))),
            _ => None,
        };
        shop.put(&"x".repeat(number as usize * 7 % 200), attribute.as_slice(), 1).unwrap();
    }
    shop
}

fn follower(shop: &mut Shop) -> Store {
    shop.stage.store.append_changes(&mut shop.log);
    let mut follower = Stage::durable().store;
    follower.keep_outlines();
    follower.apply(&shop.log).unwrap();
    follower
}

#[test]
fn a_lease_of_messages_that_returned_one_by_one_fits_its_account() {
    let mut shop = Shop::with("", QueueOptions { lease_ms: 3_600_000, ..QueueOptions::default() });
    (0..200).for_each(|_| _ = shop.put("x", &[], 1).unwrap());
    let (lease, _) = shop.stage.take(shop.queue, 200);
    (0..200).for_each(|index| _ = shop.stage.nack(shop.queue, lease, &[(index, 1)]));
    shop.stage.advance(60_000);
    assert_eq!(shop.stage.take(shop.queue, 200).1.len(), 200);
    let written = written_bytes(&follower(&mut shop));
    shop.stage.store.check_checkpoint(written);
}

#[test]
fn a_backlog_above_a_lowered_limit_fits_its_account() {
    let mut shop = Shop::new("");
    (0..10).for_each(|_| _ = shop.put(&"x".repeat(1_000), &[], 900).unwrap());
    shop.stage.store.count_all();
    let options =
        QueueOptions { bytes_max: 1 << 20, ..*shop.stage.store.options(shop.queue).unwrap() };
    shop.stage.store.alter(shop.queue, options, shop.stage.now).unwrap();
    // A checkpoint has the limit before the messages, so the next one is made of small segments.
    let (first, mut second) = (follower(&mut shop), Stage::durable().store);
    second.keep_outlines();
    first.write_state(&mut |part| second.apply(part).map_err(std::io::Error::other)).unwrap();
    shop.stage.store.check_checkpoint(written_bytes(&second));
}

#[test]
fn the_accounts_fit_the_allocator_and_the_checkpoint() {
    for shape in SHAPES {
        println!("{shape}");
        let mut shop = fill(shape);
        let (name, cron, payload) = ("h".into(), "0 * * * *".into(), Some("x".repeat(10_000)));
        let rule = Rule { name, cron, payload, ..Rule::default() };
        let attributes = Attributes::default().header("trace", "t".repeat(1_000));
        let rule = FullRule { rule, attributes };
        shop.stage.store.set_schedule(shop.queue, &rule, None, shop.stage.now).unwrap();
        let written = written_bytes(&follower(&mut shop));
        shop.stage.store.check_checkpoint(written);
        // Of three messages, one waits for a retry, one stays leased, and one leaves a gap.
        for _ in 0..MESSAGES / 4 {
            let (lease, messages) = shop.stage.take(shop.queue, 3);
            if messages.len() < 3 {
                break;
            }
            shop.nack(lease, 60_000);
            shop.ack(lease, 2);
        }
        let mut follower = follower(&mut shop);
        shop.stage.store.check_checkpoint(written_bytes(&follower));
        follower.check_checkpoint(written_bytes(&follower));
        shop.stage.store.check_memory(weigh);
        follower.check_memory(weigh);
    }
}

#[test]
fn a_burst_leaves_little_memory_even_if_a_message_stays() {
    for shape in ["plain", "keys", "tenants", "ids"] {
        let mut shop = fill(shape);
        let leases = Vec::from_iter((0..MESSAGES / 4).map(|_| shop.stage.take(shop.queue, 4).0));
        // This one stays in the last and largest segment.
        shop.put("last", &[], 1).unwrap();
        shop.stage.ack(shop.queue, leases[0], &[(1, 3)]);
        leases[1..].iter().for_each(|lease| _ = shop.stage.ack(shop.queue, *lease, &[(0, 4)]));
        shop.stage.store.append_changes(&mut shop.log);
        for _ in 0..50 {
            shop.stage.now.ns += 1_000_000_000;
            shop.stage.store.expire(shop.stage.now);
        }
        shop.stage.store.tidy_all();
        let bytes = shop.stage.store.memory_bytes();
        assert!(bytes < 128 << 10, "{shape}: {bytes} bytes stay");
        shop.ack(leases[0], 0);
        assert_eq!(shop.take(9).1, "last");
        assert_eq!(shop.put("next", &[tenant("t"), Attribute::Key(b"k")], 1), Ok(1));
        assert_eq!(shop.take(9).1, "next");
        shop.stage.store.check_memory(weigh);
    }
}

#[test]
fn a_store_that_follows_drops_the_same_kept_messages() {
    let mut shop = Shop::with("", QueueOptions { keep_messages: 5, ..QueueOptions::default() });
    (0..2_000).for_each(|_| _ = shop.put(&"x".repeat(1_000), &[], 1).unwrap());
    for _ in 0..1_000 {
        let (lease, _) = shop.stage.take(shop.queue, 2);
        (0..2).for_each(|index| shop.ack(lease, index));
    }
    let follower = follower(&mut shop);
    let [own, followed] = [&shop.stage.store, &follower].map(|store| {
        let mut sequences = Vec::new();
        store.visit_payloads(|run| sequences.extend((run.first..).take(run.count as usize)));
        sequences
    });
    assert!(own.len() < 1_000);
    assert_eq!(own, followed);
}

#[test]
fn no_fewer_messages_are_kept_than_the_limit_says() {
    for (keep_messages, keep_bytes) in [(100, 0), (0, 105_000)] {
        let options = QueueOptions { keep_messages, keep_bytes, ..QueueOptions::default() };
        let mut shop = Shop::with("", options);
        for count in [300].into_iter().chain([1; 2_000]) {
            shop.put(&"x".repeat(1_000), &[], count).unwrap();
            let (lease, _) = shop.stage.take(shop.queue, count);
            shop.stage.ack(shop.queue, lease, &[(0, count)]);
            let kept = shop.stage.figure(shop.queue, "kept_messages");
            assert!((100..1_200).contains(&kept), "{kept}");
        }
    }
}

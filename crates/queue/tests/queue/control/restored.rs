//! What a restored store knows, reads and needs, beside its messages.

use std::rc::Rc;

use ringway_protocol::request::{DEAD_LETTER, GroupFlags, Start};
use ringway_protocol::{Attribute, QueueId, SpreadOrder, record};
use ringway_queue::cache::Cache;
use ringway_queue::journal::Journal;

use super::Shop;
use crate::leases::stage::Stage;

#[test]
fn deleted_parts_of_a_spread_queue_stay_forgotten() {
    let mut shop = Shop::new("");
    let parts = [shop.queue, QueueId::new(1, 1, 0), QueueId::new(1, 2, 0)];
    shop.stage.store.note_parts(shop.queue, SpreadOrder::PerKey, &parts);
    shop.stage.store.note_parts_gone(shop.queue, SpreadOrder::PerKey, &parts[..2]);
    shop.restart(false);
    let (_, known) = shop.stage.store.all_known_to_plane().next().unwrap();
    assert_eq!(known.spread, Some((SpreadOrder::PerKey, vec![parts[0].0, parts[1].0])));
}

#[test]
fn limits_that_were_not_chosen_are_lifted_once() {
    let mut shop = Shop::new("");
    for is_first in [true, false] {
        assert_eq!(shop.stage.store.lift_limits(shop.queue, shop.stage.now), Ok(is_first));
        shop.restart(true);
    }
}

#[test]
fn the_first_take_from_the_disk_reads_about_what_it_asks_for() {
    let (mut shop, cache) = (Shop::new(""), Rc::new(Cache::default()));
    (0..4).for_each(|_| _ = shop.put(&"x".repeat(1_000), &[], 900).unwrap());
    let (lease, _) = shop.take(900);
    shop.stage.ack(shop.queue, lease, &[(0, 900)]);
    shop.stage.store.append_changes(&mut shop.log);
    let mut stage = Stage::durable();
    stage.store.keep_outlines();
    stage.store.apply(&shop.log).unwrap();
    stage.store.lead();
    stage.store.use_cache(cache.clone());
    assert!(stage.payloads(shop.queue, 100).is_empty());
    let wants = std::iter::from_fn(|| cache.next_want(true));
    let bytes: usize = wants.map(|it| stage.store.begin_load(&it).unwrap().bytes).sum();
    assert!((100_000..200_000).contains(&bytes), "{bytes}");
}

#[test]
fn messages_die_together_on_a_full_disk_while_only_the_first_ones_are_loaded() {
    let (mut shop, cache) = (Shop::new(""), Rc::new(Cache::default()));
    let (header, payload) =
        ([Attribute::Header { name: "colour", value: b"red" }], "x".repeat(999));
    let mut one = Vec::new();
    record::write(&mut one, &header, payload.as_bytes());
    shop.put(&payload, &header, 900).unwrap();
    let (queue, (lease, _)) = (shop.queue, shop.take(900));
    shop.stage.store.append_changes(&mut shop.log);
    let (mut stage, journal) = (Stage::durable(), Rc::new(Journal::default()));
    stage.store.keep_outlines();
    stage.store.apply(&shop.log).unwrap();
    stage.store.lead();
    stage.store.share_journal(journal.clone());
    stage.store.record_changes();
    stage.store.use_cache(cache.clone());
    let load = |stage: &mut Stage| {
        let mut loaded = 0;
        while let Some(want) = cache.next_want(true) {
            if let Some(mut load) = stage.store.begin_load(&want) {
                loaded += load.bytes / one.len();
                load.memory.append(&one.repeat(load.bytes / one.len())).unwrap();
                stage.store.end_load(&want, load, &[], stage.now);
            }
            cache.end(&want);
        }
        loaded
    };
    // Another group reads the first ones.
    let flags = GroupFlags::default();
    let audit = stage.store.create_group(queue, "audit", Start::Earliest, flags, stage.now);
    assert!(stage.take_for_group(queue, audit.unwrap().0, 100).1.is_empty());
    let loaded = load(&mut stage);
    assert!((1..900).contains(&loaded), "{loaded}");
    journal.set_room([0; 2]);
    assert_eq!(stage.nack_with(queue, lease, &[(0, 900)], DEAD_LETTER), 900);
    journal.set_room([usize::MAX; 2]);
    for _ in 0..100 {
        load(&mut stage);
        stage.advance(100);
    }
    assert_eq!(stage.figure(queue, "dead_lettered"), 900);
}

//! What a restored store knows, reads and needs, beside its messages.

use std::rc::Rc;

use ringway_protocol::{QueueId, SpreadOrder};
use ringway_queue::cache::Cache;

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

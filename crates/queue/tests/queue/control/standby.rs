//! A standby takes over without work for each message of its backlog.

use allocation_counter::measure;
use ringway_protocol::Attribute;
use ringway_protocol::request::{GroupFlags, Start};

use super::{Shop, id, tenant};
use crate::leases::stage::Stage;

const MESSAGES: u32 = 40_000;

/// Lets a standby take over, and returns the bytes that this allocates.
fn fail_over(shop: &mut Shop) -> u64 {
    shop.end_entry();
    shop.stage.store = Stage::durable().store;
    shop.stage.store.keep_indexes();
    shop.entries().iter().for_each(|changes| shop.stage.store.apply(changes).unwrap());
    measure(|| shop.stage.store.lead()).bytes_total
}

#[test]
fn a_standby_builds_no_index_when_it_takes_over() {
    for kinds in 1..8 {
        let mut shop = Shop::new("");
        for number in 0..MESSAGES {
            let [key, owner, job] = [number % 9_000, number % 70, number].map(|it| it.to_string());
            let all = (0..).zip([Attribute::Key(key.as_bytes()), tenant(&owner), id(&job)]);
            let chosen = all.filter(|(bit, _)| kinds >> bit & 1 == 1).map(|it| it.1);
            shop.put("p", &Vec::from_iter(chosen), 1).unwrap();
        }
        for _ in 0..50 {
            shop.end_entry();
            let (lease, _) = shop.take(100);
            assert_eq!(shop.stage.nack_with(shop.queue, lease, &[(0, 100)], 60_000), 100);
        }
        let bytes = fail_over(&mut shop);
        assert!(bytes < u64::from(MESSAGES) / 4, "{bytes} bytes with the attributes {kinds:b}");
        assert_eq!(shop.take(100).1.len(), 100);
    }
}

#[test]
fn the_turns_of_tenants_continue_without_those_that_are_over() {
    let mut shop = Shop::new("");
    for name in ["a", "b", "c", "d"].repeat(10) {
        shop.put(name, &[tenant(name)], MESSAGES / 40).unwrap();
    }
    // More than one take may skip, and too few for the subqueues to be built again.
    for _ in 0..37 {
        shop.end_entry();
        let (lease, _) = shop.take(500);
        assert_eq!(shop.stage.ack(shop.queue, lease, &[(0, 500)]).settled, 500);
    }
    fail_over(&mut shop);
    let mut served = [0; 4].map(|_| shop.take(1).1);
    served.sort();
    assert_eq!(served, ["a", "b", "c", "d"]);
}

#[test]
fn a_standby_forgets_the_keys_of_a_burst_when_its_leader_does() {
    let mut shop = Shop::new("");
    let put_keys = |shop: &mut Shop, count: u32| {
        for key in (0..count).map(|it| it.to_string()) {
            shop.put("p", &[Attribute::Key(key.as_bytes())], 1).unwrap();
        }
    };
    put_keys(&mut shop, 2 * MESSAGES);
    for _ in 0..2 * MESSAGES / 500 {
        let (lease, _) = shop.take(500);
        assert_eq!(shop.stage.ack(shop.queue, lease, &[(0, 500)]).settled, 500);
    }
    put_keys(&mut shop, 100);
    let needed = |shop: &mut Shop| {
        shop.end_entry();
        let mut standby = Stage::durable().store;
        standby.stand_by();
        shop.entries().iter().for_each(|changes| standby.apply(changes).unwrap());
        standby.count_all();
        standby.needed_bytes(shop.queue).unwrap()
    };
    let (before, now) = (needed(&mut shop), shop.stage.now);
    let flags = GroupFlags::default();
    shop.stage.store.create_group(shop.queue, "b", Start::Earliest, flags, now).unwrap();
    let bytes = needed(&mut shop).saturating_sub(before);
    assert!(bytes < 10 * u64::from(MESSAGES), "{bytes} bytes for a group with 100 messages");
}

#[test]
fn new_groups_of_a_standby_do_not_pay_for_the_keys_of_a_burst() {
    let mut shop = Shop::new("");
    for key in (0..2 * MESSAGES).map(|it| it.to_string()) {
        shop.put("p", &[Attribute::Key(key.as_bytes())], 1).unwrap();
    }
    // The last keys stay, and no put follows.
    for _ in 1..2 * MESSAGES / 500 {
        let (lease, _) = shop.take(500);
        assert_eq!(shop.stage.ack(shop.queue, lease, &[(0, 500)]).settled, 500);
    }
    for name in (0..20).map(|it| format!("group-{it}")) {
        let (start, flags, now) = (Start::Earliest, GroupFlags::default(), shop.stage.now);
        shop.stage.store.create_group(shop.queue, &name, start, flags, now).unwrap();
    }
    shop.end_entry();
    let mut standby = Stage::durable().store;
    standby.stand_by();
    shop.entries().iter().for_each(|changes| standby.apply(changes).unwrap());
    standby.count_all();
    let bytes = standby.needed_bytes(shop.queue).unwrap();
    // With the slots of the burst, each group would need 16 bytes for each of its keys.
    assert!(bytes < 5 * 16 * 2 * u64::from(MESSAGES), "{bytes} bytes for 21 groups");
}

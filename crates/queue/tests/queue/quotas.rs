//! Quotas limit the messages and bytes of all queues whose names have a prefix.

use ringway_protocol::request::{DEAD_LETTER, GroupFlags, Put, Start, Take};
use ringway_protocol::{Code, GroupId, QueueId, QueueOptions, Records};
use ringway_queue::limits::QUOTAS_MAX;
use ringway_queue::origin::Origin;
use ringway_queue::{Admission, Quota, Quotas, Store, StoreConfig, Stored, Taken};
use ringway_requests::words::Rule;

use crate::leases::stage::Stage;
use crate::support::spec::Spec;
use crate::support::{at, purge};

fn quota(prefix: &str, messages_max: u64, bytes_max: u64) -> Quota {
    Quota { prefix: prefix.into(), messages_max, bytes_max }
}

fn store(quotas: &[Quota]) -> Store {
    let mut store = Store::new(StoreConfig {
        partition: 0,
        defaults: QueueOptions::default(),
        queues_max: 10,
        leases_max: 10,
        waits_max: 10,
        seed: 1,
    });
    store.set_quotas(Quotas::new(quotas, 1).expect("valid quotas"));
    store
}

fn declare(store: &mut Store, name: &str) -> QueueId {
    store.declare(name, None).expect("room for it").0
}

/// Puts messages with a deduplication id, unless it is empty, and a number of payload bytes.
fn put(store: &mut Store, queue: QueueId, messages: &[(&str, usize)]) -> Result<Stored, Code> {
    let record = |(id, bytes): &(&str, usize)| {
        let dedup = (!id.is_empty()).then(|| (*id).to_owned());
        Spec { payload: vec![7; *bytes], dedup, ..Spec::default() }.record()
    };
    let bytes: Vec<u8> = messages.iter().flat_map(record).collect();
    let records = Records::parse(&bytes, messages.len() as u32).expect("valid records");
    let origin = Origin::of_server(0, 0);
    let mut stored = Stored::new();
    let admission = store.put(&Put::new(queue, records), origin, at(0), &mut stored);
    admission.map_err(|why| why.code).map(|admission| {
        assert_eq!(admission, Admission::Stored);
        stored
    })
}

/// Puts `count` small messages, and returns the error code if they are refused.
fn refusal(store: &mut Store, queue: QueueId, count: usize) -> Option<Code> {
    put(store, queue, &vec![("", 10); count]).err()
}

/// Takes messages that are acknowledged at once, and returns their number.
fn consume(store: &mut Store, queue: QueueId, messages_max: u32) -> u32 {
    let take = Take {
        queue,
        messages_max,
        bytes_max: 0,
        wait_ms: 0,
        lease_ms: 0,
        group: GroupId::DEFAULT,
        acknowledged: true,
    };
    let mut taken = Taken::new();
    store.take(&take, at(0), &mut taken).expect("a take");
    taken.count
}

const EXCEEDED: Option<Code> = Some(Code::QuotaExceeded);

#[test]
fn a_plane_has_a_limited_number_of_quotas() {
    let mut quotas = vec![quota("team.", 5, 0); QUOTAS_MAX];
    assert!(Quotas::new(&quotas, 1).is_ok());
    quotas.push(quota("team.", 5, 0));
    assert_eq!(Quotas::new(&quotas, 1).map_err(|why| why.code).err(), Some(Code::InvalidOption));
}

#[test]
fn the_queues_of_a_prefix_share_its_quota() {
    let mut store = store(&[quota("team.", 5, 0)]);
    let (first, second) = (declare(&mut store, "team.a"), declare(&mut store, "team.b"));
    let other = declare(&mut store, "else");
    assert_eq!(refusal(&mut store, first, 3), None);
    assert_eq!(refusal(&mut store, second, 3), EXCEEDED, "a batch is stored as a whole or refused");
    assert_eq!(refusal(&mut store, second, 2), None);
    assert_eq!(refusal(&mut store, first, 1), EXCEEDED);
    assert_eq!(refusal(&mut store, other, 100), None);
    // Acknowledged messages make room for any queue of the prefix.
    assert_eq!(consume(&mut store, first, 2), 2);
    assert_eq!(refusal(&mut store, second, 2), None);
    assert_eq!(refusal(&mut store, second, 1), EXCEEDED);
}

#[test]
fn a_renamed_queue_counts_against_the_quota_of_its_new_name() {
    let mut store = store(&[quota("team.", 5, 0), quota("", 8, 0)]);
    let (first, second) = (declare(&mut store, "team.a"), declare(&mut store, "b"));
    assert_eq!(refusal(&mut store, first, 5), None);
    store.rename(first, "a").expect("a free name");
    assert_eq!(refusal(&mut store, first, 2), None, "only the quota of all queues applies");
    store.rename(second, "team.b").expect("a free name");
    assert_eq!(refusal(&mut store, second, 2), EXCEEDED, "the quota of all queues applies");
    assert_eq!(consume(&mut store, first, 7), 7);
    assert_eq!(refusal(&mut store, second, 5), None);
    assert_eq!(refusal(&mut store, second, 1), EXCEEDED);
    store.rename(first, "team.a").expect("a free name");
    assert_eq!(refusal(&mut store, first, 1), EXCEEDED);
}

#[test]
fn deleting_or_purging_a_queue_makes_room_in_its_quota() {
    let mut store = store(&[quota("team.", 5, 0)]);
    let (first, second) = (declare(&mut store, "team.a"), declare(&mut store, "team.b"));
    assert_eq!(refusal(&mut store, first, 5), None);
    assert_eq!(purge(&mut store, first, at(0)), Ok(5));
    assert_eq!(refusal(&mut store, second, 5), None);
    assert_eq!(store.delete(second), Ok(5));
    assert_eq!(refusal(&mut store, first, 5), None);
    assert_eq!(refusal(&mut store, first, 1), EXCEEDED);
}

#[test]
fn a_new_quota_counts_the_messages_that_its_queues_already_hold() {
    let mut store = store(&[]);
    let queue = declare(&mut store, "team.a");
    assert_eq!(refusal(&mut store, queue, 7), None);
    store.set_quotas(Quotas::new(&[quota("team.", 5, 0)], 1).expect("valid quotas"));
    assert_eq!(refusal(&mut store, queue, 1), EXCEEDED);
    assert_eq!(consume(&mut store, queue, 3), 3);
    assert_eq!(refusal(&mut store, queue, 1), None);
    assert_eq!(refusal(&mut store, queue, 1), EXCEEDED);
}

#[test]
fn a_duplicate_does_not_count_against_a_quota_of_bytes() {
    let mut store = store(&[quota("team.", 0, 100_000)]);
    let options = QueueOptions { dedup_ms: 60_000, ..QueueOptions::default() };
    let queue = store.declare("team.a", Some(options)).expect("room for it").0;
    let large = ("large", 50_000);
    assert!(put(&mut store, queue, &[large]).is_ok());
    let again = put(&mut store, queue, &[large]).expect("a repeat needs no room");
    assert!(again.is_duplicate());
    // Only new messages count.
    let mixed = put(&mut store, queue, &[large, ("small", 10)]);
    assert_eq!(mixed.map(|stored| stored.new_messages()), Ok(1));
    let more = put(&mut store, queue, &[("larger", 50_000)]);
    assert_eq!(more.map(|stored| stored.count()), Err(Code::QuotaExceeded));
}

#[test]
fn a_full_quota_lets_messages_become_dead_letters() {
    // The quota, the groups that reject three messages, and the dead letters.
    for (quota, groups, dead) in [
        (quota("q", 3, 0), 1, 3),
        (quota("q", 0, 27), 1, 3),
        (quota("q", 3, 0), 2, 6),
        (quota("q", 3, 0), 9, 3),
        (quota("q.dead", 2, 0), 1, 2),
    ] {
        let mut stage = Stage::new();
        stage.store.set_quotas(Quotas::new(std::slice::from_ref(&quota), 1).expect("valid"));
        let queue = stage.declare("q", QueueOptions::default());
        let mut all = vec![GroupId::DEFAULT];
        for name in (1..groups).map(|number| format!("g{number}")) {
            let flags = GroupFlags::default();
            let made = stage.store.create_group(queue, &name, Start::Earliest, flags, stage.now);
            all.push(made.expect("a new name").0);
        }
        stage.put(queue, &["a", "b", "c"]);
        for group in all {
            let (lease, _) = stage.take_for_group(queue, group, 3);
            assert_eq!(stage.nack_with(queue, lease, &[(0, 3)], DEAD_LETTER), 3);
        }
        let letters = stage.store.open("q.dead").expect("it was created");
        assert_eq!(stage.figure(letters, "ready"), dead, "{quota:?}, {groups}");
        assert_eq!(refusal(&mut stage.store, letters, 1), EXCEEDED);
    }
}

#[test]
fn schedules_count_against_a_quota_of_bytes() {
    let mut store = store(&[quota("team.", 0, 100_000)]);
    let queue = declare(&mut store, "team.a");
    let set = |store: &mut Store, name: &str, bytes| {
        let payload = Some("x".repeat(bytes));
        let rule = Rule { name: name.into(), cron: "@daily".into(), payload, ..Rule::default() };
        store.set_schedule(queue, &rule.into(), None, at(0)).err().map(|why| why.code)
    };
    assert_eq!(["a", "a", "b"].map(|name| set(&mut store, name, 60_000)), [None, None, EXCEEDED]);
    assert_eq!(put(&mut store, queue, &[("", 50_000)]).err(), EXCEEDED);
    assert_eq!([set(&mut store, "a", 10), set(&mut store, "b", 60_000)], [None, None]);
    store.remove_schedule(queue, "b", at(0)).expect("it is there");
    assert_eq!(put(&mut store, queue, &[("", 50_000)]).err(), None);
}

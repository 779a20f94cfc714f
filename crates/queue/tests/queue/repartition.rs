//! Queues are intact after a change of the number of partitions.

use std::collections::BTreeMap;

use ringway_protocol::request::{GroupFlags, Producer, Put, Start, Take};
use ringway_protocol::{
    Attribute, Code, GroupId, Level, QueueId, QueueOptions, Records, Rejection, SpreadOrder, record,
};
use ringway_queue::origin::Origin;
use ringway_queue::partitions::Partitions;
use ringway_queue::stores::Stores;
use ringway_queue::{Repartition, Store, StoreConfig, Stored, Taken};
use ringway_workflows::words::{self, Ask};

use crate::blobs::stage::{advance_to, content, put_with_blob, read, upload};
use crate::support::real::follower::contents;
use crate::support::{at, record_of, records_in, settle, settle_with};

const SECOND: u64 = 1_000_000_000;
const NOW_NS: u64 = 10 * SECOND;

fn defaults() -> QueueOptions {
    QueueOptions { level: Level::Durable, ..QueueOptions::default() }
}

fn empty(partitions: usize) -> Stores {
    let config = StoreConfig { waits_max: 10, ..StoreConfig::for_checkpoints(defaults(), 7) };
    Stores::new(Partitions::new(partitions, 1), 0, config)
}

/// Creates stores that record their changes.
fn recording(partitions: usize) -> Stores {
    let mut stores = empty(partitions);
    for store in stores.iter_mut() {
        store.begin_ids_at(1 << 50, at(0));
        store.tell_time(at(NOW_NS));
        store.record_changes();
    }
    stores
}

/// Returns stores with another number of partitions, which lead.
fn convert(old: &mut Stores, partitions: usize) -> Result<Stores, Rejection> {
    let (before, mut parts) = (old.partitions().count(), Vec::new());
    let mut followers = empty(before);
    for (partition, (store, follower)) in (0..).zip(old.iter_mut().zip(followers.iter_mut())) {
        let mut changes = Vec::new();
        store.append_changes(&mut changes);
        follower.apply(&changes).unwrap();
        let mut write = |part: &[u8]| {
            parts.push((partition, part.to_vec()));
            Ok(())
        };
        follower.write_state(&mut write).unwrap();
    }
    let (mut conversion, mut new) = (Repartition::new(before, partitions), empty(partitions));
    parts.iter().try_for_each(|(partition, part)| conversion.note(*partition, part))?;
    let mut write = |partition: u16, changes: &[u8]| {
        assert!(!changes.is_empty() && usize::from(partition) < partitions);
        new.at(partition.into()).apply(changes).unwrap();
    };
    parts
        .iter()
        .try_for_each(|(partition, part)| conversion.convert(*partition, part, &mut write))?;
    conversion.finish(&mut write);
    for store in new.iter_mut() {
        assert_eq!(store.time_ns(), NOW_NS);
        store.lead();
    }
    Ok(new)
}

fn declare(stores: &mut Stores, name: &str, options: QueueOptions) -> QueueId {
    stores.at(stores.partitions().named(name)).declare(name, Some(options)).unwrap().0
}

fn put(stores: &mut Stores, queue: QueueId, attributes: &[Attribute<'_>]) -> Stored {
    let (mut record, mut stored) = (Vec::new(), Stored::new());
    record::write(&mut record, attributes, b"a job");
    let put = Put::new(queue, Records::parse(&record, 1).unwrap());
    stores.of(queue).put(&put, Origin::of_server(0, 0), at(NOW_NS), &mut stored).unwrap();
    stored
}

fn take(stores: &mut Stores, queue: QueueId, messages_max: u32) -> Taken {
    let (group, mut taken) = (GroupId::DEFAULT, Taken::new());
    let (bytes_max, wait_ms, lease_ms, acknowledged) = (0, 0, 0, false);
    let take = Take { queue, messages_max, bytes_max, wait_ms, lease_ms, group, acknowledged };
    stores.of(queue).take(&take, at(NOW_NS), &mut taken).unwrap();
    taken
}

/// Takes messages, and returns them with this delay.
fn fail(stores: &mut Stores, queue: QueueId, count: u32, delay_ms: u32) {
    let (lease, mut room) = (take(stores, queue, count).lease, Vec::new());
    let nack = settle_with((queue, lease), &[(0, count)], Some(delay_ms), &mut room);
    stores.of(queue).nack(&nack, at(NOW_NS), &mut Vec::new()).unwrap();
}

/// Returns the options, groups, messages and bindings of all queues by name, without their ids.
fn state(stores: &Stores) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for store in stores.iter() {
        for (name, (traits, messages)) in contents(store, at(NOW_NS)) {
            let id = stores.open(name.split(' ').next().unwrap()).expect("it is in its partition");
            let bindings = store.all_known_to_plane().find(|(queue, _)| *queue == id);
            let bindings = bindings.map(|(_, known)| &known.patterns).filter(|it| !it.is_empty());
            let traits = traits.replace(&format!("{id:?}"), "");
            all.insert(name, format!("{traits} {messages:?} {bindings:?}"));
        }
    }
    all
}

#[test]
fn queues_keep_their_options_groups_bindings_and_messages() {
    for (before, after) in [(16, 256), (16, 1), (1, 7), (5, 5)] {
        let (mut old, mut old_ids) = (recording(before), Vec::new());
        for number in 0..12 {
            let options =
                QueueOptions { deliveries_max: 2, keep_ms: number * 60_000, ..defaults() };
            let queue = declare(&mut old, &format!("jobs-{number}"), options);
            old_ids.push(queue);
            let (start, flags) = (Start::Earliest, GroupFlags::default());
            old.of(queue).create_group(queue, "audit", start, flags, at(NOW_NS)).unwrap();
            old.of(queue).note_binding(queue, "orders.*", Some(number));
            (0..5).for_each(|_| _ = put(&mut old, queue, &[]));
            put(&mut old, queue, &[Attribute::DelayMs(5_000)]);
            // The first message becomes a dead letter, the second waits, the third is returned.
            [0, 0, 3_000, 0].into_iter().for_each(|delay_ms| fail(&mut old, queue, 1, delay_ms));
            put(&mut old, queue, &[Attribute::Priority(3), Attribute::Key(b"key")]);
            old.of(queue).pause(queue, number == 1, false).unwrap();
        }
        let deleted = old_ids[0];
        old.of(deleted).delete(deleted).unwrap();
        let mut new = convert(&mut old, after).unwrap();
        assert_eq!(state(&new), state(&old), "from {before} to {after}");
        assert_eq!((new.queues(), new.messages()), (23, old.messages()));

        let further = declare(&mut new, "further", defaults());
        assert_eq!(new.get(further).name(further), Ok("further"));
        assert!(old_ids.iter().all(|id| new.get(*id).name(*id).is_err()), "old ids name nothing");
        let queue = new.open("jobs-2").unwrap();
        advance_to(new.of(queue), NOW_NS + 6 * SECOND);
        let taken = (0..6).map(|_| take(&mut new, queue, 1).count);
        assert_eq!(taken.sum::<u32>(), 6, "delayed and scheduled messages have become ready");
    }
}

#[test]
fn leased_messages_are_ready_again_and_keep_their_deliveries_and_keys() {
    let mut old = recording(16);
    let queue = declare(&mut old, "jobs", defaults());
    for key in [b"a", b"b", b"c", b"a"] {
        put(&mut old, queue, &[Attribute::Key(key)]);
    }
    let (lease, mut room) = (take(&mut old, queue, 3).lease, Vec::new());
    let ack = settle(queue, lease, &[(1, 1)], &mut room);
    old.of(queue).ack(&ack, at(NOW_NS), &mut Vec::new()).unwrap();

    let mut new = convert(&mut old, 256).unwrap();
    let queue = new.open("jobs").unwrap();
    let taken = take(&mut new, queue, 10);
    let runs = taken.runs.iter().map(|it| (it.run.first_sequence, it.run.count, it.run.deliveries));
    assert_eq!(Vec::from_iter(runs), [(0, 1, 2), (2, 1, 2)], "the last one waits for its key");
}

#[test]
fn repeated_puts_are_still_detected() {
    let is_repeat = |stores: &mut Stores| {
        let (queue, record) = (stores.open("jobs").unwrap(), record_of(b"numbered"));
        let mut numbered = Put::new(queue, Records::parse(&record, 1).unwrap());
        numbered.producer = Some(Producer { id: 9, sequence: 1 });
        let (origin, mut stored) = (Origin::of_server(0, 0), Stored::new());
        stores.of(queue).put(&numbered, origin, at(NOW_NS), &mut stored).unwrap();
        let with_id = put(stores, queue, &[Attribute::DeduplicationId(b"order 1")]);
        [stored.is_duplicate(), with_id.is_duplicate()]
    };
    let mut old = recording(16);
    declare(&mut old, "jobs", QueueOptions { dedup_ms: 60_000, ..defaults() });
    assert_eq!(is_repeat(&mut old), [false; 2]);
    assert_eq!(is_repeat(&mut convert(&mut old, 256).unwrap()), [true; 2]);
}

#[test]
fn long_messages_follow_their_queues() {
    [1, 256].into_iter().for_each(check_long_messages);
}

fn check_long_messages(partitions: usize) {
    // With two partitions, blobs have the same numbers, and several queues refer to each.
    let (mut old, mut lengths) = (recording(2), Vec::new());
    let blobs = [0, 1].map(|partition| {
        let queue = old.at(partition).declare(&format!("upload-{partition}"), None).unwrap().0;
        upload(old.at(partition), queue, 70_000, NOW_NS);
        let length = 300_000 + partition;
        (upload(old.at(partition), queue, length, NOW_NS), length)
    });
    for number in 0..8 {
        let queue = declare(&mut old, &format!("jobs-{number}"), defaults());
        let blob = blobs[queue.partition()];
        put_with_blob(old.of(queue), queue, blob, &[Attribute::Key(b"key")]).unwrap();
        lengths.push(blob.1);
    }
    assert!(lengths.contains(&300_000) && lengths.contains(&300_001));
    let mut new = convert(&mut old, partitions).unwrap();
    for (number, length) in lengths.iter().enumerate() {
        let queue = new.open(&format!("jobs-{number}")).unwrap();
        let taken = take(&mut new, queue, 1);
        let bytes = taken.runs[0].slice.to_vec();
        let (record, _) = records_in(&bytes)[0];
        assert_eq!(record.attributes().nth(1), Some(Attribute::Key(b"key")));
        let (blob, _) = record.blob().unwrap();
        assert!(new.get(queue).access_to(blob).unwrap().1.contains(&queue));
        let read = read(new.of(queue), blob, 0, 1 << 20, NOW_NS);
        assert!(read == Some(content(*length)), "jobs-{number} of {partitions} partitions");
    }
    let copies = new.iter().map(Store::blobs).sum::<usize>();
    assert!(copies == 2 || partitions > 1 && copies <= 8, "unused uploads are dropped");
}

/// Declares a queue with these parts, of which the last `missing` are deleted again.
fn spread(stores: &mut Stores, parts: u8, missing: usize) {
    let (home, count) = (stores.partitions().named("wide"), stores.partitions().count());
    let declare = |part: u8| {
        let store = stores.at((home + usize::from(part)) % count);
        store.declare_part("wide", None, part).unwrap().0
    };
    let parts: Vec<_> = (0..parts).map(declare).collect();
    stores.at(home).note_parts(parts[0], SpreadOrder::PerKey, &parts);
    parts.iter().for_each(|part| _ = put(stores, *part, &[]));
    parts.iter().rev().take(missing).for_each(|part| _ = stores.of(*part).delete(*part));
}

#[test]
fn the_parts_of_a_spread_queue_follow_its_first_part() {
    for (partitions, missing) in [(4, 0), (256, 0), (256, 1)] {
        let mut old = recording(16);
        spread(&mut old, 4, missing);
        let mut new = convert(&mut old, partitions).unwrap();
        let home = new.open("wide").unwrap();
        let known = new.get(home).all_known_to_plane().next().unwrap().1.spread.clone();
        let (SpreadOrder::PerKey, parts) = known.unwrap() else { panic!("the order is kept") };
        assert_eq!(parts.len(), 4);
        for (number, part) in parts.into_iter().map(QueueId).enumerate() {
            if number >= 4 - missing {
                assert!(new.get(part).name(part).is_err(), "a start ends the deletion");
                continue;
            }
            assert_eq!(part.partition(), (home.partition() + number) % partitions);
            assert_eq!(take(&mut new, part, 5).count, 1);
        }
    }
    let mut old = recording(16);
    spread(&mut old, 4, 0);
    assert_eq!(convert(&mut old, 3).err().map(|why| why.code), Some(Code::InvalidOption));
}

#[test]
fn a_workflow_finds_the_message_of_its_running_step() {
    let mut old = recording(16);
    let [flow, steps] = ["order.flow", "charge"].map(|name| declare(&mut old, name, defaults()));
    let define = Ask::Define("[charge]\nqueue = \"charge\"\n".to_owned());
    for ask in [define, Ask::Start(words::Start::new("first".to_owned(), b"input"))] {
        assert!(old.of(flow).ask_workflow(flow, &ask, at(NOW_NS)).is_ok());
    }
    let (_, sends) = old.of(flow).due_steps(flow, at(NOW_NS));
    let sequence = put(&mut old, steps, &[]).first_sequence();
    let stored = ringway_workflows::Stored { queue: steps, sequence };
    old.of(flow).note_step(flow, &sends[0].ticket, Ok(Some(stored)), at(NOW_NS));

    let mut new = convert(&mut old, 256).unwrap();
    let [flow, steps] = ["order.flow", "charge"].map(|name| new.open(name).unwrap());
    let inquiries = new.of(flow).tend_workflow(flow, at(NOW_NS + 3_600 * SECOND));
    let message = inquiries[0].questions[0].message;
    assert_eq!(message, Some(ringway_workflows::Stored { queue: steps, sequence }));
}

#[test]
fn changes_that_are_no_state_are_refused() {
    let (mut old, mut log) = (recording(1), Vec::new());
    let queue = declare(&mut old, "jobs", defaults());
    put(&mut old, queue, &[]);
    old.first().append_changes(&mut log);
    let mut conversion = Repartition::new(1, 2);
    assert!(conversion.note(1, &log).is_err(), "there is no such partition");
    assert!(Repartition::new(1, 2).note(0, &log[..log.len() - 1]).is_err());
    conversion.note(0, &log).unwrap();
    assert!(conversion.convert(0, &log, &mut |_, _| ()).is_err(), "a log is no written state");
}

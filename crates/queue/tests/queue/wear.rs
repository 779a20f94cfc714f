//! The numbers of groups and messages neither run out nor repeat.

use std::rc::Rc;

use ringway_protocol::request::{GroupFlags, Start};
use ringway_protocol::{Attribute, Code, GroupId, Level, QueueId, QueueOptions, Records, record};
use ringway_queue::GroupsOfPart;
use ringway_queue::journal::Journal;

use crate::leases::stage::Stage;
use crate::support::put;

/// A store with one queue, and its log.
struct Host {
    stage: Stage,
    queue: QueueId,
    journal: Rc<Journal>,
    log: Vec<u8>,
}

impl Host {
    fn new(level: Level) -> Self {
        let (mut stage, journal) = (Stage::durable(), Rc::<Journal>::default());
        stage.store.share_journal(journal.clone());
        stage.store.record_changes();
        let queue = stage.declare("events", QueueOptions { level, ..QueueOptions::default() });
        Self { stage, queue, journal, log: Vec::new() }
    }

    /// Returns a host whose queue has created and deleted so many groups.
    fn after_groups(last_incarnation: u64) -> Self {
        let mut host = Self::new(Level::Durable);
        let worn = GroupsOfPart { last_incarnation, ..host.groups() };
        host.stage.store.restore_groups(host.queue, &worn, host.stage.now).unwrap();
        host
    }

    /// No time passes, as if the wall clock had been set back.
    fn restart(&mut self, from_checkpoint: bool) {
        self.stage.store.append_changes(&mut self.log);
        self.journal.commit(self.journal.appended());
        if from_checkpoint {
            let mut follower = Stage::durable().store;
            follower.apply(&std::mem::take(&mut self.log)).unwrap();
            let mut write = |part: &[u8]| std::io::Write::write_all(&mut self.log, part);
            follower.write_state(&mut write).unwrap();
        }
        self.stage = Stage::durable();
        self.stage.store.share_journal(self.journal.clone());
        self.stage.store.apply(&self.log).unwrap();
        self.stage.store.lead();
        self.stage.store.record_changes();
    }

    fn create(&mut self, name: &str) -> Result<GroupId, Code> {
        let (flags, Stage { store, now }) = (GroupFlags::default(), &mut self.stage);
        let created = store.create_group(self.queue, name, Start::Latest, flags, *now);
        created.map(|(group, _)| group).map_err(|why| why.code)
    }

    fn delete(&mut self, name: &str) {
        self.stage.store.delete_group(self.queue, name).unwrap();
    }

    fn groups(&self) -> GroupsOfPart {
        self.stage.store.groups_of_part(self.queue).unwrap()
    }

    fn put(&mut self, attributes: &[Attribute<'_>]) -> u64 {
        let mut bytes = Vec::new();
        record::write(&mut bytes, attributes, b"event");
        let records = Records::parse(&bytes, 1).unwrap();
        put(&mut self.stage.store, self.queue, records, self.stage.now).unwrap()
    }
}

#[test]
fn groups_are_created_for_ever() {
    for border in [1 << 16, 1 << 17, 1 << 22, 1 << 32] {
        let (mut host, mut ids) = (Host::after_groups(border - 4), vec![GroupId::DEFAULT]);
        let lasting = host.create("lasting").unwrap();
        host.delete("default");
        for round in 0..6 {
            let group = host.create("viewer").unwrap();
            assert!(!ids.contains(&group), "{group:?} after {border} groups");
            ids.push(group);
            host.put(&[]);
            let before = host.groups().groups;
            host.restart(round % 2 == 0);
            assert_eq!(host.groups().groups, before);
            for group in [lasting, group] {
                assert_eq!(host.stage.take_for_group(host.queue, group, 9).1.len(), 1);
            }
            host.delete("viewer");
            host.restart(round % 3 == 0);
        }
    }
}

#[test]
fn the_id_of_a_deleted_group_rests_for_millions_of_groups() {
    let first = Host::after_groups(0).create("viewer");
    assert!((1..64).all(|laps| Host::after_groups(laps << 16).create("viewer") != first));
}

#[test]
fn a_new_part_continues_the_numbers_of_an_old_queue() {
    let (mut old, mut new) = (Host::after_groups(70_000), Host::new(Level::Durable));
    old.create("audit").unwrap();
    let mut traits = Vec::new();
    old.stage.store.write_traits(old.queue, &mut traits).unwrap();
    new.stage.store.take_on_traits(new.queue, &traits, new.stage.now).unwrap();
    new.restart(false);
    assert_eq!(new.create("next"), old.create("next"));
    assert_eq!(new.groups().groups, old.groups().groups);
}

#[test]
fn a_queue_in_memory_repeats_no_sequence_although_the_clock_stands_still() {
    for attributes in [&[][..], &[Attribute::Priority(3)], &[Attribute::DelayMs(1_000)]] {
        let mut host = Host::new(Level::OnlyMemory);
        let mut last = host.put(attributes);
        assert!(!host.journal.holds_all_replies(), "a new queue needs no disk");
        for round in 0..4 {
            host.restart(round % 2 == 1);
            assert!(host.put(attributes) > last);
            assert!(host.journal.holds_all_replies(), "the reservation is not safe yet");
            host.journal.commit(host.journal.appended());
            let group = host.create(&format!("viewer-{round}")).unwrap();
            host.put(&[Attribute::Priority(1)]);
            assert_eq!(host.stage.take_for_group(host.queue, group, 9).1.len(), 1);
            last = host.put(attributes);
            assert!(!host.journal.holds_all_replies());
        }
    }
}

#[test]
fn a_power_failure_repeats_no_sequence_of_unsynced_messages() {
    for attributes in [&[][..], &[Attribute::Priority(3)], &[Attribute::Key(b"k")]] {
        let (mut host, mut last) = (Host::new(Level::Written), None);
        host.stage.store.append_changes(&mut host.log);
        let mut synced = 0;
        for round in 0..20 {
            for _ in 0..3 {
                let (sequence, mut changes) = (Some(host.put(attributes)), Vec::new());
                assert!(sequence > std::mem::replace(&mut last, sequence));
                if host.stage.store.append_changes(&mut changes) {
                    host.log.extend(changes);
                    synced += 1;
                }
            }
            host.restart(round % 2 == 1);
            host.stage.store.skip_unsynced_sequences();
            host.stage.store.check_invariants();
        }
        assert!((19..=20).contains(&synced), "one sync after each start");
        assert_eq!(host.stage.store.messages(), synced);
        let (_, taken) = host.stage.take_for_group(host.queue, GroupId::DEFAULT, 99);
        assert!(taken.len() as u64 == synced || matches!(attributes, [Attribute::Key(_)]));
    }
}

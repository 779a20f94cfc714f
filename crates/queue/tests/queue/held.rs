//! The bytes that a queue holds stay below 1.5 times its live bytes, in whatever order messages are
//! settled. Each test settles most messages of a long queue and compares the two figures. The queue
//! is long enough that a few segments more or less do not matter.

use ringway_protocol::reply::QUEUE_COLUMNS;
use ringway_protocol::request::{GroupFlags, Put, Start, Take};
use ringway_protocol::{Attribute, GroupId, LeaseId, QueueId, QueueOptions, Records, record};
use ringway_queue::origin::Origin;
use ringway_queue::{Store, StoreConfig, Stored, Taken};

use crate::support::{at, figure, settle, settle_with};

/// The number and size of the messages, of which every `kept_every`th stays in the queue. These
/// fill more than six of the largest segments.
#[derive(Clone, Copy, Debug)]
struct Load {
    messages: u32,
    bytes: usize,
    kept_every: u32,
}

const USUAL: Load = Load { messages: 200_000, bytes: 4_096, kept_every: 100 };
/// For small messages, `kept_every` is 10: with 100, the test would need ten times as many
/// messages.
const LOADS: [Load; 4] = [
    Load { messages: 8_200_000, bytes: 1, kept_every: 10 },
    Load { messages: 700_000, bytes: 100, kept_every: 10 },
    USUAL,
    Load { messages: 12_500, bytes: 60_000, kept_every: 100 },
];
const BATCH: u32 = 100;
/// Maximum number of record bytes in a put or a delivery.
const BATCH_BYTES: usize = 900_000;
const ORIGIN: Origin = Origin::of_server(0, 0);

struct Stage {
    load: Load,
    /// Number of messages that were settled or kept so far.
    passed: u32,
    store: Store,
    queue: QueueId,
    taken: Taken,
}

impl Stage {
    fn new(load: Load) -> Self {
        let defaults = QueueOptions::default();
        let (queues_max, leases_max, waits_max) = (10, 100_000, 10);
        let mut store = Store::new(StoreConfig {
            partition: 0,
            defaults,
            queues_max,
            leases_max,
            waits_max,
            seed: 1,
        });
        let (messages_max, bytes_max) = (load.messages.into(), 2 << 30);
        let options = QueueOptions { messages_max, bytes_max, lease_ms: 3_600_000, ..defaults };
        let (queue, _) = store.declare("queue", Some(options)).expect("a valid queue");
        Self { load, passed: 0, store, queue, taken: Taken::new() }
    }

    /// Puts all messages with the attributes for their numbers, and returns their sequences.
    fn fill<'a>(&mut self, attributes: impl Fn(u32) -> Vec<Attribute<'a>>) -> Vec<u64> {
        let Load { messages, bytes, .. } = self.load;
        let batch = BATCH.min((BATCH_BYTES / bytes) as u32);
        let (mut frame, mut sequences, payload) = (Vec::new(), Vec::new(), vec![7; bytes]);
        let mut stored = Stored::new();
        for first in (0..messages).step_by(batch as usize) {
            frame.clear();
            let end = messages.min(first + batch);
            for number in first..end {
                record::write(&mut frame, &attributes(number), &payload);
            }
            let records = Records::parse(&frame, end - first).expect("whole records");
            let put = Put::new(self.queue, records);
            self.store.put(&put, ORIGIN, at(0), &mut stored).expect("the queue has room");
            for run in stored.runs() {
                sequences.extend(run.first_sequence..run.first_sequence + u64::from(run.count));
            }
        }
        assert_eq!(sequences.len(), messages as usize);
        sequences
    }

    /// Takes all messages for a group. Each lease has one batch.
    fn lease_all(&mut self, group: GroupId) -> Vec<(LeaseId, u32)> {
        let (queue, bytes_max) = (self.queue, BATCH_BYTES as u32);
        let (messages_max, wait_ms, lease_ms, acknowledged) = (BATCH, 0, 0, false);
        let take = Take { queue, messages_max, bytes_max, wait_ms, lease_ms, group, acknowledged };
        let mut leases = Vec::new();
        loop {
            self.store.take(&take, at(0), &mut self.taken).expect("a valid take");
            if self.taken.count == 0 {
                return leases;
            }
            leases.push((self.taken.lease, self.taken.count));
        }
    }

    /// Acknowledges the messages of a lease except those to keep, and passes these to `after`.
    fn ack_most(
        &mut self,
        (lease, count): (LeaseId, u32),
        after: impl Fn(&mut Self, LeaseId, &[(u32, u32)]),
    ) {
        let (mut frame, mut verdicts) = (Vec::new(), Vec::new());
        let (mut most, mut kept, mut from) = (Vec::new(), Vec::new(), 0);
        for index in 0..count {
            self.passed += 1;
            if (self.passed + self.load.kept_every / 2).is_multiple_of(self.load.kept_every) {
                most.push((from, index - from));
                kept.push((index, 1));
                from = index + 1;
            }
        }
        most.push((from, count - from));
        most.retain(|(_, count)| *count > 0);
        let request = settle(self.queue, lease, &most, &mut frame);
        let settled = self.store.ack(&request, at(0), &mut verdicts).expect("a live lease").settled;
        assert_eq!(settled, count - kept.len() as u32);
        if !kept.is_empty() {
            after(self, lease, &kept);
        }
    }

    fn figure(&self, column: &str) -> u64 {
        let row: [u64; QUEUE_COLUMNS.len()] =
            self.store.stat(self.queue, at(0)).expect("the queue is there");
        figure(&row, column)
    }

    /// Compares held and live bytes after the last sends have released their segments.
    fn check(&mut self, what: &str) {
        self.taken.clear();
        (0..100).for_each(|_| self.store.expire(at(0)));
        let (held, live) = (self.figure("held_bytes"), self.figure("live_bytes"));
        let ratio = held as f64 / live as f64;
        let what = format!("{what}, {:?}", self.load);
        println!("{what}: {held} bytes held for {live} live ones, {ratio:.3} times as many");
        assert!(live >= 7 << 20, "{live} live bytes are too few to measure");
        assert!(2 * held <= 3 * live, "{what}: {held} bytes held for {live} live ones");
    }
}

/// Shuffles the items, always in the same way.
fn shuffled<T>(mut all: Vec<T>) -> Vec<T> {
    let mut random = 1_u64;
    for index in (1..all.len()).rev() {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        all.swap(index, (random >> 33) as usize % (index + 1));
    }
    all
}

#[test]
fn held_bytes_are_bounded_while_a_few_messages_stay_leased() {
    for load in LOADS {
        let mut stage = Stage::new(load);
        stage.fill(|_| Vec::new());
        for lease in shuffled(stage.lease_all(GroupId::DEFAULT)) {
            stage.ack_most(lease, |_, _, _| ());
        }
        assert_eq!(stage.figure("leased"), u64::from(load.messages / load.kept_every));
        stage.check("under leases");
    }
}

#[test]
fn held_bytes_are_bounded_while_a_few_messages_are_delayed() {
    for load in LOADS {
        let mut stage = Stage::new(load);
        stage.fill(|_| Vec::new());
        for lease in shuffled(stage.lease_all(GroupId::DEFAULT)) {
            stage.ack_most(lease, |stage, lease, kept| {
                let (mut frame, mut verdicts) = (Vec::new(), Vec::new());
                let place = (stage.queue, lease);
                let request = settle_with(place, kept, Some(3_600_000), &mut frame);
                stage.store.nack(&request, at(0), &mut verdicts).expect("a live lease");
            });
        }
        assert_eq!(stage.figure("delayed"), u64::from(load.messages / load.kept_every));
        stage.check("given back with a delay");
    }
}

#[test]
fn held_bytes_are_bounded_with_eight_priorities() {
    for load in LOADS {
        // Fewer messages are settled, since the last segment of each priority has free space that
        // is held.
        let kept_every = load.kept_every / 3;
        let mut stage = Stage::new(Load { kept_every, ..load });
        stage.fill(|number| vec![Attribute::Priority((number % 8) as u8)]);
        for lease in shuffled(stage.lease_all(GroupId::DEFAULT)) {
            stage.ack_most(lease, |_, _, _| ());
        }
        stage.check("in eight priorities");
    }
}

#[test]
fn held_bytes_are_bounded_with_several_groups() {
    let mut stage = Stage::new(USUAL);
    let flags = GroupFlags::default();
    let made = stage.store.create_group(stage.queue, "other", Start::Earliest, flags, at(0));
    let (other, _) = made.expect("a valid group");
    stage.fill(|_| Vec::new());
    for group in [GroupId::DEFAULT, other] {
        for lease in shuffled(stage.lease_all(group)) {
            stage.ack_most(lease, |_, _, _| ());
        }
    }
    stage.check("by two groups");
}

/// Removes all but every hundredth of the sequences, in random order.
fn remove_most(stage: &mut Stage, sequences: &[u64]) {
    let each = |chunk: &[u64]| chunk.iter().copied().skip(1).collect::<Vec<_>>();
    let most = sequences.chunks(USUAL.kept_every as usize).flat_map(each).collect();
    for some in shuffled(most).chunks(1_000) {
        let removal = stage.store.remove(stage.queue, some.iter().copied()).expect("a queue");
        assert_eq!(removal.removed as usize, some.len());
    }
    assert_eq!(
        stage.figure("removed"),
        u64::from(USUAL.messages - USUAL.messages / USUAL.kept_every)
    );
}

#[test]
fn held_bytes_are_bounded_after_most_new_messages_were_removed() {
    let mut stage = Stage::new(USUAL);
    let sequences = stage.fill(|_| Vec::new());
    remove_most(&mut stage, &sequences);
    stage.check("removed unseen");
    let leases = stage.lease_all(GroupId::DEFAULT);
    let taken: u32 = leases.iter().map(|(_, count)| count).sum();
    assert_eq!(taken, USUAL.messages / USUAL.kept_every, "the remaining messages can be taken");
}

#[test]
fn held_bytes_are_bounded_after_most_scheduled_messages_were_cancelled() {
    let mut stage = Stage::new(USUAL);
    let sequences = stage.fill(|number| vec![Attribute::DelayMs(60_000 + u64::from(number))]);
    remove_most(&mut stage, &sequences);
    assert_eq!(stage.figure("scheduled"), u64::from(USUAL.messages / USUAL.kept_every));
    stage.check("scheduled");
    // Each turn also processes a limited number of timers of the cancelled messages.
    (0..1_000).for_each(|turn| stage.store.expire(at(1_000_000_000 * (turn + 1))));
    assert_eq!(
        stage.figure("ready"),
        u64::from(USUAL.messages / USUAL.kept_every),
        "the remaining messages are due"
    );
}

//! A checkpoint needs only a fraction of the memory of its state, whatever that consists of.
//!
//! `MESSAGES=1000000 cargo test --test queue slices -- --nocapture` prints figures for more.

use std::rc::Rc;
use std::time::Instant;

use ringway_protocol::request::{Finish, Outcome, Range};
use ringway_protocol::{Attribute, Level, QueueId, QueueName, QueueOptions};
use ringway_queue::cache::Cache;
use ringway_queue::{Payloads, Replay, StoreConfig};
use ringway_requests::words::from_json;
use ringway_workflows::words::{Ask, Start};

use crate::leases::stage::Stage;
use crate::support::sliced;

const BATCH: u32 = 100;
/// The memory that does not depend on the state: buffers, and empty stores.
const FIXED_BYTES: u64 = 2 << 20;

/// A store with one queue, and the abstracts of its changes.
struct Load {
    stage: Stage,
    queue: QueueId,
    payloads: Payloads,
    blocks: Vec<Vec<u8>>,
}

impl Load {
    fn new() -> Self {
        let mut stage = Stage::durable();
        stage.store.record_changes();
        let (level, dedup_ms) = (Level::Durable, 3_600_000);
        let queue = stage.declare("q", QueueOptions { level, dedup_ms, ..QueueOptions::default() });
        Self { stage, queue, payloads: Payloads::default(), blocks: Vec::new() }
    }

    /// Calls `act` with the first number of each batch of so many messages.
    fn repeat(&mut self, count: u32, mut act: impl FnMut(&mut Stage, QueueId, u32)) {
        for first in (0..count).step_by(BATCH as usize) {
            act(&mut self.stage, self.queue, first);
            self.stage.advance(1);
            let (mut changes, mut block) = (Vec::new(), Vec::new());
            self.stage.store.append_changes(&mut changes);
            self.payloads.write_abstract(&changes, &mut block, |_| ()).unwrap();
            self.blocks.push(block);
        }
    }

    fn put(&mut self, count: u32, attributes: impl Fn(&[u8], u64) -> Vec<Attribute<'_>>) {
        self.repeat(count, |stage, queue, first| {
            let names = Vec::from_iter((first..first + BATCH).map(|it| (format!("{it:036}"), it)));
            let all = names.iter().map(|(name, it)| attributes(name.as_bytes(), (*it).into()));
            let all = Vec::from_iter(all);
            stage.put_with(queue, &Vec::from_iter(all.iter().map(|it| ("payload", &it[..]))));
        });
    }
}

/// Compares the state after a small load, and the memory after a larger one, with a whole replay.
fn check(name: &str, fill: impl Fn(&mut Load, u32)) {
    let count = std::env::var("MESSAGES").map_or(60_000, |it| it.parse().expect("a number"));
    let config = StoreConfig::for_checkpoints(QueueOptions::default(), 1);
    let [small, large] = [4_000, count].map(|count| {
        let mut load = Load::new();
        fill(&mut load, count);
        load.blocks
    });
    sliced::checkpoint(config, &sliced::checkpoint(config, &small, 10_000), 10_000);
    let read = |at: usize, out: &mut Vec<u8>| std::io::Write::write_all(out, &large[at]);
    let [whole, sliced] = [u64::MAX, 256 << 10].map(|bytes| {
        let (replay, start) = (Replay::new(config, large.len(), &read), Instant::now());
        let write = || _ = replay.write_state(bytes, &mut |_| Ok(()), &mut |_, _| ()).unwrap();
        (allocation_counter::measure(write).bytes_max, start.elapsed())
    });
    println!("{name}: bytes and time of a whole replay {whole:?}, of slices {sliced:?}");
    assert!(whole.0 > FIXED_BYTES + whole.0 / 5, "the state is too small to tell");
    // The buffers grow with the segments, until these have their full size.
    assert!(sliced.0 <= FIXED_BYTES + whole.0 / 5);
}

#[test]
fn messages_with_keys_and_deduplication_ids() {
    check("keys and ids", |load, count| {
        load.put(count, |name, _| vec![Attribute::Key(name), Attribute::DeduplicationId(name)]);
    });
}

#[test]
fn ids_of_mixed_priorities_are_counted_as_written_while_they_leave_their_windows() {
    let config = StoreConfig::for_checkpoints(QueueOptions::default(), 1);
    for (dedup_ms, dedup_max) in [(3_600_000, 0), (3_600_000, 300), (150, 0)] {
        let mut load = Load::new();
        let usual = QueueOptions { level: Level::Durable, ..QueueOptions::default() };
        let options = QueueOptions { dedup_ms, dedup_max, ..usual };
        let queues = ["a", "b", "c", "d", "e", "f"].map(|name| load.stage.declare(name, options));
        // The puts end half way, and their ids then expire.
        for round in 0..40 {
            load.repeat(1, |stage, _, _| {
                (0..10).for_each(|_| stage.advance(1));
                let ids = Vec::from_iter((0..100).map(|id| (format!("{round} {id}"), id % 2)));
                let all = Vec::from_iter(ids.iter().map(|(id, priority)| {
                    [Attribute::Priority(*priority), Attribute::DeduplicationId(id.as_bytes())]
                }));
                for queue in queues.iter().filter(|_| round < 20) {
                    stage.put_with(*queue, &Vec::from_iter(all.iter().map(|it| ("", &it[..]))));
                }
            });
            let (blocks, mut state) = (&load.blocks, Vec::new());
            let read = |at: usize, out: &mut Vec<u8>| std::io::Write::write_all(out, &blocks[at]);
            let write = &mut |part: &[u8]| std::io::Write::write_all(&mut state, part);
            let replay = Replay::new(config, blocks.len(), &read);
            replay.write_state(u64::MAX, write, &mut |_, _| ()).unwrap();
            load.stage.store.check_checkpoint(state.len() as u64);
            load.blocks = vec![state];
        }
    }
}

#[test]
fn scheduled_messages_that_become_due_in_any_order() {
    check("delays", |load, count| {
        let batches = u64::from(count / BATCH);
        let delay = |number| Attribute::DelayMs(1 + number * 7_919 % (2 * batches));
        load.put(count, |name, number| vec![Attribute::Key(name), delay(number)]);
    });
}

#[test]
fn messages_that_wait_for_retries_or_are_leased() {
    check("retries", |load, count| {
        load.put(count, |name, _| vec![Attribute::Key(name)]);
        load.repeat(count, |stage, queue, first| {
            let (lease, _) = stage.take(queue, BATCH - 1);
            for index in (0..BATCH - 1).filter(|index| first > 10 * BATCH || index % 2 == 0) {
                stage.nack_with(queue, lease, &[(index, 1)], 1_000_000 + index);
            }
        });
    });
}

#[test]
fn instances_of_a_workflow() {
    check("instances", |load, count| {
        let (store, now) = (&mut load.stage.store, load.stage.now);
        let (queue, _) = store.declare("w.flow", None).unwrap();
        store.ask_workflow(queue, &Ask::Define("[a]\nqueue = 'q'".into()), now).unwrap();
        load.repeat(count / 10, |stage, _, first| {
            for id in (first..first + BATCH).map(|it| it.to_string()) {
                let start = Ask::Start(Start { id, ..Start::default() });
                stage.store.ask_workflow(queue, &start, stage.now).unwrap();
            }
        });
    });
}

#[test]
fn outcomes_of_jobs_with_their_results() {
    check("outcomes", |load, count| {
        let (store, now) = (&mut load.stage.store, load.stage.now);
        let cache = Rc::<Cache>::default();
        cache.set_bytes_max(1 << 40);
        store.use_cache(cache);
        // The oldest quarter is forgotten.
        let patch = from_json(&format!(r#"{{"track_ms": {}}}"#, count / 4)).unwrap();
        let (name, old) = (QueueName::new("q").unwrap(), store.definition_of(load.queue).unwrap());
        store.define(load.queue, store.resolve(&name, &old, &patch).unwrap(), now).unwrap();
        load.repeat(count / 3, |stage, queue, _| {
            stage.put(queue, &["job"; BATCH as usize]);
            let ((lease, _), outcome) = (stage.take(queue, BATCH), Outcome::Done(b"result"));
            for first in (0..BATCH).step_by(2) {
                let finish = Finish { queue, lease, range: Range { first, count: 1 }, outcome };
                let report = stage.store.report_of(&finish, stage.now).unwrap();
                stage.store.note_report(&finish, &report);
            }
            stage.ack(queue, lease, &[(0, BATCH)]);
            stage.advance(BATCH.into());
        });
    });
}

#[test]
fn many_queues() {
    check("queues", |load, count| {
        load.repeat(count.min(90_000), |stage, _, first| {
            let (queue, _) = stage.store.declare(&format!("q{first}"), None).unwrap();
            for priority in 0..3 {
                stage.put_with(queue, &[("payload", &[Attribute::Priority(priority)])]);
            }
        });
    });
}

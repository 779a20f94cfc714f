//! Random work that ends with a power cut or an error of the disk, again and again in one
//! directory.
//!
//! Each start must restore the state after one of the turns before it, and no earlier one than the
//! log has called safe. Files fill up, become checkpoints and are used again meanwhile. The faults
//! concern the writes and syncs of the log; `checkpoints` tests crashes between changes of files.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{GroupId, Level, QueueOptions, Records};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::stage::{Fault, PARTITIONS, TestPlane, fast_folder, open_archive, setting};
use crate::requests::take;
use crate::support::{at, put, record_of};

/// The queues of each partition.
const LEVELS: [(&str, Level); 2] = [("durable", Level::Durable), ("written", Level::Written)];
const QUEUES: usize = PARTITIONS * LEVELS.len();
/// Power cuts in one directory.
const CUTS_PER_SEED: u64 = 50;
/// Operations of the disk in a script.
const SCRIPT_OPERATIONS: usize = 60;
/// Bytes of a log file. The longest messages do not fit into one.
const LOG_BYTES: u64 = 8 << 10;

/// The numbers of the messages in each queue.
type State = [Range<u64>; QUEUES];

/// A seed, and how many numbers were drawn from it.
struct Random(u64, u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.1 += 1;
        xxh3_64_with_seed(&self.1.to_le_bytes(), self.0) % end
    }
}

/// One shard with its directory, and the states that a start may restore.
struct Run {
    plane: TestPlane,
    folder: TempDir,
    random: Random,
    starts: u64,
    /// The state after each turn since the last safe one. If the turn has changed a durable queue,
    /// it is safe when the journal has committed the position.
    turns: Vec<(State, Option<u64>)>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let folder = fast_folder();
        let plane = TestPlane::start_with(folder.path(), 1, 1, LOG_BYTES);
        Self { plane, folder, random: Random(seed, 0), starts: 1, turns: vec![Default::default()] }
    }

    /// Does one random step of the shard, the disk, the clock or the threads for files.
    fn step(&mut self) {
        let shard = &mut self.plane.shards[0];
        match self.random.below(16) {
            0..6 => self.turn(),
            6..13 => _ = shard.complete(),
            13 => {
                shard.now = at(shard.log.next_deadline().unwrap_or(0).max(shard.now.ns));
                shard.log.advance(&mut shard.disk, shard.now.ns);
            }
            14 => assert!(self.plane.preparing.step(), "there is room"),
            // A checkpoint syncs the log files that it refers to.
            _ if self.plane.checkpointing.step() => shard.disk.note_synced(),
            _ => {}
        }
        let shard = &self.plane.shards[0];
        let committed = shard.stores.journal().committed();
        let safe = self.turns.iter().rposition(|(_, position)| {
            shard.log.is_quiet() || position.is_some_and(|position| position <= committed)
        });
        self.turns.drain(..safe.unwrap_or(0));
    }

    /// Puts and takes some messages in queues of one level.
    fn turn(&mut self) {
        let (shard, random) = (&mut self.plane.shards[0], &mut self.random);
        let (mut state, _) = self.turns.last().expect("the safe state stays").clone();
        let (kind, now) = (random.below(2) as usize, shard.now);
        let (name, level) = LEVELS[kind];
        shard.begin_turn(|stores| {
            for _ in 0..=random.below(3) {
                let partition = random.below(PARTITIONS as u64) as usize;
                let (store, numbers) = (stores.at(partition), &mut state[2 * partition + kind]);
                let options = QueueOptions { level, ..QueueOptions::default() };
                let (queue, _) = store.declare(name, Some(options)).expect("valid options");
                // One message stays, so that no state comes twice.
                if numbers.end - numbers.start > 1 + random.below(2) {
                    take(store, queue, true, now.ns);
                    numbers.start += 1;
                } else {
                    let record = record(random.0, 2 * partition + kind, numbers.end);
                    let records = Records::parse(&record, 1).expect("a record");
                    put(store, queue, records, now).expect("there is room");
                    numbers.end += 1;
                }
            }
        });
        let position = shard.stores.journal().appended();
        self.turns.push((state, (level == Level::Durable).then_some(position)));
    }

    /// Cuts the power, starts again and checks the restored messages.
    fn restart(mut self) -> Self {
        let sector_bytes = [512, 4_096][self.random.below(2) as usize];
        let eighths = self.random.below(9);
        self.plane.shards[0].disk.cut_power(sector_bytes, || self.random.below(8) < eighths);
        drop(self.plane);
        self.starts += 1;
        let archive = open_archive(self.folder.path(), LOG_BYTES).expect("a valid directory");
        if self.starts.is_multiple_of(2) {
            archive.resume_always();
        }
        self.plane = TestPlane::start_on(archive, 1, self.starts * 100);
        let state: State = std::array::from_fn(|queue| self.numbers_in(queue));
        let is_allowed = self.turns.iter().any(|(allowed, _)| *allowed == state);
        assert!(is_allowed, "{state:?} was restored instead of one of {:?}", self.turns);
        self.turns = vec![(state, None)];
        self
    }

    /// Returns the numbers of the messages in a queue, and checks their bytes.
    fn numbers_in(&mut self, place: usize) -> Range<u64> {
        let shard = &mut self.plane.shards[0];
        let store = shard.stores.at(place / 2);
        let Ok(queue) = store.open(LEVELS[place % 2].0) else { return 0..0 };
        let (group, state) = (GroupId::DEFAULT, MessageState::Ready);
        let browse = Browse { queue, group, state, cursor: 0, limit: 100, bytes_max: 0 };
        let mut numbers = None;
        let browsed = store.browse(&browse, shard.now, |message, bytes| {
            let numbers = numbers.get_or_insert(message.sequence..message.sequence);
            assert!(bytes == record(self.random.0, place, numbers.end), "a message has changed");
            numbers.end += 1;
        });
        browsed.expect("the group is there");
        numbers.unwrap_or(0..0)
    }

    /// Works for a while with some short writes, and cuts the power.
    fn work_and_restart(mut self) -> Self {
        for _ in 0..self.random.below(16) {
            if self.random.below(8) == 0 {
                let short = Fault::Short(1 + self.random.below(600) as usize);
                self.plane.shards[0].disk.faults.push_back(short);
            }
            self.step();
        }
        // Most cuts should find a write under way.
        if self.random.below(4) > 0 {
            self.turn();
        }
        self.restart()
    }
}

impl Drop for Random {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("SEED={} repeats this failure", self.0);
        }
    }
}

/// The record of a message. Its length and its bytes follow from the arguments.
fn record(seed: u64, queue: usize, number: u64) -> Vec<u8> {
    let hash = xxh3_64_with_seed(&(number << 8 | queue as u64).to_le_bytes(), seed);
    let words_max = if hash.is_multiple_of(32) { 1_200 } else { 100 };
    record_of(&hash.to_le_bytes().repeat(1 + (hash >> 8) as usize % words_max))
}

#[test]
fn a_power_cut_takes_nothing_that_was_safe() {
    let (first, cuts) = (setting("SEED", 1), setting("CUTS", 2_000));
    for seed in first..first + cuts.div_ceil(CUTS_PER_SEED) {
        (0..CUTS_PER_SEED).fold(Run::new(seed), |run, _| run.work_and_restart());
    }
}

/// Runs the script of a seed with a fault at one operation. An error must end the process before
/// another operation begins, and a short write must be continued.
fn check_fault(seed: u64, index: usize, fault: Fault) {
    let (mut run, is_error) = (Run::new(seed), matches!(fault, Fault::Error(_)));
    let whole = (0..index).map(|_| Fault::Short(usize::MAX));
    run.plane.shards[0].disk.faults.extend(whole.chain([fault]));
    let last = if is_error { index } else { SCRIPT_OPERATIONS };
    while run.plane.shards[0].disk.operations.len() <= last {
        run.step();
    }
    if is_error {
        let shard = &mut run.plane.shards[0];
        let completed = catch_unwind(AssertUnwindSafe(|| shard.complete()));
        assert!(completed.is_err(), "the error of operation {index} is ignored");
        assert_eq!(shard.disk.operations.len(), index + 1, "an operation follows");
    }
    run.restart().work_and_restart();
}

#[test]
fn an_error_at_any_operation_takes_nothing_that_was_safe() {
    let first = setting("SEED", 1);
    for seed in first..first + setting("SCRIPTS", 1) {
        for index in 0..SCRIPT_OPERATIONS {
            let errors = [libc::EIO, libc::ENOSPC, libc::EDQUOT, libc::EFBIG, libc::EROFS];
            let faults = errors.map(Fault::Error).into_iter().chain([0, 1, 512].map(Fault::Short));
            faults.for_each(|fault| check_fault(seed, index, fault));
        }
    }
}

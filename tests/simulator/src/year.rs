//! A simulated host for the year of [`ringway_shop`]. Its clock jumps over the idle hours.

use std::cell::RefCell;
use std::rc::Rc;

use ringway_checker::chance::Chance;
use ringway_checker::clients::{ClientSide, Read};
use ringway_shards::limits::FREE_BYTES_MIN;
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::queue::trials::{Size, Trial};
use ringway_shards::storage::upkeep::STEP;
use ringway_shop::{Checked, Figures, Host, Year};

use crate::faults::Faults;
use crate::network::Network;
use crate::shards_under_test::{Data, ShardsUnderTest, Storage};
use crate::trace::Trace;

const MS: u64 = 1_000_000;
const STEP_NS: u64 = STEP.as_nanos() as u64;
/// The time of a round in which each shard has one turn.
const ROUND_NS: u64 = 4 * MS;
/// A plane is idle after so many rounds without work.
const IDLE_ROUNDS: u32 = 2;
/// A request has to be answered within so many rounds: two minutes.
const ROUNDS_MAX: u32 = 30_000;
/// The steps of the file threads in an idle time, and in the minute before a measurement.
const IDLE_STEPS: u64 = 4;
const REST_STEPS: u64 = 48;

/// Plays a year. `heap_bytes` returns the bytes that this process has allocated and not freed.
pub fn play(year: Year, shards: Option<usize>, heap_bytes: fn() -> u64) -> Checked {
    // A small shop would need months to fill a segment of the usual sizes.
    let trial = Trial::default().with(Size::SmallSegment, 8 << 10);
    // Each checkpoint is then written in slices, and compared with a whole replay.
    let slice_bytes = year.seed.is_multiple_of(3).then_some(500 * year.orders as u32);
    let trial = slice_bytes.map_or(trial, |bytes| trial.with(Size::Slice, bytes));
    trial.with(Size::MiddleSegment, 20 << 10).run(|| play_in_trial(year, shards, heap_bytes)).0
}

fn play_in_trial(year: Year, shards: Option<usize>, heap_bytes: fn() -> u64) -> Checked {
    let (mut chance, heap_before) = (Chance::new(!year.seed), heap_bytes());
    let count = shards.unwrap_or(chance.between(1, 3) as usize);
    let mut faults = Faults { stores: true, pipe_bytes: 1 << 20, ..Faults::none() };
    // The simulated buffers count as memory of the plane.
    faults.buffers.iter_mut().for_each(|buffers| *buffers = (4, buffers.1.min(16 << 10)));
    faults.storage.log_bytes = (year.orders << 7).next_power_of_two().max(8 << 10);
    faults.storage.cache_bytes = year.orders << 10;
    faults.storage.disk_bytes = FREE_BYTES_MIN + year.disk_bytes();
    let mut network = Network::new(count, count + 1, faults, chance.fork(), Trace::new(false));
    network.budget_bytes = (count as u64 + 1) * (4 << 20) + year.disk_bytes();
    let network = Rc::new(RefCell::new(network));
    let storage = Storage::Data(Box::new(Data::new(year.seed)));
    let shards = ShardsUnderTest::new(&network, Partitions::new(count.max(6), count), storage);
    let used_bytes = &|| heap_bytes().saturating_sub(heap_before);
    let (connection, samples) = Default::default();
    year.play(&mut Plane { network, shards, count, chance, used_bytes, connection, samples })
}

struct Plane<'a> {
    network: Rc<RefCell<Network>>,
    shards: ShardsUnderTest,
    count: usize,
    chance: Chance,
    used_bytes: &'a dyn Fn() -> u64,
    connection: Option<usize>,
    /// The files at some times of this day. One sample would depend on the age of the checkpoint.
    samples: Vec<Figures>,
}

impl Plane<'_> {
    fn directory(&mut self) -> &mut Data {
        self.shards.directory().expect("the plane was created with one")
    }

    /// Gives each thread a turn. Returns true if a shard has worked.
    fn round(&mut self) -> bool {
        self.network.borrow_mut().advance(ROUND_NS);
        self.network.borrow_mut().used_bytes = Some((self.used_bytes)());
        self.directory().keep_real_pauses();
        self.shards.tend_files();
        (0..self.count).fold(false, |has_worked, shard| {
            self.network.borrow_mut().progress_all(shard);
            has_worked | (!self.shards.has_stopped(shard) && self.shards.turn(shard))
        })
    }

    /// Lets the clock jump so many times, and the plane finish its work after each.
    fn idle(&mut self, jumps: u64, jump_ns: u64) -> Checked {
        for _ in 0..jumps {
            self.network.borrow_mut().advance(jump_ns);
            let rests = (0..ROUNDS_MAX).any(|_| (0..IDLE_ROUNDS).all(|_| !self.round()));
            rests.then_some(()).ok_or("the plane never becomes idle")?;
        }
        Ok(())
    }

    fn sample(&mut self) {
        let archive = self.directory().archive();
        let logs: u64 = archive.logs().iter().map(|log| log.length()).sum();
        let figures = Figures::of_directory(self.directory().path());
        self.samples.push(Figures { start: figures.checkpoint + logs, ..figures });
    }

    fn disconnect(&mut self) {
        self.connection.take().into_iter().for_each(|it| self.network.borrow_mut().close(it));
    }
}

impl Host for Plane<'_> {
    fn connect(&mut self) -> Checked {
        self.disconnect();
        // The directory draws this limit at each start, which would make the months differ.
        let abstracts_bytes = self.network.borrow().budget_bytes / 16;
        self.directory().archive().limit_abstracts(abstracts_bytes as usize);
        self.connection = self.network.borrow_mut().connect(self.chance.below(self.count));
        Ok(())
    }

    fn send(&mut self, bytes: &[u8]) -> Checked {
        let connection = self.connection.ok_or("there is no connection")?;
        let written = self.network.borrow_mut().write(connection, bytes);
        (written == bytes.len()).then_some(()).ok_or_else(|| "the server does not read".into())
    }

    fn receive(&mut self, bytes: &mut Vec<u8>) -> Checked {
        let connection = self.connection.ok_or("there is no connection")?;
        for _ in 0..ROUNDS_MAX {
            self.round();
            match self.network.borrow_mut().read(connection, usize::MAX) {
                Read::Bytes(more) => bytes.extend(more),
                Read::Nothing => continue,
                Read::End { .. } | Read::Reset { .. } => return Err("the connection ends".into()),
            }
            return Ok(());
        }
        Err("the server is silent".into())
    }

    fn now_ms(&self) -> u64 {
        self.network.borrow().now_ns() / MS
    }

    fn pass(&mut self, ms: u64) -> Checked {
        self.idle(IDLE_STEPS, ms * MS / IDLE_STEPS).map(|()| self.sample())
    }

    fn set_wall_ahead(&mut self, seconds: i64) -> Checked {
        self.network.borrow_mut().set_wall(1_000 * seconds);
        Ok(())
    }

    fn restart(&mut self, crashes: bool) -> Checked {
        (0..self.chance.below(6)).for_each(|_| _ = self.round());
        self.disconnect();
        if !crashes {
            self.shards.stop();
            let stops = (0..ROUNDS_MAX).any(|_| !self.round() && self.shards.have_stopped());
            stops.then_some(()).ok_or("the plane does not stop")?;
        }
        let has_power = self.chance.once_in(2);
        self.network.borrow_mut().crash(has_power);
        self.network.borrow_mut().advance(STEP_NS);
        self.shards.restart(has_power);
        Ok(())
    }

    fn measure(&mut self) -> Checked<Figures> {
        self.disconnect();
        self.idle(REST_STEPS, 60_000 * MS / REST_STEPS)?;
        self.network.borrow_mut().forget_connections();
        self.sample();
        let all = std::mem::take(&mut self.samples);
        let mean = |of: fn(&Figures) -> u64| all.iter().map(of).sum::<u64>() / all.len() as u64;
        Ok(Figures {
            memory: (self.used_bytes)(),
            disk: mean(|it| it.disk),
            checkpoint: mean(|it| it.checkpoint),
            start: mean(|it| it.start),
        })
    }
}

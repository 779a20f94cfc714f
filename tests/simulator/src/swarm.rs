//! Swarm testing: a seed switches on only a few features and faults, fixes the habits of its
//! clients, and shrinks internal sizes. So a run stays in a rare state long enough to test it.

use ringway_checker::chance::{Chance, Rate};
use ringway_checker::clients::queues::Feature;
use ringway_checker::clients::worker::Habits;
use ringway_shards::queue::trials::{FastPath, Size, State, Trial};

use crate::faults::Faults;
use crate::reach;

/// The values of each size, down to its minimum. Segments come in pairs.
const SEGMENTS: [[u32; 2]; 3] = [[64, 256], [256, 2 << 10], [1 << 10, 8 << 10]];
const SIZES: [(Size, &[u32]); 8] = [
    (Size::SeriesBytes, &[1, 300, 2_000]),
    (Size::SeriesTakes, &[1, 3, 16]),
    (Size::ReadAhead, &[1, 500, 4_000]),
    (Size::PlannedRuns, &[1, 4]),
    (Size::Block, &[1, 300]),
    (Size::Extent, &[1, 2_000]),
    (Size::RingSlots, &[2, 4]),
    (Size::RingBatch, &[1, 1_000]),
];

/// A cache that only the memory budget of its shard limits.
const PLENTY_BYTES: u64 = 1 << 30;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Hardship {
    /// Those of the network, the kernel and the clocks that the seed has drawn.
    World,
    /// Those of reads, syncs and checkpoints.
    Disk,
    Restarts,
    ShortMemory,
    FullDisk,
}

/// What a seed has chosen.
#[derive(Clone, Debug)]
pub(crate) struct Swarm {
    pub features: Vec<Feature>,
    pub habits: Habits,
    pub has_uploads: bool,
    pub has_workflows: bool,
    /// Whether pools refuse jobs and freeze.
    pub has_pools: bool,
    has_users: bool,
    /// The cache of the data directory, if there is one.
    cache_bytes: Option<u64>,
    hardships: Vec<Hardship>,
    sizes: Vec<(Size, u32)>,
    pub without: Vec<FastPath>,
    /// Whether the plane finishes all work after each step of a client: see [`crate::compare`].
    pub is_in_step: bool,
    /// Whether it finishes all work after each generated request, to judge the refused ones.
    pub judges_refusals: bool,
}

impl Swarm {
    /// Even seeds are left to chance. Odd ones aim at each pair of a fast path and a state in turn,
    /// since chance alone needs thousands of seeds for some of these.
    pub fn draw(seed: u64) -> Self {
        let chance = &mut Chance::new(seed.rotate_left(32) ^ 1);
        let mut swarm = Self::by_chance(chance);
        if let Some((path, state)) = reach::aim_of(seed) {
            swarm.features.truncate(1);
            swarm.without.clear();
            swarm.aim_at_path(path);
            swarm.aim_at_state(state, chance);
        }
        if chance.once_in(3) {
            swarm.sizes.push((Size::Slice, chance.pick(&[1, 5_000, 50_000])));
        }
        swarm.has_pools = chance.once_in(8);
        swarm
    }

    /// Draws the world for generated requests. Most seeds store their queues.
    pub fn for_requests(seed: u64) -> Self {
        let chance = &mut Chance::new(seed.rotate_left(32) ^ 2);
        let mut swarm = Self { features: Vec::new(), ..Self::by_chance(chance) };
        if chance.once_in(3) {
            swarm.sizes.push((Size::Slice, chance.pick(&[1, 5_000, 50_000])));
        }
        swarm.judges_refusals = chance.once_in(3) && !seed.is_multiple_of(3);
        if swarm.judges_refusals {
            swarm.hardships.retain(|it| !matches!(it, Hardship::World | Hardship::Disk));
        }
        if chance.once_in(2) {
            swarm.sizes.push((Size::Step, chance.pick(&[1, 2, 8])));
        }
        swarm
    }

    fn by_chance(chance: &mut Chance) -> Self {
        use Hardship::{Disk, FullDisk, Restarts, ShortMemory, World};
        let mut sizes = Vec::new();
        if !chance.once_in(4) {
            let segments = [Size::SmallSegment, Size::MiddleSegment];
            sizes.extend(segments.into_iter().zip(chance.pick(&SEGMENTS)));
        }
        for (size, values) in chance.few(&SIZES, 4) {
            sizes.push((size, chance.pick(values)));
        }
        let most_off = chance.pick(&[0, 0, 0, 4]);
        Self {
            features: chance.few(Feature::ALL, 4),
            habits: Habits::draw(chance),
            has_uploads: chance.once_in(5),
            has_workflows: chance.once_in(10),
            has_pools: false,
            has_users: chance.once_in(3),
            cache_bytes: chance.pick(&[
                None,
                Some(0),
                Some(20 << 10),
                Some(PLENTY_BYTES),
                Some(PLENTY_BYTES),
            ]),
            hardships: chance.few(&[World, Disk, Restarts, Restarts, ShortMemory, FullDisk], 3),
            sizes,
            without: chance.few(FastPath::ALL, most_off),
            is_in_step: false,
            judges_refusals: false,
        }
    }

    fn aim_at_path(&mut self, path: FastPath) {
        use FastPath::*;
        let habits = &mut self.habits;
        habits.acknowledged &= !matches!(path, AckSeries | AckPiece | AckWhole | BusyKeys);
        match path {
            PutSeries => habits.put_messages = 1,
            TakeSeries | AckSeries | ForwardSeries => {
                (habits.take_messages, habits.depth) = (1, habits.depth.max(8));
            }
            AckPiece | AckWhole => (habits.take_messages, habits.settles_singly) = (5, false),
            HeldKeys => self.features.push(Feature::Keys),
            BusyKeys => {
                (habits.backlog, habits.put_messages, habits.depth) = (1_000, 50, 8);
                self.features.push(Feature::FewKeys);
            }
            TenantsTogether => {
                (habits.take_messages, habits.backlog, habits.put_messages) = (128, 1_000, 50);
                (habits.filler_bytes_max, habits.fails) = (100, Rate(400_000));
                self.features.push(Feature::Tenants);
            }
            _ => {}
        }
        if matches!(path, HeldKeys | TenantsTogether) {
            self.cache_bytes = self.cache_bytes.and(Some(PLENTY_BYTES));
            self.hardships.clear();
        }
    }

    fn aim_at_state(&mut self, state: State, chance: &mut Chance) {
        let mut meet = |hardship| {
            self.hardships.push(hardship);
            self.cache_bytes.get_or_insert(PLENTY_BYTES);
        };
        match state {
            State::OnDisk => self.cache_bytes = Some(0),
            State::Compacted => {
                (self.cache_bytes, self.habits.fails) = (None, Rate(400_000));
                // Records that leave much of their segments empty are compacted before any take.
                let (small, filler) = chance.pick(&[(1 << 10, 100), (1 << 10, 100), (64, 600)]);
                self.sizes.extend([(Size::SmallSegment, small), (Size::MiddleSegment, 2 * small)]);
                self.habits.filler_bytes_max = filler;
                // Expired messages leave holes in front of the consumers.
                self.features.extend(chance.once_in(2).then_some(Feature::MessageTtl));
            }
            State::Replayed | State::TakenOver => meet(Hardship::Restarts),
            State::MemoryShort => meet(Hardship::ShortMemory),
            State::DiskFull => meet(Hardship::FullDisk),
            State::Users => self.has_users = true,
            _ => {}
        }
    }

    /// Keeps only what gives the same replies in each run, with and without a fast path.
    pub fn in_step(mut self) -> Self {
        // Two runs write checkpoints at different times, which round delays to milliseconds.
        let may_restart = !self.features.contains(&Feature::Delays);
        self.hardships.retain(|it| *it == Hardship::Restarts && may_restart);
        if self.depends_on_reads() {
            self.hardships.clear();
            self.cache_bytes = self.cache_bytes.and(Some(PLENTY_BYTES));
        }
        // Other messages pass a suspect whose record has to be read.
        if self.is_cold() {
            self.habits.lingers = Rate::NEVER;
        }
        // A waiting take pauses for a millisecond if its payload was evicted before it was written,
        // or was appended to a segment that a start has left on the disk.
        self.habits.waits &= !self.is_cold();
        (self.habits.strays, self.habits.withdraws) = (Rate::NEVER, false);
        // Other paths move the ends of series, so neither run has any where these ends matter.
        let without = Vec::from_iter(Some(FastPath::TakeSeries).filter(|it| self.may_differ(*it)));
        Self { without, has_workflows: false, has_pools: false, is_in_step: true, ..self }
    }

    /// Returns true if results may differ once payloads are read: a take of several messages may
    /// end wherever a window does, and a dead letter is made a moment later.
    pub fn depends_on_reads(&self) -> bool {
        self.habits.take_messages > 1
            || self.is_mortal()
            || self.features.contains(&Feature::DeadLetters)
    }

    /// Returns true if the manual allows other results without a path. The checker judges these.
    pub fn may_differ(&self, path: FastPath) -> bool {
        match path {
            // A large take has no strict turns.
            FastPath::TenantsTogether => true,
            // An expired message frees its key after the series, as after a take of several.
            FastPath::TakeSeries => {
                self.is_mortal()
                    && self.features.iter().any(|it| matches!(it, Feature::Keys | Feature::FewKeys))
            }
            // It passes messages that have just expired, or that are too long for the take.
            // It also reads less, so another one of several takes may have to wait for the disk.
            FastPath::BusyKeys => {
                self.is_mortal()
                    || self.habits.take_bytes > 0
                    || self.habits.depth > 1 && self.is_cold()
            }
            _ => false,
        }
    }

    fn is_cold(&self) -> bool {
        self.cache_bytes.is_some_and(|bytes| bytes < PLENTY_BYTES || !self.hardships.is_empty())
    }

    pub fn is_mortal(&self) -> bool {
        self.features.iter().any(|it| matches!(it, Feature::MessageTtl | Feature::QueueTtl))
    }

    pub fn trial(&self) -> Trial {
        let trial = self.without.iter().copied().fold(Trial::default(), Trial::without);
        self.sizes.iter().fold(trial, |trial, (size, value)| trial.with(*size, *value))
    }

    /// Returns its world, which has some of the faults that were drawn.
    pub fn world(&self, drawn: &Faults) -> Faults {
        let has = |hardship| self.hardships.contains(&hardship);
        let rate = |hardship, rate| if has(hardship) { Rate(rate) } else { Rate::NEVER };
        let mut storage = if has(Hardship::Disk) { drawn.storage } else { drawn.storage.calm() };
        storage.cache_bytes = self.cache_bytes.unwrap_or(storage.cache_bytes);
        // Narrow pipes would let no backlog and no series come about.
        let Faults { pipe_bytes, buffers, .. } = Faults::none();
        let world = Faults {
            stores: self.cache_bytes.is_some(),
            has_users: self.has_users,
            storage,
            crash: rate(Hardship::Restarts, 1_000),
            disk_error: if has(Hardship::Disk) { drawn.disk_error } else { Rate::NEVER },
            short_memory: rate(Hardship::ShortMemory, 1_000_000),
            full_disk: rate(Hardship::FullDisk, 2_000),
            pipe_bytes,
            buffers,
            ..if has(Hardship::World) { drawn.clone() } else { Faults::none() }
        };
        if self.is_in_step || self.judges_refusals {
            Faults { delay_ns_max: 0, pipe_bytes: 4 << 20, ..world }
        } else {
            world
        }
    }
}

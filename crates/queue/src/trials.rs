//! Lets tests switch fast paths off, shrink internal sizes, and count what they have reached.
//!
//! A [`Trial`] holds for one thread, which runs all shards of a simulation. In a release build
//! [`ARE_BUILT`] is false: all paths are on, all sizes are constants, and nothing is counted.

use std::cell::Cell;
use std::ops::BitOr;

/// Whether trials have any effect.
pub const ARE_BUILT: bool = cfg!(any(debug_assertions, feature = "trials"));

macro_rules! listed {
    ($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        pub enum $name { $($(#[$doc])* $variant,)* }

        impl $name {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$variant),*];
        }
    };
}

listed! {
    /// A second implementation of a request, for a frequent case.
    FastPath {
        /// Single puts that have arrived together are stored as a batch.
        PutSeries,
        /// Single takes that have arrived together are selected at once.
        TakeSeries,
        /// Single acknowledgements that have arrived together change their segment once.
        AckSeries,
        /// Such requests travel to another shard as one entry.
        ForwardSeries,
        /// Puts, takes and settlements of another shard open the batch of replies only once.
        UsualRequests,
        /// Their replies find their connection only once.
        UsualReplies,
        /// A batch without attributes is appended without placing each record.
        PlainPut,
        /// A take of adjacent new messages needs no selection.
        OnlyRun,
        /// The acknowledgement of a whole lease of adjacent messages.
        AckPiece,
        /// The acknowledgement of any other whole lease.
        AckWhole,
        /// Messages that already hold their keys are taken without examining them.
        HeldKeys,
        /// Messages of busy keys are set aside without reading their records.
        BusyKeys,
        /// A large take gets several messages of a tenant in one turn.
        TenantsTogether,
    }
}

listed! {
    /// A state in which a fast path can go wrong.
    State {
        /// A segment of the messages is cold. For a put, the oldest segment of its queue counts.
        OnDisk,
        /// Such a segment is in memory, and was compacted.
        Compacted,
        /// Such a segment was restored from a data directory.
        Replayed,
        /// Such a segment was built by a standby.
        TakenOver,
        /// The shard is short of memory.
        MemoryShort,
        /// The disk is full.
        DiskFull,
        /// The request comes from another shard.
        Forwarded,
        /// The server has users.
        Users,
    }
}

listed! {
    /// An internal size that a trial can shrink, so that kilobytes cross its borders.
    Size {
        /// Bytes of the smallest segments.
        SmallSegment,
        /// Bytes of the middle ones, which must be more. Only long records then get large ones.
        MiddleSegment,
        /// Bytes of a series.
        SeriesBytes,
        /// Takes of a series.
        SeriesTakes,
        /// Bytes that a reader has in windows ahead of it.
        ReadAhead,
        /// Runs of its plan.
        PlannedRuns,
        /// Bytes of a block with one checksum.
        Block,
        /// Bytes of an extent.
        Extent,
        /// Batches in the ring between two shards.
        RingSlots,
        /// Bytes of such a batch.
        RingBatch,
        /// Bytes of a slice of a checkpoint. The result is then compared with a whole replay.
        Slice,
        /// Leases, messages or timers that one call handles of work that takes several turns.
        Step,
    }
}

/// A set of states.
#[derive(Clone, Copy, Default, Debug)]
pub struct States(u8);

/// How the code on a thread differs from a release build.
#[derive(Clone, Copy, Default, Debug)]
pub struct Trial {
    /// A bit for each fast path that is off.
    off: u32,
    /// 0 stands for the usual size.
    sizes: [u32; Size::ALL.len()],
}

/// How often each fast path has run in each state. The last column counts all of its runs.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Reached(Table<u64>);

type Table<T> = [[T; State::ALL.len() + 1]; FastPath::ALL.len()];

thread_local! {
    static OFF: Cell<u32> = const { Cell::new(0) };
    static SIZES: [Cell<u32>; Size::ALL.len()] = const { [const { Cell::new(0) }; _] };
    /// The states of the shard that has its turn; `None` while nothing is counted.
    static STATES: Cell<Option<States>> = const { Cell::new(None) };
    static COUNTS: Table<Cell<u64>> = const { [const { [const { Cell::new(0) }; _] }; _] };
}

impl FastPath {
    /// Returns false if the general path has to be used instead.
    #[inline(always)]
    pub fn is_on(self) -> bool {
        !ARE_BUILT || OFF.get() & 1 << self as u32 == 0
    }

    /// Counts a run of a path that does not look at stored messages.
    #[inline(always)]
    pub fn note(self) {
        self.note_in(States::default);
    }

    /// Counts a run in the states of its shard and of its messages.
    #[inline(always)]
    pub(crate) fn note_in(self, of_messages: impl FnOnce() -> States) {
        if ARE_BUILT && let Some(of_shard) = STATES.get() {
            self.count(of_shard, of_messages);
        }
    }

    #[cold]
    #[inline(never)]
    fn count(self, of_shard: States, of_messages: impl FnOnce() -> States) {
        let columns = u32::from((of_shard | of_messages()).0) | 1 << State::ALL.len();
        COUNTS.with(|counts| {
            for (column, count) in counts[self as usize].iter().enumerate() {
                count.update(|it| it + u64::from(columns >> column & 1));
            }
        });
    }
}

impl State {
    /// Returns the set with this state if it holds, and otherwise the empty one.
    pub(crate) fn when(self, holds: bool) -> States {
        States(u8::from(holds) << self as u8)
    }

    /// Says whether the shard that has its turn is in this state.
    #[inline(always)]
    pub fn set(self, holds: bool) {
        if ARE_BUILT && let Some(States(bits)) = STATES.get() {
            STATES.set(Some(States(bits & !self.when(true).0) | self.when(holds)));
        }
    }
}

impl BitOr for States {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl Size {
    /// Returns the size of the trial, or else the usual one.
    #[inline(always)]
    pub fn or(self, usual: usize) -> usize {
        match if ARE_BUILT { SIZES.with(|sizes| sizes[self as usize].get()) } else { 0 } {
            0 => usual,
            size => size as usize,
        }
    }
}

/// Returns the share of a long piece of work that one call does.
#[inline(always)]
pub(crate) fn step(usual: u32) -> u32 {
    Size::Step.or(usual as usize) as u32
}

impl Trial {
    /// Switches a fast path off.
    pub fn without(self, path: FastPath) -> Self {
        Self { off: self.off | 1 << path as u32, ..self }
    }

    /// Shrinks a size.
    pub fn with(mut self, size: Size, value: u32) -> Self {
        self.sizes[size as usize] = value;
        self
    }

    /// Runs a test, which must create and drop its own stores. Also returns what it has reached.
    pub fn run<T>(self, test: impl FnOnce() -> T) -> (T, Reached) {
        let take_counts =
            || COUNTS.with(|it| it.each_ref().map(|it| it.each_ref().map(Cell::take)));
        self.begin(Some(States::default()));
        take_counts();
        let outcome = test();
        Self::default().begin(None);
        (outcome, Reached(take_counts()))
    }

    /// Switches off the fast paths that the variable `WITHOUT_FAST_PATHS` lists, to measure what
    /// they gain in a real server.
    pub fn follow_environment() {
        if ARE_BUILT && let Ok(names) = std::env::var("WITHOUT_FAST_PATHS") {
            let named = |name| FastPath::ALL.iter().find(|it| format!("{it:?}") == name);
            let paths = names.split_whitespace().map(|it| *named(it).expect("a known fast path"));
            paths.fold(Self::default(), Self::without).begin(None);
        }
    }

    fn begin(self, states: Option<States>) {
        OFF.set(self.off);
        SIZES.with(|sizes| sizes.iter().zip(self.sizes).for_each(|(it, size)| it.set(size)));
        STATES.set(states);
    }
}

impl Reached {
    /// Returns how often a path has run in a state, or at all.
    pub fn count(&self, path: FastPath, state: Option<State>) -> u64 {
        self.0[path as usize][state.map_or(State::ALL.len(), |it| it as usize)]
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        let pairs = self.0.as_flattened_mut().iter_mut().zip(other.0.as_flattened());
        pairs.for_each(|(sum, count)| *sum += count);
    }
}

//! Compares a window with a list of ids, and measures its memory and speed.

use proptest::prelude::*;
use std::collections::HashSet;
use std::time::Instant;

use super::*;

#[derive(Clone, Debug)]
enum Op {
    Put { id: u16 },
    PutMany { ids: u16 },
    PutBatch { ids: Vec<u16>, refused: bool },
    Pass { ms: u64 },
    Forget { budget: usize },
    SetLimits { window_ms: u64, entries_max: u32 },
}

fn op() -> impl Strategy<Value = Op> {
    let limits = || (1_u64..5_000, prop_oneof![0_u32..20, 0_u32..3_000]);
    prop_oneof![
        8 => (0_u16..40).prop_map(|id| Op::Put { id }),
        3 => (0_u16..1_500).prop_map(|ids| Op::PutMany { ids }),
        6 => (prop::collection::vec(0_u16..400, 1..30), any::<bool>())
            .prop_map(|(ids, refused)| Op::PutBatch { ids, refused }),
        4 => (0_u64..2_000).prop_map(|ms| Op::Pass { ms }),
        2 => (0_usize..3_000).prop_map(|budget| Op::Forget { budget }),
        1 => limits().prop_map(|(window_ms, entries_max)| Op::SetLimits {
            window_ms,
            entries_max,
        }),
    ]
}

/// A window, and a model that stores every id. The model removes ids outside of the window
/// immediately.
struct Pair {
    window: Window,
    model: Vec<(Vec<u8>, u64, u64)>,
    limits: (u64, u32),
    now_ms: u64,
    sequence: u64,
}

impl Pair {
    fn put(&mut self, id: &[u8]) {
        let digest = self.window.digest(id);
        let expected = self.model.iter().find(|entry| entry.0 == id).map(|entry| entry.1);
        assert_eq!(self.window.find(digest, self.now_ms), expected);
        if expected.is_none() {
            self.sequence += 3;
            assert!(self.window.note(&[digest], self.now_ms));
            self.window.answer(1, self.sequence, self.now_ms);
            self.model.push((id.into(), self.sequence, self.now_ms));
            self.forget();
        }
    }

    /// Adds either all ids or none.
    fn put_batch(&mut self, ids: Vec<Vec<u8>>, refused: bool) {
        let digests: Vec<Digest> = ids.iter().map(|id| self.window.digest(id)).collect();
        let mut known: HashSet<&Vec<u8>> = self.model.iter().map(|entry| &entry.0).collect();
        let is_new = ids.iter().all(|id| known.insert(id));
        assert_eq!(self.window.note(&digests, self.now_ms), is_new);
        if !is_new || refused {
            return self.window.withdraw();
        }
        self.window.answer(ids.len(), self.sequence + 1, self.now_ms);
        for id in ids {
            self.sequence += 1;
            self.model.push((id, self.sequence, self.now_ms));
        }
        self.forget();
    }

    fn forget(&mut self) {
        let (window_ms, entries_max) = self.limits;
        let surplus = self.model.len().saturating_sub(entries_max as usize);
        self.model.drain(..surplus);
        self.model.retain(|entry| self.now_ms - entry.2 < window_ms);
    }
}

fn check(first: u64, ops: Vec<Op>) {
    let limits = (1_000, 1_000);
    let mut window = Window::new(7, limits.0, limits.1);
    window.history = History::new(first);
    let mut pair = Pair { window, model: Vec::new(), limits, now_ms: 0, sequence: 0 };
    for op in ops {
        match op {
            Op::Put { id } => pair.put(&id.to_le_bytes()),
            // These ids are long, and new to the window.
            Op::PutMany { ids } => {
                let from = pair.sequence;
                let id = |id| format!("an id, {from}, {id}").into_bytes();
                pair.put_batch((0..ids).map(id).collect(), false);
            }
            Op::PutBatch { ids, refused } => {
                pair.put_batch(ids.iter().map(|id| id.to_le_bytes().into()).collect(), refused);
            }
            Op::Pass { ms } => {
                pair.now_ms += ms;
                pair.forget();
            }
            Op::Forget { budget } => {
                let mut left = budget;
                pair.window.forget_old(pair.now_ms, &mut left);
                let more = pair.window.next_forget_ms().is_some_and(|at| at <= pair.now_ms);
                assert!(left == 0 || !more, "it does what it may");
                let surplus = pair.window.len() - pair.model.len();
                assert!(more || surplus < 1_024, "at most a chunk is behind");
            }
            Op::SetLimits { window_ms, entries_max } => {
                pair.window.set_limits(window_ms, entries_max, pair.now_ms);
                pair.limits = (window_ms, entries_max);
                pair.forget();
            }
        }
        assert!(pair.window.len() >= pair.model.len());
    }
    while let Some(at_ms) = pair.window.next_forget_ms() {
        pair.now_ms = pair.now_ms.max(at_ms);
        pair.window.forget_old(pair.now_ms, &mut 1_000);
    }
    assert!(pair.window.is_empty());
    let bytes = pair.window.heap_bytes();
    assert!(bytes < 4 << 10, "an emptied window has {bytes} bytes");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn a_window_is_a_list_of_ids(
        // The lowest bits of numbers repeat every 2^23 ids.
        first in prop_oneof![Just(0), Just((1 << 23) - 700), Just((1 << 32) - 700)],
        ops in prop::collection::vec(op(), 1..120),
    ) {
        check(first, ops);
    }
}

#[test]
fn a_seed_decides_what_an_id_is_known_by() {
    let digest = |seed, id: &[u8]| Window::new(seed, 1, 1).digest(id);
    for length in [0, 1, 16, 17, 200, 1_000] {
        let id = vec![5; length];
        assert_eq!(digest(1, &id), digest(1, &id));
        assert_ne!(digest(1, &id), digest(2, &id));
    }
}

#[test]
fn memory_is_small_and_goes_back() {
    let mut window = Window::new(1, 1_000, 1_000_000);
    assert!(window.heap_bytes() < 256, "a new window has {} bytes", window.heap_bytes());
    for number in 0..200_000_u64 {
        assert!(window.note(&[window.digest(&number.to_le_bytes())], number / 1_000));
        window.answer(1, number, number / 1_000);
    }
    let each = window.heap_bytes() as f64 / 200_000.0;
    assert!(each < 56.0, "{each} bytes an id");
    window.forget_old(2_000, &mut 200_000);
    assert!(window.is_empty() && window.heap_bytes() < 4 << 10, "{} bytes", window.heap_bytes());
}

/// Prints the cost of a window with a million ids, including one clock reading for each batch. Run
/// it with `cargo test --release --package ringway-shards --lib dedup -- --ignored --nocapture`.
#[test]
#[ignore = "takes seconds, and its figures mean something in release only"]
fn a_million_ids() {
    const COUNT: u64 = 1_000_000;
    let mut window = Window::new(1, 1_000_000, COUNT as u32);
    let mut first = 0;
    for (name, batch) in [("filling", 1), ("full", 1), ("full", 256), ("full", 256)] {
        let mut calls = hdrhistogram::Histogram::<u64>::new(3).expect("three digits");
        let mut digests = Vec::new();
        let mut begun = Instant::now();
        for from in (first..first + COUNT).step_by(batch) {
            let ids = (from..from + batch as u64).map(u128::from);
            digests.extend(ids.map(|id| window.digest(&id.to_le_bytes())));
            if batch > 1 {
                digests.iter().for_each(|digest| window.prefetch(*digest));
            }
            assert!(window.note(&digests, 0), "all of them are new");
            window.answer(batch, from, 0);
            digests.clear();
            let end = Instant::now();
            calls.record((end - begun).as_nanos() as u64).expect("it grows as needed");
            begun = end;
        }
        first += 2 * COUNT;
        let each = |ns: f64| ns / batch as f64;
        println!(
            "{name:8} batches of {batch:3}: mean {:6.1} ns, p50 {:6.1} ns an id; \
             the longest {:.1} us; {:.1} B an id",
            each(calls.mean()),
            each(calls.value_at_quantile(0.5) as f64),
            calls.max() as f64 / 1e3,
            window.heap_bytes() as f64 / window.len() as f64,
        );
        assert!((COUNT..COUNT + 2_048).contains(&(window.len() as u64)));
    }
}

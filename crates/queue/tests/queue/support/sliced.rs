//! A series of checkpoints, each of which is written in slices from the one before.

use std::collections::BTreeMap;

use ringway_protocol::Rejection;
use ringway_protocol::record::first;
use ringway_queue::cache::Key;
use ringway_queue::trials::{Size, Trial};
use ringway_queue::{Payload, Payloads, Replay, Store, StoreConfig, fill_in};

/// Returns the parts of the state after some changes. Panics if a whole replay has another state.
pub fn checkpoint(config: StoreConfig, blocks: &[Vec<u8>], slice_bytes: u32) -> Vec<Vec<u8>> {
    let read = |at: usize, out: &mut Vec<u8>| std::io::Write::write_all(out, &blocks[at]);
    let (replay, mut parts) = (Replay::new(config, blocks.len(), &read), Vec::new());
    let write = &mut |part: &[u8]| {
        parts.push(part.to_vec());
        Ok(())
    };
    let trial = Trial::default().with(Size::Slice, slice_bytes);
    trial
        .run(|| replay.write_state(slice_bytes.into(), write, &mut |_, _| ()))
        .0
        .expect("they fit");
    parts
}

/// The last checkpoint, the changes after it, and all records.
#[derive(Default)]
pub struct Sliced {
    blocks: Vec<Vec<u8>>,
    payloads: Payloads,
    records: BTreeMap<(Key, u64), Vec<u8>>,
    entries: usize,
}

impl Sliced {
    /// Adds the changes of an entry, or their abstract.
    pub fn add(&mut self, changes: Vec<u8>) {
        let mut outlined = Vec::new();
        let keep = |Payload { run, mut bytes }: Payload<'_>| {
            for sequence in (run.first..).take(run.count as usize) {
                let (_, rest) = first(bytes).expect("a record");
                let record = &bytes[..bytes.len() - rest.len()];
                self.records.insert((run.key, sequence), record.to_vec());
                bytes = rest;
            }
        };
        self.payloads.write_abstract(&changes, &mut outlined, keep).expect("they are valid");
        self.entries += 1;
        self.blocks.push(if self.entries.is_multiple_of(3) { changes } else { outlined });
    }

    /// Now and then writes a checkpoint, and returns a store that has restored it.
    pub fn restore_if_due(&mut self, config: StoreConfig) -> Option<Store> {
        if self.blocks.len() < 24 {
            return None;
        }
        self.blocks =
            checkpoint(config, &self.blocks, [1, 1, 3_000, 20_000][self.records.len() % 4]);
        super::standby::compare(|| Store::new(config), &self.blocks);
        let (mut store, mut filled) = (Store::new(config), Vec::new());
        let outcome = fill_in(&self.blocks.concat(), &mut filled, usize::MAX, |run, out| {
            let sequences = (run.first..).take(run.count as usize);
            sequences.for_each(|at| out.extend_from_slice(&self.records[&(run.key, at)]));
            Ok::<(), Rejection>(())
        });
        outcome.and_then(|_| store.apply(&filled)).expect("the state fits an empty store");
        Some(store)
    }
}

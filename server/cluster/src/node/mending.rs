//! Fetches damaged blocks of payloads from the other hosts, one block after the other.
//!
//! The host takes part in its cluster meanwhile. It leaves only if it needs a place again that no
//! other host could replace. A place that only the daily verification finds may have no message
//! that is still needed.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ringway_shards::storage::StorageError;
use ringway_shards::storage::archive::DamagedBlock;

use super::Node;
use crate::jobs::Job;
use crate::limits::{MENDING_ROUNDS, NEEDED_AGAIN_TICKS, REPEAT_TICKS};
use crate::refusals;
use crate::wire::{Body, Payloads};

#[derive(Debug, Default)]
pub struct Mending {
    /// The place that is being mended, and its blocks that are still damaged.
    place: Option<(PathBuf, u64)>,
    blocks: Vec<DamagedBlock>,
    /// Whether a worker has a job for it.
    is_busy: bool,
    /// When the other hosts were last asked for the last block, and how often.
    asked: (u64, u32),
    /// The places that could not be mended lately, and when.
    failed: BTreeMap<(PathBuf, u64), u64>,
}

impl Mending {
    pub fn is_under_way(&self) -> bool {
        self.place.is_some()
    }
}

impl Node {
    /// Begins with the next damaged place, or asks for its next block.
    pub(super) fn mend(&mut self) {
        if self.mending.is_busy {
            return;
        }
        let Some(block) = self.mending.blocks.last() else {
            self.mending.place = self.config.archive.next_unmended();
            self.mending.is_busy = self.mending.place.is_some();
            return self.output.jobs.extend(self.mending.place.clone().map(Job::Examine));
        };
        let (asked_at, rounds) = self.mending.asked;
        let others = || self.roster.members.iter().map(|it| it.id).filter(|id| *id != self.id());
        if rounds > 0 && self.now - asked_at < REPEAT_TICKS
            || !others().any(|id| self.is_reachable(id))
        {
            return;
        }
        if rounds == MENDING_ROUNDS {
            return self.give_up_mending();
        }
        let fetch = Body::Fetch(Payloads::named(block.partition, block.run));
        self.mending.asked = (self.now, rounds + 1);
        self.send_to_members(&fetch);
    }

    /// Continues with the damaged blocks at the place, or with `None` if no payload is there.
    pub(super) fn examined(&mut self, blocks: Option<Vec<DamagedBlock>>) {
        (self.mending.is_busy, self.mending.asked) = (false, (0, 0));
        match blocks {
            Some(blocks) => self.mending.blocks = blocks,
            None => self.give_up_mending(),
        }
        self.mend();
    }

    pub(super) fn receive_payloads(&mut self, Payloads { bytes, .. }: Payloads) {
        let block = self.mending.blocks.last().filter(|it| !self.mending.is_busy && it.has(&bytes));
        if let Some(block) = block.cloned() {
            self.output.jobs.push(Job::Mend(block, bytes));
            self.mending.is_busy = true;
        }
    }

    pub(super) fn mended(&mut self, outcome: Result<(), StorageError>) {
        (self.mending.is_busy, self.mending.asked) = (false, (0, 0));
        self.mending.blocks.pop();
        match (outcome, &self.mending.place) {
            (Err(error), _) => {
                log::error!("damaged payloads cannot be replaced: {error}");
                self.give_up_mending();
            }
            (Ok(()), Some((path, offset))) if self.mending.blocks.is_empty() => {
                let path = path.display();
                log::warn!("{path}: the damage at byte {offset} is repaired from another host");
            }
            _ => {}
        }
        self.mend();
    }

    fn give_up_mending(&mut self) {
        let (Mending { place, blocks, failed, .. }, now) = (&mut self.mending, self.now);
        blocks.clear();
        failed.retain(|_, at| now - *at < NEEDED_AGAIN_TICKS);
        let is_needed = place.take().is_some_and(|place| failed.insert(place, now).is_some());
        if is_needed && self.config.archive.has_copies() && self.takes_part() {
            log::error!("{}", refusals::OUTDATED.sentence);
            self.exclude(refusals::OUTDATED);
        }
    }
}

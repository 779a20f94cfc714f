//! Refuses the requests for whose [indexes](crate::state::indexes) there is no memory, and holds
//! back what failed messages would add: their dead letters, and the jobs of their handlers.

use ringway_protocol::request::{Put, Start};
use ringway_protocol::{Code, QueueId, Rejection};
use ringway_requests::definition::Features;

use super::groups::position;
use crate::clock::Now;
use crate::limits::{
    CLAIMING_GROUPS_MIN, GROUPS_PERCENT, HANDLERS_PERCENT, INDEXES_PERCENT, LARGE_CLAIM_BYTES,
    LETTERS_PERCENT, SHED_PUTS_PERCENT, STARVING_BYTES, STARVING_MESSAGES,
};
use crate::log::headroom::Claim;
use crate::log::logs::{LOGS, priority_of};
use crate::state::account::PARSED_PER_BYTE;
use crate::store::Store;

/// Settings may grow by so many bytes while memory is short, since SQS notes the time of a purge.
const SMALL_SETTING_BYTES: usize = 128;

const NO_GROUP: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory for another group of this queue: consume its backlog, delete \
     unused groups, or raise --memory",
);
const NO_PUT: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory to index the keys or tenants of this queue for all its groups: \
     consume its backlog, put smaller batches, or raise --memory",
);
const NO_SETTINGS: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory for these settings: consume messages, or raise --memory",
);
const NO_REMOVAL: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory to set aside the earlier messages with keys: consume some of \
     them first, purge the queue, or raise --memory",
);

/// The claim of a put, and the bytes of its queue's keys before it.
pub(crate) struct PutClaim {
    _claim: Claim,
    key_bytes: u64,
}

impl Store {
    /// Claims the memory for a new group in so many parts like this queue. Also returns the bytes
    /// that these add to a checkpoint.
    pub fn claim_for_group(
        &self,
        id: QueueId,
        start: Start,
        parts: usize,
        now: Now,
    ) -> Result<(Claim, u64), Rejection> {
        let queue = self.catalog.get(id)?;
        let (mut live, mut kept) = (0, 0);
        for priority in queue.logs.urgent_first() {
            let log = queue.logs.at(priority);
            let first = position(log, &self.segments, priority, start, now);
            let sequences = log.next_sequence().saturating_sub(first);
            (live, kept) = (live + sequences.min(log.live), kept + sequences);
        }
        let bytes = queue.bytes_for_group(live, kept.min(queue.logs.kept().messages));
        let claim = self.segments.spender.claim(bytes.memory * parts as u64, GROUPS_PERCENT);
        Ok((claim.ok_or(NO_GROUP)?, bytes.checkpoint * parts as u64))
    }

    /// Claims the memory for the indexes of a put, unless the readings of the memory follow such
    /// puts closely enough. [`Store::end_put_claim`] has to follow a claim.
    #[inline]
    pub(crate) fn claim_for_put(&self, put: &Put<'_>) -> Result<Option<PutClaim>, Rejection> {
        let queue = self.catalog.at(put.queue.slot() as u32);
        let bytes = queue.bytes_for_put(&put.records);
        let is_large = bytes >= LARGE_CLAIM_BYTES;
        if !is_large && (bytes == 0 || queue.groups.places() < CLAIMING_GROUPS_MIN) {
            return Ok(None);
        }
        let claim = match self.controlled.ignores_limits || queue.name.is_dead_letter() {
            true => Some(Claim::default()),
            false if is_large => self.segments.spender.claim(bytes, SHED_PUTS_PERCENT),
            false => self.segments.spender.claim(bytes, INDEXES_PERCENT),
        };
        Ok(Some(PutClaim { _claim: claim.ok_or(NO_PUT)?, key_bytes: queue.key_bytes() }))
    }

    /// Replaces a claim by the bytes that its put has used and promised.
    #[cold]
    pub(crate) fn end_put_claim(&mut self, id: QueueId, claim: PutClaim) {
        self.report_indexes(id.slot() as u32, claim.key_bytes);
    }

    /// Returns true if the dead letters of the queue in a slot have to wait for memory.
    /// `replaces` tells whether there is only one, and its message leaves for it.
    pub(crate) fn lacks_memory_for_letters(&self, slot: u32, replaces: bool) -> bool {
        let is_beyond = |percent| self.segments.spender.is_beyond(percent);
        if !is_beyond(LETTERS_PERCENT) {
            return false;
        }
        // The messages that wait may be all that fills the memory, so some have to get through.
        let dead = self.catalog.at(slot).dead_letters.and_then(|id| self.catalog.get(id).ok());
        match dead.map_or(0, |it| it.logs.live_bytes()) {
            0 if replaces => false,
            bytes => bytes >= STARVING_BYTES || is_beyond(100),
        }
    }

    /// Returns true if the jobs for the failure handlers of the queue in a slot have to wait for
    /// memory.
    pub(crate) fn lacks_memory_for_handlers(&self, slot: u32) -> bool {
        let is_beyond = |percent| self.segments.spender.is_beyond(percent);
        let waiting = || self.catalog.at(slot).ready() + self.failures.len() as u64;
        is_beyond(HANDLERS_PERCENT)
            && waiting() >= if is_beyond(100) { 1 } else { STARVING_MESSAGES }
    }

    /// Claims the memory for a change of features.
    pub(crate) fn claim_for_features(
        &self,
        id: QueueId,
        old: &Features,
        new: &Features,
    ) -> Result<Claim, Rejection> {
        let limits_tenants = |it: &Features| {
            let limits = it.limits();
            limits.tenant_rate.is_some() || limits.tenant_concurrency.is_some()
        };
        let longer = new.settings_json().len().saturating_sub(old.settings_json().len());
        let mut bytes = (PARSED_PER_BYTE * longer) as u64;
        if limits_tenants(new) && !limits_tenants(old) {
            bytes += self.catalog.get(id)?.bytes_for_tenant_limits();
        }
        let is_small = bytes <= (PARSED_PER_BYTE * SMALL_SETTING_BYTES) as u64;
        let percent = if is_small { 100 } else { SHED_PUTS_PERCENT };
        let claim = self.segments.spender.claim(bytes, percent);
        claim.or((bytes == 0).then(Claim::default)).ok_or(NO_SETTINGS)
    }

    /// Claims the memory for removing messages. The groups have to pass all earlier ones.
    pub fn claim_for_removal(
        &self,
        id: QueueId,
        sequences: impl Iterator<Item = u64>,
    ) -> Result<Claim, Rejection> {
        let (queue, mut last) = (self.catalog.get(id)?, [0; LOGS]);
        for sequence in sequences {
            last.get_mut(priority_of(sequence)).into_iter().for_each(|it| *it = sequence.max(*it));
        }
        match (0..LOGS).map(|priority| queue.bytes_for_passing(priority, last[priority])).sum() {
            ..LARGE_CLAIM_BYTES => Ok(Claim::default()),
            bytes => self.segments.spender.claim(bytes, 100).ok_or(NO_REMOVAL),
        }
    }

    /// Reports at once by how much the keys of a queue have grown, and what it promises now. The
    /// next claim may come before the next count.
    pub(crate) fn report_indexes(&mut self, slot: u32, key_bytes_before: u64) {
        let queue = self.catalog.at_mut(slot);
        self.segments.spender.spend(queue.key_bytes().saturating_sub(key_bytes_before));
        let old = queue.account.own;
        queue.account.own.promised_bytes = queue.promised_bytes();
        let new = queue.account.own;
        self.catalog.counted.replace(old, new);
        self.segments.spender.promise(self.catalog.counted.promised_bytes);
    }
}

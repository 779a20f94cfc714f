//! Reads the accounts of the queues: to choose which of them are refused, and for operators.

use std::sync::Weak;

use ringway_jobs::usage::{HostUsage, Usage};
use ringway_protocol::request::Put;
use ringway_protocol::{Code, Permission, QueueId, Rejection};

use super::Performer;
use crate::limits::LARGE_QUEUE_DIVISOR;
use crate::origin::UserId;
use crate::shedding::Shed;

/// While puts are refused, results of steps up to so many bytes are accepted.
const SHORT_RESULT_BYTES: usize = 4 << 10;
/// So are steps for a queue that has less than this fraction of the budget.
const FEW_STEPS_DIVISOR: u64 = 256;
/// Steps that follow fewer messages get the last room of the memory and of the disk.
const FEW_STEPS: u64 = 8;

const TOO_LARGE_BY_NOW: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory, and this queue is one of those that use most of it",
);
const REMEMBERS_TOO_MUCH: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of room for deduplication: wait, shorten the queue's --dedup, or give it \
    more memory or disk",
);

impl Performer {
    /// Refuses messages for a queue that is a cause of a shortage of memory.
    #[cold]
    pub(super) fn may_grow(&self, queue: QueueId) -> Result<(), Rejection> {
        let (store, budget) = (self.stores.get(queue), self.budget_bytes);
        if let Some(bytes_max) = self.dedup_bytes_max
            && store.dedup_bytes(queue)? >= bytes_max
        {
            return Err(self.count_shed(REMEMBERS_TOO_MUCH));
        }
        if self.shed == Shed::Growth && store.needed_bytes(queue)? >= budget / LARGE_QUEUE_DIVISOR {
            return Err(self.count_shed(TOO_LARGE_BY_NOW));
        }
        Ok(())
    }

    /// Returns true if the result of a step is accepted although memory is short. Only results end
    /// the instances that have filled it.
    pub(super) fn has_room_for_result(&self, put: &Put<'_>) -> bool {
        let is_short = put.records.as_bytes().len() <= SHORT_RESULT_BYTES;
        self.shed > Shed::Nothing
            && self.shed <= if is_short { Shed::Puts } else { Shed::Growth }
            && self.not_stored.is_none()
            && self.stores.get(put.queue).has_workflow(put.queue)
    }

    /// Returns true if a queue gets a few steps of such instances although puts are refused.
    pub(super) fn has_room_for_steps(&self, put: &Put<'_>) -> bool {
        let is_small = |bytes| bytes < self.budget_bytes / FEW_STEPS_DIVISOR;
        let is_small = self.stores.get(put.queue).needed_bytes(put.queue).is_ok_and(is_small);
        self.not_stored.is_none()
            && match self.shed {
                Shed::Growth => self.are_urgent(put),
                Shed::Puts => is_small || self.are_urgent(put),
                _ => false,
            }
    }

    /// Returns true if workers are about to run out of steps with the priority of these.
    fn are_urgent(&self, steps: &Put<'_>) -> bool {
        let priority = steps.records.iter().map(|it| it.traits().priority).min().unwrap_or(0);
        let ahead = self.stores.get(steps.queue).messages_ahead(steps.queue, priority);
        ahead.is_ok_and(|it| it < FEW_STEPS)
    }

    /// Uses room of a full disk for steps, since only these end the instances that have filled it.
    /// A queue whose workers are about to run out of steps goes before dead letters.
    pub(super) fn claim_disk_for_steps(&self, put: &Put<'_>) -> bool {
        self.stores.journal().claim(put.records.as_bytes().len(), self.are_urgent(put))
    }

    /// Uses room of a full disk for a result or an error. The last room is not for first steps,
    /// or a backlog of them would leave none for the instances that are under way.
    pub(super) fn claim_disk_for_answer(&self, put: &Put<'_>) -> bool {
        let (store, journal) = (self.stores.get(put.queue), self.stores.journal());
        let opens = put.records.iter().any(|it| store.opens_instance(put.queue, &it));
        (!opens || journal.has_room()) && journal.claim_room(put.records.as_bytes().len())
    }

    /// Returns a page of the accounts of a partition.
    pub(super) fn usage(
        &self,
        user: UserId,
        queue: QueueId,
        position: u32,
    ) -> Result<Usage, Rejection> {
        self.gate.check(user, Some(Permission::Operate), "")?;
        let (mut page, partition) = (Usage::default(), queue.partition());
        let shows = |name: &str| self.gate.shows(user, name);
        let next = match self.stores.get(queue).report_usage(position as usize, shows, &mut page) {
            Some(position) => Some((partition, position as u32)),
            None => self.stores.partitions().has(partition + 1).then_some((partition + 1, 0)),
        };
        page.next = next.map(|(partition, at)| (QueueId::new(1, partition as u8, 1).0, at));
        page.host = ((partition, position) == (0, 0)).then(|| self.host_usage());
        Ok(page)
    }

    fn host_usage(&self) -> HostUsage {
        let mut host = HostUsage::default();
        if let Some(budget) = &self.budget {
            (host.memory_bytes, host.memory_bytes_max) = (budget.used(), budget.bytes());
        }
        for disk in self.archives.iter().filter_map(Weak::upgrade).map(|it| it.usage()) {
            host.storage_memory_bytes += disk.place_heap_bytes + disk.abstract_heap_bytes;
            host.free_bytes = disk.free_bytes;
            for (kind, bytes) in [
                ("logs", disk.log_bytes),
                ("records", disk.record_bytes),
                ("checkpoint", disk.checkpoint_bytes),
                ("reserves", disk.reserve_bytes),
            ] {
                *host.files.entry(kind.into()).or_default() += bytes;
            }
        }
        host
    }
}

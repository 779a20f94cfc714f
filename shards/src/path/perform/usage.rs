//! Reads the accounts of the queues: to choose which of them are refused, and for operators.

use std::sync::Weak;

use ringway_protocol::{Code, Permission, QueueId, Rejection};
use ringway_requests::usage::{HostUsage, Usage};

use super::Performer;
use crate::limits::LARGE_QUEUE_DIVISOR;
use crate::origin::UserId;
use crate::shedding::Shed;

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

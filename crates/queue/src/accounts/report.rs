//! Shows the accounts of a store to an operator.

use ringway_requests::usage::{QueueUsage, Usage, Used};

use super::measure;
use crate::log::share::Bytes;
use crate::store::Store;

/// Slots of the catalog that one page covers.
const SLOTS_PER_PAGE_MAX: usize = 512;

impl Store {
    /// Adds the queues from a position on to a page, and returns the position of the next page.
    /// Only the queues that pass `shows` are named.
    pub fn report_usage(
        &self,
        from: usize,
        shows: impl Fn(&str) -> bool,
        page: &mut Usage,
    ) -> Option<usize> {
        let has_files = self.segments.changes.are_recorded();
        let used = |it: Bytes| Used::new(it.memory, if has_files { it.checkpoint } else { 0 });
        if from == 0 {
            page.all +=
                used(Bytes { memory: self.memory_bytes(), checkpoint: self.checkpoint_bytes() });
        }
        for queue in self.catalog.slots_from(from).take(SLOTS_PER_PAGE_MAX).flatten() {
            let (owned, account) = (measure(queue, &self.workflows), &queue.account);
            let stored = if self.is_recorded(queue.id) { queue.logs.used_bytes() } else { 0 };
            let flow =
                self.workflows.all.get(&(queue.id.slot() as u32)).map(|it| it.workflow.history());
            let histories = flow.into_iter().chain(queue.known_jobs().map(|jobs| jobs.history()));
            let records = Bytes::new(0, histories.map(|size| size.stored as u64).sum());
            page.all.disk_bytes += stored + used(records).disk_bytes;
            let kinds = [
                ("payloads", Used::new(account.payload_bytes, stored)),
                ("messages", used(account.messages + owned.positions)),
                ("leases", used(account.leases)),
                ("retries", used(owned.retries)),
                ("keys", used(owned.keys)),
                ("deduplication", used(owned.dedup)),
                ("jobs", used(owned.jobs)),
                ("history", used(owned.history + records)),
                ("definitions", used(owned.definition)),
            ];
            let name = queue.name.as_str();
            page.add_queue(QueueUsage::new(name, kinds), shows(name));
        }
        let next = from.saturating_add(SLOTS_PER_PAGE_MAX);
        self.catalog.slots_from(next).next().map(|_| next)
    }
}

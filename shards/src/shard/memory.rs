//! Applies the steps of load shedding to a shard.

use ringway_protocol::{Code, Rejection};

use super::Shard;
use crate::limits::{
    AMPLE_BYTES, DEDUP_BYTES_MIN, DEDUP_DISK_DIVISOR, DEDUP_MARGIN_DIVISOR, LARGE_DEDUP_DIVISOR,
    MEMORY_LOOK_NS, QUIET_BYTES_MAX, QUIET_NS, RELEASED_BYTES_MIN, RESERVE_LOOK_NS,
    RESERVE_LOOK_QUEUES, RETRIES_PERCENT, SCARCE_PERCENT, SHED_DEDUP_PERCENT, SHED_GROWTH_PERCENT,
    SMALL_REQUEST_BYTES, UNFINISHED_BYTES_MIN, UNFINISHED_PERCENT,
};
use crate::queue::RetryRoom;
use crate::queue::stores::Scarce;
use crate::shedding::Shed;
use crate::storage::log::Log;
use crate::world::World;

const UNFINISHED: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory and cannot wait for the rest of a long request",
);

/// What a shard remembers between two counts.
#[derive(Debug, Default)]
pub(super) struct Counted {
    /// Its part of the plane's memory for deduplication.
    dedup_bytes: u64,
    /// While that memory is too large: up to which sum the smaller queues may still grow.
    dedup_end_bytes: Option<u64>,
    /// The lowest memory of the process since the idle shard has released free memory.
    lowest_bytes: Option<u64>,
    /// When the shard last judged whether it is quiet, and its traffic until then.
    traffic: Option<(u64, u64)>,
}

impl<W: World> Shard<W> {
    /// Checks the memory usage regularly, and applies the current step of load shedding.
    #[inline]
    pub(crate) fn watch_memory(&mut self) {
        if self.loader.is_some() && self.performer.now.ns >= self.reserve.0 {
            self.reserve_for_checkpoint();
        }
        let (budget, now_ns) = (&self.config.budget, self.performer.now.ns);
        if budget.is_due(now_ns) && budget.note(self.world.memory_bytes(), now_ns) {
            // Wake the other shards, because sleeping shards also have memory to free.
            let others = self.handoffs.local().enumerate().filter(|it| it.1 != self.config.shard);
            others.for_each(|(index, _)| self.world.ring_doorbell(index));
        }
        let shed = budget.shed();
        self.stats().memory_bytes.set(budget.used());
        if shed != self.performer.shed {
            self.performer.shed = shed;
            self.performer.budget_bytes = budget.bytes();
            let is_short = shed > Shed::Nothing;
            let stores = self.performer.stores.iter_mut();
            stores.for_each(|store| store.set_short_of_memory(is_short));
            if is_short {
                self.loader.iter().for_each(|loader| loader.archive().drop_abstracts());
                let groups = self.proposer.iter().flat_map(|proposer| proposer.archives());
                groups.for_each(|(_, archive)| archive.drop_abstracts());
                self.world.keep_little_free();
            }
        }
        if shed > Shed::Nothing {
            self.log.iter_mut().for_each(Log::release_memory);
            if budget.used() > budget.bytes() && now_ns >= self.count_inboxes_ns {
                self.count_inboxes_ns = now_ns + MEMORY_LOOK_NS;
                self.shed_unfinished();
            }
        }
        if now_ns >= self.history.look_ns {
            self.fit_history();
        }
        if now_ns >= self.performer.room.count_ns {
            self.performer.count_workflows();
        }
        let is_short = shed > Shed::Nothing && self.config.budget.may_release(now_ns);
        if self.performer.stores.has_freed_much() || is_short {
            self.world.release_free_memory();
        }
        if now_ns >= self.admit_takes_ns {
            self.admit_takes();
            self.watch_unread();
        }
    }

    /// Counts what the last turns have changed, and gives back spare memory.
    #[inline]
    pub(super) fn keep_accounts(&mut self) {
        if self.performer.stores.are_accounts_due() {
            self.count_and_tidy();
        }
    }

    #[cold]
    fn count_and_tidy(&mut self) {
        let (scarce, Self { config, performer, counted, .. }) = (self.scarce(), &mut *self);
        let (used, is_idle) = (config.budget.used(), performer.stores.keep_accounts(scarce));
        let dedup =
            config.budget.count_dedup(&mut counted.dedup_bytes, performer.stores.dedup_bytes());
        let lowest = counted.lowest_bytes.insert(counted.lowest_bytes.unwrap_or(used).min(used));
        let has_grown = used > *lowest + RELEASED_BYTES_MIN;
        self.performer.dedup_bytes_max = self.limit_dedup(dedup);
        if self.ends_quiet_period() || is_idle {
            self.release_buffers();
            self.performer.stores.shrink_cache();
            if has_grown {
                self.counted.lowest_bytes = None;
                self.world.release_free_memory();
            }
        }
    }

    fn scarce(&self) -> Scarce {
        let (used, bytes) = (self.config.budget.used(), self.config.budget.bytes());
        let (memory, disk) = (used > bytes / 100 * SCARCE_PERCENT, self.is_disk_full());
        let room = bytes.saturating_sub(used).min(self.checkpoint_room_bytes());
        let is_ample = room / self.handoffs.local().len() as u64 >= AMPLE_BYTES;
        Scarce { memory, disk, nothing: is_ample && !memory && !disk }
    }

    /// Returns the deduplication from which a queue is refused, if all queues have too much. That
    /// is the rest of a margin, so the largest queues stop first and the sum is bounded.
    fn limit_dedup(&mut self, dedup_bytes: u64) -> Option<u64> {
        let (room, end) = (self.room_filled_by(dedup_bytes), &mut self.counted.dedup_end_bytes);
        let new = dedup_bytes + dedup_bytes / DEDUP_MARGIN_DIVISOR;
        *end = room.map(|_| end.map_or(new, |end| end.min(new)));
        Some((*end)?.saturating_sub(dedup_bytes).max(room? / LARGE_DEDUP_DIVISOR))
    }

    /// Returns the size of the memory or of the disk, if so much deduplication is filling it. Its
    /// ids can be neither forgotten nor consumed, so they are refused before all else.
    fn room_filled_by(&self, dedup_bytes: u64) -> Option<u64> {
        let (bytes, used) = (self.config.budget.bytes(), self.config.budget.used());
        if used > bytes / 100 * SHED_DEDUP_PERCENT && dedup_bytes > used / 2 {
            return Some(bytes);
        }
        let loader = self.loader.as_ref().filter(|_| dedup_bytes > DEDUP_BYTES_MIN)?;
        let [bytes, used, _] = loader.archive().room_for_history(self.proposer.is_some(), false);
        (used > bytes / 4 && dedup_bytes > bytes / DEDUP_DISK_DIVISOR).then_some(bytes)
    }

    /// Returns true once after each period with little traffic. A shard with a schedule or a
    /// health check is never idle, and would keep the buffers of its largest burst.
    fn ends_quiet_period(&mut self) -> bool {
        // The messages of lanes and of other shards pass no socket here.
        const MESSAGE_BYTES: u64 = 64;
        let (now_ns, stats) = (self.performer.now.ns, self.stats());
        let messages = stats.puts.get() + stats.takes.get();
        let bytes = stats.bytes_in.get() + stats.bytes_out.get() + MESSAGE_BYTES * messages;
        let ended = self.counted.traffic.take_if(|(since_ns, _)| now_ns >= *since_ns + QUIET_NS);
        self.counted.traffic.get_or_insert((now_ns, bytes));
        ended.is_some_and(|(_, before)| bytes <= before + QUIET_BYTES_MAX)
    }

    /// Tells the stores how much room the retries of leased messages have.
    #[cold]
    fn admit_takes(&mut self) {
        self.admit_takes_ns = self.performer.now.ns + MEMORY_LOOK_NS;
        let budget = &self.config.budget;
        let memory_bytes = (budget.bytes() / 100 * RETRIES_PERCENT).saturating_sub(budget.used());
        let checkpoint_bytes = self.checkpoint_room_bytes();
        self.performer.checkpoint_room_bytes = checkpoint_bytes;
        self.performer.room.state_bytes.update(|bytes| bytes / 2);
        let shards = self.handoffs.local().len();
        self.performer.stores.set_retry_room(RetryRoom { memory_bytes, checkpoint_bytes, shards });
    }

    /// Frees the buffers that only save allocations. With many shards, they could keep a server
    /// without messages short of memory.
    #[cold]
    pub(super) fn release_buffers(&mut self) {
        self.log.iter_mut().for_each(Log::release_memory);
        self.performer.stores.release_buffers();
        self.handoffs.release_buffers();
        self.spare_inboxes.clear();
        self.spare_outboxes.clear();
    }

    /// Keeps memory free for the copy of a queue's producers that a checkpoint makes. While one is
    /// being written, the copy counts as used. Its slices fit into the room that shedding leaves.
    #[cold]
    fn reserve_for_checkpoint(&mut self) {
        let Self { config, loader, performer, reserve: (look_ns, own), .. } = self;
        let queues = performer.stores.queues() as u64;
        *look_ns = performer.now.ns + RESERVE_LOOK_NS * (1 + queues / RESERVE_LOOK_QUEUES);
        // The copy is at most twice as large as the original.
        let is_near = config.budget.used() > config.budget.bytes() / 100 * SHED_GROWTH_PERCENT / 3;
        let is_needed =
            is_near && loader.as_ref().is_some_and(|it| !it.archive().is_checkpointing());
        config
            .budget
            .reserve(own, if is_needed { performer.stores.largest_state_bytes() } else { 0 });
    }

    /// Returns the bytes that unfinished requests may have on this shard. There is no limit while
    /// half of the budget is free.
    pub(super) fn unfinished_bytes_max(&self) -> usize {
        let budget = &self.config.budget;
        if budget.used() < budget.bytes() / 2 {
            return usize::MAX;
        }
        let of_all = (budget.bytes() / 100 * UNFINISHED_PERCENT) as usize;
        (of_all / self.handoffs.local().len()).max(UNFINISHED_BYTES_MIN)
    }

    /// Ends the connections whose received bytes exceed that limit. A frame cannot be refused
    /// before it is whole, and the gateway cannot refuse a request that it has not read yet.
    #[cold]
    fn shed_unfinished(&mut self) {
        let mut room = self.unfinished_bytes_max();
        for slot in Vec::from_iter(self.connections.slots()) {
            let Some(connection) = self.connections.at(slot) else { continue };
            let bytes = match &connection.session {
                Some(session) => session.unread_bytes(),
                None if connection.stall.is_none() => connection.inbox.len(),
                None => 0,
            };
            if bytes <= room.max(SMALL_REQUEST_BYTES) {
                room = room.saturating_sub(bytes);
                continue;
            }
            let why = self.performer.count_shed(UNFINISHED);
            if let Some(session) = &connection.session {
                session.drop_unread();
                self.close(slot);
            } else {
                self.end_service(slot, Some(why));
            }
        }
        self.spare_inboxes.clear();
    }
}

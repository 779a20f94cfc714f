//! Forgets the oldest history before work would be refused for its sake.
//!
//! One rule holds for the memory and for the disk: history has at most half of the room, gives back
//! what the work lacks, and always keeps a little. The queues with the most history pay first,
//! whichever shard has them.

use super::Shard;
use crate::limits::{
    HISTORY_DIVISOR, HISTORY_KEPT_DISK_BYTES, HISTORY_KEPT_DIVISOR, HISTORY_YIELDS_PERCENT,
    JOBS_DIVISOR, RELEASE_NS,
};
use crate::queue::{HistoryBytes, Store};
use crate::shedding::{Held, Shed};
use crate::world::World;

/// Nanoseconds between two looks, and further ones for each queue that a look visits.
const LOOK_NS: u64 = 20_000_000;
const QUEUE_NS: u64 = 5_000;
/// Nanoseconds for which the history of a sleeping shard counts.
const SHARED_NS: u64 = 1_000_000_000;
/// Nanoseconds after a checkpoint until its files are freed.
const FREED_NS: u64 = 2_000_000_000;
/// Nanoseconds between two lines in the log.
const LOG_NS: u64 = 60_000_000_000;
/// Maximum number of instances and jobs that one turn forgets.
const FORGOTTEN_PER_TURN_MAX: usize = 4_096;
/// Each look forgets this fraction at least, if it forgets anything.
const STEP_DIVISOR: u64 = 64;

/// The room of the memory or of the disk, in bytes.
#[derive(Clone, Copy, Debug)]
struct Room {
    bytes: u64,
    used: u64,
    /// What history may keep in any case.
    kept: u64,
    /// What the work lacks.
    lacking: u64,
}

/// Decides how much history fits one kind of room.
///
/// Forgotten history frees its room only later. Until then the same bytes are lacking, and must not
/// be paid again.
#[derive(Debug, Default)]
struct Gauge {
    /// The bytes of the history that the room still has, while some are lacking.
    counted: u64,
    /// When the room will show what was forgotten.
    settles_ns: Option<u64>,
}

impl Gauge {
    /// Returns the bytes that each queue may keep.
    fn level(&mut self, Held { all, largest }: Held, room: Room, now_ns: u64) -> u64 {
        if self.settles_ns.take_if(|at_ns| *at_ns <= now_ns).is_some() || room.lacking == 0 {
            self.counted = 0;
        }
        self.counted = self.counted.max(all);
        let allowed = self.counted.saturating_sub(room.lacking).min(room.bytes / HISTORY_DIVISOR);
        match allowed.max(room.kept) {
            allowed if all <= allowed => u64::MAX,
            allowed => {
                let allowed = u128::from(allowed.min(all - all / STEP_DIVISOR));
                (u128::from(largest) * allowed / u128::from(all)) as u64
            }
        }
    }
}

/// The state of the rule on one shard.
#[derive(Debug, Default)]
pub(super) struct Fitting {
    pub look_ns: u64,
    /// For the memory, and for the disk.
    gauges: [Gauge; 2],
    checkpoint: u64,
    is_full: bool,
    /// Whether the last look has found too much history, and whether there may be soon.
    is_over: bool,
    is_pressed: bool,
    /// When the other shards may be woken again, and when the log may report again.
    wake_ns: u64,
    log_ns: u64,
}

impl Fitting {
    pub fn next_deadline(&self) -> Option<u64> {
        self.is_pressed.then_some(self.look_ns)
    }
}

impl<W: World> Shard<W> {
    /// Applies the rule.
    #[cold]
    pub(super) fn fit_history(&mut self) {
        let (now_ns, rooms) = (self.performer.now.ns, self.rooms_for_history());
        let Self { config, performer, history, handoffs, world, .. } = self;
        if rooms.iter().all(|it| it.lacking == 0 && it.used <= it.bytes / HISTORY_DIVISOR) {
            (history.gauges, history.is_over, history.is_pressed) = Default::default();
            history.look_ns = now_ns + LOOK_NS;
            return self.report_forgotten([u64::MAX; 2]);
        }
        let (mut own, stores) = ([Held::default(); 2], &mut performer.stores);
        for (_, bytes) in stores.iter().flat_map(Store::histories) {
            own.iter_mut().zip(bytes).for_each(|(it, all)| it.join(Held { all, largest: all }));
        }
        let queues = stores.iter().map(|store| store.queues() as u64).sum::<u64>();
        history.look_ns = now_ns + LOOK_NS + queues * QUEUE_NS;
        let held =
            config.budget.share_history(config.shard, own, now_ns..history.look_ns + SHARED_NS);
        let levels = [0, 1].map(|it| history.gauges[it].level(held[it], rooms[it], now_ns));
        let was_over = std::mem::replace(&mut history.is_over, levels != [u64::MAX; 2]);
        let may_pay = |it: usize| rooms[it].lacking > 0 && held[it].all > rooms[it].kept;
        history.is_pressed = history.is_over || may_pay(0) || history.is_full && may_pay(1);
        if (history.is_over || rooms.iter().any(|it| it.lacking > 0)) && now_ns >= history.wake_ns {
            history.wake_ns = now_ns + SHARED_NS / 2;
            let others = handoffs.local().enumerate().filter(|it| it.1 != config.shard);
            others.for_each(|(index, _)| world.ring_doorbell(index));
        }
        if rooms[0].used > rooms[0].bytes / 3 * 2 || performer.shed > Shed::Nothing {
            stores.shrink_jobs((rooms[0].bytes / JOBS_DIVISOR) as usize / handoffs.local().len());
        }
        // The other shards have had the time of one look to report their history.
        if was_over && history.is_over {
            self.forget_history(levels);
        }
        if rooms[0].lacking > 0 && self.config.budget.may_release(now_ns) {
            self.world.release_free_memory();
        }
        self.report_forgotten(levels);
    }

    /// Returns the room of the memory and that of the disk.
    fn rooms_for_history(&mut self) -> [Room; 2] {
        let (now, is_full) = (self.performer.now, self.is_disk_full());
        let Self { config, performer, history, loader, proposer, .. } = self;
        performer.stores.journal().set_full(is_full);
        if std::mem::replace(&mut history.is_full, is_full) && !is_full {
            performer.stores.iter_mut().for_each(|store| store.resume_packing(now));
        }
        let (bytes, used) = (config.budget.bytes(), config.budget.used_or_reserved());
        let lacking = used.saturating_sub(bytes / 100 * HISTORY_YIELDS_PERCENT);
        let memory = Room { bytes, used, kept: bytes / HISTORY_KEPT_DIVISOR, lacking };
        history.gauges[0].settles_ns.get_or_insert(now.ns + 2 * RELEASE_NS);
        let Some(archive) = loader.as_ref().map(|loader| loader.archive()) else {
            return [memory, Room { bytes: u64::MAX, used: 0, kept: 0, lacking: 0 }];
        };
        let number = archive.checkpoint_number();
        let is_new = std::mem::replace(&mut history.checkpoint, number) != number;
        if is_new || is_full && !archive.is_checkpointing() {
            history.gauges[1].settles_ns.get_or_insert(now.ns + FREED_NS);
        }
        let [bytes, used, lacking] = archive.room_for_history(proposer.is_some(), is_full);
        performer.room.disk_bytes = bytes;
        let [least, most] = HISTORY_KEPT_DISK_BYTES;
        [
            memory,
            Room { bytes, used, kept: (bytes / HISTORY_KEPT_DIVISOR).clamp(least, most), lacking },
        ]
    }

    /// Forgets the oldest history of the queues that have more than these bytes.
    fn forget_history(&mut self, levels: HistoryBytes) {
        let (now, stores) = (self.performer.now, &mut self.performer.stores);
        let all = stores.iter().flat_map(Store::histories);
        let over = all.filter(|(_, [memory, disk])| *memory > levels[0] || *disk > levels[1]);
        let mut left = FORGOTTEN_PER_TURN_MAX;
        for (queue, _) in Vec::from_iter(over) {
            left -= stores.of(queue).forget_history(queue, levels, left, now);
            if left == 0 {
                self.history.look_ns = now.ns;
                break;
            }
        }
    }

    fn report_forgotten(&mut self, levels: HistoryBytes) {
        let (count, now_ns) =
            (self.performer.stores.journal().take_forgotten(), self.performer.now.ns);
        self.stats().forgotten_history().add(count);
        if count > 0 && now_ns >= self.history.log_ns {
            self.history.log_ns = now_ns + LOG_NS;
            let why = match levels {
                [u64::MAX, u64::MAX] => "a queue has too many: shorten its --track",
                [u64::MAX, _] => "the disk has too little room: enlarge it, or keep them less long",
                _ => "memory is short: raise --memory, or keep them less long",
            };
            log::warn!("the oldest finished jobs and instances are forgotten early, because {why}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_pays_once_for_lacking_room_and_keeps_a_little() {
        let mut gauge = Gauge { counted: 0, settles_ns: Some(9) };
        for (all, lacking, now_ns, expected) in [
            (500, 0, 0, u64::MAX),
            (600, 0, 1, 500),
            (400, 0, 2, u64::MAX),
            (400, 100, 3, 300),
            (300, 100, 4, u64::MAX),
            (300, 100, 9, 200),
            (200, 900, 10, 10),
        ] {
            let room = Room { bytes: 1_000, used: all, kept: 10, lacking };
            assert_eq!(gauge.level(Held { all, largest: all }, room, now_ns), expected, "{now_ns}");
        }
    }
}

//! Holds deliveries back whose retries would have no room: see [`crate::state::reserve`].

use ringway_protocol::{GroupId, QueueId};

use crate::clock::{Now, deadline_ns};
use crate::log::timers::Timer;
use crate::state::reserve::{Conduct, Load, RetryRoom};
use crate::store::Store;

/// Milliseconds between two looks at groups whose waiting consumers are held back.
const LOOK_MS: u32 = 100;
/// Milliseconds between two lines in the log about them.
const LOGGED_MS: u32 = 60_000;

impl Store {
    /// Sets the room for retries of the store's shard. Returns true if that ends a shortage.
    pub fn set_retry_room(&mut self, room: RetryRoom) -> bool {
        let has_ended = self.leases.reserve.set(room, self.leases.messages());
        if has_ended {
            self.rationed.groups.clear();
        }
        has_ended
    }

    /// Returns how many messages a group may lease now.
    #[inline]
    pub(crate) fn ration(&mut self, id: QueueId, group: usize, now: Now) -> u32 {
        if self.leases.lack_room() { self.ration_in_shortage(id, group, now) } else { u32::MAX }
    }

    #[cold]
    fn ration_in_shortage(&mut self, id: QueueId, group: usize, now: Now) -> u32 {
        let default = self.catalog.get(id).ok().and_then(|it| it.groups.default_group());
        if self.has_workflow(id) && default.is_some_and(|it| it.0 == group) {
            // A workflow needs the results behind the starts that it defers.
            return u32::MAX;
        }
        let Self { catalog, leases, rationed, segments, .. } = self;
        let Some(queue) = catalog.get(id).ok().filter(|it| it.groups.get(group).is_some()) else {
            return u32::MAX;
        };
        let (reserve, leased) = (&leases.reserve, leases.messages());
        if leased < reserve.memory_room.get() && !segments.changes.is_stored(id.slot() as u32) {
            return u32::MAX;
        }
        if rationed.groups.len() > rationed.sweeps_at {
            rationed.groups.retain(|(id, group), _| {
                catalog.get(*id).is_ok_and(|queue| queue.groups.find(GroupId(*group)).is_ok())
            });
            rationed.sweeps_at = 2 * rationed.groups.len();
        }
        let holder = queue.groups.at(group);
        let cursors = queue.logs.urgent_first().map(|it| queue.logs.at(it).cursors.at(group));
        let load = Load {
            leased: holder.leased as usize,
            delayed: holder.delayed.as_ref().map_or(0, |delayed| delayed.pieces()),
            returned: cursors.map(|cursor| cursor.returned_pieces()).sum(),
            takes: holder.counters.takes,
            ends: holder.counters.acks + holder.counters.dead_lettered,
        };
        let conduct = rationed.groups.entry((id, queue.groups.id(group).0));
        let allowed = conduct.or_insert(Conduct::new(load)).allowed(load, reserve, leased, now.ns);
        if allowed == 0 && rationed.logs_ns <= now.ns {
            rationed.logs_ns = deadline_ns(now.ns, LOGGED_MS);
            let place = if leased < reserve.memory_room.get() { "on disk" } else { "in memory" };
            let name = queue.name.as_str();
            log::warn!("deliveries of {name} are held back: more retries have no room {place}");
        }
        allowed.try_into().unwrap_or(u32::MAX)
    }

    /// Offers the messages of starved groups again, as far as they may be leased now.
    #[cold]
    pub(crate) fn feed_starved(&mut self, now: Now) {
        let leased = self.leases.messages();
        let (looked_ns, before) = std::mem::replace(&mut self.rationed.looked, (now.ns, leased));
        if looked_ns != now.ns || leased < before || !self.leases.lack_room() {
            let mut starved = std::mem::take(&mut self.starved);
            starved.retain(|&(id, group)| {
                let stays = self.ration(id, group.into(), now) == 0;
                self.offers.extend((!stays).then_some((id, group)));
                stays
            });
            self.starved = starved;
        }
        if !self.starved.is_empty() && !std::mem::replace(&mut self.rationed.has_timer, true) {
            self.wheel.arm(deadline_ns(now.ns, LOOK_MS), Timer::Rations);
        }
    }
}

//! Estimates the memory of the indexes that each group has of keys and tenants.
//!
//! They grow with the backlog times the number of groups, and partly long after the request that
//! has caused it: tenants are listed in steps, and a scheduled message is indexed when it is due.
//! So requests [claim](crate::log::headroom) these bytes, and the queue promises what it has not
//! allocated yet.

use ringway_protocol::{Records, Tags};

use super::account::DONE_BYTES;
use super::control::limits::Limiter;
use super::groups::Group;
use super::queue::Queue;
use crate::log::logs::SCHEDULED;
use crate::log::share::Bytes;

/// Bytes of the name of a key or tenant, with its place in a table that is growing.
const NAME_BYTES: u64 = 36;
/// Bytes that a group needs for the state and the holder of each key, and for a message that is set
/// aside.
const KEY_BYTES: u64 = 24;
const ASIDE_BYTES: u64 = 80;
/// Bytes that it needs for each message while tenants take turns, and for each tenant.
const ENTRY_BYTES: u64 = 28;
const TENANT_BYTES: u64 = NAME_BYTES + 40;
/// Further bytes for each tenant while tenants have limits.
const USAGE_BYTES: u64 = 56;
/// Bytes of a group without indexes.
const GROUP_BYTES: u64 = 1 << 10;
/// From its second group on, a queue counts for each message the groups that need it.
const COUNT_BYTES: u64 = 2;

impl Queue {
    /// Returns the bytes by which the indexes will grow without a further put. Visits the groups.
    pub fn promised_bytes(&self) -> u64 {
        if self.keys.is_none() && !self.has_tenants() && !self.has_scheduled_keys {
            return 0;
        }
        let tenants = self.tenant_slots();
        let of_group = |(index, group): (usize, &Group)| {
            let keys = self.key_names().saturating_sub(group.keys.slots());
            let unlisted = if self.has_tenants() { self.unlisted_bytes(index, tenants) } else { 0 };
            keys * KEY_BYTES + unlisted + self.scheduled_bytes()
        };
        let names = if self.has_scheduled_keys { self.scheduled() * NAME_BYTES } else { 0 };
        names + self.groups.iter().map(of_group).sum::<u64>()
    }

    /// Returns the bytes that a further group needs, if it gets so many messages of the backlog and
    /// brings back so many kept ones.
    pub fn bytes_for_group(&self, live: u64, kept: u64) -> Bytes {
        let (groups, messages) = (self.groups.len() as u64, live + kept);
        let mut memory = GROUP_BYTES + self.key_names() * KEY_BYTES + self.scheduled_bytes();
        memory += if groups == 1 { messages * COUNT_BYTES } else { 0 };
        if self.has_attributes {
            memory += kept * (NAME_BYTES + (groups + 1) * KEY_BYTES);
        }
        if self.has_tenants() {
            let blocked = self.groups.iter().map(|(_, it)| it.keys.blocked_messages).max();
            let usage =
                if self.limiters().any(|it| it.tenants.have_limits()) { USAGE_BYTES } else { 0 };
            memory += messages * ENTRY_BYTES
                + blocked.unwrap_or(0).min(messages) * (ASIDE_BYTES - ENTRY_BYTES)
                + self.tenant_slots().min(messages) * (TENANT_BYTES + usage);
        }
        // A checkpoint names each run of messages that the group does not need.
        let [live_runs, kept_runs] = self.account.runs.map(u64::from);
        let unneeded = (self.logs.live() - self.scheduled()).saturating_sub(live);
        Bytes { memory, checkpoint: DONE_BYTES * (live_runs.min(unneeded) + kept_runs) }
    }

    /// Returns the bytes that the groups need at most for a put. The first message with a tenant
    /// makes them list the whole backlog.
    #[inline]
    pub fn bytes_for_put(&self, records: &Records<'_>) -> u64 {
        let (tags, count) = (records.tags(), u64::from(records.count()));
        let listed = match self.has_tenants() {
            true => count,
            false if tags.meets(Tags::TENANT) => count + self.logs.live(),
            false => 0,
        };
        let keys = if tags.meets(Tags::KEY | Tags::SESSION) { count } else { 0 };
        self.groups.places() as u64 * (keys * KEY_BYTES + listed * ENTRY_BYTES)
    }

    /// Returns the bytes that the groups need if the tenants get limits.
    pub fn bytes_for_tenant_limits(&self) -> u64 {
        self.groups.len() as u64 * self.tenant_slots() * USAGE_BYTES
    }

    /// Returns the bytes that the groups need at most to pass all messages before a sequence.
    pub fn bytes_for_passing(&self, priority: usize, sequence: u64) -> u64 {
        // The messages of a single key are set aside together.
        let log = self.logs.get(priority).filter(|_| priority != SCHEDULED && self.key_names() > 2);
        let Some(log) = log else { return 0 };
        let blocked = self.groups.iter().map(|(index, group)| {
            let unseen = sequence.saturating_sub(log.cursors.at(index).sequence);
            unseen.min(group.keys.blocked_messages.saturating_sub(group.keys.count.into()))
        });
        blocked.sum::<u64>() * ASIDE_BYTES
    }

    /// Returns the bytes of the keys, and of their states in all groups.
    pub fn key_bytes(&self) -> u64 {
        let states: u64 = self.groups.iter().map(|(_, group)| group.keys.slots()).sum();
        self.key_names() * NAME_BYTES + states * KEY_BYTES
    }

    /// Returns the bytes with which a group has listed the messages of a priority.
    #[inline]
    pub(super) fn listed_bytes(&self, group: usize, priority: usize) -> u64 {
        let [entries, tenants] =
            self.limiter_of(group).map_or([0; 2], |it| it.subqueues.size(priority));
        let aside = self.groups.at(group).keys.places_aside();
        entries * ENTRY_BYTES + tenants * TENANT_BYTES + aside * ASIDE_BYTES
    }

    /// Returns the bytes that a group still needs to list its messages, which have so many tenants.
    fn unlisted_bytes(&self, group: usize, tenants: u64) -> u64 {
        let (limiter, keys) = (self.limiter_of(group), &self.groups.at(group).keys);
        // A store that follows has a new group one change before its cursors.
        let logs = self.logs.urgent_first().map(|priority| (priority, self.logs.at(priority)));
        let logs =
            logs.filter(|(_, log)| group < log.cursors.len() && log.cursors.at(group).active);
        let entries = |priority| limiter.map_or(0, |it| it.subqueues.entries(priority));
        let unlisted: u64 =
            logs.map(|(at, log)| log.ready(group).saturating_sub(entries(at))).sum();
        let blocked = keys.blocked_messages.saturating_sub(keys.count.into()).min(unlisted);
        let known = limiter.map_or(0, |it| it.subqueues.names.slots() as u64);
        let new = tenants.saturating_sub(known).min(unlisted);
        let without_usage = limiter.map_or(0, |it| it.tenants.lacking_slots(known + new));
        unlisted * ENTRY_BYTES
            + blocked * (ASIDE_BYTES - ENTRY_BYTES)
            + new * TENANT_BYTES
            + without_usage * USAGE_BYTES
    }

    /// Returns the bytes that one group needs when the scheduled messages are due.
    fn scheduled_bytes(&self) -> u64 {
        let key = if self.has_scheduled_keys { KEY_BYTES } else { 0 };
        self.scheduled() * (key + if self.has_tenants() { ENTRY_BYTES } else { 0 })
    }

    fn scheduled(&self) -> u64 {
        self.logs.get(SCHEDULED).map_or(0, |log| log.live)
    }

    fn key_names(&self) -> u64 {
        self.keys.as_ref().map_or(0, |keys| keys.names.slots() as u64)
    }

    /// Returns the most tenants that a group knows.
    fn tenant_slots(&self) -> u64 {
        self.limiters().map(|it| it.subqueues.names.slots() as u64).max().unwrap_or(0)
    }

    fn limiters(&self) -> impl Iterator<Item = &Limiter> {
        self.control.iter().flat_map(|it| &it.limiters).filter_map(Option::as_deref)
    }

    #[inline]
    fn limiter_of(&self, group: usize) -> Option<&Limiter> {
        self.control.as_ref()?.limiters.get(group)?.as_deref()
    }
}

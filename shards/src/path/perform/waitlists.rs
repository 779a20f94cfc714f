//! Keeps the requests of connections on other shards from passing their parked requests.
//!
//! A connection on this shard stalls instead. Another shard does not know that a request is parked,
//! and has already sent the next ones. So they wait here, from the first one on at which the
//! connection would have stalled.

use std::collections::BTreeMap;

use ringway_protocol::Frame;

use crate::limits::WAITLISTS_BYTES_MAX;
use crate::path::handoff::Entry;
use crate::path::operations::holds::Holds;

/// A connection: its shard, and its id there.
type Sender = (u8, u64);

/// A waitlist for each connection of another shard that has parked requests.
#[derive(Debug, Default)]
pub struct Waitlists {
    waitlists: BTreeMap<Sender, Waitlist>,
    /// The bytes of all their entries.
    bytes: usize,
}

#[derive(Debug, Default)]
struct Waitlist {
    holds: Holds,
    /// The later requests, as a batch.
    entries: Vec<u8>,
    /// Whether the connection has ended after these requests.
    is_gone: bool,
}

impl Waitlists {
    /// Notes that a request is parked.
    pub fn park(&mut self, sender: Sender, frame: Frame<'_>) {
        self.waitlists.entry(sender).or_default().holds.park(frame);
    }

    /// Notes that a request is not parked any more.
    pub fn unpark(&mut self, sender: Sender, frame: Frame<'_>) {
        self.waitlists.entry(sender).and_modify(|waitlist| waitlist.holds.unpark(frame));
    }

    /// Returns true if a connection has a waitlist.
    #[inline(always)]
    pub fn has(&self, sender: Sender) -> bool {
        !self.waitlists.is_empty() && self.waitlists.contains_key(&sender)
    }

    /// Returns true if the next batch of a shard has to wait, since it could add to a waitlist.
    #[inline]
    pub fn is_full_for(&self, shard: u8) -> bool {
        self.bytes >= WAITLISTS_BYTES_MAX
            && self.waitlists.range((shard, 0)..=(shard, u64::MAX)).next().is_some()
    }

    /// Keeps a request of a shard and returns true, if it has to wait.
    #[inline(always)]
    pub fn keep(&mut self, shard: u8, entry: &Entry<'_>) -> bool {
        !self.waitlists.is_empty() && self.keep_if_held(shard, *entry)
    }

    /// Notes that a connection has ended. Returns false if it has no waitlist.
    pub fn keep_end(&mut self, sender: Sender) -> bool {
        self.waitlists.get_mut(&sender).map(|waitlist| waitlist.is_gone = true).is_some()
    }

    /// Removes the requests of a waitlist, to serve or keep them again. Returns them as a
    /// batch, and whether the end of the connection follows them.
    pub fn take(&mut self, sender: Sender) -> Option<(Vec<u8>, bool)> {
        let Waitlist { holds, entries, is_gone } = self.waitlists.remove(&sender)?;
        self.bytes -= entries.len();
        if !holds.is_empty() {
            self.waitlists.insert(sender, Waitlist { holds, ..Waitlist::default() });
        }
        Some((entries, is_gone))
    }

    #[cold]
    fn keep_if_held(&mut self, shard: u8, entry: Entry<'_>) -> bool {
        let Some(waitlist) = self.waitlists.get_mut(&(shard, entry.peer)) else { return false };
        let before = waitlist.entries.len();
        let waits = before > 0 || waitlist.holds.hold_back(entry.frame);
        if waits {
            entry.append_request(&mut waitlist.entries);
            self.bytes += waitlist.entries.len() - before;
        }
        waits
    }
}

//! Answers the requests with which operators look at the whole server.

use std::collections::BTreeMap;

use ringway_protocol::{Permission, QueueId, Rejection};
use ringway_requests::attention::{Cause, Entry};
use ringway_requests::survey::{Close, Connected, Consuming, Listed, Place, Survey, Surveyed};

use super::Performer;
use crate::gateway::Findings;
use crate::origin::UserId;
use crate::queue::survey::{self, Sight, begins_shard, next_shard};
use crate::vitals::{Disk, Vitals};

/// How long a page of connections waits for the request that has asked for it.
const CENSUS_NS: u64 = 2_000_000_000;

/// What a shard keeps for operators.
#[derive(Default)]
pub(crate) struct Oversight {
    pub vitals: Vitals,
    pub findings: Option<Findings>,
    /// A request cannot see the connections. It leaves that work for the next turn.
    pub deferred: Vec<Deferred>,
    /// The pages that these have read, with their times.
    pub census: BTreeMap<Place, (u64, Listed<Connected>)>,
}

pub(crate) enum Deferred {
    List(Place),
    Close(Close),
}

struct OfUser<'a>(&'a Performer, UserId);

impl Sight for OfUser<'_> {
    fn shows_all(&self) -> bool {
        self.0.gate.shows(self.1, "")
    }

    fn shows(&self, queue: &str) -> bool {
        self.0.gate.shows(self.1, queue)
    }

    fn shows_jobs(&self, queue: &str) -> bool {
        self.0.gate.shows_jobs(self.1, queue)
    }

    fn whole(&self, part: QueueId) -> Option<QueueId> {
        self.0.spreads.whole(part)
    }
}

impl Performer {
    /// Judges the shard, and drops the pages that were not fetched.
    pub(crate) fn look_at_vitals(&mut self) {
        self.oversight.vitals.look(self.shard, &self.stats, self.now);
        self.oversight.census.retain(|_, (at_ns, _)| self.now.ns < *at_ns + CENSUS_NS);
        self.look_at_disk();
    }

    fn look_at_disk(&mut self) {
        let archives = || self.archives.iter().filter_map(std::sync::Weak::upgrade);
        let lacks_files = archives().any(|it| it.lacks_files());
        let refuses = self
            .not_stored
            .is_some_and(|why| why.code == ringway_protocol::Code::ResourceExhausted);
        let is_damaged = lacks_files || archives().any(|it| it.damages() > 0);
        self.oversight
            .vitals
            .note_disk(Disk { is_full: refuses && !lacks_files, is_damaged }, self.now);
    }

    /// Returns a page of the overview. The first of each shard also has the entries of that shard.
    pub(super) fn survey(&mut self, user: UserId, partition: u8, ask: &Survey) -> Surveyed {
        let is_first = self.reaches_shard((partition, ask.position));
        let (sight, now) = (OfUser(self, user), self.now);
        let mut page = survey::page(&self.stores, partition, ask, &sight, self.started_ms, now);
        let operates = self.gate.may(user, Permission::Operate, "");
        if is_first {
            let mut entries =
                self.oversight.vitals.entries(self.shard, |it| self.hot_shard(user, it), now);
            if let Some(findings) = self.oversight.findings.as_ref().filter(|_| partition == 0) {
                let (found, spare_hosts) = findings();
                entries.extend(found);
                page.spare_hosts = spare_hosts.filter(|_| operates);
            }
            if self.draining {
                let text = "The server is stopping, and refuses puts.";
                let remedy =
                    "Let consumers empty the queues that are only in memory, and start it again";
                entries.push(Entry::new(Cause::Draining, "server", text, remedy));
            }
            let shown = |it: Entry| if operates { it } else { it.without_details() };
            page.entries.extend(entries.into_iter().map(shown));
        }
        page
    }

    fn reaches_shard(&mut self, place: Place) -> bool {
        let is_first = begins_shard(self.stores.partitions(), place);
        if is_first {
            survey::catch_up(&mut self.stores, self.now);
            self.look_at_disk();
            self.oversight.vitals.note_refusals(self.shard, &self.stats, self.now);
        }
        is_first
    }

    fn hot_shard(&self, user: UserId, shard: &str) -> Entry {
        let busiest = survey::busiest(&self.stores, self.now);
        let entry = |what: &str, remedy| {
            let text = format!("{what} saturates {shard} while others idle.");
            Entry::new(Cause::HotShard, shard, &text, remedy)
        };
        let Some((name, can_spread)) = busiest.filter(|it| self.gate.shows(user, it.0)) else {
            return entry(
                "The load",
                "Spread its busiest queues, or let clients use more connections",
            );
        };
        let parts = self.stats.len().to_string();
        let options = [("spread", &*parts), ("spread-order", "per-key")];
        let mut entry = match can_spread {
            true => entry(name, "Use more queues, or spread this one while no keyed message waits")
                .run_on("queue alter", &[name], &options),
            false => entry(name, "Divide its work among more queues"),
        };
        entry.queue = Some(name.to_owned());
        entry
    }

    pub(super) fn consumers(&mut self, user: UserId, from: Place) -> Listed<Consuming> {
        self.reaches_shard(from);
        survey::consumers(&self.stores, from, &OfUser(self, user))
    }

    /// Returns a page of the connections, or else an empty one that leads to the same place again.
    pub(super) fn connections(
        &mut self,
        user: UserId,
        from: Place,
    ) -> Result<Listed<Connected>, Rejection> {
        self.gate.check(user, Some(Permission::Operate), "")?;
        let Some((_, page)) = self.oversight.census.remove(&from) else {
            self.oversight.deferred.push(Deferred::List(from));
            return Ok(Listed { items: Vec::new(), next: Some(from) });
        };
        Ok(Listed {
            next: page.next.or_else(|| next_shard(self.stores.partitions(), from.0)),
            ..page
        })
    }

    pub(super) fn close_connection(&mut self, user: UserId, close: Close) -> Result<(), Rejection> {
        self.gate.check_all(user)?;
        self.oversight.deferred.push(Deferred::Close(close));
        Ok(())
    }
}

//! Decides when the log may have changes of a newer format.
//!
//! Each message names the format of its sender. A member counts as upgraded when it has also
//! written to its log, because from then on older programs refuse its directory. When all members
//! are upgraded, the leader notes the format in the roster, which outlasts restarts and failovers.

use super::Node;
use crate::limits::SILENT_TICKS;
use crate::roster::{Member, Roster};
use ringway_shards::storage::format::{OWNERS_VERSION, TOPICS_VERSION};

impl Node {
    /// Returns the newest format that this program notes in the roster of this node. The roster of
    /// group 0 decides for the whole cluster, so those of further groups keep their first format.
    pub(super) fn usual_format(&self) -> u32 {
        let format = self.config.format;
        if self.config.group == 0 { format } else { format.min(OWNERS_VERSION.into()) }
    }

    /// Raises the format of the cluster towards that of its leader, if all members have it.
    pub(super) fn raise_format(&mut self) {
        // A cluster of format 10 gets its placements first.
        if self.is_split() && self.roster.placements().is_empty() {
            return;
        }
        // Members that lack only the newest format do not hold back the one before it.
        let before = u32::from(if self.is_split() { TOPICS_VERSION } else { OWNERS_VERSION });
        let newest = self.usual_format();
        let format = if self.roster.format < before { newest.min(before) } else { newest };
        if self.roster.format >= format || !self.may_change_roster() {
            return;
        }
        if self.are_all_upgraded(format, |_| true) {
            self.propose_roster(&Roster { format, ..self.roster.clone() });
        }
    }

    /// Returns true if all members that count have a format, and logs the outcome.
    pub(super) fn are_all_upgraded(&mut self, format: u32, counts: fn(&Member) -> bool) -> bool {
        let members = self.roster.members.iter().filter(|member| counts(member));
        let older = members.filter(|member| self.stored_format_of(member.id) < format);
        let older = Vec::from_iter(older.map(|member| &*member.address)).join(", ");
        if older.is_empty() {
            log::warn!("all members are upgraded, so the cluster uses format {format} from now on");
        } else if self.now.is_multiple_of(SILENT_TICKS) {
            self.warn_once(format!("format {format} waits for the upgrade of {older}"));
        }
        older.is_empty()
    }

    /// Returns true if this host needs an entry to write before it counts as upgraded.
    pub(super) fn awaits_first_write(&self) -> bool {
        self.roster.format < self.usual_format() && self.stored_format_of(self.id()) == 0
    }

    /// Returns the format that a member is known to have written, or 0.
    fn stored_format_of(&self, id: u64) -> u32 {
        if id != self.id() {
            return self.peers.get(&id).map_or(0, |peer| peer.stored_format);
        }
        if self.log().files.writes > self.writes_at_start { self.config.format } else { 0 }
    }
}

//! Decides when the log may have changes of a newer format.
//!
//! Each message names the format of its sender. A member counts as upgraded when it has also
//! written to its log, because from then on older programs refuse its directory. When all members
//! are upgraded, the leader notes the format in the roster, which outlasts restarts and failovers.

use super::Node;
use crate::limits::SILENT_TICKS;
use crate::roster::Roster;
use ringway_shards::storage::format::OWNERS_VERSION;

impl Node {
    /// Returns the newest format of this program that a cluster gets without being split.
    pub(super) fn usual_format(&self) -> u32 {
        self.config.format.min(OWNERS_VERSION.into())
    }

    /// Raises the format of the cluster to that of its leader, if all members have it.
    pub(super) fn raise_format(&mut self) {
        let format = self.usual_format();
        if self.roster.format >= format || !self.may_change_roster() {
            return;
        }
        let older = self.roster.members.iter().filter(|it| self.stored_format_of(it.id) < format);
        let older: Vec<_> = older.map(|member| &*member.address).collect();
        if older.is_empty() {
            log::warn!("all members are upgraded, so the cluster uses format {format} from now on");
            self.propose_roster(&Roster { format, ..self.roster.clone() });
        } else if self.now.is_multiple_of(SILENT_TICKS) {
            let older = older.join(", ");
            self.warn_once(format!("format {format} waits for the upgrade of {older}"));
        }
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

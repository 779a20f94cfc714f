//! Decides when the log may have changes of a newer format.
//!
//! Each message names the format of its sender. A member counts as upgraded when it has also
//! written to its log, because from then on older programs refuse its directory. When all members
//! are upgraded, the leader notes the format in the roster, which outlasts restarts and failovers.

use crate::limits::SILENT_TICKS;
use crate::node::Node;
use crate::roster::{Member, Roster};

/// Raises the format of the cluster towards that of its leader, if all members have it.
pub fn raise_format(node: &mut Node) {
    // A cluster of format 10 gets its placements first.
    if node.is_split() && node.roster().placements().is_empty() {
        return;
    }
    let format = node.usual_format();
    if node.roster().format >= format || !node.may_change_roster() {
        return;
    }
    if are_all_upgraded(node, format, |_| true) {
        node.propose_roster(&Roster { format, ..node.roster().clone() });
    }
}

/// Returns true if all members that count have a format, and logs the outcome.
pub fn are_all_upgraded(node: &mut Node, format: u32, counts: fn(&Member) -> bool) -> bool {
    let members = node.roster().members.iter().filter(|member| counts(member));
    let older = members.filter(|member| node.stored_format_of(member.id) < format);
    let older = Vec::from_iter(older.map(|member| &*member.address)).join(", ");
    if older.is_empty() {
        log::warn!("all members are upgraded, so the cluster uses format {format} from now on");
    } else if node.now().is_multiple_of(SILENT_TICKS) {
        node.warn_once(format!("format {format} waits for the upgrade of {older}"));
    }
    older.is_empty()
}

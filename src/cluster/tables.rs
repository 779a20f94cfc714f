//! Shows the members of a cluster, and the moves of its Raft groups.

use ringway_gateway::proto::{ClusterMember, ClusterStatus, GroupMove};

use crate::failure::Outcome;
use crate::output::{print, print_rows};
use crate::terminal::line as plain_text;
use crate::text::several;
use crate::units::Size;

pub fn print_members(status: &ClusterStatus) -> Outcome {
    let mut heading =
        vec!["member", "role", "state", "clients", "version", "disk", "stored", "lag"];
    let mut rows = Vec::from_iter(status.members.iter().map(row));
    let mut add = |name, cell: fn(&ClusterMember) -> String| {
        heading.push(name);
        rows.iter_mut().zip(&status.members).for_each(|(row, member)| row.push(cell(member)));
    };
    if status.groups > 0 {
        add("leads", |member| ranges(&member.groups));
        add("groups", |member| ranges(&member.stored_groups));
    } else {
        add("partitions", |member| ranges(&member.partitions));
    }
    if status.members.iter().any(|member| !member.zone.is_empty()) {
        add("zone", |member| or_none(&member.zone));
    }
    print_rows(&heading, 6, rows.into_iter())?;
    let findings = status.members.iter().flat_map(|member| findings(status, member));
    findings.for_each(|finding| ringway_command::remark!("{}", plain_text(&finding)));
    Ok(())
}

/// Returns a sentence for each thing that is wrong with a member, and that its row does not show.
fn findings(status: &ClusterStatus, member: &ClusterMember) -> Vec<String> {
    let ClusterMember { address, last_failure, .. } = member;
    let broken =
        |other| format!("{other} does not reach {address}: check the network between them");
    let mut all = Vec::from_iter(member.unheard.iter().map(broken));
    if member.sick {
        all.push(format!("{address} fails again and again; the last time, {last_failure}"));
    } else if member.restarts_often {
        all.push(format!("{address} restarts again and again"));
    }
    if status.balanced && member.reachable && member.rest_ms > 0 && member.partitions.is_empty() {
        let seconds = member.rest_ms.div_ceil(1_000);
        all.push(format!("{address} leads again in {seconds} s if it stays well"));
    }
    all
}

pub fn print_moves(moves: &[GroupMove]) -> Outcome {
    let row = |it: &GroupMove| {
        let state = if it.obstacle.is_empty() { &it.state } else { &it.obstacle };
        let (from, to) = (or_none(&it.from), or_none(&it.to));
        vec![it.group.to_string(), from, to, state.clone(), size(it.copied_bytes), size(it.bytes)]
    };
    if moves.is_empty() {
        return Ok(());
    }
    print(b"\n")?;
    print_rows(&["group", "from", "to", "state", "copied", "of about"], 4, moves.iter().map(row))
}

/// Sums up the moves that are left.
pub fn progress(moves: &[GroupMove]) -> String {
    let bytes = moves.iter().map(|it| it.bytes.saturating_sub(it.copied_bytes)).sum();
    format!("left: {} of groups, with about {}", several(moves.len() as u64, "move"), size(bytes))
}

fn size(bytes: u64) -> String {
    Size(bytes.next_multiple_of(1 << 20)).to_string()
}

fn or_none(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

fn row(member: &ClusterMember) -> Vec<String> {
    let ClusterMember { address, role, clients, version, disk, .. } = member.clone();
    let state = match (member.reachable, member.sick) {
        (false, _) => "down",
        (true, true) => "sick",
        (true, false) => "up",
    };
    let stored = size(member.disk_bytes);

    vec![address, role, state.into(), clients, version, disk, stored, member.lag.to_string()]
}

/// Writes ascending numbers like `0-2,7`, and none as `-`.
fn ranges(numbers: &[u32]) -> String {
    let text = |run: &[u32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    let runs: Vec<_> = numbers.chunk_by(|one, next| one + 1 == *next).map(text).collect();
    or_none(&runs.join(","))
}

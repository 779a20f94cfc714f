//! `ringway cluster`: creates a cluster, shows its members and changes them.

mod http;

use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use ringway_client::complete_address;
use ringway_cluster::limits::GROUPS_MAX;
use ringway_gateway::proto::{ClusterMember, ClusterStatus};
use serde_json::json;

use crate::connect::{EVERYWHERE, ServerArguments};
use crate::failure::{Failure, Outcome};
use crate::output::{print_document, print_rows};
use crate::patience::Patience;
use crate::units::{Size, count_within};
use http::Server;

/// The usual port of `--cluster-listen`.
const PORT: u16 = 7310;
/// The pause between two looks whether a change is complete.
const LOOK: Duration = Duration::from_millis(100);
/// How long a change may take, unless it copies the queues to a host: longer than a host waits for
/// partitions after it has failed.
const PATIENCE: Duration = Duration::from_secs(40);
/// The time between two notes that a host is still catching up.
const NOTE: Duration = Duration::from_secs(5);

const EXAMPLES: &str = "\
Examples:
  ringway serve --data queues --cluster-listen HOST   on each host
  ringway cluster init                                on the first host
  ringway cluster join FIRST                          on each other host
  ringway cluster ls                                  on any host

Hosts that are started with --cluster-hosts need neither `init` nor `join`.
A MEMBER is the address of a host's --cluster-listen; the port is 7310 unless it is named.
Each command waits until its change is complete, and then lists the members.
Exit codes: 0 done; 1 it failed, or the host serves no queues; 2 wrong usage.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct ClusterArguments {
    #[command(flatten)]
    server: ServerArguments,

    #[command(flatten)]
    patience: Patience,

    /// Print one JSON document
    #[arg(long, global = true, help_heading = EVERYWHERE)]
    json: bool,

    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// List the members with their roles, their lag, their disks and the partitions that they lead
    Ls,
    /// Create a cluster whose only member is this host; it keeps its queues
    Init,
    /// Let this host join a cluster; its data directory must be new
    Join {
        /// Any member of the cluster
        #[arg(value_parser = member_address)]
        member: String,
    },
    /// Let this host join a cluster in place of another one
    Replace {
        /// The member that leaves when this host has caught up; it may be down
        #[arg(value_parser = member_address)]
        old: String,
        /// Any member that is running
        #[arg(long, value_name = "MEMBER", value_parser = member_address)]
        via: String,
    },
    /// Remove a member, which may be down
    Leave {
        /// The member that leaves
        #[arg(value_parser = member_address)]
        member: String,
    },
    /// Let all members lead some of the partitions, until the next `lead`
    Balance,
    /// Divide the partitions among several Raft groups. This cannot be undone
    Split {
        /// The number of groups, 2 to 64; 12 suits three, four or six hosts
        #[arg(value_parser = count_within::<u16>(2..=GROUPS_MAX.into()))]
        groups: u16,
    },
    /// Let one member lead the log and all partitions
    Lead {
        /// The next leader
        #[arg(value_parser = member_address)]
        member: String,
    },
    /// Create a new cluster from the data of this host, after the majority is lost for good
    Recover {
        /// Confirm that changes are lost which only the other hosts have
        #[arg(long)]
        accept_data_loss: bool,
    },
}

/// Completes the address of a member to `host:port`.
pub fn member_address(text: &str) -> Result<String, String> {
    let wrong = || format!("'{text}' is not an address: write HOST:PORT, such as localhost:{PORT}");
    let complete = complete_address(text).ok().filter(|_| !text.contains(['/', ',']));
    let complete = complete.ok_or_else(wrong)?;
    match complete.strip_suffix(":7311") {
        Some(host) if complete != text.trim() => Ok(format!("{host}:{PORT}")),
        _ => Ok(complete),
    }
}

/// Carries out one verb.
pub fn run(arguments: &ClusterArguments) -> Outcome {
    let server = Server::new(&arguments.server, arguments.patience);
    let status = match server.and_then(|server| carry_out(&server, &arguments.verb)) {
        Err(failure) if arguments.json => {
            return print_document(&failure.document()).and(Err(failure));
        }
        status => status?,
    };
    if arguments.json {
        print_document(&json!(status))?;
    } else if !status.members.is_empty() {
        let mut heading = vec![
            "member",
            "role",
            "state",
            "clients",
            "version",
            "disk",
            "stored",
            "lag",
            "partitions",
        ];
        let mut rows = Vec::from_iter(status.members.iter().map(row));
        if status.groups > 0 {
            heading.push("groups");
            rows.iter_mut().zip(&status.members).for_each(|(row, it)| row.push(ranges(&it.groups)));
        }
        print_rows(&heading, 6, rows.into_iter())?;
    }
    match arguments.verb {
        Verb::Ls if !status.problem.is_empty() => {
            Err(Failure::failed(status.problem, http::MANUAL))
        }
        _ => Ok(()),
    }
}

fn carry_out(server: &Server, verb: &Verb) -> Result<ClusterStatus, Failure> {
    let has_leader = |status: &ClusterStatus| !status.leader.is_empty();
    server.check_one_cluster()?;
    match verb {
        Verb::Ls => server.status(),
        Verb::Init => wait(server, server.change("init", &json!({}))?, has_leader),
        Verb::Recover { accept_data_loss } => {
            let request = json!({ "accept_data_loss": accept_data_loss });
            let serves = |it: &ClusterStatus| has_leader(it) && (it.groups == 0 || are_led(it));
            wait(server, server.change("recover", &request)?, serves)
        }
        Verb::Join { member } => join(server, member, ""),
        Verb::Replace { old, via } => join(server, via, old),
        Verb::Leave { member } => {
            let status = server.change("leave", &json!({ "member": member }))?;
            wait(server, status, |status| roles(status, member).is_empty())
        }
        Verb::Lead { member } => {
            let status = server.change("lead", &json!({ "member": member }))?;
            let is_other = |it: &ClusterMember| (it.role == "leader") == it.partitions.is_empty();
            wait(server, status, |status| {
                status.leader.eq_ignore_ascii_case(member) && !status.members.iter().any(is_other)
            })
        }
        Verb::Balance => wait(server, server.change("balance", &json!({}))?, is_balanced),
        Verb::Split { groups } => {
            // A leader that is replaced before it has begun the split forgets the request.
            let ask = || server.change("split", &json!({ "groups": groups }));
            let (mut status, since) = (ask()?, Instant::now());
            while status.groups == 0 && since.elapsed() < PATIENCE {
                thread::sleep(LOOK);
                status = ask()?;
            }
            wait(server, status, |status| status.groups > 0 && are_led(status))
        }
    }
}

/// Returns true if each group of a split cluster has a leader that serves it.
fn are_led(status: &ClusterStatus) -> bool {
    let serving = status.members.iter().filter(|member| !member.partitions.is_empty());
    serving.map(|member| member.groups.len()).sum::<usize>() == status.groups as usize
}

/// Returns true if each member that is well leads a partition or a group, if there are enough.
fn is_balanced(status: &ClusterStatus) -> bool {
    let is_well = |it: &&ClusterMember| {
        matches!(&*it.role, "leader" | "follower") && it.reachable && it.disk == "ok"
    };
    let share =
        |it: &ClusterMember| if status.groups > 0 { it.groups.len() } else { it.partitions.len() };
    let shares: Vec<_> = status.members.iter().filter(is_well).map(share).collect();
    status.balanced && (!shares.contains(&0) || shares.iter().max() == Some(&1))
}

fn join(server: &Server, member: &str, old: &str) -> Result<ClusterStatus, Failure> {
    let status = server.change("join", &json!({ "member": member, "replaces": old }))?;
    let host = status.host.clone();
    wait(server, status, |status| {
        let is_replaced = old.eq_ignore_ascii_case(&host) || roles(status, old).is_empty();
        is_replaced && matches!(roles(status, &host)[..], ["follower" | "leader"])
    })
}

fn roles<'a>(status: &'a ClusterStatus, address: &str) -> Vec<&'a str> {
    let found = status.members.iter().filter(|member| member.address.eq_ignore_ascii_case(address));
    found.map(|member| &*member.role).collect()
}

/// Returns the first status in which a change is complete.
fn wait(
    server: &Server,
    mut status: ClusterStatus,
    is_complete: impl Fn(&ClusterStatus) -> bool,
) -> Result<ClusterStatus, Failure> {
    let mut since = Instant::now();
    while !is_complete(&status) {
        // A host reports its disk only after it has the checkpoint.
        let copies = |it: &&ClusterMember| {
            it.role == "joining" && it.reachable && matches!(&*it.disk, "ok" | "")
        };
        if let Some(member) = status.members.iter().find(copies).filter(|_| since.elapsed() > NOTE)
        {
            ringway_command::remark!(
                "{} is catching up; that continues if you press Ctrl-C",
                crate::terminal::line(&member.address)
            );
            since = Instant::now();
        }
        if since.elapsed() > PATIENCE {
            let remedy = "`ringway cluster ls` shows which host is missing or behind";
            return Err(Failure::failed("the change has begun, but is not complete", remedy));
        }
        thread::sleep(LOOK);
        // A connection ends when another host begins to lead.
        status = server.status().unwrap_or(status);
    }
    Ok(status)
}

fn row(member: &ClusterMember) -> Vec<String> {
    let ClusterMember { address, role, clients, version, disk, .. } = member.clone();
    let state = if member.reachable { "up" } else { "down" }.to_owned();
    let stored = Size(member.disk_bytes.next_multiple_of(1 << 20)).to_string();
    let (lag, partitions) = (member.lag.to_string(), ranges(&member.partitions));
    vec![address, role, state, clients, version, disk, stored, lag, partitions]
}

/// Writes ascending numbers like `0-2,7`, and none as `-`.
fn ranges(numbers: &[u32]) -> String {
    let text = |run: &[u32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    let runs: Vec<_> = numbers.chunk_by(|one, next| one + 1 == *next).map(text).collect();
    if runs.is_empty() { "-".to_owned() } else { runs.join(",") }
}

#[cfg(test)]
mod tests {
    use super::member_address;

    #[test]
    fn members_have_their_own_usual_port() {
        let cases =
            [(" a ", "a:7310"), ("a:7311", "a:7311"), ("a:1", "a:1"), ("::1", "[::1]:7310")];
        for (text, complete) in cases {
            assert_eq!(member_address(text).as_deref(), Ok(complete));
        }
        for wrong in ["", "a,b", "ringway://a", "a:port"] {
            assert!(member_address(wrong).expect_err(wrong).contains("localhost:7310"));
        }
    }
}

//! `ringway cluster`: creates a cluster, shows its members and changes them.

pub mod http;
mod tables;
mod waiting;

use std::time::Duration;

use clap::{Args, Subcommand};
use ringway_client::complete_address;
use ringway_cluster::limits::GROUPS_MAX;
use ringway_gateway::findings::safety;
use ringway_gateway::proto::{ClusterMember, ClusterStatus};
use serde_json::{Value, json};

use crate::connect::{EVERYWHERE, ServerArguments};
use crate::failure::{Failure, Outcome};
use crate::output::print_document;
use crate::patience::Patience;
use crate::terminal::line as plain_text;
use crate::units::{Size, count_within};
use http::{Server, Setback};
use tables::{print_members, print_moves};
use waiting::{Waiting, wait};

/// The usual port of `--cluster-listen`.
const PORT: u16 = 7310;
/// The pause between two looks whether a change is complete.
const LOOK: Duration = Duration::from_millis(100);
/// How long a change may take while no host works on it: longer than a host waits for partitions
/// after it has failed.
const PATIENCE: Duration = Duration::from_secs(40);

const EXAMPLES: &str = "\
Examples:
  ringway serve --data queues --cluster-listen HOST   on each host
  ringway cluster init                                on the first host
  ringway cluster join FIRST                          on each other host
  ringway cluster ls                                  on any host
  ringway cluster may-stop HOST                       before each restart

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
    /// Exit with 0 if all queues are still served when this member stops now, and else with 1
    MayStop {
        /// The member that is to stop
        #[arg(value_parser = member_address)]
        member: String,
    },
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
    /// Divide the partitions among several Raft groups. This cannot be undone, but repeating it
    /// changes its options
    Split {
        /// The number of groups, 2 to 64; 12 suits three, four or six hosts
        #[arg(value_parser = count_within::<u16>(2..=GROUPS_MAX.into()))]
        groups: u16,
        /// The hosts that store each group; 5 at first if the cluster has so many, and else 3
        #[arg(long, value_name = "N", value_parser = ["3", "5"])]
        replicas: Option<String>,
        /// The bytes that a host copies in a second when it gets a group; 50MiB at first
        #[arg(long, value_name = "SIZE")]
        move_rate: Option<Size>,
    },
    /// Let one member lead the log and all partitions
    Lead {
        /// The next leader
        #[arg(value_parser = member_address)]
        member: String,
    },
    /// Continue after a majority is lost for good: with the data of this host, or with what is left
    /// of some Raft groups
    Recover {
        /// Confirm that changes are lost which only the other hosts have
        #[arg(long)]
        accept_data_loss: bool,
        /// Give up the queues of the Raft groups that no host has any more
        #[arg(long)]
        without_lost_groups: bool,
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
    let server = server.and_then(Server::of_one_cluster);
    let status = match server.and_then(|server| carry_out(&server, &arguments.verb)) {
        Err(failure) if arguments.json => {
            return print_document(&failure.document()).and(Err(failure));
        }
        status => status?,
    };
    if arguments.json {
        print_document(&json!(status))?;
    } else if !status.members.is_empty() {
        print_members(&status)?;
        print_moves(&status.moves)?;
        let kind = match (status.groups, status.balanced) {
            (1.., _) => "split",
            (0, true) => "plain, balanced",
            (0, false) => "plain",
        };
        if status.problem.is_empty() && status.absent_groups.is_empty() {
            ringway_command::remark!("a {kind} cluster: {}", safety(status.spare_hosts));
        }
        let (hosts, replicas) = (status.members.len(), status.replicas as usize);
        if hosts < replicas {
            ringway_command::remark!("groups have {hosts} of {replicas} copies until hosts join");
        }
    }
    let absences = Vec::from_iter(status.absent_groups.iter().map(|it| plain_text(&it.reason)));
    match (&arguments.verb, absences.split_last()) {
        (Verb::Ls, _) if !status.problem.is_empty() => {
            Err(Failure::failed(status.problem, http::MANUAL))
        }
        (Verb::Ls, Some((last, others))) => {
            let cause = |reason: &str| reason.split(": see").next().unwrap_or_default().to_owned();
            others.iter().for_each(|reason| ringway_command::remark!("{}", cause(reason)));
            Err(Failure::failed(cause(last), "start these hosts, or see `ringway cluster recover`"))
        }
        _ => Ok(()),
    }
}

fn carry_out(server: &Server, verb: &Verb) -> Result<ClusterStatus, Failure> {
    let has_leader = |status: &ClusterStatus| !status.leader.is_empty();
    match verb {
        Verb::Ls => server.status(),
        Verb::MayStop { member } => may_stop(server.status()?, member),
        Verb::Init => wait(server, server.change("init", &json!({}))?, has_leader),
        Verb::Recover { accept_data_loss, without_lost_groups } => {
            let request = json!({
                "accept_data_loss": accept_data_loss,
                "without_lost_groups": without_lost_groups,
            });
            let serves = |it: &ClusterStatus| has_leader(it) && (it.groups == 0 || are_led(it));
            let status = wait(server, server.change("recover", &request)?, serves)?;
            if *without_lost_groups {
                ringway_command::remark!(
                    "spread queues may have lost their bindings: check `ringway queue bindings`; \
                     the logs of the hosts name the queues that have lost a part"
                );
            }
            Ok(status)
        }
        Verb::Join { member } => join(server, member, ""),
        Verb::Replace { old, via } => join(server, via, old),
        Verb::Leave { member } => {
            let status = server.change("leave", &json!({ "member": member }))?;
            wait(server, status, |status| roles(status, member).is_empty())
        }
        Verb::Lead { member } => {
            let status = server.change("lead", &json!({ "member": member }))?;
            wait(server, status, |status| {
                let is_other = |it: &ClusterMember| match it.role == "leader" {
                    true => it.groups != it.stored_groups && status.replicas > 0,
                    false => !it.partitions.is_empty() && status.replicas == 0,
                };
                let serves = status.members.iter().any(|member| !member.partitions.is_empty());
                status.leader.eq_ignore_ascii_case(member)
                    && serves
                    && !status.members.iter().any(is_other)
            })
        }
        Verb::Balance => wait(server, server.change("balance", &json!({}))?, is_balanced),
        Verb::Split { groups, replicas, move_rate } => {
            let mut request = json!({ "groups": groups });
            if let Some(replicas) = replicas {
                request["replicas"] = json!(replicas.parse::<u8>().expect("it was checked"));
            }
            if let Some(Size(bytes)) = move_rate {
                request["move_bytes_per_second"] = json!(bytes.max(&1));
            }
            wait(server, begin_split(server, &request)?, |status| {
                status.groups > 0
                    && are_led(status)
                    && (replicas.is_none() || status.moves.is_empty())
            })
        }
    }
}

/// Returns the status if a member may stop.
fn may_stop(status: ClusterStatus, address: &str) -> Result<ClusterStatus, Failure> {
    let is_needed = |it: &ClusterMember| it.address.eq_ignore_ascii_case(address) && !it.may_stop;
    if !status.problem.is_empty() {
        Err(Failure::failed(status.problem, http::MANUAL))
    } else if roles(&status, address).is_empty() {
        Err(Failure::usage(format!("{address} is no member"), "`ringway cluster ls` lists them"))
    } else if status.members.iter().any(is_needed) {
        let sentence = format!("{address} may not stop now: {}", safety(status.spare_hosts));
        Err(Failure::failed(sentence, "`ringway status` says why"))
    } else {
        Ok(status)
    }
}

/// Returns the first status with groups. It repeats the request until then, because a leader that
/// is replaced forgets it, and a check of the hosts can still refuse it.
fn begin_split(server: &Server, request: &Value) -> Result<ClusterStatus, Failure> {
    let (mut answer, mut waiting) = (Ok(server.change("split", request)?), Waiting::new());
    loop {
        match answer {
            Ok(status) if status.groups > 0 => return Ok(status),
            Ok(_) => waiting.pause(Ok("the hosts are splitting the cluster".into()))?,
            Err(setback) => match (server.look(), setback) {
                (Ok(status), _) if request["groups"] == status.groups => return Ok(status),
                (_, Setback::Lasting(refusal)) => return Err(refusal),
                (seen, _) => waiting.pause(waiting::work_in(&seen))?,
            },
        }
        answer = server.post("split", request);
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
        let has_share = status.moves.iter().all(|it| it.to != host && it.state != "leaving");
        is_replaced && has_share && matches!(roles(status, &host)[..], ["follower" | "leader"])
    })
}

fn roles<'a>(status: &'a ClusterStatus, address: &str) -> Vec<&'a str> {
    let found = status.members.iter().filter(|member| member.address.eq_ignore_ascii_case(address));
    found.map(|member| &*member.role).collect()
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

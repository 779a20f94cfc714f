//! `--groups`: splits a cluster and moves its Raft groups while faults come, and takes the majority
//! from one of them.

use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use ringway_checker::chance::Chance;
use ringway_protocol::name::partition_of;
use rustix::process::Signal;
use serde_json::Value;

use super::hosts::{Hosts, ip};

/// So slowly that faults hit a group while it is copied.
const MOVE_RATE: &str = "4MiB";
/// The time from a request to the next fault: before, during or after the steps of a split.
const HEAD_START_MS: (u64, u64) = (50, 900);
/// The time in which the other groups have to be served again, on a busy machine.
const SERVED_WITHIN: Duration = Duration::from_secs(30);

impl Hosts {
    /// Begins the split, or sometimes moves, and does not wait for them. Says what is under way.
    pub fn reshape(&self, chance: &mut Chance) -> Result<&'static str, String> {
        let Some(groups) = self.groups else { return Ok("") };
        let (replicas, under_way) = match self.status["replicas"].as_u64() {
            None | Some(0) => (3, ", during the split"),
            _ if self.is_moving() => return Ok(", during moves"),
            _ if self.servers.len() <= 3 || chance.once_in(2) => return Ok(""),
            Some(3) => (5, ", during moves"),
            Some(_) => (3, ", during moves"),
        };
        let words = format!("split {groups} --replicas {replicas} --move-rate {MOVE_RATE}");
        let mut command = self.command(chance.below(self.servers.len()), &words);
        let started = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        thread::sleep(Duration::from_millis(chance.between(HEAD_START_MS.0, HEAD_START_MS.1)));
        let ended = started.and_then(|mut child| child.kill().and_then(|()| child.wait()));
        ended.map(|_| under_way).map_err(|error| format!("{command:?}: {error}"))
    }

    /// Waits until the cluster is split, and each group has three hosts.
    pub fn settle(&mut self) -> Result<(), String> {
        let Some(groups) = self.groups else { return Ok(()) };
        let leader = self.whole()?;
        self.status = self.ask(leader, &format!("split {groups} --replicas 3 --move-rate 1GiB"))?;
        Ok(())
    }

    /// Returns true if moves were left when the cluster was last seen whole.
    pub fn is_moving(&self) -> bool {
        !list(&self.status["moves"]).is_empty()
    }

    /// Kills two hosts of a group for a while. Its queues have to name them, and the groups that
    /// still have a majority have to be served.
    pub fn lose_group(&mut self, chance: &mut Chance, time: Duration) -> Result<(), String> {
        let count = self.groups.filter(|_| self.servers.len() >= 5).map(usize::from);
        let count = count.ok_or("a group can only be lost with --groups and five hosts or more")?;
        self.settle()?;
        let mut victims = self.hosts_of(1 + chance.below(count));
        victims.remove(chance.below(victims.len()));
        victims.iter().for_each(|host| self.servers[*host].signal(Signal::KILL));
        let (client, began) = (self.client(), Instant::now());
        for group in 1..=count {
            let is_lost = victims.iter().all(|host| self.hosts_of(group).contains(host));
            let name = name_in("chaos/probe", group, count);
            loop {
                let put = client.declare(&name, None).and_then(|it| client.put(it, &["probe"]));
                match put.map_err(|error| error.to_string()) {
                    Ok(_) if is_lost => return Err(format!("group {group} confirms on one host")),
                    Ok(_) => break,
                    Err(why) if is_lost && victims.iter().all(|it| why.contains(&ip(*it))) => break,
                    Err(why) if began.elapsed() > SERVED_WITHIN => {
                        return Err(format!("group {group} without the hosts {victims:?}: {why}"));
                    }
                    Err(_) => thread::sleep(Duration::from_millis(50)),
                }
            }
        }
        thread::sleep(time);
        for host in victims {
            self.servers[host].end()?;
            self.servers[host] = self.serve(host, chance.between(1, 3))?;
        }
        Ok(())
    }

    fn hosts_of(&self, group: usize) -> Vec<usize> {
        let members = list(&self.status["members"]).iter();
        let members = members.filter(|it| list(&it["stored_groups"]).contains(&group.into()));
        members.filter_map(|member| self.host_at(&member["address"])).collect()
    }
}

/// Returns a name with this prefix for a queue in one of so many groups.
pub fn name_in(prefix: &str, group: usize, groups: usize) -> String {
    let mut names = (0..).map(|number| format!("{prefix}/{number}"));
    names.find(|name| group_of(name, groups) == group).expect("the names have no end")
}

/// Returns the group of a queue, as `planning::divide` of the cluster chooses it.
fn group_of(name: &str, groups: usize) -> usize {
    1 + partition_of(name, 256) * 109 % 256 * groups / 256
}

/// Returns the items of a list, which earlier versions may lack.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

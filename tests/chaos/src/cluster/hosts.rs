//! The hosts of a cluster: each has a network namespace and a small disk of its own.
//!
//! The whole run is inside new namespaces for the network and for mounts, so it sends nothing to
//! other hosts, and all that it creates ends with it.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{Client, Options};
use serde_json::Value;

use super::groups::list;
use crate::server::{Launch, Server};

/// Small files, so that each minute has checkpoints.
const LOG_BYTES: &str = "1048576";
/// Longer than a host needs to catch up on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(90);

pub struct Hosts {
    pub launch: Launch,
    pub servers: Vec<Server>,
    /// The cluster when it was last seen whole.
    pub status: Value,
    /// The Raft groups into which it has to be split.
    pub groups: Option<u8>,
    /// Whether a host with a full disk counts as well, because the load keeps the disks full.
    /// It catches up only when messages are consumed.
    pub may_be_full: bool,
}

/// Runs a line of the shell, and returns what it prints.
pub fn shell(line: &str) -> Result<String, String> {
    let line = format!("PATH=$PATH:/usr/sbin:/sbin; {line}");
    finish(Command::new("sh").args(["-ec", &line]))
}

/// Runs a command, and returns what it prints.
pub fn finish(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr))),
    }
}

pub fn ip(host: usize) -> String {
    format!("192.0.2.{}", 10 + host)
}

pub fn disk(host: usize) -> String {
    format!("/run/disk{host}")
}

pub fn data(host: usize) -> String {
    format!("{}/queues", disk(host))
}

impl Hosts {
    /// Creates the hosts and their cluster. Each has a disk of so many MiB.
    pub fn create(launch: Launch, count: usize, shards: u64, mib: u64) -> Result<Self, String> {
        shell(
            "mount -t tmpfs none /run; head -c 32 /dev/urandom | base64 >/run/secret
            ip link set lo up; ip link add switch up type bridge
            ip address add 192.0.2.1/24 dev switch",
        )?;
        let mut hosts = Self {
            launch,
            servers: Vec::new(),
            status: Value::Null,
            groups: None,
            may_be_full: false,
        };
        for host in 0..count {
            let (ip, disk, inside) = (ip(host), disk(host), format!("ip -n host{host}"));
            shell(&format!(
                "mkdir {disk}; mount -t tmpfs -o size={mib}m none {disk}
                ip netns add host{host}
                ip link add cable{host} up master switch type veth peer name eth netns host{host}
                {inside} link set lo up; {inside} link set eth up
                {inside} address add {ip}/24 dev eth"
            ))?;
            hosts.servers.push(hosts.serve(host, shards)?);
            hosts.ask(
                host,
                &if host == 0 { "init".to_owned() } else { format!("join {}", self::ip(0)) },
            )?;
        }
        Ok(hosts)
    }

    /// The address for clients.
    pub fn address(&self) -> String {
        (0..self.servers.len()).map(ip).collect::<Vec<_>>().join(",")
    }

    /// A client with all permissions.
    pub fn client(&self) -> Client {
        let options = Options { token: self.launch.token.clone(), ..Options::default() };
        Client::new(&self.address(), &options)
    }

    pub fn serve(&self, host: usize, shards: u64) -> Result<Server, String> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/host{host}")).arg(&self.launch.program);
        command.args(["serve", "--until-stdin-ends", "--log-format", "text", "--insecure"]);
        command.args(["--listen", &ip(host), "--cluster-listen", &ip(host)]);
        command.args(["--data", &data(host), "--spin", "0s"]);
        command.args(["--cluster-secret-file", "/run/secret", "--cluster-log-bytes", LOG_BYTES]);
        command.args(["--shards", &shards.to_string()]).args(&self.launch.more);
        Server::run(command, None)?.serving()
    }

    /// Runs `ringway cluster` on a host, and returns the status.
    pub fn ask(&self, host: usize, words: &str) -> Result<Value, String> {
        let printed = finish(&mut self.command(host, words))?;
        serde_json::from_str(&printed).map_err(|error| error.to_string())
    }

    pub fn command(&self, host: usize, words: &str) -> Command {
        let mut command = Command::new(&self.launch.program);
        command
            .envs((!self.launch.token.is_empty()).then_some(("RINGWAY_TOKEN", &self.launch.token)));
        command.args(["cluster", "--json", "--address", &ip(host)]).args(words.split(' '));
        command
    }

    /// Returns the host that has this address in a status.
    pub fn host_at(&self, address: &Value) -> Option<usize> {
        (0..self.servers.len()).find(|host| *address == format!("{}:7310", ip(*host)))
    }

    /// Returns the bytes that the network has brought to each host.
    pub fn received_bytes(&self) -> Result<Vec<u64>, String> {
        let table = std::fs::read_to_string("/proc/net/dev").unwrap_or_default();
        let of_host = |host| {
            let (_, figures) = table.split_once(&format!("cable{host}:"))?;
            figures.split_whitespace().nth(8)?.parse().ok()
        };
        let all = (0..self.servers.len()).map(of_host).collect::<Option<_>>();
        all.ok_or_else(|| format!("/proc/net/dev lacks a cable: {table}"))
    }

    /// Waits until all hosts vote and have caught up. Returns the leader.
    pub fn whole(&mut self) -> Result<usize, String> {
        let (mut began, mut fewest_moves) = (Instant::now(), usize::MAX);
        loop {
            if let Some(host) = self.servers.iter_mut().position(Server::has_ended) {
                return Err(format!("host {host} ended by itself: {}", self.servers[host].said()));
            }
            let status = self.ask(0, "ls");
            // At the slow rate, each copy of the backlog needs a good part of the time.
            let moves = status.as_ref().ok().and_then(|it| it["moves"].as_array()).map(Vec::len);
            if let Some(moves) = moves.filter(|moves| (1..fewest_moves).contains(moves)) {
                (began, fewest_moves) = (Instant::now(), moves);
            }
            match status.as_ref().ok().and_then(|status| self.leader_of_all(status)) {
                Some(leader) => {
                    self.status = status?;
                    return Ok(leader);
                }
                None if began.elapsed() < PATIENCE => thread::sleep(Duration::from_millis(100)),
                None => return Err(format!("the cluster does not become whole: {status:?}")),
            }
        }
    }

    /// Returns true if the load has filled the disk of a host, which then cannot lead.
    pub fn is_full(&self, host: usize) -> bool {
        let is_full =
            |it: &Value| self.host_at(&it["address"]) == Some(host) && it["disk"] == "full";
        let statuses = [self.status.clone(), self.ask(host, "ls").unwrap_or_default()];
        self.may_be_full && statuses.iter().any(|it| list(&it["members"]).iter().any(is_full))
    }

    fn leader_of_all(&self, status: &Value) -> Option<usize> {
        let is_well = |it: &Value| {
            let votes = it["role"] == "leader" || it["role"] == "follower";
            let has_all = it["disk"] == "ok" && it["lag"].as_u64() < Some(50);
            let is_full = self.may_be_full && it["disk"] == "full";
            votes && it["reachable"] == true && (has_all || is_full)
        };
        let (members, count) = (status["members"].as_array()?, self.servers.len());
        let led = members.iter().map(|member| list(&member["groups"]).len() as u64).sum::<u64>();
        let are_led = led == status["groups"].as_u64().unwrap_or(0);
        let leader = self.host_at(&status["leader"]).filter(|_| are_led);
        leader.filter(|_| members.len() == count && members.iter().all(is_well))
    }
}

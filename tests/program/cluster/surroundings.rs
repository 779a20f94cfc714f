//! Hosts whose CPUs or name servers go away while they run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringway_shards::machine::affinity::{allowed_cpus, format_cpu_list};

use super::{Cluster, until};
use crate::command::{Server, without_settings};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringway");

/// A control group for CPUs, of version 1 or 2. It goes when dropped.
struct Cpuset(PathBuf);

impl Cpuset {
    fn new() -> Self {
        let first = Path::new("/sys/fs/cgroup/cpuset");
        let root = if first.is_dir() { first } else { Path::new("/sys/fs/cgroup") };
        let set = Self(root.join(format!("ringway-test-cpus-{}", std::process::id())));
        fs::create_dir(&set.0).expect("this user may create control groups");
        if !set.0.join("cpuset.mems").exists() {
            fs::write(root.join("cgroup.subtree_control"), "+cpuset").expect("Linux has cpusets");
        }
        fs::write(set.0.join("cpuset.mems"), "0").expect("there is a first node");
        set
    }

    fn allow(&self, cpus: &[usize]) {
        fs::write(self.0.join("cpuset.cpus"), format_cpu_list(cpus)).expect("they are allowed");
    }
}

impl Drop for Cpuset {
    fn drop(&mut self) {
        until("its processes have ended", || fs::remove_dir(&self.0).is_ok());
    }
}

impl Cluster {
    fn until_served_by(&self, hosts: &[usize]) {
        for server in hosts.iter().map(|host| self.server(*host)) {
            let serves = || server.queue(&["declare", "jobs"]).code == Some(0);
            until("a new client is served", serves);
        }
    }
}

#[ignore = "needs root for control groups"]
#[test]
fn hosts_in_a_small_control_group_continue_with_the_cpus_that_remain() {
    let (set, cpus) = (Cpuset::new(), allowed_cpus().expect("Linux says"));
    set.allow(&cpus);
    let mut cluster = Cluster::new(&[]);
    for host in 0..2 {
        let mut command = without_settings(Command::new("sh"));
        command.args(["-c", r#"echo $$ >"$0"/cgroup.procs && exec "$@""#]).arg(&set.0).arg(PROGRAM);
        cluster.start_with(host, |flags| Server::start_as(command, flags));
    }
    cluster.ask(0, "init").well();
    cluster.ask(1, &format!("join {}", cluster.ip(0))).well();
    set.allow(&cpus[cpus.len() - 1..]);
    for host in [1, 0] {
        cluster.ask(0, &format!("lead {}", cluster.ip(host))).well();
        cluster.until_served_by(&[0, 1]);
    }
}

#[ignore = "needs namespaces"]
#[test]
fn hosts_in_namespaces_open_all_kinds_of_connections_while_names_do_not_resolve() {
    let mut cluster = Cluster::new(&["--cluster-hosts=host0,host1,host2"]);
    let folder = cluster.folder.path().to_owned();
    let write = |name, text: &str| fs::write(folder.join(name), text).expect("the test's own file");
    write("nsswitch.conf", "hosts: files\n");
    write("hosts", &String::from_iter((0..3).map(|it| format!("{} host{it}\n", cluster.ip(it)))));
    for host in 0..3 {
        let line =
            r#"for it in hosts nsswitch.conf; do mount --bind $it /etc/$it; done; exec "$@""#;
        let mut command = without_settings(Command::new("unshare"));
        command.args(["--map-root-user", "--mount", "sh", "-ec", line, "sh", PROGRAM]);
        command.current_dir(&folder);
        let name = format!("host{host}");
        cluster.start_with(host, |flags| {
            let at = 1 + flags.iter().position(|it| *it == "--cluster-listen").expect("a flag");
            Server::start_as(command, &[&flags[..at], &[&name], &flags[at + 1..]].concat())
        });
    }
    cluster.until_served_by(&[0, 1, 2]);
    write("hosts", "");
    // Tunnels first, and then the nodes of new groups and handoffs.
    cluster.until_served_by(&[0, 1, 2]);
    until("the cluster is split", || cluster.ask(0, "split 3").code == Some(0));
    cluster.kill(0);
    cluster.until_served_by(&[1, 2]);
}

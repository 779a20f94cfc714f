//! Clusters in which all hosts lead partitions.

use std::fs;
use std::time::Duration;

use ringway_client::{Client, Code, NewMessage, Options, QueueOptions, TakeOptions};
use ringway_shards::plane::data::PARTITIONS;
use serde_json::Value;

use super::{Cluster, curl, until};
use crate::command::run;

impl Cluster {
    fn balanced(hosts: usize, flags: &[&str]) -> Self {
        let cluster = Self::of(hosts, flags);
        cluster.ask(hosts - 1, "balance").well();
        cluster
    }

    /// Returns the partitions that a host leads, as the host `asked` sees it.
    pub(super) fn partitions(&self, host: usize, asked: usize) -> Vec<usize> {
        let status = self.ask(asked, "ls --json").stdout;
        let status: Value = serde_json::from_str(&status).expect("a document");
        let mut members = status["members"].as_array().into_iter().flatten();
        let member = members.find(|it| it["address"] == format!("{}:7310", self.ip(host)));
        member
            .and_then(|it| serde_json::from_value(it["partitions"].clone()).ok())
            .unwrap_or_default()
    }

    /// Returns names that begin with `prefix`, of queues that a host leads.
    pub(super) fn names(&self, host: usize, prefix: &str) -> impl Iterator<Item = String> + use<> {
        let (partitions, prefix) = (self.partitions(host, host), prefix.to_owned());
        assert!(!partitions.is_empty(), "host {host} leads nothing");
        let count = self.client_of(host).welcome().expect("it greets").partitions.len();
        let names = (0..).map(move |number| format!("{prefix}{number}"));
        names.filter(move |name| {
            partitions.contains(&ringway_protocol::name::partition_of(name, count))
        })
    }

    fn name(&self, host: usize, prefix: &str) -> String {
        self.names(host, prefix).next().expect("there is no end")
    }

    /// Returns a client that only talks to one host.
    pub(super) fn client_of(&self, host: usize) -> Client {
        self.server(host).client_with(&Options { shard_aware: false, ..Options::default() })
    }
}

#[ignore = "needs curl"]
#[test]
fn partitions_are_distributed_and_gathered_again() {
    let cluster = Cluster::of(3, &[]);
    let last_column = |text: String| -> Vec<String> {
        text.lines().map(|line| line.rsplit('\t').next().unwrap_or_default().to_owned()).collect()
    };
    assert_eq!(last_column(cluster.ask(1, "ls").well()), ["0-255", "-", "-"]);
    cluster.ask(1, "balance").well();
    let shares = [0, 1, 2].map(|host| cluster.partitions(host, 2));
    let mut all = shares.concat();
    all.sort_unstable();
    assert_eq!(all, (0..PARTITIONS).collect::<Vec<_>>());
    assert!(shares[0].len() < shares[2].len(), "more shards get more partitions: {shares:?}");

    let names = [0, 1, 2].map(|host| cluster.name(host, "jobs"));
    let url = |host, path: &str| format!("http://{}:7311/{path}", cluster.ip(host));
    for (host, name) in (0..3).flat_map(|host| names.iter().map(move |name| (host, name))) {
        cluster.server(host).queue(&["declare", name]).well();
        let put = curl(&url(host, &format!("v1/queues/{name}/messages")), &["-d", "hello"]);
        assert!(put.contains(r#""level":"replicated""#), "{put}");
    }
    until("each host has the figures of all shards", || {
        let metrics = curl(&url(1, "metrics"), &[]);
        let puts = metrics.lines().filter(|line| line.starts_with("ringway_messages_put_total{"));
        puts.filter(|line| line.ends_with(" 3")).count() == 3
    });

    let listed = cluster.ask(1, &format!("lead {}", cluster.ip(2))).well();
    assert_eq!(last_column(listed), ["-", "-", "0-255"]);
    assert_eq!(cluster.server(0).queue(&["ls"]).well().matches("\t3\t0\n").count(), 3);
}

#[test]
fn puts_are_stored_once_while_each_host_is_killed_stopped_or_ended() {
    lose_each_host(Cluster::balanced(3, &[]));
}

pub(super) fn lose_each_host(mut cluster: Cluster) {
    cluster.under_load(|cluster, more| {
        let ends = [0, 1, 2].into_iter().flat_map(|it| [(it, "KILL"), (it, "TERM")]);
        for (host, signal) in ends {
            cluster.server(host).signal(signal);
            let (status, said) = cluster.servers[host].take().expect("it runs").ended();
            assert_eq!(status.success(), signal == "TERM", "{said}");
            more();
            cluster.start(host);
            until("it is back", || !cluster.ask(host, "ls").well().contains("down"));
            cluster.ask(host, "balance").well();
            more();
        }
        let follower = (cluster.leader() + 1) % 3;
        cluster.server(follower).suspend();
        // Until then, puts continue if their queue is on another host.
        until("its partitions move", || {
            cluster.partitions(follower, (follower + 1) % 3).is_empty()
        });
        more();
        cluster.server(follower).signal("CONT");
    });
}

#[test]
fn five_hosts_continue_without_two() {
    Cluster::balanced(5, &[]).under_load(|cluster, more| {
        let leader = cluster.leader();
        let [other, rest @ ..] = [1, 2, 3, 4].map(|step| (leader + step) % 5);
        cluster.kill(leader);
        cluster.kill(other);
        more();
        until("the other three lead all partitions", || {
            let shares = rest.map(|host| cluster.partitions(host, rest[0]).len());
            !shares.contains(&0) && shares.iter().sum::<usize>() == PARTITIONS
        });
    });
}

#[test]
fn hosts_join_and_leave_under_load() {
    change_members(Cluster::balanced(3, &[]));
}

pub(super) fn change_members(mut cluster: Cluster) {
    cluster.under_load(|cluster, more| {
        cluster.start(3);
        cluster.ask(3, &format!("replace {} --via {}", cluster.ip(0), cluster.ip(1))).well();
        cluster.start(4);
        cluster.ask(4, &format!("join {}", cluster.ip(2))).well();
        assert!(!cluster.ask(4, "balance").well().contains("\t-"), "all of them lead");
        more();
        cluster.ask(2, &format!("leave {}", cluster.ip(2))).well();
        more();
        assert_eq!([1, 3, 4].map(|host| cluster.partitions(host, 1)).concat().len(), PARTITIONS);
    });
}

#[test]
fn the_checker_finds_all_promises_kept_across_hosts() {
    check_promises(&Cluster::balanced(3, &[]));
}

pub(super) fn check_promises(cluster: &Cluster) {
    let address = format!("{}:7311", cluster.ip(1));
    let size = ["--messages", "4000", "--duration", "20s", "--connections", "12", "--seed", "1"];
    let report = run(&[&["load", "--check", "--json", "--address", &address][..], &size].concat());
    let report: Value = serde_json::from_str(&report.well()).expect("a document");
    assert!(report["verdict"] == "good" && report["messages"].as_u64() > Some(500), "{report:#}");
}

#[test]
fn requests_about_several_queues_work_across_hosts_and_failovers() {
    use_several_queues(Cluster::balanced(3, &[]));
}

pub(super) fn use_several_queues(mut cluster: Cluster) {
    let [near, one, other] = [0, 1, 2].map(|host| cluster.name(host, "jobs"));
    let queue = |cluster: &Cluster, words: &str| {
        cluster.server(0).queue(&words.split(' ').collect::<Vec<_>>()).well()
    };
    for name in [&near, &one, &other] {
        queue(&cluster, &format!("declare {name}"));
        queue(&cluster, &format!("bind {name} orders.>"));
    }
    queue(&cluster, "publish orders.new first");
    queue(&cluster, &format!("move {one} {other}"));
    assert_eq!(queue(&cluster, &format!("take {other} --count 9 --ack")), "first\nfirst\n");

    let (client, wait) = (cluster.client_of(0), Duration::from_secs(30));
    let waiting = TakeOptions { wait, ..TakeOptions::default() };
    let options = QueueOptions { spread: 6, ..QueueOptions::default() };
    let spread = client.declare("spread", Some(options)).expect("declared");
    (0..3).for_each(|host| _ = cluster.client_of(host).put(spread, &["part"]).expect("put"));
    let (long, far) = (vec![7; 3 << 20], client.declare(&one, None).expect("declared"));
    client.put_from(far, &NewMessage::new(""), 0, &long[..]).expect("put");
    let taken = client.take(far, &waiting).expect("taken");
    let (message, mut read) = (taken.messages().next().expect("a message"), Vec::new());
    std::io::copy(&mut client.read_body(&taken, &message), &mut read).expect("read");
    assert!(read == long);
    let flow = client.workflow("order");
    flow.define(&format!("[a]\nqueue = '{one}'\n[b]\nqueue = '{other}'\n")).expect("defined");
    flow.start("4711", b"").expect("started");

    cluster.kill(2);
    let client = cluster.client();
    for name in [&one, &other] {
        let step =
            client.take(client.declare(name, None).expect("known"), &waiting).expect("taken");
        assert!(!step.is_empty(), "{name} has a step");
    }
    assert_eq!(queue(&cluster, "take spread --count 9 --ack"), "part\n".repeat(3));
    queue(&cluster, "publish orders.new second");
    assert_eq!(queue(&cluster, &format!("take {near} --count 9 --ack")), "first\nsecond\n");
}

#[ignore = "needs curl"]
#[test]
fn quotas_and_renames_count_on_all_hosts() {
    let cluster = Cluster::balanced(2, &["--quota", "few/=2,0"]);
    let clients = [0, 1].map(|host| cluster.client_of(host));
    let [first, second] =
        [0, 1].map(|host| clients[host].declare(&cluster.name(host, "few/"), None).expect("made"));
    clients[0].put(first, &["one", "two"]).expect("put");
    until("the quota is used up", || {
        let code = clients[1].put(second, &["three"]).err().and_then(|error| error.code());
        clients[1].purge(second).is_ok() && code == Some(Code::QuotaExceeded)
    });

    let partition = |name: &String| ringway_protocol::name::partition_of(name, PARTITIONS);
    let old = cluster.name(0, "old");
    let new = cluster.names(0, "new").find(|new| partition(new) == partition(&old));
    let url = format!("http://{}:7311/v1/queues/{old}/messages", cluster.ip(1));
    cluster.server(0).queue(&["declare", &old]).well();
    assert!(curl(&url, &["-d", "hello"]).contains("replicated"));
    cluster.server(0).queue(&["rename", &old, &new.expect("there is no end")]).well();
    until("the old name is gone", || curl(&url, &["-d", "hello"]).contains(" 404 "));
}

#[test]
fn a_user_has_its_own_permissions_on_another_host() {
    let mut cluster = Cluster::new(&[]);
    let path = |name: &str| cluster.folder.path().join(name).display().to_string();
    let (secret, files) = (path("secret"), [path("users-0"), path("users-1")]);
    fs::write(&secret, "the secret of this test").expect("the test's own file");
    let user = |name: &str| {
        let flags = ["--users", &files[0], name, "--put", name];
        let token = run(&[&["token", "create"][..], &flags].concat()).well();
        (token.trim().to_owned(), fs::read_to_string(&files[0]).expect("it was written"))
    };
    let ((token, first), (_, both)) = (user("a"), user("b"));
    // In the other order, the users have other numbers.
    let second = both.strip_prefix(first.trim_end()).expect("users are appended");
    fs::write(&files[1], format!("{second}\n{first}")).expect("the test's own file");
    for (host, users) in files.iter().enumerate() {
        let flags = ["--users", users, "--cluster-secret-file", &secret, "--token", "all"];
        cluster.flags = flags.map(String::from).to_vec();
        cluster.start(host);
    }
    cluster.ask(0, "init --token all").well();
    cluster.ask(1, &format!("join {} --token all", cluster.ip(0))).well();
    cluster.ask(1, "balance --token all").well();
    for name in (0..20).flat_map(|number| [format!("a/{number}"), format!("b/{number}")]) {
        cluster.server(0).queue(&["declare", &name, "--token", "all"]).well();
    }
    for host in 0..2 {
        let listed = cluster.server(host).queue(&["ls", &format!("--token={token}")]).well();
        assert!(listed.matches("a/").count() == 20 && !listed.contains("b/"), "{listed}");
    }
}

#[test]
fn a_client_learns_which_shards_lead_now() {
    // With 16 partitions, a third of those of the second host will move to the first.
    let mut cluster = Cluster::balanced(3, &["--partitions=16"]);
    // The client looks after its connections eight times within this time.
    let options = Options { idle_timeout: Duration::from_secs(8), ..Options::default() };
    let client = Client::new(&cluster.address(), &options);
    let deduplicated = QueueOptions { dedup_ms: 60_000, ..QueueOptions::default() };
    let names: Vec<_> = cluster.names(1, "jobs").take(20).collect();
    let declare = |name: &String| client.declare(name, Some(deduplicated)).expect("declared");
    let queues: Vec<_> = names.iter().map(declare).collect();
    cluster.kill(2);
    until("the host is gone", || cluster.partitions(1, 0).len() > 8);
    let (watcher, here) = (cluster.client_of(0), cluster.partitions(0, 0));
    let moved = queues.into_iter().find(|queue| here.contains(&queue.partition())).expect("one");
    let handoffs = || watcher.stat_plane().expect("figures").get(0, "handoffs_out");
    until("puts go to their shard", || {
        let before = handoffs();
        (0..20).for_each(|_| _ = client.put(moved, &["job"]).expect("put"));
        handoffs() == before
    });
}

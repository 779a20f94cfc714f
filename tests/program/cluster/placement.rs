//! Split clusters whose hosts store different Raft groups.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use ringway_client::{Batch, Client, Code, NewMessage, QueueOptions, TakeOptions};
use ringway_cluster::limits::CHECKPOINT_ROSTERS;
use ringway_cluster::planning::divide;
use ringway_gateway::proto::ClusterStatus;
use ringway_protocol::SpreadOrder;
use ringway_protocol::name::{part_of, partition_of};
use ringway_shards::plane::data::PARTITIONS;

use super::{Cluster, until};
use crate::command::{ringway, run};

const GROUPS: u32 = 4;
const MESSAGES: usize = 300;

/// Returns the name of a queue in a group.
fn name_in(group: u32, prefix: &str) -> String {
    let groups = divide(PARTITIONS, GROUPS as usize);
    let mut names = (0..).map(|number| format!("{prefix}{number}"));
    names
        .find(|name| groups[partition_of(name, PARTITIONS)] == group as u8)
        .expect("there is no end")
}

fn backlog_of(group: u32) -> Vec<Vec<u8>> {
    (0..MESSAGES).map(|number| format!("{group}{number:01000}").into()).collect()
}

impl Cluster {
    /// Returns so many hosts with a backlog in each group.
    fn placed(hosts: usize) -> Self {
        let cluster = Self::of(hosts, &[]);
        cluster.fill_and_split();
        cluster
    }

    fn fill_and_split(&self) {
        let client = self.client();
        for group in 1..=GROUPS {
            let queue = client.declare(&name_in(group, "backlog"), None).expect("declared");
            client.put(queue, &backlog_of(group)).expect("put");
        }
        self.ask(1, &format!("split {GROUPS} --replicas 3")).well();
    }

    fn status(&self, asked: usize) -> ClusterStatus {
        serde_json::from_str(&self.ask(asked, "ls --json").stdout).unwrap_or_default()
    }

    /// Returns the hosts that have the directory of a group.
    fn hosts_of(&self, group: u32) -> Vec<usize> {
        let has =
            |it: &usize| Path::new(&self.data(*it)).join(format!("group-{group:02}")).exists();
        (0..self.servers.len()).filter(has).collect()
    }

    fn absent_and_served(&self, lost: [usize; 2]) -> (Vec<u32>, Vec<u32>) {
        (1..=GROUPS).partition(|it| lost.iter().all(|host| self.hosts_of(*it).contains(host)))
    }

    /// Takes the backlog of a group through one host.
    fn check_backlog(&self, group: u32, host: usize) {
        let (client, mut found) = (self.client_of(host), BTreeSet::new());
        let all = TakeOptions { messages_max: MESSAGES as u32, ..TakeOptions::default() };
        until("the backlog is delivered", || {
            let taken =
                client.open(&name_in(group, "backlog")).and_then(|it| client.take(it, &all));
            found.extend(
                taken.iter().flat_map(|it| it.messages()).map(|it| it.record.payload.into()),
            );
            found.len() >= MESSAGES
        });
        assert!(found == BTreeSet::from_iter(backlog_of(group)), "group {group}");
    }

    /// Backs up all hosts, and leaves only the first one, with its backup. Returns their paths.
    fn restore_first_of_four(&mut self) -> [String; 4] {
        let copies = [0, 1, 2, 3].map(|host| format!("{}-copy", self.data(host)));
        thread::scope(|scope| {
            for (data, copy) in (0..).map(|host| self.data(host)).zip(&copies) {
                scope.spawn(move || run(&["data", "backup", &data, copy]).well());
            }
        });
        (0..4).for_each(|host| self.kill(host));
        self.erase(0);
        fs::rename(&copies[0], self.data(0)).expect("the test's own folder");
        self.start(0);
        copies
    }

    /// Kills two hosts of group 1. Returns them, and its third host.
    fn lose_first_group(&mut self) -> ([usize; 2], usize) {
        until("each host has its groups", || (1..=GROUPS).all(|it| self.hosts_of(it).len() == 3));
        let [one, other, last] = self.hosts_of(1)[..] else { panic!("it has three hosts") };
        until("the last one has all entries", || {
            self.status(last).members.iter().all(|member| member.lag == 0)
        });
        [one, other].into_iter().for_each(|host| self.kill(host));
        until("the group is absent", || {
            self.status(last).absent_groups.iter().any(|it| it.group == 1)
        });
        ([one, other], last)
    }
}

#[test]
fn three_hosts_grow_to_six_under_load_and_each_group_stays_in_all_zones() {
    let add = |cluster: &mut Cluster, host: usize| {
        cluster.flags = vec![format!("--cluster-zone={}", ["a", "b", "c", "A", "b ", "c"][host])];
        cluster.start(host);
        let join = format!("join {}", cluster.ip(0));
        cluster.ask(host, if host == 0 { "init" } else { &join }).well();
    };
    let mut cluster = Cluster::new(&[]);
    (0..3).for_each(|host| add(&mut cluster, host));
    cluster.fill_and_split();
    cluster.under_load(|cluster, _| (3..6).for_each(|host| add(cluster, host)));
    until("the old hosts have deleted half of their groups", || {
        let all = Vec::from_iter((1..=GROUPS).flat_map(|group| cluster.hosts_of(group)));
        (0..6).all(|host| all.iter().filter(|it| **it == host).count() == 2)
    });
    for group in 1..=GROUPS {
        assert_eq!(BTreeSet::from_iter(cluster.hosts_of(group).iter().map(|it| it % 3)).len(), 3);
    }
    [0, 3].into_iter().for_each(|host| cluster.kill(host));
    (1..=GROUPS).zip([1, 2, 4, 5]).for_each(|(group, host)| cluster.check_backlog(group, host));
}

#[test]
fn a_group_without_a_majority_names_its_hosts_and_loses_nothing_while_the_others_are_served() {
    let mut cluster = Cluster::placed(5);
    let (client, bound) = (cluster.client(), name_in(1, "bound"));
    client.bind(client.declare(&bound, None).expect("declared"), "orders").expect("bound");
    let options = QueueOptions { spread: 16, ..QueueOptions::default() };
    let spread = client.declare(&name_in(1, "spread"), Some(options)).expect("declared");
    (0..5).for_each(|host| _ = cluster.client_of(host).put(spread, &["part"]).expect("put"));
    let (name, hosts) = (bound.clone(), Vec::from_iter((0..5).map(|it| cluster.ip(it))).join(","));
    let subscriber = thread::spawn(move || {
        run(&["queue", "subscribe", &name, "--ack", "--count=1", "--address", &hosts]).well()
    });
    let queue = client.open(&bound).expect("it exists");
    until("it has subscribed", || {
        client.stat_queue(queue).is_ok_and(|it| it.get(0, "subscriptions") > 0)
    });
    let early = client;

    let (lost, last) = cluster.lose_first_group();
    let (client, batch) = (cluster.client_of(last), Batch::of(&["order"]).expect("it is short"));
    let names_hosts = |text: &str| lost.iter().all(|host| text.contains(&cluster.ip(*host)));
    let refusals = [
        client.open(&bound).err(),
        client.declare(&name_in(1, "new"), None).err(),
        client.publish("orders", &batch).err(),
    ];
    for error in refusals.map(|error| error.expect("it is refused")) {
        assert!(error.code() == Some(Code::Draining) && names_hosts(&error.to_string()), "{error}");
    }
    assert!(names_hosts(&cluster.ask(last, "ls").stderr));
    for words in ["queue ls", "schedule ls", "schedule rm nightly", "flow ls", "flow show 7"] {
        let words = format!("{words} --address {}", cluster.ip(last));
        assert!(names_hosts(&run(&Vec::from_iter(words.split(' '))).stderr), "{words}");
    }
    assert!(names_hosts(&run(&["top", "--once", "--address", &cluster.ip(last)]).well()));
    let list = || crate::http::get(&cluster.server(last).address, "/v1/queues");
    until("the list names its gap", || names_hosts(&list()));
    let redrive = thread::spawn(move || early.redrive_into(queue, None));
    let (absent, served) = cluster.absent_and_served(lost);
    let jobs = client.declare(&name_in(served[0], "jobs"), None).expect("declared");
    let other = name_in(served[0], "renamed");
    assert!(client.rename_or_move(jobs, &other).is_ok() == client.open(&other).is_ok());
    for _ in 0..20 {
        // Each client draws the name of its reply queue.
        let answer = cluster.client().request(jobs, "job", Duration::from_millis(200));
        assert_ne!(answer.expect_err("there is no worker").code(), Some(Code::Draining));
    }
    served.into_iter().for_each(|group| cluster.check_backlog(group, last));

    cluster.start(lost[0]);
    absent.into_iter().for_each(|group| cluster.check_backlog(group, last));
    until("the binding is back", || {
        client.publish("orders", &batch).is_ok_and(|it| it.stored == 1)
    });
    assert_eq!(redrive.join().expect("it ends").expect("it has waited").moved, 0);
    assert!(subscriber.join().expect("it has waited").contains("order"));
    assert_eq!(client.stat_queue(spread).expect("it exists").get(0, "ready"), 5);
}

#[test]
fn only_the_names_that_an_absent_group_has_bound_are_refused_also_after_a_restart() {
    let mut cluster = Cluster::of(5, &[]);
    let bind = |client: &Client, group, pattern: &str| {
        let queue = client.declare(&name_in(group, "bound"), None).expect("declared");
        client.bind(queue, pattern).expect("bound");
    };
    (1..=GROUPS).for_each(|group| bind(&cluster.client(), group, &format!("early.{group}")));
    cluster.fill_and_split();
    let (client, wide) = (cluster.client(), QueueOptions { spread: 16, ..Default::default() });
    for group in 1..=GROUPS {
        let spread = client.declare(&name_in(group, "spread"), Some(wide)).expect("declared");
        client.bind(spread, &format!("wide.{group}")).expect("bound");
        ["all", &format!("*.late.{group}")].iter().for_each(|it| bind(&client, group, it));
    }
    // So many rosters are replaced by a checkpoint.
    let users = client.open(&name_in(1, "bound")).expect("it exists");
    (0..CHECKPOINT_ROSTERS)
        .for_each(|it| _ = client.bind(users, &format!("user.{it}")).expect("bound"));
    let (lost, _) = cluster.lose_first_group();
    let (served, batch) = (cluster.absent_and_served(lost).1[0], Batch::of(&["a"]).expect("short"));
    for restarts in [false, true] {
        let left = (0..5).filter(|host| restarts && !lost.contains(host));
        left.clone().for_each(|host| cluster.kill(host));
        left.for_each(|host| cluster.start(host));
        let publish =
            |name: &str| client.publish(name, &batch).map(|it| it.stored).map_err(|it| it.code());
        for name in [format!("early.{served}"), format!("a.late.{served}")] {
            until("it is stored", || publish(&name) == Ok(1));
        }
        let is_unheard =
            || matches!(client.publish("user.none", &batch), Err(ringway_client::Error::Unheard));
        until("no queue gets it", is_unheard);
        for name in ["early.1", "a.late.1", "user.7", "all", "wide.1", &format!("wide.{served}")] {
            until("it is refused", || publish(name).expect_err(name) == Some(Code::Draining));
        }
    }
}

#[test]
fn a_group_is_recovered_from_its_last_host_and_gets_new_ones() {
    let mut cluster = Cluster::placed(5);
    let (lost, last) = cluster.lose_first_group();
    assert!(cluster.ask(last, "recover").one_line(1).contains("--accept-data-loss"));
    cluster.ask(last, "recover --accept-data-loss").well();
    for host in lost {
        cluster.ask(last, &format!("leave {}", cluster.ip(host))).well();
    }
    until("the other hosts have all groups", || {
        let members = cluster.status(last).members;
        members.iter().map(|member| member.stored_groups.len()).eq([GROUPS as usize; 3])
    });
    (1..=GROUPS).for_each(|group| cluster.check_backlog(group, last));

    let status = ["status", "--address", &cluster.server(last).address];
    let lacks_copies = || run(&status).stdout.contains("has 2 of 3 hosts");
    assert!(!lacks_copies());
    let other = (0..5).find(|host| *host != last && !lost.contains(host)).expect("three are left");
    cluster.ask(last, &format!("leave {}", cluster.ip(other))).well();
    until("the status shows that a copy is missing", lacks_copies);
}

#[test]
fn the_backups_of_hosts_with_different_groups_are_merged_and_restored() {
    let mut cluster = Cluster::placed(4);
    let copies = cluster.restore_first_of_four();
    assert!(cluster.ask(0, "recover --accept-data-loss").one_line(1).contains("data merge"));
    let data = cluster.data(0);
    let merge = |other: &str| run(&["data", "merge", &data, other]);
    assert!(merge(&copies[1]).one_line(1).contains("stop the server"));
    cluster.kill(0);
    assert!(merge(&cluster.data(1)).one_line(1).contains("another backup"));
    assert!(merge(&copies[1]).well().contains("has all Raft groups"));
    cluster.start(0);
    cluster.ask(0, "recover --accept-data-loss").well();
    (1..=GROUPS).for_each(|group| cluster.check_backlog(group, 0));
    let client = cluster.client_of(0);
    for group in 1..=GROUPS {
        let queue = client.open(&name_in(group, "backlog")).expect("it is there");
        let sequence = client.put(queue, &["new"]).expect("put").first_sequence;
        assert!(sequence > 1 << 40, "group {group} could repeat the sequence {sequence}");
    }
}

#[test]
fn the_archives_of_two_hosts_with_all_groups_restore_a_cluster_of_four() {
    let mut cluster = Cluster::placed(4);
    until("each host has its groups", || (1..=GROUPS).all(|it| cluster.hosts_of(it).len() == 3));
    let both = [0, 1].map(|host| cluster.data(host));
    let backups = both.each_ref().map(|data| {
        let room = format!("{data}-room");
        fs::create_dir_all(format!("{room}/ringway-backup-for-tar/interrupted")).expect("our own");
        let archive = fs::File::create(format!("{data}.tar")).expect("the test's own file");
        let backup =
            ringway().args(["data", "backup", data, &room, "--tar"]).stdout(archive).spawn();
        (backup.expect("the program starts"), room)
    });
    for (mut backup, room) in backups {
        assert!(backup.wait().expect("it ends").success());
        fs::remove_dir(room).expect("the backup has left nothing there");
    }
    let late = format!("{}-late", cluster.data(2));
    let said = run(&["data", "backup", &cluster.data(2), &late]).well();
    assert!(said.contains("lacks the changes since then"), "{said}");
    (0..4).for_each(|host| cluster.erase(host));
    for data in &both {
        fs::create_dir(data).expect("the test's own folder");
        let unpacked =
            Command::new("tar").args(["-xf", &format!("{data}.tar"), "-C", data]).status();
        assert!(unpacked.expect("every Debian has tar").success());
    }
    assert!(
        run(&["data", "merge", &both[0], &both[1], &late]).well().contains("has all Raft groups")
    );
    cluster.start(0);
    cluster.ask(0, "recover --accept-data-loss").well();
    (1..=GROUPS).for_each(|group| cluster.check_backlog(group, 0));
}

#[test]
fn spread_queues_keep_their_other_parts_when_a_group_is_given_up() {
    let mut cluster = Cluster::placed(4);
    let options =
        QueueOptions { spread: 4, spread_order: SpreadOrder::PerKey, ..QueueOptions::default() };
    let (client, names) = (cluster.client(), Vec::from_iter((0..24).map(|it| format!("wide{it}"))));
    let keys = Vec::from_iter((0..40).map(|key| key.to_string()));
    let mut batch = Batch::default();
    for key in &keys {
        batch.add(&NewMessage::new("job").key(key.as_str())).expect("it is short");
    }
    for name in &names {
        client
            .put_batch(client.declare(name, Some(options)).expect("declared"), &batch)
            .expect("put");
    }
    until("each host has its groups", || (1..=GROUPS).all(|it| cluster.hosts_of(it).len() == 3));
    let lost = (1..=GROUPS).find(|it| !cluster.hosts_of(*it).contains(&0)).expect("it has three");
    cluster.restore_first_of_four();
    cluster.ask(0, "recover --accept-data-loss --without-lost-groups").well();

    let groups = divide(PARTITIONS, GROUPS as usize);
    for round in 0..2 {
        let client = cluster.client_of(0);
        for name in &names {
            let place = |key: &String| partition_of(name, PARTITIONS) + part_of(key.as_bytes(), 4);
            let left = keys.iter().filter(|key| groups[place(key) % PARTITIONS] != lost as u8);
            let queue = client.open(name).expect("it exists");
            let held = client.stat_queue(queue).expect("it exists").get(0, "messages") as usize;
            assert_eq!(held, left.count() + round * keys.len(), "{name}");
            client.put_batch(queue, &batch).expect("put");
        }
        cluster.kill(0);
        cluster.start(0);
    }
}

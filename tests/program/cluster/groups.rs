//! Clusters that are split into several Raft groups.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, thread};

use ringway_client::{Batch, Error, QueueOptions, TakeOptions};
use ringway_protocol::Level;

use super::balanced::{change_members, check_promises, lose_each_host, use_several_queues};
use super::{Cluster, curl, until};
use crate::command::run;

impl Cluster {
    fn split() -> Self {
        let cluster = Self::of(3, &[]);
        cluster.ask(1, "split 6").well();
        cluster.until_spread();
        cluster
    }

    fn until_spread(&self) {
        let leads = |host| (84..=86).contains(&self.partitions(host, host).len());
        until("each host leads two groups", || (0..3).all(leads));
    }
}

#[test]
fn a_cluster_is_split_under_load_and_keeps_its_backlog_in_the_same_files() {
    let mut cluster = Cluster::of(3, &[]);
    let payloads = |number: usize| Vec::from_iter((0..100).map(|it| format!("{number:01000}{it}")));
    let client = cluster.client();
    let names = Vec::from_iter((0..30).map(|number| format!("backlog{number}")));
    for (number, name) in names.iter().enumerate() {
        client.put(client.declare(name, None).expect("declared"), &payloads(number)).expect("put");
    }
    cluster.under_load(|cluster, _| {
        assert!(cluster.ask(2, "split 65").stderr.contains("2 to 64"));
        thread::scope(|scope| {
            // Soon afterwards, each group copies its payloads out of the shared files.
            let (group, host) = (format!("{}/group-01", cluster.data(0)), cluster.ip(2));
            scope.spawn(move || super::ask(&host, "split 6").well());
            until("a group has links to the old files", || {
                let files = fs::read_dir(&group).into_iter().flatten();
                files.flat_map(|it| it?.metadata()).any(|file| file.nlink() > 1)
            });
        });
        cluster.until_spread();
        assert!(cluster.ask(1, "split 4").one_line(1).contains("has 6 groups"));
    });
    assert!(run(&["data", "check", &cluster.data(0)]).well().contains("no damage in 256 part"));
    assert!(run(&["data", "ls", &cluster.data(0)]).well().contains("group-06/checkpoint"));

    // One host has to copy each group from the others, which have restarted.
    cluster.erase(1);
    for host in [0, 2, 1] {
        cluster.kill(host);
        cluster.start(host);
    }
    until("it joins", || {
        let joined = cluster.ask(1, &format!("join {}", cluster.ip(0)));
        eprint!("{}", joined.stderr);
        joined.code == Some(0)
    });
    cluster.ask(1, &format!("lead {}", cluster.ip(1))).well();
    until("it leads everything", || cluster.partitions(1, 1).len() == 256);
    let (client, all) = (cluster.client(), TakeOptions { messages_max: 100, ..Default::default() });
    for (number, name) in names.iter().enumerate() {
        let (queue, mut found) = (client.declare(name, None).expect("known"), Vec::new());
        until("the backlog is delivered", || {
            let taken = client.take(queue, &all).expect("taken");
            found.extend(
                taken.messages().map(|it| String::from_utf8_lossy(it.record.payload).into_owned()),
            );
            found.len() >= 100
        });
        assert!(found == payloads(number), "{name}");
    }
}

#[test]
fn a_healthy_host_keeps_its_queues_while_another_one_ends() {
    // On a busy machine a healthy host can lose an election, and its stores with it.
    for signal in ["TERM", "KILL"] {
        assert!((0..4).any(|_| keeps_queues(signal)), "{signal}");
    }
}

/// Ends the second host. Returns true if the third one, which has three shards, has kept its stores
/// and has answered the waiting takes.
fn keeps_queues(signal: &str) -> bool {
    let cluster = Cluster::split();
    let (client, one) =
        (cluster.client_of(2), TakeOptions { messages_max: 1, ..Default::default() });
    let options = QueueOptions { level: Level::Memory, lease_ms: 600_000, ..Default::default() };
    let queues = Vec::from_iter(cluster.names(2, "kept").take(12).map(|name| {
        let queue = client.declare(&name, Some(options)).expect("declared");
        client.put(queue, &["leased", "ready"]).expect("put");
        (queue, client.take(queue, &one).expect("taken"))
    }));
    let [own, other, native] = [(2, "own"), (1, "other"), (2, "native")].map(|(host, prefix)| {
        let name = cluster.names(host, prefix).next().expect("there is no end");
        (client.declare(&name, None).expect("declared"), name)
    });
    let url = |name: &str| format!("http://{}:7311/v1/queues/{name}", cluster.ip(2));
    let are_empty = thread::scope(|scope| {
        let polls = [&own.1, &other.1].map(|name| {
            scope.spawn(move || curl(&format!("{}/take?wait_ms=20000", url(name)), &["-XPOST"]))
        });
        let long = TakeOptions { wait: Duration::from_secs(60), ..TakeOptions::default() };
        let (consumer, queue) = (cluster.client_of(2), native.0);
        let waiting = scope.spawn(move || consumer.take(queue, &long).expect("it continues"));
        until("the takes wait", || {
            let waits = |name: &&String| curl(&url(name), &[]).contains(r#""waiting_takes":1"#);
            polls.iter().any(|it| it.is_finished())
                || [&own.1, &other.1, &native.1].iter().all(waits)
        });
        cluster.server(1).signal(signal);
        let led = |host| cluster.partitions(host, 2).len();
        until("the other hosts lead everything", || led(0) + led(2) == 256);
        until("they serve", || client.put(queue, &["late"]).is_ok());
        assert!(!waiting.join().expect("it has ended").is_empty());
        polls.map(|poll| poll.join().expect("it has ended")).iter().all(|it| it.contains(" 200 "))
    });
    are_empty
        && queues.iter().all(|(queue, leased)| {
            let next = client.take(*queue, &one).expect("taken");
            next.messages().map(|it| it.record.payload).eq([b"ready"])
                && client
                    .ack(leased, &[leased.all()])
                    .or_else(Error::allow_late)
                    .expect("answered")
                    .settled
                    == 1
        })
}

#[test]
fn a_backup_has_each_message_that_goes_round_the_groups() {
    const TOKENS: usize = 20;
    let mut cluster = Cluster::split();
    let (client, ends) = (cluster.client(), AtomicBool::new(false));
    let names = [0, 1, 2].map(|host| cluster.names(host, "ring").take(2));
    let names = BTreeSet::from_iter(names.into_iter().flatten());
    let options = QueueOptions { lease_ms: 1_000, ..QueueOptions::default() };
    let ring =
        Vec::from_iter(names.iter().map(|it| client.declare(it, Some(options)).expect("made")));
    client.put(ring[0], &Vec::from_iter((0..TOKENS).map(|it| it.to_string()))).expect("put");
    let copy = format!("{}-copy", cluster.data(1));
    thread::scope(|scope| {
        for (from, to) in ring.iter().zip(ring.iter().cycle().skip(1)) {
            scope.spawn(|| {
                let one = TakeOptions { wait: Duration::from_millis(50), ..TakeOptions::default() };
                while !ends.load(Relaxed) {
                    let taken = client.take(*from, &one).expect("taken");
                    let payloads = Vec::from_iter(taken.messages().map(|it| it.record.payload));
                    if !taken.is_empty() {
                        let batch = Batch::of(&payloads).expect("they are short");
                        // A lease may end on a slow machine.
                        let _ = client.transfer(&taken, &[taken.all()], *to, &batch);
                    }
                }
            });
        }
        let copied = run(&["data", "backup", &cluster.data(1), &copy]);
        ends.store(true, Relaxed);
        copied.well();
    });

    (0..3).for_each(|host| cluster.kill(host));
    let again = format!("{copy}-again");
    assert!(
        run(&["data", "backup", &cluster.data(1), &again]).one_line(1).contains("running host")
    );
    cluster.erase(1);
    crate::data::flip(format!("{copy}/group-01").as_ref(), b"ringway\n", 1);
    run(&["data", "repair", &copy, "--to", &cluster.data(1)]).well();
    cluster.start(1);
    cluster.ask(1, "recover --accept-data-loss").well();
    let (client, mut found) = (cluster.client(), BTreeSet::new());
    until("each message is somewhere", || {
        for name in &names {
            let queue = client.declare(name, None).expect("known");
            let taken = client.take(queue, &TakeOptions::default()).expect("taken");
            found.extend(taken.messages().map(|it| it.record.payload.to_vec()));
            if !taken.is_empty() {
                client.ack(&taken, &[taken.all()]).or_else(Error::allow_late).expect("settled");
            }
        }
        found.len() == TOKENS
    });
    cluster.erase(0);
    cluster.start(0);
    cluster.ask(0, &format!("join {}", cluster.ip(1))).well();
}

#[test]
fn a_host_that_has_lost_the_files_of_a_group_does_not_vote_without_them() {
    let mut cluster = Cluster::split();
    cluster.kill(2);
    let (data, ip) = (cluster.data(2), cluster.ip(2));
    let (group, away) = (format!("{data}/group-02"), format!("{data}-away"));
    fs::rename(&group, &away).expect("the test's own folder");
    let listen = ["--listen", &ip, "--cluster-listen", &ip];
    let start = run(&[&["serve", "--shards", "1", "--data", &data], &listen[..]].concat());
    assert!(start.stderr.contains("group-02: the files of this Raft group are missing"));
    fs::rename(&away, &group).expect("nothing has taken its place");
    cluster.start(2);
    cluster.until_spread();
}

#[test]
fn the_room_of_a_backlog_returns_although_each_group_has_little_of_it() {
    let mut cluster = Cluster::new(&[]);
    cluster.log_bytes = 64 << 20;
    cluster.grow_to(3);
    let client = cluster.client();
    let names = Vec::from_iter((0..24).map(|number| format!("backlog{number}")));
    for name in &names {
        let queue = client.declare(name, None).expect("declared");
        client.put(queue, &vec![vec![b'x'; 10_000]; 80]).expect("put");
    }
    let folders = [0, 1, 2].map(|host| cluster.data(host));
    let is_shared = |group| {
        let files = folders.iter().flat_map(|it| fs::read_dir(format!("{it}/group-{group:02}")));
        files.flatten().flat_map(|it| it?.metadata()).any(|file| file.nlink() > 1)
    };
    // A host that is behind copies its groups instead, and the others may soon rewrite their files.
    std::thread::scope(|scope| {
        scope.spawn(|| until("the groups share files", || (1..=12).any(is_shared)));
        cluster.ask(1, "split 12").well();
    });
    cluster.ask(1, "balance").well();
    let (client, all) = (cluster.client(), TakeOptions { messages_max: 80, ..Default::default() });
    for name in &names {
        let (queue, mut left) = (client.declare(name, None).expect("known"), 80);
        until("the backlog is delivered", || {
            let taken = client.take(queue, &all).expect("taken");
            if !taken.is_empty()
                && client.ack(&taken, &[taken.all()]).or_else(Error::allow_late).is_ok()
            {
                left -= taken.messages().count();
            }
            left == 0
        });
    }
    until("no group keeps these files", || !(1..=12).any(is_shared));
}

#[test]
fn puts_are_stored_once_while_each_host_is_killed_stopped_or_ended() {
    lose_each_host(Cluster::split());
}

#[test]
fn hosts_join_and_leave_under_load() {
    change_members(Cluster::split());
}

#[test]
fn the_checker_finds_all_promises_kept_across_groups() {
    check_promises(&Cluster::split());
}

#[test]
fn requests_about_several_queues_work_across_groups_and_failovers() {
    use_several_queues(Cluster::split());
}

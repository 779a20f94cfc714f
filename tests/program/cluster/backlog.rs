//! A backlog that is larger than the memory of the hosts.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::time::Duration;

use ringway_client::{
    Batch, Client, Error, GroupFlags, GroupId, NewMessage, Options, QueueId, QueueOptions, Range,
    Start, TakeOptions, Tls,
};
use ringway_shards::storage::inspect::Snapshot;
use serde_json::Value;

use super::{Cluster, curl, until};
use crate::command::run;
use crate::data::history::{check_history, fill_history};

/// Messages that need three times the memory of a host.
const MESSAGES: u32 = 12_000;
/// The first message of each batch is a long one.
const BATCH: u32 = 30;
const LOG_BYTES: u64 = 2 << 20;

/// Returns the payload of a message, which begins with its number.
fn payload(number: u32) -> Vec<u8> {
    let bytes = if number.is_multiple_of(BATCH) { 100 << 10 } else { 14 << 10 };
    number.to_le_bytes().repeat(bytes / 4)
}

fn put_all(client: &Client, queue: QueueId) {
    for first in (0..MESSAGES).step_by(BATCH as usize) {
        let long = payload(first);
        client.put_from(queue, &NewMessage::new(""), long.len() as u64, &long[..]).expect("put");
        let mut batch = Batch::default();
        for number in first + 1..first + BATCH {
            let message = match (NewMessage::new(payload(number)), number % 3) {
                (message, 0) => message.key((number % 200).to_string()),
                (message, 1) => message.delay(Duration::from_millis((number % 2_000).into())),
                (message, _) => message,
            };
            batch.add(&message).expect("there is room");
        }
        client.put_batch(queue, &batch).expect("put");
    }
}

/// Takes, compares and acknowledges messages until `seen` has so many.
fn consume(client: &Client, (queue, group): (QueueId, GroupId), seen: &mut BTreeSet<u32>, to: u32) {
    let (wait, lease) = (Duration::from_secs(1), Duration::from_secs(10));
    let options = TakeOptions { messages_max: 100, bytes_max: 2 << 20, ..TakeOptions::default() };
    let options = TakeOptions { wait, lease, group, ..options };
    while seen.len() < to as usize {
        let mut taken = None;
        until("messages are delivered", || {
            !taken.insert(client.take(queue, &options).expect("taken")).is_empty()
        });
        let taken = taken.expect("there was a take");
        for message in taken.messages() {
            let mut read = Vec::new();
            client.read_body(&taken, &message).read_to_end(&mut read).expect("the whole message");
            let number = u32::from_le_bytes(*read.first_chunk().expect("a number"));
            assert!(read == payload(number), "message {number} has changed");
            seen.insert(number);
        }
        client.ack(&taken, &[taken.all()]).or_else(Error::allow_late).expect("settled");
    }
}

fn bytes_in(folder: &str) -> u64 {
    let files = fs::read_dir(folder).expect("it is there").flatten();
    files.filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum()
}

#[test]
fn a_backlog_survives_its_leaders_and_frees_the_disks() {
    let mut cluster = Cluster::new(&["--memory", "64MiB"]);
    cluster.log_bytes = LOG_BYTES;
    cluster.grow_to(2);
    let client = cluster.client();
    let options = QueueOptions { dedup_ms: 600_000, ..QueueOptions::default() };
    let queue = client.declare("backlog", Some(options)).expect("declared");
    let audit = client.create_group(queue, "audit", Start::Earliest, GroupFlags::default());
    let (default, audit) = ((queue, GroupId::DEFAULT), (queue, audit.expect("created")));
    put_all(&client, queue);
    // This host gets the payloads with a checkpoint, and the other two have them in their logs.
    cluster.start(2);
    cluster.ask(2, &format!("join {}", cluster.ip(0))).well();
    let mut seen = BTreeSet::new();
    consume(&client, default, &mut seen, MESSAGES / 3);

    let leader = cluster.leader();
    cluster.kill(leader);
    consume(&client, default, &mut seen, MESSAGES);
    run(&["data", "check", &cluster.data(leader)]).well();
    cluster.start(leader);
    cluster.ask(2, &format!("lead {}", cluster.ip(2))).well();
    consume(&client, audit, &mut BTreeSet::new(), MESSAGES);
    for host in 0..3 {
        until("the disk is freed", || bytes_in(&cluster.data(host)) < 12 * LOG_BYTES);
    }
}

#[test]
fn history_reaches_a_new_leader_with_a_checkpoint() {
    let mut cluster = Cluster::of(1, &[]);
    let client = cluster.client();
    fill_history(&client);
    let queue = client.declare("backlog", None).expect("declared");
    (0..300).for_each(|_| _ = client.put(queue, &[[7; 10_240]]).expect("put"));
    until("a checkpoint has the history", || {
        let Ok(snapshot) = Snapshot::open(cluster.data(0).as_ref()) else { return false };
        snapshot.files().iter().filter(|it| it.is_read).map(|it| it.end).sum::<u64>() < 2 << 20
    });
    cluster.start(1);
    cluster.ask(1, &format!("join {}", cluster.ip(0))).well();
    let words = format!("lead {}", cluster.ip(1));
    until("the host leads", || cluster.ask(1, &words).code == Some(0));
    check_history(&cluster.client());
}

#[test]
fn a_host_replaces_a_damaged_block_and_keeps_its_vote() {
    let mut cluster = Cluster::of(3, &[]);
    let client = cluster.client();
    let queue = client.declare("backlog", None).expect("declared");
    let text = |number: u32| format!("<{number:6}>").repeat(128);
    for first in (0..3_000).step_by(10) {
        client.put(queue, &Vec::from_iter((first..first + 10).map(text))).expect("put");
    }
    let folder = cluster.data(0);
    until("a checkpoint has the first messages", || {
        let Ok(snapshot) = Snapshot::open(folder.as_ref()) else { return false };
        snapshot.files().iter().filter(|it| it.is_read).map(|it| it.end).sum::<u64>() < 1 << 20
    });
    cluster.kill(0);
    crate::data::damage(folder.as_ref(), text(100).as_bytes());
    assert_eq!(run(&["data", "check", &folder]).code, Some(1));
    cluster.start(0);
    let words = format!("lead {}", cluster.ip(0));
    until("the host leads", || cluster.ask(0, &words).code == Some(0));
    let all = TakeOptions { messages_max: 500, acknowledged: true, ..TakeOptions::default() };
    let mut numbers = 0..3_000;
    until("all are delivered", || {
        for message in client.take(queue, &all).expect("taken").messages() {
            assert!(numbers.next().is_some_and(|it| message.record.payload == text(it).as_bytes()));
        }
        numbers.is_empty()
    });
    cluster.kill(1);
    client.put(queue, &["two hosts are a majority"]).expect("put");
}

#[test]
fn a_host_that_was_away_fetches_only_what_it_missed() {
    check_return(24);
}

#[test]
fn a_host_that_has_missed_more_than_the_log_keeps_its_payloads() {
    check_return(220);
}

/// A host with a backlog of 40 MiB misses so many jobs of half a MiB.
fn check_return(missed: u32) {
    let mut cluster = Cluster::new(&[]);
    cluster.log_bytes = LOG_BYTES;
    cluster.grow_to(3);
    let client = cluster.client();
    let options = Some(QueueOptions { dedup_ms: 600_000, ..QueueOptions::default() });
    let [backlog, jobs] = ["backlog", "jobs"].map(|it| client.declare(it, options).expect("made"));
    let half_a_mib = vec![vec![7; 32 << 10]; 16];
    let lead = |cluster: &Cluster, host| {
        let words = format!("lead {}", cluster.ip(host));
        until("the host leads", || cluster.ask(host, &words).code == Some(0));
    };
    (0..80).for_each(|_| _ = client.put(backlog, &half_a_mib).expect("put"));
    for folder in [0, 1].map(|host| cluster.data(host)) {
        until("a checkpoint has most of the backlog", || {
            let Ok(snapshot) = Snapshot::open(folder.as_ref()) else { return false };
            let later = snapshot.files().iter().filter(|file| file.is_read);
            later.map(|file| file.end).sum::<u64>() < 5 * LOG_BYTES + (64 << 10)
        });
    }
    lead(&cluster, 2);
    let copied_bytes = |folder: &str| -> u64 {
        let files = fs::read_dir(folder).expect("it is there").flatten();
        let copies = files.filter(|it| it.file_name().to_string_lossy().starts_with("records-"));
        copies.filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum()
    };
    cluster.kill(2);
    let before = copied_bytes(&cluster.data(2));
    for host in [0, 1] {
        lead(&cluster, host);
        until("the host is missed", || {
            let status = serde_json::from_str(&cluster.ask(host, "ls --json").stdout);
            status.is_ok_and(|it: Value| it["members"][2]["reachable"] == false)
        });
    }
    // These make a checkpoint due.
    for _ in 0..missed {
        client.put(jobs, &half_a_mib).expect("put");
        client.purge(jobs).expect("purged");
    }
    client.put(backlog, &["the last one"]).expect("put");
    lead(&cluster, 0);
    cluster.start(2);
    lead(&cluster, 2);
    let after = copied_bytes(&cluster.data(2));
    assert!(after < before + (8 << 20), "{before} bytes, and then {after}");
    let (all, mut count) = (TakeOptions { acknowledged: true, ..TakeOptions::default() }, 0);
    until("the host delivers the backlog", || {
        count += client
            .take(backlog, &TakeOptions { messages_max: 100, ..all })
            .expect("taken")
            .messages()
            .count();
        count == 80 * 16 + 1
    });
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_keeps_a_host_behind_only_until_messages_are_consumed() {
    check_full_follower(false);
}

/// A follower cannot read such a request, so it tells the leader that it is not ready.
#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_shows_over_https_too() {
    check_full_follower(true);
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_by_a_split_is_named_before_it_begins() {
    let mut cluster = Cluster::of(2, &[]);
    cluster.start_on_disk(2, 24);
    cluster.ask(2, &format!("join {}", cluster.ip(0))).well();
    let refused = cluster.ask(0, "split 64");
    let why = refused.one_line(1);
    assert!(why.contains(&cluster.ip(2)) && why.contains("MiB free, and needs"), "{why}");
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_exchanges_consumed_messages_for_newer_ones() {
    check_exchange(32 << 10, |_| false);
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_keeps_the_survivors_of_each_file() {
    check_exchange(1 << 10, |sequence| sequence % 6 == 0);
}

/// The survivors stay leased while the other messages are consumed.
fn check_exchange(size: usize, survives: fn(u64) -> bool) {
    let mut cluster = Cluster::of(2, &[]);
    cluster.start_on_disk(2, 24);
    cluster.ask(2, &format!("join {}", cluster.ip(0))).well();
    let (client, batch) = (cluster.client(), vec![vec![7; size]; (512 << 10) / size]);
    let [old, new] = [("old", 56), ("new", 12)].map(|(name, puts)| {
        let queue = client.declare(name, None).expect("declared");
        (0..puts).for_each(|_| until("it is put", || client.put(queue, &batch).is_ok()));
        queue
    });
    let disk_is = |state: &str| {
        let status = serde_json::from_str::<Value>(&cluster.ask(0, "ls --json").stdout);
        status.is_ok_and(|it| it["members"][2]["disk"] == state)
    };
    until("it is shown as full", || disk_is("full"));
    let lease = Duration::from_secs(600);
    let some = TakeOptions { messages_max: 512, bytes_max: 1 << 20, lease, ..Default::default() };
    let mut kept = Vec::new();
    while client.stat_queue(old).expect("it exists").get(0, "ready") > 0 {
        let taken = client.take(old, &some).expect("taken");
        let [ended, left] = [false, true].map(|stays| {
            let all = (0..).zip(taken.messages());
            let chosen = all.filter(|(_, it)| survives(it.sequence) == stays);
            Vec::from_iter(chosen.map(|(first, _)| Range { first, count: 1 }))
        });
        assert!(ended.is_empty() || client.ack(&taken, &ended).or_else(Error::allow_late).is_ok());
        kept.extend((!left.is_empty()).then_some((taken, left)));
    }
    until("it has room", || disk_is("ok"));
    until("it leads", || cluster.ask(0, &format!("lead {}", cluster.ip(2))).code == Some(0));
    for (taken, left) in kept {
        until("they return", || client.nack(&taken, &left).or_else(Error::allow_late).is_ok());
    }
    let survivors = (0..56 * batch.len() as u64).filter(|it| survives(*it)).count();
    for (queue, mut left) in [(new, 12 * batch.len()), (old, survivors)] {
        until("it has the other messages", || {
            let Ok(taken) = client.take(queue, &some) else { return false };
            assert!(taken.messages().all(|message| message.record.payload == batch[0]));
            left = left.saturating_sub(taken.messages().count());
            left == 0
        });
    }
}

fn check_full_follower(has_tls: bool) {
    let mut cluster = Cluster::new(&[]);
    cluster.log_bytes = LOG_BYTES;
    let (folder, ips) = (cluster.folder.path().to_owned(), [0, 1, 2].map(|host| cluster.ip(host)));
    let [ca, cert, key] =
        ["ca.pem", "server.pem", "server-key.pem"].map(|it| folder.join(it).display().to_string());
    let (mut options, mut secure) = (Options::default(), String::new());
    if has_tls {
        let names = ips.each_ref().map(|ip| format!("--name={ip}"));
        run(&["cert", "dev", &folder.display().to_string(), &names[0], &names[1], &names[2]])
            .well();
        cluster.flags = vec![format!("--cert={cert}"), format!("--key={key}")];
        options.tls = Some(Tls { ca: Some(ca.clone().into()), ..Tls::default() });
        secure = format!(" --tls --ca {ca}");
    }
    let join = format!("join {}{secure}", ips[0]);
    for (host, words) in [format!("init{secure}"), join.clone()].iter().enumerate() {
        cluster.start(host);
        cluster.ask(host, words).well();
    }
    let client = Client::new(&format!("{}:7311", ips[0]), &options);
    let queue = client.declare("backlog", None).expect("declared");
    (0..80).for_each(|_| _ = client.put(queue, &vec![vec![7; 32 << 10]; 16]).expect("put"));
    until("a checkpoint has most of the backlog", || {
        let Ok(snapshot) = Snapshot::open(cluster.data(0).as_ref()) else { return false };
        let later = snapshot.files().iter().filter(|file| file.is_read);
        later.map(|file| file.end).sum::<u64>() < 5 * LOG_BYTES + (64 << 10)
    });
    cluster.start_on_disk(2, 24);
    let member = || {
        let status: Value =
            serde_json::from_str(&cluster.ask(0, &format!("ls --json{secure}")).stdout).ok()?;
        Some((status["members"][2]["role"].clone(), status["members"][2]["disk"].clone()))
    };
    let ready = || match has_tls {
        true => curl(&format!("https://{}:7311/readyz", ips[2]), &["--http1.1", "--cacert", &ca]),
        false => curl(&format!("http://{}:7311/readyz", ips[2]), &[]),
    };
    let host = cluster.ip(2);
    let joining = std::thread::spawn(move || super::ask(&host, &join).well());
    until("it is shown as full", || member() == Some(("joining".into(), "full".into())));
    until("it is not ready", || {
        ready().contains(if has_tls { "cannot write" } else { "full or stalled" })
    });
    client.purge(queue).expect("purged");
    until("it has caught up", || member() == Some(("follower".into(), "ok".into())));
    joining.join().expect("it has joined");
    until("it is ready", || ready().contains("200 OK"));
}

#[test]
fn the_directory_of_the_only_member_can_be_repaired() {
    let mut cluster = Cluster::of(1, &[]);
    let client = cluster.client();
    let queue = client.declare("jobs", None).expect("declared");
    let text = |number: u32| format!("<{number:6}>").repeat(128);
    (0..1_000).for_each(|number| _ = client.put(queue, &[text(number)]).expect("put"));
    cluster.kill(0);
    let (old, new) = (cluster.data(0), cluster.data(1));
    crate::data::damage(old.as_ref(), text(990).as_bytes());
    let report = run(&["data", "repair", &old, "--to", &new]).stdout;
    assert!(report.contains("a host of a cluster"), "{report}");
    cluster.start(1);
    cluster.ask(1, "init").well();
    let client = cluster.client();
    let (queue, mut found) = (client.open("jobs").expect("found"), Vec::new());
    let all = TakeOptions { messages_max: 500, acknowledged: true, ..TakeOptions::default() };
    while let Some(taken) = Some(client.take(queue, &all).unwrap()).filter(|it| !it.is_empty()) {
        found.extend(taken.messages().map(|message| message.record.payload.to_vec()));
    }
    // The block of the damaged message may be older than the checkpoint.
    let lost = (0..1_000).filter(|number| !found.contains(&text(*number).into_bytes()));
    let first = lost.clone().next().expect("the damaged message is lost");
    assert!(report.contains(&format!(" {first}")), "{first} is not in: {report}");
    assert!(lost.clone().all(|it| (986..995).contains(&it)), "{:?}", Vec::from_iter(lost));
}

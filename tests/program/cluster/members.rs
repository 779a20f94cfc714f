//! Hosts join, leave and are replaced, and operators make mistakes.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::{Cluster, ask, until};
use crate::command::{Server, run};

#[test]
fn all_hosts_are_replaced_under_load() {
    Cluster::of(3, &[]).under_load(|cluster, more| {
        // The leader, while it runs.
        cluster.start(3);
        let members =
            cluster.ask(3, &format!("replace {} --via {}", cluster.ip(0), cluster.ip(1))).well();
        assert!(members.lines().count() == 3 && !members.contains(&cluster.ip(0)), "{members}");
        until("it knows", || cluster.ask(0, "ls").stderr.contains("has left its cluster"));
        more();
        // A host that has lost its disk.
        let ids = |status: &str| -> Vec<String> {
            let status: Value = serde_json::from_str(status).expect("a document");
            let members = status["members"].as_array().expect("a list");
            members.iter().map(|member| member["id"].to_string()).collect()
        };
        let before = ids(&cluster.ask(3, "ls --json").well());
        cluster.erase(1);
        cluster.start(1);
        let after = ids(&cluster.ask(1, &format!("join {} --json", cluster.ip(3))).well());
        assert_eq!(after.len(), 3);
        assert_eq!(after[..2], before[1..], "the host has taken the place of its former self");
        more();
        // In two steps, and at its own request.
        cluster.start(4);
        assert_eq!(cluster.ask(4, &format!("join {}", cluster.ip(1))).well().lines().count(), 4);
        cluster.ask(2, &format!("leave {}", cluster.ip(2))).well();
        cluster.kill(2);
        assert_eq!(cluster.ask(4, &format!("lead {}", cluster.ip(4))).well().lines().count(), 3);
    });
}

#[test]
fn a_minority_is_recovered_only_on_purpose() {
    let mut cluster = Cluster::of(3, &[]);
    assert!(cluster.ask(1, "recover --accept-data-loss").one_line(1).contains("has a majority"));
    // So the last host has all that was acknowledged.
    cluster.kill(1);
    cluster.server(2).queue(&["declare", "jobs"]).well();
    cluster.server(2).queue_with_input(&["put", "jobs"], b"kept\n").well();
    cluster.kill(0);
    assert!(cluster.ask(2, "recover").one_line(1).contains("--accept-data-loss"));
    assert_eq!(cluster.ask(2, "recover --accept-data-loss").well().lines().count(), 1);
    // A host of the old cluster does not disturb the new one.
    cluster.start(0);
    cluster.erase(1);
    cluster.start(1);
    assert_eq!(cluster.ask(1, &format!("join {}", cluster.ip(2))).well().lines().count(), 2);
    assert_eq!(cluster.server(1).queue(&["take", "jobs", "--ack"]).well(), "kept\n");
}

#[test]
fn a_cluster_that_is_recovered_from_a_backup_repeats_no_sequence() {
    let mut cluster = Cluster::of(3, &[]);
    let put = |cluster: &Cluster| {
        let client = cluster.client_of(0);
        let queue = client.declare("jobs", None).expect("declared");
        client.put(queue, &["job"]).expect("put").first_sequence
    };
    // So the first host has all that was acknowledged.
    cluster.kill(2);
    put(&cluster);
    run(&["data", "backup", &cluster.data(0), &cluster.data(3)]).well();
    let lost = put(&cluster);
    let create = |cluster: &Cluster, group| {
        cluster.server(0).queue(&["group", "create", "jobs", group]).well();
        let client = cluster.client_of(0);
        client.group(client.open("jobs").expect("it is there"), group).expect("it is there")
    };
    let lost_group = create(&cluster, "audit");
    cluster.kill(1);
    cluster.erase(0);
    fs::rename(cluster.data(3), cluster.data(0)).expect("the test's own folder");
    cluster.start(0);
    cluster.ask(0, "recover --accept-data-loss").well();
    let sequence = put(&cluster);
    assert!(sequence > lost, "{sequence} after {lost}");
    assert_ne!(create(&cluster, "billing"), lost_group);
    cluster.kill(0);
    cluster.start(0);
    assert_eq!(put(&cluster), sequence + 1, "a restart skips nothing");
}

/// Ends all hosts, and replaces the last two by backups that lack the second message.
fn with_two_backups() -> Cluster {
    let mut cluster = Cluster::of(3, &[]);
    let put = |cluster: &Cluster, payload| {
        cluster.server(0).queue(&["put", "jobs", payload]).well();
        for host in 0..3 {
            let check = || run(&["data", "check", &cluster.data(host)]).stdout;
            until("it is stored", || check().contains(&format!(" {payload} message")));
        }
    };
    cluster.server(0).queue(&["declare", "jobs"]).well();
    put(&cluster, "1");
    for host in [1, 2] {
        run(&["data", "backup", &cluster.data(host), &cluster.data(host + 2)]).well();
    }
    put(&cluster, "2");
    cluster.kill(0);
    for host in [1, 2] {
        cluster.erase(host);
        fs::rename(cluster.data(host + 2), cluster.data(host)).expect("the test's own folder");
    }
    // The second start has to wait too.
    for _ in 0..2 {
        (1..3).for_each(|host| cluster.kill(host));
        (1..3).for_each(|host| cluster.start(host));
        until("they wait", || cluster.ask(1, "ls").stderr.contains("started from a backup"));
    }
    cluster
}

fn take_all(cluster: &Cluster, host: usize) -> String {
    let take = ["take", "jobs", "--ack", "--count", "9", "--connect-timeout", "1m"];
    cluster.server(host).queue(&take).well()
}

#[test]
fn hosts_from_backups_elect_the_member_with_newer_data() {
    let mut cluster = with_two_backups();
    cluster.start(0);
    assert_eq!(take_all(&cluster, 1), "1\n2\n");
    let is_marked = |host| Path::new(&cluster.data(host)).join("restored").exists();
    until("they have caught up", || !is_marked(1) && !is_marked(2));
    cluster.kill(0);
    until("they serve alone", || cluster.server(1).queue(&["put", "jobs", "3"]).code == Some(0));
}

#[test]
fn hosts_from_backups_are_recovered_without_a_lost_member() {
    let cluster = with_two_backups();
    assert!(cluster.ask(1, "recover").one_line(1).contains("--accept-data-loss"));
    cluster.ask(1, "recover --accept-data-loss").well();
    assert_eq!(take_all(&cluster, 1), "1\n");
}

#[test]
fn outdated_and_damaged_directories_are_refused() {
    let mut cluster = Cluster::of(3, &[]);
    run(&["data", "backup", &cluster.data(2), &cluster.data(3)]).well();
    cluster.under_load(|_, _| ());
    cluster.erase(2);
    fs::rename(cluster.data(3), cluster.data(2)).expect("the test's own folder");
    cluster.start(2);
    until("it is excluded", || cluster.ask(2, "ls").stderr.contains("has lost changes"));
    assert!(cluster.ask(2, "recover --accept-data-loss").one_line(1).contains("has a majority"));
    cluster.kill(1);
    until("it misses a host", || !cluster.ask(2, "recover").stderr.contains("has a majority"));
    assert!(cluster.ask(2, "recover --accept-data-loss").one_line(1).contains("has newer data"));

    let data = cluster.data(1);
    let serve = ["serve", "--listen", "127.0.0.1:0", "--log", "off", "--data", &data];
    assert!(run(&serve).one_line(78).contains("add --cluster-listen"));
    for file in fs::read_dir(&data).expect("it is there").flatten() {
        if file.file_name().to_string_lossy().starts_with("checkpoint") {
            let mut bytes = fs::read(file.path()).expect("it is there");
            bytes.iter_mut().skip(110).take(1).for_each(|byte| *byte ^= 1);
            fs::write(file.path(), bytes).expect("the test's own file");
        }
    }
    let refused = run(&[&serve[..], &["--cluster-listen", &cluster.ip(1)]].concat());
    assert!(refused.one_line(78).contains("damaged at byte 64"));
}

#[test]
fn mistakes_are_explained() {
    let mut cluster = Cluster::of(1, &[]);
    let single = Server::start(&["--shards", "1", "--data", &cluster.data(2)]);
    assert!(ask(&single.address, "init").one_line(1).contains("--cluster-listen"));
    drop(single);
    (1..3).for_each(|host| cluster.start(host));
    let [first, second, _, absent] = [0, 1, 2, 3].map(|host| cluster.ip(host));
    for (host, words, expected) in [
        (0, "init".to_owned(), "already"),
        (0, format!("leave {first}"), "no majority would be"),
        (0, format!("lead {absent}"), "the members are"),
        (1, "ls".to_owned(), "`ringway cluster init`"),
        (1, "recover".to_owned(), "no data of a cluster"),
        (1, format!("join {absent}"), "Connection refused"),
        (1, format!("join {first}:7311"), "--cluster-listen"),
        (1, format!("join {second}"), "there first"),
        (1, format!("replace {absent} --via {first}"), "the members are"),
        (2, format!("join {first}"), "would lose them"),
        (3, "ls".to_owned(), "--address"),
    ] {
        let said = cluster.ask(host, &words).one_line(1);
        assert!(said.contains(expected), "{words}: {said}");
    }
}

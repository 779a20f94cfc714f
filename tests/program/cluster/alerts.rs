//! Alerts about clusters, and the dashboard's figures of a cluster.

use std::ops::RangeBounds;

use serde_json::json;

use super::{Cluster, until};
use crate::alerts::{Recording, Scrape};
use crate::deploy::queries_of_the_dashboard;

impl Cluster {
    /// Scrapes the first three hosts until each metric has this sum, and the hosts together list so
    /// many lost ones. Their lists can lag behind the metrics, and the rules may read any of them.
    fn scrape_when(&self, sums: &[(&str, u32)], lost: impl RangeBounds<usize>) -> Scrape {
        let addresses = [0, 1, 2].map(|host| format!("{}:7311", self.ip(host)));
        let is_reached = |it: &Scrape| {
            sums.iter().all(|(name, sum)| it.sum(name) == f64::from(*sum))
                && lost.contains(&(it.entries("host_down") + it.entries("host_disk")))
        };
        // On a busy machine, a host can be sick for the moment that a recording repeats.
        Scrape::when(&addresses.each_ref().map(String::as_str), is_reached)
            .without("host_sick")
            .without("link_broken")
            .without("copies_missing")
    }

    fn scrape_healthy(&self) -> Scrape {
        let all = [("scrape_complete", 3), ("member_reachable", 9), ("member_disk_ok", 9)];
        self.scrape_when(&all, 0..=0)
    }
}

#[ignore = "needs promtool"]
#[test]
fn a_cluster_is_counted_once_also_if_it_is_balanced() {
    let cluster = Cluster::of(3, &[]);
    let client = cluster.client();
    let jobs = client.declare("jobs", None).expect("made");
    client.put(jobs, &["a"]).expect("put");
    crate::outcomes::reject(&client, "jobs", "no card", "");
    cluster.server(0).queue(&["pause", "jobs", "takes"]).well();
    let query = |metric| {
        let query = queries_of_the_dashboard().into_iter().find(|it| it.contains(metric));
        let query = query.expect("the dashboard shows it").replace("$__rate_interval", "5m");
        query.replace("$instance", ".*").replace("$queue", ".*")
    };
    for is_balanced in [false, true] {
        if is_balanced {
            cluster.ask(0, "balance").well();
        }
        let mut scrapes = Default::default();
        until("no election falls between two scrapes", || {
            let before = cluster.scrape_healthy();
            let is_put = client.put(jobs, &["a"; 60]).is_ok();
            // Hosts learn the figures of other hosts a moment later.
            std::thread::sleep(std::time::Duration::from_millis(300));
            let after = cluster.scrape_healthy();
            let grown = |metric| after.sum(metric) - before.sum(metric);
            let is_calm = grown("elections_total") == 0.0 && grown("messages_put_total") == 180.0;
            scrapes = (before, after);
            is_put && is_calm
        });
        let recording = Recording::repeating(&scrapes.0, &scrapes.1);
        let is = |value: u32| json!([{"labels": "{}", "value": value}]);
        recording.answers(&[
            (format!("round({}, 0.5)", query("ringway_messages_put_total")), is(1)),
            (format!("count({})", query("ringway_queue_ready")), is(2)),
            (format!("count({})", query("ringway_member_reachable")), is(1)),
            ("count(ringway_disk_size_bytes unless on (instance) ringway:repeats)".into(), is(3)),
        ]);
        recording.fires(&["RingwayDeadLetters"]);
    }
}

#[ignore = "needs promtool"]
#[test]
fn a_restart_raises_nothing_but_lost_hosts_do() {
    let mut cluster = Cluster::of(3, &[]);
    let healthy = cluster.scrape_healthy();
    let of_two = [("scrape_complete", 2), ("member_reachable", 4), ("member_disk_ok", 6)];
    cluster.kill(2);
    let one_down = cluster.scrape_when(&of_two, 2..);
    cluster.start(2);
    let back = cluster.scrape_healthy();
    Recording::of(&healthy).then(std::slice::from_ref(&one_down)).then_for_long(&back).fires(&[]);
    Recording::of(&one_down).fires(&["RingwayDown", "RingwayMemberFailed"]);
    // A host that is away for one minute of three must not reset the time of another alert.
    let stuck = |it: &Scrape| it.with(["ringway_attention_subjects", "\"stuck\""], 1.0);
    let cycle = [stuck(&back), stuck(&back), stuck(&one_down)];
    (0..6).fold(Recording::default(), |it, _| it.then(&cycle)).fires(&["RingwayQueueStuck"]);
    let behind = back.with(["ringway_member_lag", &format!("{}:7310", cluster.ip(2))], 50_000.0);
    Recording::of(&behind).fires(&["RingwayMemberBehind"]);
    for (cause, alert) in [
        ("host_sick", "RingwayMemberSick"),
        ("link_broken", "RingwayLinkBroken"),
        ("group_absent", "RingwayGroupAbsent"),
        ("copies_missing", "RingwayCopiesMissing"),
        ("users_differ", "RingwayUsersDiffer"),
    ] {
        Recording::of(&back.with(["ringway_attention_subjects", cause], 1.0)).fires(&[alert]);
    }

    cluster.erase(2);
    cluster.start(2);
    let erased = cluster.scrape_when(&of_two, 2..);
    Recording::of(&erased).fires(&["RingwayHostNotServing", "RingwayMemberFailed"]);

    cluster.kill(2);
    cluster.kill(1);
    let alone = cluster.scrape_when(&[("cluster_serving", 0), ("member_reachable", 1)], 2..);
    let lost = ["RingwayDown", "RingwayMemberFailed"].repeat(2);
    Recording::of(&alone).fires(&[&lost[..], &["RingwayNoMajority"]].concat());
}

#[ignore = "needs promtool"]
#[test]
fn a_leader_that_changes_again_and_again() {
    let mut cluster = Cluster::of(3, &[]);
    let before = cluster.scrape_healthy();
    cluster.ask(0, &format!("lead {}", cluster.ip((cluster.leader() + 1) % 3))).well();
    let after = cluster.scrape_healthy();
    Recording::of(&before).then_for_long(&after).fires(&[]);
    Recording::repeating(&before, &after).fires(&["RingwayManyElections"]);

    // The uptime begins again with each leader, which is no restart, also if a host stops then.
    cluster.kill((cluster.leader() + 1) % 3);
    let one_down = cluster.scrape_when(&[("scrape_complete", 2)], ..);
    let changes =
        (0..4).fold(Recording::of(&after), |it, _| it.then(&[after.later(), after.clone()]));
    changes.then(&[one_down]).fires(&[]);
}

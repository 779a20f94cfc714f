//! Each kind of load sends what it was asked to, takes each message once, and leaves nothing.

use std::collections::BTreeSet;
use std::sync::mpsc;

use ringway_protocol::{Attribute, Frame, Kind, Request};

use super::proxy::{Action, only, proxy};
use super::{briefly, load, number, passes, serve};
use crate::command::{Server, run, setting};

#[test]
fn each_operation_has_its_requests() {
    let server = serve(2);
    for (flags, kinds) in [
        ("--op=put", "put"),
        ("--op=take --batch=300 --queues=5", "ack take"),
        ("--op=echo --size=5000", "echo"),
        ("--batch=256", "ack operation put take"),
        ("--acknowledge=at-once --groups=4", "operation put take"),
        ("--subscribe --threads=2", "ack push put"),
        ("--op=take --batch=16 --nack-percent=100", "ack nack take"),
        ("--batch=20 --dedup=job --ids=300 --zipf=ids", "ack operation put take"),
        ("--op=take --size=200KB", "ack take"),
    ] {
        for wait in ["poll", "block"] {
            let bytes = if flags.contains("KB") || flags.contains("256") { "8MiB" } else { "1MiB" };
            let flags =
                format!("{flags} --wait={wait} --connections=3 --pipeline=4 --queue-bytes={bytes}");
            let report = passes(briefly(&server.address, &flags));
            let found = report["latency_ns_by_kind"].as_object().expect("a table").keys().cloned();
            assert_eq!(Vec::from_iter(found).join(" "), kinds, "{flags}");
            let [one, other] = [0, 1].map(|it| number(&report, &format!("by_shard/{it}/messages")));
            assert_eq!(one + other, number(&report, "messages"), "{flags}");
            assert!(
                report["redelivered"] == report["nacked"] && report["settings"]["token"].is_null()
            );
        }
    }
    assert!(server.client().list("").expect("listed").is_empty());
}

#[test]
fn random_loads_take_each_message_once() {
    let (server, mut chance) = (serve(3), fastrand::Rng::with_seed(setting("SEED", 1)));
    // It cuts each take down to one message.
    let cutting = proxy(
        &server.address,
        only(Kind::Take as u8, 0..u64::MAX, |_, body| {
            body[8..12].copy_from_slice(&1_u32.to_le_bytes());
            Action::Pass
        }),
    );
    let choices: [&[&str]; 7] = [
        &[
            "--batch=7 --dedup=id",
            "--batch=9 --dedup",
            "--dedup=job",
            "--size=1MB",
            "--size-max=200KB --uniform=sizes",
            "--size-max=300 --zipf=sizes",
        ],
        &[
            "--keys=3",
            "--keys=1k --priorities=8 --uniform=keys,priorities",
            "--tenants=100 --zipf=tenants",
        ],
        &["--nack-percent=20", "--acknowledge=at-once"],
        &["--groups=2", "--delay=20ms"],
        &["--queues=1", "--queues=10 --zipf=queues"],
        &["--threads=3", "--fit"],
        &["--rate=200"],
    ];
    for _ in 0..setting("CASES", 20) {
        let drawn =
            choices.map(|all| if chance.bool() { all[chance.usize(..all.len())] } else { "" });
        let flags = format!("--connections=3 --pipeline=2 --keep {}", drawn.join(" "));
        let report =
            passes(briefly(if chance.bool() { &cutting } else { &server.address }, &flags));
        assert_eq!(report["redelivered"], report["nacked"], "{flags}");
        let least_ns = if flags.contains("--delay") { 18_000_000 } else { 1 };
        assert!(number(&report, "latency_ns_by_kind/operation/max") >= least_ns, "{flags}");
        let left = server.client().list("").expect("listed");
        assert!(!left.is_empty() && left.iter().all(|it| it.ready + it.leased == 0), "{flags}");
    }
}

#[test]
fn puts_have_their_keys_and_producers() {
    let (server, (sender, seen)) = (serve(1), mpsc::channel());
    let address = proxy(&server.address, move |header, body| {
        if let Ok(Request::Put(put)) = Request::decode(Frame { header: *header, body }) {
            for attribute in put.records.iter().flat_map(|it| it.attributes()) {
                let Attribute::Key(key) = attribute else { continue };
                sender.send((key.to_vec(), put.producer.map(|it| it.id))).expect("the test waits");
            }
        }
        Action::Pass
    });
    passes(load(
        &address,
        "--op=put --keys=100 --dedup --connections=3 --warmup=0s --duration=1ms",
    ));
    let (keys, producers): (BTreeSet<_>, BTreeSet<_>) = seen.try_iter().unzip();
    assert_eq!((keys.len(), producers.len()), (100, 3));
}

#[test]
fn connections_go_where_they_are_told() {
    let data = tempfile::tempdir().expect("a temporary folder");
    let data = data.path().to_str().expect("a plain name");
    let server = Server::start(&["--shards=3", "--partitions=2", "--spin=0s", "--data", data]);
    let handoffs = |flags| {
        let report =
            passes(briefly(&server.address, &format!("--level=memory --connections=4 {flags}")));
        (0..3).map(|it| number(&report, &format!("by_shard/{it}/handoffs"))).sum::<u64>()
    };
    assert!(handoffs("--shard-aware") == 0 && handoffs("--route=other") > 0);
    let server = Server::start(&["--shards=1"]);
    for flag in ["--route=other", "--cpus=4000"] {
        let refused = run(&["load", "--address", &server.address, flag]).one_line(2);
        assert!(refused.contains(&flag[..6]), "{refused}");
    }
    let nowhere = run(&["load", "--address", &crate::command::free_address()]).one_line(1);
    assert!(nowhere.contains("start `ringway serve`"), "{nowhere}");
}

#[test]
fn a_fitted_load_gives_twelve_shards_equal_shares() {
    let server = Server::start(&["--shards=12", "--spin=0s"]);
    let report = passes(load(&server.address, "--fit --op=put --rate=960 --duration=1s --keep"));
    assert_eq!(report["settings"]["shard_aware"], true);
    let figures = server.client().stat_plane().expect("figures");
    let shares =
        Vec::from_iter((0..12).map(|it| 100 * figures.get(it, "puts") / figures.sum("puts")));
    assert!(shares.iter().all(|it| (7..10).contains(it)), "{shares:?}");
}

#[test]
fn a_load_may_have_all_connections_of_the_server() {
    let server = Server::start(&["--shards=2", "--spin=0s", "--connections-max=100"]);
    let report = passes(briefly(&server.address, "--fit --connections=100 --pipeline=1"));
    assert!(number(&report, "by_shard/1/cpu_ns") > 0, "{report}");
    super::fails(load(&server.address, "--connections=101"), "connection 100");
    assert!(server.client().list("").expect("listed").is_empty());
}

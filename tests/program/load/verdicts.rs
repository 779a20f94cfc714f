//! A run passes only on evidence: the figures and the verdicts after known faults.

use std::thread;
use std::time::{Duration, Instant};

use ringway_protocol::frame::REPLY;
use ringway_protocol::{Code, Header, Kind};

use super::proxy::{Action, only, proxy};
use super::{briefly, fails, load, number, passes, serve};
use crate::command::{Server, run, setting};

const RECEIPT: u8 = Kind::Put as u8 | REPLY;
const DELIVERY: u8 = Kind::Take as u8 | REPLY;
const ALL: std::ops::Range<u64> = 0..u64::MAX;

fn after(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}

/// A busy host adds to latencies, so only `EXACT=1` checks that they are not too long either.
#[test]
fn percentiles_show_known_delays_freezes_and_losses() {
    let server = serve(1);
    let check = |fault: &str, first: u64, pipeline: u32| {
        // Put n of 600 is due after 10 n ms. p90, p95 and p99 are the 61st, 31st and 7th longest.
        let falling = |longest: u64| [600, 300, 60, 0].map(|less| longest - less);
        let (mut thaw, numbers) = (None, first..first + 70);
        let (address, expected_ms) = match fault {
            "delay" => (
                proxy(
                    &server.address,
                    only(RECEIPT, numbers, |_, _| Action::HoldUntil(after(300))),
                ),
                [300; 4],
            ),
            "freeze" => {
                let rule = only(RECEIPT, numbers, move |_, _| {
                    Action::HoldUntil(*thaw.get_or_insert(after(1500)))
                });
                (proxy(&server.address, rule), falling(1500))
            }
            // They are given up 10 s after the last reply.
            _ => (
                proxy(&server.address, only(RECEIPT, numbers, |_, _| Action::Drop)),
                falling(16_000 - 10 * first),
            ),
        };
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let file = file.path().to_str().expect("a plain name");
        let flags = "--op=put --rate=100/s --duration=6s --warmup=0s --connections=1";
        let report = load(&address, &format!("{flags} --pipeline={pipeline} --save={file}"));
        assert_eq!(number(&report, "latency_ns/count"), 600, "{fault} at {first}: {report}");
        let judge = |limit: &str| run(&["report", file, "--at-most", limit]);
        for (name, ms) in ["p90", "p95", "p99", "max"].into_iter().zip(expected_ms) {
            let share = number(&report, &format!("latency_ns/{name}")) as f64 / 1e6 / ms as f64;
            println!("{fault} at {first}, pipeline {pipeline}: {name} is {share:.3} of {ms} ms");
            assert!(share > 0.95 && (share < 1.05 || setting("EXACT", 0) == 0), "{report}");
            let judged = judge(&format!("{name}={}ms", ms * 9 / 10));
            assert!(judged.code == Some(1) && judged.stdout.contains(&format!("{name} was")));
        }
        if fault == "loss" || setting("EXACT", 0) == 1 {
            let judged = judge(&format!("max={}ms", expected_ms[3] * 11 / 10));
            assert_eq!(judged.code, Some((fault == "loss").into()), "{judged:?}");
        }
    };
    thread::scope(|scope| {
        // With a short pipeline, most requests of a freeze cannot even be sent.
        for (fault, pipeline) in [("delay", 600), ("freeze", 600), ("freeze", 2), ("loss", 600)] {
            for first in [0, 250, 525] {
                scope.spawn(move || check(fault, first, pipeline));
            }
        }
    });
}

#[test]
fn a_limit_needs_the_rate_data_and_each_kind_of_request() {
    let server = serve(1);
    let flags = "--op=put --rate=1G --connections=1";
    let missed = passes(briefly(&server.address, flags));
    assert!(
        missed["warnings"].to_string().contains("were offered") && number(&missed, "unsent") > 0
    );
    assert!(number(&missed, "latency_ns/p50") > 50_000_000, "most were never sent: {missed}");
    fails(briefly(&server.address, &format!("{flags} --at-most=p99=1h")), "the rate was missed");
    fails(load(&server.address, "--rate=1/h --duration=10ms --warmup=2s"), "no message");
    let slow = proxy(&server.address, only(DELIVERY, ALL, |_, _| Action::HoldUntil(after(900))));
    let flags = "--connections=1 --pipeline=1 --warmup=0s --duration=2s";
    fails(load(&slow, &format!("{flags} --at-most=p50=800ms")), "for take");
    // Only one request of a closed loop sees a freeze.
    let frozen = proxy(&server.address, only(RECEIPT, 0..1, |_, _| Action::HoldUntil(after(1500))));
    let report = fails(load(&frozen, &format!("{flags} --at-most=p90=500ms")), "p90");
    assert!(number(&report, "longest_pause_ns") >= 1_500_000_000, "{report}");
}

#[test]
fn lost_repeated_and_refused_messages_fail_a_run() {
    type Fault = fn(&mut Header, &mut Vec<u8>);
    let refuse: Fault =
        |header, body| (header.code, *body) = (Code::QueueFull as u16, "no room".into());
    let faults: [(u8, Fault, &str, &str); 7] = [
        (Kind::Ack as u8, |it, _| it.kind = Kind::Nack as u8, "", "1 duplicated"),
        (
            Kind::Nack as u8,
            |it, _| it.kind = Kind::Ack as u8,
            "--nack-percent=100 --patience=2s",
            "ended early",
        ),
        (DELIVERY, |it, _| it.request = 99, "--subscribe --patience=2s", "ended early"),
        (RECEIPT, |_, body| body[13] = 1, "--dedup", "a repeated one"),
        (DELIVERY, refuse, "", "1 messages were refused"),
        (RECEIPT, refuse, "--op=put --batch=2", "2 messages were refused"),
        (Kind::Subscribe as u8 | REPLY, refuse, "--subscribe", "no room"),
    ];
    let server = serve(1);
    for (kind, fault, flags, reason) in faults {
        let rule = only(kind, 0..1, move |header, body| {
            fault(header, body);
            Action::Pass
        });
        let flags = format!(
            "--connections=1 --pipeline=4 --duration=1s --warmup=0s --rate=50 --pause=5ms {flags}"
        );
        let report = load(&proxy(&server.address, rule), &flags);
        assert!(report["passed"] == false && report.to_string().contains(reason), "{report}");
    }
    assert!(server.client().list("").expect("listed").is_empty());
}

#[test]
fn a_silent_server_is_given_up_whatever_the_limits() {
    let server = serve(1);
    let silent = proxy(&server.address, only(RECEIPT, ALL, |_, _| Action::Drop));
    let flags = "--connections=4 --pipeline=8 --duration=1h --warmup=0s --patience=300ms \
        --at-most=errors=1M";
    let report = fails(load(&silent, flags), "ended early");
    assert_eq!(["failed", "unanswered"].map(|it| number(&report, it)), [32, 32]);
    assert!(number(&report, "latency_ns/p50") >= 300_000_000, "{report}");
}

#[test]
fn every_kind_of_load_replaces_a_lost_connection() {
    let (server, mut chance) = (serve(2), fastrand::Rng::with_seed(setting("SEED", 1)));
    for flags in [
        "",
        "--wait=poll",
        "--rate=200",
        "--subscribe",
        "--size=200KB",
        "--op=take --batch=64 --queue-bytes=1MiB",
    ] {
        let (kind, first) = ([RECEIPT, DELIVERY][chance.usize(..2)], chance.u64(..2));
        let flags =
            format!("--connections={} --pipeline=2 --at-most=errors=1M {flags}", chance.u32(1..3));
        let run = |seconds| {
            let address =
                proxy(&server.address, only(kind, first..first + 1, |_, _| Action::Close));
            load(&address, &format!("{flags} --warmup=0s --duration={seconds}s"))
        };
        let goes_on = |it: &_| number(it, "messages") > 10;
        let report = [0.4, 3.0, 15.0].into_iter().map(run).find(goes_on).expect(&flags);
        assert!(report["aborted"].is_null() && report["lost_connections"] == 1, "{report}");
    }
}

#[test]
fn a_growing_rate_excuses_no_pause() {
    let (server, file) = (serve(1), tempfile::NamedTempFile::new().expect("a temporary file"));
    let step = "op = 'put'\nrate = 2\ngrow = 2\nduration = '1s'\nwarmup = '0s'\nconnections = 1";
    std::fs::write(&file, format!("[all]\nat-most = {{ max = '2s' }}\n[[step]]\n{step}")).unwrap();
    let rule = only(RECEIPT, 2..3, |_, _| Action::HoldUntil(after(4_000)));
    let flags = format!("--scenario={}", file.path().display());
    fails(load(&proxy(&server.address, rule), &flags), "is too long for a max");
}

#[test]
fn late_work_of_the_warm_up_raises_no_rate() {
    let server = serve(1);
    let rule = only(RECEIPT, 0..1, |_, _| Action::HoldUntil(after(1_100)));
    let flags = "--op=put --rate=100 --connections=1 --warmup=1s --duration=1s";
    let report = load(&proxy(&server.address, rule), flags);
    assert!(number(&report, "messages_per_second") <= 100, "{report}");
}

#[test]
fn a_check_without_a_confirmed_put_is_not_good() {
    let server = Server::start(&["--shards=1"]);
    let ended = run(&["load", "--check", "--address", &server.address, "--duration=1ns"]);
    assert!(ended.code == Some(1) && ended.stdout.contains("no message was checked"), "{ended:?}");
    assert_eq!(ended.stderr, "", "one port is enough for a check");
}

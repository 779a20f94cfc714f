//! `ringway load --scenario`: its own scenarios, files, and limits.

use std::fs;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::command::{Finished, Server, run, without_settings};
use crate::waiting::until;

const NAMES: [&str; 10] = [
    "ramp",
    "spike",
    "soak",
    "fan-out",
    "slow-consumers",
    "mixed-sizes",
    "failing-workers",
    "backlog",
    "large-messages",
    "many-clients",
];

/// Plays a scenario with this text.
fn play(server: &Server, text: &str) -> Finished {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("scenario.toml");
    fs::write(&path, text).expect("the test's own file");
    let address = fs::read_to_string(server.port_file()).expect("it serves");
    let file = path.to_str().expect("a plain name");
    run(&["load", "--address", address.trim(), "--json", "--scenario", file])
}

/// A scenario without limits on times, whose steps take a moment.
fn shortened(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.starts_with("at-"));
    let lines = lines.map(|line| match line.split_once(" = ") {
        Some(("duration", _)) => "duration = \"200ms\"\nwarmup = \"0s\"".to_owned(),
        // The second rate is too high.
        Some(("grow", _)) => "grow = 10000".to_owned(),
        // On a busy host, a long pause would leave no time for a request.
        Some(("pause", _)) => "pause = '5ms'\nduration = '2s'".to_owned(),
        Some(("rate", _)) => "rate = 1_000".to_owned(),
        Some(("connections", _)) => "connections = 100\nduration = '200ms'\nwarmup = '0s'".into(),
        _ => line.to_owned(),
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn each_scenario_runs() {
    let server = Server::start(&["--shards", "1"]);
    let page = crate::pages::page("docs/load.md");
    let documented = page.split("```toml").find(|block| block.contains("[[step]]"));
    let documented = documented.and_then(|block| block.split("```").next()).expect("an example");
    let known = |name| (name, run(&["load", "--scenario", name, "--show"]).well());
    let texts = NAMES.into_iter().map(known).chain([("documented", documented.to_owned())]);
    for (name, text) in texts {
        let played = play(&server, &shortened(&text)).well();
        let played: Value = serde_json::from_str(&played).expect("one document");
        let loads = played["loads"].as_array().expect("a list");
        let written = text.matches("[[step]]").count().max(text.matches("[[step.load]]").count());
        assert!(loads.len() >= written, "{name}: {} of {written} loads", loads.len());
        for load in loads {
            // On a busy host, all replies may arrive after the measured time.
            let report = &load["report"];
            let done = report["requests"].as_u64().max(report["latency_ns"]["count"].as_u64());
            assert!(done.is_some_and(|done| done > 0), "{name}: {load}");
        }
    }
}

#[test]
fn a_limit_that_is_not_kept_fails_the_scenario() {
    let server = Server::start(&["--shards", "1"]);
    let with = |limit: &str| {
        // With many requests in flight, a busy host may finish no operation in time.
        let step = "[[step]]\nname = 'puts'\nop = 'put'\nconnections = 1\npipeline = 1\n\
            duration = '1s'\nwarmup = '0s'\n";
        play(&server, &format!("{step}{limit}"))
    };
    with("at-least = 0.01\nat-most = { p50 = \"1m\", errors = 0 }").well();
    for (limit, named) in [
        ("at-most = { p50 = \"1ns\" }", "puts: p50 was "),
        ("at-least = 1e12", "at least 1000000000000 are required"),
    ] {
        let finished = with(limit);
        assert!(finished.code == Some(1) && finished.stderr.contains(named), "{finished:?}");
    }
}

#[test]
fn names_and_values_may_be_written_as_in_other_files() {
    let text = "[[Step]]\nOp = 'ECHO'\nidle_connections = '1_000'\nshard_aware = 'yes'\n\
        subscribe = 'no'\nrate = '2_500.5'\nat_most = { P99 = '5ms' }";
    let scenario = ringway_measure::scenario::parse(text).expect("each value is clear");
    let ringway_measure::scenario::Load { settings, limits, .. } = &scenario.steps[0].loads[0];
    assert_eq!(settings.operation, ringway_measure::load::settings::Operation::Echo);
    assert_eq!((settings.idle_connections, settings.rate), (1000, Some(2500.5)));
    assert!(settings.shard_aware && !settings.work.subscribe);
    assert_eq!(limits.latency[3], Some(std::time::Duration::from_millis(5)));
}

#[test]
fn a_wrong_scenario_is_refused_with_the_place() {
    let server = Server::start(&["--shards", "1"]);
    for (text, named) in [
        ("[[step]]\nratee = 5", "step 1: unexpected argument '--ratee'"),
        ("[[step]]\n[[step]]\nsize = \"big\"", "step 2: invalid value 'big' for '--size"),
        ("about = 1\n[[step]", "line 2 is not TOML"),
        ("[[step]]\nratee = false", "step 1: unexpected argument '--ratee'"),
        ("[[step]]\nwait = \"block.\"", "possible values: auto, poll, block"),
        ("[[step]]\nrate = 10.000", "line 2: rate: '10.000' is ambiguous"),
        ("[[step]]\nsubscribe = \"perhaps\"", "subscribe: 'perhaps' is neither yes nor no"),
        ("[[step]]\nat-least = 1\nat_least = 2", "'at_least' is there twice"),
        ("```toml\n[[step]]\n```", "line 1 is not TOML: it is a code fence"),
        ("", "write [[step]]"),
        ("[[step]]\nload = []", "'load' is a list of tables"),
        ("[[step]]\ngrow = 2", "'grow' needs a 'rate'"),
        ("[[step]]\naddress = \"a:1\"", "'address' is an option of the command"),
        ("[[step]]\nat-most = { p98 = \"1s\" }", "not 'p98'"),
    ] {
        let refused = play(&server, text).one_line(2);
        assert!(refused.contains(named), "{refused}");
    }
    let refused = run(&["load", "--scenario", "no-such"]).one_line(2);
    assert!(NAMES.iter().all(|name| refused.contains(name)), "{refused}");
}

/// Starts a long load, and waits until it puts messages.
fn begin_load(server: &Server, flag: &str) -> Child {
    // This undoes `nohup`, under which the tests may run.
    let mut command = without_settings(Command::new("env"));
    command.args(["--default-signal=HUP", env!("CARGO_BIN_EXE_ringway")]);
    command.args(["load", "--address", &server.address]).args(flag.split(' '));
    let load = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it starts");
    let client = server.client();
    until("the load runs", || client.stat_plane().expect("figures").get(0, "puts") > 0);
    load
}

#[test]
fn a_scenario_whose_terminal_closes_fails_and_removes_its_queues() {
    let server = Server::start(&["--shards", "1"]);
    let load = begin_load(&server, "--scenario=soak");
    kill_process(Pid::from_child(&load), Signal::HUP).expect("it runs");
    let ended = load.wait_with_output().expect("it ends");
    assert_eq!(ended.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&ended.stderr).contains("a signal has ended the scenario"));
    assert!(server.client().list("").expect("listed").is_empty());
}

#[test]
fn a_load_ends_with_its_server_and_names_its_queues() {
    let server = Server::start(&["--shards", "1"]);
    let load = begin_load(&server, "--duration=10m --patience=2s");
    drop(server);
    let ended = load.wait_with_output().expect("it ends");
    assert_eq!(ended.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&ended.stderr).contains("such as load-"), "{ended:?}");
}

#[test]
fn the_limits_of_all_hold_in_every_step_and_flags_replace_them() {
    let (server, file) =
        (super::serve(1), tempfile::NamedTempFile::new().expect("a temporary file"));
    let steps = "[[step]]\nat-most = { errors = 0 }\n[[step]]\nat-most = { p95 = '1h' }";
    let text = format!("[all]\nrate = 1\nduration = '1h'\nat-most = {{ p95 = '1ns' }}\n{steps}");
    fs::write(&file, text).expect("the test's own file");
    let flags =
        format!("--scenario={} --duration=100ms --warmup=0s --rate=0.2k", file.path().display());
    let report =
        super::fails(super::fails(super::load(&server.address, &flags), "1: p95"), "2: p95");
    assert!(report["warnings"].to_string().contains("2: a limit is looser"), "{report}");
    let report = super::load(&server.address, &format!("{flags} --at-most=p95=1h"));
    assert!(!report["violations"].to_string().contains("p95"), "{report}");
    assert_eq!(report["loads"][1]["report"]["offered_per_second"], 200.0);
}

#[test]
fn a_crash_fails_a_ramp_and_each_report_keeps_the_finished_steps_with_their_warnings() {
    let (server, folder) = (super::serve(1), tempfile::tempdir().expect("a temporary folder"));
    let [file, saved, page] =
        ["day.toml", "day.json", "day.html"].map(|it| folder.path().join(it).display().to_string());
    let steps = "[[step]]\nname = 'morning'\nop = 'echo'\nrate = '1G'\nduration = '100ms'\n\
        [[step]]\nop = 'put'\nrate = 0.1\ngrow = 1.01\nduration = '900ms'\n\
        [[step]]\nname = 'night'";
    fs::write(&file, format!("[all]\nwarmup = '0s'\nconnections = 1\n{steps}")).expect("written");
    let load =
        super::begin(&server.address, &format!("--scenario={file} --save={saved} --html={page}"));
    let client = server.client();
    until("the rate has grown", || client.stat_plane().expect("figures").get(0, "puts") > 1);
    drop(server);
    let report = super::end(load);
    assert_eq!(report["passed"], false);
    let (text, page) = (run(&["report", &saved]), fs::read_to_string(page).expect("a page"));
    for shown in [report.to_string(), text.stdout, page] {
        assert!(shown.contains("morning") && shown.contains("1000000000 operations a"), "{shown}");
    }
    assert_eq!(text.code, Some(1));
}

#[test]
fn no_signal_leaves_the_result_of_an_earlier_run() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let saved = folder.path().join("run.json").display().to_string();
    // `timeout` sends its signal twice. A stopped process gets both together, also on a busy host.
    for (signals, shown) in
        [("KILL", "has not ended"), ("STOP INT TERM CONT", "a signal has ended")]
    {
        let server = super::serve(1);
        fs::write(&saved, "an earlier result").expect("written");
        let mut load = begin_load(&server, &format!("--rate=100 --duration=1h --save={saved}"));
        let line = format!("for it in {signals}; do kill -$it {}; done", load.id());
        assert!(Command::new("sh").args(["-c", &line]).status().expect("a shell").success());
        load.wait().expect("it ends");
        let report = run(&["report", &saved]);
        assert!((report.stdout + &report.stderr).contains(shown), "{signals}");
    }
}

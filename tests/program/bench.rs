//! `ringway bench` and `ringway compare` from outside: the files between them, and the exit codes.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::command::run;

/// Measures one thing for a moment; the debug build warns that this means nothing.
fn bench(file: &str, more: &[&str]) -> crate::command::Finished {
    let arguments =
        ["bench", "--quick", "--rounds", "2", "--only", "batches of 16", "--save", file];
    run(&[&arguments[..], more].concat())
}

/// A file with one figure, in which each round took so many nanoseconds.
fn saved(path: &Path, name: &str, rounds: &[f64]) {
    let rounds: Vec<Value> =
        rounds.iter().map(|ours| json!({ "ours": ours, "reference": 100.0 })).collect();
    let figure = json!({ "name": name, "figure": "p50_ns", "rounds": rounds });
    let host = json!({ "cpu": "any", "kernel": "6.12", "cpus": 2 });
    let saved = json!({ "format": 1, "version": "0", "host": host, "figures": [figure] });
    fs::write(path, saved.to_string()).expect("a folder of our own");
}

#[test]
fn a_run_is_saved_and_gets_more_rounds() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("a.json");
    let file = path.to_str().expect("a plain name");
    assert!(bench(file, &[]).well().contains("messages a second"));
    let rounds = || {
        let text = fs::read_to_string(&path).expect("it was saved");
        let saved: Value = serde_json::from_str(&text).expect("it is JSON");
        saved["figures"][0]["rounds"].as_array().map(Vec::len)
    };
    assert_eq!(rounds(), Some(2));
    bench(file, &["--add"]).well();
    assert_eq!(rounds(), Some(4));
    let text = fs::read_to_string(&path).expect("it was saved");
    let mut changed: Value = serde_json::from_str(&text).expect("it is JSON");
    changed["driver"]["name"] = json!("another");
    let copy = format!("{file}.copy");
    fs::write(&copy, changed.to_string()).expect("a folder of our own");
    assert!(bench(&copy, &["--add"]).one_line(2).contains("RINGWAY_DRIVER"));
    assert!(run(&["compare", file, &copy]).stderr.contains("different drivers"));
    assert!(!run(&["compare", file, file]).stderr.contains("different drivers"));
    assert!(changed["figures"][0]["rounds"][1]["reference"].is_number(), "{changed}");
    let broken = bench(&copy, &["--program=/bin/false"]);
    assert_eq!((broken.code, broken.stderr.matches("of 16: ringway serve").count()), (Some(1), 1));
    let other = run(&["bench", "--only", "nothing"]);
    assert_eq!(other.code, Some(2));
    assert!(other.stderr.contains("batches of 16"), "it names what there is: {other:?}");
}

#[test]
fn the_page_has_a_chart_for_each_question() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (before, page) = (path("before.json"), path("page.html"));
    bench(&before, &[]).well();
    bench(&path("after.json"), &["--html", &page, "--history", &before]).well();
    let page = fs::read_to_string(page).expect("it was written");
    for title in ["Throughput over time", "Latency", "History"] {
        let chart = page.split_once(title).and_then(|(_, rest)| rest.split("<h2>").next());
        assert!(chart.is_some_and(|chart| chart.contains("<polyline")), "{title}: {page}");
    }
    assert!(page.contains("Scaling") && page.contains("batches of 16: messages a second<td>"));
    assert!(page.contains("Driver: io_uring (") || page.contains("Driver: epoll ("));
    assert!(!page.contains("src=") && !page.contains("href="), "it needs other files");
    let refused = run(&["bench", "--html", &path("no-folder/page.html")]).one_line(2);
    assert!(refused.contains("No such file") && refused.contains("--html"), "{refused}");
}

#[test]
fn the_exit_code_tells_what_got_worse() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| folder.path().join(name);
    let steady = [100.0, 101.0, 99.0, 102.0, 98.0];
    saved(&path("before"), "round trip: median", &steady);
    saved(&path("slower"), "round trip: median", &steady.map(|ns| ns * 1.25));
    saved(&path("wild"), "round trip: median", &[20.0, 100.0, 500.0, 50.0, 200.0]);
    saved(&path("other"), "another: median", &steady);
    let compare = |after: &str, more: &[&str]| {
        let files = [path("before"), path(after)].map(|path| path.display().to_string());
        run(&[&["compare", &files[0], &files[1]][..], more].concat())
    };
    assert_eq!(compare("before", &[]).code, Some(0));
    let slower = compare("slower", &[]);
    assert_eq!(slower.code, Some(1));
    assert!(
        slower.stdout.contains("+25.0 %") && slower.stdout.contains("REGRESSION"),
        "{slower:?}"
    );
    assert_eq!(compare("slower", &["--limit", "30%"]).code, Some(0));
    let wild = compare("wild", &[]);
    assert!(wild.code == Some(3) && wild.stderr.contains("too noisy"), "{wild:?}");
    let other = compare("other", &[]);
    assert!(other.code == Some(1) && other.stdout.contains("MISSING"), "{other:?}");

    // Files as editors on Windows save them, limits as numbers or as text.
    let limits = path("limits.toml");
    for (text, code) in [
        ("\u{feff}default = 10\r\n\"round trip: median\" = \"30 %\"\r\n", 0),
        ("default = 30", 0),
        ("default = 10", 1),
        ("\"round tripp: median\" = 30", 2),
        ("default = \"much\"", 2),
    ] {
        fs::write(&limits, text).expect("a folder of our own");
        let compared = compare("slower", &["--limits", limits.to_str().expect("a plain name")]);
        assert_eq!(compared.code, Some(code), "{text}: {compared:?}");
    }
    let missing = compare("nothing", &[]);
    assert!(missing.code == Some(2) && missing.stderr.contains("nothing"), "{missing:?}");
}

//! Style as a test: what STYLE asks for and a machine can see.
//!
//! Each rule looks at one file and says what is wrong with it. Each has a case below that shows
//! that it can fail. An exception stands in a table with its reason, and goes when the reason goes.

#[path = "tidy/language.rs"]
mod language;
#[path = "tidy/layers.rs"]
mod layers;
#[path = "tidy/links.rs"]
mod links;
#[path = "tidy/polling.rs"]
mod polling;
#[path = "tidy/source.rs"]
mod source;
#[path = "tidy/way.rs"]
mod way;

use language::language;
use layers::{layers, queue_without_io, shard_methods};
use polling::polling;
use source::{File, code_of, repository};

/// Columns of a line of code.
const COLUMNS_MAX: usize = 100;
/// Lines of a script; logic goes to Rust.
const SCRIPT_LINES_MAX: usize = 50;

/// Files with wide lines, and why.
const WIDE_FILES: &[(&str, &str)] = &[];
/// Where unsafe code may be, and why.
const UNSAFE_PLACES: &[(&str, &str)] = &[
    ("shards/src/machine/", "it talks to the kernel"),
    ("crates/memory/", "the kernel reads a segment while its end is written"),
];
/// What the data plane must not depend on: no runtime, no command line, no files of settings.
const NOT_IN_SHARDS: [&str; 7] =
    ["tokio", "clap", "toml", "serde", "serde_json", "env_logger", "ringway"];

type Rule = fn(&File) -> Vec<String>;

fn columns(file: &File) -> Vec<String> {
    let code = file.is_rust() || file.is_script() || file.path == "Makefile";
    if !code || WIDE_FILES.iter().any(|(path, _)| *path == file.path) {
        return Vec::new();
    }
    let wide = |line: &&str| line.chars().count() > COLUMNS_MAX;
    complain(file, &file.text, wide, format!("is wider than {COLUMNS_MAX} columns"))
}

fn length(file: &File) -> Vec<String> {
    let lines = file.text.lines().count();
    if file.is_script() && lines > SCRIPT_LINES_MAX {
        return vec![format!("{} has {lines} lines, {SCRIPT_LINES_MAX} are allowed", file.path)];
    }
    Vec::new()
}

fn opening(file: &File) -> Vec<String> {
    let mut lines = file.text.lines();
    let opens = match (file.is_rust(), file.is_script()) {
        (true, _) => lines.next().is_some_and(|line| line.starts_with("//! ")),
        (_, true) => {
            lines.next().is_some_and(|line| line.starts_with("#!"))
                && lines.next().is_some_and(|line| line.starts_with("# "))
        }
        _ => true,
    };
    if opens { Vec::new() } else { vec![format!("{} does not say what it is and why", file.path)] }
}

fn unsafe_code(file: &File) -> Vec<String> {
    if !file.is_rust() || UNSAFE_PLACES.iter().any(|(place, _)| file.path.starts_with(place)) {
        return Vec::new();
    }
    let said = |line: &&str| words(line).any(|word| word == concat!("un", "safe"));
    complain(file, &file.code(), said, "has unsafe code outside of its folder".to_owned())
}

fn unfinished(file: &File) -> Vec<String> {
    let notes = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];
    let noted = |line: &&str| words(line).any(|word| notes.contains(&word));
    let mut found = complain(file, &file.text, noted, "is a note of unfinished work".to_owned());
    if file.is_rust() {
        let macros = [concat!("to", "do!"), concat!("unimple", "mented!"), concat!("db", "g!")];
        let called = |line: &&str| macros.iter().any(|name| line.contains(name));
        found.extend(complain(file, &file.code(), called, "is unfinished code".to_owned()));
    }
    found
}

fn seam(file: &File) -> Vec<String> {
    if !file.is_on_the_path() || !file.is_rust() {
        return Vec::new();
    }
    let reached = |line: &&str| words(line).any(|word| word == "machine");
    complain(file, &file.code(), reached, "reaches machine/ past world.rs".to_owned())
}

fn planes(file: &File) -> Vec<String> {
    if file.path != "shards/Cargo.toml" {
        return Vec::new();
    }
    let forbidden = |line: &&str| {
        let name = line.split(['.', '=', ' ']).next().unwrap_or_default();
        NOT_IN_SHARDS.contains(&name.trim_matches('"')) || name.starts_with("tokio")
    };
    let package = file.text.find("[dependencies]").unwrap_or(file.text.len());
    complain(file, &file.text[package..], forbidden, "does not belong to the data plane".to_owned())
}

fn dependencies(file: &File) -> Vec<String> {
    if file.path != "Cargo.toml" {
        return Vec::new();
    }
    let ours = file.text.split("[workspace.dependencies]").nth(1).unwrap_or_default();
    let ours = ours.split("\n[").next().unwrap_or_default();
    let bare = |line: &&str| {
        let reason = line.rsplit_once(" # ").is_some_and(|(_, reason)| reason.len() > 10);
        line.contains('=') && !line.contains("path = ") && !reason
    };
    complain(file, ours, bare, "is a dependency without its sentence".to_owned())
}

/// The words of a line: what is between everything that cannot be part of a name.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && c != '_')
}

fn complain(
    file: &File,
    text: &str,
    wrong: impl Fn(&&str) -> bool,
    sentence: String,
) -> Vec<String> {
    let lines = text.lines().enumerate().filter(|(_, line)| wrong(line));
    lines
        .map(|(at, line)| format!("{}: '{}' {sentence} (line {})", file.path, line.trim(), at + 1))
        .collect()
}

const RULES: &[Rule] = &[
    columns,
    length,
    opening,
    unsafe_code,
    unfinished,
    seam,
    planes,
    dependencies,
    language,
    layers,
    shard_methods,
    queue_without_io,
    polling,
];

#[test]
fn the_repository_is_tidy() {
    let files = repository();
    assert!(files.len() > 20, "the walk found only {} files", files.len());
    let found: Vec<String> =
        files.iter().flat_map(|file| RULES.iter().flat_map(|rule| rule(file))).collect();
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

#[test]
fn exceptions_name_files_that_exist() {
    let files = repository();
    for &(path, _) in WIDE_FILES {
        assert!(files.iter().any(|file| file.path == path), "{path} is gone: drop its exception");
    }
}

/// The rule finds something in the bad text and nothing in the good one.
fn shows(rule: Rule, path: &str, bad: &str, good: &str) {
    assert!(!rule(&File::new(path, bad)).is_empty(), "nothing found in {bad:?}");
    assert_eq!(rule(&File::new(path, good)), Vec::<String>::new());
}

#[test]
fn each_rule_can_fail() {
    let word = concat!("un", "safe");
    let note = concat!("TO", "DO");
    shows(columns, "src/a.rs", &"x".repeat(101), &"ü".repeat(100));
    shows(length, "scripts/a.sh", &"\n".repeat(51), &"\n".repeat(50));
    shows(opening, "src/a.rs", "use std::io;", "//! What this is.\n");
    shows(opening, "scripts/a.sh", "#!/bin/sh\necho", "#!/bin/sh\n# What and why.\n");
    shows(unsafe_code, "src/a.rs", &format!("{word} {{}}"), &format!("// {word}\n\"{word}\""));
    shows(unfinished, "docs/a.md", &format!("{note}: later"), "to do");
    shows(unfinished, "src/a.rs", concat!("to", "do!()"), "done!()");
    shows(language, "build.rs", "// Nobody waits.", "// No caller waits.\n\"nobody\"");
    shows(language, "README.md", "somebody", "a consumer");
    for path in ["shards/src/shard/a.rs", "shards/src/path/a.rs"] {
        shows(seam, path, "use crate::machine::ring;", "use crate::world::World;");
    }
    let polls = "while !done() {\n    sleep(PAUSE);\n}";
    shows(polling, "tests/a.rs", polls, "while !done() {\n    work();\n}\nsleep(PAUSE);");
    shows(polling, "src/tests.rs", "let a = loop {\n\n    sleep(PAUSE);\n};", "sleep(PAUSE);");
    let manifest = "[package]\nname = 'x'\n[dependencies]\n";
    let with = |name: &str| format!("{manifest}{name}.workspace = true\n");
    shows(planes, "shards/Cargo.toml", &with("serde"), &with("rtrb"));
    shows(planes, "shards/Cargo.toml", &with("tokio-util"), &with("ringway-protocol"));
    let listed = |line: &str| format!("[workspace.dependencies]\n{line}\n[package]\nname = 'x'");
    let reasoned = listed("rtrb = '1' # a wait-free ring");
    shows(dependencies, "Cargo.toml", &listed("rtrb = '1'"), &reasoned);
}

#[test]
fn code_is_what_is_left_without_comments_and_literals() {
    for (text, code) in [
        ("a // b\nc", "a     \nc"),
        ("a /* b /* c */ d */ e", "a                   e"),
        ("f(\"x\\\"y\") g", "f(      ) g"),
        ("f(r#\"x\"y\"#) g", "f(        ) g"),
        ("b'x' 'y' '\\'' 'a: loop", "              'a: loop"),
        ("r#type barb", "r#type barb"),
    ] {
        assert_eq!(code_of(text), code, "{text}");
    }
}

//! The layers of folders, shards, queues and clusters: code imports only from the layers below.

use std::collections::BTreeMap;

use super::source::{File, repository};
use super::{complain, shows, words};

/// The folders with crates, from the top layer down. Tests may depend on all of them.
const FOLDERS: [&str; 7] = ["bench", "server", "tools", "shards", "clients", "crates", "proto"];

/// The top-level modules, from the top layer down. Modules of one layer do not import each other.
const LAYERS: &[&[&str]] = &[
    &["plane"],
    &["shard"],
    &["lane", "remote"],
    &["path"],
    &["gateway", "replication"],
    &["storage", "users", "tracing", "shedding", "encryption", "executor"],
    &["queue", "vitals"],
    &["stats", "reports"],
    &["world", "origin"],
    &["machine"],
    &["limits"],
];

/// Those of the queues. All data structures are below the store.
const QUEUE_LAYERS: &[&[&str]] = &[
    &["history", "listing", "survey", "invariants"],
    &["stores"],
    &["replay"],
    &["accounts"],
    &["jobs"],
    &["operations"],
    &["store"],
    &["state"],
    &["log"],
    &["containers"],
    &["limits", "origin", "clock", "checksum", "partitions"],
    &["trials"],
];

/// Those of clusters. A node knows neither the coordinator nor the threads of its host.
const CLUSTER_LAYERS: &[&[&str]] = &[
    &["host"],
    &["coordinator"],
    &["group"],
    &["node"],
    &["log", "offers"],
    &["jobs"],
    &["backup", "trial", "refusals"],
    &["checkpoint"],
    &["wire", "entries"],
    &["roster"],
    &["placement", "planning", "summary", "bindings"],
    &["limits"],
];

const CLUSTER: &str = "server/cluster/src/";
const QUEUE: &str = "crates/queue/src/";
/// The methods through which `operations` may reach the layer above.
const HOOKS: &str = "crates/queue/src/jobs/hooks.rs";
const CRATES: [(&str, &[&[&str]]); 3] =
    [("shards/src/", LAYERS), (QUEUE, QUEUE_LAYERS), (CLUSTER, CLUSTER_LAYERS)];

/// Finds modules without a layer, and paths that lead into the same layer or a higher one.
pub fn layers(file: &File) -> Vec<String> {
    let Some(module) = module_of(file) else { return Vec::new() };
    let code = file.code();
    let [own, ..] = module[..] else { return only_reexports(file, &code) };
    let Some(own_layer) = layer_of(file, own) else {
        return vec![format!("{}: '{own}' has no layer: add it to `LAYERS`", file.path)];
    };
    let is_below = |other: &str| layer_of(file, other).is_some_and(|layer| layer > own_layer);
    let upward = imports(&code, module.len()).into_iter();
    upward
        .filter(|(_, other)| *other != own && !is_below(other))
        .map(|(line, other)| format!("{}: '{other}' is not below '{own}' (line {line})", file.path))
        .collect()
}

/// Finds calls of methods of `Store` that lead into the same layer or a higher one.
fn upward_calls(files: &[File]) -> Vec<String> {
    let files = files.iter().filter(|file| file.path.starts_with(QUEUE));
    let modules = files.filter_map(|file| Some((file, *module_of(file)?.first()?, file.code())));
    let modules = Vec::from_iter(modules);
    let (mut homes, mut calls) = (BTreeMap::new(), Vec::new());
    for (file, module, code) in &modules {
        let tokens = tokens(code);
        let (mut depth, mut is_in_store) = (0, false);
        for (at, &(line, token)) in tokens.iter().enumerate() {
            let before = |count| at.checked_sub(count).map_or("", |at| tokens[at].1);
            let is_call = tokens.get(at + 1).is_some_and(|it| ["(", "::"].contains(&it.1));
            match (before(2), before(1), token) {
                (first, second, "{") => {
                    is_in_store |= (first, second) == ("impl", "Store");
                    depth += 1;
                }
                (_, _, "}") => {
                    depth -= 1;
                    is_in_store &= depth > 0;
                }
                (_, "fn", _) if is_in_store && depth == 1 => {
                    homes.insert(token, (*file, *module));
                }
                ("self", ".", _) if is_in_store && is_call => {
                    calls.push((file, module, line, token))
                }
                ("Self", "::", _) if is_in_store => calls.push((file, module, line, token)),
                ("store", ".", _) if is_call => calls.push((file, module, line, token)),
                ("Store", "::", _) => calls.push((file, module, line, token)),
                _ => {}
            }
        }
    }
    let upward = calls.into_iter().filter_map(|(file, own, line, method)| {
        let (home, other) = *homes.get(method)?;
        let is_hook = home.path == HOOKS && *own == "operations";
        (!is_hook && other != *own && layer_of(file, other) <= layer_of(file, own))
            .then(|| format!("{}: '{method}' of '{other}' is not below (line {line})", file.path))
    });
    upward.collect()
}

/// Finds files, sockets, threads and clocks in the queues.
pub fn queue_without_io(file: &File) -> Vec<String> {
    if !file.path.starts_with(QUEUE) || file.path.ends_with("tests.rs") {
        return Vec::new();
    }
    let outside = ["fs", "net", "process", "thread", "Instant", "SystemTime"];
    let reaches = |line: &&str| words(line).any(|word| outside.contains(&word));
    complain(file, &file.code(), reaches, "does I/O, or reads a clock".to_owned())
}

/// Finds `impl Shard` and the cluster's `impl Node` outside of their modules.
pub fn shard_methods(file: &File) -> Vec<String> {
    let (name, home) =
        if file.path.starts_with(CLUSTER) { ("Node", "node") } else { ("Shard", "shard") };
    if module_of(file).is_none_or(|module| module.first() == Some(&home)) {
        return Vec::new();
    }
    let code = file.code();
    let implements = |line: &&str| {
        let starts = line.trim_start().starts_with("impl") && words(line).any(|it| it == "impl");
        starts && words(line).any(|word| word == name)
    };
    complain(file, &code, implements, format!("belongs in {home}.rs or {home}/"))
}

/// Finds code in a file that stands outside of the layers.
fn only_reexports(file: &File, code: &str) -> Vec<String> {
    let items = ["fn", "struct", "enum", "trait", "impl", "type", "const", "static", "macro_rules"];
    let defines = |line: &&str| words(line).any(|word| items.contains(&word));
    complain(file, code, defines, "belongs in a module that has a layer".to_owned())
}

/// Returns the module path of a file of the data plane. That of `lib.rs` is empty.
fn module_of(file: &File) -> Option<Vec<&str>> {
    let path = CRATES.iter().find_map(|it| file.path.strip_prefix(it.0))?.strip_suffix(".rs")?;
    Some(path.split('/').filter(|name| *name != "mod" && path != "lib").collect())
}

fn layer_of(file: &File, module: &str) -> Option<usize> {
    let (_, layers) = CRATES.iter().find(|it| file.path.starts_with(it.0))?;
    layers.iter().position(|layer| layer.contains(&module))
}

/// Returns the names that paths take from the root of the crate, with their lines. `depth` is the
/// number of `super`s that lead from the file to the root.
fn imports(code: &str, depth: usize) -> Vec<(usize, &str)> {
    let tokens = tokens(code);
    let mut found = Vec::new();
    // For each open brace, whether it is that of an inline module such as `mod tests`.
    let mut braces: Vec<bool> = Vec::new();
    for (at, &(_, token)) in tokens.iter().enumerate() {
        let before = |count| at.checked_sub(count).map(|at| tokens[at].1);
        match token {
            "{" => braces.push(before(2) == Some("mod")),
            "}" => drop(braces.pop()),
            "crate" | "super" | "self" if before(1) != Some("::") => {
                let inline = braces.iter().filter(|is_module| **is_module).count();
                follow(&tokens[at..], depth + inline, &mut found);
            }
            _ => {}
        }
    }
    found
}

/// Follows a path that starts `depth` modules below the root, and notes the names that it takes
/// from the root. A group in braces counts as one path for each of its members.
fn follow<'a>(path: &[(usize, &'a str)], depth: usize, found: &mut Vec<(usize, &'a str)>) {
    match path {
        [(_, "crate"), (_, "::"), rest @ ..] => follow(rest, 0, found),
        [(_, "self"), (_, "::"), rest @ ..] => follow(rest, depth, found),
        [(_, "super"), (_, "::"), rest @ ..] => follow(rest, depth.saturating_sub(1), found),
        // Another name for the root would hide what is taken from it.
        [(line, "crate"), (_, "as"), ..] => found.push((*line, "crate")),
        [(line, "super"), (_, "as"), ..] if depth == 1 => found.push((*line, "crate")),
        [(_, "{"), ..] => {
            let mut open = 0;
            for (at, (_, token)) in path.iter().enumerate() {
                open += i32::from(*token == "{") - i32::from(*token == "}");
                match (open, *token) {
                    (0, _) => break,
                    (1, "{" | ",") => follow(&path[at + 1..], depth, found),
                    _ => {}
                }
            }
        }
        [(line, name), ..] if depth == 0 && *name != "}" => found.push((*line, name)),
        _ => {}
    }
}

/// Splits code into words, `::` and other single characters, each with its line.
fn tokens(code: &str) -> Vec<(usize, &str)> {
    let mut tokens = Vec::new();
    for (at, line) in code.lines().enumerate() {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let word = words(rest).next().map_or(0, str::len);
            let length = if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
            tokens.push((at + 1, &rest[..length]));
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

/// Finds the dependencies of crates on a higher folder. `workspace` is the top `Cargo.toml`.
fn upward_dependencies(workspace: &toml::Table, path: &str, manifest: &toml::Table) -> Vec<String> {
    let layer = |path: &str| FOLDERS.iter().position(|it| path.split('/').next() == Some(it));
    let names = manifest.get("dependencies").and_then(toml::Value::as_table).into_iter().flatten();
    let shared = &workspace["workspace"]["dependencies"];
    let paths = names.filter_map(|(name, _)| shared.get(name)?.get("path")?.as_str());
    // The program and the tests are above all layers, and `None` is less than each layer.
    let upward = paths.filter(|other| layer(other) < layer(path));
    upward.map(|other| format!("{path} depends on {other}")).collect()
}

#[test]
fn no_crate_depends_on_a_higher_folder() {
    let read = |folder: &str| {
        let path = format!("{}/{folder}/Cargo.toml", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).expect("a manifest").parse::<toml::Table>().expect("TOML")
    };
    let workspace = read(".");
    let shared = workspace["workspace"]["dependencies"].as_table().expect("a table").values();
    for path in shared.filter_map(|it| it.get("path")?.as_str()).chain(["bench", "tools/bridge"]) {
        assert_eq!(upward_dependencies(&workspace, path, &read(path)), [""; 0]);
    }
    assert!(!upward_dependencies(&workspace, "crates/gateway", &read("server/gateway")).is_empty());
}

#[test]
fn upward_imports_are_found() {
    for (path, bad, good) in [
        ("queue/put.rs", "use crate::path::Origin;", "use crate::origin::Origin;"),
        ("queue/put.rs", "f(crate::shard::Life::Serving)", "f(crate::limits::TURN_NS)"),
        ("queue/put.rs", "use crate::{limits, plane::A};", "use crate::{limits::{A, plane},};"),
        ("queue/put.rs", "use crate::{\n    world::{A, B},\n    path,\n};", "// crate::path"),
        ("queue/put.rs", "use super::super::path::A;", "use super::path::A;"),
        ("queue/put.rs", "use super::{A, super::shard};", "use super::{A, super::limits};"),
        ("queue/mod.rs", "use super::storage::A;", "mod tests { use super::storage::A; }"),
        ("stats.rs", "mod tests { use super::super::queue; }", "mod tests { use super::*; }"),
        ("stats.rs", "mod a {} use super::queue;", "pub(super) fn f() {} pub(crate) fn g() {}"),
        ("stats.rs", "use crate::*;", "use crate::stats::*;"),
        ("stats.rs", "use crate as root;", "use crate::limits as root;"),
        ("lane.rs", "use crate::remote::Place;", "use crate::path::perform;"),
        ("lane.rs", "pub use crate::plane::Pool;", "pub use crate::queue::Store;"),
    ] {
        shows(layers, &format!("shards/src/{path}"), bad, good);
    }
}

#[test]
fn a_data_structure_knows_neither_the_store_nor_the_outside() {
    let path = "crates/queue/src/state/leases.rs";
    shows(layers, path, "use crate::store::Store;", "use crate::log::Log;");
    shows(layers, path, "use crate::Store;", "use crate::clock::Now;");
    shows(queue_without_io, path, "use std::{fs, mem};", "use std::mem;");
}

#[test]
fn methods_of_the_store_call_upward_only_through_hooks() {
    assert_eq!(upward_calls(&repository()), [""; 0]);
    let count = |caller: &str, code: &str| {
        let files = [
            File::new(HOOKS, "impl Store { fn on_put() {} }"),
            File::new("crates/queue/src/jobs/steps.rs", "impl Store { fn offer() {} }"),
            File::new(&format!("{QUEUE}{caller}"), code),
        ];
        upward_calls(&files).len()
    };
    assert_eq!(count("operations/put.rs", "impl Store { fn f() { self\n.offer(); } }"), 1);
    assert_eq!(count("operations/put.rs", "fn f() { store.offer(); g(Store::offer) }"), 2);
    assert_eq!(count("operations/put.rs", "impl Store { fn f() { self.on_put(); } }"), 0);
    assert_eq!(count("store.rs", "impl Store { fn f() { self.on_put(); } }"), 1);
    assert_eq!(count("operations/put.rs", "impl Turn { fn f() { self.offer(); } }"), 0);
    assert_eq!(count("replay.rs", "impl Store { fn f() { self.offer(); } }"), 0);
}

#[test]
fn code_outside_of_the_layers_is_found() {
    assert_eq!(layers(&File::new("shards/src/new.rs", "")).len(), 1);
    assert_eq!(layers(&File::new("shards/src/new/mod.rs", "")).len(), 1);
    shows(layers, "shards/src/lib.rs", "mod new { fn f() {} }", "pub mod queue;");
}

#[test]
fn methods_of_the_shard_in_other_modules_are_found() {
    let methods = "impl<W: World> Shard<W> {}";
    shows(shard_methods, "shards/src/plane/drive.rs", methods, "impl ShardStats {}");
    for own in ["shards/src/shard.rs", "shards/src/shard/accept.rs"] {
        assert_eq!(shard_methods(&File::new(own, methods)), [""; 0]);
    }
}

#[test]
fn a_node_does_not_know_the_coordinator() {
    let path = |file| format!("{CLUSTER}{file}");
    shows(layers, &path("node/peers.rs"), "use crate::coordinator::Route;", "use crate::log::Log;");
    shows(shard_methods, &path("coordinator/moves.rs"), "impl Node {}", "impl Health {}");
}

#[test]
fn the_code_map_shows_the_same_layers() {
    let files = repository();
    let is_map =
        |it: &&File| it.path == "ARCHITECTURE.md" || it.path.starts_with("docs/internals/");
    let rows = files.iter().filter(is_map).flat_map(|map| map.text.lines());
    let rows: Vec<Vec<&str>> = rows.map(|row| row.split_whitespace().collect()).collect();
    for (root, layers) in CRATES {
        let is_diagram = |rows: &[Vec<&str>]| {
            let names =
                |row: &[&str], layer: &[&str]| row.split(|it| *it == "│").next() == Some(layer);
            rows.iter().zip(layers).all(|(row, layer)| names(row, layer))
        };
        assert!(rows.windows(layers.len()).any(is_diagram), "the diagram of {root} differs");
        for name in layers.concat() {
            let exists =
                |file: &File| file.path.starts_with(root) && module_of(file) == Some(vec![name]);
            assert!(files.iter().any(exists), "'{name}' is gone: remove it from `LAYERS`");
        }
    }
}

//! Tests wait with `tests/common/waiting.rs`, so a `while` or `loop` that sleeps needs a reason.

use super::source::{File, repository};

/// The shared functions, the programs that never change, and the tool that causes faults.
const EXEMPT: [&str; 2] = ["tests/common/waiting.rs", "tests/chaos/src/"];

/// Loops that sleep, one row for each, and why they are more than a wait.
const SLEEPING_LOOPS: &[(&str, &str)] = &[
    ("tools/bridge/tests/bridges/kafka.rs", "it paces a producer"),
    ("clients/rust/tests/plane/dropping.rs", "it is a slow consumer"),
    ("clients/rust/tests/plane/restarts.rs", "the connection may have closed before the wait"),
    ("shards/tests/faults/descriptors.rs", "it asserts that a neighbour stays served"),
    ("shards/tests/faults/glommio_on_io_uring.rs", "it measures a stall"),
    ("shards/tests/faults/storm.rs", "it asserts that a neighbour stays served"),
    ("shards/tests/plane/gateway.rs", "a count must stay the same during the pause"),
    ("shards/tests/plane/spread_push.rs", "it sends messages that end the consumers"),
    ("tests/contract/peer.rs", "it is a job that waits for a file"),
    ("tests/contract/peer.rs", "it paces a producer"),
    ("tests/program/browser.rs", "it sends the periodic reports of a pool"),
    ("tests/program/crowds.rs", "it sends bytes slowly"),
    ("tests/program/data/killed.rs", "the server is killed even if the load has not begun"),
    ("tests/program/data/room.rs", "a size must stay the same during the pause"),
    ("tests/program/hostile.rs", "it asserts that a neighbour stays served"),
    ("tests/program/hostile.rs", "it consumes, and asserts that memory stays small"),
    ("tests/program/memory.rs", "it cleans up in a destructor, which must not panic"),
    ("tests/program/memory.rs", "it fills the memory"),
    ("tests/program/top.rs", "it generates load"),
    ("tests/program/users.rs", "it fills a quota"),
];

/// Finds test files that have more or fewer sleeping loops than the table lists.
pub fn polling(file: &File) -> Vec<String> {
    let path = &file.path;
    let is_test = path.split('/').any(|part| part == "tests" || part == "tests.rs");
    if !file.is_rust() || !is_test || EXEMPT.iter().any(|place| path.starts_with(place)) {
        return Vec::new();
    }
    let lines = sleeping_loops(&file.code());
    let listed = SLEEPING_LOOPS.iter().filter(|(listed, _)| listed == path).count();
    if lines.len() == listed {
        return Vec::new();
    }
    vec![format!(
        "{path}: the loops in lines {lines:?} sleep, and tests/tidy/polling.rs lists {listed}: \
         wait with tests/common/waiting.rs, or correct the list"
    )]
}

/// Returns the first line of each loop that sleeps. It relies on the indentation of rustfmt.
fn sleeping_loops(code: &str) -> Vec<usize> {
    let lines: Vec<&str> = code.lines().collect();
    let depth = |line: &str| line.len() - line.trim_start().len();
    let sleeps = |line: &&str| line.contains(" sleep(") || line.contains("::sleep(");
    let mut found = Vec::new();
    for (at, head) in lines.iter().enumerate() {
        let is_loop = head.trim().starts_with("while ") || head.trim().ends_with("loop {");
        let is_inside = |line: &&&str| matches!(line.trim(), "" | "{") || depth(line) > depth(head);
        if is_loop && lines[at + 1..].iter().take_while(is_inside).any(sleeps) {
            found.push(at + 1);
        }
    }
    found
}

#[test]
fn listed_loops_are_in_files_that_exist() {
    let files = repository();
    for &(path, _) in SLEEPING_LOOPS {
        assert!(files.iter().any(|file| file.path == path), "{path} is gone: drop its exception");
    }
}

//! The `data` commands need a fixed amount of private memory, whatever the directory holds.

use std::process::Command;
use std::time::Duration;

use ringway_client::{Batch, NewMessage, QueuePatch};
use serde_json::Value;

use super::Data;
use crate::command::{Finished, without_settings};

/// The documented bound. The queue alone needs more.
const PRIVATE_KIB_MAX: u32 = 32 << 10;
const BATCHES: usize = 3_000;
const BATCH_MESSAGES: usize = 1_000;

/// Runs `ringway data`, for which the kernel refuses more private memory. Returns its document.
fn limited(arguments: &[&str]) -> Value {
    let mut shell = without_settings(Command::new("sh"));
    shell.args(["-c", &format!("ulimit -d {PRIVATE_KIB_MAX} && exec \"$@\""), "sh"]);
    shell.args([env!("CARGO_BIN_EXE_ringway"), "data", "--json"]).args(arguments);
    // The temporary directory of the system may be memory.
    shell.env("TMPDIR", env!("CARGO_TARGET_TMPDIR"));
    let finished = Finished::new(shell.output().expect("there is a shell"));
    serde_json::from_str(&finished.well()).expect("one document")
}

#[test]
fn the_commands_manage_with_less_memory_than_one_queue_has() {
    let (data, copy, new) = (Data::new(), Data::new(), Data::new());
    let server = data.serve(&["--shards=1", "--partitions=1", "--spin=0s"]);
    let client = server.client();
    let options = QueuePatch::new().with("level", "written").with("messages_max", 4_000_000);
    let (queue, mut batch) =
        (client.declare_with("q", &options).expect("made").0, Batch::default());
    let message = NewMessage::new("").delay(Duration::from_secs(10_000));
    (0..BATCH_MESSAGES).for_each(|_| batch.add(&message).expect("a valid message"));
    (0..BATCHES).for_each(|_| _ = client.put_batch(queue, &batch).expect("put"));
    let [from, to, repaired] = [&data, &copy, &new].map(|it| it.path().to_str().expect("plain"));
    let messages = BATCHES * BATCH_MESSAGES;
    assert_eq!(limited(&["backup", from, to])["partitions"][0]["messages"], messages);
    drop(server);
    assert_eq!(limited(&["check", to])["partitions"][0]["messages"], messages);
    assert_eq!(limited(&["repair", to, "--to", repaired])["messages"], messages);
    limited(&["repartition", repaired, "--partitions=2"]);
}

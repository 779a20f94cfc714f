//! Each level of acknowledgement keeps what it promises, and says so.

use std::io::Read;
use std::time::Duration;

use ringway_client::{Client, Code, Error, Level, NewMessage, QueueOptions, TakeOptions};

use super::{Data, drain, logs};
use crate::waiting::within;

/// The levels in the options of queues, and what puts are acknowledged with.
const LEVELS: [(&str, Level, Level); 4] = [
    ("default", Level::Memory, Level::Durable),
    ("durable", Level::Durable, Level::Durable),
    ("written", Level::Written, Level::Written),
    ("memory", Level::OnlyMemory, Level::Memory),
];

fn with(level: Level) -> Option<QueueOptions> {
    Some(QueueOptions { level, ..QueueOptions::default() })
}

fn put_everywhere(client: &Client) {
    for (name, level, promised) in LEVELS {
        let queue = client.declare(name, with(level)).expect("declared");
        assert_eq!(client.put(queue, &["one", "two"]).expect("put").level, promised, "{name}");
        let figures = client.stat_queue(queue).expect("figures");
        assert_eq!(figures.get(0, "level"), promised as u64, "{name}");
        // Programs that send these options back must not change the level.
        let described = client.describe(queue).expect("described");
        assert_eq!(described.options.level, Level::Memory, "{name}");
    }
}

/// All queues are there again, and all messages but those of the queue that is only in memory.
fn check(client: &Client) {
    for (name, level, promised) in LEVELS {
        let queue = client.open(name).expect("the queue itself is always stored");
        let expected: &[&str] = if promised == Level::Memory { &[] } else { &["one", "two"] };
        assert_eq!(drain(client, queue, Duration::ZERO), expected, "{name}");
        assert_eq!(client.declare(name, with(level)).expect("it has the same options"), queue);
        assert_eq!(client.put(queue, &["three"]).expect("put").level, promised, "{name}");
        assert_eq!(drain(client, queue, Duration::ZERO), ["three"], "{name}");
    }
}

#[test]
fn each_level_survives_what_it_promises() {
    let data = Data::new();
    let server = data.serve(&["--shards", "1"]);
    let client = server.client();
    put_everywhere(&client);
    let refused = client.declare("replicated", with(Level::Replicated));
    let code = refused.as_ref().map_err(Error::code);
    assert_eq!(code, Err(Some(Code::Unsupported)), "{refused:?}");
    data.kill(server);
    check(&data.serve(&["--shards", "1"]).client());
}

#[test]
fn a_spread_queue_can_have_each_level() {
    let (data, flags) = (Data::new(), ["--shards", "2"]);
    let server = data.serve(&flags);
    for (name, level, promised) in LEVELS {
        let options = QueueOptions { level, spread: 2, ..QueueOptions::default() };
        let client = server.client();
        let queue = client.declare(name, Some(options)).expect("declared");
        assert_eq!(client.put(queue, &["one"]).expect("put").level, promised, "{name}");
    }
    data.kill(server);
    let server = data.serve(&flags);
    for (name, _, promised) in LEVELS {
        let client = server.client();
        let queue = client.open(name).expect("the queue itself is always stored");
        assert_eq!(client.describe(queue).expect("described").parts, 2, "{name}");
        assert_eq!(drain(&client, queue, Duration::ZERO).is_empty(), promised == Level::Memory);
    }
}

#[test]
fn a_stopped_server_names_only_messages_that_are_lost() {
    let data = Data::new();
    let server = data.serve(&["--shards", "1", "--drain", "100ms"]);
    put_everywhere(&server.client());
    server.signal("TERM");
    let (status, said) = server.ended();
    assert_eq!(status.code(), Some(0), "{said}");
    assert!(said.contains("lost with the process: 2 messages of memory"), "{said}");
    assert!(said.contains("the drain left 2 messages behind"), "{said}");
    check(&data.serve(&["--shards", "1"]).client());
}

#[test]
fn a_long_message_moves_to_a_queue_in_memory_but_not_back() {
    let data = Data::new();
    let flags = ["--shards", "1", "--partitions", "1", "--memory", "64MiB"];
    let server = data.serve(&flags);
    let (client, long) = (server.client(), vec![7; 300_000]);
    let stored = client.declare("stored", None).expect("declared");
    let in_memory = client.declare("in-memory", with(Level::OnlyMemory)).expect("declared");
    client.put_from(stored, &NewMessage::new(""), long.len() as u64, &long[..]).expect("put");
    server.queue(&["move", "stored", "in-memory"]).well();
    assert!(
        server.queue(&["move", "in-memory", "stored"]).stderr.contains("1 message had to stay")
    );
    // The payload leaves the memory, and the log has no message for it.
    let batch = vec![vec![0_u8; 60_000]; 16];
    (0..150).for_each(|_| drop(client.put(stored, &batch).expect("put")));
    let second_log = logs(data.path()).remove(1);
    client.purge(stored).expect("purged");
    within("a checkpoint frees the file", Duration::from_secs(120), || !second_log.exists());
    let (taken, mut read) = (client.take(in_memory, &TakeOptions::default()), Vec::new());
    let taken = taken.expect("taken");
    let message = taken.messages().next().expect("it has stayed");
    client.read_body(&taken, &message).read_to_end(&mut read).expect("the whole message");
    assert!(read == long);
    data.kill(server);
    data.serve(&flags).client().open("stored").expect("the directory is whole");
}

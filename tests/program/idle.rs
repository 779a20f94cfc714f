//! Servers without work, and many connections that greet and then do nothing.

use ringway_measure::load::idle::{greeted, is_open};
use ringway_measure::runner::process::resident_bytes;
use ringway_shards::machine::probe::raise_descriptor_limit;

use crate::command::{Server, setting};

#[test]
fn an_idle_connection_needs_at_most_one_kib() {
    raise_descriptor_limit().expect("the soft limit can be raised");
    let count = setting("CONNECTIONS", 1_000);
    let most = (count + 1_000).to_string();
    let server = Server::start(&["--shards", "1", "--connections-max", &most]);
    let connect = |count| greeted(&server.address, "", count).expect("`ulimit -Hn` allows it");
    let used = || resident_bytes(server.pid()).expect("it runs");
    // Memory that is allocated once, such as the receive buffers, does not count.
    let _first = connect(500);
    let before = used();
    let idle = connect(count as usize);
    let bytes = used().saturating_sub(before) / count;
    println!("{count} connections, {bytes} bytes each");
    assert!(bytes <= 1_024);
    server.client().ping().expect("another client is served");
    assert!(idle.iter().all(is_open));
}

/// Linux counts the tasks in iowait only for the whole host. Those of other programs come and go,
/// but sleeping shards would always be among them.
#[test]
fn idle_shards_do_not_count_as_waiting_for_the_disk() {
    const SHARDS: usize = 24;
    let waiting = || {
        std::thread::sleep(std::time::Duration::from_millis(100));
        let stat = std::fs::read_to_string("/proc/stat").expect("proc is mounted");
        let count = stat.lines().find_map(|line| line.strip_prefix("procs_blocked "));
        count.and_then(|count| count.parse::<usize>().ok()).expect("Linux counts them")
    };
    let before = waiting();
    let server = Server::start(&["--shards", &SHARDS.to_string()]);
    // Each shard gets a connection, so all have begun to serve.
    let _idle = greeted(&server.address, "", SHARDS).expect("it serves");
    assert!((0..300).any(|_| waiting() < before + SHARDS / 2), "{} wait", waiting());
}

//! `docs/limits.md` against the constants and defaults: no value can be stale, no limit of
//! `limits.rs` missing, and no test named that is not there.

use ringway_protocol::QueueOptions;
use ringway_shards::limits;
use ringway_shards::plane::PlaneConfig;
use std::path::Path;

const PAGE: &str = include_str!("../../../docs/limits.md");
const SOURCE: &str = concat!(
    include_str!("../../../crates/memory/src/limits.rs"),
    include_str!("../../../crates/queue/src/limits.rs"),
    include_str!("../../src/limits.rs")
);
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const MS: u64 = 1_000_000;

/// Names of constants with their values.
macro_rules! named {
    ($($name:ident)*) => { vec![$((stringify!($name), limits::$name as u64)),*] };
}

/// What the page may name as what sets a limit, with its value; times in nanoseconds.
fn known() -> Vec<(&'static str, u64)> {
    let (plane, queue) = (PlaneConfig::default(), QueueOptions::default());
    let mut known = named! {
        ABANDONED_BYTES_MAX ACCEPT_BACKOFF_NS ANSWERS_PER_TURN_MAX BINDINGS_MAX BLOBS_MAX
        BLOB_POOL_BYTES_MAX BROUGHT_PER_TURN_MAX BROWSE_BYTES_MAX BROWSE_LOOKED_AT_MAX
        DEAD_LETTERS_PER_CALL_MAX CLOSED_PER_TURN_MAX COMING_BACK_PER_CALL_MAX
        COMPLETIONS_PER_TURN_MAX COMPLETION_ENTRIES CONNECTIONS_SPARED DELETED_PER_CALL_MAX
        DELETED_NAMES_MAX
        COUNTED_PER_CALL_MAX
        GATEWAY_ALONE_NS GATEWAY_NS DUE_PER_CALL_MAX ENDINGS_PER_CALL_MAX OPERATIONS_MAX
        OPERATION_BUFFERS_MAX OPERATION_BUFFER_BYTES_MAX EXPIRED_PER_CALL_MAX FIRST_BYTES_NS
        CHECKPOINT_BYTES FREED_PER_CALL_MAX FREED_PIECES_MAX
        HANDOFFS_PER_TURN_MAX HANDOFF_BUFFER_BYTES_MAX HANDOFF_SLOTS HELD_BYTES_MAX
        HELD_BYTES_PER_ASKER_MAX HELD_PUTS_MAX HOLDS_MAX IDLE_OPERATIONS_MAX LANE_SLOTS
        LARGE_BUFFERS LARGE_QUEUE_DIVISOR LEASES_MAX MEMORY_BYTES_MIN
        MEMORY_LOOK_NS CACHE_BYTES_MAX CACHE_BYTES_MIN CACHE_DIVISOR CHECKPOINT_RATE_BYTES
        EVICTED_PER_TURN_MAX EXTENT_BYTES LOADS_MAX LOG_BYTES_PER_CHECKPOINT_BYTE
        ABSTRACT_BYTES_MAX PARKED_WEIGHT WAITLISTS_BYTES_MAX
        SERIES_BYTES_MAX SERIES_RECORD_BYTES_MAX LANE_ROUNDS_PER_TURN_MAX PAGES_TIME_DIVISOR
        READS_PER_LOAD_MAX READ_AHEAD_BYTES_MAX PLANNED_RUNS_MAX VERIFIED_PER_STEP_BYTES
        LARGE_LOADS_MAX RECORD_BLOCK_BYTES BLOB_BLOCK_BYTES CACHE_SHRINKS_PERCENT
        MEMORY_PERCENT_MAX MOVES_LOOKED_AT_MAX OUTBOUND_BYTES_MAX OUTBOUND_BYTES_RESUME
        POOL_KEPT_BYTES PRODUCERS_MAX PRODUCER_BATCHES_MAX PUBLISHED_NAMES_MAX
        POOL_REPORTS_MAX SESSIONS_MAX DEPARTURES_MAX
        OUTCOMES_MAX JOB_NOTES_BYTES_MAX JOB_ERRORS_MAX SCHEDULES_PER_QUEUE_MAX
        PUBLISHED_QUEUES_MAX PUBLISH_BYTES_MAX PUBLISH_QUEUES_MAX PURGED_PER_CALL_MAX QUEUES_MAX
        LOG_START_BYTES FREE_BYTES_MIN SHARD_DISK_BYTES SHARD_DISK_BYTES_MIN
        LOG_BEHIND_BYTES_MAX LOG_FILE_BYTES LOG_SYNC_NS QUOTAS_MAX
        PROPOSAL_SLOTS REMOTE_BYTES_MAX REMOTE_SLOTS SMALL_PROPOSALS_IN_FLIGHT_MAX
        REARMED_PER_TURN_MAX RECEIVED_BYTES_PER_TURN_MAX REQUESTS_IN_FLIGHT_MAX
        STORED_ERRORS_MAX PENDING_ERRORS_BYTES_MAX PENDING_ERRORS_BYTES_MIN
        RETRIES_PERCENT RETRY_RESERVE_MAX RETRY_RESERVE_MIN
        SCATTER_BYTES_MAX SEGMENT_POOL_BYTES_MAX SENDS_PER_TURN_MAX
        SHED_AGAIN_PERCENT SHED_CONNECTIONS_PERCENT SHED_GROWTH_PERCENT SHED_NS_MIN
        SHED_PUTS_PERCENT SLICES_PER_SEND_MAX SMALL_BUFFERS SPARE_HELD_BYTES_MAX
        SUBMISSION_ENTRIES SUBSCRIPTIONS_MAX SUBSCRIPTIONS_PER_ASKER_MAX TIMERS_PER_CALL_MAX
        TRACED_MAX TURNED_AWAY_MAX TURN_NS SESSION_READ_BESIDE_BYTES SESSION_READ_BYTES_MAX
        SESSION_WRITTEN_BYTES_MAX WAITING_CONNECTIONS_MAX WAITS_MAX WAIT_BYTES_MAX
        WRONG_TOKENS_MAX WRONG_TOKENS_ADDRESSES_MAX SPARE_BUFFER_BYTES_MAX SLEEPING_MAX
        MOVES_MAX MOVES_KEPT_MAX JOB_END_KEPT_NS JOB_ENDS_BYTES_MAX WAIT_TOKENS_MAX FIRST_ENDS_MAX
        ARRIVALS_MAX LONG_TOKEN_BYTES LOGINS_MAX ATTEMPTS_MAX UNSENT_SIGNALS_MAX
        INDEXES_PERCENT INDEXED_MIN WAITS_SPARED UNREAD_DIVISOR UNREAD_BYTES_MIN UNREAD_NS
        GROUPS_PERCENT OUTBOUND_BYTES_MIN LISTINGS_BYTES_MIN
    };
    known.extend([
        ("BLOB_MS", limits::BLOB_MS * MS),
        ("IDLE_CHECKPOINT_MS", limits::IDLE_CHECKPOINT_MS * MS),
        ("TRAIL_NAMES_MAX", limits::TRAIL_NAMES_MAX as u64),
        ("UNFINISHED_PERCENT", limits::UNFINISHED_PERCENT),
        ("UNFINISHED_BYTES_MIN", limits::UNFINISHED_BYTES_MIN as u64),
        ("SMALL_REQUEST_BYTES", limits::SMALL_REQUEST_BYTES as u64),
        ("TOLD_OF_MEMORY_MAX", limits::TOLD_OF_MEMORY_MAX.into()),
        ("MOVED_LETTER_KEPT_MS", limits::MOVED_LETTER_KEPT_MS * MS),
        ("MOVES_GO_ON_MS", limits::MOVES_GO_ON_MS * MS),
        ("SUSPECT_WAIT_MS", u64::from(limits::SUSPECT_WAIT_MS) * MS),
        ("--connections-max", plane.connections_max as u64),
        ("--connects-max", plane.connects_max.into()),
        ("--address-connects-max", plane.address_connects_max.into()),
        ("--connection-puts-max", plane.connection_puts_max.into()),
        ("--greeting-timeout", plane.greeting_ms * MS),
        ("--frame-timeout", plane.frame_ms * MS),
        ("--heartbeat", plane.heartbeat_ms * MS),
        ("twice --heartbeat", 2 * plane.heartbeat_ms * MS),
        ("--drain", limits::DRAIN_MS * MS),
        ("--memory", limits::MEMORY_PERCENT),
        ("--quota", plane.quotas.len() as u64),
        ("--message-bytes-max", plane.message_bytes_max),
        ("--queue-messages-max", queue.messages_max),
        ("--queue-bytes-max", queue.bytes_max),
        ("--queue-deliveries-max", queue.deliveries_max.into()),
        ("--dedup-max", QueueOptions { dedup_ms: 1, ..queue }.dedup_messages().into()),
        ("--queue-lease", u64::from(queue.lease_ms) * MS),
        ("--queue-wait-max", u64::from(queue.wait_max_ms) * MS),
    ]);
    known
}

/// The cells of each limit's row: what it is, its value, what sets it, ..., what tested it. The
/// tests of the protocol compare its own table.
fn rows() -> Vec<Vec<&'static str>> {
    let (page, _) = PAGE.split_once("\n## Protocol\n").expect("the last table");
    let rows = page.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| limit"));
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

/// `8 MiB`, `1,024`, `1/32 of it`, `none`: what it begins with, as a number.
fn value(text: &str) -> u64 {
    let mut words = text.split(' ');
    let number = words.next().unwrap_or_default().trim_start_matches("1/").replace(',', "");
    let unit = match words.next() {
        Some("KiB") => 1 << 10,
        Some("MiB") => 1 << 20,
        Some("GiB") => 1 << 30,
        Some("us") => 1_000,
        Some("ms") => MS,
        Some("s") => 1_000 * MS,
        Some("days") => 86_400_000 * MS,
        _ => 1,
    };
    if number == "none" { 0 } else { unit * number.parse::<u64>().expect(text) }
}

#[test]
fn each_value_is_the_real_one() {
    let known = known();
    // The client, the gateway and `ringway work` have their own.
    let others = ["clients/", "`-n`", "`--deadline`", "`--http-idle`"];
    let is_ours = |row: &Vec<&str>| {
        row[2].contains('`') && !others.iter().any(|other| row[2].contains(other))
    };
    for row in rows().into_iter().filter(is_ours) {
        let by = row[2].replace('`', "");
        let real = known.iter().find(|(name, _)| *name == by);
        let (_, real) = real.unwrap_or_else(|| panic!("{by} is not checked"));
        assert_eq!(value(row[1]), *real, "{}: {by}", row[0]);
    }
}

#[test]
fn each_limit_has_its_row() {
    let names =
        SOURCE.lines().filter_map(|line| line.strip_prefix("pub const ")?.split(':').next());
    let names: Vec<&str> = names.filter(|name| name.ends_with("_MAX")).collect();
    assert!(names.len() > 40, "{names:?}");
    for name in names {
        let flag = format!("`--{}`", name.to_lowercase().replace('_', "-"));
        let is_there = rows().iter().any(|row| row[2] == format!("`{name}`") || row[2] == flag);
        assert!(is_there, "docs/limits.md does not say what happens at {name}");
    }
}

/// All Rust below a folder.
fn read_rust(folder: &Path, text: &mut String) {
    for entry in std::fs::read_dir(folder).expect("a folder of the repository") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() && !name.starts_with('.') && name != "target" {
            read_rust(&path, text);
        } else if name.ends_with(".rs") {
            text.push_str(&std::fs::read_to_string(&path).expect("Rust is text"));
        }
    }
}

#[test]
fn each_test_that_is_named_is_there() {
    let mut code = String::new();
    read_rust(Path::new(ROOT), &mut code);
    for row in rows() {
        let by = row.last().expect("a row has cells");
        let names: Vec<&str> = by.split('`').skip(1).step_by(2).collect();
        assert!(!names.is_empty() || *by == "not tried", "{}: {by}", row[0]);
        for name in names {
            let is_there = match name.contains('/') {
                true => Path::new(ROOT).join(name).is_file(),
                false => {
                    code.contains(&format!("#[test]\nfn {name}()"))
                        || code.contains(&format!("#[test]\n    fn {name}()"))
                }
            };
            assert!(is_there, "{}: there is no test {name}", row[0]);
        }
    }
}

//! Everything that `docs/benchmarks.md` shows. To add a measurement, add a row here; a new table
//! also needs its markers in the page.

use ringway_client::Attribute;
use ringway_measure::baseline::memory::Memory as QueueMemory;
use ringway_measure::floors::ClientWait::Blocking;
use ringway_measure::floors::epoll::ServerWait::Busy;
use ringway_measure::runner::bare::{EpollEcho, EpollSink};
use ringway_measure::runner::figure::Figure::{self, *};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::subject::Subject;

use super::peers::host::Safety::{Memory, Replicated, Synced, Written};
use super::peers::{Idle, Loaded, OwnTool, PeerRun, System::*};
use super::server::Work::{InMemory, OnDisk};
use super::server::{self, BATCHES, IN_A_WRITE};
use super::shards::{SHARDS, balance};
use super::{Role, Row, Run, Table, backlog, cluster, floors, gateways, producers, workers};
use crate::overload::scenarios::{ALONE, GROWING_QUEUE};

/// All tables, in the order of the page.
pub const TABLES: &[&Table] = &[
    &MEMORY,
    &SYNCED,
    &WRITTEN,
    &REPLICATED,
    &AT_MOST_ONCE,
    &KILOBYTE,
    &SINGLY,
    &UNPIPELINED,
    &OWN_TOOLS,
    &TRIP,
    &SYNCED_TRIP,
    &IDLE,
    &PYTHON,
    &PRODUCERS,
    &PUTS,
    &SQS,
    &FEATURES,
    &FEATURES_SINGLY,
    &QUEUES,
    &QUEUE_ALONE,
    &DISK,
    &GROWING,
    &BACKLOG,
    &CLUSTER,
    &NODE,
    &GROUPS,
    &SPLIT,
    &LATENCY,
    &NEIGHBOURS,
    &super::pairs::DRIVERS,
    &SHARDS,
    &SIZING,
];

/// Tables that are not on the page.
pub const FURTHER: [&Table; 2] = [&super::jobs::JOBS, &ENCRYPTION];

/// The tables whose first rows the README shows, with their labels there.
pub const HEADLINES: [(&Table, &str); 7] = [
    (&MEMORY, "put, take and acknowledge in batches, in memory"),
    (&SYNCED, "in batches, synced to disk before each reply"),
    (&REPLICATED, "in batches, replicated to three servers on one host"),
    (&SINGLY, "one message a request, 64 in flight on each of 50 connections, in memory"),
    (&UNPIPELINED, "likewise, with one message in flight on each"),
    (&TRIP, "median round trip of one put in memory; Ringway polls, the others sleep"),
    (&IDLE, "memory of an idle server"),
];

const RATE_AND_CPU: &[(Figure, &str)] =
    &[(MessagesPerSecond, "messages"), (ServerCpuNsPerMessage, "CPU time")];
const TIMES_AND_CPU: &[(Figure, &str)] =
    &[(P50Ns, "median"), (P99Ns, "p99"), (ServerCpuNsPerMessage, "CPU time")];

/// The load of the comparisons: batches of 256, and 1,024 messages in flight on each connection.
const WINDOWS: PeerRun =
    PeerRun { connections: 8, pipeline: 1024, batch: 256, safety: Memory, takes: true, bytes: 100 };
const SYNCED_WINDOWS: PeerRun = PeerRun { safety: Synced, ..WINDOWS };
const WRITTEN_WINDOWS: PeerRun = PeerRun { safety: Written, ..WINDOWS };
const REPLICATED_WINDOWS: PeerRun = PeerRun { safety: Replicated, ..WINDOWS };
/// For servers that sync each message by itself. More messages in flight would only wait longer.
const SYNCED_FEW: PeerRun = PeerRun { pipeline: 16, batch: 16, ..SYNCED_WINDOWS };
/// One message a request, as `redis-benchmark -c 50 -P 64` sends them.
const SINGLE: PeerRun = PeerRun { connections: 50, pipeline: 64, batch: 1, ..WINDOWS };
const SINGLE_SYNCED: PeerRun = PeerRun { safety: Synced, ..SINGLE };
const UNPIPED: PeerRun = PeerRun { pipeline: 1, ..SINGLE };
const LONG: PeerRun = PeerRun { pipeline: 256, batch: 64, bytes: 1_000, ..WINDOWS };
/// One put at a time.
const ONE: PeerRun = PeerRun { connections: 1, pipeline: 1, batch: 1, takes: false, ..WINDOWS };
const SYNCED_ONE: PeerRun = PeerRun { safety: Synced, ..ONE };
/// `ringway load` puts, takes under a lease, and acknowledges.
pub(super) const LEASED: LoadRun = LoadRun { op: "put-take", ..BATCHES };
/// The defaults of `ringway load`.
pub(super) const LEASED_SINGLY: LoadRun =
    LoadRun { batch: 1, pipeline: 64, connections: 50, ..LEASED };

const KEEPS: &str = "keeps acknowledged messages";
const KEEPS_UNCONFIRMED: &str = "keeps acknowledged messages; acknowledgements unconfirmed";
const SYNCS_EACH: &str = "syncs each message; 16 in flight per connection";
const RABBIT: &str = "a queue per connection; acknowledgements unconfirmed";

const fn peer(label: &'static str, subject: &'static dyn Subject) -> Row {
    Row::new(label, Role::Peer, subject)
}

const fn rates(name: &'static str, head: &'static str, rows: &'static [Row]) -> Table {
    Table { name, head, columns: RATE_AND_CPU, rows }
}

/// Work queues in memory.
pub const MEMORY: Table = rates(
    "memory",
    "in memory",
    &[
        Row::ours("Ringway", &Loaded(Ringway, WINDOWS)),
        peer("Valkey streams", &Loaded(ValkeyStreams, WINDOWS)).note(KEEPS),
        peer("Redis streams", &Loaded(RedisStreams, WINDOWS)).note(KEEPS),
        peer("JetStream", &Loaded(JetStream, WINDOWS)).note(KEEPS_UNCONFIRMED),
        peer("beanstalkd", &Loaded(Beanstalkd, WINDOWS)).note("has no batches"),
        peer("RabbitMQ", &Loaded(RabbitMq, WINDOWS)).note(RABBIT),
    ],
);

/// Work queues that survive a power failure.
pub const SYNCED: Table = rates(
    "synced",
    "synced",
    &[
        Row::ours("Ringway", &Loaded(Ringway, SYNCED_WINDOWS)),
        peer("Valkey streams", &Loaded(ValkeyStreams, SYNCED_WINDOWS)).note(KEEPS),
        peer("JetStream", &Loaded(JetStream, SYNCED_FEW)).note(SYNCS_EACH),
        peer("beanstalkd", &Loaded(Beanstalkd, SYNCED_FEW)).note(SYNCS_EACH),
        peer("RabbitMQ", &Loaded(RabbitMq, SYNCED_WINDOWS)).note(RABBIT),
    ],
);

const WRITTEN: Table = rates(
    "written",
    "written, not synced",
    &[
        Row::ours("Ringway", &Loaded(Ringway, WRITTEN_WINDOWS)),
        peer("JetStream", &Loaded(JetStream, WRITTEN_WINDOWS)).note(KEEPS_UNCONFIRMED),
        peer("RabbitMQ", &Loaded(RabbitMq, WRITTEN_WINDOWS)).note(RABBIT).once(),
    ],
);

/// Work queues that survive the loss of a host. RabbitMQ is slow to form its cluster.
pub const REPLICATED: Table = rates(
    "replicated",
    "replicated",
    &[
        Row::ours("Ringway", &Loaded(Ringway, REPLICATED_WINDOWS)).note("all shards on one CPU"),
        peer("JetStream", &Loaded(JetStream, PeerRun { safety: Replicated, ..SYNCED_FEW }))
            .note(SYNCS_EACH)
            .once(),
        peer("RabbitMQ quorum queues", &Loaded(RabbitMq, REPLICATED_WINDOWS)).note(RABBIT),
    ],
);

const AT_MOST_ONCE: Table = rates(
    "at most once",
    "without acknowledgements",
    &[
        Row::ours("Ringway", &Loaded(RingwayAtOnce, WINDOWS)),
        peer("Valkey lists", &Loaded(ValkeyLists, WINDOWS)),
        peer("NATS core", &Loaded(Nats, WINDOWS)).note("stores nothing, not even in memory"),
    ],
);

const KILOBYTE: Table = rates(
    "kilobyte",
    "1 KB in batches of 64",
    &[
        Row::ours("Ringway", &Loaded(Ringway, LONG)),
        peer("Redis streams", &Loaded(RedisStreams, LONG)).note(KEEPS),
        peer("JetStream", &Loaded(JetStream, LONG)).note(KEEPS_UNCONFIRMED),
    ],
);

const SINGLY: Table = rates(
    "singly",
    "one message a request",
    &[
        Row::ours("Ringway", &Loaded(Ringway, SINGLE)),
        Row::ours("Ringway, synced", &Loaded(Ringway, SINGLE_SYNCED)),
        peer("Valkey streams", &Loaded(ValkeyStreams, SINGLE)),
        peer("Redis streams", &Loaded(RedisStreams, SINGLE)),
    ],
);

const UNPIPELINED: Table = rates(
    "unpipelined",
    "one message in flight",
    &[
        Row::ours("Ringway", &Loaded(Ringway, UNPIPED)),
        peer("Redis streams", &Loaded(RedisStreams, UNPIPED)),
        peer("beanstalkd", &Loaded(Beanstalkd, UNPIPED)),
    ],
);

const LPUSH: &str = "Redis LPUSH, by `redis-benchmark`";

const OWN_TOOLS: Table = rates(
    "own tools",
    "50 connections x 64 requests",
    &[
        Row::ours("put, take and acknowledge", &InMemory(LEASED_SINGLY)).against(LPUSH),
        Row::reference("a bare echo of these requests", &Run(floors::echo_of_requests))
            .against(LPUSH),
        Row::ours("put", &InMemory(LoadRun { op: "put", ..LEASED_SINGLY })).against(LPUSH),
        Row::new(LPUSH, Role::PeerWithLess, &OwnTool(RedisLists)),
        Row::new(
            "Redis LPUSH, by this suite",
            Role::PeerWithLess,
            &Loaded(RedisLists, PeerRun { takes: false, ..SINGLE }),
        )
        .against(LPUSH),
        Row::new("Valkey LPUSH, by `valkey-benchmark`", Role::PeerWithLess, &OwnTool(ValkeyLists))
            .against(LPUSH),
    ],
);

const QUEUES: Table = rates(
    "queues",
    "defaults of `ringway load`",
    &[
        Row::reference("one queue", &InMemory(LEASED_SINGLY)),
        Row::ours(
            "100 queues",
            &InMemory(LoadRun { load_flags: &["--queues", "100"], ..LEASED_SINGLY }),
        )
        .against("one queue"),
    ],
);

/// The time of one put in memory.
pub const TRIP: Table = Table {
    name: "round trip",
    head: "round trip in memory",
    columns: TIMES_AND_CPU,
    rows: &[
        Row::ours("Ringway", &Loaded(Ringway, ONE))
            .note("polls between requests; the others sleep"),
        peer("Valkey streams", &Loaded(ValkeyStreams, ONE)),
        peer("JetStream", &Loaded(JetStream, ONE)),
        peer("beanstalkd", &Loaded(Beanstalkd, ONE)),
        peer("RabbitMQ", &Loaded(RabbitMq, ONE)).once(),
    ],
};

/// The time of one put that is synced.
pub const SYNCED_TRIP: Table = Table {
    name: "synced trip",
    head: "round trip, synced",
    columns: TIMES_AND_CPU,
    rows: &[
        Row::ours("Ringway", &Loaded(Ringway, SYNCED_ONE)).against("plain synced write"),
        Row::reference("plain synced write", &Run(|bench| server::writes(bench, 1))),
        Row::reference("echo with a synced write", &Run(server::echo_with_sync))
            .against("plain synced write"),
        peer("Valkey streams", &Loaded(ValkeyStreams, SYNCED_ONE)).against("plain synced write"),
        peer("JetStream", &Loaded(JetStream, SYNCED_ONE)).against("plain synced write"),
        peer("beanstalkd", &Loaded(Beanstalkd, SYNCED_ONE)).against("plain synced write"),
        peer("RabbitMQ", &Loaded(RabbitMq, SYNCED_ONE)).against("plain synced write").once(),
    ],
};

const IDLE: Table = Table {
    name: "idle",
    head: "idle",
    columns: &[
        (ResidentBytes, "memory"),
        (CpuPercent, "share of a core"),
        (BytesPerConnection, "memory per connection"),
    ],
    rows: &[
        Row::ours("Ringway", &Idle(Ringway)),
        peer("Valkey", &Idle(ValkeyLists)).once(),
        peer("NATS core", &Idle(Nats)).once(),
        peer("beanstalkd", &Idle(Beanstalkd)),
        peer("RabbitMQ", &Idle(RabbitMq)).once(),
    ],
};

const PYTHON: Table = Table {
    name: "python",
    head: "Python workers",
    columns: &[(ServerCpuNsPerMessage, "CPU time")],
    rows: &[
        Row::ours("Ringway", &Run(workers::python)).note("passes bytes; fetches many jobs ahead"),
        peer("Celery on Redis", &Run(workers::celery))
            .note("decodes JSON; fetches four ahead")
            .once(),
    ],
};

/// Tasks of asyncio, each of which waits for one message at a time.
const TASKS: usize = 100;

const PRODUCERS: Table = rates(
    "producers",
    "Python producers",
    &[
        Row::ours("asyncio", &Run(producers::ringway::<TASKS>)).against("redis-py, asyncio"),
        peer("redis-py, asyncio", &Run(producers::redis::<TASKS>)),
        Row::ours("loop", &Run(producers::ringway::<0>)).against("redis-py, loop"),
        peer("redis-py, loop", &Run(producers::redis::<0>)),
    ],
);

/// What TLS leaves of the rate of plain batches, with and without queues.
const ENCRYPTION: Table = rates(
    "encryption",
    "puts in memory",
    &[
        Row::reference("plain", &InMemory(BATCHES)),
        Row::reference("bare socket with rustls", &Run(floors::tls_sink)).against("plain"),
        Row::ours("encrypted", &Run(server::tls)).against("plain"),
    ],
);

const PUTS: Table = rates(
    "puts",
    "puts in memory",
    &[
        Row::reference("bare socket", &EpollSink).note("one connection; keeps and answers nothing"),
        Row::ours("batches", &InMemory(BATCHES)).against("bare socket").note("ratio to the socket"),
        Row::ours("batches over TLS", &Run(server::tls))
            .against("batches")
            .note("ratio to batches"),
        Row::reference("decrypting alone", &Run(floors::decrypting)),
        Row::ours("Rust client", &Run(server::sender)).note("one thread, whose puts are gathered"),
        Row::ours("gRPC", &Run(gateways::ingest)).note("single puts, 4 connections x 64"),
        Row::ours("HTTP/1.1", &Run(gateways::http)).note("single puts, 64 connections"),
        Row::ours("SQS", &Run(gateways::sqs::send)).against("HTTP/1.1").note("ratio to HTTP"),
        Row::ours("SQS, signed", &Run(gateways::sqs::send_signed))
            .against("HTTP/1.1")
            .note("ratio to HTTP"),
    ],
);

const SQS: Table = rates(
    "SQS",
    "SQS, batches of 10",
    &[
        Row::ours("Ringway, synced", &Run(gateways::sqs::batches)),
        peer("fauxqs, in memory", &Run(gateways::sqs::fauxqs)),
    ],
);

/// A row whose load draws sizes of 50 to 150 B and has further flags. Its ratio is to "plain".
macro_rules! drawn {
    ($label:literal, $run:expr $(, $flag:literal)*) => {
        Row::ours($label, &InMemory(LoadRun {
            message_bytes: 50,
            load_flags: &["--size-max", "150", "--uniform", "sizes" $(, $flag)*],
            ..$run
        }))
    };
}

const CPU_AND_RATE: &[(Figure, &str)] =
    &[(ServerCpuNsPerMessage, "CPU time"), (MessagesPerSecond, "messages")];

const FEATURES: Table = Table {
    name: "features",
    head: "in batches",
    columns: CPU_AND_RATE,
    rows: &[
        drawn!("plain", LEASED),
        drawn!("100 random tenants", LEASED, "--tenants", "100", "--uniform", "tenants")
            .against("plain"),
        drawn!("10,000 Zipfian tenants", LEASED, "--tenants", "10000", "--zipf", "tenants")
            .against("plain"),
        drawn!("10,000 random keys", LEASED, "--keys", "10000", "--uniform", "keys")
            .against("plain"),
        drawn!("5 % fail once", LEASED, "--nack-percent", "5").against("plain"),
        drawn!("deduplication by id", LEASED, "--dedup", "id").against("plain"),
        drawn!("4 consumer groups", LEASED, "--groups", "4").against("plain"),
    ],
};

const FEATURES_SINGLY: Table = Table {
    name: "features singly",
    head: "one message a request",
    columns: CPU_AND_RATE,
    rows: &[
        drawn!("plain", LEASED_SINGLY),
        drawn!("100 random tenants", LEASED_SINGLY, "--tenants", "100", "--uniform", "tenants")
            .against("plain"),
        drawn!("ids of jobs", LEASED_SINGLY, "--dedup", "job").against("plain"),
        drawn!("10,000 random keys", LEASED_SINGLY, "--keys", "10000", "--uniform", "keys")
            .against("plain"),
        drawn!(
            "3 random priorities",
            LEASED_SINGLY,
            "--priorities",
            "3",
            "--uniform",
            "priorities"
        )
        .against("plain"),
        drawn!("100 random queues", LEASED_SINGLY, "--queues", "100", "--uniform", "queues")
            .against("plain"),
    ],
};

const QUEUE_ALONE: Table = Table {
    name: "queue alone",
    head: "within one process",
    columns: &[(NsPerMessage, "mean"), (P50Ns, "median"), (P99Ns, "p99"), (P999Ns, "p99.9")],
    rows: &[Row::ours("put, take and acknowledge one message", &Run(floors::queue_alone))],
};

const GROWING: Table = Table {
    name: "growing",
    head: "8 growing queues",
    columns: &[(BytesPerSecond, "payloads"), (MaxNs, "longest wait")],
    rows: &[
        Row::reference("1 KB", &Run(|bench| server::growing(bench, 1_000))),
        Row::ours("100 B", &Run(|bench| server::growing(bench, 100))).against("1 KB"),
        Row::reference("plain writes, 1 KB", &Run(|bench| server::writes_of_growing(bench, 1_000))),
        Row::reference("plain writes, 100 B", &Run(|bench| server::writes_of_growing(bench, 100)))
            .against("plain writes, 1 KB"),
    ],
};

const DISK: Table = Table {
    name: "disk",
    head: "on disk",
    columns: &[(MessagesPerSecond, "messages"), (MaxNs, "longest wait")],
    rows: &[
        Row::reference("plain synced writes", &Run(|bench| server::writes(bench, IN_A_WRITE))),
        Row::ours("put", &OnDisk(BATCHES)).against("plain synced writes"),
        Row::ours("put, take and acknowledge, 4 x 32", &OnDisk(LoadRun { pipeline: 32, ..LEASED }))
            .against("plain synced writes"),
    ],
};

const BACKLOG: Table = Table {
    name: "backlog",
    head: "backlog",
    columns: &[
        (WrittenPerByte, "written"),
        (SpacePerByte, "disk space"),
        (MaxNs, "longest put to another queue"),
        (ResidentBytes, "memory"),
        (StartNs, "start"),
        (Ratio, "consuming against reading"),
        (DiskBytes, "space when empty"),
    ],
    rows: &[Row::ours("2.5 GB", &Run(backlog::life)).once()],
};

const CLUSTER: Table = Table {
    name: "cluster",
    head: "three servers",
    columns: &[(MessagesPerSecond, "result")],
    rows: &[
        Row::reference("three plain writers, each", &Run(cluster::three_writers)).once(),
        Row::ours("puts in batches", &Run(cluster::batches))
            .against("three plain writers, each")
            .once(),
        Row::reference("a sync and an echo, median", &Run(cluster::sync_and_round_trip))
            .showing(P50Ns),
        Row::reference("a replicated echo, median", &Run(cluster::echo))
            .showing(P50Ns)
            .against("a sync and an echo, median"),
        Row::ours("one put, median", &Run(cluster::round_trip))
            .showing(P50Ns)
            .against("a replicated echo, median"),
        Row::ours(
            "from `kill -9` of the leader to the next reply, median of 9",
            &Run(cluster::failover::<1>),
        )
        .showing(P50Ns)
        .once(),
    ],
};

/// How many shards one node can keep busy.
const NODE: Table = Table {
    name: "node",
    head: "replicated batches",
    columns: &[
        (Figure::Ratio, "node against shards"),
        (MessagesPerSecond, "messages"),
        (ServerCpuNsPerMessage, "CPU time of all hosts"),
    ],
    rows: &[
        Row::ours("1 shard", &Run(cluster::node::<1, false>)),
        Row::ours("2 shards", &Run(cluster::node::<2, false>)),
        Row::ours("2 shards, with the threads for sending", &Run(cluster::node::<2, true>)),
    ],
};

/// What a split gains and costs.
const GROUPS: Table = Table {
    name: "groups",
    head: "three hosts",
    columns: &[
        (ServerCpuNsPerMessage, "CPU time of all hosts"),
        (Figure::Ratio, "busiest thread against all shards"),
        (Figure::SentShare, "bytes of the busiest host"),
    ],
    rows: &[
        Row::reference("8 batches of 256, one group", &Run(cluster::groups::<1, 256, 8>)),
        Row::ours("8 batches of 256, 12 groups", &Run(cluster::groups::<12, 256, 8>))
            .against("8 batches of 256, one group"),
        Row::reference("16 batches of 1,024, one group", &Run(cluster::groups::<1, 1_024, 16>)),
        Row::ours("16 batches of 1,024, 12 groups", &Run(cluster::groups::<12, 1_024, 16>))
            .against("16 batches of 1,024, one group"),
    ],
};

const SPLIT: Table = Table {
    name: "split",
    head: "12 groups",
    columns: &[(Figure::Ratio, "result")],
    rows: &[
        Row::ours("largest share of a backlog of 1 GB on six hosts", &Run(cluster::share_of_six))
            .once(),
        Row::ours("share of a core of the leader, after an idle minute", &Run(cluster::idle::<12>))
            .showing(Figure::CpuPercent)
            .once(),
        Row::ours("from `kill -9` to the next reply, median of 9", &Run(cluster::failover::<12>))
            .showing(P50Ns)
            .once(),
    ],
};

const LATENCY: Table = Table {
    name: "blocking",
    head: "blocking client",
    columns: &[(P50Ns, "median"), (P99Ns, "p99")],
    rows: &[
        Row::reference("polling epoll echo", &EpollEcho(Busy, Blocking)),
        Row::ours("put", &InMemory(LoadRun { wait: "block", ..LoadRun::ROUND_TRIP }))
            .against("polling epoll echo"),
    ],
};

const NEIGHBOURS: Table = Table {
    name: "neighbours",
    head: "at half load, beside",
    columns: &[(P99Ns, "p99")],
    rows: &[ALONE, GROWING_QUEUE],
};

const SIZING: Table = Table {
    name: "sizing",
    head: "what",
    columns: &[(BytesBeyondPayload, "result")],
    rows: &[
        Row::ours(
            "memory of a message, beyond its payload",
            &Run(|it| server::message_memory(it, &[])),
        )
        .once(),
        Row::ours(
            "memory of a delayed message, likewise",
            &Run(|bench| server::message_memory(bench, &[Attribute::DelayMs(600_000)])),
        )
        .once(),
        Row::ours("memory of an empty queue", &QueueMemory).showing(BytesPerQueue).once(),
        Row::ours("memory of a waiting workflow instance", &Run(workers::workflow_memory))
            .showing(ResidentBytes)
            .once(),
        Row::ours(
            "2,400 stored queues, mean against busiest of 11 shards",
            &Run(|it| balance(it, 11)),
        )
        .showing(Ratio)
        .once(),
        Row::ours("likewise, of 12 shards", &Run(|it| balance(it, 12))).showing(Ratio).once(),
        Row::ours("workflow steps, 50 instances at once", &Run(workers::workflow_steps))
            .showing(MessagesPerSecond),
        Row::ours("a job in an embedded thread, one at a time", &Run(workers::thread_pool))
            .showing(NsPerMessage),
        Row::reference("likewise, over bare rings", &Run(floors::ring_trip)).showing(NsPerMessage),
    ],
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overload::scenarios::OVERLOAD;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_each_ratio_has_its_reference() {
        let mut names = BTreeSet::new();
        for entry in TABLES.iter().chain(&[&OVERLOAD]).flat_map(|table| table.entries()) {
            assert!(names.insert(entry.name()), "{} is there twice", entry.name());
            let Some(label) = entry.row.against else { continue };
            let other = entry.table.entries().find(|other| other.row.label == label);
            assert_eq!(other.map(|it| it.figure()), Some(entry.figure()), "{}", entry.name());
        }
    }
}

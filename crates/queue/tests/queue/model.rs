//! Random commands at random times. The store and the model must agree on every outcome, message
//! and figure.

use proptest::prelude::*;

use crate::support::pair::Pair;

/// Options that only some of the commands have.
fn optional(words: impl Strategy<Value = String> + 'static) -> BoxedStrategy<String> {
    prop_oneof![3 => Just(String::new()), 1 => words].boxed()
}

/// The queues have different features: `a`, `b` and `a.dead` groups and keys, `c` times to live,
/// `e` all three, and `d` drops its oldest messages.
fn name() -> impl Strategy<Value = &'static str> {
    let plain = prop_oneof![5 => Just("a"), 2 => Just("b"), 1 => Just("a.dead")];
    prop_oneof![8 => plain, 3 => Just("c"), 1 => Just("d"), 3 => Just("e")]
}

/// A case uses one queue most, so that its messages are delivered often enough to die.
fn mostly(focus: &'static str) -> impl Strategy<Value = &'static str> {
    prop_oneof![2 => Just(focus), 1 => name()]
}

fn group() -> impl Strategy<Value = &'static str> {
    prop_oneof![4 => Just("default"), 2 => Just("g"), 1 => Just("h")]
}

fn client() -> impl Strategy<Value = &'static str> {
    prop_oneof![Just("x"), Just("y"), Just("z")]
}

/// One of the last leases or subscriptions.
fn recent() -> impl Strategy<Value = String> {
    prop_oneof![3 => 0_usize..4, 1 => 0_usize..40].prop_map(|recent| format!("last-{recent}"))
}

fn options() -> impl Strategy<Value = String> {
    let bounds = (prop_oneof![1_u64..40, Just(10_000)], 1_u32..3_000);
    let dedup = optional(
        (1_u32..4_000, 0_u32..8).prop_map(|(ms, most)| format!("dedup={ms} dedup_max={most}")),
    );
    // If the backoff doubles, it is random. It is long enough that the test can read its end from
    // the store.
    let random_backoff = (20_u32..500, 1_u32..12)
        .prop_map(|(ms, times)| format!("backoff={ms} backoff_max={}", ms * times));
    let backoff = (1_u32..3_000).prop_map(|ms| format!("backoff={ms}"));
    let backoff = optional(prop_oneof![backoff, random_backoff]);
    let idle = prop_oneof![6 => Just(String::new()), 1 => Just("idle=9000".to_owned())];
    let weighted = prop_oneof![4 => Just(""), 1 => Just("priority=weighted")];
    let comes_back = (0_u32..5, backoff, (idle, weighted));
    (bounds, dedup, comes_back).prop_map(
        |((messages, lease), dedup, (deliveries, backoff, (idle, weighted)))| {
            let bounds = format!("messages={messages} lease={lease} wait=5000 {idle} {weighted}");
            format!("{bounds} deliveries={deliveries} {dedup} {backoff}")
        },
    )
}

fn declare(name: impl Strategy<Value = &'static str>) -> impl Strategy<Value = String> {
    let ttl = optional((1_u32..4_000).prop_map(|ms| format!("ttl={ms}")));
    let hold = prop_oneof![2 => Just(""), 1 => Just("policy=hold")];
    let expired = prop_oneof![3 => Just(""), 1 => Just("expired=dead")];
    let all = (name, optional(options()), ttl, (hold, expired));
    all.prop_map(|(name, options, ttl, (hold, expired))| match (name, &*options) {
        (name, "") => format!("declare {name}"),
        ("c", options) => format!("declare c {options} {ttl} {expired}"),
        ("d", options) => format!("declare d {options} policy=drop-oldest"),
        ("a" | "b", options) => format!("declare {name} {options} {hold}"),
        (name, options) => {
            let plain = options.split(' ').filter(|option| !option.starts_with("deliveries="));
            let ttl = if name == "e" { &ttl } else { "" };
            format!("declare {name} deliveries=0 {} {ttl}", plain.collect::<Vec<_>>().join(" "))
        }
    })
}

/// An attribute with one value for all messages of a put, or one for each.
fn for_each_message<T: std::fmt::Display + std::fmt::Debug + 'static>(
    key: &'static str,
    value: impl Strategy<Value = T> + 'static,
) -> BoxedStrategy<String> {
    let value = prop_oneof![4 => value.prop_map(|value| value.to_string()), 1 => Just("-".into())];
    let values = prop::collection::vec(value, 1..8);
    optional(values.prop_map(move |values| format!("{key}={}", values.join(","))))
}

fn put(focus: &'static str) -> impl Strategy<Value = String> {
    let size = prop_oneof![6 => 4_usize..300, 2 => 300_usize..9_000, 1 => 9_000_usize..60_000];
    let keys = for_each_message("keys", prop_oneof![Just("k"), Just("l"), Just("m")]);
    let priority = for_each_message("priority", 0_u8..8);
    let delay = for_each_message("delay", 0_u32..3_000);
    let later = prop_oneof![delay, for_each_message("at", -1_000_i32..20_000)];
    let ids =
        for_each_message("ids", prop_oneof![Just("one"), Just("two"), Just("three"), Just("four")]);
    let headers = for_each_message("headers", prop_oneof![Just("h:one"), Just("h:two")]);
    let producer = optional((0_u8..2, 0_u8..12).prop_map(|(id, at)| format!("producer={id}:{at}")));
    let sizes = prop::collection::vec(size, 1..14);
    let ttl = for_each_message("ttl", 1_u32..3_000);
    (mostly(focus), sizes, (keys, priority, later, ttl), (ids, headers, client()), producer)
        .prop_map(|(name, sizes, (keys, priority, later, ttl), (ids, headers, by), producer)| {
            // Messages of the other queues are removed, moved and kept. In these cases the model
            // does not follow expired messages that are still stored, nor moves between priorities.
            let plain = !["c", "d", "e"].contains(&name);
            let [ttl, priority] = [ttl, priority].map(|it| if plain { String::new() } else { it });
            let sizes: Vec<_> = sizes.iter().map(|size| format!("#{size}")).collect();
            let sizes = sizes.join(" ");
            let (keys, ttl) = match name {
                "c" => ("", &*ttl),
                "e" => (&*keys, &*ttl),
                _ => (&*keys, ""),
            };
            let traits = format!("{keys} {priority} {later} {ttl} {ids} {headers} {producer}");
            format!("put {name} {sizes} {traits} by={by}")
        })
}

fn take(focus: &'static str) -> impl Strategy<Value = String> {
    let bytes = optional((1_u32..40_000).prop_map(|bytes| format!("bytes={bytes}")));
    let lease = optional((1_u32..2_000).prop_map(|lease| format!("lease={lease}")));
    let wait = optional((0_u32..6_000).prop_map(|wait| format!("wait={wait}")));
    let how = prop_oneof![4 => Just(""), 1 => Just("acknowledged"), 2 => Just("pin")];
    (mostly(focus), 1_u32..20, bytes, lease, wait, how, (client(), group())).prop_map(
        |(name, messages, bytes, lease, wait, how, (by, group))| {
            format!("take {name} {messages} {bytes} {lease} {wait} {how} by={by} group={group}")
        },
    )
}

fn change_group() -> impl Strategy<Value = String> {
    let start = prop_oneof![
        2 => Just("earliest".to_owned()),
        1 => Just("latest".to_owned()),
        1 => (0_u32..60).prop_map(|at| format!("sequence:{at}")),
        1 => (0_u32..20_000).prop_map(|ms| format!("time:{ms}")),
    ];
    let paused = prop_oneof![4 => Just(""), 1 => Just("paused"), 2 => Just("single")];
    let name = prop_oneof![Just("a"), Just("b"), Just("d"), Just("e")];
    (0_u8..8, name, group(), start, paused).prop_map(
        |(what, name, group, start, paused)| match what {
            0 => format!("group delete {name} {group}"),
            1 | 2 => format!("group alter {name} {group} {paused}"),
            _ => format!("group create {name} {group} start={start} {paused}"),
        },
    )
}

fn subscribe(focus: &'static str) -> impl Strategy<Value = String> {
    let bytes = optional((1_u32..60_000).prop_map(|bytes| format!("bytes={bytes}")));
    let batch = optional((1_u32..8).prop_map(|batch| format!("batch={batch}")));
    let rate = optional((1_u32..60).prop_map(|rate| format!("rate={rate}")));
    let lease = optional((1_u32..2_000).prop_map(|lease| format!("lease={lease}")));
    (mostly(focus), 1_u32..20, (bytes, batch), (rate, lease), (client(), group())).prop_map(
        |(name, credit, (bytes, batch), (rate, lease), (by, group))| {
            let credit = format!("credit={credit} {bytes} {batch}");
            format!("subscribe {name} {credit} {rate} {lease} by={by} group={group}")
        },
    )
}

fn credit() -> impl Strategy<Value = String> {
    let bytes = optional((1_u32..60_000).prop_map(|bytes| format!("bytes={bytes}")));
    (recent(), 0_u32..20, bytes)
        .prop_map(|(recent, credit, bytes)| format!("credit - {recent} {credit} {bytes}"))
}

fn settle() -> impl Strategy<Value = String> {
    let range = (0_u32..12, 1_u32..8).prop_map(|(first, count)| format!("{first}+{count}"));
    let ranges = prop::collection::vec(range, 1..6).prop_map(|ranges| ranges.join(" "));
    let ranges = prop_oneof![ranges, Just("all".to_owned())];
    let delay = prop_oneof![
        3 => optional((1_u32..3_000).prop_map(|delay| format!("delay={delay}"))),
        1 => Just("delay=dead".to_owned()),
    ];
    let nack = delay.prop_map(|delay| ("nack", delay));
    let verb = prop_oneof![2 => Just(("ack", String::new())), 1 => nack];
    (verb, recent(), ranges)
        .prop_map(|((verb, delay), recent, ranges)| format!("{verb} - {recent} {ranges} {delay}"))
}

/// Extends a lease, or acknowledges it together with a put.
fn extend_or_transfer() -> impl Strategy<Value = String> {
    let lease = optional((1_u32..2_000).prop_map(|lease| format!("lease={lease}")));
    let to = (name(), 4_usize..300);
    prop_oneof![
        (recent(), lease).prop_map(|(recent, lease)| format!("extend - {recent} {lease}")),
        (recent(), to)
            .prop_map(|(recent, (to, size))| format!("transfer - {recent} all to {to} #{size}")),
    ]
}

fn command(focus: &'static str) -> impl Strategy<Value = String> {
    prop_oneof![
        2 => declare(name()),
        // This queue is small, so that it sometimes refuses the dead letters of expired messages.
        1 => Just("declare c.dead deliveries=0 messages=2".to_owned()),
        10 => put(focus),
        10 => take(focus),
        12 => settle(),
        2 => extend_or_transfer(),
        4 => subscribe(focus),
        2 => credit(),
        2 => recent().prop_map(|recent| format!("unsubscribe - {recent}")),
        1 => recent().prop_map(|recent| format!("release - {recent}")),
        5 => prop_oneof![0_u64..20, 20_u64..4_000].prop_map(|ms| format!("advance {ms}")),
        2 => recent().prop_map(|recent| format!("cancel {recent}")),
        5 => Just("answers".to_owned()),
        1 => name().prop_map(|name| format!("purge {name}")),
        1 => name().prop_map(|name| format!("delete {name}")),
        1 => client().prop_map(|client| format!("forget {client}")),
        2 => Just("unpin".to_owned()),
        4 => change_group(),
        6 => administer(),
        // The store ignores smaller steps of the wall clock.
        1 => (prop_oneof![Just("+"), Just("-")], 20_u32..5_000)
            .prop_map(|(sign, ms)| format!("wall {sign}{ms}ms")),
    ]
}

/// What operators do to queues and single messages.
fn administer() -> impl Strategy<Value = String> {
    let sequence = prop_oneof![
        4 => (0_u32..30).prop_map(|count| count.to_string()),
        1 => (0_u32..6).prop_map(|count| format!("7/{count}")),
        2 => (0_u32..8).prop_map(|count| format!("s/{count}")),
    ];
    let sequences = prop::collection::vec(sequence, 1..6).prop_map(|all| all.join(" "));
    let limit = optional((1_u32..6).prop_map(|limit| format!("limit={limit}")));
    let what =
        prop_oneof![2 => Just("none"), 1 => Just("puts"), 1 => Just("takes"), 1 => Just("both")];
    let keep = prop_oneof![
        (0_u32..40).prop_map(|most| format!("keep_messages={most}")),
        (0_u32..4_000).prop_map(|ms| format!("keep={ms}")),
        (0_u32..60_000).prop_map(|bytes| format!("keep_bytes={bytes}")),
        Just("keep=0 keep_messages=0 keep_bytes=0".to_owned()),
    ];
    let bounds = prop_oneof![
        (1_u32..40).prop_map(|most| format!("messages={most}")),
        (0_u32..5).prop_map(|most| format!("deliveries={most}")),
        (0_u32..4_000).prop_map(|ms| format!("dedup={ms}")),
    ];
    let name = || prop_oneof![3 => Just("a"), 2 => Just("b"), 1 => Just("a.dead")];
    let way = prop_oneof![
        2 => Just("a to a.dead"),
        2 => Just("a.dead to a"),
        1 => Just("b to a"),
        1 => Just("a to origin"),
        2 => Just("a.dead to origin redrive"),
        1 => Just("a.dead to b redrive"),
    ];
    let filter = optional(Just("filter=h:one".to_owned()));
    let names = prop_oneof![Just("a e"), Just("e a"), Just("e.dead a.dead"), Just("b e")];
    prop_oneof![
        4 => (name(), sequences).prop_map(|(name, all)| format!("remove {name} {all}")),
        3 => (way, filter, limit, group()).prop_map(|(way, filter, limit, group)| {
            format!("move {way} {filter} {limit} group={group}")
        }),
        1 => names.prop_map(|names| format!("rename {names}")),
        2 => keep.prop_map(|keep| format!("alter b {keep}")),
        1 => bounds.prop_map(|bounds| format!("alter a {bounds}")),
        2 => (name(), what).prop_map(|(name, what)| format!("pause {name} {what}")),
    ]
}

/// Commands and attributes that a case may do without. Otherwise a purge or a key would soon end
/// each rare state.
const OPTIONAL: [&str; 21] = [
    "ack",
    "nack",
    "subscribe",
    "unsubscribe",
    "advance",
    "purge",
    "delete",
    "forget",
    "group",
    "remove",
    "move",
    "rename",
    "pause",
    "keys=",
    "priority=",
    "delay=",
    "at=",
    "ids=",
    "producer=",
    "group=",
    "bytes=",
];

/// Small limits with which a case may begin.
const SETTINGS: [&str; 3] =
    ["declare a.dead deliveries=0 messages=2", "alter a deliveries=1", "alter b keep_messages=9"];

/// Returns a command without these attributes, or `None` if its verb is among them.
fn without(left_out: &[&str], command: &str) -> Option<String> {
    let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
    let is_kept = |word: &&str| word.find('=').is_none_or(|at| !left_out.contains(&&word[..=at]));
    let rest = Vec::from_iter(rest.split_whitespace().filter(is_kept)).join(" ");
    (!left_out.contains(&verb)).then(|| format!("{verb} {rest}"))
}

/// If the test fails, prints the commands so far as a case for `tests/cases/queue`.
struct PrintedOnFailure(Pair);

impl Drop for PrintedOnFailure {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("# In this order:\n{}\n", self.0.script.join("\n"));
        }
    }
}

proptest! {
    #[test]
    fn the_store_agrees_with_the_model(
        start_ns in prop_oneof![Just(0_u64), any::<u32>().prop_map(|hour| u64::from(hour) << 20)],
        left_out in prop::sample::subsequence(&OPTIONAL[..], 0..16),
        settings in prop::sample::subsequence(&SETTINGS[..], 0..3),
        answers_at_once: bool,
        (declaration, commands) in name().prop_flat_map(|focus| {
            (declare(Just(focus)), prop::collection::vec(command(focus), 1..160))
        }),
    ) {
        let mut pair = PrintedOnFailure(Pair::new(start_ns));
        pair.0.run(&declaration);
        pair.0.run("declare a");
        pair.0.run("declare e");
        // Returned messages often reach the maximum backoff.
        pair.0.run("declare b deliveries=0 backoff=50 backoff_max=100");
        settings.iter().for_each(|it| pair.0.run(it));
        for command in commands.iter().filter_map(|it| without(&left_out, it)) {
            pair.0.run(&command);
            if answers_at_once {
                pair.0.run("answers");
            }
        }
        pair.0.run("answers");
        pair.0.finish();
    }
}

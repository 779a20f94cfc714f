//! If messages are settled in any order, segments are compacted while leases still refer to them.
//! This changes only the held bytes, which stay below 1.5 times the live bytes and three segments.

use proptest::prelude::*;

use crate::support::pair::Pair;

/// What happens to a lease.
#[derive(Clone, Debug)]
enum Ending {
    /// Some messages are acknowledged, and the lease expires for the others.
    PartlyAcknowledged(String),
    /// Some messages are returned, and the lease expires for the others.
    PartlyReturned(String),
    Acknowledged,
    Expired,
}

fn ending() -> impl Strategy<Value = Ending> {
    let range = (0_u32..30, 1_u32..12).prop_map(|(first, count)| format!("{first}+{count}"));
    let ranges = prop::collection::vec(range, 1..8).prop_map(|ranges| ranges.join(" "));
    prop_oneof![
        5 => ranges.clone().prop_map(Ending::PartlyAcknowledged),
        1 => ranges.prop_map(Ending::PartlyReturned),
        3 => Just(Ending::Acknowledged),
        1 => Just(Ending::Expired),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, ..ProptestConfig::default() })]

    /// There are enough messages to compact some segments twice.
    #[test]
    fn compaction_changes_only_the_held_bytes(
        batches in prop::collection::vec(prop::collection::vec(4_usize..1_200, 30..60), 40..80),
        takes in prop::collection::vec(
            (prop_oneof![4 => 1_u32..32, 1 => 32_u32..400], prop_oneof![Just(0), 1_u32..200_000]),
            8..20,
        ),
        endings in prop::collection::vec(ending(), 50..100),
    ) {
        let mut pair = Pair::new(0);
        pair.compares_all = false;
        pair.run("declare a bytes=7340032 deliveries=0");
        for sizes in &batches {
            let sizes: Vec<_> = sizes.iter().map(|size| format!("#{size}")).collect();
            pair.run(&format!("put a {}", sizes.join(" ")));
        }
        for round in 0..4 {
            let first = pair.model.leases.len();
            for (messages, bytes) in takes.iter().cycle() {
                if pair.real.figure("a", "ready") == 0 {
                    break;
                }
                pair.run(&format!("take a {messages} bytes={bytes}"));
            }
            let leases = pair.model.leases.len();
            for (back, ending) in (0..leases - first).zip(endings.iter().cycle().skip(round * 7)) {
                match ending {
                    Ending::PartlyAcknowledged(ranges) => {
                        pair.run(&format!("ack - last-{back} {ranges}"));
                    }
                    Ending::PartlyReturned(ranges) => {
                        pair.run(&format!("nack - last-{back} {ranges}"));
                    }
                    Ending::Acknowledged => pair.run(&format!("ack - last-{back} all")),
                    Ending::Expired => {}
                }
                if back % 16 == 0 {
                    pair.compare();
                    let held = pair.real.figure("a", "held_bytes");
                    let live = pair.real.figure("a", "live_bytes");
                    let segments = 3 * (128 << 10);
                    prop_assert!(2 * held <= 3 * live + 2 * segments, "{held} held for {live}");
                }
            }
            // Messages whose lease expires twice are delivered alone, which would take too long
            // here.
            if round > 0 {
                (0..leases - first).for_each(|back| pair.run(&format!("nack - last-{back} all")));
            }
            pair.run("advance 31s");
            pair.compare();
        }
        while pair.real.figure("a", "ready") > 0 {
            pair.run("take a 4096 acknowledged");
        }
        // In each turn, a few empty segments are freed that no lease or send refers to.
        (0..20).for_each(|_| pair.run("advance 1ms"));
        prop_assert_eq!(pair.real.figure("a", "held_bytes"), 0, "an empty queue holds nothing");
    }
}

//! The rules of `deploy/alerts.yml`, on scrapes of real servers with faults and without.
//!
//! Each case names all alerts that fire, so it also shows that the others are silent. `CASES` lists
//! the files that have cases.

mod queues;
mod recording;
mod servers;

pub use recording::{Recording, Scrape};
pub use servers::serve_on_disk_of;

const CASES: [&str; 7] = [
    include_str!("mod.rs"),
    include_str!("queues.rs"),
    include_str!("servers.rs"),
    include_str!("../cluster/alerts.rs"),
    include_str!("../cluster/traces.rs"),
    include_str!("../restoring.rs"),
    include_str!("../work/alerts.rs"),
];

#[test]
fn each_rule_has_a_case_and_a_row_in_the_manual() {
    let manual = include_str!("../../../docs/observability.md");
    let alerts: Vec<_> =
        recording::RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(alerts.len() > 20);
    for alert in alerts {
        let quoted = format!("\"{alert}\"");
        assert!(CASES.iter().any(|cases| cases.contains(&quoted)), "{alert} has no case");
        assert!(manual.contains(&format!("| `{alert}` |")), "{alert} is not in the manual");
    }
}

/// `scripts/record-bridge.sh` has recorded the pages, since the bridge is another workspace.
#[ignore = "needs promtool"]
#[test]
fn a_bridge_whose_broker_is_gone() {
    let [healthy, stalled] =
        [include_str!("bridge-healthy.txt"), include_str!("bridge-stalled.txt")]
            .map(|page| Scrape::of_page("bridge", Some(page)));
    Recording::of(&healthy).fires(&[]);
    Recording::of(&healthy).then_for_long(&stalled).fires(&["RingwayBridgeStalled"]);
}

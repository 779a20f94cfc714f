//! Histories as paragraphs, with the verdicts that the checker must give.

mod administration;
mod semantics;
mod sharing;
mod spread;
mod verdicts;

use ringway_checker::verdicts as judge;

/// Checks paragraphs: the words of the first line are the verdicts (or `good`), the rest is the
/// history. The events of a paragraph `given:` begin each history up to the next such paragraph.
fn check(paragraphs: &str) {
    let mut given = "";
    for paragraph in paragraphs.split("\n\n").filter(|text| !text.trim().is_empty()) {
        let paragraph = paragraph.trim();
        let (title, history) = paragraph.split_once('\n').unwrap_or((paragraph, ""));
        let (expected, why) = title.split_once(':').expect("verdicts, then a reason");
        if expected == "given" {
            given = history;
            continue;
        }
        assert!(!history.is_empty(), "{title} has no events");
        let history = format!("{given}\n{history}");
        let found: Vec<String> =
            judge(&history).iter().map(|verdict| format!("{verdict:?}").to_lowercase()).collect();
        let found = if found.is_empty() { "good".to_owned() } else { found.join(" ") };
        assert_eq!(found, expected, "{why}, in this history:\n{history}");
    }
}

//! What `ringway serve` prints about messages that a drain may lose, and those that it has lost.
//!
//! A supervisor may kill the process before the drain is over: `docker stop` does after 10 s. So
//! the messages are listed while there is still time to take them, not only at the end.

use std::cmp::Reverse;
use std::fmt::Write;
use std::time::{Duration, Instant};

use ringway_protocol::name::is_internal;
use ringway_shards::plane::DrainReport;

use crate::failure::{Failure, Outcome};
use crate::logging::notice;

/// Queues that one line names; the others are added up.
const QUEUES_NAMED_MAX: usize = 20;
/// The time between the first line and the second. It doubles with each further line, so that a
/// long drain prints few of them: 2, 6, 14, 30 s after its start.
const FIRST_PAUSE: Duration = Duration::from_secs(2);

/// Prints what would be lost, at the start of a drain and again while it goes on.
pub struct Forecast {
    ends: Instant,
    due: Instant,
    pause: Duration,
}

impl Forecast {
    /// For a drain that starts now and takes at most this long.
    pub fn new(drain: Duration) -> Self {
        let now = Instant::now();
        Self { ends: now + drain, due: now, pause: FIRST_PAUSE }
    }

    /// Prints the queues that hold messages, if it is time to.
    pub fn tell_when_due(&mut self, left_over: impl FnOnce() -> Vec<(String, u64)>) {
        let now = Instant::now();
        if now < self.due {
            return;
        }
        self.due = now + self.pause;
        self.pause *= 2;
        if let Some(queues) = list(of_users(left_over())) {
            let seconds = self.ends.saturating_duration_since(now).as_secs_f64().ceil();
            notice(format_args!(
                "these messages are lost unless consumers acknowledge them within \
                 {seconds} s: {queues}"
            ));
        }
    }
}

/// Leaves out internal queues: reports and answers are of no use after the server has ended.
fn of_users(mut left_over: Vec<(String, u64)>) -> Vec<(String, u64)> {
    left_over.retain(|(queue, _)| !is_internal(queue));
    left_over
}

/// The queues with the most messages first; `None` if there are none.
fn list(mut left_over: Vec<(String, u64)>) -> Option<String> {
    left_over.sort_by_key(|(_, messages)| Reverse(*messages));
    let (named, others) = left_over.split_at(left_over.len().min(QUEUES_NAMED_MAX));
    let named: Vec<_> = named.iter().map(|(queue, count)| format!("{count} in {queue}")).collect();
    let mut text = named.join(", ");
    if !others.is_empty() {
        let messages: u64 = others.iter().map(|(_, messages)| messages).sum();
        let _ = write!(text, ", {messages} in {} other queues", others.len());
    }
    (!text.is_empty()).then_some(text)
}

/// Prints what was left over, by queue, or else `otherwise`.
pub fn farewell(report: &DrainReport, otherwise: &str, strict: bool) -> Outcome {
    let left_over = of_users(report.left_over.clone());
    if left_over.is_empty() {
        notice(format_args!("drained, {otherwise}"));
        return Ok(());
    }
    for (queue, messages) in &left_over {
        notice(format_args!("lost with the process: {messages} messages of {queue}"));
    }
    let total: u64 = left_over.iter().map(|(_, messages)| messages).sum();
    let sentence = format!("the drain left {total} messages behind");
    if strict {
        return Err(Failure::failed(sentence, "take them before, or give --drain more time"));
    }
    notice(sentence);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_queues_are_named_and_the_others_added_up() {
        assert_eq!(list(Vec::new()), None);
        let queues = |count: u64| (1..=count).map(|number| (format!("q{number}"), number));
        assert_eq!(list(queues(2).collect()).as_deref(), Some("2 in q2, 1 in q1"));
        let many = list(queues(22).collect()).expect("messages");
        assert!(many.starts_with("22 in q22, ") && many.ends_with(", 3 in 2 other queues"));
    }
}

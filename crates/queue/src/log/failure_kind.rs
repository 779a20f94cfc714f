//! Groups dead letters by their task and their kind of error.

use ringway_protocol::Record;
use ringway_protocol::record::TASK;
use ringway_workflows::task_of_call;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::dead_letter::{DEAD_LETTER_HEADERS, ERROR_HEADER};

/// Characters of a task, of a kind and of an error in lists.
const TASK_MAX: usize = 255;
const KIND_MAX: usize = 80;
const ERROR_MAX: usize = 200;

/// Why a message has become a dead letter.
pub(crate) struct FailureKind {
    pub task: String,
    pub kind: String,
    pub error: String,
}

impl FailureKind {
    pub fn of(letter: &Record<'_>) -> Self {
        let error = letter.header(ERROR_HEADER).or(letter.header(DEAD_LETTER_HEADERS[0]));
        let error = String::from_utf8_lossy(error.unwrap_or_default());
        let task = task_of(letter).unwrap_or_default().chars().take(TASK_MAX).collect();
        Self { task, kind: kind_of(&error), error: error.chars().take(ERROR_MAX).collect() }
    }

    /// Returns the id of its group, which is the same on each server.
    pub fn group(&self) -> String {
        let hash = xxh3_64_with_seed(self.kind.as_bytes(), xxh3_64(self.task.as_bytes()));
        format!("{:012x}", hash >> 16)
    }
}

/// Returns the task that a job names in its header, or else in its payload.
pub(crate) fn task_of(job: &Record<'_>) -> Option<String> {
    let named = job.header(TASK).map(|task| String::from_utf8_lossy(task).into_owned());
    named.or_else(|| task_of_call(job.payload))
}

/// Returns the class of an exception, or else the first line without the words that vary.
fn kind_of(error: &str) -> String {
    let line = error.trim_start().lines().next().unwrap_or_default();
    let head = line.split(": ").next().unwrap_or_default();
    let is_name = head.chars().all(|it| it.is_alphanumeric() || "._".contains(it));
    let is_general = ["Error", "Exception", "RuntimeError"].contains(&head);
    if is_name && head.contains(char::is_uppercase) && !is_general {
        return head.chars().take(KIND_MAX).collect();
    }
    let varies = |word: &str| {
        word.contains(|it: char| it.is_ascii_digit() || "@/\"".contains(it))
            || word.starts_with('\'')
    };
    let is_label = |it: &str| ["http", "status", "code"].contains(&&*it.to_lowercase());
    let pairs = [""].into_iter().chain(line.split_whitespace()).zip(line.split_whitespace());
    let stays = |before, word: &str| !varies(word) || word.len() <= 4 && is_label(before);
    let mut words =
        Vec::from_iter(pairs.map(|(before, it)| if stays(before, it) { it } else { "*" }));
    words.dedup();
    words.join(" ").chars().take(KIND_MAX).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn errors_that_differ_in_their_values_have_one_kind() {
        for (error, kind) in [
            ("KeyError: 'ann'", "KeyError"),
            ("requests.ConnectTimeout: no answer\nmore", "requests.ConnectTimeout"),
            ("dial tcp 10.0.0.7:25: connection refused", "dial tcp * connection refused"),
            (
                "RuntimeError: order 17 of a@b can't be paid",
                "RuntimeError: order * of * can't be paid",
            ),
            ("panic: no card", "panic: no card"),
            ("HTTP 503 for order 404", "HTTP 503 for order *"),
            ("", ""),
        ] {
            assert_eq!(super::kind_of(error), kind);
        }
    }
}

//! The callers that have left, and the calls that were withdrawn. The stores of a shard share them.

use std::collections::BTreeMap;

use ringway_protocol::record::{CORRELATION, REPLY_TO};
use ringway_protocol::{QueueId, Record};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::limits::DEPARTURES_MAX;

/// A hash that stands for a caller, or for one call if it is odd.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Mark(pub u64);

impl Mark {
    pub(crate) fn of_caller(reply_queue: &[u8]) -> Self {
        Self(xxh3_64(reply_queue) & !1)
    }

    pub(crate) fn of_call(reply_queue: &[u8], correlation: &[u8]) -> Self {
        Self(xxh3_64_with_seed(correlation, xxh3_64(reply_queue)) | 1)
    }

    /// Returns both marks of a message, if it is a call.
    pub(crate) fn of_message(message: &Record<'_>) -> Option<[Self; 2]> {
        let (queue, correlation) = (message.header(REPLY_TO)?, message.header(CORRELATION)?);
        Some([Self::of_caller(queue), Self::of_call(queue, correlation)])
    }
}

/// For each mark, the time of the latest put that it concerns. When `recent` is full, it replaces
/// `older`.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    recent: BTreeMap<Mark, u64>,
    older: BTreeMap<Mark, u64>,
}

impl Departures {
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }

    /// A caller may return and call again, while a withdrawn call may not have been stored yet.
    pub fn note(&mut self, mark: Mark, now_ms: u64) {
        if self.recent.len() >= DEPARTURES_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(mark, if mark.0 & 1 == 0 { now_ms } else { u64::MAX });
    }

    /// Returns true if a message is a call for which its caller no longer waits.
    pub fn concern(&self, message: &Record<'_>, put_ms: impl Fn() -> u64) -> bool {
        Mark::of_message(message).into_iter().flatten().any(|mark| {
            let until_ms = self.recent.get(&mark).or_else(|| self.older.get(&mark));
            until_ms.is_some_and(|until_ms| put_ms() <= *until_ms)
        })
    }
}

/// A caller whose reply queue has lost a consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Absence {
    pub queue: QueueId,
    pub mark: Mark,
    /// When it has left, unless it has returned by then.
    pub until_ns: u64,
    /// The messages that the reply queue had delivered.
    pub takes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_protocol::{Attribute, record};

    #[test]
    fn the_oldest_departures_are_forgotten() {
        let (mut departures, mut bytes) = (Departures::default(), Vec::new());
        let headers = [(REPLY_TO, &b"replies"[..]), (CORRELATION, b"7")];
        let headers = headers.map(|(name, value)| Attribute::Header { name, value });
        record::write(&mut bytes, &headers, b"");
        let (call, _) = record::first(&bytes).unwrap();
        departures.note(Mark::of_caller(b"replies"), 100);
        assert!(!departures.concern(&call, || 101), "the caller has returned");
        for (others, is_known) in [(0..DEPARTURES_MAX, true), (DEPARTURES_MAX..20_000, false)] {
            others.for_each(|other| departures.note(Mark(other as u64), 100));
            assert_eq!(departures.concern(&call, || 100), is_known);
        }
    }
}

//! Writes a dead letter: the original message with headers that tell why it became one, and how
//! often, where and when it was delivered.

use std::borrow::Cow;

use ringway_protocol::limits::{ATTRIBUTES_BYTES_MAX, DEAD_LETTER_BYTES_MAX};
use ringway_protocol::record::RECORD_HEADER_BYTES;
use ringway_protocol::request::Failed;
use ringway_protocol::{Attribute, Record, record};

use super::piece::{Piece, short_ms};
use crate::clock::Now;

/// The header with the name of the queue from which a message was moved.
pub const QUEUE_HEADER: &str = "ringway-queue";
/// The header with the name of the group for which a message became a dead letter.
pub const GROUP_HEADER: &str = "ringway-group";
/// The header with the time at which the message died.
pub const DIED_HEADER: &str = "ringway-last-ms";

/// The headers of a dead letter, the most important first.
pub const DEAD_LETTER_HEADERS: [&str; 7] = [
    "ringway-reason",
    "ringway-deliveries",
    QUEUE_HEADER,
    "ringway-sequence",
    GROUP_HEADER,
    "ringway-first-ms",
    DIED_HEADER,
];
/// The header with the error.
pub(crate) const ERROR_HEADER: &str = "ringway-error";
/// The headers with the pieces of the traceback.
const TRACEBACK_HEADERS: [&str; 3] =
    ["ringway-traceback", "ringway-traceback-2", "ringway-traceback-3"];
/// Maximum bytes of the value of an error or traceback header.
const VALUE_BYTES_MAX: usize = 1_000;
/// Maximum bytes of an error or traceback header besides its value. This includes the bytes that a
/// piece may lose because it must end at a character boundary.
const HEADER_BYTES: usize = 28;
/// Replaces the middle of a text that is too long.
const GAP: &str = " [...] ";

/// Why a message became a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// It reached the limit of deliveries.
    Deliveries,
    /// Its time to live ended.
    Expired,
    /// The consumer rejected the message, without a retry.
    Rejected,
    /// It is a step that has returned from the dead letters, and waits for its workflow to accept
    /// it. It becomes no dead letter again.
    Replayed,
}

impl Reason {
    /// Returns the reason for which `reason as u8` is `number`.
    pub fn from_number(number: u8) -> Option<Self> {
        [Reason::Deliveries, Reason::Expired, Reason::Rejected, Reason::Replayed]
            .get(usize::from(number))
            .copied()
    }

    fn as_str(self) -> &'static str {
        match self {
            Reason::Deliveries => "deliveries",
            Reason::Expired => "expired",
            Reason::Rejected => "rejected",
            Reason::Replayed => "replayed",
        }
    }
}

/// A message that becomes a dead letter, and the data for its headers.
pub struct DeadLetter<'a> {
    pub reason: Reason,
    pub queue: &'a str,
    pub group: &'a str,
    pub message: &'a Piece,
    /// When the message was put, in milliseconds of the monotonic clock.
    pub put_ms: u64,
    /// When it has died, by the wall clock.
    pub died_ms: u64,
    pub now: Now,
}

impl DeadLetter<'_> {
    /// Appends the message's record to `dead_letters`, with the headers before its own attributes.
    /// If there is not enough room for all headers, the last ones are left out. The error gets the
    /// room that remains.
    ///
    /// Attributes that have already taken effect are left out as well: a dead letter must not be
    /// delayed, expire, or count as a duplicate in the dead-letter queue.
    pub fn write(&self, record: &[u8], error: Option<&LastError>, dead_letters: &mut Vec<u8>) {
        let (record, rest) = record::first(record).expect("a stored record is whole");
        debug_assert!(rest.is_empty(), "one message");
        let start = dead_letters.len();
        dead_letters.extend_from_slice(&[0; RECORD_HEADER_BYTES]);
        let attributes = dead_letters.len();
        let ends = self.write_headers(dead_letters);
        kept(&record).for_each(|attribute| attribute.encode(dead_letters));
        let room = ATTRIBUTES_BYTES_MAX + DEAD_LETTER_BYTES_MAX;
        let mut written = ends.len();
        while dead_letters.len() - attributes > room && written > 0 {
            let from = if written == 1 { attributes } else { ends[written - 2] };
            dead_letters.drain(from..ends[written - 1]);
            written -= 1;
        }
        if let Some(error) = error.filter(|_| written == ends.len()) {
            let mut headers = Vec::new();
            error.write(room - (dead_letters.len() - attributes), &mut headers);
            dead_letters.splice(ends[written - 1]..ends[written - 1], headers);
        }
        let attributes = dead_letters.len() - attributes;
        dead_letters.extend_from_slice(record.payload);
        let length = (dead_letters.len() - start - RECORD_HEADER_BYTES) as u32;
        dead_letters[start..start + 4].copy_from_slice(&length.to_le_bytes());
        dead_letters[start + 4..start + 6].copy_from_slice(&(attributes as u16).to_le_bytes());
    }

    /// Appends all headers, and returns the offset at which each one ends.
    fn write_headers(&self, dead_letters: &mut Vec<u8>) -> [usize; DEAD_LETTER_HEADERS.len()] {
        let [mut deliveries, mut sequence, mut first_ms, mut last_ms] = [[0; 20]; 4];
        let first = self.first_ms();
        // In the order of `DEAD_LETTER_HEADERS`.
        let values: [&[u8]; DEAD_LETTER_HEADERS.len()] = [
            self.reason.as_str().as_bytes(),
            decimal(self.message.deliveries.into(), &mut deliveries),
            self.queue.as_bytes(),
            decimal(self.message.sequence, &mut sequence),
            self.group.as_bytes(),
            first.map_or(&[], |first| decimal(first, &mut first_ms)),
            decimal(self.died_ms, &mut last_ms),
        ];
        let mut names = DEAD_LETTER_HEADERS.iter();
        values.map(|value| {
            let name = names.next().expect("there are as many values as names");
            if !value.is_empty() {
                Attribute::Header { name, value }.encode(dead_letters);
            }
            dead_letters.len()
        })
    }

    /// Returns when the message was first delivered, by the current wall clock, in milliseconds.
    /// Returns `None` if it was never delivered or is older than about 49 days, because a piece
    /// stores only the low 32 bits of this time.
    fn first_ms(&self) -> Option<u64> {
        let age_ms = self.now.ms().saturating_sub(self.put_ms);
        if self.message.deliveries == 0 || age_ms > u64::from(u32::MAX) {
            return None;
        }
        let ago_ms = short_ms(self.now).wrapping_sub(self.message.first_ms);
        Some(self.now.wall_ms.saturating_sub(ago_ms.into()))
    }
}

/// What the headers of a dead letter say about one of its deaths. A message with many headers of
/// its own has no room for all of these.
#[derive(Clone, Copy, Default, Debug)]
pub struct Death<'a> {
    pub queue: Option<&'a str>,
    pub group: Option<&'a str>,
    pub died_ms: Option<u64>,
}

/// Returns true for the header with which those of a death begin.
pub fn begins_death(name: &str) -> bool {
    name == DEAD_LETTER_HEADERS[0]
}

/// Returns the deaths of a message, the last one first. There is at least one, which may be empty.
pub fn deaths<'a>(record: &Record<'a>) -> impl Iterator<Item = Death<'a>> {
    let mut headers = record.headers();
    let (mut has_begun, mut has_ended) = (false, false);
    std::iter::from_fn(move || {
        let mut death = (!has_ended).then(Death::default)?;
        for (name, value) in headers.by_ref() {
            let text = || str::from_utf8(value).ok();
            match name {
                QUEUE_HEADER => death.queue = death.queue.or_else(text),
                GROUP_HEADER => death.group = death.group.or_else(text),
                DIED_HEADER => death.died_ms = death.died_ms.or_else(|| text()?.parse().ok()),
                _ if begins_death(name) && std::mem::replace(&mut has_begun, true) => {
                    return Some(death);
                }
                _ => {}
            }
        }
        has_ended = true;
        Some(death)
    })
}

/// Returns the attributes that the dead letter keeps.
fn kept<'a>(record: &Record<'a>) -> impl Iterator<Item = Attribute<'a>> {
    record.attributes_of_copy().filter(|it| {
        !matches!(it, Attribute::DelayMs(_) | Attribute::AtMs(_) | Attribute::TimeToLiveMs(_))
    })
}

/// Writes a number as decimal digits.
pub(crate) fn decimal(mut number: u64, digits: &mut [u8; 20]) -> &[u8] {
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return &digits[at..];
        }
    }
}

impl Reason {
    /// Returns the error of a message that dies after so many deliveries, if no worker has one.
    pub(crate) fn error(self, deliveries: u32) -> String {
        match (self, deliveries) {
            (Self::Rejected, _) => "a worker rejected it".to_owned(),
            (Self::Expired, _) => "its time to live has ended".to_owned(),
            (_, 1) => "a worker got it, and did not acknowledge it".to_owned(),
            (_, deliveries) => format!("{deliveries} workers got it, and none acknowledged it"),
        }
    }
}

/// The error with which a job has failed for the last time. It is empty if no worker reported one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LastError {
    error: Box<str>,
    traceback: Box<str>,
}

impl LastError {
    /// Copies as much of an error as fits into a dead letter.
    pub(crate) fn new(error: &str, traceback: &str) -> Self {
        let traceback = shortened(traceback, TRACEBACK_HEADERS.len() * (VALUE_BYTES_MAX - 3));
        Self { error: shortened(error, VALUE_BYTES_MAX).into(), traceback: traceback.into() }
    }

    pub(crate) fn traceback(&self) -> &str {
        &self.traceback
    }

    /// Returns the error without its traceback.
    pub fn sentence(&self) -> &str {
        &self.error
    }

    /// Returns the error of a failed job.
    pub fn of(failed: &Failed<'_>) -> Self {
        Self::new(failed.error, failed.traceback)
    }

    /// Returns true for the names of the headers that [`LastError::write`] appends.
    pub fn is_header(name: &str) -> bool {
        name == ERROR_HEADER || TRACEBACK_HEADERS.contains(&name)
    }

    /// Appends the headers, shortened to `room` bytes in all.
    pub fn write(&self, room: usize, out: &mut Vec<u8>) {
        let error = shortened(&self.error, room.saturating_sub(HEADER_BYTES));
        let room = room.saturating_sub(error.len() + (1 + TRACEBACK_HEADERS.len()) * HEADER_BYTES);
        let traceback = shortened(&self.traceback, room);
        let mut rest = &*traceback;
        let pieces = TRACEBACK_HEADERS.map(|name| {
            let piece;
            (piece, rest) = rest.split_at(rest.floor_char_boundary(VALUE_BYTES_MAX));
            (name, piece)
        });
        for (name, value) in [(ERROR_HEADER, &*error)].into_iter().chain(pieces) {
            if !value.is_empty() {
                Attribute::Header { name, value: value.as_bytes() }.encode(out);
            }
        }
    }
}

/// Shortens a text to at most `bytes`. A text that is too long keeps its beginning and its end,
/// which say most about an error.
pub fn shortened(text: &str, bytes: usize) -> Cow<'_, str> {
    if text.len() <= bytes {
        return text.into();
    }
    let Some(kept) = bytes.checked_sub(GAP.len()) else { return "".into() };
    let beginning = &text[..text.floor_char_boundary(kept / 3)];
    let end = &text[text.ceil_char_boundary(text.len() - (kept - beginning.len()))..];
    format!("{beginning}{GAP}{end}").into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringway_protocol::Records;

    use super::*;

    const NOW: Now = Now { ns: 5_000_000_000, wall_ms: 1_000_005_000 };
    const PAGE: &str =
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/protocol-reference.md"));

    #[test]
    fn the_headers_are_those_of_the_page() {
        let names =
            PAGE.split('\n').filter_map(|row| row.strip_prefix("| `ringway-")?.split('`').next());
        let documented: Vec<String> = names.map(|name| format!("ringway-{name}")).collect();
        let (always, others) = documented.split_at(DEAD_LETTER_HEADERS.len());
        assert_eq!(always, DEAD_LETTER_HEADERS);
        assert!(others.iter().all(|name| LastError::is_header(name)), "{others:?}");
    }

    fn piece(deliveries: u32, first_ms: u32) -> Piece {
        Piece { deliveries, first_ms, ..Piece::unseen(42, 0, 0, 1) }
    }

    /// Returns the headers of a dead letter and the number of its other attributes.
    fn write(own: &[Attribute<'_>], dead_letter: DeadLetter<'_>) -> (Vec<(String, String)>, usize) {
        let (mut message, mut dead_letters) = (Vec::new(), Vec::new());
        record::write(&mut message, own, b"payload");
        dead_letter.write(&message, None, &mut dead_letters);
        let records = Records::parse(&dead_letters, 1).expect("a valid record");
        let record = records.iter().next().expect("one record");
        assert_eq!(record.payload, b"payload");
        let mut headers = Vec::new();
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        for attribute in record.attributes() {
            if let Attribute::Header { name, value } = attribute
                && name.starts_with("ringway-")
            {
                headers.push((name.trim_start_matches("ringway-").into(), text(value)));
            }
        }
        (headers.clone(), record.attributes().count() - headers.len())
    }

    fn check(dead_letter: DeadLetter<'_>, expected: &[(&str, &str)]) {
        let (headers, _) = write(&[], dead_letter);
        let expected: Vec<_> =
            expected.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        assert_eq!(headers, expected);
    }

    #[test]
    fn a_dead_letter_says_why_how_often_where_and_when() {
        let message = &piece(3, 1_500);
        let (queue, group, put_ms, now) = ("jobs", "audit", 1_000, NOW);
        let reason = Reason::Rejected;
        check(
            DeadLetter { reason, queue, group, message, put_ms, died_ms: now.wall_ms, now },
            &[
                ("reason", "rejected"),
                ("deliveries", "3"),
                ("queue", "jobs"),
                ("sequence", "42"),
                ("group", "audit"),
                ("first-ms", "1000001500"),
                ("last-ms", "1000005000"),
            ],
        );
    }

    #[test]
    fn what_was_never_delivered_or_too_long_ago_names_no_first_time() {
        let old = Now { ns: (1 << 32) * 1_000_000 + NOW.ns, ..NOW };
        for (deliveries, now, known) in [(0, NOW, false), (1, NOW, true), (1, old, false)] {
            let message = &piece(deliveries, 1_500);
            let (queue, group, put_ms) = ("jobs", "audit", 1_000);
            let reason = Reason::Expired;
            let dead_letter =
                DeadLetter { reason, queue, group, message, put_ms, died_ms: now.wall_ms, now };
            let (headers, _) = write(&[], dead_letter);
            let first = headers.iter().any(|(name, _)| name == "first-ms");
            assert_eq!(first, known, "{deliveries} deliveries at {now:?}");
        }
    }

    #[test]
    fn attributes_that_had_their_effect_are_left_out() {
        let own = [
            Attribute::Key(b"key"),
            Attribute::DelayMs(7),
            Attribute::TimeToLiveMs(8),
            Attribute::Priority(3),
            Attribute::DeduplicationId(b"id"),
            Attribute::Header { name: "mine", value: b"kept" },
        ];
        let message = &piece(1, 0);
        let (queue, group, put_ms, now) = ("jobs", "audit", 0, NOW);
        let reason = Reason::Deliveries;
        let (headers, others) = write(
            &own,
            DeadLetter { reason, queue, group, message, put_ms, died_ms: now.wall_ms, now },
        );
        assert_eq!(
            (headers.len(), others),
            (DEAD_LETTER_HEADERS.len() + 1, 3),
            "key, priority and header stay, and the id becomes a header"
        );
    }

    #[test]
    fn a_message_without_room_for_all_headers_keeps_the_most_telling_ones() {
        let message = &Piece { sequence: u64::MAX, ..piece(u32::MAX, 0) };
        let (queue, group) = ("q".repeat(250), "g".repeat(255));
        let value = [7; 1_000];
        for (own, last) in [(4, "last-ms"), (5, "deliveries"), (4, "last-ms")] {
            let own: Vec<_> =
                (0..own).map(|_| Attribute::Header { name: "x", value: &value }).collect();
            let (reason, queue, group) = (Reason::Deliveries, &*queue, &*group);
            let dead_letter = DeadLetter {
                reason,
                queue,
                group,
                message,
                put_ms: 0,
                died_ms: NOW.wall_ms,
                now: NOW,
            };
            let (headers, others) = write(&own, dead_letter);
            assert_eq!(others, own.len(), "its own attributes stay");
            assert_eq!(headers.last().map(|(name, _)| &**name), Some(last));
            assert_eq!(headers[0].0, "reason");
        }
    }

    proptest! {
        #[test]
        fn an_error_fits_any_room_and_keeps_its_end(
            error in "\\PC{0,600}", traceback in "\\PC{0,2000}", room in 0usize..5_000
        ) {
            let (error, traceback) = (format!("{error}!"), format!("{traceback}?"));
            let failed = Failed { error: &error, traceback: &traceback, ..Failed::default() };
            let mut bytes = Vec::new();
            record::write(&mut bytes, &[], b"");
            LastError::of(&failed).write(room, &mut bytes);
            let length = bytes.len() - record::RECORD_HEADER_BYTES;
            prop_assert!(length <= room);
            bytes[..4].copy_from_slice(&(length as u32).to_le_bytes());
            bytes[4..6].copy_from_slice(&(length as u16).to_le_bytes());
            let record = Records::parse(&bytes, 1).expect("valid").iter().next().expect("one");
            let pieces = TRACEBACK_HEADERS.iter().filter_map(|name| record.header(name));
            let joined = String::from_utf8(pieces.flatten().copied().collect()).expect("text");
            if room >= 1_200 {
                prop_assert!(record.header(ERROR_HEADER).is_some_and(|it| it.ends_with(b"!")));
                prop_assert!(joined == traceback || joined.contains(GAP) && joined.ends_with('?'));
            }
        }
    }
}

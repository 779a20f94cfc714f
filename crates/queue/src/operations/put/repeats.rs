//! Decides whether a put repeats an earlier one, by its deduplication ids or its producer's
//! numbers. A put that has a known id and other [content](crate::log::content) is refused.

use ringway_protocol::record::{self, CHECKSUM, HOLDS, KEEP_EARLIER};
use ringway_protocol::request::Producer;
use ringway_protocol::{Attribute, Code, Record, Records, Rejection, Tags};
use ringway_requests::definition::FIFO_SUFFIX;
use ringway_requests::queues::SENT;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::checksum::crc32c;
use crate::clock::Now;
use crate::log::blobs::Blobs;
use crate::log::changes::Stretch;
use crate::log::content::Content;
use crate::state::dedup::producers::Seen;
use crate::state::dedup::window::Digest;
use crate::state::placements::{Placement, Scratch};
use crate::state::queue::Queue;

const OTHER_MESSAGE: Rejection = Rejection::new(
    Code::Conflict,
    "another message has had this deduplication id: choose a new id, or set keep-earlier to drop \
     this message",
);
const OTHER_BATCH: Rejection = Rejection::new(
    Code::Conflict,
    "the producer has used some of these sequences for another batch: go on after them, or choose \
     another producer",
);
const FORGOTTEN: Rejection = Rejection::new(
    Code::OutOfWindow,
    "the producer's sequence is older than what the queue remembers",
);

/// The first stretch of a remembered answer has the hash of its batch above so many bits.
const OUTCOME_BITS: u32 = 2;

/// A batch that its producer has numbered, as the queue remembers it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Numbered {
    /// The producer, whose id includes the scope if a person may have chosen it.
    pub producer: Producer,
    unscoped_id: u64,
    /// The hash of the contents. Answers from before format 14 have 0.
    hash: u32,
}

impl Numbered {
    pub fn new(producer: Producer, records: Records<'_>) -> Self {
        let scope = records.iter().next().filter(|_| producer.is_chosen());
        let id = producer.id ^ scope.map_or(0, |first| Content::of(&first).scope);
        let add =
            |hash: u64, it: Content| xxh3_64_with_seed(&it.outer.to_le_bytes(), hash ^ it.scope);
        let hash = match records.tags() {
            Tags::NONE => crc32c(records.as_bytes()).into(),
            _ => records.iter().map(|it| Content::of(&it)).fold(0, add),
        };
        let hash = (hash as u32 >> OUTCOME_BITS).max(1);
        Self { producer: Producer { id, ..producer }, unscoped_id: producer.id, hash }
    }

    /// Adds the hash to the answer that is to be remembered.
    pub fn sign(self, answer: &mut [Stretch]) {
        answer[0].what |= self.hash << OUTCOME_BITS;
    }
}

impl Queue {
    /// Returns true if the producer's batch was stored before, and writes the original result to
    /// `answer`.
    pub(super) fn repeats_batch(
        &mut self,
        Numbered { producer, unscoped_id, hash }: Numbered,
        count: u32,
        now: Now,
        answer: &mut Vec<Stretch>,
    ) -> Result<bool, Rejection> {
        let producers = &self.memory().producers;
        let mut look = |id| {
            let seen = producers.look(id, producer.sequence, count, now.ms(), answer);
            (seen, answer.first().map_or(0, |it| it.what >> OUTCOME_BITS))
        };
        // Before format 14, producers had no scope.
        if producer.id != unscoped_id && look(unscoped_id) == (Seen::Repeat, 0) {
            return Ok(true);
        }
        match look(producer.id) {
            (Seen::New, _) => Ok(false),
            (Seen::Repeat, earlier) if earlier == hash || earlier == 0 => Ok(true),
            (Seen::Repeat | Seen::Overlaps, _) => Err(OTHER_BATCH),
            (Seen::OutOfWindow, _) => Err(FORGOTTEN),
        }
    }

    /// Refuses a batch in which a message is placed as the duplicate of another message.
    pub(super) fn check_duplicates(
        &mut self,
        records: Records<'_>,
        now: Now,
        scratch: &Scratch,
    ) -> Result<(), Rejection> {
        if scratch.together.is_some() || scratch.ids.is_empty() {
            return Ok(());
        }
        for (index, record) in records.iter().enumerate() {
            let Some(new) = scratch.ids.digest(index) else { continue };
            let earlier = match scratch.placements[index] {
                Placement::Known(_) => self.memory().window.earlier(new, now.ms()),
                Placement::SameAs(first) => scratch.ids.digest(first),
                _ => None,
            };
            if earlier.is_some_and(|it| it != new && !Digest::may_repeat(&record, it, self.seed))
                && !keeps_earlier(&record)
                && !self.follows_amazon(&record)
            {
                return Err(OTHER_MESSAGE);
            }
        }
        Ok(())
    }

    /// Returns true for a message of SQS, whose deduplication id alone makes it a repeat.
    pub(super) fn follows_amazon(&self, record: &Record<'_>) -> bool {
        self.name.as_str().ends_with(FIFO_SUFFIX) && record.header(SENT).is_some()
    }
}

/// Returns true if a message is to be dropped for an earlier one with its id, whatever that is.
pub(crate) fn keeps_earlier(record: &Record<'_>) -> bool {
    record.header(KEEP_EARLIER).is_some_and(|it| it == b"1" || it.eq_ignore_ascii_case(b"true"))
}

/// Returns the records without the options of their put. A consumer may pass on its headers.
#[cold]
pub(super) fn without_options(records: Records<'_>) -> Vec<u8> {
    rewrite(records, &[KEEP_EARLIER, HOLDS], |_| None)
}

/// Returns the records with the checksums of their blobs, which are thus stored with them.
#[cold]
pub(super) fn with_checksums(records: Records<'_>, blobs: &Blobs) -> Vec<u8> {
    rewrite(records, &[CHECKSUM], |record| {
        let has_id = record.own_id().is_some() || record.deduplication_id().is_some();
        let slot = blobs.find(record.blob().filter(|_| has_id)?.0).ok()?;
        blobs[slot].checksum.map(|it| format!("{it:08x}"))
    })
}

/// Removes these headers from each record, and adds the first one if it has a value.
fn rewrite(
    records: Records<'_>,
    names: &[&str],
    value_of: impl Fn(&Record<'_>) -> Option<String>,
) -> Vec<u8> {
    let (mut bytes, name) = (Vec::new(), names[0]);
    for record in records.iter() {
        let value = value_of(&record);
        let header = value.as_ref().map(|it| Attribute::Header { name, value: it.as_bytes() });
        let others = record
            .attributes()
            .filter(|it| !matches!(it, Attribute::Header { name, .. } if names.contains(name)));
        record::write(&mut bytes, &Vec::from_iter(others.chain(header)), record.payload);
    }
    bytes
}

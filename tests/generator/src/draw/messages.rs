//! Draws messages with their attributes, and the results of jobs.

use ringway_protocol::Attribute as Sent;
use ringway_protocol::record::{self, ATTEMPTS, ID, ON_FAILURE, SESSION, TASK, TENANT, TIMEOUT};

use super::Draw;

/// A put has at most so many bytes of payloads.
const BATCH_BYTES: usize = 500_000;
/// A delay that the drain does not wait for.
const DAY_MS: u64 = 86_400_000;

macro_rules! attributes {
    ($($name:ident),*) => {
        /// What the messages of a run may have.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Attribute { $($name),* }

        impl Attribute {
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

attributes! {
    Key, Delay, LongDelay, At, TimeToLive, Priority, Deduplication, Producer, Blob, Header, Id,
    Tenant, Task, Session, Attempts, Timeout, OnFailure, Caller, DiedIn
}

impl Draw<'_> {
    /// Returns the records of a put, and their number.
    pub(super) fn records(&mut self) -> (Vec<u8>, u32) {
        let (mut bytes, mut count) = (Vec::new(), 0);
        // Most batches are alike, since one message that does not suit the queue refuses all.
        let mut attributes = self.plan.attributes.clone();
        attributes.retain(|_| !self.chance.once_in(3));
        for _ in 0..self.count() {
            let is_mixed = self.chance.once_in(8);
            let own = attributes.iter().filter(|_| !is_mixed || self.chance.once_in(2));
            let own = Vec::from_iter(own.copied());
            let labels = Vec::from_iter(own.iter().map(|_| self.label()));
            let mut sent = Vec::new();
            own.iter().zip(&labels).for_each(|(it, label)| self.attribute(*it, label, &mut sent));
            record::write(&mut bytes, &sent, &self.filler(self.plan.payload_bytes_max));
            count += 1;
            if bytes.len() > BATCH_BYTES {
                break;
            }
        }
        (bytes, count)
    }

    fn attribute<'a>(&mut self, attribute: Attribute, label: &'a str, all: &mut Vec<Sent<'a>>) {
        let (label, short_ms) = (label.as_bytes(), u64::from(self.short_ms()));
        let header = |name, value| Sent::Header { name, value };
        let is_timed = all.iter().any(|it| matches!(it, Sent::DelayMs(_) | Sent::AtMs(_)));
        let one = match attribute {
            Attribute::Delay | Attribute::LongDelay | Attribute::At if is_timed => return,
            Attribute::Producer => return,
            Attribute::Blob | Attribute::DiedIn if !self.chance.once_in(8) => return,
            Attribute::Key => Sent::Key(label),
            Attribute::Delay => Sent::DelayMs(short_ms),
            Attribute::LongDelay => Sent::DelayMs(DAY_MS),
            Attribute::At => Sent::AtMs(self.wall_ms + short_ms - 2),
            Attribute::TimeToLive => Sent::TimeToLiveMs(self.chance.pick(&[short_ms, DAY_MS])),
            Attribute::Priority => Sent::Priority(self.chance.pick(&[0, 1, 7])),
            Attribute::Deduplication | Attribute::Id => {
                // Payloads seldom repeat, so half of the ids let their puts be duplicates anyway.
                let keeps = label.last().is_some_and(|it| it % 2 == 0);
                all.extend(keeps.then(|| header(record::KEEP_EARLIER, b"1")));
                // Some of the others come from a worker, which may or may not hold that message.
                let held: [(u8, &[u8]); _] =
                    [(b'1', b"0 a"), (b'3', b"1 #4294967296"), (b'5', b"2 b"), (b'7', b"x y")];
                let held = held.into_iter().find(|it| label.last() == Some(&it.0));
                all.extend(held.map(|it| header(record::HOLDS, it.1)));
                match attribute {
                    Attribute::Id => header(ID, label),
                    _ => Sent::DeduplicationId(label),
                }
            }
            Attribute::Blob => {
                let (_, id, length) = self.blob();
                Sent::Blob { id, length }
            }
            Attribute::Header => header("colour", label),
            Attribute::Tenant => header(TENANT, label),
            Attribute::Task => header(TASK, self.chance.pick(&[b"t0", b"t1"])),
            Attribute::Session => header(SESSION, label),
            Attribute::Attempts => header(ATTEMPTS, self.chance.pick(&[b"1", b"3"])),
            Attribute::Timeout => header(TIMEOUT, b"20"),
            Attribute::OnFailure => header(ON_FAILURE, b"t1"),
            Attribute::DiedIn => header("ringway-queue", self.name().as_bytes()),
            Attribute::Caller => {
                all.push(header(record::CORRELATION, label));
                all.extend(self.maybe(|_| header(record::PARTS, b"1")));
                header(record::REPLY_TO, self.name().as_bytes())
            }
        };
        all.push(one);
    }

    /// Returns a text with up to so many bytes, and often with all of them.
    pub(super) fn text(&mut self, most: usize) -> String {
        "7".repeat(self.maybe(|it| it.chance.magnitude(most)).unwrap_or(most))
    }

    fn filler(&mut self, most: usize) -> Vec<u8> {
        let unusual = [&b""[..], b"\xff\x00", br#"{"task":"t0"}"#, b"s1", b"[1,2]"];
        let unusual = self.rarely(|it| it.chance.pick(&unusual).to_vec());
        unusual.unwrap_or_else(|| self.text(most).into())
    }

    pub(super) fn result(&mut self, needs_list: bool) -> Vec<u8> {
        match needs_list && !self.chance.once_in(10) {
            true => format!("{:?}", Vec::from_iter(0..self.count())).into(),
            false => self.filler(self.plan.result_bytes_max),
        }
    }
}

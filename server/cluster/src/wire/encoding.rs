//! The bytes of an envelope on a connection: its length (u32, little-endian), its fields, and a
//! checksum. That of TCP is too weak for what a follower stores.
//!
//! The leader sends the same entries to each follower. Their sections are not copied here, and the
//! body precedes the fields that name the recipient, so that one checksum of them serves all.

use super::{Body, Entry, Envelope, Raft, Share};
use bytes::{BufMut, Bytes, BytesMut};
use prost::{Message, length_delimiter_len};
use ringway_shards::storage::checksum::{crc32c, crc32c_append};
use std::io;
use std::mem::take;

/// The key of the field 15,000 with the type `fixed32`. It ends an envelope, and has the CRC-32C of
/// the bytes between the length and itself.
const CHECKSUM_KEY: [u8; 3] = [0xc5, 0xa9, 0x07];
/// Bytes of this field.
const CHECKSUM_BYTES: usize = CHECKSUM_KEY.len() + 4;
/// Shorter sections are copied, which costs less than another piece.
const SHARED_BYTES_MIN: usize = 1 << 10;
/// Checksums that an encoder keeps: those of all entries that a follower usually gets at once.
const KNOWN_MAX: usize = 64;

/// The tags of the fields that contain sections.
const RAFT_IN_ENVELOPE: u32 = 8;
const SHARE_IN_ENVELOPE: u32 = 17;
const ENTRY_IN_RAFT: u32 = 10;
const SECTIONS_IN_ENTRY: u32 = 2;
const SECTIONS_IN_SHARE: u32 = 4;

/// The field with the checksum. The hosts of earlier versions neither send nor know it.
#[derive(prost::Message)]
struct Trailer {
    #[prost(fixed32, optional, tag = 15_000)]
    checksum: Option<u32>,
}

/// Encodes envelopes that are sent at the same time. It refers to their sections.
#[derive(Default)]
pub(crate) struct Encoder {
    /// The pieces of the current envelope, and the bytes after them.
    pieces: Vec<Bytes>,
    open: BytesMut,
    known: Vec<Known>,
}

/// The checksum that follows from another one and a piece.
struct Known {
    before: u32,
    piece: Bytes,
    after: u32,
}

impl Encoder {
    /// Returns the bytes of an envelope in pieces.
    pub fn encode(&mut self, mut envelope: Envelope) -> Vec<Bytes> {
        let length = envelope.encoded_len() + CHECKSUM_BYTES;
        self.open.reserve(length.min(SHARED_BYTES_MIN) + 4);
        self.open.put_u32_le(length as u32);
        match envelope.body.take() {
            Some(Body::Raft(raft)) => self.add_raft(raft),
            Some(Body::Share(share)) => self.add_share(share),
            body => self.add(&Envelope { body, ..Envelope::default() }),
        }
        self.add(&envelope);
        let checksum = self.checksum();
        self.open.extend(CHECKSUM_KEY.into_iter().chain(checksum.to_le_bytes()));
        self.pieces.push(self.open.split().freeze());
        take(&mut self.pieces)
    }

    fn add_raft(&mut self, mut raft: Raft) {
        self.begin_field(RAFT_IN_ENVELOPE, raft.encoded_len());
        let entries = take(&mut raft.entries);
        self.add(&raft);
        for entry in entries {
            self.begin_field(ENTRY_IN_RAFT, entry.encoded_len());
            let Entry { term, sections, roster } = entry;
            self.add(&Entry { term, roster, sections: Bytes::new() });
            if !sections.is_empty() {
                self.add_sections(SECTIONS_IN_ENTRY, sections);
            }
        }
    }

    fn add_share(&mut self, mut share: Share) {
        self.begin_field(SHARE_IN_ENVELOPE, share.encoded_len());
        let sections = share.sections.take();
        self.add(&share);
        sections.into_iter().for_each(|it| self.add_sections(SECTIONS_IN_SHARE, it));
    }

    fn add_sections(&mut self, tag: u32, sections: Bytes) {
        self.begin_field(tag, sections.len());
        if sections.len() < SHARED_BYTES_MIN {
            return self.open.extend_from_slice(&sections);
        }
        self.pieces.extend([self.open.split().freeze(), sections]);
    }

    /// Adds the fields of a message.
    fn add(&mut self, message: &impl Message) {
        message.encode(&mut self.open).expect("the buffer grows");
    }

    /// Adds the key and the length of a field that has bytes or a message.
    fn begin_field(&mut self, tag: u32, length: usize) {
        for number in [(tag << 3 | 2) as usize, length] {
            self.open.reserve(length_delimiter_len(number));
            prost::encode_length_delimiter(number, &mut self.open).expect("it has room");
        }
    }

    /// Returns the checksum of the current envelope so far.
    fn checksum(&mut self) -> u32 {
        let Self { pieces, open, known } = self;
        let (mut checksum, mut skipped) = (0, 4);
        for [fields, piece] in pieces.as_chunks().0 {
            let before = crc32c_append(checksum, &fields[take(&mut skipped)..]);
            let is_same = |it: &&Known| it.before == before && std::ptr::eq(&*it.piece, &**piece);
            checksum = known.iter().find(is_same).map(|it| it.after).unwrap_or_else(|| {
                let after = crc32c_append(before, piece);
                if known.len() < KNOWN_MAX {
                    known.push(Known { before, piece: piece.clone(), after });
                }
                after
            });
        }
        crc32c_append(checksum, &open[skipped..])
    }
}

impl Envelope {
    /// Decodes the bytes after the length, and verifies their checksum if they have one.
    pub(crate) fn decode_checked(bytes: Bytes) -> io::Result<Self> {
        let covered = &bytes[..bytes.len().saturating_sub(CHECKSUM_BYTES)];
        if Trailer::decode(&*bytes)?.checksum.is_some_and(|it| it != crc32c(covered)) {
            return Err(io::Error::other("a message has changed on its way"));
        }
        Ok(Self::decode(bytes)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn append(entries: Vec<Entry>) -> Envelope {
        let body = Some(Body::Raft(Raft { entries, index: 300, ..Raft::default() }));
        Envelope { body, address: "a:1".into(), ..Envelope::default() }
    }

    /// Returns the bytes after the length.
    fn encoded(encoder: &mut Encoder, envelope: &Envelope) -> Vec<u8> {
        let mut bytes = encoder.encode(envelope.clone()).concat();
        let rest = bytes.split_off(4);
        assert_eq!(bytes, (rest.len() as u32).to_le_bytes());
        rest
    }

    #[test]
    fn a_changed_payload_is_refused_and_other_versions_are_understood() {
        let envelope = append(vec![Entry { sections: vec![7; 1_100].into(), ..Entry::default() }]);
        let bytes = encoded(&mut Encoder::default(), &envelope);
        assert_eq!(Envelope::decode(&*bytes).ok().as_ref(), Some(&envelope));
        for whole in [bytes.clone(), envelope.encode_to_vec()] {
            assert_eq!(Envelope::decode_checked(whole.into()).ok().as_ref(), Some(&envelope));
        }
        for bit in 8 * 100..8 * 200 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(Envelope::decode_checked(changed.into()).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn followers_share_the_memory_and_the_checksum_of_sections() {
        let (sections, mut encoder) = (Bytes::from(vec![7; 5_000]), Encoder::default());
        let envelope = append(vec![Entry { sections: sections.clone(), ..Entry::default() }]);
        for to in 1..=4 {
            let pieces = encoder.encode(Envelope { to, ..envelope.clone() });
            assert!(pieces.iter().any(|piece| std::ptr::eq(&**piece, &*sections)));
        }
        assert_eq!(encoder.known.len(), 1);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn any_envelopes_of_one_encoder_are_read_as_they_were_given(
            lengths in vec(prop_oneof![Just(0), 0..300_usize, 1_000..20_000_usize], 1..8),
            sent in vec((0..3_usize, 0..3_u64, any::<bool>()), 1..20),
        ) {
            let entry = |(term, length)| {
                let roster = vec![1; length % 3].into();
                Entry { term, sections: vec![term as u8; length].into(), roster }
            };
            let entries = Vec::from_iter((0..).zip(lengths).map(entry));
            let mut encoder = Encoder::default();
            for (first, to, is_share) in sent {
                let some = entries[first % entries.len()..].to_vec();
                let mut envelope = Envelope { to, ..append(some) };
                if is_share {
                    let sections = entries.get(first).map(|entry| entry.sections.clone());
                    let share = Share { sections, lost: to, ..Share::default() };
                    envelope.body = Some(Body::Share(share));
                }
                let bytes = encoded(&mut encoder, &envelope);
                prop_assert!(Trailer::decode(&*bytes)?.checksum.is_some());
                prop_assert_eq!(Envelope::decode_checked(bytes.into())?, envelope);
            }
        }
    }
}

//! Records and reads a series of single takes or acknowledgements as one change.
//!
//! The log of a cluster has one change for each lease, which all versions can read. These are
//! joined when they are read, which saves most of the work of checkpoints, starts and standbys.

use ringway_protocol::bytes::Reader;
use ringway_protocol::{LeaseId, Rejection};

use super::{Change, Changes, List};
use crate::log::piece::Piece;

/// The bytes of a `Leased` with one piece, and the offsets of its lease and its sequence.
const LEASED_BYTES: usize = 48;
const LEASED_COUNTERS: [usize; 2] = [7, 27];
/// The bytes of an `Acknowledged`, and the offset of its lease.
const ACKNOWLEDGED_BYTES: usize = 13;
const ACKNOWLEDGED_COUNTERS: [usize; 1] = [5];

/// Leases whose ids count up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counted {
    pub first: LeaseId,
    pub count: u32,
}

impl Counted {
    pub const NONE: Self = Self { first: LeaseId::NONE, count: 0 };

    /// Adds a lease. If its id does not follow, returns the earlier leases and begins again.
    #[inline(always)]
    pub fn add(&mut self, lease: LeaseId) -> Option<Self> {
        if lease.0 == self.first.0.wrapping_add(self.count.into()) {
            self.count += 1;
            return None;
        }
        Some(std::mem::replace(self, Self { first: lease, count: 1 }))
    }

    pub(crate) fn ids(self) -> impl Iterator<Item = LeaseId> {
        (0..self.count.into()).map(move |index| LeaseId(self.first.0.wrapping_add(index)))
    }
}

impl Changes {
    /// Records leases of one message each, and removes their messages from the front of `run`.
    #[inline(always)]
    pub fn record_leased(
        &mut self,
        queue: u32,
        group: u16,
        ends_ns: u64,
        leases: Counted,
        run: &mut Piece,
    ) {
        let Some((out, joins)) = self.begin_series(queue, leases) else { return };
        // A change does not say where its messages are in memory, so their bytes do not matter.
        if joins {
            let (lease, messages) = (leases.first, run.split_front(leases.count, 0));
            return Change::LeasedEach { queue, group, lease, ends_ns, messages }.encode(out);
        }
        for lease in leases.ids() {
            let messages = List::Values(&[run.split_front(1, 0)]);
            Change::Leased { queue, group, lease, ends_ns, messages }.encode_inline(out);
        }
    }

    /// Records that all messages of these leases are done.
    #[inline(always)]
    pub fn record_acknowledged(&mut self, queue: u32, leases: Counted) {
        let Some((out, joins)) = self.begin_series(queue, leases) else { return };
        if joins {
            let Counted { first: lease, count } = leases;
            return Change::AcknowledgedEach { queue, lease, count }.encode(out);
        }
        leases.ids().for_each(|lease| Change::Acknowledged { queue, lease }.encode_inline(out));
    }

    /// Returns the buffer for the changes of these leases, and whether they become one change.
    #[inline(always)]
    fn begin_series(&mut self, queue: u32, leases: Counted) -> Option<(&mut Vec<u8>, bool)> {
        let joins = self.joins_series && leases.count > 1;
        if leases.count == 0 { None } else { Some((self.begin(Some(queue))?, joins)) }
    }
}

impl<'a> Change<'a> {
    /// Decodes the next change, together with those that continue it as a series.
    #[inline]
    pub(crate) fn decode_series(reader: &mut Reader<'a>) -> Result<Self, Rejection> {
        let bytes = reader.peek();
        Self::decode(reader)?.with_series(bytes, reader)
    }

    /// Joins a change with those that continue it, which it removes from `reader`. `bytes` begin
    /// with its encoding.
    #[inline(always)]
    pub(crate) fn with_series(
        self,
        bytes: &[u8],
        reader: &mut Reader<'a>,
    ) -> Result<Self, Rejection> {
        match self {
            Self::Leased { queue, group, lease, ends_ns, messages } => {
                let is_one = matches!(messages, List::Written { count: 1, .. });
                let first = messages.iter().next().filter(|it| it.count == 1 && !it.is_settled());
                let Some(first) = first.filter(|_| is_one) else { return Ok(self) };
                let more = repeats::<LEASED_BYTES, _>(bytes, LEASED_COUNTERS);
                reader.bytes(more * LEASED_BYTES)?;
                let messages = Piece { count: 1 + more as u32, ..first };
                Ok(Self::LeasedEach { queue, group, lease, ends_ns, messages })
            }
            Self::Acknowledged { queue, lease } => {
                let more = repeats::<ACKNOWLEDGED_BYTES, _>(bytes, ACKNOWLEDGED_COUNTERS);
                reader.bytes(more * ACKNOWLEDGED_BYTES)?;
                Ok(Self::AcknowledgedEach { queue, lease, count: 1 + more as u32 })
            }
            _ => Ok(self),
        }
    }
}

/// Returns how many changes repeat the first one of `bytes`, except that the u64 at each offset in
/// `counters` counts up.
#[inline(always)]
fn repeats<const BYTES: usize, const N: usize>(bytes: &[u8], counters: [usize; N]) -> usize {
    let number = |bytes: &[u8]| u64::from_le_bytes(*bytes.first_chunk().expect("a whole field"));
    let follows = |[before, next]: [&[u8; BYTES]; 2]| {
        let (mut from, mut is_alike) = (0, true);
        for at in counters {
            is_alike &= before[from..at] == next[from..at]
                && number(&before[at..]).checked_add(1) == Some(number(&next[at..]));
            from = at + size_of::<u64>();
        }
        is_alike && before[from..] == next[from..]
    };
    bytes.as_chunks().0.windows(2).take_while(|pair| follows([&pair[0], &pair[1]])).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lengths of the series among leases with these ids, sequences and deadlines, and
    /// then those among their acknowledgements.
    fn lengths(leases: &[(u64, u64, u64)]) -> Vec<u32> {
        let (mut bytes, mut acks) = (Vec::new(), Vec::new());
        for &(id, sequence, ends_ns) in leases {
            let pieces = [Piece { deliveries: 1, ..Piece::unseen(sequence, 0, 0, 1) }];
            let (lease, messages) = (LeaseId(id), List::Values(&pieces));
            Change::Leased { queue: 3, group: 1, lease, ends_ns, messages }.encode(&mut bytes);
            Change::Acknowledged { queue: 3, lease }.encode(&mut acks);
        }
        bytes.append(&mut acks);
        let mut reader = Reader::new(&bytes);
        Vec::from_iter(std::iter::from_fn(|| match Change::decode_series(&mut reader).ok()? {
            Change::LeasedEach { messages, .. } => Some(messages.count),
            Change::AcknowledgedEach { count, .. } => Some(count),
            other => panic!("{other:?}"),
        }))
    }

    #[test]
    fn a_series_ends_where_any_field_differs() {
        assert_eq!(lengths(&[(255, 7, 9), (256, 8, 9), (257, 9, 9)]), [3, 3]);
        assert_eq!(lengths(&[(1, 7, 9), (2, 8, 9), (4, 9, 9)]), [2, 1, 2, 1]);
        assert_eq!(lengths(&[(1, 7, 9), (2, 9, 9), (3, 10, 9)]), [1, 2, 3]);
        assert_eq!(lengths(&[(1, 7, 9), (2, 8, 10)]), [1, 1, 2]);
    }
}

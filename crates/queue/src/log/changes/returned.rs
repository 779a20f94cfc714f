//! Writes the messages that wait for a retry into a checkpoint as they are packed in memory.
//!
//! The columns of a `Returned` are the sequence, count, deliveries, first delivery and losses of a
//! piece, and for delayed messages also the end of the delay and their *kind*.

use ringway_protocol::Rejection;

use super::Change;
use crate::containers::packed::{Block, Packed, Row};
use crate::containers::slab::NIL;
use crate::log::piece::Piece;

/// The kinds. The number of the reason is added to the last one.
const READY: u64 = 0;
pub(crate) const DELAYED: u64 = 1;
pub(crate) const MAY_EXPIRE: u64 = 2;
pub(crate) const CONDEMNED: u64 = 3;

pub(crate) const COLUMNS: usize = 7;
/// The bytes of a `Ready`, of a `Delayed` or `Condemned`, and of a `Returned` without its rows.
pub(crate) const READY_BYTES: usize = 28;
const DELAYED_BYTES: usize = 37;
const RETURNED_BYTES: usize = 11;

/// Returns the bytes of a block as one change, or as one change for each row if that is shorter.
pub(crate) fn block_bytes<T: Row<N>, const N: usize>(block: &Block<N>) -> usize {
    let each = if T::STORED == COLUMNS { DELAYED_BYTES } else { READY_BYTES };
    (RETURNED_BYTES + block.encoded_bytes(T::STORED)).min(each * block.len())
}

/// Passes the rows of a table on as changes.
pub(crate) fn write_packed<T: Row<N>, const N: usize, E>(
    table: &Packed<T, N>,
    queue: u32,
    group: u16,
    mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut rows = Vec::new();
    for block in table.blocks() {
        rows.clear();
        block.encode(T::STORED, &mut rows);
        if RETURNED_BYTES + rows.len() == block_bytes::<T, N>(block) {
            write(&Change::Returned { queue, group, rows: &rows })?;
        } else {
            unpack(queue, group, &rows).expect("it is whole").iter().try_for_each(&mut write)?;
        }
    }
    Ok(())
}

/// Returns the changes for which a `Returned` stands.
pub(crate) fn unpack(
    queue: u32,
    group: u16,
    rows: &[u8],
) -> Result<Vec<Change<'static>>, Rejection> {
    let change = |[sequence, count, deliveries, first_ms, losses, due_ns, kind]: [u64; COLUMNS]| {
        sequence.checked_add(count)?;
        let columns = [sequence, count, deliveries, first_ms, losses, NIL.into(), 0, 0];
        let messages = Piece::from_columns(columns);
        Some(match kind {
            READY => Change::Ready { queue, group, messages },
            DELAYED | MAY_EXPIRE => {
                Change::Delayed { queue, group, messages, due_ns, may_expire: kind == MAY_EXPIRE }
            }
            _ => {
                let reason = (kind - CONDEMNED).try_into().ok()?;
                Change::Condemned { queue, group, messages, due_ns, reason }
            }
        })
    };
    let changes = Block::decode(rows).and_then(|block| block.rows().map(change).collect());
    changes.ok_or(Rejection::malformed("a change has invalid rows of returned messages"))
}

impl Row<8> for Piece {
    type Key = u64;
    const STORED: usize = 5;

    #[inline(always)]
    fn key(column: impl Fn(usize) -> u64) -> u64 {
        column(0)
    }

    fn to_columns(&self) -> [u64; 8] {
        let Self { sequence, count, deliveries, first_ms, losses, segment, offset, bytes } = *self;
        let mut columns =
            [0, count, deliveries, first_ms, losses, segment, offset, bytes].map(u64::from);
        columns[0] = sequence;
        columns
    }

    fn from_columns([sequence, rest @ ..]: [u64; 8]) -> Self {
        let [count, deliveries, first_ms, losses, segment, offset, bytes] =
            rest.map(|it| it as u32);
        Self { sequence, count, deliveries, first_ms, losses, segment, offset, bytes }
    }

    fn checkpoint_bytes(block: &Block<8>) -> usize {
        block_bytes::<Self, 8>(block)
    }
}

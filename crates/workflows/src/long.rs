//! Payloads of steps that are too long for a message. The results of many items are joined piece by
//! piece while they are stored, so that they are never copied as a whole.

use std::ops::Range;

use crate::instance::Instance;
use crate::results::{CALL_END, append_item, call_start, result_bytes};

/// A piece ends with the item that reaches so many bytes.
const PIECE_BYTES: usize = 128 << 10;

/// The rest of a long payload. [`Workflow::next_piece`](crate::Workflow::next_piece) returns it.
#[derive(Clone, Debug)]
pub struct LongPayload {
    /// The payload has about so many bytes, or more.
    pub bytes_min: u64,
    /// The bytes before the items, the step with its items, and the bytes after them.
    head: Vec<u8>,
    items: (usize, Range<usize>),
    tail: Vec<u8>,
}

impl LongPayload {
    pub(crate) fn whole(head: Vec<u8>) -> Self {
        Self { bytes_min: head.len() as u64, head, items: (0, 0..0), tail: Vec::new() }
    }

    /// Returns the list of the results of a step's items, perhaps as the argument of a task.
    pub(crate) fn join(instance: &Instance, step: usize, task: Option<&str>) -> Self {
        let (mut head, mut tail) = (task.map(call_start).unwrap_or_default(), b"]".to_vec());
        head.push(b'[');
        tail.extend(task.map_or(&[][..], |_| CALL_END));
        let items = (step, 0..instance.steps[step].tasks.len());
        Self { bytes_min: result_bytes(instance, step) as u64, head, items, tail }
    }

    /// Returns true if all pieces were returned.
    pub fn is_empty(&self) -> bool {
        self.head.is_empty() && self.items.1.is_empty()
    }

    pub(crate) fn next_piece(&mut self, instance: &Instance) -> Vec<u8> {
        let (mut piece, (step, items)) = (std::mem::take(&mut self.head), &mut self.items);
        while piece.len() < PIECE_BYTES
            && let Some(item) = items.next()
        {
            piece.extend((item > 0).then_some(b','));
            append_item(&mut piece, &instance.steps[*step].tasks[item]);
        }
        if Range::is_empty(items) {
            piece.append(&mut self.tail);
        }
        piece
    }
}

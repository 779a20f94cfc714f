//! Payloads of steps that are too long for a message. Results are joined piece by piece while they
//! are stored, so that they are never copied as a whole.

use std::collections::VecDeque;
use std::ops::Range;

use crate::instance::Instance;
use crate::results::{CALL_END, append_item, call_start, result_bytes};

/// A piece ends with the item or the result that reaches so many bytes.
const PIECE_BYTES: usize = 128 << 10;

/// The rest of a long payload. [`Workflow::next_piece`](crate::Workflow::next_piece) returns it.
#[derive(Clone, Default, Debug)]
pub struct LongPayload {
    /// The payload has about so many bytes, or more.
    pub bytes_min: u64,
    sources: VecDeque<Source>,
}

#[derive(Clone, Debug)]
enum Source {
    Bytes(Vec<u8>),
    /// The result of a step without items.
    Result(usize),
    /// The results of these items of a step, separated by commas.
    Items(usize, Range<usize>),
}

impl LongPayload {
    /// Returns the list of the results of a step's items, perhaps as the argument of a task.
    pub(crate) fn join(instance: &Instance, step: usize, task: Option<&str>) -> Self {
        let mut payload = Self::default();
        payload.add_bytes(task.map(call_start).unwrap_or_default());
        payload.add_list(instance, step);
        payload.add_bytes(task.map_or(&[][..], |_| CALL_END).to_vec());
        payload
    }

    pub(crate) fn add_bytes(&mut self, bytes: Vec<u8>) {
        self.bytes_min += bytes.len() as u64;
        self.sources.push_back(Source::Bytes(bytes));
    }

    pub(crate) fn add_result(&mut self, instance: &Instance, step: usize) {
        self.bytes_min += result_bytes(instance, step) as u64;
        self.sources.push_back(Source::Result(step));
    }

    pub(crate) fn add_list(&mut self, instance: &Instance, step: usize) {
        self.add_bytes(b"[".into());
        self.bytes_min += result_bytes(instance, step) as u64;
        self.sources.push_back(Source::Items(step, 0..instance.steps[step].tasks.len()));
        self.add_bytes(b"]".into());
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        self.bytes_min += other.bytes_min;
        self.sources.append(&mut other.sources);
    }

    /// Returns true if all pieces were returned.
    pub fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    pub(crate) fn next_piece(&mut self, instance: &Instance) -> Vec<u8> {
        let mut piece = Vec::new();
        while piece.len() < PIECE_BYTES
            && let Some(source) = self.sources.front_mut()
        {
            match source {
                Source::Bytes(bytes) => piece.append(bytes),
                Source::Result(step) => piece.extend(&instance.steps[*step].tasks[0].text),
                Source::Items(step, items) => {
                    if let Some(item) = items.next() {
                        piece.extend((item > 0).then_some(b','));
                        append_item(&mut piece, &instance.steps[*step].tasks[item]);
                        continue;
                    }
                }
            }
            self.sources.pop_front();
        }
        piece
    }
}

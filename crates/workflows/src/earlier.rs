//! The results of earlier steps, as the headers of a step's message. Those for which the record has
//! no room follow its payload, in a [trailer](ringway_protocol::trailer).

use ringway_protocol::limits::{ATTRIBUTE_VALUE_BYTES_MAX, PAYLOAD_BYTES_MAX};
use ringway_protocol::record::RESULT;
use ringway_protocol::trailer::{Entry, TRAILER};

use crate::definition::Definition;
use crate::headers::HEADER_BYTES;
use crate::instance::{Instance, Stage};
use crate::long::LongPayload;
use crate::results::{list_bytes, result};

/// The header with the names of the steps whose results have no header.
pub const OMITTED: &str = "ringway-omitted";
/// Bytes of the lists of results that a message has as headers. With the results of 99 other steps,
/// these fit the default limit of a message.
const LISTS_BYTES_MAX: usize = 8 << 20;
/// The room that is kept for the headers [`OMITTED`] and [`TRAILER`].
const KEPT_BYTES: usize = 2 * HEADER_BYTES + ATTRIBUTE_VALUE_BYTES_MAX + TRAILER.len() + 10;

/// The results that a message has.
#[derive(Default)]
pub struct Earlier {
    pub headers: Vec<(String, Vec<u8>)>,
    pub trailer: LongPayload,
    pub trailer_bytes: usize,
}

impl Earlier {
    /// Returns the results for a step, whose record has so much room for further headers.
    pub fn of(
        of @ (definition, instance): (&Definition, &Instance),
        at: usize,
        room: usize,
    ) -> Result<Self, String> {
        let (step, mut earlier) = (&definition.steps[at], Self::default());
        let (mut room, mut omitted) = (room.saturating_sub(KEPT_BYTES), Vec::new());
        // Each item has a copy of them.
        let is_multiplied = step.each.is_some() && !step.lists_results;
        let mut list_room = if is_multiplied { PAYLOAD_BYTES_MAX } else { LISTS_BYTES_MAX };
        let done = step.results.iter().filter(|from| instance.steps[**from].stage == Stage::Done);
        for from in done.copied() {
            let source = &definition.steps[from];
            let name = [RESULT, &source.name].concat();
            let most = (ATTRIBUTE_VALUE_BYTES_MAX - 1).min(room.saturating_sub(HEADER_BYTES));
            if let Some(value) = most.checked_sub(name.len()).and_then(|it| result(of, from, it)) {
                room -= HEADER_BYTES + name.len() + value.len();
                earlier.headers.push((name, value.into_owned()));
            } else if !step.lists_results && [step.input, step.each].contains(&Some(from)) {
                omitted.push(&*source.name);
            } else if source.each.is_none() {
                earlier.begin_entry(&name, instance.steps[from].tasks[0].text.len());
                earlier.trailer.add_result(instance, from);
            } else if let Some(bytes) = list_bytes(instance, from, list_room) {
                list_room -= bytes;
                earlier.begin_entry(&name, bytes);
                earlier.trailer.add_list(instance, from);
            } else if step.lists_results {
                let name = &source.name;
                return Err(format!(
                    "the results of '{name}' exceed 8 MiB: pass them with input = \"{name}\""
                ));
            } else {
                omitted.push(&*source.name);
            }
        }
        if !omitted.is_empty() {
            let mut names = omitted.join(",").into_bytes();
            names.truncate(ATTRIBUTE_VALUE_BYTES_MAX - 1 - OMITTED.len());
            earlier.headers.push((OMITTED.to_owned(), names));
        }
        if earlier.trailer_bytes > 0 {
            earlier.headers.push((TRAILER.to_owned(), earlier.trailer_bytes.to_string().into()));
        }
        Ok(earlier)
    }

    fn begin_entry(&mut self, name: &str, value_bytes: usize) {
        let mut start = Vec::new();
        Entry::begin(&mut start, name, "Binary", value_bytes);
        self.trailer_bytes += start.len() + value_bytes;
        self.trailer.add_bytes(start);
    }
}

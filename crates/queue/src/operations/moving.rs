//! Rewrites the headers of a message that moves. `select` takes it out of its old queue.

pub(crate) mod select;

use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::{Attribute, QueueId, Record, Rejection, record};

use crate::log::dead_letter::{DEAD_LETTER_HEADERS, LastError, QUEUE_HEADER, begins_death};
use crate::store::Store;

impl Store {
    /// Returns the queue whose dead letters this queue receives.
    pub fn base_of(&self, dead_letters: QueueId) -> Result<QueueId, Rejection> {
        let base = self.name(dead_letters)?.strip_suffix(DEAD_LETTER_SUFFIX).unwrap_or_default();
        self.catalog.open(base)
    }
}

/// How a message is moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Return {
    /// Whether to remove the headers that made the message a dead letter.
    pub redrive: bool,
    /// Whether the target is the queue that the message came from. It may have been renamed since.
    pub to_origin: bool,
}

/// Returns the name of the queue in which a dead letter has died last, according to its header.
pub fn named_queue<'a>(record: &Record<'a>) -> Option<&'a str> {
    record.header(QUEUE_HEADER).and_then(|name| str::from_utf8(name).ok())
}

/// Appends a moved message to `out` in the form that its target queue stores: without delay, due
/// time and deduplication id, and without the headers of its last `undone` deaths. All other
/// headers are kept, even if their names are reserved for the server, because the sender may have
/// set them: for example, one says where to send a reply.
pub(crate) fn rewrite(record: &Record<'_>, undone: usize, out: &mut Vec<u8>) {
    let mut deaths = 0;
    let is_kept = |attribute: &Attribute<'_>| match attribute {
        Attribute::DelayMs(_) | Attribute::AtMs(_) => false,
        Attribute::Header { name, .. } if undone > 0 => {
            deaths += usize::from(begins_death(name));
            deaths > undone || !DEAD_LETTER_HEADERS.contains(name) && !LastError::is_header(name)
        }
        _ => true,
    };
    let attributes: Vec<_> = record.attributes_of_copy().filter(is_kept).collect();
    record::write(out, &attributes, record.payload);
}

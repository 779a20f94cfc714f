//! The headers that have a meaning for requests, answers, sessions and job control.

use crate::code::{Code, Rejection};
use crate::limits::{ATTRIBUTE_VALUE_BYTES_MAX, LABEL_BYTES_MAX};
use crate::record::{Attribute, Record, Tags};

/// The header that names the queue of the answer.
pub const REPLY_TO: &str = "ringway-reply-to";
/// The header that the answer repeats, which assigns it to its request.
pub const CORRELATION: &str = "ringway-correlation";
/// The header of a request whose sender accepts an answer in several messages.
pub const PARTS: &str = "ringway-parts";
/// The header of an answer that is not a whole result: `progress`, `more` for a part that is not
/// the last one, or `failed` for the error that has ended the job.
pub const PART: &str = "ringway-part";
/// The header of an answer in several messages with the attempt that has sent it, unless that is
/// the first one.
pub const ATTEMPT: &str = "ringway-attempt";
/// The header of a step's message that tells its instance from an earlier one with the same id. The
/// answer repeats it.
pub const RUN: &str = "ringway-run";
/// The header of a job that belongs to a session.
pub const SESSION: &str = "ringway-session";
/// The header that the server adds to a request whose producer may not put into the queue of the
/// answer. Only a consumer that may put there can answer it.
pub const RESTRICTED: &str = "ringway-reply-restricted";

/// The header with the id of a job.
pub const ID: &str = "ringway-id";

/// The ids that the server chooses are this character and the sequence in the receipt.
pub const CHOSEN: u8 = b'@';

/// The header with the tenant of a message.
pub const TENANT: &str = "ringway-tenant";

/// The header with the name of a job's task. Jobs of different tasks are no repeats of each other.
pub const TASK: &str = "ringway-task";

/// The header with a job's owner. The server sets it for users with only the permission to put.
pub const OWNER: &str = "ringway-owner";

/// The header with the user for whom the deduplication id or the producer of a message counts. The
/// server sets it.
pub const SENDER: &str = "ringway-sender";

/// The header with the CRC-32C of a blob, in a message with an id. The server sets it.
pub const CHECKSUM: &str = "ringway-checksum";

/// The header that lets a put with a known id keep the earlier message, even if that differs. The
/// server removes it.
pub const KEEP_EARLIER: &str = "ringway-keep-earlier";

/// The header with which a worker names a message that it holds, as `SEQUENCE QUEUE`, so that its
/// put is not dropped as a repeat of that message. `QUEUE` is a name, or `#` and the id of the
/// queue, which survives a rename. The server removes the header.
pub const HOLDS: &str = "ringway-holds";

/// The header with the deduplication id that a message had before it died or was moved.
pub const FORMER_DEDUP_ID: &str = "ringway-former-dedup-id";
/// That header has room for so many bytes of an id.
const FORMER_DEDUP_ID_BYTES: usize = ATTRIBUTE_VALUE_BYTES_MAX - 1 - FORMER_DEDUP_ID.len();

/// The header of a failure handler's job in a queue with `drop-oldest`, which does not drop it.
pub const HANDLER: &str = "ringway-handler";

/// The beginning of a deduplication id that names an outcome: `ringway-after-ENDED_MS-RANDOM`.
/// A header would stay with the message, and so refuse a consumer that puts a copy of it.
pub const AFTER: &[u8] = b"ringway-after-";

/// The header with a job's own limit of attempts, up to the one chosen for its queue.
pub const ATTEMPTS: &str = "ringway-attempts";

/// The header with the milliseconds that one attempt of a job may take. Its pool enforces that.
pub const TIMEOUT: &str = "ringway-timeout";

/// The header with the name of a task, for which the server puts a job if this one fails for good.
pub const ON_FAILURE: &str = "ringway-on-failure";

/// The header of a step that its workflow sends again if it fails, so it needs no dead letter.
pub const REPEATS: &str = "ringway-repeats";

/// The header of a step whose failure another step handles, so it needs no dead letter.
pub const CAUGHT: &str = "ringway-caught";

/// The beginning of the headers of a step that have the results of earlier steps.
pub const RESULT: &str = "ringway-result-";

/// The header of an error after which a workflow must not send the step again.
pub const FINAL: &str = "ringway-final";

pub(crate) const INVALID_ATTEMPTS: Rejection = Rejection::new(
    Code::InvalidOption,
    "the header ringway-attempts is a whole number from 1, and so is ringway-timeout, in ms",
);

/// Reads the value of the header [`ATTEMPTS`] or [`TIMEOUT`].
pub(crate) fn attempts_of(value: &[u8]) -> Option<u32> {
    str::from_utf8(value).ok()?.parse().ok().filter(|attempts| *attempts > 0)
}

pub(crate) const INVALID_LABEL: Rejection = Rejection::new(
    Code::InvalidOption,
    "an id or tenant is 1 to 255 bytes of UTF-8 without control characters",
);

/// Refuses a text that can be neither an id nor a tenant.
#[inline]
pub fn check_label(label: &[u8]) -> Result<(), Rejection> {
    let is_text = || str::from_utf8(label).is_ok_and(|it| !it.contains(char::is_control));
    let is_valid =
        (1..=LABEL_BYTES_MAX).contains(&label.len()) && (is_printable(label) || is_text());
    if is_valid { Ok(()) } else { Err(INVALID_LABEL) }
}

/// Returns true if all bytes are printable ASCII. Checks eight at a time.
#[inline(always)]
fn is_printable(text: &[u8]) -> bool {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    // A byte below 0x20 or above 0x7e sets its highest bit in one of the two sums.
    let flaws = |bytes: &[u8; 8]| {
        let word = u64::from_le_bytes(*bytes);
        (word.wrapping_sub(0x20 * ONES) | word.wrapping_add(ONES)) & (0x80 * ONES)
    };
    match text.last_chunk() {
        Some(last) => {
            flaws(last) == 0 && text[..text.len() - 1].as_chunks().0.iter().all(|it| flaws(it) == 0)
        }
        None => text.iter().all(|byte| (b' '..=b'~').contains(byte)),
    }
}

/// Returns the value in the encoding of a header, if the header has this name.
#[inline(always)]
fn value_of<'a>(header: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (length, rest) = header.split_first()?;
    let (found, value) = rest.split_at_checked(name.len())?;
    (usize::from(*length) == name.len() && found == name.as_bytes()).then_some(value)
}

/// Returns the tags of an encoded header, if it is plainly valid. Most headers are.
#[inline(always)]
pub(crate) fn usual_header(header: &[u8]) -> Option<Tags> {
    let is_label = |it: &[u8]| (1..=LABEL_BYTES_MAX).contains(&it.len()) && is_printable(it);
    if let Some(tenant) = value_of(header, TENANT) {
        return is_label(tenant).then_some(Tags::HEADER | Tags::TENANT);
    }
    if let Some(id) = value_of(header, ID) {
        return is_label(id).then_some(Tags::HEADER | Tags::ID);
    }
    let (length, rest) = header.split_first()?;
    let name = rest.get(..usize::from(*length))?;
    let is_special =
        [SESSION, ATTEMPTS, TIMEOUT, KEEP_EARLIER, HOLDS].iter().any(|it| it.as_bytes() == name);
    (is_label(name) && !is_special).then_some(Tags::HEADER)
}

impl<'a> Record<'a> {
    /// The value of the first header with this name.
    #[inline(always)]
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        let mut rest = self.attributes;
        while let [tag, low, high, after @ ..] = rest {
            let value;
            (value, rest) = after.split_at_checked(u16::from_le_bytes([*low, *high]).into())?;
            if *tag == Attribute::HEADER
                && let Some(value) = value_of(value, name)
            {
                return Some(value);
            }
        }
        if self.trailer.is_empty() { None } else { self.long_header(name) }
    }

    #[cold]
    fn long_header(self, name: &str) -> Option<&'a [u8]> {
        crate::trailer::headers(self.trailer).find(|it| it.0 == name).map(|it| it.1)
    }

    /// The id of the job.
    #[inline]
    pub fn id(&self) -> Option<&'a [u8]> {
        self.header(ID)
    }

    /// The id of the job, unless a server has chosen it. Such an id holds only in its own queue.
    #[inline]
    pub fn own_id(&self) -> Option<&'a [u8]> {
        self.id().filter(|id| id.first() != Some(&CHOSEN))
    }

    /// The deduplication id with which the message was first put, as far as a header has room.
    pub fn first_deduplication_id(&self) -> Option<&'a [u8]> {
        let id = self.deduplication_id().or_else(|| self.header(FORMER_DEDUP_ID))?;
        Some(&id[..id.len().min(FORMER_DEDUP_ID_BYTES)])
    }

    /// The attributes for a copy in another place, which must not count as a duplicate there. Its
    /// deduplication id becomes the header [`FORMER_DEDUP_ID`], unless that names an outcome.
    pub fn attributes_of_copy(&self) -> impl Iterator<Item = Attribute<'a>> + use<'a> {
        let id = self.first_deduplication_id().filter(|id| !id.starts_with(AFTER));
        let former = id.map(|value| Attribute::Header { name: FORMER_DEDUP_ID, value });
        let others = self.attributes().filter(|it| {
            !matches!(
                it,
                Attribute::DeduplicationId(_) | Attribute::Header { name: FORMER_DEDUP_ID, .. }
            )
        });
        others.chain(former)
    }

    /// The tenant of the message.
    #[inline]
    pub fn tenant(&self) -> Option<&'a [u8]> {
        self.header(TENANT)
    }

    /// The job's own limit of attempts.
    pub fn attempts_max(&self) -> Option<u32> {
        attempts_of(self.header(ATTEMPTS)?)
    }

    /// The milliseconds that one attempt of the job may take.
    pub fn timeout_ms(&self) -> Option<u32> {
        attempts_of(self.header(TIMEOUT)?)
    }

    /// The session to which the message belongs.
    pub fn session(&self) -> Option<&'a [u8]> {
        self.header(SESSION).filter(|session| !session.is_empty())
    }

    /// The key, or without one the session. A group gets messages with the same value one at a
    /// time.
    #[inline]
    pub fn ordered_by(&self) -> Option<&'a [u8]> {
        self.traits().key.or_else(|| self.session())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_of_a_label_is_checked() {
        for (length, at) in (1..26).flat_map(|length| (0..length).map(move |at| (length, at))) {
            for (other, byte) in
                b" ~".iter().copied().flat_map(|it| (0..=255).map(move |byte| (it, byte)))
            {
                let mut label = vec![other; length];
                label[at] = byte;
                assert_eq!(check_label(&label).is_ok(), (0x20..0x7f).contains(&byte), "{label:?}");
            }
        }
    }
}

//! The headers that have a meaning for requests, answers, sessions and job control.

use crate::code::{Code, Rejection};
use crate::limits::LABEL_BYTES_MAX;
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

pub(crate) const INVALID_LABEL: Rejection = Rejection::new(
    Code::InvalidOption,
    "an id or tenant is 1 to 255 bytes of UTF-8 without control characters",
);

/// Refuses a text that can be neither an id nor a tenant.
#[inline]
pub fn check_label(label: &[u8]) -> Result<(), Rejection> {
    let is_text = || str::from_utf8(label).is_ok_and(|it| !it.contains(char::is_control));
    let is_valid = (1..=LABEL_BYTES_MAX).contains(&label.len())
        && (label.iter().all(u8::is_ascii_graphic) || is_text());
    if is_valid { Ok(()) } else { Err(INVALID_LABEL) }
}

/// Returns the value in the encoding of a header, if the header has this name.
#[inline(always)]
fn value_of<'a>(header: &'a [u8], name: &str) -> Option<&'a [u8]> {
    header.strip_prefix(&[u8::try_from(name.len()).ok()?])?.strip_prefix(name.as_bytes())
}

/// Returns the tags of an encoded header, if it is a valid id or tenant.
#[inline]
pub(crate) fn label_tags(header: &[u8]) -> Option<Tags> {
    let id = value_of(header, ID).map(|id| (id, Tags::ID));
    let (label, tags) = id.or_else(|| Some((value_of(header, TENANT)?, Tags::TENANT)))?;
    check_label(label).ok().map(|()| tags | Tags::HEADER)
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
        None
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

    /// The tenant of the message.
    #[inline]
    pub fn tenant(&self) -> Option<&'a [u8]> {
        self.header(TENANT)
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

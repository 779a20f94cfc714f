//! Refusals as gRPC has them: the status that comes nearest, with our code as its reason, and when
//! to try again where that may help.

use crate::queues::Refused;
use ringway_protocol::Code as Ours;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// The domain of our reasons in `ErrorInfo`.
const DOMAIN: &str = "ringway";

impl From<Refused> for Status {
    fn from(why: Refused) -> Self {
        let mut details = ErrorDetails::new();
        let reason = format!("{:?}", why.code);
        let metadata = [("remedy", why.code.remedy().to_owned()), ("reason", upper_snake(&reason))];
        let metadata = metadata.map(|(name, value)| (name.to_owned(), value));
        details.set_error_info(reason, DOMAIN, metadata);
        if let Some(after) = why.code.retry_after() {
            details.set_retry_info(Some(after));
        }
        Status::with_error_details(code(why.code), why.sentence, details)
    }
}

/// A reason as the definition of `ErrorInfo` asks for it: `NO_SUCH_QUEUE` for `NoSuchQueue`. The
/// first version of the server sent the other form, on which clients may depend.
fn upper_snake(reason: &str) -> String {
    let mut upper = String::with_capacity(reason.len() + 4);
    for (at, letter) in reason.char_indices() {
        if at > 0 && letter.is_ascii_uppercase() {
            upper.push('_');
        }
        upper.push(letter.to_ascii_uppercase());
    }
    upper
}

fn code(code: Ours) -> Code {
    match code {
        Ours::Ok => Code::Ok,
        Ours::Malformed
        | Ours::InvalidName
        | Ours::InvalidOption
        | Ours::OtherShard
        | Ours::FrameTooLarge
        | Ours::TooLarge => Code::InvalidArgument,
        Ours::Unauthorized => Code::Unauthenticated,
        Ours::Forbidden => Code::PermissionDenied,
        Ours::NoSuchQueue
        | Ours::NoSuchGroup
        | Ours::NoSuchLease
        | Ours::NoSuchBlob
        | Ours::NoSuchInstance
        | Ours::NoSuchJob
        | Ours::NoSuchSchedule => Code::NotFound,
        Ours::Conflict => Code::AlreadyExists,
        Ours::Stale | Ours::OutOfWindow | Ours::Paused => Code::FailedPrecondition,
        Ours::TooSlow => Code::DeadlineExceeded,
        Ours::QueueFull
        | Ours::QuotaExceeded
        | Ours::TooManyWaits
        | Ours::ResourceExhausted
        | Ours::Overloaded => Code::ResourceExhausted,
        Ours::Draining | Ours::TooManyConnections => Code::Unavailable,
        Ours::Unsupported | Ours::UnsupportedVersion | Ours::NotGreeted | Ours::UnknownKind => {
            Code::Unimplemented
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_when_to_try_again() {
        let status = Status::from(Refused::new(Ours::Overloaded, "short of memory"));
        assert_eq!(status.code(), Code::ResourceExhausted);
        let details = status.get_error_details();
        let after = details.retry_info().and_then(|retry| retry.retry_delay);
        assert_eq!(after, Ours::Overloaded.retry_after());
        assert_eq!(details.error_info().map(|info| &*info.reason), Some("Overloaded"));
        let status = Status::from(Refused::new(Ours::NoSuchQueue, "no such queue"));
        assert!(status.get_error_details().retry_info().is_none());
    }

    #[test]
    fn a_reason_has_both_its_forms() {
        let status = Status::from(Refused::new(Ours::NoSuchQueue, "no such queue"));
        let details = status.get_error_details();
        let info = details.error_info().expect("every refusal has a reason");
        assert_eq!((&*info.reason, &*info.metadata["reason"]), ("NoSuchQueue", "NO_SUCH_QUEUE"));
    }
}

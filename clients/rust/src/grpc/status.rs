//! Errors of this client from statuses of gRPC.

use std::error::Error as Cause;
use std::io;
use std::iter::successors;
use std::sync::Arc;

use h2::Reason;
use ringway_protocol::Code;
use tonic::{Code as Theirs, ConnectError, Status};
use tonic_types::StatusExt;

use crate::error::Error;
use crate::wire::certificates::FAILED;

/// A refusal contains a Ringway code in its details. A status without one comes from gRPC itself or
/// from a proxy. The call may then have been carried out, unless the causes of the error say that
/// the server has not seen it.
pub(super) fn error(why: &Status) -> Error {
    let info = why.get_details_error_info();
    let named = info.and_then(|info| {
        let mut codes = (0..u16::MAX).filter_map(Code::from_number);
        codes.find(|code| format!("{code:?}") == info.reason)
    });
    if let Some(code) = named {
        return Error::Refused { code, sentence: why.message().to_owned() };
    }
    if let Some(unseen) = causes(why).find_map(unseen) {
        return unseen;
    }
    if let Some(tls) = causes(why).map(ToString::to_string).find(|it| it.starts_with(FAILED)) {
        return Error::Io(Arc::new(io::Error::new(io::ErrorKind::InvalidData, tls)));
    }
    let code = match why.code() {
        Theirs::OutOfRange => Code::TooLarge,
        Theirs::Unimplemented => Code::Unsupported,
        Theirs::InvalidArgument => Code::InvalidOption,
        _ => return Error::Io(Arc::new(io::Error::other(why.to_string()))),
    };
    Error::Refused { code, sentence: why.message().to_owned() }
}

/// An error and its causes. The last one is the most specific.
fn causes<'a>(error: &'a (dyn Cause + 'static)) -> impl Iterator<Item = &'a (dyn Cause + 'static)> {
    successors(Some(error), |&error| error.source())
}

/// The error of a call that the server has not processed, if this cause shows that: there was no
/// connection, the call was not written, or the server had announced that it accepts no more calls.
fn unseen(cause: &(dyn Cause + 'static)) -> Option<Error> {
    let was_unwritten = cause.downcast_ref().is_some_and(hyper::Error::is_canceled);
    if cause.is::<ConnectError>() || was_unwritten {
        let last = causes(cause).last().unwrap_or(cause);
        return Some(Error::Unusable(format!("there was no connection: {last}")));
    }
    let error = cause.downcast_ref::<h2::Error>().filter(|error| error.is_remote())?;
    match error.reason()? {
        // Sent by a port that does not serve HTTP.
        Reason::PROTOCOL_ERROR if error.is_go_away() => {
            Some(Error::Refused { code: Code::UnsupportedVersion, sentence: error.to_string() })
        }
        reason if error.is_go_away() || reason == Reason::REFUSED_STREAM => {
            Some(Error::Unusable(format!("the server takes no more calls: {error}")))
        }
        _ => None,
    }
}

/// No connection could be made to an address.
pub(super) fn unreached(address: &str, error: &tonic::transport::Error) -> Error {
    let source = causes(error).last().unwrap_or(error);
    // The first error of I/O has the sentence about certificates, and later ones only its cause.
    let source = match causes(error).find_map(|cause| cause.downcast_ref::<io::Error>()) {
        Some(first) => io::Error::new(first.kind(), first.to_string()),
        None => io::Error::other(source.to_string()),
    };
    let source = Arc::new(source);
    Error::Connect { address: address.to_owned(), source }
}

/// Connecting to an address took too long.
pub(super) fn unanswered(address: &str) -> Error {
    let source = Arc::new(io::ErrorKind::TimedOut.into());
    Error::Connect { address: address.to_owned(), source }
}

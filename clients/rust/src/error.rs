//! Errors, and whether a failed request may have been carried out.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringway_protocol::reply::{Published, Settlement};
use ringway_protocol::{Code, Rejection};

use crate::wire::certificates::is_half_renewed;
use crate::{MovedAll, Transferred};

/// Why a request has no result.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No connection could be made to the address.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// The address as the program gave it.
        address: String,
        /// The operating system's error.
        source: Arc<io::Error>,
    },
    /// The peer at the address does not speak Ringway's protocol.
    #[error("{address} does not speak Ringway's protocol: it answered {answer}")]
    NotRingway {
        /// The address as the program gave it.
        address: String,
        /// The beginning of its answer, escaped.
        answer: String,
    },
    /// The peer accepted the connection and did not answer the greeting.
    #[error("{address} accepted the connection and did not answer the greeting within {after:?}")]
    NoGreeting {
        /// The address as the program gave it.
        address: String,
        /// How long the client waited.
        after: Duration,
    },
    /// The socket failed.
    #[error("the connection failed: {0}; whether the request was carried out is unknown")]
    Io(#[source] Arc<io::Error>),
    /// The reply did not arrive in time. A late reply is dropped.
    #[error("no reply within {after:?}; whether the request was carried out is unknown")]
    Timeout {
        /// How long the client waited.
        after: Duration,
    },
    /// The server sent nothing, not even an answer to a ping.
    #[error(
        "the server gave no sign of life for {after:?}; whether the request was carried out is \
         unknown"
    )]
    Silent {
        /// How long the client waited.
        after: Duration,
    },
    /// No worker answered a request in time. The message may still be queued, in progress or done.
    /// The connection remains usable.
    #[error("no answer within {after:?}; whether a worker has the request is unknown")]
    NoAnswer {
        /// How long the client waited.
        after: Duration,
    },
    /// The job of a request has failed for good, and is a dead letter.
    #[error("the job has failed: {error}")]
    JobFailed {
        /// Its last error.
        error: String,
    },
    /// No queue is bound to the name of a publish, so nothing was stored.
    #[error("no queue is bound to the name, so nothing was stored")]
    Unheard,
    /// Bound queues have refused a publish, for example because they are full or paused. The other
    /// ones have stored it, and would store a repeat again.
    #[error("of {} bound queues, {} refused and {} stored it", .0.matched, .0.refused, .0.stored)]
    PublishRefused(Published),
    /// Messages were not settled, because their lease had ended or they were settled before. The
    /// other ones are settled.
    #[error(
        "the lease has ended, or the message was settled before: this request settled {} of {}",
        .0.settled,
        .0.settled.saturating_add(.0.stale).saturating_add(.0.unknown)
    )]
    Late(Settlement),
    /// A transfer between two shards has put its results, but was too late to acknowledge.
    #[error("the results were put, but the lease had ended: its messages come again")]
    TransferLate(Box<Transferred>),
    /// A move or a redrive has left messages, for example because their target is full or paused.
    #[error("{} messages have moved, and {} had to stay", .0.moved, .0.refused)]
    MoveRefused(MovedAll),
    /// The server read the request and did not carry it out.
    #[error("{sentence} (code {}: {})", *code as u16, code.remedy())]
    Refused {
        /// The stable code.
        code: Code,
        /// What was wrong.
        sentence: String,
    },
    /// The server closed the connection after it had sent the reason.
    #[error(
        "the server closed the connection: {sentence} (code {}: {})",
        *code as u16,
        code.remedy()
    )]
    Goodbye {
        /// The stable code.
        code: Code,
        /// What was wrong.
        sentence: String,
    },
    /// The server closed the connection without a reason.
    #[error("the server closed the connection; whether the request was carried out is unknown")]
    Closed,
    /// The server violated the protocol.
    #[error("the server does not follow the protocol: {0}")]
    Protocol(&'static str),
    /// The source of a payload could not be read.
    #[error("the payload cannot be read: {0}; nothing of it was put")]
    Source(#[source] Arc<io::Error>),
    /// The request breaks a limit of the protocol. Nothing was sent.
    #[error("nothing was sent: {0}")]
    Invalid(#[source] Rejection),
    /// The connection ended before the request went out, or the client was closed.
    #[error("nothing was sent: {0}")]
    Unusable(String),
}

impl Error {
    /// Whether the request may have been carried out although no reply says so.
    pub fn fate_unknown(&self) -> bool {
        match self {
            Error::Io(_) | Error::Timeout { .. } | Error::Closed | Error::Protocol(_) => true,
            Error::NoAnswer { .. } | Error::Silent { .. } => true,
            // The reason concerns the connection, not this request.
            Error::Goodbye { .. } => true,
            Error::Connect { .. } | Error::NotRingway { .. } | Error::NoGreeting { .. } => false,
            Error::Refused { .. } | Error::Invalid(_) => false,
            Error::Unheard | Error::PublishRefused(_) => false,
            Error::Late(_) | Error::TransferLate(_) | Error::MoveRefused(_) => false,
            Error::Unusable(_) | Error::Source(_) | Error::JobFailed { .. } => false,
        }
    }

    /// Whether the connection of the request has ended or was never made.
    pub fn ends_connection(&self) -> bool {
        match self {
            Error::Refused { code, .. } => code.closes(),
            Error::Invalid(_) | Error::Source(_) | Error::JobFailed { .. } => false,
            Error::NoAnswer { .. } | Error::Timeout { .. } => false,
            Error::Unheard | Error::PublishRefused(_) => false,
            Error::Late(_) | Error::TransferLate(_) | Error::MoveRefused(_) => false,
            _ => true,
        }
    }

    /// The code of a refusal, or of the reason for which the server closed the connection.
    pub fn code(&self) -> Option<Code> {
        match self {
            Error::Refused { code, .. } | Error::Goodbye { code, .. } => Some(*code),
            Error::Invalid(rejection) => Some(rejection.code),
            Error::Late(_) | Error::TransferLate(_) => Some(Code::Stale),
            _ => None,
        }
    }

    /// Turns [`Error::Late`] into its counts, for a program that accepts late settlements:
    /// `client.ack(&taken, &ranges).or_else(Error::allow_late)?`.
    ///
    /// # Errors
    /// Any other error.
    pub fn allow_late(self) -> Result<Settlement, Error> {
        match self {
            Error::Late(settlement) => Ok(settlement),
            other => Err(other),
        }
    }

    /// Turns [`Error::MoveRefused`] into its counts, for a program that accepts a partial move.
    ///
    /// # Errors
    /// Any other error.
    pub fn allow_partial(self) -> Result<MovedAll, Error> {
        match self {
            Error::MoveRefused(moved) => Ok(moved),
            other => Err(other),
        }
    }

    /// How long to wait before a repeat, if the request was refused only temporarily.
    pub fn retry_after(&self) -> Option<Duration> {
        self.code().and_then(Code::retry_after)
    }

    /// Combines the errors of two attempts at a request: if the earlier attempt may have been
    /// carried out, its error is the one to report.
    pub(crate) fn after(self, before: Option<Error>) -> Error {
        before.filter(|before| before.fate_unknown() && !self.fate_unknown()).unwrap_or(self)
    }

    /// Whether a later attempt may succeed because the server is only temporarily unavailable.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            Error::Connect { source, .. } if is_half_renewed(source) => true,
            // Neither a wrong name nor wrong certificates mend themselves.
            Error::Connect { source, .. } => {
                !matches!(source.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData)
            }
            Error::Refused { code, .. } | Error::Goodbye { code, .. } => {
                matches!(code, Code::Draining | Code::TooManyConnections | Code::Overloaded)
            }
            Error::NotRingway { .. } | Error::Invalid(_) | Error::JobFailed { .. } => false,
            Error::Late(_) | Error::TransferLate(_) | Error::MoveRefused(_) => false,
            _ => true,
        }
    }
}

/// Why a connection ended. Each request that was in flight gets this reason.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Loss {
    #[error("the server closed it")]
    Closed,
    #[error("{0}")]
    Io(Arc<io::Error>),
    #[error("no sign of life for {0:?}")]
    Silent(Duration),
    #[error("{1}")]
    Goodbye(Code, String),
    #[error("not Ringway's protocol: {0}")]
    Protocol(&'static str),
    #[error("the client closed it")]
    Shut,
}

impl Loss {
    pub fn from_io(error: io::Error) -> Self {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
        match error.kind() {
            ConnectionReset | BrokenPipe | ConnectionAborted => Loss::Closed,
            _ => Loss::Io(Arc::new(error)),
        }
    }

    pub fn of(rejection: Rejection) -> Self {
        Loss::Protocol(rejection.sentence)
    }

    /// The error of a request, which depends on whether it had been sent completely.
    pub fn error(&self, sent: bool) -> Error {
        let error = match self {
            Loss::Closed => Error::Closed,
            Loss::Io(error) => Error::Io(Arc::clone(error)),
            Loss::Silent(after) => Error::Silent { after: *after },
            Loss::Goodbye(code, sentence) => {
                Error::Goodbye { code: *code, sentence: sentence.clone() }
            }
            Loss::Protocol(sentence) => Error::Protocol(sentence),
            Loss::Shut if sent => Error::Closed,
            Loss::Shut => return Error::Unusable("the client was closed".into()),
        };
        if sent { error } else { Error::Unusable(format!("the connection had ended: {self}")) }
    }
}

/// The error of a request that the client refuses before it is sent.
#[cold]
pub(crate) fn invalid(code: Code, sentence: &'static str) -> Error {
    Error::Invalid(Rejection::new(code, sentence))
}

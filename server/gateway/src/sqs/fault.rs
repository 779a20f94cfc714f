//! The errors of SQS. Programs compare their codes and some of their sentences, so these are the
//! ones of AWS.

use crate::queues::Refused;
use ringway_protocol::Code;
use std::borrow::Cow;
use std::fmt::Display;

/// Defines each kind with its status, its type in JSON, and its code in the Query protocol. An
/// empty code is equal to the type, and `*` stands for a prefix.
macro_rules! kinds {
    ($($kind:ident $status:literal $json:literal $query:literal)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Kind { $($kind),* }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            fn row(self) -> (u16, &'static str, &'static str) {
                match self { $(Self::$kind => ($status, $json, $query)),* }
            }
        }
    };
}

kinds! {
    NoSuchQueue 400 "QueueDoesNotExist" "*NonExistentQueue"
    QueueExists 400 "QueueNameExists" "QueueAlreadyExists"
    Parameter 400 "InvalidParameterValueException" "InvalidParameterValue"
    Missing 400 "MissingRequiredParameterException" "MissingParameter"
    Action 400 "InvalidAction" ""
    UnknownOperation 404 "UnknownOperationException" ""
    Unsupported 400 "UnsupportedOperation" "*"
    EmptyBatch 400 "EmptyBatchRequest" "*"
    TooManyEntries 400 "TooManyEntriesInBatchRequest" "*"
    RepeatedId 400 "BatchEntryIdsNotDistinct" "*"
    BatchTooLong 400 "BatchRequestTooLong" "*"
    EntryId 400 "InvalidBatchEntryId" "*"
    Purging 403 "PurgeQueueInProgress" "*"
    OverLimit 403 "OverLimit" ""
    Handle 400 "ReceiptHandleIsInvalid" ""
    AttributeName 400 "InvalidAttributeName" ""
    AttributeValue 400 "InvalidAttributeValue" ""
    Contents 400 "InvalidMessageContents" ""
    NotFound 404 "ResourceNotFoundException" ""
    AccessDenied 403 "AccessDeniedException" "AccessDenied"
    UnknownKey 403 "InvalidClientTokenId" ""
    Signature 403 "SignatureDoesNotMatch" ""
    Throttled 403 "RequestThrottled" ""
    Timeout 408 "RequestTimeout" ""
    Unavailable 503 "ServiceUnavailable" ""
}

impl Kind {
    pub fn with(self, message: impl Into<Cow<'static, str>>) -> Fault {
        Fault { kind: self, message: message.into() }
    }

    pub fn status(self) -> u16 {
        self.row().0
    }

    pub fn json_type(self) -> &'static str {
        self.row().1
    }

    pub fn code(self) -> String {
        let (_, json, query) = self.row();
        let name = if matches!(query, "" | "*") { json } else { "" };
        query.replace('*', "AWS.SimpleQueueService.") + name
    }
}

/// Why a request, or an entry of a batch, has failed.
#[derive(Clone, Debug)]
pub struct Fault {
    pub kind: Kind,
    pub message: Cow<'static, str>,
}

impl Fault {
    pub fn no_queue() -> Self {
        Kind::NoSuchQueue.with("The specified queue does not exist.")
    }

    pub fn missing(name: &str) -> Self {
        Kind::Missing.with(format!("The request must contain the parameter {name}."))
    }

    pub fn value(name: &str, value: &str, reason: impl Display) -> Self {
        Kind::Parameter
            .with(format!("Value {value:.1024} for parameter {name} is invalid. Reason: {reason}."))
    }

    pub fn action(action: &str) -> Self {
        Kind::Action.with(format!("The action {action:.100} is not valid for this endpoint."))
    }
}

impl From<Refused> for Fault {
    fn from(why: Refused) -> Self {
        let kind = match why.code {
            Code::NoSuchQueue | Code::InvalidName => return Self::no_queue(),
            Code::Unauthorized | Code::Forbidden => Kind::AccessDenied,
            Code::QueueFull => Kind::OverLimit,
            Code::QuotaExceeded | Code::TooManyWaits => Kind::Throttled,
            Code::Unsupported | Code::NoSuchGroup => Kind::Unsupported,
            Code::TooSlow => Kind::Timeout,
            code if code.retry_after().is_some() || code == Code::NoSuchBlob => Kind::Unavailable,
            _ => Kind::Parameter,
        };
        kind.with(why.sentence)
    }
}

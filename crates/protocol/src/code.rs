//! Every outcome that the wire can state: codes, levels of acknowledgement, rejections.

use crate::bytes::numbered;
use std::time::Duration;

/// Declares the codes once: number, name, whether it ends the connection, and what to do.
macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $closes:literal, $remedy:literal;)*) => {
        /// The outcome of a request; stable numbers, listed in `docs/protocol.md`.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
        #[repr(u16)]
        pub enum Code { $($(#[$doc])* $name = $number,)* }

        impl Code {
            /// Every code, in the order of its number.
            pub const ALL: &[Code] = &[$(Code::$name,)*];

            /// The code of a number on the wire.
            pub fn from_number(number: u16) -> Option<Code> {
                match number { $($number => Some(Code::$name),)* _ => None }
            }

            /// Whether the server closes the connection after this code.
            pub fn closes(self) -> bool {
                match self { $(Code::$name => $closes,)* }
            }

            /// What the caller can do about it.
            pub fn remedy(self) -> &'static str {
                match self { $(Code::$name => $remedy,)* }
            }
        }
    };
}

codes! {
    /// The request was carried out.
    Ok = 0, false, "nothing to do";
    /// The header of a frame, or a greeting, is not one of this protocol; the connection closes.
    Malformed = 1, true, "mend the client: docs/protocol.md specifies every byte";
    /// The header announces more than a frame may hold; the connection closes.
    FrameTooLarge = 2, true, "split the batch: the greeting states the largest frame";
    /// No version is spoken by both sides; the connection closes.
    UnsupportedVersion = 3, true, "connect as the server says";
    /// The first frame was not a greeting; the connection closes.
    NotGreeted = 4, true, "send a greeting first";
    /// The token is missing or wrong; the connection closes.
    Unauthorized = 5, true, "connect with a token that the server knows";
    /// The kind of frame is not known to this version; the connection closes.
    UnknownKind = 6, true, "use the version that the greeting agreed on";
    /// Something took longer than its limit; the connection closes.
    TooSlow = 7, true, "send greetings and frames without pausing in the middle";
    /// The plane has as many connections as it may have; the connection closes.
    TooManyConnections = 8, true, "close connections, connect less often, or raise the limits";
    /// No queue has that name or id.
    NoSuchQueue = 16, false,
        "check the name, declare the queue, or serve with --auto-declare";
    /// The queue exists with other options.
    Conflict = 17, false, "what is there stays as it is";
    /// The name of a queue breaks the rules.
    InvalidName = 18, false, "use 1 to 255 letters, digits, '.', '_', '-' or '/'";
    /// A value is out of its range, or the body is not what the kind of request has.
    InvalidOption = 19, false, "choose another value";
    /// The queue is full and its policy is to reject.
    QueueFull = 20, false, "take messages, raise the queue's bounds, or put again later";
    /// A message or a batch is larger than its limit.
    TooLarge = 21, false, "send smaller messages: the greeting states the limits";
    /// The request asks for something that this version does not do.
    Unsupported = 22, false, "leave that option out";
    /// The server is draining: it takes no more puts.
    Draining = 23, false, "try another server, or again later";
    /// Waiting takes of this connection would promise more bytes than it may hold.
    TooManyWaits = 24, false, "wait with fewer takes, or with smaller bytes_max";
    /// The plane has as many queues, leases or bytes as it may have.
    ResourceExhausted = 25, false, "take messages, delete queues, or give the server more room";
    /// The queue has no group of that number or name.
    NoSuchGroup = 26, false, "make the group first, or use the group 'default'";
    /// There is no such lease, subscription or delivery, or it has ended.
    NoSuchLease = 27, false, "take again: another consumer may have its messages by now";
    /// A message of a transfer was settled before or its lease has ended: nothing was done.
    Stale = 28, false, "drop the result: another consumer has the message or has settled it";
    /// What was asked for works only within one shard, and the two ends are on different ones.
    OtherShard = 29, false, "declare the other queue, and move the messages there";
    /// Puts to the queue are paused.
    Paused = 30, false, "put again when the queue is resumed";
    /// A quota of messages, bytes or puts a second is used up.
    QuotaExceeded = 31, false, "put less, or raise the quota that the server was started with";
    /// The producer's sequence is older than the queue remembers: it may be a repeat or not.
    OutOfWindow = 32, false, "repeat puts sooner, or raise the queue's dedup_ms and dedup_max";
    /// There is no such blob on the queue's shard: it was never there, or is gone.
    NoSuchBlob = 33, false,
        "upload it again: blobs that no message names are dropped after a minute";
    /// The server is short of memory and refuses what would need more.
    Overloaded = 34, false, "try again later: takes and acknowledgements are always served";
    /// The user lacks a permission.
    Forbidden = 35, false, "ask the operator for the permission, or connect as another user";
    /// The workflow has no instance of this id.
    NoSuchInstance = 36, false, "list the instances: those that ended are deleted after a while";
    /// The queue knows no job with this id.
    NoSuchJob = 37, false, "check the id, and let the queue keep finished jobs with --track";
    /// The queue has no schedule with this name.
    NoSuchSchedule = 38, false, "list the schedules";
}

impl Code {
    /// How long to wait before trying again, where that may help.
    pub fn retry_after(self) -> Option<Duration> {
        match self {
            Code::QueueFull | Code::QuotaExceeded => Some(Duration::from_millis(100)),
            Code::TooManyConnections | Code::Draining => Some(Duration::from_secs(1)),
            Code::ResourceExhausted | Code::Paused => Some(Duration::from_secs(1)),
            Code::Overloaded => Some(Duration::from_secs(1)),
            _ => None,
        }
    }
}

numbered! {
    /// What an acknowledgement means; a higher level includes the lower ones. In the options of a
    /// queue, [`Level::Memory`] stands for the usual level of the server.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
    Level {
        /// The message is in the memory of its shard.
        #[default]
        Memory = 0, "memory";
        /// The write to the journal completed.
        Written = 1, "written";
        /// The journal was synced to the disk.
        Durable = 2, "durable";
        /// A majority of the replicas is durable.
        Replicated = 3, "replicated";
        /// Only in the options of a queue: memory, whatever the usual level of the server is.
        OnlyMemory = 4, "only-memory";
    }
}

impl Level {
    /// The level that acknowledgements of a queue with this option have.
    #[inline]
    pub fn promised(self) -> Self {
        if self == Self::OnlyMemory { Self::Memory } else { self }
    }

    /// Whether messages with this level are lost when the server ends.
    #[inline]
    pub fn is_memory(self) -> bool {
        self.promised() == Self::Memory
    }
}

/// A refusal with its code and a sentence that says what was wrong.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{sentence} (code {}: {})", *code as u16, code.remedy())]
pub struct Rejection {
    /// The stable code.
    pub code: Code,
    /// What was wrong, for a person.
    pub sentence: &'static str,
}

/// The refusal of a server that is stopping. Its connection will end, and the request can be sent
/// on the next one. The sentence is part of the protocol, since the code has other causes too.
pub const GOING_DOWN: Rejection = Rejection::new(Code::Draining, "the server is going down");

impl Rejection {
    /// A rejection with a code and a sentence.
    pub const fn new(code: Code, sentence: &'static str) -> Self {
        Self { code, sentence }
    }

    /// Bytes that do not follow the protocol.
    #[cold]
    pub const fn malformed(sentence: &'static str) -> Self {
        Self::new(Code::Malformed, sentence)
    }

    /// The same about the body of one request: no code that ends the connection.
    #[cold]
    pub fn of_one_request(self) -> Self {
        Self { code: if self.code.closes() { Code::InvalidOption } else { self.code }, ..self }
    }
}

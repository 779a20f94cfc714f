//! Matches each public enum of the Rust client of commit b103ce0b without a wildcard, and the enums
//! of the protocol that they contain. This stops compiling if one gains or loses a variant
//! or a field.

/// Expands to a function with one arm for each variant.
macro_rules! match_all {
    ($name:path: $($variant:ident $(($($item:tt)*))? $({$($field:tt)*})?),*) => {
        const _: fn(&$name) = |value| {
            use $name as Enum;
            match value {
                $(Enum::$variant $(($($item)*))? $({$($field)*})? => {})*
            }
        };
    };
}

match_all! {
    ringway_client::Error: Connect { address: _, source: _ }, NotRingway { address: _, answer: _ },
    NoGreeting { address: _, after: _ }, Io(_), Timeout { after: _ }, Silent { after: _ },
    NoAnswer { after: _ }, JobFailed { error: _ }, Refused { code: _, sentence: _ },
    Goodbye { code: _, sentence: _ }, Closed, Protocol(_), Source(_), Invalid(_), Unusable(_)
}

match_all! {
    ringway_client::State: Connecting, Ready, Draining, Closed
}

match_all! {
    ringway_client::Step: Resolve, Connect, Connected, Write(_), FirstByte, Done(_)
}

match_all! {
    ringway_client::Paused: Puts, Takes, Both
}

match_all! {
    ringway_client::Outcome: Done(_), Failed(_), NotBegun, Progress(_)
}

match_all! {
    ringway_client::Retry: BackOff, After(_), Never
}

match_all! {
    ringway_client::JobState: Scheduled, Waiting, Running, Retrying, Cancelling, Done, Dead,
    Cancelled, Expired, Removed
}

match_all! {
    ringway_client::PutOutcome: Stored, Duplicate, Scheduled
}

match_all! {
    ringway_client::Attribute: Key(_), DelayMs(_), TimeToLiveMs(_), Priority(_), DeduplicationId(_),
    AtMs(_), Header { name: _, value: _ }, Blob { id: _, length: _ }
}

match_all! {
    ringway_client::Start: Earliest, Latest, Sequence(_), TimeMs(_)
}

match_all! {
    ringway_client::MessageState: Ready, Leased, Scheduled, Blocked, Delayed
}

match_all! {
    ringway_client::FullPolicy: Reject, DropOldest, Hold
}

match_all! {
    ringway_client::PriorityOrder: Strict, Weighted
}

match_all! {
    ringway_client::SpreadOrder: Relaxed, PerKey
}

match_all! {
    ringway_client::Level: Memory, Written, Durable, Replicated, OnlyMemory
}

match_all! {
    ringway_client::Code: Ok, Malformed, FrameTooLarge, UnsupportedVersion, NotGreeted,
    Unauthorized, UnknownKind, TooSlow, TooManyConnections, NoSuchQueue, Conflict, InvalidName,
    InvalidOption, QueueFull, TooLarge, Unsupported, Draining, TooManyWaits, ResourceExhausted,
    NoSuchGroup, NoSuchLease, Stale, OtherShard, Paused, QuotaExceeded, OutOfWindow, NoSuchBlob,
    Overloaded, Forbidden, NoSuchInstance, NoSuchJob, NoSuchSchedule
}

match_all! {
    ringway_client::Request: Greet(_), Declare { name: _, options: _ }, Open { name: _ }, Put(_),
    Take(_), Ack(_), Nack(_), Stat { queue: _ }, List { cursor: _, limit: _, prefix: _ },
    Purge { queue: _ }, Delete { queue: _ }, Ping, Echo(_), Credit(_),
    Alter { queue: _, options: _ }, Extend { queue: _, lease: _, lease_ms: _ }, Subscribe(_),
    Unsubscribe { queue: _, subscription: _ }, Group(_), Groups { queue: _ }, Browse(_),
    Remove { queue: _, sequences: _ }, Move(_), Transfer(_), Bind(_), Unbind(_),
    Bindings { cursor: _, limit: _ }, Publish(_), Rename { queue: _, name: _ },
    Pause { queue: _, puts: _, takes: _ }, Describe { queue: _ }, Upload(_), Download(_),
    Workflow { queue: _, ask: _ }, Finish(_), Report { queue: _, json: _ },
    Control { queue: _, ask: _ }
}

match_all! {
    ringway_client::Reply: Welcome(_), Declared { queue: _, created: _ }, Opened { queue: _ },
    Put(_), Delivery(_), Settled(_, _), Figures(_), Page { next_cursor: _, entries: _ }, Removed(_),
    Pong, Echo(_), Done, Extended { lease_ms: _, unsettled: _ }, Subscribed { subscription: _ },
    Unsubscribed(_), Group { group: _, changed: _ }, Groups(_), Browsed(_), Removal(_), Moved(_),
    Transferred(_, _), Bound { changed: _ }, Bindings(_), Published(_), Renamed { queue: _ },
    Described(_), Uploaded { blob: _, length: _ }, Downloaded { total: _, bytes: _ }, Workflow(_),
    Control(_), Refused { code: _, sentence: _ }
}

match_all! {
    ringway_protocol::Kind: Greet, Declare, Open, Put, Take, Ack, Nack, Stat, List, Purge, Delete,
    Ping, Echo, Goodbye, Credit, Alter, Extend, Subscribe, Unsubscribe, Group, Groups, Browse,
    Remove, Move, Transfer, Bind, Unbind, Bindings, Publish, Rename, Pause, Describe, Upload,
    Download, Workflow, Finish, Report, Control
}

match_all! {
    ringway_protocol::Target: Connection, Name, Queue, Queues, Server
}

match_all! {
    ringway_protocol::Permission: Put, Take, Administer, Operate
}

match_all! {
    ringway_protocol::request::Outcome: Done(_), Failed(_), NotBegun, Progress(_)
}

match_all! {
    ringway_protocol::request::GroupOperation: Create { start: _, flags: _ }, Alter { flags: _ },
    Delete
}

match_all! {
    ringway_protocol::reply::Verdict: Settled, Stale, Unknown
}

// The length of an array is part of its type.
const _: [ringway_client::MessageState; 5] = ringway_client::MessageState::ALL;
const _: [ringway_client::FullPolicy; 3] = ringway_client::FullPolicy::ALL;
const _: [ringway_client::PriorityOrder; 2] = ringway_client::PriorityOrder::ALL;
const _: [ringway_client::SpreadOrder; 2] = ringway_client::SpreadOrder::ALL;
const _: [ringway_client::Level; 5] = ringway_client::Level::ALL;

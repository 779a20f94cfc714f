//! The queues of one partition and their messages. This code does no I/O and reads no clock:
//! requests and the time go in, outcomes come out.
//!
//! The path of a message: `put` appends its record to the last segment of its queue's log, where it
//! stays. `take` moves the group's cursor past the message and notes its place in a lease. `ack`
//! marks it as done, and the segment is reused when all of its messages are done. If a lease ends
//! in another way, its messages are delivered again before new ones, or become dead letters.
//!
//! In the steady state nothing is allocated, and the work for a put, take or acknowledgement does
//! not grow with the number of queues, leases or waiting takes. Purged messages and deleted queues
//! disappear for clients at once. Their memory is freed over many calls.
//!
//! The modules form layers, which `docs/internals/queues.md` in the repository shows.
#![forbid(unsafe_code)]

mod accounts;
pub mod checksum;
mod clock;
mod containers;
pub mod history;
mod invariants;
mod jobs;
pub mod limits;
pub mod listing;
mod log;
mod operations;
pub mod origin;
pub mod partitions;
mod replay;
mod state;
mod store;
pub mod stores;
pub mod survey;
pub mod trials;

pub use self::clock::Now;
pub use self::containers::figure::Figure;
pub use self::containers::rate::TokenBucket;
pub use self::containers::{ids, varint, wheel};
pub use self::jobs::history::HistoryBytes;
pub use self::jobs::limits::NOT_SPREAD;
pub use self::jobs::moves::Round;
pub use self::jobs::schedules::MayRun;
pub use self::jobs::steps::StepQuestion;
pub use self::jobs::tracking::Report;
pub use self::log::blobs::NO_SUCH_BLOB;
pub use self::log::dead_letter::QUEUE_HEADER;
pub use self::log::events::Sleep;
pub use self::log::headroom::{Claim, Headroom};
pub use self::log::notices::{Condemned, Notice, Posting};
pub use self::log::{cache, journal};
pub use self::operations::answers::{Answer, Asked};
pub use self::operations::attempts::AfterFailure;
pub use self::operations::groups::GroupsOfPart;
pub use self::operations::moving::select::hash_of_key;
pub use self::operations::moving::{Return, named_queue};
pub use self::operations::push::TOO_MANY_SUBSCRIPTIONS;
pub use self::operations::push::shares::{Allowance, Demand};
pub use self::operations::put::atomic::NO_BLOBS;
pub use self::operations::receives::hash_of_attempt;
pub use self::operations::take::{Taken, TakenRun};
pub use self::replay::payloads::{BytesOf, Ended, Payload, Payloads, fill_in};
pub use self::replay::repartition::Repartition;
pub use self::replay::salvage::{Loss, Omissions, Salvage};
pub use self::replay::slices::Replay;
pub use self::state::caller::{Caller, Post, is_progress};
pub use self::state::control::schedules::OWNER_REFUSED;
pub use self::state::departures::Mark;
pub use self::state::free::Wanted;
pub use self::state::groups::GroupNumber;
pub use self::state::leases::{Consumer, Late};
pub use self::state::placements::{Admission, Stored};
pub use self::state::queue::KnownToPlane;
pub use self::state::quota::{Quota, QuotaUse, Quotas, Scope};
pub use self::state::reserve::RetryRoom;
pub use self::store::{Store, StoreConfig};

//! Ringway's wire: bytes in, values out.
//!
//! No I/O, no unsafe, no allocation before a length is checked, no panic on any input. What is read
//! is read strictly: what this crate would not write itself, it refuses.
//!
//! A connection carries frames: a 16-byte [`Header`], then a body. [`frame`] cuts frames out of a
//! byte stream, [`request`] and [`reply`] give bodies their meaning, [`record`] is one message,
//! [`code`] names every outcome. `docs/protocol.md` and `docs/protocol-reference.md` specify the
//! same bytes for authors of other clients.

mod attribute;
mod binding;
mod blob;
mod browse;
pub mod bytes;
pub mod code;
pub mod copy;
mod description;
mod figures;
mod finish;
pub mod frame;
pub mod greeting;
mod group;
mod headers;
pub mod id;
mod kind;
pub mod limits;
mod listing;
mod moving;
pub mod name;
pub mod options;
pub mod pattern;
mod push;
mod put;
pub mod record;
pub mod reply;
pub mod request;
mod settle;
mod take;
pub mod trailer;
mod withdrawal;

pub use code::{Code, Level, Rejection};
pub use frame::{Frame, HEADER_BYTES, Header, Split, Tag};
pub use id::{BlobId, GroupId, LeaseId, QueueId, SubscriptionId};
pub use kind::{Kind, Permission, Target};
pub use name::QueueName;
pub use options::{FullPolicy, PriorityOrder, QueueOptions, SpreadOrder};
pub use pattern::Pattern;
pub use record::{Attribute, Record, Records, Tags, Traits};
pub use reply::Reply;
pub use request::Request;

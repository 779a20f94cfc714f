//! Every request, written once for the blocking and the Tokio client: its checks, its destination
//! and the meaning of its reply.
//!
//! [`client_methods`] defines them as `async` methods of the [`Hub`] and adds them to both clients.

/// Adds methods to a type of the blocking client and to the async one of the same name. They call
/// the async method of the same name in a field. The documentation of the blocking client has the
/// examples.
macro_rules! methods_of_both {
    ($client:ident.$field:ident:
     $($(#[$doc:meta])*
       fn $name:ident $(<$life:lifetime>)? (&self $(, $argument:ident: $type:ty)* $(,)?)
       -> $output:ty;)*) => {
        impl $crate::$client {
            $($(#[$doc])*
            #[inline] // so that only the requests that a program uses are compiled
            pub fn $name $(<$life>)? (&self $(, $argument: $type)*) -> $output {
                $crate::blocking::now(self.$field.$name($($argument),*))
            })*
        }

        #[cfg(feature = "tokio")]
        impl $crate::tokio::$client {
            $(#[doc = concat!("As [`", stringify!($client), "::", stringify!($name), "`](crate::",
                stringify!($client), "::", stringify!($name), ") of the blocking client.")]
            pub async fn $name $(<$life>)? (&self $(, $argument: $type)*) -> $output {
                self.$field.$name($($argument),*).await
            })*
        }
    };
}
pub(crate) use methods_of_both;

/// Defines requests: each becomes an `async` method of the hub and a method of both clients.
macro_rules! client_methods {
    ($($(#[$doc:meta])*
       fn $name:ident $(<$life:lifetime>)? (&$self:ident $(, $argument:ident: $type:ty)* $(,)?)
       -> $output:ty $body:block)*) => {
        impl<L: $crate::link::Link> $crate::link::hub::Hub<L> {
            $(pub(crate) async fn $name $(<$life>)? (&$self $(, $argument: $type)*) -> $output
            $body)*
        }

        $crate::requests::methods_of_both! {
            Client.hub:
            $($(#[$doc])* fn $name $(<$life>)? (&self $(, $argument: $type)*) -> $output;)*
        }
    };
}

/// A function that takes a value out of a reply, and returns `None` for a reply of the wrong kind.
macro_rules! read {
    ($reply:pat => $value:expr) => {
        |reply: Reply<'_>| match reply {
            $reply => Some($value),
            _ => None,
        }
    };
}

mod asking;
mod bindings;
mod bodies;
mod browsing;
pub(crate) mod control;
mod defining;
mod directory;
mod finishing;
mod groups;
mod moving;
mod pace;
mod queues;
mod renaming;
mod restoring;
mod sending;
mod settling;
mod spreading;
mod subscribing;
mod traffic;
pub(crate) mod waiting;
mod window;

use std::time::Duration;

use ringway_protocol::request::Range;
use ringway_protocol::{Code, QueueId, QueueName, Reply, Request};

use crate::error::{Error, invalid};
use crate::link::hub::{Again, Hub, To};
use crate::link::{Deadline, Link};
use crate::wire::mux::Call;

pub(crate) use asking::ReplyQueues;
pub use asking::{Answer, Progress};
pub use bindings::Bound;
pub(crate) use bodies::{CHUNK_BYTES, Source, Streamed};
pub use browsing::{BrowseOptions, Browsed};
pub(crate) use directory::Directory;
pub use finishing::{DeadLetter, Failed, Outcome};
pub use groups::ListedGroup;
pub use moving::{MoveOptions, MovedAll};
pub use queues::{Described, Listed, Paused};
pub use renaming::Renamed;
pub(crate) use restoring::is_unknown;
pub(crate) use sending::Batcher;
pub use settling::{Extended, Retry, Transferred};
pub(crate) use spreading::Spreading;
pub use subscribing::SubscribeOptions;
pub(crate) use subscribing::Subscribed;
pub use traffic::TakeOptions;

/// Where a request goes, and whether it may be repeated if its connection ends before the reply.
fn route<'a>(request: &Request<'a>) -> (To<'a>, Again) {
    let again = match request {
        // Messages that are acknowledged as they are sent are lost with the connection. Leased ones
        // return.
        Request::Take(take) if take.acknowledged => Again::Never,
        _ => Again::of(request.kind()),
    };
    let queue = match *request {
        Request::Declare { name, .. } | Request::Open { name } => return (To::Name(name), again),
        Request::Extend { lease, .. } => return (To::Partition(lease.partition()), again),
        Request::Describe { queue }
        | Request::Alter { queue, .. }
        | Request::Pause { queue, .. }
        | Request::Groups { queue }
        | Request::Purge { queue }
        | Request::Delete { queue }
        | Request::Rename { queue, .. }
        | Request::Workflow { queue, .. }
        | Request::Control { queue, .. }
        | Request::Report { queue, .. }
        | Request::Stat { queue: Some(queue) } => queue,
        Request::Take(take) => take.queue,
        Request::Browse(browse) => browse.queue,
        Request::Bind(binding) | Request::Unbind(binding) => binding.queue,
        Request::Group(change) => change.queue,
        Request::Move(moved) => moved.from,
        Request::Upload(upload) => upload.queue,
        _ => return (To::Any, again),
    };
    (To::queue(queue), again)
}

impl<L: Link> Hub<L> {
    /// Sends a request, waits for its reply and passes that to `read`, which returns `None` for a
    /// reply of the wrong kind.
    async fn call<T>(
        &self,
        request: &Request<'_>,
        read: impl FnOnce(Reply<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        self.call_within(self.deadline(), request, read).await
    }

    /// Sends a request with a deadline that the caller sets.
    async fn call_within<T>(
        &self,
        deadline: Deadline,
        request: &Request<'_>,
        read: impl FnOnce(Reply<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        let call = Call {
            kind: request.kind(),
            queue: QueueId(0),
            write: &|outbox, number| outbox.request(request, number),
        };
        self.ask(route(request), &call, deadline, read).await
    }

    /// Requests pages until the cursor that `read` returns is 0.
    async fn pages<'r>(
        &self,
        request: impl Fn(u64) -> Request<'r>,
        mut read: impl FnMut(Reply<'_>) -> Option<u64>,
    ) -> Result<(), Error> {
        let mut cursor = 0;
        loop {
            match self.call(&request(cursor), &mut read).await? {
                0 => return Ok(()),
                next if next == cursor => {
                    return Err(Error::Protocol("the pages of a listing do not end"));
                }
                next => cursor = next,
            }
        }
    }
}

/// Whole milliseconds, rounded up, because 0 has a meaning of its own.
pub(crate) fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

fn check_name(name: &str) -> Result<(), Error> {
    QueueName::check(name.as_bytes()).map(|_| ()).map_err(Error::Invalid)
}

/// Checks that there is at least one range, and no more than a lease can need.
fn check_ranges(ranges: &[Range]) -> Result<(), Error> {
    if ranges.is_empty() {
        return Err(invalid(Code::Malformed, "an acknowledgement names at least one range"));
    }
    if ranges.len() > ringway_protocol::limits::RANGES_MAX as usize {
        return Err(invalid(Code::Malformed, "an acknowledgement names at most 2,048 ranges"));
    }
    Ok(())
}

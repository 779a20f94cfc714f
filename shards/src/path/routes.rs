//! The table that says where each request about a spread queue is carried out. A request about any
//! other queue goes to the shard of that queue.
//!
//! The table has no default row, so a new request does not compile until it has a route. The shard
//! of the connection dispatches by it. The shard of the queue reads it again, because the other
//! shard may not have heard yet that the queue is spread.

use ringway_protocol::{Code, Frame, Kind, LeaseId, Rejection, Request};
use ringway_requests::words::{Ask, from_json};

use crate::queue::{NO_BLOBS, NOT_SPREAD};

const NEEDS_ONE_SHARD: Rejection =
    Rejection::new(Code::Unsupported, "this needs a queue on one shard, and the queue is spread");

/// Where a request about a spread queue is carried out.
#[derive(Clone, Copy, Debug)]
pub enum Route {
    /// Where it would be if no queue were spread. It may name a single part.
    Usual,
    /// At the part whose id it has, which has to be the first.
    FirstPart,
    /// At the parts that its messages determine, or else at the nearest one.
    Put,
    /// At the nearest part, and then at the other ones.
    Take,
    /// By an operation that is made of a settlement and a put.
    Transfer,
    /// At all parts, each with a share of the credit.
    Subscribe,
    /// By the operation that runs this subscription.
    Subscription,
    /// At the part in the partition of this lease.
    Lease(LeaseId),
    /// At one part after the other.
    EachPart,
    /// At all parts, by an operation on the shard of the first one.
    AllParts,
    /// Nowhere.
    Refused(Rejection),
}

impl Route {
    /// Returns the route of a frame. One that cannot be read is refused on the usual route.
    #[inline]
    pub fn of(frame: Frame<'_>) -> Self {
        let Some(kind) = Kind::from_number(frame.header.kind) else { return Self::Usual };
        match kind {
            Kind::Greet | Kind::Ping | Kind::Echo | Kind::Goodbye => Self::Usual,
            Kind::Declare | Kind::Open | Kind::List | Kind::Bindings => Self::Usual,
            // A move and a publish find the parts by themselves, and a blob has its own partition.
            Kind::Move | Kind::Publish | Kind::Download => Self::Usual,
            Kind::Describe | Kind::Report | Kind::Bind | Kind::Unbind => Self::FirstPart,
            // The queue of a workflow is only spread if it was stored so.
            Kind::Workflow => Self::FirstPart,
            Kind::Put => Self::Put,
            Kind::Take => Self::Take,
            Kind::Transfer => Self::Transfer,
            Kind::Subscribe => Self::Subscribe,
            Kind::Credit | Kind::Unsubscribe => Self::Subscription,
            Kind::Ack | Kind::Nack | Kind::Extend | Kind::Finish => {
                let lease = frame.body.get(8..).and_then(|rest| rest.first_chunk());
                lease.map_or(Self::Usual, |it| Self::Lease(LeaseId(u64::from_le_bytes(*it))))
            }
            Kind::Browse => Self::EachPart,
            Kind::Stat | Kind::Groups | Kind::Group | Kind::Alter | Kind::Pause => Self::AllParts,
            Kind::Purge | Kind::Remove | Kind::Delete => Self::AllParts,
            Kind::Rename => Self::Refused(Rejection::new(
                Code::OtherShard,
                "the name of a spread queue places its parts",
            )),
            Kind::Upload => Self::Refused(NO_BLOBS),
            Kind::Control => match Request::decode(frame) {
                Ok(Request::Control { ask, .. }) => {
                    from_json(ask).map_or(Self::Usual, |ask| Self::of_control(&ask))
                }
                _ => Self::Usual,
            },
        }
    }

    /// Returns the route of a request of job control.
    pub fn of_control(ask: &Ask) -> Self {
        match ask {
            Ask::Declare(_) | Ask::AllSchedules(_) | Ask::Usage(_) | Ask::Survey(_) => Self::Usual,
            Ask::Consumers(_) | Ask::Connections(_) | Ask::Close(_) => Self::Usual,
            // Each part has a history and dead letters of its own.
            Ask::History {} | Ask::DeadLetters(_) => Self::Usual,
            Ask::Options {} | Ask::Controls {} | Ask::Summary {} | Ask::Move(_) => Self::FirstPart,
            Ask::Watch {} | Ask::WaitWatch(_) | Ask::Withdraw(_) => Self::FirstPart,
            Ask::SetSchedule(_) | Ask::RemoveSchedule(_) | Ask::Schedules(_) => Self::FirstPart,
            Ask::PauseSchedule(_) | Ask::ResumeSchedule(_) | Ask::RunSchedule(_) => Self::FirstPart,
            Ask::Begin(job) => Self::Lease(LeaseId(job.lease)),
            Ask::Postpone(job) => Self::Lease(LeaseId(job.lease)),
            Ask::Refuse(job) => Self::Lease(LeaseId(job.lease)),
            Ask::Handlers(named) => Self::Lease(LeaseId(named.lease)),
            Ask::Alter(_) | Ask::Update(_) => Self::AllParts,
            Ask::Configure(_) | Ask::Jobs(_) | Ask::Show(_) | Ask::Wait(_) => {
                Self::Refused(NOT_SPREAD)
            }
            Ask::Cancel(_) | Ask::Retry(_) | Ask::Delete(_) => Self::Refused(NOT_SPREAD),
            Ask::Queue(_) => Self::Refused(NEEDS_ONE_SHARD),
        }
    }

    /// Returns the refusal, if the request makes no sense for a spread queue.
    pub fn check(self) -> Result<(), Rejection> {
        if let Self::Refused(why) = self { Err(why) } else { Ok(()) }
    }
}

//! The job on which a handler works. A put that repeats it would be lost when the job ends. The
//! server refuses that on any connection, if the put names the job in a header.

use ringway_protocol::record::{Attribute, HOLDS, ID};

use super::Running;
use crate::batch::Batch;
use crate::error::Error;

tokio::task_local! {
    /// The value of that header.
    pub(super) static HELD: String;
}

/// Returns the value for a job of this queue.
pub(super) fn name_of(job: &Running, queue: &str) -> String {
    format!("{} {queue}", job.sequence)
}

/// Adds a message with that header to a batch, if it has an id and a handler puts it.
pub(crate) fn push(
    batch: &mut Batch,
    attributes: &[Attribute<'_>],
    payload: &[u8],
) -> Option<Result<(), Error>> {
    use Attribute::{DeduplicationId, Header};
    let is_id = |it: &Attribute<'_>| matches!(it, DeduplicationId(_) | Header { name: ID, .. });
    let push = |held: &String| {
        let header = Header { name: HOLDS, value: held.as_bytes() };
        batch.push_exactly(&[attributes, &[header]].concat(), payload)
    };
    attributes.iter().any(is_id).then(|| HELD.try_with(push).ok())?
}

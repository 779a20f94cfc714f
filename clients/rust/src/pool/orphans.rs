//! Follows the running jobs of a subscription that has ended. The server's list of cancelled jobs
//! has only leased ones, and these may have lost their leases.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::sleep;

use super::{Claim, Identity, News, Outlet};
use crate::tokio::Client;
use crate::{Code, JobState, QueueId};

const ASK_EVERY: Duration = Duration::from_secs(1);

/// Sends [`News::Revoked`] if a job is cancelled before it ends or gets a new lease. A queue
/// follows its jobs only in its oldest group, which the default group is if it exists.
pub fn follow<J: 'static>(job: &mut Claim, is_default: bool, client: &Client, news: &Outlet<J>) {
    let Some(id) = job.lease.taken.record_at(job.lease.offset).id() else { return };
    let (id, queue) = (String::from_utf8_lossy(id).into_owned(), job.lease.taken.queue);
    let runs = Arc::downgrade(job.lease.is_followed.insert(Arc::default()));
    let (identity, client, news) = (job.identity, client.clone(), news.clone());
    tokio::spawn(async move {
        if is_revoked(&client, queue, &id, identity, is_default, runs).await {
            news.send(News::Revoked(identity));
        }
    });
}

async fn is_revoked(
    client: &Client,
    queue: QueueId,
    id: &str,
    identity: Identity,
    is_default: bool,
    runs: Weak<()>,
) -> bool {
    while runs.strong_count() > 0 {
        // A queue that tracks no jobs forgets a cancelled one, and its id can start another job.
        let is_gone = match client.job(queue, id).await {
            Ok(job) if matches!(job.state, JobState::Cancelled | JobState::Cancelling) => {
                return true;
            }
            Ok(job) => !job.state.is_finished() && job.sequence != Some(identity.sequence),
            Err(error) if error.code() == Some(Code::NoSuchQueue) => return false,
            Err(error) => error.code() == Some(Code::NoSuchJob),
        };
        if is_gone && is_default {
            return true;
        }
        sleep(ASK_EVERY).await;
    }
    false
}

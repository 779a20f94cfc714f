//! The outcome of a job, as a worker reports it over HTTP or gRPC.

use super::settling::in_time;
use super::{Queues, Refused};
use crate::leases::Named;
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::reply::Settlement;
use ringway_protocol::request::{DEAD_LETTER, FINISH_BYTES, Failed, Finish, Outcome, Range};
use ringway_protocol::{Code, Reply, Request};
use ringway_requests::words::{Ask, Postpone};

/// Bytes of an error, and of a traceback, that are passed on, so that both fit a frame. A dead
/// letter keeps fewer.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// The outcome of a job that has failed. Without a delay, the queue decides on the pause.
pub fn failed<'a>(
    error: &'a str,
    traceback: &'a str,
    (delay_ms, dead_letter): (u32, bool),
    deliveries_max: u32,
) -> Result<Outcome<'a>, Refused> {
    let delay_ms = match (delay_ms, dead_letter) {
        (delay_ms, false) => delay_ms.min(DEAD_LETTER - 1),
        (0, true) => DEAD_LETTER,
        (_, true) => return Err(Refused::option("a dead letter has no delay")),
    };
    let [error, traceback] =
        [error, traceback].map(|text| &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
    Ok(Outcome::Failed(Failed { error, traceback, delay_ms, deliveries_max }))
}

impl Queues {
    /// Reports the outcome of messages of a lease. It is refused with [`Code::Stale`] if any of
    /// them is not leased any more, so that a worker cannot mistake that for success.
    pub async fn finish(
        &self,
        (name, lease): (&str, Named),
        ranges: &[Range],
        outcome: Outcome<'_>,
    ) -> Result<Settlement, Refused> {
        check(ranges, outcome)?;
        let mut settled = 0;
        for &range in ranges {
            let finish = async |queue| {
                let finish = Request::Finish(Finish { queue, lease: lease.id, range, outcome });
                self.ask(finish, read!(Reply::Settled(settlement, _) => settlement)).await
            };
            let settlement = self.on(name, finish).await?;
            if !matches!(outcome, Outcome::Progress(_)) {
                self.note_settled(lease, settlement.settled);
            }
            settled += in_time(settlement)?.settled;
        }
        Ok(Settlement { settled, stale: 0, unknown: 0 })
    }

    /// Lets a message of a lease run again after a delay, without using an attempt.
    pub async fn postpone(
        &self,
        name: &str,
        lease: Named,
        ranges: &[Range],
        delay_ms: u32,
    ) -> Result<Settlement, Refused> {
        let &[Range { first: index, count: 1 }] = ranges else { return Err(not_one()) };
        let ask = Ask::Postpone(Postpone { lease: lease.id.0, index, delay_ms });
        let settled = u32::from(self.control::<bool>(name, &ask).await?);
        self.note_settled(lease, settled);
        in_time(Settlement { settled, stale: 1 - settled, unknown: 0 })
    }
}

fn not_one() -> Refused {
    Refused::option("this outcome is that of one message: name it in 'messages'")
}

fn check(ranges: &[Range], outcome: Outcome<'_>) -> Result<(), Refused> {
    match outcome {
        Outcome::NotBegun => Ok(()),
        _ if !matches!(ranges, [Range { count: 1, .. }]) => Err(not_one()),
        Outcome::Done(bytes) | Outcome::Progress(bytes)
            if FINISH_BYTES + bytes.len() > FRAME_BYTES_MAX =>
        {
            Err(Refused::new(Code::TooLarge, "a result has at most 1 MB"))
        }
        _ => Ok(()),
    }
}

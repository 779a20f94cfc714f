//! The times of a wait for a job, an instance or a cancellation. Its requests sleep in the server.
//! It polls only while its connection has no room for another sleeping request.

use std::time::{Duration, Instant};

use ringway_protocol::Code;

use crate::error::Error;
use crate::link::hub::Hub;
use crate::link::{Deadline, Link};
use crate::{Options, State};

/// The first and the longest time between the beginnings of two requests.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The least time for a reply, so that a wait of zero finds a finished job.
const REPLY_MIN: Duration = Duration::from_secs(1);
/// The longest sleep of one request. Only its missing reply shows that a server has frozen.
const SLEEP_MAX: Duration = Duration::from_secs(15);

/// One wait, which may need many requests.
pub(crate) struct Waiting {
    deadline: Deadline,
    reply_timeout: Duration,
    pause: Duration,
    /// When the last request began, and how long it may sleep.
    asked: Instant,
    sleep: Duration,
    /// Until when requests do not try to sleep.
    polls_until: Instant,
}

impl Waiting {
    pub fn new(timeout: Duration, options: &Options) -> Self {
        let now = Instant::now();
        Self {
            deadline: Deadline::after(timeout),
            reply_timeout: options.reply_timeout,
            pause: PAUSE_MIN,
            asked: now,
            sleep: Duration::ZERO,
            polls_until: now,
        }
    }

    /// Begins a request. Returns the milliseconds that it may sleep, or `None` if it only looks.
    pub fn next_request(&mut self) -> Option<u32> {
        self.asked = Instant::now();
        let most = if self.asked < self.polls_until { Duration::ZERO } else { SLEEP_MAX };
        self.sleep = self.deadline.left().min(most);
        Some(self.sleep.as_nanos().div_ceil(1_000_000) as u32).filter(|ms| *ms > 0)
    }

    /// Returns the deadline of that request.
    pub fn reply_deadline(&self) -> Deadline {
        let rest = self.deadline.left().saturating_sub(self.sleep).max(REPLY_MIN);
        Deadline::after(self.sleep + rest.min(self.reply_timeout))
    }

    /// Returns the pause after a request that has failed or was in vain, or the error with which
    /// the wait ends.
    pub fn next_pause(&mut self, error: Option<Error>) -> Result<Duration, Error> {
        let code = error.as_ref().and_then(Error::code);
        if !self.sleep.is_zero() && code == Some(Code::TooManyWaits) {
            self.polls_until = Instant::now() + SLEEP_MAX;
            return Ok(Duration::ZERO);
        }
        let (left, pause) = (self.deadline.left(), self.pause.saturating_sub(self.asked.elapsed()));
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        match error {
            None | Some(Error::Timeout { .. }) if left.is_zero() => {
                Err(Error::NoAnswer { after: self.deadline.timeout })
            }
            Some(error) if left.is_zero() || !error.may_pass() => Err(error),
            _ => Ok(pause.min(left)),
        }
    }
}

impl<L: Link> Hub<L> {
    /// Returns when the next request of a wait is due: see [`Waiting::next_pause`].
    pub(crate) async fn keep_waiting(
        &self,
        waiting: &mut Waiting,
        error: Option<Error>,
    ) -> Result<(), Error> {
        let pause = match error {
            Some(error) if self.state.get() == State::Closed => return Err(error),
            error => waiting.next_pause(error)?,
        };
        L::sleep(pause).await;
        Ok(())
    }
}

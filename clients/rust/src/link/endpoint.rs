//! The connection to one address, which all callers share.
//!
//! The first caller that needs a connection starts an attempt to connect, in a thread or task of
//! its own. Callers wait for it until their own deadline, and the attempt continues without them.
//! After a failure the next attempt waits, longer each time.
//!
//! A connection to a shard is only a shortcut. Callers hardly wait for it, and use the connection
//! to the program's address instead.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use event_listener::Event;
use ringway_protocol::Code;

use super::state::ClientState;
use super::{Link, election};
use crate::blocking::socket::shortcut_on;
use crate::error::{Error, Loss};
use crate::observer::{Step, note};
use crate::options::Options;
use crate::random;
use crate::wire::server::{Server, Way};

/// The pauses between attempts to reach a shard double within this range.
const SHARD_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// How long requests wait for the first attempt to reach a shard at an address that has answered.
const KNOWN_WAIT: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Endpoint<L> {
    pub address: String,
    /// The way to a shard; `None` for the address that the program gave.
    pub way: Option<Way>,
    options: Arc<Options>,
    state: Arc<ClientState>,
    inner: Mutex<Inner<L>>,
    /// Notified when an attempt has ended, or the endpoint was closed.
    changed: Event,
}

#[derive(Debug)]
struct Inner<L> {
    link: Option<Arc<L>>,
    /// Whether `state` counts this endpoint as connected.
    is_up: bool,
    connecting: bool,
    closed: bool,
    /// Attempts that have ended, and how many of them failed in a row most recently.
    attempts: u64,
    failures: u32,
    /// Why the last attempt failed, and when the next one may begin.
    failure: Option<Error>,
    retry_at: Option<Instant>,
    /// When the last attempt to reach a shard began.
    began: Instant,
    /// How often the connection was requested.
    uses: u64,
    /// `uses` at the last check for idle connections, and when it changed last.
    idle: (u64, Instant),
}

/// The right to connect. Dropping it allows another attempt.
struct Attempt<L>(Arc<Endpoint<L>>);

impl<L> Drop for Attempt<L> {
    fn drop(&mut self) {
        self.0.inner().connecting = false;
        self.0.changed.notify(usize::MAX);
    }
}

impl<L> Endpoint<L> {
    fn inner(&self) -> MutexGuard<'_, Inner<L>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<L: Link> Endpoint<L> {
    pub fn new(address: String, options: Arc<Options>, state: Arc<ClientState>) -> Self {
        let inner = Inner {
            link: None,
            is_up: false,
            connecting: false,
            closed: false,
            attempts: 0,
            failures: 0,
            failure: None,
            retry_at: None,
            began: Instant::now(),
            uses: 0,
            idle: (0, Instant::now()),
        };
        let (inner, changed) = (Mutex::new(inner), Event::new());
        Self { address, way: None, options, state, inner, changed }
    }

    /// Creates the endpoint of a shard.
    pub fn of_shard(way: Way, options: Arc<Options>, state: Arc<ClientState>) -> Self {
        let mut endpoint = Self::new(way.addresses.join(","), options, state);
        endpoint.way = Some(way);
        endpoint
    }

    /// Connects once. Only the address that the program gave can lead to another server.
    async fn connect(&self) -> Result<L, Error> {
        let (address, way) = (self.address.clone(), self.way.clone());
        let (options, known) = (Arc::clone(&self.options), self.state.hosts.known().clone());
        let greet = move || match way {
            Some(way) => shortcut_on(&way, &options),
            None => election::connect(&address, &options, &known),
        };
        let link = L::connect(greet, &self.options, &self.state).await?;
        let server = &link.shared().server;
        self.state.hosts.known().named.clone_from(&server.welcome.hosts);
        if self.way.is_none() {
            self.state.hosts.known().cluster = Some(server.welcome.cluster);
            self.note_dataset(server.dataset());
            election::learn_hosts(&self.address, &self.options, &self.state);
        }
        Ok(link)
    }

    fn note_dataset(&self, dataset: u64) {
        let before = self.state.hosts.known().dataset.replace(dataset);
        if before.is_some_and(|before| before != dataset) {
            log::warn!(
                "another server answers at {}, or the server has restarted without its data",
                self.address
            );
        }
    }

    /// Ends the connection if its shard is not among those of a later greeting.
    pub fn end_if_replaced(&self, later: &Server) {
        let Some(link) = self.inner().link.clone() else { return };
        let server = &link.shared().server;
        if !later.places().contains(&server.places()[usize::from(server.welcome.shard)]) {
            link.end(Loss::Closed);
        }
    }

    /// Ends the connection if nothing is under way on it. After an outage it may lead to the failed
    /// host too, and the next request would need long to find that out.
    pub fn end_if_unused(&self) {
        let Some(link) = self.inner().link.clone() else { return };
        let mut mux = link.shared().mux();
        if mux.busy() == 0 && !mux.has_unsent() {
            mux.fail(Loss::Closed);
            drop(mux);
            link.end(Loss::Closed);
        }
    }

    /// The connection, if there is a usable one.
    #[inline]
    pub fn ready(&self) -> Option<Arc<L>> {
        let mut inner = self.inner();
        inner.uses += 1;
        inner.link.as_ref().filter(|link| link.shared().mux().is_usable()).map(Arc::clone)
    }

    /// The connection. If there is none, this waits for attempts to connect until the given time;
    /// `None` waits for one attempt, however long it takes.
    pub async fn link(self: &Arc<Self>, until: Option<Instant>) -> Result<Arc<L>, Error> {
        let before = self.inner().attempts;
        loop {
            if let Some(link) = self.ready() {
                return Ok(link);
            }
            let listener = self.changed.listen();
            if self.may_start(before, until)? {
                let attempt = || Attempt(Arc::clone(self)).run();
                if !L::spawn(attempt()) {
                    // The process cannot start another thread, so this one connects.
                    self.inner().connecting = true;
                    attempt().await;
                }
            }
            if until.is_some_and(|until| Instant::now() >= until) {
                return Err(self.late());
            }
            L::listen(listener, until.unwrap_or_else(far_off)).await;
        }
    }

    /// Whether there is a connection whose greeting has other addresses of shards than `known`.
    pub fn names_others(&self, known: &Server) -> bool {
        let differs = |link: &Arc<L>| link.shared().server.places() != known.places();
        self.inner().link.as_ref().is_some_and(differs)
    }

    /// Whether requests to a shard without a connection take the other way now.
    pub fn is_out_of_reach(&self) -> bool {
        let (inner, now) = (self.inner(), Instant::now());
        match inner.connecting {
            true => now >= self.awaited_until(&inner, Duration::ZERO),
            false => self.address.is_empty() || inner.retry_at.is_some_and(|at| now < at),
        }
    }

    /// Until when a caller with so much patience waits for the current attempt to reach a shard.
    fn awaited_until(&self, inner: &Inner<L>, patience: Duration) -> Instant {
        let is_known = self.way.as_ref().is_some_and(|way| way.is_known);
        match inner.failures {
            0 => inner.began + if is_known { KNOWN_WAIT } else { patience },
            _ => inner.began,
        }
    }

    /// The connection to a shard, or `None` if there is none yet. Starts an attempt when that is
    /// due. `patience` is how long the caller waits for an address that the server has named.
    pub async fn link_to_shard(
        self: &Arc<Self>,
        until: Instant,
        patience: Duration,
    ) -> Option<Arc<L>> {
        if let Some(link) = self.ready() {
            return Some(link);
        }
        let starts = {
            let (mut inner, now) = (self.inner(), Instant::now());
            let is_due = inner.retry_at.is_none_or(|at| now >= at) && !self.address.is_empty();
            let starts = is_due && !inner.connecting && !inner.closed;
            if starts {
                (inner.connecting, inner.began) = (true, now);
            }
            starts
        };
        if starts {
            // Without a thread, the next request tries again.
            L::spawn(Attempt(Arc::clone(self)).run());
        }
        loop {
            let listener = self.changed.listen();
            let until = {
                let inner = self.inner();
                inner.connecting.then(|| until.min(self.awaited_until(&inner, patience)))
            };
            match (self.ready(), until) {
                (None, Some(until)) if Instant::now() < until => L::listen(listener, until).await,
                (link, _) => return link,
            }
        }
    }

    /// Whether the caller has to start an attempt, which then counts as started. Returns an error
    /// if waiting longer is useless.
    fn may_start(&self, before: u64, until: Option<Instant>) -> Result<bool, Error> {
        let mut inner = self.inner();
        if inner.closed {
            return Err(Loss::Shut.error(false));
        }
        if inner.connecting {
            return Ok(false);
        }
        if let Some(failure) = &inner.failure {
            let has_tried = inner.attempts > before;
            let is_over = match until {
                None => has_tried,
                Some(until) => {
                    has_tried && !failure.may_pass()
                        || inner.retry_at.is_some_and(|retry_at| retry_at >= until)
                }
            };
            if is_over {
                return Err(failure.clone());
            }
        }
        inner.connecting = true;
        Ok(true)
    }

    /// The error of a caller whose deadline passes during an attempt. Its kind is `WouldBlock` if
    /// no attempt has failed yet: a later call may find the connection.
    fn late(&self) -> Error {
        let failure = self.inner().failure.clone();
        failure.unwrap_or_else(|| {
            let sentence = "no connection was made in the time that the caller allowed";
            let source = Arc::new(io::Error::new(io::ErrorKind::WouldBlock, sentence));
            Error::Connect { address: self.address.clone(), source }
        })
    }

    /// Notes that a request failed because the connection has ended.
    pub fn lost(&self, error: &Error) {
        let mut inner = self.inner();
        // Another caller may have connected again already.
        let stands = inner.link.as_ref().is_some_and(|link| link.shared().mux().is_usable());
        if !stands && std::mem::take(&mut inner.is_up) {
            let is_clean = inner.link.as_ref().is_some_and(|it| it.shared().mux().has_clean_end());
            let is_planned = is_clean || error.code() == Some(Code::Draining);
            if !is_planned
                && inner.link.iter().any(|it| !it.shared().server.welcome.hosts.is_empty())
            {
                self.state.tell_of_outage();
            }
            self.state.has_lost(is_planned);
        }
    }

    /// Ends the connection if it was idle for longer than the options allow.
    pub fn end_if_idle(&self, now: Instant) {
        let mut inner = self.inner();
        let (uses, since) = inner.idle;
        if uses != inner.uses {
            inner.idle = (inner.uses, now);
        } else if now.duration_since(since) >= self.options.idle_timeout
            && inner.link.as_ref().is_some_and(|link| link.shared().mux().busy() == 0)
        {
            inner.link.take().expect("it was looked at").end(Loss::Shut);
            if std::mem::take(&mut inner.is_up) {
                self.state.has_lost(false);
            }
        }
    }

    /// Reads available data while requests or subscriptions are open, and extends the leases of
    /// deliveries that wait in the client. Returns whether there are subscriptions.
    pub fn maintain(&self, now: Instant) -> bool {
        let link = self.inner().link.clone();
        let Some(link) = link.filter(|link| link.shared().mux().busy() > 0) else { return false };
        link.read_available();
        link.shared().mux().keep_leases(now);
        if link.shared().mux().has_unsent() {
            link.nudge();
        }
        link.shared().mux().has_subscriptions()
    }

    /// Ends the connection and refuses to make another one.
    pub fn close(&self) {
        let link = {
            let mut inner = self.inner();
            inner.closed = true;
            inner.link.take()
        };
        if let Some(link) = link {
            link.end(Loss::Shut);
        }
        self.changed.notify(usize::MAX);
    }
}

impl<L: Link> Attempt<L> {
    /// Connects once, after the pause that follows earlier failures.
    async fn run(self) {
        let endpoint = &*self.0;
        let observer = endpoint.options.observer.as_ref();
        let pause =
            endpoint.inner().retry_at.map(|at| at.saturating_duration_since(Instant::now()));
        if let Some(pause) = pause.filter(|pause| !pause.is_zero()) {
            L::sleep(pause).await;
        }
        if endpoint.inner().closed {
            return;
        }
        endpoint.state.connects();
        note(observer, Step::Resolve);
        let outcome = endpoint.connect().await;
        let mut inner = endpoint.inner();
        inner.attempts += 1;
        match outcome {
            Ok(link) if inner.closed => link.end(Loss::Shut),
            Ok(link) => {
                note(observer, Step::Connected);
                (inner.failures, inner.failure, inner.retry_at) = (0, None, None);
                inner.link = Some(Arc::new(link));
                if !std::mem::replace(&mut inner.is_up, true) {
                    endpoint.state.has_connected();
                }
            }
            Err(error) => {
                let pause = match endpoint.way {
                    Some(_) => SHARD_PAUSES.1.min(SHARD_PAUSES.0 * (1 << inner.failures.min(8))),
                    None => backoff(&endpoint.options, inner.failures),
                };
                inner.retry_at = Some(Instant::now() + pause);
                inner.failures += 1;
                inner.failure = Some(error);
            }
        }
    }
}

/// The connection ends with its endpoint.
impl<L> Drop for Endpoint<L> {
    fn drop(&mut self) {
        if self.inner().is_up {
            self.state.has_lost(false);
        }
    }
}

/// A time after the end of any attempt or request.
pub(crate) fn far_off() -> Instant {
    Instant::now() + Duration::from_secs(3600)
}

/// The pause after so many failures. It doubles each time, and varies by a quarter at random, so
/// that clients of a lost server do not all return at once.
pub(crate) fn backoff(options: &Options, failures: u32) -> Duration {
    let pause = options.backoff.saturating_mul(1 << failures.min(16)).min(options.backoff_max);
    let random = (random::number() % 1024) as f64 / 1024.0;
    pause.mul_f64(0.75 + random / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_their_limit_and_differ() {
        let options = Options::default();
        for (failures, around_ms) in [(0, 50.0), (1, 100.0), (3, 400.0), (60, 750.0)] {
            let pauses: Vec<_> = (0..50).map(|_| backoff(&options, failures)).collect();
            let ms = |pause: &Duration| pause.as_secs_f64() * 1e3;
            assert!(pauses.iter().all(|it| (0.74..1.26).contains(&(ms(it) / around_ms))));
            assert!(pauses.iter().any(|it| it != &pauses[0]));
        }
    }
}

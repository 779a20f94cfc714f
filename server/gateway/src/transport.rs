//! What hyper needs to run on a shard: its connections as sessions, its runtime as the executor.
//!
//! hyper's traits ask for timers that can move to other threads. These panic if they do, but a
//! connection and all of its futures stay on their shard.

use futures_util::FutureExt;
use hyper::rt::{Executor, Read, ReadBufCursor, Timer, Write};
use ringway_protocol::copy;
use ringway_shards::executor::{Handle, Sleep};
use ringway_shards::gateway::Session;
use send_wrapper::SendWrapper;
use std::cell::Cell;
use std::future::Future;
use std::io::{Error, ErrorKind, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The bytes of a session.
pub struct Socket(pub Session, pub Option<Patience>);

/// What a connection is doing.
#[derive(Default)]
pub struct Activity(Cell<Doing>);

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Doing {
    #[default]
    Nothing,
    Serving,
    /// It writes a response, and has not asked for the next request yet.
    Answering,
    /// It waits for a request, or for the rest of its head, since this time in nanoseconds.
    Idling(u64),
    Reading(u64),
}

impl Activity {
    pub fn begin(&self) {
        self.0.set(Doing::Serving);
    }

    pub fn end(&self) {
        self.0.set(Doing::Answering);
    }

    pub fn has_begun(&self) -> bool {
        self.0.get() != Doing::Nothing
    }
}

/// Limits the times between the requests of HTTP/1. hyper has one limit for an idle connection and
/// for a head that has begun, but pools need minutes for the first.
pub struct Patience {
    activity: Rc<Activity>,
    head_ns: u64,
    idle_ns: u64,
    timer: Option<Sleep>,
}

impl Patience {
    pub fn new(activity: Rc<Activity>, head_ns: u64, idle_ns: u64) -> Self {
        Self { activity, head_ns, idle_ns, timer: None }
    }

    fn note_bytes(&self, session: &Session) {
        if !matches!(self.activity.0.get(), Doing::Serving | Doing::Reading(_)) {
            self.activity.0.set(Doing::Reading(session.executor().now().ns));
        }
    }

    /// Is ready with the end of the stream, or with an error for a slow head. A timer outlasts many
    /// requests, and only makes this look at the time again.
    fn poll(&mut self, session: &Session, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let now_ns = session.executor().now().ns;
        let (since_ns, is_head) = match self.activity.0.get() {
            Doing::Serving => return Poll::Pending,
            Doing::Idling(since_ns) => (since_ns, false),
            Doing::Reading(since_ns) => (since_ns, true),
            Doing::Nothing | Doing::Answering => {
                self.activity.0.set(Doing::Idling(now_ns));
                (now_ns, false)
            }
        };
        while self.timer.as_mut().is_none_or(|timer| Pin::new(timer).poll(context).is_ready()) {
            let is_short = is_head || session.is_crowded();
            let limit_ns = if is_short { self.head_ns } else { self.idle_ns };
            let left_ns = (since_ns + limit_ns).saturating_sub(now_ns);
            if left_ns == 0 {
                return Poll::Ready(if is_head { Err(ErrorKind::TimedOut.into()) } else { Ok(()) });
            }
            self.timer =
                Some(session.executor().sleep(left_ns.min(self.head_ns).min(self.idle_ns)));
        }
        Poll::Pending
    }
}

impl Read for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<Result<(), Error>> {
        let Self(session, patience) = self.get_mut();
        let read = session.poll_read(context, |bytes| {
            let count = bytes.len().min(into.remaining());
            copy::steps(&bytes[..count]).for_each(|step| into.put_slice(step));
            count
        });
        match patience {
            Some(patience) if read.is_pending() => return patience.poll(session, context),
            Some(patience) => patience.note_bytes(session),
            None => {}
        }
        read.map(Ok)
    }
}

impl Write for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, Error>> {
        self.0.poll_write(context, std::iter::once(bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize, Error>> {
        self.0.poll_write(context, slices.iter().map(|slice| &**slice))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// The shard sends whatever was written at the end of its turn.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.0.finish();
        Poll::Ready(Ok(()))
    }
}

/// The shard's executor.
#[derive(Clone)]
pub struct Runtime(SendWrapper<Handle>);

impl Runtime {
    pub fn new(executor: &Handle) -> Self {
        Self(SendWrapper::new(executor.clone()))
    }
}

impl<F: Future + 'static> Executor<F> for Runtime {
    fn execute(&self, future: F) {
        // An async block would hold the future twice, and this is made for every request of HTTP/2.
        self.0.spawn(Box::pin(future.map(drop)));
    }
}

impl Timer for Runtime {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        let duration_ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Box::pin(Timeout(SendWrapper::new(self.0.sleep(duration_ns))))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep(deadline.saturating_duration_since(Instant::now()))
    }
}

struct Timeout(SendWrapper<Sleep>);

impl Future for Timeout {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut *self.0).poll(context)
    }
}

impl hyper::rt::Sleep for Timeout {}

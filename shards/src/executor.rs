//! Runs futures on the shard's thread, within its turn.
//!
//! Futures are for work that has to wait: for a client, for replies, or for a time. In a turn, the
//! shard runs woken futures until all of them wait or their share of the turn is over. So a request
//! that this shard can answer takes one turn, however often its future waits. A future must not
//! block or compute for long. If no future is woken, a turn only checks one flag.
//!
//! `machine/executor.rs` is the executor of the whole thread, whose main task is the shard.
//! `docs/decisions/0011-gateway.md` explains why these futures are not further tasks of that
//! executor.

use crate::limits::{GATEWAY_NS, TIMERS_PER_CALL_MAX};
use crate::machine::clock::monotonic_ns;
use crate::world::Now;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// A future that a shard runs.
pub type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Most futures that end in one call of [`Executor::run`]. The next call continues with the rest.
const ENDS_PER_RUN_MAX: usize = 256;

/// The futures of one shard.
pub(crate) struct Executor {
    tasks: FuturesUnordered<Task>,
    handle: Handle,
    waker: Waker,
}

impl Executor {
    pub fn new() -> Self {
        let handle = Handle::default();
        let waker = Waker::from(handle.0.woken.clone());
        Self { tasks: FuturesUnordered::new(), handle, waker }
    }

    /// Returns the handle with which futures use this executor.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Returns true if there are no futures.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty() && !self.has_work()
    }

    /// Returns true if [`Executor::run`] has work to do.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.handle.0.woken.0.load(Ordering::Relaxed)
    }

    /// Returns the time at which the next [`Sleep`] ends, in nanoseconds of the monotonic clock.
    #[inline]
    pub fn next_deadline(&self) -> Option<u64> {
        self.handle.0.sleeping.borrow().first_key_value().map(|((at_ns, _), _)| *at_ns)
    }

    /// Begins the futures' share of a turn, and wakes futures whose sleep has ended. The share has
    /// `time_ns` nanoseconds; `None` means no limit.
    pub fn begin_turn(&self, now: Now, time_ns: Option<u64>) {
        let state = &self.handle.0;
        state.now.set(now);
        state.until_ns.set(time_ns.map(|time_ns| monotonic_ns() + time_ns));
        let mut sleeping = state.sleeping.borrow_mut();
        for _ in 0..TIMERS_PER_CALL_MAX {
            let Some(first) = sleeping.first_entry().filter(|it| it.key().0 <= now.ns) else {
                break;
            };
            first.remove().wake();
        }
    }

    /// Runs woken futures for a short while before their stage of the turn, which then handles what
    /// they have requested.
    pub fn run_early(&mut self, now: Now) {
        self.begin_turn(now, Some(GATEWAY_NS));
        self.run();
        self.handle.run_again();
    }

    /// Runs woken futures until all of them wait or their share of the turn is over.
    pub fn run(&mut self) {
        self.handle.0.woken.0.store(false, Ordering::Relaxed);
        let mut context = Context::from_waker(&self.waker);
        for ended in 1.. {
            self.tasks.extend(self.handle.0.spawned.borrow_mut().drain(..));
            if !matches!(self.tasks.poll_next_unpin(&mut context), Poll::Ready(Some(()))) {
                break;
            }
            if ended == ENDS_PER_RUN_MAX || !self.handle.has_time() {
                // Futures that were woken before this call do not set the flag again.
                self.handle.run_again();
                break;
            }
        }
    }
}

/// True if a future was woken. This is atomic only because the type of a waker allows moving it to
/// another thread. Waking from another thread does not wake a shard that sleeps.
#[derive(Debug, Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// What futures use of their executor: clocks, timers and other futures. Clones refer to the same
/// executor.
#[derive(Clone, Default)]
pub struct Handle(Rc<State>);

#[derive(Default)]
struct State {
    woken: Arc<Woken>,
    now: Cell<Now>,
    /// The end of the futures' share of this turn, in nanoseconds of the monotonic clock; `None`
    /// for no limit.
    until_ns: Cell<Option<u64>>,
    spawned: RefCell<Vec<Task>>,
    /// The wakers of sleeping futures, by the end of the sleep and its number.
    sleeping: RefCell<BTreeMap<(u64, u64), Waker>>,
    sleeps: Cell<u64>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Handle").field("now", &self.now()).finish_non_exhaustive()
    }
}

impl Handle {
    /// Runs another future, beginning in this turn.
    pub fn spawn(&self, task: Task) {
        self.0.spawned.borrow_mut().push(task);
        self.run_again();
    }

    /// Returns the clocks as they were read for this turn.
    pub fn now(&self) -> Now {
        self.0.now.get()
    }

    /// Returns a future that ends after `duration_ns` nanoseconds, at the start of a turn.
    pub fn sleep(&self, duration_ns: u64) -> Sleep {
        let number = self.0.sleeps.replace(self.0.sleeps.get() + 1);
        Sleep { handle: self.clone(), at: (self.now().ns.saturating_add(duration_ns), number) }
    }

    /// Waits for the next turn if the futures' share of this one is over. Long work does this
    /// regularly, so that others are served.
    pub async fn pause(&self) {
        let mut has_paused = false;
        poll_fn(|context| {
            if has_paused || self.has_time() {
                return Poll::Ready(());
            }
            has_paused = true;
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    /// Ends the futures' share of this turn, and waits for the next one. It is for work that should
    /// add nothing to the latency of others.
    pub async fn give_way(&self) {
        self.0.until_ns.update(|until_ns| until_ns.and(Some(0)));
        self.pause().await;
    }

    /// Returns true if the futures' share of this turn is not over. Otherwise they must not begin
    /// work that can wait for the next turn.
    pub(crate) fn has_time(&self) -> bool {
        self.0.until_ns.get().is_none_or(|until_ns| monotonic_ns() < until_ns)
    }

    /// Makes the shard run futures, and handle what they have requested, once more in this turn.
    pub(crate) fn run_again(&self) {
        self.0.woken.wake_by_ref();
    }
}

/// A future that ends at a time.
#[derive(Debug)]
pub struct Sleep {
    handle: Handle,
    at: (u64, u64),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.handle.now().ns >= self.at.0 {
            return Poll::Ready(());
        }
        self.handle.0.sleeping.borrow_mut().insert(self.at, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.handle.0.sleeping.borrow_mut().remove(&self.at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_future_ends_however_many_there_are() {
        let (mut executor, ended) = (Executor::new(), Rc::new(Cell::new(0)));
        for _ in 0..3 * ENDS_PER_RUN_MAX {
            let ended = ended.clone();
            executor.handle().spawn(Box::pin(async move { ended.set(ended.get() + 1) }));
        }
        executor.begin_turn(Now::default(), None);
        while executor.has_work() {
            executor.run();
        }
        assert_eq!(ended.get(), 3 * ENDS_PER_RUN_MAX);
        assert!(executor.is_empty());
    }

    #[test]
    fn sleeps_end_in_their_order_and_not_early() {
        let (mut executor, woken) = (Executor::new(), Rc::new(RefCell::new(Vec::new())));
        let handle = executor.handle().clone();
        for duration_ns in [30, 10, 20, 10] {
            let (sleep, woken) = (handle.sleep(duration_ns), woken.clone());
            handle.spawn(Box::pin(async move {
                sleep.await;
                woken.borrow_mut().push(duration_ns);
            }));
        }
        drop(handle.sleep(5));
        for (now_ns, expected) in [(0, &[][..]), (9, &[]), (10, &[10, 10]), (35, &[10, 10, 20, 30])]
        {
            executor.begin_turn(Now { ns: now_ns, ..Now::default() }, None);
            while executor.has_work() {
                executor.run();
            }
            assert_eq!(*woken.borrow(), expected, "at {now_ns}");
        }
        assert_eq!(executor.next_deadline(), None);
    }
}

//! Runs the tasks of a shard's thread where glommio cannot: without io_uring, or without enough
//! locked memory.
//!
//! The turn task blocks the thread while its shard sleeps. So it polls the other tasks itself, and
//! their waker rings its doorbell. Those tasks have no timers or files from this executor.

use std::cell::RefCell;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;

use super::doorbell::Doorbell;

type Task = LocalBoxFuture<'static, ()>;

thread_local! {
    /// Set while [`block_on`] runs.
    static SIGNAL: RefCell<Option<Arc<Signal>>> = const { RefCell::new(None) };
    static TASKS: RefCell<FuturesUnordered<Task>> = RefCell::default();
    /// Tasks that were not polled yet. A task can spawn others while `TASKS` is borrowed.
    static SPAWNED: RefCell<Vec<Task>> = const { RefCell::new(Vec::new()) };
}

/// The waker of all tasks of a thread.
struct Signal {
    is_woken: AtomicBool,
    thread: Thread,
    doorbell: OnceLock<Arc<Doorbell>>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        // Pairs with the swap in `poll_tasks`, after which the tasks see what has woken them.
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.doorbell.get().inspect(|doorbell| doorbell.ring());
        }
        self.thread.unpark();
    }
}

/// Runs a future to its end on the calling thread, and drops the tasks that are left then.
pub fn block_on<T>(main: impl Future<Output = T>) -> T {
    let (is_woken, thread) = (AtomicBool::new(false), thread::current());
    let signal = Arc::new(Signal { is_woken, thread, doorbell: OnceLock::new() });
    SIGNAL.set(Some(signal.clone()));
    let (waker, mut main) = (Waker::from(signal), pin!(main));
    loop {
        if let Poll::Ready(output) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
            drop((TASKS.take(), SPAWNED.take()));
            SIGNAL.set(None);
            return output;
        }
        if !poll_tasks() {
            thread::park();
        }
    }
}

/// Returns true within [`block_on`].
pub fn is_running() -> bool {
    SIGNAL.with_borrow(Option::is_some)
}

/// Lets woken tasks ring the doorbell of this thread's shard.
pub fn wake_with(doorbell: &Arc<Doorbell>) {
    signal().doorbell.get_or_init(|| doorbell.clone());
}

/// Adds a task to this thread.
pub fn spawn(task: Task) {
    SPAWNED.with_borrow_mut(|spawned| spawned.push(task));
    let signal = signal();
    // The last task may have left the flag set, and then the doorbell would stay silent. The swap
    // in `wake` sets it again.
    signal.is_woken.swap(false, Ordering::AcqRel);
    signal.wake();
}

/// Polls the tasks that were woken. Returns false if there was no wake-up.
pub fn poll_tasks() -> bool {
    let signal = signal();
    // Pairs with the swap in `wake`.
    if !signal.is_woken.swap(false, Ordering::AcqRel) {
        return false;
    }
    let waker = Waker::from(signal);
    TASKS.with_borrow_mut(|tasks| {
        tasks.extend(SPAWNED.take());
        while tasks.poll_next_unpin(&mut Context::from_waker(&waker)) == Poll::Ready(Some(())) {}
    });
    true
}

fn signal() -> Arc<Signal> {
    SIGNAL.with_borrow(Clone::clone).expect("called within `block_on`")
}

//! Executor threads. This is the only file that uses glommio.
//!
//! A shard is one named thread with one glommio `LocalExecutor`, pinned to one CPU. In the server,
//! glommio runs only the shard's turn task and a heartbeat. Sockets and log files use the shard's
//! own io_uring ring, in which it also sleeps. It parks in glommio only while the thread has tasks
//! of [`spawn_beside`], which may use glommio's timers and files. `docs/decisions/0001-executor.md`
//! explains the choice of glommio and the constants below.
//!
//! glommio needs io_uring and locked memory. Without them a shard's tasks run on `plain.rs`.
//!
//! glommio has two peculiarities. While a task is always runnable, it does not process timers,
//! files and wake-ups, so the turn task makes room with [`ParkEvent::yield_if_due`]. And it can
//! sleep although a task is runnable if its preempt timer fires at a bad moment, so that timer is
//! made rare, and a heartbeat ends such a sleep.

use super::affinity::{self, Pinning};
use super::doorbell::Doorbell;
use super::panics;
use super::plain;
use super::ring::when_returned;
use super::sizing::THREADS_REMEDY;
use super::slices::{SLICE_NS, request_short_slices};
use crate::limits::PASS_NS;
use futures_channel::oneshot;
use futures_util::FutureExt;
use glommio::io::BufferedFile;
use glommio::{GlommioError, LocalExecutor, LocalExecutorBuilder, Placement};
use std::cell::Cell;
use std::future::Future;
use std::io;
use std::os::fd::{AsFd, FromRawFd, IntoRawFd};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Once};
use std::thread::JoinHandle;
use std::time::Duration;
use thiserror::Error;

/// Memory that glommio registers for file I/O on an executor: the minimum, since the shards' data
/// does not use its rings.
const FILE_IO_BYTES: usize = 64 * 1024;

/// Entries of each of an executor's three rings: the most that fit into the smallest number of
/// pages.
const RING_DEPTH: usize = 64;

/// Locked memory of one executor: the file memory, which is registered on three rings, and the
/// rings themselves, which newer kernels count as well. Measured on Linux 6.18: 221 KiB.
pub const EXECUTOR_MEMLOCK_BYTES: usize = 3 * FILE_IO_BYTES + 32 * 1024;

/// Interval of glommio's preempt timer. glommio parks although there is work if this timer fires
/// between the moment when it is armed and the first task after that. This takes only microseconds,
/// but the thread may lose its CPU in between. With 200 us it happened within seconds on a busy
/// host. With a second, the thread has to be without its CPU for that long. This is glommio/glommio
/// #53, which glommio-ng has fixed after 0.12.0.
const PREEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time for which glommio can sleep although there is work: a timer with this interval
/// is always armed. A wake-up costs an idle shard 50 to 100 us, which is at most 0.01 % of a core.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Whether a thread gets an executor of glommio.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Glommio {
    Required,
    /// The thread runs without one if it cannot be created.
    Preferred,
    Unused,
}

/// Why an executor failed.
#[derive(Debug, Error)]
pub enum ExecutorError {
    /// The operating system refused a thread.
    #[error("cannot start the thread '{name}': {source}; {THREADS_REMEDY}")]
    Thread {
        /// The thread's name.
        name: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The CPU does not exist or is outside the set that this process may use.
    #[error("cannot pin '{name}' to CPU {cpu}: {source}; see what is allowed with taskset -cp $$")]
    Pin {
        /// The thread's name.
        name: String,
        /// The requested CPU.
        cpu: usize,
        /// The operating system's error.
        source: io::Error,
    },
    /// glommio could not create its rings, because of locked memory, descriptors, or io_uring
    /// itself.
    #[error("cannot start the executor of '{name}': {reason}")]
    Start {
        /// The thread's name.
        name: String,
        /// glommio's error.
        reason: String,
    },
    /// The thread ended without a result. A panic would have ended the process.
    #[error("the thread '{name}' ended without a result")]
    Lost {
        /// The thread's name.
        name: String,
    },
}

/// A running executor thread. The thread continues if this is dropped.
#[derive(Debug)]
pub struct ExecutorHandle<T> {
    name: String,
    thread: JoinHandle<Option<T>>,
    pub(crate) has_glommio: bool,
}

impl<T> ExecutorHandle<T> {
    /// Waits until the thread's task has returned and its executor has ended.
    ///
    /// # Errors
    /// [`ExecutorError::Lost`], which cannot happen, since a panic ends the process.
    pub fn join(self) -> Result<T, ExecutorError> {
        let name = self.name;
        self.thread.join().ok().flatten().ok_or(ExecutorError::Lost { name })
    }
}

/// Starts a thread with this name, pinned to `cpu` unless that is `None`, and runs the future of
/// `make` on its executor. Returns when the executor was created, so that all reasons for a failure
/// are errors here. Linux shows the first 15 bytes of the name.
///
/// # Errors
/// See [`ExecutorError`]. No thread is left running.
pub fn spawn<Make, Task>(
    name: &str,
    cpu: Option<usize>,
    make: Make,
) -> Result<ExecutorHandle<Task::Output>, ExecutorError>
where
    Make: FnOnce() -> Task + Send + 'static,
    Task: Future + 'static,
    Task::Output: Send + 'static,
{
    spawn_with(name, cpu, Glommio::Required, make)
}

/// Like [`spawn`], for a task that may run without glommio.
pub(crate) fn spawn_with<Make, Task>(
    name: &str,
    cpu: Option<usize>,
    glommio: Glommio,
    make: Make,
) -> Result<ExecutorHandle<Task::Output>, ExecutorError>
where
    Make: FnOnce() -> Task + Send + 'static,
    Task: Future + 'static,
    Task::Output: Send + 'static,
{
    let (started, outcome) = sync_channel(1);
    let thread_name = name.to_owned();
    let thread = std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || run(&thread_name, cpu, glommio, &started, make))
        .map_err(|source| ExecutorError::Thread { name: name.to_owned(), source })?;
    let handle = ExecutorHandle { name: name.to_owned(), thread, has_glommio: false };
    match outcome.recv() {
        Ok(Ok(has_glommio)) => Ok(ExecutorHandle { has_glommio, ..handle }),
        Ok(Err(error)) => {
            // The thread is ending. Waiting for it ensures that its rings and locked memory are
            // freed.
            let _ = handle.join();
            Err(error)
        }
        Err(_) => Err(ExecutorError::Lost { name: handle.name }),
    }
}

fn run<Make, Task>(
    name: &str,
    cpu: Option<usize>,
    glommio: Glommio,
    started: &SyncSender<Result<bool, ExecutorError>>,
    make: Make,
) -> Option<Task::Output>
where
    Make: FnOnce() -> Task,
    Task: Future + 'static,
{
    panics::vital(|| {
        // `spawn` waits for the outcome, so the channel is open.
        let executor = match pin(name, cpu).and_then(|()| executor(name, glommio)) {
            Ok(executor) => executor,
            Err(error) => return started.send(Err(error)).map(|()| None).unwrap_or(None),
        };
        let _ = started.send(Ok(executor.is_some()));
        let Some(executor) = executor else { return Some(plain::block_on(async { make().await })) };
        Some(executor.run(async move {
            glommio::spawn_local(heartbeat()).detach();
            make().await
        }))
    })
}

/// Pins the thread with `core_affinity`, because glommio reads the whole topology from /sys for
/// that, and panics if there is none. This precedes the first allocation, for memory of the right
/// NUMA node. Threads that the shard or glommio start inherit the CPU.
fn pin(name: &str, cpu: Option<usize>) -> Result<(), ExecutorError> {
    request_short_slices(SLICE_NS);
    let Some(cpu) = cpu.filter(|_| Pinning::chosen() != Pinning::Off) else { return Ok(()) };
    affinity::pin_this_thread(cpu).or_else(|source| match source.raw_os_error() {
        Some(libc::EPERM | libc::ENOSYS) => {
            log::warn!("{name} runs on any CPU, because this host forbids sched_setaffinity");
            Ok(())
        }
        _ if Pinning::chosen() == Pinning::Preferred => {
            // A host of a cluster starts shards again and again.
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                log::warn!("{name} runs on any CPU, because this process has lost CPU {cpu}")
            });
            Ok(())
        }
        _ => Err(ExecutorError::Pin { name: name.to_owned(), cpu, source }),
    })
}

fn executor(name: &str, glommio: Glommio) -> Result<Option<LocalExecutor>, ExecutorError> {
    if glommio == Glommio::Unused {
        return Ok(None);
    }
    let made = when_returned(|| {
        let builder = LocalExecutorBuilder::new(Placement::Unbound).name(name);
        let builder = builder.io_memory(FILE_IO_BYTES).ring_depth(RING_DEPTH);
        // glommio panics if it gets no thread for its blocking calls.
        let made = panics::catch(|| builder.preempt_timer(PREEMPT_INTERVAL).make());
        let made = made.map_err(|_| io::Error::other(format!("no thread; {THREADS_REMEDY}")))?;
        made.map_err(|error| match error {
            GlommioError::IoError(error) => error,
            error => io::Error::other(error.to_string()),
        })
    });
    match made {
        Ok(executor) => Ok(Some(executor)),
        Err(error) if glommio == Glommio::Preferred => {
            log::info!("{name} runs without glommio: {error}");
            Ok(None)
        }
        Err(error) => {
            Err(ExecutorError::Start { name: name.to_owned(), reason: error.to_string() })
        }
    }
}

async fn heartbeat() {
    loop {
        glommio::timer::sleep(HEARTBEAT).await;
    }
}

thread_local! {
    /// The number of running tasks of [`spawn_beside`] on this thread.
    static BESIDE: Cell<usize> = const { Cell::new(0) };
}

/// Counts a task until it is dropped.
struct Beside;

impl Drop for Beside {
    fn drop(&mut self) {
        BESIDE.set(BESIDE.get() - 1);
    }
}

/// Runs a task on the executor of the calling thread, in addition to the turn task, which makes
/// room for it in [`ParkEvent::yield_if_due`]. The result is `None` if the executor ends first.
///
/// While the shard is busy, the task's timers and files can be late by two passes, about 1 ms. The
/// task must await one of them regularly: while it is always runnable, the turn task may not run
/// for up to a second. glommio's timers and files work only while there is such a task, since a
/// shard without one sleeps in its own ring.
///
/// Unless [`has_glommio`], the task runs between two turns whenever it was woken, and must not call
/// glommio.
pub fn spawn_beside<Task>(task: Task) -> impl Future<Output = Option<Task::Output>>
where
    Task: Future + 'static,
    Task::Output: 'static,
{
    BESIDE.set(BESIDE.get() + 1);
    let counted = Beside;
    let counted_task = async move {
        let _counted = counted;
        task.await
    };
    if has_glommio() {
        return glommio::spawn_local(counted_task).detach().left_future();
    }
    let (result, outcome) = oneshot::channel();
    // The caller need not wait for the result.
    plain::spawn(counted_task.map(|output| drop(result.send(output))).boxed_local());
    outcome.map(Result::ok).right_future()
}

/// Returns true if the calling shard runs on glommio, which needs io_uring and locked memory.
pub fn has_glommio() -> bool {
    !plain::is_running()
}

/// Returns true if this thread has tasks of [`spawn_beside`].
pub fn has_tasks_beside() -> bool {
    BESIDE.get() > 0
}

/// Parks the turn task of a shard that has other tasks: it waits in glommio until the shard's
/// doorbell rings. Callers ring it, and the shard's own ring signals completions on its eventfd. A
/// shard without other tasks sleeps in its own ring instead.
///
/// A `ParkEvent` belongs to one executor.
#[derive(Debug)]
pub struct ParkEvent {
    doorbell: Arc<Doorbell>,
    /// `None` without glommio.
    event: Option<BufferedFile>,
    /// When glommio should run its next pass, in monotonic nanoseconds.
    pass_due_ns: Cell<u64>,
}

impl ParkEvent {
    /// Creates an event for the doorbell of this shard. Must be called on an executor.
    ///
    /// # Errors
    /// When the process has no file descriptor left: glommio closes what it waits on, so it gets
    /// a duplicate.
    pub fn new(doorbell: &Arc<Doorbell>) -> io::Result<Self> {
        if !has_glommio() {
            plain::wake_with(doorbell);
            let doorbell = Arc::clone(doorbell);
            return Ok(Self { doorbell, event: None, pass_due_ns: Cell::new(0) });
        }
        let duplicate = doorbell.as_fd().try_clone_to_owned()?;
        // SAFETY: the descriptor is open, and its only owner passes it on.
        let event = Some(unsafe { BufferedFile::from_raw_fd(duplicate.into_raw_fd()) });
        Ok(Self { doorbell: Arc::clone(doorbell), event, pass_due_ns: Cell::new(0) })
    }

    /// Parks the calling task until the doorbell rings, and forgets all earlier rings. Returns at
    /// once if it has rung since the last wait. That ring may be outdated, so the caller checks for
    /// work itself.
    ///
    /// # Errors
    /// When glommio cannot read the eventfd. The shard could not be woken any more and must end.
    pub async fn wait(&self) -> io::Result<()> {
        let Some(event) = &self.event else {
            plain::poll_tasks();
            self.doorbell.wait();
            return Ok(());
        };
        let count = event.read_at(0, size_of::<u64>()).await.map_err(io::Error::from)?;
        assert_eq!(count.len(), size_of::<u64>(), "an eventfd is read whole or not at all");
        Ok(())
    }

    /// Lets glommio run the tasks of [`spawn_beside`], their timers and their files when the next
    /// pass is due. Call this in each turn. Without such tasks it costs a few loads, and there is
    /// no pass, because glommio allocates memory for each. `now_ns` is the turn's reading of the
    /// monotonic clock.
    ///
    /// Yielding to glommio's scheduler is not enough, because it does not check its rings while a
    /// task is runnable. So this rings its own doorbell and waits for that, which causes one full
    /// pass without sleeping.
    ///
    /// # Errors
    /// As [`wait`](Self::wait).
    #[inline]
    pub async fn yield_if_due(&self, now_ns: u64) -> io::Result<()> {
        if !has_tasks_beside() {
            return Ok(());
        }
        if self.event.is_none() {
            plain::poll_tasks();
            return Ok(());
        }
        if now_ns < self.pass_due_ns.get() && !glommio::executor().need_preempt() {
            return Ok(());
        }
        self.pass_due_ns.set(now_ns + PASS_NS);
        self.doorbell.ring();
        self.wait().await
    }

    /// Closes the duplicate descriptor at once. A drop leaves that to the executor's next pass.
    ///
    /// # Errors
    /// When closing fails.
    pub async fn close(self) -> io::Result<()> {
        let Some(event) = self.event else { return Ok(()) };
        event.close().await.map_err(io::Error::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_glommio_a_woken_task_wakes_its_shard_and_runs() {
        let ((wake, woken), (begun, has_begun)) = (oneshot::channel(), sync_channel(1));
        let shard = spawn_with("shard-0", None, Glommio::Unused, move || async move {
            let doorbell = Arc::new(Doorbell::new().expect("a descriptor is left"));
            let event = ParkEvent::new(&doorbell).expect("it needs nothing");
            let task = spawn_beside(async move {
                begun.send(()).expect("the test waits");
                let number: u32 = woken.await.expect("the test sends it");
                spawn_beside(async move { number + 1 }).await
            });
            while has_tasks_beside() {
                doorbell.wait();
                event.yield_if_due(0).await.expect("it cannot fail");
            }
            (has_glommio(), task.await, spawn_beside(async { 9 }).await)
        });
        has_begun.recv().expect("the task runs");
        wake.send(6).expect("the task waits");
        let results = shard.expect("it starts").join().expect("it returns");
        assert_eq!(results, (false, Some(Some(7)), Some(9)));
    }
}

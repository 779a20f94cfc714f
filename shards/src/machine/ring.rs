//! One io_uring ring, which belongs to the thread that created it: submits entries, returns
//! completions, and interprets errors of the system call.
//!
//! The submitter and both queues are split off the ring once and kept, because the registered
//! descriptor, which saves a lookup in each system call, belongs to one `Submitter`. A caller that
//! pushes an entry guarantees that the memory it refers to outlives the operation. The ring counts
//! operations in flight, so that its owner can wait for the last one before it frees memory.
//!
//! A thread that waits in `io_uring_enter` counts as waiting for the disk, unless the kernel knows
//! `NO_IOWAIT` (Linux 6.15). On other kernels it waits in `poll` instead. Deferred completions do
//! not end a `poll`, so the ring does not defer them there. See `docs/decisions/0009-sleeping.md`.

use io_uring::types::{BufRingEntry, SubmitArgs, Timespec};
use io_uring::{CompletionQueue, CompletionStatus, EnterFlags, IoUring};
use io_uring::{SubmissionQueue, Submitter, cqueue, squeue};
use rustix::event::{PollFd, PollFlags, poll};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::ptr::NonNull;
use std::sync::atomic::{Ordering, fence};
use std::time::{Duration, Instant};

/// Memory of closed rings counts against the user's memlock limit for some milliseconds (measured:
/// up to 11 ms), so a start that finds too little waits this long.
const MEMLOCK_RETURN: Duration = Duration::from_secs(1);

/// A completion from the kernel.
#[derive(Clone, Copy, Debug)]
pub struct RawCompletion {
    /// The value from the operation's entry.
    pub user_data: u64,
    /// A count, a descriptor or a negative errno.
    pub result: i32,
    /// Whether the operation will have further completions.
    pub more: bool,
    /// The provided buffer that the kernel chose.
    pub buffer: Option<u16>,
}

/// The result of entering the kernel, and what the caller has to do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entered {
    /// The kernel has taken the entries.
    Taken,
    /// A signal interrupted the call: enter again.
    Interrupted,
    /// The kernel temporarily has no room or memory: take completions out, then enter again.
    ReapFirst,
}

/// The submission queue has no free entry: enter, then push again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubmissionsFull;

/// A ring with the flags of a shard, which require Linux 6.1 or newer.
///
/// [`Drop::drop`] drops the queues before the ring.
pub struct Ring {
    submitter: ManuallyDrop<Submitter<'static>>,
    submissions: ManuallyDrop<SubmissionQueue<'static>>,
    completions: ManuallyDrop<CompletionQueue<'static>>,
    status: CompletionStatus,
    /// From `Box::into_raw`; the fields above point into it, so it is freed after them.
    ring: NonNull<IoUring>,
    /// Whether the ring's descriptor is registered for this thread.
    is_registered: bool,
    /// The ring's descriptor, if the thread has to wait in `poll`.
    polled: Option<RawFd>,
    /// Operations in flight: their terminal completion was not taken out yet.
    under_way: usize,
}

impl Ring {
    /// Creates a ring for the calling thread, which must be its only user.
    ///
    /// # Errors
    /// The error of `io_uring_setup`, which `probe.rs` can explain.
    pub fn new(submission_entries: u32, completion_entries: u32) -> io::Result<Self> {
        let defers = knows_no_iowait()?;
        let ring = build(submission_entries, completion_entries, defers)?;
        let polled = (!defers).then(|| ring.as_raw_fd());
        let ring = NonNull::from(Box::leak(Box::new(ring)));
        // SAFETY: the box was just leaked, so this is the only reference to it; the ends that
        // borrow from it are dropped in `drop` before the box is taken back.
        let (mut submitter, submissions, completions) = unsafe { (*ring.as_ptr()).split() };
        // If this fails, each system call needs a lookup. A thread can register 16 rings.
        let is_registered = submitter.register_ring_fd().is_ok();
        // SAFETY: dropped with `self`, before the ring.
        let status = unsafe { completions.status() };
        Ok(Self {
            submitter: ManuallyDrop::new(submitter),
            submissions: ManuallyDrop::new(submissions),
            completions: ManuallyDrop::new(completions),
            status,
            ring,
            is_registered,
            polled,
            under_way: 0,
        })
    }

    /// Queues an operation for the next [`enter`](Self::enter).
    ///
    /// # Safety
    /// Everything that the entry points to stays valid, and is not written to where the kernel
    /// reads nor read where it writes, until the operation's terminal completion was taken out.
    #[inline]
    pub unsafe fn push(&mut self, entry: &squeue::Entry) -> Result<(), SubmissionsFull> {
        // SAFETY: guaranteed by the caller.
        unsafe { self.submissions.push(entry) }.map_err(|_| SubmissionsFull)?;
        self.under_way += 1;
        Ok(())
    }

    /// Returns the number of entries that were pushed and not submitted yet.
    #[inline]
    pub fn queued(&self) -> usize {
        self.submissions.len()
    }

    /// Returns the number of operations in flight, including queued entries.
    pub fn under_way(&self) -> usize {
        self.under_way
    }

    /// Returns true if a completion is available.
    #[inline]
    pub fn has_completions(&self) -> bool {
        !self.status.is_empty()
    }

    /// Returns the number of available completions.
    pub fn completed(&mut self) -> usize {
        self.completions.sync();
        self.completions.len()
    }

    /// Returns the capacity of the completion queue.
    pub fn completion_entries(&self) -> usize {
        self.completions.capacity()
    }

    /// Returns true if the kernel has deferred completions, which only an [`enter`](Self::enter)
    /// makes available.
    #[inline]
    pub fn must_enter(&self) -> bool {
        self.submissions.taskrun() || self.overflowed()
    }

    /// Returns true if the completion queue has overflowed. The kernel keeps the rest.
    #[inline]
    pub fn overflowed(&self) -> bool {
        self.submissions.cq_overflow()
    }

    /// Submits queued entries and fetches deferred completions without waiting, in one system call.
    /// Panics if a completion could otherwise be lost.
    pub fn enter(&mut self) -> Entered {
        self.try_enter().unwrap_or_else(|error| give_up(&error))
    }

    /// Like [`enter`](Self::enter), for callers that can continue without the ring.
    ///
    /// # Errors
    /// In the cases in which `enter` panics.
    pub fn try_enter(&mut self) -> io::Result<Entered> {
        self.submissions.sync();
        let queued = self.submissions.len() as u32;
        let flags = EnterFlags::GETEVENTS.bits();
        // SAFETY: no argument is passed, and the entries satisfy the conditions of `push`.
        let result = unsafe { self.submitter.enter::<libc::sigset_t>(queued, 0, flags, None) };
        self.submissions.sync();
        meaning(result)
    }

    /// Like [`enter`](Self::enter), but waits for a completion for up to `timeout`.
    pub fn enter_and_wait(&mut self, timeout: Duration) -> Entered {
        if let Some(ring) = self.polled {
            return self.enter_and_poll(ring, timeout);
        }
        self.submissions.sync();
        let timeout = Timespec::from(timeout);
        let arguments = SubmitArgs::new().timespec(&timeout);
        let queued = self.submissions.len() as u32;
        let flags = EnterFlags::GETEVENTS | EnterFlags::EXT_ARG | EnterFlags::NO_IOWAIT;
        // SAFETY: the argument is that of `EXT_ARG`, and the entries satisfy the conditions of
        // `push`.
        let result = unsafe { self.submitter.enter(queued, 1, flags.bits(), Some(&arguments)) };
        self.submissions.sync();
        match result {
            Err(error) if error.raw_os_error() == Some(libc::ETIME) => Entered::Taken,
            result => meaning(result).unwrap_or_else(|error| give_up(&error)),
        }
    }

    fn enter_and_poll(&mut self, ring: RawFd, timeout: Duration) -> Entered {
        let is_needed = self.queued() > 0 || self.must_enter();
        let entered = if is_needed { self.enter() } else { Entered::Taken };
        if entered != Entered::Taken || self.has_completions() {
            return entered;
        }
        // SAFETY: the descriptor is open until `self` is dropped.
        let ring = unsafe { BorrowedFd::borrow_raw(ring) };
        let timeout = timeout.try_into().ok();
        let polled = poll(&mut [PollFd::new(&ring, PollFlags::IN)], timeout.as_ref());
        meaning(polled.map_err(io::Error::from)).unwrap_or_else(|error| give_up(&error))
    }

    /// Returns the operations that the kernel supports.
    ///
    /// # Errors
    /// When the kernel does not report them.
    pub fn operations(&self) -> io::Result<io_uring::Probe> {
        let mut probe = io_uring::Probe::new();
        self.submitter.register_probe(&mut probe).map(|()| probe)
    }

    /// Takes out the oldest completion. The kernel can reuse its place after [`Self::taken`].
    #[inline]
    pub fn take(&mut self) -> Option<RawCompletion> {
        let entry = self.completions.next()?;
        let more = cqueue::more(entry.flags());
        if !more {
            debug_assert!(self.under_way > 0, "more ends than operations");
            self.under_way -= 1;
        }
        Some(RawCompletion {
            user_data: entry.user_data(),
            result: entry.result(),
            more,
            buffer: cqueue::buffer_select(entry.flags()),
        })
    }

    /// Returns the places of taken completions to the kernel, and makes new ones visible. Call it
    /// before and after a series of [`take`](Self::take)s.
    #[inline]
    pub fn taken(&mut self) {
        self.completions.sync();
    }

    /// Registers an eventfd that completions signal after [`wake_event`](Self::wake_event)`(true)`.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn register_event(&mut self, event: BorrowedFd<'_>) -> io::Result<()> {
        self.completions.disable_eventfd();
        self.submitter.register_eventfd(event.as_raw_fd())
    }

    /// Enables the signal before a shard parks, and disables it when the shard is awake. Earlier
    /// completions are not signalled, so enter and check once more after enabling it.
    pub fn wake_event(&mut self, on: bool) {
        if on {
            self.completions.enable_eventfd();
            // The kernel publishes work and then reads the flag, while this side writes the flag
            // and then checks for work. Without a fence on both sides each could miss the other's
            // write.
            fence(Ordering::SeqCst);
        } else {
            self.completions.disable_eventfd();
        }
    }

    /// Registers a ring of provided buffers.
    ///
    /// # Safety
    /// `entries` is the page-aligned start of `count` entries that stay mapped until
    /// [`Self::unregister_buffers`] or the ring's end.
    ///
    /// # Errors
    /// When the kernel has no such rings, or no memory for one.
    pub unsafe fn register_buffers(
        &self,
        entries: NonNull<BufRingEntry>,
        count: u16,
        group: u16,
    ) -> io::Result<()> {
        let address = entries.as_ptr() as u64;
        // SAFETY: guaranteed by the caller.
        unsafe { self.submitter.register_buf_ring_with_flags(address, count, group, 0) }
    }

    /// Ends the registration of a ring of provided buffers.
    ///
    /// # Errors
    /// When no ring of buffers has this number.
    pub fn unregister_buffers(&self, group: u16) -> io::Result<()> {
        self.submitter.unregister_buf_ring(group)
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        // A thread can register 16 rings. Without this call the registration and the ring would
        // remain until the thread ends.
        if self.is_registered {
            let given_back = self.submitter.unregister_ring_fd();
            debug_assert!(given_back.is_ok(), "{given_back:?}");
        }
        // SAFETY: dropped only here, and the queues before the ring that they point into, which
        // came from `Box::leak` in `new`.
        unsafe {
            ManuallyDrop::drop(&mut self.completions);
            ManuallyDrop::drop(&mut self.submissions);
            ManuallyDrop::drop(&mut self.submitter);
            drop(Box::from_raw(self.ring.as_ptr()));
        }
    }
}

impl std::fmt::Debug for Ring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ring with {} operations under way", self.under_way)
    }
}

/// Repeats something that needs locked memory, for as long as closed rings may still return some.
pub(super) fn when_returned<T>(mut make: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let (started, mut pause) = (Instant::now(), Duration::from_millis(5));
    loop {
        match make() {
            Err(error)
                if error.kind() == io::ErrorKind::OutOfMemory
                    && started.elapsed() + pause < MEMLOCK_RETURN =>
            {
                std::thread::sleep(pause);
                // A failed attempt leaves memory to return as well.
                pause *= 2;
            }
            made => return made,
        }
    }
}

/// Tries `NO_IOWAIT` on the smallest ring. Fails on kernels that cannot defer completions, because
/// they also lack other features and repairs that shards need.
fn knows_no_iowait() -> io::Result<bool> {
    let (ring, flags) = (build(1, 2, true)?, EnterFlags::NO_IOWAIT.bits());
    // SAFETY: it submits nothing, and no argument is passed.
    match unsafe { ring.submitter().enter::<libc::sigset_t>(0, 0, flags, None) } {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(false),
        entered => entered.map(|_| true),
    }
}

/// Creates a ring for one thread, with a flag that shows when the kernel has completions to make.
/// If the ring `defers` them, the kernel waits with that until the thread enters the ring, and
/// otherwise until it makes any system call or sleeps.
fn build(submission_entries: u32, completion_entries: u32, defers: bool) -> io::Result<IoUring> {
    let mut builder = IoUring::builder();
    let builder = if defers { builder.setup_defer_taskrun() } else { builder.setup_coop_taskrun() };
    builder
        .dontfork()
        .setup_single_issuer()
        .setup_taskrun_flag()
        .setup_submit_all()
        .setup_cqsize(completion_entries);
    // From Linux 6.6 on the ring works without an index array. Older kernels refuse the flag.
    match builder.clone().setup_no_sqarray().build(submission_entries) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            builder.build(submission_entries)
        }
        result => result,
    }
}

fn meaning(result: io::Result<usize>) -> io::Result<Entered> {
    let error = match result {
        Ok(_) => return Ok(Entered::Taken),
        Err(error) => error,
    };
    match error.raw_os_error() {
        Some(libc::EINTR) => Ok(Entered::Interrupted),
        Some(libc::EBUSY | libc::EAGAIN | libc::ENOMEM) => Ok(Entered::ReapFirst),
        _ => Err(error),
    }
}

fn give_up(error: &io::Error) -> ! {
    if error.raw_os_error() == Some(libc::EBADR) {
        panic!(
            "the kernel has dropped a completion for want of memory (EBADR): this shard no longer \
             knows which operations are under way and must not go on"
        );
    }
    panic!("io_uring_enter failed in a way that cannot be survived: {error}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use io_uring::opcode;

    fn nop(number: u64) -> squeue::Entry {
        opcode::Nop::new().build().user_data(number)
    }

    #[test]
    fn completions_come_out_in_order_and_are_counted_on_io_uring() {
        let mut ring = Ring::new(8, 32).expect("this kernel has io_uring");
        for number in 0..8 {
            // SAFETY: a no-op refers to no memory.
            unsafe { ring.push(&nop(number)) }.expect("there is room");
        }
        // SAFETY: a no-op refers to no memory.
        assert_eq!(unsafe { ring.push(&nop(8)) }, Err(SubmissionsFull));
        assert_eq!((ring.queued(), ring.under_way(), ring.has_completions()), (8, 8, false));

        assert_eq!(ring.enter(), Entered::Taken);
        assert_eq!((ring.queued(), ring.completed()), (0, 8));
        let numbers: Vec<_> = std::iter::from_fn(|| ring.take()).map(|c| c.user_data).collect();
        ring.taken();
        assert_eq!(numbers, (0..8).collect::<Vec<_>>());
        assert_eq!((ring.under_way(), ring.has_completions()), (0, false));
    }

    #[test]
    fn errors_of_enter_have_a_meaning_each() {
        let of = |errno| meaning(Err(io::Error::from_raw_os_error(errno)));
        assert_eq!(meaning(Ok(3)).ok(), Some(Entered::Taken));
        assert_eq!(of(libc::EINTR).ok(), Some(Entered::Interrupted));
        for errno in [libc::EBUSY, libc::EAGAIN, libc::ENOMEM] {
            assert_eq!(of(errno).ok(), Some(Entered::ReapFirst));
        }
        for errno in [libc::EBADR, libc::EBADF, libc::EFAULT, libc::EEXIST, libc::EINVAL] {
            assert!(of(errno).is_err(), "errno {errno} must not be survived");
        }
    }

    #[test]
    fn a_thread_can_make_many_rings_one_after_the_other_on_io_uring() {
        // More than the 16 rings that a thread can register at a time.
        for number in 0..40 {
            let ring = Ring::new(8, 32).expect("nothing is left over from the one before");
            assert!(ring.is_registered, "ring {number} found no place");
        }
    }
}

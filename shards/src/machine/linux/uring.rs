//! The driver for io_uring: the sockets and files of a shard on one ring.
//!
//! It owns all memory that the kernel may refer to (receive buffers, bytes being sent, the alarm's
//! time) until the terminal completion of the operation. When it is dropped, it first cancels all
//! operations and waits for them.

mod disk;

use std::collections::VecDeque;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use io_uring::types::{self, TimeoutFlags, Timespec};
use io_uring::{opcode, squeue};

use self::disk::DiskWork;
use super::buffers::Buffers;
use super::sends::{Sends, Unsent};
use super::{Counters, LinuxConfig, LinuxSocket, ReceiveMode, SLEEP_MAX, StartError};
use crate::limits;
use crate::machine::buffer_rings::{buffer_of, group};
use crate::machine::clock;
use crate::machine::doorbell::Doorbell;
use crate::machine::interface::{BufferId, BufferSize, Completion, Outgoing, Purpose, Token};
use crate::machine::ring::{Entered, RawCompletion, Ring, when_returned};

/// Most system calls of one submit. Each fetches about 20 deferred completions.
const ENTERS_PER_SUBMIT_MAX: usize = 256;
/// Refusals in a row after which the kernel counts as permanently out of memory. After each refusal
/// this side has taken out completions, which is all that it can do.
const REFUSALS_IN_A_ROW_MAX: u32 = 10_000;
const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;
/// How often all operations are cancelled, and the wait after each time: 2 s in total, for an
/// operation that takes microseconds.
const ATTEMPTS: u32 = 40;
const WAIT: Duration = Duration::from_millis(50);

/// Operations of the world itself, as slots of [`Purpose::Internal`].
#[derive(Clone, Copy)]
enum Own {
    Close = 0,
    Alarm = 1,
    AlarmMoved = 2,
    CancelAll = 3,
    Bell = 4,
}

fn own(operation: Own) -> u64 {
    Token::new(Purpose::Internal, operation as u32, 0).0
}

/// The ring of a shard, and all that its operations refer to.
pub(super) struct Uring {
    pub ring: Ring,
    /// Not dropped automatically: they must outlive operations that could not be stopped.
    pub buffers: ManuallyDrop<Buffers>,
    pub sends: ManuallyDrop<Sends>,
    alarm: ManuallyDrop<Box<Alarm>>,
    disk: ManuallyDrop<DiskWork>,
    mode: ReceiveMode,
    /// The sockets to read and their buffer sizes, by slot; only in readiness mode.
    armed: Vec<(RawFd, BufferSize)>,
    doorbell: Arc<Doorbell>,
    /// True while the ring reads this shard's doorbell.
    hears_bell: bool,
    /// True if the doorbell has rung since the last sleep, perhaps after the shard's last check.
    was_rung: bool,
    /// Accepted sockets that no stage has claimed yet.
    pub unclaimed: Vec<OwnedFd>,
    /// Completions that were taken out early, to make room for the kernel.
    pub held: VecDeque<RawCompletion>,
    refusals_in_a_row: u32,
    counters: Counters,
}

impl Uring {
    /// Creates a ring for the calling thread.
    pub fn new(config: &LinuxConfig, doorbell: Arc<Doorbell>) -> Result<Self, StartError> {
        let ring =
            when_returned(|| Ring::new(config.submission_entries, config.completion_entries));
        let mut ring = ring.map_err(StartError::Ring)?;
        ring.register_event(doorbell.as_fd()).map_err(StartError::Doorbell)?;
        let chooser = (config.receive != ReceiveMode::Readiness).then_some(&ring);
        let buffers = when_returned(|| Buffers::new(config, chooser));
        Ok(Self {
            buffers: ManuallyDrop::new(buffers.map_err(StartError::Buffers)?),
            ring,
            sends: ManuallyDrop::default(),
            alarm: ManuallyDrop::default(),
            disk: ManuallyDrop::default(),
            mode: config.receive,
            armed: Vec::new(),
            doorbell,
            hears_bell: false,
            was_rung: false,
            unclaimed: Vec::new(),
            held: VecDeque::with_capacity(config.completion_entries as usize),
            refusals_in_a_row: 0,
            counters: Counters::default(),
        })
    }

    /// Returns the current counters.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Returns the number of operations in flight, including those of the world itself.
    pub fn under_way(&self) -> usize {
        self.ring.under_way()
    }

    #[inline]
    pub fn pending(&self) -> bool {
        self.ring.has_completions() || self.ring.must_enter() || !self.held.is_empty()
    }

    pub fn reap(&mut self, completions: &mut Vec<Completion>) {
        if self.held.is_empty() && !self.ring.has_completions() {
            if !self.ring.must_enter() {
                return;
            }
            self.enter_once();
        }
        self.ring.taken();
        let mut received = 0;
        for _ in 0..limits::COMPLETIONS_PER_TURN_MAX {
            let Some(raw) = self.held.pop_front().or_else(|| self.ring.take()) else { break };
            let completion = self.record(raw);
            if let Some(Completion { result, buffer: Some(_), .. }) = completion {
                received += result.max(0) as usize;
            }
            completions.extend(completion);
            if received >= limits::RECEIVED_BYTES_PER_TURN_MAX {
                break;
            }
        }
        self.ring.taken();
    }

    pub fn accept(&mut self, listener: RawFd, token: Token) {
        let listener = types::Fd(listener);
        let none = std::ptr::null_mut();
        let entry = opcode::Accept::new(listener, none, none.cast()).flags(libc::SOCK_CLOEXEC);
        // SAFETY: it refers to no memory.
        unsafe { self.push(&entry.build().user_data(token.0)) };
    }

    pub fn receive(&mut self, socket: &LinuxSocket, token: Token, size: BufferSize) {
        let socket = socket.as_raw_fd();
        if self.mode == ReceiveMode::Readiness {
            let slot = token.slot() as usize;
            if slot >= self.armed.len() {
                self.armed.resize(slot + 1, (-1, BufferSize::Small));
            }
            self.armed[slot] = (socket, size);
        }
        let entry = self.mode.entry(socket, size).user_data(token.0);
        // SAFETY: it refers to no memory except that of the registered groups.
        unsafe { self.push(&entry) };
    }

    /// With more slices than one send takes, it completes partially, as it may for other reasons.
    pub fn send(&mut self, socket: &LinuxSocket, token: Token, outgoing: Outgoing) {
        self.sends.begin(token, outgoing);
        let flags = libc::MSG_WAITALL | libc::MSG_NOSIGNAL;
        let socket = types::Fd(socket.as_raw_fd());
        let entry = match self.sends.unsent(token, 0) {
            Unsent::Bytes(rest) => {
                let length = u32::try_from(rest.len()).expect("OUTBOUND_BYTES_MAX is below 4 GiB");
                opcode::Send::new(socket, rest.as_ptr(), length).flags(flags).build()
            }
            Unsent::Slices(header) => {
                opcode::SendMsg::new(socket, header).flags(flags as u32).build()
            }
        };
        // SAFETY: `sends` keeps what the entry refers to until `completed`.
        unsafe { self.push(&entry.user_data(token.0)) };
    }

    pub fn cancel(&mut self, target: Token, token: Token) {
        let entry = opcode::AsyncCancel::new(target.0).build().user_data(token.0);
        // SAFETY: it refers to no memory.
        unsafe { self.push(&entry) };
    }

    pub fn close(&mut self, socket: OwnedFd) {
        let socket = types::Fd(socket.into_raw_fd());
        let entry = opcode::Close::new(socket).build().user_data(own(Own::Close));
        // SAFETY: it refers to no memory.
        unsafe { self.push(&entry) };
    }

    #[inline]
    pub fn submit(&mut self) {
        if self.ring.queued() > 0 || self.ring.must_enter() {
            self.enter_until_quiet();
        }
    }

    /// Queues an entry. If the queue is full, it is submitted first.
    ///
    /// # Safety
    /// As [`Ring::push`].
    unsafe fn push(&mut self, entry: &squeue::Entry) {
        // SAFETY: guaranteed by the caller. `enter_once` gives up after many refusals.
        while unsafe { self.ring.push(entry) }.is_err() {
            self.counters.submissions_full += 1;
            self.enter_once();
        }
    }

    /// Submits queued entries, and fetches up to as many deferred completions as a turn can handle.
    fn enter_until_quiet(&mut self) {
        let enough = self.ring.completion_entries().min(limits::BROUGHT_PER_TURN_MAX);
        for _ in 0..ENTERS_PER_SUBMIT_MAX {
            self.enter_once();
            let quiet = !self.ring.must_enter() || self.ring.completed() >= enough;
            if quiet && self.ring.queued() == 0 {
                return;
            }
        }
    }

    pub fn enter_once(&mut self) {
        self.counters.enters += 1;
        self.counters.completions_overflowed += u64::from(self.ring.overflowed());
        match self.ring.enter() {
            Entered::Taken => self.refusals_in_a_row = 0,
            Entered::Interrupted => self.counters.interrupted += 1,
            Entered::ReapFirst => self.hold(),
        }
    }

    /// Takes out all completions to make room for the kernel, and stores them for the next reap.
    fn hold(&mut self) {
        self.counters.refused += 1;
        self.refusals_in_a_row += 1;
        assert!(
            self.refusals_in_a_row < REFUSALS_IN_A_ROW_MAX,
            "the kernel refuses operations although all completions were taken: out of memory?"
        );
        self.ring.taken();
        while let Some(completion) = self.ring.take() {
            self.held.push_back(completion);
        }
        self.ring.taken();
    }
}

/// Sorts the completions of a shard's ring into those that the world handles itself and those for
/// the shard.
impl Uring {
    /// Handles the world's own part of a completion. Returns the part that the shard has to handle.
    #[inline]
    fn record(&mut self, completion: RawCompletion) -> Option<Completion> {
        self.counters.completions += 1;
        let token = Token(completion.user_data);
        let RawCompletion { result, more, .. } = completion;
        match token.purpose().expect("the kernel returns what it was given") {
            Purpose::Internal => {
                self.record_own(token.slot(), result);
                None
            }
            Purpose::Receive => self.received_raw(token, completion),
            Purpose::Send => {
                self.sends.completed(token);
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Accept => {
                self.note_accepted(completion);
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Disk => {
                let result = self.disk.completed(result);
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Read => {
                self.disk.read_completed(token.slot());
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Cancel | Purpose::Close => {
                Some(Completion { token, result, more, buffer: None })
            }
        }
    }

    fn record_own(&mut self, operation: u32, result: i32) {
        if operation == Own::Alarm as u32 {
            self.alarm.has_ended();
        } else if operation == Own::Bell as u32 {
            (self.hears_bell, self.was_rung) = (false, true);
        } else if operation == Own::Close as u32 && result < 0 {
            let error = io::Error::from_raw_os_error(-result);
            log::error!("closing a connection failed: {error}");
        }
    }
}

/// The three ways of receiving: the kernel chooses buffers for many receives or for one, or the
/// shard reads by itself.
///
/// A shard does not see the difference: a completion lends a buffer, and `more` says whether
/// further completions follow without another request.
impl Uring {
    /// Converts the completion of a receive, and marks its buffer as lent.
    #[inline]
    fn received_raw(&mut self, token: Token, raw: RawCompletion) -> Option<Completion> {
        let RawCompletion { mut result, more, buffer, .. } = raw;
        let mut buffer = buffer.map(buffer_of);
        if let Some(BufferId { size, index }) = buffer {
            let group = self.buffers.group_mut(size);
            group.mark_lent(index);
            if result <= 0 {
                group.give_back(index);
                buffer = None;
            }
        }
        if self.mode == ReceiveMode::Readiness && result >= 0 {
            let (socket, size) = self.armed[token.slot() as usize];
            (result, buffer) = self.buffers.read(socket, size);
            if matches!(-result, libc::EAGAIN | libc::EINTR) {
                let entry = self.mode.entry(socket, size).user_data(token.0);
                // SAFETY: it refers to no memory.
                unsafe { self.push(&entry) };
                return None;
            }
        }
        self.counters.buffers_exhausted += u64::from(result == -libc::ENOBUFS);
        Some(Completion { token, result, more, buffer })
    }
}

impl ReceiveMode {
    /// Returns the entry that receives from a socket, or that reports when it is readable.
    pub fn entry(self, socket: RawFd, size: BufferSize) -> squeue::Entry {
        let socket = types::Fd(socket);
        match self {
            Self::Multishot => opcode::RecvMulti::new(socket, group(size)).build(),
            // Length 0 means the whole buffer.
            Self::SingleShot => opcode::Recv::new(socket, std::ptr::null_mut(), 0)
                .buf_group(group(size))
                .build()
                .flags(squeue::Flags::BUFFER_SELECT),
            Self::Readiness => opcode::PollAdd::new(socket, libc::POLLIN as u32).build(),
        }
    }
}

/// Parking a shard: an alarm for the next deadline, and completions that signal the doorbell's
/// eventfd.
impl Uring {
    pub fn prepare_to_sleep(&mut self, deadline_ns: Option<u64>) -> bool {
        if let Some(entry) = deadline_ns.and_then(|deadline_ns| self.alarm.arm(deadline_ns)) {
            // SAFETY: the time is in a box, and changes only in `arm`, after the kernel has read
            // it: entries are submitted below.
            unsafe { self.push(&entry) };
        }
        self.submit();
        self.swallow_own();
        let has_rung = deadline_ns.is_some() && self.alarm.armed_ns.is_none();
        !has_rung && !self.pending()
    }

    pub fn prepare_to_park(&mut self, deadline_ns: Option<u64>) -> bool {
        if !self.prepare_to_sleep(deadline_ns) {
            return false;
        }
        self.ring.wake_event(true);
        // A completion between the last check and the switch was not signalled. The TASKRUN flag
        // alone does not order the two sides on every processor, so this asks the kernel.
        self.enter_once();
        if self.pending() {
            self.unpark();
            return false;
        }
        true
    }

    /// A completion wakes a thread that waits in the ring at once. Its signal on the eventfd can be
    /// later by a grace period of the kernel's RCU: 16 ms on a quiet host.
    pub fn sleep(&mut self) {
        self.ring.wake_event(false);
        if std::mem::take(&mut self.was_rung) {
            return;
        }
        if !std::mem::replace(&mut self.hears_bell, true) {
            let bell = types::Fd(self.doorbell.as_fd().as_raw_fd());
            let rings = &mut self.alarm.rings;
            let entry = opcode::Read::new(bell, rings.as_mut_ptr(), rings.len() as u32).build();
            // SAFETY: `rings` is in a box that outlives all operations, and is never accessed.
            unsafe { self.push(&entry.user_data(own(Own::Bell))) };
        }
        self.counters.enters += 1;
        match self.ring.enter_and_wait(SLEEP_MAX) {
            Entered::Taken => self.refusals_in_a_row = 0,
            Entered::Interrupted => self.counters.interrupted += 1,
            Entered::ReapFirst => self.hold(),
        }
        // A whole turn follows, which finds the work that was rung for.
        self.swallow_own();
        self.was_rung = false;
    }

    /// Handles the completions of the world's own operations, since a changed alarm or a closed
    /// socket is no reason for the shard to stay awake. Other completions are stored for the next
    /// reap.
    fn swallow_own(&mut self) {
        self.ring.taken();
        while let Some(raw) = self.ring.take() {
            if Token(raw.user_data).purpose() == Some(Purpose::Internal) {
                self.record(raw);
            } else {
                self.held.push_back(raw);
            }
        }
        self.ring.taken();
    }

    pub fn unpark(&mut self) {
        self.ring.wake_event(false);
    }
}

/// The only timeout of a ring. The kernel reads `time` when the entry is submitted.
#[derive(Debug, Default)]
struct Alarm {
    /// The deadline of the timeout under way.
    armed_ns: Option<u64>,
    time: Timespec,
    /// Where the kernel writes the count of the doorbell when it resets it.
    rings: [u8; size_of::<u64>()],
}

impl Alarm {
    /// Notes that the timeout has ended.
    pub fn has_ended(&mut self) {
        self.armed_ns = None;
    }

    /// Returns the entry that sets the alarm to `deadline_ns`, or `None` if it rings earlier
    /// anyway. An early alarm costs one reading of the clock, which is less than changing the
    /// alarm.
    fn arm(&mut self, deadline_ns: u64) -> Option<squeue::Entry> {
        if self.armed_ns.is_some_and(|armed_ns| armed_ns <= deadline_ns) {
            return None;
        }
        let host_ns = clock::host_ns(deadline_ns);
        let nanoseconds = (host_ns % NANOSECONDS_PER_SECOND) as u32;
        self.time = Timespec::new().sec(host_ns / NANOSECONDS_PER_SECOND).nsec(nanoseconds);
        let (time, at) = (&raw const self.time, TimeoutFlags::ABS);
        let was_armed = self.armed_ns.replace(deadline_ns).is_some();
        Some(if was_armed {
            let alarm = own(Own::Alarm);
            // If the alarm rings before this entry is submitted, its completion is available and
            // the shard does not park.
            let entry = opcode::TimeoutUpdate::new(alarm, time).flags(at).build();
            entry.user_data(own(Own::AlarmMoved))
        } else {
            // An update keeps this clock.
            let entry = opcode::Timeout::new(time).flags(at | TimeoutFlags::BOOTTIME).build();
            entry.user_data(own(Own::Alarm))
        })
    }
}

/// The end of a shard's world: no memory is freed that the kernel still refers to.
impl Uring {
    /// Cancels all operations. Returns true if all have ended.
    fn cancel_everything(&mut self) -> bool {
        for raw in std::mem::take(&mut self.held) {
            self.note_accepted(raw);
        }
        self.take_rest();
        for _ in 0..ATTEMPTS {
            if self.ring.under_way() == 0 {
                return true;
            }
            let all = types::CancelBuilder::any();
            let entry = opcode::AsyncCancel2::new(all).build().user_data(own(Own::CancelAll));
            // SAFETY: it refers to no memory. If the queue is full, it is entered below.
            let _ = unsafe { self.ring.push(&entry) };
            // The completion of the cancellation comes first, and those of the cancelled operations
            // later.
            for _ in 0..ATTEMPTS {
                self.ring.enter_and_wait(WAIT / ATTEMPTS);
                self.take_rest();
                if self.ring.under_way() == 0 {
                    return true;
                }
            }
        }
        self.ring.under_way() == 0
    }

    fn take_rest(&mut self) {
        self.ring.taken();
        while let Some(raw) = self.ring.take() {
            self.note_accepted(raw);
        }
        self.ring.taken();
    }

    fn note_accepted(&mut self, raw: RawCompletion) {
        if Token(raw.user_data).purpose() == Some(Purpose::Accept) && raw.result >= 0 {
            // SAFETY: the kernel has created this descriptor, and it has no other owner.
            self.unclaimed.push(unsafe { OwnedFd::from_raw_fd(raw.result) });
        }
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        if self.cancel_everything() {
            self.buffers.leave(&self.ring);
            // SAFETY: dropped only here, and no operation refers to them any more.
            unsafe {
                ManuallyDrop::drop(&mut self.buffers);
                ManuallyDrop::drop(&mut self.sends);
                ManuallyDrop::drop(&mut self.alarm);
                ManuallyDrop::drop(&mut self.disk);
            }
        } else {
            let left = self.ring.under_way();
            log::error!("{left} operations did not end; their memory is left to the process's end");
        }
    }
}

//! Parking a shard: an alarm for the next deadline, and completions that signal the doorbell's
//! eventfd.

use super::{LinuxWorld, Own, own};
use crate::machine::clock;
use crate::machine::ring::Entered;
use crate::world::{Purpose, Token, World};
use io_uring::types::{TimeoutFlags, Timespec};
use io_uring::{opcode, squeue, types};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// The longest sleep of a shard, also without a deadline.
const SLEEP_MAX: Duration = Duration::from_secs(1);
const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;

/// The only timeout of a ring. The kernel reads `time` when the entry is submitted.
#[derive(Debug, Default)]
pub struct Alarm {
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
            opcode::Timeout::new(time).flags(at).build().user_data(own(Own::Alarm))
        })
    }
}

impl LinuxWorld {
    /// Ensures that the alarm rings at `deadline_ns` of [`World::now_ns`] at the latest. Returns
    /// false if there is work already: the shard must not sleep then.
    ///
    /// The caller must have called `prepare_to_park` of its doorbell before.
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

    /// Like [`Self::prepare_to_sleep`], and the next completion rings the doorbell. This is for a
    /// shard that waits for the doorbell itself. After waking, it calls [`Self::unpark`].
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

    /// Sleeps in the ring itself until an operation completes, or the alarm or the doorbell rings.
    /// Must follow [`Self::prepare_to_sleep`]. The thread can do nothing else meanwhile.
    ///
    /// A completion wakes a thread that waits in the ring at once. Its signal on the eventfd can be
    /// later by a grace period of the kernel's RCU: 16 ms on a quiet host.
    pub fn sleep(&mut self) {
        self.ring.wake_event(false);
        if std::mem::take(&mut self.was_rung) {
            return;
        }
        if !std::mem::replace(&mut self.hears_bell, true) {
            let bell = types::Fd(self.doorbells[self.shard].as_fd().as_raw_fd());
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

    /// Stops completions from ringing the doorbell, since a shard that is awake checks for them
    /// itself.
    pub fn unpark(&mut self) {
        self.ring.wake_event(false);
    }
}

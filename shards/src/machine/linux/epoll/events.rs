//! The epoll instance of a shard: what it watches, its alarm, and the events that wait for a turn.
//!
//! Everything is watched for edges, from its first use until it is closed. So an operation needs no
//! `epoll_ctl`, and no eventfd or timer has to be read.

use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;

use crate::limits::BROUGHT_PER_TURN_MAX;
use crate::machine::clock;
use crate::machine::doorbell::Doorbell;
use crate::machine::interface::{Purpose, Token};
use crate::machine::linux::SLEEP_MAX;

/// The pause between two system calls that look for events. A shard asks several times in each
/// turn, and all the time while it spins; its rings and lanes should not wait for that.
const LOOK_PAUSE_NS: u64 = 1_000;

/// The slots of [`Purpose::Internal`].
const DOORBELL: u32 = 0;
const ALARM: u32 = 1;

pub(super) struct Events {
    epoll: OwnedFd,
    timer: OwnedFd,
    /// Events of sockets and file threads that were not handled yet, the oldest last.
    found: Vec<Event>,
    next_look_ns: u64,
    /// The deadline for which the timer is set.
    pub alarm_ns: Option<u64>,
    /// True if the doorbell or the alarm has rung since the last sleep, perhaps after the shard's
    /// last check.
    was_rung: bool,
    /// Calls of `epoll_wait`.
    pub calls: u64,
    /// Those that a signal has interrupted.
    pub interrupted: u64,
}

impl Events {
    pub fn new(doorbell: &Doorbell) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        // SAFETY: it takes two integers and touches no memory.
        let timer = unsafe { libc::timerfd_create(libc::CLOCK_BOOTTIME, libc::TFD_CLOEXEC) };
        if timer < 0 {
            return Err(io::Error::last_os_error());
        }
        let events = Self {
            epoll,
            // SAFETY: the descriptor was created above and has no other owner.
            timer: unsafe { OwnedFd::from_raw_fd(timer) },
            found: Vec::with_capacity(BROUGHT_PER_TURN_MAX),
            next_look_ns: 0,
            alarm_ns: None,
            was_rung: false,
            calls: 0,
            interrupted: 0,
        };
        events.watch(doorbell, Token::new(Purpose::Internal, DOORBELL, 0), EventFlags::IN)?;
        events.watch(&events.timer, Token::new(Purpose::Internal, ALARM, 0), EventFlags::IN)?;
        Ok(events)
    }

    /// Reports events of a descriptor with this token from now on, beginning with its current
    /// state.
    pub fn watch(&self, source: impl AsFd, token: Token, flags: EventFlags) -> Result<(), Errno> {
        let (data, flags) = (EventData::new_u64(token.0), flags | EventFlags::ET);
        match epoll::add(&self.epoll, &source, data, flags) {
            Err(Errno::EXIST) => epoll::modify(&self.epoll, &source, data, flags),
            added => added,
        }
    }

    /// Reports no more events of a descriptor that stays open.
    pub fn forget(&self, source: impl AsFd) {
        // This fails only if it is not watched.
        epoll::delete(&self.epoll, source).ok();
    }

    /// Returns true if events wait. Asks the kernel, unless that was done a moment ago.
    #[inline]
    pub fn look(&mut self) -> bool {
        if self.found.is_empty() && clock::monotonic_ns() >= self.next_look_ns {
            self.wait(Duration::ZERO);
        }
        !self.found.is_empty()
    }

    /// Removes the oldest event.
    pub fn take(&mut self) -> Option<(Token, EventFlags)> {
        self.found.pop().map(|event| (token_of(&event), event.flags))
    }

    /// Sets the alarm, unless it rings earlier anyway.
    pub fn set_alarm(&mut self, deadline_ns: u64) {
        if self.alarm_ns.is_some_and(|alarm_ns| alarm_ns <= deadline_ns) {
            return;
        }
        // A time of 0 would stop the timer.
        let at = Duration::from_nanos(clock::host_ns(deadline_ns).max(1));
        let time = libc::itimerspec {
            it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: libc::timespec { tv_sec: at.as_secs() as _, tv_nsec: at.subsec_nanos() as _ },
        };
        let (timer, none) = (self.timer.as_raw_fd(), std::ptr::null_mut());
        // SAFETY: the kernel only reads the time, during the call.
        let set = unsafe { libc::timerfd_settime(timer, libc::TFD_TIMER_ABSTIME, &time, none) };
        assert_eq!(set, 0, "cannot set the alarm of a shard: {}", io::Error::last_os_error());
        self.alarm_ns = Some(deadline_ns);
    }

    /// Waits for an event, the doorbell or the alarm.
    pub fn sleep(&mut self) {
        if self.found.is_empty() && !self.was_rung {
            self.wait(SLEEP_MAX);
        }
        // A whole turn follows, which finds the work that was rung for.
        self.was_rung = false;
    }

    fn wait(&mut self, timeout: Duration) {
        self.calls += 1;
        let timeout = timeout.try_into().ok();
        match epoll::wait(&self.epoll, spare_capacity(&mut self.found), timeout.as_ref()) {
            Ok(_) => {}
            Err(Errno::INTR) => self.interrupted += 1,
            Err(error) => panic!("epoll_wait failed in a way that cannot be survived: {error}"),
        }
        self.next_look_ns = clock::monotonic_ns() + LOOK_PAUSE_NS;
        self.found.retain(|event| {
            let token = token_of(event);
            let is_own = token.purpose() == Some(Purpose::Internal);
            self.was_rung |= is_own;
            if is_own && token.slot() == ALARM {
                self.alarm_ns = None;
            }
            !is_own
        });
        self.found.reverse();
    }
}

fn token_of(&Event { data, .. }: &Event) -> Token {
    Token(data.u64())
}

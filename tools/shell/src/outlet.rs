//! Prints the messages of `take --ack` and `subscribe`, and acknowledges those that have arrived.
//!
//! What is in a pipe is lost when its reader ends, and a reader such as `head` discards what it has
//! read ahead. So a pipe gets small portions, and each is acknowledged only after it was read.

use std::fs;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{Client, Code, Error, Message, Range, Taken};
use ringway_command::failure::Failure;
use ringway_command::units::Span;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;

use super::finish::give_back;
use super::{counted, failure, print_with};

/// A portion has one message for so many that were read quickly, and at least one.
const READ_FOR_ONE: u64 = 1000;
/// How long a reader outside a pipeline may take to begin. Some programs read only after their
/// child has ended.
const BEGIN: Duration = Duration::from_secs(5);
/// The longest time between two extensions of a lease. After a restart, a server waits only 5 s.
const EXTEND_EVERY: Duration = Duration::from_secs(2);
/// How long a command may return its messages after it was told to end.
const ENDS_WITHIN: Duration = Duration::from_secs(5);
/// A reader that needs longer for a portion is slow. On a busy host, fast ones also pause often.
const SLOW: Duration = Duration::from_millis(100);
/// The time between two looks at the pipe doubles from the first of these to the second.
const FIRST_LOOK: Duration = Duration::from_micros(20);
const LAST_LOOK: Duration = Duration::from_millis(5);

/// Why not all messages of a delivery were acknowledged.
pub enum Cut {
    /// The command cannot continue.
    Fatal(Failure),
    /// The lease has ended with the connection or the server. Its messages are delivered again.
    Lost(Failure),
}

impl From<Cut> for Failure {
    fn from((Cut::Fatal(failure) | Cut::Lost(failure)): Cut) -> Self {
        failure
    }
}

/// What became of the bytes that were written last.
enum Arrival {
    Done,
    ReaderHasEnded,
    Interrupted,
}

/// Stdout, with the counts of one command.
pub struct Outlet {
    client: Client,
    /// Is raised when the command is told to end.
    stop: Arc<AtomicBool>,
    acknowledges: bool,
    is_pipe: bool,
    /// Whether the reader has begun, or is sure to begin.
    is_read: bool,
    /// Whether the reader was waited for in vain. The pipe is then filled like a file.
    is_stalled: bool,
    /// Grows with each message that is read, and halves when the reader is slow.
    pace: u64,
    /// Messages that have arrived.
    pub printed: u64,
    /// Messages that went back to the queue.
    pub back: u64,
}

/// A delivery that is being printed.
struct Progress<'t> {
    taken: &'t Taken,
    arrived: u32,
    acknowledged: u32,
    extended: Instant,
    release: Option<&'t mut dyn FnMut() -> u64>,
}

impl Progress<'_> {
    fn lease(&self) -> Duration {
        Duration::from_millis(self.taken.lease_ms.into())
    }

    /// Returns the further deliveries to the queue, once, and counts their messages.
    fn release(&mut self) -> u64 {
        self.release.take().map_or(0, |release| release())
    }
}

impl Outlet {
    pub fn new(client: &Client, stop: Arc<AtomicBool>, acknowledges: bool) -> Self {
        end_soon_after(Arc::clone(&stop));
        let kind = fstat(io::stdout()).map(|stat| FileType::from_raw_mode(stat.st_mode));
        Self {
            client: client.clone(),
            stop,
            acknowledges,
            is_pipe: kind == Ok(FileType::Fifo),
            is_read: false,
            is_stalled: false,
            pace: 0,
            printed: 0,
            back: 0,
        }
    }

    pub fn is_interrupted(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Whether stdout is a pipe whose last reader has ended.
    pub fn is_closed(&self) -> bool {
        self.is_pipe && reader_ends_within(Duration::ZERO)
    }

    /// How many messages a subscription should have in advance. A slow reader gets one, so that
    /// other consumers get the rest. The steps are large, because each one stays a delivery of its
    /// own, with its own acknowledgement.
    pub fn credit(&self) -> u32 {
        match self.pace {
            0..32 if self.waits() => 1,
            32..1024 if self.waits() => 32,
            _ => u32::MAX,
        }
    }

    fn waits(&self) -> bool {
        self.acknowledges && self.is_pipe && !self.is_stalled
    }

    /// Prints the first `count` messages with `write`, and acknowledges those that have arrived.
    /// All others go back to the queue.
    ///
    /// `release` is called before that, or when the reader pauses for long. It has to pause a
    /// subscription, return its further deliveries, and count their messages.
    pub fn deliver(
        &mut self,
        taken: &Taken,
        count: u32,
        write: impl Fn(&Message<'_>, &mut dyn Write) -> io::Result<()>,
        release: &mut dyn FnMut() -> u64,
    ) -> Result<(), Cut> {
        let (extended, release) = (Instant::now(), Some(release as _));
        let mut progress = Progress { taken, arrived: 0, acknowledged: 0, extended, release };
        let printed = self.print(&mut progress, count, write);
        self.printed += u64::from(progress.arrived);
        if progress.arrived < taken.count() {
            self.back += progress.release();
            self.back += u64::from(give_back(&self.client, taken, progress.arrived));
        }
        self.acknowledge(&mut progress)?;
        if self.acknowledges && printed.is_err() && self.printed > 0 && self.is_closed() {
            let count = counted(self.printed);
            ringway_command::remark!("the output has ended; acknowledged before that: {count}");
        }
        printed
    }

    fn print(
        &mut self,
        progress: &mut Progress<'_>,
        count: u32,
        write: impl Fn(&Message<'_>, &mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Cut> {
        let mut messages = progress.taken.messages();
        while progress.arrived < count && !self.is_interrupted() {
            if self.is_stalled && is_empty() {
                (self.is_stalled, self.is_read) = (false, true);
            }
            let waits = self.waits();
            let most = if waits { (self.pace / READ_FOR_ONE).max(1) } else { u64::MAX };
            let portion = most.min((count - progress.arrived).into()) as u32;
            let mut some = messages.by_ref().take(portion as usize);
            print_with(|stdout| some.try_for_each(|message| write(&message, stdout)))
                .map_err(Cut::Fatal)?;
            match if waits { self.wait(progress)? } else { Arrival::Done } {
                Arrival::Done => progress.arrived += portion,
                Arrival::ReaderHasEnded => return Err(Cut::Fatal(Failure::said())),
                Arrival::Interrupted => break,
            }
            self.pace += u64::from(portion);
        }
        Ok(())
    }

    /// Waits until the pipe is empty. Linux has no event for that.
    fn wait(&mut self, progress: &mut Progress<'_>) -> Result<Arrival, Cut> {
        let (began, mut pause, mut is_slow) = (Instant::now(), FIRST_LOOK, false);
        loop {
            if progress.extended.elapsed() > EXTEND_EVERY.min(progress.lease() / 3) {
                self.acknowledge(progress)?;
                // If this fails, the next acknowledgement says so.
                let _ = self.client.extend(progress.taken, progress.lease());
                progress.extended = Instant::now();
            }
            // Further deliveries stay leased only while messages before them are acknowledged.
            if began.elapsed() > progress.lease() / 3 {
                self.back += progress.release();
                self.pace = 0;
            }
            let has_ended = !is_empty() && reader_ends_within(pause);
            if is_empty() {
                self.is_read = true;
                return Ok(Arrival::Done);
            } else if self.is_interrupted() {
                return Ok(Arrival::Interrupted);
            } else if has_ended {
                return Ok(Arrival::ReaderHasEnded);
            } else if !self.is_read && began.elapsed() > BEGIN {
                self.is_read = is_in_pipeline();
                if self.is_read {
                    continue;
                }
                ringway_command::remark!(
                    "nobody has read the output for {}: messages are acknowledged unread",
                    Span(BEGIN)
                );
                self.is_stalled = true;
                return Ok(Arrival::Done);
            } else if !is_slow && began.elapsed() > SLOW {
                (is_slow, self.pace) = (true, self.pace / 2);
                // A command that is killed now repeats nothing that was read.
                self.acknowledge(progress)?;
            }
            pause = (pause * 2).min(LAST_LOOK);
        }
    }

    fn acknowledge(&self, progress: &mut Progress<'_>) -> Result<(), Cut> {
        let first = std::mem::replace(&mut progress.acknowledged, progress.arrived);
        let range = Range { first, count: progress.arrived - first };
        if range.count == 0 || !self.acknowledges {
            return Ok(());
        }
        let is_late = progress.extended.elapsed() >= progress.lease();
        let acknowledged = acknowledge(&self.client, progress.taken, range);
        acknowledged.map_err(|cut| if is_late { Cut::Fatal(cut.into()) } else { cut })
    }
}

/// Acknowledges messages that were printed. Fails if their lease did not last until then.
fn acknowledge(client: &Client, taken: &Taken, range: Range) -> Result<(), Cut> {
    match client.ack(taken, &[range]).or_else(Error::allow_late) {
        Ok(settlement) if settlement.settled == range.count => Ok(()),
        Ok(_) => Err(Cut::Lost(Failure::failed(
            format!(
                "the lease ran out before all of {} was acknowledged",
                counted(range.count.into())
            ),
            "what was not will be delivered again: give --lease more time",
        ))),
        Err(error) if is_outage(&error) => Err(Cut::Lost(failure(error))),
        Err(error) => Err(Cut::Fatal(failure(error))),
    }
}

/// Whether the error is one of a server that restarts, or of a cluster that fails over.
pub fn is_outage(error: &Error) -> bool {
    match error {
        Error::NotRingway { .. } | Error::Protocol(_) => false,
        Error::Timeout { .. } => true,
        _ => error.code().map_or(error.ends_connection(), |code| code == Code::Draining),
    }
}

/// Ends the program some time after the flag is raised. The client would wait much longer for a
/// server that is down.
fn end_soon_after(stop: Arc<AtomicBool>) {
    // Without this thread, a second signal ends the program.
    let _ = thread::Builder::new().spawn(move || {
        while !stop.load(Ordering::Relaxed) {
            thread::sleep(SLOW);
        }
        thread::sleep(ENDS_WITHIN);
        ringway_command::remark!(
            "ringway: the server or the reader does not answer; \
             messages that are not acknowledged will be delivered again"
        );
        std::process::exit(1);
    });
}

/// Whether stdout is the stdin of a process that this user can see.
fn is_in_pipeline() -> bool {
    let Ok(pipe) = fs::read_link("/proc/self/fd/1") else { return false };
    let mut processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.any(|process| fs::read_link(process.path().join("fd/0")).is_ok_and(|it| it == pipe))
}

fn is_empty() -> bool {
    ioctl_fionread(io::stdout()).unwrap_or(0) == 0
}

fn reader_ends_within(time: Duration) -> bool {
    let stdout = io::stdout();
    let mut pipe = [PollFd::new(&stdout, PollFlags::empty())];
    let time = Timespec::try_from(time).unwrap_or_default();
    poll(&mut pipe, Some(&time)).is_ok() && pipe[0].revents().contains(PollFlags::ERR)
}

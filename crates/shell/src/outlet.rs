//! Prints the messages of `take --ack` and `subscribe`, and acknowledges those that have arrived.
//!
//! What is in a pipe is lost when its reader ends, and a reader such as `head` discards what it has
//! read ahead. So a pipe gets small portions, and each is acknowledged only after it was read.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringway_client::{Client, Message, Range, Taken};
use ringway_command::failure::{Failure, Outcome};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;

use super::finish::give_back;
use super::{counted, failure, print_with};

/// A portion has one message for so many that were read quickly, and at least one.
const READ_FOR_ONE: u64 = 1000;
/// How long a reader may take to begin. Some programs read only after their child has ended.
const BEGIN: Duration = Duration::from_secs(1);
/// A reader that needs longer for a portion is slow. It is also the longest time between two looks.
const SLOW: Duration = Duration::from_millis(10);
const FIRST_LOOK: Duration = Duration::from_micros(20);

/// Why not all messages of a delivery were acknowledged.
pub enum Cut {
    /// The output has ended or failed.
    Output(Failure),
    /// An acknowledgement has failed, or it came too late.
    Lease(Failure),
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
    is_pipe: bool,
    has_read: bool,
    /// Whether the reader was waited for in vain. The pipe is then filled like a file.
    is_stalled: bool,
    /// Grows with each message that is read, and halves when the reader is slow.
    pace: u64,
    extended: Instant,
    /// Whether the last delivery had to wait for a slow reader.
    pub was_slow: bool,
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
}

impl Outlet {
    pub fn new(client: &Client, stop: Arc<AtomicBool>) -> Self {
        let kind = fstat(io::stdout()).map(|stat| FileType::from_raw_mode(stat.st_mode));
        Self {
            client: client.clone(),
            stop,
            is_pipe: kind == Ok(FileType::Fifo),
            has_read: false,
            is_stalled: false,
            pace: 0,
            extended: Instant::now(),
            was_slow: false,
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

    /// Prints the first `count` messages with `write`, and acknowledges those that have arrived.
    /// All others go back to the queue.
    pub fn deliver(
        &mut self,
        taken: &Taken,
        count: u32,
        write: impl Fn(&Message<'_>, &mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Cut> {
        self.was_slow = false;
        let mut progress = Progress { taken, arrived: 0, acknowledged: 0 };
        let printed = self.print(&mut progress, count, write);
        self.printed += u64::from(progress.arrived);
        self.back += u64::from(give_back(&self.client, taken, progress.arrived));
        let acknowledged = self.acknowledge(&mut progress);
        if matches!(printed, Err(Cut::Output(_))) && acknowledged.is_ok() && self.printed > 0 {
            let count = counted(self.printed);
            ringway_command::remark!("the output has ended; acknowledged before that: {count}");
        }
        acknowledged.and(printed)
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
                (self.is_stalled, self.has_read) = (false, true);
            }
            let waits = self.is_pipe && !self.is_stalled;
            let most = if waits { (self.pace / READ_FOR_ONE).max(1) } else { u64::MAX };
            let portion = most.min((count - progress.arrived).into()) as u32;
            let mut some = messages.by_ref().take(portion as usize);
            print_with(|stdout| some.try_for_each(|message| write(&message, stdout)))
                .map_err(Cut::Output)?;
            match if waits { self.wait(progress)? } else { Arrival::Done } {
                Arrival::Done => progress.arrived += portion,
                Arrival::ReaderHasEnded => return Err(Cut::Output(Failure::said())),
                Arrival::Interrupted => break,
            }
            self.pace += u64::from(portion);
        }
        Ok(())
    }

    /// Waits until the pipe is empty. Linux has no event for that.
    fn wait(&mut self, progress: &mut Progress<'_>) -> Result<Arrival, Cut> {
        let lease = Duration::from_millis(progress.taken.lease_ms.into());
        // Further deliveries of a subscription stay leased only while this one makes progress.
        let patience = (lease / 2).min(if self.has_read { Duration::MAX } else { BEGIN });
        let (began, mut pause, mut is_slow) = (Instant::now(), FIRST_LOOK, false);
        loop {
            if self.extended.elapsed() > lease / 3 {
                self.extended = Instant::now();
                self.acknowledge(progress)?;
                // If this fails, the next acknowledgement says so.
                let _ = self.client.extend(progress.taken, lease);
            }
            let has_ended = !is_empty() && reader_ends_within(pause);
            if is_empty() {
                self.has_read = true;
                return Ok(Arrival::Done);
            } else if self.is_interrupted() {
                return Ok(Arrival::Interrupted);
            } else if has_ended {
                return Ok(Arrival::ReaderHasEnded);
            } else if began.elapsed() > patience {
                self.is_stalled = true;
                return Ok(Arrival::Done);
            } else if !is_slow && began.elapsed() > SLOW {
                (is_slow, self.was_slow, self.pace) = (true, true, self.pace / 2);
                // A command that is killed now repeats nothing that was read.
                self.acknowledge(progress)?;
            }
            pause = (pause * 2).min(SLOW);
        }
    }

    fn acknowledge(&self, progress: &mut Progress<'_>) -> Result<(), Cut> {
        let first = std::mem::replace(&mut progress.acknowledged, progress.arrived);
        let range = Range { first, count: progress.arrived - first };
        if range.count == 0 {
            return Ok(());
        }
        acknowledge(&self.client, progress.taken, range).map_err(Cut::Lease)
    }
}

/// Acknowledges messages that were printed. Fails if their lease did not last until then.
pub fn acknowledge(client: &Client, taken: &Taken, range: Range) -> Outcome {
    if client.ack(taken, &[range]).map_err(failure)?.settled < range.count {
        let all = counted(range.count.into());
        return Err(Failure::failed(
            format!("the lease ran out before all of {all} was acknowledged"),
            "what was not will be delivered again: give --lease more time",
        ));
    }
    Ok(())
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

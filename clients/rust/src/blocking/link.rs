//! One connection that many threads share, without a thread of its own.
//!
//! One of the threads that wait for replies reads for all of them. It stores the frames of other
//! threads and wakes those threads. When its own reply has arrived, it wakes another waiting
//! thread, which continues to read. A thread that is alone therefore writes once and reads once,
//! and never waits for another thread.

use std::io::{self, IoSlice, Write};
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::task::Waker;
use std::thread;
use std::time::{Duration, Instant};

use event_listener::{EventListener, Listener};
use ringway_protocol::Request;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::awake::{Flag, with_waker};
use super::socket::{Greeted, Stream, is_not_now};
use super::spin::Spin;
use crate::error::{Error, Loss};
use crate::link::election::{Liveness, Verdict};
use crate::link::state::ClientState;
use crate::link::{Link, Shared};
use crate::observer::{Step, note};
use crate::options::Options;
use crate::wire::inbox::Inbox;
use crate::wire::mux::Ticket;

/// The socket's read timeout is changed only if it differs from the remaining wait by more than
/// this.
const NEARLY: Duration = Duration::from_millis(1);

/// After so long without received data, a connection is checked before it is used again.
const PAUSE: Duration = Duration::from_millis(10);

/// How often a reader yields to threads that it has just woken. On a free CPU such a thread sends
/// its next request within microseconds.
const YIELDS_MAX: u32 = 8;

/// A connection of the blocking client.
#[derive(Debug)]
pub(crate) struct ThreadLink {
    stream: Stream,
    shared: Shared,
    /// The thread that holds this lock reads.
    reader: Mutex<Reader>,
    /// How many threads wait for a reply or a delivery.
    waiting: AtomicUsize,
    /// Whether the reading thread is one of them. It wakes another reader when it stops.
    is_read: AtomicBool,
    /// Whether the reading thread is about to send the requests that other threads queue.
    gathers: AtomicBool,
}

#[derive(Debug)]
struct Reader {
    inbox: Inbox,
    liveness: Liveness,
    /// The socket's read timeout.
    timeout: Duration,
    spin: Spin,
    /// Whether the reading thread could not send all queued requests, because the socket was full.
    cut_short: bool,
    /// Threads to wake. Kept here to reuse the memory.
    wakers: Vec<Waker>,
}

impl Link for ThreadLink {
    async fn connect(
        greet: impl FnOnce() -> Result<Greeted, Error> + Send + 'static,
        options: &Arc<Options>,
        state: &Arc<ClientState>,
    ) -> Result<Self, Error> {
        let greeted = greet()?;
        let liveness = Liveness::new(&greeted, options, state);
        let Greeted { stream, inbox, server } = greeted;
        let (timeout, wakers, spin) = (Duration::ZERO, Vec::new(), Spin::new(options.spin));
        let reader =
            Mutex::new(Reader { inbox, liveness, timeout, spin, cut_short: false, wakers });
        let shared = Shared::new(server, Arc::clone(options));
        let (waiting, is_read, gathers) = Default::default();
        Ok(Self { stream, shared, reader, waiting, is_read, gathers })
    }

    fn shared(&self) -> &Shared {
        &self.shared
    }

    async fn flush(&self, until: Instant) {
        if self.gathers.load(Ordering::SeqCst) {
            return;
        }
        self.detect_closed();
        while !self.write_once() && Instant::now() < until {
            let mut reader = self.reader();
            let _reads = reader.is_some().then(|| Flag::raise(&self.is_read));
            self.make_room(reader.as_deref_mut(), until);
        }
    }

    fn nudge(&self) {
        self.detect_closed();
        self.write_once();
    }

    fn send_now(&self, pieces: [&[u8]; 2]) -> io::Result<usize> {
        self.stream.now().write_vectored(&pieces.map(IoSlice::new))
    }

    async fn wait(&self, ticket: Ticket, until: Instant) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        with_waker(|waker| self.wait_with(waker, ticket, until));
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        let next = {
            let mut mux = self.shared.mux();
            let is_last = mux.leave(ticket);
            // Another thread has to continue reading.
            let unread = is_last && !self.is_read.load(Ordering::SeqCst);
            if unread { mux.next_reader() } else { None }
        };
        next.into_iter().for_each(Waker::wake);
    }

    fn read_available(&self) {
        let Some(mut reader) = self.reader() else { return };
        loop {
            let heard = reader.liveness.heard;
            self.read(&mut reader, Duration::ZERO);
            if reader.liveness.heard == heard {
                return;
            }
        }
    }

    fn end(&self, loss: Loss) {
        let wakers = self.shared.mux().fail(loss);
        // A thread that is reading now sees the end of the stream.
        let _ = self.stream.socket.shutdown(Shutdown::Both);
        wakers.into_iter().for_each(Waker::wake);
    }

    async fn sleep(time: Duration) {
        thread::sleep(time);
    }

    async fn listen(listener: EventListener, until: Instant) {
        let _ = listener.wait_deadline(until);
    }

    fn spawn(work: impl Future<Output = ()> + Send + 'static) -> bool {
        let thread = thread::Builder::new().name("ringway-client".into());
        thread.spawn(|| super::now(work)).is_ok()
    }
}

impl ThreadLink {
    fn wait_with(&self, waker: &Waker, ticket: Ticket, until: Instant) {
        let mut looked = false;
        while !self.shared.mux().is_over(ticket, waker) {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() && looked {
                return;
            }
            match self.reader() {
                // The reply may have been stored before this thread got the lock.
                Some(_) if self.shared.mux().is_over(ticket, waker) => return,
                Some(mut reader) => {
                    let _reads = Flag::raise(&self.is_read);
                    if !looked {
                        self.restart_heartbeat(&mut reader);
                    }
                    self.gather(&mut reader);
                    // Other threads may have left unsent data to this one and wait for their
                    // replies.
                    if reader.cut_short {
                        self.make_room(Some(&mut reader), until);
                        reader.cut_short = !self.write_once();
                    } else {
                        self.read(&mut reader, left);
                    }
                }
                // The lock is held only for a moment, by a thread that does not wait.
                None if !self.is_read.load(Ordering::SeqCst) => thread::yield_now(),
                None => thread::park_timeout(left),
            }
            looked = true;
        }
    }

    /// Threads that were just woken often send their next request at once. This lets them queue
    /// those requests, and sends them together. With one system call for each request, 100 threads
    /// spent 46 % of the client's time on sending, and were slower than ten.
    fn gather(&self, reader: &mut Reader) {
        if self.waiting.load(Ordering::Relaxed) <= 1 || self.shared.mux().woken() == 0 {
            return;
        }
        {
            let _gathers = Flag::raise(&self.gathers);
            for _ in 0..YIELDS_MAX {
                thread::yield_now();
                if self.shared.mux().woken() == 0 {
                    break;
                }
            }
        }
        reader.cut_short |= !self.write_once();
    }

    /// The right to read, unless another thread has it.
    fn reader(&self) -> Option<MutexGuard<'_, Reader>> {
        match self.reader.try_lock() {
            Ok(reader) => Some(reader),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// No thread reads while the client is idle. If the server has closed the connection meanwhile,
    /// this detects it before a request is sent whose result would then be unknown.
    fn detect_closed(&self) {
        if let Some(mut reader) = self.reader()
            && reader.liveness.heard.elapsed() >= PAUSE
        {
            self.restart_heartbeat(&mut reader);
            self.read(&mut reader, Duration::ZERO);
        }
    }

    /// After an idle time, silence counts from now on.
    fn restart_heartbeat(&self, reader: &mut Reader) {
        if reader.liveness.has_paused() && self.shared.mux().busy() == 1 {
            reader.liveness.hear();
        }
    }

    /// Reads once, for no longer than `wait`, and distributes the received frames.
    fn read(&self, reader: &mut Reader, wait: Duration) {
        let read = if wait.is_zero() {
            reader.inbox.fill(&mut self.stream.now())
        } else {
            let look = reader.liveness.next_look().saturating_duration_since(Instant::now());
            let wait = wait.min(look.max(NEARLY));
            // Avoids a system call that would change the timeout only slightly.
            let near = reader.timeout.saturating_sub(NEARLY)..=reader.timeout;
            if !near.contains(&wait) && self.stream.socket.set_read_timeout(Some(wait)).is_ok() {
                reader.timeout = wait;
            }
            self.poll(reader).unwrap_or_else(|| self.stream.fill(&mut reader.inbox))
        };
        match read {
            Ok(0) => self.end(Loss::Closed),
            Ok(_) => {
                note(self.shared.options.observer.as_ref(), Step::FirstByte);
                reader.liveness.hear();
                self.distribute(reader);
            }
            Err(error) if is_not_now(&error) => self.check_alive(reader),
            Err(error) => self.end(Loss::from_io(error)),
        }
    }

    /// Reads without sleeping for as long as that may pay off; `None` if nothing arrived. A thread
    /// that is not alone leaves the CPU to the others.
    fn poll(&self, reader: &mut Reader) -> Option<io::Result<usize>> {
        let time = match self.waiting.load(Ordering::Relaxed) {
            1 => reader.spin.time(),
            _ => return None,
        };
        if time.is_zero() {
            return None;
        }
        let began = Instant::now();
        let read = loop {
            match reader.inbox.fill(&mut self.stream.now()) {
                Err(error) if is_not_now(&error) && began.elapsed() < time => {}
                Err(error) if is_not_now(&error) => break None,
                read => break Some(read),
            }
        };
        reader.spin.has_ended(read.is_some());
        read
    }

    /// Stores received frames and wakes the threads that wait for them.
    fn distribute(&self, reader: &mut Reader) {
        let Reader { inbox, wakers, .. } = &mut *reader;
        let mut mux = self.shared.mux();
        let result = loop {
            match inbox.next_arrived(|header| mux.place_for(header)) {
                Ok(Some(arrived)) => match mux.accept(arrived) {
                    Ok(waker) => wakers.extend(waker),
                    Err(loss) => break Err(loss),
                },
                Ok(None) => break Ok(()),
                Err(rejection) => break Err(Loss::of(rejection)),
            }
        };
        let more = mux.has_unsent() || wakers.len() > 1;
        drop(mux);
        {
            // The woken threads may run before this one continues, and queue their next requests.
            let _gathers = (wakers.len() > 1).then(|| Flag::raise(&self.gathers));
            wakers.drain(..).for_each(Waker::wake);
        }
        if let Err(loss) = result {
            self.end(loss);
        } else if more {
            reader.cut_short = !self.write_once();
        }
    }

    /// Nothing has arrived: sends a ping, and ends the connection if that was not answered.
    fn check_alive(&self, reader: &mut Reader) {
        match reader.liveness.look() {
            Verdict::End(silence) => self.end(Loss::Silent(silence)),
            Verdict::Ping => {
                self.shared.mux().tell(&Request::Ping);
                self.write_once();
            }
            Verdict::Wait => {}
        }
    }

    /// Sends queued requests until the socket is full. Returns false if some are left.
    fn write_once(&self) -> bool {
        loop {
            let Some(mut piece) = self.shared.mux().take_piece() else { return true };
            let mut sent = 0;
            let result = loop {
                if piece.is_empty() {
                    break Ok(true);
                }
                match self.stream.now().write(piece.unsent()) {
                    Ok(count) => {
                        piece.advance(count);
                        sent += count;
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) if is_not_now(&error) => break Ok(false),
                    Err(error) => break Err(error),
                }
            };
            self.shared.mux().give_piece(piece, sent);
            match result {
                Ok(true) => {}
                Ok(false) => return false,
                Err(error) => {
                    self.lost_on_write(error);
                    return true;
                }
            }
        }
    }

    /// A server sends its last replies and its reason before it closes a connection. So the thread
    /// that reads them ends a closed connection.
    fn lost_on_write(&self, error: io::Error) {
        self.read_available();
        match Loss::from_io(error) {
            Loss::Closed => {}
            loss => self.end(loss),
        }
    }

    /// Waits until the socket accepts more data. A server that owes many replies stops reading
    /// until the client reads. The thread with the right to read therefore reads as well, which
    /// also detects a lost connection.
    fn make_room(&self, reader: Option<&mut Reader>, until: Instant) {
        let mut wanted = PollFlags::OUT;
        if reader.is_some() {
            wanted |= PollFlags::IN;
        }
        let left = until.saturating_duration_since(Instant::now());
        let look = reader.as_ref().map(|it| it.liveness.next_look() - Instant::now());
        let left = left.min(look.unwrap_or(left).max(NEARLY)).min(Duration::from_secs(1));
        let timeout = Timespec::try_from(left).ok();
        let _ = poll(&mut [PollFd::new(&self.stream.socket, wanted)], timeout.as_ref());
        if let Some(reader) = reader {
            self.read(reader, Duration::ZERO);
        }
    }
}

//! One connection that many tasks share. A driver task reads from it.
//!
//! A task that sends a request while no other is in flight writes it directly, without delay.
//! Otherwise the driver writes all queued requests together. The driver also wakes the tasks whose
//! replies have arrived.

use std::io::{self, IoSlice, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use event_listener::EventListener;
use ringway_protocol::Request;
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{sleep, sleep_until, timeout_at};

use crate::blocking::socket::{Greeted, Stream, is_not_now};
use crate::error::{Error, Loss};
use crate::link::election::{Liveness, Verdict};
use crate::link::state::ClientState;
use crate::link::{Link, Shared};
use crate::observer::{Step, note};
use crate::options::Options;
use crate::wire::encryption::{self, Encryption};
use crate::wire::inbox::Inbox;
use crate::wire::mux::Ticket;

/// A connection of the async client. Its driver ends with it.
#[derive(Debug)]
pub(crate) struct TaskLink {
    wire: Arc<Wire>,
    driver: AbortHandle,
}

#[derive(Debug)]
struct Wire {
    stream: TcpStream,
    encryption: Option<Encryption>,
    shared: Shared,
    /// Tells the driver that there are requests to write, or that the connection has ended.
    nudged: Notify,
}

impl Drop for TaskLink {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Link for TaskLink {
    /// Connects like the blocking client, in a new thread, since a runtime that ends waits for its
    /// own ones.
    async fn connect(
        greet: impl FnOnce() -> Result<Greeted, Error> + Send + 'static,
        options: &Arc<Options>,
        state: &Arc<ClientState>,
    ) -> Result<Self, Error> {
        let failed = |source| Error::Io(Arc::new(source));
        let (tell, told) = oneshot::channel();
        let thread = thread::Builder::new().name("ringway-connect".into());
        thread.spawn(move || _ = tell.send(greet())).map_err(failed)?;
        let greeted = told.await.expect("the thread sends its result")?;
        let liveness = Liveness::new(&greeted, options, state);
        let Greeted { stream, inbox, server } = greeted;
        let Stream { socket, encryption } = stream;
        socket.set_nonblocking(true).map_err(failed)?;
        let stream = TcpStream::from_std(socket).map_err(failed)?;
        let shared = Shared::new(server, Arc::clone(options));
        let wire = Arc::new(Wire { stream, encryption, shared, nudged: Notify::new() });
        let driver = tokio::spawn(drive(Arc::clone(&wire), inbox, liveness)).abort_handle();
        Ok(Self { wire, driver })
    }

    fn shared(&self) -> &Shared {
        &self.wire.shared
    }

    async fn flush(&self, _until: Instant) {
        self.nudge();
    }

    fn nudge(&self) {
        let alone = self.wire.shared.mux().busy() <= 1;
        if !alone || !self.wire.write() {
            self.wire.nudged.notify_one();
        }
    }

    fn send_now(&self, pieces: [&[u8]; 2]) -> io::Result<usize> {
        self.wire.now().write_vectored(&pieces.map(IoSlice::new))
    }

    async fn wait(&self, ticket: Ticket, until: Instant) {
        let over = std::future::poll_fn(|context| {
            let over = self.wire.shared.mux().is_over(ticket, context.waker());
            if over { Poll::Ready(()) } else { Poll::Pending }
        });
        // After a timeout the caller finds no reply, and reports that.
        let _ = timeout_at(until.into(), over).await;
    }

    /// The driver reads all the time.
    fn read_available(&self) {}

    fn end(&self, loss: Loss) {
        self.wire.end(loss);
    }

    async fn sleep(time: Duration) {
        sleep(time).await;
    }

    async fn listen(listener: EventListener, until: Instant) {
        let _ = timeout_at(until.into(), listener).await;
    }

    fn spawn(work: impl Future<Output = ()> + Send + 'static) -> bool {
        tokio::spawn(work);
        true
    }
}

impl Wire {
    /// Reads and writes without waiting.
    fn now(&self) -> encryption::Wire<'_, NonBlocking<'_>> {
        encryption::Wire { socket: NonBlocking(&self.stream), encryption: self.encryption.as_ref() }
    }

    fn end(&self, loss: Loss) {
        self.shared.mux().fail(loss).into_iter().for_each(Waker::wake);
        // Closes the socket explicitly, since subscriptions still refer to it.
        let _ = SockRef::from(&self.stream).shutdown(Shutdown::Both);
        self.nudged.notify_one();
    }

    /// Writes queued requests until the socket is full. Returns false if some are left.
    fn write(&self) -> bool {
        loop {
            let Some(mut piece) = self.shared.mux().take_piece() else { return true };
            let written = self.now().write(piece.unsent());
            let count = *written.as_ref().unwrap_or(&0);
            piece.advance(count);
            self.shared.mux().give_piece(piece, count);
            match written {
                Ok(_) => {}
                Err(error) if is_not_now(&error) => return false,
                Err(error) => {
                    match Loss::from_io(error) {
                        // The last replies and the server's reason are still to be read.
                        Loss::Closed => {}
                        loss => self.end(loss),
                    }
                    return true;
                }
            }
        }
    }

    /// Stores received frames and wakes the tasks that wait for them.
    fn distribute(&self, inbox: &mut Inbox) -> Result<(), Loss> {
        let mut mux = self.shared.mux();
        while let Some(arrived) = inbox.next_arrived(|it| mux.place_for(it)).map_err(Loss::of)? {
            if let Some(waker) = mux.accept(arrived)? {
                waker.wake();
            }
        }
        Ok(())
    }
}

/// Reads and writes until the connection ends.
async fn drive(wire: Arc<Wire>, mut inbox: Inbox, mut liveness: Liveness) {
    while wire.shared.mux().is_usable() {
        // A closed socket is always writable, and waiting for that would never yield.
        let is_full = !wire.write();
        let interest =
            if is_full { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        let event = tokio::select! {
            ready = wire.stream.ready(interest) => Some(ready),
            () = wire.nudged.notified() => None,
            () = sleep_until(liveness.next_look().into()) => {
                check_alive(&wire, &mut inbox, &mut liveness);
                continue;
            }
        };
        match event {
            Some(Ok(ready)) if ready.is_readable() => match read(&wire, &mut inbox) {
                Ok(true) => liveness.hear(),
                Ok(false) => {}
                Err(loss) => return wire.end(loss),
            },
            Some(Err(error)) => return wire.end(Loss::from_io(error)),
            _ => {}
        }
    }
}

/// Reads all available data, and returns whether there was any.
fn read(wire: &Wire, inbox: &mut Inbox) -> Result<bool, Loss> {
    let mut arrived = false;
    loop {
        match inbox.fill(&mut wire.now()) {
            Ok(0) => return Err(Loss::Closed),
            Ok(_) => {
                arrived = true;
                note(wire.shared.options.observer.as_ref(), Step::FirstByte);
                wire.distribute(inbox)?;
            }
            Err(error) if is_not_now(&error) => return Ok(arrived),
            Err(error) => return Err(Loss::from_io(error)),
        }
        if inbox.drained() {
            return Ok(arrived);
        }
    }
}

/// No data has arrived for a while: sends a ping if a request is in flight, and ends the connection
/// if that is not answered.
fn check_alive(wire: &Wire, inbox: &mut Inbox, liveness: &mut Liveness) {
    match read(wire, inbox) {
        Ok(false) if wire.shared.mux().busy() > 0 => {}
        Ok(_) => return liveness.hear(),
        Err(loss) => return wire.end(loss),
    }
    match liveness.look() {
        Verdict::End(silence) => wire.end(Loss::Silent(silence)),
        Verdict::Ping => wire.shared.mux().tell(&Request::Ping),
        Verdict::Wait => {}
    }
}

/// Reads and writes without waiting.
struct NonBlocking<'s>(&'s TcpStream);

impl io::Read for NonBlocking<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }

    fn read_vectored(&mut self, buffers: &mut [io::IoSliceMut<'_>]) -> io::Result<usize> {
        self.0.try_read_vectored(buffers)
    }
}

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(pieces)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

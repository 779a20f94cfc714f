//! A way to a server that fails on purpose, over real sockets: late, in pieces, cut off at any
//! byte, or silent while the connections stay open.
//!
//! One thread a connection carries both directions, so that a reset is a reset: no other thread has
//! the sockets. The faults of a connection are chosen when it opens; [`Proxy::strike`] hits all
//! that are open.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, SockRef, Socket, Type};

/// Where it listens, on the ports of what it leads to.
pub const HOST: &str = "127.0.0.2";
/// How long the server's side stays open when the client's has gone.
pub const HALF_OPEN: Duration = Duration::from_millis(300);
/// How often a connection looks whether it is struck.
const LOOK: Duration = Duration::from_millis(5);
/// What is carried at a time at most, and what a socket keeps: short sends are the rule.
const BYTES: usize = 16 << 10;

/// What a packet carries, as on an ordinary network.
const SEGMENT_BYTES: u32 = 1_400;

/// How a connection ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum End {
    /// Both sides are closed in order.
    Close,
    /// Both sides are reset at once, within a frame or not.
    Reset,
    /// The client is reset, and the server hears of it after [`HALF_OPEN`]: until then it has two
    /// connections of a client that came back.
    HalfOpen,
    /// Requests arrive and no reply does, until the client leaves; then as above.
    Silence,
    /// Nothing arrives either way, until the client leaves; then as above.
    Standstill,
}

/// What a connection suffers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Treatment {
    /// How late everything arrives.
    pub delay: Duration,
    /// Most bytes that arrive together; 0 for any number.
    pub piece: usize,
    /// Its end, and after how many bytes of both directions.
    pub end: Option<(End, usize)>,
}

/// A way to a server, open until it is dropped.
pub struct Proxy {
    address: SocketAddr,
    thread: Option<JoinHandle<()>>,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// How often all connections were struck, and with what last.
    strikes: Mutex<(u64, Option<End>)>,
    closed: AtomicBool,
    accepted: AtomicU64,
    /// Connections that ended as [`End`] says, in its order.
    ended: [AtomicU64; 5],
}

impl Proxy {
    /// Leads to a server, from the same port of [`HOST`].
    pub fn start(target: SocketAddr, treat: impl FnMut() -> Treatment + Send + 'static) -> Self {
        Self::open(target, treat).expect("no other program uses that host")
    }

    /// Opens the proxy. Fails if another program has its port.
    pub fn open(
        target: SocketAddr,
        mut treat: impl FnMut() -> Treatment + Send + 'static,
    ) -> io::Result<Self> {
        let address = SocketAddr::new(HOST.parse().expect("an address"), target.port());
        let (listener, shared) = (listen(address)?, Arc::new(State::default()));
        let state = Arc::clone(&shared);
        let thread = thread::spawn(move || {
            while let Ok((client, _)) = listener.accept()
                && !state.closed.load(Ordering::Relaxed)
            {
                state.accepted.fetch_add(1, Ordering::Relaxed);
                let treatment = treat();
                let Ok(server) = TcpStream::connect(target) else { continue };
                let state = Arc::clone(&state);
                thread::spawn(move || carry(client, server, treatment, &state));
            }
        });
        Ok(Self { address, thread: Some(thread), state: shared })
    }

    /// Where clients connect.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Ends every connection that stands now.
    pub fn strike(&self, end: End) {
        let mut strikes = self.state.strikes.lock().unwrap();
        *strikes = (strikes.0 + 1, Some(end));
    }

    /// How many connections came.
    pub fn accepted(&self) -> u64 {
        self.state.accepted.load(Ordering::Relaxed)
    }

    /// How many connections ended in each way.
    pub fn ended(&self) -> [u64; 5] {
        [0, 1, 2, 3, 4].map(|end| self.state.ended[end].load(Ordering::Relaxed))
    }
}

/// Refuses new connections and resets the open ones.
impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.closed.store(true, Ordering::Relaxed);
        self.strike(End::Reset);
        // A listening thread notices the end when the next connection arrives.
        drop(TcpStream::connect(self.address));
        // After this the address is free.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    // Those that are accepted have both, and who connects keeps little for them: loopback alone
    // would take megabytes at once.
    socket.set_recv_buffer_size(BYTES)?;
    socket.set_tcp_mss(SEGMENT_BYTES)?;
    socket.bind(&address.into())?;
    socket.listen(1024)?;
    Ok(socket.into())
}

/// One direction.
#[derive(Default)]
struct Way {
    bytes: Vec<u8>,
    due: Option<Instant>,
}

impl Way {
    /// Moves what can be moved now, at most `left` bytes, and returns how many arrived.
    fn step(
        &mut self,
        mut from: &TcpStream,
        mut to: &TcpStream,
        Treatment { delay, piece, .. }: Treatment,
        left: usize,
    ) -> io::Result<usize> {
        if self.bytes.is_empty() {
            let mut bytes = [0; BYTES];
            let count = match from.read(&mut bytes) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(0),
                read => read?,
            };
            self.bytes.extend_from_slice(&bytes[..count]);
            self.due = Some(Instant::now() + delay);
        }
        if self.due.is_some_and(|due| due > Instant::now()) {
            return Ok(0);
        }
        let most = if piece == 0 { BYTES } else { piece };
        match to.write(&self.bytes[..most.min(self.bytes.len()).min(left)]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            written => {
                let count = written?;
                self.bytes.drain(..count);
                Ok(count)
            }
        }
    }

    /// What has to happen before there is something to do.
    fn wanted(&self) -> (PollFlags, PollFlags) {
        let nothing = PollFlags::empty();
        match self.due.is_some_and(|due| due > Instant::now()) {
            _ if self.bytes.is_empty() => (PollFlags::IN, nothing),
            true => (nothing, nothing),
            false => (nothing, PollFlags::OUT),
        }
    }
}

fn carry(client: TcpStream, server: TcpStream, treatment: Treatment, state: &State) {
    for side in [&client, &server] {
        side.set_nodelay(true).expect("a socket");
        side.set_nonblocking(true).expect("a socket");
    }
    let struck = |since: u64| {
        let strikes = state.strikes.lock().unwrap();
        strikes.1.filter(|_| strikes.0 > since)
    };
    let since = state.strikes.lock().unwrap().0;
    let (mut up, mut down, mut carried) = (Way::default(), Way::default(), 0);
    let after = treatment.end.map_or(usize::MAX, |(_, after)| after);
    let end = loop {
        if let Some(end) = struck(since) {
            break end;
        }
        if carried >= after {
            break treatment.end.expect("it has an end").0;
        }
        let moved = up.step(&client, &server, treatment, after - carried).and_then(|count| {
            let left = after - carried - count;
            Ok(count + if left == 0 { 0 } else { down.step(&server, &client, treatment, left)? })
        });
        match moved {
            // Who leaves is followed by the other.
            Err(_) => return,
            Ok(0) => wait(&client, &server, &up, &down),
            Ok(count) => carried += count,
        }
    };
    state.ended[end as usize].fetch_add(1, Ordering::Relaxed);
    let is_over = || struck(since).is_some_and(|end| end < End::Silence);
    while !is_over()
        && match end {
            End::Close | End::Reset | End::HalfOpen => false,
            End::Silence => up.step(&client, &server, treatment, usize::MAX).is_ok(),
            End::Standstill => !has_left(&client),
        }
    {
        thread::sleep(Duration::from_millis(1));
    }
    if end == End::Close {
        return;
    }
    reset(client);
    if end != End::Reset {
        thread::sleep(HALF_OPEN);
    }
    reset(server);
}

fn wait(client: &TcpStream, server: &TcpStream, up: &Way, down: &Way) {
    let ((from_client, to_server), (from_server, to_client)) = (up.wanted(), down.wanted());
    let mut sockets = [
        PollFd::new(client, from_client | to_client),
        PollFd::new(server, from_server | to_server),
    ];
    let dues = [up.due, down.due].into_iter().flatten();
    let until = dues.map(|due| due.saturating_duration_since(Instant::now()));
    let until = until.filter(|left| !left.is_zero()).fold(LOOK, Duration::min);
    let _ = poll(&mut sockets, Timespec::try_from(until).ok().as_ref());
}

/// Whether a peer has closed its side, or both.
fn has_left(socket: &TcpStream) -> bool {
    let mut sockets = [PollFd::new(socket, PollFlags::RDHUP)];
    poll(&mut sockets, Timespec::try_from(Duration::ZERO).ok().as_ref())
        .is_ok_and(|ready| ready > 0)
}

fn reset(socket: TcpStream) {
    let _ = SockRef::from(&socket).set_linger(Some(Duration::ZERO));
}

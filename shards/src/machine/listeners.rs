//! Listening sockets, whose options accepted sockets inherit.
//!
//! Linux copies a listener's TCP options to each accepted socket, so they are set here once. All
//! sockets are blocking: io_uring waits for them by polling, and would return `EAGAIN` for
//! non-blocking ones. The driver for epoll changes that for a listener when it begins to accept.

use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::thread;
use std::time::Duration;

/// Attempts to bind an address, and the pause between two: enough for a busy host.
const BINDS_MAX: u32 = 50;
const BIND_PAUSE: Duration = Duration::from_millis(10);

/// Connections that wait to be accepted. The kernel lowers this to `net.core.somaxconn`.
const BACKLOG: i32 = i32::MAX;

/// A bound, listening socket.
#[derive(Debug)]
pub struct Listener {
    socket: Socket,
    address: SocketAddr,
}

impl Listener {
    /// Binds and listens. Port 0 selects a free port. After a silence of `heartbeat` the kernel
    /// probes a peer. After twice this time without an answer the connection ends, also if the peer
    /// does not acknowledge sent data.
    ///
    /// # Errors
    /// When the address is in use, not of this host, or not allowed.
    pub fn bind(address: SocketAddr, heartbeat: Duration) -> io::Result<Self> {
        // socket2 sets SOCK_CLOEXEC.
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        // Without this, a restart would have to wait until old connections have timed out.
        socket.set_reuse_address(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        set_connection_options(&socket, heartbeat)?;
        bind_after_last_run(&socket, address)?;
        socket.listen(BACKLOG)?;
        let address = socket.local_addr()?.as_socket();
        let address = address.ok_or_else(|| io::Error::other("a TCP socket has an IP address"))?;
        Ok(Self { socket, address })
    }

    /// Returns another handle of the same socket.
    ///
    /// # Errors
    /// If the process has no descriptor left.
    pub fn try_clone(&self) -> io::Result<Socket> {
        self.socket.try_clone()
    }

    /// Returns another listener on the same socket.
    ///
    /// # Errors
    /// If the process has no descriptor left.
    pub fn duplicate(&self) -> io::Result<Self> {
        Ok(Self { socket: self.try_clone()?, address: self.address })
    }

    /// Makes the kernel refuse new connections, also at all other handles of the socket. Returns
    /// the connections that have waited in the backlog.
    pub fn shut_down(&self) -> Vec<TcpStream> {
        let accept = || self.socket.set_nonblocking(true).and_then(|()| self.socket.accept()).ok();
        let waiting = std::iter::from_fn(accept).map(|(socket, _)| socket.into()).collect();
        // This fails only if it does not listen any more.
        let _ = self.socket.shutdown(std::net::Shutdown::Both);
        waiting
    }

    /// Returns the address, with the actual port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl AsRawFd for Listener {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

/// Binds a socket, and repeats this while the address is in use. After a process was killed, its
/// rings keep its listener for some milliseconds, so a new process may find the address in use.
fn bind_after_last_run(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    for _ in 0..BINDS_MAX {
        match socket.bind(&address.into()) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => thread::sleep(BIND_PAUSE),
            bound => return bound,
        }
    }
    socket.bind(&address.into())
}

fn set_connection_options(socket: &Socket, heartbeat: Duration) -> io::Result<()> {
    // The kernel accepts whole seconds, and at least one.
    let second = Duration::from_secs(1);
    let idle = heartbeat.max(second);
    let probe = (heartbeat / 3).max(second);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(idle).with_interval(probe).with_retries(3),
    )?;
    // This timeout also covers unanswered probes, so a half-open connection is detected in time
    // either way.
    socket.set_tcp_user_timeout(Some(2 * heartbeat))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, poll};
    use socket2::SockRef;
    use std::net::TcpListener;

    const HEARTBEAT: Duration = Duration::from_secs(9);

    #[test]
    fn accepted_sockets_have_the_options() {
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = Listener::bind(any, HEARTBEAT).expect("loopback is there");
        let _peer = TcpStream::connect(listener.address()).expect("it listens");
        let (accepted, _) = TcpListener::from(listener.socket).accept().expect("a peer waits");
        let accepted = SockRef::from(&accepted);
        assert!(accepted.tcp_nodelay().expect("readable"));
        assert!(accepted.keepalive().expect("readable"));
        assert_eq!(accepted.tcp_keepalive_time().expect("readable"), HEARTBEAT);
        assert_eq!(accepted.tcp_keepalive_interval().expect("readable"), Duration::from_secs(3));
        assert_eq!(accepted.tcp_keepalive_retries().expect("readable"), 3);
        let limit = accepted.tcp_user_timeout().expect("readable");
        assert_eq!(limit, Some(2 * HEARTBEAT));
        assert!(!accepted.nonblocking().expect("readable"));
    }

    #[test]
    fn an_address_is_bound_once_it_is_free() {
        let before = TcpListener::bind("127.0.0.1:0").expect("loopback is there");
        let address = before.local_addr().expect("it is bound");
        let later = thread::spawn(move || {
            thread::sleep(BIND_PAUSE);
            drop(before);
        });
        let listener = Listener::bind(address, HEARTBEAT);
        assert_eq!(listener.expect("it is free soon").address(), address);
        later.join().expect("it does not panic");
    }

    #[test]
    fn a_listener_that_is_shut_down_keeps_its_backlog_and_refuses_the_rest() {
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = Listener::bind(any, HEARTBEAT).expect("loopback is there");
        let other_handle = listener.duplicate().expect("a descriptor");
        let _peer = TcpStream::connect(listener.address()).expect("it listens");
        let mut ready = [PollFd::new(&listener.socket, PollFlags::IN)];
        poll(&mut ready, None).expect("the peer arrives");
        assert_eq!(listener.shut_down().len(), 1);
        let refused = TcpStream::connect(other_handle.address()).expect_err("it has stopped");
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn an_address_in_use_is_refused() {
        let any = "127.0.0.1:0".parse().expect("an address");
        let first = Listener::bind(any, HEARTBEAT).expect("loopback is there");
        let second = Listener::bind(first.address(), HEARTBEAT);
        assert_eq!(second.expect_err("in use").kind(), io::ErrorKind::AddrInUse);
    }
}

//! Connecting and greeting with blocking calls, and the connected socket.

use std::io::{self, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use ringway_protocol::greeting::ClusterId;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};

use crate::error::Error;
use crate::observer::{Step, note};
use crate::options::Options;
use crate::wire::encryption::{Encryption, Wire};
use crate::wire::greeting;
use crate::wire::inbox::Inbox;
use crate::wire::server::{Server, Way};

/// How long a connection may be silent before the kernel probes it.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// How long the peer's kernel may leave data on a shortcut unacknowledged. Unlike the reply to a
/// ping, that acknowledgement does not wait for a slow disk.
#[cfg(target_os = "linux")]
const SHORTCUT_SILENCE: Duration = Duration::from_secs(10);
const NO_ADDRESS: &str = "the name has no address";

/// A new connection.
pub(crate) struct Greeted {
    pub stream: Stream,
    /// Has the data that follows the welcome.
    pub inbox: Inbox,
    pub server: Server,
}

/// Connects to a server or to a cluster, and greets. `known` is the cluster of the last connection.
pub(crate) fn greeted(
    address: &str,
    options: &Options,
    known: Option<ClusterId>,
) -> Result<Greeted, Error> {
    match address.contains(',') {
        true => super::hosts::greeted_by_any(address, options, known),
        false => greeted_by(address, options),
    }
}

/// Connects to a shard, at the first address that leads there.
pub(crate) fn greeted_on(way: &Way, options: &Options) -> Result<Greeted, Error> {
    let mut outcome = Err(Error::Unusable("the shard has no address of its own".to_owned()));
    for address in &way.addresses {
        outcome = greeted_at(address, options, Some(way)).and_then(|found| {
            way.check(&found.server).map(|()| found).map_err(|why| Error::Connect {
                address: address.clone(),
                source: Arc::new(io::Error::other(why)),
            })
        });
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Like [`greeted_on`], for a connection whose requests have another way if it falls silent.
pub(crate) fn shortcut_on(way: &Way, options: &Options) -> Result<Greeted, Error> {
    let greeted = greeted_on(way, options)?;
    // If the kernel lacks the option, the heartbeat still ends the connection.
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(&greeted.stream.socket)
        .set_tcp_user_timeout(Some(SHORTCUT_SILENCE))
        .ok();
    Ok(greeted)
}

/// Connects to any shard at one address.
pub(crate) fn greeted_by(address: &str, options: &Options) -> Result<Greeted, Error> {
    greeted_at(address, options, None)
}

/// Connects to the first address of a name that greets. One name may stand for all hosts of a
/// cluster, of which one hangs or is no member.
fn greeted_at(address: &str, options: &Options, way: Option<&Way>) -> Result<Greeted, Error> {
    let greet = greeting::greet(options, way)?;
    let failed = |source| Error::Connect { address: address.to_owned(), source: Arc::new(source) };
    let (mut last, mut reason) = (io::Error::new(io::ErrorKind::InvalidInput, NO_ADDRESS), None);
    let encryption = || options.tls.as_ref().map(|tls| Encryption::new(tls, address)).transpose();
    let mut unused = encryption().map_err(failed)?;
    for resolved in resolve(address, options.connect_timeout).map_err(failed)? {
        note(options.observer.as_ref(), Step::Connect);
        match reach_one(resolved, options.connect_timeout) {
            Ok(socket) => {
                let stream = Stream { socket, encryption: unused };
                match greet_on(stream, &greet, address, options) {
                    Err(error) if error.may_pass() => reason = Some(error),
                    outcome => return outcome,
                }
                unused = encryption().map_err(failed)?;
            }
            Err(error) => last = error,
        }
    }
    Err(reason.unwrap_or_else(|| failed(last)))
}

fn greet_on(
    Stream { socket: stream, encryption }: Stream,
    greet: &[u8],
    address: &str,
    options: &Options,
) -> Result<Greeted, Error> {
    let failed = |source| Error::Connect { address: address.to_owned(), source: Arc::new(source) };
    let mut wire = Wire { socket: &stream, encryption: encryption.as_ref() };
    stream.set_write_timeout(Some(options.connect_timeout)).map_err(failed)?;
    // A server sends its reason before it closes a connection. Reading it gives a better error than
    // "broken pipe".
    let written = wire.write_all(greet);
    let (mut inbox, began) = (Inbox::default(), Instant::now());
    loop {
        if let Some(server) = greeting::welcome(&mut inbox, address)? {
            stream.set_write_timeout(None).map_err(failed)?;
            let stream = Stream { socket: stream, encryption };
            return Ok(Greeted { stream, inbox, server });
        }
        let left = options.connect_timeout.saturating_sub(began.elapsed());
        if left.is_zero() {
            return Err(greeting::silence(&inbox, address, options.connect_timeout));
        }
        stream.set_read_timeout(Some(left)).map_err(failed)?;
        match inbox.fill(&mut wire) {
            Ok(0) => return Err(greeting::ended(&inbox, address, greeting::closed())),
            Ok(_) => {}
            Err(error) if is_not_now(&error) => {}
            Err(error) => {
                return Err(greeting::ended(&inbox, address, written.err().unwrap_or(error)));
            }
        }
    }
}

/// Whether a read or write should be repeated later.
pub(crate) fn is_not_now(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    matches!(error.kind(), WouldBlock | Interrupted | TimedOut)
}

pub(crate) fn reach(address: &str, options: &Options) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::InvalidInput, NO_ADDRESS);
    for resolved in resolve(address, options.connect_timeout)? {
        note(options.observer.as_ref(), Step::Connect);
        match reach_one(resolved, options.connect_timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The addresses of `host:port`. The system's resolver has no timeout, so it runs in a thread of
/// its own.
fn resolve(address: &str, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let (tell, told) = mpsc::channel();
    let name = address.to_owned();
    let resolver = thread::Builder::new().name("ringway-resolver".into());
    resolver.spawn(move || {
        let addresses = name.to_socket_addrs().map(Iterator::collect);
        // The caller may have given up.
        let _ = tell.send(addresses);
    })?;
    told.recv_timeout(timeout).unwrap_or_else(|_| {
        let sentence = format!("the host's name was not resolved within {timeout:?}");
        Err(io::Error::new(io::ErrorKind::TimedOut, sentence))
    })
}

fn reach_one(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.connect_timeout(&address.into(), timeout)?;
    prepare(&socket)?;
    Ok(socket.into())
}

/// Sets the options of a connected socket.
///
/// If no server listens on a local port, the kernel may choose that very port as the socket's own.
/// The socket is then connected to itself, and would keep the server from binding its port.
fn prepare(socket: &Socket) -> io::Result<()> {
    if socket.local_addr()? == socket.peer_addr()? {
        socket.set_linger(Some(Duration::ZERO))?;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))
}

/// A connected socket, and its encryption if it uses TLS.
#[derive(Debug)]
pub(crate) struct Stream {
    pub socket: TcpStream,
    pub encryption: Option<Encryption>,
}

impl Stream {
    /// Reads and writes without waiting.
    #[inline]
    pub fn now(&self) -> Wire<'_, NonBlocking<'_>> {
        Wire { socket: NonBlocking(&self.socket), encryption: self.encryption.as_ref() }
    }

    /// Reads once, and waits for bytes up to the socket's read timeout.
    pub fn fill(&self, inbox: &mut Inbox) -> io::Result<usize> {
        if self.encryption.is_none() {
            return inbox.fill(&mut &self.socket);
        }
        // Other threads can write only while none holds the encryption.
        match inbox.fill(&mut self.now()) {
            Err(error) if is_not_now(&error) => {}
            read => return read,
        }
        let timeout = self.socket.read_timeout()?.and_then(|time| Timespec::try_from(time).ok());
        poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], timeout.as_ref())?;
        inbox.fill(&mut self.now())
    }
}

/// Reads and writes without waiting, also with a socket in blocking mode.
pub(crate) struct NonBlocking<'s>(pub &'s TcpStream);

impl Read for NonBlocking<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let flags = rustix::net::RecvFlags::DONTWAIT;
        let (count, _) = rustix::net::recv(self.0, buffer, flags)?;
        Ok(count)
    }

    fn read_vectored(&mut self, buffers: &mut [io::IoSliceMut<'_>]) -> io::Result<usize> {
        let flags = rustix::net::RecvFlags::DONTWAIT;
        let mut nothing_else = rustix::net::RecvAncillaryBuffer::default();
        Ok(rustix::net::recvmsg(self.0, buffers, &mut nothing_else, flags)?.bytes)
    }
}

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let flags = rustix::net::SendFlags::DONTWAIT | rustix::net::SendFlags::NOSIGNAL;
        Ok(rustix::net::send(self.0, bytes, flags)?)
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = rustix::net::SendFlags::DONTWAIT | rustix::net::SendFlags::NOSIGNAL;
        let mut nothing_else = Default::default();
        Ok(rustix::net::sendmsg(self.0, pieces, &mut nothing_else, flags)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_connected_to_itself_is_refused() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let own = socket.local_addr().unwrap();
        socket.connect(&own).expect("TCP lets two ends open at once, and be one");
        assert_eq!(prepare(&socket).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        drop(socket);
        TcpStream::connect(own.as_socket().unwrap()).expect_err("no server listens");
        std::net::TcpListener::bind(own.as_socket().unwrap()).expect("the port is free at once");
    }
}

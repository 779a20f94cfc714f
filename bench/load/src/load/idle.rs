//! Connections that greet and then do nothing, as most connections of a server.
//!
//! No thread reads them: the kernel answers when the server asks whether a silent peer is there.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use ringway_client::{Socket, Tls};
use ringway_protocol::frame::{HEADER_BYTES, Header, REPLY};
use ringway_protocol::greeting::Greet;
use ringway_protocol::limits::GREETING_BYTES_MAX;
use ringway_protocol::{Code, Request};
use ringway_shards::machine::probe::raise_descriptor_limit;
use socket2::{Domain, Type};

use crate::load::plan::LoadError;
use crate::load::settings::Settings;

/// Connections that are greeted together: no more than a listener has room for.
const TOGETHER: usize = 64;
/// Connections from one address: the kernel has 28,232 ports to give unless it is told otherwise.
const PER_SOURCE: usize = 20_000;
/// How long one may wait for its welcome.
const PATIENCE: Duration = Duration::from_secs(10);
/// Descriptors that a process needs beside its connections.
const OTHER_DESCRIPTORS: u64 = 64;

/// Refuses more connections than this process may have open, after asking for all that it may.
pub(super) fn check_descriptors(settings: &Settings) -> Result<(), LoadError> {
    let wanted = (settings.connections + settings.idle_connections) as u64 + OTHER_DESCRIPTORS;
    let allowed = raise_descriptor_limit()
        .map_err(|error| LoadError::failed("raising the limit on open files", error))?;
    if wanted <= allowed {
        return Ok(());
    }
    Err(LoadError::Usage(format!(
        "so many connections need {wanted} open files, and this process may have {allowed}: raise \
         the limit with `ulimit -Hn {wanted}`, or lower --connections and --idle-connections"
    )))
}

/// Connects to `host:port` so many times, and greets.
pub fn greeted(address: &str, token: &str, count: usize) -> io::Result<Vec<TcpStream>> {
    let sockets = greeted_over(address, token, None, count)?;
    Ok(sockets.into_iter().map(Socket::into_stream).collect())
}

/// The same with TLS, if there is any.
pub fn greeted_over(
    address: &str,
    token: &str,
    tls: Option<&Tls>,
    count: usize,
) -> io::Result<Vec<Socket>> {
    let resolved = resolve(address)?;
    let mut greet = Vec::new();
    Request::Greet(Greet::new(token.as_bytes())).encode(0, 0, &mut greet);
    let mut sockets = Vec::with_capacity(count);
    while sockets.len() < count {
        let first = sockets.len();
        for number in first..count.min(first + TOGETHER) {
            let mut socket = Socket::new(connect(resolved, number)?, tls, address)?;
            socket.write_all(&greet)?;
            sockets.push(socket);
        }
        sockets[first..].iter_mut().try_for_each(read_welcome)?;
    }
    Ok(sockets)
}

/// The first address of `host:port`.
pub fn resolve(address: &str) -> io::Result<SocketAddr> {
    let missing = || io::Error::new(ErrorKind::InvalidInput, "the name has no address");
    address.to_socket_addrs()?.next().ok_or_else(missing)
}

/// The `number`-th connection of this process: over loopback from as many addresses as it takes.
pub fn connect(address: SocketAddr, number: usize) -> io::Result<TcpStream> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    let source = number / PER_SOURCE;
    if source > 0 && address.ip() == Ipv4Addr::LOCALHOST {
        let source = Ipv4Addr::new(127, 0, 1, source.min(254) as u8);
        socket.bind(&SocketAddr::from((source, 0)).into())?;
    }
    socket.connect_timeout(&address.into(), PATIENCE)?;
    socket.set_tcp_nodelay(true)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    Ok(socket.into())
}

fn read_welcome(stream: &mut Socket) -> io::Result<()> {
    let mut head = [0; HEADER_BYTES];
    stream.read_exact(&mut head)?;
    let Header { kind, code, length, .. } = Header::decode(&head);
    if kind & REPLY == 0 || length as usize > GREETING_BYTES_MAX {
        return Err(io::Error::new(ErrorKind::InvalidData, "it does not answer like a Ringway"));
    }
    let mut body = vec![0; length as usize];
    stream.read_exact(&mut body)?;
    if code == Code::Ok as u16 {
        return Ok(());
    }
    let told = String::from_utf8_lossy(&body).into_owned();
    Err(io::Error::new(ErrorKind::ConnectionRefused, told))
}

/// Whether the server has left this connection open.
pub fn is_open(stream: &TcpStream) -> bool {
    let looked = stream.set_nonblocking(true).and_then(|()| stream.peek(&mut [0]));
    looked.map_or_else(|error| error.kind() == ErrorKind::WouldBlock, |count| count > 0)
}

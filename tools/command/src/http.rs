//! One request of HTTP, with hyper over the client's socket, which knows the flags for TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::rt::ReadBufCursor;
pub use hyper::{Method, Request, StatusCode};
use ringway_client::Socket;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// More than the metrics of the most shards.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// An error of the socket or of hyper.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Returns a request to a server. Fails if the token has a control character.
pub fn request(
    method: Method,
    path: &str,
    token: &str,
    body: String,
) -> Result<Request<String>, Cause> {
    let mut request = Request::builder().method(method).uri(path).header(HOST, "localhost");
    if !token.is_empty() {
        request = request.header(AUTHORIZATION, format!("Bearer {token}").into_bytes());
    }
    Ok(request.body(body)?)
}

/// Sends a request, and waits for its response for at most this time.
pub fn exchange(
    socket: Socket,
    request: Request<String>,
    time: Duration,
) -> Result<(StatusCode, Bytes), Cause> {
    let response = async {
        socket.stream().set_nonblocking(true)?;
        let readiness = TcpStream::from_std(socket.stream().try_clone()?)?;
        let (mut sender, connection) = http1::handshake(Connection { socket, readiness }).await?;
        // Its errors reach the request.
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok((head.status, Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes()))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let why = format!("it has not replied within {} s", time.as_secs());
    let late = |_| io::Error::new(ErrorKind::WouldBlock, why);
    runtime.block_on(async { tokio::time::timeout(time, response).await.map_err(late)? })
}

/// A socket that does not block, as hyper needs it. Each operation is tried before it waits, since
/// TLS may have bytes although the kernel has none.
struct Connection {
    socket: Socket,
    /// The same connection, which only tells when to try again.
    readiness: TcpStream,
}

impl Connection {
    /// Makes Tokio wait for a new event, which it does after an operation that would block.
    fn clear(&self, interest: Interest) {
        self.readiness.try_io(interest, || Err::<(), _>(ErrorKind::WouldBlock.into())).ok();
    }

    fn writing<T>(
        &mut self,
        context: &mut Context<'_>,
        write: impl Fn(&mut Socket) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            match write(&mut self.socket) {
                Err(why) if why.kind() == ErrorKind::WouldBlock => {
                    ready!(self.readiness.poll_write_ready(context))?;
                    self.clear(Interest::WRITABLE);
                }
                written => return Poll::Ready(written),
            }
        }
    }
}

impl hyper::rt::Read for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut bytes = vec![0; buffer.remaining()];
        loop {
            match self.socket.read(&mut bytes) {
                Err(why) if why.kind() == ErrorKind::WouldBlock => {
                    ready!(self.readiness.poll_read_ready(context))?;
                    self.clear(Interest::READABLE);
                }
                read => return Poll::Ready(read.map(|count| buffer.put_slice(&bytes[..count]))),
            }
        }
    }
}

impl hyper::rt::Write for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writing(context, |socket| socket.write(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writing(context, Socket::flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

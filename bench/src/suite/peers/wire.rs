//! A connection to a server under load. Requests are gathered and sent with one write. Replies are
//! read as lines, as bodies after a line, or as a number of bytes.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringway_measure::runner::figure::Failure;

use super::early::Early;

/// The load fails if the server is silent for so long.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long a socket is polled before the load yields its CPU, which the server may need.
const SPINS: Duration = Duration::from_micros(100);
/// After this time the load sleeps between tries, since the members of a cluster need its CPU.
const YIELDS: Duration = Duration::from_millis(1);
/// Bytes of answers that are read at once.
const READ_BYTES: usize = 256 << 10;
/// Longest line: an error of a peer is one sentence.
const LINE_BYTES_MAX: u64 = 4 << 10;
/// Longest body: far above the payloads that are measured.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A connection to a peer.
pub(super) struct Wire {
    socket: Polled,
    /// Requests that were not sent yet.
    pub(super) outgoing: Vec<u8>,
    /// The replies of the server.
    pub(super) answers: Answers,
    /// Replies that were read before the load needed them.
    pub(super) early: Early,
}

impl Wire {
    /// Connects to a port of this host.
    pub(super) fn connect(port: u16) -> io::Result<Self> {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let socket = Polled(Arc::new(socket));
        let answers = Answers::of(socket.clone());
        Ok(Self { socket, outgoing: Vec::new(), answers, early: Early::default() })
    }

    /// Sends what has gathered.
    ///
    /// Waits while the server does not read. If the server waits for the load to read too,
    /// [`PATIENCE`] ends the deadlock with a failure.
    pub(super) fn send(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.outgoing)?;
        self.outgoing.clear();
        Ok(())
    }

    /// The open connection alone, without its buffers.
    pub(super) fn into_socket(self) -> Arc<TcpStream> {
        self.socket.0
    }
}

/// A socket that is polled, because a thread that sleeps would add its wake-up to each reply.
#[derive(Clone)]
struct Polled(Arc<TcpStream>);

impl Polled {
    fn until_ready<T>(&self, mut call: impl FnMut(&TcpStream) -> io::Result<T>) -> io::Result<T> {
        let mut began: Option<Instant> = None;
        loop {
            match call(&self.0) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                ready => return ready,
            }
            let waited = began.get_or_insert_with(Instant::now).elapsed();
            if waited > PATIENCE {
                return Err(ErrorKind::TimedOut.into());
            }
            if waited > YIELDS {
                std::thread::sleep(SPINS);
            } else if waited > SPINS {
                std::thread::yield_now();
            }
        }
    }
}

impl Read for Polled {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.until_ready(|mut socket| socket.read(bytes))
    }
}

impl Write for Polled {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.until_ready(|mut socket| socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Answers on their way in.
pub(super) struct Answers {
    source: BufReader<Box<dyn Read + Send>>,
    line: Vec<u8>,
    body: Vec<u8>,
    /// Bytes at the front of the source's buffer that were returned already.
    lent: usize,
}

impl Answers {
    /// Answers from any source.
    pub(super) fn of(source: impl Read + Send + 'static) -> Self {
        let source = BufReader::with_capacity(READ_BYTES, Box::new(source) as Box<dyn Read + Send>);
        Self { source, line: Vec::new(), body: Vec::new(), lent: 0 }
    }

    /// The next line without its end.
    pub(super) fn line(&mut self) -> Result<&str, Failure> {
        self.source.consume(std::mem::take(&mut self.lent));
        self.line.clear();
        (&mut self.source).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line)?;
        if self.line.is_empty() {
            return Err(Failure::Failed("the peer closed a connection".to_owned()));
        }
        let line = self.line.strip_suffix(b"\r\n").and_then(|line| str::from_utf8(line).ok());
        line.ok_or_else(|| Failure::Failed("the peer sent no line of text".to_owned()))
    }

    /// The next line, which has to be `wanted`.
    pub(super) fn expect(&mut self, wanted: &str) -> Result<(), Failure> {
        match self.line()? {
            line if line == wanted => Ok(()),
            line => Err(unexpected(line, wanted)),
        }
    }

    /// The next `length` bytes, and the end of line after them.
    pub(super) fn body(&mut self, length: usize) -> Result<&[u8], Failure> {
        match self.bytes(length.saturating_add(2))?.strip_suffix(b"\r\n") {
            Some(body) => Ok(body),
            None => Err(Failure::Failed("a body is longer than the peer said".to_owned())),
        }
    }

    /// The next `length` bytes.
    #[inline(always)]
    pub(super) fn bytes(&mut self, length: usize) -> Result<&[u8], Failure> {
        if self.source.buffer().len() - self.lent < length {
            return self.gather(length);
        }
        self.lent += length;
        Ok(&self.source.buffer()[self.lent - length..self.lent])
    }

    /// Copies bytes that need more than one read.
    #[inline(never)]
    fn gather(&mut self, length: usize) -> Result<&[u8], Failure> {
        self.source.consume(std::mem::take(&mut self.lent));
        if length > BODY_BYTES_MAX {
            return Err(Failure::Failed(format!("the peer announced {length} bytes")));
        }
        self.body.resize(length, 0);
        self.source.read_exact(&mut self.body)?;
        Ok(&self.body)
    }
}

/// Appends a line of a text protocol.
pub(super) fn line(out: &mut Vec<u8>, words: std::fmt::Arguments<'_>) {
    write!(out, "{words}\r\n").expect("a vector takes everything");
}

/// The peer said `line` where it should have said `wanted`.
pub(super) fn unexpected(line: &str, wanted: &str) -> Failure {
    Failure::Failed(format!("the peer said {line:?} and not {wanted}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Wire {
        /// A connection on which the peer has sent these replies.
        pub(in super::super) fn with_replies(replies: &str) -> Self {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
            let wire = listener.local_addr().and_then(|address| Self::connect(address.port()));
            let answers = Answers::of(io::Cursor::new(replies.to_owned()));
            Self { answers, ..wire.expect("it listens") }
        }
    }

    fn told<T>(outcome: Result<T, Failure>) -> String {
        outcome.err().expect("it is wrong").to_string()
    }

    #[test]
    fn lines_and_bodies_are_told_apart() {
        let mut answers = Answers::of(&b"RESERVED 7 5\r\na\r\nbc\r\nDELETED\r\nno"[..]);
        assert_eq!(answers.line(), Ok("RESERVED 7 5"));
        assert_eq!(answers.body(5).map(<[u8]>::to_vec), Ok(b"a\r\nbc".to_vec()));
        assert_eq!(answers.expect("DELETED"), Ok(()));
        assert!(told(answers.line()).contains("no line of text"), "it is cut off");
        assert!(told(answers.line()).contains("closed"));
    }

    #[test]
    fn what_is_wrong_is_said() {
        let mut answers = Answers::of(&b"-ERR no\r\nabcd"[..]);
        assert_eq!(told(answers.expect("+OK")), "the peer said \"-ERR no\" and not +OK");
        assert!(told(answers.body(1)).contains("longer than"));
        assert!(told(answers.body(1)).contains("fill"), "one byte is left of three");
        assert!(told(answers.body(BODY_BYTES_MAX + 1)).contains("announced"));
        let mut endless = Answers::of(io::repeat(b'x'));
        assert!(told(endless.line()).contains("no line"), "a line has a limit");
    }
}

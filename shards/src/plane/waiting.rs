//! Connections that arrive while the server reads its data directory. They wait and are then passed
//! on, except requests for the state of the server, which are answered at once.
//!
//! With TLS, a request cannot be read without taking the connection from the shards. So a client of
//! HTTPS waits for a while, and then gets an answer here, whatever it asks for.

use crate::encryption::Certificates;
use crate::gateway::{Gateway, offers_https};
use crate::limits::WAITING_CONNECTIONS_MAX;
use crate::machine::listeners::Listener;
use crate::machine::panics::vital;
use crate::storage::recovery::Progress;
use rustls::{ServerConfig, ServerConnection};
use socket2::Socket;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The pause between two looks at the connections.
const LOOK: Duration = Duration::from_millis(20);
/// Bytes of a request that are looked at: more than a health check has.
const REQUEST_BYTES_MAX: usize = 4 << 10;
/// How long a client of HTTPS waits: well below the 10 s after which Prometheus gives up.
const HTTPS_WAITS: Duration = Duration::from_secs(2);

/// Threads that accept connections until the shards do, one for each listener.
#[derive(Debug)]
pub struct Waiting {
    ends: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Vec<TcpStream>>>,
}

impl Waiting {
    /// Accepts connections on these listeners.
    ///
    /// # Errors
    /// If the system has no descriptor or thread left.
    pub fn begin<'a>(
        listeners: impl Iterator<Item = &'a Listener>,
        (gateway, certificates): (Option<&Arc<dyn Gateway>>, Option<&Certificates>),
        progress: &Arc<Progress>,
    ) -> io::Result<Self> {
        let mut waiting = Self { ends: Arc::default(), threads: Vec::new() };
        for listener in listeners {
            let room = Room {
                listener: listener.try_clone()?,
                gateway: gateway.cloned(),
                certificates: certificates.filter(|_| gateway.is_some()).cloned(),
                progress: progress.clone(),
                waiting: Vec::new(),
            };
            let ends = waiting.ends.clone();
            let thread = thread::Builder::new().name("waiting".to_owned());
            waiting.threads.push(thread.spawn(move || vital(|| room.run(&ends)))?);
        }
        Ok(waiting)
    }

    /// Stops accepting. Returns the connections that wait, for each listener.
    pub fn end(&mut self) -> Vec<Vec<TcpStream>> {
        self.ends.store(true, Ordering::Relaxed);
        self.threads.drain(..).map(|thread| thread.join().unwrap_or_default()).collect()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.end();
    }
}

/// The connections of one listener.
struct Room {
    listener: Socket,
    gateway: Option<Arc<dyn Gateway>>,
    certificates: Option<Certificates>,
    progress: Arc<Progress>,
    waiting: Vec<Visitor>,
}

/// A connection that waits.
struct Visitor {
    stream: TcpStream,
    since: Instant,
    /// Its TLS and its request so far, if it will be answered here.
    secured: Option<(ServerConnection, Vec<u8>)>,
}

impl Room {
    fn run(mut self, ends: &AtomicBool) -> Vec<TcpStream> {
        // The shards use the same socket later. It has to block then.
        let changed = self.listener.set_nonblocking(true);
        while changed.is_ok() && !ends.load(Ordering::Relaxed) {
            while self.waiting.len() < WAITING_CONNECTIONS_MAX
                && let Ok((socket, _)) = self.listener.accept()
            {
                let since = Instant::now();
                self.waiting.push(Visitor { stream: socket.into(), since, secured: None });
            }
            let mut waiting = std::mem::take(&mut self.waiting);
            waiting.retain_mut(|visitor| match self.serve(visitor) {
                Ok(has_ended) => !has_ended,
                Err(error) => error.kind() == io::ErrorKind::WouldBlock,
            });
            self.waiting = waiting;
            thread::sleep(LOOK);
        }
        self.listener.set_nonblocking(false).expect("it could be changed before");
        let unread = self.waiting.into_iter().filter(|visitor| visitor.secured.is_none());
        unread.map(|it| it.stream).filter(|it| it.set_nonblocking(false).is_ok()).collect()
    }

    /// Answers a connection that has asked for the state of the server. Returns true if the
    /// connection has ended.
    fn serve(&self, Visitor { stream, since, secured }: &mut Visitor) -> io::Result<bool> {
        let mut bytes = [0; REQUEST_BYTES_MAX];
        stream.set_nonblocking(true)?;
        if let Some((session, request)) = secured {
            let mut stream = rustls::Stream::new(session, stream);
            let length = stream.read(&mut bytes)?;
            request.extend_from_slice(&bytes[..length]);
            if !request.windows(4).any(|end| end == b"\r\n\r\n") {
                return Ok(length == 0 || request.len() > REQUEST_BYTES_MAX);
            }
            let answer = self.answer(request).or_else(|| self.answer(b"GET /readyz "));
            stream.write_all(&answer.unwrap_or_default())?;
            stream.conn.send_close_notify();
            return stream.flush().map(|()| true);
        }
        let length = stream.peek(&mut bytes)?;
        let first = &bytes[..length];
        if let Some(certificates) = &self.certificates
            && since.elapsed() > HTTPS_WAITS
            && offers_https(first)
        {
            let mut config = ServerConfig::clone(&certificates.current());
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            let session = ServerConnection::new(Arc::new(config)).map_err(io::Error::other)?;
            *secured = Some((session, Vec::new()));
        } else if first.ends_with(b"\r\n\r\n")
            && let Some(answer) = self.answer(first)
        {
            // What is not read would reset the connection, and the answer would be lost.
            stream.read_exact(&mut bytes[..length])?;
            stream.write_all(&answer)?;
            return Ok(true);
        }
        Ok(length == 0)
    }

    /// Returns the answer to a request, if it is one for the state of the server.
    fn answer(&self, request: &[u8]) -> Option<Vec<u8>> {
        let path = request.strip_prefix(b"GET ")?.split(|byte| b" ?".contains(byte)).next()?;
        let path = std::str::from_utf8(path).ok()?;
        self.gateway.as_ref()?.answer_while_restoring(path, &self.progress.sentence())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::Handle;
    use crate::gateway::Acceptor;

    #[derive(Debug)]
    struct Health;

    impl Gateway for Health {
        fn open(&self, _: &Handle) -> Box<dyn Acceptor> {
            unreachable!("no shard serves")
        }

        fn answer_while_restoring(&self, path: &str, sentence: &str) -> Option<Vec<u8>> {
            (path == "/readyz").then(|| sentence.as_bytes().to_vec())
        }
    }

    #[test]
    fn health_is_reported_at_once_and_all_else_waits() {
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = Listener::bind(any, Duration::from_secs(9)).expect("loopback is there");
        let (gateway, progress) = (Arc::new(Health) as Arc<dyn Gateway>, Arc::default());
        Progress::expect(&progress, 8 << 20);
        Progress::note_read(&progress, 2 << 20);
        let waiting = Waiting::begin([&listener].into_iter(), (Some(&gateway), None), &progress);
        let mut waiting = waiting.expect("there are descriptors");

        let connect = |request: &[u8]| {
            let mut stream = TcpStream::connect(listener.address()).expect("it listens");
            stream.write_all(request).expect("there is room");
            stream
        };
        let others = [&b""[..], b"PUT /readyz HTTP/1.1\r\n\r\n", b"GET /other HTTP/1.1\r\n\r\n"];
        let others = others.map(connect);
        let mut answer = String::new();
        let mut asked = connect(b"GET /readyz HTTP/1.1\r\nhost: a\r\n\r\n");
        asked.read_to_string(&mut answer).expect("an answer, and the end");
        assert_eq!(answer, "the server is restoring its queues: 25 % of 8 MiB");

        assert_eq!(waiting.end()[0].len(), others.len());
        assert!(!listener.try_clone().expect("open").nonblocking().expect("readable"));
    }
}

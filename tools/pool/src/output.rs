//! The log of a worker process. It is copied to our standard error, and the last lines of the
//! current job are kept for the error of a crash.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringway_command::terminal::Escaped;
use tokio::net::unix::pipe;

/// Bytes that are read at once, that are kept of a line, and that are held back.
const BYTES_MAX: usize = 64 << 10;
/// Lines that are kept for dead letters.
const TAIL_LINES: usize = 10;

/// The log of a process. At first it is held back, so that a repeated failure can be left out.
#[derive(Debug)]
pub struct Log {
    pipe: pipe::Receiver,
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    tail: VecDeque<String>,
    /// The line that has no end yet.
    line: Vec<u8>,
    /// Bytes in the pipe that were written before the current job.
    earlier: usize,
    /// The first bytes of the log, and whether the log is copied.
    opening: Vec<u8>,
    is_shown: bool,
    copy: Copied,
}

impl Log {
    pub fn new(pipe: pipe::Receiver) -> Self {
        Self { pipe, kept: Mutex::default() }
    }

    /// Reads the log until its end.
    pub async fn copy(&self) {
        let mut bytes = vec![0; BYTES_MAX];
        while self.pipe.readable().await.is_ok() {
            match self.pipe.try_read(&mut bytes) {
                Ok(0) => break,
                Ok(count) => self.kept().add(&bytes[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => break,
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Adds a line of the standard output.
    pub fn add_line(&self, line: &[u8]) {
        let mut kept = self.kept();
        kept.write(&[line, b"\n"].concat());
        kept.keep(&line[..line.len().min(BYTES_MAX)]);
    }

    /// Keeps all that was written so far out of the last lines. It may be about another user's job.
    pub fn begin_job(&self) {
        let mut kept = self.kept();
        kept.tail.clear();
        kept.line.clear();
        kept.earlier = rustix::io::ioctl_fionread(&self.pipe).map_or(usize::MAX, |it| it as usize);
    }

    /// The last lines of the current job.
    pub fn last_lines(&self) -> String {
        let mut kept = self.kept();
        let line = std::mem::take(&mut kept.line);
        if !line.is_empty() {
            kept.keep(&line);
        }
        kept.tail.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
    }

    /// Copies what was held back, and all that follows.
    pub fn show(&self) {
        self.kept().show();
    }

    /// Shows the log of a failed start unless it equals `last`, which it then replaces.
    pub fn show_if_new(&self, last: &mut Vec<u8>) {
        let mut kept = self.kept();
        if kept.opening != *last {
            kept.show();
            last.clone_from(&kept.opening);
        }
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kept {
    fn add(&mut self, bytes: &[u8]) {
        self.write(bytes);
        let earlier = self.earlier.min(bytes.len());
        self.earlier -= earlier;
        for part in bytes[earlier..].split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            self.line.truncate(BYTES_MAX);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                self.keep(&line);
            }
        }
    }

    fn keep(&mut self, line: &[u8]) {
        if self.tail.len() == TAIL_LINES {
            self.tail.pop_front();
        }
        self.tail.push_back(String::from_utf8_lossy(line).trim_end().to_owned());
    }

    fn write(&mut self, bytes: &[u8]) {
        if self.opening.len() + bytes.len() <= BYTES_MAX {
            self.opening.extend_from_slice(bytes);
        } else {
            self.show();
        }
        if self.is_shown {
            self.copy.write(bytes);
        }
    }

    fn show(&mut self) {
        if !std::mem::replace(&mut self.is_shown, true) {
            self.copy.write(&self.opening);
        }
    }
}

/// Our standard error. Workers print payloads, so control characters are escaped.
#[derive(Debug)]
struct Copied(Escaped<io::Stderr>);

impl Default for Copied {
    fn default() -> Self {
        Self(Escaped::new(io::stderr()))
    }
}

impl Copied {
    fn write(&mut self, bytes: &[u8]) {
        // It may be closed, which must not end any job.
        let _ = self.0.write_all(bytes);
    }
}

impl Drop for Copied {
    fn drop(&mut self) {
        let _ = self.0.flush();
    }
}

//! Copies the standard error of a program to ours. It may quote payloads, so control characters
//! are escaped.

use std::io::{self, PipeReader, PipeWriter, Read, Stderr, Write};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use ringway_command::terminal::Escaped;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, ioctl_fionread};

/// A pipe that a thread copies until its last writer has ended.
pub struct Relay {
    pipe: PipeReader,
    output: Mutex<Escaped<Stderr>>,
}

impl Relay {
    /// Returns the relay, and the end of the pipe for the program.
    pub fn begin() -> io::Result<(Arc<Self>, PipeWriter)> {
        let (pipe, writer) = io::pipe()?;
        let relay = Arc::new(Self { pipe, output: Mutex::new(Escaped::new(io::stderr())) });
        let copier = relay.clone();
        thread::Builder::new().name("stderr".to_owned()).spawn(move || copier.run())?;
        Ok((relay, writer))
    }

    /// Copies all that was written so far. It does not wait for the end of the pipe, which a child
    /// of the program may keep open.
    pub fn flush(&self) {
        self.copy(true);
    }

    fn run(&self) {
        let mut pipe = [PollFd::new(&self.pipe, PollFlags::IN)];
        while matches!(poll(&mut pipe, None), Ok(_) | Err(Errno::INTR)) {
            let has_ended = pipe[0].revents().contains(PollFlags::HUP);
            self.copy(has_ended);
            if has_ended {
                return;
            }
        }
    }

    fn copy(&self, flushes: bool) {
        let mut output = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        let mut bytes = vec![0; ioctl_fionread(&self.pipe).unwrap_or(0) as usize];
        // Our standard error may be closed, which must not stop the program.
        let _ = (&self.pipe).read_exact(&mut bytes).and_then(|()| output.write_all(&bytes));
        if flushes {
            let _ = output.flush();
        }
    }
}

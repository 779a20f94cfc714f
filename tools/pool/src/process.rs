//! A worker process: its channels, and how its answers, its log and its end are noticed.

use std::future::Future;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::process::Pid;
use tokio::net::UnixStream;
use tokio::net::unix::pipe;

use super::family::{kill_group, kill_tree};
use super::held::HeldFile;
use super::input::Input;
use super::output::Log;

/// Bytes that are read at once.
const READ_BYTES: usize = 256 << 10;
/// Bytes of an answer: enough for the longest message as text.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Reads in a row: enough to empty the channel of a process that has ended.
const READS_MAX: usize = 1_024;
/// How long the last lines of a log may take after the end of their process.
const LAST_LINES: Duration = Duration::from_millis(100);

/// What happens to a process.
#[derive(Debug)]
pub enum Happening {
    /// It has written these complete lines.
    Lines(Vec<u8>),
    /// It has closed its standard output, and cannot answer any more.
    Silent,
    /// It has ended.
    Ended(ExitStatus),
}

/// The supervisor's ends of a process's channels.
#[derive(Debug)]
pub struct Channels {
    input: Input,
    answers: Answers,
    log: pipe::Receiver,
}

#[derive(Debug)]
enum Answers {
    Packets(Arc<UnixStream>),
    Pipe(pipe::Receiver),
}

/// The worker's ends: standard input, standard output if it is for answers, and the log.
pub type WorkerEnds = (OwnedFd, Option<OwnedFd>, OwnedFd);

impl Channels {
    /// Channels for a Python worker.
    pub fn packets() -> io::Result<(Self, WorkerEnds)> {
        let flags = SocketFlags::CLOEXEC;
        let pair = rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None);
        let (ours, theirs) = pair?;
        let ours = StdStream::from(ours);
        ours.set_nonblocking(true)?;
        let ours = Arc::new(UnixStream::from_std(ours)?);
        let (log, their_log) = pipe_to_us()?;
        let input = Input::packets(Arc::clone(&ours), theirs.try_clone()?);
        let answers = Answers::Packets(ours);
        Ok((Self { input, answers, log }, (theirs, None, their_log)))
    }

    /// Channels for any program.
    pub fn pipes() -> io::Result<(Self, WorkerEnds)> {
        let (theirs, ours) = io::pipe()?;
        let input = Input::pipe(pipe::Sender::from_owned_fd(ours.into())?);
        let (answers, their_answers) = pipe_to_us()?;
        let (log, their_log) = pipe_to_us()?;
        let answers = Answers::Pipe(answers);
        Ok((Self { input, answers, log }, (theirs.into(), Some(their_answers), their_log)))
    }
}

fn pipe_to_us() -> io::Result<(pipe::Receiver, OwnedFd)> {
    let (ours, theirs) = io::pipe()?;
    Ok((pipe::Receiver::from_owned_fd(ours.into())?, theirs.into()))
}

/// A running process. It is the leader of a process group.
#[derive(Debug)]
pub struct Process {
    pub pid: Pid,
    pub log: Arc<Log>,
    pub input: Input,
    /// A Python worker knows its job without this.
    pub held: Option<HeldFile>,
}

impl Process {
    /// Follows a process. `tell` gets all that happens to it, and its end last.
    pub fn follow(
        pid: Pid,
        channels: Channels,
        exited: impl Future<Output = ExitStatus> + Send + 'static,
        tell: impl Fn(Happening) + Send + Sync + 'static,
    ) -> Self {
        let Channels { input, answers, log } = channels;
        let log = Arc::new(Log::new(log));
        let copied = Arc::clone(&log);
        let mut copying = tokio::spawn(async move { copied.copy().await });
        tokio::spawn(async move {
            let status = read(answers, exited, &tell).await;
            // Its last lines may say why it has ended. Other processes can keep the log open.
            let _ = tokio::time::timeout(LAST_LINES, &mut copying).await;
            tell(Happening::Ended(status));
        });
        Self { pid, log, input, held: None }
    }

    /// Ends the process, its descendants and its group at once.
    pub fn kill(&self) {
        kill_tree(self.pid);
        kill_group(self.pid);
    }

    /// Bytes of memory that the process has in use, without shared files.
    pub fn memory(&self) -> u64 {
        let statm = std::fs::read_to_string(format!("/proc/{}/statm", self.pid));
        let pages: Vec<u64> =
            statm.unwrap_or_default().split(' ').filter_map(|it| it.parse().ok()).collect();
        let private = pages.get(1).unwrap_or(&0).saturating_sub(*pages.get(2).unwrap_or(&0));
        private * rustix::param::page_size() as u64
    }
}

impl Answers {
    async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Packets(socket) => socket.readable().await,
            Self::Pipe(pipe) => pipe.readable().await,
        }
    }

    /// Reads without waiting. `is_last` asks the kernel even if the runtime has seen no data yet.
    fn try_read(&self, bytes: &mut [u8], is_last: bool) -> io::Result<usize> {
        match self {
            Self::Packets(socket) if is_last => Ok(rustix::io::read(&**socket, bytes)?),
            Self::Pipe(pipe) if is_last => Ok(rustix::io::read(pipe, bytes)?),
            Self::Packets(socket) => socket.try_read(bytes),
            Self::Pipe(pipe) => pipe.try_read(bytes),
        }
    }
}

/// Reads answers until the process has ended, and returns how.
async fn read(
    answers: Answers,
    exited: impl Future<Output = ExitStatus>,
    tell: impl Fn(Happening),
) -> ExitStatus {
    let (mut bytes, mut rest) = (vec![0; READ_BYTES], Vec::new());
    let mut exited = std::pin::pin!(exited);
    // Returns false at the end of the output.
    let mut read = |is_last| {
        for _ in 0..READS_MAX {
            let count = match answers.try_read(&mut bytes, is_last) {
                Ok(0) => return false,
                Ok(count) => count,
                Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
            };
            let end = bytes[..count].iter().rposition(|byte| *byte == b'\n');
            let (lines, later) = bytes[..count].split_at(end.map_or(0, |end| end + 1));
            if !lines.is_empty() {
                rest.extend_from_slice(lines);
                tell(Happening::Lines(std::mem::take(&mut rest)));
            }
            // The beginning of a longer line is enough to show that it is no valid answer.
            if rest.len() < ANSWER_BYTES_MAX {
                rest.extend_from_slice(later);
            }
        }
        true
    };
    let status = loop {
        tokio::select! {
            ready = answers.readable() => {
                if ready.is_err() || !read(false) {
                    // The end of a process closes its output, too.
                    break tokio::time::timeout(LAST_LINES, &mut exited).await.ok();
                }
                // A process that writes all the time must not keep the pool from its work.
                tokio::task::coop::consume_budget().await;
            }
            status = &mut exited => {
                read(true);
                break Some(status);
            }
        }
    };
    if !rest.is_empty() {
        tell(Happening::Lines(rest));
    }
    match status {
        Some(status) => status,
        None => {
            tell(Happening::Silent);
            exited.await
        }
    }
}

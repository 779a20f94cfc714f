//! The template of Python workers: a process that has imported the user's module, and that forks a
//! worker whenever one is needed. So all workers start almost as fast as one.

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};
use rustix::process::{Pid, Signal};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::attempts::TaskLimits;
use super::family::{Doomed, kill_group};

/// Bytes of the longest message of a template: the limits of all tasks.
const MESSAGE_BYTES_MAX: usize = 150_000;

/// A running template. It ends when this is dropped.
#[derive(Debug)]
pub struct Template {
    pub pid: u32,
    forks: UnboundedSender<Fork>,
    pub task_limits: TaskLimits,
}

/// How the import of the user's module has ended.
#[derive(Debug)]
pub enum Import {
    /// Workers can be forked.
    Ready(Template),
    /// It has left state that a fork would break, which this text describes.
    Unforkable(String),
    /// It has failed with this error.
    Failed(String),
}

/// A new worker: its channels, and where its process id and its end are reported.
struct Fork {
    ends: (OwnedFd, OwnedFd),
    started: oneshot::Sender<Forked>,
}

/// The process of a new worker, and its end.
pub type Forked = (Pid, oneshot::Receiver<ExitStatus>);

impl Template {
    /// Starts a template with this command, and waits until it has imported the module.
    pub async fn start(mut command: Command) -> io::Result<Import> {
        let flags = SocketFlags::CLOEXEC;
        let pair = rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None);
        let (ours, theirs) = pair?;
        let mut child = command.stdin(theirs).process_group(0).spawn()?;
        // An import that fails or is given up ends with the processes that it has started.
        let mut doomed = Doomed(child.id().and_then(|pid| Pid::from_raw(pid as i32)));
        // The command still has the template's end of the socket.
        drop(command);
        let ours = StdStream::from(ours);
        ours.set_nonblocking(true)?;
        let control = UnixStream::from_std(ours)?;
        let mut message = vec![0; MESSAGE_BYTES_MAX];
        let pid = child.id().unwrap_or_default();
        let Some(count) = receive(&control, &mut message).await else {
            return Ok(Import::Failed(format!("python3 has ended: {}", child.wait().await?)));
        };
        // Limits of tasks follow as JSON.
        let mut lines = message[..count].split(|byte| *byte == b'\n');
        if lines.next() != Some(&b"ready"[..]) {
            // The next import may need the ports and locks of this one.
            if let Err(error) = child.wait().await {
                log::debug!("the end of a template was noticed elsewhere: {error}");
            }
            let text = String::from_utf8_lossy(&message[..count]).into_owned();
            return Ok(match text.strip_prefix("fresh\n") {
                Some(why) => Import::Unforkable(why.to_owned()),
                None => Import::Failed(text),
            });
        }
        let limits = lines.next().map(serde_json::from_slice);
        let task_limits = limits.transpose()?.unwrap_or_default();
        doomed.0 = None;
        let (forks, wanted) = unbounded_channel();
        tokio::spawn(run(control, child, wanted));
        Ok(Import::Ready(Self { pid, forks, task_limits }))
    }

    /// Starts a worker with these ends of its channels. Fails if the template has ended.
    pub async fn fork(&self, ends: (OwnedFd, OwnedFd)) -> io::Result<Forked> {
        let (started, forked) = oneshot::channel();
        let ended = || io::Error::other("the Python process that starts workers has ended");
        self.forks.send(Fork { ends, started }).map_err(|_| ended())?;
        forked.await.map_err(|_| ended())
    }

    /// Whether it can still start workers.
    pub fn is_alive(&self) -> bool {
        !self.forks.is_closed()
    }
}

/// Reads one message. Returns `None` if the template has ended.
async fn receive(control: &UnixStream, message: &mut [u8]) -> Option<usize> {
    loop {
        control.readable().await.ok()?;
        match control.try_read(message) {
            Ok(0) => return None,
            Ok(count) => return Some(count),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return None,
        }
    }
}

/// Passes on forks and ends of workers until the template is not needed any more or has ended.
async fn run(control: UnixStream, mut child: Child, mut wanted: UnboundedReceiver<Fork>) {
    // One fork at a time is under way.
    let mut asked = None::<oneshot::Sender<Forked>>;
    let mut workers = HashMap::<i32, oneshot::Sender<ExitStatus>>::new();
    let mut message = [0; 64];
    let mut is_wanted = true;
    while is_wanted || !workers.is_empty() {
        tokio::select! {
            count = receive(&control, &mut message) => {
                let Some(count) = count else { break };
                let text = String::from_utf8_lossy(&message[..count]).into_owned();
                let mut words = text.split_whitespace();
                let (word, mut number) = (words.next(), || words.next()?.parse::<i32>().ok());
                match (word, number()) {
                    (Some("forked"), Some(pid)) => {
                        let (ended, end) = oneshot::channel();
                        workers.insert(pid, ended);
                        if let (Some(started), Some(pid)) = (asked.take(), Pid::from_raw(pid)) {
                            let _ = started.send((pid, end));
                        }
                    }
                    (Some("ended"), Some(pid)) => {
                        let status = ExitStatus::from_raw(number().unwrap_or_default());
                        workers.remove(&pid).map(|ended| ended.send(status));
                    }
                    _ => break,
                }
            }
            fork = wanted.recv(), if is_wanted && asked.is_none() => match fork {
                Some(Fork { ends, started }) if send(&control, &ends) => asked = Some(started),
                Some(_) => break,
                None => is_wanted = false,
            }
        }
    }
    drop(control);
    // Without their template, the ends of its workers would not be noticed.
    let killed = ExitStatus::from_raw(Signal::KILL.as_raw());
    for (pid, ended) in workers {
        Pid::from_raw(pid).into_iter().for_each(kill_group);
        let _ = ended.send(killed);
    }
    if let Err(error) = child.wait().await {
        log::debug!("the end of a template was noticed elsewhere: {error}");
    }
}

/// Asks for a worker with these descriptors.
fn send(control: &UnixStream, ends: &(OwnedFd, OwnedFd)) -> bool {
    let ends = [ends.0.as_fd(), ends.1.as_fd()];
    let mut room = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut rights = SendAncillaryBuffer::new(&mut room);
    rights.push(SendAncillaryMessage::ScmRights(&ends));
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    rustix::net::sendmsg(control, &[IoSlice::new(b"fork")], &mut rights, flags).is_ok()
}

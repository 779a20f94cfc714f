//! The ledger of a round: a file outside the server, to which callers, workers and the run append.
//!
//! Each entry is a line of JSON. Times are those of the host's monotonic clock.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::path::Path;

use ringway_chaos::history::now_ns;
use serde::{Deserialize, Serialize};

use crate::fault::Fault;

/// An entry with its time.
#[derive(Debug, Serialize, Deserialize)]
pub struct Line {
    pub at_us: u64,
    #[serde(flatten)]
    pub entry: Entry,
}

/// Something that has happened. A case is a call, an instance or a task, named like `shop-17`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "entry", rename_all = "kebab-case")]
pub enum Entry {
    /// A caller has declared its queues and workflows.
    Ready,
    /// A caller is about to send a case. It sends a call again only if that had no effect.
    Asked { case: String, kind: String, session: Option<String> },
    /// A caller has learned how a case ended, or has given up.
    Outcome(Ending),
    /// A caller has asked for the outcome of a task again, at the end of the round.
    Recalled(Ending),
    /// A caller has seen that its schedule has put the job with this id.
    Fired { id: String },
    /// A worker has run the job of a schedule.
    Ticked { id: String, sequence: u64 },
    /// A worker has run the handler of a task's final failure.
    Mourned { case: String },
    /// A worker has added one to the stored count of a session. `known` is what it has taken for
    /// that count, from its cache if its job continued the session.
    Counted { case: String, session: String, known: i64, stored: i64 },
    /// A caller has got this progress, each part with its attempt.
    Streamed { case: String, parts: Vec<(u32, String)> },
    /// A worker has begun a job.
    Began(Begin),
    /// A worker is about to answer.
    Ended { worker: i32, failed: bool },
    /// A caller has found a dead letter at the end of the round.
    Dead { case: String, error: String, has_traceback: bool },
    /// The queues of a user did not become empty at the end of the round.
    Left { user: String, messages: u64 },
    /// A fault is over.
    Fault(Blow),
}

/// How a case has ended.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ending {
    pub case: String,
    pub state: State,
    /// The result without the dots that fill a long one, or the error.
    pub text: String,
    pub bytes: usize,
    /// The deliveries that the server has counted for a task.
    #[serde(default)]
    pub attempts: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    Done,
    Failed,
    Cancelled,
    /// The connection ended before the put of a call was answered.
    Disconnected,
    /// The caller has waited in vain.
    Missing,
}

/// Work that should run once: a call, or one attempt at one item of a step.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Job {
    pub case: String,
    pub step: String,
    pub attempt: u32,
    pub task: u32,
}

/// The beginning of a run of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Begin {
    pub job: Job,
    pub sequence: u64,
    pub deliveries: u32,
    #[serde(default)]
    pub tenant: String,
    /// The process of the pool, named like `shop.jobs.7`. Its successor has another number.
    pub pool: String,
    /// The id of the worker's process, or of its thread in a pool that is one process.
    pub worker: i32,
}

/// A fault, which lasted from `since_us` to the time of its line.
#[derive(Debug, Serialize, Deserialize)]
pub struct Blow {
    pub fault: Fault,
    pub since_us: u64,
    /// The pool and the worker, if it was aimed at one of them.
    pub victim: Option<(String, i32)>,
}

/// The file, and the entries that have been read from it.
pub struct Ledger {
    file: File,
    /// The beginning of a line that is still being written.
    rest: Vec<u8>,
    pub lines: Vec<Line>,
}

pub fn now_us() -> u64 {
    now_ns() / 1_000
}

impl Ledger {
    /// Creates an empty ledger.
    pub fn create(path: &Path) -> Result<Self, String> {
        File::create_new(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Self::open(path)
    }

    /// Reads a ledger.
    pub fn open(path: &Path) -> Result<Self, String> {
        let file = File::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let mut ledger = Self { file, rest: Vec::new(), lines: Vec::new() };
        ledger.follow().map(|()| ledger)
    }

    /// Reads the entries that were appended since the last call.
    pub fn follow(&mut self) -> Result<(), String> {
        let read = self.file.read_to_end(&mut self.rest);
        read.map_err(|error| format!("the ledger cannot be read: {error}"))?;
        let whole = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        for line in self.rest[..whole].split(|byte| *byte == b'\n') {
            match serde_json::from_slice(line) {
                Ok(line) => self.lines.push(line),
                // The line is empty, or its writer was killed during the write.
                Err(error) if error.is_eof() => {}
                Err(error) => {
                    let line = String::from_utf8_lossy(line);
                    return Err(format!("the ledger has a wrong line ({error}): {line:?}"));
                }
            }
        }
        self.rest.drain(..whole);
        Ok(())
    }
}

/// Appends an entry with one write.
pub fn append(path: &Path, entry: Entry) -> Result<(), String> {
    let line = serde_json::to_string(&Line { at_us: now_us(), entry });
    let line = format!("\n{}\n", line.map_err(|error| error.to_string())?);
    let file = OpenOptions::new().append(true).open(path);
    let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
    written.map_err(|error| format!("{}: {error}", path.display()))
}

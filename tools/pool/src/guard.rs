//! Ends the workers if their supervisor is killed.
//!
//! A killed supervisor can end nothing any more. So a second small process knows all process groups
//! of workers. When the supervisor has gone without notice, it ends them, and all other processes
//! with the pool's mark.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ringway_command::failure::{Failure, Outcome};
use rustix::process::Pid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::family::{kill_group, kill_pool};

/// The last line of a supervisor that ends in order.
const DISMISSED: &str = "end";

/// The process that watches over the workers. It ends with its supervisor.
pub struct Guard {
    child: Child,
    /// `None` if the guard was killed.
    input: Option<ChildStdin>,
}

impl Guard {
    /// Starts the process. It has a group of its own, so that Ctrl-C does not reach it.
    pub fn start() -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["work", "--guard"]).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut child = command.process_group(0).spawn()?;
        let input = child.stdin.take();
        Ok(Self { child, input })
    }

    /// From now on, the group of this process ends with the supervisor.
    pub fn add(&mut self, pid: Pid) {
        self.tell(&format!("+{pid}\n"));
    }

    /// The group of this process has ended. Its number may be used again.
    pub fn remove(&mut self, pid: Pid) {
        self.tell(&format!("-{pid}\n"));
    }

    /// The pool has ended in order, so the guard has nothing to end.
    pub fn dismiss(&mut self) {
        self.tell(&format!("{DISMISSED}\n"));
    }

    fn tell(&mut self, line: &str) {
        if let Some(Err(error)) = self.input.as_mut().map(|input| input.write_all(line.as_bytes()))
        {
            log::warn!("workers will outlive this process if it is killed: {error}");
            self.input = None;
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

/// Reads groups until the supervisor has ended, and ends those that are left.
pub fn run() -> Outcome {
    // A signal to all processes of a service must not end this one first.
    for signal in [SIGTERM, SIGINT, SIGHUP, SIGQUIT] {
        let ignored = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal, ignored)
            .map_err(|error| Failure::failed(format!("cannot catch signals: {error}"), "retry"))?;
    }
    let mut groups = BTreeSet::new();
    for line in io::stdin().lock().lines().map_while(Result::ok) {
        if line == DISMISSED {
            return Ok(());
        }
        let (sign, number) = line.split_at_checked(1).unwrap_or_default();
        let Some(pid) = number.parse().ok().and_then(Pid::from_raw) else { continue };
        match sign {
            "+" => _ = groups.insert(pid.as_raw_pid()),
            _ => _ = groups.remove(&pid.as_raw_pid()),
        }
    }
    groups.into_iter().filter_map(Pid::from_raw).for_each(kill_group);
    kill_pool();
    Ok(())
}

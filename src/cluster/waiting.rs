//! Waits for a change that has begun, and reports its progress.
//!
//! Copying and restoring queues takes as long as the backlog demands, so a command gives up only
//! when no host has worked on its change for a while.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use ringway_gateway::proto::{ClusterMember, ClusterStatus};

use super::http::{Server, Setback};
use super::tables::progress;
use super::{LOOK, PATIENCE, are_led};
use crate::failure::{Failure, Outcome};
use crate::terminal::line as plain_text;

/// The time between two notes of the progress.
const NOTE: Duration = Duration::from_secs(5);
pub const BUSY: &str = "the host does not answer yet, and may be restoring its queues";

/// What the hosts are doing, or else what is wrong with the change, as the end of a sentence.
pub type Work = Result<String, String>;

/// When the hosts were last seen at work, and what they are doing.
pub struct Waiting {
    worked: Instant,
    work: Arc<Mutex<Option<String>>>,
}

impl Waiting {
    /// Reports the work until this is dropped. A thread does that, since a busy host can hold a
    /// request for long.
    pub fn new() -> Self {
        let work = Arc::<Mutex<Option<String>>>::default();
        let watched = Arc::downgrade(&work);
        let report = move || loop {
            thread::sleep(NOTE);
            let Some(work) = watched.upgrade() else { return };
            work.lock().unwrap_or_else(PoisonError::into_inner).iter().for_each(|it| note(it));
        };
        if thread::Builder::new().spawn(report).is_err() {
            note("the change has begun");
        }
        Self { worked: Instant::now(), work }
    }

    /// Pauses until the next look, or gives up.
    pub fn pause(&mut self, work: Work) -> Outcome {
        *self.work.lock().unwrap_or_else(PoisonError::into_inner) = work.clone().ok();
        match work {
            Ok(_) => self.worked = Instant::now(),
            Err(why) if self.worked.elapsed() > PATIENCE => {
                let remedy = "`ringway cluster ls` shows which host is missing or behind";
                return Err(Failure::failed(format!("the change has begun, but {why}"), remedy));
            }
            Err(_) => {}
        }
        thread::sleep(LOOK);
        Ok(())
    }
}

pub fn note(work: &str) {
    ringway_command::remark!("{work}; that continues if you press Ctrl-C");
}

/// Returns the first status in which a change is complete.
pub fn wait(
    server: &Server,
    status: ClusterStatus,
    is_complete: impl Fn(&ClusterStatus) -> bool,
) -> Result<ClusterStatus, Failure> {
    let (mut seen, mut waiting) = (Ok(status), Waiting::new());
    let (began, mut told) = (Instant::now(), BTreeSet::new());
    while !seen.as_ref().is_ok_and(&is_complete) {
        let stuck = seen.iter().flat_map(|it| &it.moves).find(|it| !it.obstacle.is_empty());
        if let Some(it) = stuck.filter(|it| began.elapsed() > NOTE && told.insert(it.group)) {
            ringway_command::remark!("a move waits: {}", plain_text(&it.obstacle));
        }
        waiting.pause(work_in(&seen))?;
        seen = server.look();
    }
    seen.map_err(Setback::failure)
}

/// Judges the answer to a request for the status.
pub fn work_in(seen: &Result<ClusterStatus, Setback>) -> Work {
    let status = match seen {
        Ok(status) => status,
        Err(Setback::Passing(_) | Setback::Silent(_)) => return Ok(BUSY.into()),
        Err(_) => return Err("its result is unknown, because the host no longer answers".into()),
    };
    // A host reports its disk only after it has the checkpoint.
    let works = |it: &&ClusterMember| it.reachable && matches!(&*it.disk, "ok" | "stalled" | "");
    let working = || status.members.iter().filter(works);
    let is_served = are_led(status) && status.members.iter().any(|it| !it.partitions.is_empty());
    let has_majority = 2 * working().count() > status.members.len();
    if let Some(member) = working().find(|it| it.role == "joining") {
        Ok(format!("{} is catching up", plain_text(&member.address)))
    } else if status.moves.iter().any(|it| it.state != "waiting" && it.obstacle.is_empty()) {
        Ok(progress(&status.moves))
    } else if !is_served && has_majority && status.absent_groups.is_empty() {
        Ok(match status.groups {
            0 => "the hosts restore their queues".into(),
            groups => format!("the cluster is split, and the hosts start its {groups} Raft groups"),
        })
    } else {
        let obstacles = status.moves.iter().map(|it| &it.obstacle);
        let absences = status.absent_groups.iter().map(|it| &it.reason);
        let cause = obstacles.chain(absences).chain([&status.problem]).find(|it| !it.is_empty());
        let cause = cause.map_or(String::new(), |it| format!(": {}", plain_text(it)));
        Err(format!("is not complete{cause}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_gives_up_only_if_no_host_works() {
        let status = |groups: u32, member: &str| {
            let text = format!(r#"{{"groups":{groups},"members":[{{{member}}}]}}"#);
            Ok(serde_json::from_str(&text).expect("a status"))
        };
        for (seen, goes_on) in [
            (status(2, r#""reachable":true"#), true),
            (status(0, r#""reachable":true,"disk":"stalled""#), true),
            (Err(Setback::Silent(Failure::failed("", ""))), true),
            (status(2, r#""reachable":false"#), false),
            (status(2, r#""reachable":true,"disk":"full""#), false),
            (status(0, r#""reachable":true,"partitions":[0]"#), false),
            (Err(Setback::Absent(Failure::failed("", ""))), false),
        ] {
            let mut waiting = Waiting { worked: Instant::now() - 2 * PATIENCE, ..Waiting::new() };
            assert_eq!(waiting.pause(work_in(&seen)).is_ok(), goes_on, "{:?}", work_in(&seen));
        }
    }
}

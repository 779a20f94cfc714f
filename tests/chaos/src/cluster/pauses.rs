//! `--groups`: how long a queue of a healthy host pauses while another host has a fault.

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ringway_chaos::crew::insist;
use ringway_client::{Client, Options, QueueOptions};

use super::groups::{list, name_in};
use super::hosts::{Hosts, ip};
use crate::fault::Fault;

/// The longest pauses on an idle machine.
const PLANNED: Duration = Duration::from_millis(250);
const UNPLANNED: Duration = Duration::from_millis(1_500);
/// Here all hosts and clients share the CPUs, so the median of a fault may be so many times longer.
const BUSY_FACTOR: u32 = 4;
/// Fewer pauses say more about the machine than about the cluster.
const JUDGED_MIN: usize = 5;
const BETWEEN_PUTS: Duration = Duration::from_millis(20);

/// The pauses of a run, by their faults.
#[derive(Default)]
pub struct Pauses(BTreeMap<Fault, Vec<Duration>>);

/// A client that puts into one queue, and notes the time between the replies.
pub struct Probe {
    fault: Fault,
    stop: Sender<()>,
    gaps: JoinHandle<Vec<Duration>>,
}

impl Probe {
    /// Begins to put, if the fault has a limit, and both the victim and another host lead groups.
    pub fn start(hosts: &Hosts, fault: Fault, victim: usize) -> Result<Option<Self>, String> {
        let leads = list(&hosts.status["members"]).iter().filter_map(|member| {
            Some((hosts.host_at(&member["address"])?, member["groups"][0].as_u64()? as usize))
        });
        let mut leads = BTreeMap::from_iter(leads);
        let healthy = limit_of(fault).and(leads.remove(&victim)).and(leads.pop_first());
        let Some(((host, group), groups)) = healthy.zip(hosts.groups) else { return Ok(None) };
        let client = Client::new(&format!("{}:7311", ip(host)), &Options::default());
        let options = QueueOptions { dedup_ms: 30_000, ..QueueOptions::default() };
        let name = name_in("chaos/pauses", group, groups.into());
        let queue = insist(|| client.declare(&name, Some(options)));
        let queue = queue.map_err(|error| format!("the probe gets no queue: {error}"))?;
        let (stop, stopped) = channel();
        let gaps = thread::spawn(move || {
            let (mut gaps, mut last) = (Vec::new(), Instant::now());
            while stopped.recv_timeout(BETWEEN_PUTS) == Err(RecvTimeoutError::Timeout) {
                if client.put(queue, &["probe"]).is_ok() {
                    gaps.push(std::mem::replace(&mut last, Instant::now()).elapsed());
                }
            }
            gaps.push(last.elapsed());
            // Its messages would keep files. If this fails, the next probe deletes them.
            _ = client.delete(queue);
            gaps
        });
        Ok(Some(Self { fault, stop, gaps }))
    }
}

impl Pauses {
    /// Ends a probe. Several long gaps count as one pause.
    pub fn add(&mut self, Probe { fault, stop, gaps }: Probe) {
        drop(stop);
        let gaps = gaps.join().expect("it does not panic");
        let long = gaps.iter().filter(|gap| **gap > PLANNED).sum();
        self.0.entry(fault).or_default().push(gaps.into_iter().fold(long, Duration::max));
    }

    /// Prints the pauses of each fault, and fails if they are too long.
    pub fn judge(self) -> Result<(), String> {
        let mut outcome = Ok(());
        for (fault, mut pauses) in self.0 {
            pauses.sort();
            let (name, count) = (fault.name(), pauses.len());
            let (median, longest) = (pauses[count / 2], pauses[count - 1]);
            println!("pauses beside {count} {name}: median {median:.2?}, longest {longest:.2?}");
            if count >= JUDGED_MIN && limit_of(fault).is_some_and(|it| median > BUSY_FACTOR * it) {
                outcome = Err(format!("healthy hosts pause for {median:.2?} beside {name}"));
            }
        }
        outcome
    }
}

fn limit_of(fault: Fault) -> Option<Duration> {
    match fault {
        Fault::DrainServer => Some(PLANNED),
        Fault::KillServer | Fault::StopServer | Fault::Unplug | Fault::Stutter => Some(UNPLANNED),
        _ => None,
    }
}

//! How a host that is no member finds its cluster, or founds it, from the list of
//! `--cluster-hosts`.
//!
//! It asks all listed hosts what they have. If one is a member, it joins. A cluster is founded only
//! when every listed host has answered that it is none. Decision 0019 has the reasons.

use super::{Node, status};
use crate::limits::{ASKING_TICKS, REPEAT_TICKS, SILENT_TICKS};
use crate::roster::Member;
use crate::wire::{Body, Join, Standing};
use ringway_protocol::Rejection;
use std::collections::BTreeSet;

/// What a host that is no member does next.
enum Step {
    /// It founds a cluster with these voters.
    Found(Vec<Member>),
    /// It asks the member with this address.
    Join(String),
    /// It waits, for a reason that clients are told, and because of these hosts.
    Wait(Rejection, Vec<String>),
}

impl Node {
    /// Returns true while this host looks for a cluster by itself.
    pub fn is_forming(&self) -> bool {
        !self.config.hosts.is_empty() && self.roster.cluster == 0
    }

    /// Returns the answer to a host that is forming.
    pub(super) fn standing(&self) -> Standing {
        Standing {
            hosts: self.config.hosts.clone(),
            has_own_queues: self.has_own_queues,
            is_invited: self.invitation().is_some() || self.checkpoints.is_founding,
            has_leader: self.leader().is_some(),
            format: self.config.format,
        }
    }

    /// Asks the other hosts, and takes the step that their answers allow.
    pub(super) fn form(&mut self) {
        if !self.is_forming() || self.now % ASKING_TICKS != 1 {
            return;
        }
        // Members that are not listed call this host if it was one of them.
        let members = self.recent_callers().filter(|(_, it)| it.cluster != 0).map(|it| it.0);
        for address in self.other_hosts().chain(members).cloned().collect::<BTreeSet<_>>() {
            self.renew_if_unanswered(&address);
            self.send_to(address, 0, Body::Seek(()));
        }
        let is_idle = self.checkpoints.is_idle(self.now) && self.log().files.is_synced();
        match self.next_step() {
            Step::Found(voters) if is_idle => {
                log::warn!("all hosts of --cluster-hosts are new, so this one founds the cluster");
                self.found_cluster(voters);
            }
            Step::Join(member) if self.leader().is_none() => {
                let (id, address) = (self.id(), self.config.address.clone());
                let join = Join { id, address, format: self.config.format, ..Join::default() };
                self.send_to(member, 0, Body::Join(join));
            }
            Step::Wait(..) if self.now > REPEAT_TICKS => self.warn_once(self.forming_problem()),
            _ => {}
        }
    }

    /// Returns why this host is no member yet, and the hosts that are the cause.
    pub(super) fn obstacle(&self) -> (Rejection, Vec<String>) {
        match self.next_step() {
            Step::Wait(..) if !self.strangers.is_empty() => {
                (status::OTHER_SECRET, self.strangers.clone())
            }
            Step::Found(_) => (status::FORMING, Vec::new()),
            Step::Join(member) => (status::JOINING, vec![member]),
            Step::Wait(why, hosts) => (why, hosts),
        }
    }

    /// Returns the obstacle as one sentence.
    pub(super) fn forming_problem(&self) -> String {
        match self.obstacle() {
            (why, hosts) if hosts.is_empty() => why.sentence.to_owned(),
            (why, hosts) => format!("{} ({})", why.sentence, hosts.join(", ")),
        }
    }

    fn other_hosts(&self) -> impl Iterator<Item = &String> {
        self.config.hosts.iter().filter(|it| !it.eq_ignore_ascii_case(&self.config.address))
    }

    fn next_step(&self) -> Step {
        let members: Vec<_> = self.recent_callers().filter(|(_, it)| it.cluster != 0).collect();
        if members.is_empty() {
            return self.step_without_cluster();
        }
        let addresses = || members.iter().map(|(address, _)| (*address).clone()).collect();
        if self.has_own_queues {
            return Step::Wait(status::OWN_QUEUES, addresses());
        }
        // Earlier versions do not answer, but they call the member that had this address.
        let led: Vec<_> =
            members.iter().filter(|(_, it)| it.standing().is_none_or(|it| it.has_leader)).collect();
        // A host that answers later may belong to another cluster.
        let is_early =
            self.now < SILENT_TICKS && self.other_hosts().any(|it| self.answer_of(it).is_none());
        match led.first() {
            _ if is_early => Step::Wait(status::FORMING, Vec::new()),
            None => Step::Wait(status::LEADERLESS, addresses()),
            Some((_, one)) if led.iter().any(|(_, other)| other.cluster != one.cluster) => {
                Step::Wait(status::DIVIDED, addresses())
            }
            // One of the members may not reach the leader, so they take turns.
            Some(_) => Step::Join(led[(self.now / ASKING_TICKS) as usize % led.len()].0.clone()),
        }
    }

    fn step_without_cluster(&self) -> Step {
        let (own, mut all, mut silent) = (self.standing(), Vec::new(), Vec::new());
        for address in &self.config.hosts {
            match self.answer_of(address) {
                _ if address.eq_ignore_ascii_case(&self.config.address) => {
                    all.push((&self.config.address, self.id(), &own));
                }
                Some((id, standing)) => all.push((address, id, standing)),
                None => silent.push(address.clone()),
            }
        }
        let those = |have: &dyn Fn(u64, &Standing) -> bool| -> Vec<String> {
            all.iter().filter(|it| have(it.1, it.2)).map(|it| it.0.clone()).collect()
        };
        let differing = those(&|_, it| it.hosts != own.hosts);
        let copies = those(&|id, _| all.iter().filter(|other| other.1 == id).count() > 1);
        let with_queues = those(&|_, it| it.has_own_queues);
        let older = those(&|_, it| it.format < self.usual_format());
        let founder = with_queues.first().unwrap_or(&self.config.hosts[0]);
        let founds = founder.eq_ignore_ascii_case(&self.config.address);
        if !differing.is_empty() {
            Step::Wait(status::OTHER_LIST, differing)
        } else if !copies.is_empty() {
            Step::Wait(status::COPIED, copies)
        } else if with_queues.len() > 1 {
            Step::Wait(status::SEVERAL_WITH_QUEUES, with_queues)
        } else if !silent.is_empty() {
            Step::Wait(status::UNANSWERED, silent)
        } else if !founds || all.iter().any(|it| it.2.is_invited) {
            Step::Wait(status::FORMING, Vec::new())
        } else if !older.is_empty() {
            Step::Wait(status::OLDER, older)
        } else {
            let voter = |(address, id, _): (&String, u64, _)| Member {
                id,
                address: address.clone(),
                is_voter: true,
                ..Member::default()
            };
            Step::Found(all.into_iter().map(voter).collect())
        }
    }
}

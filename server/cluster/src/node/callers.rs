//! What a node knows of hosts outside of its cluster, and how it keeps two clusters apart.
//!
//! A host that has lost its disk does not know that it was a member, but the other members keep
//! calling its address. Such calls prevent `init`. If a second cluster was founded anyway, they
//! stop the host that both clusters count as a member.

use super::Node;
use crate::limits::{CALLERS_MAX, SILENT_TICKS};
use crate::refusals;
use crate::wire::{Body, Envelope, Standing};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Callers {
    /// By address, in lower case.
    all: BTreeMap<String, Caller>,
    /// The cluster to which this host listens before it has a roster, and when that last called.
    invitation: Option<(u64, u64)>,
    /// The last warning, which is not repeated.
    warning: String,
}

/// The last process that has sent a message from an address.
#[derive(Debug, Default)]
pub struct Caller {
    /// Its cluster; 0 for none.
    pub cluster: u64,
    id: u64,
    run: u64,
    heard_at: u64,
    /// Whether it has called another member at the address of this host.
    misses_member: bool,
    /// Its answer to this host, and when that arrived.
    answer: Option<(Standing, u64)>,
}

impl Caller {
    /// Returns its last answer.
    pub fn standing(&self) -> Option<&Standing> {
        self.answer.as_ref().map(|(standing, _)| standing)
    }
}

impl Node {
    /// Handles what any host may send. Returns true if the message is also for the rest of the
    /// node.
    pub(super) fn screen(&mut self, envelope: &Envelope) -> bool {
        let Envelope { cluster, from, to, run, ref address, ref body, .. } = *envelope;
        let is_own = cluster != 0 && cluster == self.roster.cluster;
        if is_own || (from, run) == (self.id(), self.config.run) {
            // A host that is told to join itself has to refuse that.
            return is_own || matches!(body, Some(Body::Join(_) | Body::JoinRefused(_)));
        }
        self.note_caller(envelope);
        let is_foreign = cluster != 0 && self.roster.cluster != 0;
        match body {
            Some(Body::Seek(())) => {
                self.send_to(address.clone(), from, Body::Standing(self.standing()));
                false
            }
            Some(body) if is_foreign => {
                // The old replicas of a recovered group are deleted when their hosts return.
                if self.config.group == 0 {
                    self.meet_other_cluster(envelope, body);
                }
                false
            }
            Some(Body::Standing(_)) => false,
            Some(Body::JoinRefused(why)) if self.is_forming() => {
                self.warn_once(format!("{address} does not let this host join: {why}"));
                true
            }
            Some(Body::JoinRefused(_)) => true,
            _ => cluster == 0 || (to == self.id() && self.accept_invitation(cluster)),
        }
    }

    /// Returns the hosts that were heard in the last seconds, with their addresses.
    pub(crate) fn recent_callers(&self) -> impl Iterator<Item = (&String, &Caller)> {
        self.callers.all.iter().filter(|(_, it)| self.now - it.heard_at < SILENT_TICKS)
    }

    /// Returns the id and the recent answer of the host with an address in lower case.
    pub(crate) fn answer_of(&self, address: &str) -> Option<(u64, &Standing)> {
        let caller = self.callers.all.get(address)?;
        let (standing, at) = caller.answer.as_ref()?;
        (self.now - at < SILENT_TICKS).then_some((caller.id, standing))
    }

    /// Returns the address of a host whose cluster has a member at the address of this one.
    pub(crate) fn earlier_cluster(&self) -> Option<&String> {
        self.recent_callers().find(|(_, it)| it.misses_member).map(|(address, _)| address)
    }

    /// Returns the cluster that is about to send this host its roster.
    pub(super) fn invitation(&self) -> Option<u64> {
        let is_receiving = self.checkpoints.busy_since.is_some();
        let (cluster, at) = self.callers.invitation?;
        (is_receiving || self.now - at < SILENT_TICKS).then_some(cluster)
    }

    /// Connects again, now and then, to a host that does not answer.
    pub(crate) fn renew_if_unanswered(&mut self, address: &str) {
        if self.now % SILENT_TICKS == 1 && self.now > 1 && self.answer_of(address).is_none() {
            self.output.renewals.push(address.to_owned());
        }
    }

    pub(crate) fn warn_once(&mut self, warning: String) {
        if self.callers.warning != warning {
            log::warn!("{warning}");
            self.callers.warning = warning;
        }
    }

    fn note_caller(&mut self, envelope: &Envelope) {
        let Envelope { cluster, from: id, to, run, ref address, ref body, .. } = *envelope;
        let (key, now, own) = (address.to_ascii_lowercase(), self.now, self.id());
        let all = &mut self.callers.all;
        if all.len() >= CALLERS_MAX && !all.contains_key(&key) {
            all.retain(|_, it| now - it.heard_at < SILENT_TICKS);
            return;
        }
        let caller = all.entry(key).or_insert(Caller { id, run, ..Caller::default() });
        if caller.run != run {
            // The connection may still lead to the earlier process, if that hangs.
            self.output.renewals.push(address.clone());
            *caller = Caller { id, run, ..Caller::default() };
        }
        if std::mem::replace(&mut caller.cluster, cluster) != cluster {
            (caller.answer, caller.misses_member) = (None, false);
        }
        caller.heard_at = now;
        match body {
            // An answer to an earlier directory at this address may be outdated.
            Some(Body::Standing(standing)) if to == own => {
                caller.answer = Some((standing.clone(), now));
            }
            Some(Body::Report(_) | Body::Raft(_)) if cluster != 0 && to != own => {
                caller.misses_member = true;
            }
            _ => {}
        }
    }

    /// A host without a roster listens to one cluster at a time, so that it mixes no checkpoints.
    fn accept_invitation(&mut self, cluster: u64) -> bool {
        if self.has_own_queues || self.invitation().is_some_and(|other| other != cluster) {
            return false;
        }
        if self.callers.invitation.replace((cluster, self.now)).is_some_and(|it| it.0 != cluster) {
            self.transfers.receiving = None;
            self.step_down();
        }
        true
    }

    fn meet_other_cluster(&mut self, envelope: &Envelope, body: &Body) {
        let Envelope { cluster, from, ref address, .. } = *envelope;
        let own = self.roster.cluster;
        match body {
            // Only a cluster with a majority has a leader. The rest of a cluster that was recovered
            // has none, and must not stop its successor.
            Body::Raft(message) if message.is_of_leader() && self.excluded.is_none() => {
                log::error!(
                    "there are two clusters: this host is in {own:016x}, and {address} leads \
                     {cluster:016x}, which has a member at this address too"
                );
                self.exclude(refusals::CLAIMED);
            }
            Body::Report(_) => self.send_to(address.clone(), from, Body::Standing(self.standing())),
            Body::Standing(_) if !self.roster.at(address).is_empty() => self.warn_once(format!(
                "there are two clusters: this host is in {own:016x}, but the host at the address \
                 of its member {address} is in {cluster:016x}: see docs/cluster.md"
            )),
            _ => {}
        }
    }

    /// Returns true while this host looks for a cluster by itself.
    pub fn is_forming(&self) -> bool {
        !self.config.hosts.is_empty() && self.roster.cluster == 0
    }

    /// Returns the answer to a host that is forming.
    pub(crate) fn standing(&self) -> Standing {
        Standing {
            hosts: self.config.hosts.clone(),
            has_own_queues: self.has_own_queues,
            is_invited: self.invitation().is_some() || self.checkpoints.is_founding,
            has_leader: self.leader().is_some(),
            format: self.config.format,
        }
    }

    /// Returns true if the directory has queues that were stored without a cluster.
    pub(crate) fn has_own_queues(&self) -> bool {
        self.has_own_queues
    }
}

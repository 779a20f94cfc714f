//! The one place that judges hosts: which are lost, which have to rest, and which are sick.
//!
//! Each move of partitions pauses all clients. So a host that has failed *rests*: it leads no
//! partitions until nothing has been wrong with it for a while. That time grows with each loss.
//!
//! | the leader has not heard it for | what follows |
//! |---|---|
//! | [`DOUBT_TICKS`] | groups that doze wake up |
//! | [`ELECTION_TICKS`] | an incident, which begins a rest again; several make the host sick |
//! | [`LAYOUT_TICKS`] | it is lost: the layout ends, and its groups elect at once |
//!
//! It is also lost if a connection to it ends or stays silent, or if one of its groups elects
//! another leader soon after an incident.

use crate::limits::{
    DOUBT_TICKS, ELECTION_TICKS, LAYOUT_TICKS, PROBATION_TICKS, REST_FACTOR, REST_TICKS_MAX,
    RETURN_TICKS, SICK_INCIDENTS, SILENT_TICKS, TICK,
};
use crate::node::Node;
use crate::wire::{Leader, Verdict};
use ringway_proto::ClusterMember;
use std::collections::BTreeMap;

/// The health of the members. A follower has a copy of the leader's verdicts.
#[derive(Debug, Default)]
pub struct Health {
    verdicts: Vec<Verdict>,
    /// The last leader, and the tick at which this host has taken over.
    leader: u64,
    leads_since: u64,
    /// The hosts of the last layout.
    sharers: Vec<u64>,
    /// Since when the first of two members that are up has not heard the second.
    unheard: BTreeMap<(u64, u64), u64>,
}

/// What is wrong with a host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Symptom {
    Stops,
    Stalls,
    Silent,
    Restarted,
    BadDisk,
    CutOff,
    Outvoted,
}

impl Symptom {
    fn sentence(self) -> &'static str {
        match self {
            Self::Stops => "it was stopped",
            Self::Stalls => "it stood still",
            Self::Silent => "it did not answer",
            Self::Restarted => "it restarted",
            Self::BadDisk => "its disk was full or stalled",
            Self::CutOff => "another host lost its connection to it",
            Self::Outvoted => "one of its Raft groups did not hear it",
        }
    }
}

impl Health {
    /// Returns true if a member should get partitions.
    pub fn is_well(&self, node: &Node, id: u64) -> bool {
        node.may_lead(id) && !self.verdict(id).is_some_and(|verdict| verdict.rests)
    }

    /// Forgets all failures, at the request of an operator.
    pub fn forgive(&mut self, node: &mut Node) {
        self.verdicts.retain(|verdict| verdict.is_silent);
        self.verdicts.iter_mut().for_each(|verdict| (verdict.incidents, verdict.losses) = (1, 0));
        self.publish(node);
    }

    /// Continues with the verdicts of the last leader, which has failed unless it has handed over.
    pub fn take_over(&mut self, node: &mut Node) {
        self.copy_verdicts(node);
        (self.leads_since, node.host_report_mut().verdicts_term) = (node.now(), node.term());
        let was_silent = node.silence_of_leader() >= DOUBT_TICKS && self.leader != node.id();
        if was_silent && node.roster().member(self.leader).is_some() {
            self.note(node, self.leader, Symptom::Silent);
        }
        self.leader = node.id();
        self.judge(node);
        node.report_now();
    }

    pub fn tick(&mut self, node: &mut Node) {
        if let Some(layout) = node.layout() {
            self.sharers.clear();
            self.sharers.extend(layout.hosts.iter().map(|host| host.id));
        }
        self.watch_links(node);
        if !node.is_leader() {
            self.leader = node.leader().unwrap_or(self.leader);
            return self.copy_verdicts(node);
        }
        self.verdicts.retain_mut(|verdict| {
            verdict.calm_ticks += 1;
            if verdict.calm_ticks >= rest_ticks(verdict) {
                (verdict.rests, verdict.incidents) = (false, 0);
            }
            let probation = if verdict.losses > 0 { PROBATION_TICKS } else { 0 };
            verdict.calm_ticks < rest_ticks(verdict) + probation
                && node.roster().member(verdict.id).is_some()
        });
        let is_silent = |at: Option<u64>| at.is_none_or(|at| node.now() >= at + DOUBT_TICKS);
        node.doubt_layout(node.sharers().iter().any(|sharer| is_silent(sharer.heard_at)));
        self.judge(node);
    }

    /// Judges at once if the leader has news, so that the next layout need not wait for a tick.
    pub fn hear_news(&mut self, node: &mut Node) {
        if node.is_leader() && node.has_news_of_members() {
            self.judge(node);
        }
        if let Some(id) = node.take_lost() {
            self.lose(node, id, Symptom::CutOff);
        }
    }

    /// Ends the layout, because it cannot continue with a host.
    pub fn lose(&mut self, node: &mut Node, id: u64, symptom: Symptom) {
        // While it ends, all hosts lose each other.
        if node.is_layout_lasting() {
            let (address, why) = (node.address_of(id).map_or("", |it| it), symptom.sentence());
            log::warn!("partitions leave {address}: {why}");
            self.note(node, id, symptom);
            self.publish(node);
            node.end_layout(node.now());
        }
    }

    /// Returns the fields of a member's status that are about its health.
    pub fn status_of(&self, node: &Node, id: u64) -> ClusterMember {
        let others = self.broken_links(node).filter(|link| link.0 == id).map(|link| link.1);
        let unheard = others.filter_map(|other| node.address_of(other).cloned()).collect();
        let mut status = ClusterMember { unheard, ..ClusterMember::default() };
        if let Some(verdict) = self.verdict(id).filter(|verdict| verdict.rests) {
            let ticks = rest_ticks(verdict).saturating_sub(verdict.calm_ticks);
            status.rest_ms = ticks * TICK.as_millis() as u64;
            status.sick = verdict.incidents >= SICK_INCIDENTS || verdict.losses > 1;
            status.last_failure.clone_from(&verdict.why);
        }
        status
    }

    fn judge(&mut self, node: &mut Node) {
        for id in node.roster().voters().map(|voter| voter.id) {
            let symptom = self.symptom_of(node, id);
            symptom.into_iter().for_each(|symptom| self.note(node, id, symptom));
            if let Some(verdict) = self.verdicts.iter_mut().find(|verdict| verdict.id == id) {
                verdict.is_silent = matches!(symptom, Some(Symptom::Silent | Symptom::Stalls));
            }
        }
        let mut hosts = node.layout().into_iter().flat_map(|layout| &layout.hosts[1..]);
        let fault = hosts.find_map(|it| Some((it.id, fault_of(node, it)?)));
        if let Some((id, symptom)) = fault.or_else(|| Some((self.cut_off(node)?, Symptom::CutOff)))
        {
            self.lose(node, id, symptom);
        }
        self.publish(node);
    }

    fn symptom_of(&self, node: &Node, id: u64) -> Option<Symptom> {
        // Followers hear each other less often than the leader hears them.
        let silence = match self.verdict(id) {
            _ if id == node.id() => 0,
            Some(verdict) if verdict.is_silent => node.silence_of(id),
            _ => node.silence_of(id).min(node.now() - self.leads_since),
        };
        if !node.is_reachable(id) || silence >= LAYOUT_TICKS {
            Some(Symptom::Silent)
        } else if is_stopping(node, id) {
            Some(Symptom::Stops)
        } else if silence >= ELECTION_TICKS {
            Some(Symptom::Stalls)
        } else {
            (node.is_split() && !node.has_good_disk(id)).then_some(Symptom::BadDisk)
        }
    }

    fn note(&mut self, node: &Node, id: u64, symptom: Symptom) {
        // If most hosts fail, the cause is elsewhere, and long rests would overload the others.
        let failing = self.verdicts.iter().filter(|it| it.id != id && it.rests && it.losses > 0);
        let is_common = 2 * (failing.count() + 1) > node.roster().voters().count();
        let place = self.verdicts.iter().position(|it| it.id == id).unwrap_or_else(|| {
            self.verdicts.push(Verdict { id, calm_ticks: u64::MAX, ..Verdict::default() });
            self.verdicts.len() - 1
        });
        let (verdict, is_planned) = (&mut self.verdicts[place], is_stopping(node, id));
        let is_first = verdict.incidents == 0;
        // One failure has several symptoms in quick succession.
        verdict.incidents += u32::from(std::mem::take(&mut verdict.calm_ticks) >= ELECTION_TICKS);
        if !(is_planned && verdict.rests && verdict.losses > 0) {
            let cause = if is_planned { Symptom::Stops } else { symptom };
            cause.sentence().clone_into(&mut verdict.why);
        }
        verdict.is_silent |= symptom == Symptom::Silent;
        let has_failed = match symptom {
            Symptom::Stalls => verdict.incidents >= SICK_INCIDENTS,
            // A slow follower can cause that too, so the host keeps its other groups.
            Symptom::Outvoted => !is_first,
            _ => true,
        };
        if has_failed && !verdict.rests {
            verdict.rests = true;
            verdict.losses += u32::from(!is_planned && !is_common && self.sharers.contains(&id));
        }
    }

    /// Adds the verdicts to the leader's reports, and sends one if the followers have to act.
    fn publish(&self, node: &mut Node) {
        let gist = |verdict: &Verdict| (verdict.id, verdict.rests, verdict.is_silent);
        let published = &mut node.host_report_mut().verdicts;
        let has_changed = published.iter().map(gist).ne(self.verdicts.iter().map(gist));
        published.clone_from(&self.verdicts);
        has_changed.then(|| node.report_now());
    }

    /// Takes the newest verdicts, and passes them on: the next leader may have just restarted.
    fn copy_verdicts(&mut self, node: &mut Node) {
        let members = node.roster().members.iter().map(|member| member.id);
        let reports = members.chain([node.id(), self.leader]).filter_map(|id| node.host_report(id));
        // Of equal ones, this is the last.
        let Some(newest) = reports.max_by_key(|report| report.verdicts_term) else { return };
        self.verdicts.clone_from(&newest.verdicts);
        let term = newest.verdicts_term;
        let own = node.host_report_mut();
        (own.verdicts, own.verdicts_term) = (self.verdicts.clone(), term);
    }

    /// Finds links on which nothing arrives, although each of the two hosts is heard by some other.
    fn watch_links(&mut self, node: &Node) {
        let voters = || node.roster().voters().map(|voter| voter.id);
        let hears = |one: u64, other: u64| match node.host_report(one) {
            _ if one == node.id() => node.is_reachable(other),
            report => report.is_some_and(|it| it.hears.contains(&other)),
        };
        let listeners = || voters().filter(|id| node.is_reachable(*id));
        let is_up = |id: u64| listeners().any(|other| hears(other, id));
        let links = listeners().flat_map(|one| voters().map(move |other| (one, other)));
        let broken =
            links.filter(|&(one, other)| hears(one, one) && !hears(one, other) && is_up(other));
        let since = |link| (link, self.unheard.get(&link).copied().unwrap_or(node.now()));
        self.unheard = broken.map(since).collect();
    }

    fn broken_links(&self, node: &Node) -> impl Iterator<Item = (u64, u64)> {
        self.unheard.iter().filter(|(_, at)| node.now() - **at >= SILENT_TICKS).map(|it| *it.0)
    }

    /// Returns a follower in the layout that another one does not hear. Their shards notice that
    /// only when they send.
    fn cut_off(&self, node: &Node) -> Option<u64> {
        let follows = |id| node.sharers().iter().skip(1).any(|sharer| sharer.id == id);
        let is_mended = |one, other| node.report_of(one).hears.contains(&other);
        let mut links = self.broken_links(node).filter(|it| !is_mended(it.0, it.1));
        links.find(|link| follows(link.0) && follows(link.1)).map(|link| link.1)
    }

    fn verdict(&self, id: u64) -> Option<&Verdict> {
        self.verdicts.iter().find(|verdict| verdict.id == id)
    }
}

/// Returns the hosts that the leader has given up, so that their groups need not wait for them.
pub fn lost_hosts(node: &Node) -> impl Iterator<Item = u64> {
    let report = node.leader().and_then(|leader| node.host_report(leader));
    let report = report.filter(|report| report.verdicts_term == node.term());
    let verdicts = report.into_iter().flat_map(|report| &report.verdicts);
    verdicts.filter(|verdict| verdict.rests && verdict.is_silent).map(|verdict| verdict.id)
}

/// Returns true if this host and another one hear each other.
pub fn is_linked(node: &Node, id: u64) -> bool {
    node.is_reachable(id) && node.report_of(id).hears.contains(&node.id())
}

fn rest_ticks(verdict: &Verdict) -> u64 {
    let factor = REST_FACTOR.saturating_pow(verdict.losses.saturating_sub(1));
    RETURN_TICKS.saturating_mul(factor).min(REST_TICKS_MAX)
}

fn is_stopping(node: &Node, id: u64) -> bool {
    if id == node.id() { node.is_stopping() } else { node.report_of(id).is_stopping }
}

/// Returns why the layout cannot continue with one of its hosts.
fn fault_of(node: &Node, host: &Leader) -> Option<Symptom> {
    let sharer = node.sharers().iter().find(|sharer| sharer.id == host.id)?;
    let heard_at = sharer.heard_at.unwrap_or(sharer.asked_at + LAYOUT_TICKS);
    if is_stopping(node, host.id) {
        Some(Symptom::Stops)
    } else if node.now() >= heard_at + LAYOUT_TICKS || !node.is_reachable(host.id) {
        Some(Symptom::Silent)
    } else if node.run_of(host.id) != host.run {
        Some(Symptom::Restarted)
    } else {
        // The groups of a split cluster leave such a host by themselves, if another one is better.
        (!node.has_good_disk(host.id) && !node.is_split()).then_some(Symptom::BadDisk)
    }
}

//! What a node knows of other hosts, and whose messages it accepts.
//!
//! Raft relies on a host never forgetting what it has stored. So each message says how many writes
//! the log of its sender has. A host that starts with fewer, for example from a backup, is
//! excluded by each host that has heard of more.

use super::{News, Node};
use crate::limits::{
    AWAY_TICKS, OLDEST_PEER_FORMAT, PROBATION_TICKS, REPEAT_TICKS, SICK_INCIDENTS, SILENT_TICKS,
    TUNNEL_TICKS,
};
use crate::wire::{Body, Envelope, OTHER_SECRET, Report};
use ringway_gateway::resources::DriverInUse;
use ringway_shards::remote;
use ringway_shards::storage::format::OWNERS_VERSION;
use std::borrow::Cow;

/// Another host.
#[derive(Debug, Default)]
pub struct Peer {
    address: String,
    /// When its last message arrived, and whether the connection has lasted since.
    heard_at: u64,
    is_connected: bool,
    run: u64,
    /// When its last few runs began, without the first one.
    restarts: Vec<u64>,
    writes: u64,
    /// The newest format that it knows, and the newest in which it has written to its log.
    format: u32,
    pub stored_format: u32,
    pub report: Report,
    /// The tick from which it gets another append, although it declines them.
    pub offer_due: u64,
}

impl Node {
    /// Notes that the connection to an address has failed.
    pub(crate) fn unreachable(&mut self, address: &str, why: &str) {
        let peers = self.peers.iter_mut();
        for (id, peer) in peers.filter(|(_, peer)| peer.address.eq_ignore_ascii_case(address)) {
            peer.is_connected = false;
            self.core.report_unreachable(*id);
        }
        self.news.of_members = true;
        self.strangers.retain(|other| other != address);
        self.strangers.extend(why.contains(OTHER_SECRET).then(|| address.to_owned()));
    }

    /// Returns the addresses of hosts that have another secret.
    pub(crate) fn strangers(&self) -> &[String] {
        &self.strangers
    }

    /// Notes the sender of a message. Returns false if the message has to be ignored.
    pub(super) fn admit(&mut self, envelope: &Envelope) -> bool {
        let Envelope { from, to, run, ref address, .. } = *envelope;
        if ![0, self.id()].contains(&to) {
            return false;
        }
        if envelope.format < OLDEST_PEER_FORMAT {
            self.warn_once(format!(
                "{address} is ignored, because its version is older than 0.2.0: upgrade it"
            ));
            return false;
        }
        if self.roster.removed.contains(&from) {
            // The others may need that host until a voter knows of the removal for good.
            let votes = self.roster.voters().any(|voter| voter.id == self.id());
            if votes && self.is_roster_stored() {
                self.send_to(address.clone(), from, Body::Removed(()));
            }
            return false;
        }
        self.strangers.retain(|other| !other.eq_ignore_ascii_case(address));
        // An older program only starts with a directory from before the upgrade.
        let is_older = envelope.format < self.roster.format && self.roster.member(from).is_some();
        let peer = self.peers.entry(from).or_default();
        if is_older || (peer.run != run && envelope.writes_at_start < peer.writes) {
            self.send_to(address.clone(), from, Body::Outdated(run));
            return false;
        }
        let has_started = peer.run != run;
        if has_started {
            (peer.report.number, peer.report.groups, peer.report.is_stopping) = Default::default();
            peer.report.is_behind = true;
            peer.restarts.extend((peer.run != 0).then_some(self.now));
            peer.restarts.drain(..peer.restarts.len().saturating_sub(SICK_INCIDENTS as usize));
        }
        (peer.run, peer.heard_at, peer.is_connected) = (run, self.now, true);
        (peer.writes, peer.format) = (peer.writes.max(envelope.writes), envelope.format);
        if envelope.writes > envelope.writes_at_start {
            peer.stored_format = peer.stored_format.max(envelope.format);
        }
        peer.address.clone_from(address);
        if let Some(ns) = envelope.clock_ns {
            let corrects =
                from == self.core.raft.leader_id && matches!(envelope.body, Some(Body::Report(_)));
            self.config.archive.folder().timeline().hear(ns, corrects);
        }
        if has_started && self.roster.member(from).is_some() {
            // It is not ready before it knows how far the others are.
            self.report_now();
        }
        true
    }

    /// Keeps a report, unless a later one has overtaken it.
    pub(super) fn receive_report(&mut self, from: u64, report: Report) {
        let known = &mut self.peers.entry(from).or_default().report;
        if report.number >= known.number {
            (*known, self.news.of_members) = (report, true);
        }
    }

    /// Returns the addresses of the hosts whose tunnels end, because they have just fallen silent.
    pub fn fallen_silent(&self) -> impl Iterator<Item = &String> {
        let peers = self.peers.values().filter(|_| self.is_leader());
        peers.filter(|peer| self.now - peer.heard_at == TUNNEL_TICKS).map(|peer| &peer.address)
    }

    pub(crate) fn is_reachable(&self, id: u64) -> bool {
        let is_heard = |peer: &Peer| peer.is_connected && self.now - peer.heard_at < SILENT_TICKS;
        id == self.id() || self.peers.get(&id).is_some_and(is_heard)
    }

    /// Returns for how many ticks another host has been silent.
    pub(crate) fn silence_of(&self, id: u64) -> u64 {
        self.now - self.peers.get(&id).map_or(0, |peer| peer.heard_at)
    }

    /// Returns the index up to which no absent member will need entries when it returns. Followers
    /// keep the later ones too, because one of them may lead by then.
    ///
    /// Any member may have left a moment ago. A checkpoint that `can_wait` allows for that.
    pub(super) fn copied_by_absent(&self, can_wait: bool) -> u64 {
        let base = self.log().base();
        let copied_by = |id: u64| {
            let peer = self.peers.get(&id);
            let reported = peer.map_or(0, |it| it.report.last_index);
            let confirmed = if self.is_leader() { self.copied_by(id) } else { 0 };
            // A report can be older than the checkpoint, so only a confirmed index shows that the
            // member has to copy the queues anyway.
            let is_awaited = self.now - peer.map_or(0, |it| it.heard_at) < AWAY_TICKS
                && !(1..base).contains(&confirmed)
                && !self.is_stuck(id);
            is_awaited.then_some(if confirmed > 0 { confirmed } else { reported })
        };
        let members = self.roster.members.iter().map(|member| member.id);
        let absent = members.filter(|id| *id != self.id() && (can_wait || !self.is_reachable(*id)));
        absent.filter_map(copied_by).min().unwrap_or(u64::MAX)
    }

    /// Returns true if this host has seen another one restart again and again.
    pub(crate) fn sees_restarts_of(&self, id: u64) -> bool {
        let restarts = self.peers.get(&id).map_or(&[][..], |peer| &peer.restarts);
        restarts.len() == SICK_INCIDENTS as usize && self.now - restarts[0] < PROBATION_TICKS
    }

    pub(crate) fn format_of(&self, id: u64) -> u32 {
        let peer = self.peers.get(&id);
        if id == self.id() { self.config.format } else { peer.map_or(0, |peer| peer.format) }
    }

    pub(crate) fn run_of(&self, id: u64) -> u64 {
        if id == self.id() { self.config.run } else { self.peers.get(&id).map_or(0, |it| it.run) }
    }

    /// Returns the id of the leader, unless there is none or it is out of reach.
    pub(crate) fn leader(&self) -> Option<u64> {
        // The core of a host that cannot ask for votes does not forget a leader by itself.
        let still_leads = self.is_leader() || self.now - self.followed_at < SILENT_TICKS;
        Some(self.core.raft.leader_id).filter(|id| still_leads && self.is_reachable(*id))
    }

    /// A host that is behind knows newer members only from their messages.
    pub(crate) fn address_of(&self, id: u64) -> Option<&String> {
        let member = self.roster.member(id).map(|member| &member.address);
        member.or_else(|| self.peers.get(&id).map(|peer| &peer.address))
    }

    /// Returns true if a host that is behind says that it has no room to catch up.
    pub(super) fn is_stuck(&self, id: u64) -> bool {
        let report = self.peers.get(&id).map(|peer| &peer.report);
        report.is_some_and(|it| it.declines || it.is_full && it.last_index < self.log().base())
    }

    /// Returns the last known state of a host.
    pub(crate) fn report_of(&self, id: u64) -> Cow<'_, Report> {
        if id == self.id() {
            return Cow::Owned(self.report());
        }
        self.peers.get(&id).map(|peer| Cow::Borrowed(&peer.report)).unwrap_or_default()
    }

    /// Returns the last report of another host, or the part of the own one that the coordinator
    /// adds. That saves making the whole report.
    pub(crate) fn host_report(&self, id: u64) -> Option<&Report> {
        if id == self.id() { Some(&self.of_host) } else { self.peers.get(&id).map(|it| &it.report) }
    }

    /// Lets the coordinator add what it knows to the next reports.
    pub(crate) fn host_report_mut(&mut self) -> &mut Report {
        &mut self.of_host
    }

    pub(super) fn report(&self) -> Report {
        let members = self.roster.members.iter().map(|member| member.id);
        Report {
            last_term: self.core.raft.raft_log.last_term(),
            last_index: self.core.raft.raft_log.last_index(),
            is_full: self.lacks_room(),
            declines: self.declines(),
            state_bytes_max: Some(self.state_bytes_max()),
            lacks_files: self.lacks_files(),
            is_stalled: self.is_stalled(),
            disk_bytes: self.config.archive.bytes() + self.of_host.disk_bytes,
            number: self.reports,
            clients: self.config.clients.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            shards: vec![String::new(); self.config.shards],
            handoffs: remote::VERSION,
            drivers: DriverInUse::here(),
            wants_entry: self.wants_entry() || self.awaits_first_write(),
            is_ready: (self.standby.is_ready() || self.of_host.is_ready) && !self.is_stopping(),
            is_stopping: self.is_stopping(),
            is_restored: self.is_restored,
            is_behind: self.of_host.is_behind || self.is_far_behind(),
            restarting: members.clone().filter(|id| self.sees_restarts_of(*id)).collect(),
            hears: members.filter(|id| self.is_reachable(*id)).collect(),
            ..self.of_host.clone()
        }
    }

    pub(super) fn report_to_peers(&mut self) {
        // The puts of a whole second could take all room that a full disk has left.
        let is_full = self.config.archive.is_full();
        let has_filled = !std::mem::replace(&mut self.was_full, is_full) && is_full;
        if self.now % REPEAT_TICKS == 1 || has_filled {
            self.report_now();
        }
    }

    /// Connects again to members that are silent or do not hear this host. The kernel of a host
    /// that hangs keeps a connection open, although the member may run elsewhere by now.
    pub(super) fn renew_connections(&mut self) {
        if !self.now.is_multiple_of(SILENT_TICKS) {
            return;
        }
        let is_cut_off = |id| {
            let report = self.report_of(id);
            let is_deaf = !report.hears.is_empty() && !report.hears.contains(&self.id());
            id != self.id() && (is_deaf || !self.is_reachable(id))
        };
        let members = self.roster.members.iter().filter(|member| is_cut_off(member.id));
        let addresses: Vec<_> = members.map(|member| member.address.clone()).collect();
        self.output.renewals.extend(addresses);
    }

    pub(crate) fn report_now(&mut self) {
        (self.reports, self.news) = (self.reports + 1, News { of_node: true, of_members: true });
        if self.takes_part() {
            self.send_to_members(&Body::Report(self.report().into()));
        }
    }

    pub(super) fn send_to_members(&mut self, body: &Body) {
        let others = self.roster.members.iter().map(|it| it.id).filter(|id| *id != self.id());
        others.collect::<Vec<_>>().into_iter().for_each(|id| self.send(id, body.clone()));
    }

    pub(crate) fn send(&mut self, to: u64, body: Body) {
        if let Some(address) = self.address_of(to) {
            self.send_to(address.clone(), to, body);
        }
    }

    pub(crate) fn send_to(&mut self, address: String, to: u64, body: Body) {
        let envelope = Envelope {
            cluster: self.roster.cluster,
            from: self.id(),
            to,
            address: self.config.address.clone(),
            run: self.config.run,
            writes_at_start: self.writes_at_start,
            writes: self.log().files.writes,
            format: self.config.format,
            group: self.config.group.into(),
            clock_ns: self.config.archive.folder().timeline().now_ns(),
            body: Some(body),
        };
        self.output.envelopes.push((address, envelope));
    }

    /// Returns the newest format that this program notes in the roster of this node. The roster of
    /// group 0 decides for the whole cluster, so those of further groups keep their first format.
    pub(crate) fn usual_format(&self) -> u32 {
        let format = self.config.format;
        if self.config.group == 0 { format } else { format.min(OWNERS_VERSION.into()) }
    }

    /// Returns true if this host needs an entry to write before it counts as upgraded.
    pub(super) fn awaits_first_write(&self) -> bool {
        self.roster.format < self.usual_format() && self.stored_format_of(self.id()) == 0
    }

    /// Returns the format that a member is known to have written, or 0.
    pub(crate) fn stored_format_of(&self, id: u64) -> u32 {
        if id != self.id() {
            return self.peers.get(&id).map_or(0, |peer| peer.stored_format);
        }
        if self.log().files.writes > self.writes_at_start { self.config.format } else { 0 }
    }
}

//! How the leader decides which hosts lead the partitions.
//!
//! A layout never changes. It ends on all its hosts together, and the next one begins when all
//! entries are committed. For the shards, that is like a restart of a single host. Without
//! `ringway cluster balance`, the leader is the only host of its layouts.

use super::Node;
use super::cuts::Cuts;
use super::sharers::Sharer;
use super::standby::State;
use super::topics::Bound;
use crate::limits::{DOUBT_TICKS, LAST_REPLY_TICKS, LAYOUT_TICKS, PARTING_TICKS, RETURN_TICKS};
use crate::wire::{Body, Layout, Leader, Report};
use ringway_protocol::limits::SHARDS_MAX;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// What only the leader knows about layouts.
#[derive(Debug, Default)]
pub struct Layouts {
    /// The hosts of the current layout; empty if there is none.
    pub sharers: Vec<Sharer>,
    /// The tick before which a member that has failed gets no partitions.
    pub returns_at: BTreeMap<u64, u64>,
    count: u64,
    began_at: u64,
    /// The tick at which the shards stop.
    ends_at: Option<u64>,
    /// Since when the next layout waits for a member.
    pub waits_since: Option<u64>,
    /// While Raft groups move: the id of the host that should lead each of them.
    pub wishes: Vec<u64>,
    /// Whether they have to be spread evenly, on request or after replicas have moved.
    pub evens_out: bool,
    /// Since when each of those that have no leader that could serve has had none.
    pub leaderless: BTreeMap<u8, u64>,
    /// Whether their states may have changed since the leader last looked.
    pub has_news: bool,
    pub cuts: Cuts,
    pub bound: Bound,
}

impl Layouts {
    pub fn forget(&mut self) {
        *self = Self { count: self.count, ..Self::default() };
    }
}

impl Node {
    /// Begins a layout if there is none, and the standby has the whole log.
    pub(super) fn lay_out(&mut self, index: u64) {
        let is_free = self.known.layout.is_none() && self.handover.is_none();
        if !(self.is_leader() && is_free && index == self.log().last()) {
            return;
        }
        // A host that has just failed still counts as reachable, but does not get the last entry.
        let hosts = self.choose(|id| self.copied_by(id) >= index);
        let since = *self.layouts.waits_since.get_or_insert(self.now);
        if self.now < since + PARTING_TICKS && hosts.len() < self.choose(|_| true).len() {
            return;
        }
        if hosts.len() > 1 {
            // They need the commit index now, not with the next heartbeat.
            self.core.ping();
            self.run_core();
        }
        self.begin_layout(Layout { index, hosts, ..Layout::default() });
    }

    /// Gives a layout its id, and announces it.
    pub(super) fn begin_layout(&mut self, layout: Layout) {
        self.layouts.count += 1;
        self.layouts.bound = Bound::default();
        (self.layouts.began_at, self.layouts.waits_since) = (self.now, None);
        self.layouts.sharers = layout.hosts.iter().map(|host| Sharer::new(host.id)).collect();
        let (term, number) = (self.core.raft.term, self.layouts.count);
        self.known.layout = Some(Layout { term, number, ..layout });
        self.announce();
    }

    /// Ends the layout if one of its hosts has failed, or if a better one is possible.
    pub(super) fn watch_layout(&mut self) {
        if !self.is_leader() {
            return;
        }
        for voter in self.roster.voters().filter(|_| self.roster.is_balanced) {
            if !self.is_reachable(voter.id) || self.is_split() && !self.has_good_disk(voter.id) {
                self.layouts.returns_at.insert(voter.id, self.now + RETURN_TICKS);
            }
        }
        self.layouts.returns_at.retain(|_, at| *at > self.now);
        // Reports are news too, so a layout that is calm needs few further looks.
        let is_calm = self.layouts.leaderless.is_empty() && self.layouts.cuts.pause == 0;
        self.layouts.has_news |= !is_calm || self.is_survey_due();
        let is_silent = |it: &Sharer| it.heard_at.is_none_or(|at| self.now >= at + DOUBT_TICKS);
        let is_doubted = self.layouts.sharers.iter().any(is_silent);
        self.known.layout.iter_mut().for_each(|layout| layout.is_doubted = is_doubted);
        let hosts = self.known.layout.iter().flat_map(|layout| &layout.hosts[1..]);
        let failed: Vec<_> = hosts.filter_map(|it| Some((it.id, self.fault_of(it)?))).collect();
        failed.into_iter().for_each(|(id, why)| self.lose(id, why));
        if self.roster.split.is_none() && self.could_be_better() {
            // The answer to the request that has caused this can leave first.
            self.end_layout(self.now + PARTING_TICKS);
        }
        if self.roster.is_balanced || self.is_split() || self.layouts.sharers.len() > 1 {
            self.announce();
            self.send_receipts(!self.is_split());
        }
    }

    /// Ends the layout, because it cannot continue with a host.
    pub(super) fn lose(&mut self, id: u64, why: &str) {
        // While it ends, all hosts lose each other.
        if self.layouts.ends_at.is_none_or(|at| at > self.now) {
            let address = self.address_of(id).cloned().unwrap_or_default();
            log::warn!("other hosts will lead the partitions of {address}: {why}");
            self.layouts.returns_at.insert(id, self.now + RETURN_TICKS);
            self.end_layout(self.now);
        }
    }

    /// Lets the shards of the layout stop at this tick at the latest.
    pub(super) fn end_layout(&mut self, at: u64) {
        if !self.layouts.sharers.is_empty() {
            self.layouts.ends_at = Some(self.layouts.ends_at.map_or(at, |it| it.min(at)));
        }
    }

    /// Stops the shards of a layout that ends. They have a moment for their last answers.
    pub(super) fn end_layout_if_due(&mut self) {
        let Some(at) = self.layouts.ends_at.filter(|at| *at <= self.now) else { return };
        let have_ended = self.leading.iter().flat_map(|it| &it.shards).all(|it| it.has_ended());
        let sharers = &self.layouts.sharers;
        let is_well = |it: &Sharer| {
            let is_heard = it.heard_at.is_some_and(|at| self.now < at + LAYOUT_TICKS / 2);
            is_heard && self.is_reachable(it.id)
        };
        let is_owed = sharers.iter().any(|it| it.is_answering) && sharers.iter().all(is_well);
        if have_ended || self.now >= at + if is_owed { LAST_REPLY_TICKS } else { PARTING_TICKS } {
            (self.known.layout, self.layouts.ends_at) = (None, None);
            self.layouts.sharers.clear();
        } else if let Some(layout) = self.known.layout.as_mut().filter(|it| !it.is_ending) {
            layout.is_ending = true;
            self.announce();
        }
        self.check_layout();
    }

    fn announce(&mut self) {
        let Some(layout) = self.known.layout.clone() else { return };
        self.send_to_members(&Body::Layout(layout));
    }

    fn fault_of(&self, host: &Leader) -> Option<&'static str> {
        let sharer = self.layouts.sharers.iter().find(|sharer| sharer.id == host.id)?;
        let heard_at = sharer.heard_at.unwrap_or(self.layouts.began_at + LAYOUT_TICKS);
        let is_silent = self.now >= heard_at + LAYOUT_TICKS;
        if is_silent || !self.is_reachable(host.id) || self.run_of(host.id) != host.run {
            return Some("it does not answer");
        }
        // The groups of a split cluster leave such a host by themselves, if another one is better.
        let is_unfit = !self.may_lead(host.id) && !self.is_split();
        is_unfit.then_some("it leaves, or its disk is full or stalled")
    }

    fn could_be_better(&self) -> bool {
        let (sharers, standby) = (&self.layouts.sharers, &self.standby);
        if !self.roster.is_balanced {
            // A new layout also uses up a standby that is not needed any more.
            let is_on_its_way = matches!(standby.state, State::Following { .. });
            return standby.is_ready() || (sharers.len() > 1 && !is_on_its_way);
        }
        let next = self.choose(|id| self.has_caught_up(id));
        let stays = |sharer: &Sharer| next.iter().any(|host| host.id == sharer.id);
        standby.is_ready() && next.len() > sharers.len() && sharers.iter().all(stays)
    }

    /// Returns this host, and the members that can lead beside it and have a property.
    fn choose(&self, fits: impl Fn(u64) -> bool) -> Vec<Leader> {
        self.hosts_together(self.roster.members.iter().map(|it| it.id).filter(|&id| {
            let is_fit =
                self.roster.is_balanced && self.report_of(id).is_ready && self.may_lead(id);
            is_fit && fits(id) && !self.layouts.returns_at.contains_key(&id)
        }))
    }

    /// Returns this host, and those of some members that can form a plane with all earlier ones.
    pub(super) fn hosts_together(&self, members: impl Iterator<Item = u64>) -> Vec<Leader> {
        let mut chosen = vec![(self.id(), self.report_of(self.id()))];
        for id in members.filter(|id| *id != self.id()) {
            let report = self.report_of(id);
            let gets_on = |(other, its): &(u64, Cow<'_, Report>)| {
                // During an upgrade, a group may be stored only by hosts of the other version.
                let is_alike = its.handoffs == report.handoffs
                    && (its.version == report.version || !self.roster.placements().is_empty());
                is_alike && its.hears.contains(&id) && report.hears.contains(other)
            };
            let shards = chosen.iter().map(|(_, it)| it).chain([&report]).map(|it| it.shards.len());
            let has_room = shards.sum::<usize>() <= SHARDS_MAX
                && chosen.len() < self.roster.partitions as usize;
            if has_room && chosen.iter().all(gets_on) {
                chosen.push((id, report));
            }
        }
        let leader = |(id, report): (u64, Cow<'_, Report>)| {
            let address = self.address_of(id).cloned().unwrap_or_default();
            let (shards, clients) = (report.shards.clone(), report.clients.clone());
            Leader { id, run: self.run_of(id), address, shards, clients }
        };
        chosen.into_iter().map(leader).collect()
    }
}

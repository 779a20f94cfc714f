//! How the leader begins and ends a layout, which says which hosts lead the partitions.
//!
//! A layout never changes. It ends on all its hosts together, and the next one begins when all
//! entries are committed. The coordinator chooses its hosts.

use super::Node;
use super::sharers::Sharer;
use crate::limits::{LAST_REPLY_TICKS, LAYOUT_TICKS, PARTING_TICKS};
use crate::wire::{Body, Layout, Leader};

/// What only the leader knows about layouts.
#[derive(Debug, Default)]
pub struct Layouts {
    /// The hosts of the current layout; empty if there is none.
    pub sharers: Vec<Sharer>,
    /// The id of a host with which one of them cannot continue.
    pub lost: Option<u64>,
    count: u64,
    /// The tick at which the shards stop.
    ends_at: Option<u64>,
}

impl Layouts {
    pub fn forget(&mut self) {
        *self = Self { count: self.count, ..Self::default() };
    }
}

impl Node {
    /// Returns true if this node can begin a layout with a standby that has this last entry.
    pub(crate) fn may_lay_out(&self, index: u64) -> bool {
        let is_free = self.known.layout.is_none() && self.handover.is_none();
        self.is_leader() && is_free && index == self.log().last()
    }

    pub(crate) fn as_host_of_layout(&self, id: u64) -> Leader {
        let (report, address) = (self.report_of(id), self.address_of(id).cloned());
        let (shards, clients) = (report.shards.clone(), report.clients.clone());
        Leader { id, run: self.run_of(id), address: address.unwrap_or_default(), shards, clients }
    }

    /// Gives a layout its id, and announces it.
    pub(crate) fn begin_layout(&mut self, layout: Layout) {
        let sharers = layout.hosts.iter().map(|host| Sharer::new(host.id, self.now)).collect();
        let (term, number) = (self.core.raft.term, self.layouts.count + 1);
        self.layouts = Layouts { sharers, count: number, ..Layouts::default() };
        self.known.layout = Some(Layout { term, number, ..layout });
        self.announce();
    }

    /// Sets whether a host of the layout has been silent for a moment.
    pub(crate) fn doubt_layout(&mut self, is_doubted: bool) {
        self.known.layout.iter_mut().for_each(|layout| layout.is_doubted = is_doubted);
    }

    /// Tells the other hosts that the layout goes on.
    pub(crate) fn repeat_layout(&mut self) {
        if self.roster.is_balanced || self.is_split() || self.layouts.sharers.len() > 1 {
            self.announce();
            self.send_receipts(!self.is_split());
        }
    }

    /// Returns true if this node leads a layout whose shards have not been told to stop.
    pub(crate) fn is_layout_lasting(&self) -> bool {
        !self.layouts.sharers.is_empty() && self.layouts.ends_at.is_none_or(|at| at > self.now)
    }

    /// Lets the shards of the layout stop at this tick at the latest.
    pub(crate) fn end_layout(&mut self, at: u64) {
        if !self.layouts.sharers.is_empty() {
            self.layouts.ends_at = Some(self.layouts.ends_at.map_or(at, |it| it.min(at)));
        }
    }

    /// Stops the shards of a layout that ends. They have a moment for their last answers.
    pub(crate) fn end_layout_if_due(&mut self) {
        let Some(at) = self.layouts.ends_at.filter(|at| *at <= self.now) else { return };
        let have_ended = self.leading.iter().flat_map(|it| &it.shards).all(|it| it.has_ended());
        let sharers = &self.layouts.sharers;
        let is_well = |it: &Sharer| {
            let is_heard = it.heard_at.is_some_and(|at| self.now < at + LAYOUT_TICKS / 2);
            is_heard && self.is_reachable(it.id)
        };
        let is_owed = sharers.iter().any(|it| it.is_answering) && sharers.iter().all(is_well);
        let is_late = self.now >= at + if is_owed { LAST_REPLY_TICKS } else { PARTING_TICKS };
        let have_parted = sharers.iter().all(|it| it.has_parted || !self.is_reachable(it.id));
        // An offer that no layout uses has no clients.
        if have_ended || have_parted && !is_owed || is_late || self.is_offering() {
            // The next layout needs new offers of the other hosts, so it cannot tell them of this.
            if let Some(layout) = self.known.layout.take().filter(|it| !it.leads.is_empty()) {
                let over = Layout { is_ending: true, is_over: true, ..layout };
                self.send_to_members(&Body::Layout(over));
            }
            self.layouts.ends_at = None;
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
}

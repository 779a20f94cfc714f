//! How a host begins a layout of several Raft groups.
//!
//! Its shards take the offers of its groups, and sum up their queues. When a majority has confirmed
//! each offer, the host sends that [summary](crate::summary) to the others. It serves when it has
//! those of all.

use super::{Node, Order};
use crate::limits::LAYOUT_TICKS;
use crate::offers::Gathering;
use crate::wire::{Body, Facts, LayoutId};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::task::Waker;

/// The summaries of a layout.
#[derive(Debug, Default)]
pub struct Summaries {
    /// That of this host, until it may be sent.
    unconfirmed: Option<Bytes>,
    /// By the id of the host.
    all: BTreeMap<u64, Bytes>,
    /// When this host first sent its own.
    sent_at: u64,
    has_begun: bool,
}

impl Node {
    /// Takes the next step towards serving in the known layout.
    pub(super) fn gather(&mut self, waker: &Waker) {
        let layout = self.known.layout.as_ref().filter(|it| !it.leads.is_empty());
        let Some((layout, here)) = layout.zip(self.place()) else { return };
        if self.leading.as_ref().is_some_and(|leading| leading.summaries.has_begun) {
            return;
        }
        let is_confirmed = |(group, offer): (u8, LayoutId)| {
            let report = self.groups.states.get(&group).map(|state| state.report);
            report.is_some_and(|it| (it.term, it.offer) == offer && it.is_confirmed)
        };
        let (are_confirmed, hosts) = (layout.groups_of(here).all(is_confirmed), layout.hosts.len());
        let (id, layout) = (self.id(), layout.clone());
        let Some(summaries) = self.leading.as_mut().map(|it| &mut it.summaries) else {
            if self.stopped_at.is_none()
                && let Some((here, proposers)) = self.connect_shards(&layout, waker)
            {
                let gathering = Gathering { layout, here, proposers, roster: self.roster.clone() };
                self.output.orders.push(Order::Gather(Box::new(gathering)));
            }
            return;
        };
        let own = summaries.unconfirmed.take_if(|_| are_confirmed);
        let is_new = own.is_some();
        summaries.all.extend(own.map(|own| (id, own)));
        if summaries.all.len() == hosts && !std::mem::replace(&mut summaries.has_begun, true) {
            self.output.orders.push(Order::Begin(summaries.all.values().cloned().collect()));
        }
        if is_new {
            summaries.sent_at = self.now;
            layout.hosts.iter().for_each(|host| self.send_facts(host.id));
        }
    }

    /// Notes the summary of this host's shards.
    pub(super) fn gathered(&mut self, layout: LayoutId, summary: Bytes) {
        if let Some(leading) = self.leading.as_mut().filter(|_| layout == self.known.begun) {
            leading.summaries.unconfirmed = Some(summary);
        }
    }

    pub(super) fn receive_facts(&mut self, from: u64, facts: Facts) {
        let layout = self.known.layout.as_ref().filter(|it| it.id() == (facts.term, facts.number));
        let is_host = layout.is_some_and(|it| it.hosts.iter().any(|host| host.id == from));
        let is_begun = is_host && self.known.begun == (facts.term, facts.number);
        if let Some(leading) = self.leading.as_mut().filter(|_| is_begun) {
            leading.summaries.all.insert(from, facts.summary);
            facts.is_asking.then(|| self.send_facts(from));
        }
    }

    /// Asks again for the summaries that are missing, or gives the layout up.
    pub(super) fn repeat_facts(&mut self) {
        let Some((leading, layout)) = self.leading.as_ref().zip(self.known.layout.as_ref()) else {
            return;
        };
        let Summaries { all, sent_at, .. } = &leading.summaries;
        let hosts =
            layout.hosts.iter().map(|host| host.id).filter(|_| all.contains_key(&self.id()));
        let is_late = self.now - sent_at > 2 * LAYOUT_TICKS;
        for missing in Vec::from_iter(hosts.filter(|id| !all.contains_key(id))) {
            if is_late { self.lost(self.known.begun, missing) } else { self.send_facts(missing) }
        }
    }

    fn send_facts(&mut self, to: u64) {
        let Some(all) = self.leading.as_ref().map(|leading| &leading.summaries.all) else { return };
        if let Some(summary) = all.get(&self.id()).filter(|_| to != self.id()).cloned() {
            let ((term, number), is_asking) = (self.known.begun, !all.contains_key(&to));
            self.send(to, Body::Facts(Facts { term, number, summary, is_asking }));
        }
    }
}

//! How a host begins a layout of several Raft groups.
//!
//! Its shards take the offers of its groups, and sum up their queues. When a majority has confirmed
//! each offer, the host sends that [summary](crate::summary) to the others. It serves when it has
//! those of all.

use super::health::is_linked;
use super::hosting::Hosting;
use crate::limits::{GATHERING_TICKS, LAYOUT_TICKS};
use crate::node::{Node, Order};
use crate::offers::Gathering;
use crate::wire::{Body, Facts, LayoutId};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::task::Waker;

/// The summaries of a layout.
#[derive(Debug, Default)]
pub struct Summaries {
    layout: LayoutId,
    /// That of this host, until it may be sent.
    unconfirmed: Option<Bytes>,
    /// By the id of the host.
    all: BTreeMap<u64, Bytes>,
    /// When this host first sent its own.
    sent_at: u64,
    has_begun: bool,
}

impl Summaries {
    /// Takes the next step towards serving in the known layout.
    pub fn gather(&mut self, node: &mut Node, hosting: &Hosting, waker: &Waker) {
        let layout = node.layout().filter(|it| !it.leads.is_empty());
        let Some((layout, here)) = layout.zip(node.place()) else { return };
        if self.are_current(node) && self.has_begun {
            return;
        }
        let layout = layout.clone();
        if node.led_layout().is_none() {
            if !node.is_stopping()
                && let Some((here, proposers)) = node.connect_shards(&layout, waker)
            {
                *self = Self { layout: layout.id(), ..Self::default() };
                let gathering =
                    Gathering { layout, here, proposers, roster: node.roster().clone() };
                node.output().orders.push(Order::Gather(Box::new(gathering)));
            }
            return;
        }
        let are_confirmed =
            layout.groups_of(here).all(|(of, offer)| hosting.is_confirmed(of, offer));
        if let Some(own) = self.unconfirmed.take_if(|_| are_confirmed) {
            self.all.insert(node.id(), own);
            self.sent_at = node.now();
            layout.hosts.iter().for_each(|host| self.send_facts(node, host.id));
        }
        if self.all.len() == layout.hosts.len() {
            self.has_begun = true;
            node.output().orders.push(Order::Begin(self.all.values().cloned().collect()));
        }
    }

    /// Notes the summary of this host's shards.
    pub fn gathered(&mut self, layout: LayoutId, summary: Bytes) {
        if layout == self.layout {
            self.unconfirmed = Some(summary);
        }
    }

    pub fn receive_facts(&mut self, node: &mut Node, from: u64, facts: Facts) {
        let layout = node.layout().filter(|it| it.id() == (facts.term, facts.number));
        let is_host = layout.is_some_and(|it| it.hosts.iter().any(|host| host.id == from));
        if is_host && self.are_current(node) && self.layout == (facts.term, facts.number) {
            self.all.insert(from, facts.summary);
            facts.is_asking.then(|| self.send_facts(node, from));
        }
    }

    /// Asks again for the summaries that are missing, or gives the layout up.
    pub fn repeat_facts(&self, node: &mut Node) {
        let has_sent = self.are_current(node) && self.all.contains_key(&node.id());
        let Some(layout) = node.layout().filter(|_| has_sent) else { return };
        let hosts = layout.hosts.iter().map(|host| host.id);
        let waited = node.now() - self.sent_at;
        for missing in Vec::from_iter(hosts.filter(|id| !self.all.contains_key(id))) {
            // A host that answers is busy with its queues, and a new layout would only delay it.
            let is_late =
                waited > if is_linked(node, missing) { GATHERING_TICKS } else { 2 * LAYOUT_TICKS };
            if is_late { node.lost(self.layout, missing) } else { self.send_facts(node, missing) }
        }
    }

    fn are_current(&self, node: &Node) -> bool {
        node.led_layout() == Some(self.layout)
    }

    fn send_facts(&self, node: &mut Node, to: u64) {
        if let Some(summary) = self.all.get(&node.id()).filter(|_| to != node.id()).cloned() {
            let ((term, number), is_asking) = (self.layout, !self.all.contains_key(&to));
            node.send(to, Body::Facts(Facts { term, number, summary, is_asking }));
        }
    }
}

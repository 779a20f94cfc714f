//! What the clients have learned from replies, so that most requests name something that exists.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringway_protocol::{BlobId, Code, GroupId, LeaseId, QueueId, Reply, SubscriptionId};
use serde_json::Value;

use crate::Operation;

/// The most leases, subscriptions and other things of each kind that are remembered.
const REMEMBERED_MAX: usize = 32;
const HELD_MAX: usize = 4_096;

/// A request that was sent.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub operation: Operation,
    pub queue: Target,
    pub is_answered: bool,
}

/// A queue, by the name under which it was found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub name: &'static str,
    pub id: QueueId,
}

/// A message that was delivered under a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub queue: Target,
    pub lease: LeaseId,
    pub index: u32,
    /// The number of messages of the lease.
    pub count: u32,
    pub sequence: u64,
    pub deliveries: u32,
    /// Whether it is a step of a workflow whose result has to be a list.
    pub needs_list: bool,
}

#[derive(Default, Debug)]
pub(crate) struct Known {
    pub requests: u64,
    pub queues: BTreeMap<&'static str, QueueId>,
    /// The queues of workflows that have a definition.
    pub defined: BTreeSet<QueueId>,
    /// The revisions of the settings of SQS.
    pub revisions: BTreeMap<QueueId, u64>,
    pub groups: BTreeMap<QueueId, VecDeque<GroupId>>,
    /// The messages that no request has settled yet, oldest first.
    pub held: VecDeque<Held>,
    pub subscriptions: VecDeque<(Target, SubscriptionId)>,
    pub blobs: VecDeque<(Target, BlobId, u64)>,
    pub sequences: VecDeque<u64>,
    /// The ids of the further parts of spread queues, which only some replies show.
    pub parts: VecDeque<QueueId>,
    /// Ids of jobs and instances, and cursors of lists.
    pub ids: VecDeque<String>,
}

/// Returns true if a message is a step whose name begins with `list`, which others fan out over.
pub(crate) fn needs_list(record: &ringway_protocol::Record<'_>) -> bool {
    record.header("wants") == Some(b"list")
}

impl Known {
    pub fn learn(&mut self, sent: &Sent, reply: &Reply<'_>) {
        let target = sent.queue;
        match *reply {
            Reply::Declared { queue, .. } | Reply::Opened { queue } => {
                self.queues.insert(target.name, queue);
            }
            Reply::Refused { code: Code::NoSuchQueue, .. } => {
                self.queues.retain(|_, id| *id != target.id);
            }
            Reply::Refused { code: Code::NoSuchGroup, .. } => {
                self.groups.entry(target.id).or_default().pop_front();
            }
            Reply::Group { group, .. } => {
                remember(self.groups.entry(target.id).or_default(), group)
            }
            Reply::Put(receipt) => remember(&mut self.sequences, receipt.first_sequence),
            Reply::Subscribed { subscription } => {
                remember(&mut self.subscriptions, (target, subscription));
            }
            Reply::Uploaded { blob, length } => remember(&mut self.blobs, (target, blob, length)),
            Reply::Delivery(delivery) if delivery.lease != LeaseId::NONE => {
                let runs = delivery.runs().flat_map(|run| {
                    (run.first_sequence..).take(run.count as usize).map(move |it| (it, run))
                });
                let records = delivery.records.iter().flat_map(|records| records.iter());
                for (index, ((sequence, run), record)) in (0..).zip(runs.zip(records)) {
                    self.held.push_back(Held {
                        queue: target,
                        lease: delivery.lease,
                        index,
                        count: delivery.count(),
                        sequence,
                        deliveries: run.deliveries,
                        needs_list: needs_list(&record),
                    });
                    let id = record.id().map(|id| String::from_utf8_lossy(id).into());
                    id.into_iter().for_each(|id| remember(&mut self.ids, id));
                }
                self.held.drain(..self.held.len().saturating_sub(HELD_MAX));
            }
            Reply::Workflow(_) if sent.operation == Operation::Workflow("define") => {
                self.defined.insert(target.id);
            }
            Reply::Control(json) => {
                self.learn_json(sent, &serde_json::from_str(json).expect("a reply is JSON"));
            }
            _ => {}
        }
    }

    fn learn_json(&mut self, sent: &Sent, reply: &Value) {
        if let (Operation::Control("declare"), Some(id)) = (sent.operation, reply["queue"].as_u64())
        {
            self.queues.insert(sent.queue.name, QueueId(id));
        }
        let revision = reply["settings"]["revision"].as_u64();
        self.revisions.extend(revision.map(|it| (sent.queue.id, it)));
        let parts = reply["parts"].as_array().into_iter().flatten().filter_map(Value::as_u64);
        parts.for_each(|part| remember(&mut self.parts, QueueId(part)));
        let texts = [&reply["next"], &reply["jobs"][0]["id"], &reply["last"]["id"]];
        texts.iter().filter_map(|it| it.as_str()).for_each(|it| remember(&mut self.ids, it.into()));
    }
}

fn remember<T>(all: &mut VecDeque<T>, one: T) {
    all.drain(..all.len().saturating_sub(REMEMBERED_MAX));
    all.push_back(one);
}

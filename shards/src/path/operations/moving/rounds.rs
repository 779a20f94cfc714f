//! Carries out one round of a move: finds its sources, and leases the next portion.

use ringway_protocol::bytes::{Reader, text};
use ringway_protocol::limits::MOVE_MESSAGES_MAX;
use ringway_protocol::{Code, LeaseId, Permission, QueueId};
use ringway_requests::moves::{Filter, Plan, Portion, Source, Spans};
use ringway_requests::words::{from_json, to_json};

use super::carrier::{Carrier, Leased, Repeatable, Target, find, open, remove};
use crate::origin::UserId;
use crate::path::operations::Operation;
use crate::path::operations::among::{HOLDERS, PORTION};
use crate::queue::Round;

/// Returns false if a source or the target is in a Raft group that is absent. It would seem empty
/// or deleted.
pub(super) async fn is_served(operation: &Operation, round: &Round) -> bool {
    let partitions = operation.with(|runner| runner.partitions());
    let names = round.plan.sources.iter().map(|it| it.name.as_deref());
    let names = names.chain(round.order.to.as_deref().map(Some));
    for name in names.filter(|_| partitions.check_whole().is_err()) {
        let mut all = parts(operation, round.owner, name).await;
        all.extend(name.map(|name| partitions.id_named(name)));
        if partitions.check_served(&all).is_err() {
            return false;
        }
    }
    true
}

/// Notes which sequences all sources have now. Later messages do not move.
pub(super) async fn survey(operation: &Operation, round: &mut Round) {
    let Round { owner, order, plan, .. } = round;
    if let Some(origin) = order.to.as_ref().filter(|_| plan.filter.job.is_some()) {
        add_holders(operation, origin, plan).await;
    }
    for source in &mut plan.sources {
        for part in parts(operation, *owner, source.name.as_deref()).await {
            let reply = ask(operation, part, "").await.unwrap_or_default();
            let mut spans: Spans = from_json(&String::from_utf8_lossy(&reply)).unwrap_or_default();
            plan.filter.narrow(&mut spans);
            source.parts.push(spans);
        }
    }
    plan.is_surveyed = true;
}

/// Adds each queue that has got dead letters of `origin`, to be searched after the usual places.
async fn add_holders(operation: &Operation, origin: &String, plan: &mut Plan) {
    let former = plan.filter.former_names.iter().map(|it| &it.name);
    let names = plan.filter.job.iter().map(|job| &job.id).chain(former).chain([origin]);
    let (names, usual) = (to_json(&Vec::from_iter(names)), plan.sources.len());
    operation.with(|runner| {
        for shard in 0..runner.partitions().shards() {
            runner.ask((shard, 0), HOLDERS, |out| out.extend_from_slice(names.as_bytes()));
        }
    });
    let replies = operation.replies(|_, reply| {
        let holders = from_json::<Vec<String>>(&String::from_utf8_lossy(reply.frame.body));
        plan.add_places(origin, &holders.unwrap_or_default());
    });
    replies.await;
    plan.sources.rotate_left(usual);
}

/// Stores the plan of a task in the middle of a round.
pub(super) fn note_plan(operation: &Operation, owner: QueueId, task: &str, plan: &Plan) {
    operation.with(|runner| runner.performer.stores.of(owner).note_plan(owner, task, plan));
}

/// Moves the next portion of a plan that is not complete.
pub(super) async fn run(operation: &Operation, round: &mut Round) {
    // Otherwise a crash could undo a dead letter that its next queue has already.
    operation.committed().await;
    let Source { name, parts: left, .. } = round.plan.next_source();
    let name = name.clone();
    let at = left.iter().position(|it| !it.is_empty()).expect("the source is not complete");
    match parts(operation, round.owner, name.as_deref()).await.get(at) {
        Some(from) if round.plan.carried.is_empty() => carry(operation, round, *from, at).await,
        Some(from) => settle_carried(operation, round, *from).await,
        None => {
            round.plan.next_source().parts[at].clear();
            round.moved = count(&std::mem::take(&mut round.plan.carried));
        }
    }
}

fn count(spans: &Spans) -> u32 {
    spans.iter().map(|span| (span.end - span.start) as u32).sum()
}

/// Ends a round that a crash has interrupted after its puts. The source may have settled them.
async fn settle_carried(operation: &Operation, round: &mut Round, from: QueueId) {
    let wanted = to_json(&Portion {
        filter: Filter { group: round.plan.filter.group, ..Filter::default() },
        spans: round.plan.carried.clone(),
        limit: MOVE_MESSAGES_MAX,
        ..Portion::default()
    });
    let rest = match ask(operation, from, &wanted).await {
        Ok(reply) => {
            let (leased, rest) = read_portion(from, &reply).expect("shards speak one protocol");
            let user = operation.with(|runner| runner.performer.gate.user_named(None));
            let mut carrier = Carrier::new(operation, Target::Nowhere, user, false);
            carrier.carry(&leased).await;
            carrier.settle(&leased).await;
            rest.spans
        }
        Err(Some(Code::NoSuchQueue | Code::NoSuchGroup)) => Spans::new(),
        Err(_) => return round.has_failed = true,
    };
    round.moved = count(&round.plan.carried) - count(&rest);
    round.plan.carried = rest;
}

/// Moves the next portion of the part with the index `at` of the next source.
async fn carry(operation: &Operation, round: &mut Round, from: QueueId, at: usize) {
    let Source { name, died_in, died_ms, parts } = round.plan.next_source().clone();
    let Round { owner, order, plan, limit, .. } = round;
    let wanted = to_json(&Portion {
        filter: Filter { died_in: died_in.clone(), died_ms, ..plan.filter.clone() },
        spans: parts[at].clone(),
        limit: *limit,
        held: plan.held.clone(),
        ..Portion::default()
    });
    let (mut leased, rest) = match ask(operation, from, &wanted).await {
        Ok(reply) => read_portion(from, &reply).expect("shards speak one protocol"),
        Err(Some(Code::NoSuchQueue | Code::NoSuchGroup)) => {
            return plan.next_source().parts[at].clear();
        }
        Err(_) => {
            // The shard has no free lease, or cannot read the messages. They stay.
            round.has_failed = true;
            return;
        }
    };
    if died_in.is_some() {
        (leased.base, leased.died_in) = (Some(*owner), died_in.clone());
    }
    let user = operation.with(|runner| runner.performer.gate.user_named(plan.user.as_deref()));
    // The dead letters of a queue belong to it, wherever they are.
    let foreign = name.iter().filter(|_| died_in.is_none());
    let target = match &order.to {
        _ if plan.deletes => Target::Nowhere,
        to if !foreign.clone().chain(to).all(|it| may_administer(operation, user, it)) => {
            Target::Missing
        }
        Some(to) => {
            let found = match plan.target {
                None => open(operation, to).await,
                Some(known) => find(operation, to).await.filter(|it| *it == known),
            };
            plan.target = plan.target.or(found);
            found.map_or(Target::Missing, Target::Queue)
        }
        None => Target::Origins(&order.origins),
    };
    let mut carrier = Carrier::new(operation, target, user, plan.redrive);
    carrier.repeatable = (!order.id.is_empty() && plan.filter.job.is_none()).then(|| Repeatable {
        source: format!("{}/{:x}/{}", order.id, from.0, plan.filter.group),
        sequences: rest.leased.iter().cloned().flatten().collect(),
        left: parts[at].clone(),
    });
    carrier.closed.clone_from(&plan.closed);
    carrier.origins = std::mem::take(&mut plan.origins);
    let (mut moved, refused) = carrier.carry(&leased).await;
    plan.origins = std::mem::take(&mut carrier.origins);
    // Another partition could commit the end of the lease before this one has the new count.
    if moved > 0 && carrier.repeatable.is_some() && from.partition() != owner.partition() {
        plan.carried = carrier.stored_sequences();
        note_plan(operation, *owner, &order.id, plan);
        plan.carried.clear();
    }
    carrier.settle(&leased).await;
    if let Some(sequence) = rest.found.filter(|_| moved > 0 || plan.deletes) {
        // The dead letter of a job leaves the other groups as well.
        moved = moved.max(remove(operation, from, sequence).await);
    }
    let waits = plan.patience > 0 && carrier.closed != plan.closed;
    plan.patience -= u8::from(waits);
    (round.moved, round.is_put_off) = (moved, waits || carrier.is_put_off);
    // Otherwise the next round finds the remaining messages again.
    if !round.is_put_off {
        plan.next_source().parts[at] = rest.spans;
        (plan.closed, round.refused) = (carrier.closed, refused);
        plan.has_missed |= rest.has_missed;
        (plan.held, plan.held_back) = (rest.held, plan.held_back + rest.held_back);
        carrier.refused_keys.into_iter().for_each(|key| plan.held.insert(key));
    }
}

fn may_administer(operation: &Operation, user: UserId, name: &str) -> bool {
    operation.with(|runner| runner.performer.gate.may(user, Permission::Administer, name))
}

/// Returns the parts of the queue with this name, or without one of the `owner`.
async fn parts(operation: &Operation, owner: QueueId, name: Option<&str>) -> Vec<QueueId> {
    let queue = if let Some(name) = name { find(operation, name).await } else { Some(owner) };
    queue.map_or(Vec::new(), |it| operation.with(|runner| runner.performer.spreads.parts(it)))
}

async fn ask(operation: &Operation, queue: QueueId, json: &str) -> Result<Vec<u8>, Option<Code>> {
    let shard = operation.with(|runner| runner.shard_of(queue));
    let body = |out: &mut Vec<u8>| out.extend(queue.0.to_le_bytes().iter().chain(json.as_bytes()));
    let reply = operation.ask(shard, PORTION, body, |_, reply| match reply.frame.header.code {
        0 => Ok(reply.frame.body.to_vec()),
        code => Err(Code::from_number(code)),
    });
    reply.await
}

fn read_portion(from: QueueId, reply: &[u8]) -> Option<(Leased, Portion)> {
    let mut reader = Reader::new(reply);
    let (lease, base, length) = (reader.u64().ok()?, reader.u64().ok()?, reader.u64().ok()?);
    let rest = from_json(reader.bytes(length as usize).and_then(text).ok()?).ok()?;
    let (lease, base) = (LeaseId(lease), (base != 0).then_some(QueueId(base)));
    Some((Leased { from, lease, records: reader.rest().to_vec(), base, died_in: None }, rest))
}

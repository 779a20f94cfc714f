//! Carries out the rounds of the moves that queues store as tasks.

use ringway_jobs::moves::{Portion, Spans};
use ringway_jobs::words::{from_json, to_json};
use ringway_protocol::bytes::{Reader, text};
use ringway_protocol::{Code, Kind, LeaseId, Permission, QueueId};

use super::carrier::{Carrier, Leased, Target, open};
use crate::path::operations::among::PORTION;
use crate::path::operations::{Operation, Runner};
use crate::queue::Round;

impl Runner<'_> {
    /// Starts an operation for a round, which reports the result to the round's queue.
    pub fn move_round(&mut self, mut round: Round) {
        // On a full disk the round runs, so that its task ends with refusals, or deletes.
        let is_busy = self.performer.may_put().is_err_and(|it| it.code != Code::ResourceExhausted);
        if is_busy || self.check_room(false).is_err() {
            round.is_put_off = true;
            return self.end_round(round);
        }
        self.spawn((self.no_origin(), Kind::Move), None, |operation| async move {
            if !round.plan.is_surveyed {
                survey(&operation, &mut round).await;
            }
            if !round.plan.is_complete() {
                run(&operation, &mut round).await;
            }
            operation.with(|runner| runner.end_round(round));
        });
    }

    fn end_round(&mut self, round: Round) {
        self.performer.stores.of(round.owner).end_round(round, self.performer.now);
    }
}

/// Notes which sequences all sources have now. Later messages do not move.
async fn survey(operation: &Operation, round: &mut Round) {
    for source in &mut round.plan.sources {
        for part in parts(operation, round.owner, source.name.as_deref()).await {
            let reply = ask(operation, part, "").await.unwrap_or_default();
            let mut spans: Spans = from_json(&String::from_utf8_lossy(&reply)).unwrap_or_default();
            round.plan.filter.narrow(&mut spans);
            source.parts.push(spans);
        }
    }
    round.plan.is_surveyed = true;
}

/// Moves the next portion of a plan that is not complete.
async fn run(operation: &Operation, round: &mut Round) {
    let Round { owner, order, plan, limit, .. } = round;
    // Otherwise a crash could undo a dead letter that its next queue has already.
    operation.committed().await;
    let source = plan.sources.last_mut().expect("the plan is not complete");
    let at = source.parts.iter().position(|it| !it.is_empty()).expect("nor is this source");
    let Some(from) = parts(operation, *owner, source.name.as_deref()).await.get(at).copied() else {
        return source.parts[at].clear();
    };
    let (mut filter, spans) = (plan.filter.clone(), source.parts[at].clone());
    filter.died_in.clone_from(&source.died_in);
    let wanted = to_json(&Portion {
        filter,
        spans,
        limit: *limit,
        has_missed: false,
        held: plan.held.clone(),
    });
    let (leased, rest) = match ask(operation, from, &wanted).await {
        Ok(reply) => read_portion(from, &reply).expect("shards speak one protocol"),
        Err(Some(Code::NoSuchQueue | Code::NoSuchGroup)) => return source.parts[at].clear(),
        Err(_) => {
            // The shard has no free lease, or cannot read the messages. They stay.
            round.has_failed = true;
            return;
        }
    };
    let gate = operation.with(|runner| runner.performer.gate.clone());
    let user = gate.user_named(plan.user.as_deref());
    let target = match &order.to {
        _ if plan.deletes => Target::Nowhere,
        Some(to) if !gate.may(user, Permission::Administer, to) => Target::Missing,
        Some(to) => open(operation, to).await.map_or(Target::Missing, Target::Queue),
        None => Target::Origins(&order.origins),
    };
    let mut carrier = Carrier::new(operation, target, user, plan.redrive);
    carrier.closed.clone_from(&plan.closed);
    let (moved, refused) = carrier.carry(&leased).await;
    let waits = plan.patience > 0 && carrier.closed != plan.closed;
    plan.patience -= u8::from(waits);
    (round.moved, round.is_put_off) = (moved, waits || carrier.is_put_off);
    // Otherwise the next round finds the remaining messages again.
    if !round.is_put_off {
        (source.parts[at], plan.closed, round.refused) = (rest.spans, carrier.closed, refused);
        plan.has_missed |= rest.has_missed;
        plan.held = rest.held;
        carrier.refused_keys.into_iter().for_each(|key| plan.held.insert(key));
    }
}

/// Returns the parts of the queue with this name, or without one of the `owner`.
async fn parts(operation: &Operation, owner: QueueId, name: Option<&str>) -> Vec<QueueId> {
    let queue = if let Some(name) = name { open(operation, name).await } else { Some(owner) };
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
    Some((Leased { from, lease, records: reader.rest().to_vec(), base }, rest))
}

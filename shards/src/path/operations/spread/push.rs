//! Subscribes to spread queues. An operation has a subscription to each part, with a share of the
//! credit, and runs until the client or the connection ends the subscription.
//!
//! The parts push messages to the operation, which passes them on to the connection. The client
//! knows a single id, which leads to the operation. The parts also report their demand, and the
//! operation moves credit and rate to those with messages. An unsubscribe ends the subscriptions to
//! all parts. If the subscription to one part ends by itself, the operation ends the others.

use std::rc::Rc;
use std::task::Poll;

use ringway_protocol::frame::REPLY;
use ringway_protocol::request::{Credit, Subscribe};
use ringway_protocol::{Header, Kind, QueueId, Rejection, Reply, Request, SubscriptionId, reply};

use super::Spread;
use super::credit::{Division, Grant};
use super::pace::Pace;
use crate::origin::Origin;
use crate::path::handoff::{entry_prefix, mark_pushed};
use crate::path::operations::among::{ALLOW, allow, read_demand};
use crate::path::operations::holds::Held;
use crate::path::operations::runner::{Begun, Runner};
use crate::path::operations::{CHANGING, Operation, Refusal, ShardReply};

/// The request numbers of grants, and of the requests that a client's change causes.
const GRANT: u32 = 0;
const CHANGE: u32 = 1;

/// The subscriptions to the parts.
struct Shares {
    parts: Vec<(QueueId, SubscriptionId)>,
    /// `None` once the client has unsubscribed.
    division: Option<Division>,
    pace: Pace,
}

impl Shares {
    /// Handles a frame that a part has pushed. Returns true if the subscription has ended.
    fn hear(&mut self, runner: &mut Runner<'_>, reply: ShardReply<'_>) -> bool {
        let part = reply.part as usize;
        if reply.frame.header.kind == Kind::Credit as u8 | REPLY {
            if let Some((division, demand)) =
                self.division.as_mut().zip(read_demand(reply.frame.body))
            {
                division.hear(part, demand);
                self.allow(runner, part, demand.unallowed);
            }
        } else if runner.pass_on_push(reply) {
            return true;
        } else if let Some(division) = &mut self.division {
            division.delivered(part);
        }
        self.grant(runner, GRANT);
        false
    }

    /// Answers a part in which messages wait for the rate.
    fn allow(&mut self, runner: &mut Runner<'_>, part: usize, waiting: u32) {
        if waiting > 0 {
            let share = self.parts[part];
            let allowance = self.pace.reserve(waiting, runner.performer.now.ns);
            runner
                .ask((runner.shard_of(share.0), GRANT), ALLOW, |out| allow(out, share, allowance));
        }
    }

    /// Sends the credit that has changed to its parts.
    fn grant(&mut self, runner: &mut Runner<'_>, number: u32) {
        while let Some(Grant { part, messages, bytes }) =
            self.division.as_mut().and_then(Division::next_grant)
        {
            let (queue, subscription) = self.parts[part];
            let credit = Request::Credit(Credit { queue, subscription, messages, bytes });
            runner.ask_request(runner.shard_of(queue), number, &credit);
        }
    }
}

impl Runner<'_> {
    /// Starts a subscription to every part.
    pub(in crate::path::operations) fn push_from_parts(
        &mut self,
        origin: Origin,
        subscribe: Subscribe,
    ) -> Result<Begun, Rejection> {
        let spread = self.spread(subscribe.queue)?;
        if let Some(shard) = self.full(&spread.parts)? {
            return Ok(Begun::Full(shard));
        }
        Ok(self.spawn((origin, Kind::Subscribe), Some(Held::Nothing), |operation| {
            push(operation, subscribe, spread)
        }))
    }

    /// Passes a frame that a part has pushed on to the connection. If the frame ends the
    /// subscription to this part, ends the subscriptions to the other parts as well and returns
    /// true.
    fn pass_on_push(&mut self, ShardReply { queue, frame, .. }: ShardReply<'_>) -> bool {
        let has_ended = frame.header.kind == Kind::Subscribe as u8 | REPLY;
        if has_ended {
            self.call_off();
        }
        let call = self.call();
        let (Origin { peer, stream, request, .. }, (credit_bytes, _)) = (call.origin, call.promise);
        let header = Header { stream, request, ..frame.header };
        let home = &mut self.operations.home;
        let start = home.len();
        entry_prefix(home, peer, queue, if has_ended { credit_bytes } else { 0 }, true);
        mark_pushed(home, start);
        home.extend_from_slice(&header.encode());
        home.extend_from_slice(frame.body);
        has_ended
    }
}

async fn push(operation: Operation, subscribe: Subscribe, spread: Rc<Spread>) {
    let count = spread.parts.len();
    operation.with(|runner| {
        runner.let_idle();
        let call = runner.call();
        call.promise = (subscribe.credit_bytes(), true);
        call.is_cancellable = true;
        call.waits_at = Some(spread.clone());
        for (number, part) in spread.parts.iter().enumerate() {
            let mine = Request::Subscribe(Subscribe { queue: *part, ..subscribe });
            runner.ask_request(runner.shard_of(*part), number as u32, &mine);
        }
    });
    let mut subscriptions = vec![SubscriptionId::NONE; count];
    let mut division = Division::new(count, subscribe.messages, subscribe.credit_bytes());
    let is_open = operation.hear(|runner, reply| {
        match Reply::decode(reply.frame) {
            Ok(Reply::Subscribed { subscription }) => {
                subscriptions[reply.part as usize] = subscription;
            }
            _ if reply.frame.header.kind == Kind::Credit as u8 | REPLY => {
                let demand = read_demand(reply.frame.body);
                demand.into_iter().for_each(|it| division.hear(reply.part as usize, it));
            }
            _ => {
                runner.call_off();
                runner.pass_on(0, reply.frame);
                return Poll::Ready(false);
            }
        }
        if runner.call().open == 0 { Poll::Ready(true) } else { Poll::Pending }
    });
    if !is_open.await {
        return;
    }
    let parts = spread.parts.iter().copied().zip(subscriptions).collect();
    let mut shares =
        Shares { parts, division: Some(division), pace: Pace::new(subscribe.rate, count) };
    operation.with(|runner| {
        let subscription = runner.performer.stores.first().new_subscription_id();
        let call = runner.call();
        (call.subscription, call.requests) = (subscription, 0);
        let (peer, origin) = (call.peer, call.origin);
        runner.operations.subscriptions.insert(subscription, peer);
        runner.reply_to((origin, (0, false)), 0, |out, ids| {
            reply::number(out, Kind::Subscribe, ids, subscription.0);
        });
        shares.grant(runner, GRANT);
    });
    while serve(&operation, &mut shares).await {}
}

/// Passes on the frames that the parts push, until the client changes the subscription. Then
/// applies the change to all parts. Returns false when the subscription has ended.
async fn serve(operation: &Operation, shares: &mut Shares) -> bool {
    let change = operation.until(|runner| match runner.arrived.take() {
        Some(reply) if reply.pushed && shares.hear(runner, reply) => Poll::Ready(None),
        Some(_) => Poll::Pending,
        None => runner.call().change.take().map_or(Poll::Pending, |it| Poll::Ready(Some(it))),
    });
    let Some((origin, credit)) = change.await else { return false };
    operation.with(|runner| {
        let call = runner.call();
        call.requests = 1;
        call.promise.0 = credit.map_or(call.promise.0, |credit| credit.credit_bytes());
        match shares.division.as_mut().zip(credit) {
            Some((division, credit)) => division.replace((credit.messages, credit.credit_bytes())),
            None => {
                shares.division = None;
                for (queue, subscription) in shares.parts.iter().copied() {
                    let request = Request::Unsubscribe { queue, subscription };
                    runner.ask_request(runner.shard_of(queue), CHANGE, &request);
                }
            }
        }
        shares.grant(runner, CHANGE);
    });
    let (mut refusal, mut came_back, mut open) = (None, 0, shares.parts.len());
    let has_ended = operation.hear(|runner, reply| {
        if reply.pushed {
            return if shares.hear(runner, reply) { Poll::Ready(true) } else { Poll::Pending };
        }
        if reply.part == CHANGE {
            open -= 1;
            match Reply::decode(reply.frame) {
                Ok(Reply::Unsubscribed(count)) => came_back += count,
                _ => refusal = refusal.take().or(Refusal::of(&reply)),
            }
        }
        if open == 0 { Poll::Ready(false) } else { Poll::Pending }
    });
    let has_ended = has_ended.await;
    operation.with(|runner| {
        let call = runner.call();
        call.requests = 0;
        let (name, credit_bytes) = (call.peer | CHANGING, call.promise.0);
        let released = if credit.is_none() && !has_ended { credit_bytes } else { 0 };
        runner.reply_to((origin, (released, true)), 0, |out, ids| match (credit, refusal) {
            (None, _) => reply::number(out, Kind::Unsubscribe, ids, came_back),
            (_, Some(refusal)) if !has_ended => refusal.write(out, Kind::Credit, ids),
            _ => reply::done(out, Kind::Credit, ids),
        });
        runner.operations.let_go.push_back((origin.peer, name));
    });
    credit.is_some() && !has_ended
}

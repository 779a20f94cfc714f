//! Turns the request `Move` of released clients into one round. They repeat the request.
//!
//! A request does not say whether it belongs to the same move as the last one. So each covers the
//! messages that the queue has now, and only skips those that a like request has just left behind.

use ringway_protocol::reply::Moved;
use ringway_protocol::request::Move;
use ringway_protocol::{Code, Rejection};
use ringway_requests::moves::{HeldKeys, Plan};
use ringway_requests::queues::Order;

use super::Round;
use crate::clock::Now;
use crate::limits::MOVES_GO_ON_MS;
use crate::log::logs::priority_of;
use crate::state::queue::StoppedMove;
use crate::store::Store;

const BUSY: Rejection =
    Rejection::new(Code::Overloaded, "the server cannot move messages now: try again later");

impl Store {
    /// Returns the round for a request. The caller adds the target and the user.
    pub fn begin_move_step(&self, wanted: &Move<'_>) -> Result<Round, Rejection> {
        self.catalog.get(wanted.from)?.groups.find(wanted.group)?;
        if let Some(to) = wanted.to.filter(|to| to.partition() == wanted.from.partition()) {
            self.catalog.get(to)?;
        }
        let mut plan = Plan { redrive: wanted.redrive, ..Plan::of_own_messages() };
        plan.filter.group = wanted.group.0;
        plan.filter.header = wanted.filter.map(|it| (it.name.to_owned(), it.value.to_vec()));
        Ok(Round::new(wanted.from, Order::default(), plan, wanted.limit))
    }

    /// Lets a surveyed round begin where the last one has stopped, if it continues that move.
    pub fn continue_move_step(&self, round: &mut Round, now: Now) {
        let Some(stopped) = self.stopped_move(round, now) else { return };
        round.plan.held = stopped.held.clone();
        let parts = &mut round.plan.sources[0].parts;
        parts.iter_mut().take(stopped.part).for_each(Vec::clear);
        let Some(spans) = parts.get_mut(stopped.part) else { return };
        let priority = priority_of(stopped.at);
        spans.retain(|span| priority_of(span.start) <= priority);
        if let Some(next) = spans.last_mut().filter(|it| priority_of(it.start) == priority) {
            next.start = next.start.max(stopped.at);
        }
    }

    /// Returns the reply to the request.
    pub fn end_move_step(&mut self, round: Round, now: Now) -> Result<Moved, Rejection> {
        let Round { moved, refused, ref plan, .. } = round;
        if moved == 0 && (round.has_failed || round.is_put_off) {
            return Err(BUSY);
        }
        let mut parts = plan.sources.iter().flat_map(|it| &it.parts).enumerate();
        let next = parts.find_map(|(part, spans)| Some((part, spans.last()?.start)));
        let has_left_some = moved == 0
            || refused > 0
            || plan.filter.header.is_some()
            || self.stopped_move(&round, now).is_some();
        let stopped = next.filter(|_| has_left_some).map(|(part, at)| StoppedMove {
            filter: plan.filter.clone(),
            part,
            at,
            // The next request tries a full queue again, and must not pass the refused messages.
            held: if plan.closed.is_empty() { plan.held.clone() } else { HeldKeys::all() },
            until_ms: now.ms() + MOVES_GO_ON_MS,
        });
        if let Ok(queue) = self.catalog.get_mut(round.owner) {
            queue.rare().stopped_move = stopped.map(Box::new);
        }
        self.stir(round.owner, now.ns);
        Ok(Moved { moved, refused, more: next.is_some() })
    }

    fn stopped_move(&self, round: &Round, now: Now) -> Option<&StoppedMove> {
        let stopped = self.catalog.get(round.owner).ok()?.known_rare()?.stopped_move.as_deref();
        stopped.filter(|it| it.filter == round.plan.filter && now.ms() < it.until_ms)
    }
}

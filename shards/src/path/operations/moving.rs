//! Moves messages from one queue to another, on whatever shards they are. The messages are leased,
//! put into the other queue, and settled when the put is committed. So no message is lost on the
//! way. If one shard has both queues, all this is one entry of its log. Otherwise a message whose
//! lease ends meanwhile exists twice.
//!
//! This file starts an operation for each round of a move. `rounds` selects its messages, and
//! `carrier` brings them to their queues.

mod carrier;
mod rounds;

use ringway_protocol::request::Move;
use ringway_protocol::{Code, Kind, Rejection, reply};

use self::carrier::name_of;
use self::rounds::{is_served, note_plan, run, survey};
use super::holds::Held;
use super::runner::{Begun, Runner};
use crate::origin::Origin;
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
            round.is_put_off = !is_served(&operation, &round).await;
            if !round.is_put_off && !round.plan.is_surveyed {
                survey(&operation, &mut round).await;
                note_plan(&operation, round.owner, &round.order.id, &round.plan);
            }
            if !round.is_put_off && !round.plan.is_complete() {
                run(&operation, &mut round).await;
            }
            operation.with(|runner| runner.end_round(round));
        });
    }

    /// Serves the request `Move` of a released client, on the shard of the queue that it empties.
    pub(super) fn move_one_step(
        &mut self,
        origin: Origin,
        wanted: &Move<'_>,
    ) -> Result<Begun, Rejection> {
        self.performer.may_put()?;
        let Move { from, to, .. } = *wanted;
        for queue in [from].into_iter().chain(to) {
            self.partitions().check_served(&self.performer.spreads.parts(queue))?;
        }
        let mut round = self.performer.stores.get(from).begin_move_step(wanted)?;
        round.plan.user = self.performer.gate.name_of(origin.identity.user);
        let parts = self.performer.spreads.parts(from).len();
        Ok(self.spawn((origin, Kind::Move), Some(Held::Everything), |operation| async move {
            if let Some(to) = to {
                // No queue has an empty name, so the messages then count as refused.
                round.order.to = Some(name_of(&operation, to).await.unwrap_or_default());
            }
            survey(&operation, &mut round).await;
            operation.with(|Runner { performer, .. }| {
                performer.stores.get(from).continue_move_step(&mut round, performer.now);
            });
            for _ in 0..parts {
                if round.moved + round.refused == 0 && !round.plan.is_complete() {
                    run(&operation, &mut round).await;
                }
            }
            operation.with(|runner| {
                match runner.performer.stores.of(from).end_move_step(round, runner.performer.now) {
                    Ok(moved) => runner.reply(0, |out, ids| reply::moved(out, ids, moved)),
                    Err(why) => runner.refuse(&why.into()),
                }
            });
        }))
    }

    fn end_round(&mut self, round: Round) {
        self.performer.stores.of(round.owner).end_round(round, self.performer.now);
    }
}

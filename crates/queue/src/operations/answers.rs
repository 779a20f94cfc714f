//! Returns the answers to waiting requests, and removes the requests of connections that have
//! ended.

use ringway_protocol::request::Take;
use ringway_protocol::{QueueId, Rejection};

use super::push::shares::Demand;
use super::take::Taken;
use crate::clock::Now;
use crate::log::events::Sleep;
use crate::origin::Origin;
use crate::state::groups::GroupSlot;
use crate::state::leases::{Consumer, End};
use crate::state::placements::Stored;
use crate::state::waits::{AskerName, Asks, Place, Wait};
use crate::store::Store;

/// The answer to a request that waited.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    /// The connection that sent the request.
    pub origin: Origin,
    /// The request.
    pub asked: Asked,
    /// `Ok` if the request succeeded or its time ran out, otherwise the reason for the refusal. The
    /// messages of a take are in [`Taken`], which is empty if the time ran out. The result of a
    /// held put is in [`Stored`].
    pub outcome: Result<(), Rejection>,
}

/// A request that waited.
#[derive(Clone, Copy, Debug)]
pub enum Asked {
    /// A take.
    Take(Take),
    /// A delivery to a subscription of this queue. More deliveries may follow.
    Push(QueueId),
    /// A report of a share.
    Demand(Demand),
    /// The end of a subscription. The value is its credit in bytes.
    Subscription(u32),
    /// A put that was held until there was room.
    Put,
    /// A purge that has ended. The value is the number of messages dropped.
    Purge(u64),
    /// A request that has slept. [`Store::take_reply`] has its reply.
    Event(Sleep),
}

impl Store {
    /// Returns the next answer to a waiting request. Queues with ready messages take turns.
    #[inline]
    pub fn next_answer(
        &mut self,
        now: Now,
        taken: &mut Taken,
        stored: &mut Stored,
    ) -> Option<Answer> {
        if !self.segments.news.is_empty() {
            self.wake_sleepers();
        }
        if !self.waits.due.is_empty() {
            taken.clear();
            self.sleepers.reply = self.sleepers.replies.remove(&self.waits.due.first);
            return self.waits.take_answer().map(answer_due);
        }
        if !self.segments.room.is_empty()
            && let Some(answer) = self.next_admission(now, stored)
        {
            return Some(answer);
        }
        if self.leases.consumers.is_any_free && !self.suspected.is_empty() {
            self.offer_suspects();
        }
        if self.sessions.has_waiting() {
            self.release_waiting(now);
        }
        if (!self.offers.is_empty() || !self.starved.is_empty())
            && let Some(answer) = self.serve(now, taken)
        {
            return Some(answer);
        }
        if self.subscriptions.demands.is_empty() { None } else { self.next_demand() }
    }

    /// Returns false if [`Store::next_answer`] has nothing to do until the store is changed.
    pub(crate) fn may_have_answers(&self) -> bool {
        !self.waits.due.is_empty()
            || !self.segments.room.is_empty()
            || !self.segments.news.is_empty()
            || self.leases.consumers.is_any_free && !self.suspected.is_empty()
            || self.sessions.has_waiting()
            || !self.offers.is_empty()
            || !self.starved.is_empty()
            || !self.subscriptions.demands.is_empty()
    }

    /// Serves waiting takes and subscriptions in turn, until one of them gets messages.
    fn serve(&mut self, now: Now, taken: &mut Taken) -> Option<Answer> {
        while let Some(mut turn) = self.next_turn(now) {
            taken.clear();
            let ration = match self.waits[turn.slot].asks {
                Asks::Take(Take { acknowledged: true, .. }) => u32::MAX,
                _ => self.ration(turn.id, turn.group, now),
            };
            if ration == 0 {
                self.starve(turn);
                continue;
            }
            if turn.suspects {
                if let Some(answer) = self.serve_suspect(turn, now, taken) {
                    return Some(answer);
                }
                self.watch_limits(turn.id.slot() as u32, turn.group, now);
                if turn.offered == 0 || self.waits[turn.slot].place != Place::Turn {
                    continue;
                }
            }
            turn.share = self.share(turn, now).min(ration);
            let Wait { asks, origin, .. } = self.waits[turn.slot];
            match asks {
                Asks::Subscription(index) => {
                    let is_pushed = match turn.suspects {
                        false => self.push(turn, index, now, taken),
                        true => self.push_beside_suspects(turn, index, now, taken),
                    };
                    if is_pushed {
                        let asked = Asked::Push(turn.id);
                        return Some(Answer { origin, asked, outcome: Ok(()) });
                    }
                }
                Asks::Take(take) => {
                    let consumer = Consumer::of(origin);
                    let cut = Take { messages_max: take.messages_max.min(ration), ..take };
                    let outcome =
                        self.deliver_to_take(&cut, turn.group, turn.share, consumer, now, taken);
                    if outcome.is_ok() && taken.count == 0 {
                        self.look_further(turn, now);
                        continue;
                    }
                    self.end_turn(turn);
                    return Some(Answer { origin, asked: Asked::Take(take), outcome });
                }
                _ => unreachable!("nothing else waits at a group"),
            }
        }
        None
    }

    /// Removes all waiting requests of a connection that has ended, including those with an answer.
    /// The messages pushed to it return, in this turn or the next ones. If it was the single active
    /// consumer of a group, another one takes over. Returns how many of its requests get no reply.
    pub fn forget(&mut self, shard: u8, peer: u64, now: Now) -> u32 {
        let (mut requests, mut active) = (0, Vec::new());
        self.abandon_uploads((shard, peer));
        while let Some(slot) = self.waits.latest_of((shard, peer)) {
            let Wait { asks, place, queue, group, .. } = self.waits[slot];
            requests += u32::from(matches!(
                asks,
                Asks::Take(_) | Asks::Put(_) | Asks::Purge(_) | Asks::Event(_)
            ));
            if matches!(asks, Asks::Take(_)) && place != Place::Due {
                self.note_lost_consumer(queue, now);
            }
            match asks {
                _ if place == Place::Due => {
                    self.sleepers.replies.remove(&slot);
                    self.waits.drop_answer(slot);
                    self.waits.remove(slot);
                }
                Asks::Subscription(index) => drop(self.end_subscription(index, End::Lost, now)),
                Asks::Put(_) => self.drop_held(slot),
                Asks::Purge(_) => self.forget_purge(slot),
                Asks::Event(_) => {
                    self.stop_sleeping(slot);
                    self.waits.remove(slot);
                }
                Asks::Activity => {
                    self.forget_activity(queue, group.into());
                    active.push(GroupSlot { slot: queue, group: group.into() });
                }
                Asks::Take(_) | Asks::Ended(_) => {
                    self.leave_group(slot);
                    self.waits.remove(slot);
                }
            }
        }
        active.into_iter().for_each(|place| self.succeed(place));
        requests
    }

    /// See [`Stores::cancel`](crate::stores::Stores::cancel).
    pub fn cancel(&mut self, peer: (u8, u64), numbers: &[u32], now: Now) {
        let is_meant = |slot: &u32| {
            let Wait { asks, origin, .. } = &self.waits[*slot];
            matches!(asks, Asks::Take(_) | Asks::Put(_) | Asks::Event(_))
                && numbers.binary_search(&origin.request).is_ok()
        };
        for slot in Vec::from_iter(self.waits.of_asker(peer).filter(is_meant)) {
            if let Some(timer) = self.waits[slot].timer {
                self.wheel.disarm(timer);
                self.time_out(slot, now);
            }
        }
    }

    /// See [`Stores::owes_outcome`](crate::stores::Stores::owes_outcome).
    pub(crate) fn owes_outcome(&self, peer: AskerName) -> bool {
        self.waits.of_asker(peer).any(|slot| {
            matches!(
                self.waits[slot].asks,
                Asks::Purge(_) | Asks::Event(Sleep { is_wait: false, .. })
            )
        })
    }

    /// Returns true if a connection has waiting requests or uploads here.
    pub(crate) fn has_peer(&self, peer: AskerName) -> bool {
        self.waits.latest_of(peer).is_some() || self.segments.blobs.uploaders().contains_key(&peer)
    }

    /// Returns true if any connection has waiting requests or uploads here.
    pub(crate) fn has_peers(&self) -> bool {
        !self.waits.askers.is_empty() || !self.segments.blobs.uploaders().is_empty()
    }

    /// Returns the connections of other shards that have waiting requests here. `here` is the
    /// number of this shard.
    pub fn askers_of_others(&self, here: u8) -> Vec<(u8, u64)> {
        let mut others: Vec<_> = self.waits.askers().filter(|(shard, _)| *shard != here).collect();
        others.sort_unstable();
        others
    }
}

fn answer_due(wait: Wait) -> Answer {
    let Wait { asks, origin, outcome, .. } = wait;
    let asked = match asks {
        Asks::Take(take) => Asked::Take(take),
        Asks::Ended(promised) => Asked::Subscription(promised),
        Asks::Put(_) => Asked::Put,
        Asks::Event(sleep) => Asked::Event(sleep),
        Asks::Purge(purged) => Asked::Purge(purged),
        Asks::Subscription(_) | Asks::Activity => unreachable!("these are never due"),
    };
    Answer { origin, asked, outcome }
}

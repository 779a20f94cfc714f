//! Closes connections, and shuts the shard down.

use ringway_protocol::{Code, Rejection};
use rtrb::Consumer;

use super::Shard;
use crate::lane::{Command, Lanes};
use crate::limits::{CLOSED_PER_TURN_MAX, FIRST_BYTES_NS};
use crate::path::connection::{Connection, ConnectionTimer, Phase, Receiving, Sending, Watch};
use crate::path::handoff::Handoff;
use crate::path::perform::{DRAINING, Performer};
use crate::storage::log::Log;
use crate::world::{PeerEnd, Purpose, World};

/// Nanoseconds that a connection may take to end.
const LINGER_NS: u64 = 1_000_000_000;
/// Nanoseconds after which a peer that has closed its socket has answered a response with a reset.
const RESET_NS: u64 = 100_000_000;
/// Nanoseconds between two looks of a stopping shard at the connections of the other shards.
const STOPPING_LOOK_NS: u64 = 1_000_000;
/// Nanoseconds for which a stopping shard of a split cluster keeps its sockets at least. A client
/// that is still sending would get a reset before it has read its last replies.
const PARTING_NS: u64 = 50_000_000;

/// The reason for the end of a connection whose peer has not greeted in time.
const NO_GREETING: &str =
    "no greeting came in time: a client begins with a frame of kind 1 whose body starts with RWAY";
/// Nanoseconds that a stopping shard waits for cross-shard operations, and for the connections of
/// other shards. Their requests to a shard that has already stopped are never answered.
const OPERATIONS_NS: u64 = 1_000_000_000;

impl<W: World> Shard<W> {
    /// Moves a connection that is ending to its next phase, if nothing is left to do in this one.
    pub(super) fn advance(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        if connection.elsewhere == 0 {
            connection.say_goodbye();
        }
        let peer_ended = connection.receiving == Receiving::PeerEnded;
        match connection.phase {
            Phase::Flushing | Phase::ShutDown if peer_ended && connection.is_flushed() => {
                match self.has_lost_delivery(slot) {
                    None => self.watch(slot, Watch::Parting, RESET_NS),
                    Some(_) => self.close(slot),
                }
            }
            Phase::Flushing if connection.is_flushed() => {
                connection.phase = Phase::ShutDown;
                // From now on, a reset cannot be told from the end of both directions.
                connection.session.iter().for_each(|session| session.settle_delivery(false));
                self.world.shutdown(&connection.socket);
            }
            Phase::Closing
                if connection.sending == Sending::Idle
                    && matches!(connection.receiving, Receiving::Idle | Receiving::PeerEnded) =>
            {
                let is_lost = self.has_lost_delivery(slot) == Some(true);
                let connection = self.connections.remove(slot).expect("it was there just now");
                connection.trail.into_iter().for_each(|trail| trail.end(&self.performer.gate));
                if let Some(session) = &connection.session {
                    session.settle_delivery(is_lost);
                    session.tell_unconfirmed(self.world.unconfirmed(&connection.socket));
                }
                self.closing.push_back(connection.socket);
                self.performer.stats().connections.set(self.connections.len() as u64);
            }
            _ => {}
        }
    }

    /// Returns true if a client has closed its socket before the messages of the last response
    /// could arrive. Returns `None` if it may only have ended its own direction.
    fn has_lost_delivery(&mut self, slot: u32) -> Option<bool> {
        let Connection { session, socket, .. } = &*self.connections.at(slot)?;
        let unconfirmed = || self.world.unconfirmed(socket);
        if !session.as_ref().is_some_and(|session| session.doubts_delivery(unconfirmed)) {
            return Some(false);
        }
        (self.world.peer_end(socket) == PeerEnd::Whole).then_some(true)
    }

    /// Ends a connection on purpose, after the replies to its requests that are under way.
    fn part(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        let with_layout = self.proposer.is_some() && self.life >= Life::Stopping;
        let session = connection.session.as_ref().filter(|_| connection.is_served());
        match session.map(|session| session.part(with_layout)) {
            None => self.turn_away(slot, DRAINING),
            Some(true) => {
                self.watch(slot, Watch::Refusal, LINGER_NS);
                self.forget_waits(slot);
            }
            Some(false) => {}
        }
    }

    /// Returns true if the way to a connection's client ends, and not the client.
    fn is_cut_off(&mut self, slot: u32) -> bool {
        let Some(proxy) = &self.config.reception.proxy else { return false };
        let peer = self.connections.at(slot).and_then(|it| self.world.peer_address(&it.socket));
        peer.is_some_and(|peer| proxy.is_cut_off(peer))
    }

    /// Ends the service of a connection. The peer gets the reason, if there is one.
    pub(crate) fn end_service(&mut self, slot: u32, why: Option<Rejection>) {
        let Some(connection) = self.connections.at(slot) else { return };
        if connection.is_served() {
            connection.end_service(why);
            self.after_service(slot);
        }
    }

    /// Cleans up after the service of a connection has ended: drops its frames and waiting
    /// requests, and limits the time until its end.
    pub(super) fn after_service(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        connection.stall = None;
        connection.inbox.forget(&mut self.spare_inboxes);
        self.watch(slot, Watch::Parting, LINGER_NS);
        // A stalled connection does not receive. Now it has to, in order to notice the end of the
        // peer.
        self.rearming.push(slot);
        self.forget_waits(slot);
        self.list_for_sending(slot);
    }

    /// Refuses a connection, or ends its service, with a reason. If the peer has not sent anything
    /// yet, its first bytes decide in which protocol it gets the reason, since it may speak HTTP. A
    /// peer that stays silent gets a goodbye frame.
    pub(super) fn turn_away(&mut self, slot: u32, why: Rejection) {
        let Some(connection) = self.connections.at(slot) else { return };
        match connection.phase {
            Phase::TurnedAway(_) => {}
            Phase::Greeting if connection.inbox.is_empty() => {
                connection.phase = Phase::TurnedAway(why);
                self.watch(slot, Watch::Greeting, FIRST_BYTES_NS);
                self.watch(slot, Watch::Refusal, FIRST_BYTES_NS + LINGER_NS);
            }
            _ => self.end_service(slot, Some(why)),
        }
    }

    /// Handles the end of a peer, which sends no more. It still gets replies, but its waiting takes
    /// must not take any messages. Parked requests, and the frames behind them, are served first.
    pub(super) fn end_of_peer(&mut self, slot: u32) {
        let is_cut_off = self.is_cut_off(slot);
        let Some(connection) = self.connections.at(slot) else { return };
        connection.session.iter().for_each(|session| session.end());
        if connection.holds.has_parked() {
            connection.ends_after_parked = true;
        } else if is_cut_off && connection.phase == Phase::Ready {
            self.part(slot);
        } else if connection.session.is_none() && connection.stall.is_none() {
            self.end_service(slot, None);
        } else if connection.is_served() {
            // Frames that had to wait are still served, if that is possible within `LINGER_NS`.
            let is_behind = connection.is_behind();
            self.watch(slot, Watch::Parting, LINGER_NS);
            self.forget_waits(slot);
            if is_behind {
                self.serve_kept(slot);
            }
        }
        self.list_for_sending(slot);
    }

    /// Removes the waiting requests and the subscriptions of a connection on all shards, because
    /// its peer has ended. Otherwise they would take messages.
    pub(super) fn forget_waits(&mut self, slot: u32) {
        let peer = self.connections.peer(slot);
        // Its consumer has not failed then, and may connect again.
        let is_spared = self.life >= Life::Stopping || self.is_cut_off(slot);
        let Some(connection) = self.connections.at(slot) else { return };
        (connection.waiting, connection.sleeping) = (0, 0);
        // Unanswered requests on other shards can be puts that wait for room.
        let may_wait_elsewhere =
            std::mem::take(&mut connection.asks_elsewhere) || connection.elsewhere > 0;
        let Performer { stores, now, .. } = &mut self.performer;
        if is_spared {
            // An operation has the subscriptions to the parts of a spread queue.
            let operations = connection.holds.idle().map(|operation| (operation, true));
            for (asker, is_elsewhere) in operations.chain([(peer, may_wait_elsewhere)]) {
                stores.spare(self.config.shard as u8, asker, *now);
                if is_elsewhere {
                    self.handoffs.tell_all(|| Handoff::Spared(asker));
                }
            }
        }
        connection.has_lost_reply |= stores.owes_outcome(self.config.shard as u8, peer);
        stores.forget(self.config.shard as u8, peer, *now);
        self.performer.forget_parked(self.config.shard as u8, peer);
        if may_wait_elsewhere {
            self.handoffs.tell_all(|| Handoff::Gone(peer));
        }
        self.end_idle_operations(slot);
    }

    /// Cancels all operations of a connection. The last completion frees its slot.
    pub(crate) fn close(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        if connection.phase != Phase::Closing {
            connection.phase = Phase::Closing;
            connection.stall = None;
            connection.inbox.forget(&mut self.spare_inboxes);
            // Cancels each operation by its token. To cancel by socket, the kernel would search all
            // operations, which took 240 us per socket with 10,000 connections.
            let is_sending = connection.sending == Sending::UnderWay;
            self.pause(slot);
            if is_sending {
                let target = self.connections.token(Purpose::Send, slot);
                self.world.cancel(target, self.connections.token(Purpose::Cancel, slot));
            }
            self.forget_waits(slot);
            self.count_unread(slot);
        }
        self.advance(slot);
    }

    /// Closes sockets of connections that have ended, a limited number per turn, since thousands
    /// can end at the same time.
    pub(super) fn close_sockets(&mut self) {
        let count = self.closing.len().min(CLOSED_PER_TURN_MAX);
        self.closing.drain(..count).for_each(|socket| self.world.close(socket));
    }

    /// Handles a timer that has fired.
    pub(super) fn timer_fired(&mut self, timer: ConnectionTimer) {
        let Some((slot, connection)) = self.connections.of_peer(timer.peer) else { return };
        let too_slow = |sentence| Some(Rejection::new(Code::TooSlow, sentence));
        // Browsers and pools connect in advance. They replace a connection that was closed, but
        // would mistake a goodbye frame for the response to their next request.
        let may_speak_http = matches!(connection.phase, Phase::Greeting | Phase::TurnedAway(_))
            && connection.inbox.is_empty()
            && self.sessions.has_gateway()
            && self.config.gateway_ports.has(|| self.world.own_address(&connection.socket));
        match (timer.watch, connection.phase) {
            (Watch::Greeting | Watch::Unused(_), Phase::Greeting) => {
                let step_ms = self.config.greeting_ms;
                let unused_ms = step_ms + if let Watch::Unused(ms) = timer.watch { ms } else { 0 };
                let is_idle = connection.encryption.as_ref().is_none_or(|it| it.is_idle());
                if may_speak_http && is_idle && self.sessions.keeps_unused(unused_ms) {
                    return self.watch(slot, Watch::Unused(unused_ms), step_ms * 1_000_000);
                }
                self.end_service(slot, too_slow(NO_GREETING).filter(|_| !may_speak_http));
            }
            (Watch::Greeting, Phase::TurnedAway(why)) => {
                let is_silent = may_speak_http && self.life >= Life::Stopping;
                self.end_service(slot, (!is_silent).then_some(why));
            }
            (Watch::Greeting | Watch::Unused(_), _) => {}
            (Watch::Frame(frames), _) => {
                connection.frame_watched = false;
                if connection.frames == frames
                    && connection.stall.is_none()
                    && !connection.inbox.is_empty()
                {
                    self.end_service(slot, too_slow("a frame that was begun did not end in time"));
                } else {
                    self.watch_frame(slot);
                }
            }
            (Watch::Parting, Phase::Parting(_)) => {
                connection.say_goodbye();
                self.watch(slot, Watch::Parting, LINGER_NS);
                self.list_for_sending(slot);
            }
            (Watch::Parting, _) => self.close(slot),
            (Watch::Paused, _) if connection.may_receive() => {}
            (Watch::Paused, _) => self.look_for_peer(slot),
            (Watch::Pool { frames, silent_looks }, Phase::Ready) => {
                self.look_at_pool(slot, frames, silent_looks);
            }
            (Watch::Pool { .. }, _) => {}
            (Watch::Refusal, _) => self.end_service(slot, None),
        }
    }
}

/// The shutdown of a shard: it drains, ends its connections, and has stopped when no operation is
/// in progress.
impl<W: World> Shard<W> {
    /// Makes the shard receive lanes and commands from this ring.
    pub fn listen_to(&mut self, commands: Consumer<Command>) {
        self.lanes = Lanes::new(commands);
    }

    /// Refuses puts from now on. New consumers are still accepted, so that they can empty the
    /// queues.
    pub fn drain(&mut self) {
        if self.life == Life::Serving {
            self.life = Life::Draining;
            self.performer.draining = true;
            self.performer.refuse_held(DRAINING);
            self.performer.wake_gateways();
            self.stats().draining.set(1);
        }
    }

    /// Ends all connections in the next turn. The shard has stopped when the last one is closed.
    pub fn stop(&mut self) {
        self.drain();
        self.life = self.life.max(Life::Stopping);
        self.stop_accepting();
    }

    /// When the shard stops, ends every connection and removes the waiting requests of connections
    /// on other shards. Later calls look for the last reply.
    pub(super) fn part_with_all(&mut self) {
        if self.life < Life::Stopping {
            return;
        }
        let slots: Vec<u32> = self.connections.slots().collect();
        if let Some(stops_by_ns) = self.stops_by_ns {
            let (mut owes, mut crosses_shards) = (false, self.handoffs.has_unsent(u64::MAX));
            for slot in slots {
                let Some(connection) = self.connections.at(slot) else { continue };
                owes |= connection.phase == Phase::Ready || !connection.is_flushed();
                crosses_shards |= matches!(connection.phase, Phase::Parting(_));
            }
            if !owes {
                // The cluster waits for replies between hosts only while all of these are well.
                if !crosses_shards {
                    self.proposer.iter().for_each(|proposer| proposer.note_last_reply());
                }
                if self.performer.now.ns >= stops_by_ns - OPERATIONS_NS + PARTING_NS {
                    self.proposer.iter().for_each(|proposer| proposer.note_parted());
                }
            }
            return;
        }
        self.stops_by_ns = Some(self.performer.now.ns + OPERATIONS_NS);
        // A purge has had its effect, so its client needs the reply.
        self.performer.stores.iter_mut().for_each(|store| store.finish_all_purges());
        self.answer();
        slots.into_iter().for_each(|slot| self.part(slot));
        let here = self.config.shard as u8;
        let stores = self.performer.stores.iter();
        let others: Vec<_> = stores.flat_map(|store| store.askers_of_others(here)).collect();
        for (shard, peer) in others {
            self.performer.stores.spare(shard, peer, self.performer.now);
            self.forget_asker(shard.into(), peer);
        }
    }

    /// Returns true if the shard is stopping and nothing is in progress, or if its host has lost
    /// the lead of a cluster, so that its waiting replies can never be sent.
    pub(super) fn has_ended(&self) -> bool {
        if self.proposer.as_ref().is_some_and(|proposer| proposer.is_deposed()) {
            return true;
        }
        self.life == Life::Stopping
            // Other hosts may still send requests from their last connections.
            && !self.handoffs.has_remote()
            && self.connections.is_empty()
            && self.closing.is_empty()
            && !self.listeners.any_armed()
            && !self.handoffs.has_unsent(u64::MAX)
            && self.log.as_ref().is_none_or(Log::is_quiet)
            && self.proposer.as_ref().is_none_or(|proposer| proposer.is_quiet())
            && self.stops_by_ns.is_some_and(|at| !self.is_needed() || at <= self.performer.now.ns)
    }

    /// Returns true if an operation or a connection of this host may still send requests.
    fn is_needed(&self) -> bool {
        let shards = &self.performer.stats[self.handoffs.local()];
        !self.operations.is_empty() || shards.iter().any(|it| it.connections.get() > 0)
    }

    /// Returns when a shard that stops has to check again whether it is needed.
    pub(super) fn next_look_while_stopping(&self) -> Option<u64> {
        let is_early = || self.stops_by_ns.is_none_or(|at| at > self.now_ns());
        (self.life == Life::Stopping && is_early()).then(|| self.now_ns() + STOPPING_LOOK_NS)
    }
}

/// The phase of a shard's shutdown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Life {
    /// Everything is served.
    Serving,
    /// Puts are refused. Takes and acknowledgements are served, also those of new connections.
    Draining,
    /// Its connections are being closed.
    Stopping,
    /// No operation is in progress any more.
    Stopped,
}

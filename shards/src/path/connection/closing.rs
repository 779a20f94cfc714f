//! The phases of a connection, and how it ends.
//!
//! | phase | meaning | the next phase begins |
//! |---|---|---|
//! | `Greeting` | the peer must greet | when it has, or has shown that it speaks another protocol |
//! | `TurnedAway` | the connection will be refused | when its first bytes show in which protocol |
//! | `Ready` | requests are served | when the peer ends or makes an error, or the server stops |
//! | `Parting` | replies of other shards are awaited | when the last of them has arrived |
//! | `Flushing` | the last replies and the reason for the end are sent | when all of it is sent |
//! | `ShutDown` | the server sends no more and awaits the peer's end | when the peer has ended |
//! | `Closing` | all operations are cancelled | never; the last completion frees the slot |
//!
//! An error of the socket leads to `Closing` from every phase. If a peer ends while frames of it
//! still have to wait, the connection stays `Ready` until they are served.
//!
//! The end of the peer is awaited because closing a socket with unread bytes resets the connection,
//! and the peer could lose the last bytes that were sent. From `Parting` on, a connection has one
//! second to end, and another one if replies are still missing after the first.

use crate::limits::{CLOSED_PER_TURN_MAX, FIRST_BYTES_NS};
use crate::path::connection::{Connection, Receiving, Sending};
use crate::path::handoff::Handoff;
use crate::path::perform::{DRAINING, Performer};
use crate::shard::Shard;
use crate::world::{Purpose, World};
use ringway_protocol::{Code, Kind, Rejection, reply};

/// Nanoseconds that a connection has to end.
const LINGER_NS: u64 = 1_000_000_000;

/// The reason for the end of a connection whose peer has not greeted in time.
const NO_GREETING: &str =
    "no greeting came in time: a client begins with a frame of kind 1 whose body starts with RWAY";

/// The phase of a connection: see the table above.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Only a greeting is served.
    Greeting,
    /// No request is served. The connection will be refused for this reason.
    TurnedAway(Rejection),
    /// Requests are served.
    Ready,
    /// No more requests are served. If there is a reason, the goodbye frame will contain it.
    Parting(Option<Rejection>),
    /// No more replies are written.
    Flushing,
    /// Nothing more is sent.
    ShutDown,
    /// All operations in progress are being cancelled.
    Closing,
}

/// What a timer of a connection checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Watch {
    /// Whether the greeting has arrived, or the first bytes of a peer that will be refused.
    Greeting,
    /// Whether an incomplete frame is complete. The value is the number of frames that had been
    /// served when the timer was started.
    Frame(u64),
    /// Whether a connection has ended whose peer or service has ended.
    Parting,
    /// Whether the peer still exists while the receive is paused.
    Paused,
    /// Whether a session has ended that only exists to refuse its requests.
    Refusal,
}

/// A timer of a connection. It has no effect if the connection no longer exists when it fires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionTimer {
    /// The id of the connection.
    pub peer: u64,
    /// What the timer checks.
    pub watch: Watch,
}

impl<S> Connection<S> {
    /// Returns true if the service of the connection has not ended.
    #[inline]
    pub fn is_served(&self) -> bool {
        matches!(self.phase, Phase::Greeting | Phase::TurnedAway(_) | Phase::Ready)
    }

    /// Returns true if replies may still be written, which ends with the goodbye frame.
    pub fn takes_replies(&self) -> bool {
        self.is_served() || matches!(self.phase, Phase::Parting(_))
    }

    /// Ends the service of the connection. The caller must call [`Shard::after_service`] next.
    pub fn end_service(&mut self, why: Option<Rejection>) {
        if self.is_served() {
            self.phase = Phase::Parting(why);
        }
    }

    /// Writes the goodbye frame of a connection in phase `Parting`. Replies that arrive later are
    /// dropped.
    fn say_goodbye(&mut self) {
        let Phase::Parting(why) = self.phase else { return };
        self.phase = Phase::Flushing;
        if let Some(session) = &self.session {
            session.end_requests(why.unwrap_or(DRAINING));
        } else if let Some(why) = why {
            reply::refused(&mut self.outbox.bytes, Kind::Goodbye, (0, 0), why);
        }
    }
}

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
                self.close(slot);
            }
            Phase::Flushing if connection.is_flushed() => {
                connection.phase = Phase::ShutDown;
                self.world.shutdown(&connection.socket);
            }
            Phase::Closing
                if connection.sending == Sending::Idle
                    && matches!(connection.receiving, Receiving::Idle | Receiving::PeerEnded) =>
            {
                let connection = self.connections.remove(slot).expect("it was there just now");
                if let Some(session) = &connection.session {
                    session.tell_unconfirmed(self.world.unconfirmed(&connection.socket));
                }
                self.closing.push_back(connection.socket);
                self.performer.stats().connections.set(self.connections.len() as u64);
            }
            _ => {}
        }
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
    pub(crate) fn after_service(&mut self, slot: u32) {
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
    pub(crate) fn turn_away(&mut self, slot: u32, why: Rejection) {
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
    /// must not take any messages.
    pub(super) fn end_of_peer(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        connection.session.iter().for_each(|session| session.end());
        if connection.session.is_none() && connection.stall.is_none() {
            self.end_service(slot, None);
        } else if connection.is_served() {
            // Frames that had to wait are still served, if this is possible in the time that an end
            // may take.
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
        let Some(connection) = self.connections.at(slot) else { return };
        connection.waiting = 0;
        // Unanswered requests on other shards can be puts that wait for room.
        let may_wait_elsewhere =
            std::mem::take(&mut connection.asks_elsewhere) || connection.elsewhere > 0;
        let Performer { stores, now, .. } = &mut self.performer;
        stores.forget(self.config.shard as u8, peer, *now);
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
        }
        self.advance(slot);
    }

    /// Closes sockets of connections that have ended, a limited number per turn, since thousands
    /// can end at the same time.
    pub(crate) fn close_sockets(&mut self) {
        let count = self.closing.len().min(CLOSED_PER_TURN_MAX);
        self.closing.drain(..count).for_each(|socket| self.world.close(socket));
    }

    /// Handles a timer that has fired.
    pub(crate) fn timer_fired(&mut self, timer: ConnectionTimer) {
        let Some((slot, connection)) = self.connections.of_peer(timer.peer) else { return };
        let too_slow = |sentence| Some(Rejection::new(Code::TooSlow, sentence));
        match (timer.watch, connection.phase) {
            (Watch::Greeting, Phase::Greeting) => {
                // Browsers connect in advance. They replace a connection that was closed, but would
                // take a frame for the response to their next request.
                let may_speak_http = connection.inbox.is_empty()
                    && self.sessions.has_gateway()
                    && self.config.gateway_ports.has(|| self.world.own_address(&connection.socket));
                self.end_service(slot, too_slow(NO_GREETING).filter(|_| !may_speak_http));
            }
            (Watch::Greeting, Phase::TurnedAway(why)) => self.end_service(slot, Some(why)),
            (Watch::Greeting, _) => {}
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
            (Watch::Refusal, _) => self.end_service(slot, None),
        }
    }
}

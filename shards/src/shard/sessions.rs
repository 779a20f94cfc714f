//! Serves the connections of a gateway. Received bytes go to the session of the connection.
//! Requests of the session are dispatched like those of a client, and the bytes that it writes are
//! sent.
//!
//! The first four bytes of a connection show which protocol it speaks. In a greeting, they are the
//! length of a short frame. In HTTP, they are letters: `GET `, `POST`, `PRI `, and also `post`,
//! which is refused with a hint. A connection that is refused gets the reason in its own protocol.

use std::rc::Rc;
use std::sync::Arc;

use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::{Code, Rejection, greeting};

use super::{Life, Shard, ShardConfig};
use crate::gateway::{Frames, Gateway, GatewayPorts, Sessions, Visitor};
use crate::path::connection::{Connection, ONLY_ENCRYPTED, Phase, Receiving, is_handshake};
use crate::path::decode::Inbox;
use crate::path::handoff::Handoff;
use crate::shedding::Shed;
use crate::users::Table;
use crate::world::World;

/// Bytes of the largest buffer that a session keeps for later requests.
const SPARE_BYTES_MAX: usize = 64 << 10;
/// The same for a session that has no further request yet, and may stay idle.
const IDLE_BYTES_MAX: usize = 512;

const ONLY_GATEWAY: Rejection = Rejection::new(
    Code::UnsupportedVersion,
    "this port speaks HTTP and gRPC alone: connect to the plane's own port",
);

impl<S> Connection<S> {
    /// Determines by the first bytes of a connection which protocol it speaks. If the port does not
    /// serve this protocol, or if the connection will be refused, ends its service with a reason in
    /// that protocol.
    #[inline(never)]
    pub(super) fn choose_protocol<W: World<Socket = S>>(
        &mut self,
        peer: u64,
        received: &[u8],
        world: &W,
        sessions: &Sessions,
        config: &ShardConfig,
    ) {
        let mut bytes = self.inbox.bytes.iter().chain(received);
        let first = [(); 4].map(|()| bytes.next().copied());
        let [Some(a), Some(b), Some(c), Some(d)] = first else { return };
        let first = [a, b, c, d];
        if self.address.is_none() && (is_text(first) || sessions.gate().needs_addresses()) {
            let client = config.reception.client(world.peer_address(&self.socket));
            self.address = client.map(|address| address.ip());
        }
        if let Some(proxy) = config.reception.proxy.as_ref().filter(|_| !is_text(first)) {
            self.via =
                world.peer_address(&self.socket).and_then(|it| proxy.via(it)?.try_into().ok());
        }
        let lacks_encryption = config.certificates.is_some() && self.encryption.is_none();
        if lacks_encryption
            && is_handshake(first)
            && let Some(certificates) = &config.certificates
        {
            return self.begin_encryption(certificates);
        }
        let has_gateway = config.gateway_ports.has(|| world.own_address(&self.socket))
            && (is_text(first) || config.gateway_ports != GatewayPorts::All);
        let turned_away = match self.phase {
            Phase::TurnedAway(why) => Some(why),
            _ => lacks_encryption.then_some(ONLY_ENCRYPTED),
        };
        if !is_text(first) && has_gateway {
            self.end_service(Some(ONLY_GATEWAY));
        } else if has_gateway
            && let Some(session) =
                sessions.accept(peer, turned_away, self.visitor(world, sessions, config))
        {
            session.receive(&self.inbox.bytes);
            self.inbox = Inbox { bytes: Vec::new(), body_bytes_max: FRAME_BYTES_MAX };
            self.session = Some(session);
            self.phase = Phase::Ready;
        } else if is_text(first)
            && let Some(refusal) = sessions.refuse(first)
        {
            self.outbox.bytes.extend_from_slice(&refusal);
            self.phase = Phase::Flushing;
        } else if turned_away.is_some() {
            self.end_service(turned_away);
        }
    }

    fn visitor<W: World<Socket = S>>(
        &self,
        world: &W,
        sessions: &Sessions,
        config: &ShardConfig,
    ) -> Visitor {
        let tunnel = config.reception.proxy.as_ref();
        let tunnel = tunnel.and_then(|proxy| Some((proxy, world.peer_address(&self.socket)?)));
        Visitor {
            address: self.address,
            names: if sessions.gate().is_open() { Vec::new() } else { self.names() },
            is_encrypted: self.encryption.is_some(),
            unready: tunnel.and_then(|(proxy, peer)| proxy.unready(peer)),
            is_remote: tunnel.is_some_and(|(proxy, peer)| proxy.is_remote(peer)),
            is_proxy: self.address.is_some_and(|address| sessions.is_proxy(address)),
        }
    }
}

impl<W: World> Shard<W> {
    /// Lets this gateway serve all further connections that do not speak the native protocol.
    pub fn open_gateway(&mut self, gateway: &dyn Gateway) {
        self.performer.lifts_limits = gateway.lifts_limits();
        self.performer.oversight.findings = gateway.findings();
        self.sessions.open(gateway);
    }

    /// Runs the futures of this shard. Repeats this while their requests are answered at once and
    /// there is time.
    #[inline]
    pub(super) fn run_futures(&mut self) {
        if !self.executor.is_empty() {
            self.run_woken_futures();
        }
    }

    #[inline(never)]
    fn run_woken_futures(&mut self) {
        let (now, is_draining) = (self.performer.now, self.life > Life::Serving);
        let time_ns = self.sessions.begin_turn(now, is_draining, self.performer.shed >= Shed::Puts);
        self.sessions.limit_unfinished(self.unfinished_bytes_max());
        self.sessions.note_disk(self.is_disk_full(), self.lacks_files());
        self.sessions.note_damages(self.loader.as_ref().map_or(0, |it| it.archive().damages()));
        self.executor.begin_turn(now, time_ns);
        while self.executor.has_work() {
            self.worked(1);
            self.executor.run();
            self.serve_sessions();
            if !self.executor.handle().has_time() {
                break;
            }
        }
    }

    /// Replaces the users, and ends the connections or the takes of users that are gone.
    pub(super) fn replace_users(&mut self, users: Arc<Table>) {
        users.quotas.iter().for_each(|quotas| self.performer.stores.set_quotas(quotas));
        let gate = Rc::clone(&self.performer.gate);
        let before = gate.replace(users);
        let now = self.performer.now;
        self.performer.stores.iter_mut().for_each(|store| store.review_owners(now));
        let slots: Vec<u32> = self.connections.slots().collect();
        for slot in slots {
            let Some(connection) = self.connections.at(slot) else { continue };
            if let Some(session) = &connection.session {
                session.dismiss(|user| gate.farewell(&before, user));
            } else if let Some(why) = gate.farewell(&before, connection.identity.user) {
                self.turn_away(slot, why);
            }
        }
    }

    /// Carries out the requests of sessions.
    fn serve_sessions(&mut self) {
        for (shard, lease, messages) in self.sessions.settled() {
            self.handoffs.signal(shard, Handoff::Settled(lease, messages));
        }
        for blob in self.sessions.given_up_blobs() {
            self.operation_runner().give_up_blob(blob);
        }
        // Return undelivered messages before further requests are served, because sessions rely on
        // these messages being back in their queue.
        for (queue, lease) in self.sessions.undelivered() {
            let spread = self.performer.spreads.get(queue).map(|spread| spread.parts[0]);
            let part = spread.map(|first| self.performer.spreads.leased(first, lease));
            self.operation_runner().give_back(part.unwrap_or(queue), lease);
        }
        while let Some(peer) = self.sessions.next_call() {
            if let Some((slot, _)) = self.connections.of_peer(peer) {
                self.serve_session(slot);
            }
        }
    }

    fn serve_session(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        let Some(session) = &connection.session else { return };
        let mut requests = session.requests();
        let keeps_memory =
            requests.asked.is_empty() && requests.asked.written.capacity() <= IDLE_BYTES_MAX;
        let asked =
            if keeps_memory { Frames::default() } else { std::mem::take(&mut requests.asked) };
        let released = std::mem::take(&mut requests.released);
        connection.owed += std::mem::take(&mut requests.unowed);
        drop(requests);
        connection.owed -= released;
        if session.wants_progress() {
            session.tell_unconfirmed(self.world.unconfirmed(&connection.socket));
        }
        let has_asked = !asked.is_empty();
        if has_asked {
            self.serve_asked(slot, asked);
        }
        if self.connections.at(slot).is_some_and(|connection| connection.is_behind()) {
            self.serve_kept(slot);
        }
        self.pass_replies(slot);
        self.cancel_abandoned(slot);
        self.continue_parting(slot, has_asked);
        self.continue_after_session(slot);
    }

    /// Ends the waits whose clients have cancelled their requests.
    fn cancel_abandoned(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        let Some(session) = &connection.session else { return };
        let numbers = match connection.stall {
            // Some of them have not begun to wait, and have to be cancelled again.
            Some(_) => session.requests().cancelled.clone(),
            None => std::mem::take(&mut session.requests().cancelled),
        };
        if !numbers.is_empty() {
            self.end_waits(slot, numbers);
        }
    }

    /// Ends the waits of a session that is parting. Its other requests get their replies, since
    /// their clients could not know whether they were carried out.
    fn continue_parting(&mut self, slot: u32, has_asked: bool) {
        let Some(connection) = self.connections.at(slot) else { return };
        if !connection.session.as_ref().is_some_and(|session| session.is_parting()) {
            return;
        }
        if has_asked && connection.waiting + connection.elsewhere > 0 {
            self.forget_waits(slot);
        }
        let quiet = self.connections.at(slot).filter(|connection| connection.is_quiet());
        quiet.iter().flat_map(|it| &it.session).for_each(|session| session.refuse_dropped());
    }

    /// Dispatches frames of a session as if the connection had received them.
    fn serve_asked(&mut self, slot: u32, mut frames: Frames) {
        let Some(connection) = self.connections.at(slot) else { return };
        if connection.stall.is_some() {
            let spare = &mut self.spare_inboxes;
            frames.slices().for_each(|slice| connection.inbox.hold(slice, spare));
        } else if connection.is_served() {
            self.serve(slot, frames.slices());
        }
        if let Some(connection) = self.connections.at(slot)
            && let Some(session) = &connection.session
            && frames.written.capacity() <= SPARE_BYTES_MAX
        {
            frames.clear();
            session.reuse(frames);
        }
    }

    /// Passes replies to the session if their changes are committed.
    fn pass_replies(&mut self, slot: u32) {
        let committed = self.performer.stores.journal().committed();
        while let Some(connection) = self.connections.at(slot) {
            let Some(outgoing) = connection.release(committed) else { break };
            let timed = connection.take_timed(&outgoing);
            connection.audit(&self.performer.gate, &outgoing);
            if let Some(session) = &connection.session {
                connection.owed += session.reply(&outgoing);
            }
            self.recycle(outgoing);
            self.note_duration(timed);
        }
    }

    /// Continues a connection after its session has run. Sends what the session has written,
    /// receives more if the session has read enough, and ends the connection if the session has
    /// finished.
    fn continue_after_session(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        let Some(session) = &connection.session else { return };
        if connection.receiving == Receiving::Idle && connection.may_receive() {
            self.rearming.push(slot);
        }
        if session.has_finished() && connection.is_served() {
            connection.phase = Phase::Flushing;
            self.after_service(slot);
        }
        self.performer.needs_no_commit = true;
        self.list_for_sending(slot);
    }
}

/// Returns true if the first bytes of a connection are those of a text protocol: a method of HTTP,
/// in upper or lower case. `RWAY` is no method, but the start of a greeting whose header is
/// missing.
fn is_text(first: [u8; 4]) -> bool {
    let [start @ .., last] = first;
    let is_method = start.iter().all(u8::is_ascii_alphabetic);
    is_method && (last.is_ascii_alphabetic() || last == b' ') && first != greeting::MAGIC
}

//! Receives and sends the bytes of all connections, whatever protocol they speak, and pauses
//! connections whose peer does not keep up.
//!
//! Without TLS, a protocol reads received bytes in the buffer that the kernel has filled, and
//! messages are sent directly from their segments.

use ringway_protocol::limits::CHUNK_BYTES_MAX;
use ringway_protocol::{Code, Kind, Rejection};

use super::Shard;
use crate::limits::{
    LARGE_BUFFER_BYTES, REARMED_PER_TURN_MAX, SENDS_PER_TURN_MAX, SMALL_BUFFER_BYTES,
};
use crate::path::connection::{
    Connection, Liveness, Phase, Receiving, Sending, Stall, Timed, Watch,
};
use crate::path::decode::Flow;
use crate::path::dispatch::Dispatcher;
use crate::path::handoff::Handoff;
use crate::queue::stores::Stores;
use crate::queue::{Consumer, Late, Store};
use crate::world::{BufferId, BufferSize, Completion, Outgoing, PeerEnd, Purpose, World};

/// Number of unused outboxes that a shard keeps for reuse.
const SPARE_OUTBOXES_MAX: usize = 1024;
/// Bytes of the largest outbox that is kept. This is the size of an outbox that contained some
/// short replies, and then grew by doubling until it held four chunks of a blob.
const SPARE_OUTBOX_BYTES_MAX: usize = 4 * (CHUNK_BYTES_MAX + 1024);
/// An outbox with more bytes than this is large. A large outbox is kept only while the shard keeps
/// fewer than `OUTBOXES_BESIDE_LARGE_MAX` outboxes. So long messages to many clients leave at most
/// 33 MiB of unused memory.
const LARGE_OUTBOX_BYTES: usize = 16 << 10;
const OUTBOXES_BESIDE_LARGE_MAX: usize = 128;
/// Bytes that are kept for a stalled connection before its receive is paused.
const HELD_BYTES_MAX: usize = 2 * LARGE_BUFFER_BYTES;

/// The number of consecutive completions that must suit the other buffer size better before the
/// connection switches to it.
const MISFITS_MAX: u8 = 8;

/// Nanoseconds between two checks whether the peer of a paused connection has ended.
const PAUSED_LOOK_NS: u64 = 1_000_000_000;

impl<W: World> Shard<W> {
    /// Handles completed receives.
    pub(crate) fn receive(&mut self) {
        for index in 0..self.completions.len() {
            let completion = self.completions[index];
            if completion.token.purpose() == Some(Purpose::Receive) {
                self.received(completion);
                completion.buffer.into_iter().for_each(|buffer| self.world.give_back(buffer));
            }
        }
    }

    fn received(&mut self, Completion { token, result, more, buffer }: Completion) {
        let slot = token.slot();
        let Some(connection) = self.connections.named(slot, token.generation()) else {
            return; // late: the connection is closed
        };
        if !more {
            // The connection is listed once for each receive that has ended, so that a new one is
            // started.
            connection.receiving = match result {
                0 => Receiving::PeerEnded,
                _ => Receiving::Idle,
            };
            self.rearming.push(slot);
        }
        if connection.phase == Phase::Closing {
            return self.advance(slot);
        }
        match (result, buffer) {
            (1.., Some(buffer)) => {
                connection.fed = true;
                let is_encrypted = connection.encryption.is_some();
                self.performer.stats().bytes_in.add(result as u64);
                match is_encrypted {
                    false => self.take_in(slot, buffer, result as usize, None),
                    true => self.take_in_encrypted(slot, buffer, result as usize),
                }
            }
            (0, _) => self.end_of_peer(slot),
            _ => match -result {
                libc::ENOBUFS => self.performer.stats().receive_buffers_empty.add(1),
                libc::ECANCELED | libc::EINTR | libc::EAGAIN => {}
                _ => self.close(slot),
            },
        }
    }

    /// Passes the bytes in a receive buffer to the protocol of their connection, or the decrypted
    /// bytes if it uses TLS.
    fn take_in(&mut self, slot: u32, buffer: BufferId, length: usize, decrypted: Option<&[u8]>) {
        let peer = self.connections.peer(slot);
        self.performer.needs_no_commit = true;
        let Self { performer, handoffs, operations, config, connections, world, sessions, .. } =
            self;
        let connection = connections.at(slot).expect("the caller has found it");
        let bytes = decrypted.unwrap_or_else(|| world.received(buffer, length));
        if matches!(connection.phase, Phase::Greeting | Phase::TurnedAway(_)) {
            connection.choose_protocol(peer, bytes, world, sessions, config);
            if connection.encryption.is_some() && decrypted.is_none() {
                return self.take_in_encrypted(slot, buffer, length);
            }
            if !connection.is_served() {
                performer.stats().refused.add(Code::UnsupportedVersion, 1);
                return self.after_service(slot);
            }
        }
        if let Some(session) = &connection.session {
            let mut rest = bytes;
            if bytes.len() > SMALL_BUFFER_BYTES && sessions.are_alone(performer.now) {
                // The futures read a long payload from this buffer, which saves a copy.
                rest = session.lend(bytes, || self.executor.run_early(performer.now));
            }
            session.receive(rest);
            self.hold_back(slot);
            return self.fit_buffers(slot, buffer.size, length);
        }
        if connection.stall.is_some() {
            connection.inbox.hold(bytes, &mut self.spare_inboxes);
            return self.hold_back(slot);
        }
        if connection.is_served() {
            sessions.note_native(performer.now);
            let reception = &config.reception;
            let dispatcher = Dispatcher { performer, handoffs, operations, reception };
            let spare = (&mut self.spare_inboxes, &mut self.spare_outboxes);
            let flow = connection.serve(peer, dispatcher, std::iter::once(bytes), spare);
            self.fit_buffers(slot, buffer.size, length);
            self.after_serving(slot, flow);
        }
    }

    /// Starts the next send of a connection. Returns true if there was something to send.
    fn start_send(&mut self, slot: u32) -> bool {
        let token = self.connections.token(Purpose::Send, slot);
        let Some(connection) = self.connections.at(slot) else { return false };
        connection.sending = Sending::Idle;
        if !connection.is_served() {
            self.advance(slot);
        }
        let Some(connection) = self.connections.at(slot) else { return false };
        if connection.phase == Phase::Closing {
            return false;
        }
        let committed = self.performer.stores.journal().committed();
        let mut timed = None;
        let written = match &connection.session {
            None => connection
                .release_timed(committed, &mut timed)
                .inspect(|replies| connection.audit(&self.performer.gate, replies)),
            Some(session) => {
                // Wake the session if it waits for replies whose changes are committed now.
                if connection.held.front().is_some_and(|(position, _)| *position <= committed) {
                    session.call();
                }
                session.take_written(&mut self.spare_outboxes)
            }
        };
        let written = match connection.encryption {
            None => written,
            Some(_) => connection.encrypt(written, &mut self.encrypted),
        };
        if let Some(outgoing) = written {
            connection.sending = Sending::UnderWay;
            connection.owed += outgoing.len();
            self.world.send(&connection.socket, token, outgoing);
            self.note_duration(timed);
            return true;
        }
        if !connection.held.is_empty() {
            self.performer.needs_no_commit = true;
            self.list_for_sending(slot);
        }
        false
    }

    /// Handles a completed send. If bytes are left, which is rare, sends them next.
    pub(crate) fn sent(&mut self, Completion { token, result, .. }: Completion) {
        let mut outgoing = self.world.take_back(token);
        let slot = token.slot();
        let Some(connection) = self.connections.named(slot, token.generation()) else {
            unreachable!("a slot is freed only after the terminal completion of its send");
        };
        if result > 0 {
            self.performer.stats().bytes_out.add(result as u64);
            outgoing.sent += result as usize;
        }
        let left = outgoing.len() - outgoing.sent;
        connection.session.iter().for_each(|session| session.note_sent(left));
        let has_failed = result <= 0 && ![-libc::EAGAIN, -libc::EINTR].contains(&result);
        if connection.phase == Phase::Closing || has_failed {
            connection.sending = Sending::Idle;
            self.recycle(outgoing);
            return self.close(slot);
        }
        if left > 0 {
            return self.world.send(&connection.socket, token, outgoing);
        }
        connection.sending = Sending::Idle;
        connection.owed -= outgoing.len();
        self.recycle(outgoing);
        self.resume_pushes(slot);
        if self.connections.at(slot).is_some_and(|connection| connection.is_behind()) {
            self.serve_kept(slot);
        }
        self.performer.needs_no_commit = true;
        self.list_for_sending(slot);
    }

    /// Serves the frames that a stalled connection has kept, unless it still has to wait.
    pub(crate) fn serve_kept(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        connection.stall = connection.must_wait();
        if connection.stall.is_none() {
            self.serve(slot, std::iter::once(&[][..]));
            self.rearming.push(slot);
        }
    }

    pub(super) fn serve<'a>(&mut self, slot: u32, pieces: impl Iterator<Item = &'a [u8]>) {
        let peer = self.connections.peer(slot);
        self.performer.needs_no_commit = true;
        let Self { performer, handoffs, operations, config, connections, .. } = self;
        let Some(connection) = connections.at(slot) else { return };
        let dispatcher =
            Dispatcher { performer, handoffs, operations, reception: &config.reception };
        let spare = (&mut self.spare_inboxes, &mut self.spare_outboxes);
        let flow = connection.serve(peer, dispatcher, pieces, spare);
        self.after_serving(slot, flow);
    }

    fn after_serving(&mut self, slot: u32, flow: Result<Flow, Rejection>) {
        if !self.performer.withdrawn.is_empty() {
            self.end_withdrawn(slot);
        }
        match flow {
            // The dispatcher has ended the service.
            Ok(Flow::Close) => return self.after_service(slot),
            Err(why) => {
                self.performer.stats().refused.add(why.code, 1);
                return self.end_service(slot, Some(why));
            }
            Ok(_) => {}
        }
        self.pace_growth(slot);
        if self.connections.at(slot).is_some_and(|it| it.liveness == Liveness::Wanted) {
            self.watch_pool(slot, 0);
        }
        let Some(connection) = self.connections.at(slot) else { return };
        let is_native = connection.session.is_none();
        match connection.stall {
            None if connection.receiving == Receiving::PeerEnded && is_native => {
                return self.end_of_peer(slot);
            }
            Some(
                Stall::Handoff(_)
                | Stall::Scattered
                | Stall::Name(_)
                | Stall::Pages
                | Stall::Replies { .. },
            ) => {
                self.stalled.push_back(slot);
            }
            Some(Stall::Moving(_)) => {
                self.stalled.push_back(slot);
                self.pause(slot);
            }
            _ if !connection.inbox.is_empty() => self.watch_frame(slot),
            _ => {}
        }
        self.list_for_sending(slot);
    }

    /// Starts a timer for the incomplete frame in the inbox, unless it has one.
    pub(super) fn watch_frame(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        if !connection.inbox.is_empty() && !connection.frame_watched {
            connection.frame_watched = true;
            let frames = connection.frames;
            self.watch(slot, Watch::Frame(frames), self.config.frame_ms * 1_000_000);
        }
    }

    /// Handles completed sends, and sends committed replies.
    pub(crate) fn reply(&mut self) {
        for index in 0..self.completions.len() {
            let completion = self.completions[index];
            if completion.token.purpose() == Some(Purpose::Send) {
                self.sent(completion);
            }
        }
        self.start_sends();
    }

    /// Starts up to [`SENDS_PER_TURN_MAX`] sends, one for each connection. Returns their number.
    pub(super) fn start_sends(&mut self) -> usize {
        // Connections whose replies are not committed yet are appended to the list again, for the
        // next turn.
        let mut begun = 0;
        let mut left = self.replying.len();
        while left > 0 && begun < SENDS_PER_TURN_MAX {
            let slot = self.replying.pop_front().expect("none goes but here");
            left -= 1;
            begun += usize::from(self.start_send(slot));
        }
        self.replies_left = left > 0;
        begun
    }

    /// Lists a connection for sending if it has something to send or is ending. If a send is in
    /// progress, this does nothing; it is called again when the send has completed.
    pub(super) fn list_for_sending(&mut self, slot: u32) {
        let position = self.performer.take_position();
        self.count_unread(slot);
        let Some(connection) = self.connections.at(slot) else { return };
        let mut unused = None;
        if connection.outbox.is_empty() {
            // An idle connection keeps no memory for replies.
            unused = Some(std::mem::take(&mut connection.outbox));
        } else {
            connection.outbox_position = position.unwrap_or(connection.outbox_position);
            connection.session.iter().for_each(|session| session.call());
        }
        let has_turn = connection.has_to_send() || !connection.is_served();
        if has_turn && connection.sending == Sending::Idle {
            connection.sending = Sending::Listed;
            self.replying.push_back(slot);
        }
        unused.into_iter().for_each(|outbox| self.recycle(outbox));
    }

    /// Keeps the memory of an outbox for later replies, unless it is too large or the shard keeps
    /// enough.
    pub(super) fn recycle(&mut self, mut outgoing: Outgoing) {
        outgoing.clear();
        let capacity = outgoing.bytes.capacity();
        let most = match capacity > LARGE_OUTBOX_BYTES {
            true => OUTBOXES_BESIDE_LARGE_MAX,
            false => SPARE_OUTBOXES_MAX,
        };
        if (1..=SPARE_OUTBOX_BYTES_MAX).contains(&capacity) && self.spare_outboxes.len() < most {
            self.spare_outboxes.push(outgoing);
        }
    }

    /// Records the duration of a measured request whose reply is being sent.
    #[inline]
    pub(super) fn note_duration(&mut self, timed: Option<Timed>) {
        let Some(Timed { kind, since_ns, .. }) = timed else { return };
        let took_ns = self.world.now_ns().saturating_sub(since_ns);
        if let Some(kind) = Kind::from_number(kind) {
            self.turns.note_request(kind, took_ns, self.performer.now.ns, self.performer.stats());
        }
    }

    /// Decrypts received bytes and passes them to the protocol of their connection.
    #[inline(never)]
    fn take_in_encrypted(&mut self, slot: u32, buffer: BufferId, length: usize) {
        let Some(connection) = self.connections.at(slot) else { return };
        let Some(encryption) = &mut connection.encryption else { return };
        let mut plain = std::mem::take(&mut self.decrypted);
        let outcome = encryption.decrypt(self.world.received_mut(buffer, length), &mut plain);
        if !plain.is_empty() {
            self.take_in(slot, buffer, length, Some(&plain));
        }
        plain.clear();
        self.decrypted = plain;
        match outcome {
            Ok(false) => {}
            Ok(true) => self.end_of_peer(slot),
            Err(reason) => self.fail_encryption(slot, &reason),
        }
        self.performer.needs_no_commit = true;
        self.list_for_sending(slot);
    }

    /// Ends a connection whose peer has sent invalid TLS data, or does not accept the certificate.
    /// A peer whose handshake has failed gets the reason.
    fn fail_encryption(&mut self, slot: u32, reason: &str) {
        log::info!("a TLS connection has failed: {reason}");
        self.performer.stats().refused.add(Code::Malformed, 1);
        let Some(connection) = self.connections.at(slot) else { return };
        if matches!(connection.phase, Phase::Greeting | Phase::TurnedAway(_)) {
            connection.phase = Phase::Flushing;
            self.after_service(slot);
        } else {
            self.close(slot);
        }
    }
}

impl<S> Connection<S> {
    /// Returns true if there are bytes for the peer that are not being sent yet, or replies whose
    /// changes are not committed yet.
    #[inline]
    pub fn has_to_send(&self) -> bool {
        self.has_replies() || self.encryption.as_ref().is_some_and(|it| it.has_to_send())
    }

    /// Like [`Connection::has_to_send`], but ignores the bytes that TLS itself has to send.
    #[inline]
    pub(crate) fn has_replies(&self) -> bool {
        match &self.session {
            None => !self.outbox.is_empty() || !self.held.is_empty(),
            Some(session) => session.has_written() || !self.held.is_empty(),
        }
    }

    /// Returns true if all bytes for the peer have been sent, and no more will be written.
    pub fn is_flushed(&self) -> bool {
        let nothing_follows = self.session.as_ref().is_none_or(|session| session.has_finished());
        let has_ended = self.encryption.as_ref().is_none_or(|encryption| encryption.has_ended());
        self.sending != Sending::UnderWay && nothing_follows && has_ended && !self.has_to_send()
    }

    /// Returns true if the connection can handle more received bytes.
    #[inline]
    pub fn may_receive(&self) -> bool {
        match &self.session {
            None => self.stall.is_none(),
            Some(session) => !session.is_full(),
        }
    }

    /// Returns true if so many bytes of replies are unsent that subscriptions have to be suspended.
    #[inline]
    pub fn owes_enough(&self) -> bool {
        self.owed + self.outbox.len() >= self.outbound_bytes_max()
    }
}

/// Starts and pauses the receives of connections, and chooses between small and large buffers.
impl<W: World> Shard<W> {
    /// Pauses the receive of a connection that has sent more than can be kept for it.
    fn hold_back(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        let holds_enough = connection.session.is_some() || connection.inbox.len() > HELD_BYTES_MAX;
        if holds_enough && !connection.may_receive() && connection.receiving == Receiving::Armed {
            self.pause(slot);
            self.watch(slot, Watch::Paused, PAUSED_LOOK_NS);
        }
    }

    /// Checks whether the peer of a connection has ended. A paused receive cannot report this.
    pub(super) fn look_for_peer(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        let has_waits = connection.waiting + connection.elsewhere > 0
            || connection.asks_elsewhere
            || connection.holds.has_idle();
        let has_parked = connection.holds.has_parked();
        let end = self.world.peer_end(&connection.socket);
        if end == PeerEnd::Whole {
            return self.close(slot);
        }
        self.watch(slot, Watch::Paused, PAUSED_LOOK_NS);
        if end == PeerEnd::Half && has_waits && !has_parked {
            // The next frame may have been waiting for the requests that are removed here.
            self.forget_waits(slot);
            self.serve_kept(slot);
        }
    }

    /// Changes the size of a connection's buffers if it does not suit the amounts that the peer
    /// sends. `size` is that of the last buffer, and `length` is the number of bytes in it.
    fn fit_buffers(&mut self, slot: u32, size: BufferSize, length: usize) {
        let Some(connection) = self.connections.at(slot) else { return };
        let misfit = match size {
            BufferSize::Small => length == SMALL_BUFFER_BYTES,
            BufferSize::Large => length < SMALL_BUFFER_BYTES,
        };
        connection.misfits = if misfit { connection.misfits + 1 } else { 0 };
        if connection.misfits >= MISFITS_MAX {
            connection.misfits = 0;
            connection.buffer_size = match size {
                BufferSize::Small => BufferSize::Large,
                BufferSize::Large => BufferSize::Small,
            };
            self.pause(slot);
        }
    }

    /// Cancels a receive. Data that arrives before its terminal completion is still handled.
    pub(super) fn pause(&mut self, slot: u32) {
        if let Some(connection) = self.connections.at(slot)
            && connection.receiving == Receiving::Armed
        {
            connection.receiving = Receiving::CancelAsked;
            let target = self.connections.token(Purpose::Receive, slot);
            self.world.cancel(target, self.connections.token(Purpose::Cancel, slot));
        }
    }

    /// Starts the receives of connections that can handle more bytes, a limited number per turn. If
    /// thousands of connections have data, most of their receives would find no free buffer and end
    /// again.
    ///
    /// Connections whose last receive got no data go first, since a receive fills all free buffers
    /// that it can.
    pub(crate) fn rearm(&mut self) {
        let count = self.rearming.len().min(REARMED_PER_TURN_MAX);
        for fed in [false, true] {
            for index in 0..count {
                self.arm(self.rearming[index], fed);
            }
        }
        self.rearming.drain(..count);
    }

    fn arm(&mut self, slot: u32, fed: bool) {
        let Some(connection) = self.connections.at(slot) else { return };
        let may_receive = connection.phase != Phase::Closing && connection.may_receive();
        if connection.fed != fed || connection.receiving != Receiving::Idle || !may_receive {
            return;
        }
        connection.receiving = Receiving::Armed;
        connection.fed = false;
        let size = connection.buffer_size;
        let token = self.connections.token(Purpose::Receive, slot);
        let connection = self.connections.at(slot).expect("it was there a moment ago");
        self.world.receive(&connection.socket, token, size);
    }
}

/// Suspends the subscriptions of a connection while its peer does not read.
impl<W: World> Shard<W> {
    /// Suspends a connection's subscriptions on all shards. Deliveries that are on their way still
    /// arrive, at most as many as the credit of the subscriptions allows.
    #[cold]
    pub(super) fn hold_pushes(&mut self, slot: u32) {
        if let Some(connection) = self.connections.at(slot) {
            connection.pushes_held = true;
            self.tell_behind(slot, true);
        }
    }

    /// Resumes the subscriptions of a connection if its peer has read enough.
    #[inline]
    fn resume_pushes(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        let owed = connection.owed + connection.outbox.len();
        if connection.pushes_held && owed < connection.outbound_bytes_resume() {
            connection.pushes_held = false;
            self.tell_behind(slot, false);
        }
    }

    #[cold]
    fn tell_behind(&mut self, slot: u32, is_behind: bool) {
        let peer = self.connections.peer(slot);
        let Some(connection) = self.connections.at(slot) else { return };
        if connection.asks_elsewhere {
            self.handoffs.tell_all(|| Handoff::Behind(peer, is_behind));
        }
        for operation in connection.holds.idle() {
            self.handoffs.tell_all(|| Handoff::Behind(operation, is_behind));
            self.performer.stores.set_behind(self.config.shard, operation, is_behind);
        }
        self.performer.stores.set_behind(self.config.shard, peer, is_behind);
    }
}

/// Logs clients that are too slow, so that the leases of their messages have expired.
impl<W: World> Shard<W> {
    /// Logs which consumers were too slow for queues of this shard. If a consumer is not connected
    /// to this shard, the other shards are asked to log it.
    pub(super) fn name_late_consumers(&mut self) {
        let next = |stores: &mut Stores| stores.active_mut().find_map(Store::take_late);
        while let Some(late) = next(&mut self.performer.stores) {
            if !self.name_late(&late) {
                for shard in (0..self.handoffs.shards()).filter(|it| *it != self.config.shard) {
                    self.handoffs.signal(shard, Handoff::Late(Box::new(late.clone())));
                }
            }
        }
    }

    /// Logs the address of a slow consumer. Returns false if the consumer has no connection on this
    /// shard.
    pub(super) fn name_late(&mut self, late: &Late) -> bool {
        let Self { connections, world, config, .. } = self;
        let is_late = |slot: &u32| {
            Consumer::of_peer(config.shard as u8, connections.peer(*slot)) == late.consumer
        };
        let Some(slot) = connections.slots().find(is_late) else { return false };
        let address = connections.at(slot).and_then(|it| world.peer_address(&it.socket));
        let address = self.config.reception.client(address);
        let address = address.map_or_else(|| "a client".to_owned(), |it| it.to_string());
        let Late { queue, messages, .. } = late;
        log::warn!(
            "{address} is slow: the lease of {messages} of its messages of {queue} has ended"
        );
        true
    }
}

//! Receives and sends the bytes of all connections, whatever protocol they speak.
//!
//! Without TLS, a protocol reads received bytes in the buffer that the kernel has filled, and
//! messages are sent directly from their segments. `encrypted` has what TLS adds.

use crate::limits::SMALL_BUFFER_BYTES;
use crate::path::connection::{Connection, Phase, Receiving, Sending};
use crate::path::dispatch::Dispatcher;
use crate::shard::Shard;
use crate::world::{BufferId, Completion, Purpose, World};
use ringway_protocol::Code;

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

    /// Passes received bytes to the protocol of their connection: those in a buffer, or what they
    /// have become by decryption.
    pub(super) fn take_in(
        &mut self,
        slot: u32,
        buffer: BufferId,
        length: usize,
        decrypted: Option<&[u8]>,
    ) {
        let peer = self.connections.peer(slot);
        self.performer.needs_no_commit = true;
        let Self { performer, handoffs, operations, config, connections, world, sessions, .. } =
            self;
        let connection = connections.at(slot).expect("the caller has found it");
        let bytes = decrypted.unwrap_or_else(|| world.received(buffer, length));
        if matches!(connection.phase, Phase::Greeting | Phase::TurnedAway(_)) {
            connection.choose_protocol((peer, bytes), (world, sessions, config));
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
            let flow = connection.serve((peer, dispatcher), std::iter::once(bytes), spare);
            self.fit_buffers(slot, buffer.size, length);
            self.after_serving(slot, flow);
        }
    }

    /// Starts the next send of a connection. Returns true if there was something to send.
    pub(crate) fn start_send(&mut self, slot: u32) -> bool {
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
            None => connection.release_timed(committed, &mut timed),
            Some(session) => {
                // The session waits for replies whose changes were not committed before.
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
}

impl<S> Connection<S> {
    /// Returns true if there are bytes for the peer that are not being sent yet, or replies whose
    /// changes are not committed yet.
    #[inline]
    pub fn has_to_send(&self) -> bool {
        self.has_replies() || self.encryption.as_ref().is_some_and(|it| it.has_to_send())
    }

    /// The same without what only the encryption has to send.
    #[inline]
    pub(super) fn has_replies(&self) -> bool {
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
}

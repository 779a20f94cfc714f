//! The stages for work between shards: requests and replies that other shards have handed over, and
//! cross-shard operations.

use ringway_protocol::frame::REPLY;
use ringway_protocol::{Frame, HEADER_BYTES, Header, Kind, QueueId};
use ringway_requests::operations::has_operation;

use super::Shard;
use crate::limits::HANDOFFS_PER_TURN_MAX;
use crate::origin::{Interface, Origin};
use crate::path::connection::{Connection, Phase, Stall};
use crate::path::dispatch::Single;
use crate::path::handoff::{
    Entry, Handoff, Promise, SERIES, complete_entry, complete_series, entry_prefix, first_entry,
    mark_pushed, next_frame,
};
use crate::path::operations::{Runner, among, begins_here, is_operation, is_question};
use crate::path::perform::{
    AnswerEffect, Asker, Performed, Performer, UNLIMITED, is_for_workflows,
};
use crate::queue::stores::Stores;
use crate::queue::trials::{FastPath, State};
use crate::queue::{Answer, Asked, Store};
use crate::world::{Outgoing, World};

/// Maximum number of rounds in which a turn continues operations and delivers their replies. A
/// connection that gets a reply may send further requests at once, which can cause more replies.
const ROUNDS_PER_TURN_MAX: usize = 4;
/// How many workflows may continue in one turn.
const WORKFLOWS_PER_TURN_MAX: usize = 16;

/// Handles the batches of other shards: carries out their requests, and passes their replies to the
/// connections that wait for them.
impl<W: World> Shard<W> {
    /// Handles up to [`HANDOFFS_PER_TURN_MAX`] batches from each other shard.
    pub(super) fn take_arrivals(&mut self) {
        for shard in 0..self.handoffs.shards() {
            for _ in 0..HANDOFFS_PER_TURN_MAX {
                let Some(arrival) = self.handoffs.next_arrival(shard) else { break };
                self.worked(1);
                self.take_arrival(shard, arrival);
            }
        }
    }

    fn take_arrival(&mut self, shard: usize, arrival: Handoff<W::Socket>) {
        match arrival {
            Handoff::Requests(batch) => self.serve_batch(shard, batch),
            Handoff::Replies(batch) => {
                let mut rest = &batch[..];
                while let Some((entry, after)) = first_entry(self.bring_usual_home(rest)) {
                    self.bring_home(shard, entry);
                    rest = after;
                }
                self.handoffs.keep(shard, batch);
            }
            Handoff::Buffer(buffer) => self.handoffs.keep(shard, buffer),
            Handoff::Connection(socket) => self.take_on(socket),
            Handoff::Moved(moved) => self.take_over(*moved),
            Handoff::Gone(peer) => self.forget_asker(shard, peer),
            Handoff::Spared(peer) => {
                self.performer.stores.spare(shard as u8, peer, self.performer.now)
            }
            Handoff::Cancelled(peer, numbers) => {
                self.performer.stores.cancel((shard as u8, peer), &numbers, self.performer.now);
            }
            Handoff::Forgotten { peer, requests, had_effect } => {
                self.note_forgotten(peer, requests, had_effect);
            }
            Handoff::Behind(peer, is_behind) => {
                self.performer.stores.set_behind(shard, peer, is_behind);
            }
            Handoff::Undelivered(queue, lease) => {
                self.performer.stores.of(queue).release(queue, lease, self.performer.now);
            }
            Handoff::Unnamed(blob) => self.performer.stores.at(blob.partition()).give_up_blob(blob),
            Handoff::Late(late) => _ = self.name_late(&late),
            Handoff::Settled(lease, messages) => self.sessions.note_settled(lease, messages),
        }
    }

    /// Serves a batch of requests, and postpones the part that has to wait for the disk.
    fn serve_batch(&mut self, shard: usize, mut batch: Vec<u8>) {
        let is_full = self.performer.waitlists.is_full_for(shard as u8);
        let left = if is_full { batch.len() } else { self.serve_requests(shard, &batch) };
        if left == 0 {
            return self.handoffs.keep(shard, batch);
        }
        batch.drain(..batch.len() - left);
        self.handoffs.postpone(shard, batch);
    }

    /// Serves requests, or adds them to the waitlists of their connections. Returns the bytes that
    /// are left, if it stops at an operation whose connection has a waitlist. Operations rely on
    /// the order of the ring, so no request may pass theirs.
    fn serve_requests(&mut self, shard: usize, mut rest: &[u8]) -> usize {
        State::Forwarded.set(true);
        loop {
            rest = self.serve_usual(shard, rest);
            let Some((entry, after)) = first_entry(rest) else { break };
            if is_operation(entry.peer) && self.performer.waitlists.has((shard as u8, entry.queue))
            {
                break;
            }
            if !self.performer.waitlists.keep(shard as u8, &entry) {
                self.serve_other_shard(shard, entry);
            }
            rest = after;
        }
        State::Forwarded.set(false);
        rest.len()
    }

    /// Serves the requests that have waited behind a parked request of another shard's connection.
    pub(super) fn continue_waitlist(&mut self, shard: usize, peer: u64) {
        let Some((entries, is_gone)) = self.performer.waitlists.take((shard as u8, peer)) else {
            return;
        };
        let left = self.serve_requests(shard, &entries);
        assert_eq!(left, 0, "a waitlist has no requests of operations");
        if is_gone {
            self.forget_asker(shard, peer);
        }
        if let Some(batch) = self.handoffs.take_postponed(shard) {
            self.serve_batch(shard, batch);
        }
    }

    /// Removes the waiting requests of a peer on another shard. Tells that shard how many of them
    /// get no reply, unless the peer is an operation, which counts its requests itself.
    pub(super) fn forget_asker(&mut self, shard: usize, peer: u64) {
        if self.performer.waitlists.keep_end((shard as u8, peer)) {
            return;
        }
        let had_effect = self.performer.stores.owes_outcome(shard as u8, peer);
        let requests = self.performer.stores.forget(shard as u8, peer, self.performer.now)
            + self.performer.forget_parked(shard as u8, peer);
        if requests > 0 && !is_operation(peer) {
            self.handoffs.signal(shard, Handoff::Forgotten { peer, requests, had_effect });
        }
    }

    /// Notes that another shard has removed waiting requests of a connection, which get no reply.
    fn note_forgotten(&mut self, peer: u64, requests: u32, had_effect: bool) {
        let Some((slot, connection)) = self.connections.of_peer(peer) else { return };
        connection.has_lost_reply |= had_effect;
        connection.elsewhere -= requests;
        connection.session.iter().for_each(|session| session.call());
        let waits = connection.is_behind();
        self.list_for_sending(slot);
        if waits {
            self.serve_kept(slot);
        }
    }

    /// Carries out the [usual](is_usual) requests at the front of a batch like
    /// [`Shard::serve_other_shard`], but opens the batch of replies only once. Returns the rest.
    #[inline(never)]
    fn serve_usual<'a>(&mut self, shard: usize, mut rest: &'a [u8]) -> &'a [u8] {
        let Self { performer, handoffs, .. } = self;
        // Only this function can serve a series.
        let is_usual = |entry: &Entry<'_>| {
            is_usual(entry)
                && (FastPath::UsualRequests.is_on() || entry.frame.header.kind == SERIES)
        };
        if first_entry(rest).is_none_or(|(entry, _)| !is_usual(&entry)) {
            return rest;
        }
        let mut out = Outgoing { bytes: handoffs.begin_replies(shard), ..Outgoing::default() };
        performer.needs_no_commit = true;
        while let Some((entry, after)) = first_entry(rest)
            && is_usual(&entry)
        {
            match entry.frame.header.kind {
                SERIES => serve_series(performer, shard, &entry, &mut out),
                _ => {
                    FastPath::UsualRequests.note();
                    serve_one(performer, shard, &entry, &mut out);
                }
            }
            rest = after;
        }
        handoffs.end_replies(shard, out.bytes, performer.take_position().unwrap_or(0));
        rest
    }

    /// Passes the [usual](is_usual) replies at the front of another shard's batch on like
    /// [`Shard::bring_home`], but finds and lists each connection only once. Returns the rest.
    #[inline(never)]
    fn bring_usual_home<'a>(&mut self, mut rest: &'a [u8]) -> &'a [u8] {
        while let Some((Entry { peer, .. }, _)) = first_entry(rest).filter(|it| is_usual(&it.0))
            && let Some((slot, connection)) = self.connections.of_peer(peer)
            && connection.takes_replies()
            && FastPath::UsualReplies.is_on()
        {
            FastPath::UsualReplies.note();
            connection.open_outbox(&mut self.spare_outboxes);
            while let Some((entry, after)) = first_entry(rest)
                && entry.peer == peer
                && is_usual(&entry)
            {
                count_reply(connection, &entry);
                connection.outbox.bytes.extend_from_slice(entry.replies().1);
                rest = after;
            }
            let waits = connection.is_behind();
            self.performer.needs_no_commit = true;
            self.list_for_sending(slot);
            if waits {
                self.serve_kept(slot);
            }
        }
        rest
    }

    /// Carries out a request of a connection or an operation on another shard.
    fn serve_other_shard(&mut self, shard: usize, entry: Entry<'_>) {
        let (header, origin) = (entry.frame.header, origin_of(shard, &entry));
        if header.kind == among::DEAD_LETTERS {
            return self.make_dead_letters(origin, entry.frame);
        }
        if !is_question(entry.peer, header.stream) && begins_here(&self.performer, entry.frame) {
            return self.begin_for_another(origin, entry.frame);
        }
        let promise = Promise { bytes: entry.released as usize, waits: entry.waits };
        // The asking shard has checked and counted the promise, which reserves bytes for the reply.
        // Operations reserve no bytes, so they have no limit here.
        let wait_bytes = if is_operation(entry.peer) { UNLIMITED } else { promise.bytes };
        let asker = Asker { origin, wait_bytes, may_pin: false };
        self.reply_to_other_shard(asker, promise, false, |performer, out| {
            among::perform(performer, asker, entry.frame, out)
        });
    }

    /// Starts an operation for a request of another shard's connection. The operation sends the
    /// reply.
    fn begin_for_another(&mut self, origin: Origin, frame: Frame<'_>) {
        if let Err(why) = self.operation_runner().begin(origin, frame) {
            let asker = Asker { origin, wait_bytes: 0, may_pin: false };
            let kind = Kind::from_number(frame.header.kind);
            self.reply_to_other_shard(asker, Promise::default(), false, |performer, out| {
                performer.refuse(asker, kind, why, out)
            });
        }
    }

    /// Starts an operation that creates the dead-letter queue of a spread queue, because a part on
    /// another shard needs it.
    fn make_dead_letters(&mut self, origin: Origin, frame: Frame<'_>) {
        let queue = frame.body.first_chunk().map_or(0, |id| u64::from_le_bytes(*id));
        if let Err(why) = self.operation_runner().make_dead_letters(origin, QueueId(queue)) {
            let asker = Asker { origin, wait_bytes: 0, may_pin: false };
            self.reply_to_other_shard(asker, Promise::default(), false, |performer, out| {
                performer.refuse(asker, Some(Kind::Alter), why, out)
            });
        }
    }

    /// Adds a reply to the next batch for another shard. `write` appends the reply, or nothing if
    /// the request has to wait. The reply releases `promise`. `pushed` means that it comes from a
    /// subscription and answers no request.
    pub(super) fn reply_to_other_shard(
        &mut self,
        asker: Asker,
        promise: Promise,
        pushed: bool,
        write: impl FnOnce(&mut Performer, &mut Outgoing) -> Performed,
    ) {
        let Self { performer, handoffs, .. } = self;
        let shard = asker.origin.shard as usize;
        let mut out = Outgoing { bytes: handoffs.begin_replies(shard), ..Outgoing::default() };
        let start = out.bytes.len();
        let Promise { bytes, waits } = promise;
        entry_prefix(&mut out.bytes, asker.origin.peer, 0, bytes as u32, waits);
        if pushed {
            mark_pushed(&mut out.bytes, start);
        }
        performer.needs_no_commit = true;
        let performed = write(performer, &mut out);
        debug_assert!(out.pins.is_empty(), "what travels between shards is copied");
        let mut batch = out.bytes;
        complete_entry(&mut batch, start, performed);
        handoffs.end_replies(shard, batch, performer.take_position().unwrap_or(0));
    }

    /// Passes a reply to its operation or its connection. If the connection is gone, messages that
    /// the reply delivers return to their queue.
    fn bring_home(&mut self, shard: usize, entry: Entry<'_>) {
        if is_operation(entry.peer) {
            return self.operation_runner().arrived(shard, &entry);
        }
        let Self { connections, spare_outboxes, .. } = self;
        let Some((slot, connection)) = connections.of_peer(entry.peer) else {
            self.return_undelivered(&entry);
            return;
        };
        count_reply(connection, &entry);
        if !entry.pushed {
            connection.note_long_reply();
        }
        if !connection.takes_replies() {
            // The connection has got its goodbye frame, and no reply may follow it.
            self.return_undelivered(&entry);
            self.list_for_sending(slot);
            return;
        }
        // Another shard has committed its changes before it sent the reply.
        self.performer.needs_no_commit = shard != self.config.shard;
        connection.open_outbox(spare_outboxes);
        let start = connection.outbox.bytes.len();
        connection.outbox.bytes.extend_from_slice(entry.replies().1);
        if entry.waits && has_operation(entry.frame.header.kind & !REPLY) {
            connection.note_woken(start);
        }
        if entry.frame.header.kind == Kind::Goodbye as u8 | REPLY {
            connection.phase = Phase::Flushing;
            return self.after_service(slot);
        }
        let waits = connection.is_behind();
        let full = entry.pushed && connection.owes_enough();
        self.list_for_sending(slot);
        if waits {
            self.serve_kept(slot);
        }
        if full {
            self.hold_pushes(slot);
        }
    }

    /// Returns the messages of a delivery to their queue, because their consumer is gone.
    fn return_undelivered(&mut self, entry: &Entry<'_>) {
        for (queue, lease) in entry.all_delivered() {
            self.operation_runner().give_back(queue, lease);
        }
    }

    /// Answers waiting requests that can be served now or whose time is over, a limited number per
    /// turn.
    pub(crate) fn answer(&mut self) {
        self.unread.has_new_room = false;
        for _ in 0..crate::limits::ANSWERS_PER_TURN_MAX {
            if self.handoffs.is_crowded() || self.unread.holds_answers {
                break;
            }
            let Some(answer) = self.performer.answer() else { break };
            self.worked(1);
            let here = answer.origin.shard as usize == self.config.shard;
            // Messages for another shard are copied, because shards share no memory.
            let asker = Asker { origin: answer.origin, wait_bytes: 0, may_pin: here };
            if here {
                self.answer_here(asker, &answer);
                // A workflow handles its messages at once, and asks for more.
                if is_for_workflows(asker.origin) && !self.has_time() {
                    break;
                }
            } else {
                let AnswerEffect { ends_request, released } =
                    AnswerEffect::of(&answer, self.config.shard);
                // No bytes were reserved for the replies to held puts and purges.
                let waits = match answer.asked {
                    Asked::Put | Asked::Purge(_) => false,
                    Asked::Event(sleep) => sleep.is_wait,
                    _ => true,
                };
                let promise = Promise { bytes: released, waits };
                self.reply_to_other_shard(asker, promise, !ends_request, |performer, out| {
                    performer.write_answer(asker, &answer, out)
                });
            }
        }
    }

    fn answer_here(&mut self, asker: Asker, answer: &Answer) {
        if asker.origin.identity.interface == Interface::Lane {
            return self.lanes.push(&mut self.performer, answer);
        }
        if is_for_workflows(asker.origin) {
            return self.performer.answer_workflow(asker, answer);
        }
        if is_operation(asker.origin.peer) {
            let asker = Asker { may_pin: false, ..asker };
            let pushed = !AnswerEffect::of(answer, self.config.shard).ends_request;
            return self.operation_runner().answered(
                asker.origin.peer,
                pushed,
                |performer, out| performer.write_answer(asker, answer, out),
            );
        }
        let Self { connections, performer, spare_outboxes, .. } = self;
        let Some((slot, connection)) = connections.of_peer(asker.origin.peer) else {
            performer.give_back_answer(answer);
            return;
        };
        let AnswerEffect { ends_request, released } = AnswerEffect::of(answer, performer.shard);
        connection.waiting -= u32::from(ends_request);
        connection.promised -= released;
        connection.open_outbox(spare_outboxes);
        let start = connection.outbox.bytes.len();
        performer.write_answer(asker, answer, &mut connection.outbox);
        if matches!(answer.asked, Asked::Event(sleep) if sleep.is_wait) {
            connection.note_woken(start);
        }
        let waits = connection.is_behind();
        let full = !ends_request && connection.owes_enough();
        self.list_for_sending(slot);
        if waits {
            self.serve_kept(slot);
        }
        if full {
            self.hold_pushes(slot);
        }
    }
}

/// Returns true for a put, take, settlement or series of a connection, and for its reply.
#[inline(always)]
fn is_usual(entry: &Entry<'_>) -> bool {
    let kinds = Kind::Put as u8..=Kind::Nack as u8;
    let kind = entry.frame.header.kind;
    (kinds.contains(&(kind & !REPLY)) || kind == SERIES)
        && !entry.pushed
        && !is_operation(entry.peer)
}

/// Returns the sender of a request of another shard.
#[inline(always)]
fn origin_of(shard: usize, entry: &Entry<'_>) -> Origin {
    let Header { stream, request, .. } = entry.frame.header;
    Origin { identity: entry.identity, shard: shard as u8, peer: entry.peer, stream, request }
}

/// Carries out a [usual](is_usual) request, and appends the entry of its reply unless it waits.
#[inline(always)]
fn serve_one(performer: &mut Performer, shard: usize, entry: &Entry<'_>, out: &mut Outgoing) {
    if performer.waitlists.keep(shard as u8, entry) {
        return;
    }
    let (origin, start) = (origin_of(shard, entry), out.bytes.len());
    let asker = Asker { origin, wait_bytes: entry.released as usize, may_pin: false };
    entry_prefix(&mut out.bytes, entry.peer, 0, entry.released, entry.waits);
    let performed = performer.perform(asker, entry.frame, out);
    complete_entry(&mut out.bytes, start, performed);
}

/// Carries out the requests of a series: together as far as possible, and otherwise one by one.
#[inline(never)]
fn serve_series(performer: &mut Performer, shard: usize, series: &Entry<'_>, out: &mut Outgoing) {
    let mut rest = series.frame.body;
    while let Some(Single { kind, queue, .. }) = Single::first(rest) {
        let (frames, start) = (rest, out.bytes.len());
        let entry = Entry { frame: next_frame(&mut rest).expect("it was found"), ..*series };
        let leased_from = if kind == Kind::Take { queue.0 } else { 0 };
        entry_prefix(&mut out.bytes, entry.peer, leased_from, 0, entry.waits);
        out.bytes.extend_from_slice(&[0; HEADER_BYTES]);
        let origin = origin_of(shard, &entry);
        let (count, consumed) = match performer.waitlists.has(origin.asker()) {
            true => (0, 0),
            false => performer.perform_series(origin, (kind, queue), frames, out),
        };
        if count == 0 {
            out.bytes.truncate(start);
            serve_one(performer, shard, &entry, out);
        } else {
            complete_series(&mut out.bytes, start, count as u32, entry.released);
            rest = &frames[consumed..];
        }
    }
}

/// Releases what a connection has reserved for a reply of another shard.
#[inline(always)]
fn count_reply<S>(connection: &mut Connection<S>, entry: &Entry<'_>) {
    connection.elsewhere -= entry.replies().0;
    if entry.waits {
        connection.promised -= entry.released as usize;
    } else {
        connection.expected -= entry.released as usize;
    }
}

/// Continues cross-shard operations in each turn: those that waited for a commit run again, and
/// replies go to the connections.
impl<W: World> Shard<W> {
    pub(super) fn operation_runner(&mut self) -> Runner<'_> {
        let Self { operations, performer, handoffs, .. } = self;
        Runner::new(operations, performer, handoffs)
    }

    /// Tells all shards to forget queues that were deleted because they were not used.
    pub(super) fn forget_deleted(&mut self) {
        let next = |stores: &mut Stores| stores.active_mut().find_map(Store::next_deleted);
        while let Some(queue) = next(&mut self.performer.stores) {
            self.worked(1);
            self.operation_runner().forget(queue);
        }
    }

    /// Tells the home shards of spread queues which parts have created a dead-letter queue for
    /// themselves, so that it is spread like its queue.
    pub(super) fn ask_for_dead_letters(&mut self) {
        let next =
            |stores: &mut Stores| stores.active_mut().find_map(Store::next_dead_letters_alone);
        while let Some(part) = next(&mut self.performer.stores) {
            self.worked(1);
            self.operation_runner().ask_for_dead_letters(part);
        }
    }

    /// Runs the due work of workflows, schedules and moves, notifies callers of dead letters, and
    /// forwards the resulting requests for other shards.
    pub(super) fn run_workflows(&mut self) {
        let next = |stores: &mut Stores| stores.active_mut().find_map(Store::next_woken_workflow);
        for _ in 0..WORKFLOWS_PER_TURN_MAX {
            let Some(queue) = next(&mut self.performer.stores) else { break };
            self.worked(1);
            self.performer.tend_workflow(queue);
            self.performer.send_steps(queue);
            if !self.has_time() {
                break;
            }
        }
        while self.performer.run_schedules() {
            self.worked(1);
            if !self.has_time() {
                break;
            }
        }
        let next = |stores: &mut Stores| stores.active_mut().find_map(Store::next_round);
        while let Some(round) = next(&mut self.performer.stores) {
            self.worked(1);
            self.operation_runner().move_round(round);
            if !self.has_time() {
                break;
            }
        }
        let notices = self.performer.send_notices();
        self.worked(notices);
        if !self.performer.forwards.is_empty() {
            self.worked(1);
            let forwards = std::mem::take(&mut self.performer.forwards);
            self.operation_runner().forward(forwards);
        }
    }

    /// Continues operations, and passes their replies to connections.
    pub(super) fn run_operations(&mut self) {
        for _ in 0..ROUNDS_PER_TURN_MAX {
            if !self.operations.have_work(self.performer.stores.journal().committed()) {
                break;
            }
            let went_on = self.operation_runner().go_on();
            self.worked(1 + went_on);
            self.deliver_replies();
            self.let_go();
        }
    }

    /// Passes replies to their connections, as if another shard had sent them.
    fn deliver_replies(&mut self) {
        let mut batch = std::mem::take(&mut self.operations.home);
        let mut rest = &batch[..];
        while let Some((entry, after)) = first_entry(rest) {
            self.bring_home(self.config.shard, entry);
            rest = after;
        }
        batch.clear();
        // If further replies have arrived meanwhile, they are in a new batch.
        if self.operations.home.is_empty() {
            self.operations.home = batch;
        }
    }

    /// Ends those operations of a connection that only wait for messages, because its peer has
    /// ended.
    pub(super) fn end_idle_operations(&mut self, slot: u32) {
        let Self { connections, operations, performer, handoffs, .. } = self;
        let Some(connection) = connections.at(slot) else { return };
        let mut runner = Runner::new(operations, performer, handoffs);
        let ended = connection.holds.take_idle().filter_map(|operation| runner.cancel(operation));
        Vec::from_iter(ended).into_iter().for_each(|it| connection.release_operation(it));
    }

    /// Serves the next request of connections that had to wait for an operation.
    fn let_go(&mut self) {
        for _ in 0..self.operations.let_go.len() {
            let Some((peer, operation)) = self.operations.let_go.pop_front() else { break };
            let Some((slot, connection)) = self.connections.of_peer(peer) else { continue };
            connection.holds.let_go(operation);
            if connection.stall == Some(Stall::Operation) {
                self.serve_kept(slot);
            }
        }
    }
}

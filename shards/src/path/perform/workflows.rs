//! Carries out requests about workflows, and puts the messages of their steps into queues.

use ringway_protocol::bytes::{Append, Reader, text};
use ringway_protocol::frame::{self, Split};
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::{Code, Kind, LeaseId, Permission, QueueId, Records, Rejection, Reply};
use ringway_workflows::words::{Ask, Cancel, Retry, Step};
use ringway_workflows::{Definition, Inquiry, Refused, Send, Stored, Trouble};

use super::finish::{Forward, Sender};
use super::{Asker, Performed, Performer};
use crate::origin::{Origin, UserId};
use crate::queue::{Answer, Asked, Posting, StepQuestion};
use crate::world::Outgoing;

/// The peer id of a shard's workflows. No connection has this id, because its generation is higher
/// than that of any connection. No operation has it either.
const WORKFLOWS: u64 = 1 << 61;

const NOT_OWN: Rejection =
    Rejection::new(Code::NoSuchInstance, "this user has started no instance with this id");

/// The answers to questions about steps. Shards send each other the index in this array.
const FINDINGS: [Option<Trouble>; 5] = [
    None,
    Some(Trouble::Gone),
    Some(Trouble::Paused),
    Some(Trouble::Undefined),
    Some(Trouble::ChildStuck),
];

/// Returns true if an answer is for the workflows of a shard.
#[inline]
pub fn is_for_workflows(origin: Origin) -> bool {
    origin.peer == WORKFLOWS
}

impl Performer {
    /// Carries out a request about the workflow of a queue.
    pub(super) fn workflow(
        &mut self,
        asker: Asker,
        queue: QueueId,
        ask: &str,
        out: &mut Vec<u8>,
    ) -> Result<Performed, Rejection> {
        let name = self.stores.get(queue).name(queue)?;
        let may_read = self.gate.check(asker.origin.identity.user, Some(Permission::Take), name);
        let reply = match Ask::parse(ask) {
            Ok(Ask::Wait(_)) if may_read.is_err() => return may_read.map(|()| Performed::Answered),
            Ok(mut ask) => {
                if let Ask::Start(start) = &mut ask {
                    start.owner = self.owner_in(asker.origin.identity.user, queue);
                }
                self.may_ask_workflow(asker.origin.identity.user, queue, &ask)?;
                if let Ask::Signal(step) | Ask::Complete(step) = &ask {
                    self.admit_signal(queue, step)?;
                }
                self.stores.get(queue).check_instance(queue, &ask)?;
                let store = self.stores.of(queue);
                if let Ask::Start(start) = &ask {
                    store.check_start(queue, start)?;
                }
                match (store.ask_workflow(queue, &ask, self.now), &ask) {
                    (Ok(state), Ask::Wait(wait)) => {
                        match store.wait_for_instance(queue, wait, state, asker.origin, self.now)? {
                            Some(state) => Ok(state),
                            None => return Ok(Performed::Waiting(0)),
                        }
                    }
                    (Ok(state), Ask::Show(_)) if may_read.is_err() => Ok(without_payloads(&state)),
                    (reply, _) => reply,
                }
            }
            Err(why) => Err(why),
        };
        match &reply {
            Ok(reply) => {
                let text = std::str::from_utf8(reply).expect("JSON is text");
                Reply::Workflow(text).encode(Kind::Workflow, asker.ids(), out);
                self.await_results(queue);
                self.send_steps(queue);
            }
            Err(why) => self.refuse_in_words(asker, Kind::Workflow, why, out),
        }
        Ok(Performed::Answered)
    }

    /// Writes a refusal whose sentence is not known in advance.
    pub(super) fn refuse_in_words(
        &self,
        asker: Asker,
        kind: Kind,
        why: &Refused,
        out: &mut Vec<u8>,
    ) {
        self.stats().refused.add(why.code, 1);
        Reply::Refused { code: why.code, sentence: &why.sentence }.encode(kind, asker.ids(), out);
    }

    /// Checks the conditions of a request other than the permission for the workflow's queue. A
    /// user who defines a workflow must be allowed to put messages into the queues of its steps.
    fn may_ask_workflow(&self, user: UserId, queue: QueueId, ask: &Ask) -> Result<(), Rejection> {
        match ask {
            // A signal comes from another service, as a rule.
            Ask::Cancel(Cancel { id, .. })
            | Ask::Retry(Retry { id, .. })
            | Ask::Complete(Step { id, .. }) => {
                let origin = self.stores.get(queue).origin_of_instance(queue, id);
                let is_own = |owner: String| origin.is_some_and(|it| *it.owner == owner);
                self.owner_in(user, queue).is_none_or(is_own).then_some(()).ok_or(NOT_OWN)
            }
            Ask::Define(text) => {
                self.may_add_to(queue)?;
                let definition = Definition::parse(text);
                let mut queues = definition.iter().flat_map(Definition::queues);
                queues.try_for_each(|to| self.gate.check(user, Some(Permission::Put), to))
            }
            Ask::Start(_) => self.may_add_to(queue).and_then(|()| self.may_start(queue)),
            _ => Ok(()),
        }
    }

    /// Lets a workflow get the messages that arrive in its queue.
    pub(super) fn await_results(&mut self, queue: QueueId) {
        let origin = Origin::of_server(self.shard as u8, WORKFLOWS);
        if let Err(why) = self.stores.of(queue).await_results(queue, origin) {
            log::warn!("a workflow gets no results: {}", why.sentence);
        }
    }

    /// Lets all workflows continue after a start of the server.
    pub fn resume_workflows(&mut self) {
        let queues = self.stores.iter().flat_map(|store| store.workflow_queues());
        for queue in queues.collect::<Vec<_>>() {
            self.await_results(queue);
        }
    }

    /// Passes messages that have arrived in the queue of a workflow to that workflow.
    pub fn answer_workflow(&mut self, asker: Asker, answer: &Answer) {
        let mut out = Outgoing::default();
        let asker = Asker { may_pin: false, ..asker };
        let Asked::Take(take) = answer.asked else { return };
        self.stores.of(take.queue).note_answered(take.queue);
        let (Performed::Answered | Performed::Delivered(_)) =
            self.write_answer(asker, answer, &mut out)
        else {
            return;
        };
        let Ok(Split::Frame(reply)) = frame::split(&out.bytes, FRAME_BYTES_MAX) else { return };
        // The queue was deleted if the reply is a refusal.
        let Ok(Reply::Delivery(delivery)) = Reply::decode(reply) else { return };
        let sequences =
            delivery.runs().flat_map(|run| (run.first_sequence..).take(run.count as usize));
        let records = delivery.records.iter().flat_map(Records::iter);
        let before = self.workflow_bytes(take.queue);
        let (is_leased, mut are_deferred) = (delivery.lease != LeaseId::NONE, Vec::new());
        for (record, sequence) in records.zip(sequences) {
            let workflow = self.stores.get(take.queue).workflow(take.queue).filter(|_| is_leased);
            let is_deferred = workflow.is_some_and(|it| it.defers(&record));
            are_deferred.extend(is_leased.then_some(is_deferred));
            if !is_deferred && self.may_reach_workflow(take.queue, &record) {
                let store = self.stores.of(take.queue);
                store.pass_to_workflow(take.queue, &record, sequence, self.now);
            }
        }
        let (store, lease) = (self.stores.of(take.queue), (take.queue, delivery.lease));
        if is_leased && let Err(why) = store.settle_arrivals(lease, &are_deferred, self.now) {
            log::warn!("a workflow gets some messages again: {}", why.sentence);
        }
        self.count_growth(self.workflow_bytes(take.queue).saturating_sub(before));
        self.send_steps(take.queue);
        self.await_results(take.queue);
    }

    fn workflow_bytes(&self, flow: QueueId) -> u64 {
        self.stores.get(flow).workflow(flow).map_or(0, |it| it.heap_bytes() as u64)
    }

    /// Runs the due work of a workflow, except for sending steps.
    pub fn tend_workflow(&mut self, flow: QueueId) {
        for inquiry in self.stores.of(flow).tend_workflow(flow, self.now) {
            self.inquire(flow, inquiry);
        }
    }

    /// Withdraws the messages that a workflow does not need any more, and then puts those that are
    /// due into their queues.
    pub fn send_steps(&mut self, flow: QueueId) {
        self.tell_room(flow);
        let (withdrawals, sends) = self.stores.of(flow).due_steps(flow, self.now);
        withdrawals.into_iter().for_each(|inquiry| self.inquire(flow, inquiry));
        for send in sends {
            if send.long.is_some() {
                self.forwards.push(Forward::LongStep(flow, send));
                continue;
            }
            let Send { ticket, record, .. } = send;
            let posting = Posting { queue: ticket.queue.to_string(), records: record, count: 1 };
            self.send(posting, Sender::Workflow(flow, ticket));
        }
    }

    /// Asks a queue about the messages of a workflow, or leaves that to an operation if another
    /// log has the queue.
    fn inquire(&mut self, flow: QueueId, inquiry: Inquiry) {
        if !self.stores.partitions().share_log(flow.partition(), self.asked(&inquiry).partition()) {
            return self.forwards.push(Forward::Inquire(flow, inquiry));
        }
        let mut body = Vec::new();
        encode_inquiry(&inquiry, &mut body);
        let findings = self.answer_inquiry(&body).expect("it was encoded a moment ago");
        self.note_findings(flow, inquiry, &findings);
    }

    /// Returns an id in the partition that answers an inquiry.
    pub fn asked(&self, inquiry: &Inquiry) -> QueueId {
        let named = || self.stores.partitions().id_named(&inquiry.queue);
        inquiry.of_dead_letters().unwrap_or_else(named)
    }

    /// Answers [encoded](encode_inquiry) questions about a queue of this shard, with a byte each.
    pub fn answer_inquiry(&mut self, body: &[u8]) -> Result<Vec<u8>, Rejection> {
        let (mut reader, mut questions) = (Reader::new(body), Vec::new());
        let length = reader.u8()?;
        let name = text(reader.bytes(length.into())?)?;
        let (partitions, now) = (self.stores.partitions(), self.now);
        let asked = match name {
            "" => QueueId(Reader::new(&body[1..]).u64()?),
            name => partitions.id_named(name),
        };
        if partitions.check_whole().is_err() && partitions.check_served(&[asked]).is_err() {
            // The next inspection asks again.
            return Ok(Vec::new());
        }
        let store = self.stores.of(asked);
        while !reader.is_empty() {
            let (queue, sequence) = (QueueId(reader.u64()?), reader.u64()?);
            let (wish, length) = (reader.u8()?, reader.u8()?);
            let child = Some(text(reader.bytes(length.into())?)?).filter(|id| !id.is_empty());
            let message = match queue.0 {
                0 => store.find_earlier(name, sequence, now),
                _ => Some(Stored { queue, sequence }),
            };
            let (withdraws, stops, urges) = (wish > 0, wish > 1, (queue.0, sequence) == (0, 0));
            questions.push(StepQuestion { message, child, withdraws, stops, urges });
        }
        let findings = store.inquire(name, &questions, now);
        let number = |finding| FINDINGS.iter().position(|it| *it == finding).unwrap_or(0) as u8;
        Ok(findings.into_iter().map(number).collect())
    }

    /// Passes the result of [`Performer::answer_inquiry`] to the workflow that has asked.
    pub fn note_findings(&mut self, flow: QueueId, inquiry: Inquiry, findings: &[u8]) {
        let findings = findings.iter().map(|it| FINDINGS.get(usize::from(*it)).copied().flatten());
        let findings = inquiry.questions.into_iter().zip(findings);
        self.stores.of(flow).note_findings(flow, findings, self.now);
    }
}

/// Appends the questions of a workflow for one queue.
pub fn encode_inquiry(inquiry: &Inquiry, out: &mut Vec<u8>) {
    out.push(inquiry.queue.len() as u8);
    out.extend_from_slice(inquiry.queue.as_bytes());
    for question in &inquiry.questions {
        let child = question.child.as_deref().unwrap_or_default();
        let place = question.message.map(|message| [message.queue.0, message.sequence]);
        out.u64s(place.unwrap_or([0, question.fingerprint]));
        out.extend([u8::from(question.withdraws) + u8::from(question.stops), child.len() as u8]);
        out.extend_from_slice(child.as_bytes());
    }
}

/// Returns the state of an instance for a user who only watches.
fn without_payloads(json: &[u8]) -> Vec<u8> {
    use ringway_requests::words::{from_json, to_json};
    let mut state: ringway_workflows::words::State =
        from_json(&String::from_utf8_lossy(json)).expect("the workflow has written it");
    (state.input, state.input_base64, state.result, state.result_base64) = Default::default();
    state.steps.iter_mut().for_each(|it| (it.result, it.result_base64) = (None, None));
    to_json(&state).into_bytes()
}

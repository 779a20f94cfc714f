//! Workers and queues that are plain collections. A second workflow applies all changes, and has to
//! be equal whenever the first one could have been stopped.

use std::collections::VecDeque;

use ringway_protocol::{Attribute, QueueId, Records, record};

use super::super::*;
use crate::task::{Stored, Trouble};
use crate::words::{Ask, Start, State};

/// A message of a step.
#[derive(Clone, Debug)]
pub struct Job {
    pub queue: String,
    pub correlation: String,
    pub sequence: u64,
    pub headers: Vec<(String, String)>,
    pub payload: String,
    pub priority: u8,
}

#[derive(Default)]
pub struct Plane {
    pub workflow: Workflow,
    pub follower: Workflow,
    pub now: Now,
    pub jobs: VecDeque<Job>,
    /// A queue that refuses messages.
    pub full: Option<String>,
    pub arrived: u64,
    pub sent: u64,
    pub longest_piece: usize,
}

impl Plane {
    pub fn new(definition: &str) -> Self {
        let mut plane = Self { now: Now { ms: 1_000, wall_ms: 1_000_000 }, ..Self::default() };
        plane.ask(Ask::Define(definition.into())).expect("a valid definition");
        plane
    }

    pub fn record<R>(&mut self, act: impl FnOnce(&mut Workflow, Now, Recorder<'_>) -> R) -> R {
        let Self { workflow, follower, now, .. } = self;
        let result =
            act(workflow, *now, &mut |change| follower.apply(change).expect("a change that fits"));
        follower.keep_index();
        result
    }

    pub fn ask(&mut self, ask: Ask) -> Result<String, Refused> {
        let reply = self.record(|workflow, now, record| workflow.ask("test", &ask, now, record));
        self.deliver();
        reply.map(|reply| String::from_utf8(reply).expect("JSON is text"))
    }

    pub fn start(&mut self, id: &str, input: &str) {
        let start = Start { id: id.into(), input: Some(input.into()), ..Start::default() };
        self.ask(Ask::Start(start)).expect("a valid start");
    }

    pub fn show(&mut self, id: &str) -> State {
        let state = self.ask(Ask::Show(id.into())).expect("there is such an instance");
        serde_json::from_str(&state).expect("a state")
    }

    /// The names and states of the steps.
    pub fn steps(&mut self, id: &str) -> String {
        let state = self.show(id);
        let steps = state.steps.iter().map(|step| format!("{} {}", step.name, step.state));
        steps.chain([state.state]).collect::<Vec<_>>().join(", ")
    }

    /// Answers questions. A message that was taken is gone.
    fn answer_all(&mut self, inquiries: Vec<Inquiry>) {
        for question in inquiries.into_iter().flat_map(|inquiry| inquiry.questions) {
            let is_it = |job: &Job| question.message.is_some_and(|it| it.sequence == job.sequence);
            self.jobs.retain(|job| !(question.withdraws && is_it(job)));
            let trouble = (!self.jobs.iter().any(is_it)).then_some(Trouble::Gone);
            self.record(|workflow, now, record| workflow.found(&question, trouble, now, record));
        }
    }

    /// Lets the workflow look for its messages.
    pub fn inspect(&mut self) {
        self.now.ms += 1_000;
        let inquiries = self.workflow.inspect("test.flow", self.now);
        self.answer_all(inquiries);
        self.deliver();
    }

    /// Withdraws messages, and puts all that are due into their queues.
    pub fn deliver(&mut self) {
        loop {
            self.record(|workflow, now, record| workflow.recall(now, record));
            let withdrawals = self.workflow.take_withdrawals("test.flow", self.now);
            self.answer_all(withdrawals);
            let sends =
                self.record(|workflow, now, record| workflow.take_due("test.flow", now, record));
            if sends.is_empty() && !self.workflow.has_withdrawals() && !self.workflow.has_due() {
                return;
            }
            for mut send in sends {
                if self.full.as_deref() == Some(&*send.ticket.queue) {
                    self.workflow.refused(&send.ticket, "the queue is full", self.now);
                    continue;
                }
                let mut blob = Vec::new();
                while let Some(long) = send.long.as_mut().filter(|it| !it.is_empty()) {
                    let piece = self.workflow.next_piece(&send.ticket, long).expect("it is due");
                    self.longest_piece = self.longest_piece.max(piece.len());
                    blob.extend(piece);
                }
                self.sent += 1;
                let stored = Some(Stored { queue: QueueId(1), sequence: self.sent });
                self.record(|workflow, now, record| {
                    workflow.sent(&send.ticket, stored, now, record)
                });
                let records = Records::parse(&send.record, 1).expect("a valid record");
                let record = records.iter().next().expect("one record");
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                let mut headers: Vec<_> =
                    record.headers().map(|(name, value)| (name.to_owned(), text(value))).collect();
                let correlation =
                    headers.iter().position(|(name, _)| name == "ringway-correlation");
                let correlation = correlation.map(|at| headers.remove(at).1).unwrap_or_default();
                self.jobs.push_back(Job {
                    queue: send.ticket.queue.to_string(),
                    correlation,
                    sequence: self.sent,
                    headers,
                    priority: record.traits().priority,
                    payload: text(record.payload) + &text(&blob),
                });
            }
        }
    }

    /// Takes the next message of a queue.
    pub fn take(&mut self, queue: &str) -> Job {
        let at = self.jobs.iter().position(|job| job.queue == queue);
        let at = at.unwrap_or_else(|| panic!("no message in {queue}: {:?}", self.jobs));
        self.jobs.remove(at).expect("it was found")
    }

    pub fn answer(&mut self, job: &Job, part: Option<&str>, payload: &str) {
        let mut attributes = vec![Attribute::Header {
            name: "ringway-correlation",
            value: job.correlation.as_bytes(),
        }];
        let part =
            part.map(|part| Attribute::Header { name: "ringway-part", value: part.as_bytes() });
        attributes.extend(part);
        self.arrive(&attributes, payload);
    }

    pub fn arrive(&mut self, attributes: &[Attribute<'_>], payload: impl AsRef<[u8]>) {
        let mut bytes = Vec::new();
        record::write(&mut bytes, attributes, payload.as_ref());
        let records = Records::parse(&bytes, 1).expect("a valid record");
        let message = records.iter().next().expect("one record");
        self.arrived += 1;
        let sequence = self.arrived;
        self.record(|workflow, now, record| _ = workflow.arrive(&message, sequence, now, record));
        self.deliver();
    }

    /// Does the next job of a queue.
    pub fn work(&mut self, queue: &str, result: &str) {
        let job = self.take(queue);
        self.answer(&job, None, result);
    }

    pub fn wait(&mut self, ms: u64) {
        self.now.ms += ms;
        self.now.wall_ms += ms;
        self.record(|workflow, now, record| workflow.wake(100, now, record));
        self.deliver();
    }

    /// Continues with the workflow that has only applied changes.
    pub fn restart(&mut self) {
        self.workflow = std::mem::take(&mut self.follower);
        self.workflow.lead().expect("a state that fits");
        let follower = &mut self.follower;
        let copy = |change: Change<'_>| follower.apply(change);
        self.workflow.write(copy).expect("a change that fits");
        let mut built = Workflow::default();
        self.workflow.write(|change| built.apply(change)).expect("a change that fits");
        built.lead().expect("a state that fits");
        let [kept, built] = [&self.workflow, &built].map(|it| {
            let versions = Vec::from_iter(it.versions.values().map(|it| it.instances));
            let sets = (&it.due, &it.stuck, &it.watched, &it.withdrawing, &it.wakes, &it.alarms);
            (versions, sets, &it.ended, it.counts, it.open_bytes, it.size.checkpoint)
        });
        assert_eq!(kept, built, "the index that was kept, then one that is built afresh");
        self.deliver();
    }
}

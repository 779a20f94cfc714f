//! A script that runs workflows: it starts instances, does their steps, fails some of them, and
//! checks at the end that every instance has the result of all its steps.

use std::collections::BTreeMap;

use ringway_protocol::request::{DEAD_LETTER, Put, Range, Take, encode_nack, encode_transfer};
use ringway_protocol::{Attribute, LeaseId, QueueId, Record, Records, Reply, Request, record};

use super::script::{Script, Turn};
use super::take;

/// Instances of a run.
const INSTANCES: u64 = 4;
/// Queues: that of the workflow, those of its steps, and theirs for dead letters.
const QUEUES: [&str; 5] = ["runs.flow", "runs-a", "runs-b", "runs-a.dead", "runs-b.dead"];
/// The step `a` makes up for a failure of `try`. The last step gets the result of either one, so
/// its own result names two steps.
const DEFINITION: &str = concat!(
    r#"{"define":"[try]\nqueue = 'runs-a'\nretries = 0\n"#,
    r#"[a]\nqueue = 'runs-a'\nafter_failure = 'try'\nretries = 100000\n"#,
    r#"[b]\nqueue = 'runs-b'\nafter = ['try', 'a']\nretries = 100000\n"}"#
);
/// The state of the script.
#[derive(Default, Debug)]
pub struct Workflows {
    queues: BTreeMap<usize, QueueId>,
    is_defined: bool,
    /// The number of instances whose start was answered, and of those that are done.
    started: u64,
    done: u64,
    request: Asking,
}

/// The last request.
#[derive(Clone, Copy, Default, Debug)]
enum Asking {
    #[default]
    Declare,
    Define,
    Start,
    Show,
    Step(usize),
}

impl Script for Workflows {
    fn queues(&self) -> &'static [&'static str] {
        &QUEUES
    }

    fn is_done(&self) -> bool {
        self.done == INSTANCES
    }

    fn ask(&mut self, turn: &mut Turn<'_, '_>) {
        // The steps' queues are not declared: the server makes them.
        let Some(queue) = self.queues.get(&0).copied() else {
            return turn.ask(Request::Declare { name: QUEUES[0], options: None });
        };
        let ask;
        (self.request, ask) = if !self.is_defined {
            (Asking::Define, DEFINITION.to_owned())
        } else if self.started < INSTANCES && turn.chance.once_in(3) {
            (Asking::Start, format!(r#"{{"start":{{"id":"{0}","input":"{0}"}}}}"#, self.started))
        } else if self.done < self.started && turn.chance.once_in(3) {
            (Asking::Show, format!(r#"{{"show":"{}"}}"#, self.done))
        } else {
            return self.take(turn);
        };
        turn.ask(Request::Workflow { queue, ask: &ask });
    }

    fn learn(&mut self, reply: Reply<'_>, turn: &mut Turn<'_, '_>) {
        match (self.request, reply) {
            (Asking::Declare, Reply::Declared { queue, .. }) => drop(self.queues.insert(0, queue)),
            (Asking::Define, Reply::Workflow(_)) => self.is_defined = true,
            (Asking::Start, Reply::Workflow(_)) => {
                self.started += 1;
                turn.outside.network.count("workflows started");
            }
            (Asking::Show, Reply::Workflow(state)) => self.judge(state, turn),
            (Asking::Step(at), Reply::Opened { queue }) => drop(self.queues.insert(at, queue)),
            (Asking::Step(at), Reply::Delivery(delivery)) => {
                match delivery.records.iter().flat_map(Records::iter).next() {
                    Some(record) => self.finish((at, delivery.lease), &record, turn),
                    None => turn.rest(),
                }
            }
            (_, Reply::Refused { .. }) => turn.rest(),
            _ => {}
        }
    }
}

impl Workflows {
    fn take(&mut self, turn: &mut Turn<'_, '_>) {
        let step = 1 + turn.chance.below(2);
        self.request = Asking::Step(step);
        let Some(queue) = self.queues.get(&step).copied() else {
            return turn.ask(Request::Open { name: QUEUES[step] });
        };
        turn.ask(Request::Take(Take { lease_ms: 20, ..take(queue, 1) }));
    }

    /// Returns the result of a step, or fails it.
    fn finish(&self, (at, lease): (usize, LeaseId), step: &Record<'_>, turn: &mut Turn<'_, '_>) {
        let (from, flow) = (self.queues[&at], self.queues[&0]);
        let ranges = [Range { first: 0, count: 1 }];
        if turn.chance.once_in(6) {
            turn.outside.network.count("steps that failed");
            return turn
                .send(|name, out| encode_nack((from, lease), &ranges, DEAD_LETTER, name, out));
        }
        let (mut answer, name) = (Vec::new(), record::CORRELATION);
        let header = Attribute::Header { name, value: step.header(name).unwrap_or_default() };
        // The result is wrong unless exactly one of the two earlier steps has a result.
        let earlier = |name| step.header(name).unwrap_or_default();
        let result = match at {
            1 => [step.payload, b":a"].concat(),
            _ => [earlier("ringway-result-try"), earlier("ringway-result-a"), b":b"].concat(),
        };
        record::write(&mut answer, &[header], &result);
        let put = Put::new(flow, Records::parse(&answer, 1).expect("a record"));
        turn.send(|name, out| encode_transfer((from, lease), &ranges, &put, name, out));
    }

    fn judge(&mut self, state: &str, turn: &mut Turn<'_, '_>) {
        if !state.contains(r#""state":"done","started_ms""#) {
            return;
        }
        let expected = format!(r#""result":"{}:a:b","steps""#, self.done);
        turn.expect(state.contains(&expected), || format!("a workflow lacks {expected}: {state}"));
        self.done += 1;
        turn.outside.network.count("workflows done");
    }
}

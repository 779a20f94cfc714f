//! A script for job control. It puts jobs with ids and tenants into a queue with limits and a
//! schedule. It runs, fails, replays and cancels them, and checks the outcome of each.

use std::collections::{BTreeMap, BTreeSet};

use ringway_protocol::limits::DURATION_MS_MAX;
use ringway_protocol::record::{self, ID, TENANT};
use ringway_protocol::reply::Delivery;
use ringway_protocol::request::{DEAD_LETTER, Failed, Finish, Outcome, Put, Range, Take};
use ringway_protocol::{Attribute, Code, QueueId, Records, Reply, Request};
use ringway_requests::words::{Ask, Controls, Job, Rule, State, from_json, to_json};

use super::script::{Script, Turn};
use super::take;

const JOBS: u32 = 12;
const CONCURRENCY: u32 = 2;

/// The rate of the queue as an interval, and its burst.
const INTERVAL_MS: u64 = 10;
const BURST: u64 = 6;

/// The state of the script.
#[derive(Default, Debug)]
pub struct Jobs {
    queue: Option<QueueId>,
    /// The number of answered requests for the controls and the schedule.
    set_up: usize,
    /// The number of puts. None is repeated, since it could arrive after the end of its job.
    puts: u32,
    /// The job that the last request is about.
    subject: String,
    /// The jobs whose put was answered, and whose end was not shown yet.
    open: BTreeSet<String>,
    /// The jobs that must not be delivered again.
    ended: BTreeSet<String>,
    /// The sequences of the schedule's messages.
    runs: BTreeMap<String, u64>,
    /// When the last take was sent, and when those of all delivered messages were.
    asked_ns: u64,
    delivered: Vec<u64>,
}

impl Script for Jobs {
    fn queues(&self) -> &'static [&'static str] {
        &["controlled", "controlled.dead"]
    }

    fn is_done(&self) -> bool {
        self.puts > JOBS
    }

    fn ask(&mut self, turn: &mut Turn<'_, '_>) {
        let Some(queue) = self.queue else {
            return turn.ask(Request::Declare { name: self.queues()[0], options: None });
        };
        if let Some(ask) = set_up().get(self.set_up) {
            return turn.ask(Request::Control { queue, ask: &to_json(ask) });
        }
        let open = self.open.iter().nth(turn.chance.below(self.open.len().max(1))).cloned();
        self.subject = open.clone().unwrap_or_default();
        let ask = match (turn.chance.below(12), open) {
            (0..4, _) if self.puts < JOBS => return self.put(queue, turn),
            (_, None) if self.puts == JOBS && !self.runs.is_empty() => return self.puts += 1,
            (4, Some(id)) if turn.chance.once_in(3) => Ask::Cancel(id),
            (5, Some(id)) => Ask::Retry(id),
            (6 | 7, Some(id)) => Ask::Show(id),
            _ => {
                self.asked_ns = turn.outside.network.now_ns();
                let take = Take { wait_ms: 20, lease_ms: 20, ..take(queue, 4) };
                return turn.ask(Request::Take(take));
            }
        };
        turn.ask(Request::Control { queue, ask: &to_json(&ask) });
    }

    fn learn(&mut self, reply: Reply<'_>, turn: &mut Turn<'_, '_>) {
        match reply {
            Reply::Declared { queue, .. } => self.queue = Some(queue),
            Reply::Control(_) if self.set_up < set_up().len() => self.set_up += 1,
            Reply::Control(json) => {
                let job: Job = from_json(json).expect("the request was about a job");
                let has_result = job.result.as_ref() == Some(&job.id);
                turn.expect(has_result == (job.state == State::Done), || {
                    format!("a wrong result: {json}")
                });
                if matches!(job.state, State::Done | State::Cancelled) {
                    self.open.remove(&job.id);
                    let counter = if has_result { "jobs done" } else { "jobs cancelled" };
                    turn.outside.network.count(counter);
                }
                if matches!(job.state, State::Done | State::Cancelled | State::Cancelling) {
                    self.ended.insert(job.id);
                }
            }
            Reply::Put(_) => drop(self.open.insert(self.subject.clone())),
            Reply::Delivery(delivery) => self.run(&delivery, turn),
            Reply::Refused { code, .. } => {
                turn.expect(code != Code::NoSuchJob, || {
                    format!("the job {} is lost", self.subject)
                });
                turn.rest();
            }
            _ => {}
        }
    }
}

impl Jobs {
    /// Puts a job, and a duplicate of it with a payload.
    fn put(&mut self, queue: QueueId, turn: &mut Turn<'_, '_>) {
        self.puts += 1;
        self.subject = self.puts.to_string();
        let (mut bytes, tenant) = (Vec::new(), [b'a' + turn.chance.below(3) as u8]);
        let attributes = [
            Attribute::Header { name: ID, value: self.subject.as_bytes() },
            Attribute::Header { name: TENANT, value: &tenant },
            Attribute::DelayMs(turn.chance.below(2) as u64),
        ];
        [&b""[..], b"duplicate"].iter().for_each(|it| record::write(&mut bytes, &attributes, it));
        turn.ask(Request::Put(Put::new(queue, Records::parse(&bytes, 2).expect("two records"))));
    }

    /// Judges a delivery, and finishes its first job. The lease of the second one runs out.
    fn run(&mut self, delivery: &Delivery<'_>, turn: &mut Turn<'_, '_>) {
        let (Some(records), Some(queue)) = (delivery.records, self.queue) else { return };
        let tenants =
            BTreeSet::from_iter(records.iter().map(|record| record.tenant())).len() as u32;
        turn.expect(tenants == records.count() && tenants <= CONCURRENCY, || {
            "a concurrency is exceeded".into()
        });
        self.delivered.extend(records.iter().map(|_| self.asked_ns));
        let now_ns = turn.outside.network.now_ns();
        let allowed = |since_ns: u64| BURST + (now_ns - since_ns).div_ceil(INTERVAL_MS * 1_000_000);
        let is_paced =
            (1..).zip(self.delivered.iter().rev()).all(|(count, it)| count <= allowed(*it));
        turn.expect(is_paced, || "the rate is exceeded".into());

        let sequences =
            delivery.runs().flat_map(|run| (run.first_sequence..).take(run.count as usize));
        for (index, (record, sequence)) in records.iter().zip(sequences).enumerate() {
            let id = String::from_utf8_lossy(record.id().unwrap_or_default()).into_owned();
            let is_run = id.starts_with("tick");
            if is_run && turn.outside.network.has_clock_gone_back() {
                self.runs.remove(&id);
                self.ended.remove(&id);
            }
            let is_new = !is_run || *self.runs.entry(id.clone()).or_insert(sequence) == sequence;
            turn.expect(is_new && record.payload.is_empty(), || {
                format!("the job {id} was stored twice")
            });
            turn.expect(!self.ended.contains(&id), || format!("the job {id} runs after its end"));
            if index == 0 {
                let outcome = match turn.chance.once_in(4) {
                    true => Outcome::Failed(Failed { delay_ms: DEAD_LETTER, ..Failed::default() }),
                    false => Outcome::Done(id.as_bytes()),
                };
                let (lease, range) = (delivery.lease, Range { first: 0, count: 1 });
                turn.ask(Request::Finish(Finish { queue, lease, range, outcome }));
            }
        }
    }
}

fn set_up() -> [Ask; 2] {
    let controls = Controls {
        rate: Some(format!("1/{INTERVAL_MS}ms")),
        concurrency: Some(CONCURRENCY),
        tenant_rate: Some("50/s".into()),
        tenant_concurrency: Some(1),
        track_ms: Some(DURATION_MS_MAX),
        ..Controls::default()
    };
    let (name, cron, tenant) = ("tick".into(), "* * * * * *".into(), Some("a".into()));
    [
        Ask::Configure(controls),
        Ask::SetSchedule(Rule { name, cron, tenant, ..Rule::default() }.into()),
    ]
}

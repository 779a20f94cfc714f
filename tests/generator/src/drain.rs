//! Judges progress: once the load has stopped, an operator resumes everything, and workers then
//! have to be able to finish all messages and instances. Nothing is purged or cancelled for that.

use std::collections::BTreeMap;

use ringway_checker::Ask;
use ringway_checker::chance::Chance;
use ringway_checker::clients::Outside;
use ringway_checker::clients::peer::{Arrival, Asked, Peer, Standing};
use ringway_protocol::reply::QUEUE_COLUMNS;
use ringway_protocol::request::{
    Browse, ChangeGroup, DEAD_LETTER, Failed, Finish, GroupFlags, GroupOperation, MessageState,
    Outcome, Put, Range, Take, encode_remove,
};
use ringway_protocol::{Code, GroupId, LeaseId, QueueId, Records, Reply, Request, record};
use serde_json::{Value, json};

use crate::draw::{INNER, describe_reply};
use crate::known::needs_list;
use crate::{Generator, exchange};

/// The time within which a request has its answer, and the work gets on. It is above the default
/// lease, the default wait of a put, and the longest pause between two attempts of a step.
const PATIENCE_NS: u64 = 100_000_000_000;
/// The longest pause between two looks at queues that have nothing ready.
const REST_NS_MAX: u64 = 500_000_000;
/// Messages that are due later than this are removed.
const AWAITED_MS: u64 = 10_000;

/// The refusals that end when there is room again.
const PASSING: [Code; 5] =
    [Code::ResourceExhausted, Code::Overloaded, Code::QueueFull, Code::Paused, Code::QuotaExceeded];

type Checked<T = ()> = Result<T, String>;

/// The world of the clients.
pub trait Stage {
    /// Lends the network to a client.
    fn lend(&mut self, act: &mut dyn FnMut(&mut Outside<'_>));

    /// Lets the server work for a moment.
    fn pass(&mut self);

    /// Lets the server work for so many nanoseconds, in which clients do nothing.
    fn rest(&mut self, ns: u64);
}

/// Ends the load, finishes all work, and deletes all queues.
///
/// # Errors
/// If a request gets no answer, the work stops before its end, or no put is accepted after it.
pub fn drain(generator: &mut Generator, stage: &mut dyn Stage) -> Checked {
    (generator.is_active, generator.is_leaving) = (false, true);
    let (chance, result) = (generator.chance.fork(), "7".repeat(generator.plan.result_bytes_max));
    let mut drain = Drain { stage, generator, peer: None, chance, result, refusal: String::new() };
    drain.until_done("workers cannot finish", Drain::work)?;
    drain.until_done("queues cannot be deleted", Drain::delete_all)?;
    drain.until_done("the room does not return", Drain::put_again)?;
    drain.stage.lend(&mut |outside| drain.peer.iter_mut().for_each(|peer| peer.close(outside)));
    Ok(())
}

struct Drain<'a> {
    stage: &'a mut dyn Stage,
    /// Its connections stay until their requests are answered.
    generator: &'a mut Generator,
    peer: Option<Peer>,
    chance: Chance,
    result: String,
    /// The last refusal, which often explains a failure.
    refusal: String,
}

/// The result of one pass over all queues.
#[derive(Default, PartialEq)]
struct Pass {
    /// What is not done yet.
    left: Vec<String>,
    /// How many jobs were finished.
    finished: u64,
}

impl Drain<'_> {
    fn until_done(&mut self, failure: &str, pass: fn(&mut Self) -> Checked<Pass>) -> Checked {
        let (mut since_ns, mut before) = (self.clocks().0, Pass::default());
        loop {
            let (now, now_ns) = (pass(self)?, self.clocks().0);
            // A queue can get messages from a later one during a pass.
            if now == Pass::default() && before == now && now_ns > since_ns {
                return Ok(());
            } else if now.finished > 0 {
                since_ns = now_ns;
            } else if now_ns > since_ns + PATIENCE_NS {
                return Err(format!("{failure}: {:?}; last refusal: {}", now.left, self.refusal));
            }
            self.stage.rest(((now_ns - since_ns) / 4).clamp(1_000, REST_NS_MAX));
            before = now;
        }
    }

    fn work(&mut self) -> Checked<Pass> {
        let mut pass = Pass { left: self.generator.unanswered(), finished: 0 };
        for (name, queue) in self.queues()? {
            let groups = self.resume(queue)?;
            let has_workflow =
                name.ends_with(".flow") && self.tend_workflow((&name, queue), &mut pass)?;
            // A workflow consumes its default group itself.
            for (_, group) in groups.iter().filter(|it| !has_workflow || !it.0) {
                pass.finished += self.finish_some(queue, *group)?;
            }
            let stat = self.ask(Request::Stat { queue: Some(queue) })?;
            let Reply::Figures(figures) = stat.reply() else { continue };
            let row = figures.rows().flat_map(|row| QUEUE_COLUMNS.into_iter().zip(row));
            let kinds = ["ready", "leased", "delayed", "blocked", "scheduled", "messages"];
            let left = Vec::from_iter(row.filter(|it| kinds.contains(&it.0) && it.1 > 0));
            pass.left.extend((!left.is_empty()).then(|| format!("{name} has {left:?}")));
        }
        Ok(pass)
    }

    /// Removes everything that holds a queue's messages back on purpose, or puts new ones. Returns
    /// its groups, and for each whether it is the default one.
    fn resume(&mut self, queue: QueueId) -> Checked<Vec<(bool, GroupId)>> {
        if let Reply::Described(it) = self.ask(Request::Describe { queue })?.reply()
            && (it.puts_paused || it.takes_paused)
        {
            self.ask(Request::Pause { queue, puts: false, takes: false })?;
        }
        let limits = json!({ "rate": "", "tenant_rate": "", "messages_max": 10_000_000 });
        let options = self.control(queue, &json!({ "options": {} }))?;
        for (name, value) in limits.as_object().into_iter().flatten() {
            if options["options"][name] != *value {
                self.control(queue, &json!({ "alter": { name: value } }))?;
            }
        }
        for schedule in list(&self.control(queue, &json!({ "schedules": {} }))?["schedules"]) {
            self.control(queue, &json!({ "remove_schedule": schedule["rule"]["name"] }))?;
        }
        self.remove_late_messages(queue)?;
        let listed = self.ask(Request::Groups { queue })?;
        let Reply::Groups(groups) = listed.reply() else { return Ok(Vec::new()) };
        for group in groups.iter().filter(|it| it.flags.paused) {
            let operation = GroupOperation::Alter { flags: GroupFlags::default() };
            self.ask(Request::Group(ChangeGroup { queue, name: group.name, operation }))?;
        }
        Ok(groups.iter().map(|it| (it.name == "default", it.group)).collect())
    }

    fn remove_late_messages(&mut self, queue: QueueId) -> Checked {
        let (group, state, late_ms) =
            (GroupId::DEFAULT, MessageState::Scheduled, self.clocks().1 + AWAITED_MS);
        let mut browse = Browse { queue, group, state, cursor: 0, limit: 1_024, bytes_max: 0 };
        if let Reply::Groups(groups) = self.ask(Request::Groups { queue })?.reply() {
            browse.group = groups.iter().next().map_or(group, |it| it.group);
        }
        while let Reply::Browsed(page) = self.ask(Request::Browse(browse))?.reply() {
            let late = page.iter().map(|it| it.standing).filter(|it| it.due_ms > late_ms);
            let late = Vec::from_iter(late.map(|it| it.sequence));
            if !late.is_empty() {
                self.exchange(1, &mut |_, ids, out| encode_remove(queue, &late, ids, out))?;
            }
            browse.cursor = page.next_cursor;
            if browse.cursor == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Gives instances the signals and lost messages that they wait for. Returns false if the queue
    /// has no workflow.
    fn tend_workflow(&mut self, (name, queue): (&str, QueueId), pass: &mut Pass) -> Checked<bool> {
        let mut page = json!([{ "more": true }, ""]);
        while page[0]["more"] == true && list(&page[0]["instances"]).is_empty() {
            let list = json!({ "limit": 100, "after": page[1] });
            page = self.workflow(queue, &json!({ "list_in": ["running", list] }))?;
        }
        let running = page[0]["counts"]["running"].as_u64().filter(|_| page[0]["version"] != 0);
        let Some(running) = running else {
            if name == INNER {
                self.workflow(queue, &json!({ "define": "[s0]\nqueue = 'a'" }))?;
            }
            return Ok(false);
        };
        for instance in list(&page[0]["instances"]) {
            let id = &instance["id"];
            if !instance["stuck"].is_null() {
                self.workflow(queue, &json!({ "retry": { "id": id } }))?;
            }
            let shown = self.workflow(queue, &json!({ "show": id }))?;
            let signals = list(&shown["steps"]).iter().filter(|it| it["queue"].is_null());
            for step in signals.filter(|it| it["state"] != "done") {
                let signal = json!({ "id": id, "step": step["name"], "result": "[]" });
                let done = self.workflow(queue, &json!({ "signal": signal }))?;
                pass.finished += u64::from(!done.is_null() && step["state"] == "waiting");
            }
            if pass.left.len() < 3 {
                pass.left.push(format!("{:.900}", shown.to_string().replace("7777", "")));
            }
        }
        pass.left.extend((running > 0).then(|| format!("{name} has {running} running instances")));
        Ok(true)
    }

    /// Takes and finishes the messages that are ready now. Returns their number.
    fn finish_some(&mut self, queue: QueueId, group: GroupId) -> Checked<u64> {
        let (bytes_max, wait_ms, lease_ms, acknowledged) = (0, 0, 10_000, false);
        let take =
            Take { queue, messages_max: 100, bytes_max, wait_ms, lease_ms, group, acknowledged };
        let (mut finished, mut is_refused, result) = (0, false, self.result.clone());
        while !is_refused
            && let Reply::Delivery(delivery) = self.ask(Request::Take(take))?.reply()
            && let Some(records) = delivery.records
        {
            let records = Vec::from_iter(records.iter());
            let replies = self.exchange(records.len(), &mut |index, ids, out| {
                let is_awaited = records[index].header(record::REPLY_TO).is_some();
                let outcome = Outcome::Done(match needs_list(&records[index]) {
                    true => b"[1,2,3]",
                    false if is_awaited => result.as_bytes(),
                    false => b"",
                });
                let (lease, range) = (delivery.lease, Range { first: index as u32, count: 1 });
                Request::Finish(Finish { queue, lease, range, outcome }).encode(ids.0, ids.1, out);
            })?;
            for (first, reply) in (0..).zip(&replies) {
                match reply.reply() {
                    Reply::Refused { code, .. } if PASSING.contains(&code) => is_refused = true,
                    Reply::Refused { .. } => {
                        self.give_up(queue, delivery.lease, Range { first, count: 1 })?;
                    }
                    _ => finished += 1,
                }
            }
        }
        Ok(finished)
    }

    /// Ends a job whose result no later attempt could deliver either.
    fn give_up(&mut self, queue: QueueId, lease: LeaseId, range: Range) -> Checked {
        let (error, traceback, delay_ms) = ("its result was refused", "", DEAD_LETTER);
        let outcome = Outcome::Failed(Failed { error, traceback, delay_ms, deliveries_max: 0 });
        self.ask(Request::Finish(Finish { queue, lease, range, outcome })).map(drop)
    }

    fn delete_all(&mut self) -> Checked<Pass> {
        let mut pass = Pass::default();
        for (name, queue) in self.queues()? {
            self.ask(Request::Delete { queue })?;
            pass.left.push(name);
        }
        Ok(pass)
    }

    fn put_again(&mut self) -> Checked<Pass> {
        let (mut bytes, declare) = (Vec::new(), Request::Declare { name: "last", options: None });
        record::write(&mut bytes, &[], &[0; 10_000]);
        let records = Records::parse(&bytes, 1).expect("it is one record");
        let mut is_stored = false;
        if let Reply::Declared { queue, .. } = self.ask(declare)?.reply() {
            let put = self.ask(Request::Put(Put::new(queue, records)))?;
            let deleted = self.ask(Request::Delete { queue })?;
            is_stored =
                matches!((put.reply(), deleted.reply()), (Reply::Put(_), Reply::Removed(_)));
        }
        Ok(Pass { left: Vec::from_iter((!is_stored).then(|| "a put".into())), finished: 0 })
    }

    fn queues(&mut self) -> Checked<BTreeMap<String, QueueId>> {
        // Only a list with their prefix has the queues of the server itself.
        let (mut all, mut pages) = (BTreeMap::new(), vec![("", 0), ("ringway-", 0)]);
        while let Some((prefix, cursor)) = pages.pop() {
            let page = self.ask(Request::List { cursor, limit: 100, prefix })?;
            let Reply::Page { next_cursor, entries } = page.reply() else {
                return Err(format!("queues cannot be listed: {:?}", page.reply()));
            };
            all.extend(entries.iter().map(|it| (it.name.to_owned(), it.queue)));
            pages.extend((next_cursor > 0).then_some((prefix, next_cursor)));
        }
        Ok(all)
    }
}

/// Requests that wait for their replies.
impl Drain<'_> {
    fn clocks(&mut self) -> (u64, u64) {
        let mut clocks = (0, 0);
        self.stage.lend(&mut |it| clocks = (it.network.now_ns(), it.network.wall_ms()));
        clocks
    }

    fn control(&mut self, queue: QueueId, ask: &Value) -> Checked<Value> {
        self.ask(Request::Control { queue, ask: &ask.to_string() }).map(|it| json_in(&it))
    }

    fn workflow(&mut self, queue: QueueId, ask: &Value) -> Checked<Value> {
        self.ask(Request::Workflow { queue, ask: &ask.to_string() }).map(|it| json_in(&it))
    }

    fn ask(&mut self, request: Request<'_>) -> Checked<Arrival> {
        let mut replies = self.exchange(1, &mut |_, ids, out| request.encode(ids.0, ids.1, out))?;
        Ok(replies.swap_remove(0))
    }

    /// Sends so many requests, and returns their replies. Repeats them if the connection ends.
    fn exchange(&mut self, count: usize, write: &mut Write<'_>) -> Checked<Vec<Arrival>> {
        let (began_ns, mut arrivals, mut is_sent) = (self.clocks().0, Vec::new(), false);
        let mut last = String::new();
        while arrivals.len() < count {
            if self.clocks().0 > began_ns + PATIENCE_NS {
                return Err(format!("a request gets no answer: {last}"));
            }
            let Self { stage, peer, chance, generator, .. } = self;
            let is_traced = generator.is_traced;
            stage.lend(&mut |outside| {
                generator.step(outside);
                *peer = peer.take().or_else(|| Peer::connect(0, outside));
                let Some(open) = peer else { return };
                for index in (0..count).filter(|_| !is_sent) {
                    open.ask(Asked::Other, Ask::Unjudged, 0, outside, |ids, out| {
                        let start = out.len();
                        write(index, ids, out);
                        if is_traced || index == 0 {
                            last = crate::draw::describe(&out[start..]);
                        }
                        is_traced.then(|| eprintln!("the drain asks {last}"));
                    });
                }
                is_sent = exchange(open, chance, outside, &mut arrivals) == Standing::Alive;
                arrivals.retain(|it| is_sent && it.asked != Asked::Greet);
                peer.take_if(|_| !is_sent);
            });
            if arrivals.len() < count {
                stage.pass();
            }
        }
        arrivals.sort_by_key(Arrival::request);
        for reply in arrivals.iter().map(Arrival::reply) {
            if self.generator.is_traced {
                eprintln!("the drain gets {:.900}", describe_reply(&reply));
            }
            if let Reply::Refused { sentence, .. } = reply {
                self.refusal = format!("{last:.200}: {sentence}");
            }
        }
        Ok(arrivals)
    }
}

/// Appends the request with this index, stream and number.
type Write<'a> = dyn FnMut(usize, (u32, u32), &mut Vec<u8>) + 'a;

fn json_in(arrival: &Arrival) -> Value {
    match arrival.reply() {
        Reply::Control(json) | Reply::Workflow(json) => {
            serde_json::from_str(json).expect("a reply is JSON")
        }
        _ => Value::Null,
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

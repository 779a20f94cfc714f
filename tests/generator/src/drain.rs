//! Judges progress: once the load has stopped, an operator resumes everything, and workers then
//! have to be able to finish all messages and instances. Nothing is purged for that, and only
//! failed instances are cancelled, since they keep their room until an operator acts. A very long
//! drain deletes groups: see [`EVERY_GROUP_NS`].

use std::collections::{BTreeMap, BTreeSet};

use ringway_checker::Ask;
use ringway_checker::chance::Chance;
use ringway_checker::clients::Outside;
use ringway_checker::clients::peer::{Arrival, Asked, Peer, Standing};
use ringway_protocol::Tag;
use ringway_protocol::reply::QUEUE_COLUMNS;
use ringway_protocol::request::{
    Browse, ChangeGroup, DEAD_LETTER, Failed, Finish, GroupFlags, GroupOperation, MessageState,
    Outcome, Put, Range, Take, encode_remove, encode_settle,
};
use ringway_protocol::{
    Code, GroupId, Kind, LeaseId, QueueId, Record, Records, Reply, Request, record,
};
use serde_json::{Value, json};

use crate::draw::{INNER, describe_reply, shorten};
use crate::known::needs_list;
use crate::{Generator, Scale, exchange};

/// The time within which a request has its answer, and the work gets on. It is above the default
/// lease, the default wait of a put, and the longest pause between two attempts of a step.
const PATIENCE_NS: u64 = 100_000_000_000;
/// The longest pause between two looks at queues that have nothing ready.
const REST_NS_MAX: u64 = 500_000_000;
/// The same while a workflow has further pages of instances.
const PAGING_NS_MAX: u64 = 10_000_000;
/// Messages that are due later than this are removed.
const AWAITED_MS: u64 = 10_000;
/// How often a pass returns to the groups that had work.
const QUICK_ROUNDS: usize = 50;
/// A hundred groups of a full disk are tens of gigabytes to deliver. After this time, a pass that
/// has finished the messages of [`GROUPS_MIN`] groups of a queue deletes its further groups.
const EVERY_GROUP_NS: u64 = 60_000_000_000;
const GROUPS_MIN: usize = 8;
/// Later results are short. These are enough to fill the memory and the disk of any run.
const LONG_RESULTS: u64 = 2_500;

/// The refusals that end when there is room again.
const PASSING: [Code; 5] =
    [Code::ResourceExhausted, Code::Overloaded, Code::QueueFull, Code::Paused, Code::QuotaExceeded];

/// The end of a job whose result no later attempt could deliver either.
const GIVEN_UP: Outcome<'_> = Outcome::Failed(Failed {
    error: "its result was refused",
    traceback: "",
    delay_ms: DEAD_LETTER,
    deliveries_max: 0,
});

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
    let (chance, (refusals, pages)) = (generator.chance.fork(), Default::default());
    let mut drain =
        Drain { stage, generator, peer: None, chance, began_ns: 0, results: 0, refusals, pages };
    drain.began_ns = drain.clocks().0;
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
    began_ns: u64,
    /// How many jobs it has finished with a result.
    results: u64,
    /// The last request for each refusal since the last progress. They often explain a failure.
    refusals: BTreeMap<String, String>,
    /// For each workflow, the id after which the next pass looks at its instances.
    pages: BTreeMap<QueueId, String>,
}

/// A group of a queue.
#[derive(Clone, Copy)]
struct Consumer {
    queue: QueueId,
    group: GroupId,
    /// Whether a pass visits it after all other groups of its queue.
    is_last: bool,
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
                self.refusals.clear();
            } else if now_ns > since_ns + PATIENCE_NS {
                return Err(format!("{failure}: {:?}; refusals: {:#?}", now.left, self.refusals));
            }
            let rest_ns_max = if self.pages.is_empty() { REST_NS_MAX } else { PAGING_NS_MAX };
            self.stage.rest(((now_ns - since_ns) / 4).clamp(1_000, rest_ns_max));
            before = now;
        }
    }

    fn work(&mut self) -> Checked<Pass> {
        let mut pass = Pass { left: self.generator.unanswered(), finished: 0 };
        let mut busy = Vec::new();
        for (name, queue) in self.queues()? {
            let groups = self.resume(queue)?;
            let has_workflow =
                name.ends_with(".flow") && self.tend_workflow(&name, queue, &mut pass)?;
            // A workflow consumes its default group itself.
            let mut served = 0;
            for (name, group) in groups.iter().filter(|it| !has_workflow || it.0 != "default") {
                let is_last = groups.last().is_some_and(|last| last.1 == *group);
                if served >= GROUPS_MIN && !is_last && name != "default" && self.is_long() {
                    let operation = GroupOperation::Delete;
                    self.ask(Request::Group(ChangeGroup { queue, name, operation }))?;
                    continue;
                }
                let consumer = Consumer { queue, group: *group, is_last };
                let finished = self.finish_some(consumer)?;
                busy.extend((finished > 0).then_some(consumer));
                served += usize::from(finished > 0);
                pass.finished += finished;
            }
            let stat = self.ask(Request::Stat { queue: Some(queue) })?;
            let Reply::Figures(figures) = stat.reply() else { continue };
            let row = figures.rows().flat_map(|row| QUEUE_COLUMNS.into_iter().zip(row));
            let kinds = ["ready", "leased", "delayed", "blocked", "scheduled", "messages"];
            let left = Vec::from_iter(row.filter(|it| kinds.contains(&it.0) && it.1 > 0));
            pass.left.extend((!left.is_empty()).then(|| format!("{name} has {left:?}")));
        }
        // A workflow that is short of room sends only a few steps at a time.
        let rounds = if self.generator.plan.scale == Scale::Large { QUICK_ROUNDS } else { 0 };
        for consumer in busy.repeat(rounds) {
            self.finish_some(consumer)?;
        }
        Ok(pass)
    }

    fn is_long(&mut self) -> bool {
        self.generator.plan.scale == Scale::Large
            && self.clocks().0 > self.began_ns + EVERY_GROUP_NS
    }

    /// Removes everything that holds a queue's messages back on purpose, or puts new ones. Returns
    /// its groups with their names.
    fn resume(&mut self, queue: QueueId) -> Checked<Vec<(String, GroupId)>> {
        if let Reply::Described(it) = self.ask(Request::Describe { queue })?.reply()
            && (it.puts_paused || it.takes_paused)
        {
            self.ask(Request::Pause { queue, puts: false, takes: false })?;
        }
        let mut limits = json!({ "rate": "", "tenant_rate": "", "messages_max": 10_000_000 });
        if self.generator.plan.scale == Scale::Large {
            // Real workers would need too long with these, or lose each race against expiry.
            let slow = ["ttl_ms", "concurrency", "tenant_concurrency"];
            // Messages that are kept for a replay never make way.
            for name in slow.into_iter().chain(["keep_ms", "keep_messages", "keep_bytes"]) {
                limits[name] = 0.into();
            }
            limits["bytes_max"] = u64::MAX.into();
        }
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
        Ok(groups.iter().map(|it| (it.name.to_owned(), it.group)).collect())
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
    fn tend_workflow(&mut self, name: &str, queue: QueueId, pass: &mut Pass) -> Checked<bool> {
        // A workflow that is short of room lets only one instance go on, which can be on any page.
        let after = self.pages.remove(&queue).unwrap_or_default();
        let page = self.instances(queue, "running", &after)?;
        let running = page["counts"]["running"].as_u64().filter(|_| page["version"] != 0);
        let Some(running) = running else {
            if name == INNER {
                self.workflow(queue, &json!({ "define": "[s0]\nqueue = 'a'" }))?;
            }
            return Ok(false);
        };
        if page["counts"]["failed"] != 0 {
            let failed = self.instances(queue, "failed", "")?;
            let ids = list(&failed["instances"]).iter().map(|it| &it["id"]);
            let done = self.workflows(queue, ids.map(|id| json!({ "cancel": { "id": id } })))?;
            pass.finished += done.iter().filter(|it| !it.is_null()).count() as u64;
        }
        let instances = list(&page["instances"]);
        let stuck = instances.iter().filter(|it| !it["stuck"].is_null());
        self.workflows(queue, stuck.map(|it| json!({ "retry": { "id": it["id"] } })))?;
        let shown =
            self.workflows(queue, instances.iter().map(|it| json!({ "show": it["id"] })))?;
        let steps =
            shown.iter().flat_map(|it| list(&it["steps"]).iter().map(move |step| (it, step)));
        // A workflow does not create a queue again that the load has deleted.
        let stuck = steps.clone().filter(|(instance, _)| !instance["stuck"].is_null());
        for name in BTreeSet::from_iter(stuck.filter_map(|(_, step)| step["queue"].as_str())) {
            self.ask(Request::Declare { name, options: None })?;
        }
        let signals = steps.filter(|(_, it)| it["queue"].is_null() && it["state"] == "running");
        let signals = signals.map(|(instance, step)| {
            json!({ "signal": { "id": instance["id"], "step": step["name"], "result": "[]" } })
        });
        let signalled = self.workflows(queue, signals)?;
        let signalled = signalled.iter().filter(|it| !it.is_null()).count() as u64;
        pass.finished += signalled;
        if page["more"] == true {
            let last = instances.last().and_then(|it| it["id"].as_str()).unwrap_or_default();
            self.pages.insert(queue, if signalled > 0 { after } else { last.into() });
        }
        let texts = shown.iter().take(3).map(|it| shorten(&it.to_string()));
        pass.left.extend(texts.map(|it| format!("{it:.900}")));
        pass.left.extend((running > 0).then(|| format!("{name} has {running} running instances")));
        Ok(true)
    }

    /// Returns the first page after an id that has instances in a state.
    fn instances(&mut self, queue: QueueId, state: &str, after: &str) -> Checked<Value> {
        let mut page = json!([{ "more": true }, after]);
        while page[0]["more"] == true && list(&page[0]["instances"]).is_empty() {
            let list = json!({ "limit": 100, "after": page[1] });
            page = self.workflow(queue, &json!({ "list_in": [state, list] }))?;
        }
        Ok(page[0].clone())
    }

    /// Takes and finishes the messages that are ready now. Returns their number.
    fn finish_some(&mut self, Consumer { queue, group, is_last }: Consumer) -> Checked<u64> {
        let (bytes_max, wait_ms, lease_ms, acknowledged) = (0, 0, 10_000, false);
        let mut take =
            Take { queue, messages_max: 100, bytes_max, wait_ms, lease_ms, group, acknowledged };
        let (mut finished, mut is_refused) = (0, false);
        while !is_refused
            && let Reply::Delivery(delivery) = self.ask(Request::Take(take))?.reply()
            && let Some(records) = delivery.records
        {
            let (records, lease) = (Vec::from_iter(records.iter()), delivery.lease);
            // Real producers can put millions of such messages.
            if self.generator.plan.scale == Scale::Large
                && records.iter().all(|it| it.header(record::REPLY_TO).is_none())
            {
                let range = Range { first: 0, count: delivery.count() };
                let all = Finish { queue, lease, range, outcome: Outcome::Done(b"") };
                if !matches!(self.ask(Request::Finish(all))?.reply(), Reply::Refused { .. }) {
                    (finished, take.messages_max) = (finished + u64::from(range.count), 1_000);
                    continue;
                }
            }
            take.messages_max = 100;
            let refused = self.finish_each((queue, lease), &records, is_last)?;
            finished += (records.len() - refused.len()) as u64;
            is_refused = refused.iter().any(|it| PASSING.contains(&it.1));
            if refused.iter().any(|it| !PASSING.contains(&it.1)) {
                // The dead letters of a queue can lead back to it, and would then never end.
                self.control(queue, &json!({ "alter": { "dead_letters": "" } }))?;
            }
            let outcome = |code| if PASSING.contains(&code) { Outcome::NotBegun } else { GIVEN_UP };
            let ends = refused.into_iter().map(|(index, code)| (index, Some(outcome(code))));
            self.end_each((queue, lease), ends)?;
        }
        Ok(finished)
    }

    /// Gives each message its result. Returns the indices of the refused ones, with their codes.
    fn finish_each(
        &mut self,
        lease: (QueueId, LeaseId),
        records: &[Record<'_>],
        is_last_group: bool,
    ) -> Checked<Vec<(usize, Code)>> {
        let is_long = self.results < LONG_RESULTS;
        let result = "7".repeat(if is_long { self.generator.plan.result_bytes_max } else { 8 });
        let is_awaited = |index: usize| records[index].header(record::REPLY_TO).is_some();
        let first_list = records.iter().position(needs_list);
        let items =
            first_list.map(|_| std::mem::replace(&mut self.generator.plan.first_fan_out, 3));
        let long_list = format!("{:?}", Vec::from_iter(0..items.unwrap_or(0)));
        let result_of = |index: usize| match needs_list(&records[index]) {
            true if first_list == Some(index) => long_list.as_bytes(),
            true => b"[1,2,3]",
            false if is_awaited(index) => result.as_bytes(),
            false => b"",
        };
        let all = 0..records.len();
        let ends = all.clone().map(|index| (index, Some(Outcome::Done(result_of(index)))));
        let mut refused = self.end_each(lease, ends)?;
        self.results +=
            all.filter(|it| is_awaited(*it)).count().saturating_sub(refused.len()) as u64;
        // Answers may wait behind calls. Room is only promised to one that is no larger than its
        // call, from the last group that needs the call. The other groups can acknowledge it.
        let unanswered = (!is_last_group).then_some(None);
        for outcome in [Some(Outcome::Done(b""))].into_iter().chain(unanswered) {
            let calls = refused.extract_if(.., |(index, code)| {
                PASSING.contains(code)
                    && is_awaited(*index)
                    && records[*index].header(record::RUN).is_none()
            });
            let ends = Vec::from_iter(calls.map(|(index, _)| (index, outcome)));
            refused.extend(self.end_each(lease, ends.into_iter())?);
        }
        Ok(refused)
    }

    /// Finishes messages of a lease, or acknowledges those without an outcome. Returns refusals.
    fn end_each<'a>(
        &mut self,
        (queue, lease): (QueueId, LeaseId),
        ends: impl Iterator<Item = (usize, Option<Outcome<'a>>)>,
    ) -> Checked<Vec<(usize, Code)>> {
        let ends = Vec::from_iter(ends);
        let replies = self.exchange(ends.len(), &mut |at, ids, out| {
            let range = Range { first: ends[at].0 as u32, count: 1 };
            match ends[at].1 {
                Some(outcome) => {
                    Request::Finish(Finish { queue, lease, range, outcome }).encode(
                        ids.stream,
                        ids.request,
                        out,
                    );
                }
                None => encode_settle(Kind::Ack, (queue, lease), &[range], ids, out),
            }
        })?;
        let refusals = ends.iter().zip(&replies).filter_map(|(end, reply)| match reply.reply() {
            Reply::Refused { code, .. } => Some((end.0, code)),
            _ => None,
        });
        Ok(refusals.collect())
    }

    fn delete_all(&mut self) -> Checked<Pass> {
        let mut pass = Pass::default();
        self.pages.clear();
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
        self.workflows(queue, [ask.clone()].into_iter()).map(|mut it| it.swap_remove(0))
    }

    fn workflows(
        &mut self,
        queue: QueueId,
        asks: impl Iterator<Item = Value>,
    ) -> Checked<Vec<Value>> {
        let asks = Vec::from_iter(asks.map(|it| it.to_string()));
        let replies = self.exchange(asks.len(), &mut |index, ids, out| {
            Request::Workflow { queue, ask: &asks[index] }.encode(ids.stream, ids.request, out);
        })?;
        Ok(replies.iter().map(json_in).collect())
    }

    fn ask(&mut self, request: Request<'_>) -> Checked<Arrival> {
        let mut replies =
            self.exchange(1, &mut |_, ids, out| request.encode(ids.stream, ids.request, out))?;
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
                self.refusals.insert(sentence.to_owned(), format!("{last:.200}"));
            }
        }
        Ok(arrivals)
    }
}

/// Appends the request with this index, stream and number.
type Write<'a> = dyn FnMut(usize, Tag, &mut Vec<u8>) + 'a;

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

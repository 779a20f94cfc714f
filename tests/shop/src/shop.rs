//! The shop's producers and consumers. No name, id, key or tenant is used again on a later day.
//!
//! Each message has a number, and each consumer knows the numbers that the server owes it. A lease
//! never runs out here, so a message that was acknowledged must not arrive again.

use std::collections::BTreeSet;

use ringway_checker::chance::Chance;
use ringway_protocol::Tag;
use ringway_protocol::record::{self, ID, TENANT};
use ringway_protocol::reply::Delivery;
use ringway_protocol::request::{
    BACK_OFF, ChangeGroup, DEAD_LETTER, Failed, Finish, GroupFlags, GroupOperation, Outcome, Put,
    Range, Start, Take, Upload, encode_settle,
};
use ringway_protocol::{Attribute, BlobId, GroupId, Kind, QueueId, Records, Reply, Request};
use serde_json::{Value, json};

use crate::link::{Link, encoded};
use crate::{Checked, Host, Mistake, WEEK_DAYS, Year};

/// The most messages of a put and of a take.
const BATCH: u64 = 100;
const HOUR_MS: u32 = 3_600_000;
/// One in so many receipts becomes a dead letter.
const REJECTED_ONE_IN: u64 = 16;
/// A day has a queue of its own for so many orders.
const ORDERS_PER_SALE: u64 = 20;
/// A burst pauses after a refusal, and ends after so many pauses.
const PAUSES_MAX: u64 = 4;
const PAUSE_MS: u64 = 500;

/// The lasting queues, as indexes of their consumers.
const ORDERS: usize = 0;
const REPORTS: usize = 1;
const HOOKS: usize = 2;
const RECEIPTS: usize = 3;
const REJECTED: usize = 4;
const PAYMENTS: usize = 5;
const SHIPPING: usize = 6;
const SHIPPED: usize = 7;

/// The consumer of a group.
struct Consumer {
    name: String,
    queue: QueueId,
    group: GroupId,
    owed: BTreeSet<u64>,
}

/// The messages of a put.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    numbers: Vec<u64>,
}

impl Batch {
    fn add(&mut self, number: u64, attributes: &[Attribute<'_>], bytes: usize) {
        record::write(&mut self.bytes, attributes, &payload(number, bytes));
        self.numbers.push(number);
    }

    fn put(&self, queue: QueueId) -> Request<'_> {
        let records = Records::parse(&self.bytes, self.numbers.len() as u32);
        Request::Put(Put::new(queue, records.expect("they were written here")))
    }
}

pub struct Shop<'a> {
    pub link: Link<'a>,
    /// The number of stored messages.
    pub messages: u64,
    year: Year,
    chance: Chance,
    /// Those after [`SHIPPED`] are deleted on the next morning on which nothing is owed to them.
    consumers: Vec<Consumer>,
    /// The queue of the workflow, and one whose messages expire.
    flow: QueueId,
    carts: QueueId,
    /// The last number of a message or a name. All have equally many digits.
    pub number: u64,
}

impl<'a> Shop<'a> {
    /// Creates the lasting queues.
    pub fn open(year: Year, host: &'a mut dyn Host, chance: Chance) -> Checked<Self> {
        let mut link = Link { host, may_be_full: false, refusals: 0 };
        link.connect()?;
        let (day_ms, kept_ms) = (year.day_ms, year.day_ms * 5 / 2);
        let dedup_ms = if has_many_orders(year) { kept_ms } else { 0 };
        let retried = json!({"backoff_ms": day_ms / 4, "backoff_max_ms": day_ms / 2});
        let mut create = |name: &str, options: &Value| {
            declare(&mut link, name, options)?.ok_or_else(|| format!("{name} is refused"))
        };
        let consumers = vec![
            create("orders", &json!({"dedup_ms": dedup_ms, "keep_ms": day_ms * 3 / 2}))?,
            create("reports", &json!({}))?,
            create("hooks", &retried)?,
            create("receipts", &json!({"backoff_ms": day_ms / 2, "track_ms": kept_ms}))?,
            create("receipts.dead", &json!({}))?,
            create("payments", &retried)?,
            create("shipping", &json!({}))?,
            create("shipped", &json!({}))?,
        ];
        let flow = create("order.flow", &json!({}))?.queue;
        let carts = create("carts", &json!({"ttl_ms": day_ms * 3 / 2}))?.queue;
        let steps = "[pay]\nqueue = 'payments'\n[ship]\nqueue = 'shipping'\ninput = 'pay'";
        let ask = json!({"define": format!("keep = '{kept_ms}ms'\nfinished = 'shipped'\n{steps}")});
        link.demand(Request::Workflow { queue: flow, ask: &ask.to_string() })?;
        let ask = r#"{"set_schedule": {"name": "remind", "cron": "* * * * *", "overlap": true}}"#;
        link.demand(Request::Control { queue: carts, ask })?;
        Ok(Self { link, messages: 0, year, chance, consumers, flow, carts, number: 1_000_000_000 })
    }

    /// Deletes the queues and groups of earlier days, and creates a group and a long message.
    pub fn begin_day(&mut self) -> Checked {
        let ended = self.consumers.extract_if(SHIPPED + 1.., |it| it.owed.is_empty());
        for Consumer { name, queue, group, .. } in ended {
            if group != GroupId::DEFAULT {
                let operation = GroupOperation::Delete;
                self.link.demand(Request::Group(ChangeGroup { queue, name: &name, operation }))?;
            } else if self.year.mistake != Some(Mistake::Leak) {
                self.link.demand(Request::Delete { queue })?;
            }
        }
        if self.year.mistake == Some(Mistake::Loss) {
            self.link.demand(Request::Purge { queue: self.consumers[HOOKS].queue })?;
        }
        let (name, queue) = (self.name("audit"), self.consumers[ORDERS].queue);
        let operation =
            GroupOperation::Create { start: Start::Latest, flags: GroupFlags::default() };
        let create = Request::Group(ChangeGroup { queue, name: &name, operation });
        if let Some(answer) = self.link.ask(create)? {
            let Reply::Group { group, .. } = answer.reply() else { return answer.unexpected() };
            self.consumers.push(Consumer { name, queue, group, owed: BTreeSet::new() });
        }
        let (queue, bytes) = (self.carts, &[7; 4_000]);
        let upload =
            Upload { queue, blob: BlobId::NONE, offset: 0, total: bytes.len() as u64, bytes };
        let Some(answer) = self.link.ask(Request::Upload(upload))? else { return Ok(()) };
        let Reply::Uploaded { blob, length } = answer.reply() else { return answer.unexpected() };
        let mut batch = Batch::default();
        batch.add(self.number, &[Attribute::Blob { id: blob, length }], 8);
        self.put(queue, &batch).map(drop)
    }

    /// Puts the orders of so many days at once.
    pub fn burst(&mut self, days: u64) -> Checked {
        let (mut left, mut pauses) = (days * self.year.orders, 0);
        while left > 0 && pauses < PAUSES_MAX {
            let (count, refusals) = (left.min(BATCH), self.link.refusals);
            self.put_orders(count)?;
            for sale in 0..count.div_ceil(ORDERS_PER_SALE) {
                self.put_sale(sale % 2 == 1)?;
            }
            left -= count;
            if self.link.refusals > refusals {
                self.link.host.pass(PAUSE_MS)?;
                pauses += 1;
            }
        }
        Ok(())
    }

    /// Restarts the server during a put, and repeats that put. It must be stored once.
    pub fn restart(&mut self, crashes: bool) -> Checked {
        let (name, mut batch) = (self.name("invoices"), Batch::default());
        batch.add(self.number, &[Attribute::DeduplicationId(name.as_bytes())], 2_000);
        let consumer = declare(&mut self.link, &name, &json!({"dedup_ms": HOUR_MS}))?;
        if let Some(consumer) = &consumer {
            self.link.host.send(&encoded(batch.put(consumer.queue)))?;
        }
        self.link.host.restart(crashes)?;
        self.link.connect()?;
        let Some(consumer @ Consumer { queue, .. }) = consumer else { return Ok(()) };
        self.consumers.push(consumer);
        self.put(queue, &batch).map(drop)
    }

    /// Lets each consumer take its messages. In an outage, three of them fail all their work.
    pub fn work(&mut self, is_outage: bool) -> Checked {
        for at in 0..self.consumers.len() {
            let Consumer { queue, group, ref owed, .. } = self.consumers[at];
            let fails = is_outage && [HOOKS, RECEIPTS, PAYMENTS].contains(&at);
            // Retries can become due faster than they fail.
            let mut left = owed.len();
            while left > 0 {
                let (messages_max, lease_ms, acknowledged) = (BATCH as u32, HOUR_MS, false);
                let take = Take {
                    queue,
                    messages_max,
                    bytes_max: 0,
                    wait_ms: 0,
                    lease_ms,
                    group,
                    acknowledged,
                };
                let Some(answer) = self.link.ask(Request::Take(take))? else { break };
                let Reply::Delivery(delivery) = answer.reply() else { return answer.unexpected() };
                if delivery.count() == 0 || !self.settle(at, &delivery, fails)? {
                    break;
                }
                left = left.saturating_sub(delivery.count() as usize);
            }
        }
        Ok(())
    }

    /// Fails if the server owes a message with a number below this one.
    pub fn check_delivered(&self, below: u64) -> Checked {
        self.consumers.iter().try_for_each(|it| match it.owed.range(..below).count() {
            0 => Ok(()),
            count => Err(format!("{} has lost {count} messages", it.name)),
        })
    }

    fn name(&mut self, prefix: &str) -> String {
        self.number += 1;
        format!("{prefix}-{}", self.number)
    }

    fn put_orders(&mut self, count: u64) -> Checked {
        let (mut batches, first) = (<[Batch; 6]>::default(), self.number);
        let [orders, reports, hooks, receipts, starts, carts] = &mut batches;
        for index in 0..count {
            let name = self.name("order");
            let (number, day_ms, chance) = (self.number, self.year.day_ms, &mut self.chance);
            let customer = format!("customer-{}", first + chance.between(0, count / 2));
            let key = Attribute::Key(customer.as_bytes());
            let tenant = Attribute::Header { name: TENANT, value: customer.as_bytes() };
            let id = Attribute::Header { name: ID, value: name.as_bytes() };
            for _ in 0..1 + u32::from(index.is_multiple_of(10) && has_many_orders(self.year)) {
                let once = Attribute::DeduplicationId(name.as_bytes());
                orders.add(number, &[key, once], 50 + chance.below(300));
            }
            // Small messages outlive their large neighbours.
            match index % 20 {
                0 => reports.add(number, &[], 14_000 + chance.below(4_000)),
                1..5 => reports.add(number, &[Attribute::DelayMs(day_ms * 7 / 2)], 16),
                5..10 => starts.add(number, &[id, tenant], 100),
                _ => carts.add(number, &[key, Attribute::Priority(index as u8 % 3)], 60),
            }
            hooks.add(number, &[], 8 + chance.below(200));
            let delay = Attribute::DelayMs(chance.between(0, day_ms / 4));
            receipts.add(number, &[id, tenant, delay], 40 + chance.below(100));
        }
        let queues = [ORDERS, REPORTS, HOOKS, RECEIPTS].map(|at| self.consumers[at].queue);
        for (queue, batch) in queues.into_iter().chain([self.flow, self.carts]).zip(batches) {
            if !batch.numbers.is_empty() && self.put(queue, &batch)? && queue == self.flow {
                self.consumers[PAYMENTS].owed.extend(batch.numbers);
            }
        }
        Ok(())
    }

    /// Fills a new queue. The server has to delete an abandoned one by itself.
    fn put_sale(&mut self, is_abandoned: bool) -> Checked {
        let (name, mut batch) = (self.name("sale"), Batch::default());
        let idle_ms = if is_abandoned { (self.year.day_ms / 2).max(10_000) } else { 0 };
        let track_ms = 1_000 * self.year.day_ms;
        let options = json!({
            "idle_ms": idle_ms, "ttl_ms": idle_ms / 8, "track_ms": track_ms, "dedup_ms": HOUR_MS
        });
        let Some(consumer) = declare(&mut self.link, &name, &options)? else { return Ok(()) };
        let queue = consumer.queue;
        self.consumers.extend((!is_abandoned).then_some(consumer));
        for _ in 0..ORDERS_PER_SALE {
            self.number += 1;
            batch.add(self.number, &[Attribute::DeduplicationId(&self.number.to_le_bytes())], 50);
        }
        self.put(queue, &batch).map(drop)
    }

    /// Returns true if the messages were stored.
    fn put(&mut self, queue: QueueId, batch: &Batch) -> Checked<bool> {
        let is_stored = self.link.ask(batch.put(queue))?.is_some();
        if is_stored {
            self.messages += batch.numbers.len() as u64;
            let consumers = self.consumers.iter_mut().filter(|it| it.queue == queue);
            consumers.for_each(|it| it.owed.extend(&batch.numbers));
        }
        Ok(is_stored)
    }

    /// Checks and settles a delivery. Returns false if the server had no room for a result.
    fn settle(&mut self, at: usize, delivery: &Delivery<'_>, fails: bool) -> Checked<bool> {
        let Consumer { ref name, queue, ref mut owed, .. } = self.consumers[at];
        let (lease, mut requests, mut jobs) = (delivery.lease, Vec::new(), Vec::new());
        for (first, record) in (0..).zip(delivery.records.iter().flat_map(Records::iter)) {
            let number = record.payload.first_chunk().copied().map_or(0, u64::from_le_bytes);
            if record.payload != payload(number, record.payload.len()) || !owed.remove(&number) {
                return Err(format!("message {number} of {name} is changed, repeated or unknown"));
            }
            let failed = |delay_ms| {
                Outcome::Failed(Failed { error: "no connection", delay_ms, ..Failed::default() })
            };
            let (outcome, next) = match at {
                _ if fails => (failed(BACK_OFF), Some(at)),
                RECEIPTS if number.is_multiple_of(REJECTED_ONE_IN) => {
                    (failed(DEAD_LETTER), Some(REJECTED))
                }
                RECEIPTS => (Outcome::Done(record.payload), None),
                PAYMENTS | SHIPPING => (Outcome::Done(record.payload), Some(at + 1)),
                _ => continue,
            };
            let finish = Finish { queue, lease, range: Range { first, count: 1 }, outcome };
            Request::Finish(finish).encode(0, first, &mut requests);
            jobs.push((finish, number, next));
        }
        if jobs.is_empty() {
            let all = [Range { first: 0, count: delivery.count() }];
            encode_settle(Kind::Ack, (queue, lease), &all, Tag::new(0, 0), &mut requests);
        }
        let mut has_room = true;
        for (index, answer) in self.link.exchange(&requests, jobs.len().max(1))?.iter().enumerate()
        {
            match (answer.reply(), jobs.get(index)) {
                (Reply::Settled(it, _), job) if it.stale + it.unknown == 0 => {
                    if let Some(&(_, number, Some(next))) = job {
                        self.consumers[next].owed.insert(number);
                    }
                }
                (_, Some(&(finish @ Finish { outcome: Outcome::Done(_), .. }, number, _)))
                    if self.link.lacks_room(answer)? =>
                {
                    let outcome = Outcome::NotBegun;
                    self.link.demand(Request::Finish(Finish { outcome, ..finish }))?;
                    self.consumers[at].owed.insert(number);
                    has_room = false;
                }
                _ => return answer.unexpected(),
            }
        }
        Ok(has_room)
    }
}

/// Creates a queue without a limit on deliveries, unless the server has no room for it.
fn declare(link: &mut Link<'_>, name: &str, options: &Value) -> Checked<Option<Consumer>> {
    let mut ask = json!({"declare": {"name": name, "options": options}});
    ask["declare"]["options"]["deliveries_max"] = 0.into();
    let request = Request::Control { queue: QueueId(1), ask: &ask.to_string() };
    let Some(answer) = link.ask(request)? else { return Ok(None) };
    let Reply::Control(text) = answer.reply() else { return answer.unexpected() };
    let id = serde_json::from_str::<Value>(text).ok().and_then(|it| it["queue"].as_u64());
    let Some(queue) = id.map(QueueId) else { return answer.unexpected() };
    Ok(Some(Consumer { name: name.into(), queue, group: GroupId::DEFAULT, owed: BTreeSet::new() }))
}

/// A queue forgets deduplication ids in chunks of 1,024. With few orders in a month, that would
/// look like growth, so only the queues of sales and invoices deduplicate then.
fn has_many_orders(year: Year) -> bool {
    year.orders * year.weeks * WEEK_DAYS >= 4_096
}

fn payload(number: u64, bytes: usize) -> Vec<u8> {
    number.to_le_bytes().repeat(bytes / 8)
}

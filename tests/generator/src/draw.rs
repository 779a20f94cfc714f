//! Draws the arguments of a request from what is known of the server. Each kind of frame has an arm
//! in one exhaustive `match`, so a new kind does not compile until it can be drawn.

mod control;
mod messages;
mod options;
mod workflows;

use std::collections::VecDeque;

use ringway_checker::chance::Chance;
use ringway_protocol::Tag;
use ringway_protocol::greeting::Greet;
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::options::PoolKind;
use ringway_protocol::pattern::Pattern;
use ringway_protocol::request::{
    BACK_OFF, Binding, Browse, ChangeGroup, Credit, DEAD_LETTER, Download, Failed, Finish,
    GroupFlags, GroupOperation, HeaderFilter, MessageState, Move, Outcome, Producer, Publish, Put,
    Range, Start, Subscribe, Take, Upload, encode_nack, encode_remove, encode_settle,
    encode_transfer, encode_withdrawal,
};
use ringway_protocol::{
    BlobId, GroupId, Kind, LeaseId, QueueId, Records, Reply, Request, Split, SubscriptionId, frame,
};

pub(crate) use self::messages::Attribute;
pub(crate) use self::workflows::INNER;
use crate::known::{Held, Known, Sent, Target};
use crate::plan::{Operation, Plan, Scale};

/// One request that is being drawn.
pub(crate) struct Draw<'a> {
    plan: &'a Plan,
    known: &'a mut Known,
    chance: &'a mut Chance,
    wall_ms: u64,
    ids: Tag,
    out: &'a mut Vec<u8>,
    /// The queue that the request is about.
    queue: Target,
}

impl<'a> Draw<'a> {
    pub fn new(
        plan: &'a Plan,
        known: &'a mut Known,
        chance: &'a mut Chance,
        wall_ms: u64,
        ids: Tag,
        out: &'a mut Vec<u8>,
    ) -> Self {
        let queue = Target { name: "", id: QueueId(0) };
        Self { plan, known, chance, wall_ms, ids, out, queue }
    }

    /// Appends a request of this operation, or first the declaration that it needs.
    pub fn request(mut self, wanted: Operation) -> Sent {
        let names = self.plan.queues.iter().copied();
        let suits = |name: &&str| match wanted {
            Operation::Workflow(_) => name.ends_with(".flow"),
            Operation::Frame(Kind::Take | Kind::Subscribe) => !self.plan.neglected.contains(name),
            _ => true,
        };
        let suited = Vec::from_iter(names.filter(suits));
        let is_any = suited.is_empty() || self.chance.once_in(50);
        let name = self.chance.pick(if is_any { &self.plan.queues } else { &suited });
        let operation = match (self.known.queues.get(name), wanted) {
            (None, _) if self.chance.once_in(4) => Operation::Frame(Kind::Open),
            (None, _) => Operation::Control("declare"),
            (Some(id), Operation::Workflow(_)) if !is_any && !self.known.defined.contains(id) => {
                Operation::Workflow("define")
            }
            _ => wanted,
        };
        self.queue = Target { name, id: self.id_of(name) };
        if self.chance.once_in(100) {
            self.queue.id = pick(self.chance, &self.known.parts).unwrap_or(self.queue.id);
        }
        self.write(operation);
        Sent { operation, queue: self.queue, is_answered: false }
    }

    fn write(&mut self, operation: Operation) {
        match operation {
            Operation::Frame(kind) => self.frame(kind),
            Operation::Control(name) => {
                let ask = &self.control(name).to_string();
                self.send(Request::Control { queue: self.queue.id, ask });
            }
            Operation::Workflow(name) => {
                let ask = &self.workflow(name).to_string();
                self.send(Request::Workflow { queue: self.queue.id, ask });
            }
        }
    }

    fn send(&mut self, request: Request<'_>) {
        request.encode(self.ids.stream, self.ids.request, self.out);
    }

    fn frame(&mut self, kind: Kind) {
        let (Target { name, id: queue }, text) = (self.queue, self.label());
        let request = match kind {
            Kind::Greet => Request::Greet(Greet::new(b"")),
            Kind::Declare => Request::Declare { name, options: self.maybe(Self::options) },
            Kind::Open => Request::Open { name },
            Kind::Alter => Request::Alter { queue, options: self.options() },
            Kind::Put | Kind::Publish | Kind::Transfer => return self.put(kind),
            Kind::Take => Request::Take(self.take()),
            Kind::Ack | Kind::Nack => return self.settle(kind),
            Kind::Finish => return self.finish(),
            Kind::Extend => {
                let Held { queue, lease, .. } = self.held(false);
                Request::Extend { queue: queue.id, lease, lease_ms: self.lease_ms() }
            }
            Kind::Subscribe => Request::Subscribe(self.subscribe()),
            Kind::Credit => {
                let (queue, subscription) = self.subscription();
                let (messages, bytes) = (self.count() - 1, self.chance.pick(&[0, 1, 1_000]));
                Request::Credit(Credit { queue, subscription, messages, bytes })
            }
            Kind::Unsubscribe => {
                let (queue, subscription) = self.subscription();
                Request::Unsubscribe { queue, subscription }
            }
            Kind::Stat => Request::Stat { queue: self.maybe(|_| queue) },
            Kind::List => {
                Request::List { cursor: self.number(), limit: self.count(), prefix: &name[..1] }
            }
            Kind::Bindings => Request::Bindings { cursor: self.number(), limit: self.count() },
            Kind::Purge => Request::Purge { queue },
            Kind::Delete => Request::Delete { queue },
            Kind::Describe => Request::Describe { queue },
            Kind::Groups => Request::Groups { queue },
            Kind::Group => return self.change_group(),
            Kind::Rename => Request::Rename { queue, name: self.name() },
            Kind::Pause => Request::Pause {
                queue,
                puts: self.chance.once_in(4),
                takes: self.chance.once_in(4),
            },
            Kind::Browse => Request::Browse(self.browse()),
            Kind::Remove => {
                let sequences = Vec::from_iter((0..self.count()).map(|_| self.sequence()));
                return encode_remove(queue, &sequences, self.ids, self.out);
            }
            Kind::Move => Request::Move(Move {
                from: queue,
                to: self.maybe(Self::name).map(|name| self.id_of(name)),
                group: self.group(),
                limit: self.count(),
                redrive: self.chance.once_in(2),
                filter: self.maybe(|_| HeaderFilter { name: "colour", value: text.as_bytes() }),
            }),
            Kind::Bind => Request::Bind(self.binding()),
            Kind::Unbind => Request::Unbind(self.binding()),
            Kind::Upload => return self.upload(),
            Kind::Download => {
                let (_, blob, length) = self.blob();
                let offset = self.chance.between(0, length + 1);
                Request::Download(Download { queue, blob, offset, length: self.count() })
            }
            Kind::Report => Request::Report { queue, json: r#"{"pool":"p","workers":1}"# },
            Kind::Ping if self.chance.once_in(2) => {
                let earlier = Vec::from_iter(self.ids.request.saturating_sub(8)..self.ids.request);
                return encode_withdrawal(&earlier, self.ids, self.out);
            }
            // The client closes its connection in place of a goodbye.
            Kind::Ping | Kind::Goodbye => Request::Ping,
            Kind::Echo => Request::Echo(text.as_bytes()),
            Kind::Control | Kind::Workflow => unreachable!("these have tables of their own"),
        };
        self.send(request);
    }

    fn put(&mut self, kind: Kind) {
        let (queue, (bytes, count)) = (self.queue.id, self.records());
        let records = Records::parse(&bytes, count).expect("they were just written");
        let is_numbered = self.plan.attributes.contains(&Attribute::Producer);
        let producer = self.maybe(|it| Producer { id: 1 + it.number() % 3, sequence: it.number() });
        let put = Put { queue, producer: producer.filter(|_| is_numbered), records };
        match kind {
            Kind::Publish => self.send(Request::Publish(Publish { name: "news.a", records })),
            Kind::Transfer => {
                let held = self.held(true);
                let ranges = self.ranges(held);
                encode_transfer((held.queue.id, held.lease), &ranges, &put, self.ids, self.out);
            }
            _ => self.send(Request::Put(put)),
        }
    }

    fn take(&mut self) -> Take {
        Take {
            queue: self.queue.id,
            messages_max: self.count(),
            bytes_max: self.chance.pick(&[0, 0, 0, 1, 5_000]),
            wait_ms: self.rarely(Self::short_ms).unwrap_or(0),
            lease_ms: self.lease_ms(),
            group: self.group(),
            acknowledged: self.chance.once_in(20),
        }
    }

    fn subscribe(&mut self) -> Subscribe {
        let pools = [PoolKind::Processes, PoolKind::SharedProcess];
        let pool = self.maybe(|it| it.chance.pick(&pools));
        Subscribe {
            queue: self.queue.id,
            group: self.group(),
            messages: self.count(),
            bytes: self.chance.pick(&[0, 1, 5_000]),
            batch_max: self.count() - 1,
            lease_ms: pool.map_or(self.lease_ms(), PoolKind::lease_ms),
            rate: self.chance.pick(&[0, 0, 1, 1_000]),
        }
    }

    fn settle(&mut self, kind: Kind) {
        let held = self.held(true);
        let (lease, ranges) = ((held.queue.id, held.lease), self.ranges(held));
        match kind {
            Kind::Nack => encode_nack(lease, &ranges, self.delay_ms(), self.ids, self.out),
            _ => encode_settle(kind, lease, &ranges, self.ids, self.out),
        }
    }

    fn finish(&mut self) {
        let held = self.held(true);
        let (result, error) = (self.result(held.needs_list), self.label());
        let outcome = match self.chance.below(10) {
            0 => Outcome::NotBegun,
            1 => Outcome::Progress(&result),
            2..=4 => Outcome::Failed(Failed {
                error: &error,
                traceback: self.chance.pick(&["", "line 7"]),
                delay_ms: self.delay_ms(),
                deliveries_max: self.chance.pick(&[0, 0, 1, 2]),
            }),
            _ => Outcome::Done(&result),
        };
        let (lease, range) = (held.lease, Range { first: held.index, count: 1 });
        self.send(Request::Finish(Finish { queue: held.queue.id, lease, range, outcome }));
    }

    fn change_group(&mut self) {
        let own = self.own_name();
        let name = if self.chance.once_in(3) { "default" } else { &own };
        let flags =
            GroupFlags { paused: self.chance.once_in(8), single_active: self.chance.once_in(8) };
        let earlier_ms = self.wall_ms - u64::from(self.short_ms());
        let starts = [Start::Latest, Start::Sequence(self.sequence()), Start::TimeMs(earlier_ms)];
        let start = self.maybe(|it| it.chance.pick(&starts)).unwrap_or(Start::Earliest);
        let create = GroupOperation::Create { start, flags };
        let operations = [create, create, GroupOperation::Alter { flags }, GroupOperation::Delete];
        let operation = self.chance.pick(&operations);
        self.send(Request::Group(ChangeGroup { queue: self.queue.id, name, operation }));
    }

    fn browse(&mut self) -> Browse {
        use MessageState::{Blocked, Delayed, Leased, Ready, Scheduled};
        Browse {
            queue: self.queue.id,
            group: self.group(),
            state: self.chance.pick(&[Ready, Leased, Scheduled, Blocked, Delayed]),
            cursor: self.maybe(Self::sequence).unwrap_or(0),
            limit: self.count(),
            bytes_max: self.chance.pick(&[0, 1]),
        }
    }

    fn binding(&mut self) -> Binding<'static> {
        let pattern = Pattern::new(self.chance.pick(&["news.>", "news.*", "news.a", "other"]));
        Binding { queue: self.queue.id, pattern: pattern.expect("these are valid") }
    }

    fn upload(&mut self) {
        let new = (self.queue, BlobId::NONE, 0);
        let (queue, blob, offset) = self.maybe(Self::blob).unwrap_or(new);
        let bytes = &vec![b'u'; self.chance.magnitude(self.plan.payload_bytes_max)];
        let total = self.rarely(|_| offset + bytes.len() as u64).unwrap_or(0);
        self.queue = queue;
        self.send(Request::Upload(Upload { queue: queue.id, blob, offset, total, bytes }));
    }
}

/// Single arguments.
impl Draw<'_> {
    fn maybe<T>(&mut self, draw: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.chance.once_in(2).then(|| draw(self))
    }

    fn rarely<T>(&mut self, draw: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.chance.once_in(6).then(|| draw(self))
    }

    /// Returns the name of one of the run's queues.
    fn name(&mut self) -> &'static str {
        self.chance.pick(&self.plan.queues)
    }

    fn id_of(&self, name: &str) -> QueueId {
        self.known.queues.get(name).copied().unwrap_or(QueueId::new(1, 0, 999))
    }

    /// Returns the name of a group, a schedule or a move.
    fn own_name(&mut self) -> String {
        format!("n{}", self.chance.below(self.plan.names))
    }

    /// Returns an id, a key or a tenant.
    fn label(&mut self) -> String {
        format!("x{}", self.chance.below(self.plan.labels))
    }

    /// Returns the id of a job or an instance, which may exist.
    fn id(&mut self) -> String {
        self.maybe(|it| pick(it.chance, &it.known.ids)).flatten().unwrap_or_else(|| self.label())
    }

    fn count(&mut self) -> u32 {
        let most = self.plan.batch_max;
        if self.chance.once_in(4) { most as u32 } else { self.chance.magnitude(most) as u32 }
    }

    /// Returns a position or a cursor, which is mostly small.
    fn number(&mut self) -> u64 {
        let extremes = [u32::MAX.into(), 1 << 32, 1 << 56, u64::MAX];
        self.rarely(|it| it.chance.pick(&extremes)).unwrap_or(self.chance.magnitude(50) as u64 - 1)
    }

    fn sequence(&mut self) -> u64 {
        let known = pick(self.chance, &self.known.sequences).filter(|_| !self.chance.once_in(6));
        known.map(|it| it + u64::from(self.count()) - 1).unwrap_or_else(|| self.number())
    }

    fn short_ms(&mut self) -> u32 {
        self.chance.between(1, self.plan.short_ms_max as u64) as u32
    }

    fn lease_ms(&mut self) -> u32 {
        // The lease of the queue is mostly half a minute, which only a simulation can wait for.
        if self.plan.scale == Scale::Small && self.chance.once_in(200) {
            0
        } else {
            self.short_ms()
        }
    }

    fn delay_ms(&mut self) -> u32 {
        let delay_ms = self.short_ms();
        self.chance.pick(&[BACK_OFF, DEAD_LETTER, delay_ms])
    }

    fn group(&mut self) -> GroupId {
        let known = self.known.groups.get(&self.queue.id).and_then(|it| pick(self.chance, it));
        known.filter(|_| !self.chance.once_in(3)).unwrap_or(GroupId::DEFAULT)
    }

    /// Returns a delivered message, whose queue the request is about from now on. It is mostly
    /// forgotten if the request `settles` it.
    fn held(&mut self, settles: bool) -> Held {
        let (queue, lease, all) = (self.queue, LeaseId::new(1, 0, 0), &mut self.known.held);
        let none = Held {
            queue,
            lease,
            index: 0,
            count: 1,
            sequence: 0,
            deliveries: 1,
            needs_list: false,
        };
        let at = all.len().saturating_sub(self.chance.magnitude(2 * self.plan.batch_max));
        let is_forgotten = settles && !self.chance.once_in(10);
        let held = if is_forgotten { all.remove(at) } else { all.get(at).copied() };
        self.queue = held.unwrap_or(none).queue;
        held.unwrap_or(none)
    }

    fn ranges(&mut self, held: Held) -> Vec<Range> {
        let (one, all) = (Range { first: held.index, count: 1 }, held.count);
        match self.chance.below(8) {
            0 => vec![Range { first: 0, count: all }],
            1 => vec![one, Range { first: held.index + 2, count: all }],
            _ => vec![one],
        }
    }

    fn subscription(&mut self) -> (QueueId, SubscriptionId) {
        let known = pick(self.chance, &self.known.subscriptions);
        let (queue, subscription) = known.unwrap_or((self.queue, SubscriptionId(1)));
        self.queue = queue;
        (queue.id, subscription)
    }

    fn blob(&mut self) -> (Target, BlobId, u64) {
        pick(self.chance, &self.known.blobs).unwrap_or((self.queue, BlobId::new(1, 0, 0), 1))
    }
}

/// Returns one of the values, mostly a recent one.
fn pick<T: Clone>(chance: &mut Chance, values: &VecDeque<T>) -> Option<T> {
    let back = (!values.is_empty()).then(|| chance.magnitude(values.len()))?;
    values.get(values.len() - back).cloned()
}

fn first_frame(bytes: &[u8]) -> ringway_protocol::Frame<'_> {
    match frame::split(bytes, FRAME_BYTES_MAX) {
        Ok(Split::Frame(frame)) => frame,
        other => panic!("a request is one frame, not {other:?}"),
    }
}

fn describe_records(records: Records<'_>) -> String {
    let each = records.iter().map(|record| {
        let attributes = record.attributes().map(|attribute| match attribute {
            ringway_protocol::Attribute::Header { name, value } => {
                format!("{name}={}", value.escape_ascii())
            }
            other => format!("{other:?}"),
        });
        Vec::from_iter(attributes).join(" ")
    });
    format!("{:?}", Vec::from_iter(each))
}

/// Returns a request as text.
pub(crate) fn describe(bytes: &[u8]) -> String {
    match Request::decode(first_frame(bytes)) {
        Ok(Request::Put(Put { queue, producer, records })) => {
            format!("Put {queue:?} {producer:?} {:.900}", describe_records(records))
        }
        request => format!("{:.900}", shorten(&format!("{request:?}"))),
    }
}

/// Returns a reply as text.
pub(crate) fn describe_reply(reply: &Reply<'_>) -> String {
    match reply {
        Reply::Delivery(it) => {
            let (runs, records) = (Vec::from_iter(it.runs()), it.records.map(describe_records));
            format!("{:?} {runs:?} {}", it.lease, records.unwrap_or_default())
        }
        _ => shorten(&format!("{reply:?}")),
    }
}

/// Removes escapes and the filler of long payloads from a text.
pub(crate) fn shorten(text: &str) -> String {
    text.replace("\\\"", "'").replace("77777777", "").replace("55, 55, ", "")
}

#[cfg(test)]
mod tests {
    use ringway_requests::operations;

    use super::*;

    #[test]
    fn each_operation_has_a_generator() {
        for (seed, operation) in (0..20).flat_map(|seed| Operation::all().map(move |it| (seed, it)))
        {
            let (chance, known) = (&mut Chance::new(seed), &mut Known::default());
            let (plan, mut out) = (Plan::draw(Scale::Small, chance), Vec::new());
            let mut draw = Draw::new(&plan, known, chance, 1 << 40, Tag::new(0, 9), &mut out);
            draw.queue = Target { name: "a", id: QueueId::new(1, 0, 1) };
            draw.write(operation);
            let frame = first_frame(&out);
            match operation {
                Operation::Frame(Kind::Goodbye) => {}
                Operation::Frame(kind) => assert_eq!(frame.header.kind, kind as u8),
                Operation::Control(name) | Operation::Workflow(name) => {
                    let drawn = operations::Operation::of(frame).map(|it| it.name);
                    assert_eq!(drawn, Some(name), "{}", describe(&out));
                }
            }
        }
    }
}

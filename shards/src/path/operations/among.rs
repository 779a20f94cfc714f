//! The requests that only shards send to each other: frames of kinds that no client may send.
//!
//! ```text
//!  tell          | change u64 | number u64 | queue u64 | pattern or ids of parts ... |
//!                reply: empty
//!  scatter       | queues u32 | count u32 | queues x u64 | records ... |
//!                reply: that of a publish
//!  moved         | the body of an acknowledgement |
//!                reply: empty
//!  find          | name |
//!                reply: | queue u64, or 0 |
//!  holders       | names in JSON |
//!                reply: | names in JSON |
//!  each          | queue u64 | redrive u8 | to origin u8 | 6 x 0 | records as they were ... |
//!                reply: | stored (1) or refused (0) u8 for each record |
//!  part          | number u8 | partition u8 | 0 0 | traits length u32 | options | traits | name |
//!                reply: | queue u64 | made u64 |
//!  put now       | the body of a put |
//!                reply: that of a put, which never waits for room
//!  dead letters  | queue u64 |
//!                reply: empty
//!  by name       | kind u8 | name length u8 | count u32 | name | records ... |
//!                reply: | queue u64 | first sequence u64 |
//!  step chunks   | blob u64, or 0 | offset u64 | total u64 | the body of `by name` |
//!                reply: | queue u64 | blob u64 |
//!  portion       | queue u64 | a `Portion` in JSON, or nothing to ask for the spans of the queue |
//!                reply: | lease u64 | base u64 | length u64 | its rest in JSON | records ... |
//!                       or the spans in JSON
//!  inquire       | name length u8 | name | questions ... |
//!                question: | queue u64 | sequence u64 | withdraws u8 | length u8 | child's id |
//!                          without a queue, a fingerprint stands for the sequence
//!                reply: | finding u8 for each question |
//!  prepare       | the body of a put |
//!                reply: | number u64, above 0 |
//!  decide        | queue u64 | number u64 | stores u64, 0 or 1 |
//!                reply: that of a put if it stores, else empty
//!  allow         | queue u64 | subscription u64 | messages u64 | delay in ns u64 |
//!                reply: empty
//!  keyed         | queue u64 |
//!                reply: | holds messages with keys u8 |
//!  departures    | marks x u64 |
//!                reply: empty
//! ```
//!
//! The parts of a spread queue also push their demand to a subscription, as the reply to a credit:
//! `| grants u32 | messages u32 | bytes u32 | waiting u32 | asks u32 | unallowed u32 |`.

use super::spread::spread_of;
use crate::path::perform::{Asker, Performed, Performer};
use crate::queue::{Allowance, Demand, Return, Store};
use crate::storage::replicated::add_section;
use crate::world::Outgoing;
use ringway_protocol::Tag;
use ringway_protocol::bytes::{Reader, text};
use ringway_protocol::options::OPTIONS_BYTES;
use ringway_protocol::record;
use ringway_protocol::reply::{self, Published};
use ringway_protocol::request::Put;
use ringway_protocol::{
    Code, Frame, Header, Kind, Level, QueueId, QueueOptions, Records, Rejection, SpreadOrder,
    SubscriptionId, frame,
};
use ringway_requests::moves::{Arrival, Spans};
use ringway_requests::words::{from_json, to_json};

/// Tells a shard about a change of the tables that every shard keeps.
pub const TELL: u8 = 0x70;
/// Puts records into several queues of one shard.
pub const SCATTER: u8 = 0x71;

/// Leases messages of a queue to an operation, which moves them to another queue.
pub const PORTION: u8 = 0x7c;
/// Ends that lease, and names the messages that have moved.
pub const MOVED: u8 = 0x72;
/// Opens a queue, and never declares it.
pub const FIND: u8 = 0x7d;
/// Asks which queues of a shard may have a dead letter. It lists the id of the job, and then the
/// names that its queue has had.
pub const HOLDERS: u8 = 0x7e;

/// Puts records into one queue. Each of them is stored or refused individually.
pub const EACH: u8 = 0x74;
/// The same, but a record that the queue has got before only counts as stored.
pub const EACH_ONCE: u8 = 0x7f;

/// Ends the reply to [`EACH`] if the shard may accept the remaining records soon.
pub const LATER: u8 = 2;

/// Declares a part of a spread queue.
pub const PART: u8 = 0x73;

/// Puts a batch, and refuses it if a client's put would wait for room. Puts that wait are counted
/// for a connection and end with it, and neither is possible for an operation.
pub const PUT_NOW: u8 = 0x75;
/// Puts messages that the server has written into a queue that is identified by its name.
pub const BY_NAME: u8 = 0x79;
/// Adds the payloads of records to the blob of a step, before [`BY_NAME`] puts the step.
pub const STEP_CHUNKS: u8 = 0x68;
/// Asks about the state of a workflow's messages, and withdraws some of them.
pub const INQUIRE: u8 = 0x7a;
/// Asks whether a part of a queue would store some messages, and lets it keep a copy until
/// [`DECIDE`].
pub const PREPARE: u8 = 0x77;
/// Tells a part to store the messages that it keeps, or to drop them.
pub const DECIDE: u8 = 0x78;
/// Tells the home shard of a spread queue that a part has created a dead-letter queue for itself.
/// The home shard spreads the dead-letter queue over the shards of all parts.
pub const DEAD_LETTERS: u8 = 0x76;
/// Gives a share a part of its consumer's rate.
pub const ALLOW: u8 = 0x6f;
/// Asks whether a part of a queue holds messages with keys, and whether it remembers ids.
pub const KEYED: u8 = 0x6e;
/// Tells a shard of callers that have left, and of withdrawn calls.
pub const DEPARTURES: u8 = 0x6d;

/// Appends the frame in which a part reports its demand.
pub(crate) fn write_demand(out: &mut Vec<u8>, Tag { stream, request }: Tag, demand: Demand) {
    let Demand { grants, messages, bytes, waiting, asks, unallowed } = demand;
    let fields = [grants, messages, bytes, waiting, asks.into(), unallowed];
    frame::write(out, Header::reply(Kind::Credit, Code::Ok, stream, request), |out| {
        out.extend(fields.map(u32::to_le_bytes).as_flattened());
    });
}

/// Reads the body of such a frame.
pub(super) fn read_demand(body: &[u8]) -> Option<Demand> {
    let fields: [[u8; 4]; 6] = body.as_chunks().0.try_into().ok()?;
    let [grants, messages, bytes, waiting, asks, unallowed] = fields.map(u32::from_le_bytes);
    Some(Demand { grants, messages, bytes, waiting, asks: asks != 0, unallowed })
}

/// Appends the body of an [`ALLOW`] request.
pub(super) fn allow(out: &mut Vec<u8>, (queue, id): (QueueId, SubscriptionId), it: Allowance) {
    let words = [queue.0, id.0, it.messages.into(), it.delay_ns];
    out.extend(words.map(u64::to_le_bytes).as_flattened());
}

fn take_allowance(performer: &mut Performer, asker: Asker, body: &[u8]) -> Result<(), Rejection> {
    let mut reader = Reader::new(body);
    let (queue, id) = (QueueId(reader.u64()?), SubscriptionId(reader.u64()?));
    let allowance = Allowance { messages: reader.u64()? as u32, delay_ns: reader.u64()? };
    performer.stores.of(queue).allow(queue, id, asker.origin, allowance, performer.now);
    Ok(())
}

/// A change of the tables that every shard keeps. The shard that runs the queue tells the other
/// shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change<'a> {
    /// A queue was bound to a pattern.
    Bind {
        /// The number of the binding, which determines its place in listings.
        number: u64,
        /// The queue.
        queue: QueueId,
        /// The pattern.
        pattern: &'a str,
    },
    /// A binding was removed.
    Unbind {
        /// The queue.
        queue: QueueId,
        /// The pattern.
        pattern: &'a str,
    },
    /// A queue was deleted, with its bindings and its parts.
    Forget {
        /// The queue.
        queue: QueueId,
    },
    /// A queue was spread, or has got more parts.
    Spread {
        /// The order that the queue keeps.
        order: SpreadOrder,
        /// The ids of all parts, 8 bytes each.
        parts: &'a [u8],
    },
}

impl<'a> Change<'a> {
    /// Returns the body of a [`TELL`] request.
    pub fn encode(&self) -> Vec<u8> {
        let (change, number, queue, rest) = match *self {
            Change::Bind { number, queue, pattern } => (1, number, queue, pattern.as_bytes()),
            Change::Unbind { queue, pattern } => (2, 0, queue, pattern.as_bytes()),
            Change::Forget { queue } => (3, 0, queue, &[][..]),
            Change::Spread { order, parts } => (4, order as u64, QueueId(0), parts),
        };
        let words = [change, number, queue.0].map(u64::to_le_bytes);
        [words.as_flattened(), rest].concat()
    }

    /// Decodes the result of [`Change::encode`].
    pub fn decode(body: &'a [u8]) -> Result<Self, Rejection> {
        let mut reader = Reader::new(body);
        let (change, number, queue) = (reader.u64()?, reader.u64()?, QueueId(reader.u64()?));
        let rest = reader.rest();
        match change {
            1 => Ok(Change::Bind { number, queue, pattern: text(rest)? }),
            2 => Ok(Change::Unbind { queue, pattern: text(rest)? }),
            3 => Ok(Change::Forget { queue }),
            4 if number == 0 => Ok(Change::Spread { order: SpreadOrder::Relaxed, parts: rest }),
            4 => Ok(Change::Spread { order: SpreadOrder::PerKey, parts: rest }),
            _ => Err(Rejection::malformed("a shard tells of an unknown change")),
        }
    }

    /// Passes the change on to group 0 if this shard has that task. Later replies wait for it.
    pub(super) fn propose(&self, performer: &mut Performer) {
        if let Some(sections) = &mut performer.bindings.unproposed {
            add_section(sections, 0, |out| out.extend(self.encode()));
            performer.stores.journal().append();
        }
    }

    /// Applies the change to the tables of this shard.
    pub fn apply(&self, performer: &mut Performer) {
        self.propose(performer);
        match *self {
            Change::Bind { number, queue, pattern } => {
                performer.bindings.insert(number, queue, pattern);
            }
            Change::Unbind { queue, pattern } => {
                performer.bindings.remove(queue, pattern);
            }
            Change::Forget { queue } => {
                performer.bindings.forget(queue);
                performer.spreads.remove(queue);
            }
            Change::Spread { order, parts } => {
                performer.add_spread(spread_of(order, parts));
            }
        }
    }
}

/// Appends the body of a [`SCATTER`] request.
pub fn scatter(out: &mut Vec<u8>, queues: &[QueueId], records: Records<'_>) {
    out.extend_from_slice(&(queues.len() as u32).to_le_bytes());
    out.extend_from_slice(&records.count().to_le_bytes());
    queues.iter().for_each(|queue| out.extend_from_slice(&queue.0.to_le_bytes()));
    out.extend_from_slice(records.as_bytes());
}

/// The body of a [`PART`] request: a part, with the options and traits of another one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part<'a> {
    pub number: u8,
    pub partition: usize,
    pub options: QueueOptions,
    pub traits: &'a [u8],
    pub name: &'a str,
}

impl<'a> Part<'a> {
    /// Returns the request that would declare an existing part.
    pub fn describe(store: &Store, id: QueueId) -> Result<Vec<u8>, Rejection> {
        let (mut traits, mut out) = (Vec::new(), Vec::new());
        store.write_traits(id, &mut traits)?;
        let (number, options, name) =
            (store.part_number(id)?, *store.options(id)?, store.name(id)?);
        Part { number, partition: id.partition(), options, traits: &traits, name }.encode(&mut out);
        Ok(out)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[self.number, self.partition as u8, 0, 0]);
        out.extend_from_slice(&(self.traits.len() as u32).to_le_bytes());
        self.options.encode(out);
        out.extend_from_slice(self.traits);
        out.extend_from_slice(self.name.as_bytes());
    }

    pub fn decode(body: &'a [u8]) -> Result<Self, Rejection> {
        let mut reader = Reader::new(body);
        let (number, partition) = (reader.u8()?, usize::from(reader.u8()?));
        reader.reserved(2)?;
        let traits_bytes = reader.u32()? as usize;
        let options = QueueOptions::decode(&mut reader.part(OPTIONS_BYTES)?)?;
        let traits = reader.bytes(traits_bytes)?;
        Ok(Self { number, partition, options, traits, name: text(reader.rest())? })
    }

    /// Declares it on this shard. Returns its id, and true if it was created.
    pub fn declare(&self, performer: &mut Performer) -> Result<(QueueId, bool), Rejection> {
        // A new part needs its level from the start. One that exists may have other options.
        let new =
            performer.declare_part(self.partition, self.name, Some(self.options), self.number);
        let (queue, made) = new.or_else(|why| {
            let existing = performer.stores.at(self.partition).open(self.name);
            existing.map(|queue| (queue, false)).map_err(|_| why)
        })?;
        // A part can exist although no shard has it in its tables: for example, a dead-letter queue
        // that a part has created for itself. It still needs the options and traits. A part in the
        // tables does not: it gets every change directly, and may be newer than this request.
        if made || performer.spreads.whole(queue).is_none() {
            performer.stores.of(queue).alter(queue, self.options, performer.now)?;
            performer.stores.of(queue).take_on_traits(queue, self.traits, performer.now)?;
        }
        Ok((queue, made))
    }
}

fn declare_part(
    performer: &mut Performer,
    asker: Asker,
    frame: Frame<'_>,
    out: &mut Outgoing,
) -> Result<Performed, Rejection> {
    match Part::decode(frame.body)?.declare(performer) {
        Ok((queue, made)) => {
            answer(out, frame.header, |out| {
                let words = [queue.0, u64::from(made)];
                words.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
            });
            Ok(Performed::Answered)
        }
        Err(why) => Ok(performer.refuse(asker, Some(Kind::Declare), why, out)),
    }
}

/// Carries out a request of an operation, which runs on this or another shard.
pub fn perform(
    performer: &mut Performer,
    asker: Asker,
    frame: Frame<'_>,
    out: &mut Outgoing,
) -> Performed {
    if Kind::from_number(frame.header.kind).is_none() && frame.header.kind != ALLOW {
        // These requests change queues, so their replies wait until the changes are safe. Requests
        // that a client could send decide this themselves.
        performer.needs_no_commit = false;
    }
    let done = match frame.header.kind {
        TELL => Change::decode(frame.body).map(|change| {
            change.apply(performer);
            answer(out, frame.header, |_| ());
        }),
        SCATTER => store_scattered(performer, asker, frame.body).map(|published| {
            let ids = Tag::new(asker.origin.stream, asker.origin.request);
            reply::published(&mut out.bytes, ids, published);
        }),
        EACH | EACH_ONCE => put_each(performer, asker, frame).map(|stored| {
            answer(out, frame.header, |out| out.extend_from_slice(&stored));
        }),
        INQUIRE => performer.answer_inquiry(frame.body).map(|findings| {
            answer(out, frame.header, |out| out.extend_from_slice(&findings));
        }),
        MOVED => performer.settle_moved(frame).map(|()| answer(out, frame.header, |_| ())),
        HOLDERS => text(frame.body).map(|wanted| {
            let names = performer.holders_of_letter(wanted);
            answer(out, frame.header, |out| out.extend_from_slice(names.as_bytes()));
        }),
        FIND => text(frame.body).map(|name| {
            let queue = performer.stores.open(name).map_or(0, |queue| queue.0);
            answer(out, frame.header, |out| out.extend_from_slice(&queue.to_le_bytes()));
        }),
        ALLOW => {
            take_allowance(performer, asker, frame.body).map(|()| answer(out, frame.header, |_| ()))
        }
        KEYED => Reader::new(frame.body).u64().map(QueueId).map(|queue| {
            let store = performer.stores.get(queue);
            let facts = [store.holds_keys(queue), store.remembers_ids(queue, performer.now)];
            answer(out, frame.header, |out| out.extend(facts.map(u8::from)));
        }),
        DEPARTURES => {
            performer.note_departures(frame.body);
            answer(out, frame.header, |_| ());
            Ok(())
        }
        PORTION => return performer.serve_move(asker, frame, out),
        BY_NAME | STEP_CHUNKS => return put_by_name(performer, asker, frame, out),
        PUT_NOW => return performer.put_now(asker, frame, out),
        PREPARE => return performer.prepare(asker, frame, out),
        DECIDE => return performer.decide(asker, frame, out),
        PART => {
            return declare_part(performer, asker, frame, out).unwrap_or_else(Performed::Broken);
        }
        _ => return performer.perform(asker, frame, out),
    };
    done.map_or_else(Performed::Broken, |()| Performed::Answered)
}

fn put_by_name(
    performer: &mut Performer,
    asker: Asker,
    frame: Frame<'_>,
    out: &mut Outgoing,
) -> Performed {
    let stored = match frame.header.kind {
        STEP_CHUNKS => performer.add_step_chunks(frame.body),
        _ => performer.post_encoded(frame.body),
    };
    match stored {
        Ok(stored) => {
            let words = [stored.queue.0, stored.sequence].map(u64::to_le_bytes);
            answer(out, frame.header, |out| out.extend_from_slice(words.as_flattened()));
            Performed::Answered
        }
        Err(why) => {
            // This request opens or declares the queue and then puts to it, so it can get the
            // refusals of both kinds.
            let is_of_put = Kind::Put.refusals().contains(&why.code);
            performer.refuse(
                asker,
                Some(if is_of_put { Kind::Put } else { Kind::Declare }),
                why,
                out,
            )
        }
    }
}

/// Puts records into several queues of this shard. Each queue stores all of them or none. Deleted
/// queues do not count as matched.
fn store_scattered(
    performer: &mut Performer,
    asker: Asker,
    body: &[u8],
) -> Result<Published, Rejection> {
    let mut reader = Reader::new(body);
    let (matched, count) = (reader.u32()?, reader.u32()?);
    let mut queues = reader.part(matched as usize * 8)?;
    let records = Records::parse(reader.rest(), count)?;
    let mut published = Published { matched, stored: 0, refused: 0, level: Level::Replicated };
    let user = asker.origin.identity.user;
    while !queues.is_empty() {
        match performer.admit_share(user, &Put::new(QueueId(queues.u64()?), records)) {
            Ok(()) => {
                published.stored += 1;
                published.level = published.level.min(performer.last_level());
            }
            Err(why) if why.code == Code::NoSuchQueue => published.matched -= 1,
            Err(why) => {
                published.refused += 1;
                performer.stats().refused.add(why.code, 1);
            }
        }
    }
    performer.count_request(asker.origin);
    Ok(published)
}

/// Appends the body of an [`EACH`] request, except for the records. The caller appends them as they
/// were in the queue that they leave.
pub fn each(out: &mut Vec<u8>, queue: QueueId, how: Return) {
    out.extend_from_slice(&queue.0.to_le_bytes());
    out.extend_from_slice(&[u8::from(how.redrive), u8::from(how.to_origin), 0, 0, 0, 0, 0, 0]);
}

/// Appends what precedes the body of [`EACH`] in a request [`EACH_ONCE`]: which messages it has,
/// and which sequences their move had left before this round.
pub(super) fn once(out: &mut Vec<u8>, messages: &Arrival, left: &Spans) {
    let json = to_json(&(messages, left));
    out.extend_from_slice(&(json.len() as u64).to_le_bytes());
    out.extend_from_slice(json.as_bytes());
}

/// Puts records that have left another queue, one by one. Returns a byte for each: 1 if it was
/// stored, else 0. The bytes end where the queue has become full or refuses all messages, since a
/// later one could pass an earlier one of its key.
fn put_each(
    performer: &mut Performer,
    asker: Asker,
    frame: Frame<'_>,
) -> Result<Vec<u8>, Rejection> {
    let mut reader = Reader::new(frame.body);
    let (messages, left): (Arrival, Spans) = if frame.header.kind == EACH_ONCE {
        let length = reader.u64()? as usize;
        from_json(text(reader.bytes(length)?)?).expect("shards speak one protocol")
    } else {
        Default::default()
    };
    let (queue, redrive) = (QueueId(reader.u64()?), reader.u8()? != 0);
    let how = Return { redrive, to_origin: reader.u8()? != 0 };
    reader.reserved(6)?;
    let (mut stored, mut rest) = (Vec::new(), reader.rest());
    let mut refused_keys = std::collections::BTreeSet::new();
    let before = performer.stores.get(queue).arrived(queue, &messages.source, &left);
    let (mut sequences, mut arrived) = (messages.sequences.into_iter().flatten(), before.clone());
    while let Some((record, after)) = record::first(rest) {
        rest = after;
        let (key, sequence) = (record.traits().key, sequences.next());
        if sequence.is_some_and(|it| before.contains(it)) {
            stored.push(1);
            continue;
        }
        if key.is_some_and(|key| refused_keys.contains(key)) {
            stored.push(0);
            continue;
        }
        match performer.enqueue_moved(queue, &record, how).map_err(|why| why.code) {
            Err(
                Code::QueueFull
                | Code::Paused
                | Code::QuotaExceeded
                | Code::NoSuchQueue
                | Code::ResourceExhausted,
            ) => break,
            Err(Code::Overloaded | Code::Draining) => {
                stored.push(LATER);
                break;
            }
            Err(_) => {
                stored.push(0);
                refused_keys.extend(key);
            }
            Ok(()) => {
                stored.push(1);
                sequence.into_iter().for_each(|it| arrived.push(it));
            }
        }
    }
    if arrived != before {
        performer.stores.of(queue).note_arrived(queue, arrived);
    }
    performer.count_request(asker.origin);
    Ok(stored)
}

/// Appends the body of a [`DECIDE`] request.
pub fn decide(out: &mut Vec<u8>, part: QueueId, number: u64, stores: bool) {
    for word in [part.0, number, u64::from(stores)] {
        out.extend_from_slice(&word.to_le_bytes());
    }
}

/// Appends the reply to a request of another shard or an operation. `asked` is the header of the
/// request.
pub fn answer(out: &mut Outgoing, asked: Header, body: impl FnOnce(&mut Vec<u8>)) {
    let mut header = asked;
    header.kind |= frame::REPLY;
    frame::write(&mut out.bytes, header, body);
}

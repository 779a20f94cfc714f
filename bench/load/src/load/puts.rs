//! The puts of one queue: encoded before the run where only their number changes, and named one by
//! one where repeated ones would be recognised.

use ringway_checker::chance::Chance;
use ringway_client::{Batch, Error, Outbox, Request, Template};
use ringway_protocol::request::{Producer, Put};
use ringway_protocol::{QueueId, Records};

use crate::load::draw::Trait;
use crate::load::settings::Settings;
use crate::load::work::{Deduplication, MESSAGE_ID_BYTES, message_id};

/// The byte of every payload.
const FILLER: u8 = 0x5a;

/// The messages that one thread puts.
pub struct Messages {
    /// They say how messages differ.
    pub settings: Settings,
    filler: Vec<u8>,
    number: u64,
}

impl Messages {
    /// Those of the thread with this number.
    pub fn new(settings: &Settings, thread: usize) -> Self {
        let filler = vec![FILLER; settings.size_max()];
        Self { settings: settings.clone(), filler, number: thread as u64 }
    }

    /// Returns the payload for a value of [`Trait::Sizes`].
    pub fn payload(&self, value: u32) -> &[u8] {
        match self.settings.payloads.get(value as usize) {
            Some(payload) => payload,
            None => &self.filler[..self.settings.size + value as usize],
        }
    }

    /// Returns the number of the next long message. Threads take turns.
    pub fn next_number(&mut self) -> u64 {
        let next = self.number + self.settings.threads as u64;
        std::mem::replace(&mut self.number, next)
    }
}

/// The puts of one queue, which are repeated after the last one.
pub struct Puts {
    queue: QueueId,
    count: u32,
    kind: Kind,
}

enum Kind {
    Encoded(Vec<Template>),
    /// Batches of records that are sent as their producer's next ones.
    Numbered(Vec<Vec<u8>>),
    /// Batches whose records get their ids when they are sent, each with the offsets at which these
    /// ids end.
    Named(Deduplication, Vec<(Vec<u8>, Vec<u32>)>),
}

impl Puts {
    /// Encodes the puts to one of so many queues of a run.
    pub fn new(
        messages: &Messages,
        queue: QueueId,
        queues: usize,
        chance: &mut Chance,
    ) -> Result<Self, Error> {
        let (settings, count) = (&messages.settings, messages.settings.put_batch());
        let turns = settings.work.different_puts(settings, queues) as u64;
        let batches =
            (0..turns).map(|turn| batch(messages, turn * u64::from(count), count, chance));
        let kind = match settings.work.dedup.filter(|_| settings.work.ids == 0) {
            None => {
                let encoded = batches.map(|batch| Ok(Template::put(queue, &batch?.0)));
                Kind::Encoded(encoded.collect::<Result<_, Error>>()?)
            }
            Some(Deduplication::Producer) => {
                let batches = batches.map(|batch| Ok(batch?.0.as_bytes().to_vec()));
                Kind::Numbered(batches.collect::<Result<_, Error>>()?)
            }
            Some(by) => {
                let batches =
                    batches.map(|it| it.map(|(batch, ends)| (batch.as_bytes().to_vec(), ends)));
                Kind::Named(by, batches.collect::<Result<_, Error>>()?)
            }
        };
        Ok(Self { queue, count, kind })
    }

    /// How many there are before they repeat.
    pub fn turns(&self) -> usize {
        match &self.kind {
            Kind::Encoded(templates) => templates.len(),
            Kind::Numbered(batches) => batches.len(),
            Kind::Named(_, batches) => batches.len(),
        }
    }

    /// Appends the put of a turn as request `number`; `producer` tells its next message.
    #[inline(always)]
    pub fn send(&mut self, turn: usize, producer: &mut Producer, outbox: &mut Outbox, number: u32) {
        match &self.kind {
            Kind::Encoded(templates) => outbox.template(&templates[turn], number),
            _ => self.send_named(turn, producer, outbox, number),
        }
    }

    fn send_named(
        &mut self,
        turn: usize,
        producer: &mut Producer,
        outbox: &mut Outbox,
        number: u32,
    ) {
        let (records, named) = match &mut self.kind {
            Kind::Encoded(_) => unreachable!("the caller sends these"),
            Kind::Numbered(batches) => (&batches[turn], Some(*producer)),
            Kind::Named(by, batches) => {
                let (records, ends) = &mut batches[turn];
                for (end, sequence) in ends.iter().map(|it| *it as usize).zip(producer.sequence..) {
                    let id = message_id(*by, producer.id, sequence);
                    records[end - MESSAGE_ID_BYTES..end].copy_from_slice(&id);
                }
                (&*records, None)
            }
        };
        producer.sequence += u64::from(self.count);
        let records = Records::parse(records, self.count)
            .expect("the client checked them, and ids have one length");
        let put = Put { queue: self.queue, producer: named, records };
        outbox.request(&Request::Put(put), number);
    }
}

/// Returns the messages `first` to `first + count` of a run, through the client's own checks, and
/// the offset at which the attributes of each one end.
fn batch(
    messages: &Messages,
    first: u64,
    count: u32,
    chance: &mut Chance,
) -> Result<(Batch, Vec<u32>), Error> {
    let (settings, mut batch, mut ends) = (&messages.settings, Batch::default(), Vec::new());
    for number in first..first + u64::from(count) {
        let mut value = |of| settings.work.value(of, settings, number, chance);
        let payload = messages.payload(value(Trait::Sizes));
        settings.work.with_attributes(value, |attributes| batch.push(attributes, payload))?;
        ends.push((batch.as_bytes().len() - payload.len()) as u32);
    }
    Ok((batch, ends))
}

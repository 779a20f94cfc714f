//! `ringway queue put`: arguments, lines of stdin, or all of stdin become messages.

use std::io::Read;
use std::str::FromStr;

use clap::Args;
use ringway_client::{
    Batch, Level, NewMessage, Placed, PlacedJob, Producer, PutOutcome, PutRun, QueueId,
};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::units::count;
use ringway_protocol::Code;
use ringway_protocol::limits::PAYLOAD_BYTES_MAX;
use serde_json::{Value, json};

use super::input::{InputArguments, Sink, unreadable};
use super::message::MessageArguments;
use super::{Session, counted, failure, options};

/// Messages of one request; a pipe that brings them slowly sends fewer at a time.
const BATCH_MESSAGES_MAX: u32 = 1024;

const EXAMPLES: &str = "\
Examples:
  ringway queue put jobs first second
  seq 1000 | ringway queue put jobs                      a message a line
  ringway queue put images --raw < photo.jpg             all of stdin is one message; over
                                                         64 KiB, a pause of a minute ends it
  ringway queue put jobs 'pay 7' --key customer-3        in order with others of that key
  ringway queue put jobs 'pay 7' --id order-7 --tenant shop-3      see `ringway job`
  ringway queue put jobs remind --delay 1h               its sequence can cancel it
  ringway queue put jobs remind --at 2026-12-24T18:00:00Z --ttl 1d
  ringway queue put jobs urgent --priority 7 --header trace=a81f
  ringway queue put jobs 'pay 7' --dedup-id payment-7    twice within the window: stored once
  ringway queue put jobs - --producer 17@0 < lines       run again after a failure: stored once

A repeat is recognized by the --id of an unfinished job, by --dedup-id, or by --producer. The same \
id with another message fails, unless the put has --keep-earlier.

The id of a single job is printed. Without --id, a queue that has --track chooses @SEQUENCE.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct PutArguments {
    /// Name of the queue
    name: String,

    #[command(flatten)]
    input: InputArguments,

    #[command(flatten)]
    message: MessageArguments,

    /// Id of the one job; a repeat is stored once while the job is unfinished
    #[arg(long, value_name = "ID", allow_negative_numbers = true)]
    id: Option<String>,

    /// Number the messages, from 0 or from N on, as this producer's: what the queue has is not
    /// stored again. The queue needs --dedup. Lines are then put in batches: they wait until
    /// there are 1,024, or the input ends
    #[arg(long, value_name = "ID[@N]")]
    producer: Option<ProducerText>,
}

impl PutArguments {
    fn message<'a>(&'a self, payload: &'a [u8]) -> NewMessage<'a> {
        self.id.iter().fold(self.message.message(payload), NewMessage::id)
    }
}

/// A producer and the number of its next message: `17`, `17@1000`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ProducerText(Producer);

impl FromStr for ProducerText {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, sequence) = text.split_once('@').unwrap_or((text, "0"));
        match (count(id), count(sequence)) {
            (Ok(id), Ok(sequence)) => Ok(Self(Producer { id, sequence })),
            _ => Err(format!("'{text}' is not a producer: write two numbers like 17@0, or one")),
        }
    }
}

/// Messages on their way to one queue.
struct Putting<'a> {
    session: &'a mut Session,
    queue: QueueId,
    arguments: &'a PutArguments,
    /// Whether the messages have or get ids.
    has_ids: bool,
    /// The job, if exactly one message with an id was put.
    job: Option<PlacedJob>,
    producer: Option<Producer>,
    batch: Batch,
    /// The most messages of a batch. It shrinks for a queue that is too small for them.
    batch_messages_max: u32,
    put: u64,
    level: Level,
    runs: Vec<PutRun>,
}

pub fn run(session: &mut Session, arguments: &PutArguments) -> Outcome {
    if arguments.message.dedup_id.is_some() && !arguments.input.is_one() {
        return Err(Failure::usage(
            "--dedup-id names one message",
            "put one message, or number many with --producer",
        ));
    }
    if arguments.id.is_some() && !arguments.input.is_one() {
        let remedy = "give one message as an argument, or all of stdin with --raw";
        return Err(Failure::usage("--id names one job", remedy));
    }
    let queue = session.open(&arguments.name)?;
    let has_no_dedup = || session.client.describe(queue).is_ok_and(|it| it.options.dedup_ms == 0);
    if arguments.producer.is_some() && has_no_dedup() {
        let name = &arguments.name;
        return Err(Failure::failed(
            format!("{name} would ignore --producer, since it has no --dedup"),
            format!("set it with `ringway queue alter {name} --dedup 1h`"),
        ));
    }
    let has_ids = arguments.id.is_some() || options::controls(session, queue)?.track_ms.is_some();
    let mut putting = Putting {
        session,
        queue,
        arguments,
        has_ids,
        job: None,
        producer: arguments.producer.map(|producer| producer.0),
        batch: Batch::default(),
        batch_messages_max: BATCH_MESSAGES_MAX,
        put: 0,
        level: Level::Memory,
        runs: Vec::new(),
    };
    let outcome = arguments.input.read(&mut putting).and_then(|()| putting.flush());
    // What was acknowledged before a failure is put, and said.
    if let Err(failure) = &outcome {
        if putting.put > 0 {
            let put = counted(putting.put);
            ringway_command::remark!("{put} had been put to {} before this:", arguments.name);
        }
        if putting.session.json {
            let mut document = putting.document(&arguments.name);
            document["error"] = failure.document()["error"].take();
            putting.session.document(&document)?;
        }
        return outcome;
    }
    putting.report(&arguments.name)
}

impl Sink for Putting<'_> {
    fn add(&mut self, payload: &[u8]) -> Outcome {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return self.put_long(payload.len() as u64, payload);
        }
        if self.batch.count() >= self.batch_messages_max {
            self.flush()?;
        }
        let message = self.arguments.message(payload);
        if self.batch.add(&message).is_err() {
            // It may be too large for this batch only; alone it shows.
            self.flush()?;
            self.batch.add(&message).map_err(failure)?;
        }
        Ok(())
    }

    fn add_all(&mut self, source: &mut dyn Read) -> Outcome {
        let mut head = Vec::new();
        let fits = PAYLOAD_BYTES_MAX as u64;
        source.take(fits + 1).read_to_end(&mut head).map_err(unreadable)?;
        if head.len() as u64 <= fits {
            return self.add(&head);
        }
        // Sent while it is read, however long it is.
        self.put_long(0, head.chain(source))
    }

    fn pause(&mut self) -> Outcome {
        // A producer's batches must be cut in the same places when they are put again.
        if self.producer.is_some() { Ok(()) } else { self.flush() }
    }
}

impl Putting<'_> {
    /// A message that travels in chunks, alone, after those before it. Its length is 0 if it
    /// is unknown.
    fn put_long(&mut self, length: u64, payload: impl Read) -> Outcome {
        if self.producer.is_some() {
            let sentence = "--producer numbers messages of up to 64 KiB";
            return Err(Failure::usage(sentence, "name this one with --dedup-id"));
        }
        self.flush()?;
        let message = self.arguments.message(b"");
        let placed = self.session.client.put_from(self.queue, &message, length, payload);
        self.note(&placed.map_err(failure)?);
        Ok(())
    }

    fn note(&mut self, placed: &Placed) {
        self.put += u64::from(placed.count);
        self.level = placed.level;
        self.job =
            (self.has_ids && self.put == 1).then(|| placed.job(&self.arguments.message(b"")));
        add_runs(&mut self.runs, placed);
    }

    fn flush(&mut self) -> Outcome {
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        match self.producer {
            Some(producer) => self.put_numbered(&batch, producer)?,
            None => self.put_batch(&batch, self.batch_messages_max)?,
        }
        self.batch = batch;
        self.batch.clear();
        Ok(())
    }

    /// Puts a batch in parts of up to `messages_max`. Arguments are put as a whole or not at all,
    /// but lines fill the queue, since their batches are only a matter of timing.
    fn put_batch(&mut self, batch: &Batch, messages_max: u32) -> Outcome {
        if batch.count() > messages_max {
            let halves = batch.split_at(batch.count() / 2);
            return halves.iter().try_for_each(|half| self.put_batch(half, messages_max));
        }
        let may_split = batch.count() > 1 && self.arguments.input.reads_stdin();
        match self.session.client.put_batch(self.queue, batch) {
            Err(error) if may_split && error.code() == Some(Code::TooLarge) => {
                self.batch_messages_max = batch.count().div_ceil(2);
                self.put_batch(batch, self.batch_messages_max)
            }
            // One by one, so that a queue that holds puts makes only one more of them wait in vain.
            Err(error)
                if may_split
                    && matches!(error.code(), Some(Code::QueueFull | Code::QuotaExceeded)) =>
            {
                self.put_batch(batch, 1)
            }
            placed => placed.map(|placed| self.note(&placed)).map_err(failure),
        }
    }

    /// Puts the next messages of a producer. The queue recognizes only whole batches, and the last
    /// one of an earlier run was shorter if its input ended early. So this searches for its length.
    /// It does not fill a queue one by one, since that remembers only so many batches.
    fn put_numbered(&mut self, batch: &Batch, mut producer: Producer) -> Outcome {
        let (mut left, reads_stdin) = (batch.clone(), self.arguments.input.reads_stdin());
        let may_split = |count| count > 1 && reads_stdin;
        while !left.is_empty() {
            let mut count = left.count();
            let placed = loop {
                let [first, rest] = left.split_at(count);
                match self.session.client.put_as(self.queue, producer, &first) {
                    Ok(placed) => {
                        left = rest;
                        break placed;
                    }
                    Err(error) if count > 1 && error.code() == Some(Code::Conflict) => count -= 1,
                    Err(error) if may_split(count) && error.code() == Some(Code::TooLarge) => {
                        count = count.div_ceil(2);
                    }
                    Err(error) => return Err(failure(error)),
                }
            };
            self.note(&placed);
            producer.sequence += u64::from(count);
        }
        self.producer = Some(producer);
        Ok(())
    }

    fn document(&self, name: &str) -> Value {
        let mut document = json!({
            "queue": name,
            "messages": self.put,
            "first_sequence": self.runs.first().map(|run| run.first_sequence.to_string()),
            "acknowledged": self.level.as_str(),
            "duplicates": self.count(PutOutcome::Duplicate),
            "scheduled": self.count(PutOutcome::Scheduled),
            "runs": runs_document(&self.runs),
        });
        if let Some(job) = &self.job {
            (document["id"], document["existed"]) = (json!(job.id), json!(job.existed));
        }
        document
    }

    fn report(&self, name: &str) -> Outcome {
        let [duplicates, scheduled] =
            [PutOutcome::Duplicate, PutOutcome::Scheduled].map(|outcome| self.count(outcome));
        let (put, how) = (counted(self.put), acknowledged(self.level));
        if let Some(PlacedJob { id, existed, .. }) = &self.job {
            self.session.print_id(id)?;
            let sentence = match existed {
                true if self.arguments.message.dedup_id.is_some() => {
                    format!("{name} knows job {id} or its --dedup-id, so nothing was stored")
                }
                true => format!("job {id} is in {name} already, so nothing was stored"),
                false => format!("put job {id} to {name}, acknowledged {how}"),
            };
            return self.session.answer(&self.document(name), &sentence);
        }
        let mut sentence = format!("put {put} to {name}, acknowledged {how}");
        if duplicates > 0 {
            sentence += &format!("; {duplicates} had been there already");
        }
        if let Some(run) = self.runs.iter().find(|run| run.outcome == PutOutcome::Scheduled) {
            let sequence = run.first_sequence;
            sentence += &format!(
                "; {scheduled} scheduled, from sequence {sequence} on: \
                 to cancel it: ringway queue remove {name} {sequence}"
            );
        }
        self.session.answer(&self.document(name), &sentence)
    }

    fn count(&self, outcome: PutOutcome) -> u64 {
        let runs = self.runs.iter().filter(|run| run.outcome == outcome);
        runs.map(|run| u64::from(run.count)).sum()
    }
}

/// What an acknowledgement means, as the end of a sentence.
fn acknowledged(level: Level) -> &'static str {
    match level {
        Level::Memory | Level::OnlyMemory => "in memory",
        Level::Written => "after the write",
        Level::Durable => "after the sync to disk",
        Level::Replicated => "after the replication",
    }
}

/// Adds the stretches of a batch, joined to the last one where they go on from it.
fn add_runs(runs: &mut Vec<PutRun>, placed: &Placed) {
    for run in placed.runs() {
        match runs.last_mut() {
            Some(last)
                if last.outcome == run.outcome
                    && last.first_sequence + u64::from(last.count) == run.first_sequence
                    && last.count.checked_add(run.count).is_some() =>
            {
                last.count += run.count;
            }
            _ => runs.push(*run),
        }
    }
}

/// Stretches of messages as a document.
pub fn runs_document(runs: &[PutRun]) -> Value {
    let run = |run: &PutRun| {
        let outcome = match run.outcome {
            PutOutcome::Stored => "stored",
            PutOutcome::Duplicate => "duplicate",
            PutOutcome::Scheduled => "scheduled",
        };
        let first_sequence = run.first_sequence.to_string();
        json!({ "first_sequence": first_sequence, "count": run.count, "outcome": outcome })
    };
    runs.iter().map(run).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producers_as_people_write_them() {
        let producer = |text: &str| text.parse::<ProducerText>().map(|it| it.0).ok();
        assert_eq!(producer("17"), Some(Producer { id: 17, sequence: 0 }));
        assert_eq!(producer("17@1000"), Some(Producer { id: 17, sequence: 1000 }));
        assert!(["", "x", "17@", "@5", "1@2@3"].into_iter().all(|text| producer(text).is_none()));
    }
}

//! Puts: deduplication, sequences, and puts that wait for room.

use super::admit::Room;
use super::queue::{Batch, Due, Message, Pending, Producer, Queue, SCHEDULED};
use super::{Kind, Model, Result, WaitingRequest};
use crate::support::options::Policy;
use crate::support::outcome::{Outcome, PutRun, PutStatus};
use crate::support::spec::Spec;
use crate::support::words::Words;

/// Maximum number of bytes in the held puts of a connection.
const HELD_BYTES_MAX: u64 = 4 << 20;
/// A hundred years: the maximum for delays and times to live.
const CENTURY_MS: u64 = 3_155_760_000_000;
/// The latest time for which a message can be scheduled.
const IN_2286_MS: u64 = 10_000_000_000_000;
/// Maximum number of remembered ids if the queue specifies none.
const IDS_MAX: u64 = 1_000_000;

/// How a message of a put is treated.
enum Plan {
    New,
    /// It was put before, and has this sequence.
    Repeat(u64),
    /// It has the same id as an earlier message of this put, at this index.
    RepeatInBatch(usize),
}

impl Model {
    pub(super) fn put_words(
        &mut self,
        words: &Words<'_>,
        real: Option<&Outcome>,
    ) -> Result<Outcome> {
        let specs = words.specs(1, &mut self.numbers, crate::support::clock::Clock::START_MS);
        let number = self.queue_number(words.word(0))?;
        let producer = words.producer();
        // The model cannot tell whether the byte limit refuses a put, nor how many expired messages
        // still need room.
        let queue = self.queue(number);
        let held = queue.live().len() as u64 + queue.overdue().0 + specs.len() as u64;
        let tight = queue.options.bytes_max < 1 << 30
            || queue.overdue().0 > 0 && held > queue.options.messages_max;
        let full = real.is_some_and(|real| *real == Outcome::refused("QueueFull"));
        if tight && full {
            self.queue_mut(number).counts.add("refused", specs.len() as u64);
            return Err("QueueFull");
        }
        self.putter = Some(words.client());
        let outcome = self.put_at_once(number, &specs, producer);
        self.putter = None;
        let holds = self.queue(number).options.policy == Policy::Hold;
        match outcome {
            Err("QueueFull") if holds => {
                let outcome = self.hold(number, words.client(), specs, producer);
                if outcome.is_err() {
                    self.queue_mut(number).counts.add("refused", words.plain().len() as u64 - 1);
                }
                outcome
            }
            Err(code) => {
                if matches!(code, "QueueFull" | "TooLarge") {
                    self.queue_mut(number).counts.add("refused", specs.len() as u64);
                }
                Err(code)
            }
            Ok(runs) => Ok(Outcome::Put(runs)),
        }
    }

    /// Treats a put that arrives while others are held: it is held too, unless it is a repeated
    /// batch.
    fn put_behind_held(
        &mut self,
        number: usize,
        specs: &[Spec],
        producer: Option<(u64, u64)>,
    ) -> Result<Vec<PutRun>> {
        let (count, dedup) = (specs.len() as u64, self.queue(number).options.dedup_ms > 0);
        if dedup && self.repeat(number, count, producer)?.is_some() {
            return self.put(number, specs, producer);
        }
        let never = !dedup && matches!(self.queue(number).room(count), Room::Never);
        if never { Err("TooLarge") } else { Err("QueueFull") }
    }

    /// A put that is refused instead of held if there is no room.
    pub(super) fn put_at_once(
        &mut self,
        number: usize,
        specs: &[Spec],
        producer: Option<(u64, u64)>,
    ) -> Result<Vec<PutRun>> {
        let waits = !self.queue(number).held.is_empty() && !self.queue(number).pauses_puts;
        if waits {
            self.put_behind_held(number, specs, producer)
        } else {
            self.put(number, specs, producer)
        }
    }

    /// Stores a whole batch or refuses it.
    pub(super) fn put(
        &mut self,
        number: usize,
        specs: &[Spec],
        producer: Option<(u64, u64)>,
    ) -> Result<Vec<PutRun>> {
        if self.queue(number).pauses_puts {
            return Err("Paused");
        }
        let times = specs.iter().flat_map(|spec| [spec.delay_ms, spec.ttl_ms]);
        let dates = specs.iter().filter_map(|spec| spec.at_ms);
        if times.flatten().any(|ms| ms > CENTURY_MS) || dates.into_iter().any(|at| at > IN_2286_MS)
        {
            return Err("InvalidOption");
        }
        let plans = self.plan(number, specs, producer)?;
        let new = plans.iter().filter(|plan| matches!(plan, Plan::New)).count() as u64;
        if new > 0 {
            match self.queue(number).room(new) {
                Room::Never => return Err("TooLarge"),
                Room::Full => return Err("QueueFull"),
                Room::After(dropped) => self.drop_messages(number, &dropped),
            }
        }
        let remembers = self.queue(number).options.dedup_ms > 0;
        let (mut sequences, mut ids): (Vec<u64>, Vec<(String, u64)>) = Default::default();
        let mut runs: Vec<PutRun> = Vec::new();
        for (spec, plan) in specs.iter().zip(&plans) {
            let (sequence, status) = match plan {
                Plan::New => self.store(number, spec),
                Plan::Repeat(sequence) => (*sequence, PutStatus::Duplicate),
                Plan::RepeatInBatch(other) => (sequences[*other], PutStatus::Duplicate),
            };
            match status {
                PutStatus::Duplicate => self.queue_mut(number).counts.add("duplicates", 1),
                _ => ids.extend(signed_id(spec).map(|id| (id, sequence))),
            }
            sequences.push(sequence);
            match runs.last_mut() {
                Some(run) if run.status == status && run.first + run.count == sequence => {
                    run.count += 1
                }
                _ => runs.push(PutRun { first: sequence, count: 1, status }),
            }
        }
        let repeats = self.repeat(number, specs.len() as u64, producer).is_ok_and(|r| r.is_some());
        if !repeats {
            // By priority, as the log has them.
            ids.sort_by_key(|(_, sequence)| *sequence);
            self.remember(number, ids, producer.filter(|_| remembers), sequences);
        }
        Ok(runs)
    }

    /// Decides for each message of a put whether it is new or a duplicate.
    fn plan(
        &self,
        number: usize,
        specs: &[Spec],
        producer: Option<(u64, u64)>,
    ) -> Result<Vec<Plan>> {
        let producer = producer.filter(|_| self.queue(number).options.dedup_ms > 0);
        if let Some(answer) = self.repeat(number, specs.len() as u64, producer)? {
            return Ok(answer.into_iter().map(Plan::Repeat).collect());
        }
        let remembered = self.remembered(number);
        let plan = |(at, spec): (usize, &Spec)| {
            let (id, new) = (format!("{}\0", spec.dedup.as_ref()?), signed_id(spec)?);
            let known =
                remembered.iter().map(|(it, sequence)| (it.clone(), Plan::Repeat(*sequence)));
            let earlier = specs[..at].iter().enumerate();
            let earlier =
                earlier.filter_map(|(at, it)| Some((signed_id(it)?, Plan::RepeatInBatch(at))));
            let (old, plan) = known.chain(earlier).find(|(old, _)| old.starts_with(&id))?;
            let is_held = matches!(plan, Plan::Repeat(it) if self.is_held(number, it, spec));
            Some(if old == new && !is_held { Ok(plan) } else { Err("Conflict") })
        };
        specs.iter().enumerate().map(|spec| plan(spec).unwrap_or(Ok(Plan::New))).collect()
    }

    /// Returns true if the client of a put holds the message that was put with this sequence.
    fn is_held(&self, number: usize, sequence: u64, spec: &Spec) -> bool {
        let leases = self.leases.iter().filter(|it| it.alive && it.queue == number);
        let own = leases.filter(|it| Some(it.client) == self.putter);
        let id_of = |it| self.queue(number).messages.get(it)?.spec.first_id();
        let mut held = own.flat_map(|it| &it.messages).filter(|it| !it.1);
        held.any(|(held, _)| *held == sequence || id_of(held) == spec.first_id())
    }

    /// The sequences of a batch that its producer has put before.
    fn repeat(
        &self,
        number: usize,
        count: u64,
        producer: Option<(u64, u64)>,
    ) -> Result<Option<Vec<u64>>> {
        let Some((id, first)) = producer else { return Ok(None) };
        let queue = self.queue(number);
        let window_ns = queue.options.dedup_ms * 1_000_000;
        let over = |at_ns: u64| at_ns + window_ns <= self.clock.ns;
        let Some(known) = queue.producers.get(&id).filter(|known| !over(known.last_ns)) else {
            return Ok(None);
        };
        // A batch is forgotten if it and all batches with lower numbers are older than the window.
        let forgotten = known.batches.iter().take_while(|batch| over(batch.at_ns)).count();
        let below = |batch: &Batch| first < batch.end();
        if first < known.floor || known.batches[..forgotten].iter().any(below) {
            return Err("OutOfWindow");
        }
        let touches = |batch: &&Batch| first < batch.end() && batch.first < first + count;
        match known.batches.iter().find(touches) {
            None => Ok(None),
            Some(batch) if batch.first == first && batch.answer.len() as u64 == count => {
                Ok(Some(batch.answer.clone()))
            }
            Some(_) => Err("Conflict"),
        }
    }

    /// The ids within the window of time and number, with the sequences of their messages.
    pub(super) fn remembered(&self, number: usize) -> Vec<(String, u64)> {
        let queue = self.queue(number);
        let (ms, most) = (queue.options.dedup_ms, queue.options.dedup_max);
        let (ms, most) = (
            if ms == 0 { 600_000 } else { ms },
            if most == 0 { usize::MAX } else { most as usize },
        );
        let newest = queue.ids.len().saturating_sub(most);
        let young = |at: u64| at.saturating_add(ms * 1_000_000) > self.clock.ns;
        let ids = queue.ids.iter().skip(newest).filter(|(_, _, at)| young(*at));
        ids.map(|(id, sequence, _)| (id.clone(), *sequence)).collect()
    }

    /// Remembers the ids and the numbers of a batch, to recognise when it is repeated.
    fn remember(
        &mut self,
        number: usize,
        ids: Vec<(String, u64)>,
        producer: Option<(u64, u64)>,
        answer: Vec<u64>,
    ) {
        let now_ns = self.clock.ns;
        let queue = self.queue_mut(number);
        queue.ids.extend(ids.into_iter().map(|(id, sequence)| (id, sequence, now_ns)));
        if let Some((id, first)) = producer {
            let window_ns = queue.options.dedup_ms * 1_000_000;
            let known = queue.producers.entry(id).or_default();
            if known.last_ns + window_ns <= now_ns {
                *known = Producer::default();
            }
            known.forget_old(now_ns, window_ns);
            known.last_ns = now_ns;
            known.batches.push(Batch { first, answer, at_ns: now_ns });
            known.batches.sort_by_key(|batch| batch.first);
            let turn = queue.producers.values().map(|known| known.turn).max().unwrap_or(0) + 1;
            queue.producers.get_mut(&id).expect("it is there").turn = turn;
            queue.forget_excess(Some(id), now_ns);
        }
    }

    /// Stores a message, either ready or scheduled.
    fn store(&mut self, number: usize, spec: &Spec) -> (u64, PutStatus) {
        let clock = self.clock;
        let after =
            spec.delay_ms.filter(|delay| *delay > 0).map(|delay| Due::Ns(clock.in_ms(delay)));
        let at = spec.at_ms.filter(|at| *at > clock.wall_ms).map(Due::WallMs);
        let due = at.or(after);
        self.queue_mut(number).counts.add("puts", 1);
        match due {
            Some(due) => (self.append(number, spec, SCHEDULED, Some(due)), PutStatus::Scheduled),
            None => (self.enqueue(number, spec), PutStatus::Stored),
        }
    }

    /// Appends a ready message to its priority, for every group.
    pub(super) fn enqueue(&mut self, number: usize, spec: &Spec) -> u64 {
        let sequence = self.append(number, spec, spec.priority.unwrap_or(0).into(), None);
        for group in self.queue_mut(number).groups.values_mut() {
            group.pending.insert(sequence, Pending::default());
        }
        sequence
    }

    fn append(&mut self, number: usize, spec: &Spec, priority: usize, due: Option<Due>) -> u64 {
        let clock = self.clock;
        let queue = self.queue_mut(number);
        let sequence = (priority as u64) << 60 | queue.next[priority];
        queue.next[priority] += 1;
        let own = [spec.ttl_ms.unwrap_or(0), queue.options.ttl_ms];
        let ttl_ms = own.into_iter().filter(|ttl| *ttl > 0).min();
        let message = Message {
            revived: false,
            bytes: spec.record().len() as u64,
            spec: spec.clone(),
            put_ns: clock.ns,
            // The time to live of a scheduled message starts when it is due.
            expires_ns: ttl_ms.filter(|_| due.is_none()).map(|ttl| clock.in_ms(ttl)),
            due,
        };
        queue.messages.insert(sequence, message);
        sequence
    }

    /// Holds a put until there is room.
    fn hold(
        &mut self,
        number: usize,
        client: char,
        specs: Vec<Spec>,
        producer: Option<(u64, u64)>,
    ) -> Result<Outcome> {
        let bytes_of = |specs: &[Spec]| specs.iter().map(|s| s.record().len() as u64).sum::<u64>();
        let held: u64 = self
            .requests
            .iter()
            .filter(|request| !request.ended && request.client == client)
            .map(|request| match &request.kind {
                Kind::Put { specs, .. } => bytes_of(specs),
                _ => 0,
            })
            .sum();
        let wait_ms = self.queue(number).options.wait_max_ms;
        if wait_ms == 0 || held + bytes_of(&specs) > HELD_BYTES_MAX {
            return Err("QueueFull");
        }
        let kind = Kind::Put { specs, producer, ends_ns: self.clock.in_ms(wait_ms) };
        let group = String::new();
        self.requests.push(WaitingRequest::new(client, number, group, kind));
        let request = self.requests.len() - 1;
        self.queue_mut(number).held.push_back(request);
        Ok(Outcome::Held)
    }

    /// Stores held puts in order while there is room.
    pub(super) fn admit_held(&mut self) {
        for number in self.queues.keys().copied().collect::<Vec<_>>() {
            while let Some(request) = self.queue(number).held.front().copied() {
                let Kind::Put { specs, producer, .. } = &self.requests[request].kind else {
                    panic!("only puts are held");
                };
                let (specs, producer) = (specs.clone(), *producer);
                let outcome = match self.put(number, &specs, producer) {
                    Err("QueueFull" | "Paused") => break,
                    Ok(runs) => Outcome::Put(runs),
                    Err(code) => Outcome::refused(code),
                };
                self.queue_mut(number).held.pop_front();
                self.requests[request].ended = true;
                self.due.push_back((request, outcome));
            }
        }
    }
}

impl Producer {
    /// Forgets the batches with the lowest numbers if they are older than the window.
    fn forget_old(&mut self, now_ns: u64, window_ns: u64) {
        let over = |batch: &&Batch| batch.at_ns + window_ns <= now_ns;
        let count = self.batches.iter().take_while(over).count();
        self.forget(count);
    }

    fn forget(&mut self, batches: usize) {
        for batch in self.batches.drain(..batches) {
            self.floor = batch.end();
        }
    }
}

impl Queue {
    /// Forgets producers that have put nothing within the window.
    pub fn forget_inactive(&mut self, now_ns: u64) {
        let window_ns = self.options.dedup_ms * 1_000_000;
        self.producers.retain(|_, known| known.last_ns + window_ns > now_ns);
    }

    /// Limits the remembered messages of all producers to `dedup_max`, but keeps the latest batch.
    /// The producer `latest` loses its lowest batches first if it has more than an equal share.
    pub fn forget_excess(&mut self, latest: Option<u64>, now_ns: u64) {
        self.forget_inactive(now_ns);
        let most = if self.options.dedup_max == 0 { IDS_MAX } else { self.options.dedup_max };
        loop {
            let all: u64 = self.producers.values().map(Producer::messages).sum();
            let batches: usize = self.producers.values().map(|known| known.batches.len()).sum();
            if all <= most || batches <= 1 {
                return;
            }
            let equal_share = most / self.producers.len() as u64;
            let has_most = |id: &u64| {
                let known = &self.producers[id];
                known.batches.len() > 1 && known.messages() > equal_share
            };
            let with_some = self.producers.iter().filter(|(_, known)| !known.batches.is_empty());
            let oldest = with_some.min_by_key(|(_, known)| known.turn).map(|(id, _)| *id);
            let from = latest.filter(has_most).or(oldest).expect("there are batches");
            self.producers.get_mut(&from).expect("it was just found").forget(1);
        }
    }
}

/// The deduplication id of a message, followed by its content.
fn signed_id(Spec { dedup, payload, key, headers, .. }: &Spec) -> Option<String> {
    dedup.as_ref().map(|id| format!("{id}\0{payload:?}{key:?}{headers:?}"))
}

//! The real store, controlled by the commands of the cases.

mod administer;
mod ask;
mod change;
pub mod follower;
mod look;

use ringway_memory::PinnedSlice;
use ringway_protocol::reply::{PutOutcome, Settlement, Verdict};
use ringway_protocol::request::{Producer, Put, Take};
use ringway_protocol::{
    GroupId, LeaseId, Level, QueueId, QueueOptions, Records, Rejection, SubscriptionId,
};
use ringway_queue::Now;
use ringway_queue::origin::Origin;
use ringway_queue::{Admission, Store, StoreConfig, Stored, Taken};

use super::clock::Clock;
use super::model::Limits;
use super::options::Options;
use super::outcome::{Delivered, Delivery, Outcome, PutRun, PutStatus};
use super::sliced::Sliced;
use super::spec::{Spec, record_text};
use super::words::{Words, duration_ms, expand, index_of};
use super::{records_in, settle_with};

/// The id of a queue that does not exist.
const UNKNOWN_QUEUE: fn() -> QueueId = || QueueId::new(77, 3, 99);

/// A lease that was granted.
#[derive(Clone, Copy)]
struct Granted {
    id: LeaseId,
    messages: u32,
}

/// A request that is answered later.
struct WaitingRequest {
    client: char,
    /// The number of the subscription, if it is one.
    subscription: Option<usize>,
}

/// The store, and the ids behind the names in commands.
pub struct Real {
    pub store: Store,
    config: StoreConfig,
    /// A second store that applies the changes of the first one.
    follower: Store,
    /// A third one without payloads, as for a checkpoint.
    outlined: Store,
    /// A fourth one that keeps its indexes, and the changes that it has applied.
    standby: Store,
    entries: Vec<Vec<u8>>,
    commands: u32,
    sliced: Sliced,
    clock: Clock,
    /// The store's clock at the start of a case.
    start_ns: u64,
    leases: Vec<Granted>,
    /// All names and ids of queues, the newest last.
    queues: Vec<(String, QueueId)>,
    groups: Vec<(QueueId, String, GroupId)>,
    requests: Vec<WaitingRequest>,
    /// The id of each subscription, and the index of its request in `requests`.
    subscriptions: Vec<(SubscriptionId, usize)>,
    numbers: u64,
    taken: Taken,
    stored: Stored,
    /// Slices that are pinned as if a send referred to them, with their original bytes.
    pins: Vec<(PinnedSlice, Vec<u8>)>,
}

type Result<T> = std::result::Result<T, Rejection>;

impl Real {
    pub fn new(limits: Limits, start_ns: u64) -> Self {
        let config = StoreConfig {
            partition: 3,
            // So that all changes are recorded.
            defaults: QueueOptions { level: Level::Durable, ..limits.defaults.to_protocol() },
            queues_max: limits.queues_max,
            leases_max: limits.leases_max,
            waits_max: limits.waits_max,
            seed: 1,
        };
        let mut real = Self {
            store: Store::new(config),
            config,
            follower: Store::new(config),
            outlined: Store::new(config),
            standby: Store::new(config),
            entries: Vec::new(),
            commands: 0,
            sliced: Sliced::default(),
            clock: Clock::new(),
            start_ns,
            leases: Vec::new(),
            queues: Vec::new(),
            groups: Vec::new(),
            requests: Vec::new(),
            subscriptions: Vec::new(),
            numbers: 0,
            taken: Taken::new(),
            stored: Stored::new(),
            pins: Vec::new(),
        };
        real.outlined.keep_outlines();
        real.standby.keep_indexes();
        real.store.record_changes();
        real.store.expire(real.now());
        real
    }

    /// Carries out a command, and applies its changes to the follower.
    pub fn run(&mut self, command: &str) -> Outcome {
        let outcome = self.carry_out(command);
        self.store.check_invariants();
        let mut changes = Vec::new();
        self.store.append_changes(&mut changes);
        self.follower.apply(&changes).expect("changes fit the store that follows them");
        self.outlined.apply(&changes).expect("changes fit the store that follows them");
        self.standby.apply(&changes).expect("changes fit the store that follows them");
        self.entries.push(changes.clone());
        self.commands += 1;
        // Each comparison applies all changes again, so they become rarer.
        if self.commands.is_multiple_of(self.commands.next_power_of_two().max(32) / 4) {
            super::standby::compare(|| Store::new(self.config), &self.entries);
        }
        if self.commands.is_multiple_of(5) {
            self.store.check_checkpoint(super::written_bytes(&self.outlined));
        }
        if self.commands.is_multiple_of(23) {
            self.store.tidy_all();
            for store in [&mut self.follower, &mut self.outlined, &mut self.standby] {
                store.follow_accounts();
                store.tidy_following();
            }
        }
        self.sliced.add(changes);
        outcome
    }

    fn carry_out(&mut self, command: &str) -> Outcome {
        let words = Words::of(command);
        if self.clock.run(&words) {
            // A shard also runs turns until nothing is due.
            while self.store.is_due(self.now()) {
                self.store.expire(self.now());
            }
            self.store.expire(self.now());
            return Outcome::ok();
        }
        let outcome = match words.verb {
            "declare" => self.declare(&words),
            "open" => self.store.open(words.word(0)).map(|_| Outcome::ok()),
            "put" => self.put(&words),
            "take" => self.take(&words),
            "ack" | "nack" => self.settle(&words),
            "subscribe" => self.subscribe(&words),
            "credit" => self.credit(&words),
            "unsubscribe" => self.unsubscribe(&words),
            "release" => Ok(self.release(&words)),
            "answers" => Ok(self.answers()),
            "unpin" => {
                self.pins.pop();
                Ok(Outcome::ok())
            }
            "stat" => self.stat(&words),
            "list" => Ok(self.list(words.plain().first().copied().unwrap_or(""))),
            "next" => Ok(self.next()),
            "share" => self.share(&words),
            "browse" => self.browse_words(&words),
            _ => self.change(&words),
        };
        outcome.unwrap_or_else(|why| Outcome::Refused(format!("{:?}", why.code)))
    }

    pub fn now(&self) -> Now {
        Now { ns: self.start_ns + self.clock.ns, wall_ms: self.clock.wall_ms }
    }

    /// The origin of a client's next request.
    fn origin(&self, client: char) -> Origin {
        let request = self.requests.len() as u32;
        Origin { request, ..Origin::of_server(1, u64::from(u32::from(client))) }
    }

    /// The origin of an earlier request that waits for its answer.
    fn origin_of(&self, request: usize) -> Origin {
        let peer = u64::from(u32::from(self.requests[request].client));
        Origin { request: request as u32, ..Origin::of_server(1, peer) }
    }

    /// The id of the queue with a name, even if the queue was deleted.
    fn queue(&self, name: &str) -> QueueId {
        let known = || self.queues.iter().rev().find(|(known, _)| known == name);
        self.store
            .open(name)
            .ok()
            .or_else(|| known().map(|(_, id)| *id))
            .unwrap_or_else(UNKNOWN_QUEUE)
    }

    /// The id of the group with a name, even if the group was deleted. Like a client, this never
    /// learns an id for the default group.
    fn group(&self, queue: QueueId, name: &str) -> GroupId {
        let mut groups = self.groups.iter().rev();
        let known = groups.find(|(of, known, _)| *of == queue && known == name);
        let default = (name == "default").then(GroupId::default);
        default.or(known.map(|(.., group)| *group)).unwrap_or(GroupId::new(999, 99))
    }

    fn lease(&self, word: &str) -> Granted {
        let never = Granted { id: LeaseId::new(7, 3, 99), messages: 1 };
        let first = self.leases.first();
        match word {
            "none" => Granted { id: LeaseId::NONE, messages: 1 },
            // A future lease in the slot of the first one.
            "later" => first.map_or(never, |lease| Granted {
                id: LeaseId::new(lease.id.generation() + 9, 3, lease.id.slot()),
                messages: 1,
            }),
            word => index_of(word, self.leases.len()).map_or(never, |index| self.leases[index]),
        }
    }

    fn declare(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let options = words.queue_options(&Options::defaults());
        let name = expand(words.word(0));
        let (id, created) =
            self.store.declare(&name, options.map(|options| options.to_protocol()))?;
        if created && self.commands % 2 == 1 {
            // The numbers of its groups are about to need more than 16 bits.
            let mut worn = self.store.groups_of_part(id)?;
            worn.last_incarnation = 65_534;
            self.store.restore_groups(id, &worn, self.now())?;
        }
        self.queues.push((name, id));
        Ok(Outcome::text(if created { "created" } else { "exists" }))
    }

    fn put(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let specs = words.specs(1, &mut self.numbers, Clock::START_MS);
        let bytes = specs.iter().map(Spec::record).collect::<Vec<_>>().concat();
        let put = Put {
            queue: self.queue(words.word(0)),
            producer: words.producer().map(|(id, sequence)| Producer { id, sequence }),
            records: Records::parse(&bytes, specs.len() as u32)?,
        };
        let client = words.client();
        let (origin, now) = (self.origin(client), self.now());
        match self.store.put(&put, origin, now, &mut self.stored)? {
            Admission::Stored => Ok(Outcome::Put(self.stored_runs())),
            Admission::Held => {
                self.requests.push(WaitingRequest { client, subscription: None });
                Ok(Outcome::Held)
            }
        }
    }

    /// The result of a put in as few ranges as possible.
    fn stored_runs(&self) -> Vec<PutRun> {
        let mut runs: Vec<PutRun> = Vec::new();
        for run in self.stored.runs() {
            let status = match run.outcome {
                PutOutcome::Stored => PutStatus::Stored,
                PutOutcome::Duplicate => PutStatus::Duplicate,
                PutOutcome::Scheduled => PutStatus::Scheduled,
            };
            let (first, count) = (run.first_sequence, u64::from(run.count));
            match runs.last_mut() {
                Some(last) if last.status == status && last.first + last.count == first => {
                    last.count += count;
                }
                _ => runs.push(PutRun { first, count, status }),
            }
        }
        runs
    }

    fn take(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let queue = self.queue(words.word(0));
        let take = Take {
            queue,
            messages_max: words.word(1).parse().expect("a number of messages"),
            bytes_max: words.number("bytes", 0) as u32,
            wait_ms: words.ms("wait", 0) as u32,
            lease_ms: words.ms("lease", 0) as u32,
            group: self.group(queue, words.group()),
            acknowledged: words.has("acknowledged"),
        };
        let (client, now) = (words.client(), self.now());
        let origin = self.origin(client);
        self.store.take_for(&take, origin, now, &mut self.taken)?;
        if self.taken.count > 0 || take.wait_ms == 0 {
            return Ok(Outcome::Delivery(self.delivery(words.has("pin"))));
        }
        self.store.wait(&take, origin, now)?;
        self.requests.push(WaitingRequest { client, subscription: None });
        Ok(Outcome::text("waits"))
    }

    /// The messages of the last take. Numbers its lease.
    fn delivery(&mut self, pin: bool) -> Delivery {
        let mut messages = Vec::new();
        for run in &self.taken.runs {
            let records = records_in(&run.slice);
            assert_eq!(records.len(), run.run.count as usize, "a run counts its records");
            for (index, (record, _)) in records.iter().enumerate() {
                messages.push(Delivered {
                    sequence: run.run.first_sequence + index as u64,
                    deliveries: run.run.deliveries,
                    text: record_text(record, Clock::START_MS),
                    ends_run: index + 1 == records.len(),
                });
            }
        }
        assert_eq!(messages.len(), self.taken.count as usize, "a delivery counts its messages");
        // Without a pin, the answer counts as sent, and no send refers to the segments.
        for run in self.taken.runs.drain(..).filter(|_| pin) {
            let bytes = run.slice.to_vec();
            self.pins.push((run.slice, bytes));
        }
        let id = self.taken.lease;
        if id == LeaseId::NONE {
            let dropped = self.taken.dropped.into();
            return Delivery { lease: None, messages, dropped };
        }
        self.leases.push(Granted { id, messages: self.taken.count });
        Delivery { lease: Some(self.leases.len()), messages, dropped: self.taken.dropped.into() }
    }

    fn settle(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let lease = self.lease(words.word(1));
        let ranges = words.ranges(2, lease.messages);
        let (mut room, mut verdicts) = (Vec::new(), Vec::new());
        let delay_ms = match words.get("delay") {
            Some("dead") => u32::MAX,
            Some(delay) => duration_ms(delay) as u32,
            None => 0,
        };
        let place = (self.queue(words.word(0)), lease.id);
        let nacks = words.verb == "nack";
        let request = settle_with(place, &ranges, nacks.then_some(delay_ms), &mut room);
        let now = self.now();
        let Settlement { settled, stale, unknown } = match nacks {
            false => self.store.ack(&request, now, &mut verdicts)?,
            true => self.store.nack(&request, now, &mut verdicts)?,
        };
        let ranges = verdicts.iter().map(|range| {
            let verdict = match range.verdict {
                Verdict::Settled => "settled",
                Verdict::Stale => "stale",
                Verdict::Unknown => "unknown",
            };
            (range.first, range.count, verdict)
        });
        Ok(Outcome::text(super::model::settlement_text(settled, stale, unknown, ranges)))
    }

    fn release(&mut self, words: &Words<'_>) -> Outcome {
        let lease = self.lease(words.word(1)).id;
        self.store.release(self.queue(words.word(0)), lease, self.now());
        Outcome::ok()
    }

    /// Checks that pinned slices have not changed, and that the follower has the same contents.
    pub fn check(&mut self) {
        for (slice, bytes) in &self.pins {
            assert_eq!(slice[..], bytes[..], "a pinned slice never changes");
        }
        follower::compare(&self.store, &self.follower, self.now());
        follower::compare(&self.store, &self.standby, self.now());
        follower::compare(&self.store, &self.restored(), self.now());
        if let Some(restored) = self.sliced.restore_if_due(self.config) {
            follower::compare(&self.store, &restored, self.now());
        }
    }

    /// Returns a store that was created from the written state of the follower.
    fn restored(&self) -> Store {
        let mut restored = Store::new(self.config);
        let apply = &mut |part: &[u8]| {
            restored.apply(part).expect("the state fits an empty store");
            Ok(())
        };
        self.follower.write_state(apply).expect("it is written to memory");
        restored
    }

    /// Lets the follower take over from the store, and take the ready messages of a queue.
    pub fn take_over(&mut self, name: &str) {
        let now = self.now();
        follower::take_over(&mut self.restored(), name, now);
        for store in [&mut self.follower, &mut self.standby] {
            follower::take_over(store, name, now);
            std::mem::replace(store, Store::new(self.config)).check_memory(super::weigh);
        }
    }
}

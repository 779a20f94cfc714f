//! Spreads a queue over more shards. Declares the new parts, tells every shard about them, repeats
//! both steps for the dead-letter queue, and then replies.
//!
//! A new part gets the groups and the pause state of the first part before any shard knows about
//! it. If these change meanwhile, the new part gets them again. The old parts get new options only
//! after all new parts exist. So if anything is refused, nothing has changed, and the new parts are
//! deleted again. Takes and subscriptions that wait at the old parts are refused and must be sent
//! again, since they do not wait at the new parts.
//!
//! A queue that was made on fewer shards gets its missing parts with the next request that declares
//! or alters it. That request has not asked for them, so it succeeds without them if they would
//! break a limit, the order of a key or the meaning of an id.
//!
//! Declaring a part that exists returns this part, since several clients can declare a queue at the
//! same time.

use ringway_protocol::{
    Code, Kind, QueueId, QueueName, QueueOptions, Rejection, Reply, SpreadOrder, reply,
};
use ringway_requests::definition::{Definition, Features};

use super::Spread;
use crate::origin::Origin;
use crate::path::operations::among::{Change, KEYED, PART, Part};
use crate::path::operations::holds::Held;
use crate::path::operations::runner::{Begun, NO_SUCH_QUEUE, Runner};
use crate::path::operations::{Operation, Refusal};
use crate::path::perform::Performer;
use crate::path::perform::define::Patching;
use crate::queue::NOT_SPREAD;
use crate::queue::partitions::Partitions;

/// Maximum number of times that new parts get the state of the first part, if its groups keep
/// changing meanwhile.
const ROUNDS_MAX: u32 = 16;

const WAITED_AT_OLD_PARTS: Rejection = Rejection::new(
    Code::NoSuchLease,
    "the queue lies on more shards from now on, and this waited at those before: ask again",
);
const GROUPS_KEEP_CHANGING: Rejection = Rejection::new(
    Code::Conflict,
    "the groups of the queue change all the time: spread it when they are made",
);
const HAS_DEDUPLICATION: Rejection = Rejection::new(
    Code::InvalidOption,
    "what a queue remembers of earlier puts is not spread: alter its dedup_ms to 0, spread it, and \
     alter it back",
);
const REMEMBERS_IDS: Rejection = Rejection::new(
    Code::InvalidOption,
    "the queue remembers deduplication ids, which new parts would not know: spread it ten minutes \
     after the last one, or make it forget them by altering its dedup_ms to 1 and back to 0",
);
const HOLDS_KEYS: Rejection = Rejection::new(
    Code::InvalidOption,
    "later messages with a key would pass those that the queue holds: pause its puts, spread it \
     when it is empty, and resume them",
);
const SINGLE_ACTIVE: Rejection = Rejection::new(
    Code::Unsupported,
    "the parts of a spread queue have a consumer each: alter its groups with a single active one",
);

/// Returns over how many shards a queue with these options is spread.
pub fn spread_over(options: &QueueOptions, partitions: Partitions) -> usize {
    // Each part has a partition of its own.
    let parts_max = partitions.shards().min(partitions.count());
    usize::from(options.spread).clamp(1, parts_max)
}

/// Creates the table entry of a spread queue from the encoded ids of its parts.
pub fn spread_of(order: SpreadOrder, ids: &[u8]) -> Spread {
    let (ids, _) = ids.as_chunks::<8>();
    Spread { parts: ids.iter().map(|id| QueueId(u64::from_le_bytes(*id))).collect(), order }
}

impl Runner<'_> {
    /// Declares or alters a queue that is spread, or will be.
    pub(in crate::path::operations) fn patch_spread(
        &mut self,
        origin: Origin,
        request: &Patching,
    ) -> Result<Begun, Rejection> {
        let asked = (origin, Kind::Control);
        match (self.performer.resolve(origin.identity.user, request), request) {
            (Ok(new), Patching::Declare(it)) if it.restores => {
                self.alter_spread(asked, self.performer.stores.open(&it.name)?, new)
            }
            (Ok(new), Patching::Declare(it)) => self.declare_spread(asked, &it.name, new.options),
            (Ok(new), Patching::Alter(queue, _) | Patching::Update(queue, _)) => {
                self.alter_spread(asked, *queue, new)
            }
            (Err(why), _) => {
                self.performer.stats().refused.add(why.code, 1);
                let why =
                    Refusal { code: why.code as u16, sentence: why.sentence.as_bytes().into() };
                Ok(self.spawn(
                    asked,
                    None,
                    |it| async move { it.with(|runner| runner.refuse(&why)) },
                ))
            }
        }
    }

    /// Declares a queue that will be spread. Creates the part on this shard first. If this is
    /// refused, nothing has changed.
    pub(in crate::path::operations) fn declare_spread(
        &mut self,
        asked: (Origin, Kind),
        name: &str,
        options: QueueOptions,
    ) -> Result<Begun, Rejection> {
        let name = QueueName::new(name)?;
        let partition = self.partitions().named(name.as_str());
        self.performer.may_make(name.as_str())?;
        match self.performer.declare_part(partition, name.as_str(), Some(options), 0) {
            Ok(home) => {
                let make = Make::new(self, name, options, home);
                Ok(self.make(asked, None, make))
            }
            Err(conflict) => {
                let user = asked.0.identity.user;
                let queue = self.performer.to_alter_instead(user, name.as_str(), conflict)?;
                self.alter_spread(asked, queue, Definition::plain(options))
            }
        }
    }

    /// Replies to an open of a queue that another client is declaring, once all shards know its
    /// parts. To wait for this, it declares the parts again, which returns the existing parts.
    pub(in crate::path::operations) fn wait_for_parts(
        &mut self,
        asked: (Origin, Kind),
        name: &str,
        (home, options): (QueueId, QueueOptions),
    ) -> Result<Begun, Rejection> {
        let make = Make::new(self, QueueName::new(name)?, options, (home, false));
        Ok(self.make(asked, None, make))
    }

    /// Changes the options of a spread queue, or of a queue that will be spread.
    pub(in crate::path::operations) fn alter_spread(
        &mut self,
        asked: (Origin, Kind),
        queue: QueueId,
        new: Definition,
    ) -> Result<Begun, Rejection> {
        let (store, options) = (self.performer.stores.get(queue), new.options);
        let name = QueueName::new(store.name(queue)?)?;
        store.check_options(queue, &options)?;
        self.performer.spreads.check_served(queue)?;
        let make = Make {
            alters: Some(new.features.clone()),
            ..Make::new(self, name, options, (queue, false))
        };
        if usize::from(options.spread).max(1) < make.known {
            let sentence = "a queue is not spread over fewer shards than it is";
            return Err(Rejection::new(Code::InvalidOption, sentence));
        }
        if make.adds_parts() && !make.catches_up {
            if options.dedup_ms > 0 && store.options(queue)?.dedup_ms > 0 {
                return Err(HAS_DEDUPLICATION);
            }
            if new.has_features() || store.has_jobs(queue)? {
                return Err(NOT_SPREAD);
            }
            if store.has_single_active(queue)? {
                return Err(SINGLE_ACTIVE);
            }
        }
        Ok(self.make(asked, Some(Held::Everything), make))
    }

    /// Spreads the dead-letter queue of a queue over as many shards as the queue, because a part
    /// has created one for itself.
    pub fn make_dead_letters(
        &mut self,
        origin: Origin,
        queue: QueueId,
    ) -> Result<Begun, Rejection> {
        self.spread(queue)?;
        self.check_room(false)?;
        let mut dead_letters = Make::dead_letters(self, queue)?.ok_or(NO_SUCH_QUEUE)?;
        Ok(self.spawn((origin, Kind::Alter), None, |operation| async move {
            // If this fails, a part that needs dead letters later asks again.
            let _ = dead_letters.run(&operation).await;
            operation.with(|runner| {
                runner.reply(0, |out, ids| reply::done(out, Kind::Alter, ids));
            });
        }))
    }

    /// Creates the missing parts of a queue, then those of its dead-letter queue, and replies.
    fn make(&mut self, asked: (Origin, Kind), held: Option<Held>, mut make: Make) -> Begun {
        self.spawn(asked, held, |operation| async move {
            let (queue, is_new) = make.home;
            let made = make.run(&operation).await;
            // The queue is usable without its dead-letter queue. A part that needs one later asks
            // for it.
            if made.is_ok()
                && make.parts.len() > 1
                && let Ok(Some(mut dead_letters)) =
                    operation.with(|runner| Make::dead_letters(runner, queue))
            {
                let _ = dead_letters.run(&operation).await;
            }
            operation.with(|runner| match (made, asked.1) {
                // The declaration of the other client was refused, so the queue does not exist any
                // more.
                (Err(_), Kind::Open) => runner.refuse(&NO_SUCH_QUEUE.into()),
                (Err(refusal), _) => runner.refuse(&refusal),
                (Ok(()), Kind::Control) => match runner.performer.defined(queue, is_new) {
                    Ok(json) => runner
                        .reply(0, |out, ids| Reply::Control(&json).encode(Kind::Control, ids, out)),
                    Err(why) => runner.refuse(&why.into()),
                },
                (Ok(()), kind) => runner.reply(0, |out, ids| match kind {
                    Kind::Open => reply::number(out, kind, ids, queue.0),
                    Kind::Declare => reply::declared(out, ids, queue, is_new),
                    _ => reply::done(out, kind, ids),
                }),
            });
        })
    }
}

/// A queue that gets more parts, or new options.
struct Make {
    name: QueueName,
    options: QueueOptions,
    /// The first part, and whether this operation has created it.
    home: (QueueId, bool),
    /// The parts in the order of their numbers. Those that do not exist yet are 0.
    parts: Vec<QueueId>,
    /// How many parts existed before.
    known: usize,
    /// If the existing parts get the options too, the features that the first one keeps.
    alters: Option<Features>,
    /// Whether the queue has had this value of `spread` before.
    catches_up: bool,
    is_dead_letters: bool,
}

impl Make {
    fn new(
        runner: &Runner<'_>,
        name: QueueName,
        options: QueueOptions,
        home: (QueueId, bool),
    ) -> Self {
        let mut parts = runner.performer.spreads.parts(home.0);
        let known = parts.len();
        if !name.as_str().ends_with(ringway_workflows::SUFFIX) {
            parts.resize(spread_over(&options, runner.partitions()).max(known), QueueId(0));
        }
        let before = runner.performer.stores.get(home.0).options(home.0);
        let catches_up = !home.1 && before.is_ok_and(|it| it.spread == options.spread);
        Self { name, options, home, parts, known, alters: None, catches_up, is_dead_letters: false }
    }

    /// Describes the dead-letter queue of a queue, which will be spread over as many shards.
    /// Returns `None` if the queue cannot have one.
    fn dead_letters(runner: &mut Runner<'_>, queue: QueueId) -> Result<Option<Self>, Rejection> {
        let name = QueueName::new(runner.performer.stores.get(queue).name(queue)?)?;
        let Some(name) = name.dead_letter().filter(|_| !name.is_dead_letter()) else {
            return Ok(None);
        };
        let known = runner.performer.stores.get(queue).dead_letter_options(queue)?;
        let home = runner.performer.declare_part(queue.partition(), name.as_str(), known, 0)?;
        let options = *runner.performer.stores.get(home.0).options(home.0)?;
        let count = runner.performer.spreads.parts(queue).len();
        let mut make = Self::new(runner, name, options, home);
        make.parts.resize(count.max(make.known), QueueId(0));
        (make.is_dead_letters, make.catches_up) = (true, false);
        Ok(Some(make))
    }

    fn adds_parts(&self) -> bool {
        self.known < self.parts.len()
    }

    async fn run(&mut self, operation: &Operation) -> Result<(), Refusal> {
        let home = self.home.0;
        operation.with(|runner| runner.call().makes = home);
        if self.catches_up
            && self.adds_parts()
            && (operation.with(|runner| runner.performer.stays_whole(home))
                || self.check_keys(operation).await.is_err())
        {
            self.parts.truncate(self.known);
            if self.alters.is_none() {
                return Ok(());
            }
        }
        let mut new = Vec::new();
        if let Err(refusal) = self.declare(operation, &mut new).await {
            self.undo(operation, new).await;
            return Err(refusal);
        }
        if self.parts.len() == 1 {
            return Ok(());
        }
        let ids: Vec<u8> = self.parts.iter().flat_map(|part| part.0.to_le_bytes()).collect();
        let change = Change::Spread { order: self.options.spread_order, parts: &ids };
        operation.with(|runner| change.apply(runner.performer));
        operation.tell(&change.encode()).await;
        // Every shard knows the new parts now, and takes that were sent before have arrived at the
        // first part. A take that waits at several parts ends when one of them refuses it.
        if self.adds_parts() {
            operation
                .with(|runner| runner.performer.stores.of(home).dismiss(home, WAITED_AT_OLD_PARTS));
        }
        Ok(())
    }

    /// Creates the missing parts with the state of the first part, and appends them to `new`. Then
    /// changes the options of the old parts, if this was requested. Finally it stores the list of
    /// parts and waits for the commit. A start after a crash deletes all parts that are not in this
    /// list, so nothing may be put into them earlier.
    async fn declare(
        &mut self,
        operation: &Operation,
        new: &mut Vec<QueueId>,
    ) -> Result<(), Refusal> {
        let mut traits = Vec::new();
        for _ in 0..ROUNDS_MAX {
            if self.adds_parts() {
                operation.with(|runner| self.ask_for_parts(runner, &mut traits))?;
                let declared = operation.accepted(|reply| {
                    let (words, _) = reply.frame.body.as_chunks::<8>();
                    let [part, is_new] = [0, 1].map(|at| u64::from_le_bytes(words[at]));
                    self.parts[reply.part as usize] = QueueId(part);
                    new.extend((is_new != 0).then_some(QueueId(part)));
                });
                declared.await?;
                if operation.with(|runner| self.is_outdated(runner, &traits)) {
                    continue;
                }
            }
            if self.alters.is_some() {
                self.check_keys(operation).await?;
                operation.with(|runner| self.alter_known(runner));
                // Old parts refuse this only if the queue is being deleted.
                operation.accepted(|_| ()).await?;
            }
            operation.with(|runner| {
                let (home, order) = (self.home.0, self.options.spread_order);
                let Performer { stores, now, .. } = runner.performer;
                if let Some(features) = &self.alters {
                    let mut new = stores.get(home).definition_of(home)?;
                    new.features = features.clone();
                    stores.of(home).define(home, new, *now)?;
                }
                if self.parts.len() > 1 {
                    stores.of(home).note_parts(home, order, &self.parts);
                }
                Ok::<(), Rejection>(())
            })?;
            operation.committed().await;
            // Groups may have been created meanwhile.
            if !operation.with(|runner| self.is_outdated(runner, &traits)) {
                return Ok(());
            }
        }
        Err(GROUPS_KEEP_CHANGING.into())
    }

    /// Refuses a change that sends keys to other parts while they keep their order, and messages
    /// with keys are waiting or in flight. Likewise if it sends remembered ids to other parts.
    async fn check_keys(&self, operation: &Operation) -> Result<(), Refusal> {
        let moves_ids = self.adds_parts();
        let moves_keys = operation.with(|runner| {
            let before = runner.performer.spreads.get(self.home.0).map(|spread| spread.order);
            let moves_keys = self.options.spread_order == SpreadOrder::PerKey
                && self.parts.len() > 1
                && (self.adds_parts() || before == Some(SpreadOrder::Relaxed));
            for part in self.parts[..self.known].iter().filter(|_| moves_keys || moves_ids) {
                runner.ask((runner.shard_of(*part), 0), KEYED, |out| {
                    out.extend(part.0.to_le_bytes())
                });
            }
            moves_keys
        });
        let mut refusal = None;
        if moves_keys || moves_ids {
            let judge = |facts: &[u8]| match facts {
                [1, ..] if moves_keys => Some(HOLDS_KEYS),
                [_, 1] if moves_ids => Some(REMEMBERS_IDS),
                _ => None,
            };
            operation.accepted(|reply| refusal = refusal.or(judge(reply.frame.body))).await?;
        }
        refusal.map_or(Ok(()), |why| Err(why.into()))
    }

    fn ask_for_parts(
        &self,
        runner: &mut Runner<'_>,
        traits: &mut Vec<u8>,
    ) -> Result<(), Rejection> {
        traits.clear();
        runner.performer.stores.get(self.home.0).write_traits(self.home.0, traits)?;
        let partitions = runner.partitions();
        for number in self.known..self.parts.len() {
            // Neighbouring partitions are usually on different shards.
            let partition = (self.home.0.partition() + number) % partitions.count();
            runner.ask((partitions.shard(partition), number as u32), PART, |out| {
                let (options, name) = (self.options, self.name.as_str());
                Part { number: number as u8, partition, options, traits, name }.encode(out);
            });
        }
        Ok(())
    }

    fn alter_known(&self, runner: &mut Runner<'_>) {
        for part in &self.parts[..self.known] {
            runner.ask((runner.shard_of(*part), 0), Kind::Alter as u8, |out| {
                out.extend_from_slice(&part.0.to_le_bytes());
                self.options.encode(out);
            });
        }
    }

    /// Returns true if the state of the first part differs from `told`, the state that was sent to
    /// the new parts. In that case they must get it again.
    fn is_outdated(&self, runner: &Runner<'_>, told: &[u8]) -> bool {
        let mut traits = Vec::new();
        let alike = runner.performer.stores.get(self.home.0).write_traits(self.home.0, &mut traits);
        // Parts that this shard knows get every change directly.
        let known = runner.performer.spreads.parts(self.home.0).len() >= self.parts.len();
        self.adds_parts() && (alike.is_err() || !known && traits != told)
    }

    /// Deletes the parts that this operation has created. Does nothing if another operation adds
    /// parts to the same queue, since it may have found them.
    async fn undo(&self, operation: &Operation, new: Vec<QueueId>) {
        let (home, is_new) = self.home;
        operation.with(|runner| {
            if runner.operations.makes(home) {
                return;
            }
            let Performer { spreads, stores, .. } = runner.performer;
            let order = spreads.get(home).map_or(SpreadOrder::Relaxed, |spread| spread.order);
            stores.of(home).note_parts_gone(home, order, &spreads.parts(home));
            if is_new && !self.is_dead_letters {
                // The queue may have been deleted meanwhile.
                let _ = runner.performer.stores.of(home).delete(home);
                runner.performer.update_queue_count();
            }
            for part in new {
                let body = |out: &mut Vec<u8>| out.extend_from_slice(&part.0.to_le_bytes());
                runner.ask((runner.shard_of(part), 0), Kind::Delete as u8, body);
            }
        });
        operation.replies(|_, _| ()).await;
    }
}

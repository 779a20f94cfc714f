//! Tracks the size and the use of queues, for quotas and for the deletion of unused queues. The
//! methods of the store for both are in `operations::usage`.
//!
//! Quotas limit how many messages and bytes all queues with a common name prefix hold together, on
//! all shards of a plane. Each shard publishes the usage of its queues under the number of its
//! first partition. A put adds up the figures of all shards. So a quota is exact with one
//! partition. With several partitions, it may be exceeded by the messages that they accept within
//! the same turn. A quota counts the same messages and bytes as the limits of each queue, and
//! the bytes of schedules and of open workflow instances. Users can have such a limit for the
//! queues to which they may put, so the quotas change when the users do.
//!
//! A queue is deleted if it has not been used for `idle_ms`. It is in use while a group needs one
//! of its messages, or a request or subscription waits for it. The time starts again with each put
//! and take. A queue that is spread over shards is never deleted, because one part does not know
//! whether the other parts are in use.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use ringway_protocol::name::is_internal;
use ringway_protocol::{Code, QueueId, QueueName, Rejection};
use xxhash_rust::xxh3::xxh3_64;

use super::queue::Queue;
use crate::containers::figure::Figure;
use crate::containers::heap::heap;
use crate::limits::QUOTAS_MAX;

const EXCEEDED: Rejection = Rejection::new(
    Code::QuotaExceeded,
    "the queues of this prefix hold as much as they may, or have too little room for this put",
);

const NOT_A_SCOPE: Rejection = Rejection::new(
    Code::InvalidName,
    "a permission is for a queue and those below it: 'orders' includes 'orders.eu' and \
     'orders/new', 'shop-*' every name that begins with 'shop-', and '*' alone every queue",
);

/// A limit for all queues whose names start with a prefix, together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quota {
    /// The prefix. An empty one applies to all queues.
    pub prefix: String,
    /// Maximum number of messages; 0 for no limit.
    pub messages_max: u64,
    /// Maximum number of bytes of messages; 0 for no limit.
    pub bytes_max: u64,
}

/// A queue and those below it: `orders` includes `orders.eu` and `orders/new`, but not `orders2`.
/// `shop-*` includes all names that begin with `shop-`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scope {
    name: Box<str>,
    is_prefix: bool,
    is_watch_only: bool,
}

impl Scope {
    /// Reads a scope. `*` stands for every queue.
    ///
    /// # Errors
    /// No queue has this name, or it ends with a separator.
    pub fn new(text: &str) -> Result<Self, Rejection> {
        let (name, is_prefix) = text.strip_suffix('*').map_or((text, false), |it| (it, true));
        let is_valid = QueueName::check(name.as_bytes()).is_ok() && !name.ends_with(['.', '/']);
        if is_valid || text == "*" {
            Ok(Self { name: name.into(), is_prefix, is_watch_only: false })
        } else {
            Err(NOT_A_SCOPE)
        }
    }

    /// Makes it one that grants only watching, in whichever list of permissions it stands.
    pub fn watch_only(self) -> Self {
        Self { is_watch_only: true, ..self }
    }

    /// Returns true if it was made by [`Scope::watch_only`].
    #[inline]
    pub fn is_watch_only(&self) -> bool {
        self.is_watch_only
    }

    /// Returns true if the scope includes the queue with this name.
    #[inline]
    pub fn includes(&self, name: &str) -> bool {
        let Some(rest) = name.strip_prefix(&*self.name) else { return false };
        // A prefix such as `ring*` does not reach the server's own queues.
        let is_own = || is_internal(name) && !self.name.is_empty() && !is_internal(&self.name);
        rest.is_empty() || rest.starts_with(['.', '/']) || self.is_prefix && !is_own()
    }
}

/// How far a put may exceed quotas.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Leeway {
    #[default]
    None,
    /// For a dead letter whose message stays. New groups could make any number of these. Also for
    /// the step of a workflow, whose instance has been admitted.
    Twice,
    /// For a dead letter that takes the place of its message, and for whatever else work needs to
    /// end.
    Unlimited,
}

impl Leeway {
    fn of(self, limit: u64) -> u64 {
        match self {
            Self::None => limit,
            Self::Twice => limit.saturating_mul(2),
            Self::Unlimited => u64::MAX,
        }
    }
}

/// The usage of one quota by the queues of one shard. Only that shard writes it, so it has
/// a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Usage {
    messages: Figure,
    bytes: Figure,
}

/// What the queues of one partition hold under one quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QuotaUse {
    /// The partition.
    pub partition: u8,
    /// The hash that identifies the quota on all hosts.
    pub quota: u64,
    /// The number of messages.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// The queues to which a quota applies.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Under {
    Prefix(String),
    Scopes(Vec<Scope>),
}

/// A quota of the plane or of a user.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Rule {
    under: Under,
    messages_max: u64,
    bytes_max: u64,
}

impl Rule {
    fn applies_to(&self, name: &str) -> bool {
        match &self.under {
            Under::Prefix(prefix) => name.starts_with(prefix),
            Under::Scopes(scopes) => scopes.iter().any(|scope| scope.includes(name)),
        }
    }
}

/// The quotas of a plane, and their usage by each of its partitions.
#[derive(Clone, Debug)]
pub struct Quotas {
    rules: Arc<[Rule]>,
    /// A hash of each rule.
    names: Arc<[u64]>,
    /// The usage, indexed by partition and then by quota.
    usage: Arc<[Box<[Usage]>]>,
    /// The partitions from this one on have never had any usage.
    used: Arc<AtomicUsize>,
}

impl Quotas {
    /// Creates the quotas of a plane with this number of shards.
    ///
    /// # Errors
    /// There are more than [`QUOTAS_MAX`] quotas, or no queue name can start with one of the
    /// prefixes.
    pub fn new(rules: &[Quota], shards: usize) -> Result<Self, Rejection> {
        for rule in rules.iter().filter(|rule| !rule.prefix.is_empty()) {
            QueueName::check(rule.prefix.as_bytes())?;
        }
        let rule = |Quota { prefix, messages_max, bytes_max }: &Quota| Rule {
            under: Under::Prefix(prefix.clone()),
            messages_max: *messages_max,
            bytes_max: *bytes_max,
        };
        Self::of_rules(rules.iter().map(rule).collect(), shards)
    }

    fn of_rules(rules: Vec<Rule>, shards: usize) -> Result<Self, Rejection> {
        if rules.len() > QUOTAS_MAX {
            let sentence = "a plane has at most 32 quotas, including those of users";
            return Err(Rejection::new(Code::InvalidOption, sentence));
        }
        let usage = (0..shards).map(|_| rules.iter().map(|_| Usage::default()).collect()).collect();
        let names = rules.iter().map(|rule| xxh3_64(format!("{rule:?}").as_bytes())).collect();
        Ok(Self { rules: rules.into(), names, usage, used: Arc::default() })
    }

    /// Returns these quotas together with the quotas of users. Each entry of `users` says how many
    /// bytes the queues in its scopes may hold. Returns `current` if nothing has changed, so that
    /// the shards keep their usage figures.
    ///
    /// # Errors
    /// There are more than [`QUOTAS_MAX`] quotas.
    pub fn with_users(
        &self,
        users: Vec<(Vec<Scope>, u64)>,
        current: &Self,
    ) -> Result<Self, Rejection> {
        let of_user =
            |(scopes, bytes_max)| Rule { under: Under::Scopes(scopes), messages_max: 0, bytes_max };
        let rules = self.rules.iter().cloned().chain(users.into_iter().map(of_user));
        let rules: Vec<_> = rules.collect();
        if rules[..] == current.rules[..] {
            return Ok(current.clone());
        }
        Self::of_rules(rules, self.usage.len())
    }

    /// Returns, for each quota, a hash that identifies it on all hosts, and the figures for the
    /// messages and bytes that a partition holds under it.
    pub fn of_partition(&self, partition: usize) -> impl Iterator<Item = (u64, [&Figure; 2])> {
        let usage = self.usage.get(partition).into_iter().flatten();
        self.names.iter().zip(usage).map(|(name, it)| (*name, [&it.messages, &it.bytes]))
    }

    /// Adds to the usage of a partition that no shard of this host runs.
    pub fn add(&self, held: QuotaUse) {
        let figures = self.of_partition(held.partition.into());
        for (_, [messages, bytes]) in figures.filter(|it| it.0 == held.quota) {
            self.note_used(held.partition.into());
            messages.add(held.messages);
            bytes.add(held.bytes);
        }
    }

    /// Returns the hashes of the quotas that apply to a name.
    pub(crate) fn hashes_for(&self, name: &str) -> BTreeSet<u64> {
        let rules = self.rules.iter().zip(&*self.names);
        rules.filter(|(rule, _)| rule.applies_to(name)).map(|(_, hash)| *hash).collect()
    }

    /// Makes the usage of a partition count from now on.
    pub fn note_used(&self, partition: usize) {
        if self.used.load(Relaxed) <= partition {
            self.used.fetch_max(partition + 1, Relaxed);
        }
    }

    /// Returns true if there is no quota.
    pub(crate) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Refuses further messages and bytes if they would exceed one of the quotas in `bits`.
    pub(crate) fn check(
        &self,
        bits: u32,
        messages: u64,
        bytes: u64,
        leeway: Leeway,
    ) -> Result<(), Rejection> {
        let rules = self.rules.iter().enumerate();
        for (index, rule) in rules.filter(|(index, _)| bits >> index & 1 == 1) {
            let held = self.held(index);
            let over = |held: u64, more: u64, most: u64| most > 0 && held + more > leeway.of(most);
            if over(held.0, messages, rule.messages_max) || over(held.1, bytes, rule.bytes_max) {
                return Err(EXCEEDED);
            }
        }
        Ok(())
    }

    /// Returns true if both values share their usage figures, which means that one is a clone of
    /// the other.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.usage, &other.usage)
    }

    /// Returns a set bit for each quota that applies to a name.
    fn applying_to(&self, name: &QueueName) -> u32 {
        let rules = self.rules.iter().enumerate();
        let under = rules.filter(|(_, rule)| rule.applies_to(name.as_str()));
        under.fold(0, |bits, (index, _)| bits | 1 << index)
    }

    /// Returns the messages and bytes that all partitions hold under a quota.
    fn held(&self, index: usize) -> (u64, u64) {
        self.usage.iter().take(self.used.load(Relaxed)).fold((0, 0), |(messages, bytes), shard| {
            let usage = &shard[index];
            (messages + usage.messages.get(), bytes + usage.bytes.get())
        })
    }
}

/// Publishes the usage of the quotas by the queues of one partition.
#[derive(Debug)]
pub(crate) struct Ledger {
    pub(crate) quotas: Quotas,
    /// The partition under which the usage is published.
    pub(crate) shard: usize,
    /// Queues whose published figures may be out of date.
    pub(crate) changed: Vec<QueueId>,
}

impl Ledger {
    /// Notes that the published usage of a queue may be out of date.
    pub fn note(&mut self, queue: &mut Queue) {
        let id = queue.id;
        let rare = queue.rare();
        if !std::mem::replace(&mut rare.stirred, true) {
            self.changed.push(id);
        }
    }

    /// Finds the quotas that apply to a queue, after it was created or renamed.
    pub fn place(&mut self, queue: &mut Queue) {
        self.publish(queue, (0, 0));
        queue.quotas = self.quotas.applying_to(&queue.name);
        queue.note_specialities();
        self.note(queue);
    }

    /// Publishes that a queue holds nothing any more, because it is being deleted.
    pub fn forget(&self, queue: &mut Queue) {
        if queue.quotas != 0 {
            self.publish(queue, (0, 0));
            queue.quotas = 0;
        }
    }

    /// Replaces the published usage of a queue by `held`, in messages and bytes.
    pub(crate) fn publish(&self, queue: &mut Queue, held: (u64, u64)) {
        let bits = queue.quotas;
        let before = std::mem::replace(&mut queue.rare().published, held);
        for index in (0..QUOTAS_MAX).filter(|index| bits >> index & 1 == 1) {
            self.quotas.note_used(self.shard);
            let usage = &self.quotas.usage[self.shard][index];
            usage.messages.set(usage.messages.get() + held.0 - before.0);
            usage.bytes.set(usage.bytes.get() + held.1 - before.1);
        }
    }
}

/// Tracks when the queues of a store are used, and their usage of quotas.
#[derive(Debug, Default)]
pub(crate) struct Uses {
    /// The current time in nanoseconds of the monotonic clock, for functions that do not get the
    /// time as an argument.
    pub clock_ns: u64,
    /// Queues that were deleted because they were not used, until the caller collects them.
    pub(crate) deleted: VecDeque<QueueId>,
    /// Publishes the usage of queues, if the plane has quotas.
    pub ledger: Option<Box<Ledger>>,
    /// The leeway of the current put.
    pub leeway: Leeway,
    /// The first partition of the shard, if the store has joined one.
    pub first_partition: Option<usize>,
}

impl Uses {
    /// Notes that a queue was used, and that its number of messages or bytes may have changed.
    #[inline]
    pub fn note(&mut self, queue: &mut Queue, now_ns: u64) {
        queue.used_ns = now_ns;
        if queue.quotas != 0
            && let Some(ledger) = &mut self.ledger
        {
            ledger.note(queue);
        }
    }
}

impl Queue {
    /// Returns true if a group needs one of its messages, or if a request or subscription waits.
    pub fn is_in_use(&self) -> bool {
        self.logs.live() > 0
            || self.groups.are_attended()
            || self.held_puts.puts > 0
            || self.control.as_ref().is_some_and(|control| control.has_schedules())
    }

    /// Returns when the queue is to be deleted if it is not used until then, or `None` if never.
    pub(crate) fn idle_at_ns(&self) -> Option<u64> {
        let applies = self.options.idle_ms > 0 && self.options.parts() == 1;
        applies.then(|| self.used_ns.saturating_add(self.options.idle_ms.saturating_mul(1_000_000)))
    }
}

heap!(Uses: deleted, ledger);
heap!(Ledger: changed);

//! What a load asks of a queue beyond put, take and acknowledge: the options of `ringway load` that
//! turn on one thing each, so that its cost shows beside the same load without it.

use std::time::Duration;

use clap::ValueEnum;
use ringway_checker::chance::Chance;
use ringway_client::Controls;
use ringway_command::values::percent;
use ringway_protocol::record::{ID, TENANT};
use ringway_protocol::{Attribute, Level, QueueOptions};
use serde::{Deserialize, Serialize};

use crate::load::amount::count;
use crate::load::draw::{Draw, Trait};
use crate::load::settings::{Acknowledge, Operation, Settings, seconds};

/// Most groups of a queue that a load makes.
const GROUPS_MAX: u32 = 64;
/// Longest delay: what a run can sensibly wait for.
const DELAY_MAX: Duration = Duration::from_secs(1800);
/// How long and for how many messages queues recognise a repeated put, when they are to.
const DEDUP_MS: u32 = 60_000;
const DEDUP_MESSAGES: u32 = 1_000_000;
/// How much longer than the delay a take waits for messages that are about to become due.
const WAIT_BEYOND_DELAY_MS: u32 = 1_000;
/// Most memory for puts that are encoded before the run, of one thread.
const ENCODED_BYTES_MAX: u64 = 256 << 20;

/// Drawn messages repeat after at least so many, and after this multiple of their keys, tenants and
/// ids, if these fit the memory. Processors do not learn so long a pattern.
const DRAWN_MIN: u64 = 1 << 16;
const DRAWN_PER_VALUE: u64 = 16;

/// How repeated puts would be recognised.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Deduplication {
    /// Each connection is a producer that numbers its puts.
    Producer,
    /// Each message carries an id of its own.
    Id,
    /// Each message is a job with an id, whose outcome its queue keeps for a second.
    Job,
}

/// When puts are acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageLevel {
    /// At once: messages are only in memory.
    Memory,
    /// When the operating system has the messages.
    Written,
    /// When the messages are synced to disk.
    Durable,
    /// When a majority of the cluster has synced the messages.
    Replicated,
}

impl From<StorageLevel> for Level {
    fn from(level: StorageLevel) -> Self {
        match level {
            StorageLevel::Memory => Self::OnlyMemory,
            StorageLevel::Written => Self::Written,
            StorageLevel::Durable => Self::Durable,
            StorageLevel::Replicated => Self::Replicated,
        }
    }
}

/// What is turned on.
#[derive(clap::Args, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkOptions {
    /// Give back so many percent of the messages at their first delivery
    #[arg(long, default_value_t = 0.0, value_name = "PERCENT", value_parser = percent)]
    pub nack_percent: f64,
    /// Give messages so many keys; 0 for none
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = count::<u32>)]
    pub keys: u32,
    /// Give messages so many tenants; 0 for none
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = count::<u32>)]
    pub tenants: u32,
    /// Give messages so many priorities, up to 8; 0 for none
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = count::<u32>)]
    pub priorities: u32,
    /// With --dedup job: use so many ids again and again, instead of a new one for each job
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = count::<u32>)]
    pub ids: u32,
    /// Give payloads sizes from --size up to this
    #[arg(long, value_name = "SIZE", value_parser = super::settings::size)]
    pub size_max: Option<usize>,
    /// Draw these at random, instead of using them in turn, like keys,sizes
    #[arg(long, value_enum, value_name = "LIST", value_delimiter = ',')]
    pub uniform: Vec<Trait>,
    /// Draw these so that the second is half as frequent as the first, the third a third, and so on
    #[arg(long, value_enum, value_name = "LIST", value_delimiter = ',')]
    pub zipf: Vec<Trait>,
    /// Declare queues that recognise repeated puts, and name each put or each message
    #[arg(long, value_enum, value_name = "BY", num_args = 0..=1,
          default_missing_value = "producer")]
    pub dedup: Option<Deduplication>,
    /// Take each message once in each of so many groups
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = count::<u32>)]
    pub groups: u32,
    /// Have messages pushed to subscriptions instead of taking them
    #[arg(long)]
    pub subscribe: bool,
    /// Have messages become ready so long after they were put, like 500ms
    #[arg(long, default_value = "0s", value_name = "TIME",
          value_parser = ringway_command::values::duration)]
    #[serde(rename = "delay_seconds", with = "seconds")]
    pub delay: Duration,
    /// Declare queues with this level, instead of the best that the server has
    #[arg(long, value_enum)]
    pub level: Option<StorageLevel>,
    /// Declare queues that are spread over so many shards; 0 for not at all
    #[arg(long, default_value_t = 0, value_name = "SHARDS", value_parser = count::<u16>)]
    pub spread: u16,
}

impl Default for WorkOptions {
    fn default() -> Self {
        Settings::default().work
    }
}

impl WorkOptions {
    /// Says what makes no sense, alone or with the other settings, as a sentence.
    pub fn check(&self, settings: &Settings) -> Result<(), String> {
        let Settings { operation, acknowledge, .. } = *settings;
        let takes = matches!(operation, Operation::Take | Operation::PutTake);
        let leased = takes && acknowledge == Acknowledge::Lease;
        let gives_back = self.nack_percent != 0.0;
        let has_rounds = operation != Operation::Take && !self.subscribe;
        let is_plain = *self == Self::default();
        let is_own = settings.queue.is_empty();
        let declares = self.spread > 0 || self.level.is_some() || settings.queues > 0;
        let is_simple = settings.batch == 1 && !self.subscribe && self.spread == 0;
        let offered = settings.rate.map(|rate| (rate * settings.duration.as_secs_f64()).max(1.0));
        let rules = [
            (
                is_own || offered.is_none_or(|all| all >= settings.batch.into()),
                "--batch is more than --rate allows in the whole run",
            ),
            (is_own || operation == Operation::Put, "--queue only puts: your workers take from it"),
            (
                is_own || settings.rate.is_some(),
                "--queue needs a --rate, or it would flood the queue",
            ),
            (
                is_own || !declares,
                "--queue uses existing queues: remove --queues, --level, --spread",
            ),
            (
                !settings.is_long() || is_simple && self.dedup.is_none(),
                "a --size over 64 KiB goes without --batch, --dedup, --spread and --subscribe",
            ),
            (
                !settings.keep_backlog || !self.subscribe && self.groups == 1,
                "--keep-backlog goes without --groups and --subscribe",
            ),
            ((0.0..=100.0).contains(&self.nack_percent), "--nack-percent is 0 to 100"),
            (
                !gives_back || leased,
                "--nack-percent gives back what was taken under a lease: use \
                                    --op take or put-take with --acknowledge lease",
            ),
            ((1..=GROUPS_MAX).contains(&self.groups), "--groups is 1 to 64"),
            (self.groups == 1 || operation == Operation::PutTake, "--groups wants --op put-take"),
            (!self.subscribe || operation == Operation::PutTake, "--subscribe wants --op put-take"),
            (!self.subscribe || leased, "--subscribe wants --acknowledge lease"),
            (
                !self.subscribe || (self.groups == 1 && !gives_back),
                "--subscribe goes neither with --groups nor with --nack-percent",
            ),
            (self.delay <= DELAY_MAX, "--delay is at most 30 min"),
            (
                self.delay.is_zero() || !settings.fills_first(),
                "--delay does not go with --op take, which fills queues first",
            ),
            (self.priorities <= 8, "--priorities is at most 8"),
            (
                self.ids == 0 || self.dedup == Some(Deduplication::Job) && has_rounds,
                "--ids wants --dedup job, and --op put or put-take without --subscribe",
            ),
            (self.size_max.is_none_or(|it| it >= settings.size), "--size-max is below --size"),
            (
                !self.zipf.iter().any(|it| self.uniform.contains(it)),
                "--uniform and --zipf name the same",
            ),
            (
                self.uniform.iter().chain(&self.zipf).all(|it| self.values(*it, settings) > 1),
                "--uniform and --zipf need several values to draw from: give --size-max, --keys, \
                 --tenants, --ids, --priorities or --queues",
            ),
            (
                self.draw(Trait::Queues) == Draw::InTurn || has_rounds,
                "drawn queues want --op put or put-take without --subscribe",
            ),
            (is_plain || operation != Operation::Echo, "--op echo knows no queues"),
            (
                self.encoded_bytes(settings) <= ENCODED_BYTES_MAX,
                "so many payloads, --keys, --tenants or --ids do not fit: lower them or --queues",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, sentence)) => Err((*sentence).to_owned()),
            None => Ok(()),
        }
    }

    /// `options` and what of it a queue has to be declared with.
    pub fn declared(&self, options: QueueOptions) -> QueueOptions {
        let remembered = self.dedup.filter(|by| *by != Deduplication::Job);
        let (dedup_ms, dedup_max) = remembered.map_or((0, 0), |_| (DEDUP_MS, DEDUP_MESSAGES));
        let wait_max_ms = options.wait_max_ms.max(self.take_wait_ms());
        let level = self.level.map_or(options.level, Level::from);
        QueueOptions { dedup_ms, dedup_max, wait_max_ms, level, spread: self.spread, ..options }
    }

    /// The controls that a queue needs, if any.
    pub fn controls(&self) -> Option<Controls> {
        (self.dedup == Some(Deduplication::Job))
            .then(|| Controls { track_ms: Some(1_000), ..Controls::default() })
    }

    /// How long a take waits: not at all, since what it takes was put before, unless that is
    /// delayed.
    pub fn take_wait_ms(&self) -> u32 {
        // Checked: half an hour of milliseconds fits.
        if self.delay.is_zero() { 0 } else { self.delay_ms() as u32 + WAIT_BEYOND_DELAY_MS }
    }

    /// The delay in milliseconds.
    pub fn delay_ms(&self) -> u64 {
        self.delay.as_millis() as u64
    }

    /// Returns how the values of a trait are chosen.
    pub fn draw(&self, of: Trait) -> Draw {
        match (self.uniform.contains(&of), self.zipf.contains(&of)) {
            (true, _) => Draw::Uniform,
            (_, true) => Draw::Zipf,
            _ => Draw::InTurn,
        }
    }

    /// Returns how many values a trait has.
    pub fn values(&self, of: Trait, settings: &Settings) -> u32 {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        match of {
            Trait::Sizes if !settings.payloads.is_empty() => count(settings.payloads.len()),
            Trait::Sizes => {
                count(settings.size_max().saturating_sub(settings.size).saturating_add(1))
            }
            Trait::Keys => self.keys,
            Trait::Tenants => self.tenants,
            Trait::Ids => self.ids,
            Trait::Priorities => self.priorities,
            Trait::Queues => count(settings.queues.max(settings.queue.len())),
        }
    }

    /// Bytes of the attributes of one message.
    pub fn attributes_bytes(&self) -> usize {
        let mut bytes = Vec::new();
        self.with_attributes(
            |_| 1,
            |attributes| attributes.iter().for_each(|a| a.encode(&mut bytes)),
        );
        bytes.len()
    }

    /// Gives `use_them` the attributes of a message whose traits have these values. An id is the
    /// last.
    pub fn with_attributes<T>(
        &self,
        mut value: impl FnMut(Trait) -> u32,
        use_them: impl FnOnce(&[Attribute<'_>]) -> T,
    ) -> T {
        let (key, tenant) = (value(Trait::Keys).to_le_bytes(), letters(value(Trait::Tenants)));
        let id = self.dedup.map(|by| (by, message_id(by, 0, value(Trait::Ids).into())));
        let mut attributes = Vec::new();
        if self.keys > 0 {
            attributes.push(Attribute::Key(&key));
        }
        if let priority @ 1.. = if self.priorities > 1 { value(Trait::Priorities) } else { 0 } {
            attributes.push(Attribute::Priority(priority as u8));
        }
        if !self.delay.is_zero() {
            attributes.push(Attribute::DelayMs(self.delay_ms()));
        }
        if self.tenants > 0 {
            attributes.push(Attribute::Header { name: TENANT, value: &tenant });
        }
        match &id {
            Some((Deduplication::Id, id)) => attributes.push(Attribute::DeduplicationId(id)),
            Some((Deduplication::Job, value)) => {
                attributes.push(Attribute::Header { name: ID, value })
            }
            _ => {}
        }
        use_them(&attributes)
    }

    /// Returns how many puts each of so many queues gets before they repeat.
    pub fn different_puts(&self, settings: &Settings, queues: usize) -> usize {
        let (in_turn, batch) =
            (self.puts_in_turn(settings), u64::from(settings.put_batch().max(1)));
        if in_turn == 0 || self.uniform.iter().chain(&self.zipf).all(|it| *it == Trait::Queues) {
            return in_turn as usize;
        }
        let values = u64::from(self.keys.max(self.tenants).max(self.ids));
        let wanted = (DRAWN_MIN / queues as u64).max(DRAWN_PER_VALUE * values);
        let fit = ENCODED_BYTES_MAX / queues as u64 / settings.record_bytes();
        in_turn.max(wanted.min(fit) / batch) as usize
    }

    /// Returns how many puts it takes until each value of each trait was there.
    fn puts_in_turn(&self, settings: &Settings) -> u64 {
        if settings.is_long() {
            // They are encoded when they are sent.
            return 0;
        }
        let traits = [Trait::Sizes, Trait::Keys, Trait::Tenants, Trait::Ids, Trait::Priorities];
        let in_turn = traits.into_iter().filter(|it| self.draw(*it) == Draw::InTurn);
        let values = in_turn.map(|it| self.values(it, settings)).max().unwrap_or(1);
        values.div_ceil(settings.put_batch().max(1)).max(1).into()
    }

    fn encoded_bytes(&self, settings: &Settings) -> u64 {
        let puts = self.puts_in_turn(settings).saturating_mul(settings.queues.max(1) as u64);
        let shorter = settings.payload_bytes.map_or(0, |it| settings.size_max() as u64 - it as u64);
        let messages = puts.saturating_mul(settings.put_batch().into());
        messages.saturating_mul(settings.record_bytes() - shorter)
    }

    /// Returns the value of a trait for the message with this number.
    pub fn value(&self, of: Trait, settings: &Settings, number: u64, chance: &mut Chance) -> u32 {
        self.draw(of).value(self.values(of, settings), number, chance)
    }
}

/// Bytes of a deduplication id.
pub const MESSAGE_ID_BYTES: usize = size_of::<u128>();

/// The id of one message of one producer. That of a job has to be text.
#[inline]
pub fn message_id(by: Deduplication, producer: u64, number: u64) -> [u8; MESSAGE_ID_BYTES] {
    let text = |number: u64| u64::from_le_bytes(letters((number ^ number >> 32) as u32));
    let (producer, number) =
        if by == Deduplication::Job { (text(producer), text(number)) } else { (producer, number) };
    (u128::from(producer) << 64 | u128::from(number)).to_le_bytes()
}

/// Returns a letter from a to p for each four bits of a number.
#[inline]
fn letters(number: u32) -> [u8; 8] {
    let halves = (u64::from(number) | u64::from(number >> 4) << 32) & 0x0f0f_0f0f_0f0f_0f0f;
    (halves + u64::from_le_bytes([b'a'; 8])).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_declared_with_what_the_load_needs() {
        let plain = QueueOptions::default();
        assert_eq!(WorkOptions::default().declared(plain), plain);
        let delay = Duration::from_secs(600);
        let dedup = Some(Deduplication::Producer);
        let work = WorkOptions { delay, dedup, spread: 2, ..Default::default() };
        let declared = work.declared(plain);
        assert!(declared.dedup_ms > 0 && declared.dedup_max > 0 && declared.spread == 2);
        assert!(declared.wait_max_ms > 600_000 && work.take_wait_ms() > 600_000);
    }
}

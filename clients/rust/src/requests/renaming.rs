//! Renaming a queue, also if another shard owns the new name.

use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::{Code, FullPolicy, Level, QueueId, QueueOptions};
use ringway_requests::words::{JobList, State};

use super::queues::Described;
use super::{MoveOptions, MovedAll, Paused};
#[cfg(doc)]
use crate::Client;
use crate::error::Error;
use crate::link::Link;
use crate::link::hub::Hub;

/// The result of [`Client::rename_or_move`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Renamed {
    /// The queue's new id.
    pub queue: QueueId,
    /// Messages that were moved, if another shard owns the new name.
    pub moved: u64,
}

/// State that cannot move to another shard, by the figure that shows it.
const STAYS: [(&str, &str); 5] = [
    ("leased", "messages of it are leased: settle them first"),
    (
        "delayed",
        "messages of it wait for a retry, or for room among the dead letters: rename it later",
    ),
    ("scheduled", "messages of it are scheduled: rename it when they are due, or remove them"),
    ("held_puts", "puts to it wait for room: take messages first"),
    ("kept_messages", "it keeps messages that are done: alter it to keep none first"),
];

fn refused(code: Code, sentence: String) -> Error {
    Error::Refused { code, sentence }
}

client_methods! {
    /// Renames a queue and its dead-letter queue, also if another shard owns the new name.
    ///
    /// If one shard owns both names, this is [`Client::rename`]. Otherwise the queue is paused, a
    /// new queue is declared with equal options, and the bindings and messages move to it. The old
    /// queue is deleted if it is empty then, and consumers that wait there get an error. State that
    /// cannot move to another shard is refused in advance with [`Code::OtherShard`]: a spread
    /// queue, groups other than `default`, messages that are not ready or are kept, a
    /// deduplication window, replaced dead letters, and more messages than `drop-oldest` allows.
    /// If messages have to stay, both queues exist, and the error is [`Error::MoveRefused`].
    fn rename_or_move(&self, queue: QueueId, name: &str) -> Result<Renamed, Error> {
        match self.rename(queue, name).await {
            Ok(queue) => return Ok(Renamed { queue, moved: 0 }),
            Err(Error::Refused { code: Code::OtherShard, .. }) => {}
            Err(error) => return Err(error),
        }
        let old = self.describe(queue).await?;
        self.check_carried(queue, &old).await?;
        let dead_letters = self.find(&format!("{}{DEAD_LETTER_SUFFIX}", old.name)).await?;
        let Some(dead_letters) = dead_letters else { return self.carry(queue, &old, name).await };
        let (dead_name, old_dead) =
            (format!("{name}{DEAD_LETTER_SUFFIX}"), self.describe(dead_letters).await?);
        self.check_carried(dead_letters, &old_dead).await?;
        if self.find(&dead_name).await?.is_some() {
            return Err(refused(
                Code::Conflict,
                format!("a queue named '{dead_name}' is there already, for its dead letters"),
            ));
        }
        let renamed = self.carry(queue, &old, name).await?;
        self.carry(dead_letters, &old_dead, &dead_name).await?;
        Ok(renamed)
    }
}

impl<L: Link> Hub<L> {
    /// The queue with this name, if it exists.
    async fn find(&self, name: &str) -> Result<Option<QueueId>, Error> {
        // Opening a queue would create it on servers that declare queues automatically.
        let listed = self.list(name).await?;
        Ok(listed.iter().find(|listed| listed.name == name).map(|listed| listed.queue))
    }

    /// Returns an error if the queue has state that cannot move to another shard.
    async fn check_carried(&self, queue: QueueId, old: &Described) -> Result<(), Error> {
        let name = &old.name;
        let stays = |why: &str| {
            let sentence = format!("{name} cannot get a name of another partition: {why}");
            Err(refused(Code::OtherShard, sentence))
        };
        if old.parts > 1 || old.options.parts() > 1 {
            return stays("it is spread, and its name places its parts");
        }
        if old.options.dedup_ms > 0 {
            return stays("what it remembers of earlier puts would stay: alter its dedup_ms to 0");
        }
        let groups = self.groups(queue).await?;
        let plain = |flags: ringway_protocol::request::GroupFlags| flags == Default::default();
        match &groups[..] {
            [group] if group.name == "default" && plain(group.flags) => {}
            _ => return stays("it has groups other than a plain 'default'"),
        }
        if self.has_replaced_letters(queue).await {
            return stays("its replaced dead letters would run again: delete their jobs first");
        }
        let figures = self.stat_queue(queue).await?;
        let QueueOptions { full_policy, messages_max, bytes_max, .. } = old.options;
        let is_over =
            figures.get(0, "messages") > messages_max || figures.get(0, "live_bytes") > bytes_max;
        if is_over && full_policy == FullPolicy::DropOldest {
            return stays(
                "it is over its limits, so the new queue would drop messages: raise them",
            );
        }
        let present = STAYS.iter().find(|(column, _)| figures.get(0, column) > 0);
        present.map_or(Ok(()), |(_, why)| stays(why))
    }

    /// Returns false also if the server or the queue cannot list jobs.
    async fn has_replaced_letters(&self, queue: QueueId) -> bool {
        let mut list = JobList::default();
        list.state = Some(State::Dead);
        while let Ok(page) = self.jobs(queue, &list).await {
            let has_some = page.jobs.iter().any(|job| job.replaced);
            if has_some || page.next.is_none() {
                return has_some;
            }
            list.after = page.next;
        }
        false
    }

    /// Moves a queue to a new name on another shard, and deletes it if it is empty then.
    async fn carry(&self, queue: QueueId, old: &Described, name: &str) -> Result<Renamed, Error> {
        // Its bindings could not be listed, so nothing is changed.
        if let Some(sentence) = self.absence().await? {
            return Err(refused(Code::Draining, sentence));
        }
        let options = QueueOptions { level: self.level(queue).await?, ..old.options };
        let (new, created) = match self.declare_new(name, Some(options)).await {
            Err(Error::Refused { code: Code::Conflict, .. }) => (queue, false),
            declared => declared?,
        };
        if !created {
            let sentence = format!("a queue named '{name}' is there already");
            return Err(refused(Code::Conflict, sentence));
        }
        let carried = self.carry_to(queue, old, new).await;
        if carried.is_err() {
            // The first error is more useful than a later one.
            let _ = self.set_pause(queue, old.paused).await;
        }
        carried
    }

    /// The level of a queue, as a declaration names it. A description does not contain it.
    async fn level(&self, queue: QueueId) -> Result<Level, Error> {
        let figures = self.stat_queue(queue).await?;
        let level = figures.rows().flatten().find(|(column, _)| *column == "level");
        let level = level.and_then(|(_, level)| Level::from_number(level.try_into().ok()?));
        Ok(match level {
            Some(Level::Memory) => Level::OnlyMemory,
            level => level.unwrap_or_default(),
        })
    }

    async fn carry_to(
        &self,
        queue: QueueId,
        old: &Described,
        new: QueueId,
    ) -> Result<Renamed, Error> {
        self.pause(queue, Paused::Both).await?;
        // Both queues are bound for a moment, so that no message is missed. The old queue is paused
        // and refuses its copy.
        for bound in self.bindings().await?.iter().filter(|bound| bound.queue == queue) {
            self.bind(new, &bound.pattern).await?;
            self.unbind(queue, &bound.pattern).await?;
        }
        let moved = self.move_messages(queue, new, &MoveOptions::default()).await;
        let moved = moved.or_else(Error::allow_partial)?.moved;
        let left = self.stat_queue(queue).await?.get(0, "messages");
        if left == 0 {
            self.delete(queue).await?;
        }
        self.set_pause(new, old.paused).await?;
        match left {
            0 => Ok(Renamed { queue: new, moved }),
            refused => Err(Error::MoveRefused(MovedAll { moved, refused })),
        }
    }
}

//! Queues looked at, changed, emptied and removed; their groups and dead letters.

use super::{Queues, Refused};
use crate::proto::{ListResponse, ListedQueue};
use ringway_jobs::words::{Ask, Controls};
use ringway_protocol::limits::{LIST_ENTRIES_MAX, MOVE_MESSAGES_MAX};
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::name::REPORTS;
use ringway_protocol::reply::{BrowsePage, GROUP_COLUMNS, Moved, QUEUE_COLUMNS, SHARD_COLUMNS};
use ringway_protocol::request::{Browse, GroupFlags, HeaderFilter, Move, encode_remove};
use ringway_protocol::{Code, GroupId, QueueId, QueueName, QueueOptions, Reply, Request};
use ringway_shards::queue::QUEUE_HEADER;
use std::collections::BTreeSet;

/// Requests with which dead letters are moved or searched, besides one for each message.
const MOVE_REQUESTS_MIN: u64 = 1_024;

/// Figures by their names.
pub type Figures = Vec<(&'static str, u64)>;

/// Which requests to a queue are paused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Paused {
    pub puts: bool,
    pub takes: bool,
}

impl Queues {
    /// The same as [`Queues::on`], but it declares no queue, however the server was started.
    pub async fn on_existing<T>(
        &self,
        name: &str,
        act: impl AsyncFn(QueueId) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        if self.shard.config.auto_declare && name != REPORTS && !self.exists(name).await? {
            return Err(Refused::new(Code::NoSuchQueue, "there is no queue of that name"));
        }
        self.on(name, act).await
    }

    /// Whether there is a queue of that name.
    pub async fn exists(&self, name: &str) -> Result<bool, Refused> {
        QueueName::new(name)?;
        // A list takes longer the more queues there are, so a queue that is known is asked first.
        if let Some(queue) = self.shard.known.queue(name, self.session.renames(name))
            && self.describe(queue).await.is_ok()
        {
            return Ok(true);
        }
        let mut cursor = 0;
        loop {
            let page = self.list((cursor, LIST_ENTRIES_MAX), name).await?;
            cursor = page.next_cursor;
            let is_found = page.queues.iter().any(|queue| queue.name == name);
            if is_found || cursor == 0 {
                return Ok(is_found);
            }
        }
    }

    /// The options of a queue, what of it is paused, and on how many shards it lies.
    pub async fn describe(&self, queue: QueueId) -> Result<(QueueOptions, Paused, u16), Refused> {
        let described = read!(Reply::Described(what) => {
            let paused = Paused { puts: what.puts_paused, takes: what.takes_paused };
            (what.options, paused, what.parts)
        });
        self.ask(Request::Describe { queue }, described).await
    }

    /// Gives a queue these options.
    pub async fn alter(&self, queue: QueueId, options: QueueOptions) -> Result<(), Refused> {
        options.check()?;
        self.ask(Request::Alter { queue, options }, read!(Reply::Done => ())).await
    }

    /// Stops or resumes puts and takes.
    pub async fn pause(&self, queue: QueueId, paused: Paused) -> Result<(), Refused> {
        let Paused { puts, takes } = paused;
        self.ask(Request::Pause { queue, puts, takes }, read!(Reply::Done => ())).await
    }

    /// The groups of a queue: names, flags and figures.
    pub async fn groups(
        &self,
        queue: QueueId,
    ) -> Result<Vec<(String, GroupFlags, Figures)>, Refused> {
        let groups = read!(Reply::Groups(groups) => {
            let groups = groups.iter().map(|group| {
                let figures = GROUP_COLUMNS.into_iter().zip(group.figures()).collect();
                (group.name.to_owned(), group.flags, figures)
            });
            groups.collect()
        });
        self.ask(Request::Groups { queue }, groups).await
    }

    pub async fn stat(&self, queue: QueueId) -> Result<Figures, Refused> {
        let figures = read!(Reply::Figures(figures) => {
            let row = figures.rows().next().unwrap_or_default();
            QUEUE_COLUMNS.into_iter().zip(row).collect()
        });
        self.ask(Request::Stat { queue: Some(queue) }, figures).await
    }

    /// The figures of each shard.
    pub async fn stat_plane(&self) -> Result<Vec<Figures>, Refused> {
        let figures = read!(Reply::Figures(figures) => {
            figures.rows().map(|row| SHARD_COLUMNS.into_iter().zip(row).collect()).collect()
        });
        self.ask(Request::Stat { queue: None }, figures).await
    }

    /// Names and ids of the first queues with this prefix.
    pub async fn first_queues(
        &self,
        prefix: &str,
        most: usize,
    ) -> Result<Vec<(String, QueueId)>, Refused> {
        let (mut found, mut seen, mut cursor) = (Vec::new(), BTreeSet::new(), 0);
        while found.len() < most {
            let limit = LIST_ENTRIES_MAX.min((most - found.len()) as u32);
            let (next, named) = self.list_ids((cursor, limit), prefix).await?;
            // A spread queue is listed once for each of its parts.
            found.extend(named.into_iter().filter(|(_, queue)| seen.insert(queue.0)));
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        Ok(found)
    }

    /// The cursor of the next page, and the names and ids in this one.
    pub async fn list_ids(
        &self,
        (cursor, limit): (u64, u32),
        prefix: &str,
    ) -> Result<(u64, Vec<(String, QueueId)>), Refused> {
        let page = read!(Reply::Page { next_cursor, entries } => {
            let named = entries.iter().map(|entry| (entry.name.to_owned(), entry.queue));
            (next_cursor, named.collect::<Vec<_>>())
        });
        self.ask(Request::List { cursor, limit, prefix }, page).await
    }

    /// A page of the plane's queues.
    pub async fn list(
        &self,
        (cursor, limit): (u64, u32),
        prefix: &str,
    ) -> Result<ListResponse, Refused> {
        let page = read!(Reply::Page { next_cursor, entries } => {
            let queues = entries.iter().map(|entry| ListedQueue {
                name: entry.name.to_owned(),
                ready: entry.ready,
                leased: entry.leased,
            });
            ListResponse { next_cursor, queues: queues.collect() }
        });
        self.ask(Request::List { cursor, limit, prefix }, page).await
    }

    /// Looks at a page of messages without taking them.
    pub async fn browse<T>(
        &self,
        browse: Browse,
        read: impl FnOnce(BrowsePage<'_>) -> T,
    ) -> Result<T, Refused> {
        self.ask(Request::Browse(browse), read!(Reply::Browsed(page) => read(page))).await
    }

    /// Drops every message that is ready; returns how many.
    pub async fn purge(&self, queue: QueueId) -> Result<u64, Refused> {
        self.ask(Request::Purge { queue }, read!(Reply::Removed(messages) => messages)).await
    }

    /// Removes a queue; returns how many messages it had.
    pub async fn delete(&self, queue: QueueId) -> Result<u64, Refused> {
        self.ask(Request::Delete { queue }, read!(Reply::Removed(messages) => messages)).await
    }

    /// Moves the dead letters of a queue back to where they came from; returns how many were moved,
    /// and how many their queues have refused.
    pub async fn redrive(&self, name: &str) -> Result<(u64, u32), Refused> {
        let back = async |name: &str, filter| {
            self.on_existing(name, async |from| self.move_back(from, filter).await).await
        };
        let own = Some(HeaderFilter { name: QUEUE_HEADER, value: name.as_bytes() });
        // Dead letters outlive their queue, and a user may have permission only for them.
        let target = match self.control::<Controls>(name, &Ask::Controls {}).await {
            Err(why) if matches!(why.code, Code::NoSuchQueue | Code::Forbidden) => None,
            controls => controls?.dead_letters,
        };
        let dead = dead_letters_of(name);
        let Some(target) = target.filter(|target| *target != dead) else {
            return back(&dead, None).await;
        };
        let mut sum = (0, 0);
        for (from, filter) in [(&*target, own), (&*dead, None)] {
            match back(from, filter).await {
                Ok((moved, refused)) => sum = (sum.0 + moved, sum.1 + refused),
                Err(why) if why.code == Code::NoSuchQueue => {}
                Err(why) => return Err(why),
            }
        }
        Ok(sum)
    }

    /// Like [`Queues::redrive`] for the dead letter with this sequence.
    pub async fn replay(&self, name: &str, sequence: u64) -> Result<(u64, u32), Refused> {
        let value = sequence.to_string();
        let one = Some(HeaderFilter { name: HeaderFilter::OWN_SEQUENCE, value: value.as_bytes() });
        self.on_existing(&dead_letters_of(name), async |from| self.move_back(from, one).await).await
    }

    /// Removes a message unless it is leased; returns how many were removed.
    pub async fn remove(&self, name: &str, sequence: u64) -> Result<u32, Refused> {
        let remove = async |queue| {
            let write =
                |out: &mut Vec<u8>, number| encode_remove(queue, &[sequence], (0, number), out);
            self.ask_with(write, read!(Reply::Removal(removal) => removal.removed)).await
        };
        self.on_existing(name, remove).await
    }

    /// Moves all dead letters back, or the only one that passes a filter.
    async fn move_back(
        &self,
        from: QueueId,
        filter: Option<HeaderFilter<'_>>,
    ) -> Result<(u64, u32), Refused> {
        let figures = self.stat(from).await?;
        // Messages that arrive meanwhile stay: a job that fails again would be moved for ever.
        let messages = figures.iter().filter(|(name, _)| ["ready", "messages"].contains(name));
        let (all, mut sum) = (messages.map(|(_, count)| *count).max().unwrap_or_default(), 0);
        if all == 0 {
            return Ok((0, 0));
        }
        // A request examines a part of the queue. One with another filter makes it begin again.
        for _ in 0..MOVE_REQUESTS_MIN + all {
            let (group, limit) =
                (GroupId::default(), (all - sum).min(MOVE_MESSAGES_MAX.into()) as u32);
            let wanted = Move { from, to: None, group, limit, redrive: true, filter };
            let moved = self.ask(Request::Move(wanted), read!(Reply::Moved(moved) => moved));
            let Moved { moved, refused, more } = moved.await?;
            sum += u64::from(moved);
            let has_ended = match filter {
                Some(HeaderFilter { name: HeaderFilter::OWN_SEQUENCE, .. }) => moved + refused > 0,
                Some(_) => moved == 0 && refused > 0,
                None => moved == 0,
            };
            if has_ended || !more || sum >= all {
                // Refused messages stay in front and are tried again, so the last count is right.
                return Ok((sum, refused));
            }
        }
        Err(Refused::new(Code::Overloaded, "other requests are moving these dead letters"))
    }
}

fn dead_letters_of(name: &str) -> String {
    format!("{}{DEAD_LETTER_SUFFIX}", name.strip_suffix(DEAD_LETTER_SUFFIX).unwrap_or(name))
}

//! Queues looked at, changed, emptied and removed; their groups and dead letters.

use super::{Queues, Refused};
use crate::proto::{ListResponse, ListedQueue};
use ringway_operator::Administered;
use ringway_protocol::limits::LIST_ENTRIES_MAX;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::name::REPORTS;
use ringway_protocol::options::WAIT_MS_MAX;
use ringway_protocol::reply::{BrowsePage, GROUP_COLUMNS, QUEUE_COLUMNS, SHARD_COLUMNS};
use ringway_protocol::request::{Browse, GroupFlags, HeaderFilter};
use ringway_protocol::{Code, QueueId, QueueName, QueueOptions, Reply, Request};
use ringway_requests::queues::{MOVE_UNFINISHED, MoveState};
use ringway_requests::words::{Ask, Move, Moved};
use ringway_shards::queue::listing::{NOT_SUMMED, WHOLE_QUEUES};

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
            let page;
            (cursor, page) = self.list_ids(cursor, LIST_ENTRIES_MAX, name).await?;
            let is_found = page.iter().any(|(listed, _)| listed == name);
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

    /// The cursor of the next page, and the names and ids in this one.
    pub async fn list_ids(
        &self,
        cursor: u64,
        limit: u32,
        prefix: &str,
    ) -> Result<(u64, Vec<(String, QueueId)>), Refused> {
        let page = read!(Reply::Page { next_cursor, entries } => {
            let named = entries.iter().map(|entry| (entry.name.to_owned(), entry.queue));
            (next_cursor, named.collect::<Vec<_>>())
        });
        self.ask(Request::List { cursor: cursor | WHOLE_QUEUES, limit, prefix }, page).await
    }

    /// A page of the server's queues. A spread queue has the figures of all its parts.
    pub async fn list(
        &self,
        cursor: u64,
        limit: u32,
        prefix: &str,
    ) -> Result<ListResponse, Refused> {
        let page = read!(Reply::Page { next_cursor, entries } => {
            let queues = entries.iter().map(|entry| {
                let (name, ready, leased) = (entry.name.to_owned(), entry.ready, entry.leased);
                (entry.queue, ListedQueue { name, ready, leased })
            });
            (next_cursor, Vec::from_iter(queues))
        });
        let request = Request::List { cursor: cursor | WHOLE_QUEUES, limit, prefix };
        let (next_cursor, mut queues) = self.ask(request, page).await?;
        for (queue, listed) in queues.iter_mut().filter(|it| it.1.ready == NOT_SUMMED) {
            // It may have been deleted since.
            let figures = self.stat(*queue).await.unwrap_or_default();
            [listed.ready, listed.leased] = ["ready", "leased"].map(|it| figure(&figures, it));
        }
        Ok(ListResponse { next_cursor, queues: queues.into_iter().map(|it| it.1).collect() })
    }

    /// Returns why a split cluster does not serve some queues, which lists then lack.
    pub fn absence(&self) -> Option<String> {
        let survey = self.shard.cluster.as_ref()?.survey();
        survey.status.absent_groups.first().map(|group| group.reason.clone())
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

    /// Returns how many messages `NAME.dead` has, which outlives its queue; 0 if it is unknown.
    pub async fn dead_letters_left(&self, name: &str) -> u64 {
        let dead = [name, DEAD_LETTER_SUFFIX].concat();
        let figures = self.on_existing(&dead, async |queue| self.stat(queue).await).await;
        figure(&figures.unwrap_or_default(), "messages")
    }

    /// Moves the dead letters of a queue back to where they came from; returns how many were moved.
    /// [`Code::Conflict`] if any have to stay.
    pub async fn redrive(&self, name: &str) -> Result<u64, Refused> {
        self.redrive_some(name).await.and_then(all_moved)
    }

    async fn redrive_some(&self, name: &str) -> Result<(u64, u64), Refused> {
        let dead = dead_letters_of(name);
        if name != dead {
            match self.move_back(name, Move { dead_letters: true, ..Move::default() }).await {
                // Dead letters outlive their queue.
                Err(why) if why.code == Code::NoSuchQueue => {}
                moved => return moved,
            }
        }
        self.move_back(&dead, Move::default()).await
    }

    /// Like [`Queues::redrive`] for the dead letter with this sequence.
    pub async fn replay(&self, name: &str, sequence: u64) -> Result<(), Refused> {
        let header = Some((HeaderFilter::OWN_SEQUENCE.into(), sequence.to_string().into()));
        let moved =
            self.move_back(&dead_letters_of(name), Move { header, ..Move::default() }).await;
        match moved.and_then(all_moved)? {
            0 => Err(untouched(sequence, "gone, leased, or behind one with its key")),
            _ => Ok(()),
        }
    }

    /// Removes a message. [`Code::Conflict`] if it is gone or leased.
    pub async fn remove(&self, name: &str, sequence: u64) -> Result<(), Refused> {
        let remove = async |queue| self.remove_all(queue, &[sequence]).await;
        match self.on_existing(name, remove).await? {
            0 => Err(untouched(sequence, "gone or leased")),
            _ => Ok(()),
        }
    }

    pub(super) async fn move_back(&self, name: &str, wanted: Move) -> Result<(u64, u64), Refused> {
        let id = self.shard.sqs.new_id().to_string();
        let ask = Ask::Move(Move { id, redrive: true, wait_ms: WAIT_MS_MAX, ..wanted });
        let Moved { moved, refused, state } = self.control(name, &ask).await?;
        match state {
            MoveState::Completed => Ok((moved, refused)),
            MoveState::Running => {
                let sentence = format!("{moved} messages have moved, and the move continues later");
                Err(Refused::new(Code::Overloaded, sentence))
            }
            MoveState::Cancelled | MoveState::Failed => Err(MOVE_UNFINISHED.into()),
        }
    }
}

fn all_moved((moved, refused): (u64, u64)) -> Result<u64, Refused> {
    if refused == 0 {
        return Ok(moved);
    }
    let why = "their queue is full, paused, gone or forbidden, or they were cancelled or put again";
    Err(Refused::new(Code::Conflict, format!("{moved} returned, {refused} refused: {why}")))
}

fn untouched(sequence: u64, state: &str) -> Refused {
    Refused::new(Code::Conflict, format!("the message {sequence} is {state}: nothing was done"))
}

fn figure(figures: &Figures, name: &str) -> u64 {
    figures.iter().find(|it| it.0 == name).map_or(0, |it| it.1)
}

fn dead_letters_of(name: &str) -> String {
    format!("{}{DEAD_LETTER_SUFFIX}", name.strip_suffix(DEAD_LETTER_SUFFIX).unwrap_or(name))
}

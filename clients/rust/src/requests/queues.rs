//! Queues: declaring, finding, listing, configuring, pausing, purging and deleting them.

#[cfg(doc)]
use ringway_protocol::Code;
use ringway_protocol::greeting::Welcome;
use ringway_protocol::limits::LIST_ENTRIES_MAX;
use ringway_protocol::pattern::Pattern;
use ringway_protocol::reply::{Description, QUEUE_COLUMNS, SHARD_COLUMNS};
use ringway_protocol::{QueueId, QueueOptions, Reply, Request};

use super::check_name;
#[cfg(doc)]
use crate::Client;
use crate::error::Error;
use crate::figures::FigureTable;

/// A queue in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// Its name.
    pub name: String,
    /// Its id.
    pub queue: QueueId,
    /// Ready messages.
    pub ready: u64,
    /// Leased messages.
    pub leased: u64,
}

/// Which requests of a queue are paused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Paused {
    /// Puts are refused with [`Code::Paused`].
    Puts,
    /// Takes wait or return nothing, and subscriptions get no messages.
    Takes,
    /// Both.
    Both,
}

/// The description of a queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Described {
    /// Its name.
    pub name: String,
    /// All of its options.
    pub options: QueueOptions,
    /// Which of its requests are paused.
    pub paused: Option<Paused>,
    /// The number of shards that hold parts of it; 1 if it is not spread.
    pub parts: u16,
}

client_methods! {
    /// Creates a queue, or finds it with equal options; `None` for the server's defaults. A
    /// dead-letter queue, `NAME.dead`, must have a `deliveries_max` of 0.
    ///
    /// ```no_run
    /// use ringway_client::{Client, FullPolicy, Options, QueueOptions};
    ///
    /// let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// let queue = client.declare("orders", Some(QueueOptions {
    ///     deliveries_max: 5,
    ///     backoff_ms: 1_000,       // a second after the first failure, doubled
    ///     backoff_max_ms: 60_000,  // up to a minute
    ///     dedup_ms: 600_000,       // a put that is repeated within ten minutes is stored once
    ///     full_policy: FullPolicy::Hold,
    ///     ..QueueOptions::default()
    /// }))?;
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn declare(&self, name: &str, options: Option<QueueOptions>) -> Result<QueueId, Error> {
        self.declare_new(name, options).await.map(|(queue, _)| queue)
    }

    /// Like [`Client::declare`]; also returns whether this request created the queue.
    fn declare_new(
        &self,
        name: &str,
        options: Option<QueueOptions>,
    ) -> Result<(QueueId, bool), Error> {
        check_name(name)?;
        options.map_or(Ok(()), |options| options.check()).map_err(Error::Invalid)?;
        let (deadline, declare) = (self.deadline(), Request::Declare { name, options });
        let made = self.call_within(deadline, &declare, declared).await?;
        self.remember(name, made.0, Some(options), deadline).await?;
        Ok(made)
    }

    /// A queue's name, options and pause state.
    fn describe(&self, queue: QueueId) -> Result<Described, Error> {
        self.call_on(
            queue,
            |queue| Request::Describe { queue },
            |reply| {
                let Reply::Described(what) = reply else { return None };
                let paused = match (what.puts_paused, what.takes_paused) {
                    (true, true) => Some(Paused::Both),
                    (true, false) => Some(Paused::Puts),
                    (false, true) => Some(Paused::Takes),
                    (false, false) => None,
                };
                let Description { options, parts, .. } = what;
                Some(Described { name: what.name.to_owned(), options, paused, parts })
            },
        )
        .await
    }

    /// Replaces all options of a queue, so start from its current ones.
    ///
    /// ```no_run
    /// # use ringway_client::{Client, Options, QueueOptions};
    /// # let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// let queue = client.open("orders")?;
    /// let options = client.describe(queue)?.options;
    /// client.alter(queue, QueueOptions { lease_ms: 60_000, ..options })?;
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn alter(&self, queue: QueueId, options: QueueOptions) -> Result<(), Error> {
        options.check().map_err(Error::Invalid)?;
        self.call_on(queue, |queue| Request::Alter { queue, options }, done).await?;
        self.directory.altered(queue, options);
        Ok(())
    }

    /// Returns the id of the queue with this name.
    fn open(&self, name: &str) -> Result<QueueId, Error> {
        check_name(name)?;
        let deadline = self.deadline();
        let queue = self.call_within(deadline, &Request::Open { name }, opened).await?;
        self.remember(name, queue, None, deadline).await?;
        Ok(queue)
    }

    /// Renames a queue, if the same shard owns both names. The queue's id may change. Otherwise the
    /// error is [`Code::OtherShard`]; see [`Client::rename_or_move`].
    fn rename(&self, queue: QueueId, name: &str) -> Result<QueueId, Error> {
        check_name(name)?;
        let rename = |queue| Request::Rename { queue, name };
        let renamed = self.call_on(queue, rename, read!(Reply::Renamed { queue } => queue)).await?;
        self.directory.renamed(queue, name, renamed);
        Ok(renamed)
    }

    /// Pauses a queue's puts, its takes, or both, until [`Client::resume`]. What was paused before
    /// stays paused.
    fn pause(&self, queue: QueueId, what: Paused) -> Result<(), Error> {
        let is_both = what == Paused::Both
            || self.describe(queue).await?.paused.is_some_and(|before| before != what);
        self.set_pause(queue, Some(if is_both { Paused::Both } else { what })).await
    }

    /// Resumes a queue's puts and takes.
    fn resume(&self, queue: QueueId) -> Result<(), Error> {
        self.set_pause(queue, None).await
    }

    /// Pauses exactly these requests of a queue, and resumes the others.
    fn set_pause(&self, queue: QueueId, paused: Option<Paused>) -> Result<(), Error> {
        let puts = paused.is_some_and(|what| what != Paused::Takes);
        let takes = paused.is_some_and(|what| what != Paused::Puts);
        self.call_on(queue, |queue| Request::Pause { queue, puts, takes }, done).await
    }

    /// The figures of one queue, one row.
    fn stat_queue(&self, queue: QueueId) -> Result<FigureTable, Error> {
        let stat = |queue| Request::Stat { queue: Some(queue) };
        self.call_on(queue, stat, |reply| figures(&QUEUE_COLUMNS, reply)).await
    }

    /// The figures of the plane, one row for each shard.
    fn stat_plane(&self) -> Result<FigureTable, Error> {
        let stat = Request::Stat { queue: None };
        self.call(&stat, |reply| figures(&SHARD_COLUMNS, reply)).await
    }

    /// All queues whose names start with a prefix. If the text contains `*` or `>`, it is a pattern
    /// as in [`Client::bind`]: `orders.*.created`, `mail/>`. An empty text lists all queues. The
    /// order is unspecified. A spread queue is listed once, with the sums of its parts.
    ///
    /// The server filters by the part before the first wildcard, and the client by the rest.
    fn list(&self, pattern: &str) -> Result<Vec<Listed>, Error> {
        let pattern = match pattern.contains(['*', '>']) {
            true => Ok(Pattern::new(pattern).map_err(Error::Invalid)?),
            false => Err(pattern),
        };
        let prefix = pattern.map_or_else(|prefix| prefix, |pattern| pattern.literal_prefix());
        let is_wanted = |name: &str| pattern.is_ok_and(|pattern| pattern.matches(name));
        let mut listed = Vec::new();
        let page = |cursor| Request::List { cursor, limit: LIST_ENTRIES_MAX, prefix };
        self.pages(page, |reply| {
            let Reply::Page { next_cursor, entries } = reply else { return None };
            let entries = entries.iter().filter(|entry| pattern.is_err() || is_wanted(entry.name));
            listed.extend(entries.map(|entry| Listed {
                name: entry.name.to_owned(),
                queue: entry.queue,
                ready: entry.ready,
                leased: entry.leased,
            }));
            Some(next_cursor)
        })
        .await?;
        listed.sort_by_key(|listed| listed.queue);
        listed.dedup_by(|part, whole| {
            let is_part = part.queue == whole.queue;
            if is_part {
                whole.ready += part.ready;
                whole.leased += part.leased;
            }
            is_part
        });
        Ok(listed)
    }

    /// Removes all ready messages and returns their number.
    fn purge(&self, queue: QueueId) -> Result<u64, Error> {
        self.call_on(queue, |queue| Request::Purge { queue }, removed).await
    }

    /// Deletes a queue and returns the number of its messages.
    fn delete(&self, queue: QueueId) -> Result<u64, Error> {
        let messages = self.call_on(queue, |queue| Request::Delete { queue }, removed).await?;
        self.directory.forget(queue);
        Ok(messages)
    }

    /// Checks that the server answers.
    fn ping(&self) -> Result<(), Error> {
        self.call(&Request::Ping, read!(Reply::Pong => ())).await
    }

    /// Identifies the server's queues. The number changes only if a restart has lost them.
    fn dataset(&self) -> Result<u64, Error> {
        Ok(self.bootstrap(Some(self.deadline().at)).await?.shared().server.dataset())
    }

    /// The server's limits, its shards and its partitions.
    fn welcome(&self) -> Result<Welcome, Error> {
        let link = self.bootstrap(Some(self.deadline().at)).await?;
        Ok(link.shared().server.welcome.clone())
    }
}

methods_of_both! {
    Client.hub:

    /// Closes all connections after all messages given to [`Sender`](crate::Sender)s were answered.
    /// Returns the first error that no sender has reported. Requests of other callers that are in
    /// flight fail, and may have been carried out; later requests are refused.
    fn close(&self) -> Result<(), Error>;
}

/// A reply without a body.
pub(super) fn done(reply: Reply<'_>) -> Option<()> {
    matches!(reply, Reply::Done).then_some(())
}

pub(super) fn declared(reply: Reply<'_>) -> Option<(QueueId, bool)> {
    if let Reply::Declared { queue, created } = reply { Some((queue, created)) } else { None }
}

pub(super) fn opened(reply: Reply<'_>) -> Option<QueueId> {
    if let Reply::Opened { queue } = reply { Some(queue) } else { None }
}

pub(super) fn figures(columns: &'static [&'static str], reply: Reply<'_>) -> Option<FigureTable> {
    let Reply::Figures(figures) = reply else { return None };
    Some(FigureTable::new(columns, figures.rows().collect()))
}

fn removed(reply: Reply<'_>) -> Option<u64> {
    if let Reply::Removed(messages) = reply { Some(messages) } else { None }
}

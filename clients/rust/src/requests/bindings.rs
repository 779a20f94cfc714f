//! Publishing: bindings of queues to patterns of names, and messages that are published under a
//! name.

use ringway_protocol::limits::{FRAME_BYTES_MAX, LIST_ENTRIES_MAX};
use ringway_protocol::reply::Published;
use ringway_protocol::request::{Binding, Publish};
use ringway_protocol::{Code, Pattern, QueueId, Reply, Request};

use super::check_name;
use super::traffic::check_batch;
use crate::batch::Batch;
use crate::error::{Error, invalid};
use crate::wire::outbox::records;

/// A binding of a queue to a pattern.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bound {
    /// The queue.
    pub queue: QueueId,
    /// The pattern.
    pub pattern: String,
}

client_methods! {
    /// Binds a queue to a pattern: it gets all messages that are published under matching names.
    /// Returns whether the binding is new. Names consist of parts that are separated by `.` or `/`.
    /// In a pattern `*` stands for one part, and `>` at the end for one or more.
    ///
    /// ```no_run
    /// # use ringway_client::{Batch, Client, Options};
    /// # let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// let (all, audit) = (client.declare("all", None)?, client.declare("audit", None)?);
    /// client.bind(all, "orders.>")?;
    /// client.bind(audit, "orders.*.paid")?;
    /// let published = client.publish("orders.eu.paid", &Batch::of(&["order 7"])?)?;
    /// assert_eq!((published.matched, published.stored), (2, 2));
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn bind(&self, queue: QueueId, pattern: &str) -> Result<bool, Error> {
        let pattern = Pattern::new(pattern).map_err(Error::Invalid)?;
        let bind = |queue| Request::Bind(Binding { queue, pattern });
        let is_new = self.call_on(queue, bind, changed).await?;
        self.directory.learn_pattern(queue, pattern.as_str(), true);
        Ok(is_new)
    }

    /// Removes a binding, and returns whether it existed.
    fn unbind(&self, queue: QueueId, pattern: &str) -> Result<bool, Error> {
        let pattern = Pattern::new(pattern).map_err(Error::Invalid)?;
        let unbind = |queue| Request::Unbind(Binding { queue, pattern });
        let was_there = self.call_on(queue, unbind, changed).await?;
        self.directory.learn_pattern(queue, pattern.as_str(), false);
        Ok(was_there)
    }

    /// Every binding of the plane, page by page.
    fn bindings(&self) -> Result<Vec<Bound>, Error> {
        let mut bound = Vec::new();
        let page = |cursor| Request::Bindings { cursor, limit: LIST_ENTRIES_MAX };
        self.pages(page, |reply| {
            let Reply::Bindings(page) = reply else { return None };
            bound.extend(page.iter().map(|Binding { queue, pattern }| Bound {
                queue,
                pattern: pattern.as_str().to_owned(),
            }));
            Some(page.next_cursor)
        })
        .await?;
        Ok(bound)
    }

    /// Returns why a split cluster does not serve some queues, which [`Client::list`] then lacks.
    /// `None` if it serves all, or if the user lacks the permission `operate`.
    ///
    /// [`Client::list`]: crate::Client::list
    fn absence(&self) -> Result<Option<String>, Error> {
        if self.welcome().await?.hosts.is_empty() {
            return Ok(None);
        }
        match self.call(&Request::Bindings { cursor: 0, limit: 1 }, |_| Some(())).await {
            Err(Error::Refused { code: Code::Draining, sentence }) => Ok(Some(sentence)),
            Err(Error::Refused { .. }) => Ok(None),
            answer => answer.map(|()| None),
        }
    }

    /// Puts a batch into every queue with a binding that matches `name`. It fails with
    /// [`Error::Unheard`] if there is none, and with [`Error::PublishRefused`] if any refuses the
    /// batch. To allow one of these outcomes, match its error.
    fn publish(&self, name: &str, batch: &Batch) -> Result<Published, Error> {
        check_name(name)?;
        let batch = &*self.holdings.name_in(batch)?;
        check_batch(batch, None)?;
        if batch.as_bytes().len() + name.len() + 8 > FRAME_BYTES_MAX {
            return Err(invalid(Code::TooLarge, "the batch does not fit a frame of 1 MiB"));
        }
        let publish = Request::Publish(Publish { name, records: records(batch) });
        let deadline = self.deadline();
        self.restore_bound(deadline).await?;
        loop {
            let read = read!(Reply::Published(published) => published);
            let published = self.call_within(deadline, &publish, read).await?;
            // The request itself may have been the first to reach a new server.
            if published.matched > 0 || !self.restore_bound(deadline).await? {
                return match published {
                    Published { matched: 0, .. } => Err(Error::Unheard),
                    Published { refused: 1.., .. } => Err(Error::PublishRefused(published)),
                    _ => Ok(published),
                };
            }
        }
    }
}

fn changed(reply: Reply<'_>) -> Option<bool> {
    if let Reply::Bound { changed } = reply { Some(changed) } else { None }
}

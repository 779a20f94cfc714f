//! Consumer groups: creating, changing, deleting and listing them.

use ringway_protocol::reply::GROUP_COLUMNS;
use ringway_protocol::request::{ChangeGroup, GroupFlags, GroupOperation, Start};
use ringway_protocol::{Code, GroupId, QueueId, Reply, Request};

use super::check_name;
#[cfg(doc)]
use crate::Client;
use crate::error::Error;
use crate::figures::FigureTable;
use crate::link::Link;
use crate::link::hub::Hub;

/// A consumer group in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedGroup {
    /// Its name.
    pub name: String,
    /// Its number, for takes and subscriptions.
    pub group: GroupId,
    /// Its flags: paused, single active consumer.
    pub flags: GroupFlags,
    /// Its figures, one row.
    pub figures: FigureTable,
}

client_methods! {
    /// Creates a consumer group of a queue, or finds it with equal flags. It gets every message
    /// from `start` on, independently of other groups. [`Code::Conflict`] if it exists with
    /// different flags.
    ///
    /// ```no_run
    /// use ringway_client::{Client, GroupFlags, Options, Start, TakeOptions};
    ///
    /// let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// let queue = client.declare("orders", None)?;
    /// let audit = client.create_group(queue, "audit", Start::Earliest, GroupFlags::default())?;
    /// let taken = client.take(queue, &TakeOptions { group: audit, ..Default::default() })?;
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn create_group(
        &self,
        queue: QueueId,
        name: &str,
        start: Start,
        flags: GroupFlags,
    ) -> Result<GroupId, Error> {
        self.create_group_new(queue, name, start, flags).await.map(|(group, _)| group)
    }

    /// Like [`Client::create_group`]; also returns whether this request created the group.
    fn create_group_new(
        &self,
        queue: QueueId,
        name: &str,
        start: Start,
        flags: GroupFlags,
    ) -> Result<(GroupId, bool), Error> {
        self.change_group(queue, name, GroupOperation::Create { start, flags }).await
    }

    /// Sets a group's flags and returns its number. The flags pause the group, and restrict it to
    /// one active consumer at a time.
    fn alter_group(&self, queue: QueueId, name: &str, flags: GroupFlags) -> Result<GroupId, Error> {
        self.change_group(queue, name, GroupOperation::Alter { flags })
            .await
            .map(|(group, _)| group)
    }

    /// Deletes a group, and messages that only this group still needed. [`Code::Conflict`] for the
    /// last group.
    fn delete_group(&self, queue: QueueId, name: &str) -> Result<(), Error> {
        self.change_group(queue, name, GroupOperation::Delete).await.map(|_| ())
    }

    /// The groups of a queue with their figures.
    fn groups(&self, queue: QueueId) -> Result<Vec<ListedGroup>, Error> {
        self.call_on(
            queue,
            |queue| Request::Groups { queue },
            |reply| {
                let Reply::Groups(groups) = reply else { return None };
                let listed = groups.iter().map(|entry| ListedGroup {
                    name: entry.name.to_owned(),
                    group: self.directory.listed_group(
                        queue,
                        entry.name,
                        entry.group, entry.flags,
                    ),
                    flags: entry.flags,
                    figures: FigureTable::new(&GROUP_COLUMNS, vec![entry.figures().collect()]),
                });
                Some(listed.collect())
            },
        )
        .await
    }

    /// The number of a group; [`Code::NoSuchGroup`] if the queue has none of that name.
    fn group(&self, queue: QueueId, name: &str) -> Result<GroupId, Error> {
        check_name(name)?;
        let groups = self.groups(queue).await?;
        let found = groups.iter().find(|listed| listed.name == name);
        let found = found.ok_or_else(|| Error::Refused {
            code: Code::NoSuchGroup,
            sentence: format!("the queue has no group '{name}'"),
        })?;
        let group = (self.directory.current_group(queue, found.group), found.flags);
        Ok(self.directory.learn_group(queue, name, group, true))
    }
}

impl<L: Link> Hub<L> {
    async fn change_group(
        &self,
        queue: QueueId,
        name: &str,
        operation: GroupOperation,
    ) -> Result<(GroupId, bool), Error> {
        check_name(name)?;
        let change = |queue| Request::Group(ChangeGroup { queue, name, operation });
        let read = read!(Reply::Group { group, changed } => (group, changed));
        let (group, is_changed) = self.call_on(queue, change, read).await?;
        let (flags, is_needed) = match operation {
            GroupOperation::Create { flags, .. } => (flags, true),
            GroupOperation::Alter { flags } => (flags, false),
            GroupOperation::Delete => {
                self.directory.forget_group(queue, name);
                return Ok((group, is_changed));
            }
        };
        let group = self.directory.learn_group(queue, name, (group, flags), is_needed);
        Ok((group, is_changed))
    }
}

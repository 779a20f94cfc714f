//! Restoring queues after a restart of the server, so that their old ids keep working.
//!
//! A restarted server without a data directory does not know the ids of its predecessor. When it
//! refuses one with `NoSuchQueue`, the client declares or opens the queue as it did before, creates
//! its groups, bindings, workflow and schedules, and repeats the request with the new id. This is
//! safe, since a refused request had no effect.
//!
//! A deleted queue is not restored: the id must come from another server, or from before a restart
//! that has lost the queues. A server with a data directory keeps them, and all ids stay valid.

use std::pin::Pin;
use std::time::{Duration, Instant};

use ringway_protocol::request::{Binding, ChangeGroup, DEFAULT_GROUP_NAME, GroupOperation, Start};
use ringway_protocol::{Code, Pattern, QueueId, QueueOptions, Reply, Request};
use ringway_requests::definition::{Definition, Patch};
use ringway_requests::words::{
    Ask, Controls, Declare, Defined, FIRST_PARTITION, FullRule, FullSchedule, List, Page, to_json,
};
use ringway_workflows::words::Ask as FlowAsk;

use super::directory::{Moment, Remembered, RememberedGroup};
use super::queues::{declared, opened};
use crate::error::Error;
use crate::link::hub::{Hub, To};
use crate::link::{Deadline, Link};

/// Whether a change was refused because the user may not make it, or the server cannot.
fn is_impossible(error: &Error) -> bool {
    use Code::{Forbidden, InvalidOption, Unsupported};
    matches!(error, Error::Refused { code: Forbidden | InvalidOption | Unsupported, .. })
}

/// Whether a result is the refusal of an unknown queue.
pub(crate) fn is_unknown<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Refused { code: Code::NoSuchQueue, .. }))
}

impl<L: Link> Hub<L> {
    /// Sends a request about a queue, whose id may have changed.
    pub(crate) async fn call_on<'r, T>(
        &self,
        queue: QueueId,
        request: impl Fn(QueueId) -> Request<'r>,
        read: impl FnMut(Reply<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        self.call_on_within(self.deadline(), queue, request, read).await
    }

    /// Like [`Hub::call_on`], with another deadline.
    pub(crate) async fn call_on_within<'r, T>(
        &self,
        deadline: Deadline,
        queue: QueueId,
        request: impl Fn(QueueId) -> Request<'r>,
        mut read: impl FnMut(Reply<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        let mut queue = self.directory.current(queue);
        loop {
            let result = self.call_within(deadline, &request(queue), &mut read).await;
            if !self.follow(&mut queue, is_unknown(&result), deadline).await? {
                return result;
            }
        }
    }

    /// If the server refused an unknown queue, restores the queue and updates its id. Returns
    /// whether the request should be repeated.
    pub(crate) async fn follow(
        &self,
        queue: &mut QueueId,
        is_unknown: bool,
        deadline: Deadline,
    ) -> Result<bool, Error> {
        if !is_unknown {
            return Ok(false);
        }
        let restored = self.restore_boxed(*queue, deadline).await?;
        *queue = restored.unwrap_or(*queue);
        Ok(restored.is_some())
    }

    /// Opens a queue, or restores it if the server has lost it.
    #[cfg(feature = "tokio")]
    pub(crate) async fn open_or_restore(&self, name: &str) -> Result<QueueId, Error> {
        let opened = self.open(name).await;
        let Some(mut queue) = self.directory.named(name).map(|known| known.id()) else {
            return opened;
        };
        let is_back = self.follow(&mut queue, is_unknown(&opened), self.deadline()).await?;
        if is_back { self.open(name).await } else { opened }
    }

    /// Restores the queues with bindings if the connection is newer than these. A publish names no
    /// queue that the server could refuse. Returns whether any was restored.
    pub(super) async fn restore_bound(&self, deadline: Deadline) -> Result<bool, Error> {
        let Some(bound_at) = self.directory.bound_at() else { return Ok(false) };
        let (link, _) = self.link(To::Any, deadline.at, Duration::ZERO).await?;
        if link.shared().since <= bound_at {
            return Ok(false);
        }
        let (now, mut has_restored) = (Instant::now(), false);
        for queue in self.directory.bound() {
            let restored = self.restore_boxed(queue, deadline).await;
            // A queue that this client has only opened may not be back yet.
            has_restored |= !is_unknown(&restored) && restored?.is_some();
        }
        self.directory.set_bound_at(now);
        Ok(has_restored)
    }

    /// Keeps this rare and long work out of the future of each request, and out of other crates.
    #[inline(never)]
    fn restore_boxed(
        &self,
        queue: QueueId,
        deadline: Deadline,
    ) -> Pin<Box<dyn Future<Output = Result<Option<QueueId>, Error>> + Send + '_>> {
        Box::pin(self.restore(queue, deadline))
    }

    /// Restores a queue whose id the server does not know: declares or opens it again, with its
    /// groups and bindings, and returns its new id. `None` if the queue was deleted, or if the
    /// client never knew its name.
    async fn restore(&self, queue: QueueId, deadline: Deadline) -> Result<Option<QueueId>, Error> {
        let Some(known) = self.lost(queue, deadline).await? else { return Ok(None) };
        if known.id() != queue {
            return Ok(Some(known.id()));
        }
        let name = &known.name;
        let made = match known.declared {
            None => None,
            Some(options) => {
                let declare = Request::Declare { name, options };
                match self.call_within(deadline, &declare, declared).await {
                    // Another program has already declared it with other options.
                    Err(Error::Refused { code: Code::Conflict, .. }) => None,
                    made => Some(made?.0),
                }
            }
        };
        let id = match made {
            Some(id) => id,
            None => {
                let id = self.call_within(deadline, &Request::Open { name }, opened).await?;
                self.update_again(&known, deadline).await.map(|()| id)?
            }
        };
        self.set_up_again(known, id, deadline).await?;
        Ok(Some(id))
    }

    /// Gives a queue its options back after another program has declared it first. The server
    /// decides which of them are safe.
    async fn update_again(&self, known: &Remembered, deadline: Deadline) -> Result<(), Error> {
        let Some(options) = known.declared.flatten() else { return Ok(()) };
        let all = Definition::plain(options).values();
        let (name, wanted) = (&known.name, all.only(|it| !it.is_feature() && it.name != "level"));
        let updated = known.updated.iter().map(|(option, _)| option.to_owned()).collect();
        let declare = Declare::new(name, wanted.clone());
        let ask = Ask::Declare(Declare { restores: true, updated, ..declare });
        let restored = match self.send_control(deadline, QueueId(FIRST_PARTITION), &ask).await {
            Ok(Defined { options, .. }) => options,
            Err(error) if is_impossible(&error) => {
                log::warn!("the queue {name} has lost its options in a restart: {error}");
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        for (option, value) in wanted.iter().filter(|it| restored.get(it.0) != Some(it.1)) {
            log::warn!("after a restart, {option} of the queue {name} is no longer {value}");
        }
        Ok(())
    }

    /// Changes options, unless the user may not or the server does not know them.
    async fn alter_if_possible(
        &self,
        queue: QueueId,
        options: Patch,
        deadline: Deadline,
    ) -> Result<(), Error> {
        match self.send_control::<Defined>(deadline, queue, &Ask::Alter(options)).await {
            Err(error) if is_impossible(&error) => Ok(()),
            altered => altered.map(drop),
        }
    }

    /// Stores a queue that was opened, or declared with these options. If the client knows it from
    /// an earlier server, this restores its groups and bindings, and its earlier ids keep working,
    /// since other parts of the program may use them.
    pub(super) async fn remember(
        &self,
        name: &str,
        id: QueueId,
        declared: Option<Option<QueueOptions>>,
        deadline: Deadline,
    ) -> Result<(), Error> {
        if let Some(known) = self.directory.named(name)
            && known.id() != id
            && self.has_lost_queues(id, known.learned, deadline).await?
        {
            self.set_up_again(known, id, deadline).await?;
        }
        self.directory.learn(name, id, declared, self.moment());
        if declared.flatten().is_some_and(|options| options.spread > 1) {
            self.learn_parts(id).await;
        }
        Ok(())
    }

    fn moment(&self) -> Moment {
        Moment::now(self.state.hosts.known().dataset)
    }

    /// Creates the groups and bindings of a queue on a restarted server, and maps its earlier ids
    /// to the new one.
    async fn set_up_again(
        &self,
        known: Remembered,
        id: QueueId,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let before = known.id();
        if let Some(controls) = known.controls {
            self.restore_controls(id, *controls, deadline).await?;
        }
        if !known.features.is_empty() {
            self.alter_if_possible(id, known.features, deadline).await?;
        }
        let groups = self.restore_groups(id, known.groups, deadline).await?;
        if known.lacks_default_group {
            self.delete_default_group(id, deadline).await?;
        }
        for pattern in &known.patterns {
            let pattern = Pattern::new(pattern).map_err(Error::Invalid)?;
            let bind = Request::Bind(Binding { queue: id, pattern });
            self.call_within(deadline, &bind, read!(Reply::Bound { .. } => ())).await?;
        }
        if let Some(definition) = known.workflow {
            self.restore_workflow(id, definition, deadline).await?;
        }
        for rule in known.schedules.into_values() {
            self.restore_schedule(id, rule, deadline).await?;
        }
        self.directory.replace(before, id, groups, self.moment());
        Ok(())
    }

    /// Defines a workflow, unless another program has done so since the restart.
    async fn restore_workflow(
        &self,
        queue: QueueId,
        definition: String,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let [look, define] =
            [FlowAsk::Definition {}, FlowAsk::Define(definition)].map(|it| to_json(&it));
        let read = read!(Reply::Workflow(_) => ());
        match self.call_within(deadline, &Request::Workflow { queue, ask: &look }, read).await {
            Err(Error::Refused { code: Code::Conflict, .. }) => {
                self.call_within(deadline, &Request::Workflow { queue, ask: &define }, read).await
            }
            found => found,
        }
    }

    /// Sets a schedule, unless another program has set one with its name since the restart.
    async fn restore_schedule(
        &self,
        queue: QueueId,
        rule: FullRule,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let name = rule.rule.name.clone();
        let list = Ask::Schedules(List { name: Some(name.clone()), after: None });
        if !self.send_control::<Page>(deadline, queue, &list).await?.schedules.is_empty() {
            return Ok(());
        }
        match self.send_control::<FullSchedule>(deadline, queue, &Ask::SetSchedule(rule)).await {
            // For example, the workflow that it starts is not defined yet.
            Err(error @ Error::Refused { .. }) if !error.may_pass() => {
                log::warn!("the schedule {name} was lost in a restart: {error}");
                Ok(())
            }
            set => set.map(drop),
        }
    }

    /// Deletes the group that each new queue has. Without a consumer it would keep all messages.
    async fn delete_default_group(&self, queue: QueueId, deadline: Deadline) -> Result<(), Error> {
        let (name, operation) = (DEFAULT_GROUP_NAME, GroupOperation::Delete);
        let delete = Request::Group(ChangeGroup { queue, name, operation });
        match self.call_within(deadline, &delete, read!(Reply::Group { .. } => ())).await {
            // It is the only group, or another program has deleted it.
            Err(Error::Refused { code: Code::Conflict | Code::NoSuchGroup, .. }) => Ok(()),
            deleted => deleted,
        }
    }

    /// Sets the controls of a queue, unless another program has set some since the restart.
    async fn restore_controls(
        &self,
        queue: QueueId,
        controls: Controls,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let current: Controls = self.send_control(deadline, queue, &Ask::Controls {}).await?;
        if current == Controls::default() && current != controls {
            match self.send_control::<Controls>(deadline, queue, &Ask::Configure(controls)).await {
                // This user has only declared the controls that the queue had.
                Err(Error::Refused { code: Code::Forbidden, .. }) => {}
                configured => drop(configured?),
            }
        }
        Ok(())
    }

    /// Creates the groups that the program needs, and updates the ids of all groups. They get every
    /// message of the new queue.
    async fn restore_groups(
        &self,
        queue: QueueId,
        mut groups: Vec<RememberedGroup>,
        deadline: Deadline,
    ) -> Result<Vec<RememberedGroup>, Error> {
        if groups.is_empty() {
            return Ok(groups);
        }
        for RememberedGroup { name, flags, .. } in groups.iter().filter(|group| group.is_restored) {
            let operation = GroupOperation::Create { start: Start::Earliest, flags: *flags };
            let create = Request::Group(ChangeGroup { queue, name, operation });
            match self.call_within(deadline, &create, read!(Reply::Group { .. } => ())).await {
                // Another program has already created it with other flags.
                Err(Error::Refused { code: Code::Conflict, .. }) => {}
                made => made?,
            }
        }
        let list = Request::Groups { queue };
        let listed = self.call_within(deadline, &list, |reply| {
            let Reply::Groups(listed) = reply else { return None };
            groups.retain_mut(|group| {
                let found = listed.iter().find(|entry| entry.name == group.name);
                group.id = found.as_ref().map_or(group.id, |entry| entry.group);
                found.is_some()
            });
            Some(())
        });
        listed.await?;
        Ok(groups)
    }

    /// Whether an id belongs to a server that lost its queues, and with them all leases.
    pub(super) async fn is_outdated(&self, queue: QueueId) -> Result<bool, Error> {
        Ok(self.lost(queue, self.deadline()).await?.is_some())
    }

    /// The entry of a queue that the server has lost in a restart after the id was stored; `None`
    /// for any other queue.
    async fn lost(&self, queue: QueueId, deadline: Deadline) -> Result<Option<Remembered>, Error> {
        let Some(known) = self.directory.get(queue) else { return Ok(None) };
        if known.id() != queue || self.has_lost_queues(queue, known.learned, deadline).await? {
            return Ok(Some(known));
        }
        // The refusal may concern another queue in the request.
        let describe = Request::Describe { queue };
        if is_unknown(&self.call_within(deadline, &describe, |_| Some(())).await) {
            self.directory.forget(queue);
        }
        Ok(None)
    }

    /// Whether the server lacks the queues that were there when the client stored an id.
    async fn has_lost_queues(
        &self,
        queue: QueueId,
        learned: Moment,
        deadline: Deadline,
    ) -> Result<bool, Error> {
        let (link, _) = self.link(To::queue(queue), deadline.at, Duration::ZERO).await?;
        let now = link.shared().server.dataset();
        Ok(link.shared().since > learned.at && learned.dataset != Some(now))
    }
}

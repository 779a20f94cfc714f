//! Declares and alters queues with options: checks the permissions, and lets the store apply them.

use ringway_protocol::{
    Code, Frame, Permission, QueueId, QueueName, QueueOptions, Rejection, Request,
};
use ringway_requests::definition::{Definition, Patch, Value};
use ringway_requests::operations::key_of;
use ringway_requests::words::{Ask, Declare, Defined, from_json, to_json};
use ringway_workflows::Refused;

use super::Performer;
use crate::origin::UserId;
use crate::queue::NOT_SPREAD;

/// A request with a patch.
pub(crate) enum Patching {
    Declare(Declare),
    Alter(QueueId, Patch),
    Update(QueueId, Patch),
}

impl Patching {
    pub fn of(frame: Frame<'_>) -> Option<Self> {
        key_of(frame).filter(|key| key == "declare" || key == "alter" || key == "update")?;
        let Ok(Request::Control { queue, ask }) = Request::decode(frame) else { return None };
        match from_json(ask).ok()? {
            Ask::Declare(declare) => Some(Self::Declare(declare)),
            Ask::Alter(patch) => Some(Self::Alter(queue, patch)),
            Ask::Update(patch) => Some(Self::Update(queue, patch)),
            _ => None,
        }
    }
}

impl Performer {
    /// Carries out a request that concerns only this shard, and returns its reply.
    pub(super) fn patch(&mut self, user: UserId, request: &Patching) -> Result<String, Refused> {
        let new = self.resolve(user, request)?;
        let (queue, created) = match request {
            Patching::Alter(queue, _) | Patching::Update(queue, _) => (*queue, false),
            Patching::Declare(Declare { name, .. }) => match self.stores.open(name) {
                Ok(queue) => (queue, false),
                Err(_) => self.declare(name, Some(new.options))?,
            },
        };
        self.stores.of(queue).define(queue, new, self.now)?;
        let (Patching::Alter(_, patch)
        | Patching::Update(_, patch)
        | Patching::Declare(Declare { options: patch, .. })) = request;
        self.stores.of(queue).note_named(queue, Some(patch))?;
        let restores = matches!(request, Patching::Declare(it) if it.restores);
        if !restores && ["messages_max", "bytes_max"].iter().any(|name| patch.get(name).is_some()) {
            self.choose_limits(user, queue)?;
        }
        self.note_altered(queue);
        Ok(self.defined(queue, created)?)
    }

    /// Carries out a declaration with all options, and returns whether it has created the queue.
    pub(super) fn declare_whole(
        &mut self,
        user: UserId,
        name: &str,
        options: QueueOptions,
    ) -> Result<(QueueId, bool), Rejection> {
        let (queue, created) = match self.declare(name, Some(options)) {
            Ok(declared) => declared,
            Err(conflict) => {
                let queue = self.to_alter_instead(user, name, conflict)?;
                self.stores.of(queue).alter(queue, options, self.now).map_err(|_| conflict)?;
                self.note_altered(queue);
                (queue, false)
            }
        };
        self.stores.of(queue).note_named(queue, None)?;
        // The request also fits a queue whose limits were lifted.
        if options.bytes_max == self.stores.get(queue).options(queue)?.bytes_max {
            self.choose_limits(user, queue)?;
        }
        Ok((queue, created))
    }

    /// Returns the queue of a declaration that was refused, if it awaits its options and the user
    /// may give them. Otherwise returns the refusal.
    pub(crate) fn to_alter_instead(
        &self,
        user: UserId,
        name: &str,
        refusal: Rejection,
    ) -> Result<QueueId, Rejection> {
        let may =
            refusal.code == Code::Conflict && self.gate.may(user, Permission::Administer, name);
        let queue = self.stores.open(name).ok();
        queue.filter(|&it| may && self.stores.get(it).awaits_options(it)).ok_or(refusal)
    }

    /// Notes that a request has named the limits that a queue has, if its user may choose them.
    pub(super) fn choose_limits(&mut self, user: UserId, queue: QueueId) -> Result<(), Rejection> {
        let may = self.gate.may(user, Permission::Administer, self.stores.get(queue).name(queue)?);
        if may {
            self.stores.of(queue).choose_limits(queue)?;
        }
        Ok(())
    }

    /// Returns true if the queue of a request is spread, or will be.
    pub(crate) fn patches_parts(&self, request: &Patching) -> bool {
        let (queue, patch) = match request {
            Patching::Declare(it) => (self.stores.open(&it.name).ok(), &it.options),
            Patching::Alter(queue, patch) | Patching::Update(queue, patch) => (Some(*queue), patch),
        };
        if queue.is_some_and(|queue| self.stays_whole(queue)) {
            return false;
        }
        let is_spread = |queue| {
            let options = self.stores.get(queue).options(queue);
            self.spreads.has(queue)
                || self.stores.partitions().shards() > 1 && options.is_ok_and(|it| it.spread > 1)
        };
        let will_be = match request {
            Patching::Declare(it) if it.restores => {
                self.restored(it).is_ok_and(|new| new.options.spread > 1)
            }
            _ => matches!(patch.get("spread"), Some(Value::Number(2..))),
        };
        queue.is_some_and(is_spread) || will_be && self.stores.partitions().shards() > 1
    }

    /// Returns true if a queue has the option `spread`, but needs to remain in one part. A server
    /// with one shard has allowed both.
    pub(crate) fn stays_whole(&self, queue: QueueId) -> bool {
        let store = self.stores.get(queue);
        store.options(queue).is_ok_and(|it| it.spread > 1)
            && !self.spreads.has(queue)
            && (store.definition_of(queue).is_ok_and(|it| it.has_features())
                || store.has_jobs(queue) == Ok(true)
                || store.has_single_active(queue) == Ok(true))
    }

    fn restored(&self, declare: &Declare) -> Result<Definition, Refused> {
        let store = self.stores.get(self.stores.partitions().id_named(&declare.name));
        store.resolve_restoring(declare, self.now)
    }

    /// Returns the definition that a request leads to, if the user may give it. Changes nothing.
    pub(crate) fn resolve(&self, user: UserId, request: &Patching) -> Result<Definition, Refused> {
        let (name, old, new) = match request {
            Patching::Alter(queue, patch) | Patching::Update(queue, patch) => {
                let (store, old) = (self.stores.get(*queue), self.definition(*queue)?);
                let name = store.name(*queue)?;
                let new = match request {
                    Patching::Update(..) => {
                        store.resolve_update(&QueueName::new(name)?, &old, patch)
                    }
                    _ => store.resolve_alteration(&QueueName::new(name)?, &old, patch),
                }?;
                (name, Some(old), new)
            }
            Patching::Declare(declare @ Declare { name, options, restores, .. }) => {
                self.gate.check(user, None, name)?;
                let store = self.stores.get(self.stores.partitions().id_named(name));
                let old = store.open(name).and_then(|queue| store.definition_of(queue)).ok();
                let may_alter = self.gate.may(user, Permission::Administer, name);
                let new = match restores {
                    true => self.restored(declare),
                    false => store.resolve_declaration(&QueueName::new(name)?, options, may_alter),
                }?;
                (&**name, old, new)
            }
        };
        // A user who may use a queue may also declare it as it is.
        if old.as_ref() != Some(&new) {
            self.gate.check(user, Some(Permission::Administer), name)?;
        }
        if new.has_features() && self.patches_parts(request) {
            return Err(NOT_SPREAD.into());
        }
        self.may_define(user, &old.unwrap_or_default(), &new)?;
        Ok(new)
    }

    /// Checks a change of features. A new queue for dead letters needs a permission too.
    pub(super) fn may_define(
        &self,
        user: UserId,
        old: &Definition,
        new: &Definition,
    ) -> Result<(), Rejection> {
        let target = new.features.dead_letters.as_ref();
        let target = target.filter(|_| target != old.features.dead_letters.as_ref());
        target.map_or(Ok(()), |name| self.may_administer(user, name))
    }

    /// Returns the reply that describes a queue.
    pub(crate) fn defined(&self, queue: QueueId, created: bool) -> Result<String, Rejection> {
        let options = self.definition(queue)?.values();
        Ok(to_json(&Defined { queue: queue.0, created, options }))
    }

    /// A dead-letter queue is spread like its queue, whatever its own options say.
    fn definition(&self, queue: QueueId) -> Result<Definition, Rejection> {
        let mut definition = self.stores.get(queue).definition_of(queue)?;
        let parts = self.spreads.get(queue).map_or(0, |spread| spread.parts.len() as u16);
        definition.options.spread = definition.options.spread.max(parts);
        Ok(definition)
    }
}

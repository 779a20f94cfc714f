//! Carries out the requests about a queue's settings, single deliveries, and background moves.

use ringway_protocol::name::is_internal;
use ringway_protocol::options::LEASE_MS_MAX;
use ringway_protocol::request::{Range, Ranges, Settle};
use ringway_protocol::{Code, Kind, LeaseId, Permission, QueueId, QueueName, Rejection};
use ringway_requests::definition::{FIFO_SUFFIX, UNLIMITED, lift_default_limits};
use ringway_requests::queues::{Ask, Definition, Delivered, Found, Step};
use ringway_requests::words::to_json;
use ringway_workflows::{Refused, SUFFIX};

use super::Performer;
use crate::origin::UserId;
use crate::users::Happened;

/// Messages that one request may name. Finding one can take a search.
const DELIVERIES_MAX: usize = 16;

const INVALID_STEPS: Rejection = Rejection::new(
    Code::InvalidOption,
    "a request names at most 16 deliveries, and a lease lasts at most 12 hours",
);
const REVISED: Rejection =
    Rejection::new(Code::Conflict, "the settings have changed meanwhile: read them again");
const NO_TARGET: Rejection =
    Rejection::new(Code::InvalidOption, "a move needs a target, or the origins to which it may go");
const INVALID_NAME: Rejection =
    Rejection::new(Code::InvalidOption, "the name is not that of an ordinary queue");
const OTHER_PARTITION: Rejection =
    Rejection::new(Code::InvalidOption, "the id does not have the partition of the name");

impl Performer {
    /// Returns the reply to a request in JSON.
    pub(super) fn answer_about_queue(
        &mut self,
        user: UserId,
        queue: QueueId,
        ask: Ask,
    ) -> Result<String, Refused> {
        let (now, store) = (self.now, self.stores.of(queue));
        Ok(match ask {
            Ask::Definition {} => to_json(&store.definition_of(queue)?.of_sqs()),
            Ask::Define(definition) => {
                self.redefine(user, queue, definition).map(|()| to_json(&()))?
            }
            Ask::Create(name, definition) => to_json(&self.create(user, queue, &name, definition)?),
            Ask::Deliveries(deliveries) => to_json(&self.step_delivered(queue, &deliveries)?),
            Ask::ExtendOne { lease, index, lease_ms } => {
                to_json(&store.extend_one(queue, (LeaseId(lease), index), lease_ms, now)?)
            }
            Ask::Attempt { .. } => unreachable!("it needs the origin"),
            Ask::Lift {} => {
                if self.lifts_limits && store.lift_limits(queue, now)? {
                    self.gate.record_in(store.name(queue)?, Happened::Control("lift"), user);
                }
                let options = store.options(queue)?;
                to_json(&([options.messages_max, options.bytes_max] == [UNLIMITED; 2]))
            }
            Ask::Overdue {} => to_json(&store.count_overdue(queue)?),
            Ask::EndDelays {} => to_json(&store.end_delays(queue, now)?),
            Ask::Clear {} => to_json(&store.clear(queue, now)?),
            Ask::Moves {} => {
                let mut tasks = store.move_tasks(queue)?;
                tasks.iter_mut().for_each(|task| task.order.origins.clear());
                to_json(&tasks)
            }
            Ask::StartMove(order) if order.to.is_none() && order.origins.is_empty() => {
                Err(NO_TARGET)?
            }
            Ask::StartMove(order) => {
                let mut targets = order.to.iter().chain(&order.origins);
                targets.try_for_each(|name| self.may_administer(user, name))?;
                self.stores.of(queue).start_move(queue, order, now).map(|()| to_json(&()))?
            }
            Ask::CancelMove(id) => {
                let before = self.answer_about_queue(user, queue, Ask::Moves {})?;
                self.stores.of(queue).cancel_move(queue, &id, now).map(|()| before)?
            }
        })
    }

    fn create(
        &mut self,
        user: UserId,
        partition: QueueId,
        name: &str,
        definition: Definition,
    ) -> Result<bool, Refused> {
        self.may_administer(user, name)?;
        if self.stores.partitions().named(name) != partition.partition() {
            return Err(OTHER_PARTITION.into());
        }
        let (queue, is_new) = self.declare(name, None)?;
        if is_new && let Err(why) = self.define_new(user, queue, definition) {
            self.delete(queue)?;
            return Err(why);
        }
        Ok(is_new)
    }

    /// SQS has no limit on a backlog, and no attribute that could show or raise one.
    fn define_new(&mut self, user: UserId, queue: QueueId, new: Definition) -> Result<(), Refused> {
        let mut unlimited = self.stores.get(queue).definition_of(queue)?;
        if self.lifts_limits {
            lift_default_limits(&mut unlimited.options);
        }
        self.stores.of(queue).define(queue, unlimited, self.now)?;
        self.redefine(user, queue, new)
    }

    /// Makes gateways forget a FIFO queue whose options may have changed, since they remember its
    /// window of deduplication.
    pub(super) fn note_altered(&self, queue: QueueId) {
        let name = self.stores.get(queue).name(queue);
        self.stats().renames.add(name.is_ok_and(|it| it.ends_with(FIFO_SUFFIX)).into());
    }

    fn redefine(&mut self, user: UserId, queue: QueueId, new: Definition) -> Result<(), Refused> {
        let old = self.stores.get(queue).definition_of(queue)?;
        if new.settings.revision != old.features.revision {
            return Err(REVISED.into());
        }
        let invalid = |sentence| Refused { code: Code::InvalidOption, sentence };
        let new = old.clone().with_sqs(new).map_err(invalid)?;
        self.may_define(user, &old, &new)?;
        self.stores.of(queue).define(queue, new, self.now)?;
        // Gateways remember the settings together with the name.
        self.stats().renames.add(1);
        Ok(())
    }

    /// Checks a name that the server will use on behalf of a user.
    pub(super) fn may_administer(&self, user: UserId, name: &str) -> Result<(), Rejection> {
        if QueueName::new(name).is_err() || is_internal(name) || name.ends_with(SUFFIX) {
            return Err(INVALID_NAME);
        }
        self.gate.check(user, Some(Permission::Administer), name)
    }

    fn step_delivered(
        &mut self,
        queue: QueueId,
        all: &[Delivered],
    ) -> Result<Vec<Found>, Rejection> {
        let is_too_long = |it: &Delivered| matches!(it.step, Step::Extend(ms) if ms > LEASE_MS_MAX);
        if all.len() > DELIVERIES_MAX || all.iter().any(is_too_long) {
            return Err(INVALID_STEPS);
        }
        let step = |delivered| {
            let store = self.stores.of(queue);
            let (found, leased) = store.step_delivered(queue, delivered, self.now)?;
            if let Some((lease, first)) = leased {
                let mut room = Default::default();
                let ranges = Ranges::one(Range { first, count: 1 }, &mut room);
                let settle = Settle { queue, lease, ranges, delay_ms: 0 };
                store.ack(&settle, self.now, &mut self.verdicts)?;
                self.stats().acks.add(1);
                self.trace_settlement(Kind::Ack, &settle);
            }
            Ok(found)
        };
        all.iter().map(step).collect()
    }
}

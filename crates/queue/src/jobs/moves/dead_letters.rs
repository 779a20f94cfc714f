//! Remembers where the dead letters of a queue have gone, and plans the moves that fetch them.
//!
//! A redrive searches the queues to which the server has forwarded them. The commands for one job
//! also search each queue that has got some in any other way, which that queue remembers. A redrive
//! does not, since clients move letters in order to set them aside.

use ringway_protocol::options::WAIT_MS_MAX;
use ringway_protocol::{QueueId, Rejection};
use ringway_requests::moves::{DeadJob, FormerName, Plan, Source, Task, Trail};
use ringway_requests::queues::Order;

use crate::clock::Now;
use crate::limits::TRAIL_NAMES_MAX;
use crate::log::events::Event;
use crate::origin::Origin;
use crate::state::queue::Queue;
use crate::store::Store;

impl Store {
    /// Begins to retry or delete the dead letter of a job. The answer to `origin` follows.
    pub(crate) fn reach_letter(
        &mut self,
        id: QueueId,
        job: DeadJob,
        deletes: bool,
        origin: Origin,
        now: Now,
    ) -> Result<(), Rejection> {
        let Origin { shard, peer, stream, request, .. } = origin;
        let task = format!("{:x}-{shard:x}-{peer:x}-{stream:x}-{request:x}", now.ns);
        self.search_letter(id, &task, job, deletes, now)?;
        self.sleep(id, Event::DeadLetterHandled(task.into()), WAIT_MS_MAX, origin, now)
    }

    /// Begins the move with the name `task` that fetches or deletes such a letter.
    pub(crate) fn search_letter(
        &mut self,
        id: QueueId,
        task: &str,
        job: DeadJob,
        deletes: bool,
        now: Now,
    ) -> Result<(), Rejection> {
        let (name, mut plan) = (self.name(id)?.to_owned(), self.plan_for_dead_letters(id));
        plan.filter.job = Some(job);
        let plan = Plan { redrive: true, deletes, messages_left: Some(1), ..plan };
        let order = Order { id: task.to_owned(), to: Some(name), ..Order::default() };
        self.add_task(id, Task::unlisted(order, plan, now.wall_ms), now)
    }

    /// Returns a plan that fetches the dead letters of a queue, those of the oldest place first.
    pub(super) fn plan_for_dead_letters(&self, id: QueueId) -> Plan {
        let (queue, mut plan) = (self.catalog.at(id.slot() as u32), Plan::default());
        let own = queue.name.dead_letter().map(|name| name.as_str().to_owned());
        plan.sources.extend(own.map(|name| Source { name: Some(name), ..Source::default() }));
        if let Some(featured) = queue.known_featured() {
            let (name, trail) = (queue.name.as_str(), &featured.moves.trail);
            plan.add_places(name, featured.features.dead_letters.as_slice());
            trail.former_targets.iter().for_each(|target| plan.add_former_place(name, target));
            plan.filter.former_names.clone_from(&trail.former_names);
        }
        plan
    }

    /// Returns `NAME.dead`, if it exists.
    pub(crate) fn dead_letter_queue(&self, queue: &Queue) -> Option<&Queue> {
        Some(self.catalog.at(self.catalog.named(&queue.name.dead_letter()?)?))
    }

    /// Notes that dead letters no longer go to this queue.
    pub(crate) fn note_former_target(&mut self, slot: u32, name: String, now: Now) {
        let former = FormerName { name, until_ms: now.wall_ms };
        self.add_to_trail(slot, |trail| &mut trail.former_targets, former);
    }

    /// Notes the name of a queue that is about to get another one.
    pub(crate) fn note_former_name(&mut self, slot: u32) {
        if let Ok(base) = self.base_of(self.catalog.at(slot).id) {
            let origin = self.catalog.at(base.slot() as u32).name.clone();
            self.note_origin(slot, origin.as_str());
        }
        let queue = self.catalog.at(slot);
        if queue.features().is_some_and(|it| it.dead_letters.is_some())
            || queue.trail().is_some_and(|it| !it.former_targets.is_empty())
            || queue.known_jobs().is_some()
            || self.dead_letter_queue(queue).is_some()
        {
            let until_ms = self.segments.changes.now().wall_ms;
            let name = FormerName { name: queue.name.as_str().to_owned(), until_ms };
            self.add_to_trail(slot, |trail| &mut trail.former_names, name);
        }
    }

    /// Notes that a queue has got a dead letter of `origin`.
    pub(crate) fn note_origin(&mut self, slot: u32, origin: &str) {
        if !self.catalog.at(slot).may_have_letters_of(origin) {
            self.add_to_trail(slot, |trail| &mut trail.origins, origin.to_owned());
        }
    }

    /// Returns the names of the queues that may have the dead letter of a job, whose queue has had
    /// the names `origins`. Visits every queue.
    pub fn holders_of_letter(&self, origins: &[String]) -> impl Iterator<Item = &str> {
        // Earlier formats have no origins, but a start notices each letter with an id.
        let holds = move |queue: &&Queue| {
            origins.iter().any(|it| queue.may_have_letters_of(it))
                || queue.known_jobs().is_some_and(|jobs| jobs.has_met_letters)
        };
        self.catalog.iter().filter(|it| it.logs.live() > 0).filter(holds).map(|it| it.name.as_str())
    }

    fn add_to_trail<T>(&mut self, slot: u32, list: fn(&mut Trail) -> &mut Vec<T>, new: T) {
        let list = list(&mut self.catalog.at_mut(slot).featured().moves.trail);
        list.insert(0, new);
        list.truncate(TRAIL_NAMES_MAX);
        self.record_tasks(slot);
    }
}

impl Queue {
    fn may_have_letters_of(&self, origin: &str) -> bool {
        let origins = self.trail().map_or(&[][..], |trail| &trail.origins);
        origins.len() == TRAIL_NAMES_MAX || origins.iter().any(|it| it == origin)
    }
}

//! Lets requests sleep until a job ends or is cancelled, a move ends, or an instance changes.
//! They are waiting requests like takes, so they end with their connection and their queue.

use std::rc::Rc;

use ringway_protocol::options::WAIT_MS_MAX;
use ringway_protocol::{Code, QueueId, Rejection};
use ringway_requests::words::{LabelledJob, Wait as JobWait, WaitWatch, to_json};
use ringway_workflows::words::{Ask, Wait as InstanceWait};
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::{Now, deadline_ns};
use crate::log::events::{Event, News, Sleep};
use crate::log::timers::Timer;
use crate::origin::Origin;
use crate::state::catalog::NO_SUCH_QUEUE;
use crate::state::groups::GroupSlot;
use crate::state::waits::Asks;
use crate::store::Store;

const TOO_LONG: Rejection =
    Rejection::new(Code::InvalidOption, "'wait_ms' is at most 3600000: ask again after that");
const TOO_MANY: Rejection =
    Rejection::new(Code::TooManyWaits, "the shard has as many waiting requests as it may have");
const STILL_SEARCHING: Rejection = Rejection::new(
    Code::Overloaded,
    "the search for the dead letter continues: look at the job later",
);
const NO_INSTANCE: Rejection = Rejection::new(Code::NoSuchInstance, "the instance is gone");

/// The methods for requests return the reply, or `None` if it follows as an answer to `origin`.
impl Store {
    /// Describes a job at its end; with `owner`, only one that this user has put.
    pub fn wait_for_job(
        &mut self,
        queue: QueueId,
        wait: &JobWait,
        owner: Option<&str>,
        origin: Origin,
        now: Now,
    ) -> Result<Option<String>, Rejection> {
        self.wake_sleepers();
        let is_own = |job: &&LabelledJob| owner.is_none() || job.owner.as_deref() == owner;
        if let Some(mut job) = self.missed_end(queue, wait).filter(is_own).cloned() {
            job.job.id.clone_from(&wait.id);
            return Ok(Some(to_json(&job)));
        }
        owner.map(|owner| self.check_owner(queue, &wait.id, owner, now)).transpose()?;
        let job = self.awaited_job(queue, &wait.id, now)?;
        if job.state.is_finished() || wait.wait_ms == 0 {
            return Ok(Some(to_json(&job)));
        }
        self.catalog.get_mut(queue)?.jobs().await_end(&wait.id, wait.token, &self.segments);
        let event = Event::JobEnded(wait.id.as_str().into());
        self.sleep(queue, event, wait.wait_ms, origin, now).map(|()| None)
    }

    /// Returns the end of the job that this wait has found earlier, or else the latest one if the
    /// queue has forgotten the job.
    fn missed_end(&self, queue: QueueId, wait: &JobWait) -> Option<&LabelledJob> {
        let jobs = self.catalog.get(queue).ok()?.known_jobs()?;
        let hash = jobs.hash(wait.id.as_bytes());
        let ends = || self.sleepers.job_ends.of(queue, hash);
        let own = wait.token.and_then(|token| {
            let is_inherited = wait.found && !jobs.may_know_wait(hash, token);
            let first = || ends().last().filter(|it| is_inherited && it.is_early);
            ends().find(|it| it.tokens.contains(&token)).or_else(first)
        });
        let is_forgotten = jobs.track_ms == 0 && jobs.find(hash).is_none();
        own.or(ends().next().filter(|_| is_forgotten)).map(|it| &it.job)
    }

    /// Like [`Store::watch`], when the consumer does not know the reply yet.
    pub fn wait_for_watch(
        &mut self,
        queue: QueueId,
        wait: &WaitWatch,
        origin: Origin,
        now: Now,
    ) -> Result<Option<String>, Rejection> {
        let watched = self.watch(queue)?;
        if watched != wait.known || wait.wait_ms == 0 {
            return Ok(Some(to_json(&watched)));
        }
        self.sleep(queue, Event::Watched, wait.wait_ms, origin, now).map(|()| None)
    }

    /// Describes an instance at its end or its next change. `state` is its current description.
    pub fn wait_for_instance(
        &mut self,
        queue: QueueId,
        wait: &InstanceWait,
        state: Vec<u8>,
        origin: Origin,
        now: Now,
    ) -> Result<Option<Vec<u8>>, Rejection> {
        let is_new = wait.known.is_some_and(|known| known != xxh3_64(&state));
        if is_new || wait.wait_ms == 0 || !self.await_instance(queue, wait) {
            return Ok(Some(state));
        }
        let event =
            if wait.known.is_some() { Event::InstanceChanged } else { Event::InstanceEnded };
        self.sleep(queue, event(wait.id.as_str().into()), wait.wait_ms, origin, now).map(|()| None)
    }

    /// Returns the reply that belongs to the last answer, if its request has slept.
    pub fn take_reply(&mut self) -> Option<Rc<str>> {
        self.sleepers.reply.take()
    }

    /// Answers the sleeping requests of some senders as if their time were over.
    pub fn end_sleeps(&mut self, is_meant: impl Fn(Origin) -> bool, now: Now) {
        self.wake_sleepers();
        let slots = self.sleepers.slots().filter(|slot| is_meant(self.waits[*slot].origin));
        Vec::from_iter(slots).into_iter().for_each(|slot| self.end_sleep(slot, now));
    }

    pub(crate) fn sleep(
        &mut self,
        queue: QueueId,
        event: Event,
        wait_ms: u32,
        origin: Origin,
        now: Now,
    ) -> Result<(), Rejection> {
        if wait_ms > WAIT_MS_MAX {
            return Err(TOO_LONG);
        }
        if self.waits.is_full(&self.segments.spender) {
            return Err(TOO_MANY);
        }
        // Earlier events must not reach this request.
        self.wake_sleepers();
        let place = queue.slot() as u32;
        let slot = self.waits.create(
            Asks::Event(Sleep::until(queue, &event)),
            GroupSlot { slot: place, group: 0 },
            origin,
        );
        let timer = self.wheel.arm(deadline_ns(now.ns, wait_ms), Timer::Wait(slot));
        self.waits[slot].timer = Some(timer);
        self.sleepers.add(slot, (place, event));
        Ok(())
    }

    /// Tells consumers that [`Store::watch`] has a new reply.
    pub(crate) fn announce_watched(&mut self, queue: QueueId) {
        let topic = (queue.slot() as u32, Event::Watched);
        if self.sleepers.first_of(&topic).is_some()
            && let Ok(watched) = self.watch(queue)
        {
            self.segments.news.push(News { topic, reply: to_json(&watched).into(), job_end: None });
            self.wake_sleepers();
        }
    }

    /// Answers a sleeping request with the current state.
    pub(crate) fn end_sleep(&mut self, slot: u32, now: Now) {
        let topic = self.sleepers.topic(slot).clone();
        let Some(queue) = self.catalog.find(topic.0).map(|queue| queue.id) else {
            return self.wake(slot, Err(NO_SUCH_QUEUE));
        };
        let reply = match &topic.1 {
            Event::Watched => self.watch(queue).map(|watched| to_json(&watched)),
            Event::JobEnded(id) => self.awaited_job(queue, id, now).map(|job| to_json(&job)),
            Event::MoveEnded(id) => self.describe_move(topic.0, id),
            Event::DeadLetterHandled(_) => Err(STILL_SEARCHING),
            Event::InstanceEnded(id) | Event::InstanceChanged(id) => {
                let state = self.ask_workflow(queue, &Ask::Show(id.to_string()), now);
                state
                    .map(|json| String::from_utf8(json).expect("JSON is text"))
                    .or(Err(NO_INSTANCE))
            }
        };
        self.wake(slot, reply.map(Rc::from));
    }
}

//! Answers the requests that sleep until an event, and keeps the ends of jobs that they may miss.

use std::rc::Rc;

use ringway_protocol::Rejection;

use crate::clock::Now;
use crate::log::timers::{Timer, arm_earlier};
use crate::state::catalog::NO_SUCH_QUEUE;
use crate::store::Store;

impl Store {
    /// Answers the requests whose events have happened.
    pub(crate) fn wake_sleepers(&mut self) {
        let now = self.segments.changes.now();
        for news in std::mem::take(&mut self.segments.news) {
            if let Some((end, queue)) = news.job_end.zip(self.catalog.find(news.topic.0)) {
                self.sleepers.job_ends.keep(queue.id, end, news.reply.len(), now.ns);
            }
            while let Some(slot) = self.sleepers.first_of(&news.topic) {
                self.wake(slot, Ok(news.reply.clone()));
            }
        }
        self.forget_job_ends(now);
    }

    /// Forgets the ends that are too old or too many. No news may be waiting, since the id of such
    /// an end must stay awaited.
    pub(crate) fn forget_job_ends(&mut self, now: Now) {
        let ends = &mut self.sleepers.job_ends;
        while let Some((queue, hash)) = ends.forget_one(now.ns) {
            if ends.of(queue, hash).next().is_none()
                && let Some(jobs) = self.catalog.get_mut(queue).ok().and_then(|it| it.jobs_in(None))
            {
                jobs.stop_awaiting(hash);
            }
        }
        if let Some(at_ns) = ends.next_ns() {
            arm_earlier(&mut self.wheel, &mut self.sleepers.timer, at_ns, Timer::JobEnds);
        }
    }

    /// Refuses the sleeping requests of a deleted queue. Subtracts them from `left`, and stops at
    /// 0.
    pub(crate) fn refuse_sleepers(&mut self, queue: u32, left: &mut u32) {
        self.wake_sleepers();
        while let Some(slot) = self.sleepers.first_in(queue).filter(|_| *left > 0) {
            *left -= 1;
            self.wake(slot, Err(NO_SUCH_QUEUE));
        }
    }

    /// Makes the answer to a sleeping request due.
    pub(crate) fn wake(&mut self, slot: u32, reply: Result<Rc<str>, Rejection>) {
        self.stop_sleeping(slot);
        let outcome = reply.map(|reply| drop(self.sleepers.replies.insert(slot, reply)));
        self.waits.give_answer(slot, outcome);
    }

    pub(crate) fn stop_sleeping(&mut self, slot: u32) {
        self.sleepers.remove(slot);
        if let Some(timer) = self.waits[slot].timer.take() {
            self.wheel.disarm(timer);
        }
    }
}

//! Carries out the requests of job control, and runs schedules that are due.

use std::rc::Rc;

use ringway_protocol::{Code, Kind, LeaseId, Permission, QueueId, Rejection, Reply};
use ringway_requests::queues::Ask as OfQueue;
use ringway_requests::words::{
    Ask, FullSchedule, LabelledJob, List, Next, Page, Wait, from_json, to_json,
};
use ringway_workflows::Refused;

use super::define::Patching;
use super::owners::{owner, pay_for_run};
use super::{Asker, Performed, Performer};
use crate::limits::SHED_PUTS_PERCENT;
use crate::origin::UserId;
use crate::path::routes::Route;
use crate::queue::Store;
use crate::storage::archive::Shortage;

const ONLY_OWN_JOBS: Rejection = Rejection::new(
    Code::Forbidden,
    "the user lacks the permission 'watch', 'take' or 'administer' for this queue",
);

const ONLY_WATCHES: Rejection = Rejection::new(
    Code::Forbidden,
    "the permission 'watch' only shows the jobs of others: this needs 'take' or 'administer'",
);

impl Performer {
    /// Carries out a request about the jobs, limits or schedules of a queue.
    pub(super) fn control(
        &mut self,
        asker: Asker,
        queue: QueueId,
        ask: &str,
        out: &mut Vec<u8>,
    ) -> Result<Performed, Rejection> {
        let ask: Ask = match from_json(ask) {
            Ok(ask) => ask,
            Err(why) => {
                let sentence = format!("the request is not understood: {why:.500}");
                let why = Refused { code: Code::InvalidOption, sentence };
                self.refuse_in_words(asker, Kind::Control, &why, out);
                return Ok(Performed::Answered);
            }
        };
        let (origin, now) = (asker.origin, self.now);
        let queue = ask.lease().map_or(queue, |lease| self.spreads.leased(queue, LeaseId(lease)));
        self.may_control(origin.identity.user, queue, &ask)?;
        let owner = self.owner_in(origin.identity.user, queue);
        let watches = owner.is_some() && self.watches(origin.identity.user, queue);
        let store = self.stores.of(queue);
        store.check_job(queue, &ask)?;
        let reply = match ask {
            Ask::Jobs(list) if watches => {
                let mut page = store.list_jobs(queue, &list, None, now)?;
                page.jobs.iter_mut().for_each(|job| hide_results(job, owner.as_deref()));
                Ok(Some(to_json(&page)))
            }
            Ask::Show(id) if watches => {
                let mut job = store.job(queue, &id, now)?;
                hide_results(&mut job, owner.as_deref());
                Ok(Some(to_json(&job)))
            }
            Ask::DeadLetters(_) if owner.is_some() && !watches => return Err(ONLY_OWN_JOBS),
            Ask::DeadLetters(ask) => {
                let mut page = store.sum_up_letters(queue, &ask, now)?;
                page.parts.extend(self.spreads.parts(queue).iter().skip(1).map(|part| part.0));
                Ok(Some(to_json(&page)))
            }
            Ask::Jobs(list) => {
                Ok(Some(to_json(&store.list_jobs(queue, &list, owner.as_deref(), now)?)))
            }
            Ask::Wait(wait) => {
                Ok(store.wait_for_job(queue, &wait, owner.as_deref(), origin, now)?)
            }
            Ask::WaitWatch(wait) => Ok(store.wait_for_watch(queue, &wait, origin, now)?),
            Ask::Queue(OfQueue::Attempt { id, lease_ms }) => {
                Ok(Some(to_json(&self.attempt(origin, queue, &id, lease_ms)?)))
            }
            Ask::Move(wanted) => self.begin_move(origin, queue, wanted),
            Ask::Retry(id) if store.follow_letter(queue, &id, false, origin, now)? => Ok(None),
            Ask::Delete(id) if store.follow_letter(queue, &id, true, origin, now)? => Ok(None),
            // The caller parks this request if the dead letter is only on the disk.
            Ask::Retry(id) => Ok(Some(to_json(&store.retry_job(queue, &id, now)?))),
            ask => self.answer_control(origin.identity.user, queue, ask).map(Some),
        };
        match reply {
            Ok(Some(json)) => Reply::Control(&json).encode(Kind::Control, asker.ids(), out),
            Ok(None) => return Ok(Performed::Waiting(0)),
            Err(why) => self.refuse_in_words(asker, Kind::Control, &why, out),
        }
        Ok(Performed::Answered)
    }

    /// Carries out a request that never waits.
    fn answer_control(
        &mut self,
        user: UserId,
        queue: QueueId,
        ask: Ask,
    ) -> Result<String, Refused> {
        let (gate, partition) = (Rc::clone(&self.gate), queue.partition() as u8);
        let (now, store) = (self.now, self.stores.of(queue));
        let mut schedule = match ask {
            Ask::Begin(job) => return Ok(to_json(&store.begin(queue, &job, now)?)),
            Ask::Postpone(job) => return Ok(to_json(&store.postpone(queue, &job, now)?)),
            Ask::Refuse(job) => return Ok(to_json(&store.refuse(queue, &job, now)?)),
            Ask::Handlers(named) => return Ok(to_json(&store.name_handlers(queue, &named)?)),
            Ask::Summary {} => return Ok(to_json(&store.summary(queue, now)?)),
            Ask::Declare(declare) => return self.patch(user, &Patching::Declare(declare)),
            Ask::Alter(patch) => return self.patch(user, &Patching::Alter(queue, patch)),
            Ask::Update(patch) => return self.patch(user, &Patching::Update(queue, patch)),
            Ask::Options {} => return Ok(self.defined(queue, false)?),
            Ask::Configure(controls) => {
                self.patch(user, &Patching::Alter(queue, (&controls).into()))?;
                return Ok(to_json(&self.stores.get(queue).controls(queue)?));
            }
            Ask::Controls {} => return Ok(to_json(&store.controls(queue)?)),
            Ask::Watch {} => return Ok(to_json(&store.watch(queue)?)),
            Ask::Show(id) => return Ok(to_json(&store.job(queue, &id, now)?)),
            Ask::Cancel(id) => return Ok(to_json(&store.cancel_job(queue, &id, now)?)),
            Ask::Withdraw(call) => return Ok(to_json(&store.withdraw_call(queue, &call, now)?)),
            Ask::Wait(_)
            | Ask::WaitWatch(_)
            | Ask::Move(_)
            | Ask::Retry(_)
            | Ask::Jobs(_)
            | Ask::DeadLetters(_) => {
                unreachable!("these may wait")
            }
            Ask::Delete(id) => return Ok(to_json(&store.delete_job(queue, &id, now)?)),
            Ask::Schedules(list) => {
                return Ok(to_json(&self.schedules(user, queue, false, &list)?));
            }
            Ask::AllSchedules(list) => {
                return Ok(to_json(&self.schedules(user, queue, true, &list)?));
            }
            Ask::Usage(start) => return Ok(to_json(&self.usage(user, queue, start.position)?)),
            Ask::Survey(ask) => return Ok(to_json(&self.survey(user, partition, &ask))),
            Ask::Consumers(from) => return Ok(to_json(&self.consumers(user, (partition, from)))),
            Ask::Connections(from) => {
                return Ok(to_json(&self.connections(user, (partition, from))?));
            }
            Ask::Close(close) => return Ok(to_json(&self.close_connection(user, close)?)),
            Ask::History {} => {
                let mut history = self.history.of(&self.stores, queue, now)?;
                history.parts.extend(self.spreads.parts(queue).iter().skip(1).map(|part| part.0));
                return Ok(to_json(&history));
            }
            Ask::Queue(ask) => return self.answer_about_queue(user, queue, ask),
            Ask::SetSchedule(rule) => {
                store.set_schedule(queue, &rule, gate.name_of(user).as_deref(), now)?
            }
            Ask::RemoveSchedule(name) => store.remove_schedule(queue, &name, now)?,
            Ask::PauseSchedule(name) => store.pause_schedule(queue, &name, true, now)?,
            Ask::ResumeSchedule(name) => store.pause_schedule(queue, &name, false, now)?,
            Ask::RunSchedule(name) => {
                let of_queue = store.name(queue)?.to_owned();
                let may_run =
                    |owner: Option<&str>, bytes| pay_for_run(&gate, owner, &of_queue, bytes);
                let ran = store.run_schedule_now(queue, &name, &may_run, now);
                ran.inspect(|_| self.stats().puts.add(1))?
            }
        };
        self.hide_payload(user, &mut schedule);
        Ok(to_json(&schedule))
    }

    /// Checks the conditions of a request other than the permission for its queue.
    fn may_control(&self, user: UserId, queue: QueueId, ask: &Ask) -> Result<(), Rejection> {
        if self.spreads.has(queue) || self.spreads.whole(queue).is_some() {
            Route::of_control(ask).check()?;
        }
        if let Some(owner) = self.owner_in(user, queue) {
            let store = self.stores.get(queue);
            match ask {
                Ask::Show(_) if self.watches(user, queue) => {}
                // A user who watches can see that the job exists.
                Ask::Wait(Wait { id, found: false, .. }) | Ask::Cancel(id) | Ask::Retry(id)
                    if self.watches(user, queue) =>
                {
                    let job = store.job(queue, id, self.now)?;
                    job.owner.filter(|it| *it == *owner).ok_or(ONLY_WATCHES)?;
                }
                Ask::Show(id) | Ask::Cancel(id) | Ask::Retry(id) => {
                    store.check_owner(queue, id, &owner, self.now)?;
                }
                Ask::RunSchedule(name) => store.check_schedule_owner(queue, name, &owner)?,
                _ => {}
            }
        }
        match ask {
            Ask::SetSchedule(_) => {
                self.gate.check(
                    user,
                    Some(Permission::Put),
                    self.stores.get(queue).name(queue)?,
                )?;
                self.may_add_to(queue)
            }
            Ask::Retry(_) | Ask::RunSchedule(_) => self.may_add_to(queue),
            // A pool names them before it runs a job, so they get the very last memory.
            Ask::Handlers(named) => {
                self.check_disk(Shortage::Growth)?;
                self.spend(2 * to_json(named).len(), 100)
            }
            Ask::Queue(OfQueue::StartMove(order)) => {
                self.spend(2 * to_json(order).len(), SHED_PUTS_PERCENT)
            }
            Ask::Alter(_) | Ask::Update(_) | Ask::Configure(_) | Ask::Queue(OfQueue::Define(_)) => {
                self.check_disk(Shortage::Changes)
            }
            _ => Ok(()),
        }
    }

    fn schedules(
        &self,
        user: UserId,
        queue: QueueId,
        all: bool,
        list: &List,
    ) -> Result<Page, Refused> {
        let shows = |name: &str| self.gate.shows(user, name);
        let is_own = |queue: &str, of_schedule: Option<&str>| {
            owner(&self.gate, user, queue).is_none_or(|name| Some(&*name) == of_schedule)
                || self.gate.watches(user, queue)
        };
        let mut page = self.stores.get(queue).schedules(queue, all, list, shows, is_own)?;
        page.schedules.iter_mut().for_each(|schedule| self.hide_payload(user, schedule));
        let next = queue.partition() + 1;
        if all && page.next.is_none() && self.stores.partitions().has(next) {
            page.next = Some(Next { queue: QueueId::new(1, next as u8, 1).0, after: "0/".into() });
        }
        Ok(page)
    }

    fn watches(&self, user: UserId, queue: QueueId) -> bool {
        self.stores.get(queue).name(queue).is_ok_and(|name| self.gate.watches(user, name))
    }

    fn hide_payload(&self, user: UserId, shown: &mut FullSchedule) {
        let FullSchedule { schedule, attributes, .. } = shown;
        let may = |permission| self.gate.may(user, permission, &schedule.queue);
        if !may(Permission::Take) && !may(Permission::Administer) {
            (schedule.rule.payload, schedule.rule.payload_base64) = (None, None);
            attributes.headers.clear();
        }
    }

    /// Runs some schedules that are due. Returns false if there are none.
    #[inline]
    pub fn run_schedules(&mut self) -> bool {
        let Some(queue) = self.stores.active_mut().find_map(Store::next_due_schedules) else {
            return false;
        };
        let may_put = self.may_add_to(queue);
        let name = self.name_of(queue).unwrap_or_default();
        let may_run = |owner: Option<&str>, bytes: Option<usize>| {
            bytes.map_or(Ok(()), |_| may_put)?;
            pay_for_run(&self.gate, owner, &name, bytes)
        };
        let runs = self.stores.of(queue).run_due_schedules(queue, &may_run, self.now);
        self.stats().puts.add(runs);
        true
    }
}

/// Leaves a user who watches only the results of its own jobs.
fn hide_results(shown: &mut LabelledJob, user: Option<&str>) {
    if shown.owner.as_deref() != user {
        (shown.job.progress, shown.job.result, shown.job.result_base64) = Default::default();
    }
}

//! Carries out the requests of job control, and runs schedules that are due.

use ringway_jobs::words::{Ask, List, Next, Page, Schedule, from_json, to_json};
use ringway_protocol::{Code, Kind, Permission, QueueId, Rejection, Reply};
use ringway_workflows::Refused;

use super::{Asker, Performed, Performer};
use crate::origin::UserId;
use crate::queue::cache::COLD;
use crate::queue::{NOT_SPREAD, Store};

const OLD_HOSTS: Rejection = Rejection::new(
    Code::Unsupported,
    "job control begins when all members of the cluster run this version: upgrade the other hosts",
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
        let ask = from_json(ask).map_err(|why| Refused {
            code: Code::InvalidOption,
            sentence: format!("the request is not understood: {why:.500}"),
        });
        match ask.and_then(|ask| self.answer_control(asker.origin.identity.user, queue, ask)) {
            Ok(json) => Reply::Control(&json).encode(Kind::Control, asker.ids(), out),
            Err(why) if why.sentence == COLD.sentence => return Err(COLD),
            Err(why) => self.refuse_in_words(asker, Kind::Control, &why, out),
        }
        Ok(Performed::Answered)
    }

    fn answer_control(
        &mut self,
        user: UserId,
        queue: QueueId,
        ask: Ask,
    ) -> Result<String, Refused> {
        self.may_control(user, queue, &ask)?;
        let (now, store) = (self.now, self.stores.of(queue));
        let mut schedule = match ask {
            Ask::Configure(controls) => {
                return Ok(to_json(&store.configure(queue, controls, now)?));
            }
            Ask::Controls {} => return Ok(to_json(&store.controls(queue)?)),
            Ask::Watch {} => return Ok(to_json(&store.watch(queue)?)),
            Ask::Show(id) => return Ok(to_json(&store.job(queue, &id, now)?)),
            Ask::Cancel(id) => return Ok(to_json(&store.cancel_job(queue, &id, now)?)),
            Ask::Retry(id) => return Ok(to_json(&store.retry_job(queue, &id, now)?)),
            Ask::Delete(id) => return Ok(to_json(&store.delete_job(queue, &id, now)?)),
            Ask::Schedules(list) => {
                return Ok(to_json(&self.schedules(user, (queue, false), &list)?));
            }
            Ask::AllSchedules(list) => {
                return Ok(to_json(&self.schedules(user, (queue, true), &list)?));
            }
            Ask::History {} => {
                let mut history = self.history.of(&self.stores, queue, now)?;
                history.parts.extend(self.spreads.parts(queue).iter().skip(1).map(|part| part.0));
                return Ok(to_json(&history));
            }
            Ask::Queue(ask) => return Ok(self.answer_about_queue(user, queue, ask)?),
            Ask::SetSchedule(rule) => store.set_schedule(queue, &rule, now)?,
            Ask::RemoveSchedule(name) => store.remove_schedule(queue, &name, now)?,
            Ask::PauseSchedule(name) => store.pause_schedule(queue, &name, true, now)?,
            Ask::ResumeSchedule(name) => store.pause_schedule(queue, &name, false, now)?,
            Ask::RunSchedule(name) => {
                store.run_schedule_now(queue, &name, now).inspect(|_| self.stats().puts.add(1))?
            }
        };
        self.hide_payload(user, &mut schedule);
        Ok(to_json(&schedule))
    }

    /// Checks the conditions of a request other than the permission for its queue.
    fn may_control(&self, user: UserId, queue: QueueId, ask: &Ask) -> Result<(), Rejection> {
        if ask.changes_state() && self.stores.journal().has_old_readers() {
            return Err(OLD_HOSTS);
        }
        match ask {
            Ask::Configure(_) | Ask::Show(_) | Ask::Cancel(_) | Ask::Retry(_) | Ask::Delete(_)
                if self.spreads.has(queue) =>
            {
                Err(NOT_SPREAD)
            }
            Ask::Configure(new) => {
                self.may_get_dead_letters(user, queue, new.dead_letters.as_deref())
            }
            Ask::SetSchedule(_) => {
                self.gate.check(
                    user,
                    Some(Permission::Put),
                    self.stores.get(queue).name(queue)?,
                )?;
                self.may_add_to(queue)
            }
            Ask::Retry(_) | Ask::RunSchedule(_) => self.may_add_to(queue),
            _ => Ok(()),
        }
    }

    fn schedules(
        &self,
        user: UserId,
        (queue, all): (QueueId, bool),
        list: &List,
    ) -> Result<Page, Refused> {
        let shows = |name: &str| self.gate.shows(user, name);
        let mut page = self.stores.get(queue).schedules((queue, all), list, shows)?;
        page.schedules.iter_mut().for_each(|schedule| self.hide_payload(user, schedule));
        let next = queue.partition() + 1;
        if all && page.next.is_none() && self.stores.partitions().has(next) {
            page.next = Some(Next { queue: QueueId::new(1, next as u8, 1).0, after: "0/".into() });
        }
        Ok(page)
    }

    fn hide_payload(&self, user: UserId, schedule: &mut Schedule) {
        let may = |permission| self.gate.may(user, permission, &schedule.queue);
        if !may(Permission::Take) && !may(Permission::Administer) {
            (schedule.rule.payload, schedule.rule.payload_base64) = (None, None);
        }
    }

    /// Runs some schedules that are due. Returns false if there are none.
    #[inline]
    pub fn run_schedules(&mut self) -> bool {
        let Some(queue) = self.stores.active_mut().find_map(Store::next_due_schedules) else {
            return false;
        };
        let may_put = self.may_add_to(queue);
        let runs = self.stores.of(queue).run_due_schedules(queue, may_put, self.now);
        self.stats().puts.add(runs);
        true
    }
}

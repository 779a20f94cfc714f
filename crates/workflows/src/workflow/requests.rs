//! The requests of clients about a workflow.

use std::ops::Bound;
use std::rc::Rc;

use ringway_protocol::Code;
use ringway_protocol::limits::PAYLOAD_BYTES_MAX;
use ringway_protocol::record::check_label;

use super::starting::Beginning;
use super::{Change, Recorder, Refused, Version, Workflow, refused};
use crate::advance::Now;
use crate::definition::Definition;
use crate::given::{TOO_LATE, has_result};
use crate::instance::{Instance, Origin};
use crate::show;
use crate::words::{self, Ask, Counts};

/// Most instances on a page.
const PAGE_MAX: usize = 1_000;
/// A page ends with the instance whose reason makes those of all reach so many bytes of JSON.
const REASON_BYTES_MAX: usize = 256 << 10;

impl Workflow {
    /// Carries out a request. `name` is the name of the workflow. Returns the reply.
    pub fn ask(
        &mut self,
        name: &str,
        ask: &Ask,
        now: Now,
        record: Recorder<'_>,
    ) -> Result<Vec<u8>, Refused> {
        let json = |reply: Result<Vec<u8>, serde_json::Error>| reply.expect("text in memory");
        let payload = |text: &Option<String>, base64: &Option<String>| {
            let payload = words::payload(text.as_deref(), base64.as_deref())
                .map_err(|why| refused(Code::InvalidOption, why))?;
            if payload.len() > PAYLOAD_BYTES_MAX {
                return Err(refused(Code::TooLarge, "inputs and results have at most 64 KiB"));
            }
            Ok(payload)
        };
        let done = |is_done: bool, why: &str| match is_done {
            true => Ok(json(serde_json::to_vec(&words::Done {}))),
            false => Err(refused(Code::Conflict, why)),
        };
        match ask {
            Ask::Define(text) => {
                self.define(name, text, record)?;
                Ok(json(serde_json::to_vec(&self.defined()?)))
            }
            Ask::Definition {} => Ok(json(serde_json::to_vec(&self.defined()?))),
            Ask::Start(start) => {
                let input = payload(&start.input, &start.input_base64)?;
                let beginning =
                    Beginning { input: Some(&input), caller: None, origin: origin(start)? };
                let started = self.start(&start.id, beginning, now, record)?;
                Ok(json(serde_json::to_vec(&words::Started { id: start.id.clone(), started })))
            }
            Ask::Show(id) | Ask::Wait(words::Wait { id, .. }) => {
                let (instance, definition) = self.find(id)?;
                if instance.is_damaged {
                    let why =
                        "its payloads are damaged on the disk: the server's log names the place";
                    return Err(refused(Code::Conflict, why));
                }
                let state = show::whole(name, id, (definition, &instance));
                Ok(json(serde_json::to_vec(&state)))
            }
            Ask::List(list) => Ok(json(serde_json::to_vec(&self.list(name, list)))),
            Ask::ListIn(state, list) => {
                Ok(json(serde_json::to_vec(&self.list_in(name, state, list)?)))
            }
            Ask::Signal(step) | Ask::Complete(step) => {
                let result = payload(&step.result, &step.result_base64)?;
                self.give(step, matches!(ask, Ask::Signal(_)), &result, now, record)?;
                Ok(json(serde_json::to_vec(&words::Done {})))
            }
            Ask::Retry(retry) => {
                self.find(&retry.id)?;
                let step =
                    retry.step.as_ref().map(|step| self.step(&retry.id, step)).transpose()?;
                let is_done = self.change(&retry.id, now, record, |turn| {
                    let steps = step.map_or_else(|| turn.halted_steps(), |step| vec![step]);
                    steps.iter().fold(false, |any, at| turn.retry(*at) | any)
                });
                done(is_done == Some(true), "no such step has failed or is under way")
            }
            Ask::Cancel(cancel) => {
                self.find(&cancel.id)?;
                done(self.cancel(&cancel.id, cancel.stop, now, record), "the instance is done")
            }
        }
    }

    fn define(&mut self, name: &str, text: &str, record: Recorder<'_>) -> Result<(), Refused> {
        let last = self.versions.last_key_value();
        if last.is_some_and(|(_, version)| &*version.text == text) {
            return Ok(());
        }
        let definition = Definition::parse(text).and_then(|it| it.check_for(name).map(|()| it));
        let definition = definition.map_err(|why| refused(Code::InvalidOption, why))?;
        let version = last.map_or(1, |(version, _)| version + 1);
        record(Change::Defined { version, text });
        let definition = Some(Rc::new(definition));
        self.versions.insert(version, Version { text: text.into(), definition, instances: 0 });
        self.count_versions();
        self.drop_version(version - 1, record);
        Ok(())
    }

    pub(super) fn defined(&self) -> Result<words::Defined, Refused> {
        let last = self.versions.last_key_value();
        let (version, last) = last.ok_or_else(|| {
            refused(Code::Conflict, "the workflow has no definition: define it first")
        })?;
        Ok(words::Defined { version: *version, definition: last.text.to_string() })
    }

    /// Gives a step or an item the result of a client, unless it has that result already.
    fn give(
        &mut self,
        words::Step { id, step, .. }: &words::Step,
        is_signal: bool,
        result: &[u8],
        now: Now,
        record: Recorder<'_>,
    ) -> Result<(), Refused> {
        // No name of a step has a dot.
        let item = step.split_once('.').and_then(|(name, item)| Some((name, item.parse().ok()?)));
        let at = self.step(id, item.map_or(step, |it| it.0))?;
        let ((instance, definition), item) = (self.find(id)?, item.map(|it| it.1));
        if is_signal && !definition.steps[at].is_signal() {
            let why = "the step waits for no signal: use 'complete' to set its result";
            return Err(refused(Code::InvalidOption, why));
        }
        if item.is_some() && definition.steps[at].each.is_none() {
            return Err(refused(Code::InvalidOption, "the step has no items: name only the step"));
        }
        if has_result(definition, &instance, (at, item), result) {
            return Ok(());
        }
        let given = self.change(id, now, record, |turn| match is_signal {
            true => turn.signal(at, result),
            false => turn.complete((at, item), result),
        });
        given.unwrap_or(Err(TOO_LATE.into())).map_err(|why| refused(Code::Conflict, why))
    }

    /// Returns the number of instances that do not continue by themselves.
    pub fn stuck(&self) -> usize {
        self.stuck.len()
    }

    /// Examines one page of the longest size.
    fn list_in(
        &self,
        name: &str,
        state: &str,
        list: &words::List,
    ) -> Result<(words::Page, String), Refused> {
        if !["running", "done", "failed", "cancelled"].contains(&state) {
            return Err(refused(
                Code::InvalidOption,
                "the states are running, done, failed and cancelled",
            ));
        }
        let mut page = self.list(name, &words::List { limit: u32::MAX, ..list.clone() });
        let last = |page: &words::Page| page.instances.last().map(|it| it.id.clone());
        let (mut after, most) = (last(&page), page_size(list));
        page.instances.retain(|instance| instance.state == state);
        if page.instances.len() > most {
            page.instances.truncate(most);
            (after, page.more) = (last(&page), true);
        }
        Ok((page, after.unwrap_or_default()))
    }

    /// Returns a page of the instances, without their payloads and steps.
    pub fn list(&self, name: &str, list: &words::List) -> words::Page {
        let most = page_size(list);
        let after = (Bound::Excluded(&*list.after), Bound::Unbounded);
        let ids: Box<dyn Iterator<Item = &Rc<str>>> = match list.stuck {
            true => Box::new(self.stuck.range::<str, _>(after)),
            false => Box::new(self.instances.range::<str, _>(after).map(|(id, _)| id)),
        };
        let rows = self.packed.after(&list.after).take_while(|_| !list.stuck);
        let (mut ids, mut rows) = (ids.map(|id| &**id).peekable(), rows.peekable());
        let brief = |id: &str, it: &Instance| show::brief(name, id, (self.definition(it), it));
        let mut all = std::iter::from_fn(|| {
            match rows.next_if(|row| ids.peek().is_none_or(|id| row.id < *id)) {
                Some(row) => Some(brief(row.id, &row.outline())),
                None => ids.next().map(|id| brief(id, &self.instances[id])),
            }
        });
        let (mut instances, mut bytes) = (Vec::new(), 0);
        while instances.len() < most
            && bytes < REASON_BYTES_MAX
            && let Some(state) = all.next()
        {
            bytes +=
                state.stuck.iter().flat_map(serde_json::to_vec).map(|it| it.len()).sum::<usize>();
            instances.push(state);
        }
        let more = all.next().is_some();
        let [running, done, failed, cancelled] = self.counts;
        let stuck = self.stuck.len() as u64;
        words::Page {
            version: self.versions.last_key_value().map_or(0, |(version, _)| *version),
            counts: Counts { running, done, failed, cancelled, stuck },
            instances,
            more,
        }
    }
}

/// Returns the origin of the instance that a request starts.
fn origin(start: &words::Start) -> Result<Origin, Refused> {
    start.tenant.iter().try_for_each(|tenant| check_label(tenant.as_bytes()))?;
    if start.priority > 7 {
        return Err(refused(Code::InvalidOption, "a priority is 0 to 7"));
    }
    let [tenant, owner] =
        [&start.tenant, &start.owner].map(|it| it.as_deref().unwrap_or_default().into());
    Ok(Origin { tenant, priority: start.priority, owner, stops: false })
}

fn page_size(list: &words::List) -> usize {
    if list.limit == 0 { 100 } else { (list.limit as usize).min(PAGE_MAX) }
}

//! Job control by the names of queues: jobs, limits, schedules, and the history of a queue.

use super::{Message, Queues, Refused, without_runs};
use ringway_proto::PlacedJob;
use ringway_protocol::record::{ID, check_label};
use ringway_protocol::reply::{PutOutcome, Receipt};
use ringway_protocol::{Attribute, QueueId, Reply, Request};
use ringway_requests::words::{
    Ask, Controls, FIRST_PARTITION, FullSchedule, History, JobList, JobPage, LabelledJob, List,
    MINUTE_MS, Next, Page, Wait, from_json, to_json,
};
use serde::de::DeserializeOwned;

/// The longest wait for the end of a job.
const WAIT_MS_MAX: u64 = 3_600_000;
/// Requests for one page of schedules: one for each partition that a server can have.
const LOOKS_MAX: usize = 256;
/// Bytes of schedules after which a page ends.
const PAGE_BYTES: usize = 128 << 10;

/// Refuses a text that a producer cannot give as the header of an id or a tenant.
pub fn check_given(header: &str, label: &[u8]) -> Result<(), Refused> {
    if header == ID && label.starts_with(b"@") {
        return Err(Refused::option("only the server gives ids that begin with '@': use another"));
    }
    Ok(check_label(label)?)
}

impl Message<'_> {
    /// Returns the id that the producer has chosen.
    pub fn id(&self) -> Option<&[u8]> {
        self.attributes.iter().find_map(|attribute| match attribute {
            Attribute::Header { name: ID, value } if !value.starts_with(b"@") => Some(*value),
            _ => None,
        })
    }
}

impl Queues {
    /// Like [`Queues::put`], and names each job. If a message has no id, this takes one more
    /// request, since a receipt does not say whether the queue has chosen ids.
    pub async fn put_jobs(
        &self,
        name: &str,
        batch: &[Message<'_>],
    ) -> Result<(Receipt<'static>, Vec<PlacedJob>), Refused> {
        let put = async |queue| {
            let chooses = batch.iter().any(|message| message.id().is_none())
                && self.control_of::<Controls>(queue, &Ask::Controls {}).await?.track_ms.is_some();
            self.put_and(queue, batch, |it| (without_runs(it), placed(it, batch, chooses))).await
        };
        self.on(name, put).await
    }

    /// Makes a request of job control. Only a definition can declare its queue automatically.
    pub async fn control<T: DeserializeOwned>(&self, name: &str, ask: &Ask) -> Result<T, Refused> {
        Ok(parse(&self.control_text(name, ask).await?))
    }

    async fn control_text(&self, name: &str, ask: &Ask) -> Result<String, Refused> {
        let control = async |queue| self.control_text_of(queue, ask).await;
        match ask {
            Ask::Configure(_) | Ask::SetSchedule(_) => self.on(name, control).await,
            _ => self.on_existing(name, control).await,
        }
    }

    /// Describes a job when it has finished, the time is over, or the server begins to drain.
    pub async fn job(&self, name: &str, id: String, wait_ms: u64) -> Result<LabelledJob, Refused> {
        if wait_ms > WAIT_MS_MAX {
            return Err(Refused::option("'wait_ms' is at most 3600000: ask again after that"));
        }
        if wait_ms == 0 || self.session.is_draining() {
            return self.control(name, &Ask::Show(id)).await;
        }
        let wait = Wait { id, wait_ms: wait_ms as u32, ..Wait::default() };
        self.control(name, &Ask::Wait(wait)).await
    }

    /// Returns a page of jobs. It skips empty pages, but only a limited number.
    pub async fn jobs(&self, name: &str, mut list: JobList) -> Result<JobPage, Refused> {
        let mut page: JobPage = self.control(name, &Ask::Jobs(list.clone())).await?;
        for _ in 1..LOOKS_MAX {
            let Some(next) = page.next.clone().filter(|_| page.jobs.is_empty()) else { break };
            list.after = Some(next);
            page = self.control(name, &Ask::Jobs(list.clone())).await?;
        }
        Ok(page)
    }

    /// Returns a page of schedules and the cursor of the next one. An empty text stands for all
    /// queues, all names, or the first page.
    pub async fn schedules(
        &self,
        queue: &str,
        name: &str,
        cursor: &str,
    ) -> Result<(Vec<FullSchedule>, Option<String>), Refused> {
        let mut next = (!cursor.is_empty()).then(|| read_cursor(cursor)).transpose()?;
        let (mut found, mut bytes) = (Vec::new(), 0);
        for _ in 0..LOOKS_MAX {
            let partition = QueueId(next.as_ref().map_or(FIRST_PARTITION, |next| next.queue));
            let name = (!name.is_empty()).then(|| name.to_owned());
            let list = List { name, after: next.map(|next| next.after) };
            let page: Page = match queue {
                "" => self.control_of(partition, &Ask::AllSchedules(list)).await?,
                _ => self.control(queue, &Ask::Schedules(list)).await?,
            };
            bytes += to_json(&page.schedules).len();
            found.extend(page.schedules);
            next = page.next;
            if next.is_none() || bytes >= PAGE_BYTES {
                break;
            }
        }
        Ok((found, next.map(|Next { queue, after }| format!("{queue}/{after}"))))
    }

    /// Returns the last hour of a queue. For a spread queue, it adds up the minutes that all parts
    /// know. Those of different shards begin at slightly different times.
    pub async fn history(&self, name: &str) -> Result<History, Refused> {
        let mut whole: History = self.control(name, &Ask::History {}).await?;
        for part in std::mem::take(&mut whole.parts) {
            let part: History = self.control_of(QueueId(part), &Ask::History {}).await?;
            whole.minutes.retain_mut(|sum| {
                let mut minutes = part.minutes.iter();
                let same = minutes.find(|it| it.start_ms.abs_diff(sum.start_ms) <= MINUTE_MS / 2);
                let Some(same) = same else { return false };
                sum.waiting += same.waiting;
                sum.put += same.put;
                sum.done += same.done;
                true
            });
        }
        Ok(whole)
    }

    pub async fn control_of<T: DeserializeOwned>(
        &self,
        queue: QueueId,
        ask: &Ask,
    ) -> Result<T, Refused> {
        Ok(parse(&self.control_text_of(queue, ask).await?))
    }

    async fn control_text_of(&self, queue: QueueId, ask: &Ask) -> Result<String, Refused> {
        let request = Request::Control { queue, ask: &to_json(ask) };
        self.ask(request, read!(Reply::Control(reply) => reply.to_owned())).await
    }
}

/// Reads a reply. This is apart from the requests, which are then compiled once for all replies.
pub(super) fn parse<T: DeserializeOwned>(reply: &str) -> T {
    from_json(reply).expect("a shard replies to what it was asked")
}

/// Names the jobs of a batch. `chooses` says whether the queue gives ids to messages without one.
fn placed(receipt: Receipt<'_>, batch: &[Message<'_>], chooses: bool) -> Vec<PlacedJob> {
    let places = receipt.runs().flat_map(|run| (0..run.count).map(move |at| (run, u64::from(at))));
    let jobs = batch.iter().zip(places).map(|(message, (run, at))| PlacedJob {
        id: match message.id() {
            Some(id) => String::from_utf8_lossy(id).into_owned(),
            None if chooses => format!("@{}", run.first_sequence + at),
            None => String::new(),
        },
        duplicate: run.outcome == PutOutcome::Duplicate,
    });
    jobs.collect()
}

fn read_cursor(cursor: &str) -> Result<Next, Refused> {
    let (queue, after) = cursor.split_once('/').unwrap_or_default();
    let queue =
        queue.parse().map_err(|_| Refused::option("'cursor' is not from an earlier page"))?;
    Ok(Next { queue, after: after.to_owned() })
}

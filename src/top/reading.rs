//! The figures of a server at one time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures_util::{StreamExt, TryStreamExt, stream};
use ringway_client::tokio::Client;
use ringway_client::{
    Code, Error, FigureTable, QueueId, WORKFLOW_SUFFIX, WorkflowList, WorkflowState,
};
use ringway_operator::attention::Cause;
use ringway_operator::overview::{self, Overview, Status};
use ringway_operator::survey::{Rank, Ranked, Survey};
use ringway_pool::report::{PoolReport, latest};
use serde_json::{Map, Value, json};

use crate::operate::Remote;

/// Queues whose figures are read: the first in the server's order. And entries of the status.
const QUEUES_MAX: u32 = 200;
const ENTRIES_MAX: u32 = 50;

/// Stuck instances of a workflow that are read.
const STUCK_MAX: u32 = 100;

/// Requests that are under way at the same time.
const AT_ONCE: usize = 64;

/// The figures that a document also has by the second.
const RATES: [&str; 3] = ["puts", "takes", "acks"];

pub struct Reading {
    at: Instant,
    pub shards: Vec<Figures>,
    pub queues: BTreeMap<String, Figures>,
    pub pools: Vec<PoolReport>,
    /// Instances of workflows that do not go on by themselves.
    pub stuck: Vec<WorkflowState>,
    /// Queues that there are.
    pub listed: u64,
    pub status: Status,
    /// The worst cause of each of these queues that needs attention.
    pub causes: BTreeMap<String, Cause>,
}

/// Figures by their names.
#[derive(Clone, Debug, Default)]
pub struct Figures(BTreeMap<&'static str, u64>);

impl Figures {
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or_default()
    }

    fn all(table: &FigureTable) -> Vec<Self> {
        table.rows().map(|row| Self(row.into_iter().collect())).collect()
    }
}

/// The workflows that the user may not read; an empty name stands for the whole server. They are
/// not asked again, since each refusal is a line of the audit log.
#[derive(Default)]
pub struct Hidden(BTreeSet<String>);

impl Hidden {
    async fn read<T>(
        &mut self,
        name: &str,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<Option<T>, Error> {
        if !self.0.contains(name) {
            match request.await {
                Err(why) if why.code() == Some(Code::Forbidden) => self.0.insert(name.to_owned()),
                reply => return reply.map(Some),
            };
        }
        Ok(None)
    }
}

impl Reading {
    pub async fn take(
        client: &Client,
        wanted: &Survey,
        hidden: &mut Hidden,
    ) -> Result<Self, Error> {
        // Users without the permission to operate see their queues.
        let shards = hidden.read("", client.stat_plane()).await?;
        let shards = shards.as_ref().map(Figures::all).unwrap_or_default();
        let Overview { status, queues: listed, totals, sections: [.., workflows], .. } =
            overview_of(client, wanted).await?;
        let mut stuck = Vec::new();
        let troubled = workflows.first.iter().filter(|(is_fine, _)| !is_fine);
        for workflow in troubled.filter_map(|(_, name)| name.strip_suffix(WORKFLOW_SUFFIX)) {
            let wanted = WorkflowList { stuck: true, limit: STUCK_MAX, ..WorkflowList::default() };
            // Users may see the queue of a workflow and not its instances.
            let page = hidden.read(workflow, client.workflow(workflow).instances(&wanted)).await;
            stuck.extend(page.ok().flatten().unwrap_or_default().instances);
        }
        // The requests travel together, which saves most of the server's time for them.
        let causes = listed.iter().filter_map(|it| Some((it.name.clone(), it.cause?))).collect();
        let figures = listed.into_iter().map(async |Ranked { name, id, .. }| {
            match client.stat_queue(QueueId(id)).await {
                // It was deleted a moment ago.
                Err(error) if error.code() == Some(Code::NoSuchQueue) => Ok(None),
                figures => Ok(Figures::all(&figures?).pop().map(|figures| (name, figures))),
            }
        });
        let figures: Vec<_> = stream::iter(figures).buffer_unordered(AT_ONCE).try_collect().await?;
        let queues = figures.into_iter().flatten().collect();
        let pools = latest(client).await.unwrap_or_default();
        Ok(Self {
            at: Instant::now(),
            shards,
            queues,
            pools,
            stuck,
            listed: totals.queues,
            status,
            causes,
        })
    }

    /// Returns the first entry that concerns the whole server.
    pub fn warning(&self) -> Option<String> {
        let mut entries = self.status.entries.iter();
        let first = entries.find(|it| it.queue.is_none() || it.cause == Cause::HotShard)?;
        Some(crate::terminal::line(&first.text))
    }

    /// Returns the seconds since an earlier reading.
    pub fn seconds_since(&self, before: &Reading) -> f64 {
        self.at.duration_since(before.at).as_secs_f64().max(1e-3)
    }

    /// Everything as JSON, with rates since an earlier reading.
    pub fn document(&self, before: &Reading) -> Value {
        let seconds = self.seconds_since(before);
        let object = |figures: &Figures, before: Option<&Figures>| {
            let mut object: Map<_, _> =
                figures.0.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
            for name in RATES {
                let grown =
                    before.map_or(0, |before| figures.get(name).saturating_sub(before.get(name)));
                let rate = (grown as f64 / seconds * 10.0).round() / 10.0;
                object.insert(format!("{name}_per_second"), json!(rate));
            }
            object
        };
        let shards = self.shards.iter().enumerate();
        let shards = shards.map(|(shard, figures)| object(figures, before.shards.get(shard)));
        let queues = self.queues.iter().map(|(name, figures)| {
            let mut object = object(figures, before.queues.get(name));
            object.insert("queue".to_owned(), json!(name));
            object
        });
        json!({
            "queues": queues.collect::<Vec<_>>(),
            "shards": shards.collect::<Vec<_>>(),
            "pools": self.pools,
            "stuck": self.stuck,
            "warning": self.warning(),
            "status": self.status,
        })
    }
}

/// The server selects queues by a prefix, but not by a pattern.
async fn overview_of(client: &Client, wanted: &Survey) -> Result<Overview, Error> {
    let fixed = wanted.prefix.split(['*', '>']).next().unwrap_or_default().to_owned();
    let survey =
        Survey { queues: QUEUES_MAX, entries: ENTRIES_MAX, prefix: fixed, ..wanted.clone() };
    let mut all = overview::read(&Remote(client), &survey).await?;
    if survey.prefix != wanted.prefix {
        let causes = BTreeMap::from_iter(all.queues.drain(..).map(|it| (it.id, it.cause)));
        for queue in client.list(&wanted.prefix).await? {
            let (id, cause) = (queue.queue.0, causes.get(&queue.queue.0).copied().flatten());
            let rank =
                Rank(cause.is_none().into(), !(queue.ready + queue.leased), String::new(), id);
            all.queues.push(Ranked { rank, name: queue.name, id, cause });
        }
        all.totals.queues = all.queues.len() as u64;
        all.queues.sort_by(|one, other| one.rank.cmp(&other.rank));
        all.queues.truncate(QUEUES_MAX as usize);
    }
    Ok(all)
}

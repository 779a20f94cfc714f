//! The figures of a server at one time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures_util::{StreamExt, TryStreamExt, stream};
use ringway_client::tokio::Client;
use ringway_client::{
    Code, Error, FigureTable, Listed, WORKFLOW_SUFFIX, WorkflowList, WorkflowState,
};
use ringway_pool::report::{PoolReport, latest};
use serde_json::{Map, Value, json};

use super::saturation::{self, ShardLoad};

/// Queues whose figures are read: those with the most messages.
const QUEUES_MAX: usize = 200;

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
    pub listed: usize,
    /// Why further queues are not listed.
    absence: Option<String>,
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
    pub async fn take(client: &Client, prefix: &str, hidden: &mut Hidden) -> Result<Self, Error> {
        // Users without the permission to operate see their queues.
        let shards = hidden.read("", client.stat_plane()).await?;
        let shards = shards.as_ref().map(Figures::all).unwrap_or_default();
        let mut listed = client.list(prefix).await?;
        let count = listed.len();
        listed.sort_by_key(|queue| std::cmp::Reverse(queue.ready + queue.leased));
        let mut stuck = Vec::new();
        for workflow in listed.iter().filter_map(|queue| queue.name.strip_suffix(WORKFLOW_SUFFIX)) {
            let wanted = WorkflowList { stuck: true, limit: STUCK_MAX, ..WorkflowList::default() };
            // Users may see the queue of a workflow and not its instances.
            let page = hidden.read(workflow, client.workflow(workflow).instances(&wanted)).await;
            stuck.extend(page.ok().flatten().unwrap_or_default().instances);
        }
        // The requests travel together, which saves most of the server's time for them.
        let figures =
            listed.into_iter().take(QUEUES_MAX).map(async |Listed { name, queue, .. }| {
                match client.stat_queue(queue).await {
                    // It was deleted a moment ago.
                    Err(error) if error.code() == Some(Code::NoSuchQueue) => Ok(None),
                    figures => Ok(Figures::all(&figures?).pop().map(|figures| (name, figures))),
                }
            });
        let figures: Vec<_> = stream::iter(figures).buffer_unordered(AT_ONCE).try_collect().await?;
        let queues = figures.into_iter().flatten().collect();
        let pools = latest(client).await.unwrap_or_default();
        let absence = client.absence().await?;
        Ok(Self { at: Instant::now(), shards, queues, pools, stuck, listed: count, absence })
    }

    /// Returns what is wrong with the whole server, if anything is.
    pub fn warning(&self, before: Option<&Reading>) -> Option<String> {
        if let Some(why) = &self.absence {
            return Some(format!("Some queues are not shown: {}.", crate::terminal::line(why)));
        }
        if self.shards.iter().any(|shard| shard.get("disk_full") > 0) {
            return Some("The disk is full: puts are refused.".to_owned());
        }
        let (before, seconds) = before.map(|before| (before, self.seconds_since(before)))?;
        let rate = |now: &Figures, then: &Figures, name| {
            now.get(name).saturating_sub(then.get(name)) as f64 / seconds
        };
        let messages = |now, then| rate(now, then, "puts") + rate(now, then, "takes");
        let shards = self.shards.iter().zip(&before.shards).map(|(now, then)| ShardLoad {
            busy: rate(now, then, "busy_ns") / 1e9,
            messages: messages(now, then),
        });
        let queues = self.queues.iter().filter_map(|(name, now)| {
            Some((name.as_str(), messages(now, before.queues.get(name)?)))
        });
        saturation::finding(&Vec::from_iter(shards), queues)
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
            "warning": self.warning(Some(before)),
        })
    }
}

//! The verdict on the server, and all that the web page shows without a click.

use super::jobs::options;
use super::metrics::{in_time, workers};
use super::operating::{ROWS_MAX, number};
use super::problem::Problem;
use crate::queues::{Figures, Queues, Refused};
use ringway_operator::Server;
use ringway_operator::overview::{self, Overview, Status};
use ringway_protocol::{Code, Permission, QueueId, Reply, Request};
use ringway_requests::survey::{ENTRIES_MAX, Rank, Ranked, Survey, Totals};
use ringway_requests::words::{Ask, Summary, from_json, to_json};
use serde_json::{Map, Value, json};

/// The rows of each list, unless the request says another number.
const ROWS: u32 = 50;

/// The memory of a row, until the document is written.
const ROW_BYTES: usize = 6 << 10;

const OF_QUEUE: [&str; 11] = [
    "ready",
    "leased",
    "blocked",
    "delayed",
    "scheduled",
    "messages",
    "oldest_age_ms",
    "live_bytes",
    "held_bytes",
    "puts",
    "acks",
];
const OF_SHARD: [&str; 13] = [
    "connections",
    "queues",
    "requests",
    "puts",
    "takes",
    "refused",
    "busy_ns",
    "kept_off_ns",
    "request_p99_ns",
    "longest_turn_ns",
    "memory_bytes",
    "uptime_ms",
    "cpu",
];

/// Asks like its queues, but does not wait for as long as a stalled disk takes.
pub struct Patient<'a>(pub &'a Queues);

impl Server for Patient<'_> {
    type Error = Refused;

    async fn ask<T>(
        &self,
        request: Request<'_>,
        read: impl FnOnce(Reply<'_>) -> Option<T>,
    ) -> Result<T, Refused> {
        in_time(self.0, Server::ask(self.0, request, read)).await
    }

    fn hold(&self, bytes: usize) -> Result<(), Refused> {
        self.0.hold(bytes)
    }

    fn refusal(code: Code, sentence: String) -> Refused {
        Queues::refusal(code, sentence)
    }

    fn code_of(error: &Refused) -> Option<Code> {
        Queues::code_of(error)
    }
}

/// Returns the status of a host whose queues do not answer.
pub fn unserved(queues: &Queues, why: &Refused) -> Status {
    let operates = queues.session.check_cluster(None).is_ok();
    let findings = queues.shard.monitor.findings().into_iter();
    let findings = findings.map(|it| if operates { it } else { it.without_details() });
    let findings = findings.chain(queues.session.disk_finding());
    Status::without_queues(
        findings.collect(),
        &why.sentence,
        queues.session.executor().now().wall_ms,
    )
}

pub async fn status(queues: &Queues) -> Status {
    let all = read(queues, &Survey { entries: ENTRIES_MAX, ..Survey::default() }).await;
    all.map_or_else(|why| unserved(queues, &why), |all| all.status)
}

async fn read(queues: &Queues, wanted: &Survey) -> Result<Overview, Refused> {
    queues.check_leader()?;
    overview::read(&Patient(queues), wanted).await
}

pub async fn document(queues: &Queues, query: &str) -> Result<Value, Problem> {
    let [prefix, search, sort, cursor, limit] =
        options(query, ["prefix", "search", "sort", "cursor", "limit"])?;
    let sort = sort.map(|it| from_json(&to_json(&it))).transpose();
    let after = cursor.filter(|it| !it.is_empty()).map(|it| from_json::<Rank>(&it)).transpose();
    let wanted = Survey {
        prefix: prefix.unwrap_or_default(),
        search: search.unwrap_or_default(),
        sort: sort.map_err(|why| Problem::wrong(format!("'sort': {why}")))?.unwrap_or_default(),
        after: after.map_err(|_| Problem::wrong("'cursor' is not from an earlier page"))?,
        queues: number("limit", limit, ROWS_MAX)?.unwrap_or(ROWS),
        entries: ROWS / 2,
        ..Survey::default()
    };
    let mut document = of_plane(queues, &wanted).await.unwrap_or_else(|why| {
        let status = unserved(queues, &why);
        json!({ "summary": status.summary(), "status": status })
    });
    document["members"] = members(queues).into();
    let cluster =
        queues.shard.cluster.as_ref().filter(|_| queues.session.check_cluster(None).is_ok());
    document["spare_hosts"] = cluster.map(|it| it.survey().status.spare_hosts).into();
    Ok(document)
}

async fn of_plane(queues: &Queues, wanted: &Survey) -> Result<Value, Refused> {
    let (all, mut listed) = (read(queues, wanted).await?, Vec::new());
    queues.hold(ROW_BYTES * all.queues.len())?;
    for queue in &all.queues {
        match in_time(queues, row_of(queues, queue)).await {
            // It was deleted a moment ago.
            Err(why) if why.code == Code::NoSuchQueue => {}
            row => listed.push(row?),
        }
    }
    let shards = match queues.session.may(Permission::Operate, "") {
        true => in_time(queues, queues.stat_plane()).await?,
        false => Vec::new(),
    };
    let [schedules, workflows] = all.sections.map(|section| {
        let names = Vec::from_iter(section.first.into_iter().map(|(_, name)| name));
        json!({ "count": section.count, "first": names })
    });
    Ok(json!({
        "summary": all.status.summary(),
        "status": all.status,
        "rest": rest_of(all.totals, listed.iter().map(|(_, figures)| figures)),
        "queues": Vec::from_iter(listed.into_iter().map(|(row, _)| row)),
        "next_cursor": all.next.as_ref().map(to_json),
        "with_schedules": schedules,
        "with_workflows": workflows,
        "pools": workers::summary(workers::read(queues).await?, ROWS as usize),
        "shards": Vec::from_iter(shards.iter().map(|shard| chosen(shard, &OF_SHARD))),
    }))
}

async fn row_of(queues: &Queues, queue: &Ranked) -> Result<(Value, Figures), Refused> {
    queues.session.executor().give_way().await;
    let (figures, mut limit) = (queues.stat(QueueId(queue.id)).await?, None);
    if figures.contains(&("limited", 1)) {
        Summary { limit, .. } = queues.control_of(QueueId(queue.id), &Ask::Summary {}).await?;
    }
    let (name, cause, shown) = (&queue.name, queue.cause, chosen(&figures, &OF_QUEUE));
    let state = cause.map(|cause| cause.label());
    let row =
        json!({ "name": name, "cause": cause, "state": state, "limit": limit, "figures": shown });
    Ok((row, figures))
}

/// Returns the sums of the queues beside those with these figures.
pub fn rest_of<'a>(all: Totals, listed: impl Iterator<Item = &'a Figures>) -> Totals {
    let rest = listed.fold(all, |rest, figures| {
        let of = |name| figures.iter().find(|it| it.0 == name).map_or(0, |it| it.1);
        let (ready, leased, bytes) = (of("ready"), of("leased"), of("held_bytes"));
        let later = of("delayed") + of("scheduled") + of("blocked");
        rest.zip(Totals { queues: 1, ready, leased, later, bytes }, u64::saturating_sub)
    });
    // The figures were read a moment after the sums.
    if rest.queues == 0 { Totals::default() } else { rest }
}

fn chosen(figures: &Figures, names: &[&str]) -> Map<String, Value> {
    let chosen = figures.iter().filter(|(name, _)| names.contains(name));
    chosen.map(|(name, value)| ((*name).to_owned(), json!(value))).collect()
}

fn members(queues: &Queues) -> Vec<Value> {
    let cluster =
        queues.shard.cluster.as_ref().filter(|_| queues.session.check_cluster(None).is_ok());
    let survey = cluster.map(|cluster| cluster.survey()).unwrap_or_default();
    let members = survey.status.members.iter().zip(&survey.resources).map(|(it, resources)| {
        json!({
            "address": it.address,
            "role": if it.reachable { &it.role } else { "down" },
            "version": it.version,
            "partitions": it.partitions.len(),
            "lag": it.lag,
            "disk": it.disk,
            "disk_bytes": it.disk_bytes,
            "disk_free_bytes": resources.disk_free_bytes,
        })
    });
    members.collect()
}

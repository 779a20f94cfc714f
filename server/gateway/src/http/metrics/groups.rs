//! The figures of groups. The sum of a queue would hide a group whose consumers are gone.

use super::{Row, bytes_of};
use crate::queues::{Figures, Queues, Refused};
use ringway_operator::Server;
use ringway_protocol::QueueId;

pub const ROWS: &[Row] = &[
    ("ready", "ringway_queue_group_ready", "Messages that takes of a group would get now."),
    ("leased", "ringway_queue_group_leased", "Messages that consumers of a group work on."),
    ("takes", "ringway_queue_group_delivered_total", "Messages delivered to a group."),
];

/// Returns the names and figures of the groups of a queue, if it has several.
pub async fn read(
    queues: &Queues,
    name: &str,
    queue: QueueId,
    figures: &Figures,
) -> Result<Vec<(String, Figures)>, Refused> {
    if !figures.iter().any(|&(name, count)| name == "groups" && count > 1) {
        return Ok(Vec::new());
    }
    let groups = queues.groups(queue).await?;
    // The names are kept once more, as labels.
    let bytes =
        groups.iter().map(|(group, _, it)| bytes_of(2 * (name.len() + group.len()), ROWS, it));
    queues.hold(bytes.sum())?;
    Ok(groups.into_iter().map(|(name, _, figures)| (name, figures)).collect())
}

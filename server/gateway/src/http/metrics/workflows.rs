//! The numbers of the instances of workflows.

use super::durations::describe;
use super::{AT_ONCE, add, in_time};
use crate::queues::{Queues, Refused};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringway_protocol::{Code, Permission, QueueId};
use ringway_workflows::SUFFIX;
use ringway_workflows::words::{Ask, Counts, List, Page};

/// Appends the figures of the workflows among these queues.
pub async fn write(
    text: &mut String,
    queues: &Queues,
    listed: &[(String, QueueId)],
) -> Result<(), Refused> {
    let readable = listed.iter().filter(|(name, _)| {
        queues.session.may(Permission::Take, name) || queues.session.watches(name)
    });
    let flows = readable.filter_map(|(name, id)| Some((name.strip_suffix(SUFFIX)?, *id)));
    let ask = Ask::List(List { limit: 1, ..List::default() });
    let counted = stream::iter(flows).map(async |(name, queue)| {
        match in_time(queues, queues.read_workflow_of::<Page>(queue, &ask)).await {
            // A queue with such a name can be without a definition.
            Ok(page) => Ok((page.version > 0).then_some((name, page.counts))),
            // The queue is gone or is no workflow.
            Err(why) if why.code.retry_after().is_none() && why.code != Code::Draining => Ok(None),
            Err(why) => Err(why),
        }
    });
    let counted: Vec<_> = counted.buffered(AT_ONCE).try_collect().await?;

    let name = "ringway_workflow_instances";
    describe(text, name, "gauge", "Instances of a workflow, by their state.");
    for &(workflow, Counts { running, done, failed, cancelled, .. }) in counted.iter().flatten() {
        for (state, count) in
            [("running", running), ("done", done), ("failed", failed), ("cancelled", cancelled)]
        {
            let labels = format_args!("workflow=\"{workflow}\",state=\"{state}\"");
            add(text, format_args!("{name}{{{labels}}} {count}\n"));
        }
    }
    let name = "ringway_workflow_stuck";
    describe(text, name, "gauge", "Instances that do not continue by themselves.");
    for (workflow, counts) in counted.iter().flatten() {
        add(text, format_args!("{name}{{workflow=\"{workflow}\"}} {}\n", counts.stuck));
    }
    Ok(())
}

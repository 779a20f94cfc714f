//! The calls of the service of consumers that have one message each way, and `ReadPayload`.

use super::messages::Messages;
use super::{response, unknown, written};
use crate::leases::Named;
use crate::queues::{Queues, Refused};
use crate::response::{Body, Source};
use bytes::Bytes;
use http::Response;
use ringway_proto::{
    AckRequest, AlterRequest, DeclareRequest, DeclareResponse, DeleteRequest, ExtendRequest,
    ExtendResponse, GetDefinitionRequest, ListRequest, LongPayload, NackRequest, PayloadPart,
    PurgeRequest, QueueDefinition, QueueOptions, ReadPayloadRequest, RedriveRequest,
    RedriveResponse, RemovedResponse, Settlement, StatRequest, StatResponse,
};
use ringway_protocol::limits::LIST_ENTRIES_MAX;
use ringway_protocol::request::{BACK_OFF, DEAD_LETTER};
use ringway_protocol::{QueueId, QueueName};
use ringway_requests::definition::{Definition, Patch};
use ringway_requests::words::{Ask, Defined, from_json, to_json};
use tonic::Status;

/// Answers a call.
pub async fn serve(
    queues: &Queues,
    method: &str,
    mut messages: Messages,
) -> Result<Response<Body>, Status> {
    Ok(match method {
        "Declare" => {
            let DeclareRequest { queue, options, definition, update } = messages.only().await?;
            let is_whole = options.is_some();
            let patch = match (options, definition) {
                (Some(_), Some(_)) => Err(Refused::option("set either options or definition"))?,
                (Some(_), None) if update => Err(Refused::option("update needs definition"))?,
                (Some(options), None) => patch_of(&definition_of(&options)?),
                (None, definition) => patch_of(&definition.unwrap_or_default()),
            };
            let created = queues.declare(&queue, patch.clone(), update).await?;
            if is_whole && !created {
                queues.declare_with_id(&queue, Some(completed(&queue, &patch)?)).await?;
            }
            response(&DeclareResponse { created })
        }
        "Alter" => {
            let AlterRequest { queue, definition } = messages.only().await?;
            defined(queues, &queue, &Ask::Alter(patch_of(&definition.unwrap_or_default()))).await?
        }
        "GetDefinition" => {
            let GetDefinitionRequest { queue } = messages.only().await?;
            defined(queues, &queue, &Ask::Options {}).await?
        }
        "Redrive" => {
            let RedriveRequest { queue } = messages.only().await?;
            response(&RedriveResponse { moved: queues.redrive(&queue).await?, refused: 0 })
        }
        "Ack" => {
            let AckRequest { queue, lease, messages } = messages.only().await?;
            response(&settle(queues, (&queue, &lease), messages, None).await?)
        }
        "Nack" => {
            let NackRequest { queue, lease, messages, delay_ms, dead_letter } =
                messages.only().await?;
            let after_ms = match (dead_letter, delay_ms) {
                (true, 0) => DEAD_LETTER,
                (true, _) => return Err(Refused::option("a dead letter has no delay").into()),
                (false, 0) => BACK_OFF,
                (false, delay_ms) => delay_ms.min(DEAD_LETTER - 1),
            };
            response(&settle(queues, (&queue, &lease), messages, Some(after_ms)).await?)
        }
        "Extend" => {
            let ExtendRequest { queue, lease, lease_ms } = messages.only().await?;
            let lease = Named::read(&lease)?.id;
            let extend = async |queue| queues.extend((queue, lease), lease_ms).await;
            response(&ExtendResponse { lease_ms: queues.on(&queue, extend).await? })
        }
        "Stat" => {
            let StatRequest { queue } = messages.only().await?;
            let figures = queues.on(&queue, async |queue| queues.stat(queue).await).await?;
            let figures = figures.into_iter().map(|(name, figure)| (name.to_owned(), figure));
            response(&StatResponse { figures: figures.collect() })
        }
        "List" => {
            let ListRequest { cursor, limit, prefix } = messages.only().await?;
            let limit = if limit == 0 { LIST_ENTRIES_MAX } else { limit };
            response(&queues.list(cursor, limit, &prefix).await?)
        }
        "Purge" => {
            let PurgeRequest { queue } = messages.only().await?;
            let messages = queues.on(&queue, async |queue| queues.purge(queue).await).await?;
            response(&RemovedResponse { messages, dead_letters_left: 0 })
        }
        "Delete" => {
            let DeleteRequest { queue } = messages.only().await?;
            let messages = queues.on(&queue, async |queue| queues.delete(queue).await).await?;
            let dead_letters_left = queues.dead_letters_left(&queue).await;
            response(&RemovedResponse { messages, dead_letters_left })
        }
        "ReadPayload" => {
            let ReadPayloadRequest { queue, payload, offset } = messages.only().await?;
            let long = payload.ok_or_else(|| Refused::option("no payload is named"))?;
            let queue = queues.on(&queue, async |queue| Ok(queue)).await?;
            let payload = Payload { queues: queues.clone(), queue, long, offset };
            Body::of(payload, None).into_grpc()
        }
        _ => return Err(unknown()),
    })
}

fn patch_of(definition: &QueueDefinition) -> Patch {
    from_json(&to_json(definition)).expect("both derive from one table")
}

/// Adds the defaults to a patch. The message of released clients stands for all options of a queue.
fn completed(name: &str, patch: &Patch) -> Result<ringway_protocol::QueueOptions, Refused> {
    let (name, mut defaults) = (QueueName::new(name)?, Definition::default());
    if name.is_dead_letter() || name.dead_letter().is_none() {
        defaults.options.deliveries_max = 0;
    }
    Ok(defaults.patched(patch).map_err(Refused::option)?.options)
}

async fn defined(queues: &Queues, name: &str, ask: &Ask) -> Result<Response<Body>, Refused> {
    let Defined { options, .. } = queues.control(name, ask).await?;
    let all: QueueDefinition = from_json(&to_json(&options)).expect("both derive from one table");
    Ok(response(&all))
}

/// Reads the message of released clients.
fn definition_of(given: &QueueOptions) -> Result<QueueDefinition, Refused> {
    let word = |words: &[&str], number: i32, sentence| {
        words.get(number as usize).map(|it| it.to_string()).ok_or_else(|| Refused::option(sentence))
    };
    let (policies, levels) =
        (["reject", "drop-oldest", "hold"], ["memory", "written", "durable", "replicated"]);
    let level = given.level.map(|it| word(&levels, it, "an unknown level of acknowledgement"));
    Ok(QueueDefinition {
        messages_max: given.messages_max,
        bytes_max: given.bytes_max,
        lease_ms: given.lease_ms,
        wait_max_ms: given.wait_max_ms,
        deliveries_max: given.deliveries_max,
        full_policy: Some(word(
            &policies,
            given.full_policy,
            "an unknown policy for a full queue",
        )?),
        level: level.transpose()?,
        ttl_ms: given.ttl_ms,
        dedup_ms: given.dedup_ms,
        ..QueueDefinition::default()
    })
}

async fn settle(
    queues: &Queues,
    (queue, lease): (&str, &str),
    messages: Vec<u32>,
    nack_after_ms: Option<u32>,
) -> Result<Settlement, Refused> {
    let lease = Named::read(lease)?;
    let ranges = lease.ranges((!messages.is_empty()).then_some(messages))?;
    let settled = queues.settle_named(queue, lease, &ranges, nack_after_ms).await?;
    let (stale, unknown) = (settled.stale, settled.unknown);
    Ok(Settlement { settled: settled.settled, stale, unknown })
}

/// `ReadPayload`: a long payload in parts, from an offset.
struct Payload {
    queues: Queues,
    queue: QueueId,
    long: LongPayload,
    offset: u64,
}

impl Source for Payload {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.offset >= self.long.bytes {
            return Ok(None);
        }
        let payload = self.queues.read_long(self.queue, self.long, self.offset).await?;
        self.offset += payload.len() as u64;
        Ok(Some(written(&PayloadPart { payload })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_proto::Level;

    #[test]
    fn a_level_that_is_left_out_is_the_servers_choice() {
        let level = |level| {
            let read = definition_of(&QueueOptions { level, ..QueueOptions::default() });
            read.map(|options| options.level).ok()
        };
        assert_eq!(level(None), Some(None));
        assert_eq!(level(Some(Level::Memory.into())), Some(Some("memory".into())));
        assert_eq!(level(Some(Level::Durable.into())), Some(Some("durable".into())));
        assert_eq!(level(Some(4)), None, "the service has no such level");
    }
}

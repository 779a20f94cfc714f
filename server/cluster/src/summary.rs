//! What a host of a split cluster tells the others of its queues before their layout begins.
//!
//! Each shard needs the bindings and the spread queues of all partitions. A host cannot take those
//! of other hosts' groups from its own standby, which may be behind.

use bytes::Bytes;
use prost::{DecodeError, Message};
use ringway_protocol::QueueId;
use ringway_shards::queue::{GroupNumber, GroupsOfPart, QuotaUse};
use ringway_shards::shard::{Known, Restored};

/// The [`Restored`] of all shards of a host.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Summary {
    #[prost(uint64, tag = 1)]
    time_ns: u64,
    #[prost(bytes = "vec", repeated, tag = 2)]
    changes: Vec<Vec<u8>>,
    #[prost(message, repeated, tag = 3)]
    parts: Vec<Part>,
    #[prost(bytes = "vec", tag = 4)]
    used: Vec<u8>,
    #[prost(uint64, tag = 5)]
    id_number: u64,
    /// Missing before format 13.
    #[prost(uint64, optional, tag = 6)]
    wall_ms: Option<u64>,
    #[prost(message, repeated, tag = 7)]
    held: Vec<Held>,
}

/// A [`QuotaUse`].
#[derive(Clone, PartialEq, prost::Message)]
struct Held {
    #[prost(uint32, tag = 1)]
    partition: u32,
    #[prost(fixed64, tag = 2)]
    quota: u64,
    #[prost(uint64, tag = 3)]
    messages: u64,
    #[prost(uint64, tag = 4)]
    bytes: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Part {
    #[prost(fixed64, tag = 1)]
    queue: u64,
    #[prost(uint64, tag = 2)]
    last_incarnation: u64,
    #[prost(uint64, repeated, tag = 3)]
    groups: Vec<u64>,
    #[prost(string, repeated, tag = 4)]
    names: Vec<String>,
    #[prost(bytes = "vec", tag = 5)]
    request: Vec<u8>,
}

/// Returns the encoded summary of some shards.
pub fn encode(shards: Vec<Restored>) -> Bytes {
    let mut all = Summary::default();
    for Restored { known, time_ns, wall_ms, .. } in shards {
        (all.time_ns, all.wall_ms) = (all.time_ns, all.wall_ms).max((time_ns, Some(wall_ms)));
        all.changes.extend(known.changes);
        all.used.extend(known.used);
        all.held.extend(known.held.into_iter().map(
            |QuotaUse { partition, quota, messages, bytes }| Held {
                partition: partition.into(),
                quota,
                messages,
                bytes,
            },
        ));
        all.id_number = known.id_number;
        all.parts.extend(known.parts.into_iter().map(|(queue, (part, request))| {
            let (groups, names) = part.groups.into_iter().map(|it| (it.0.0, it.1.into())).unzip();
            let last_incarnation = part.last_incarnation;
            Part { queue: queue.0, last_incarnation, groups, names, request }
        }));
    }
    all.encode_to_vec().into()
}

/// Reads the summary of a host.
///
/// # Errors
/// If it is none.
pub fn decode(bytes: &[u8]) -> Result<Restored, DecodeError> {
    let Summary { time_ns, changes, parts, used, id_number, wall_ms, held } =
        Summary::decode(bytes)?;
    let wall_ms = wall_ms.unwrap_or(time_ns / 1_000_000);
    let parts =
        parts.into_iter().map(|Part { queue, last_incarnation, groups, names, request }| {
            let groups = groups.into_iter().map(GroupNumber).zip(names.into_iter().map(Into::into));
            (QueueId(queue), (GroupsOfPart { groups: groups.collect(), last_incarnation }, request))
        });
    let held = held.into_iter().map(|Held { partition, quota, messages, bytes }| QuotaUse {
        partition: partition as u8,
        quota,
        messages,
        bytes,
    });
    let (parts, used, held) = (parts.collect(), used.into_iter().collect(), held.collect());
    let known = Known { changes, parts, used, held, id_number };
    Ok(Restored { known, time_ns, wall_ms, last: Vec::new() })
}

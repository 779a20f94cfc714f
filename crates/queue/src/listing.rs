//! Lists the queues of all partitions in pages, with about one request for each shard.
//!
//! A listing visits the partitions in steps of the number of shards: with 3 shards in the order 0,
//! 3, 6 ... 1, 4, 7 ... 2, 5, 8. A page continues as long as the partitions are on its shard. The
//! cursor contains the step, so a listing stays complete if the number of shards changes meanwhile:
//!
//! ```text
//!   63      48 47     40 39         32 31                        0
//!  | 0        | step - 1 | partition  | position in the partition |
//! ```
//! In a request, the cursor 0 begins a listing. In a reply, it is the end.

use ringway_protocol::reply::ListEntry;

use crate::stores::Stores;

const STEP_BITS: u64 = 0xff << 40;
/// A bit with which the gateway's cursor asks for a single entry of each spread queue.
pub const WHOLE_QUEUES: u64 = 1 << 63;
/// The ready messages in such an entry, since one shard knows only its own parts.
pub const NOT_SUMMED: u64 = u64::MAX;
/// Queues after which a page begins no further partition, even if none of them matched.
const EXAMINED_MAX: usize = 4096;

/// Returns the partition with which the page of a cursor begins. It may not exist.
pub fn partition_of(cursor: u64) -> usize {
    ((cursor & !(STEP_BITS | WHOLE_QUEUES)) >> 32) as usize
}

/// Visits up to `limit` queues whose names start with `prefix`, and returns the next cursor.
/// `stores` must have the partition of `cursor`.
pub fn page(
    stores: &Stores,
    (cursor, mut limit): (u64, u32),
    prefix: &str,
    visit: &mut dyn FnMut(ListEntry<'_>),
) -> u64 {
    let partitions = stores.partitions();
    let step = match cursor {
        0 if partitions.shards() < partitions.count() => partitions.shards(),
        _ => ((cursor & STEP_BITS) >> 40) as usize + 1,
    };
    let (mut partition, mut from, mut examined) = (partition_of(cursor), cursor as u32, 0);
    let shard = partitions.shard(partition);
    while partitions.shard(partition) == shard && limit > 0 && examined < EXAMINED_MAX {
        let store = stores.get_at(partition);
        let more = store.list(from, limit, prefix, &mut |entry| {
            limit -= 1;
            visit(entry);
        });
        if let Some(position) = more {
            from = position;
            break;
        }
        (from, examined) = (0, examined + store.queues());
        partition = match partition + step {
            next if partitions.has(next) => next,
            _ if partition % step + 1 < step.min(partitions.count()) => partition % step + 1,
            _ => return 0,
        };
    }
    (step as u64 - 1) << 40 | (partition as u64) << 32 | u64::from(from)
}

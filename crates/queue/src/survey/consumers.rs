//! Lists who holds the messages of the queues, and who waits for them.

use std::collections::BTreeMap;

use ringway_requests::survey::{Consuming, Listed, Place};

use super::{ROWS_PER_QUEUE, Sight, walk};
use crate::containers::slab::NIL;
use crate::origin::Origin;
use crate::state::groups::Group;
use crate::state::leases::Consumer;
use crate::state::waits::Asks;
use crate::store::Store;
use crate::stores::Stores;

/// The consumers of one queue that are listed: those that hold most. They have to fit a frame.
const CONSUMERS_MAX: usize = 1_000;

/// Returns a page of the consumers of the queues whose jobs the user may see.
pub fn consumers(stores: &Stores, from: Place, sight: &dyn Sight) -> Listed<Consuming> {
    let mut items = Vec::new();
    let next = walk(stores, from, |store, row, _| {
        let queue =
            (row.has_consumers && !row.is_internal).then(|| store.catalog.get(row.queue()).ok());
        let Some(queue) = queue.flatten().filter(|it| sight.shows_jobs(it.name.as_str())) else {
            return 1;
        };
        let mut found = Vec::from_iter(queue.groups.iter().flat_map(|(_, it)| of_group(store, it)));
        found.sort_by_key(|it| std::cmp::Reverse(it.held));
        found.truncate(CONSUMERS_MAX);
        let work = (1 + found.len()) * ROWS_PER_QUEUE;
        items.extend(
            found.into_iter().map(|it| Consuming { queue: queue.name.as_str().into(), ..it }),
        );
        work
    });
    Listed { items, next }
}

fn of_group(store: &Store, group: &Group) -> impl Iterator<Item = Consuming> {
    let mut all = BTreeMap::<_, Consuming>::new();
    let key = |origin: Origin| (Consumer::of(origin).0, Some(origin.asker()));
    let lists = [group.waits.turn, group.waits.standby, group.waits.idle, group.waits.dry];
    for wait in lists.into_iter().flat_map(|it| store.waits.slots_of(it)).map(|it| &store.waits[it])
    {
        let consumer = all.entry(key(wait.origin)).or_default();
        consumer.subscriptions += u32::from(matches!(wait.asks, Asks::Subscription(_)));
        consumer.waiting_takes += u32::from(matches!(wait.asks, Asks::Take(_)));
    }
    for lease in store.leases.of_group(group.leases) {
        let wait =
            (lease.subscription != NIL).then(|| store.subscriptions[lease.subscription].wait);
        let origin = wait.filter(|wait| *wait != NIL).map(|wait| store.waits[wait].origin);
        all.entry(origin.map_or((lease.consumer.0, None), key)).or_default().held +=
            u64::from(lease.unsettled);
    }
    all.into_iter().map(|((hash, peer), it)| Consuming {
        group: group.name().into(),
        hash,
        peer,
        ..it
    })
}

//! Moves messages within a store, by the calls that the operations of a shard make.

use std::collections::BTreeSet;

use ringway_protocol::Rejection;
use ringway_protocol::reply::Moved;
use ringway_protocol::request::Move;
use ringway_queue::Now;
use ringway_queue::{Return, Store, Taken, hash_of_key, named_queue};
use ringway_requests::moves::Portion;

use super::{records_in, settle};

/// Moves up to the limit of messages, beginning with the first one.
pub fn move_within(store: &mut Store, wanted: &Move<'_>, now: Now) -> Result<Moved, Rejection> {
    let (from, round) = (wanted.from, store.begin_move_step(wanted)?);
    let (filter, spans) = (round.plan.filter.clone(), store.spans(from)?);
    let mut portion = Portion { filter, spans, limit: wanted.limit, ..Portion::default() };
    let (mut sum, base, mut taken) = (Moved::default(), store.base_of(from).ok(), Taken::new());
    while portion.limit > 0 && !portion.spans.is_empty() {
        store.lease_portion(from, &mut portion, now, &mut taken)?;
        let bytes = Vec::from_iter(taken.runs.drain(..).flat_map(|run| run.slice.to_vec()));
        let (mut stored, mut refused_keys) = (Vec::<(u32, u32)>::new(), BTreeSet::new());
        for (place, (record, _)) in (0..).zip(records_in(&bytes)) {
            let origin = named_queue(&record).and_then(|name| store.open(name).ok().or(base));
            let to = wanted.to.or(origin).filter(|to| *to != from);
            let how =
                Return { redrive: wanted.redrive, to_origin: wanted.to.is_none() || to == base };
            let key = hash_of_key(&record);
            if key.is_none_or(|key| !refused_keys.contains(&key))
                && to.is_some_and(|to| store.put_moved(to, &record, how, now).is_ok())
            {
                sum.moved += 1;
                match stored.last_mut() {
                    Some((first, count)) if *first + *count == place => *count += 1,
                    _ => stored.push((place, 1)),
                }
            } else {
                sum.refused += 1;
                refused_keys.extend(key);
            }
        }
        match stored.is_empty() {
            true => store.release(from, taken.lease, now),
            false => store.settle_moved(&settle(from, taken.lease, &stored, &mut Vec::new()), now),
        }
        refused_keys.into_iter().for_each(|key| portion.held.insert(key));
        portion.limit -= taken.count;
    }
    store.end_move_step(round, now)?;
    Ok(Moved { more: !portion.spans.is_empty(), ..sum })
}

//! Puts one batch to every queue that a published name reaches. Each shard gets the batch once,
//! with the ids of its queues. If a queue refuses the batch, the other queues still store it.

use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::reply::{self, Published};
use ringway_protocol::request::{self, Put};
use ringway_protocol::{Code, Kind, Level, Rejection, Reply};

use super::among::{SCATTER, scatter};
use super::holds::Held;
use super::runner::{Begun, Runner};
use super::spread::SplitPut;
use super::transfer::Target;
use super::{Job, Operation};
use crate::limits::{PUBLISH_BYTES_MAX, SCATTER_QUEUE_BYTES, SHED_PUTS_PERCENT};
use crate::origin::Origin;

impl Runner<'_> {
    pub(super) fn publish(
        &mut self,
        origin: Origin,
        publish: &request::Publish<'_>,
    ) -> Result<Begun, Rejection> {
        self.performer.may_put()?;
        let (queues, records) =
            (self.performer.bindings.reached(publish.name, self.partitions())?, publish.records);
        let bytes = records.as_bytes().len();
        if queues.len().saturating_mul(bytes) > PUBLISH_BYTES_MAX {
            let sentence = "the batch would be stored more than 64 MiB over: publish fewer at once";
            return Err(Rejection::new(Code::TooLarge, sentence));
        }
        if !self.operations.may_scatter() {
            return Ok(Begun::Later);
        }
        if queues.len() * bytes > FRAME_BYTES_MAX {
            self.performer.spend(queues.len() * bytes, SHED_PUTS_PERCENT)?;
        }
        // In a spread queue, one part gets the whole batch, or several parts get some of its
        // messages.
        let (mut parts, mut split, mut refused) = (Vec::new(), Vec::new(), 0);
        let spreads = &self.performer.spreads;
        let any_spread = queues.iter().any(|queue| spreads.has(*queue));
        queues.iter().take_while(|_| any_spread).try_for_each(|it| spreads.check_served(*it))?;
        for queue in queues.iter().filter(|_| any_spread) {
            match self.target(&Put::new(*queue, records)) {
                Ok(Target::Whole(part)) => parts.push(part),
                Ok(Target::Split(spread, rest)) => split.push((*queue, spread, rest)),
                Err(_) => refused += 1,
            }
        }
        let partitions = self.partitions();
        parts.sort_unstable_by_key(|queue| (partitions.shard_of(*queue), *queue));
        let whole = if any_spread { &parts } else { &queues[..] };
        let split_parts = split.iter().flat_map(|(_, spread, _)| &spread.parts);
        if let Some(shard) = self.full(whole.iter().chain(split_parts))? {
            return Ok(Begun::Full(shard));
        }
        let held = (!split.is_empty()).then_some(Held::Everything);
        Ok(self.start((origin, Kind::Publish), held, |runner, _| {
            let shard_of = |queue| partitions.shard_of(queue);
            let scattered = queues.len() * (bytes + SCATTER_QUEUE_BYTES);
            runner.call().scattered = scattered;
            runner.operations.scattered += scattered;
            for queues in whole.chunk_by(|one, next| shard_of(*one) == shard_of(*next)) {
                let asked = (shard_of(queues[0]), 0);
                runner.ask(asked, SCATTER, |out| scatter(out, queues, records));
            }
            let splits = split.iter().enumerate().map(|(place, (queue, spread, rest))| {
                let mut split = SplitPut::default();
                let put = Put::new(*queue, records);
                // The upper 16 bits of a request's number are the index of the split put, and the
                // lower ones the part.
                split.begin(runner, &put, (spread, *rest), (place as u32) << 16);
                split
            });
            Job::Publish(splits.collect(), refused)
        }))
    }
}

/// Awaits the replies of all queues and replies to the client. `splits` are the puts to spread
/// queues whose messages are distributed over several parts. `refused` queues were not asked.
pub(super) async fn publish(operation: &Operation, mut splits: Vec<SplitPut>, refused: u32) {
    // The lowest level of all queues that have stored the messages.
    let (matched, level) = (splits.len() as u32 + refused, Level::Replicated);
    let mut published = Published { matched, stored: 0, refused, level };
    let replies = operation.replies(|_, reply| match Reply::decode(reply.frame) {
        Ok(Reply::Published(of_shard)) => {
            published.matched += of_shard.matched;
            published.stored += of_shard.stored;
            published.refused += of_shard.refused;
            published.level = published.level.min(of_shard.level);
        }
        _ => splits[(reply.part >> 16) as usize].hear(&reply),
    });
    replies.await;
    operation.with(|runner| splits.iter_mut().for_each(|split| split.decide(runner)));
    operation.replies(|_, reply| splits[(reply.part >> 16) as usize].hear(&reply)).await;
    let refused = splits.iter().filter(|split| split.is_refused()).count() as u32;
    published.refused += refused;
    published.stored += splits.len() as u32 - refused;
    let stored = splits.iter().filter(|split| !split.is_refused());
    published.level = stored.fold(published.level, |level, split| level.min(split.level));
    if published.stored == 0 {
        published.level = Level::Memory;
    }
    operation.with(|runner| runner.reply(0, |out, ids| reply::published(out, ids, published)));
}

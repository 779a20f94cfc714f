//! Carries out requests that concern all parts of a spread queue. The home shard sends them to
//! every part, and merges the replies into one.
//!
//! All changes of parts go through the home shard, whose rings keep the order of requests. So all
//! parts make the same changes in the same order, and a group has the same number on all of them.

use std::collections::BTreeMap;
use std::task::Poll;

use ringway_protocol::Tag;
use ringway_protocol::reply::{self, GROUP_COLUMNS, QUEUE_COLUMNS};
use ringway_protocol::request::{Browse, GroupFlags, GroupOperation, MessageState};
use ringway_protocol::{
    Code, Frame, GroupId, Header, Kind, QueueId, Rejection, Reply, Request, frame,
};

use crate::origin::Origin;
use crate::path::operations::Operation;
use crate::path::operations::among::Change;
use crate::path::operations::holds::Held;
use crate::path::operations::runner::{Begun, Runner};

/// Columns where the reply contains the largest value of all parts instead of the sum. A sum of
/// positions means nothing, and the parts have the same groups.
const LARGEST: [&str; 5] = ["groups", "oldest_age_ms", "paused", "position", "level"];
/// The position of the part's index in a sequence.
const PART_SHIFT: u32 = 52;

impl Runner<'_> {
    /// Starts a request to all parts, if this is the home shard. Another shard passes the request
    /// on to the home shard.
    pub(in crate::path::operations) fn gather(
        &mut self,
        origin: Origin,
        queue: QueueId,
        request: Request<'_>,
        frame: Frame<'_>,
    ) -> Result<Begun, Rejection> {
        let kind = request.kind();
        if self.shard_of(queue) != self.here() {
            return self.relay((origin, kind), queue, frame);
        }
        let spread = self.spread(queue)?;
        if wants_single_active(&request) {
            let sentence = "the parts of a spread queue have a consumer each";
            return Err(Rejection::new(Code::Unsupported, sentence));
        }
        if let Request::Group(change) = &request {
            self.performer.claim_for_group(change)?.spend();
        }
        let mut requests = Vec::new();
        let mut named = 0;
        for (number, part) in spread.parts.iter().enumerate() {
            let mut body = part.0.to_le_bytes().to_vec();
            if let Request::Remove { sequences, .. } = request {
                // Each part only gets the sequences of its own messages.
                let mine = sequences.iter().filter(|it| part_of(*it) == number);
                let mine: Vec<_> = mine.map(u64::to_le_bytes).collect();
                if mine.is_empty() {
                    continue;
                }
                named = sequences.iter().len() as u32;
                body.extend_from_slice(&(mine.len() as u64).to_le_bytes());
                body.extend_from_slice(mine.as_flattened());
            } else {
                body.extend_from_slice(&frame.body[8..]);
            }
            requests.push((self.shard_of(*part), body));
        }
        Ok(self.spawn((origin, kind), Some(Held::Everything), |operation| {
            gather(operation, kind, queue, requests, named)
        }))
    }
}

/// Returns the index of the part that a sequence or a cursor contains.
fn part_of(sequence: u64) -> usize {
    usize::from((sequence >> PART_SHIFT) as u8)
}

/// Returns true if a request would limit a group to a single active consumer.
fn wants_single_active(request: &Request<'_>) -> bool {
    let Request::Group(change) = request else { return false };
    match change.operation {
        GroupOperation::Create { flags, .. } | GroupOperation::Alter { flags } => {
            flags.single_active
        }
        GroupOperation::Delete => false,
    }
}

/// Sends the requests to the parts, and merges the replies. `named` is the number of messages that
/// a removal names.
async fn gather(
    operation: Operation,
    kind: Kind,
    queue: QueueId,
    requests: Vec<(usize, Vec<u8>)>,
    named: u32,
) {
    operation.with(|runner| {
        for (shard, body) in requests {
            runner.ask((shard, 0), kind as u8, |out| out.extend_from_slice(&body));
        }
    });
    let mut sums = Sums::default();
    let mut accepted = operation.accepted(|reply| sums.add(reply.frame)).await;
    if kind == Kind::Delete {
        // A part only refuses its deletion if it is deleted already, and then it has no messages.
        accepted = Ok(());
        let change = Change::Forget { queue };
        operation.with(|runner| change.apply(runner.performer));
        operation.tell(&change.encode()).await;
    }
    operation.with(|runner| match accepted {
        Ok(()) => runner.reply(0, |out, ids| sums.write(out, (kind, named), ids)),
        Err(refusal) => runner.refuse(&refusal),
    });
}

/// The merged replies of the parts.
#[derive(Debug, Default)]
struct Sums {
    /// The columns of a queue's figures, or the single number of a reply.
    row: Vec<u64>,
    /// The groups by their numbers.
    groups: BTreeMap<u32, Group>,
    /// The first reply to a change of a group.
    changed: Option<(GroupId, bool)>,
}

#[derive(Debug)]
struct Group {
    flags: GroupFlags,
    name: Box<str>,
    row: Vec<u64>,
}

impl Sums {
    fn add(&mut self, reply: Frame<'_>) {
        match Reply::decode(reply) {
            Ok(Reply::Removed(number)) => add(&mut self.row, &[], [number].into_iter()),
            Ok(Reply::Removal(removal)) => {
                add(&mut self.row, &[], [u64::from(removal.removed)].into_iter());
            }
            Ok(Reply::Figures(figures)) => {
                let row = figures.rows().next().into_iter().flatten();
                add(&mut self.row, &QUEUE_COLUMNS, row);
            }
            Ok(Reply::Group { group, changed }) => {
                self.changed.get_or_insert((group, changed));
            }
            Ok(Reply::Groups(groups)) => {
                for entry in groups.iter() {
                    let new =
                        || Group { flags: entry.flags, name: entry.name.into(), row: Vec::new() };
                    let group = self.groups.entry(entry.group.0).or_insert_with(new);
                    add(&mut group.row, &GROUP_COLUMNS, entry.figures());
                }
            }
            _ => {}
        }
    }

    /// Appends the reply for the whole queue.
    fn write(&self, out: &mut Vec<u8>, (kind, named): (Kind, u32), ids: Tag) {
        let number = self.row.first().copied().unwrap_or(0);
        match kind {
            Kind::Stat => {
                frame::write(out, Header::reply(kind, Code::Ok, ids.stream, ids.request), |out| {
                    reply::figures(out, self.row.len(), std::iter::once(self.row.clone()));
                });
            }
            Kind::Remove => reply::pair(out, kind, ids, (number as u32, named - number as u32)),
            Kind::Group => {
                let (group, changed) = self.changed.expect("a part has replied");
                reply::group(out, ids, group, changed);
            }
            Kind::Groups => {
                let counts = (self.groups.len(), GROUP_COLUMNS.len());
                reply::groups(out, ids, counts, |out| {
                    for (group, Group { flags, name, row }) in &self.groups {
                        reply::group_entry(out, GroupId(*group), *flags, name, row);
                    }
                });
            }
            Kind::Pause => reply::done(out, kind, ids),
            _ => reply::number(out, kind, ids, number),
        }
    }
}

/// Adds a row of figures to `sums`. Columns in [`LARGEST`] get the larger value instead.
fn add(sums: &mut Vec<u64>, columns: &[&str], row: impl Iterator<Item = u64>) {
    for (index, figure) in row.enumerate() {
        let largest = columns.get(index).is_some_and(|column| LARGEST.contains(column));
        match sums.get_mut(index) {
            Some(sum) if largest => *sum = (*sum).max(figure),
            Some(sum) => *sum += figure,
            None => sums.push(figure),
        }
    }
}

/// Shows the messages of a spread queue, one part after the other. The cursor contains the index of
/// the next part, in the same bits as a sequence.
impl Runner<'_> {
    /// Starts a request for a page of the part that the cursor names.
    pub(in crate::path::operations) fn browse_part(
        &mut self,
        origin: Origin,
        browse: Browse,
    ) -> Result<Begun, Rejection> {
        let spread = self.spread(browse.queue)?;
        let number = part_of(browse.cursor);
        let Some(queue) = spread.parts.get(number).copied() else {
            let sentence = "the cursor is none that a page of this queue returned";
            return Err(Rejection::new(Code::InvalidOption, sentence));
        };
        if let Some(shard) = self.full([&queue])? {
            return Ok(Begun::Full(shard));
        }
        // The cursors of a part are sequences, which contain the index of the part. The cursors for
        // leased messages are the exception, so the index is added to them here.
        let is_anonymous = browse.state == MessageState::Leased;
        let start = (number as u64) << PART_SHIFT;
        let after = if number + 1 == spread.parts.len() { 0 } else { start + (1 << PART_SHIFT) };
        let cursor = match browse.cursor {
            cursor if is_anonymous => cursor - start,
            cursor if cursor == start => 0,
            cursor => cursor,
        };
        Ok(self.spawn((origin, Kind::Browse), None, move |operation| async move {
            operation.with(|runner| {
                let mine = Request::Browse(Browse { queue, cursor, ..browse });
                runner.ask_request(runner.shard_of(queue), 0, &mine);
            });
            let page = operation.hear(|runner, reply| {
                let mut body = reply.frame.body.to_vec();
                if reply.frame.header.code == 0
                    && let Some(cursor) = body.first_chunk_mut()
                {
                    let next = match u64::from_le_bytes(*cursor) {
                        0 => after,
                        next if is_anonymous => next | start,
                        next => next,
                    };
                    *cursor = next.to_le_bytes();
                }
                runner.pass_on(0, Frame { body: &body, ..reply.frame });
                Poll::Ready(())
            });
            page.await;
        }))
    }
}

//! Stores moved messages, and serves the request `Move` of released clients: it moves some messages
//! within this partition, or leases them to a cross-shard operation.
//!
//! Consecutive move requests with the same filter make a single pass over the ready messages. Each
//! request continues where the previous one stopped, if that request left messages behind and was
//! made less than [`MOVES_GO_ON_MS`] ago. A moved message is stored as a new one, and its delay or
//! due time does not apply again. If the target queue refuses a message, the message stays as if it
//! had not been examined.
//!
//! A dead letter names the queue and the group that it came from. If it is moved back to that
//! queue, only this group gets it. For the other groups it counts as acknowledged from the start.
//! For groups that are created later, it is an ordinary message.

pub(crate) mod search;
pub(crate) mod select;

use ringway_jobs::words::State;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::reply::Moved;
use ringway_protocol::request::{HeaderFilter, Move, Put, Take};
use ringway_protocol::{Attribute, QueueId, Record, Records, Rejection, record};

use self::search::{Search, Sifted, passes};
use super::take::{Taken, check};
use crate::clock::Now;
use crate::limits::{MOVES_GO_ON_MS, RUNS_PER_TAKE_MAX};
use crate::log::cache::COLD;
use crate::log::changes::Change;
use crate::log::dead_letter::{DEAD_LETTER_HEADERS, GROUP_HEADER, LastError, QUEUE_HEADER};
use crate::log::logs::priority_of;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::state::catalog::NO_SUCH_QUEUE;
use crate::state::control::tracking::Putting;
use crate::state::placements::Stored;
use crate::state::queue::Progress;
use crate::state::selection::limits;
use crate::store::Store;

impl Store {
    /// Moves ready messages of a group to another queue of this shard, or each one to the queue
    /// that its header names. A pause of the group or its queue does not prevent this. Examines a
    /// bounded number of messages.
    pub fn move_messages(&mut self, wanted: &Move<'_>, now: Now) -> Result<Moved, Rejection> {
        let queue = self.catalog.get_mut(wanted.from)?;
        let (group, _) = queue.groups.find(wanted.group)?;
        if let Some(to) = wanted.to {
            self.catalog.get(to)?;
        }
        let search = Search {
            group,
            filter: wanted.filter,
            messages_max: wanted.limit,
            bytes_max: u32::MAX,
            pieces_max: usize::MAX,
            now,
        };
        let (sifted, from) = self.sift(wanted.from, &search)?;
        let stays = sifted.passed;
        let (mut moved, mut round) = (Moved::default(), sifted.pieces);
        moved.more = sifted.stopped_at.is_some();
        while !round.is_empty() {
            let mut released = Vec::new();
            for mut piece in round {
                while piece.count > 0 {
                    let bytes = self.segments[piece.segment].span(piece.offset, 1);
                    let one = piece.split_front(1, bytes);
                    self.move_one(wanted, group, one, now, &mut moved, &mut released);
                }
            }
            let left = wanted.limit - moved.moved - moved.refused;
            moved.more |= released.len() > left as usize;
            round = self.sift_released(wanted, group, released, (left, &mut moved.more), now);
        }
        // The group can set more messages aside, now that some have moved.
        moved.more |= sifted.held_up && moved.moved > 0;
        let left_behind = stays + moved.refused > 0 || from.is_some();
        self.note_progress(wanted.from, &search, sifted.stopped_at.filter(|_| left_behind));
        self.catalog.get(wanted.from)?.check();
        self.stir(wanted.from, now.ns);
        self.offer(wanted.from, group);
        Ok(moved)
    }

    /// Leases messages that pass a filter to an operation that moves them. Apart from the filter,
    /// this works like a take. Returns true if there may be more messages. A pause of the group or
    /// its queue does not prevent this.
    pub fn take_matching(
        &mut self,
        take: &Take,
        filter: Option<HeaderFilter<'_>>,
        now: Now,
        taken: &mut Taken,
    ) -> Result<bool, Rejection> {
        taken.clear();
        let queue = self.catalog.get_mut(take.queue)?;
        let (group, _) = check(take, queue)?;
        self.check_leases(take)?;
        let (messages_max, bytes_max) = limits(take, take.messages_max);
        let search =
            Search { group, filter, messages_max, bytes_max, pieces_max: RUNS_PER_TAKE_MAX, now };
        // The next request continues behind these messages. It does not examine those that return
        // from this lease, because the operation that leased them has already tried to move them.
        let (sifted, _) = self.sift(take.queue, &search)?;
        self.note_progress(take.queue, &search, sifted.stopped_at);
        let blocks = self.catalog.get(take.queue)?.groups.at(group).keys.count > 0;
        self.lease_to_move(take, group, sifted.pieces, now, taken)?;
        Ok(sifted.stopped_at.is_some() || sifted.count > 0 && blocks)
    }

    /// Leases messages that were taken out of their group. They do not count against its rates.
    pub(crate) fn lease_to_move(
        &mut self,
        take: &Take,
        group: usize,
        pieces: Vec<Piece>,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        if pieces.is_empty() {
            return Ok(());
        }
        let queue = self.catalog.get_mut(take.queue)?;
        for piece in &pieces {
            queue.mark_moving(&self.segments, group, piece, true);
            queue.count_as_leased(&self.segments, group, piece);
        }
        self.selection.fill_with(pieces, now);
        self.hand_to_move(take, group, now, taken);
        // After a crash, the messages of a pushed lease return before its full time is over.
        let change = Change::Pushed { queue: take.queue.slot() as u32, lease: taken.lease };
        self.segments.changes.record(|| change);
        Ok(())
    }

    /// Returns true if the last search of a move has stopped before the end of its queue.
    pub fn has_unsearched(&self, queue: QueueId) -> bool {
        self.catalog.get(queue).ok().and_then(|queue| queue.known_rare()?.moves).is_some()
    }

    /// Takes out the messages that a search selects, continuing where the last request stopped.
    /// Also returns the position from which it continued, if any.
    fn sift(
        &mut self,
        id: QueueId,
        search: &Search<'_>,
    ) -> Result<(Sifted, Option<u64>), Rejection> {
        let slot = id.slot() as u32;
        let queue = self.catalog.at_mut(slot);
        let known = queue.known_rare().and_then(|rare| rare.moves).filter(|progress| {
            (progress.group, progress.filter) == (search.group, digest(search.filter))
                && search.now.ms() < progress.until_ms
        });
        let from = known.map(|progress| progress.at);
        let mut sifted = queue.sift_out(&mut self.segments, search, from);
        if sifted.count > 0 && search.filter.is_some_and(|it| it.name == HeaderFilter::OWN_SEQUENCE)
        {
            // No later message can pass. If this one is refused, the next request finds it again.
            sifted.stopped_at = None;
        }
        for piece in sifted.expired.drain(..) {
            self.end_expired((slot, search.group), piece, false, search.now);
        }
        let has_nothing = sifted.count + sifted.passed == 0;
        if sifted.is_cold && has_nothing { Err(COLD) } else { Ok((sifted, from)) }
    }

    /// Notes where the next request can continue, or that it has to begin again.
    fn note_progress(&mut self, id: QueueId, search: &Search<'_>, at: Option<u64>) {
        let queue = self.catalog.at_mut(id.slot() as u32);
        let (filter, until_ms) = (digest(search.filter), search.now.ms() + MOVES_GO_ON_MS);
        let progress = at.map(|at| Progress { group: search.group, filter, at, until_ms });
        if progress.is_some() || queue.known_rare().is_some() {
            queue.rare().moves = progress;
        }
    }

    /// Takes out messages that pass the filter and became ready because messages of their keys
    /// moved. Sets `more` if some have to be loaded first.
    fn sift_released(
        &mut self,
        wanted: &Move<'_>,
        group: usize,
        mut released: Vec<u64>,
        (left, more): (u32, &mut bool),
        now: Now,
    ) -> Vec<Piece> {
        // In the order of takes: the most urgent priority first, then by sequence.
        released.sort_unstable_by_key(|sequence| {
            (std::cmp::Reverse(priority_of(*sequence)), *sequence)
        });
        let mut round = Vec::new();
        for sequence in released {
            let queue = self.catalog.at_mut(wanted.from.slot() as u32);
            if round.len() == left as usize {
                break;
            }
            let cursor = queue.logs.of_mut(sequence).cursors.at_mut(group);
            let Some(piece) = cursor.remove_returned(&self.segments, sequence) else { continue };
            if !self.segments.is_ready(piece.segment) {
                *more = true;
                cursor.give_back(piece);
                continue;
            }
            let bytes = self.segments[piece.segment].records(piece.offset, piece.bytes);
            let (record, _) = record::first(bytes).expect("a stored record is whole");
            if passes(wanted.filter, sequence, &record)
                && !queue.has_expired(&self.segments, &piece, now)
            {
                round.push(piece);
            } else {
                queue.logs.of_mut(sequence).cursors.at_mut(group).give_back(piece);
            }
        }
        round
    }

    /// Moves a message that was taken out, or returns it to its group if the new queue refuses it.
    fn move_one(
        &mut self,
        wanted: &Move<'_>,
        group: usize,
        piece: Piece,
        now: Now,
        moved: &mut Moved,
        released: &mut Vec<u64>,
    ) {
        let mut copy = std::mem::take(&mut self.record);
        copy.clear();
        let bytes = self.segments[piece.segment].records(piece.offset, piece.bytes);
        let (record, _) = record::first(bytes).expect("a stored record is whole");
        rewrite(&record, wanted.redrive, &mut copy);
        let outcome = match self.target_of(wanted, &record) {
            Ok((target, group)) => self.put_for_group(target, group, &copy, now),
            Err(why) => Err(why),
        };
        self.record = copy;
        let queue = self.catalog.at_mut(wanted.from.slot() as u32);
        if outcome.is_err() {
            moved.refused += 1;
            return queue.logs.of_mut(piece.sequence).cursors.at_mut(group).give_back(piece);
        }
        moved.moved += 1;
        queue.counters.moved_out += 1;
        queue.end_jobs(&mut self.segments, Some(group), &piece, State::Removed);
        let key = self.segments[piece.segment].key_of(piece.sequence);
        let holder = queue.groups.at_mut(group);
        holder.counters.removed += 1;
        released.extend((key != NO_KEY).then(|| holder.keys.first_blocked(key)).flatten());
        self.finish((wanted.from.slot() as u32, group), &piece, true);
    }

    /// Returns the target queue of a moved message, and the index of a group if only that group
    /// gets the message.
    fn target_of(
        &self,
        wanted: &Move<'_>,
        record: &Record<'_>,
    ) -> Result<(QueueId, Option<usize>), Rejection> {
        let base = self.base_of(wanted.from);
        let target = match (wanted.to, named_queue(record)) {
            (Some(to), _) => to,
            // The queue may have been renamed since.
            (None, Some(name)) => self.catalog.open(name).or(base)?,
            (None, None) => return Err(NO_SUCH_QUEUE),
        };
        if target == wanted.from {
            return Err(NO_SUCH_QUEUE);
        }
        let to_origin = wanted.to.is_none() || base == Ok(target);
        let how = Return { redrive: wanted.redrive, to_origin };
        Ok((target, self.group_of_return(target, record, how)?))
    }

    /// Returns the queue whose dead letters this queue receives.
    pub fn base_of(&self, dead_letters: QueueId) -> Result<QueueId, Rejection> {
        let base = self.name(dead_letters)?.strip_suffix(DEAD_LETTER_SUFFIX).unwrap_or_default();
        self.catalog.open(base)
    }

    /// Stores a message that has left another queue. Refuses a returning dead letter if the group
    /// in which it died was deleted.
    pub fn put_moved(
        &mut self,
        target: QueueId,
        record: &Record<'_>,
        how: Return,
        now: Now,
    ) -> Result<(), Rejection> {
        let group = self.group_of_return(target, record, how)?;
        let mut copy = Vec::new();
        rewrite(record, how.redrive, &mut copy);
        self.put_for_group(target, group, &copy, now)
    }

    /// Returns the index of the only group that gets a moved message, or `None` if all groups get
    /// it.
    fn group_of_return(
        &self,
        target: QueueId,
        record: &Record<'_>,
        how: Return,
    ) -> Result<Option<usize>, Rejection> {
        let queue = self.catalog.get(target)?;
        let returns = how.to_origin || named_queue(record) == Some(queue.name.as_str());
        let group = header(record, GROUP_HEADER).filter(|_| returns);
        group.map(|group| queue.groups.named(group)).transpose()
    }

    /// Stores one message for one group, or for all groups if `group` is `None`.
    fn put_for_group(
        &mut self,
        target: QueueId,
        group: Option<usize>,
        record: &[u8],
        now: Now,
    ) -> Result<(), Rejection> {
        let mut stored = Stored::new();
        let is_dead = record::first(record).is_some_and(|(it, _)| named_queue(&it).is_some());
        let putting =
            group.map_or(if is_dead { Putting::Dead } else { Putting::Moved }, Putting::Replayed);
        self.put_as(putting, &Put::new(target, Records::parse(record, 1)?), now, &mut stored)?;
        if let Some(group) = group {
            let queue = self.catalog.at_mut(target.slot() as u32);
            queue.leave_to(&mut self.segments, group, stored.first_sequence());
            queue.check();
        }
        Ok(())
    }
}

/// How a message is moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Return {
    /// Whether to remove the headers that made the message a dead letter.
    pub redrive: bool,
    /// Whether the target is the queue that the message came from. It may have been renamed since.
    pub to_origin: bool,
}

/// Returns a hash of a filter, by which the next request with the same filter is recognized.
fn digest(filter: Option<HeaderFilter<'_>>) -> u64 {
    let mut bytes = Vec::new();
    if let Some(HeaderFilter { name, value }) = filter {
        bytes.extend_from_slice(&(name.len() as u64).to_le_bytes());
        bytes.extend_from_slice(name.as_bytes());
        bytes.extend_from_slice(value);
    }
    xxhash_rust::xxh3::xxh3_64(&bytes)
}

/// Returns the name of the queue that a dead letter came from, according to its header.
pub fn named_queue<'a>(record: &Record<'a>) -> Option<&'a str> {
    header(record, QUEUE_HEADER)
}

/// Returns the first value of a header. If a message became a dead letter twice, the newer headers
/// come first.
fn header<'a>(record: &Record<'a>, wanted: &str) -> Option<&'a str> {
    let found = record.headers().find(|(name, _)| *name == wanted);
    found.and_then(|(_, value)| std::str::from_utf8(value).ok())
}

/// Appends a moved message to `out` in the form that its target queue stores: without delay, due
/// time and deduplication id, and on a redrive without the headers of dead letters. All other
/// headers are kept, even if their names are reserved for the server, because the sender may have
/// set them: for example, one says where to send a reply.
fn rewrite(record: &Record<'_>, redrive: bool, out: &mut Vec<u8>) {
    let is_kept = |attribute: &Attribute<'_>| match attribute {
        Attribute::DelayMs(_) | Attribute::AtMs(_) | Attribute::DeduplicationId(_) => false,
        Attribute::Header { name, .. } if redrive => {
            !DEAD_LETTER_HEADERS.contains(name) && !LastError::is_header(name)
        }
        _ => true,
    };
    let attributes: Vec<_> = record.attributes().filter(is_kept).collect();
    record::write(out, &attributes, record.payload);
}

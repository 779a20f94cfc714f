//! Ends messages. Every path that ends one names its reason here, which gives the job its outcome,
//! frees its id, and tells its caller or workflow. [`Queue::report_death`] reports dead letters.

use ringway_requests::words::State;

use super::caller::Caller;
use super::control::tracking;
use super::queue::Queue;
use crate::log::changes::Change;
use crate::log::logs::priority_of;
use crate::log::notices::Notice;
use crate::log::piece::Piece;
use crate::log::segments::Segments;

/// Why a message ends for a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// It was acknowledged, or moved to another queue.
    Done,
    Expired,
    Cancelled,
    /// It is a call whose caller has left, or has withdrawn it.
    Abandoned,
    /// Its workflow does not need it any more, or its end was reported already.
    Withdrawn,
    /// It has failed, and its workflow sends the step again or handles the failure.
    Repeated,
    Purged,
    Removed,
    Dropped,
    Damaged,
    GroupDeleted,
    QueueDeleted,
}

impl Ending {
    /// Returns true if the queue may keep the message for groups that are created later.
    #[inline(always)]
    pub fn is_kept(self) -> bool {
        matches!(self, Self::Done | Self::GroupDeleted)
    }

    #[inline(always)]
    pub fn state(self) -> State {
        match self {
            Self::Done => State::Done,
            Self::Expired => State::Expired,
            Self::Cancelled | Self::Abandoned | Self::Withdrawn => State::Cancelled,
            _ => State::Removed,
        }
    }

    /// Returns the error for the caller, unless the caller gets its answer in another way.
    #[inline(always)]
    pub fn error(self) -> Option<&'static str> {
        Some(match self {
            Self::Done | Self::Withdrawn | Self::Repeated => return None,
            Self::Expired => "no worker had time for it before it expired",
            Self::Cancelled => "it was cancelled",
            Self::Abandoned => "its caller had stopped waiting, or was disconnected for too long",
            Self::Purged => "it was purged",
            Self::Removed => "it was removed from its queue",
            Self::Dropped => "it was dropped, because its queue was full",
            Self::Damaged => "it was damaged on the disk",
            Self::GroupDeleted => "its group of consumers was deleted",
            Self::QueueDeleted => "its queue was deleted",
        })
    }
}

impl Queue {
    /// Marks messages as acknowledged by a group.
    #[inline(always)]
    pub fn settle(&mut self, segments: &mut Segments, group: usize, piece: &Piece, claimed: bool) {
        self.end(segments, group, piece, claimed, Ending::Done);
    }

    /// Like [`Queue::settle`] for messages that were leased, however scattered they are.
    #[inline(never)]
    pub fn settle_all(&mut self, segments: &mut Segments, group: usize, pieces: &[Piece]) {
        if let Some(jobs) = self.jobs_in(Some(group)).filter(|jobs| jobs.are_any_unfinished()) {
            pieces.iter().for_each(|piece| tracking::end(jobs, segments, piece, State::Done, None));
        }
        if self.keys.is_some() {
            self.release_all(segments, group, pieces);
        }
        for near in pieces.chunk_by(|one, next| one.segment == next.segment) {
            self.logs.of_mut(near[0].sequence).settle_all(segments, near);
        }
        if !self.logs.is_single() {
            self.logs.shrink(segments);
        }
        self.trim_kept(segments);
    }

    /// Ends messages for a group. `claimed` is true if they keep their keys busy, because they were
    /// leased or returned. The cause of their end must be recorded already.
    #[inline(always)]
    pub fn end(
        &mut self,
        segments: &mut Segments,
        group: usize,
        piece: &Piece,
        claimed: bool,
        ending: Ending,
    ) {
        self.end_untrimmed(segments, group, piece, claimed, ending);
        self.trim_kept(segments);
    }

    /// Like [`Queue::end`], and records the end. That precedes the trimming, because a store that
    /// follows can only drop messages that it knows to be done.
    #[inline(always)]
    pub fn end_and_record(
        &mut self,
        segments: &mut Segments,
        group: usize,
        piece: &Piece,
        claimed: bool,
        ending: Ending,
    ) {
        self.end_untrimmed(segments, group, piece, claimed, ending);
        let Piece { sequence, count, .. } = *piece;
        let (queue, group, kept) = (self.id.slot() as u32, group as u16, ending.is_kept());
        segments.changes.record(|| Change::Done { queue, group, sequence, count, kept });
        self.trim_kept(segments);
    }

    #[inline(always)]
    fn end_untrimmed(
        &mut self,
        segments: &mut Segments,
        group: usize,
        piece: &Piece,
        claimed: bool,
        ending: Ending,
    ) {
        self.report_end(segments, Some(group), piece, ending);
        self.finish(segments, group, piece, claimed);
        if !ending.is_kept() {
            self.logs.of_mut(piece.sequence).erase(segments, piece);
        }
    }

    /// Reports that messages are about to end for a group, or for all groups. A job has only its
    /// first end.
    #[inline(always)]
    pub fn report_end(
        &mut self,
        segments: &mut Segments,
        group: Option<usize>,
        piece: &Piece,
        ending: Ending,
    ) {
        if let Some(jobs) = self.jobs_in(group).filter(|jobs| jobs.are_any_unfinished()) {
            tracking::end(jobs, segments, piece, ending.state(), None);
        }
        if ending.error().is_some() && self.has_headers && group.is_none_or(|it| self.answers(it)) {
            self.tell_callers(segments, piece, ending);
        }
    }

    /// Returns true if the end of a message in a group concerns its caller. Other groups than the
    /// default group only get copies, unless the queue has no default group.
    pub fn answers(&self, group: usize) -> bool {
        self.groups.default_group().is_none_or(|(default, _)| default == group)
    }

    /// Schedules an error for the caller of each of these messages.
    #[cold]
    pub fn tell_callers(&self, segments: &mut Segments, piece: &Piece, ending: Ending) {
        let Some(error) = ending.error().filter(|_| !segments.changes.follows) else { return };
        let segment = &segments.slots[piece.segment];
        segment.for_each_traits(*piece, |one, traits| {
            let caller = Caller::in_queue(&traits, self.name.as_str());
            let Some(caller) = caller.filter(|it| !it.is_restricted) else { return };
            let is_told = match ending {
                Ending::Expired => !caller.has_given_up(self.options.ttl_ms),
                // Another group can still answer.
                Ending::GroupDeleted => {
                    self.logs.at(priority_of(one.sequence)).needing(segment, one.sequence) == 1
                }
                _ => true,
            };
            let posting = caller.failure(error, ending != Ending::Expired).filter(|_| is_told);
            segments.notices.extend(posting.map(Notice::Ended));
        });
    }
}

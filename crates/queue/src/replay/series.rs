//! Joins and applies the changes of a series of single takes or acknowledgements.

use ringway_protocol::{LeaseId, Rejection};

use crate::log::changes::UNFIT;
use crate::log::changes::series::Counted;
use crate::log::piece::Piece;
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::leases::{Consumer, Terms};
use crate::store::Store;

impl Store {
    /// Records each series as one change from now on, which needs format 6.
    pub fn join_series(&mut self) {
        self.segments.changes.joins_series = true;
    }

    /// Applies a `LeasedEach`.
    pub(crate) fn lease_each_again(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        mut id: LeaseId,
        ends_ns: u64,
        messages: Piece,
    ) -> Result<(), Rejection> {
        let runs = self.take_named(GroupSlot { slot, group }, messages)?;
        let Self { catalog, leases, segments, wheel, .. } = self;
        let holder = catalog.at_mut(slot).groups.at_mut(group);
        holder.leased += u64::from(messages.count);
        for run in runs {
            segments[run.segment].for_each_message(run, |piece| {
                let terms = Terms { slot, group, consumer: Consumer::NONE, ends_ns };
                let (made, lease) = leases.grant(terms, &mut holder.leases, &[piece], 1, wheel);
                leases.rename_last(made, lease, id);
                id.0 = id.0.wrapping_add(1);
            });
        }
        Ok(())
    }

    /// Applies an `AcknowledgedEach`.
    pub(crate) fn ack_each_again(&mut self, first: LeaseId, count: u32) -> Result<(), Rejection> {
        let mut run: Option<(GroupSlot, Piece)> = None;
        for id in (Counted { first, count }).ids() {
            let slot = self.leases.slot(id).ok_or(UNFIT)?;
            let lease = &self.leases[slot];
            let (holder, piece) = (lease.holder(), lease.first);
            if (lease.messages, lease.unsettled) != (piece.count, piece.count) {
                let pieces = self.release_again(slot, 0, lease.messages);
                pieces.iter().for_each(|piece| self.end(holder, piece, true, Ending::Done));
                continue;
            }
            let group = self.catalog.at_mut(holder.slot).groups.at_mut(holder.group);
            group.leased -= u64::from(piece.count);
            self.leases.end(slot, &mut group.leases);
            if !run.as_mut().is_some_and(|run| run.0 == holder && run.1.join(&piece))
                && let Some((holder, piece)) = run.replace((holder, piece))
            {
                self.end(holder, &piece, true, Ending::Done);
            }
        }
        run.into_iter().for_each(|(holder, piece)| self.end(holder, &piece, true, Ending::Done));
        Ok(())
    }
}

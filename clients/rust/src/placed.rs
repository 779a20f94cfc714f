//! [`Placed`]: the answer to a put.

use ringway_protocol::Level;
use ringway_protocol::reply::{PutOutcome, PutRun, Receipt};

use crate::new_message::{CHOSEN, NewMessage};

/// The sequences of a batch's messages, and what the acknowledgement guarantees.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placed {
    /// The sequence of the batch's first message in its queue.
    pub first_sequence: u64,
    /// How many messages were put.
    pub count: u32,
    /// What the acknowledgement guarantees.
    pub level: Level,
    /// Whether all messages had been stored before: the put was a repeat.
    pub duplicate: bool,
    runs: Runs,
}

/// The job of a message that was put.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PlacedJob {
    /// The id of the message, or else the one that a queue which tracks jobs has chosen.
    pub id: String,
    /// Whether the queue had the job already, so that nothing was stored.
    pub existed: bool,
}

/// A single run, which is the usual case, needs no allocation.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Runs {
    One(PutRun),
    Several(Vec<PutRun>),
}

impl Placed {
    /// Copies a receipt out of the receive buffer.
    pub(crate) fn new(receipt: &Receipt<'_>) -> Self {
        let Receipt { first_sequence, count, level, duplicate, .. } = *receipt;
        let mut runs = receipt.runs();
        let runs = match (runs.next(), runs.next()) {
            (Some(one), None) => Runs::One(one),
            _ => Runs::Several(receipt.runs().collect()),
        };
        Self { first_sequence, count, level, duplicate, runs }
    }

    /// Runs of messages with one outcome and consecutive sequences, in the order of the batch.
    /// There is at least one; a batch of plain messages has exactly one.
    pub fn runs(&self) -> &[PutRun] {
        match &self.runs {
            Runs::One(run) => std::slice::from_ref(run),
            Runs::Several(runs) => runs,
        }
    }

    /// The sequence and outcome of each message, in the order of the batch. The sequence of a
    /// scheduled message is valid until it is due, and can be used to remove the message.
    pub fn messages(&self) -> impl Iterator<Item = (u64, PutOutcome)> + '_ {
        self.runs().iter().flat_map(|run| {
            (0..u64::from(run.count)).map(|index| (run.first_sequence + index, run.outcome))
        })
    }

    /// Returns the job of the batch's first message, which is `message`.
    pub fn job(&self, message: &NewMessage<'_>) -> PlacedJob {
        let chosen = || format!("{CHOSEN}{}", self.first_sequence);
        let existed = self.runs()[0].outcome == PutOutcome::Duplicate;
        PlacedJob { id: message.own_id().map_or_else(chosen, Into::into), existed }
    }

    /// How many messages had this outcome.
    pub fn count_of(&self, outcome: PutOutcome) -> u32 {
        self.runs().iter().filter(|run| run.outcome == outcome).map(|run| run.count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_of_a_receipt_has_its_sequence_and_outcome() {
        let runs = [(7, 2, PutOutcome::Stored), (3, 1, PutOutcome::Duplicate)].map(
            |(first_sequence, count, outcome)| PutRun { first_sequence, count, outcome }.to_bytes(),
        );
        let placed = Placed::new(&Receipt::of_runs(Level::Memory, &runs));
        let messages: Vec<_> = placed.messages().collect();
        let expected =
            [(7, PutOutcome::Stored), (8, PutOutcome::Stored), (3, PutOutcome::Duplicate)];
        assert_eq!(messages, expected);
        assert_eq!((placed.count, placed.duplicate), (3, false));
        assert_eq!(placed.count_of(PutOutcome::Stored), 2);
        let plain = Placed::new(&Receipt::plain(5, 4, Level::Memory, true));
        assert_eq!((plain.runs().len(), plain.count_of(PutOutcome::Duplicate)), (1, 4));
    }
}

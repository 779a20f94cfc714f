//! A job as its table and its changes have it.

use ringway_protocol::Rejection;
use ringway_protocol::bytes::Reader;
use ringway_requests::words::State;

use super::{Field, UNFIT};

/// The states of finished jobs. Changes contain their index.
pub(crate) const OUTCOMES: [State; 5] =
    [State::Done, State::Dead, State::Cancelled, State::Expired, State::Removed];

/// The sequence of a dead job whose letter is pending is that of its message, with this bit.
pub(crate) const PENDING: u64 = 1 << 63;

/// A job. All unfinished jobs have the state `Waiting` and no times; their messages tell the rest.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Job {
    pub id: u128,
    /// The sequence of the message, or of its dead letter.
    pub sequence: u64,
    pub put_ms: u64,
    pub ended_ms: u64,
    pub attempts: u32,
    pub state: State,
    /// Whether its lease belongs to a move to another shard, which acknowledges it. For a dead job,
    /// whether its letter has moved on.
    pub is_moving: bool,
    /// Whether it is dead, and known for longer than it is tracked, because its letter exists.
    pub is_kept: bool,
}

impl Job {
    /// Returns the sequence of its message, if it is dead and its letter is pending.
    pub fn pending(&self) -> Option<u64> {
        (self.state == State::Dead && self.sequence >= PENDING).then(|| self.sequence - PENDING)
    }
}

/// Only finished jobs are encoded.
impl Field<'_> for Job {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        self.id.write(out);
        [self.sequence, self.put_ms, self.ended_ms].iter().for_each(|number| number.write(out));
        self.attempts.write(out);
        out.push(OUTCOMES.iter().position(|it| *it == self.state).expect("it is finished") as u8);
    }

    #[inline]
    fn read(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        Ok(Self {
            id: Field::read(reader)?,
            sequence: reader.u64()?,
            put_ms: reader.u64()?,
            ended_ms: reader.u64()?,
            attempts: reader.u32()?,
            state: *OUTCOMES.get(usize::from(reader.u8()?)).ok_or(UNFIT)?,
            is_moving: false,
            is_kept: false,
        })
    }
}

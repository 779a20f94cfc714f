//! The turns of weighted priorities: from the highest to the lowest, priority *b* gets *b* + 1
//! messages.

use crate::log::logs::SCHEDULED;

/// The priority whose turn it is, and how many messages it may still get: four bits each.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rotation(u8);

impl Default for Rotation {
    fn default() -> Self {
        Self::at(SCHEDULED - 1)
    }
}

impl Rotation {
    fn at(priority: usize) -> Self {
        Self((priority << 4 | (priority + 1)) as u8)
    }

    /// Returns the current priority, and what is left of its share.
    pub fn current(self) -> (usize, u32) {
        ((self.0 >> 4).into(), (self.0 & 15).into())
    }

    /// Returns the priority that comes first among those whose bits are set.
    pub fn first_of(self, priorities: u8) -> Option<usize> {
        let all = std::iter::successors(Some(self), |it| Some(it.next())).take(SCHEDULED);
        all.map(|it| it.current().0).find(|priority| priorities >> priority & 1 == 1)
    }

    /// Counts messages of a priority, whose turn begins now if it was that of another one.
    pub fn spend(&mut self, priority: usize, messages: u32) {
        if self.current().0 != priority {
            *self = Self::at(priority);
        }
        self.0 -= messages.min(self.current().1) as u8;
        if self.current().1 == 0 {
            *self = self.next();
        }
    }

    /// Returns the beginning of the next turn.
    pub fn next(self) -> Self {
        Self::at((self.current().0 + SCHEDULED - 1) % SCHEDULED)
    }
}

//! The random behaviour of a client.

use crate::chance::{Chance, Rate};

/// How a client behaves. This is drawn once for each client.
#[derive(Clone, Debug, Default)]
pub struct Conduct {
    pub requests_in_flight_max: usize,
    pub batch_max: usize,
    pub filler_bytes_max: usize,
    /// Probability that it makes a request in a step.
    pub asks: Rate,
    /// Probabilities that it misbehaves in a step.
    pub closes: Rate,
    pub aborts: Rate,
    pub spoils: Rate,
    pub stops_reading: Rate,
    /// Probability that it repeats a put that was answered.
    pub repeats: Rate,
    /// Probability that it returns messages instead of acknowledging them.
    pub nacks: Rate,
    /// True if it connects to the listener of a random shard, false if it uses the shared listener.
    pub shard_aware: bool,
    /// True if it subscribes to queues.
    pub subscribes: bool,
}

impl Conduct {
    /// Draws the behaviour of a client. `narrowest` is the smallest buffer on the way to the
    /// server, in bytes.
    pub fn draw(chance: &mut Chance, narrowest: usize) -> Self {
        // Little data gets through a small buffer in the steps of a run.
        let batches: &[usize] = if narrowest < 1000 { &[1, 3, 8] } else { &[1, 4, 64, 256] };
        let fillers: &[usize] = if narrowest < 1000 { &[8, 100] } else { &[8, 100, 2000, 60_000] };
        let mut rate = |largest: usize| {
            if chance.once_in(2) { Rate::NEVER } else { Rate(chance.magnitude(largest) as u32) }
        };
        let (closes, aborts, stops_reading) = (rate(4_000), rate(4_000), rate(20_000));
        let spoils = rate(3_000);
        Self {
            // Some clients want more requests in flight than the server allows.
            requests_in_flight_max: chance.pick(&[1, 4, 16, 64, 1500]),
            batch_max: chance.pick(batches),
            filler_bytes_max: chance.pick(fillers),
            asks: Rate(chance.between(50_000, 700_000) as u32),
            closes,
            aborts,
            spoils,
            stops_reading,
            repeats: Rate(chance.pick(&[0, 50_000, 500_000])),
            nacks: Rate(chance.pick(&[20_000, 200_000, 800_000])),
            shard_aware: chance.once_in(2),
            subscribes: chance.once_in(2),
        }
    }

    /// Returns true if the client never causes the end of a connection.
    pub fn stays(&self) -> bool {
        [self.closes, self.aborts, self.spoils] == [Rate::NEVER; 3]
    }
}

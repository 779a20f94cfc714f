//! The random choices of a run: one seed, and generators that are forked from it.

use crate::parcel::spread;

/// A probability in parts of a million.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rate(pub u32);

impl Rate {
    /// A probability of 0.
    pub const NEVER: Rate = Rate(0);
}

/// A generator of random choices. The same seed gives the same choices on every machine.
#[derive(Debug)]
pub struct Chance {
    generator: fastrand::Rng,
}

impl Default for Chance {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Chance {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        // Seeds are often consecutive small numbers. Mixing their bits gives neighbouring seeds
        // unrelated choices.
        Self { generator: fastrand::Rng::with_seed(spread(seed)) }
    }

    /// Returns a separate generator, so that one part of a run does not change the choices of
    /// another part.
    pub fn fork(&mut self) -> Self {
        Self { generator: self.generator.fork() }
    }

    /// Returns a number below `limit`, which must be above 0.
    pub fn below(&mut self, limit: usize) -> usize {
        self.generator.usize(..limit)
    }

    /// Returns a number from `first` to `last`, both included.
    pub fn between(&mut self, first: u64, last: u64) -> u64 {
        self.generator.u64(first..=last)
    }

    /// Returns a number from 1 to `largest`. Small numbers are more likely, because the number of
    /// bits is drawn first.
    pub fn magnitude(&mut self, largest: usize) -> usize {
        let bits = usize::BITS - largest.leading_zeros();
        let width = self.generator.u32(1..=bits);
        let below = if width >= bits { largest } else { (1 << width) - 1 };
        self.generator.usize(1..=below)
    }

    /// Returns true with the probability `rate`.
    pub fn happens(&mut self, rate: Rate) -> bool {
        rate.0 > 0 && self.generator.u32(..1_000_000) < rate.0
    }

    /// Returns true with a probability of 1 in `times`.
    pub fn once_in(&mut self, times: u32) -> bool {
        self.generator.u32(..times) == 0
    }

    /// Returns up to `most` of `values`, and often none or one. Some may be equal.
    pub fn few<T: Copy>(&mut self, values: &[T], most: usize) -> Vec<T> {
        (0..self.below(most + 1)).map(|_| self.pick(values)).collect()
    }

    /// Returns one of `values`, which must not be empty.
    pub fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_fixes_every_choice_and_its_neighbour_makes_others() {
        let choices = |seed| {
            let mut chance = Chance::new(seed);
            let mut fork = chance.fork();
            (0..64).map(|_| chance.below(1000) + fork.below(1000)).collect::<Vec<_>>()
        };
        assert_eq!(choices(7), choices(7));
        assert_ne!(choices(7), choices(8));
    }

    #[test]
    fn magnitudes_stay_within_their_bounds_and_reach_both_ends() {
        let mut chance = Chance::new(1);
        let drawn: Vec<usize> = (0..2000).map(|_| chance.magnitude(20)).collect();
        assert_eq!((drawn.iter().min(), drawn.iter().max()), (Some(&1), Some(&20)));
    }
}

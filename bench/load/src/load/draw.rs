//! Chooses the sizes, keys, tenants, ids, priorities and queues of messages: in turn, or from a
//! seeded distribution.

use clap::ValueEnum;
use ringway_checker::chance::Chance;
use serde::{Deserialize, Serialize};

/// Something in which the messages of a load differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trait {
    /// From --size to --size-max, or among --payload-lines.
    Sizes,
    /// Among --keys.
    Keys,
    /// Among --tenants.
    Tenants,
    /// Among --ids.
    Ids,
    /// Among --priorities.
    Priorities,
    /// Among --queues.
    Queues,
}

/// How one of several values is chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Draw {
    /// One after the other.
    InTurn,
    /// Each is equally likely.
    Uniform,
    /// The value `n` is `n + 1` times rarer than the value 0.
    Zipf,
}

impl Draw {
    /// Returns a value below `count` for the message with this number, or 0 if there is none.
    pub fn value(self, count: u32, number: u64, chance: &mut Chance) -> u32 {
        match (self, count) {
            (_, 0 | 1) => 0,
            (Self::InTurn, _) => (number % u64::from(count)) as u32,
            (Self::Uniform, _) => chance.below(count as usize) as u32,
            (Self::Zipf, _) => zipf(count, chance),
        }
    }

    /// Returns the mean of the values below `count`, which must be above 0.
    pub fn mean(self, count: u32) -> f64 {
        match self {
            Self::InTurn | Self::Uniform => f64::from(count - 1) / 2.0,
            Self::Zipf => {
                f64::from(count) / (1..=count).map(|rank| 1.0 / f64::from(rank)).sum::<f64>() - 1.0
            }
        }
    }
}

/// Draws a rank from the density 1/x, and rejects some so that each has the weight 1/rank. This
/// needs no table.
fn zipf(count: u32, chance: &mut Chance) -> u32 {
    let mut fraction = || chance.between(0, (1 << 53) - 1) as f64 / (1_u64 << 53) as f64;
    loop {
        let rank = (f64::from(count) + 1.0).powf(fraction()).floor().clamp(1.0, count.into());
        if fraction() * rank * rank.recip().ln_1p() <= std::f64::consts::LN_2 {
            return rank as u32 - 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_has_its_share() {
        let (count, draws) = (50, 200_000);
        let sum: f64 = (1..=count).map(|rank| 1.0 / f64::from(rank)).sum();
        for draw in [Draw::InTurn, Draw::Uniform, Draw::Zipf] {
            let (mut chance, mut seen) = (Chance::new(1), vec![0.0; count as usize]);
            (0..draws)
                .for_each(|number| seen[draw.value(count, number, &mut chance) as usize] += 1.0);
            for (value, times) in (0..count).zip(&seen) {
                let one_in =
                    if draw == Draw::Zipf { f64::from(value + 1) * sum } else { count.into() };
                let expected = draws as f64 / one_in;
                assert!(
                    (times - expected).abs() < 5.0 * expected.sqrt(),
                    "{draw:?} {value}: {times}"
                );
            }
            let total: f64 = (0..count).zip(&seen).map(|(it, times)| f64::from(it) * times).sum();
            assert!((total / draws as f64 - draw.mean(count)).abs() < 0.2, "{draw:?}");
        }
    }
}

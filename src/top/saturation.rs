//! Finds a shard that needs its whole CPU while the others idle, and the queue that causes it. The
//! web page has the same rule.

/// A shard is saturated if it is busy for this share of the time. The others idle below a mean.
const SATURATED: f64 = 0.8;
const IDLE: f64 = 0.3;

/// The share of the time in which a shard is busy, and the messages that it handles in a second.
#[derive(Clone, Copy, Debug)]
pub struct ShardLoad {
    pub busy: f64,
    pub messages: f64,
}

/// Returns the finding with its remedy. `queues` has names, and messages in a second.
pub fn finding<'a>(
    shards: &[ShardLoad],
    queues: impl Iterator<Item = (&'a str, f64)>,
) -> Option<String> {
    let (number, shard) = shards.iter().enumerate().find(|(_, it)| it.busy >= SATURATED)?;
    let others = || shards.iter().enumerate().filter(|it| it.0 != number).map(|it| it.1);
    if others().map(|it| it.busy).sum::<f64>() >= IDLE * others().count() as f64 {
        return None;
    }
    // The figures do not name the shard of a queue, but its messages may fit only one.
    let elsewhere = others().map(|it| it.messages).fold(0.0, f64::max);
    let least = (shard.messages / 2.0).max(elsewhere * 1.25);
    let cause = queues.filter(|(_, messages)| *messages > least).max_by(|a, b| a.1.total_cmp(&b.1));
    Some(match cause {
        Some((name, _)) => {
            let options = format!("--spread {} --spread-order per-key", shards.len());
            let remedy = format!("use more queues, or ringway queue alter {name} {options}");
            format!("{name} saturates shard {number} while others idle: {remedy}")
        }
        None => format!("Shard {number} is saturated while others idle: spread its busiest queues"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(shards: &[(f64, f64)], queues: &[(&str, f64)]) -> String {
        let shards = shards.iter().map(|&(busy, messages)| ShardLoad { busy, messages });
        finding(&Vec::from_iter(shards), queues.iter().copied()).unwrap_or_default()
    }

    #[test]
    fn a_queue_is_named_only_if_it_saturates_its_shard_beside_idle_ones() {
        let (hot, idle) = ((0.95, 1000.0), (0.05, 10.0));
        let found = check(&[idle, hot, idle], &[("mail", 10.0), ("jobs", 990.0)]);
        assert!(
            found.starts_with("jobs saturates shard 1") && found.contains("alter jobs --spread 3")
        );
        assert_eq!(check(&[hot], &[("jobs", 1000.0)]), "");
        assert_eq!(check(&[hot, (0.6, 600.0)], &[("jobs", 1000.0)]), "");
        assert_eq!(check(&[(0.5, 1000.0), idle], &[("jobs", 1000.0)]), "");
        let batches = check(&[hot, (0.1, 5000.0)], &[("jobs", 300.0), ("batches", 5000.0)]);
        assert!(batches.starts_with("Shard 0 is saturated"), "{batches}");
    }
}

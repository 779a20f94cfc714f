//! Leases as clients of HTTP and gRPC name them: a text that the server makes and reads.

use crate::queues::Refused;
use ringway_protocol::LeaseId;
use ringway_protocol::request::Range;
use std::fmt;

/// A lease as a client names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Named {
    pub id: LeaseId,
    /// How many messages it has: a client that is done with all of them need not count.
    pub count: u32,
    /// The shard that serves the client, if that follows the queue: it hears what is settled.
    pub follower: Option<usize>,
}

impl fmt::Display for Named {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(shard) = self.follower {
            write!(out, "{shard}.")?;
        }
        write!(out, "{:x}-{}", self.id.0, self.count)
    }
}

impl Named {
    pub fn read(text: &str) -> Result<Self, Refused> {
        let read = || {
            let (shard, lease) = text.split_once('.').unwrap_or(("", text));
            let follower = if shard.is_empty() { None } else { Some(shard.parse().ok()?) };
            let (id, count) = lease.split_once('-')?;
            let id = LeaseId(u64::from_str_radix(id, 16).ok()?);
            Some(Self { id, count: count.parse().ok()?, follower })
        };
        read().ok_or_else(|| Refused::option("the lease is not one that a take returned"))
    }

    /// The messages that a client means: those at the given places, or all of them.
    pub fn ranges(&self, places: Option<Vec<u32>>) -> Result<Vec<Range>, Refused> {
        let mut ranges: Vec<Range> = Vec::new();
        match places {
            None => ranges.push(Range { first: 0, count: self.count }),
            Some(mut places) => {
                places.sort_unstable();
                places.dedup();
                for first in places {
                    match ranges.last_mut() {
                        Some(range) if range.first + range.count == first => range.count += 1,
                        _ => ranges.push(Range { first, count: 1 }),
                    }
                }
            }
        }
        if ranges.iter().any(|range| range.count == 0) || ranges.is_empty() {
            return Err(Refused::option("no message is named"));
        }
        Ok(ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_read_as_it_was_written() {
        for follower in [None, Some(0), Some(12)] {
            let lease = Named { id: LeaseId(0xabc0_0000_0001), count: 5, follower };
            assert_eq!(Named::read(&lease.to_string()), Ok(lease));
            assert_eq!(lease.ranges(None), Ok(vec![Range { first: 0, count: 5 }]));
            let some = vec![Range { first: 0, count: 2 }, Range { first: 4, count: 1 }];
            assert_eq!(lease.ranges(Some(vec![4, 1, 0, 1])), Ok(some));
            assert!(lease.ranges(Some(Vec::new())).is_err());
        }
    }

    #[test]
    fn other_texts_are_no_leases() {
        for wrong in ["", "7", "x-1", "1-x", "-", "x.1-1", "1.2.3-1"] {
            assert!(Named::read(wrong).is_err(), "{wrong}");
        }
        assert!(Named::read("1-0").and_then(|lease| lease.ranges(None)).is_err());
    }

    #[test]
    fn the_last_message_that_a_number_can_name_ends_its_range() {
        let lease = Named { id: LeaseId(1), count: 1, follower: None };
        let ranges = lease.ranges(Some(vec![u32::MAX, u32::MAX - 1])).expect("two messages");
        assert!(ranges.iter().all(|range| range.count > 0));
    }
}

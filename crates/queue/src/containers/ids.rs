//! Ids of leases, subscriptions and blobs. Each id names one object forever, also across restarts
//! of the server.
//!
//! ```text
//!   63                      32 31    24 23                      0
//!  | number, upper 32 bits    | shard  | number, lower 24 bits   |
//! ```
//! The number counts up. It begins with the start time of the server in units of 100 ns, and a
//! shard creates fewer than ten million objects of one kind per second. So the numbers of a run
//! stay behind the clock, and a later run begins after all of them. If the clock was set back
//! between two starts, two ids are equal only if both runs happen to use the same number.
//!
//! A table maps an id to the slot of its object. The lower bits of the number are the index in this
//! table. The table has at least twice as many places as there are objects, and a number whose
//! place is taken is skipped. So each lookup is a single read.

use std::collections::BTreeMap;

use crate::containers::heap::heap;

/// The first number if no other is configured. Lower numbers are never used.
pub const FIRST_NUMBER: u64 = 1 << LOWER_BITS;
/// Nanoseconds that correspond to one number. Numbers fit into their 56 bits until the year 2198.
pub const NS_PER_NUMBER: u64 = 100;
/// Bits of an id below the number of the shard.
pub(crate) const LOWER_BITS: u32 = 24;

const LOWER: u64 = (1 << LOWER_BITS) - 1;

const PLACES_MIN: usize = 16;
/// Maximum size of the table. The index of a place must fit into the bits of an id below the shard.
const PLACES_MAX: usize = 1 << LOWER_BITS;

/// Returns the number that an id contains.
#[inline]
pub(crate) fn number(id: u64) -> u64 {
    (id >> 32) << LOWER_BITS | id & LOWER
}

/// Returns the id with this number.
pub fn id_of(shard: u8, number: u64) -> u64 {
    (number >> LOWER_BITS) << 32 | u64::from(shard) << LOWER_BITS | number & LOWER
}

/// The ids of all objects of one kind on a shard.
///
/// Invariant: `live` places are in use, and at least as many are free.
#[derive(Debug)]
pub(crate) struct Ids {
    shard: u8,
    /// The id of the next object, unless its place is taken.
    next: u64,
    live: usize,
    /// Each place has the lower half of an object's id in its upper 32 bits, and the object's slot
    /// plus one in its lower 32 bits. A free place is 0.
    places: Vec<u64>,
    /// The slots of objects of an earlier run whose places were taken, by id.
    strays: BTreeMap<u64, u32>,
}

impl Ids {
    pub fn new(shard: u8) -> Self {
        let (places, strays) = Default::default();
        Self { shard, next: id_of(shard, FIRST_NUMBER), live: 0, places, strays }
    }

    /// Sets the next number, unless it is higher already.
    pub fn begin_at(&mut self, number: u64) {
        self.next = id_of(self.shard, number.max(self::number(self.next)));
    }

    #[inline(always)]
    fn place(&self, id: u64) -> usize {
        id as usize & (self.places.len() - 1)
    }

    /// Moves on to the next number.
    #[inline(always)]
    fn step(&mut self) {
        let is_carried = self.next & LOWER == LOWER;
        self.next = if is_carried { self.carry() } else { self.next + 1 };
    }

    #[cold]
    fn carry(&self) -> u64 {
        id_of(self.shard, number(self.next) + 1)
    }

    /// Creates the id of a new object. Its slot must be below 2^24.
    #[inline(always)]
    pub fn make(&mut self, slot: u32) -> u64 {
        debug_assert!(slot < 1 << LOWER_BITS);
        if 2 * self.live >= self.places.len() {
            self.grow();
        }
        while self.places[self.place(self.next)] != 0 {
            self.step();
        }
        let (id, place) = (self.next, self.place(self.next));
        self.places[place] = id << 32 | u64::from(slot + 1);
        self.live += 1;
        self.step();
        id
    }

    /// Creates an id for an object that is stored elsewhere. This table does not find it.
    pub fn make_unplaced(&mut self) -> u64 {
        let id = self.make(0);
        self.end(id);
        id
    }

    /// Replaces the id of the newest object, `made`, with the id that the object has in another
    /// store.
    pub fn rename_last(&mut self, made: u64, id: u64) {
        let slot = self.slot(made).expect("it was made a moment ago");
        self.end(made);
        let place = self.place(id);
        if self.places[place] == 0 {
            self.places[place] = id << 32 | u64::from(slot + 1);
            self.live += 1;
        } else {
            self.strays.insert(id, slot);
        }
        self.begin_at(number(id) + 1);
    }

    #[cold]
    fn grow(&mut self) {
        let places = vec![0; (2 * self.places.len()).max(PLACES_MIN)];
        assert!(places.len() <= PLACES_MAX, "a shard has fewer than eight million objects");
        for place in std::mem::replace(&mut self.places, places) {
            if place != 0 {
                let index = self.place(place >> 32);
                self.places[index] = place;
            }
        }
    }

    /// Halves the table while it is too large for so many objects, and no two places collide.
    pub fn shrink_to(&mut self, objects: usize) {
        while self.places.len() > (4 * objects.max(self.live)).max(PLACES_MIN) {
            let (lower, upper) = self.places.split_at(self.places.len() / 2);
            if lower.iter().zip(upper).any(|(one, other)| *one != 0 && *other != 0) {
                return;
            }
            self.places = lower.iter().zip(upper).map(|(one, other)| one | other).collect();
        }
    }

    /// Returns the slot of the object with this id. The id of an object that is gone may lead to
    /// the slot of another one, so the caller must compare the id that is stored with the object.
    #[inline(always)]
    pub fn slot(&self, id: u64) -> Option<u32> {
        if !self.strays.is_empty()
            && let Some(slot) = self.strays.get(&id)
        {
            return Some(*slot);
        }
        let place = *self.places.get(id as usize & self.places.len().wrapping_sub(1))?;
        (place as u32).checked_sub(1)
    }

    /// Returns true if the id may have named an object, in this run of the server or an earlier
    /// one.
    pub fn is_past(&self, id: u64) -> bool {
        (FIRST_NUMBER..number(self.next)).contains(&number(id))
    }

    /// Forgets the id of an object that no longer exists.
    #[inline(always)]
    pub fn end(&mut self, id: u64) {
        debug_assert!(self.slot(id).is_some(), "an id ends once");
        if !self.strays.is_empty() && self.strays.remove(&id).is_some() {
            return;
        }
        let place = self.place(id);
        self.places[place] = 0;
        self.live -= 1;
    }
}

heap!(Ids: places, strays);

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn an_id_leads_to_its_slot_until_it_ends() {
        let (mut ids, mut known, mut past) = (Ids::new(3), HashMap::new(), Vec::new());
        ids.begin_at(u64::from(u32::MAX) * 7);
        for step in 0..20_000_u32 {
            // The lifetimes of objects differ widely, so that some numbers find their place taken.
            let id = ids.make(step % 5_000);
            assert_eq!((id >> 24) as u8, 3);
            assert!(known.insert(id, step % 5_000).is_none(), "an id is made once");
            if step % 3 > 0 {
                let ended = *known.keys().min_by_key(|id| id.wrapping_mul(0x9e37_79b9)).unwrap();
                known.remove(&ended);
                ids.end(ended);
                past.push(ended);
            }
            if step % 1_000 == 0 {
                assert!(known.iter().all(|(id, slot)| ids.slot(*id) == Some(*slot)));
                assert!(past.iter().all(|id| ids.is_past(*id)));
            }
        }
        assert!(!ids.is_past(0) && !ids.is_past(u64::MAX));
    }

    #[test]
    fn a_later_start_makes_later_ids() {
        let number_at = |ms: u64| 1_800_000_000_000_000_000 / NS_PER_NUMBER + ms * 10_000;
        let mut first = Ids::new(0);
        first.begin_at(number_at(0));
        let before: Vec<_> = (0..10_000).map(|slot| first.make(slot)).collect();
        let mut second = Ids::new(0);
        second.begin_at(number_at(1));
        let after = second.make(0);
        assert!(before.iter().all(|id| *id < after));
        assert!(second.is_past(before[0]) && !first.is_past(after));
    }
}

//! Callers push to rings of their own, and share the doorbell of one shard.

use std::sync::Arc;

use crate::machine::doorbell::Doorbell;
use crate::{Consumer, RingBuffer, Weakened, check};

fn call<const CALLERS: usize, const ITEMS: usize>() {
    let bell = Arc::<Doorbell>::default();
    let mut rings = [(); CALLERS].map(|()| {
        let ((mut to, from), bell) = (RingBuffer::new(ITEMS), bell.clone());
        loom::thread::spawn(move || {
            for item in 0..ITEMS {
                to.push(item).expect("each item has a slot");
                bell.ring_if_parked();
            }
        });
        from
    });
    let mut taken = 0;
    while taken < CALLERS * ITEMS {
        bell.park_unless(|| !rings.iter().all(Consumer::is_empty));
        taken += rings.iter_mut().flat_map(Consumer::pop).count();
    }
}

#[test]
fn one_caller_never_loses_a_wake_up() {
    check(call::<1, 2>, 4, Weakened::Nothing);
}

#[test]
fn two_callers_share_one_ring_of_the_bell() {
    check(call::<2, 1>, 3, Weakened::Nothing);
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_wake_up_is_lost_without_fences() {
    check(call::<1, 1>, 3, Weakened::Fences);
}

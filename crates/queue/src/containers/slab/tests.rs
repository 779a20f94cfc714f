//! Compares slots and lists with a plain collection.

use proptest::prelude::*;
use std::collections::VecDeque;

use super::*;

/// An object in two lists: one in the order of insertion, the other in reverse order.
struct Node {
    forwards: Links,
    backwards: Links,
}

fn walk(slots: &Slab<Node>, first: u32, links: impl Fn(&Node) -> Links) -> Vec<u32> {
    let some = |slot: u32| (slot != NIL).then_some(slot);
    std::iter::successors(some(first), |slot| some(links(&slots[*slot]).next)).collect()
}

proptest! {
    #[test]
    fn a_list_is_a_queue_of_slots(ops in prop::collection::vec((0..5, any::<usize>()), 1..200)) {
        let (mut slots, mut list, mut newest) = (Slab::new(), List::EMPTY, NIL);
        let mut model = VecDeque::new();
        for (op, which) in ops {
            if op < 3 || model.is_empty() {
                let slot = slots.insert(Node { forwards: Links::NONE, backwards: Links::NONE });
                prop_assert!(!model.contains(&slot), "a slot in use is not given out");
                list.append(&mut slots, slot, |node| &mut node.forwards);
                prepend(&mut newest, &mut slots, slot, |node| &mut node.backwards);
                model.push_back(slot);
            } else {
                let slot = model.remove(which % model.len()).expect("it has so many");
                list.unlink(&mut slots, slot, |node| &mut node.forwards);
                let neighbours = bypass(&mut slots, slot, |node| &mut node.backwards);
                if neighbours.previous == NIL {
                    newest = neighbours.next;
                }
                slots.free(slot);
            }
            let expected: Vec<u32> = model.iter().copied().collect();
            prop_assert_eq!(&walk(&slots, list.first, |node| node.forwards), &expected);
            let mut reversed = walk(&slots, newest, |node| node.backwards);
            reversed.reverse();
            prop_assert_eq!(&reversed, &expected);
            prop_assert_eq!(list.last, expected.last().copied().unwrap_or(NIL));
            prop_assert_eq!(list.is_empty(), model.is_empty());
            prop_assert_eq!(list.has_one(), model.len() == 1);
            prop_assert_eq!(slots.len(), model.len());
        }
    }
}

#[test]
fn a_free_slot_keeps_its_object() {
    let mut slots = Slab::new();
    let slot = slots.insert("first");
    slots.free(slot);
    assert_eq!(slots.reuse(|| "new"), slot);
    assert_eq!(slots[slot], "first");
    assert_eq!(slots.reuse(|| "new"), slot + 1);
    assert_eq!((slots[slot + 1], slots.get(NIL), slots.len()), ("new", None, 2));
}

//! Tests of the slots of keys, and of messages that are set aside.

use super::*;

fn piece(sequence: u64) -> Piece {
    Piece { bytes: 0, ..Piece::unseen(sequence, 0, 0, 1) }
}

/// Records without bytes.
struct Empty;

impl Split for Empty {
    fn split(&self, piece: &mut Piece, sequence: u64) -> Piece {
        piece.split_front((sequence.clamp(piece.sequence, piece.end()) - piece.sequence) as u32, 0)
    }
}

#[test]
fn a_key_is_in_flight_once_and_in_order() {
    let mut states = KeyStates::default();
    assert!(states.claim(3) && !states.claim(3) && states.claim(1));
    for sequence in [5, 6, 7] {
        states.set_aside(3, piece(sequence));
    }
    assert_eq!(states.count, 3);
    assert_eq!(states.release(1, &Empty).map(|piece| piece.sequence), None);
    assert_eq!(states.release(3, &Empty).map(|piece| piece.sequence), Some(5));
    assert!(!states.claim(3), "it is busy for the one that comes next");
    states.set_aside(3, piece(8));
    let next: Vec<_> = (0..3).map(|_| states.release(3, &Empty).unwrap().sequence).collect();
    assert_eq!(next, [6, 7, 8]);
    assert_eq!(states.release(3, &Empty).map(|piece| piece.sequence), None);
    assert!(states.claim(3));
    assert_eq!(states.count, 0);
}

#[test]
fn what_is_set_aside_can_be_dropped_from_the_middle() {
    let mut states = KeyStates::default();
    for slot in [1, 3] {
        states.need(slot);
        assert!(states.claim(slot), "one message of each key is in flight");
    }
    for (slot, sequence) in [(3, 5), (1, 6), (3, 7), (3, 8), (1, 9)] {
        states.need(slot);
        states.set_aside(slot, piece(sequence));
    }
    assert_eq!(states.blocked_messages, 5);
    let drops =
        |piece: &Piece| (piece.sequence..piece.end()).find(|it| *it != 7).map(|it| it..it + 1);
    assert_eq!(states.drop_where(drops, &Empty), 4);
    assert_eq!((states.blocked_messages, states.needed(3), states.needed(1)), (1, 2, 1));
    assert_eq!((states.first_blocked(3), states.first_blocked(1)), (Some(7), None));
    states.set_aside(3, piece(10));
    let next: Vec<_> = (0..2).map(|_| states.release(3, &Empty).unwrap().sequence).collect();
    assert_eq!(next, [7, 10]);
    assert_eq!((states.release(3, &Empty), states.release(1, &Empty)), (None, None));
    assert!(states.claim(1) && states.claim(3) && states.count == 0);
}

#[test]
fn one_message_set_aside_leaves_wherever_it_is() {
    for (gone, rest) in [(5, [6, 7]), (6, [5, 7]), (7, [5, 6])] {
        let mut states = KeyStates::default();
        assert!(states.claim(3));
        [5, 6, 7].into_iter().for_each(|sequence| states.set_aside(3, piece(sequence)));
        assert!(
            states.remove(3, 4, 9, &Empty).is_none() && states.remove(9, gone, 9, &Empty).is_none()
        );
        assert_eq!(states.remove(3, gone, 9, &Empty).map(|piece| piece.sequence), Some(gone));
        assert!(states.remove(3, gone, 9, &Empty).is_none());
        states.set_aside(3, piece(8));
        let next: Vec<_> = (0..3).map(|_| states.release(3, &Empty).unwrap().sequence).collect();
        assert_eq!(next, [rest[0], rest[1], 8]);
        assert_eq!((states.release(3, &Empty), states.count), (None, 0));
    }
}

#[test]
fn where_a_key_lies_cannot_be_foreseen() {
    let mut seeded = [Keys::new(1), Keys::new(2)];
    let hashes = seeded.each_mut().map(|keys| {
        let slot = keys.hold(b"key");
        keys.slots.get(slot as usize).hash
    });
    assert_ne!(hashes[0], hashes[1]);
}

#[test]
fn keys_without_messages_give_their_slots_up() {
    let mut keys = Keys::new(1);
    let first = keys.hold(b"a");
    assert_eq!(keys.hold(b"a"), first);
    assert_ne!(keys.hold(b"b"), first);
    keys.let_go(first);
    keys.let_go(first);
    assert_eq!(keys.hold(b"a"), first, "its slot was kept");
    for number in 0..100_000_u32 {
        let slot = keys.hold(&number.to_le_bytes());
        keys.let_go(slot);
    }
    assert!(keys.slots.len < IDLE_MAX + 16, "{} slots", keys.slots.len);
}

#[test]
fn many_keys_keep_their_slots_while_the_table_grows() {
    let mut keys = Keys::new(1);
    let slots: Vec<u32> = (0..50_000_u32).map(|key| keys.hold(&key.to_le_bytes())).collect();
    let again = |key: u32| keys.hold(&key.to_le_bytes());
    assert_eq!((0..50_000).map(again).collect::<Vec<_>>(), slots);
    assert_eq!(keys.slots.len, 50_001, "one for each, and that of messages without a key");
    let longest = (0..keys.places.len).map(|place| {
        let some = |slot: u32| (slot != NIL).then_some(slot);
        let first = some(*keys.places.get(place));
        std::iter::successors(first, |slot| some(keys.slots.get(*slot as usize).next)).count()
    });
    assert!(longest.max() < Some(20), "no key is far from its place");
}

#[test]
fn ignored_keys_are_never_busy() {
    let mut states = KeyStates { are_ignored: true, ..KeyStates::default() };
    for _ in 0..3 {
        states.need(3);
        assert!(states.claim(3));
    }
    assert_eq!((states.blocked_messages, states.is_busy(3)), (0, false));
    for _ in 0..3 {
        states.finish(3);
        assert_eq!(states.release(3, &Empty), None);
    }
    assert_eq!((states.blocked_messages, states.needed(3)), (0, 0));
}

//! Tests of the slots of keys, and of messages that are set aside.

use ringway_protocol::PriorityOrder::Strict;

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
    assert_eq!(states.release(1, Strict, &Empty).map(|piece| piece.sequence), None);
    assert_eq!(states.release(3, Strict, &Empty).map(|piece| piece.sequence), Some(5));
    assert!(!states.claim(3), "it is busy for the one that comes next");
    states.set_aside(3, piece(8));
    let next: Vec<_> =
        (0..3).map(|_| states.release(3, Strict, &Empty).unwrap().sequence).collect();
    assert_eq!(next, [6, 7, 8]);
    assert_eq!(states.release(3, Strict, &Empty).map(|piece| piece.sequence), None);
    assert!(states.claim(3));
    assert_eq!(states.count, 0);
}

#[test]
fn what_is_set_aside_can_be_dropped_from_the_middle() {
    let mut states = KeyStates::default();
    for slot in [1, 3] {
        states.need_all(&[slot]);
        assert!(states.claim(slot), "one message of each key is in flight");
    }
    for (slot, sequence) in [(3, 5), (1, 6), (3, 7), (3, 8), (1, 9)] {
        states.need_all(&[slot]);
        states.set_aside(slot, piece(sequence));
    }
    assert_eq!(states.blocked_messages, 5);
    for (slot, sequence) in [(3, 5), (1, 6), (3, 8), (1, 9)] {
        assert!(states.drop_aside(slot, sequence, &Empty));
    }
    assert_eq!((states.blocked_messages, states.needed(3), states.needed(1)), (1, 2, 1));
    assert_eq!(
        [3, 1].map(|key| states.first_blocked(key, 0).map(|it| it.sequence)),
        [Some(7), None]
    );
    states.set_aside(3, piece(10));
    let next: Vec<_> =
        (0..2).map(|_| states.release(3, Strict, &Empty).unwrap().sequence).collect();
    assert_eq!(next, [7, 10]);
    assert_eq!(
        (states.release(3, Strict, &Empty), states.release(1, Strict, &Empty)),
        (None, None)
    );
    assert!(states.claim(1) && states.claim(3) && states.count == 0);
}

#[test]
fn one_message_set_aside_leaves_wherever_it_is() {
    for (gone, rest) in [(5, [6, 7]), (6, [5, 7]), (7, [5, 6])] {
        let mut states = KeyStates::default();
        assert!(states.claim(3));
        [5, 6, 7].into_iter().for_each(|sequence| states.set_aside(3, piece(sequence)));
        assert!(states.remove(3, 4, &Empty).is_none() && states.remove(9, gone, &Empty).is_none());
        assert_eq!(states.remove(3, gone, &Empty).map(|piece| piece.sequence), Some(gone));
        assert!(states.remove(3, gone, &Empty).is_none());
        states.set_aside(3, piece(8));
        let next: Vec<_> =
            (0..3).map(|_| states.release(3, Strict, &Empty).unwrap().sequence).collect();
        assert_eq!(next, [rest[0], rest[1], 8]);
        assert_eq!((states.release(3, Strict, &Empty), states.count), (None, 0));
    }
}

#[test]
fn messages_of_long_and_short_lists_are_found_and_keep_their_order() {
    let (mut states, mut random) =
        (KeyStates::default(), crate::containers::random::Random::new(1));
    let mut lists = [const { Vec::new() }; 4];
    assert!((1..4).all(|key| states.claim(key)));
    for sequence in 0..30_000 {
        let key = [1, 1, 1, 1, 1, 2, 2, 3][random.next() as usize % 8];
        states.set_aside(key, piece(sequence));
        let list = &mut lists[key as usize];
        list.push(sequence);
        // The lists grow and shrink in turn.
        for _ in 0..(random.next() % (2 + sequence / 1_000 % 2 * 3)).min(list.len() as u64) {
            let at = if random.next() % 2 == 0 { 0 } else { random.next() as usize % list.len() };
            let gone = list.remove(at);
            let found = match at {
                0 => states.release(key, Strict, &Empty),
                _ => states.remove(key, gone, &Empty),
            };
            assert_eq!(found.map(|it| (it.sequence, it.count)), Some((gone, 1)));
            assert_eq!(states.aside_with(key, gone), None);
        }
        assert_eq!(states.count as usize, lists.iter().map(Vec::len).sum::<usize>());
    }
}

#[test]
fn ignored_keys_are_never_busy() {
    let mut states = KeyStates { are_ignored: true, ..KeyStates::default() };
    for _ in 0..3 {
        states.need_all(&[3]);
        assert!(states.claim(3));
    }
    assert_eq!((states.blocked_messages, states.is_busy(3)), (0, false));
    for _ in 0..3 {
        states.finish(3);
        assert_eq!(states.release(3, Strict, &Empty), None);
    }
    assert_eq!((states.blocked_messages, states.needed(3)), (0, 0));
}

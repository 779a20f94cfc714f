//! Chooses the priority of a key's next message, by the same rule as a take.
//!
//! A key has a list of messages that are set aside for each priority. One list is *open*, and lies
//! in the key's state. Only a key that has needed two lists at once has room for the others, and a
//! turn of its own. It keeps both until no message waits for it.

use ringway_protocol::PriorityOrder;

use super::urgent::Patience;
use super::{KeyStates, State};
use crate::containers::slab::NIL;
use crate::log::logs::SCHEDULED;
use crate::log::piece::Piece;
use crate::state::weights::Rotation;

/// The fields of a [`State`] that describe a list.
#[derive(Clone, Copy, Debug)]
pub(super) struct List {
    pub first: u32,
    pub last: u32,
    pub walked: u8,
}

impl Default for List {
    fn default() -> Self {
        Self { first: NIL, last: NIL, walked: 0 }
    }
}

/// What a key needs whose messages wait in several priorities.
#[derive(Default, Debug)]
pub(super) struct Mixed {
    /// The entry of the open list is out of date.
    lists: [List; SCHEDULED],
    turn: Rotation,
    /// For each priority, the last holder that has given way because of its tenant's limit.
    pub gave_way: [Option<Patience>; SCHEDULED],
}

impl State {
    fn list(&self) -> List {
        List { first: self.first, last: self.last, walked: self.walked }
    }
}

impl KeyStates {
    /// Opens the list of a priority, and returns the state that has it.
    #[inline(always)]
    pub(super) fn open(&mut self, key: u32, priority: usize) -> &mut State {
        if usize::from(self.states.known(key).priority) != priority {
            self.switch(key, priority);
        }
        self.states.known(key)
    }

    #[inline(never)]
    fn switch(&mut self, key: u32, priority: usize) {
        let state = self.states.known(key);
        state.is_mixed |= state.first != NIL;
        if state.is_mixed {
            let lists = &mut self.aside.mixed.entry(key).or_default().lists;
            lists[usize::from(state.priority)] = state.list();
            List { first: state.first, last: state.last, walked: state.walked } = lists[priority];
        }
        state.priority = priority as u8;
    }

    /// Returns the lists of a key by their priorities.
    pub(super) fn lists(&self, key: u32) -> [List; SCHEDULED] {
        let state = self.states.get(key);
        let mut lists = match state.is_mixed {
            true => self.aside.mixed[&key].lists,
            false => Default::default(),
        };
        lists[usize::from(state.priority)] = state.list();
        lists
    }

    /// Returns one list of a key.
    #[inline]
    pub(super) fn list(&self, key: u32, priority: usize) -> List {
        match self.states.get(key) {
            state if usize::from(state.priority) == priority => state.list(),
            state if state.is_mixed => self.aside.mixed[&key].lists[priority],
            _ => List::default(),
        }
    }

    /// Returns the first messages of a priority that are set aside for a key.
    pub(super) fn first_blocked(&self, key: u32, priority: usize) -> Option<&Piece> {
        self.aside.places.get(self.list(key, priority).first).map(|first| &first.piece)
    }

    /// Returns the first messages of each list of a key, the most urgent ones first.
    pub(super) fn firsts(&self, key: u32) -> impl Iterator<Item = &Piece> {
        let lists = self.lists(key).into_iter().rev();
        lists.filter_map(|list| self.aside.places.get(list.first)).map(|first| &first.piece)
    }

    /// Returns the highest priority of which messages are set aside for a key.
    pub(super) fn most_urgent(&self, key: u32) -> Option<usize> {
        match self.states.get(key) {
            state if state.is_mixed => self.lists(key).iter().rposition(|it| it.first != NIL),
            state => (state.first != NIL).then_some(state.priority.into()),
        }
    }

    /// Opens the list with the next message of a key that is being released, if any waits.
    #[inline(always)]
    pub(super) fn choose(&mut self, key: u32, order: PriorityOrder) {
        if self.states.known(key).is_mixed {
            self.choose_among(key, order);
        }
    }

    #[inline(never)]
    fn choose_among(&mut self, key: u32, order: PriorityOrder) {
        let next = match order {
            PriorityOrder::Strict => self.most_urgent(key),
            PriorityOrder::Weighted => {
                let lists = self.lists(key).into_iter().rev();
                let waiting = lists.fold(0, |bits, list| bits << 1 | u8::from(list.first != NIL));
                let turn = &mut self.aside.mixed.get_mut(&key).expect("the key is mixed").turn;
                turn.first_of(waiting).inspect(|priority| turn.spend(*priority, 1))
            }
        };
        if let Some(priority) = next {
            self.open(key, priority);
        } else {
            self.aside.mixed.remove(&key);
            self.states.known(key).is_mixed = false;
        }
    }
}

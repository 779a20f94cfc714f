//! A state that requests turn on and off, and what is certain about it at a given time.

use super::Checker;
use super::event::Ask;

/// Whether something is on: a pause, or the binding of a queue to a topic. Every question searches
/// all requests that have changed it, because a history has few of them.
#[derive(Default)]
pub(super) struct Switch {
    /// All requests to change it, in order.
    turns: Vec<Turn>,
}

/// A period in which something happened that a connection had requested.
#[derive(Clone, Copy, Debug)]
pub(super) struct During {
    pub connection: u64,
    /// The position of the request among all requests, if the server carries it out at once and in
    /// order.
    pub order: Option<u64>,
    pub asked_ns: u64,
    pub from_ns: u64,
    pub to_ns: u64,
}

struct Turn {
    /// The request's position among all requests.
    order: u64,
    connection: u64,
    asked_ns: u64,
    /// When the change was known to be done. Without a reply it may happen at any time.
    known_ns: Option<u64>,
    on: bool,
    /// The id of what it changed, because a name can stand for several things, one after the other.
    of: u32,
}

impl Switch {
    /// Records a request to turn it on or off.
    pub fn asked(&mut self, connection: u64, order: u64, asked_ns: u64, on: bool) {
        self.turns.push(Turn { order, connection, asked_ns, known_ns: None, on, of: 0 });
    }

    /// Records that a request was carried out. `of` is the id of what was changed.
    pub fn known(&mut self, order: u64, at_ns: u64, of: u32) {
        if let Some(turn) = self.turns.iter_mut().rfind(|turn| turn.order == order) {
            (turn.known_ns, turn.of) = (Some(at_ns), of);
        }
    }

    /// Removes a request that was refused and changed nothing.
    pub fn refused(&mut self, order: u64) {
        self.turns.retain(|turn| turn.order != order);
    }

    /// Returns true if the state was certainly `on` for the whole period in `during`. This requires
    /// that a reply confirmed it before, or that the same connection requested it before, and that
    /// no other request can have changed it.
    pub fn surely(&self, on: bool, of: u32, during: During) -> bool {
        let During { connection, order, asked_ns, from_ns, to_ns } = during;
        let settled = |turn: &&Turn| {
            let before = order.map_or(turn.asked_ns < asked_ns, |order| turn.order < order);
            let own = turn.connection == connection && before;
            turn.known_ns.is_some_and(|known_ns| known_ns <= from_ns || own)
        };
        let said = self.turns.iter().filter(|turn| turn.on == on && turn.of == of);
        let Some(last) = said.filter(settled).max_by_key(|turn| turn.asked_ns) else {
            return false;
        };
        let mut others = self.turns.iter().filter(|turn| turn.on != on);
        !others.any(|turn| {
            let known = turn.known_ns.is_some_and(|known_ns| known_ns < last.asked_ns);
            let before = turn.connection == last.connection && turn.order < last.order;
            let after = turn.connection == connection && order.is_some_and(|it| turn.order > it);
            turn.asked_ns <= to_ns && !known && !before && !after
        })
    }

    /// Returns true if it may have been on at some time in the period. It is off at first.
    pub fn may_be_on(&self, during: During) -> bool {
        let asked = self.turns.iter().any(|turn| turn.on && turn.asked_ns <= during.to_ns);
        asked && !self.surely(false, 0, during)
    }
}

impl Checker {
    /// Calls `turn` for each switch that a request changes. The flag says whether the request turns
    /// the switch on.
    pub(super) fn turned(&mut self, ask: &Ask, turn: impl Fn(&mut Switch, bool)) {
        match ask {
            Ask::Bind { queue, topic } | Ask::Unbind { queue, topic } => {
                let bindings = self.topics.entry(*topic).or_default();
                turn(bindings.entry(*queue).or_default(), matches!(ask, Ask::Bind { .. }));
            }
            Ask::Pause { queue, puts, takes } => {
                let queue = self.queue(*queue);
                turn(&mut queue.puts_paused, *puts);
                turn(&mut queue.takes_paused, *takes);
            }
            Ask::PauseGroup { queue, name, paused } => {
                turn(self.queue(*queue).groups_paused.entry(*name).or_default(), *paused);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a period of a connection that has made no request to change the state.
    fn of_other(from_ns: u64, to_ns: u64) -> During {
        During { connection: 9, order: None, asked_ns: from_ns, from_ns, to_ns }
    }

    #[test]
    fn only_a_state_that_no_request_can_have_changed_is_certain() {
        let mut switch = Switch::default();
        let surely_on = |switch: &Switch, from, to| switch.surely(true, 0, of_other(from, to));
        assert!(!surely_on(&switch, 5, 6) && !switch.may_be_on(of_other(5, 6)));
        switch.asked(1, 1, 10, true);
        assert!(!surely_on(&switch, 20, 30), "asked, and not known");
        assert!(switch.may_be_on(of_other(20, 30)) && !switch.may_be_on(of_other(5, 9)));
        switch.known(1, 15, 0);
        assert!(surely_on(&switch, 15, 30) && !surely_on(&switch, 14, 30));
        switch.asked(2, 2, 40, false);
        assert!(surely_on(&switch, 15, 39) && !surely_on(&switch, 15, 40));
        switch.known(2, 45, 0);
        assert!(switch.surely(false, 0, of_other(45, 90)) && !switch.may_be_on(of_other(45, 90)));
        switch.asked(1, 3, 50, true);
        switch.refused(3);
        assert!(!switch.may_be_on(of_other(60, 90)));
        switch.asked(1, 4, 60, true);
        switch.asked(2, 5, 61, false);
        switch.known(5, 62, 0);
        switch.known(4, 63, 0);
        assert!(!surely_on(&switch, 70, 80), "both were under way at a time");
        assert!(!switch.surely(false, 0, of_other(70, 80)));
    }

    #[test]
    fn a_connection_is_served_in_the_order_of_its_requests() {
        let mut switch = Switch::default();
        switch.asked(1, 1, 10, false);
        switch.asked(1, 2, 11, true);
        switch.known(1, 30, 0);
        switch.known(2, 31, 0);
        let own = |asked_ns| During { connection: 1, ..of_other(asked_ns, 40) };
        assert!(switch.surely(true, 0, own(12)) && !switch.surely(true, 0, own(11)));
        assert!(!switch.surely(true, 0, of_other(12, 40)));
        switch.asked(1, 4, 12, false);
        switch.known(4, 35, 0);
        let third = During { order: Some(3), ..own(11) };
        assert!(switch.surely(true, 0, third) && !switch.surely(true, 0, own(12)));
    }

    #[test]
    fn a_name_stands_for_one_thing_after_the_other() {
        let mut switch = Switch::default();
        switch.asked(1, 1, 10, true);
        switch.known(1, 15, 7);
        let during = of_other(20, 30);
        assert!(switch.surely(true, 7, during) && !switch.surely(true, 8, during));
    }
}

//! The sends of a shard, in flight or completed: one place for each connection slot, which is
//! reused with its arrays.
//!
//! With io_uring the kernel reads the bytes, slices and header until the terminal completion. They
//! are in boxes that do not move.

use crate::limits::SLICES_PER_SEND_MAX;
use crate::machine::interface::{Outgoing, Token};

/// The sends by slot.
#[derive(Default)]
pub(super) struct Sends {
    places: Vec<Option<Box<Place>>>,
}

struct Place {
    state: State,
    outgoing: Outgoing,
    /// Arguments of a vectored send. They point into `outgoing`.
    slices: Vec<libc::iovec>,
    header: libc::msghdr,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Empty,
    UnderWay(Token),
    Completed(Token),
}

/// The arguments of a system call that sends.
pub(super) enum Unsent<'a> {
    /// For `send`.
    Bytes(&'a [u8]),
    /// For `sendmsg`: the first [`SLICES_PER_SEND_MAX`] slices.
    Slices(&'a libc::msghdr),
}

impl Sends {
    /// Stores `outgoing`. Panics if the slot's last send was not taken back, or if there is nothing
    /// to send.
    #[inline]
    pub fn begin(&mut self, token: Token, outgoing: Outgoing) {
        assert!(outgoing.sent < outgoing.len(), "a send of nothing would never complete as sent");
        let slot = token.slot() as usize;
        if slot >= self.places.len() {
            self.places.resize_with(slot + 1, || None);
        }
        let place = self.places[slot].get_or_insert_with(Place::new);
        assert_eq!(place.state, State::Empty, "one send a socket at a time");
        place.state = State::UnderWay(token);
        place.outgoing = outgoing;
    }

    /// Returns the bytes of a send, except for the first `skipped` ones. They stay in place until
    /// the next call for this slot.
    #[inline]
    pub fn unsent(&mut self, token: Token, skipped: usize) -> Unsent<'_> {
        let place = self.place(token);
        if place.outgoing.pins.is_empty() {
            return Unsent::Bytes(&place.outgoing.bytes[place.outgoing.sent + skipped..]);
        }
        // The shard moves the mark by itself, when the send has completed.
        place.outgoing.sent += skipped;
        place.gather();
        place.outgoing.sent -= skipped;
        Unsent::Slices(&place.header)
    }

    /// Notes a terminal completion: the kernel does not use the memory any more.
    pub fn completed(&mut self, token: Token) {
        let place = self.place(token);
        assert_eq!(place.state, State::UnderWay(token), "a completion matches the send in flight");
        place.state = State::Completed(token);
    }

    /// Returns the data of the completed send.
    pub fn take_back(&mut self, token: Token) -> Outgoing {
        let place = self.place(token);
        assert_eq!(place.state, State::Completed(token), "taken back once, when it has completed");
        place.state = State::Empty;
        std::mem::take(&mut place.outgoing)
    }

    fn place(&mut self, token: Token) -> &mut Place {
        let place = self.places.get_mut(token.slot() as usize).and_then(Option::as_mut);
        place.expect("a slot that has sent something")
    }
}

impl Place {
    fn new() -> Box<Self> {
        // SAFETY: a `msghdr` consists of integers and pointers, for which zero is valid.
        let header = unsafe { std::mem::zeroed() };
        let outgoing = Outgoing::default();
        Box::new(Self { state: State::Empty, outgoing, slices: Vec::new(), header })
    }

    fn gather(&mut self) {
        self.slices.clear();
        let slices = self.outgoing.slices().take(SLICES_PER_SEND_MAX);
        self.slices.extend(slices.map(|slice| libc::iovec {
            iov_base: slice.as_ptr().cast_mut().cast(),
            iov_len: slice.len(),
        }));
        self.header.msg_iov = self.slices.as_mut_ptr();
        self.header.msg_iovlen = self.slices.len();
    }
}

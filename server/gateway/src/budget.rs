//! Memory for bodies: how much of it the requests of one connection, and of one shard, may use at
//! a time.

use crate::queues::Refused;
use futures_util::future::{Either, select};
use ringway_protocol::Code;
use ringway_shards::gateway::Session;
use ringway_shards::limits::SMALL_REQUEST_BYTES;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Bytes of bodies that one connection may have on the way at a time, beside its longest one.
const BODIES_BYTES_MAX: usize = 8 << 20;

/// Bytes of a body that are read although puts are refused. Takes and acknowledgements, which
/// free some, have fewer.
const SMALL_BODY_BYTES: usize = 64 << 10;

const NO_MEMORY: &str = "the server is short of memory and takes no long requests";

/// The budget of one connection for bodies that go one way.
#[derive(Debug, Default)]
pub struct Budget {
    used: Cell<usize>,
    /// For incoming bodies, the sum over all connections of the shard.
    used_by_all: Rc<Cell<usize>>,
    /// Requests that wait for a part of it.
    waiting: RefCell<Vec<Waker>>,
}

impl Budget {
    /// Returns a budget whose use also counts in a sum.
    pub fn within(sum: &Rc<Cell<usize>>) -> Self {
        Self { used_by_all: sum.clone(), ..Self::default() }
    }
}

/// What one request uses of a budget.
#[derive(Debug)]
pub struct Share {
    budget: Rc<Budget>,
    pub bytes: usize,
}

impl Share {
    pub fn new(budget: &Rc<Budget>) -> Self {
        Self { budget: budget.clone(), bytes: 0 }
    }

    /// Gives everything back.
    pub fn release(&mut self) {
        if self.bytes > 0 {
            self.budget.used.set(self.budget.used.get() - self.bytes);
            self.budget.used_by_all.update(|all| all - self.bytes);
            self.bytes = 0;
            self.budget.waiting.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Uses more, unless the budget would exceed `most`. Its first user may have any number.
    pub fn grow_within(&mut self, bytes: usize, most: usize) -> bool {
        let used = self.budget.used.get();
        if used > self.bytes && used + bytes > most {
            return false;
        }
        self.budget.used.set(used + bytes);
        self.budget.used_by_all.update(|all| all + bytes);
        self.bytes += bytes;
        true
    }

    fn grow(&mut self, bytes: usize) -> Result<(), Refused> {
        let sentence = "the requests of this connection have more than 8 MiB of bodies under way";
        let has_grown = self.grow_within(bytes, BODIES_BYTES_MAX);
        if has_grown { Ok(()) } else { Err(Refused::new(Code::Overloaded, sentence)) }
    }

    /// Uses more for the only body of a request. While the server refuses puts for want of memory,
    /// a long one is refused before the rest of it needs some.
    pub fn grow_whole(&mut self, bytes: usize, session: &Session) -> Result<(), Refused> {
        if self.bytes + bytes > SMALL_BODY_BYTES && session.sheds_puts() {
            return Err(Refused::new(Code::Overloaded, NO_MEMORY));
        }
        self.grow_received(bytes, session)
    }

    /// Uses more for received bytes, unless those of all connections take too much memory. Each
    /// refusal frees some, so one request at least is finished.
    pub fn grow_received(&mut self, bytes: usize, session: &Session) -> Result<(), Refused> {
        let all = self.budget.used_by_all.get();
        if self.bytes + bytes > SMALL_REQUEST_BYTES
            && all > self.bytes
            && all + bytes > session.unfinished_bytes_max()
        {
            return Err(Refused::new(Code::Overloaded, NO_MEMORY));
        }
        self.grow(bytes)
    }

    /// Uses more as soon as other requests have given enough back, within `time_ms`.
    pub async fn wait_for(
        &mut self,
        bytes: usize,
        session: &Session,
        time_ms: u64,
    ) -> Result<(), Refused> {
        let has_room = poll_fn(|context| match self.grow(bytes) {
            Ok(()) => Poll::Ready(()),
            Err(_) => {
                self.budget.waiting.borrow_mut().push(context.waker().clone());
                Poll::Pending
            }
        });
        match select(has_room, session.executor().sleep(time_ms * 1_000_000)).await {
            Either::Left(_) => Ok(()),
            Either::Right(_) => Err(Refused::new(
                Code::Overloaded,
                "this connection has not read the long messages that it has taken",
            )),
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.release();
    }
}

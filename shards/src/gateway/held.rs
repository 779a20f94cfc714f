//! Counts the memory that a gateway holds beside the replies of the shard.

use std::rc::Rc;

use ringway_protocol::{Code, Rejection};

use super::session::{Session, State};
use crate::limits::{LISTINGS_BYTES_MIN, SHED_PUTS_PERCENT};
use crate::queue::Claim;

/// Bytes that a listing claims at least at a time.
const STEP_BYTES: usize = 64 << 10;

const NO_LISTING: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory for so long a listing: ask for less, or try again later",
);

/// Bytes of a response, which count as unread replies of their connection until this is dropped.
#[derive(Debug)]
pub struct Unsent(Rc<State>, usize);

impl Unsent {
    /// Counts so many bytes for the connection of a session.
    pub fn new(session: &Session, bytes: usize) -> Self {
        session.state.unsent.update(|all| all + bytes);
        session.state.call();
        Self(session.state.clone(), bytes)
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.0.unsent.update(|all| all - self.1);
        self.0.call();
    }
}

/// The memory in which a request collects the pages of the shards. It is claimed until this is
/// dropped.
#[derive(Debug)]
pub struct Listing {
    session: Rc<State>,
    used_bytes: usize,
    granted_bytes: usize,
    claims: Vec<Claim>,
}

impl Listing {
    /// Begins without any memory.
    pub fn new(session: &Session) -> Self {
        Self { session: session.state.clone(), used_bytes: 0, granted_bytes: 0, claims: Vec::new() }
    }

    /// Claims further bytes.
    ///
    /// # Errors
    /// Memory is short, and the listings of the shard have used up what they always get.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Rejection> {
        let shared = &self.session.shared;
        if let lacking @ 1.. = (self.used_bytes + bytes).saturating_sub(self.granted_bytes) {
            let step = lacking.max(STEP_BYTES);
            let all = shared.listings_bytes.get() + step;
            if all > LISTINGS_BYTES_MIN {
                let claim = shared.headroom.claim(step as u64, SHED_PUTS_PERCENT);
                self.claims.push(claim.ok_or(NO_LISTING)?);
            }
            shared.listings_bytes.set(all);
            self.granted_bytes += step;
        }
        self.used_bytes += bytes;
        Ok(())
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.session.shared.listings_bytes.update(|all| all - self.granted_bytes);
    }
}

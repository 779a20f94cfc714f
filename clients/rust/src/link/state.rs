//! What a program can watch of a client's connections.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use event_listener::{Event, EventListener};

use super::election::Hosts;
use crate::wire::server::Server;

/// Whether a client is connected to its servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// There is no connection. The next request makes one, if none is being made already.
    Connecting,
    /// Requests go out at once.
    Ready,
    /// The server is draining. Requests go to the next server that answers.
    Draining,
    /// The program closed the client.
    Closed,
}

const STATES: [State; 4] = [State::Connecting, State::Ready, State::Draining, State::Closed];

/// The state that endpoints write and programs read. It guards no other memory, so relaxed accesses
/// suffice.
#[derive(Debug, Default)]
pub(crate) struct ClientState {
    state: AtomicU8,
    /// How many endpoints are connected.
    up: Mutex<usize>,
    changed: Event,
    pub hosts: Hosts,
    /// The greeting of a new leader, until the hub has seen it.
    elected: Mutex<Option<Server>>,
    has_elected: AtomicBool,
    /// Whether a connection to a cluster has broken, until the hub has seen that.
    has_outage: AtomicBool,
}

impl ClientState {
    pub fn get(&self) -> State {
        STATES[usize::from(self.state.load(Ordering::Relaxed))]
    }

    /// Notes the greeting of a host that has taken over from a silent one.
    pub fn tell_of_election(&self, server: Server) {
        *self.elected.lock().unwrap_or_else(PoisonError::into_inner) = Some(server);
        self.has_elected.store(true, Ordering::Relaxed);
    }

    /// Returns that greeting once.
    #[inline]
    pub fn take_election(&self) -> Option<Server> {
        self.has_elected.load(Ordering::Relaxed).then_some(())?;
        self.has_elected.store(false, Ordering::Relaxed);
        self.elected.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Notes that a connection to a cluster has broken.
    pub fn tell_of_outage(&self) {
        self.has_outage.store(true, Ordering::Relaxed);
    }

    /// Returns true once after that.
    #[inline]
    pub fn take_outage(&self) -> bool {
        self.has_outage.load(Ordering::Relaxed) && self.has_outage.swap(false, Ordering::Relaxed)
    }

    fn up(&self) -> MutexGuard<'_, usize> {
        self.up.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An endpoint is about to connect.
    pub fn connects(&self) {
        if *self.up() == 0 {
            self.set(State::Connecting);
        }
    }

    /// An endpoint has connected.
    pub fn has_connected(&self) {
        let mut up = self.up();
        *up += 1;
        self.set(State::Ready);
    }

    /// An endpoint has lost its connection, perhaps because its server is draining.
    pub fn has_lost(&self, is_draining: bool) {
        let mut up = self.up();
        *up -= 1;
        match is_draining {
            true => self.set(State::Draining),
            false if *up == 0 => self.set(State::Connecting),
            false => {}
        }
    }

    /// Changes the state; a closed client stays closed.
    pub fn set(&self, state: State) {
        let change = |now: u8| (STATES[usize::from(now)] != State::Closed).then_some(state as u8);
        let before = self.state.try_update(Ordering::Relaxed, Ordering::Relaxed, change);
        if before.is_ok_and(|before| before != state as u8) {
            self.changed.notify(usize::MAX);
        }
    }

    pub fn listen(&self) -> EventListener {
        self.changed.listen()
    }
}

/// Reports changes of a client's state. Several changes in quick succession may be reported as one.
#[derive(Debug)]
pub struct Watch {
    pub(crate) state: Arc<ClientState>,
    pub(crate) seen: State,
}

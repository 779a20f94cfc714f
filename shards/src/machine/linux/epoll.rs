//! The driver for hosts without io_uring: epoll for sockets, and threads for files.
//!
//! It turns readiness into the completions that io_uring would report. A receive stays armed like a
//! multishot one, and `reap` reads its socket. `submit` does the sends, and one that finds no room
//! continues when there is some. The kernel refers to no memory between two calls.
//!
//! epoll reports only changes, so this driver remembers which sockets may have more to read. An
//! event is only a hint: that of a closed socket costs the next one in its slot a needless read.

mod disk;
mod events;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::atomic::Ordering;

use rustix::event::epoll::EventFlags;
use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::{SocketFlags, accept_with};

use self::disk::Files;
use self::events::Events;
use super::buffers::Buffers;
use super::sends::{Sends, Unsent};
use super::{Counters, LinuxConfig, LinuxSocket, StartError, result_of};
use crate::limits::{
    BROUGHT_PER_TURN_MAX, COMPLETIONS_PER_TURN_MAX, RECEIVED_BYTES_PER_TURN_MAX, SENDS_PER_TURN_MAX,
};
use crate::machine::doorbell::Doorbell;
use crate::machine::interface::{BufferSize, Completion, Outgoing, Purpose, Token};

/// Events of a connection that has failed or is closed in both directions.
const BROKEN: EventFlags = EventFlags::ERR.union(EventFlags::HUP);
/// Events after which a short read does not mean that a socket is empty: the end of the stream may
/// follow the bytes, and a read stops at urgent data.
const MARKS: EventFlags = BROKEN.union(EventFlags::RDHUP).union(EventFlags::PRI);
const SIZES: [BufferSize; 2] = [BufferSize::Small, BufferSize::Large];

/// The operations of a shard, and the readiness of their sockets.
pub(super) struct Epoll {
    /// In a cell, because `pending` has to ask the kernel.
    events: RefCell<Events>,
    pub buffers: Buffers,
    pub sends: Sends,
    pub files: Files,
    slots: Vec<Slot>,
    listeners: Vec<Accepting>,
    /// Accepted sockets that no stage has claimed yet.
    pub unclaimed: Vec<OwnedFd>,
    /// The slots to read, in turn. Each size of buffers has a list, so that connections with small
    /// requests do not wait behind those that need one of the few large buffers.
    readable: [VecDeque<u32>; 2],
    /// The slots whose send begins at the next submit.
    unsubmitted: Vec<u32>,
    /// The slots whose send has waited for room, and can continue.
    writable: VecDeque<u32>,
    /// Closed after the sends of the turn, which should not wait for this.
    closing: Vec<OwnedFd>,
    completed: VecDeque<Completion>,
    counters: Counters,
}

/// The operations of one connection. Its socket is open while it has one.
#[derive(Default)]
struct Slot {
    socket: RawFd,
    receive: Option<(Token, BufferSize)>,
    send: Option<Sending>,
    may_be_readable: bool,
    /// Whether it had one of the [`MARKS`].
    is_marked: bool,
    /// Whether it is in each list of `readable`.
    is_listed: [bool; 2],
}

struct Sending {
    token: Token,
    bytes: u32,
    sent: u32,
    waits_for_room: bool,
}

/// A listener, which stays open as long as the world.
struct Accepting {
    listener: RawFd,
    accept: Option<Token>,
}

impl Epoll {
    pub fn new(config: &LinuxConfig, doorbell: &Doorbell) -> Result<Self, StartError> {
        let open = || -> io::Result<_> {
            let (events, files) = (Events::new(doorbell)?, Files::new()?);
            for event in files.events() {
                events.watch(event, Token::new(Purpose::Disk, 0, 0), EventFlags::IN)?;
            }
            Ok((events, files))
        };
        let (events, files) = open().map_err(StartError::Doorbell)?;
        Ok(Self {
            events: RefCell::new(events),
            buffers: Buffers::new(config, None).map_err(StartError::Buffers)?,
            sends: Sends::default(),
            files,
            slots: Vec::new(),
            listeners: Vec::new(),
            unclaimed: Vec::new(),
            readable: SIZES.map(|_| VecDeque::with_capacity(BROUGHT_PER_TURN_MAX)),
            unsubmitted: Vec::with_capacity(SENDS_PER_TURN_MAX),
            writable: VecDeque::with_capacity(BROUGHT_PER_TURN_MAX),
            closing: Vec::new(),
            completed: VecDeque::with_capacity(COMPLETIONS_PER_TURN_MAX),
            counters: Counters::default(),
        })
    }

    pub fn counters(&self) -> Counters {
        let events = self.events.borrow();
        Counters { enters: events.calls, interrupted: events.interrupted, ..self.counters }
    }

    pub fn under_way(&self) -> usize {
        let of_slot =
            |it: &Slot| usize::from(it.receive.is_some()) + usize::from(it.send.is_some());
        self.slots.iter().map(of_slot).sum::<usize>()
            + self.listeners.iter().filter(|it| it.accept.is_some()).count()
            + usize::from(self.events.borrow().alarm_ns.is_some())
            + self.files.under_way()
            + self.closing.len()
            + self.completed.len()
    }

    pub fn pending(&self) -> bool {
        self.has_work() || self.events.borrow_mut().look()
    }

    pub fn reap(&mut self, completions: &mut Vec<Completion>) {
        self.events.get_mut().look();
        while let Some((token, flags)) = self.events.get_mut().take() {
            match token.purpose() {
                Some(Purpose::Accept) => self.try_accept(token.slot() as usize),
                Some(Purpose::Disk) => {
                    self.completed.extend(std::iter::from_fn(|| self.files.next_completion()));
                }
                _ => self.note_ready(token.slot(), flags),
            }
        }
        for _ in 0..SENDS_PER_TURN_MAX {
            let Some(slot) = self.writable.pop_front() else { break };
            self.try_send(slot);
        }
        if self.completed.len() + BROUGHT_PER_TURN_MAX <= COMPLETIONS_PER_TURN_MAX {
            self.read_in_turn();
        }
        let count = self.completed.len().min(COMPLETIONS_PER_TURN_MAX);
        self.counters.completions += count as u64;
        completions.extend(self.completed.drain(..count));
    }

    pub fn accept(&mut self, listener: RawFd, token: Token) {
        let known = self.listeners.iter().position(|it| it.listener == listener);
        match known.map_or_else(|| self.watch_listener(listener), Ok) {
            Ok(index) => {
                self.listeners[index].accept = Some(token);
                self.try_accept(index);
            }
            // The user has as many watches as it may have. The shard tries again after a pause.
            Err(_) => self.completed.push_back(ended(token, -libc::ENOMEM)),
        }
    }

    pub fn receive(&mut self, socket: &LinuxSocket, token: Token, size: BufferSize) {
        match self.watch(socket, token.slot()) {
            Ok(slot) => slot.receive = Some((token, size)),
            Err(error) => self.completed.push_back(ended(token, -error.raw_os_error())),
        }
        self.list_if_readable(token.slot());
    }

    pub fn send(&mut self, socket: &LinuxSocket, token: Token, outgoing: Outgoing) {
        let bytes = i32::try_from(outgoing.len() - outgoing.sent);
        let bytes = bytes.expect("OUTBOUND_BYTES_MAX is far below 2 GiB").unsigned_abs();
        self.sends.begin(token, outgoing);
        let watched = self.watch(socket, token.slot()).map(drop);
        let sending = Sending { token, bytes, sent: 0, waits_for_room: false };
        self.slots[token.slot() as usize].send = Some(sending);
        match watched {
            Ok(()) => self.unsubmitted.push(token.slot()),
            Err(error) => self.end_send(token.slot(), -error.raw_os_error()),
        }
    }

    pub fn cancel(&mut self, target: Token, token: Token) {
        let number = target.slot();
        if target.purpose() == Some(Purpose::Send) && self.unsubmitted.contains(&number) {
            // Operations happen in the order of their requests.
            self.try_send(number);
        }
        let (slot, mut result) = (self.slots.get_mut(number as usize), 0);
        let mut accepts = self.listeners.iter_mut().map(|it| &mut it.accept);
        if slot.as_ref().and_then(|it| it.send.as_ref()).is_some_and(|it| it.token == target) {
            self.end_send(number, -libc::ECANCELED);
        } else if slot.and_then(|it| it.receive.take_if(|it| it.0 == target)).is_some()
            || accepts.any(|accept| accept.take_if(|it| *it == target).is_some())
        {
            self.completed.push_back(ended(target, -libc::ECANCELED));
        } else {
            result = -libc::ENOENT;
        }
        self.completed.push_back(ended(token, result));
    }

    pub fn let_go(&mut self, socket: &mut LinuxSocket) {
        *socket.watched_slot.get_mut() = u32::MAX;
        self.events.get_mut().forget(&socket.descriptor);
    }

    pub fn close(&mut self, socket: OwnedFd) {
        self.closing.push(socket);
    }

    pub fn submit(&mut self) {
        for index in 0..self.unsubmitted.len() {
            self.try_send(self.unsubmitted[index]);
        }
        self.unsubmitted.clear();
        self.closing.clear();
    }

    /// Does not ask the kernel, because an event that waits ends the sleep at once.
    pub fn prepare_to_sleep(&mut self, deadline_ns: Option<u64>) -> bool {
        deadline_ns.into_iter().for_each(|at_ns| self.events.get_mut().set_alarm(at_ns));
        self.submit();
        !self.has_work()
    }

    pub fn sleep(&mut self) {
        self.events.get_mut().sleep();
    }

    #[inline]
    fn has_work(&self) -> bool {
        !self.completed.is_empty()
            || !self.writable.is_empty()
            || self.readable.iter().any(|list| !list.is_empty())
    }

    /// This waits for the first accept, because other threads use the listener until then, and make
    /// it blocking when they pass it on.
    fn watch_listener(&mut self, listener: RawFd) -> Result<usize, Errno> {
        // SAFETY: the world closes its listeners after this driver.
        let (socket, index) = (unsafe { BorrowedFd::borrow_raw(listener) }, self.listeners.len());
        ioctl_fionbio(socket, true)?;
        let token = Token::new(Purpose::Accept, index as u32, 0);
        self.events.get_mut().watch(socket, token, EventFlags::IN)?;
        self.listeners.push(Accepting { listener, accept: None });
        Ok(index)
    }

    fn try_accept(&mut self, index: usize) {
        let Accepting { listener, accept: Some(token) } = self.listeners[index] else { return };
        // SAFETY: the world closes its listeners after this driver.
        let listener = unsafe { BorrowedFd::borrow_raw(listener) };
        let accepted = accept_with(listener, SocketFlags::CLOEXEC);
        let result = match &accepted {
            Err(Errno::AGAIN) => return,
            Err(error) => -error.raw_os_error(),
            Ok(socket) => socket.as_raw_fd(),
        };
        self.unclaimed.extend(accepted);
        self.listeners[index].accept = None;
        self.completed.push_back(ended(token, result));
    }

    /// Returns the slot of a socket, and has epoll watch the socket if it is new there.
    fn watch(&mut self, socket: &LinuxSocket, number: u32) -> Result<&mut Slot, Errno> {
        if number as usize >= self.slots.len() {
            self.slots.resize_with(number as usize + 1, Slot::default);
        }
        let slot = &mut self.slots[number as usize];
        // Only this thread accesses `watched_slot`.
        if socket.watched_slot.load(Ordering::Relaxed) != number {
            assert!(slot.receive.is_none() && slot.send.is_none(), "a slot has one socket");
            let token = Token::new(Purpose::Receive, number, 0);
            let flags = EventFlags::IN | EventFlags::OUT | MARKS;
            self.events.get_mut().watch(&socket.descriptor, token, flags)?;
            socket.watched_slot.store(number, Ordering::Relaxed);
            // The greeting has often arrived by now.
            (slot.socket, slot.may_be_readable, slot.is_marked) = (socket.as_raw_fd(), true, false);
        }
        Ok(slot)
    }

    fn note_ready(&mut self, number: u32, flags: EventFlags) {
        let slot = &mut self.slots[number as usize];
        slot.is_marked |= flags.intersects(MARKS);
        slot.may_be_readable |= flags.intersects(EventFlags::IN | MARKS);
        if let Some(send) = &mut slot.send
            && flags.intersects(EventFlags::OUT | BROKEN)
            && std::mem::take(&mut send.waits_for_room)
        {
            self.writable.push_back(number);
        }
        self.list_if_readable(number);
    }

    fn list_if_readable(&mut self, number: u32) {
        let slot = &mut self.slots[number as usize];
        if let Some((_, size)) = slot.receive
            && slot.may_be_readable
            && !std::mem::replace(&mut slot.is_listed[size as usize], true)
        {
            self.readable[size as usize].push_back(number);
        }
    }

    /// Reads one buffer from each readable socket in turn, within the limits of a turn.
    fn read_in_turn(&mut self) {
        // If this turn uses up a group, its sockets keep their places for the next one. If the
        // shard still has all buffers, their receives end with ENOBUFS.
        let was_empty = SIZES.map(|size| self.buffers.group(size).free() == 0);
        let (mut order, mut bytes) = (SIZES, 0);
        for _ in 0..BROUGHT_PER_TURN_MAX {
            let next = order.into_iter().find_map(|size| {
                let may_read = was_empty[size as usize] || self.buffers.group(size).free() > 0;
                Some((may_read.then(|| self.readable[size as usize].pop_front())??, size))
            });
            let Some((number, size)) = next else { break };
            bytes += self.read(number, size);
            if bytes >= RECEIVED_BYTES_PER_TURN_MAX {
                break;
            }
            order.reverse();
        }
    }

    /// Reads a socket from the list of this size. Returns the number of bytes.
    fn read(&mut self, number: u32, size: BufferSize) -> usize {
        let slot = &mut self.slots[number as usize];
        slot.is_listed[size as usize] = false;
        let Some((token, _)) = slot.receive.filter(|it| it.1 == size) else { return 0 };
        let (result, buffer) = self.buffers.read(slot.socket, size);
        let bytes = result.max(0) as usize;
        if result == -libc::EAGAIN {
            slot.may_be_readable = false;
        } else if bytes == 0 {
            slot.receive = None;
            self.counters.buffers_exhausted += u64::from(result == -libc::ENOBUFS);
            self.completed.push_back(ended(token, result));
        } else {
            let is_full = bytes == self.buffers.group(size).buffer_bytes();
            slot.may_be_readable = is_full || slot.is_marked;
            self.completed.push_back(Completion { token, result, more: true, buffer });
            self.list_if_readable(number);
        }
        bytes
    }

    /// Sends until all bytes are sent, or the socket has no room.
    fn try_send(&mut self, number: u32) {
        let Slot { socket, send: Some(send), .. } = &mut self.slots[number as usize] else {
            return; // cancelled
        };
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let last = loop {
            let unsent = self.sends.unsent(send.token, send.sent as usize);
            // SAFETY: the kernel only reads memory of `sends`, which is borrowed for the call.
            let result = result_of(unsafe {
                match unsent {
                    Unsent::Bytes(it) => libc::send(*socket, it.as_ptr().cast(), it.len(), flags),
                    Unsent::Slices(header) => libc::sendmsg(*socket, header, flags),
                }
            });
            send.sent += result.max(0).unsigned_abs();
            if result <= 0 || send.sent == send.bytes {
                break result;
            }
        };
        send.waits_for_room = last == -libc::EAGAIN;
        if !send.waits_for_room {
            self.end_send(number, last);
        }
    }

    /// Completes a send with the number of its sent bytes, or with `otherwise` if there are none.
    fn end_send(&mut self, number: u32, otherwise: i32) {
        let send = self.slots[number as usize].send.take().expect("the caller has found it");
        self.sends.completed(send.token);
        let result = if send.sent > 0 { send.sent.cast_signed() } else { otherwise };
        self.completed.push_back(ended(send.token, result));
    }
}

/// Returns a terminal completion without a buffer.
fn ended(token: Token, result: i32) -> Completion {
    Completion { token, result, more: false, buffer: None }
}

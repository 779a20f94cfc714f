//! A model of rtrb 0.4 with the same orderings. Like rtrb, an end loads the index of the other end
//! only if its copy says that the ring is full or empty.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::thread::panicking;

use loom::cell::UnsafeCell;

use crate::machine::atomics::Ordering::{Acquire, Release};
use crate::machine::atomics::{AtomicBool, AtomicUsize};

pub struct RingBuffer<T> {
    /// Each item has a cell with which loom finds accesses that are not ordered.
    slots: Vec<(UnsafeCell<()>, Cell<Option<T>>)>,
    head: AtomicUsize,
    tail: AtomicUsize,
    is_abandoned: AtomicBool,
}

impl<T> RingBuffer<T> {
    #[allow(clippy::new_ret_no_self, reason = "as in rtrb")]
    pub fn new(slots: usize) -> (Producer<T>, Consumer<T>) {
        let slots = (0..slots).map(|_| Default::default()).collect();
        let (head, tail, is_abandoned) = Default::default();
        let ring = Rc::new(Self { slots, head, tail, is_abandoned });
        let end = || End { ring: ring.clone(), own: 0, other: Cell::new(0), next: OnceCell::new() };
        (end(), end())
    }

    fn replace(&self, index: usize, item: Option<T>) -> Option<T> {
        let (access, slot) = &self.slots[index % self.slots.len()];
        access.with_mut(|_| slot.replace(item))
    }
}

pub type Producer<T> = End<T>;
pub type Consumer<T> = End<T>;

pub struct End<T> {
    ring: Rc<RingBuffer<T>>,
    /// The index of this end, and the last seen one of the other end.
    own: usize,
    other: Cell<usize>,
    /// The item that the consumer has peeked at.
    next: OnceCell<T>,
}

pub enum PushError<T> {
    Full(T),
}

impl<T> std::fmt::Debug for PushError<T> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Full")
    }
}

impl<T> End<T> {
    pub fn push(&mut self, item: T) -> Result<(), PushError<T>> {
        if self.is_full() {
            return Err(PushError::Full(item));
        }
        self.ring.replace(self.own, Some(item));
        self.own += 1;
        self.ring.tail.store(self.own, Release);
        Ok(())
    }

    pub fn peek(&self) -> Result<&T, ()> {
        let read = || self.ring.replace(self.own, None).expect("it was pushed");
        if self.is_empty() { Err(()) } else { Ok(self.next.get_or_init(read)) }
    }

    pub fn pop(&mut self) -> Result<T, ()> {
        self.peek()?;
        self.own += 1;
        self.ring.head.store(self.own, Release);
        self.next.take().ok_or(())
    }

    pub fn slots(&self) -> usize {
        self.other.set(self.ring.head.load(Acquire));
        self.ring.slots.len() - (self.own - self.other.get())
    }

    pub fn is_full(&self) -> bool {
        self.is_other_at(self.own.wrapping_sub(self.ring.slots.len()), &self.ring.head)
    }

    pub fn is_empty(&self) -> bool {
        self.is_other_at(self.own, &self.ring.tail)
    }

    pub fn is_abandoned(&self) -> bool {
        panicking() || self.ring.is_abandoned.load(Acquire)
    }

    fn is_other_at(&self, index: usize, other: &AtomicUsize) -> bool {
        if self.other.get() == index {
            self.other.set(other.load(Acquire));
        }
        self.other.get() == index
    }
}

impl<T> Drop for End<T> {
    fn drop(&mut self) {
        self.ring.is_abandoned.store(true, Release);
    }
}

impl<T> std::fmt::Debug for End<T> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "end at {}", self.own)
    }
}

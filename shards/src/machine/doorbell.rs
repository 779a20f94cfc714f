//! A doorbell wakes a parked shard. If the shard is awake, ringing costs the caller only a fence
//! and a load.
//!
//! Each shard has one, which is shared with all threads that push to its rings. The shard's
//! driver watches the eventfd together with the sockets, so a parked shard waits for only one
//! thing. The owner proceeds in this order:
//!
//! ```text
//! doorbell.prepare_to_park();
//! if every ring and the completion queue are empty { sleep until the eventfd can be read }
//! doorbell.unpark();
//! ```

use super::parked::ParkedFlag;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd};

/// An eventfd that is rung only for a parked shard.
#[derive(Debug)]
// Each sleep writes the flag, which must not evict the flags of other shards from their callers.
#[repr(align(128))]
pub struct Doorbell {
    parked: ParkedFlag,
    event: File,
}

impl Doorbell {
    /// Creates the doorbell of a shard that is awake.
    ///
    /// # Errors
    /// When the process has no file descriptor left.
    pub fn new() -> io::Result<Self> {
        // SAFETY: eventfd takes two integers and touches no memory. It is blocking, because
        // io_uring waits on a blocking eventfd, and fails at once on others.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was created above and has no other owner.
        let event = unsafe { File::from_raw_fd(fd) };
        Ok(Self { parked: ParkedFlag::new(), event })
    }

    /// For callers, after pushing to a ring of the owner: wakes the owner if it is parked. Returns
    /// whether it rang.
    ///
    /// The push must come before this call in program order.
    #[inline]
    pub fn ring_if_parked(&self) -> bool {
        let must_ring = self.parked.must_ring();
        if must_ring {
            self.ring();
        }
        must_ring
    }

    /// Rings unconditionally. An owner that is awake returns early from its next park.
    pub fn ring(&self) {
        // The counter holds 2^64 - 2 rings before a write would block, and an open eventfd accepts
        // 8 bytes or none. Any other result is a bug.
        (&self.event).write_all(&1u64.to_ne_bytes()).expect("an eventfd is written whole");
    }

    /// For an owner that is a plain thread: sleeps until the doorbell rings. Forgets all rings, and
    /// returns their number.
    pub fn wait(&self) -> u64 {
        let mut count = [0; size_of::<u64>()];
        (&self.event).read_exact(&mut count).expect("an eventfd is read whole");
        u64::from_ne_bytes(count)
    }

    /// For the owner: forgets all earlier rings without waiting, and returns their number.
    pub fn forget(&self) -> u64 {
        let mut poll =
            libc::pollfd { fd: self.event.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one pollfd, valid for the call.
        if unsafe { libc::poll(&raw mut poll, 1, 0) } > 0 { self.wait() } else { 0 }
    }

    /// For the owner: announces that it is about to sleep. It must check every ring once more after
    /// this.
    pub fn prepare_to_park(&self) {
        self.parked.prepare_to_park();
    }

    /// For the owner: notes that it is awake again, or found work after
    /// [`prepare_to_park`](Self::prepare_to_park).
    pub fn unpark(&self) {
        self.parked.unpark();
    }
}

/// The eventfd, to register with the shard's raw ring or to duplicate for its park event.
impl AsFd for Doorbell {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn rings_only_for_a_parked_shard() {
        let doorbell = Doorbell::new().expect("a descriptor is left");
        assert!(!doorbell.ring_if_parked());
        assert_eq!(doorbell.forget(), 0, "an awake shard was rung");

        doorbell.prepare_to_park();
        assert!(doorbell.ring_if_parked());
        assert!(!doorbell.ring_if_parked(), "the second caller rings again");
        assert_eq!(doorbell.forget(), 1);

        doorbell.prepare_to_park();
        doorbell.unpark();
        assert!(!doorbell.ring_if_parked());
        assert_eq!(doorbell.forget(), 0, "a shard that changed its mind was rung");

        doorbell.ring();
        doorbell.ring();
        assert_eq!(doorbell.forget(), 2, "ring() is unconditional");
    }

    /// Two threads push numbers through real rings to an owner that parks whenever it finds none. A
    /// lost wake-up would block it, so the test has a deadline.
    #[test]
    fn no_wake_up_is_lost_with_real_rings() {
        const CALLERS: u64 = 2;
        const ITEMS: u64 = 20_000;
        let doorbell = Arc::new(Doorbell::new().expect("a descriptor is left"));
        let (finished, deadline) = std::sync::mpsc::channel();
        let mut consumers = Vec::new();
        for _ in 0..CALLERS {
            let (mut producer, consumer) = rtrb::RingBuffer::<u64>::new(8);
            consumers.push(consumer);
            let doorbell = Arc::clone(&doorbell);
            std::thread::spawn(move || {
                for item in 0..ITEMS {
                    while producer.push(item).is_err() {
                        std::thread::yield_now();
                    }
                    doorbell.ring_if_parked();
                }
            });
        }
        std::thread::spawn(move || {
            let mut next = vec![0; consumers.len()];
            while next.iter().sum::<u64>() < CALLERS * ITEMS {
                for (consumer, next) in consumers.iter_mut().zip(&mut next) {
                    while let Ok(item) = consumer.pop() {
                        assert_eq!(item, *next);
                        *next += 1;
                    }
                }
                let done = next.iter().sum::<u64>() == CALLERS * ITEMS;
                doorbell.prepare_to_park();
                if !done && consumers.iter().all(rtrb::Consumer::is_empty) {
                    doorbell.wait();
                }
                doorbell.unpark();
            }
            finished.send(next).expect("the test waits");
        });
        let counts = deadline.recv_timeout(std::time::Duration::from_secs(60));
        assert_eq!(counts, Ok(vec![ITEMS; CALLERS as usize]), "the owner never woke");
    }
}

//! The atomics and the doorbell of the models.
//!
//! Loom must not be called after it has found a fault. So the operations that destructors use do
//! nothing during a panic.

#[path = "../../src/machine/parked.rs"]
mod parked;

pub mod atomics {
    use std::thread::panicking;

    pub use loom::sync::atomic::Ordering;
    pub use loom::thread::yield_now;

    use crate::{WEAKENED, Weakened};

    fn unless(weakened: Weakened, order: Ordering) -> Ordering {
        if WEAKENED.get() == weakened { Ordering::Relaxed } else { order }
    }

    pub fn fence(order: Ordering) {
        if WEAKENED.get() != Weakened::Fences && !panicking() {
            loom::sync::atomic::fence(order);
        }
    }

    macro_rules! atomic {
        ($name:ident, $value:ty, $weakened:expr) => {
            #[derive(Debug, Default)]
            pub struct $name(loom::sync::atomic::$name);

            impl $name {
                pub fn load(&self, order: Ordering) -> $value {
                    self.0.load(unless($weakened, order))
                }

                pub fn store(&self, value: $value, order: Ordering) {
                    if !panicking() {
                        self.0.store(value, unless($weakened, order));
                    }
                }
            }
        };
    }

    atomic!(AtomicBool, bool, Weakened::Flags);
    atomic!(AtomicUsize, usize, Weakened::Indices);
    atomic!(AtomicU64, u64, Weakened::Commits);

    impl AtomicBool {
        pub fn new(value: bool) -> Self {
            Self(value.into())
        }

        pub fn swap(&self, value: bool, order: Ordering) -> bool {
            self.0.swap(value, unless(Weakened::Flags, order))
        }
    }

    /// A cell that one thread sets.
    #[derive(Debug, Default)]
    pub struct OnceLock<T> {
        value: std::sync::OnceLock<T>,
        is_set: AtomicBool,
    }

    impl<T> OnceLock<T> {
        pub fn get_or_init(&self, make: impl FnOnce() -> T) {
            self.value.get_or_init(make);
            self.is_set.store(true, Ordering::Release);
        }

        pub fn get(&self) -> Option<&T> {
            if !panicking() && self.is_set.load(Ordering::Acquire) {
                self.value.get()
            } else {
                None
            }
        }
    }
}

pub mod doorbell {
    use loom::sync::{Condvar, Mutex};

    use super::parked::ParkedFlag;

    /// The real flag, with a condition variable in place of the eventfd.
    #[derive(Debug)]
    pub struct Doorbell {
        parked: ParkedFlag,
        has_rung: Mutex<bool>,
        changed: Condvar,
    }

    impl Default for Doorbell {
        fn default() -> Self {
            Self { parked: ParkedFlag::new(), has_rung: Mutex::new(false), changed: Condvar::new() }
        }
    }

    impl Doorbell {
        pub fn ring_if_parked(&self) -> bool {
            self.parked.must_ring().then(|| self.ring()).is_some()
        }

        pub fn ring(&self) {
            *self.has_rung.lock().expect("no holder panics") = true;
            self.changed.notify_one();
        }

        pub fn wait(&self) {
            let mut has_rung = self.has_rung.lock().expect("no holder panics");
            while !std::mem::take(&mut *has_rung) {
                has_rung = self.changed.wait(has_rung).expect("no holder panics");
            }
        }

        pub fn prepare_to_park(&self) {
            self.parked.prepare_to_park();
        }

        pub fn unpark(&self) {
            self.parked.unpark();
        }

        /// Sleeps as a shard does in `plane/drive.rs`.
        pub fn park_unless(&self, has_work: impl FnOnce() -> bool) {
            self.prepare_to_park();
            if !has_work() {
                self.wait();
            }
            self.unpark();
        }
    }
}

//! Lends a value to code that cannot get it as an argument. For example, a future gets only its
//! waker.

use std::cell::Cell;
use std::marker::PhantomData;
use std::ptr;

/// Names a type that can be lent, and that may contain references.
pub trait Lend {
    /// The lent type, with the lifetime of its references.
    type Lent<'a>;
}

/// A place through which code can access a value while the value is lent.
pub struct Loan<L> {
    /// Null while nothing is lent, and while the value is in use.
    value: Cell<*mut ()>,
    lends: PhantomData<L>,
}

impl<L> Default for Loan<L> {
    fn default() -> Self {
        Self { value: Cell::new(ptr::null_mut()), lends: PhantomData }
    }
}

impl<L> std::fmt::Debug for Loan<L> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Loan").finish_non_exhaustive()
    }
}

impl<L: Lend> Loan<L> {
    /// Lends `value` while `run` runs. Code in `run` accesses it with [`Loan::with`].
    pub fn lend<'a, R>(&self, value: &mut L::Lent<'a>, run: impl FnOnce() -> R) -> R {
        let _restore = self.replace(ptr::from_mut(value).cast());
        run()
    }

    /// Returns true if [`Loan::with`] can be called now.
    pub fn is_lent(&self) -> bool {
        !self.value.get().is_null()
    }

    /// Calls `reach` with the value that is lent now.
    ///
    /// # Panics
    /// When nothing is lent, or when the value is in use already.
    pub fn with<R>(&self, reach: impl for<'a> FnOnce(&mut L::Lent<'a>) -> R) -> R {
        let restore = self.replace(ptr::null_mut());
        assert!(!restore.before.is_null(), "nothing is lent, or it is in use");
        // SAFETY: the pointer comes from the exclusive reference that `lend` holds until it has
        // removed the pointer. Nothing else uses the value meanwhile, since the pointer is not in
        // its cell until `reach` has ended. `reach` accepts references of any lifetime, so it
        // cannot keep one, nor put a shorter one into the value.
        reach(unsafe { &mut *restore.before.cast() })
    }

    fn replace(&self, value: *mut ()) -> Restore<'_> {
        Restore { cell: &self.value, before: self.value.replace(value) }
    }
}

/// Restores the previous pointer when it is dropped, also if a panic unwinds.
struct Restore<'a> {
    cell: &'a Cell<*mut ()>,
    before: *mut (),
}

impl Drop for Restore<'_> {
    fn drop(&mut self) {
        self.cell.set(self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    struct Counter;

    impl Lend for Counter {
        type Lent<'a> = &'a mut u32;
    }

    #[test]
    fn a_value_is_reached_while_it_is_lent_and_by_one_user() {
        let (loan, mut count, mut inner) = (Loan::<Counter>::default(), 0, 0);
        let add = || loan.with(|count| **count += 1);
        let fails = |run: &dyn Fn()| catch_unwind(AssertUnwindSafe(run)).is_err();
        assert!(fails(&add), "nothing is lent");
        loan.lend(&mut &mut count, || {
            add();
            assert!(fails(&|| loan.with(|_| add())), "it is in use");
            loan.lend(&mut &mut inner, add);
            add();
        });
        assert!(fails(&add), "it is not lent any more");
        assert_eq!((count, inner), (2, 1));
    }
}

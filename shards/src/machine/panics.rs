//! Decides what a panic does: it ends the process, unless the thread has asked to catch it.
//!
//! The threads of a plane depend on each other, so none may continue without a lost one. The
//! process ends before anything unwinds, because that would free buffers that the kernel still
//! writes to. A program that embeds a plane keeps its own threads and its own panic hook.

use std::cell::Cell;
use std::io::{self, Write};
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, LocalKey};

/// A panic that was caught, with its message and its place in the code.
#[derive(Debug, thiserror::Error)]
#[error("panic: {0}")]
pub struct Panic(String);

/// What the hook does on a thread.
#[derive(Clone, Copy)]
enum OnPanic {
    Report,
    /// It reports the panic, and ends the process.
    Abort,
    /// It only notes the cause for [`catch`].
    Note,
}

static ARE_ALL_VITAL: AtomicBool = AtomicBool::new(false);

thread_local! {
    static ON_PANIC: Cell<OnPanic> = const { Cell::new(OnPanic::Report) };
    static ADVICE: Cell<Option<&'static str>> = const { Cell::new(None) };
    static CAUSE: Cell<Option<String>> = const { Cell::new(None) };
}

/// Makes every thread of the process [vital]. This is for programs to call.
pub fn make_all_threads_vital() {
    extend_hook();
    // It guards no other data, and the start of a thread orders it before that thread's load.
    ARE_ALL_VITAL.store(true, Ordering::Relaxed);
}

/// Runs work whose panic is reported as usual, and then ends the process. Each thread of a plane
/// runs within it.
pub fn vital<T>(work: impl FnOnce() -> T) -> T {
    // The panic gets here only if the program has replaced the hook.
    run(OnPanic::Abort, work).unwrap_or_else(|_| abort())
}

/// Runs work that may panic, and reports nothing. After an error, drop all that it has changed.
///
/// # Errors
/// If it has panicked.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    run(OnPanic::Note, work).map_err(|_| Panic(CAUSE.take().unwrap_or("no message".into())))
}

/// Runs work. If its panic ends the process, the last line tells the operator what to do.
pub fn with_advice<T>(advice: &'static str, work: impl FnOnce() -> T) -> T {
    let _before = Restore(&ADVICE, ADVICE.replace(Some(advice)));
    work()
}

fn run<T>(on_panic: OnPanic, work: impl FnOnce() -> T) -> thread::Result<T> {
    extend_hook();
    let _before = Restore(&ON_PANIC, ON_PANIC.replace(on_panic));
    panic::catch_unwind(AssertUnwindSafe(work))
}

/// Gives a variable of the thread this value when it is dropped.
struct Restore<T: Copy + 'static>(&'static LocalKey<Cell<T>>, T);

impl<T: Copy> Drop for Restore<T> {
    fn drop(&mut self) {
        self.0.set(self.1);
    }
}

fn extend_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| match ON_PANIC.get() {
            OnPanic::Note => CAUSE.set(Some(cause_of(info))),
            // Pairs with the store in `make_all_threads_vital`.
            OnPanic::Report if !ARE_ALL_VITAL.load(Ordering::Relaxed) => report(info),
            OnPanic::Report | OnPanic::Abort => {
                report(info);
                abort();
            }
        }));
    });
}

/// Returns one line.
fn cause_of(info: &PanicHookInfo<'_>) -> String {
    let message = info.payload_as_str().and_then(|it| it.lines().next()).unwrap_or("no message");
    let place = info.location().map(|it| format!(" ({}:{})", it.file(), it.line()));
    format!("{message}{}", place.unwrap_or_default())
}

fn abort() -> ! {
    let thread = thread::current();
    let name = thread.name().unwrap_or("a thread");
    let advice = ADVICE.get().map(|advice| format!("; {advice}")).unwrap_or_default();
    // stderr may be closed, and `eprintln!` would panic then.
    let _ = writeln!(
        io::stderr(),
        "ringway: '{name}' panicked; aborting, because the other threads must not serve without \
         it{advice}"
    );
    std::process::abort()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_caught_panic_has_its_cause_also_on_a_vital_thread() {
        let caught = super::vital(|| super::catch(|| assert_eq!(1 + 1, 3, "a planted mistake")));
        let cause = caught.expect_err("it has panicked").to_string();
        assert!(cause.contains("a planted mistake") && cause.contains("panics.rs:"), "{cause}");
    }
}

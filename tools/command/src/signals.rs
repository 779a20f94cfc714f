//! SIGTERM and Ctrl-C: the first asks for a drain, the second ends the process at once. SIGHUP
//! loads certificates and users again, and never ends a server: systemd would take that for a clean
//! end, and not start it again.
//!
//! SIGPIPE needs nothing here: Rust programs ignore it, and a closed pipe is an error of its write.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;
use signal_hook::{flag, low_level};

/// The signals that ask for an end.
const ENDING: [i32; 2] = [SIGTERM, SIGINT];

/// The signals of a server, caught since this was made.
pub struct Stop {
    signals: Signals,
}

/// A flag that the first of these signals raises. The second one ends the program.
pub fn interrupted() -> io::Result<Arc<AtomicBool>> {
    let asked = Arc::new(AtomicBool::new(false));
    for signal in ENDING {
        // In this order: the first signal finds the flag down and raises it, the second ends the
        // process inside the handler, whatever the threads are doing.
        flag::register_conditional_shutdown(signal, 1, Arc::clone(&asked))?;
        flag::register(signal, Arc::clone(&asked))?;
    }
    Ok(asked)
}

/// Like [`interrupted`], but the end of the terminal raises the flag too, and signals that arrive
/// together count as one: `timeout` signals its child, and then the child's process group.
pub fn interrupted_or_hung_up() -> io::Result<Arc<AtomicBool>> {
    let (asked, is_later) = (deferred()?, Arc::new(AtomicBool::new(false)));
    for signal in ENDING {
        flag::register_conditional_shutdown(signal, 1, Arc::clone(&is_later))?;
    }
    raise_after_first(is_later)?;
    Ok(asked)
}

/// Raises a flag when the first signal, and those that came together with it, have passed.
fn raise_after_first(flag: Arc<AtomicBool>) -> io::Result<()> {
    const TOGETHER: Duration = Duration::from_millis(200);
    let mut signals = Signals::new(ENDING)?;
    thread::Builder::new().spawn(move || {
        signals.forever().next();
        thread::sleep(TOGETHER);
        flag.store(true, Ordering::SeqCst);
    })?;
    Ok(())
}

/// A flag that these signals and the end of the terminal raise. None of them ends the program,
/// which has to watch the flag and remove its files.
pub fn deferred() -> io::Result<Arc<AtomicBool>> {
    let asked = Arc::new(AtomicBool::new(false));
    for signal in ENDING.into_iter().chain((!ignores_hangups()).then_some(SIGHUP)) {
        flag::register(signal, Arc::clone(&asked))?;
    }
    Ok(asked)
}

/// Lets SIGTERM and Ctrl-C end the program as usual, but only after it has put its work back.
pub struct Postponed {
    /// Is raised by a signal that waits. A later one ends the program at once.
    pub asked: Arc<AtomicBool>,
    is_free: Arc<AtomicBool>,
    signal: Arc<AtomicUsize>,
}

impl Postponed {
    /// Catches the signals from here on.
    pub fn catch() -> io::Result<Self> {
        let is_free = Arc::new(AtomicBool::new(true));
        let caught = Self { asked: Arc::default(), is_free, signal: Arc::default() };
        for signal in ENDING {
            flag::register_conditional_default(signal, Arc::clone(&caught.is_free))?;
            flag::register_usize(signal, Arc::clone(&caught.signal), signal as usize)?;
            flag::register(signal, Arc::clone(&caught.asked))?;
        }
        raise_after_first(Arc::clone(&caught.is_free))?;
        Ok(caught)
    }

    /// Calls `work`, which has to watch `asked`. A signal ends the program when it has returned.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.is_free.store(false, Ordering::SeqCst);
        let result = work();
        self.is_free.store(true, Ordering::SeqCst);
        if self.asked.load(Ordering::SeqCst) {
            let _ = low_level::emulate_default_handler(self.signal.load(Ordering::SeqCst) as i32);
        }
        result
    }
}

/// Returns true under `nohup`.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap_or_default();
    u64::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & (1 << (SIGHUP - 1)) != 0)
}

impl Stop {
    /// Catches them from here on. One that comes before [`Stop::wait`] is not lost.
    pub fn catch() -> io::Result<Self> {
        interrupted()?;
        // A file that reaches `ulimit -f` is then an error of its write, and no silent end.
        flag::register(SIGXFSZ, Arc::default())?;
        Ok(Self { signals: Signals::new(ENDING.into_iter().chain([SIGHUP]))? })
    }

    /// Waits for one that asks for an end, and names it. Calls `reload` for each SIGHUP until then.
    pub fn wait(&mut self, reload: impl Fn()) -> &'static str {
        let is_end = |signal: &i32| {
            if *signal == SIGHUP {
                reload();
            }
            *signal != SIGHUP
        };
        let signal = self.signals.forever().find(is_end);
        signal.and_then(low_level::signal_name).unwrap_or("a signal")
    }
}

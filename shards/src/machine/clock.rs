//! The three clocks of a shard: the monotonic clock, the wall clock, and the CPU time of the
//! calling thread.
//!
//! Leases, delays and timeouts use the monotonic clock. Only messages that are due at a time of day
//! use the wall clock. A shard reads the monotonic clock once in each turn and passes the value on.
//!
//! The monotonic clock runs on while the machine is suspended, so that sleep counts like downtime.
//!
//! When the process starts, the monotonic clock shows the same time as the wall clock. A plane with
//! stored queues shifts it, so that it continues the clock of their last server.

use std::mem::MaybeUninit;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;

/// The difference between this process's wall clock and the host's. It guards no other memory, so
/// relaxed accesses suffice.
static WALL_AHEAD_NS: AtomicI64 = AtomicI64::new(0);

/// What the monotonic clock of this process adds to that of the host; 0 before the first reading.
/// It guards no other memory, so relaxed accesses suffice.
static MONOTONIC_AHEAD_NS: AtomicU64 = AtomicU64::new(0);

/// Returns the monotonic clock in nanoseconds: `CLOCK_BOOTTIME` plus a constant. It never goes
/// back. On common hosts it needs no system call.
#[inline]
pub fn monotonic_ns() -> u64 {
    read(libc::CLOCK_BOOTTIME) + ahead_ns()
}

/// Converts a time of the monotonic clock to `CLOCK_BOOTTIME`.
#[inline]
pub fn host_ns(monotonic_ns: u64) -> u64 {
    monotonic_ns.saturating_sub(ahead_ns())
}

#[inline]
fn ahead_ns() -> u64 {
    match MONOTONIC_AHEAD_NS.load(Ordering::Relaxed) {
        0 => first_ahead_ns(),
        ahead_ns => ahead_ns,
    }
}

#[cold]
fn first_ahead_ns() -> u64 {
    let ahead_ns = read(libc::CLOCK_REALTIME).saturating_sub(read(libc::CLOCK_BOOTTIME)).max(1);
    let known =
        MONOTONIC_AHEAD_NS.compare_exchange(0, ahead_ns, Ordering::Relaxed, Ordering::Relaxed);
    // Another thread may have been faster.
    known.map_or_else(|known| known, |_| ahead_ns)
}

/// Returns the nanoseconds since 1970-01-01 UTC (`CLOCK_REALTIME`). This clock can be set, and then
/// jumps in either direction.
///
/// A 64-bit count lasts until the year 2554; a clock set before 1970 reads as 0.
#[inline]
pub fn wall_ns() -> u64 {
    read(libc::CLOCK_REALTIME).saturating_add_signed(WALL_AHEAD_NS.load(Ordering::Relaxed))
}

/// Sets the wall clock of this process ahead of the host's, or behind it, to test a step of the
/// clock without affecting other processes.
pub fn set_wall_ahead(seconds: i64) {
    let ahead_ns = seconds.saturating_mul(NANOSECONDS_PER_SECOND as i64);
    WALL_AHEAD_NS.store(ahead_ns, Ordering::Relaxed);
}

/// Returns the CPU time that the calling thread has used, in nanoseconds
/// (`CLOCK_THREAD_CPUTIME_ID`).
///
/// This is a system call, so it should not be used in every turn.
pub fn thread_cpu_ns() -> u64 {
    read(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// Returns the CPU time of a process in nanoseconds: that of all its threads, including the workers
/// of io_uring and threads that have ended. Fails if there is no such process.
pub fn process_cpu_ns(process: u32) -> std::io::Result<u64> {
    let process = libc::pid_t::try_from(process).map_err(std::io::Error::other)?;
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: the pointer is valid for one clock id, which the call only writes.
    let code = unsafe { libc::clock_getcpuclockid(process, &raw mut clock) };
    if code != 0 {
        return Err(std::io::Error::from_raw_os_error(code));
    }
    // SAFETY: the pointer is valid for one timespec, which the kernel only writes.
    if unsafe { libc::clock_gettime(clock, &raw mut time) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    Ok(time.tv_sec as u64 * NANOSECONDS_PER_SECOND + time.tv_nsec as u64)
}

#[inline]
fn read(clock: libc::clockid_t) -> u64 {
    let mut time = MaybeUninit::<libc::timespec>::uninit();
    // SAFETY: the pointer is valid for one timespec, which the kernel only writes.
    let result = unsafe { libc::clock_gettime(clock, time.as_mut_ptr()) };
    // These clocks exist on every Linux, so a failure is a bug.
    assert_eq!(result, 0, "clock_gettime({clock}) failed");
    // SAFETY: clock_gettime returned 0, so it has written the whole timespec.
    let time = unsafe { time.assume_init() };
    u64::try_from(time.tv_sec).unwrap_or(0) * NANOSECONDS_PER_SECOND + time.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant, SystemTime};

    #[test]
    fn the_monotonic_clock_keeps_pace_with_instant() {
        let (started, started_ns) = (Instant::now(), monotonic_ns());
        std::thread::sleep(Duration::from_millis(20));
        let inner_ns = monotonic_ns() - started_ns;
        let outer_ns = started.elapsed().as_nanos() as u64;
        assert!(inner_ns >= 20_000_000, "{inner_ns} ns passed in 20 ms");
        assert!(inner_ns <= outer_ns, "{inner_ns} ns measured inside {outer_ns} ns");
    }

    #[test]
    fn the_wall_clock_agrees_with_system_time() {
        let since_1970 = || SystemTime::UNIX_EPOCH.elapsed().map(|d| d.as_nanos() as u64);
        let (before, now, after) = (since_1970(), wall_ns(), since_1970());
        let (before, after) = (before.expect("after 1970"), after.expect("after 1970"));
        assert!((before..=after).contains(&now), "{now} outside {before}..={after}");
        // This is part of this test, because no other test may run while the clock is changed.
        set_wall_ahead(-3600);
        let set_back = wall_ns();
        set_wall_ahead(0);
        let ago = Duration::from_nanos(wall_ns() - set_back);
        assert!((3600..3660).contains(&ago.as_secs()), "{ago:?}");
    }

    #[test]
    fn thread_cpu_time_counts_work_and_not_sleep() {
        let asleep_from_ns = thread_cpu_ns();
        std::thread::sleep(Duration::from_millis(50));
        let busy_from_ns = thread_cpu_ns();
        assert!(busy_from_ns - asleep_from_ns < 25_000_000, "sleeping was counted as work");

        // Bounded by wall time, so that a busy machine makes the test slow instead of letting it
        // fail.
        let started = Instant::now();
        while thread_cpu_ns() - busy_from_ns < 5_000_000 {
            assert!(started.elapsed() < Duration::from_secs(20), "5 ms of work was not counted");
        }
    }
}

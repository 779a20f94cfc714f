//! Returns free memory of the allocator to the system.
//!
//! The allocator keeps free pages that lie between memory in use. After very many queues were
//! deleted this is most of their memory, and the process would still count as full.

use std::sync::atomic::{AtomicU32, Ordering};

/// Calls that the thread has not handled yet. The thread runs while there are any.
static CALLS: AtomicU32 = AtomicU32::new(0);

/// Returns free pages to the system, on a thread of its own, because 1 MiB takes about 0.2 ms. This
/// includes memory that was freed before the call while the thread was busy with an earlier one.
pub fn release_free_memory() {
    // Pairs with the exchange at the end of the thread: only the first call starts one.
    if CALLS.fetch_add(1, Ordering::AcqRel) > 0 {
        return;
    }
    let thread = std::thread::Builder::new().name("ringway-heap".to_owned()).spawn(|| {
        leave_cpu();
        loop {
            // Pairs with the addition above, as does the exchange.
            let seen = CALLS.load(Ordering::Acquire);
            trim();
            if CALLS.compare_exchange(seen, 0, Ordering::AcqRel, Ordering::Relaxed).is_ok() {
                break;
            }
        }
    });
    if thread.is_err() {
        // Pairs with the addition above. The memory stays until the next call.
        CALLS.store(0, Ordering::Release);
    }
}

/// Limits the free bytes at the end of each thread's heap, which [`release_free_memory`] does not
/// reach. Otherwise the allocator keeps twice the largest block that was ever freed, up to 64 MiB.
/// This concerns the whole process, so it is for programs to call.
pub fn limit_free_memory() {
    #[cfg(target_env = "gnu")]
    // The first setting stops the second from rising by itself, and each segment would be mapped.
    for (what, bytes) in [(libc::M_TRIM_THRESHOLD, 512 << 10), (libc::M_MMAP_THRESHOLD, 4 << 20)] {
        // SAFETY: this sets a parameter of the allocator.
        unsafe { libc::mallopt(what, bytes) };
    }
}

/// Like [`limit_free_memory`], with a lower limit for a process that is short of memory.
pub fn keep_little_free() {
    #[cfg(target_env = "gnu")]
    {
        const KEPT_BYTES: libc::c_int = 128 << 10;
        // SAFETY: this sets a parameter of the allocator.
        unsafe { libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_BYTES) };
    }
}

/// Lets the calling thread run on all CPUs of the process. It was started by a shard, which is
/// pinned to one.
fn leave_cpu() {
    let mut mask = [0_u64; 128];
    // SAFETY: the kernel writes at most as many bytes as the mask has, and reads as many as it
    // wrote. If it refuses, the thread stays on the shard's CPU.
    unsafe {
        let process = libc::getpid();
        let room = size_of_val(&mask);
        let size = libc::syscall(libc::SYS_sched_getaffinity, process, room, mask.as_mut_ptr());
        if size > 0 {
            libc::syscall(libc::SYS_sched_setaffinity, 0, size, mask.as_ptr());
        }
    }
}

#[cfg(target_env = "gnu")]
fn trim() {
    // SAFETY: this takes the allocator's own locks and only touches free memory.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(not(target_env = "gnu"))]
fn trim() {}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use super::*;
    use crate::machine::memory_use::MemoryUse;
    use std::time::{Duration, Instant};

    #[test]
    fn what_was_freed_between_pieces_in_use_goes_back() {
        const PIECES: usize = 100_000;
        let account = MemoryUse::open();
        let mut pieces: Vec<_> = (0..PIECES).map(|_| Some(vec![1_u8; 1_000])).collect();
        let full = account.bytes();
        // The last piece keeps all memory before it from being returned. The second half is freed
        // while the thread is probably busy with the first.
        for half in [0..PIECES / 2, PIECES / 2..PIECES - 1] {
            pieces[half].iter_mut().for_each(|piece| *piece = None);
            release_free_memory();
        }
        let began = Instant::now();
        while account.bytes() + (80 << 20) > full {
            assert!(began.elapsed() < Duration::from_secs(20), "{} of {full}", account.bytes());
            std::thread::sleep(Duration::from_millis(5));
        }
        drop(pieces);
    }
}

//! Short time slices for the threads of shards.
//!
//! A shard that wakes up on a busy CPU waits until the running program has used up its time slice,
//! a few milliseconds by default. From Linux 6.12 on a thread can request shorter slices. It gets
//! no more CPU time, but preempts threads with longer slices as soon as it has work.

/// The slice of a shard.
pub const SLICE_NS: u64 = 200_000;
/// The shortest slice that Linux grants. The writer of a shard has it, so that the disk does not
/// wait for the shard.
pub const WRITER_SLICE_NS: u64 = 100_000;

/// Requests short time slices for the calling thread and for those that it starts later. Older
/// kernels ignore this, and sandboxes may refuse it. The shard is then slower on a busy CPU.
pub fn request_short_slices(slice_ns: u64) {
    let Some(mut attributes) = attributes() else { return };
    // Other policies use this field differently, and were chosen by the operator.
    if attributes.sched_policy == libc::SCHED_OTHER as u32 {
        attributes.sched_runtime = slice_ns;
        // SAFETY: the kernel reads the structure, whose size is in it.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    }
}

/// Returns the scheduling attributes of the calling thread, if the kernel reports them.
fn attributes() -> Option<libc::sched_attr> {
    let size = size_of::<libc::sched_attr>();
    // SAFETY: the structure consists of integers, for which zero is a value.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes at most `size` bytes.
    let result = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    (result == 0).then_some(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_slices_are_granted_by_kernels_that_know_them() {
        let slice_ns = || attributes().map_or(0, |attributes| attributes.sched_runtime);
        let thread = std::thread::spawn(move || {
            let before_ns = slice_ns();
            request_short_slices(SLICE_NS);
            (before_ns, slice_ns())
        });
        let (before_ns, after_ns) = thread.join().expect("no panic");
        // Older kernels report no slice at all.
        let expected_ns = if before_ns == 0 { 0 } else { SLICE_NS };
        assert_eq!(after_ns, expected_ns, "{before_ns} ns before");
    }
}

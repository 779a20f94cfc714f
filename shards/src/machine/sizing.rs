//! How many shards the memory, the descriptors and the threads of this process have room for.
//!
//! A container often sees all CPUs of a large host, but gets little of anything else. `affinity.rs`
//! has the number that suits the CPUs.

use super::cgroup;
use super::probe::{DESCRIPTORS_OF_PROGRAM, DESCRIPTORS_OF_SHARD, resource_limit};

/// Bytes of the memory budget for each shard: ten times what an idle one uses, so that most of the
/// budget remains for messages.
const SHARD_MEMORY_BYTES: u64 = 32 << 20;
/// Threads for each shard: its own, that of glommio, one that writes, and some that read.
const SHARD_THREADS: u64 = 8;
/// Threads of the program beside those of its shards.
const PROGRAM_THREADS: u64 = 16;

/// What the shards of a process have to share.
#[derive(Clone, Copy, Debug)]
pub struct Resources {
    budget_bytes: u64,
    descriptors: u64,
    threads: u64,
}

impl Resources {
    /// Reads the current limits of this process, whose plane has this memory budget.
    pub fn read(budget_bytes: u64) -> Self {
        let soft = |resource| resource_limit(resource).0.unwrap_or(u64::MAX);
        let threads = soft(libc::RLIMIT_NPROC).min(cgroup::threads_max().unwrap_or(u64::MAX));
        Self { budget_bytes, descriptors: soft(libc::RLIMIT_NOFILE), threads }
    }

    /// Returns the number of shards that fit, which is at least 1, and the name of what limits it.
    pub fn shards(self) -> (usize, &'static str) {
        // Three quarters of the descriptors remain for connections and log files.
        let descriptors = self.descriptors.saturating_sub(DESCRIPTORS_OF_PROGRAM) / 4;
        let threads = self.threads.saturating_sub(PROGRAM_THREADS);
        let (shards, name) = (self.budget_bytes / SHARD_MEMORY_BYTES, "the memory")
            .min((descriptors / DESCRIPTORS_OF_SHARD, "the limit on open files"))
            .min((threads / SHARD_THREADS, "the limit on processes"));
        (usize::try_from(shards.max(1)).unwrap_or(usize::MAX), name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::affinity::shards_for;

    #[test]
    fn the_default_fits_hosts_with_1_12_64_and_192_cpus() {
        let ample = Resources { budget_bytes: 64 << 30, descriptors: 524_288, threads: u64::MAX };
        for (resources, quota, expected, name) in [
            (ample, None, [1, 10, 62, 190], "memory"),
            (ample, Some(4.0), [1, 4, 4, 4], "memory"),
            (Resources { budget_bytes: 360 << 20, ..ample }, None, [1, 10, 11, 11], "memory"),
            (Resources { budget_bytes: 20 << 20, ..ample }, None, [1; 4], "memory"),
            (Resources { descriptors: 1024, ..ample }, None, [1, 10, 15, 15], "open files"),
            (Resources { descriptors: 4096, ..ample }, None, [1, 10, 62, 63], "open files"),
            (Resources { descriptors: 100, ..ample }, None, [1; 4], "open files"),
            (Resources { threads: 256, ..ample }, None, [1, 10, 30, 30], "processes"),
        ] {
            let (fit, limit) = resources.shards();
            let shards = [1, 12, 64, 192].map(|cpus| shards_for(cpus, cpus, quota).min(fit));
            assert_eq!(shards, expected, "{resources:?}");
            assert!(limit.ends_with(name), "{limit}");
        }
    }
}

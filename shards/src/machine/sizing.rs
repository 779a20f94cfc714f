//! How many shards the memory, the descriptors and the threads of this process have room for.
//!
//! A container often sees all CPUs of a large host, but gets little of anything else. `affinity.rs`
//! has the number that suits the CPUs.

use super::cgroup;
use super::probe::{
    DESCRIPTORS_OF_PROGRAM, DESCRIPTORS_OF_SHARD, Finding, Severity, resource_limit,
};
use crate::limits::SHED_GROWTH_PERCENT;

/// Bytes that an idle shard uses, at most.
const IDLE_SHARD_BYTES: u64 = 3 << 20;
/// Bytes of the memory budget for each shard, so that most of the budget remains for messages.
const SHARD_MEMORY_BYTES: u64 = 32 << 20;
/// Threads for each shard: its own, that of glommio, one that writes, and some that read.
const SHARD_THREADS: u64 = 8;
/// Threads of the program beside those of its shards.
const PROGRAM_THREADS: u64 = 16;

/// What to do if the system refuses a thread.
pub const THREADS_REMEDY: &str =
    "raise the limit on processes (ulimit -u, TasksMax=, docker run --pids-limit)";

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
        let descriptors = resource_limit(libc::RLIMIT_NOFILE).0.unwrap_or(u64::MAX);
        Self { budget_bytes, descriptors, threads: threads_max().unwrap_or(u64::MAX) }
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

    /// Returns a finding if so many shards would use much of the memory while they are idle. It is
    /// fatal if the server would refuse every new queue.
    pub fn check_memory(self, shards: usize) -> Option<Finding> {
        let idle_bytes = shards as u64 * IDLE_SHARD_BYTES;
        let percent = 100 * idle_bytes / self.budget_bytes.max(1);
        let (idle, budget) = (idle_bytes >> 20, self.budget_bytes >> 20);
        let fewer = (self.budget_bytes / SHARD_MEMORY_BYTES).max(1);
        (shards > 1 && percent >= SHED_GROWTH_PERCENT / 2).then(|| Finding {
            check: "memory of the shards",
            found: format!("{shards} idle shards use {idle} MiB of a budget of {budget} MiB"),
            wanted: format!("a budget of {} MiB for each", SHARD_MEMORY_BYTES >> 20),
            remedy: format!("start with --shards {fewer}, or give the server more memory"),
            severity: if percent < SHED_GROWTH_PERCENT {
                Severity::Advice
            } else {
                Severity::Fatal
            },
        })
    }

    /// Returns a finding if so many shards may not get all of their threads.
    pub fn check_threads(self, shards: usize) -> Option<Finding> {
        let wanted = threads_wanted(shards);
        (self.threads < wanted).then(|| Finding {
            check: "threads",
            found: format!("at most {}", self.threads),
            wanted: format!("{wanted} or more"),
            remedy: THREADS_REMEDY.to_owned(),
            severity: Severity::Advice,
        })
    }
}

/// Returns the most threads that this process may have; `None` without a limit.
pub(super) fn threads_max() -> Option<u64> {
    resource_limit(libc::RLIMIT_NPROC).0.into_iter().chain(cgroup::threads_max()).min()
}

/// Returns the threads of a busy server with so many shards.
pub(super) fn threads_wanted(shards: usize) -> u64 {
    PROGRAM_THREADS + shards as u64 * SHARD_THREADS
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

    #[test]
    fn shards_that_leave_no_memory_for_messages_are_refused() {
        for (budget_mib, shards, expected) in [
            (2, 1, None),
            (89, 11, None),
            (89, 12, Some(Severity::Advice)),
            (89, 24, Some(Severity::Fatal)),
            (2_048, 256, None),
        ] {
            let resources =
                Resources { budget_bytes: budget_mib << 20, descriptors: 0, threads: 0 };
            assert_eq!(resources.check_memory(shards).map(|it| it.severity), expected, "{shards}");
        }
    }
}

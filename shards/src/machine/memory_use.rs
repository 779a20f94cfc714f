//! The memory that this process uses, and the limits on it.

use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use super::cgroup;
use super::pages::page_bytes;
use super::probe::resource_limit;

/// Bytes to read from `/proc/self/statm`: enough for its seven numbers.
const STATM_BYTES: usize = 160;

/// The kernel's memory statistics of this process. The file stays open, so that reading costs one
/// system call.
#[derive(Debug)]
pub struct MemoryUse(Option<File>);

/// The memory usage of a process in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Private memory. Memory that is backed by files does not count, since it can be read again.
    pub private: u64,
    /// Address space in use or reserved, with or without memory.
    pub addresses: u64,
    /// The part of the address space for private data and stacks.
    pub data: u64,
}

impl MemoryUse {
    /// Opens the statistics. Without `/proc` the usage is always 0.
    pub fn open() -> Self {
        Self(File::open("/proc/self/statm").ok())
    }

    /// Returns the private memory in bytes.
    pub fn bytes(&self) -> u64 {
        self.usage().private
    }

    /// Returns the current usage.
    pub fn usage(&self) -> Usage {
        let mut text = [0; STATM_BYTES];
        let read = self.0.as_ref().and_then(|statm| statm.read_at(&mut text, 0).ok());
        let text = std::str::from_utf8(&text[..read.unwrap_or(0)]).unwrap_or_default();
        // The fields are numbers of pages: total, resident, resident and file-backed, code, 0, data
        // and stacks.
        let mut pages = [0; 6];
        for (pages, number) in pages.iter_mut().zip(text.split_whitespace()) {
            *pages = number.parse::<u64>().unwrap_or(0);
        }
        let [addresses, resident, of_files, _, _, data] =
            pages.map(|pages| pages * page_bytes() as u64);
        Usage { private: resident.saturating_sub(of_files), addresses, data }
    }
}

/// The most private memory that this process can have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limit {
    /// Bytes.
    pub bytes: u64,
    /// What limits it.
    pub by: LimitedBy,
}

/// The origin of a memory limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LimitedBy {
    /// The memory of the host.
    Host,
    /// The control group or one of its ancestors.
    ControlGroup,
    /// `RLIMIT_AS`.
    AddressSpace,
    /// `RLIMIT_DATA`.
    Data,
}

impl fmt::Display for LimitedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Host => "the memory of this host",
            Self::ControlGroup => "the control group",
            Self::AddressSpace => "the limit on address space (ulimit -v)",
            Self::Data => "the limit on data (ulimit -d)",
        })
    }
}

/// Returns the smallest limit on the private memory of a process with this usage; `None` if no
/// limit is known.
///
/// Limits on address space and data include reserved addresses: stacks, and the allocator's
/// reservation for each thread. So call this when all threads exist.
pub fn limit(usage: Usage) -> Option<Limit> {
    let (addresses, _) = resource_limit(libc::RLIMIT_AS);
    let (data, _) = resource_limit(libc::RLIMIT_DATA);
    tightest(usage, [host_bytes(), cgroup::memory_limit(), addresses, data])
}

/// Returns the memory of the host, or the limit of the control group if that is lower.
pub fn host_or_group_bytes() -> Option<u64> {
    host_bytes().into_iter().chain(cgroup::memory_limit()).min()
}

fn host_bytes() -> Option<u64> {
    let host = fs::read_to_string("/proc/meminfo").ok()?;
    let kib = host.strip_prefix("MemTotal:")?.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}

/// Returns the smallest of the limits of the host, its control groups, the address space and the
/// data.
fn tightest(usage: Usage, limits: [Option<u64>; 4]) -> Option<Limit> {
    let [host, group, addresses, data] = limits;
    let left = |limit: Option<u64>, counted: u64| {
        limit.map(|limit| limit.saturating_sub(counted.saturating_sub(usage.private)))
    };
    let limits = [
        (host, LimitedBy::Host),
        (group, LimitedBy::ControlGroup),
        (left(addresses, usage.addresses), LimitedBy::AddressSpace),
        (left(data, usage.data), LimitedBy::Data),
    ];
    let known = limits.into_iter().filter_map(|(bytes, by)| Some(Limit { bytes: bytes?, by }));
    known.min_by_key(|limit| limit.bytes)
}

/// Makes the allocator sparing with addresses if they are limited. Call this before threads are
/// started.
///
/// It then reserves no 128 MiB for each shard, so threads share one heap and may have to wait for
/// each other. Shards do not allocate for each message. And large segments get mappings of their
/// own: in the heap, small pieces would split their gaps, which count although they have no pages.
pub fn save_addresses() {
    #[cfg(target_env = "gnu")]
    {
        const MAPPED_FROM_BYTES: libc::c_int = 64 << 10;
        let [addresses, data] =
            [libc::RLIMIT_AS, libc::RLIMIT_DATA].map(|it| resource_limit(it).0.is_some());
        if addresses {
            // SAFETY: this sets a parameter of the allocator.
            unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
        }
        if addresses || data {
            // SAFETY: as above.
            unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_FROM_BYTES) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn memory_that_is_written_to_counts() {
        let account = MemoryUse::open();
        let grow = || {
            let before = account.bytes();
            let _written = std::hint::black_box(vec![1_u8; 64 << 20]);
            Some(account.usage()).filter(|it| before > 0 && it.private >= before + 60 * MIB)
        };
        // Without nextest, other tests free memory of this process meanwhile.
        let after = (0..20).find_map(|_| grow()).expect("the written memory is counted");
        assert!(after.addresses > after.data && after.data >= 60 * MIB, "{after:?}");
        let limit = limit(after).expect("every host has an amount of memory");
        assert!(limit.bytes > after.private, "{limit:?}");
    }

    #[test]
    fn the_tightest_limit_counts_less_what_is_only_reserved() {
        let usage = Usage { private: 20 * MIB, addresses: 320 * MIB, data: 50 * MIB };
        let (host, group) = (Some(8192 * MIB), Some(512 * MIB));
        for (limits, expected) in [
            ([None; 4], None),
            ([host, None, None, None], Some((8192, LimitedBy::Host))),
            ([host, group, None, None], Some((512, LimitedBy::ControlGroup))),
            ([host, group, Some(800 * MIB), None], Some((500, LimitedBy::AddressSpace))),
            ([host, group, Some(900 * MIB), None], Some((512, LimitedBy::ControlGroup))),
            ([host, group, None, Some(430 * MIB)], Some((400, LimitedBy::Data))),
            ([host, None, Some(100 * MIB), None], Some((0, LimitedBy::AddressSpace))),
        ] {
            let found = tightest(usage, limits).map(|limit| (limit.bytes / MIB, limit.by));
            assert_eq!(found, expected, "{limits:?}");
        }
    }
}

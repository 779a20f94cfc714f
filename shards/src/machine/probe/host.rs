//! Properties of the host that the checks need.

use super::{Finding, Severity};
use crate::machine::sizing;
use std::ffi::CStr;
use std::fs;

/// With `CAP_IPC_LOCK` the limit on locked memory does not apply.
const CAP_IPC_LOCK: u32 = 14;
/// With `CAP_SYS_ADMIN` io_uring works also if `kernel.io_uring_disabled` is 1.
const CAP_SYS_ADMIN: u32 = 21;

/// Properties of the host. If one cannot be read, it has the value of a host without restrictions.
#[derive(Clone, Debug, Default)]
pub struct Host {
    /// The kernel's release, as `uname -r` prints it.
    pub release: String,
    /// The kernel's banner, from `/proc/version` or as `uname -v` prints it.
    pub banner: String,
    /// The sysctl `kernel.io_uring_disabled`; kernels before 6.6 have none.
    pub io_uring_disabled: u32,
    /// Whether this thread has a seccomp filter.
    pub is_filtered: bool,
    /// The effective capabilities, as bits.
    pub capabilities: u64,
    /// Whether capabilities apply to the whole host, and not only to a user namespace.
    pub in_initial_namespace: bool,
    /// `RLIMIT_MEMLOCK` in bytes; `None` for no limit.
    pub memlock_bytes: Option<u64>,
    /// `RLIMIT_NOFILE`: the current limit, and the highest one that the process may set.
    pub descriptors: (u64, u64),
    /// The most threads of this process; `None` for no limit.
    pub threads_max: Option<u64>,
}

impl Host {
    /// Reads the properties for the calling thread.
    pub fn read() -> Self {
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let status = text("/proc/thread-self/status");
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.unwrap_or_default().trim().to_owned()
        };
        // Sandboxes such as `ProcSubset=pid` of systemd hide these files.
        let kernel = rustix::system::uname();
        let text_or = |path: &str, named: &CStr| match text(path) {
            text if text.is_empty() => named.to_string_lossy().into_owned(),
            text => text,
        };
        let (memlock, _) = limit(libc::RLIMIT_MEMLOCK);
        let (descriptors, descriptors_max) = limit(libc::RLIMIT_NOFILE);
        Self {
            release: text_or("/proc/sys/kernel/osrelease", kernel.release()),
            banner: text_or("/proc/version", kernel.version()),
            io_uring_disabled: text("/proc/sys/kernel/io_uring_disabled").parse().unwrap_or(0),
            is_filtered: field("Seccomp:") == "2",
            capabilities: u64::from_str_radix(&field("CapEff:"), 16).unwrap_or(0),
            in_initial_namespace: is_identity(&text("/proc/self/uid_map")),
            memlock_bytes: memlock,
            descriptors: (descriptors.unwrap_or(u64::MAX), descriptors_max.unwrap_or(u64::MAX)),
            threads_max: sizing::threads_max(),
        }
    }

    /// Returns true if the limit on locked memory does not apply.
    pub fn may_lock(&self) -> bool {
        self.in_initial_namespace && self.capabilities & 1 << CAP_IPC_LOCK != 0
    }

    /// Returns true if `kernel.io_uring_disabled` = 1 does not apply.
    pub fn is_administrator(&self) -> bool {
        self.in_initial_namespace && self.capabilities & 1 << CAP_SYS_ADMIN != 0
    }

    /// Returns true if this is gVisor. Since 2026 its release contains the name (`4.19.0-gvisor`).
    /// Earlier versions report the release of an old kernel and a banner with a fixed date.
    pub fn is_gvisor(&self) -> bool {
        self.release.contains("gvisor") || self.banner.contains("Sun Jan 10 15:06:54 PST 2016")
    }

    /// Returns true if this is the Windows Subsystem for Linux.
    pub fn is_wsl(&self) -> bool {
        self.release.to_ascii_lowercase().contains("microsoft")
    }

    /// Findings about the kind of host and the processor.
    pub fn advice(&self) -> impl Iterator<Item = Finding> {
        self.wsl().into_iter().chain(processor(std::env::consts::ARCH))
    }

    fn wsl(&self) -> Option<Finding> {
        self.is_wsl().then(|| {
            let found = Finding::good("kind of host", "WSL", "Linux on hardware or in a VM");
            let remedy = "it works for trying out; timers and network are those of a guest of \
                          Windows, and its kernel is updated by `wsl --update`";
            found.but(Severity::Advice, remedy)
        })
    }
}

/// Returns a finding if the program was not tested on this processor.
pub fn processor(name: &str) -> Option<Finding> {
    (!["x86_64", "aarch64"].contains(&name)).then(|| {
        let remedy = "Ringway supports x86-64 and ARM64; use such a host for work that matters";
        Finding::good("processor", name, "x86_64 or aarch64").but(Severity::Advice, remedy)
    })
}

/// Returns true if this map of user ids belongs to the initial namespace.
fn is_identity(map: &str) -> bool {
    map.is_empty() || map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Returns the soft and the hard value of a resource limit; `None` for no limit.
pub fn limit(resource: libc::__rlimit_resource_t) -> (Option<u64>, Option<u64>) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is valid for one rlimit, which the kernel only writes.
    let result = unsafe { libc::getrlimit(resource, &raw mut limit) };
    assert_eq!(result, 0, "getrlimit fails only for resources that do not exist");
    let bounded = |value| (value != libc::RLIM_INFINITY).then_some(value);
    (bounded(limit.rlim_cur), bounded(limit.rlim_max))
}

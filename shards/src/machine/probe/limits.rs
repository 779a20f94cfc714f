//! The limits on locked memory and file descriptors: what fits into them, and raising them.

use super::host::{Host, limit};
use super::kernel;
use super::{Finding, ProbeOptions, Severity};
use crate::machine::executor::EXECUTOR_MEMLOCK_BYTES;
use crate::machine::linux::LinuxConfig;
use crate::machine::pages::page_bytes;
use crate::machine::sizing::threads_wanted;
use std::io;

/// glommio requires at least this limit to start an executor.
const EXECUTOR_MEMLOCK_MIN_BYTES: u64 = 512 << 10;
/// Descriptors of a shard in addition to its connections: rings, eventfds, listeners, and those of
/// glommio.
pub const DESCRIPTORS_OF_SHARD: u64 = 16;
/// Descriptors of the program in addition to its shards: standard streams, the admin port, and
/// files that are open briefly.
pub const DESCRIPTORS_OF_PROGRAM: u64 = 64;

/// Submission entries to which a ring may shrink. A turn needs more only if it cancels much.
const SUBMISSION_ENTRIES_MIN: u32 = 64;

/// What shards with io_uring can have within the limits on locked memory and threads. They give up
/// glommio first, which the server does not miss, and then use smaller rings.
#[derive(Clone, Debug)]
pub struct Fit {
    pub world: LinuxConfig,
    pub has_glommio: bool,
    /// The locked memory of the rings, in bytes; 0 where they do not count.
    needed_bytes: u64,
}

impl Fit {
    /// For shards that the calling thread starts.
    pub fn here(shards: usize, world: &LinuxConfig) -> Self {
        Self::on(&Host::read(), shards, world)
    }

    pub(super) fn on(host: &Host, shards: usize, world: &LinuxConfig) -> Self {
        let stated = host.memlock_bytes.unwrap_or(u64::MAX);
        let limit = if host.may_lock() { u64::MAX } else { stated };
        let rings_count = !host.may_lock()
            && kernel::version(host).is_none_or(|it| kernel::RINGS_ARE_LOCKED.contains(it));
        let needed = |world: &_| if rings_count { rings_bytes(shards, world) } else { 0 };
        // On each executor glommio has three rings of up to four pages.
        let of_executor = EXECUTOR_MEMLOCK_BYTES + if rings_count { 12 * page_bytes() } else { 0 };
        let has_glommio = stated >= EXECUTOR_MEMLOCK_MIN_BYTES
            && needed(world) + (shards * of_executor) as u64 <= limit
            && host.threads_max.is_none_or(|most| threads_wanted(shards) <= most);
        let mut world = world.clone();
        // Half of the limit remains for a standby, and for other processes of the user.
        while needed(&world) > limit / 2 && world.submission_entries > SUBMISSION_ENTRIES_MIN {
            world.submission_entries /= 2;
            world.completion_entries /= 2;
        }
        Self { needed_bytes: needed(&world), world, has_glommio }
    }
}

/// Returns the locked memory that rings of the full size need where they count, in bytes.
pub fn needed_memlock_bytes(options: &ProbeOptions) -> u64 {
    rings_bytes(options.shards, &options.world)
}

/// Includes the ring of the probe, which the kernel may free later.
fn rings_bytes(shards: usize, world: &LinuxConfig) -> u64 {
    (shards as u64 + 1) * ring_bytes(world, page_bytes() as u64)
}

const fn ring_bytes(world: &LinuxConfig, page_bytes: u64) -> u64 {
    let submissions = world.submission_entries as u64;
    // An entry has 64 bytes, a completion 16, an element of the index array 4, and the head about
    // 320.
    let rings = world.completion_entries as u64 * 16 + submissions * 4 + 320;
    (submissions * 64).next_multiple_of(page_bytes)
        + rings.next_multiple_of(page_bytes)
        + (world.small_buffers as u64 * 16).next_multiple_of(page_bytes)
        + (world.large_buffers as u64 * 16).next_multiple_of(page_bytes)
}

/// Returns the finding about locked memory.
pub fn memlock(options: &ProbeOptions, host: &Host) -> Finding {
    let needed = Fit::on(host, options.shards, &options.world).needed_bytes;
    let kib = needed.div_ceil(1024);
    let wanted = match needed {
        0 => "any limit".to_owned(),
        _ => format!("{kib} KiB for {} shards", options.shards),
    };
    let Some(limit) = host.memlock_bytes else {
        return Finding::good("locked memory", "no limit", wanted);
    };
    let finding = Finding::good("locked memory", format!("{} KiB", limit / 1024), wanted);
    if limit >= needed {
        return finding;
    }
    let remedy = format!(
        "raise it (ulimit -l {kib}, LimitMEMLOCK={kib}K, docker run --ulimit memlock={needed}), or \
         start fewer shards"
    );
    finding.but(Severity::Fatal, remedy)
}

/// Returns the finding about file descriptors.
pub fn descriptors(options: &ProbeOptions, host: &Host) -> Finding {
    let (limit, limit_max) = host.descriptors;
    let to_start = DESCRIPTORS_OF_PROGRAM + options.shards as u64 * DESCRIPTORS_OF_SHARD;
    let needed = to_start + options.connections as u64;
    let wanted = format!("{needed} for {} connections", options.connections);
    let finding = Finding::good("open files", format!("at most {limit_max}"), wanted);
    let remedy = format!("raise it (ulimit -n {needed}, LimitNOFILE={needed})");
    if limit_max < to_start {
        let fewer = if options.shards > 1 { ", or start fewer --shards" } else { "" };
        let wanted = format!("{to_start} to start, and {}", finding.wanted);
        return Finding { wanted, ..finding }.but(Severity::Fatal, remedy + fewer);
    }
    if limit_max < needed {
        let fitting = (limit_max - to_start).max(1);
        let remedy = format!("connections beyond {fitting} are refused; {remedy}");
        return finding.but(Severity::Advice, remedy);
    }
    if limit >= needed {
        return Finding { found: format!("at most {limit}"), ..finding };
    }
    Finding { found: format!("{limit}, which the start raises to {limit_max}"), ..finding }
}

/// Returns the number of connections that the current limit on open files allows for this number of
/// shards.
pub fn connections_that_fit(shards: usize) -> usize {
    let (descriptors, _) = limit(libc::RLIMIT_NOFILE);
    let ours = DESCRIPTORS_OF_PROGRAM + shards as u64 * DESCRIPTORS_OF_SHARD;
    descriptors.map_or(usize::MAX, |descriptors| descriptors.saturating_sub(ours) as usize)
}

/// Raises the limit on open files to the highest one that the process may set, and returns it.
///
/// # Errors
/// When the operating system refuses, which is not expected for an ordinary process.
pub fn raise_descriptor_limit() -> io::Result<u64> {
    raise(libc::RLIMIT_NOFILE)
}

/// Raises the soft limits on open files, locked memory and processes to the hard ones. A limit that
/// cannot be raised stays, and the shards adapt to it.
pub fn raise_limits() {
    for resource in [libc::RLIMIT_NOFILE, libc::RLIMIT_MEMLOCK, libc::RLIMIT_NPROC] {
        if let Err(error) = raise(resource) {
            log::info!("cannot raise resource limit {resource}: {error}");
        }
    }
}

fn raise(resource: libc::__rlimit_resource_t) -> io::Result<u64> {
    let (_, maximum) = limit(resource);
    let maximum = maximum.unwrap_or(libc::RLIM_INFINITY);
    let raised = libc::rlimit { rlim_cur: maximum, rlim_max: maximum };
    // SAFETY: the pointer is valid for one rlimit, which the kernel only reads.
    if unsafe { libc::setrlimit(resource, &raw const raised) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(maximum)
}

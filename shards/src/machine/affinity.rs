//! The CPUs that this process may use, the order in which shards take them, and the parser of
//! `--cpus`.
//!
//! Fixed CPU numbers fail under a cpuset, so everything starts from the allowed set. Shards take
//! one CPU of each physical core before the second thread of any core, and stay on the first NUMA
//! node while it has free CPUs. A host that hides its topology counts as one node of
//! single-threaded cores.

use ringway_protocol::limits::SHARDS_MAX;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use thiserror::Error;

/// The number of CPUs for which Linux can be built (`NR_CPUS`).
const CPUS_MAX: usize = 8192;

const CPU_DIRECTORY: &str = "/sys/devices/system/cpu";

/// Why a list of CPUs is invalid, and what helps.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct CpuListError(String);

const EXAMPLE: &str = "write numbers and ranges, like 0-3,6";

/// Whether the shards of this process are pinned to their CPUs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Pinning {
    /// A shard does not start without its CPU.
    #[default]
    Required,
    /// A shard runs on any CPU if the process has lost its own.
    Preferred,
    /// The kernel places the shards.
    Off,
}

static PINNING: OnceLock<Pinning> = OnceLock::new();

impl Pinning {
    /// Makes this the choice for all shards that start from now on. Only the first call counts.
    pub fn choose(self) {
        PINNING.get_or_init(|| self);
    }

    /// Returns the choice of this process.
    pub fn chosen() -> Self {
        PINNING.get().copied().unwrap_or_default()
    }
}

/// Returns the CPUs on which the calling thread may run, ascending: the online ones that cpusets
/// and `taskset` allow.
///
/// # Errors
/// When the kernel does not report them.
pub fn allowed_cpus() -> io::Result<Vec<usize>> {
    let mut mask = [0u64; CPUS_MAX / u64::BITS as usize];
    // SAFETY: the kernel writes at most the given number of bytes, which is the mask's size. This
    // uses the raw system call, because the C library's mask ends at CPU 1023.
    let written = unsafe {
        libc::syscall(libc::SYS_sched_getaffinity, 0, size_of_val(&mask), mask.as_mut_ptr())
    };
    if written < 0 {
        return Err(io::Error::last_os_error());
    }
    let is_set = |cpu: &usize| mask[cpu / 64] >> (cpu % 64) & 1 == 1;
    Ok((0..CPUS_MAX).filter(is_set).collect())
}

/// Returns the [allowed](allowed_cpus) CPUs if they include the `wanted` ones, and otherwise all to
/// which a thread can be pinned. A process does not start on isolated CPUs, but may move there.
///
/// # Errors
/// When the kernel does not report them.
pub fn usable_cpus(wanted: &[usize]) -> io::Result<Vec<usize>> {
    let allowed = allowed_cpus()?;
    if wanted.iter().all(|cpu| allowed.contains(cpu)) {
        return Ok(allowed);
    }
    // The kernel limits the mask to the online CPUs of the cpuset.
    let ask = || set_mask(&[u64::MAX; CPUS_MAX / u64::BITS as usize]).and_then(|()| allowed_cpus());
    let thread = std::thread::Builder::new().spawn(ask).ok();
    Ok(thread.and_then(|thread| thread.join().ok()?.ok()).unwrap_or(allowed))
}

/// Pins the calling thread to one CPU. Threads that it starts later inherit this.
///
/// # Errors
/// When the CPU is outside the allowed set or does not exist.
pub fn pin_this_thread(cpu: usize) -> io::Result<()> {
    if cpu < libc::CPU_SETSIZE as usize {
        let is_pinned = core_affinity::set_for_current(core_affinity::CoreId { id: cpu });
        return if is_pinned { Ok(()) } else { Err(io::Error::last_os_error()) };
    }
    // The mask of `core_affinity` is that of the C library, which ends at CPU 1023.
    let mut mask = [0u64; CPUS_MAX / u64::BITS as usize];
    if let Some(word) = mask.get_mut(cpu / 64) {
        *word = 1 << (cpu % 64);
    }
    set_mask(&mask)
}

fn set_mask(mask: &[u64]) -> io::Result<()> {
    // SAFETY: the kernel reads the given number of bytes, which is the mask's size; an empty mask
    // is refused with EINVAL.
    let result =
        unsafe { libc::syscall(libc::SYS_sched_setaffinity, 0, size_of_val(mask), mask.as_ptr()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Parses a list such as `0-3,6` and keeps its order. A CPU that is listed twice is an error.
///
/// # Errors
/// See [`CpuListError`].
pub fn parse_cpu_list(list: &str) -> Result<Vec<usize>, CpuListError> {
    let invalid = |why| Err(CpuListError(why));
    let mut cpus = Vec::new();
    for entry in list.split(',').map(str::trim) {
        if entry.is_empty() {
            return invalid(format!("empty entry in the CPU list '{list}'; {EXAMPLE}"));
        }
        let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
        let (first, last) = (parse_cpu(first, entry)?, parse_cpu(last, entry)?);
        if last < first {
            return invalid(format!(
                "the range {first}-{last} runs backwards; write {last}-{first}"
            ));
        }
        for cpu in first..=last {
            if cpus.contains(&cpu) {
                let why = format!("CPU {cpu} is in the list twice; each CPU takes its shards once");
                return invalid(why);
            }
            cpus.push(cpu);
        }
    }
    Ok(cpus)
}

fn parse_cpu(number: &str, entry: &str) -> Result<usize, CpuListError> {
    let number = number.trim();
    // `parse` would accept a plus sign, and an empty text needs the same error.
    if number.is_empty() || !number.bytes().all(|byte| byte.is_ascii_digit()) {
        let why = format!("'{entry}' is not a CPU or a range of CPUs; {EXAMPLE}");
        return Err(CpuListError(why));
    }
    let cpu = number.parse().unwrap_or(usize::MAX);
    if cpu < CPUS_MAX {
        return Ok(cpu);
    }
    let why = format!("CPU {cpu} does not exist; Linux counts to {} at most", CPUS_MAX - 1);
    Err(CpuListError(why))
}

/// Returns the CPUs of `--cpus LIST` in their order, if all of them are allowed.
///
/// # Errors
/// See [`CpuListError`].
pub fn choose_cpus(list: &str, allowed: &[usize]) -> Result<Vec<usize>, CpuListError> {
    let cpus = parse_cpu_list(list)?;
    match cpus.iter().find(|cpu| !allowed.contains(cpu)) {
        Some(cpu) => Err(CpuListError(format!(
            "CPU {cpu} is not allowed for this process; allowed: {} (taskset, cpuset)",
            format_cpu_list(allowed)
        ))),
        None => Ok(cpus),
    }
}

/// Formats ascending CPUs as a list such as `0-3,6`.
pub fn format_cpu_list(cpus: &[usize]) -> String {
    let mut entries = Vec::new();
    for run in cpus.chunk_by(|left, right| left + 1 == *right) {
        match run {
            [] => {}
            [cpu] => entries.push(cpu.to_string()),
            [first, .., last] => entries.push(format!("{first}-{last}")),
        }
    }
    entries.join(",")
}

/// CPUs of a host that the default number of shards leaves free, for clients and for the kernel's
/// network stack. A shard that shares its CPU with a busy program costs more than one shard less.
const CPUS_LEFT: usize = 2;

/// Returns the default number of shards for a process that may use these CPUs, limited by a CPU
/// quota.
pub fn shards_by_default(allowed: &[usize]) -> usize {
    let online = fs::read_to_string(format!("{CPU_DIRECTORY}/online")).ok();
    let online = online.and_then(|list| parse_cpu_list(list.trim()).ok()).unwrap_or_default();
    shards_for(allowed.len(), online.len(), super::cgroup::cpu_quota())
}

/// Returns the default number of shards. CPUs of the host that this process may not use count as
/// free for clients.
pub(super) fn shards_for(allowed: usize, online: usize, quota: Option<f64>) -> usize {
    let left = CPUS_LEFT.saturating_sub(online.saturating_sub(allowed));
    let paid = quota.map_or(usize::MAX, |cpus| cpus as usize);
    allowed.saturating_sub(left).min(paid).clamp(1, SHARDS_MAX)
}

/// Returns the given CPUs in the order in which shards take them: one of each physical core first,
/// and one NUMA node after the other.
pub fn order_for_shards(cpus: &[usize]) -> Vec<usize> {
    order_by_topology(cpus, thread_siblings, numa_node)
}

fn order_by_topology(
    cpus: &[usize],
    siblings: impl Fn(usize) -> Option<Vec<usize>>,
    node: impl Fn(usize) -> Option<usize>,
) -> Vec<usize> {
    let mut ascending = cpus.to_vec();
    ascending.sort_unstable();
    let mut threads_taken = HashMap::<usize, usize>::new();
    let mut keyed = Vec::with_capacity(cpus.len());
    for cpu in ascending {
        // The lowest thread identifies a core, whether it is allowed or not.
        let core = siblings(cpu).and_then(|threads| threads.into_iter().min()).unwrap_or(cpu);
        let rank = threads_taken.entry(core).or_default();
        keyed.push((*rank, node(cpu).unwrap_or(0), cpu));
        *rank += 1;
    }
    keyed.sort_unstable();
    keyed.into_iter().map(|(_, _, cpu)| cpu).collect()
}

fn thread_siblings(cpu: usize) -> Option<Vec<usize>> {
    let file = format!("{CPU_DIRECTORY}/cpu{cpu}/topology/thread_siblings_list");
    parse_cpu_list(fs::read_to_string(file).ok()?.trim()).ok()
}

/// Returns the NUMA node of a CPU; `None` if the host does not report it.
pub fn numa_node(cpu: usize) -> Option<usize> {
    node_in(&Path::new(CPU_DIRECTORY).join(format!("cpu{cpu}")))
}

/// Returns the NUMA node of the CPU with this directory, which contains a link named `node` and the
/// node's number.
fn node_in(directory: &Path) -> Option<usize> {
    let names = fs::read_dir(directory).ok()?.flatten().map(|entry| entry.file_name());
    names.into_iter().find_map(|name| name.to_str()?.strip_prefix("node")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_lists_as_text() {
        for (list, expected) in [
            ("0", "[0]"),
            ("0-3,6", "[0, 1, 2, 3, 6]"),
            (" 6 , 0-1 ", "[6, 0, 1]"),
            ("5-5", "[5]"),
            ("8191", "[8191]"),
            ("", "empty entry in the CPU list ''; write numbers and ranges, like 0-3,6"),
            ("1,,2", "empty entry in the CPU list '1,,2'; write numbers and ranges, like 0-3,6"),
            ("1,", "empty entry in the CPU list '1,'; write numbers and ranges, like 0-3,6"),
            ("a", "'a' is not a CPU or a range of CPUs; write numbers and ranges, like 0-3,6"),
            ("-1", "'-1' is not a CPU or a range of CPUs; write numbers and ranges, like 0-3,6"),
            ("+1", "'+1' is not a CPU or a range of CPUs; write numbers and ranges, like 0-3,6"),
            ("1-", "'1-' is not a CPU or a range of CPUs; write numbers and ranges, like 0-3,6"),
            (
                "1-2-3",
                "'1-2-3' is not a CPU or a range of CPUs; write numbers and ranges, like 0-3,6",
            ),
            ("3-1", "the range 3-1 runs backwards; write 1-3"),
            ("0-9999", "CPU 9999 does not exist; Linux counts to 8191 at most"),
            ("8192", "CPU 8192 does not exist; Linux counts to 8191 at most"),
            ("0-2,1", "CPU 1 is in the list twice; each CPU takes its shards once"),
        ] {
            let found = match parse_cpu_list(list) {
                Ok(cpus) => format!("{cpus:?}"),
                Err(error) => error.to_string(),
            };
            assert_eq!(found, expected, "for '{list}'");
        }
        let absurd = parse_cpu_list("0-99999999999999999999").expect_err("no host is so large");
        assert!(absurd.to_string().contains("does not exist"), "{absurd}");
    }

    #[test]
    fn a_chosen_cpu_must_be_allowed() {
        assert_eq!(choose_cpus("3,1", &[1, 2, 3]), Ok(vec![3, 1]));
        let error = choose_cpus("1,4", &[0, 1, 2, 6]).expect_err("4 is not allowed");
        let text = "CPU 4 is not allowed for this process; allowed: 0-2,6 (taskset, cpuset)";
        assert_eq!(error.to_string(), text);
    }

    #[test]
    fn lists_are_written_as_they_are_read() {
        for list in ["", "0", "0-1", "0-3,6", "1,3,5-7"] {
            let cpus = if list.is_empty() { Ok(vec![]) } else { parse_cpu_list(list) };
            assert_eq!(format_cpu_list(&cpus.expect("a valid list")), list);
        }
    }

    /// Each case contains: allowed CPUs | sibling lists | CPUs of node 1 | expected order.
    #[test]
    fn one_cpu_per_core_and_one_node_first() {
        for case in [
            "0-3  |            |     | 0,1,2,3", // topology hidden: every CPU a core
            "0-3  | 0-1 2-3    |     | 0,2,1,3", // neighbours are siblings
            "0-3  | 0,2 1,3    |     | 0,1,2,3", // halves are siblings
            "1-3  | 0-1 2-3    |     | 1,2,3",   // a cpuset took CPU 0
            "1,3,5| 0,1 2,3 4,5|     | 1,3,5",   // a cpuset of second threads
            "0-7  | 0,4 1,5 2,6 3,7 | 1,3,5,7 | 0,2,1,3,4,6,5,7", // nodes interleaved
            "0-3  | 0-1 2-3    | 2,3 | 0,2,1,3", // a core of the next node beats a sibling
            "3,1,2| 0-1 2-3    |     | 1,2,3",   // the order given does not matter
        ] {
            let [cpus, cores, node_one, expected] =
                case.split('|').map(str::trim).collect::<Vec<_>>()[..]
            else {
                panic!("four columns in '{case}'");
            };
            let list = |text| parse_cpu_list(text).expect("a valid list");
            let cores = cores.split_whitespace().map(list).collect::<Vec<_>>();
            let node_one = if node_one.is_empty() { vec![] } else { list(node_one) };
            let siblings = |cpu| cores.iter().find(|core| core.contains(&cpu)).cloned();
            let node = |cpu| node_one.contains(&cpu).then_some(1);
            assert_eq!(order_by_topology(&list(cpus), siblings, node), list(expected), "{case}");
        }
    }

    #[test]
    fn small_hosts_keep_cpus_for_clients() {
        // The allowed CPUs, those of the host, a quota, and the expected number of shards.
        for (allowed, online, quota, shards) in [
            (1, 1, None, 1),
            (2, 2, None, 1),
            (3, 3, None, 1),
            (4, 4, None, 2),
            (8, 8, None, 6),
            (512, 512, None, SHARDS_MAX),
            // A cpuset: clients run on the other CPUs.
            (2, 3, None, 1),
            (2, 4, None, 2),
            (4, 64, None, 4),
            // A host that does not report its CPUs.
            (4, 0, None, 2),
            (8, 8, Some(2.5), 2),
            (8, 8, Some(0.5), 1),
        ] {
            assert_eq!(
                shards_for(allowed, online, quota),
                shards,
                "{allowed} of {online}, {quota:?}"
            );
        }
    }

    #[test]
    fn the_node_is_read_from_the_directory() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(node_in(directory.path()), None);
        for name in ["cache", "node_of_something", "topology", "node12"] {
            fs::create_dir(directory.path().join(name)).expect("a new directory");
        }
        assert_eq!(node_in(directory.path()), Some(12));
        assert_eq!(node_in(&directory.path().join("absent")), None);
    }

    #[test]
    fn this_host_orders_exactly_its_allowed_cpus() {
        let allowed = allowed_cpus().expect("Linux says");
        assert!(!allowed.is_empty());
        let mut ordered = order_for_shards(&allowed);
        ordered.sort_unstable();
        assert_eq!(ordered, allowed);
    }

    #[test]
    fn a_thread_pinned_to_one_cpu_is_allowed_that_one() {
        let cpu = *allowed_cpus().expect("Linux says").last().expect("one at least");
        let seen = std::thread::spawn(move || {
            pin_this_thread(cpu).expect("an allowed CPU");
            allowed_cpus().expect("Linux says")
        });
        assert_eq!(seen.join().expect("the thread returns"), [cpu]);
        for absent in [CPUS_MAX - 1, CPUS_MAX, usize::MAX] {
            assert!(pin_this_thread(absent).is_err(), "pinned to CPU {absent}");
        }
    }
}

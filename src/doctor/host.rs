//! What the host says about itself in `/proc` and `/sys`.
//!
//! Each check takes the way it reads files, so that a test can be any host.

use std::fs;

use ringway_shards::limits::{MEMORY_BYTES_MIN, MEMORY_PERCENT};
use ringway_shards::machine::memory_use::{self, Limit, MemoryUse};
use ringway_shards::machine::probe::{Finding, Severity};
use ringway_shards::machine::{affinity, cgroup};

/// Connections that may wait to be accepted before the kernel drops them.
const BACKLOG_WANTED: u64 = 4096;
/// Clocks that are read without entering the kernel.
const FAST_CLOCKS: [&str; 4] =
    ["tsc", "kvm-clock", "hyperv_clocksource_tsc_page", "arch_sys_counter"];

/// The text of a file of the host, trimmed; `None` where it does not exist or may not be read.
pub fn read(path: &str) -> Option<String> {
    fs::read_to_string(path).ok().map(|text| text.trim().to_owned())
}

type Read<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Every check of the host, in the order in which they matter.
pub fn findings(read: Read<'_>) -> Vec<Finding> {
    let cpus = affinity::allowed_cpus().unwrap_or_default();
    vec![
        allowed(&cpus),
        quota(cgroup::cpu_quota()),
        memory(memory_use::limit(MemoryUse::open().usage())),
        clock(read),
        huge_pages(read),
        backlog(read),
    ]
}

/// A finding whose remedy counts only if it is not good.
pub fn finding(
    check: &'static str,
    found: impl ToString,
    wanted: &str,
    is_good: bool,
    remedy: &str,
) -> Finding {
    let (severity, remedy) =
        if is_good { (Severity::Good, "") } else { (Severity::Advice, remedy) };
    let (found, wanted, remedy) = (found.to_string(), wanted.to_owned(), remedy.to_owned());
    Finding { check, found, wanted, remedy, severity }
}

fn allowed(cpus: &[usize]) -> Finding {
    let found = format!("{} ({})", cpus.len(), affinity::format_cpu_list(cpus));
    let remedy = "give the process more CPUs: taskset, cpuset, or the container's CPU set";
    finding("CPUs allowed", found, "2 or more", cpus.len() >= 2, remedy)
}

fn quota(cpus: Option<f64>) -> Finding {
    let found = cpus.map_or("none".to_owned(), |cpus| format!("{cpus} CPUs"));
    let remedy = "give whole CPUs with a cpuset instead: under a quota no shard spins";
    finding("CPU quota", found, "none", cpus.is_none(), remedy)
}

fn memory(limit: Option<Limit>) -> Finding {
    let wanted_mib = (100 * MEMORY_BYTES_MIN).div_ceil(MEMORY_PERCENT) >> 20;
    let wanted = format!("{wanted_mib} MiB or more");
    let Some(Limit { bytes, by }) = limit else {
        return finding("memory", "not readable", &wanted, true, "");
    };
    let enough = bytes >> 20 >= wanted_mib;
    let remedy = "raise that limit: with less memory, puts are refused early";
    finding("memory", format!("{} MiB ({by})", bytes >> 20), &wanted, enough, remedy)
}

fn clock(read: Read<'_>) -> Finding {
    let found = read("/sys/devices/system/clocksource/clocksource0/current_clocksource");
    let found = found.unwrap_or_else(|| "not readable".to_owned());
    let fast = FAST_CLOCKS.contains(&found.as_str()) || found == "not readable";
    let remedy = "boot with clocksource=tsc; this clock costs a system call each turn";
    finding("clock source", found, "tsc or the hypervisor's", fast, remedy)
}

fn huge_pages(read: Read<'_>) -> Finding {
    let text = read("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default();
    let chosen = text.split(['[', ']']).nth(1).unwrap_or("not readable").to_owned();
    let is_on = chosen != "never";
    let remedy = "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled";
    finding("huge pages", chosen, "madvise or always", is_on, remedy)
}

fn backlog(read: Read<'_>) -> Finding {
    let found = read("/proc/sys/net/core/somaxconn").and_then(|text| text.parse::<u64>().ok());
    let enough = found.is_none_or(|found| found >= BACKLOG_WANTED);
    let found = found.map_or("not readable".to_owned(), |found| found.to_string());
    let wanted = format!("{BACKLOG_WANTED} or more");
    let remedy = format!("sysctl net.core.somaxconn={BACKLOG_WANTED}");
    finding("accept backlog", found, &wanted, enough, &remedy)
}

#[cfg(test)]
mod tests {
    use ringway_shards::machine::memory_use::LimitedBy;

    use super::*;

    /// A host whose files are these pairs of path and text.
    fn host<'a>(files: &'a [(&'a str, &'a str)]) -> impl Fn(&str) -> Option<String> + 'a {
        |path| files.iter().find(|(name, _)| path == *name).map(|(_, text)| (*text).to_owned())
    }

    #[test]
    fn a_host_that_hides_its_files_is_not_blamed() {
        let nothing = host(&[]);
        for finding in [clock(&nothing), huge_pages(&nothing), backlog(&nothing)] {
            assert_eq!(finding.severity, Severity::Good, "{finding:?}");
        }
    }

    #[test]
    fn what_is_slow_comes_with_its_remedy() {
        let slow = host(&[
            ("/sys/devices/system/clocksource/clocksource0/current_clocksource", "hpet"),
            ("/sys/kernel/mm/transparent_hugepage/enabled", "always madvise [never]"),
            ("/proc/sys/net/core/somaxconn", "128"),
        ]);
        let findings = [clock(&slow), huge_pages(&slow), backlog(&slow)];
        let found: Vec<_> = findings.iter().map(|finding| finding.found.as_str()).collect();
        assert_eq!(found, ["hpet", "never", "128"]);
        for finding in findings {
            assert!(
                finding.severity == Severity::Advice && !finding.remedy.is_empty(),
                "{finding:?}"
            );
        }
        assert_eq!(allowed(&[3]).severity, Severity::Advice);
        assert_eq!(quota(Some(1.5)).found, "1.5 CPUs");
        let small = memory(Some(Limit { bytes: 50 << 20, by: LimitedBy::ControlGroup }));
        assert_eq!(
            (&*small.found, small.severity),
            ("50 MiB (the control group)", Severity::Advice)
        );
    }

    #[test]
    fn what_is_well_has_no_remedy() {
        let well = host(&[
            ("/sys/devices/system/clocksource/clocksource0/current_clocksource", "kvm-clock"),
            ("/sys/kernel/mm/transparent_hugepage/enabled", "always [madvise] never"),
            ("/proc/sys/net/core/somaxconn", "4096"),
        ]);
        for finding in [clock(&well), huge_pages(&well), backlog(&well)] {
            assert!(finding.severity == Severity::Good && finding.remedy.is_empty(), "{finding:?}");
        }
    }
}

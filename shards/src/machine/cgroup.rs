//! Limits of the control group on CPU time, memory and threads, under cgroup v1 and v2.
//!
//! Under a CPU quota a shard must not spin, since that uses up time that the next message needs.
//! Limits apply at every level of the hierarchy, so the smallest limit of this process's group and
//! its ancestors counts. A host without cgroups has no limits.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the CPU quota of this process in CPUs, such as 1.5; `None` without a quota.
pub fn cpu_quota() -> Option<f64> {
    Groups::of_this_process(read).cpu_quota()
}

/// Returns the memory limit of this process in bytes; `None` without a limit.
pub fn memory_limit() -> Option<u64> {
    Groups::of_this_process(read).memory_limit()
}

/// Returns true if this process is in a group whose files it cannot read.
pub fn is_memory_limit_hidden() -> bool {
    Groups::of_this_process(read).is_memory_limit_hidden()
}

/// Returns the most threads that the group of this process may have; `None` without a limit.
pub(super) fn threads_max() -> Option<u64> {
    Groups::of_this_process(read).threads_max()
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// Version 1 expresses "no limit" as a very large number. Anything this large counts as no limit.
const MEMORY_UNLIMITED: u64 = 1 << 60;

/// A mounted hierarchy from `/proc/self/mountinfo`.
struct Mount<'a> {
    /// The group that is visible at the mount point. In most containers this is not `/`.
    root: &'a str,
    point: &'a str,
    /// Controllers of a v1 hierarchy among its options; `None` for v2.
    controllers: Option<&'a str>,
}

/// The groups of one process. `read` returns the content of a file, so that tests need no file
/// system.
struct Groups<R> {
    cgroup: String,
    mountinfo: String,
    read: R,
}

impl<R: Fn(&Path) -> Option<String>> Groups<R> {
    fn of_this_process(read: R) -> Self {
        let cgroup = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
        let mountinfo = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
        Self { cgroup, mountinfo, read }
    }

    fn cpu_quota(&self) -> Option<f64> {
        let v2 = self.directories(None).into_iter().filter_map(|directory| {
            let text = (self.read)(&directory.join("cpu.max"))?;
            let mut fields = text.split_whitespace(); // "150000 100000" or "max 100000"
            share(fields.next()?, fields.next()?)
        });
        let v1 = self.directories(Some("cpu")).into_iter().filter_map(|directory| {
            let quota = (self.read)(&directory.join("cpu.cfs_quota_us"))?; // "-1" for none
            share(quota.trim(), (self.read)(&directory.join("cpu.cfs_period_us"))?.trim())
        });
        v2.chain(v1).min_by(f64::total_cmp)
    }

    fn threads_max(&self) -> Option<u64> {
        let groups = [None, Some("pids")].into_iter().flat_map(|it| self.directories(it));
        groups.filter_map(|group| (self.read)(&group.join("pids.max"))?.trim().parse().ok()).min()
    }

    fn memory_limit(&self) -> Option<u64> {
        // Above `memory.high` the kernel slows a group down until it hardly runs.
        let v2 = self.directories(None).into_iter().flat_map(|directory| {
            let limit = |file| (self.read)(&directory.join(file))?.trim().parse::<u64>().ok();
            [limit("memory.max"), limit("memory.high")].into_iter().flatten()
        });
        let limits = v2.chain(self.memory_limit_v1());
        limits.filter(|limit| *limit < MEMORY_UNLIMITED).min()
    }

    fn is_memory_limit_hidden(&self) -> bool {
        let controller = self.group(Some("memory")).map(|_| "memory");
        let is_hidden = |group: &PathBuf| (self.read)(&group.join("cgroup.procs")).is_none();
        self.group(controller).is_some_and(|path| path != "/")
            && self.directories(controller).iter().all(is_hidden)
    }

    /// Returns the smallest limit of a v1 group and its ancestors, including those that a container
    /// does not see.
    fn memory_limit_v1(&self) -> Option<u64> {
        let group = self.directories(Some("memory")).into_iter().next()?;
        let text = (self.read)(&group.join("memory.stat"))?;
        text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?.parse().ok()
    }

    /// Returns the directories of this process's group and its ancestors, for a v1 controller or
    /// for v2.
    fn directories(&self, controller: Option<&str>) -> Vec<PathBuf> {
        let found = self.mount(controller).zip(self.group(controller));
        let Some((mount, group)) = found else { return Vec::new() };
        // If the group is outside the mount's root (a stale view of the host), the mount itself
        // counts.
        let below = Path::new(group).strip_prefix(mount.root).unwrap_or(Path::new(""));
        below.ancestors().map(|group| Path::new(mount.point).join(group)).collect()
    }

    /// Returns the path in a line of `/proc/self/cgroup`: `4:cpu,cpuacct:/path`, for v2 `0::/path`.
    fn group(&self, controller: Option<&str>) -> Option<&str> {
        self.cgroup.lines().find_map(|line| {
            let mut fields = line.splitn(3, ':');
            let (_, controllers, path) = (fields.next()?, fields.next()?, fields.next()?);
            let matches = match controller {
                None => controllers.is_empty(),
                Some(name) => controllers.split(',').any(|one| one == name),
            };
            matches.then_some(path)
        })
    }

    fn mount(&self, controller: Option<&str>) -> Option<Mount<'_>> {
        self.mountinfo.lines().filter_map(parse_mount).find(|mount| {
            match (controller, mount.controllers) {
                (None, None) => true,
                (Some(name), Some(options)) => options.split(',').any(|one| one == name),
                _ => false,
            }
        })
    }
}

/// Parses a line such as `30 23 0:26 /docker/1f /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu`.
/// Fields 4 and 5 are the root and the mount point. After the dash come type, source and options.
fn parse_mount(line: &str) -> Option<Mount<'_>> {
    let (before, after) = line.split_once(" - ")?;
    let mut before = before.split(' ').skip(3);
    let (root, point) = (before.next()?, before.next()?);
    let mut after = after.split(' ');
    let controllers = match after.next()? {
        "cgroup2" => None,
        "cgroup" => Some(after.nth(1)?),
        _ => return None,
    };
    Some(Mount { root, point, controllers })
}

fn share(quota: &str, period: &str) -> Option<f64> {
    let (quota, period) = (quota.parse::<f64>().ok()?, period.parse::<f64>().ok()?);
    (quota > 0.0 && period > 0.0).then(|| quota / period)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns groups whose files are given as lines of the form `path = contents`. A path that
    /// occurs several times is a file with several lines.
    fn groups(files: &str) -> Groups<impl Fn(&Path) -> Option<String>> {
        let files = files.to_owned();
        Groups::of_this_process(move |path: &Path| {
            let lines = files.lines().filter_map(|line| line.trim().split_once(" = "));
            let contents = lines.filter(|(name, _)| Path::new(name) == path);
            contents.map(|(_, line)| format!("{line}\n")).reduce(|all, line| all + &line)
        })
    }

    fn check(files: &str, cpus: Option<f64>, bytes: Option<u64>) {
        let groups = groups(files);
        assert_eq!((groups.cpu_quota(), groups.memory_limit()), (cpus, bytes), "for{files}");
    }

    #[test]
    fn version_2_takes_the_tightest_level() {
        check(
            "
            /proc/self/cgroup = 0::/a/b
            /proc/self/mountinfo = 30 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw
            /sys/fs/cgroup/a/b/cpu.max = max 100000
            /sys/fs/cgroup/a/cpu.max = 150000 100000
            /sys/fs/cgroup/a/b/memory.max = max
            /sys/fs/cgroup/a/memory.max = 1073741824
            ",
            Some(1.5),
            Some(1 << 30),
        );
    }

    #[test]
    fn version_1_beside_an_empty_version_2() {
        check(
            "
            /proc/self/cgroup = 5:memory:/job
            /proc/self/cgroup = 4:cpu,cpuacct:/job
            /proc/self/cgroup = 0::/
            /proc/self/mountinfo = 24 1 0:5 / /dev rw - devtmpfs dev rw,cpu
            /proc/self/mountinfo = 29 23 0:25 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw
            /proc/self/mountinfo = 30 23 0:26 / /c/cpuset rw - cgroup cgroup rw,cpuset
            /proc/self/mountinfo = 31 23 0:27 / /c/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct
            /proc/self/mountinfo = 32 23 0:28 / /c/memory rw - cgroup cgroup rw,memory
            /c/cpu,cpuacct/job/cpu.cfs_quota_us = 50000
            /c/cpu,cpuacct/job/cpu.cfs_period_us = 100000
            /c/cpu,cpuacct/cpu.cfs_quota_us = -1
            /c/cpu,cpuacct/cpu.cfs_period_us = 100000
            /c/memory/job/memory.stat = hierarchical_memory_limit 268435456
            ",
            Some(0.5),
            Some(256 << 20),
        );
    }

    #[test]
    fn a_container_sees_its_group_as_the_root() {
        check(
            "
            /proc/self/cgroup = 4:cpu:/docker/1f
            /proc/self/mountinfo = 31 23 0:27 /docker/1f /c/cpu ro - cgroup cgroup rw,cpu
            /c/cpu/cpu.cfs_quota_us = 200000
            /c/cpu/cpu.cfs_period_us = 100000
            ",
            Some(2.0),
            None,
        );
    }

    #[test]
    fn limits_above_a_container_s_own_group_count() {
        check(
            "
            /proc/self/cgroup = 4:memory:/docker/1f
            /proc/self/mountinfo = 31 23 0:27 /docker/1f /c/memory ro - cgroup cgroup rw,memory
            /c/memory/memory.stat = cache 4096
            /c/memory/memory.stat = hierarchical_memory_limit 536870912
            ",
            None,
            Some(512 << 20),
        );
    }

    #[test]
    fn memory_high_counts_as_a_limit() {
        check(
            "
            /proc/self/cgroup = 0::/a/b
            /proc/self/mountinfo = 30 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw
            /sys/fs/cgroup/a/b/memory.max = 1073741824
            /sys/fs/cgroup/a/b/memory.high = max
            /sys/fs/cgroup/a/memory.high = 805306368
            ",
            None,
            Some(768 << 20),
        );
    }

    #[test]
    fn nonsense_and_absence_are_no_limit() {
        check("", None, None);
        check(
            "
            /proc/self/cgroup = 0::/a
            /proc/self/mountinfo = nonsense
            /proc/self/mountinfo = 30 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw
            /sys/fs/cgroup/a/cpu.max = 0 0
            /sys/fs/cgroup/cpu.max = many
            /sys/fs/cgroup/a/memory.max = -5
            ",
            None,
            None,
        );
    }

    #[test]
    fn a_group_without_its_files_is_hidden() {
        let mounted = "
            /proc/self/cgroup = 0::/a
            /proc/self/mountinfo = 30 23 0:26 / /c rw - cgroup2 cgroup2 rw";
        assert!(groups(mounted).is_memory_limit_hidden());
        assert!(!groups(&format!("{mounted}\n/c/a/cgroup.procs = 7")).is_memory_limit_hidden());
        assert!(!groups("/proc/self/cgroup = 0::/").is_memory_limit_hidden());
    }

    #[test]
    fn this_host_answers_sensibly() {
        assert!(cpu_quota().is_none_or(|cpus| cpus > 0.0));
        assert!(memory_limit().is_none_or(|bytes| bytes > 0));
    }
}

//! The CPU time, memory and descriptors of a process, as the kernel counts them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io};

use ringway_shards::machine::clock::process_cpu_ns;

/// The unit of times in `/proc/PID/stat`, which is the same on every common architecture.
const TICK_NS: u64 = 10_000_000;

/// Returns the CPU time of `process` and all its descendants, in nanoseconds.
///
/// It includes the workers of io_uring, and threads and children that have ended. It lacks the
/// kernel's own threads, such as those that write the page cache to the disk.
pub fn cpu_ns(process: u32) -> io::Result<u64> {
    let mut sum = process_cpu_ns(process)? + ended_children_ns(process)?;
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        // A thread or a child may have ended since it was listed.
        let children = fs::read_to_string(thread?.path().join("children")).unwrap_or_default();
        let children = children.split_whitespace().filter_map(|child| child.parse().ok());
        sum += children.filter_map(|child| cpu_ns(child).ok()).sum::<u64>();
    }
    Ok(sum)
}

/// What a thread has done so far.
#[derive(Clone, Debug, Default)]
pub struct Thread {
    /// The first 15 bytes of its name.
    pub name: String,
    /// Its CPU time.
    pub cpu_ns: u64,
    /// Bytes that it has passed to `write` and its relatives, for files or sockets.
    pub output_bytes: u64,
}

/// Returns the running threads of `process`, by their directories in `/proc`.
pub fn threads(process: u32) -> io::Result<BTreeMap<PathBuf, Thread>> {
    let describe = |path: PathBuf| {
        // A thread may have ended since it was listed.
        let read = |name| fs::read_to_string(path.join(name)).unwrap_or_default();
        let thread = Thread {
            name: read("comm").trim_end().to_owned(),
            cpu_ns: first_number(&read("schedstat")).unwrap_or(0),
            output_bytes: field(&read("io"), "wchar:").unwrap_or(0),
        };
        (path, thread)
    };
    fs::read_dir(format!("/proc/{process}/task"))?.map(|it| Ok(describe(it?.path()))).collect()
}

/// Returns the CPU time of the running threads of `process` whose names begin with `prefix`.
pub fn threads_cpu_ns(process: u32, prefix: &str) -> io::Result<u64> {
    let named = threads(process)?.into_values().filter(|it| it.name.starts_with(prefix));
    Ok(named.map(|thread| thread.cpu_ns).sum())
}

/// Returns the CPU time of the children for which `process` has waited: `cutime` and `cstime`.
fn ended_children_ns(process: u32) -> io::Result<u64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The name of the program, in parentheses, may contain spaces.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    Ok(fields.skip(13).take(2).map(first_number).sum::<io::Result<u64>>()? * TICK_NS)
}

/// Returns the time for which any program or another virtual machine has had these CPUs, in
/// nanoseconds. Interrupts do not count.
pub fn used_ns(cpus: &BTreeSet<usize>) -> io::Result<u64> {
    let ticks = |line: &str| {
        let (cpu, times) = line.strip_prefix("cpu")?.split_once(' ')?;
        let times: Vec<u64> = times.split_whitespace().flat_map(str::parse).collect();
        let [user, nice, system, _, _, _, _, stolen] = *times.first_chunk()?;
        cpus.contains(&cpu.parse().ok()?).then_some(user + nice + system + stolen)
    };
    Ok(fs::read_to_string("/proc/stat")?.lines().filter_map(ticks).sum::<u64>() * TICK_NS)
}

/// Waits for `time`, and returns the percentage of one core that `process` has used meanwhile.
pub fn cpu_percent(process: u32, time: Duration) -> io::Result<f64> {
    let (before_ns, began) = (cpu_ns(process)?, Instant::now());
    std::thread::sleep(time);
    let used_ns = cpu_ns(process)?.saturating_sub(before_ns);
    Ok(100.0 * used_ns as f64 / began.elapsed().as_nanos() as f64)
}

/// Resident memory of `process`, bytes.
///
/// The kernel adds it up for this file. The count in `/proc/PID/status` can be off by a few hundred
/// KiB, which is much beside the memory of some hundred connections.
pub fn resident_bytes(process: u32) -> io::Result<u64> {
    let maps = fs::read_to_string(format!("/proc/{process}/smaps_rollup"))?;
    // The kernel says kB and means KiB.
    field(&maps, "Rss:").map(|kibibytes| kibibytes * 1024)
}

/// Bytes that `process` has written to disks.
pub fn written_bytes(process: u32) -> io::Result<u64> {
    field(&fs::read_to_string(format!("/proc/{process}/io"))?, "write_bytes:")
}

/// Descriptors that `process` has open.
pub fn descriptors(process: u32) -> io::Result<usize> {
    Ok(fs::read_dir(format!("/proc/{process}/fd"))?.count())
}

fn field(text: &str, name: &str) -> io::Result<u64> {
    first_number(text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default())
}

fn first_number(text: &str) -> io::Result<u64> {
    let number = text.split_whitespace().next().and_then(|word| word.parse().ok());
    number.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{text:?} counts")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    /// `work` uses 200 ms of CPU time, and `wait` reports that and waits for the end of stdin.
    /// It prints the time of earlier children, which `python3` has if it is a script.
    const PRELUDE: &str = "import os, sys, threading, time
earlier_ms = round(1000 * sum(os.times()[2:4]))
def work():
    while time.thread_time() < 0.2: pass
def wait():
    print(earlier_ms, flush=True)
    sys.stdin.read()
";

    /// Runs a program that lets another thread or process do the work, which has to be counted
    /// once.
    fn check(program: &str) {
        let mut python = Command::new("python3");
        python.args(["-ISc", &format!("{PRELUDE}{program}")]);
        let child = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("python3 is installed");
        let mut output = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut report = String::new();
        output.read_line(&mut report).expect("it reports");
        let earlier_ns = first_number(&report).expect("a number") * 1_000_000;
        let all_ns = cpu_ns(child.id()).expect("it runs");
        let main_thread = fs::read_to_string(format!("/proc/{}/schedstat", child.id()));
        let main_ns = first_number(&main_thread.expect("it runs")).expect("a number");
        assert!(child.wait().expect("it ends with its stdin").success());
        let others_ms = all_ns.saturating_sub(main_ns + earlier_ns) / 1_000_000;
        assert!((170..380).contains(&others_ms), "{others_ms} ms were counted of {program}");
    }

    #[test]
    fn the_time_of_ended_threads_and_of_children_is_counted() {
        check("thread = threading.Thread(target=work); thread.start(); thread.join(); wait()");
        check("if os.fork(): os.wait()\nelse: work(); wait()");
        check("if os.fork(): os.wait(); wait()\nelse: work()");
    }

    #[test]
    fn a_process_has_memory_and_descriptors() {
        let own = std::process::id();
        assert!(resident_bytes(own).expect("the kernel tells") > 100_000);
        assert!(descriptors(own).expect("the kernel tells") > 2);
        assert!(cpu_ns(u32::MAX).is_err(), "no process has that id");
    }
}

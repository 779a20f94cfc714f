//! Explains why io_uring was refused. One errno can have several causes with different remedies.

use super::host::Host;
use super::limits::needed_memlock_bytes;
use super::{Finding, ProbeOptions, Severity};

/// Returns the finding for an error of `io_uring_setup`.
pub fn explain(errno: i32, missing_flags: &[&str], options: &ProbeOptions, host: &Host) -> Finding {
    let (found, remedy) = match errno {
        _ if host.is_gvisor() => (
            "not complete under gVisor".to_owned(),
            "run the container with another runtime (docker run --runtime runc)".to_owned(),
        ),
        libc::EPERM | libc::EACCES => denied(host),
        libc::ENOSYS => absent(host),
        libc::ENOMEM => no_memory(options, host),
        libc::EMFILE | libc::ENFILE => (
            "no file descriptor left for a ring".to_owned(),
            "raise the limit on open files (ulimit -n)".to_owned(),
        ),
        libc::EINVAL if !missing_flags.is_empty() => (
            // The newest flag says which kernel is needed.
            format!("the kernel does not know {}", missing_flags[missing_flags.len() - 1]),
            "boot a newer kernel".to_owned(),
        ),
        _ => {
            let error = std::io::Error::from_raw_os_error(errno);
            let remedy = "see the kernel's log (dmesg)";
            (format!("io_uring_setup failed: {error}"), remedy.to_owned())
        }
    };
    Finding::good("io_uring", found, "allowed").but(Severity::Fatal, remedy)
}

const ALLOW_IN_FILTER: &str = "allow io_uring_setup, io_uring_enter and io_uring_register: in a \
     container with our profile (docker run --security-opt seccomp=deploy/seccomp.json), under \
     systemd with SystemCallFilter=@system-service @aio";

fn denied(host: &Host) -> (String, String) {
    let (found, remedy) = match host.io_uring_disabled {
        2 => (
            "switched off for everybody (sysctl kernel.io_uring_disabled is 2)",
            "run `sysctl -w kernel.io_uring_disabled=0` as root",
        ),
        1 if !host.is_administrator() => (
            "switched off for ordinary users (sysctl kernel.io_uring_disabled is 1)",
            "run `sysctl -w kernel.io_uring_disabled=0` as root, or put this user into the group \
             that kernel.io_uring_group names",
        ),
        _ if host.is_filtered => {
            ("forbidden by a seccomp filter, as in Docker's default profile", ALLOW_IN_FILTER)
        }
        _ => (
            "forbidden (EPERM), although neither sysctl nor seccomp say so",
            "look for a rule of SELinux or AppArmor against io_uring (dmesg, ausearch)",
        ),
    };
    (found.to_owned(), remedy.to_owned())
}

fn absent(host: &Host) -> (String, String) {
    let (found, remedy) = if host.is_filtered {
        ("hidden by a seccomp filter (ENOSYS)", ALLOW_IN_FILTER)
    } else if host.is_wsl() {
        ("not in this WSL kernel", "update it: `wsl --update`, and use WSL 2")
    } else {
        ("not in this kernel (ENOSYS)", "boot a kernel that is built with CONFIG_IO_URING")
    };
    (found.to_owned(), remedy.to_owned())
}

fn no_memory(options: &ProbeOptions, host: &Host) -> (String, String) {
    let needed = needed_memlock_bytes(options);
    match host.memlock_bytes {
        Some(limit) if !host.may_lock() => (
            format!(
                "no memory for a ring: this user may lock {} KiB in all processes together, and {} \
                 shards need {} KiB",
                limit / 1024,
                options.shards,
                needed.div_ceil(1024)
            ),
            format!(
                "raise it (ulimit -l {0}, LimitMEMLOCK={0}K, docker run --ulimit memlock={1}), or \
                 start fewer shards",
                needed.div_ceil(1024),
                needed
            ),
        ),
        _ => (
            "no memory for a ring, and not for the limit on locked memory".to_owned(),
            "free memory, or raise the memory limit of the cgroup".to_owned(),
        ),
    }
}

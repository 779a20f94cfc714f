//! Kernel versions with faults that the server has to avoid. No kernel is refused for its version:
//! the trial shows what it can do.
//!
//! The start-up check, `ringway doctor` and the choice of how to receive all use the list
//! [`FAULTS`], and a test compares it with the table in `docs/hosts.md`.

use std::fmt;

use super::host::Host;
use super::{Finding, ProbeOptions, Severity};
use crate::machine::linux::ReceiveMode;

/// A kernel version without the distributor's suffix.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Version(pub u32, pub u32, pub u32);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Version(major, minor, 0) => write!(f, "{major}.{minor}"),
            Version(major, minor, patch) => write!(f, "{major}.{minor}.{patch}"),
        }
    }
}

/// The releases with a certain behaviour.
#[derive(Clone, Copy, Debug)]
pub struct Releases {
    /// The first release with this behaviour.
    pub since: Version,
    /// The first release without this behaviour in each stable series; the last one is that of the
    /// mainline. Series that ended before the change keep the behaviour.
    pub until: &'static [Version],
}

impl Releases {
    /// Returns true if a release has this behaviour.
    pub fn contains(&self, version: Version) -> bool {
        let changed = |first: &Version| {
            let same_series = (first.0, first.1) == (version.0, version.1);
            version >= *first && (same_series || Some(first) == self.until.last())
        };
        version >= self.since && !self.until.iter().any(changed)
    }
}

/// A fault of the kernel that affects some ways of receiving.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// The possible effect.
    pub effect: &'static str,
    /// The name of the fault.
    pub name: &'static str,
    /// The affected releases.
    pub releases: Releases,
    /// The affected ways of receiving.
    pub concerns: &'static [ReceiveMode],
    /// The severity if the operator has configured an affected way of receiving.
    pub severity: Severity,
}

/// All known faults that the server has to avoid.
pub const FAULTS: [Fault; 2] = [
    Fault {
        effect: "one shared receive buffer can be given to two connections",
        name: "CVE-2025-38730",
        releases: Releases {
            since: Version(6, 4, 0),
            until: &[Version(6, 6, 103), Version(6, 12, 44), Version(6, 16, 2), Version(6, 17, 0)],
        },
        concerns: &[ReceiveMode::Multishot, ReceiveMode::SingleShot],
        severity: Severity::Fatal,
    },
    Fault {
        effect: "a multishot receive can miss the end of a connection",
        name: "commit a68ed2df7213",
        releases: Releases {
            since: Version(6, 0, 0),
            until: &[
                Version(6, 1, 175),
                Version(6, 6, 140),
                Version(6, 12, 86),
                Version(6, 18, 20),
                Version(6, 19, 10),
                Version(7, 0, 0),
            ],
        },
        concerns: &[ReceiveMode::Multishot],
        severity: Severity::Advice,
    },
];

/// The kernels on which rings count as locked memory, in addition to registered buffers.
pub const RINGS_ARE_LOCKED: Releases = Releases {
    since: Version(6, 14, 0),
    until: &[Version(6, 18, 58), Version(7, 2, 11), Version(7, 3, 0)],
};

/// The first version with `IORING_SETUP_DEFER_TASKRUN`, which the ring of a shard needs.
const FIRST_WITH_RINGS: Version = Version(6, 1, 0);
/// The oldest supported version.
pub const OLDEST: Version = Version(5, 10, 0);

/// Returns the version of a host's kernel. The release on Debian may contain only the series
/// (`6.1.0-59-amd64`), while the banner has the version (`Debian 6.1.195-1`).
pub fn version(host: &Host) -> Option<Version> {
    let release = parse(&host.release)?;
    let named = host.banner.split(" Debian ").skip(1).find_map(parse);
    let named = named.filter(|named| (named.0, named.1) == (release.0, release.1));
    Some(named.unwrap_or(release))
}

/// Parses the start of a release such as `6.8.0-51-generic`. A missing third number is read as 0.
pub fn parse(release: &str) -> Option<Version> {
    let digits = |part: &str| {
        let end = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
        part[..end].parse::<u32>().ok()
    };
    let mut parts = release.splitn(3, '.');
    let (major, minor) = (parts.next()?.parse().ok()?, digits(parts.next()?)?);
    Some(Version(major, minor, parts.next().and_then(digits).unwrap_or(0)))
}

/// Returns the faults of this host's kernel, or none if the operator declares them fixed.
///
/// If the ring of a shard works on a kernel that is too old for it, as on RHEL 9, its io_uring is
/// from an unknown later version, and may have any fault.
pub fn faults(options: &ProbeOptions, host: &Host) -> Vec<&'static Fault> {
    let version = version(host).filter(|_| !options.accept_known_bad_kernel);
    let is_there = |fault: &&Fault| {
        version.is_some_and(|it| it < FIRST_WITH_RINGS || fault.releases.contains(it))
    };
    FAULTS.iter().filter(is_there).collect()
}

/// Returns the fastest of the working ways of receiving that is not affected by these faults.
pub fn fastest(working: &[ReceiveMode], faults: &[&Fault]) -> ReceiveMode {
    let is_safe = |mode: &&ReceiveMode| !faults.iter().any(|fault| fault.concerns.contains(mode));
    let found = working.iter().find(is_safe);
    *found.expect("readiness works everywhere, and no fault concerns it")
}

/// Returns the first release without any fault in each series, such as `6.6.140, 6.12.86`.
pub fn without_faults() -> String {
    let [.., last] = FAULTS;
    let versions: Vec<String> = last.releases.until.iter().map(Version::to_string).collect();
    versions.join(", ")
}

/// Returns the finding about the kernel's version, for shards without io_uring.
pub fn judge_for_epoll(host: &Host) -> Finding {
    let finding = |found| Finding::good("kernel", found, format!("Linux {OLDEST} or newer"));
    match version(host) {
        _ if host.is_gvisor() => finding("gVisor".to_owned()),
        Some(version) if version < OLDEST => finding(format!("Linux {version}"))
            .but(Severity::Advice, "the server was not tested on it; install a newer kernel"),
        Some(version) => finding(format!("Linux {version}")),
        None => finding(format!("'{}'", host.release)),
    }
}

/// Returns the finding about the kernel's version, for shards that receive in this way.
pub fn judge(options: &ProbeOptions, host: &Host, mode: ReceiveMode) -> Finding {
    let finding = |found: String| {
        let wanted = format!("Linux {OLDEST} or newer, best {} or newer", without_faults());
        Finding::good("kernel", found, wanted)
    };
    let upgrade = "install a newer kernel";
    let Some(version) = version(host) else {
        let found = format!("a version that is not understood ('{}')", host.release);
        return finding(found).but(Severity::Advice, upgrade);
    };
    let faults = faults(options, host);
    if faults.is_empty() {
        return finding(format!("Linux {version}"));
    }
    let effects: Vec<_> =
        faults.iter().map(|fault| format!("{} ({})", fault.effect, fault.name)).collect();
    let later = if version < FIRST_WITH_RINGS { " with a later io_uring" } else { "" };
    let found = format!("Linux {version}{later}, on which {}", effects.join(", and "));
    let concerned = faults.iter().filter(|fault| fault.concerns.contains(&mode));
    let (severity, consequence) = match concerned.map(|fault| fault.severity).max() {
        Some(severity) => (severity, "leave out --receive, and the server avoids this".to_owned()),
        None => (Severity::Advice, format!("the server avoids this: it receives {mode}")),
    };
    let remedy = format!(
        "{consequence}; {upgrade}, or, if your distributor has mended this one, start with \
         --accept-known-bad-kernel"
    );
    finding(found).but(severity, remedy)
}

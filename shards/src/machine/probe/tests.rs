//! Tests of kernel versions and explanations as cases, and of real refusals and limits.

use std::sync::Arc;
use std::sync::mpsc::channel;

use super::kernel::{self, Version, parse};
use super::*;
use super::{limits, refusal};
use crate::machine::alone::{alone, become_ordinary_user, set_limit};
use crate::machine::doorbell::Doorbell;
use crate::machine::linux::LinuxWorld;
use crate::machine::{executor, seccomp};

#[test]
fn releases_parse() {
    let cases = "
        6.18.44-fc-v669                      6.18.44
        6.6.87.2-microsoft-standard-WSL2     6.6.87
        6.1.0-18-amd64                       6.1.0
        5.15.0-91-generic                    5.15.0
        6.8                                  6.8.0
        6.17-rc3                             6.17.0
        6.12.46+deb13-cloud-arm64            6.12.46
        4.4.0                                4.4.0
        Linux                                -
        6                                    -
        six.one.two                          -";
    for case in cases.lines().filter(|line| !line.trim().is_empty()) {
        let mut words = case.split_whitespace();
        let (release, expected) = (words.next().expect("a release"), words.next().expect("more"));
        let parsed =
            parse(release).map(|Version(major, minor, patch)| format!("{major}.{minor}.{patch}"));
        assert_eq!(parsed.as_deref().unwrap_or("-"), expected, "{release}");
    }
}

/// Returns a host with this kernel release.
fn host(release: &str) -> Host {
    let (release, descriptors) = (release.into(), (u64::MAX, u64::MAX));
    Host { release, descriptors, ..Host::default() }
}

/// Returns the result of the check on a host where every way of receiving works.
fn judged(options: &ProbeOptions, host: &Host) -> Probe {
    let working = ReceiveMode::ALL.to_vec();
    let trial = Trial::Made { missing_operations: Vec::new(), working };
    Probe::judge(options, host, Some(Driver::IoUring), || trial).0
}

#[test]
fn a_faulty_kernel_is_used_without_what_is_faulty() {
    use ReceiveMode::{Multishot, Readiness, SingleShot};
    let cases = [
        ("6.1.174", SingleShot),
        ("6.1.175", Multishot),
        ("6.3.13", SingleShot),
        ("6.4.0", Readiness),
        ("6.6.102", Readiness),
        ("6.6.103", SingleShot),
        ("6.6.139", SingleShot),
        ("6.6.140", Multishot),
        ("6.6.87.2-microsoft-standard-WSL2", Readiness),
        ("6.8.0-51-generic", Readiness),
        ("6.12.43", Readiness),
        ("6.12.44", SingleShot),
        ("6.12.85", SingleShot),
        ("6.12.86", Multishot),
        ("6.15.11", Readiness),
        ("6.16.1", Readiness),
        ("6.16.2", SingleShot),
        ("6.17.0", SingleShot),
        ("6.18.19", SingleShot),
        ("6.18.20", Multishot),
        ("6.19.9", SingleShot),
        ("6.19.10", Multishot),
        ("7.0-rc7", Multishot),
        ("7.2.1", Multishot),
        ("unheard-of", Multishot),
    ];
    let options = ProbeOptions::new(1, 1);
    let accepting = ProbeOptions { accept_known_bad_kernel: true, ..options.clone() };
    for (release, mode) in cases {
        let host = host(release);
        let probe = judged(&options, &host);
        assert_eq!((probe.mode, probe.fatal()), (mode, None), "{release}");
        let advice = probe.findings.iter().filter(|it| it.severity == Severity::Advice).count();
        let expected =
            usize::from(mode != Multishot || release == "unheard-of") + usize::from(host.is_wsl());
        assert_eq!(advice, expected, "{release}: one line says it: {:#?}", probe.findings);
        assert_eq!(judged(&accepting, &host).mode, Multishot, "{release}, mended");
    }
}

#[test]
fn the_trial_chooses_the_driver_and_not_the_version() {
    let options = ProbeOptions::new(1, 1);
    let missing_flags = vec!["IORING_SETUP_DEFER_TASKRUN (6.1)"];
    let old = Trial::Refused { errno: libc::EINVAL, missing_flags };
    let made =
        |missing_operations| Trial::Made { missing_operations, working: ReceiveMode::ALL.to_vec() };
    for (release, trial, driver, reason) in [
        ("5.10.0-33-amd64", old.clone(), Driver::Epoll, "DEFER_TASKRUN"),
        ("4.18.0-553.el8", old, Driver::Epoll, "DEFER_TASKRUN"),
        ("7.2.1", made(vec!["SEND"]), Driver::Epoll, "SEND missing"),
        ("5.14.0-570.el9_6", made(vec![]), Driver::IoUring, "allows it"),
    ] {
        let judge = |wanted| Probe::judge(&options, &host(release), wanted, || trial.clone());
        let (probe, choice) = judge(None);
        assert_eq!((probe.fatal(), probe.mode), (None, ReceiveMode::Readiness), "{release}");
        assert!(choice.driver == driver && choice.reason.contains(reason), "{release}: {choice}");
        assert_eq!(judge(Some(Driver::IoUring)).0.fatal().is_some(), driver == Driver::Epoll);
    }
    let untried = || unreachable!("a host may punish the trial");
    let (probe, choice) = Probe::judge(&options, &host("6.8.0"), Some(Driver::Epoll), untried);
    assert_eq!(choice, Choice::requested(Driver::Epoll));
    assert!(probe.findings.iter().all(|it| it.severity == Severity::Good), "{probe:?}");
}

#[test]
fn an_operator_can_insist_on_a_way_of_receiving_unless_it_spoils_data() {
    let told = |receive| ProbeOptions { receive: Some(receive), ..ProbeOptions::new(1, 1) };
    for (release, receive, is_fatal) in [
        ("6.12.43", ReceiveMode::Multishot, true),
        ("6.12.43", ReceiveMode::SingleShot, true),
        ("6.12.43", ReceiveMode::Readiness, false),
        ("6.12.85", ReceiveMode::Multishot, false),
        ("6.12.85", ReceiveMode::SingleShot, false),
    ] {
        let probe = judged(&told(receive), &host(release));
        assert_eq!((probe.mode, probe.fatal().is_some()), (receive, is_fatal), "{release}");
        let accepting = ProbeOptions { accept_known_bad_kernel: true, ..told(receive) };
        assert_eq!(judged(&accepting, &host(release)).fatal(), None, "{release}, mended");
    }
}

#[test]
fn the_version_is_the_distributor_s_where_the_release_names_only_the_series() {
    let banner = "Linux version 6.1.0-59-cloud-amd64 (gcc-12 (Debian 12.2.0-14+deb12u1) 12.2.0, \
                  GNU ld (GNU Binutils for Debian) 2.40) #1 SMP Debian 6.1.195-1 (2026-12-16)";
    let debian = Host { banner: banner.into(), ..host("6.1.0-59-cloud-amd64") };
    assert_eq!(kernel::version(&debian), Some(Version(6, 1, 195)));
    assert_eq!(kernel::version(&host("6.1.0-59-cloud-amd64")), Some(Version(6, 1, 0)));
    assert_eq!(kernel::version(&Host { banner: banner.into(), ..Host::default() }), None);
}

#[test]
fn gvisor_is_recognised_by_its_release_and_by_its_banner() {
    let banner = "Linux version 4.4.0 #1 SMP Sun Jan 10 15:06:54 PST 2016";
    let older = Host { banner: banner.into(), ..host("4.4.0") };
    for host in [host("4.19.0-gvisor"), older] {
        let trial = || Trial::Refused { errno: libc::ENOSYS, missing_flags: Vec::new() };
        let (probe, choice) = Probe::judge(&ProbeOptions::new(1, 1), &host, None, trial);
        assert_eq!((probe.fatal(), choice.driver), (None, Driver::Epoll));
        assert!(choice.reason.contains("gVisor"), "{choice}");
    }
}

#[test]
fn other_processors_are_warned_about() {
    assert_eq!(["x86_64", "aarch64"].map(super::host::processor), [None, None]);
    let finding = super::host::processor("riscv64").expect("it was never tested");
    assert!(finding.to_string().contains("riscv64") && finding.severity == Severity::Advice);
}

/// Checks that `docs/hosts.md` has the same table of kernels as the code, and the README the
/// same oldest version.
#[test]
fn the_documents_and_the_code_know_the_same_kernels() {
    let page = include_str!("../../../../docs/hosts.md");
    let readme = include_str!("../../../../README.md");
    let row = |effect: &str, releases: &kernel::Releases| {
        let until: Vec<String> = releases.until.iter().map(Version::to_string).collect();
        format!("| {effect} | {} | {} |", releases.since, until.join(", "))
    };
    let mut rows: Vec<String> = kernel::FAULTS
        .iter()
        .map(|fault| row(&format!("{} ({})", fault.effect, fault.name), &fault.releases))
        .collect();
    rows.push(row("io_uring's rings count as locked memory", &kernel::RINGS_ARE_LOCKED));
    for row in rows {
        assert!(page.contains(&row), "docs/hosts.md has no row that begins with\n{row}");
    }
    let oldest = format!("Linux {} or newer", kernel::OLDEST);
    let best = kernel::without_faults();
    for (name, text) in [("README.md", readme), ("docs/hosts.md", page)] {
        assert!(text.contains(&oldest), "{name} does not say '{oldest}'");
    }
    assert!(page.contains(&best), "docs/hosts.md does not name {best}");
}

/// Checks the assumption of `without_faults`, which uses only the last entry of `FAULTS`.
#[test]
fn each_release_that_is_recommended_is_the_first_without_a_fault() {
    let [.., last] = kernel::FAULTS;
    let has_fault = |version| kernel::FAULTS.iter().any(|fault| fault.releases.contains(version));
    for version in last.releases.until {
        assert!(!has_fault(*version), "{version}");
        let Version(major, minor, patch) = *version;
        let before = patch.checked_sub(1).map(|patch| Version(major, minor, patch));
        assert!(before.is_none_or(has_fault), "{version} is not the first");
    }
}

#[test]
fn refusals_are_explained() {
    let plain = Host { memlock_bytes: Some(64 << 10), ..Host::default() };
    let sysctl = |value| Host { io_uring_disabled: value, ..plain.clone() };
    let filtered = Host { is_filtered: true, ..plain.clone() };
    let wsl = Host { release: "4.4.0-19041-Microsoft".into(), ..plain.clone() };
    let root = Host { capabilities: u64::MAX, in_initial_namespace: true, ..sysctl(1) };
    let cases = [
        (libc::EPERM, &sysctl(2), "kernel.io_uring_disabled is 2", "sysctl -w"),
        (libc::EPERM, &sysctl(1), "kernel.io_uring_disabled is 1", "io_uring_group"),
        (libc::EPERM, &root, "neither sysctl nor seccomp", "SELinux"),
        (libc::EPERM, &filtered, "seccomp filter", "--security-opt seccomp="),
        (libc::EPERM, &filtered, "seccomp filter", "SystemCallFilter=@system-service @aio"),
        (libc::EPERM, &plain, "neither sysctl nor seccomp", "SELinux"),
        (libc::ENOSYS, &filtered, "seccomp filter (ENOSYS)", "io_uring_setup"),
        (libc::ENOSYS, &plain, "not in this kernel", "CONFIG_IO_URING"),
        (libc::ENOSYS, &wsl, "WSL", "wsl --update"),
        (libc::ENOMEM, &plain, "may lock 64 KiB", "ulimit -l"),
        (libc::ENOMEM, &root, "no memory for a ring", "cgroup"),
        (libc::EMFILE, &plain, "no file descriptor", "ulimit -n"),
        (libc::EIO, &plain, "io_uring_setup failed", "dmesg"),
    ];
    for (errno, host, found, remedy) in cases {
        let finding = refusal::explain(errno, &[], &ProbeOptions::new(2, 10), host);
        assert_eq!(finding.severity, Severity::Fatal);
        assert!(finding.found.contains(found), "errno {errno}: {finding}");
        assert!(finding.remedy.contains(remedy), "errno {errno}: {finding}");
    }
    let flags = ["IORING_SETUP_DEFER_TASKRUN (6.1)"];
    let finding = refusal::explain(libc::EINVAL, &flags, &ProbeOptions::new(1, 1), &plain);
    assert!(finding.found.contains(flags[0]), "{finding}");
}

#[test]
fn the_way_of_receiving_is_the_best_or_as_told() {
    let modes = ReceiveMode::ALL;
    let (all, one, none) = (&modes[..], &modes[1..], &modes[2..]);
    let told = |receive| ProbeOptions { receive, ..ProbeOptions::new(1, 1) };
    let cases = [
        (None, all, ReceiveMode::Multishot, Severity::Good),
        (None, one, ReceiveMode::SingleShot, Severity::Advice),
        (None, none, ReceiveMode::Readiness, Severity::Advice),
        (Some(ReceiveMode::SingleShot), all, ReceiveMode::SingleShot, Severity::Good),
        (Some(ReceiveMode::Readiness), none, ReceiveMode::Readiness, Severity::Good),
        (Some(ReceiveMode::Multishot), one, ReceiveMode::Multishot, Severity::Fatal),
    ];
    for (receive, working, mode, severity) in cases {
        let (chosen, finding) = receiving(&told(receive), working, &[]);
        assert_eq!((chosen, finding.severity), (mode, severity), "{receive:?} {working:?}");
    }
}

#[test]
fn limits_are_compared_with_what_is_needed() {
    let host = |memlock, files| Host {
        release: "6.18.0".into(),
        memlock_bytes: Some(memlock),
        descriptors: files,
        ..Host::default()
    };
    let options = ProbeOptions::new(12, 10_000);
    let ample = host(8 << 20, (20_000, 20_000));
    assert_eq!(limits::memlock(&options, &ample).severity, Severity::Good, "12 shards in 8 MiB");
    assert_eq!(limits::descriptors(&options, &ample).severity, Severity::Good);

    let scarce = host(64 << 10, (1024, 4096));
    let finding = limits::memlock(&options, &scarce);
    assert_eq!(finding.severity, Severity::Fatal);
    assert!(finding.found.contains("64 KiB") && finding.remedy.contains("ulimit -l"));
    assert_eq!(limits::descriptors(&options, &scarce).severity, Severity::Advice);
    assert_eq!(limits::descriptors(&options, &host(0, (100, 100))).severity, Severity::Fatal);

    for release in ["6.12.50", "6.18.58", "6.18.100", "7.2.11", "7.3.0"] {
        let other = Host { release: release.into(), ..scarce.clone() };
        let severity = limits::memlock(&options, &other).severity;
        assert_eq!(severity, Severity::Good, "rings do not count on {release}");
    }
    for release in ["6.14.0", "6.18.57", "6.19.20", "7.1.13", "7.2.10"] {
        let other = Host { release: release.into(), ..scarce.clone() };
        assert_eq!(limits::memlock(&options, &other).severity, Severity::Fatal, "{release}");
    }
    let root = Host { capabilities: u64::MAX, in_initial_namespace: true, ..scarce };
    assert_eq!(limits::memlock(&options, &root).severity, Severity::Good);
    // glommio checks the limit even if it does not apply.
    assert!(!Fit::on(&root, 1, &options.world).has_glommio);
}

#[test]
fn the_shards_of_1_12_64_and_192_cpus_fit_the_locked_memory_of_an_ordinary_user() {
    // Rings count on the first kernel, in whole pages.
    for (release, entries) in [("6.18.0", [1024, 1024, 256, 64]), ("6.12.90", [1024; 4])] {
        let host = Host { memlock_bytes: Some(8 << 20), ..host(release) };
        for (shards, entries) in [1, 10, 62, 190].into_iter().zip(entries) {
            let options = ProbeOptions::new(shards, 1);
            let made =
                || Trial::Made { missing_operations: vec![], working: ReceiveMode::ALL.to_vec() };
            let (probe, choice) = Probe::judge(&options, &host, None, made);
            assert_eq!(probe.fatal(), None, "{shards} shards on {release}");
            if crate::machine::pages::page_bytes() == 4096 {
                let Fit { world, has_glommio, .. } = Fit::on(&host, shards, &options.world);
                let expected = (Driver::IoUring, entries, shards <= 10);
                assert_eq!((choice.driver, world.submission_entries, has_glommio), expected);
            }
        }
    }
}

/// Checks this host for a plane that must use io_uring.
fn insist() -> Probe {
    Probe::with_driver(&ProbeOptions::new(2, 100), Some(Driver::IoUring)).0
}

#[test]
fn this_host_is_found_good_on_io_uring() {
    let probe = insist();
    assert_eq!(probe.fatal(), None, "these tests need a host that can run the plane");
    let faults = kernel::faults(&ProbeOptions::new(2, 100), &Host::read());
    assert_eq!(probe.mode, kernel::fastest(&ReceiveMode::ALL, &faults));
    assert!(probe.findings.iter().all(|finding| !finding.check.is_empty()));
}

#[test]
fn the_check_interrupts_no_later_read_of_its_caller_on_io_uring() {
    use std::io::{ErrorKind, Read};
    let (mut silent, _peer) = std::os::unix::net::UnixStream::pair().expect("two descriptors");
    silent.set_read_timeout(Some(std::time::Duration::from_millis(500))).expect("a timeout");
    assert_eq!(insist().fatal(), None);
    assert_eq!(silent.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
}

/// Returns the fatal finding of the check on a thread that cannot create rings.
fn probe_with_setup_failing(errno: i32) -> String {
    let probing = std::thread::spawn(move || {
        seccomp::deny(libc::SYS_io_uring_setup, errno);
        let probe = insist();
        probe.fatal().expect("there is no io_uring").to_string()
    });
    probing.join().expect("the probe does not panic")
}

#[test]
fn what_keeps_a_faulty_kernel_from_serving_is_named_and_not_its_fault() {
    let trial = Trial::Refused { errno: libc::ENOSYS, missing_flags: Vec::new() };
    let probe = Probe::judge(
        &ProbeOptions::new(1, 1),
        &host("6.8.0-51-generic"),
        Some(Driver::IoUring),
        || trial,
    )
    .0;
    assert_eq!(probe.fatal().map(|finding| finding.check), Some("io_uring"));
}

#[test]
fn a_seccomp_filter_is_named() {
    let sentence = probe_with_setup_failing(libc::EPERM);
    assert!(sentence.starts_with("io_uring: forbidden by a seccomp filter"), "{sentence}");
    assert!(sentence.contains("docker run --security-opt"), "{sentence}");
    assert_eq!(sentence.lines().count(), 1);
    let sentence = probe_with_setup_failing(libc::ENOSYS);
    assert!(sentence.starts_with("io_uring: hidden by a seccomp filter"), "{sentence}");
}

#[test]
fn without_registrations_there_is_no_start_on_io_uring() {
    let probing = std::thread::spawn(|| {
        seccomp::deny(libc::SYS_io_uring_register, libc::EPERM);
        insist()
    });
    let probe = probing.join().expect("the probe does not panic");
    let sentence = probe.fatal().expect("nothing can be registered").to_string();
    assert!(sentence.contains("seccomp filter") && sentence.contains("io_uring_register"));
}

#[test]
fn without_buffer_rings_readiness_is_chosen_on_io_uring() {
    const IORING_REGISTER_PBUF_RING: u32 = 22;
    let probing = std::thread::spawn(|| {
        seccomp::deny_registering(IORING_REGISTER_PBUF_RING, libc::EINVAL);
        insist()
    });
    let probe = probing.join().expect("the probe does not panic");
    assert_eq!((probe.fatal(), probe.mode), (None, ReceiveMode::Readiness));
}

#[test]
fn a_filter_that_kills_is_survived() {
    let probing = std::thread::spawn(|| {
        seccomp::kill_at(libc::SYS_io_uring_register);
        insist().fatal().map(|finding| finding.check)
    });
    assert_eq!(probing.join().expect("the probe does not panic"), Some("io_uring"));
}

#[test]
fn twelve_shards_start_as_an_ordinary_user_with_8_mib_on_io_uring() {
    alone(
        "machine::probe::tests::twelve_shards_start_as_an_ordinary_user_with_8_mib_on_io_uring",
        || {
            set_limit(libc::RLIMIT_MEMLOCK, 8 << 20);
            become_ordinary_user();
            assert_eq!(Probe::run(&ProbeOptions::new(12, 100)).fatal(), None);
            let (standing, stands) = channel();
            let mut signals = Vec::new();
            let mut shards = Vec::new();
            for number in 0..12 {
                let (signal, opened) = channel::<()>();
                let standing = standing.clone();
                signals.push(signal);
                let shard = executor::spawn(&format!("shard-{number}"), None, move || async move {
                    let doorbell = Arc::new(Doorbell::new().expect("a descriptor is left"));
                    let config = LinuxConfig::default();
                    let world = LinuxWorld::new(&config, 0, vec![doorbell], Vec::new());
                    let error = world.as_ref().err().map(ToString::to_string);
                    standing.send(error).expect("the test waits");
                    // All worlds exist at the same time: each waits for its signal before it ends.
                    let _ = opened.recv();
                });
                shards.push(shard.expect("an executor fits too"));
            }
            for _ in 0..12 {
                assert_eq!(stands.recv().expect("each shard says so"), None);
            }
            drop(signals);
            for shard in shards {
                shard.join().expect("a clean end");
            }
        },
    );
}

//! Tests a ring like that of a shard: its setup flags, its operations, and whether received data
//! arrives.

use super::host::Host;
use crate::machine::buffer_rings::BufferGroup;
use crate::machine::interface::BufferSize;
use crate::machine::linux::{LinuxConfig, ReceiveMode};
use crate::machine::ring::{RawCompletion, Ring, when_returned};
use io_uring::{IoUring, opcode};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::Duration;

/// How often to check for a byte that this thread has written, and the interval. It arrives at once
/// or never.
const STEPS: u32 = 10;
const STEP: Duration = Duration::from_millis(5);

/// The result of the test.
#[derive(Clone, Debug)]
pub enum Trial {
    /// The ring could not be created.
    Refused {
        /// The error of `io_uring_setup`.
        errno: i32,
        /// Setup flags that the kernel does not know.
        missing_flags: Vec<&'static str>,
    },
    /// The ring was created.
    Made {
        /// Operations that a shard needs and this kernel does not have.
        missing_operations: Vec<&'static str>,
        /// The ways of receiving that work, fastest first.
        working: Vec<ReceiveMode>,
    },
}

/// Creates a ring with the sizes of a shard, tests it, and removes it.
///
/// Some milliseconds after a ring was closed, the kernel interrupts each thread that has used it,
/// and a read with a timeout then fails with `EINTR`. So the test has a thread of its own, which
/// inherits the filters and capabilities of the caller.
pub fn run(world: &LinuxConfig, host: &Host) -> Trial {
    let test = || run_on_this_thread(world, host);
    thread::scope(|scope| match thread::Builder::new().spawn_scoped(scope, test) {
        Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        // No shard will get a thread either, and the start reports that.
        Err(_) => test(),
    })
}

fn run_on_this_thread(world: &LinuxConfig, host: &Host) -> Trial {
    if host.is_filtered && filter_kills() {
        return refused(&io::Error::from_raw_os_error(libc::EPERM));
    }
    let ring = when_returned(|| Ring::new(world.submission_entries, world.completion_entries));
    let mut ring = match ring {
        Ok(ring) => ring,
        Err(error) => return refused(&error),
    };
    let missing_operations = match ring.operations() {
        Ok(known) => missing_operations(&known),
        // Creating a ring is allowed, but registering is not. Without a registered eventfd a shard
        // cannot park.
        Err(error) => return refused(&error),
    };
    let works = |mode: &ReceiveMode| delivers(&mut ring, *mode).unwrap_or(false);
    let working = ReceiveMode::ALL.into_iter().filter(works).collect();
    Trial::Made { missing_operations, working }
}

/// Returns true if the seccomp filter ends a process that uses io_uring, as the filters of systemd
/// do. A child process tries it.
fn filter_kills() -> bool {
    const NONE: libc::c_long = 0;
    // SAFETY: without flags this is a fork whose end sends no signal. The child makes only system
    // calls, which need no lock of a thread that it lacks, and which get no memory.
    unsafe {
        let child = libc::syscall(libc::SYS_clone, NONE, NONE, NONE, NONE, NONE) as libc::pid_t;
        if child == 0 {
            libc::prctl(libc::PR_SET_DUMPABLE, NONE); // no core dump
            libc::signal(libc::SIGSYS, libc::SIG_DFL);
            for call in
                [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register]
            {
                libc::syscall(call, !NONE, NONE, NONE, NONE, NONE, NONE);
            }
            libc::_exit(0);
        }
        let mut status = 0;
        while child > 0
            && libc::waitpid(child, &raw mut status, libc::__WALL) < 0
            && io::Error::last_os_error().kind() == io::ErrorKind::Interrupted
        {}
        libc::WIFSIGNALED(status) && libc::WTERMSIG(status) == libc::SIGSYS
    }
}

fn refused(error: &io::Error) -> Trial {
    let errno = error.raw_os_error().unwrap_or(libc::EIO);
    let missing_flags = if errno == libc::EINVAL { missing_flags() } else { Vec::new() };
    Trial::Refused { errno, missing_flags }
}

fn missing_operations(known: &io_uring::Probe) -> Vec<&'static str> {
    let used = [
        (opcode::Accept::CODE, "ACCEPT"),
        (opcode::Recv::CODE, "RECV"),
        (opcode::PollAdd::CODE, "POLL_ADD"),
        (opcode::Send::CODE, "SEND"),
        (opcode::SendMsg::CODE, "SENDMSG"),
        (opcode::AsyncCancel::CODE, "ASYNC_CANCEL"),
        (opcode::Close::CODE, "CLOSE"),
        (opcode::Timeout::CODE, "TIMEOUT"),
        (opcode::TimeoutUpdate::CODE, "TIMEOUT_REMOVE"),
    ];
    let missing = used.iter().filter(|(code, _)| !known.is_supported(*code));
    missing.map(|(_, name)| *name).collect()
}

fn missing_flags() -> Vec<&'static str> {
    type Flag = fn(&mut io_uring::Builder) -> &mut io_uring::Builder;
    // DEFER_TASKRUN requires SINGLE_ISSUER, and TASKRUN_FLAG requires COOP_TASKRUN or
    // DEFER_TASKRUN.
    let flags: [(Flag, &str); 5] = [
        (|builder| builder.setup_cqsize(64), "IORING_SETUP_CQSIZE (Linux 5.5)"),
        (|builder| builder.setup_submit_all(), "IORING_SETUP_SUBMIT_ALL (5.18)"),
        (
            |builder| builder.setup_coop_taskrun().setup_taskrun_flag(),
            "IORING_SETUP_TASKRUN_FLAG (5.19)",
        ),
        (|builder| builder.setup_single_issuer(), "IORING_SETUP_SINGLE_ISSUER (6.0)"),
        (
            |builder| builder.setup_single_issuer().setup_defer_taskrun(),
            "IORING_SETUP_DEFER_TASKRUN (6.1)",
        ),
    ];
    let refused = |set: Flag| {
        let mut builder = IoUring::builder();
        let built = set(&mut builder).build(8);
        built.is_err_and(|error| error.raw_os_error() == Some(libc::EINVAL))
    };
    flags.iter().filter(|(set, _)| refused(*set)).map(|(_, name)| *name).collect()
}

/// Returns true if a written byte arrives in a provided buffer, or if this way needs none.
fn delivers(ring: &mut Ring, mode: ReceiveMode) -> io::Result<bool> {
    if mode == ReceiveMode::Readiness {
        return Ok(true);
    }
    let buffers = BufferGroup::provided(ring, BufferSize::Small, 4096, 2)?;
    let (reader, mut writer) = UnixStream::pair()?;
    let entry = mode.entry(reader.as_raw_fd(), BufferSize::Small).user_data(1);
    // SAFETY: it refers to no memory but that of `buffers`, which outlives it, see below.
    let pushed = unsafe { ring.push(&entry) };
    let first = if pushed.is_ok() && writer.write_all(b"x").is_ok() {
        next_completion(ring)
    } else {
        Ok(None)
    };
    // The end of the stream ends a multishot receive, and also one that missed the byte.
    drop(writer);
    while ring.under_way() > 0 && matches!(next_completion(ring), Ok(Some(_))) {}
    if ring.under_way() > 0 {
        // The kernel may still write into the buffers, so they are never unmapped.
        std::mem::forget(buffers);
        return Ok(false);
    }
    buffers.leave(ring);
    let more = mode == ReceiveMode::Multishot;
    let arrived =
        |first: RawCompletion| first.result == 1 && first.buffer.is_some() && first.more == more;
    Ok(first?.is_some_and(arrived))
}

fn next_completion(ring: &mut Ring) -> io::Result<Option<RawCompletion>> {
    for step in 0..STEPS {
        if step > 0 {
            thread::sleep(STEP);
        }
        ring.try_enter()?;
        ring.taken();
        if let Some(completion) = ring.take() {
            ring.taken();
            return Ok(Some(completion));
        }
    }
    Ok(None)
}

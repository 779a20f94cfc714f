//! A disk: synced writes of one size, one after the other.

use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FallocateFlags, OFlags, fallocate, fcntl_setfl};
use rustix::io::{ReadWriteFlags, pwritev2};

use super::client::{ClientWait, now_or_later, ping_pong};
use super::cpus::CpuPair;
use super::latency::{Latency, of_trips};
use super::pair;

/// Bytes of the file, as many as a log file of the server has. When it is full, the next write goes
/// to its beginning.
const FILE_BYTES: usize = 64 << 20;
/// Bytes of zeros that are written at once: the size with which the following writes are fastest.
const ZEROS_BYTES: usize = 64 << 10;
/// The alignment of writes that bypass the page cache.
const BLOCK_BYTES: usize = 4 << 10;

/// Writes so many bytes at a time into a new file and syncs them, and returns how long that took.
pub fn synced_writes(path: &Path, bytes: usize, duration: Duration) -> io::Result<Latency> {
    of_trips(duration, writer(path, bytes)?)
}

/// Like [`synced_writes`], as a log does whose backlog grows: whole blocks bypass the page cache,
/// and go to room that is allocated but was never written.
pub fn growing_writes(path: &Path, bytes: usize, duration: Duration) -> io::Result<Latency> {
    let file = File::create(path)?;
    // If the file system refuses this, a log uses the page cache too.
    let _ = fcntl_setfl(&file, OFlags::DIRECT);
    let buffer = vec![0x5a_u8; bytes + 2 * BLOCK_BYTES];
    let blocks = &buffer[buffer.as_ptr().align_offset(BLOCK_BYTES)..];
    let blocks = &blocks[..bytes.next_multiple_of(BLOCK_BYTES)];
    let (mut at, mut allocated) = (0, 0);
    of_trips(duration, || {
        while allocated < at + blocks.len() {
            fallocate(&file, FallocateFlags::empty(), allocated as u64, FILE_BYTES as u64)?;
            allocated += FILE_BYTES;
        }
        file.write_all_at(blocks, at as u64)?;
        at += blocks.len();
        file.sync_data()
    })
}

/// Ping-pong with a server that writes and syncs each message before it answers. Both sides poll.
pub fn synced_echo(
    path: &Path,
    cpus: CpuPair,
    bytes: usize,
    duration: Duration,
) -> io::Result<Latency> {
    let mut write = writer(path, bytes)?;
    let serve = |listener: TcpListener| {
        let (mut socket, mut message) = (listener.accept()?.0, vec![0; bytes]);
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        // An error ends the connection, which the client reports unless it has ended it.
        while let Ok(received) = now_or_later(socket.read(&mut message)) {
            if received == 0 {
                cpus.pause();
            } else {
                write()?;
                socket.write_all(&message[..received])?;
            }
        }
        Ok(())
    };
    pair::run(cpus, serve, |address| ping_pong(address, cpus, ClientWait::Polling, bytes, duration))
}

/// Like [`synced_echo`] with three hosts of one thread each, which sleep while they wait. The first
/// one passes each message on, syncs it itself, and answers when a second host has synced it.
pub fn replicated_echo(
    path: &Path,
    cpus: CpuPair,
    bytes: usize,
    duration: Duration,
) -> io::Result<Latency> {
    let [mut write, second, third] = [
        writer(path, bytes)?,
        writer(&path.with_extension("2"), bytes)?,
        writer(&path.with_extension("3"), bytes)?,
    ];
    let confirmations = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    confirmations.set_read_timeout(Some(Duration::from_secs(30)))?;
    let (listener, leader) =
        (TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, confirmations.local_addr()?);
    std::thread::scope(|scope| {
        let mut followers = Vec::new();
        for mut write in [second, third] {
            followers.push(TcpStream::connect(listener.local_addr()?)?);
            let (mut socket, to_leader) =
                (listener.accept()?.0, UdpSocket::bind((leader.ip(), 0))?);
            // If both fail, the leader waits in vain and reports that.
            scope.spawn(move || -> io::Result<()> {
                let (mut messages, mut received) = (vec![0; 64 * bytes], 0);
                loop {
                    received += now_or_later(socket.read(&mut messages))?;
                    write()?;
                    to_leader.send_to(&received.to_le_bytes(), leader)?;
                }
            });
        }
        followers.iter().try_for_each(|follower| follower.set_nodelay(true))?;
        let lead = move |listener: TcpListener| {
            let (mut socket, mut message) = (listener.accept()?.0, vec![0; bytes]);
            let (mut sent, mut confirmed) = (0, 0_usize.to_le_bytes());
            while socket.read_exact(&mut message).is_ok() {
                followers.iter_mut().try_for_each(|follower| follower.write_all(&message))?;
                sent += bytes;
                write()?;
                while usize::from_le_bytes(confirmed) < sent {
                    confirmations.recv(&mut confirmed)?;
                }
                socket.write_all(&message)?;
            }
            Ok(())
        };
        pair::run(cpus, lead, |to| ping_pong(to, cpus, ClientWait::Blocking, bytes, duration))
    })
}

/// Creates a file, and returns a function that writes and syncs its next bytes.
///
/// The file is filled with zeros first, like a log file of the server: then a write changes nothing
/// but its content, and syncing it is faster.
fn writer(path: &Path, bytes: usize) -> io::Result<impl FnMut() -> io::Result<()> + use<>> {
    let mut file = File::create(path)?;
    for _ in 0..FILE_BYTES / ZEROS_BYTES {
        file.write_all(&[0; ZEROS_BYTES])?;
    }
    file.sync_all()?;
    let (content, mut at) = (vec![0x5a_u8; bytes], 0_usize);
    Ok(move || {
        let content = [IoSlice::new(&content)];
        if pwritev2(&file, &content, at as u64, ReadWriteFlags::DSYNC)? < bytes {
            return Err(io::Error::from(ErrorKind::WriteZero));
        }
        at += bytes;
        if at + bytes > FILE_BYTES {
            at = 0;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_timed_and_stay_within_the_file() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (path, duration) = (folder.path().join("file"), Duration::from_millis(50));
        let latency = synced_writes(&path, FILE_BYTES / 2 - 1, duration).expect("there is room");
        assert!(latency.count > 0 && latency.p50 > 0, "{latency:?}");
        assert_eq!(path.metadata().expect("it is there").len(), FILE_BYTES as u64);
    }
}

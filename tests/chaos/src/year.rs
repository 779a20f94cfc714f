//! The real program as the host for the year of [`ringway_shop`], with days of some seconds.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use ringway_shop::{Checked, Figures, Host, MONTHS, PEAK_WEEKS, WEEK_DAYS, Year};
use rustix::process::Signal;

use crate::Settings;
use crate::cluster::hosts::finish;
use crate::ground::{Ground, Recipe};
use crate::server::{Launch, Server};
use crate::storage::Disk;

/// A month has up to five weeks, if their days can be about that long.
const DAY_MS: u64 = 10_000;
/// The time within which a request has to be answered, also on a busy host.
const PATIENCE: Duration = Duration::from_secs(120);

pub fn run(
    settings: &Settings,
    program: PathBuf,
    seed: u64,
    folder: &Path,
    interrupted: &AtomicBool,
) -> Checked {
    let all_ms = settings.duration.as_millis() as u64;
    let weeks = (all_ms / MONTHS / WEEK_DAYS / DAY_MS).clamp(1, 5);
    let day_ms = (all_ms / (MONTHS * weeks + PEAK_WEEKS) / WEEK_DAYS).max(100);
    let orders = (settings.orders * day_ms / 1_000).max(20);
    let year = Year { seed, weeks, day_ms, orders, is_noisy: true, mistake: None };
    let (shards, for_orders_mib) = (settings.shards, year.disk_bytes() >> 20);
    let disk_mib = 16 + 4 * u64::from(shards) + for_orders_mib;
    let memory_mib = 64 + 16 * u64::from(shards) + for_orders_mib / 2;
    println!("{memory_mib} MiB of memory, {disk_mib} MiB of disk, days of {day_ms} ms");
    let disk = Disk::mount(folder, disk_mib);
    let disk = disk.inspect_err(|why| println!("without a limit on the disk: {why}")).ok();
    let more = [&["--spin=0s".to_owned()], &settings.serve[..]].concat();
    let launch = Launch { program: program.clone(), more, token: String::new() };
    let data = folder.join("queues");
    let mut ground = Ground::new(Recipe { launch, shards, data: data.clone() }, true)?;
    ground.disk = disk;
    match &ground.room {
        Ok(room) => room.limit(Some(memory_mib << 20))?,
        Err(why) => println!("without limits on memory: {why}"),
    }
    let (copy, began, starts) = (folder.with_extension("copy"), Instant::now(), Vec::new());
    let mut host =
        Program { ground, program, shards, data, copy, began, starts, interrupted, socket: None };
    // The server chooses its sizes by the limit that it finds at its start.
    host.restart(false)?;
    let outcome = year.play(&mut host);
    let medians = host.starts.chunks_mut((weeks * WEEK_DAYS) as usize).map(|month| {
        month.sort();
        month[month.len() / 2].as_millis()
    });
    println!("median ms of a start, by month: {:?}", Vec::from_iter(medians));
    outcome.map_err(|why| format!("{why}; the server said:\n{}", host.ground.server.said()))
}

struct Program<'a> {
    ground: Ground,
    program: PathBuf,
    shards: u16,
    data: PathBuf,
    /// The place for a backup of `data`.
    copy: PathBuf,
    began: Instant,
    /// The duration of the start of each day. It depends on the host, and is not judged.
    starts: Vec<Duration>,
    interrupted: &'a AtomicBool,
    socket: Option<TcpStream>,
}

impl Program<'_> {
    fn socket(&self) -> &TcpStream {
        self.socket.as_ref().expect("the shop connects first")
    }

    /// Starts a second server on a backup, so that the first one keeps its age. Returns the bytes
    /// that this start has read.
    fn start_copy(&mut self) -> Checked<u64> {
        finish(
            Command::new(&self.program).args(["data", "backup"]).args([&self.data, &self.copy]),
        )?;
        let (place, began) = (((Ipv4Addr::LOCALHOST, 0).into(), self.shards), Instant::now());
        let server = Server::spawn(&self.program, place, Some(&self.copy), &[], None)?.serving()?;
        self.starts.push(began.elapsed());
        server.number("io", "rchar:", 0)
    }
}

impl Host for Program<'_> {
    fn connect(&mut self) -> Checked {
        let socket = TcpStream::connect(self.ground.address).and_then(|socket| {
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(PATIENCE))?;
            socket.set_write_timeout(Some(PATIENCE)).map(|()| socket)
        });
        self.socket = Some(socket.map_err(|error| format!("cannot connect: {error}"))?);
        Ok(())
    }

    fn send(&mut self, bytes: &[u8]) -> Checked {
        self.socket().write_all(bytes).map_err(|error| format!("cannot send: {error}"))
    }

    fn receive(&mut self, bytes: &mut Vec<u8>) -> Checked {
        let mut buffer = [0; 16 << 10];
        let length = self.socket().read(&mut buffer).map_err(|error| error.to_string())?;
        bytes.extend_from_slice(&buffer[..length]);
        if length == 0 { Err("the connection ends".into()) } else { Ok(()) }
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    fn pass(&mut self, ms: u64) -> Checked {
        thread::sleep(Duration::from_millis(ms));
        if self.interrupted.load(Ordering::Relaxed) { Err("interrupted".into()) } else { Ok(()) }
    }

    fn set_wall_ahead(&mut self, seconds: i64) -> Checked {
        self.ground.server.set_wall_ahead(seconds)
    }

    fn restart(&mut self, crashes: bool) -> Checked {
        self.socket = None;
        self.ground.server.signal(if crashes { Signal::KILL } else { Signal::TERM });
        let status = self.ground.server.end()?;
        if !crashes && !status.success() {
            return Err(format!("the server ended with {status}"));
        }
        self.ground.start_again(self.shards)
    }

    fn measure(&mut self) -> Checked<Figures> {
        let memory = self.ground.server.number("status", "RssAnon:", 0)? << 10;
        let (files, start) = (Figures::of_directory(&self.data), self.start_copy());
        let removed = fs::remove_dir_all(&self.copy).map_err(|error| error.to_string());
        let start = start?;
        removed.map(|()| Figures { memory, start, ..files })
    }
}

//! Rounds in which the [generator](ringway_generator) sends any request to servers with little
//! memory and a small disk. They have to stay up and within their memory, start again after each
//! fault, and let workers finish all work.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use ringway_checker::Checker;
use ringway_checker::chance::Chance;
use ringway_checker::clients::{Found, Outside};
use ringway_generator::{Generator, Scale, Stage, drain};
use ringway_load::check::Sockets;
use serde_json::Value;

use crate::Settings;
use crate::application::servers::Servers;
use crate::cluster::hosts;
use crate::fault::Fault;
use crate::server::{Launch, Server, number_of};
use crate::storage::Disk;

const MEMORY_MIB: u64 = 64;
const DISK_MIB: u64 = 128;
/// What a server may have beyond `--memory`, once and for each shard: see docs/settings.md.
const ALLOWANCE_MIB: u64 = 16;
/// What a `data` command may have: see docs/storage.md.
const COMMAND_MIB: u64 = 32;
/// The cap on further private mappings between two looks. An allocation beyond it ends the server,
/// however briefly it was needed. A fixed cap would also count the addresses of freed memory.
const CAP_MIB: u64 = 2 * MEMORY_MIB;

/// The longest load of a round. Short rounds try more seeds.
const LOAD: Duration = Duration::from_secs(6);
/// The longest time for any part of a round. The drain itself notices much sooner if work stands
/// still, but half a million messages take minutes on a busy host.
const PATIENCE: Duration = Duration::from_secs(900);
const LOOK_EVERY: Duration = Duration::from_millis(2);

const OPENAPI: &str = include_str!("../../../server/gateway/src/http/openapi.json");

type Checked<T = ()> = Result<T, String>;

pub fn run(
    settings: &Settings,
    program: PathBuf,
    seed: u64,
    folder: &Path,
    interrupted: &AtomicBool,
) -> Checked {
    let disk = (settings.hosts == 1).then(|| Disk::mount(folder, DISK_MIB)).transpose();
    let _disk = disk.inspect_err(|why| println!("without a limit on the disk: {why}"));
    let (data, copy) = (folder.join("queues"), folder.with_extension("copy"));
    let mut more = vec![format!("--memory={MEMORY_MIB}MiB")];
    more.extend((settings.hosts == 1).then(|| "--spin=0s".into()));
    more.extend_from_slice(&settings.serve);
    let launch = Launch { program: program.clone(), more, token: String::new() };
    let servers = Servers::start(settings, launch, &data, seed)?;
    let data = if settings.hosts == 1 { data } else { hosts::data(0).into() };
    let mut run = Run { settings, interrupted, servers, program, data, copy, peak_mib: 0 };
    let began = Instant::now();
    for seed in seed.. {
        if began.elapsed() > *settings.duration {
            break;
        }
        let played = run.round(seed).map_err(|why| format!("the round with seed {seed}: {why}"));
        println!("{:8.1} s  seed {seed}: {}", began.elapsed().as_secs_f64(), played?);
    }
    run.servers.end()
}

struct Run<'a> {
    settings: &'a Settings,
    interrupted: &'a AtomicBool,
    servers: Servers,
    program: PathBuf,
    data: PathBuf,
    /// The place for a backup of `data`.
    copy: PathBuf,
    /// The most private memory of a server in this round.
    peak_mib: u64,
}

impl Run<'_> {
    fn round(&mut self, seed: u64) -> Checked<String> {
        let (mut chance, addresses) = (Chance::new(!seed), self.servers.sockets());
        let mut generator = Generator::new(seed, Scale::Large, addresses.len());
        println!("            {:?}", generator.plan());
        let queues = generator.plan().queues.clone();
        let [is_loading, may_drain] = [true, false].map(|it| Arc::new(AtomicBool::new(it)));
        let flags = [is_loading.clone(), may_drain.clone()];
        // The thread is left behind if a server fails.
        let clients = thread::spawn(move || {
            let mut stage = Real::new(addresses);
            while !flags[1].load(Ordering::Relaxed) {
                generator.is_active = flags[0].load(Ordering::Relaxed);
                stage.lend(&mut |outside| generator.step(outside));
                stage.pass();
            }
            drain(&mut generator, &mut stage).map(|()| generator.totals())
        });
        self.peak_mib = 0;
        let load = LOAD.min(*self.settings.round);
        self.watch_for(load.mul_f64(chance.between(1, 9) as f64 / 10.0))?;
        let fault = self.cause_fault(&mut chance)?;
        self.watch_for(load / 2)?;
        is_loading.store(false, Ordering::Relaxed);
        self.read_pages(&queues)?;
        let command_mib = self.back_up()?;
        may_drain.store(true, Ordering::Relaxed);
        self.watch(|| clients.is_finished())?;
        let drained = clients.join().map_err(|_| "the clients have panicked")?;
        let [done, refused] = drained.map_err(|why| self.with_logs(&why))?;
        self.servers.await_room().map_err(|why| self.with_logs(&format!("in the end, {why}")))?;
        Ok(format!(
            "{done} requests carried out, {refused} refused, {fault:?}; a server had {} MiB, and a \
             command {command_mib} MiB",
            self.peak_mib
        ))
    }

    fn cause_fault(&mut self, chance: &mut Chance) -> Checked<Fault> {
        let all = [Fault::KillServer, Fault::DrainServer, Fault::MoveLeader, Fault::KillAll];
        let fault = chance.pick(&all[..if self.settings.hosts == 1 { 2 } else { 4 }]);
        let suffered = self.servers.suffer(fault, chance, || Ok(()));
        suffered.map(|_| fault).map_err(|why| self.with_logs(&format!("after {fault:?}, {why}")))
    }

    fn watch_for(&mut self, time: Duration) -> Checked {
        let until = Instant::now() + time;
        self.watch(|| Instant::now() >= until)
    }

    /// Requires that all servers run and keep to their memory, until something is done.
    fn watch(&mut self, mut is_done: impl FnMut() -> bool) -> Checked {
        // A host of a cluster starts again with up to three shards.
        let shards = self.settings.shards.max(if self.settings.hosts == 1 { 1 } else { 3 });
        let began = Instant::now();
        while !is_done() {
            if self.interrupted.load(Ordering::Relaxed) {
                return Err("it was interrupted".into());
            } else if began.elapsed() > PATIENCE {
                return Err(self.with_logs("the work does not end"));
            }
            for server in self.servers.processes() {
                if server.has_ended() {
                    return Err(format!(
                        "a server ended with {}: {}",
                        server.end()?,
                        server.said()
                    ));
                }
                server.cap_growth(CAP_MIB << 20);
                self.peak_mib = self.peak_mib.max(private_mib(server.process_id()));
            }
            if self.peak_mib > MEMORY_MIB + ALLOWANCE_MIB * (1 + u64::from(shards)) {
                let used = format!("a server has used {} of {MEMORY_MIB} MiB", self.peak_mib);
                return Err(self.with_logs(&used));
            }
            thread::sleep(LOOK_EVERY);
        }
        Ok(())
    }

    /// Requires an answer for each page of the HTTP interface, with each of these queues.
    fn read_pages(&mut self, queues: &[&str]) -> Checked {
        let described: Value = serde_json::from_str(OPENAPI).expect("it is JSON");
        let paths = described["paths"].as_object().into_iter().flatten();
        let paths = paths.filter(|(_, methods)| !methods["get"].is_null()).flat_map(|(path, _)| {
            queues.iter().map(|queue| {
                let path = path.replace("{queue}", &queue.replace('/', "%2F"));
                path.replace("{workflow}", queue.trim_end_matches(".flow"))
                    .replace("{instance}", "x1")
            })
        });
        let (paths, address) = (BTreeSet::from_iter(paths), self.servers.sockets()[0]);
        let reader = thread::spawn(move || {
            paths.iter().try_for_each(|it| get(address, it).map_err(|why| format!("{it}: {why}")))
        });
        self.watch(|| reader.is_finished())?;
        reader.join().map_err(|_| "the reader has panicked")?.map_err(|why| self.with_logs(&why))
    }

    /// Makes a backup and checks it. Returns the most private memory of these two commands.
    fn back_up(&mut self) -> Checked<u64> {
        let (mut peak_mib, paths) = (0, [self.data.clone(), self.copy.clone()]);
        for (verb, paths) in [("backup", &paths[..]), ("check", &paths[1..])] {
            let mut command = Command::new(&self.program);
            command.args(["data", verb]).args(paths).stdout(Stdio::null()).stderr(Stdio::piped());
            let mut child = command.spawn().map_err(|error| error.to_string())?;
            self.watch(|| {
                peak_mib = peak_mib.max(private_mib(child.id()));
                !matches!(child.try_wait(), Ok(None))
            })?;
            let output = child.wait_with_output().map_err(|error| error.to_string())?;
            if !output.status.success() || peak_mib > COMMAND_MIB {
                let (status, said) = (output.status, String::from_utf8_lossy(&output.stderr));
                return Err(format!("`data {verb}` used {peak_mib} MiB, with {status}: {said}"));
            }
        }
        fs::remove_dir_all(&self.copy).map(|()| peak_mib).map_err(|error| error.to_string())
    }

    fn with_logs(&mut self, why: &str) -> String {
        let logs = self.servers.processes().iter().map(Server::said);
        format!("{why}; the servers said:\n{}", String::from_iter(logs))
    }
}

/// Reads a page to its end, or the start of a stream of messages. Any status is an answer.
fn get(address: SocketAddr, path: &str) -> io::Result<()> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(Duration::from_secs(100)))?;
    write!(socket, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    socket.read_exact(&mut [0; "HTTP/1.1 200".len()])?;
    let rest = if path.ends_with("/messages") { 0 } else { u64::MAX };
    io::copy(&mut socket.take(rest), &mut io::sink()).map(drop)
}

/// Returns 0 for a process that has just ended.
fn private_mib(process: u32) -> u64 {
    number_of(process, "status", "RssAnon:", 0).unwrap_or(0) >> 10
}

/// Real sockets and real time.
struct Real {
    sockets: Sockets,
    moved_bytes: u64,
    connections: u64,
}

impl Real {
    fn new(addresses: Vec<SocketAddr>) -> Self {
        Self { sockets: Sockets::new(addresses), moved_bytes: 0, connections: 0 }
    }
}

impl Stage for Real {
    fn lend(&mut self, act: &mut dyn FnMut(&mut Outside<'_>)) {
        // No history is judged, since the faults end connections at any time.
        let (checker, found) = (&mut Checker::new(), &mut Found::default());
        let (network, connections) = (&mut self.sockets, &mut self.connections);
        act(&mut Outside { network, checker, connections, messages: &mut 0, found });
    }

    fn pass(&mut self) {
        if std::mem::replace(&mut self.moved_bytes, self.sockets.moved()) == self.sockets.moved() {
            self.rest(100_000);
        }
    }

    fn rest(&mut self, ns: u64) {
        thread::sleep(Duration::from_nanos(ns));
    }
}

//! How long a server needs until it serves.

use std::process::{Command, Stdio};
use std::time::Instant;

use crate::runner::figure::{Failure, Figure, Figures};
use crate::runner::server::Server;
use crate::runner::spread::Spread;
use crate::runner::subject::{Bench, Subject};

/// Starts of one measurement, whose median counts: of a server, and of a shell. That takes a
/// millisecond and varies more.
const STARTS: usize = 5;
const SHELL_STARTS: usize = 25;

/// From starting `ringway serve` with so many shards until it accepts connections.
#[derive(Debug)]
pub struct Start(pub u32);

impl Subject for Start {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let shards = self.0.to_string();
        let flags = ["--shards".into(), shards, "--cpus".into(), bench.cpus.list()];
        median_of(STARTS, || Server::start(&bench.program, &flags))
    }
}

/// Starting a program that ends at once: the reference of the host.
#[derive(Debug)]
pub struct Spawn;

impl Subject for Spawn {
    fn measure(&self, _: &Bench) -> Result<Figures, Failure> {
        let shell = || Command::new("/bin/sh").args(["-c", "exit 0"]).stdin(Stdio::null()).status();
        median_of(SHELL_STARTS, || Ok(shell()?))
    }
}

/// The time to drop the result of `start` does not count.
fn median_of<T>(starts: usize, start: impl Fn() -> Result<T, Failure>) -> Result<Figures, Failure> {
    let time = |began: Instant| start().map(|_running| began.elapsed().as_nanos() as f64);
    let times: Result<Vec<_>, _> = (0..starts).map(|_| time(Instant::now())).collect();
    let median = Spread::of(&times?).map(|spread| spread.median);
    Ok(Figures::default().with(Figure::StartNs, median))
}

//! Our server as a subject: under the load generator, or idle.

use std::time::Duration;

use super::figure::{Failure, Figure, Figures};
use super::load_run::LoadRun;
use super::process::{cpu_percent, resident_bytes};
use super::server::Server;
use super::subject::{Bench, Subject};

/// Start-up is not idling.
const SETTLES: Duration = Duration::from_millis(500);

impl Subject for LoadRun {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let (shards, cpu) = (self.shards.to_string(), bench.cpus.server.to_string());
        let flags = ["--shards", &shards, "--cpus", &cpu].map(str::to_owned);
        self.drive(bench, &[Server::start(&bench.program, &flags)?], |settings| settings)
    }
}

/// CPU share and resident memory of a server with so many shards and nothing to do.
#[derive(Debug)]
pub struct Idle(pub u32);

impl Subject for Idle {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let flags = ["--shards".into(), self.0.to_string(), "--cpus".into(), bench.cpus.list()];
        let server = Server::start(&bench.program, &flags)?;
        std::thread::sleep(SETTLES);
        Ok(Figures::from([
            (Figure::CpuPercent, cpu_percent(server.id(), bench.idle)?),
            (Figure::ResidentBytes, resident_bytes(server.id())? as f64),
        ]))
    }
}

#[cfg(test)]
mod tests {
    use super::super::server::tests::Script;
    use super::*;
    use crate::floors::CpuPair;

    /// `$9` is the value of `--port-file`: serve --listen A --shards 2 --cpus L --port-file F.
    fn check(name: &str, script: &str, is_idle: bool) {
        let script = Script::new(script);
        let bench = Bench::quick(script.path.clone(), CpuPair { server: 0, client: 1 });
        let bench = Bench { idle: Duration::from_millis(200), ..bench };
        let figures = Idle(2).measure(&bench).expect("it ran");
        let share = figures.get(Figure::CpuPercent).expect("a share");
        assert_eq!(share < 0.1, is_idle, "{name} used {share} %");
        assert!(figures.get(Figure::ResidentBytes) > Some(50_000.0), "{figures:?}");
    }

    #[test]
    fn idling_and_spinning_are_told_apart() {
        check("sleeps", "echo 127.0.0.1:1 > $9; exec sleep 60", true);
        check("spins", "echo 127.0.0.1:1 > $9; while :; do :; done", false);
    }
}

//! The cost of job control, and whether it grows with the number of tenants, jobs and schedules.
//! `docs/jobs.md` shows this table.

use std::time::Duration;

use ringway_client::{
    Attribute, Batch, Client, Controls, Error, QueueId, ScheduleRule, TakeOptions,
};
use ringway_measure::load::Settings;
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::process::resident_bytes;
use ringway_measure::runner::subject::Bench;
use ringway_protocol::record::{ID, TENANT};

use super::server::{NO_SPIN, PAYLOAD, Work::InMemory, connect, dropping, serve};
use super::tables::LEASED;
use super::{Row, Run, Table, failed, on_cpu, under_load, warm_up};

const BATCH: u64 = 250;
const TENANTS: LoadRun = LoadRun { load_flags: &["--tenants", "10000"], ..LEASED };
/// `ringway load` tracks jobs for a second. After this time, as many are forgotten as are added.
const STEADY: Duration = Duration::from_secs(3);

/// The ratios are those of the server's CPU time.
pub const JOBS: Table = Table {
    name: "jobs",
    head: "job control",
    columns: &[
        (Figure::ServerCpuNsPerMessage, "CPU time of a message"),
        (Figure::ResidentBytes, "memory of each"),
    ],
    rows: &[
        Row::reference("plain", &InMemory(LEASED)),
        Row::ours("10,000 tenants", &InMemory(TENANTS)).against("plain"),
        Row::ours("tracked ids", &Run(tracked)).against("plain"),
        Row::reference("100,000 waiting tenants", &Run(|it| tenants(it, 100_000))),
        Row::ours("1 million waiting tenants", &Run(|it| tenants(it, 1_000_000)))
            .against("100,000 waiting tenants"),
        Row::reference("1 million outcomes", &Run(|it| outcomes(it, 1_000_000))),
        Row::ours("10 million outcomes", &Run(|it| outcomes(it, 10_000_000)))
            .against("1 million outcomes"),
        Row::reference("10,000 schedules", &Run(|it| schedules(it, 10_000))),
        Row::ours("100,000 schedules", &Run(|it| schedules(it, 100_000)))
            .against("10,000 schedules"),
    ],
};

/// Measures the whole life of an id. The rows with outcomes measure a table that grows.
fn tracked(bench: &Bench) -> Result<Figures, Failure> {
    let warmup = if bench.is_quick { warm_up(bench) } else { STEADY };
    let run = LoadRun { load_flags: &["--dedup", "job"], ..LEASED };
    run.drive(bench, &[serve(bench, NO_SPIN)?], |it| Settings { warmup, ..it })
}

/// A queue, and the number of things that it keeps.
struct Filled {
    client: Client,
    queue: QueueId,
    count: u64,
}

impl Filled {
    /// Puts messages that have their number in a header.
    fn put(&self, name: &str, first: u64, count: u64) -> Result<(), Error> {
        for first in (first..first + count).step_by(BATCH as usize) {
            let mut batch = Batch::default();
            for number in (first..first + BATCH).map(|number| number.to_string()) {
                batch.push(&[Attribute::Header { name, value: number.as_bytes() }], &PAYLOAD)?;
            }
            self.client.put_batch(self.queue, &batch)?;
        }
        Ok(())
    }

    fn consume(&self, mut left: u64) -> Result<(), Error> {
        let options = TakeOptions { messages_max: BATCH as u32, ..TakeOptions::default() };
        while left > 0 {
            let taken = self.client.take(self.queue, &options)?;
            self.client.ack(&taken, &[taken.all()])?;
            left -= taken.count() as u64;
        }
        Ok(())
    }

    fn run_jobs(&self, first: u64, count: u64) -> Result<(), Error> {
        let mut firsts = (first..first + count).step_by(BATCH as usize);
        firsts.try_for_each(|first| self.put(ID, first, BATCH).and_then(|()| self.consume(BATCH)))
    }
}

/// Measures the memory that `fill` needs, and the CPU time of the messages that `run` counts.
fn measure(
    bench: &Bench,
    count: u64,
    fill: impl FnOnce(&Filled) -> Result<(), Error> + Send,
    run: impl FnOnce(&Filled) -> Result<u64, Error> + Send,
) -> Result<Figures, Failure> {
    let (server, count) = (serve(bench, NO_SPIN)?, if bench.is_quick { BATCH } else { count });
    on_cpu(bench.cpus.client, || {
        let (client, before) = (connect(&server)?, resident_bytes(server.id())?);
        let filled = Filled { queue: client.declare("jobs", None).map_err(failed)?, client, count };
        fill(&filled).map_err(failed)?;
        let each = resident_bytes(server.id())?.saturating_sub(before) as f64 / count as f64;
        let figures = under_load(&[server.id()], || run(&filled).map_err(failed))?;
        Ok(figures.with(Figure::ResidentBytes, Some(each)))
    })
}

/// Returns the number of messages whose CPU time is measured.
fn messages(bench: &Bench) -> u64 {
    if bench.is_quick { BATCH } else { 1_000_000 }
}

/// Each tenant has a waiting message, and puts another one when that is done.
fn tenants(bench: &Bench, count: u64) -> Result<Figures, Failure> {
    let run = |it: &Filled| {
        for done in (0..messages(bench)).step_by(BATCH as usize) {
            it.consume(BATCH)?;
            it.put(TENANT, done % it.count, BATCH)?;
        }
        Ok(messages(bench))
    };
    measure(bench, count, |it| it.put(TENANT, 0, it.count), run)
}

fn outcomes(bench: &Bench, count: u64) -> Result<Figures, Failure> {
    let fill = |it: &Filled| {
        it.client
            .configure(it.queue, &Controls { track_ms: Some(86_400_000), ..Controls::default() })?;
        it.run_jobs(0, it.count)
    };
    measure(bench, count, fill, |it| {
        it.run_jobs(it.count, messages(bench)).map(|()| messages(bench))
    })
}

/// All schedules are due at the same times.
fn schedules(bench: &Bench, count: u64) -> Result<Figures, Failure> {
    let seconds = if bench.is_quick { 1 } else { 6 };
    let fill = |it: &Filled| {
        it.client
            .alter(it.queue, ringway_client::QueueOptions { messages_max: BATCH, ..dropping() })?;
        (0..it.count).try_for_each(|number| {
            let (cron, zone) = (format!("*/{seconds} * * * * *"), Some("Europe/Berlin".into()));
            let rule = ScheduleRule {
                name: number.to_string(),
                cron,
                zone,
                overlap: true,
                ..Default::default()
            };
            it.client.set_schedule(it.queue, &rule).map(drop)
        })
    };
    measure(bench, count, fill, |it| {
        let puts = || it.client.stat_queue(it.queue).map(|figures| figures.get(0, "puts"));
        let before = puts()?;
        std::thread::sleep(Duration::from_secs(seconds));
        Ok(puts()? - before)
    })
}

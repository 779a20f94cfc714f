//! Alerts about pools.

use super::{GATED, Pool};
use crate::alerts::{Recording, Scrape};
use crate::command::Server;

fn started(code: &str) -> (Server, Pool) {
    let server = Server::start(&["--shards=1", "--spin=0s"]);
    server.queue(&["declare", "jobs"]).well();
    let pool = Pool::start(&server, code, &["-n", "1", "--python", "tasks:handle"]);
    (server, pool)
}

#[ignore = "needs promtool"]
#[test]
fn an_idle_pool_and_a_long_job_raise_nothing_but_a_killed_pool_does() {
    let (server, pool) = started(GATED);
    let when = |metric, value| Scrape::when(&[&server.address], |it| it.sum(metric) == value);
    let idle = when("pool_workers_running", 1.0);
    server.queue(&["put", "jobs", "wait 1", "wait 2", "wait 3"]).well();
    let busy = when("pool_workers_busy", 1.0);
    Recording::of(&idle).then_for_long(&busy).fires(&[]);
    drop(pool);
    Recording::of(&Scrape::when(&[&server.address], |it| it.entries("stuck") > 0))
        .fires(&["RingwayQueueStuck"]);
}

#[ignore = "needs promtool"]
#[test]
fn workers_that_cannot_start() {
    let (server, _pool) = started("import no_such_module");
    let broken = Scrape::when(&[&server.address], |it| it.entries("workers_fail") > 0);
    Recording::of(&broken).fires(&["RingwayWorkersCannotStart"]);
}

#[ignore = "needs promtool"]
#[test]
fn a_deploy_that_has_failed() {
    let (server, pool) = started(GATED);
    Scrape::when(&[&server.address], |it| it.sum("pool_workers_running") == 1.0);
    pool.write("import no_such_module");
    pool.signal("HUP");
    let failed = Scrape::when(&[&server.address], |it| it.entries("deploy_failed") > 0);
    Recording::of(&failed).fires(&["RingwayDeployFailed"]);
}

#[ignore = "needs promtool"]
#[test]
fn workers_that_crash_in_each_job() {
    let (server, _pool) = started("import os\ndef handle(job):\n    os._exit(3)");
    let runs = |it: &Scrape| it.sum("pool_workers_running") == 1.0;
    let before = Scrape::when(&[&server.address], runs);
    server.queue(&["put", "jobs", "a", "b", "c"]).well();
    let has_crashed =
        |it: &Scrape| it.entries("jobs_fail") > 0 && it.sum("pool_restarts_total") > 0.0;
    let after = Scrape::when(&[&server.address], has_crashed).without("workers_fail");
    Recording::repeating(&before, &after).fires(&["RingwayJobsFail", "RingwayWorkersCrash"]);
}

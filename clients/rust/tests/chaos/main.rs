//! At-least-once delivery from end to end: callers of both clients use connections that fail by a
//! seed, and the checker judges all that they requested and received.
//!
//! `SEED=7` replays a choice of faults, and `SEEDS=100` tries that many. The timing of threads and
//! sockets still differs from run to run.

mod faults;
#[path = "../../../../tests/common/waiting.rs"]
mod waiting;

use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use ringway_chaos::caller::{Place, Scene};
use ringway_chaos::crew::{Plant, declare, harm, runtime, sweep, work};
use ringway_chaos::history::{History, judge};
use ringway_chaos::proxy::{self, End, HALF_OPEN, Proxy, Treatment};
use ringway_checker::chance::Chance;
use ringway_checker::{Verdict, Violation};
use ringway_client::{Client, Options};
use ringway_shards::plane::{Plane, PlaneConfig};

/// The default number of seeds, which run at the same time.
const SEEDS: u64 = 4;
/// How long callers work.
const LOAD: Duration = Duration::from_millis(2_500);
const LEASE_MS: u32 = 800;
/// Most bytes that a connection carries before it ends.
const ENDS_WITHIN_BYTES: usize = 200_000;
/// How early a server may read its clock, since its threads may lose their CPU after that.
const SLACK: Duration = Duration::from_millis(300);

/// Random faults of a connection.
fn treatment(chance: &mut Chance) -> Treatment {
    let silent = [End::Silence, End::Standstill];
    let ends = [End::Close, End::Reset, End::Reset, End::HalfOpen, chance.pick(&silent)];
    Treatment {
        delay: Duration::from_micros(chance.magnitude(8_000) as u64),
        piece: if chance.once_in(2) { 0 } else { chance.magnitude(4_096) },
        end: Some((chance.pick(&ends), chance.magnitude(ENDS_WITHIN_BYTES))),
    }
}

fn run(seed: u64, plant: Option<Plant>) -> (Vec<Violation>, [u64; 5]) {
    let mut chance = Chance::new(seed);
    let config = PlaneConfig { shards: 2, ..PlaneConfig::default() };
    let plane = Plane::start(config).expect("this host can");
    let direct = Options { shard_aware: false, ..Options::default() };
    let direct = Client::connect(&plane.address().to_string(), &direct).expect("it listens");
    let history = History::kept(0);
    let places = [false, true, true].map(|remembers| {
        let name = format!("place-{}", chance.between(0, u64::MAX));
        let queue = declare(&direct, &name, (remembers, LEASE_MS), &history).expect("it is new");
        Place::new(name, remembers, queue)
    });
    let mut faults = chance.fork();
    let proxy = Proxy::start(plane.address(), move || treatment(&mut faults));
    let until = Instant::now() + LOAD;
    let is_over = || Instant::now() >= until;
    let scene =
        Scene { places: &places, history: &history, is_over: &is_over, pause_max: Duration::ZERO };
    work(&proxy.address(), &mut chance, &scene);
    let queues = places.each_ref().map(Place::queue);
    if let Some(plant) = plant {
        harm(plant, &direct, queues[0], &history).expect("nothing fails here");
    }
    let ended = proxy.ended();
    drop(proxy);
    // Requests that are still on their way to the plane arrive within this time, or not at all.
    thread::sleep(HALF_OPEN + Duration::from_millis(100));
    sweep(&direct, &queues, &history).expect("everything comes");
    plane.stop().expect("no shard was lost");
    (judge(&mut history.take(), SLACK), ended)
}

/// A number from the environment.
fn asked_for(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| u64::from_str(&text).expect("a number"))
}

#[test]
fn nothing_is_lost_or_doubled_when_connections_fail() {
    let seeds = match asked_for("SEED") {
        Some(seed) => seed..seed + 1,
        None => 1..1 + asked_for("SEEDS").unwrap_or(SEEDS),
    };
    let seeds: Vec<u64> = seeds.collect();
    let mut ended = [0; 5];
    for some in seeds.chunks(SEEDS as usize) {
        thread::scope(|scope| {
            let runs: Vec<_> =
                some.iter().map(|seed| (seed, scope.spawn(|| run(*seed, None)))).collect();
            for (seed, run) in runs {
                let (violations, faults) = run.join().unwrap_or_else(|_| panic!("SEED={seed}"));
                let shown: Vec<String> =
                    violations.iter().take(9).map(Violation::to_string).collect();
                assert!(shown.is_empty(), "SEED={seed}: {shown:#?}");
                ended.iter_mut().zip(faults).for_each(|(sum, one)| *sum += one);
            }
        });
    }
    let all = ended.iter().all(|times| *times > 0) || seeds.len() < SEEDS as usize;
    assert!(all, "each way to end a connection was tried: {ended:?}");
}

#[test]
fn what_is_lost_or_doubled_is_found() {
    let plants = [(Plant::Loss, Verdict::Lost), (Plant::Repeat, Verdict::Duplicate)];
    thread::scope(|scope| {
        for (plant, verdict) in plants {
            scope.spawn(move || {
                let (violations, _) = run(1, Some(plant));
                assert!(violations.iter().any(|found| found.verdict == verdict), "{plant:?}");
            });
        }
    });
}

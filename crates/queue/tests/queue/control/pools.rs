//! Pools that cannot run every job, pools that crash, and the jobs that follow final failures.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use ringway_protocol::options::PoolKind;
use ringway_protocol::record::{ON_FAILURE, SESSION, TASK};
use ringway_protocol::request::{DEAD_LETTER, Subscribe};
use ringway_protocol::{Attribute, Code, GroupId, LeaseId, PriorityOrder, QueueOptions};
use ringway_queue::origin::Origin;
use ringway_queue::{Stored, Taken};
use ringway_requests::words::{
    Begin, Begun, FailedJob, FailureCall, Passed, Refuse, TaskHandlers, from_json,
};

use super::{Shop, id, tenant};
use crate::support::records_in;

/// A job that a pool holds.
#[derive(Clone, Debug)]
struct Held {
    pool: u64,
    lease: LeaseId,
    index: u32,
    payload: String,
    deliveries: u32,
}

fn header<'a>(name: &'a str, value: &'a str) -> Attribute<'a> {
    Attribute::Header { name, value: value.as_bytes() }
}

impl Shop {
    fn start_pool(&mut self, pool: u64, kind: PoolKind, messages: u32) {
        let (queue, group, lease_ms) = (self.queue, GroupId::DEFAULT, kind.lease_ms());
        let subscribe =
            Subscribe { queue, group, messages, bytes: 0, batch_max: 0, lease_ms, rate: 0 };
        self.stage.store.subscribe(&subscribe, Origin::of_server(1, pool), self.stage.now).unwrap();
    }

    fn lose_pool(&mut self, pool: u64) {
        self.stage.store.forget(1, pool, self.stage.now);
    }

    /// Returns the jobs that pools get now.
    fn pushed(&mut self) -> Vec<Held> {
        let (mut all, mut taken, mut stored) = (Vec::new(), Taken::new(), Stored::new());
        while let Some(answer) =
            self.stage.store.next_answer(self.stage.now, &mut taken, &mut stored)
        {
            let runs = taken.runs.iter().flat_map(|run| {
                records_in(&run.slice).into_iter().map(|(it, _)| (it, run.run.deliveries))
            });
            all.extend((0..).zip(runs).map(|(index, (record, deliveries))| {
                let (pool, lease) = (answer.origin.peer, taken.lease);
                let payload = String::from_utf8_lossy(record.payload).into_owned();
                Held { pool, lease, index, payload, deliveries }
            }));
        }
        all
    }

    fn only_push(&mut self) -> Held {
        <[Held; 1]>::try_from(self.pushed()).map(|[job]| job).unwrap()
    }

    fn refuse(&mut self, job: &Held) -> Passed {
        let refuse = Refuse { lease: job.lease.0, index: job.index };
        self.stage.store.refuse(self.queue, &refuse, self.stage.now).unwrap()
    }

    fn begin(&mut self, job: &Held) {
        let begin = Begin { lease: job.lease.0, index: job.index, workers: 8, ..Begin::default() };
        assert_eq!(self.stage.store.begin(self.queue, &begin, self.stage.now), Ok(Begun::Noted));
    }

    fn name_handlers(&mut self, lease: LeaseId, tasks: &[(&str, &str)]) -> Result<bool, Code> {
        let tasks = tasks.iter().map(|(task, it)| (task.to_string(), it.to_string())).collect();
        let named = TaskHandlers { lease: lease.0, tasks };
        self.stage.store.name_handlers(self.queue, &named).map_err(|why| why.code)
    }

    /// Lets a job of a task fail for good, and returns true if a handler follows.
    fn is_handled(&mut self, task: &str) -> bool {
        self.put("{}", &[header(TASK, task)], 1).unwrap();
        let (lease, _) = self.take(1);
        self.nack(lease, DEAD_LETTER);
        self.stage.store.put_failure_jobs(self.stage.now) && !self.take(1).1.is_empty()
    }

    /// Ends the turn, and takes the only job.
    fn failure(&mut self) -> (FailedJob, Vec<String>) {
        assert!(self.stage.store.put_failure_jobs(self.stage.now));
        self.restart(false);
        let (_, jobs) = self.stage.take(self.queue, 9);
        let [job] = <[_; 1]>::try_from(jobs).unwrap();
        let FailureCall { task, args: [failed] } = from_json(&job.payload).unwrap();
        assert_eq!(task, "alarm");
        (failed, job.headers)
    }
}

#[test]
fn a_refused_job_waits_for_a_busy_pool_and_fails_when_all_have_refused_it() {
    let mut shop = Shop::new("");
    shop.start_pool(1, PoolKind::Processes, 1);
    shop.put("long", &[], 1).unwrap();
    let long = shop.only_push();
    shop.start_pool(2, PoolKind::Processes, 1);
    shop.put("new", &[], 1).unwrap();
    shop.put("old", &[], 1).unwrap();
    let new = shop.only_push();
    assert_eq!(
        (new.pool, shop.refuse(&new), shop.refuse(&new)),
        (2, Passed::Returned, Passed::Stale)
    );
    let old = shop.only_push();
    assert_eq!((old.pool, &*old.payload), (2, "old"));
    shop.ack(old.lease, 0);
    for _ in 0..300 {
        shop.stage.advance(1_000);
        assert!(shop.pushed().is_empty(), "the idle pool does not get it again");
    }
    shop.ack(long.lease, 0);
    let new = shop.only_push();
    assert_eq!((new.pool, new.deliveries, shop.refuse(&new)), (1, 1, Passed::Last));
    shop.nack(new.lease, 1);
    shop.stage.advance(5);
    let retry = shop.only_push();
    assert_eq!((retry.deliveries, shop.refuse(&retry)), (2, Passed::Returned), "all try again");
}

#[test]
fn a_refused_job_waits_five_seconds_for_a_pool_that_is_starting() {
    for is_starting in [true, false] {
        let mut shop = Shop::new("");
        shop.stage.advance(60_000);
        shop.start_pool(1, PoolKind::Processes, 1);
        shop.put("new", &[], 1).unwrap();
        let job = shop.only_push();
        assert_eq!(shop.refuse(&job), Passed::Returned);
        shop.stage.advance(4_900);
        assert!(shop.pushed().is_empty());
        if is_starting {
            shop.start_pool(2, PoolKind::Processes, 1);
        }
        shop.stage.advance(200);
        let job = shop.only_push();
        assert_eq!((job.pool, job.deliveries), (1 + u64::from(is_starting), 1));
        assert_eq!(shop.refuse(&job), Passed::Last);
    }
}

#[test]
fn refused_jobs_outlast_the_restart_of_the_only_pool_that_can_run_them() {
    for (away_seconds, last) in [(50, Passed::Returned), (70, Passed::Last)] {
        let mut shop = Shop::new("");
        shop.start_pool(1, PoolKind::Processes, 1);
        shop.start_pool(2, PoolKind::Processes, 1);
        shop.stage.advance(100_000);
        shop.lose_pool(2);
        shop.put("new", &[], 1).unwrap();
        let mut passed = Vec::new();
        while passed.len() < away_seconds / 5 && passed.last() != Some(&Passed::Last) {
            let job = shop.only_push();
            passed.push(shop.refuse(&job));
            shop.stage.advance(5_010);
        }
        assert_eq!(passed.last(), Some(&last));
    }
}

#[test]
fn a_job_that_no_pool_can_run_fails_although_pools_come_and_go() {
    let mut shop = Shop::new("");
    shop.stage.advance(1_000);
    shop.start_pool(1, PoolKind::Processes, 1);
    shop.put("unknown", &[], 1).unwrap();
    let rounds = (2..100).position(|pool| {
        let job = shop.only_push();
        shop.start_pool(pool, PoolKind::Processes, 1);
        shop.lose_pool(pool);
        let passed = shop.refuse(&job);
        shop.stage.advance(5_010);
        passed == Passed::Last
    });
    assert_eq!(rounds, Some(60));
}

/// Each round lasts a second, and the job `poison` crashes the pool in it.
#[test]
fn many_suspects_run_in_few_rounds_and_only_the_guilty_one_dies() {
    for poison in [None, Some(0), Some(1), Some(57), Some(120), Some(199)] {
        let options = QueueOptions { deliveries_max: 2, ..QueueOptions::default() };
        let (mut shop, mut pool) = (Shop::with("", options), 1);
        for job in 0..200 {
            shop.put(&job.to_string(), &[], 1).unwrap();
        }
        shop.start_pool(pool, PoolKind::SharedProcess, 256);
        let (mut done, mut rounds, mut runs) = (BTreeSet::new(), 0, [0; 200]);
        for _ in 0..200 {
            let jobs = shop.pushed();
            jobs.iter().for_each(|job| shop.begin(job));
            rounds += u32::from(!jobs.is_empty());
            jobs.iter().for_each(|job| runs[job.payload.parse::<usize>().unwrap()] += 1);
            if pool == 1 || jobs.iter().any(|job| job.payload.parse().ok() == poison) {
                shop.lose_pool(pool);
                pool += 1;
                shop.start_pool(pool, PoolKind::SharedProcess, 256);
            } else {
                for job in jobs {
                    shop.ack(job.lease, job.index);
                    done.insert(job.payload.parse::<u32>().unwrap());
                }
            }
            shop.stage.advance(1_000);
        }
        assert_eq!(done, BTreeSet::from_iter((0..200).filter(|job| Some(*job) != poison)));
        assert!(shop.pushed().is_empty());
        assert!(rounds <= if poison.is_some() { 24 } else { 4 }, "{poison:?}: {rounds}");
        assert!(runs.iter().all(|runs| *runs <= 2 + 2), "{poison:?}: {runs:?}");
    }
}

/// Payments rely on this. The server cannot know what a lost job has done already.
#[test]
fn a_job_with_one_attempt_never_begins_twice() {
    let options = QueueOptions { deliveries_max: 1, ..QueueOptions::default() };
    let mut shop = Shop::with("", options);
    shop.put("begun", &[], 20).unwrap();
    shop.put("fetched", &[], 1).unwrap();
    shop.start_pool(1, PoolKind::SharedProcess, 32);
    shop.pushed()[..20].iter().for_each(|job| shop.begin(job));
    shop.lose_pool(1);
    shop.stage.advance(60_000);
    shop.start_pool(2, PoolKind::SharedProcess, 32);
    assert_eq!(shop.only_push().payload, "fetched");
}

#[test]
fn a_long_suspect_keeps_other_jobs_out_of_its_pool_for_five_seconds() {
    let options = QueueOptions { deliveries_max: 2, ..QueueOptions::default() };
    let mut shop = Shop::with("", options);
    shop.put("suspect", &[], 2).unwrap();
    shop.start_pool(1, PoolKind::SharedProcess, 8);
    shop.pushed().iter().for_each(|job| shop.begin(job));
    shop.lose_pool(1);
    shop.start_pool(2, PoolKind::SharedProcess, 8);
    assert_eq!(shop.only_push().payload, "suspect");
    shop.put("fresh", &[], 1).unwrap();
    shop.stage.advance(4_900);
    assert!(shop.pushed().is_empty());
    shop.stage.advance(200);
    assert_eq!(shop.only_push().payload, "fresh", "the other suspect still waits");
}

#[test]
fn jobs_that_were_lost_twice_with_one_process_run_apart() {
    for (kind, together) in [(PoolKind::SharedProcess, 1), (PoolKind::Processes, 8)] {
        let mut shop = Shop::new("");
        shop.put("job", &[], 8).unwrap();
        for pool in 1..3 {
            shop.start_pool(pool, kind, 8);
            let jobs = shop.pushed();
            assert_eq!(jobs.len(), 8);
            jobs.iter().for_each(|job| shop.begin(job));
            shop.lose_pool(pool);
            shop.stage.advance(60_000);
        }
        shop.start_pool(3, kind, 8);
        assert_eq!(shop.pushed().len(), together, "{kind:?}");
    }
}

#[test]
fn each_final_failure_is_followed_by_one_job_even_in_a_full_queue() {
    let options = QueueOptions {
        messages_max: 1,
        deliveries_max: 1,
        dead_letter_expired: true,
        ..QueueOptions::default()
    };
    let job = [id("7"), tenant("t"), header(TASK, "mail"), header(ON_FAILURE, "alarm")];
    type End = fn(&mut Shop);
    let reject: End = |shop| {
        let (lease, _) = shop.take(1);
        shop.nack(lease, DEAD_LETTER);
    };
    let ends: [(End, u32, &str); 3] = [
        (reject, 1, "a worker rejected it"),
        (|shop| shop.take(1).1.clear(), 1, "a worker got it, and did not acknowledge it"),
        (|_| (), 0, "its time to live has ended"),
    ];
    for (end, attempts, error) in ends {
        for are_letters_refused in [false, true] {
            let dead_letter_expired = !are_letters_refused;
            let mut shop = Shop::with("", QueueOptions { dead_letter_expired, ..options });
            if are_letters_refused && attempts > 0 {
                let full =
                    QueueOptions { deliveries_max: 0, dead_letter_expired: false, ..options };
                let letters = shop.stage.declare("q.dead", full);
                shop.stage.put(letters, &["earlier"]);
            }
            let ttl = Attribute::TimeToLiveMs(if attempts == 0 { 1_000 } else { 999_000 });
            shop.put("to Ada", &[&job[..], &[ttl]].concat(), 1).unwrap();
            end(&mut shop);
            (0..60).for_each(|_| shop.stage.advance(1_000));
            let (failed, headers) = shop.failure();
            let expected = FailedJob {
                queue: "q".into(),
                id: Some("7".into()),
                task: Some("mail".into()),
                attempts,
                error: error.into(),
                payload: Some("to Ada".into()),
                payload_base64: None,
            };
            assert_eq!((failed, headers), (expected, vec!["task=alarm".into(), "tenant=t".into()]));
            (0..60).for_each(|_| shop.stage.advance(1_000));
            assert!(!shop.stage.store.put_failure_jobs(shop.stage.now), "it has no handler");
        }
    }
    let mut shop = Shop::with("", options);
    shop.put(&"\n".repeat(60_000), &job, 1).unwrap();
    reject(&mut shop);
    assert_eq!(shop.failure().0.payload, None, "it would not fit");
}

#[test]
fn the_handler_of_a_task_outlasts_its_pool_and_the_server() {
    for from_checkpoint in [false, true] {
        let options = QueueOptions { deliveries_max: 1, ..QueueOptions::default() };
        let mut shop = Shop::with("", options);
        shop.put(r#"{"task":"mail"}"#, &[], 1).unwrap();
        let (lease, _) = shop.take(1);
        assert_eq!(shop.name_handlers(lease, &[("mail", "alarm")]), Ok(true));
        shop.restart(from_checkpoint);
        shop.stage.advance(60_000);
        assert_eq!(shop.name_handlers(lease, &[("mail", "")]), Ok(false));
        assert_eq!(shop.failure().0.task.as_deref(), Some("mail"));
    }
}

#[test]
fn pools_replace_the_handlers_of_their_own_tasks_within_a_limit() {
    let mut shop = Shop::new("");
    shop.put("held", &[], 1).unwrap();
    let (lease, _) = shop.take(1);
    shop.name_handlers(lease, &[("a", "alarm"), ("b", "alarm"), ("alarm", "alarm")]).unwrap();
    shop.name_handlers(lease, &[("b", ""), ("c", "alarm")]).unwrap();
    assert_eq!(["a", "b", "c", "alarm"].map(|it| shop.is_handled(it)), [true, false, true, false]);
    let names = Vec::from_iter((0..200).map(|number| format!("{number:0200}")));
    let tasks = Vec::from_iter(names.iter().map(|name| (&**name, "alarm")));
    assert_eq!(shop.name_handlers(lease, &tasks), Err(Code::TooLarge));
    assert_eq!(shop.name_handlers(lease, &[("a", "\n")]), Err(Code::InvalidOption));
    tasks.chunks(100).for_each(|half| assert_eq!(shop.name_handlers(lease, half), Ok(true)));
    assert_eq!([0, 199].map(|it| shop.is_handled(&names[it])), [false, true]);
}

#[test]
fn the_jobs_of_handlers_outlive_the_ttl_of_their_queue_and_others_expire_behind_them() {
    let traits =
        [header("a", "b"), tenant("t"), Attribute::Key(b"k"), Attribute::TimeToLiveMs(500)];
    for (trait_of_job, dead_letter_expired) in
        traits.iter().flat_map(|it| [(*it, true), (*it, false)])
    {
        let options =
            QueueOptions { ttl_ms: 1_000, dead_letter_expired, ..QueueOptions::default() };
        let mut shop = Shop::with("", options);
        let pass = |shop: &mut Shop| {
            for _ in 0..300 {
                shop.stage.advance(10);
                shop.stage.store.put_failure_jobs(shop.stage.now);
            }
        };
        for round in 0..4 {
            shop.put("job", &[trait_of_job, header(ON_FAILURE, "alarm")], 400).unwrap();
            pass(&mut shop);
            if round < 2 {
                shop.restart(round == 1);
            }
        }
        let (lease, _) = shop.take(1);
        shop.nack(lease, 2_000);
        pass(&mut shop);
        let payloads = String::from_iter((0..20).map(|_| shop.take(100).1));
        assert_eq!(payloads.matches("alarm").count(), 1_600, "{trait_of_job:?}");
    }
}

proptest! {
    /// Pool `p` can run the jobs whose number has the bit `p`. Pools come and go.
    #[test]
    fn a_job_fails_only_if_no_pool_can_run_it(
        is_weighted: bool,
        steps in prop::collection::vec((0..12_u8, any::<u32>()), 0..200),
    ) {
        let priority = PriorityOrder::ALL[usize::from(is_weighted)];
        let options = QueueOptions { priority, deliveries_max: 0, ..QueueOptions::default() };
        let mut run = Run::new(Shop::with("", options));
        steps.into_iter().for_each(|step| run.act(step));
        (0..3).for_each(|bit| run.start(bit, 2));
        for _ in 0..2_000 {
            run.act((if run.held.is_empty() { 8 } else { 4 }, 11_000));
        }
        prop_assert_eq!(run.unfinished, BTreeSet::new());
    }
}

struct Run {
    shop: Shop,
    /// The peer of the pool with each bit, and the last peer.
    pools: BTreeMap<u64, u64>,
    peers: u64,
    held: Vec<Held>,
    unfinished: BTreeSet<u64>,
    puts: u64,
}

impl Run {
    fn new(shop: Shop) -> Self {
        let (pools, peers, held, unfinished, puts) = Default::default();
        Self { shop, pools, peers, held, unfinished, puts }
    }

    fn start(&mut self, bit: u64, credit: u32) {
        self.peers += 1;
        let peer = 4 * self.peers + bit;
        if *self.pools.entry(bit).or_insert(peer) == peer {
            let kinds = [PoolKind::Processes, PoolKind::SharedProcess];
            self.shop.start_pool(peer, kinds[bit as usize % 2], credit);
        }
    }

    fn act(&mut self, (what, bits): (u8, u32)) {
        let pick = |shift: u32, count: u32| (bits >> shift) % count;
        let name = |shift| ["a", "b"][pick(shift, 2) as usize];
        match what {
            0..4 => {
                self.puts += 1;
                let job = 8 * self.puts + u64::from(pick(0, 8));
                let attributes = [
                    (pick(3, 4) == 0).then(|| tenant(name(5))),
                    (pick(6, 4) == 0).then(|| Attribute::Key(name(8).as_bytes())),
                    (pick(9, 4) == 0).then(|| header(SESSION, name(11))),
                    (pick(12, 4) == 0).then_some(Attribute::Priority(3)),
                ];
                let attributes = Vec::from_iter(attributes.into_iter().flatten());
                self.shop.put(&job.to_string(), &attributes, 1).unwrap();
                self.unfinished.insert(job);
            }
            4..8 if !self.held.is_empty() => {
                let job = self.held.remove(bits as usize % self.held.len());
                self.finish(&job);
            }
            8 => self.shop.stage.advance(pick(0, 12_000).into()),
            9 | 10 => self.start(pick(0, 3).into(), 1 + pick(2, 3)),
            11 => {
                let Some(peer) = self.pools.remove(&pick(0, 3).into()) else { return };
                self.held.iter().filter(|it| it.pool == peer).for_each(|it| self.shop.begin(it));
                self.held.retain(|it| it.pool != peer);
                self.shop.lose_pool(peer);
            }
            _ => {}
        }
        self.held.extend(self.shop.pushed());
    }

    fn finish(&mut self, held: &Held) {
        let job: u64 = held.payload.parse().unwrap();
        let can_run = |bit: &u64| job >> bit & 1 == 1;
        if !can_run(&(held.pool % 4)) {
            match self.shop.refuse(held) {
                Passed::Returned => return,
                passed => assert_eq!(passed, Passed::Last),
            }
            assert!(!self.pools.keys().any(can_run), "job {job} with pools {:?}", self.pools);
        }
        self.shop.ack(held.lease, held.index);
        assert!(self.unfinished.remove(&job), "job {job} has ended twice");
    }
}

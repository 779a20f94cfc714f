//! Finished instances and jobs: their records, their sizes, and the return of their memory.

use std::rc::Rc;

use proptest::prelude::*;
use ringway_protocol::QueueOptions;
use ringway_protocol::request::{Failed, Outcome};
use ringway_queue::journal::Journal;
use ringway_workflows::words::Ask;

use super::{Shop, id};
use crate::leases::stage::Stage;

impl Shop {
    /// Has a workflow with one signal in the place of its queue.
    fn of_workflow(has_cache: bool) -> Self {
        let mut shop = Shop::new("");
        shop.queue = shop.stage.declare("w.flow", QueueOptions::default());
        if has_cache {
            shop.use_cache();
        }
        shop.ask(&definition(3_600));
        shop
    }

    fn ask(&mut self, json: &str) -> String {
        let ask = Ask::parse(json).unwrap();
        let reply = self.stage.store.ask_workflow(self.queue, &ask, self.stage.now);
        reply.map_or_else(|why| why.sentence, |it| String::from_utf8(it).unwrap())
    }

    fn run_instance(&mut self, id: &str) {
        self.ask(&format!(r#"{{"start": {{"id": "{id}", "input": "in"}}}}"#));
        self.ask(&format!(r#"{{"signal": {{"id": "{id}", "step": "a", "result": "{id}"}}}}"#));
    }

    fn pass_seconds(&mut self, seconds: u64) {
        self.stage.advance(seconds * 1_000);
        for _ in 0..100 {
            while let Some(queue) = self.stage.store.next_woken_workflow() {
                self.stage.store.tend_workflow(queue, self.stage.now);
                self.stage.store.due_steps(queue, self.stage.now);
            }
            self.stage.advance(2);
        }
    }

    /// Returns the accounts of the history, in memory and on the disk.
    fn accounts(&self) -> [u64; 2] {
        self.stage.store.histories().find(|it| it.0 == self.queue).unwrap().1
    }

    /// Returns what a restored store really needs there, and the bytes of its records.
    fn needs(&mut self) -> [u64; 3] {
        self.restart(true);
        let (mut store, mut stored) = (Stage::durable().store, 0);
        let heap = allocation_counter::measure(|| {
            store.apply(&self.log).unwrap();
            store.lead();
        });
        store.visit_payloads(|run| stored += u64::from(run.count));
        [heap.bytes_current as u64, stored + 3 * self.log.len() as u64, stored]
    }
}

fn definition(keep_s: u32) -> String {
    format!(r#"{{"define": "keep = '{keep_s}s'\n[a]\nsignal = true"}}"#)
}

fn assert_fits(account: u64, real: u64) {
    assert!(real <= account + 4_096 && account <= real + real / 4, "{account} for {real}");
}

#[test]
fn a_finished_instance_needs_less_than_100_bytes_until_it_is_forgotten() {
    for has_cache in [true, false] {
        let mut shop = Shop::of_workflow(has_cache);
        shop.run_instance("stays");
        shop.ask(&definition(60));
        let empty = shop.needs();
        (0..2_000).for_each(|number| shop.run_instance(&format!("{:036}", number * 7_919 % 2_000)));
        let (needs, accounts) = (shop.needs(), shop.accounts());
        (0..2).for_each(|kind| assert_fits(accounts[kind], needs[kind] - empty[kind]));
        assert_eq!(needs[0] - empty[0] < 2_000 * 85, has_cache, "{needs:?}");
        shop.pass_seconds(61);
        assert!(shop.accounts()[0] < 8_000, "{:?}", shop.accounts());
        assert!(shop.ask(r#"{"list": {}}"#).contains(r#""done":1,"#));
    }
}

#[test]
fn instances_are_packed_when_the_log_has_room() {
    let (mut shop, journal) = (Shop::of_workflow(true), Rc::<Journal>::default());
    shop.stage.store.share_journal(journal.clone());
    for (room, is_packed) in [(0, false), (1 << 20, true)] {
        journal.set_room([room; 2]);
        shop.run_instance("1");
        let mut runs = 0;
        shop.stage.store.visit_payloads(|_| runs += 1);
        assert_eq!(runs > 0, is_packed);
    }
    shop.stage.store.forget_history(shop.queue, [0; 2], 9, shop.stage.now);
    assert_eq!((journal.take_forgotten(), shop.needs()[2]), (1, 0));
    shop.run_instance("2");
    shop.stage.store.visit_payloads(|run| assert!(run.first > 0, "no position is used twice"));
}

#[test]
fn results_and_errors_leave_the_memory() {
    let (mut shop, text) = (Shop::new(r#""track_ms": 60000"#), &"x".repeat(900));
    shop.use_cache();
    let empty = shop.needs();
    shop.put("job", &[], 1_000).unwrap();
    for _ in 0..1_000 {
        let (lease, _) = shop.take(1);
        shop.report(lease, Outcome::Failed(Failed { error: text, ..Failed::default() }));
        shop.report(lease, Outcome::Done(text.as_bytes()));
        shop.ack(lease, 0);
    }
    let needs = shop.needs();
    assert!(needs[0] - empty[0] < 300_000 && needs[2] > 1_800_000, "{needs:?}");
    assert_fits(shop.accounts()[1] - needs[2], needs[1] - empty[1] - needs[2]);
    shop.pass_seconds(61);
    assert_eq!((shop.accounts(), shop.needs()[2]), ([0; 2], 0));
}

#[test]
fn the_table_of_ids_shrinks_although_one_job_stays() {
    let mut shop = Shop::new("");
    (0..2_001).for_each(|number| _ = shop.put("x", &[id(&number.to_string())], 1).unwrap());
    shop.pass_seconds(0);
    let (lease, _) = shop.take(2_000);
    shop.stage.ack(shop.queue, lease, &[(0, 2_000)]);
    let heap = allocation_counter::measure(|| (0..3).for_each(|_| shop.pass_seconds(10)));
    assert!(heap.bytes_current < -2_000 * 95 && shop.job("2000").is_some(), "{heap:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn packed_instances_answer_like_those_in_memory(
        steps in prop::collection::vec((0..16_u8, 0..12_u32), 0..120),
    ) {
        let mut shops = [true, false].map(Shop::of_workflow);
        for (what, id) in steps {
            let [packed, plain] = shops.each_mut().map(|shop| {
                let json = match what {
                    0..3 => format!(r#"{{"start": {{"id": "{id}", "tenant": "{}"}}}}"#, what / 2),
                    3..6 => format!(r#"{{"signal": {{"id": "{id}", "step": "a"}}}}"#),
                    6 => format!(r#"{{"complete": {{"id": "{id}", "step": "a", "result": "r"}}}}"#),
                    7 => format!(r#"{{"cancel": {{"id": "{id}"}}}}"#),
                    8 => format!(r#"{{"retry": {{"id": "{id}", "step": "a"}}}}"#),
                    9 => definition(1 + id),
                    10 | 11 => format!(r#"{{"show": "{id}"}}"#),
                    _ => format!(r#"{{"list": {{"after": "{id}", "limit": 9}}}}"#),
                };
                match what {
                    12 => shop.restart(id < 6),
                    13 => shop.pass_seconds(id.into()),
                    14 => (0..20).for_each(|it| shop.run_instance(&format!("{id}-{it}"))),
                    _ => {}
                }
                shop.ask(&json)
            });
            prop_assert_eq!(packed, plain);
        }
    }
}

#[test]
fn slices_keep_the_results_of_jobs_that_outlive_a_burst() {
    let mut shop = Shop::new(r#""track_ms": 50000"#);
    for (burst, jobs) in [300, 10, 10].into_iter().enumerate() {
        for job in 0..jobs {
            shop.put("x", &[id(&format!("{burst}-{job}"))], 1).unwrap();
            let (lease, _) = shop.take(1);
            shop.report(lease, Outcome::Done(b"result"));
            shop.ack(lease, 0);
        }
        shop.pass_seconds(20);
    }
    shop.pass_seconds(20);
    assert!(shop.job("1-9").is_none() && shop.job("2-0").is_some());
    shop.stage.store.append_changes(&mut shop.log);
    let config = ringway_queue::StoreConfig::for_checkpoints(QueueOptions::default(), 1);
    for slice_bytes in [20_000, 50_000, 100_000] {
        crate::support::sliced::checkpoint(config, std::slice::from_ref(&shop.log), slice_bytes);
    }
}

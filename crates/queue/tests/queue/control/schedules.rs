//! When schedules run, and when they do not.

use ringway_protocol::{Attribute, Code, QueueOptions};
use ringway_requests::words::{Attributes, FullRule, FullSchedule, List, Rule, from_json, to_json};

use super::Shop;

const HOUR_MS: u64 = 3_600_000;

fn hourly() -> Rule {
    Rule {
        name: "h".into(),
        cron: "0 * * * *".into(),
        payload: Some("x".into()),
        ..Rule::default()
    }
}

impl Shop {
    fn set(&mut self, rule: &Rule) -> Result<FullSchedule, Code> {
        self.set_full(&rule.clone().into())
    }

    fn set_full(&mut self, rule: &FullRule) -> Result<FullSchedule, Code> {
        self.stage
            .store
            .set_schedule(self.queue, rule, None, self.stage.now)
            .map_err(|why| why.code)
    }

    /// Lets time pass, and returns the number of runs.
    fn pass(&mut self, ms: u64) -> u64 {
        self.stage.advance(ms);
        let (store, now) = (&mut self.stage.store, self.stage.now);
        let run = || {
            store.next_due_schedules().map(|it| store.run_due_schedules(it, &|_, _| Ok(()), now))
        };
        std::iter::from_fn(run).sum()
    }

    fn schedules(&self) -> Vec<FullSchedule> {
        let (mut all, mut list) = (Vec::new(), List::default());
        loop {
            let page =
                self.stage.store.schedules(self.queue, true, &list, |_| true, |_, _| true).unwrap();
            all.extend(page.schedules);
            let Some(next) = page.next else { return all };
            list.after = Some(next.after);
        }
    }

    fn refusal(&self) -> String {
        self.schedules().remove(0).schedule.refused.unwrap().reason
    }
}

#[test]
fn a_time_has_one_run_across_restarts_and_steps_of_the_clock() {
    let (mut shop, rule) = (Shop::new(""), Rule { overlap: true, ..hourly() });
    let first_ms = shop.set(&rule).unwrap().next_ms.unwrap() - shop.stage.now.wall_ms;
    assert_eq!([first_ms - 5, 10].map(|ms| shop.pass(ms)), [0, 1]);
    assert_eq!(shop.schedules()[0].last.as_ref().unwrap().id, "h-20231114T230000Z");
    shop.restart(false);
    shop.stage.now.wall_ms -= 60_000;
    assert_eq!([10, 120_000].map(|ms| shop.pass(ms)), [0, 0]);
    shop.restart(true);
    shop.stage.now.wall_ms += 5 * HOUR_MS;
    shop.set(&rule).unwrap();
    assert_eq!([10, 10, HOUR_MS].map(|ms| shop.pass(ms)), [1, 0, 1], "missed times have one run");
}

#[test]
fn runs_are_left_out_if_they_overlap_are_missed_or_paused() {
    let mut shop = Shop::new("");
    shop.set(&hourly()).unwrap();
    assert_eq!([HOUR_MS; 2].map(|ms| shop.pass(ms)), [1, 0]);
    assert_eq!(shop.refusal(), "the previous run is not finished");
    let (lease, _) = shop.take(1);
    shop.ack(lease, 0);
    for pauses in [true, false] {
        shop.stage.store.pause_schedule(shop.queue, "h", pauses, shop.stage.now).unwrap();
        shop.set(&hourly()).unwrap();
        assert_eq!([10, HOUR_MS].map(|ms| shop.pass(ms)), [0, u64::from(!pauses)]);
    }
    let next_ms = shop.set(&Rule { skip_missed: true, overlap: true, ..hourly() }).unwrap().next_ms;
    assert_eq!(shop.pass(HOUR_MS), 0);
    assert!(shop.refusal().contains("missed"));
    let late_ms = next_ms.unwrap() + 3 * HOUR_MS + 5_000 - shop.stage.now.wall_ms;
    assert_eq!(shop.pass(late_ms), 1, "the last of the times was a moment ago");
}

#[test]
fn a_run_waits_for_room_in_a_full_queue() {
    let mut shop = Shop::with("", QueueOptions { messages_max: 1, ..Default::default() });
    shop.put("a", &[], 1).unwrap();
    shop.set(&hourly()).unwrap();
    assert_eq!(shop.pass(HOUR_MS), 0);
    assert!(shop.refusal().contains("full"));
    let (lease, _) = shop.take(1);
    shop.ack(lease, 0);
    assert_eq!(shop.pass(1_010), 1);
}

#[test]
fn many_schedules_are_listed_and_run_once_each_and_invalid_ones_are_refused() {
    let mut shop = Shop::new("");
    (0..1_000).for_each(|it| drop(shop.set(&Rule { name: format!("s{it}"), ..hourly() }).unwrap()));
    let invalid = [
        Rule { name: "a/b".into(), ..hourly() },
        Rule { name: "n".repeat(101), ..hourly() },
        Rule { cron: "0 0 31 4 *".into(), ..hourly() },
        Rule { tenant: Some("\n".into()), ..hourly() },
    ];
    invalid.iter().for_each(|rule| assert_eq!(shop.set(rule), Err(Code::InvalidOption)));
    assert_eq!(
        shop.set(&Rule { payload: Some("p".repeat(65_537)), ..hourly() }),
        Err(Code::TooLarge)
    );
    assert_eq!((shop.schedules().len(), shop.pass(HOUR_MS)), (1_000, 1_000));
}

#[test]
fn runs_by_hand_in_one_millisecond_are_different_jobs() {
    let mut shop = Shop::new("");
    shop.set(&Rule { overlap: true, ..hourly() }).unwrap();
    for _ in 0..3 {
        shop.stage.store.run_schedule_now(shop.queue, "h", &|_, _| Ok(()), shop.stage.now).unwrap();
    }
    assert_eq!(shop.take(9).1, "xxx");
}

/// Runs a schedule whose rule has these further fields, and returns the task and the priority of
/// its job.
fn run_with(shop: &mut Shop, fields: &str) -> Result<(Option<String>, u64), Code> {
    let rule = format!(r#"{{"name": "h", "cron": "@daily", "overlap": true, {fields}}}"#);
    shop.set_full(&from_json(&rule).map_err(|_| Code::Malformed)?)?;
    shop.restart(true);
    let (store, now) = (&mut shop.stage.store, shop.stage.now);
    let ran = store.run_schedule_now(shop.queue, "h", &|_, _| Ok(()), now).unwrap();
    let job = store.job(shop.queue, &ran.schedule.last.unwrap().id, now).unwrap();
    Ok((job.task, job.job.sequence.unwrap() >> 60))
}

#[test]
fn a_run_has_its_task_and_its_priority() {
    let (mut shop, call) = (Shop::new(""), r#""payload": "{\"task\": \"sum\"}""#);
    let task = |name: &str, priority| Ok((Some(name.to_owned()), priority));
    assert_eq!(run_with(&mut shop, call), task("sum", 0));
    shop.put("usual", &[Attribute::Priority(3)], 50).unwrap();
    shop.put("urgent", &[Attribute::Priority(6)], 5).unwrap();
    for (fields, expected) in [
        (call, task("sum", 3)),
        (&format!(r#"{call}, "priority": 0"#), task("sum", 0)),
        (&format!(r#"{call}, "headers": {{"ringway-task": "other"}}"#), task("other", 3)),
        (r#""payload": "[\"sum\"]""#, Ok((None, 0))),
        (r#""payload": "{\"task\": 7}", "priority": 7"#, Ok((None, 7))),
        (r#""priority": 8"#, Err(Code::InvalidOption)),
        (r#""headers": {"ringway-attempts": "0"}"#, Err(Code::InvalidOption)),
        (r#""headers": {"ringway-owner": "ann"}"#, Err(Code::InvalidOption)),
        (r#""priorty": 1"#, Err(Code::Malformed)),
    ] {
        assert_eq!(run_with(&mut shop, fields), expected, "{fields}");
    }
}

#[test]
fn earlier_versions_read_a_rule_without_attributes_and_any_reply() {
    assert_eq!(to_json(&FullRule::from(hourly())), to_json(&hourly()));
    let attributes = Attributes::default().priority(1).header("trace", "a81f");
    let set = Shop::new("").set_full(&FullRule { rule: hourly(), attributes }).unwrap();
    assert_eq!(from_json(&to_json(&set)), Ok(set.schedule));
}

//! Workflows from their start to their end, with [`Plane`] as the server.

mod branches;
mod given;
mod plane;
mod rationing;

use proptest::prelude::*;
use ringway_protocol::Attribute;

use self::plane::Plane;

use super::*;
use crate::words::{Ask, Cancel, List, Retry, State, Step};

const ORDER: &str = "[charge]\nqueue = 'payments'\n[ship]\nqueue = 'shipping'\nafter = 'charge'\n\
    [mail]\nqueue = 'mails'\nafter = ['charge', 'ship']\n";

#[test]
fn steps_run_in_order_and_get_the_results_before() {
    let mut plane = Plane::new(ORDER);
    plane.start("4711", "seven");
    assert_eq!(plane.steps("4711"), "charge running, ship waiting, mail waiting, running");
    let job = plane.take("payments");
    assert_eq!((job.payload.as_str(), job.correlation.as_str()), ("seven", "4711/charge/1/0"));
    plane.answer(&job, None, "paid");
    plane.answer(&job, None, "paid twice");
    plane.work("shipping", "box 3");
    let mail = plane.take("mails");
    let header = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    assert!(mail.headers.contains(&header("ringway-result-charge", "paid")), "{mail:?}");
    assert!(mail.headers.contains(&header("ringway-result-ship", "box 3")), "{mail:?}");
    plane.answer(&mail, None, "sent");
    let state = plane.show("4711");
    assert_eq!((state.state.as_str(), state.result.as_deref()), ("done", Some("sent")));
    assert!(plane.jobs.is_empty(), "a repeated result starts nothing");
    plane.start("4711", "seven");
    assert!(plane.jobs.is_empty(), "the same id names the same instance");
}

#[test]
fn finished_instances_are_told_and_deleted() {
    let mut plane = Plane::new("keep = '1h'\nfinished = 'archive'\n[a]\nqueue = 'q'\n");
    let call = [
        Attribute::Header { name: "ringway-reply-to", value: b"replies" },
        Attribute::Header { name: "ringway-correlation", value: b"9" },
    ];
    plane.arrive(&call, "in");
    plane.work("q", "out");
    let reply = plane.take("replies");
    assert_eq!((reply.correlation.as_str(), reply.payload.as_str()), ("9", "out"));
    assert_eq!(plane.take("archive").payload, "out");
    plane.wait(3_600_000);
    assert_eq!(plane.workflow.len(), 0);
    assert!(plane.follower.is_empty());
}

#[test]
fn a_result_can_choose_the_next_steps() {
    let definition = "[check]\nqueue = 'q'\nchoose = true\n\
        [ship]\nqueue = 'ship'\nafter = 'check'\n[refund]\nqueue = 'refund'\nafter = 'check'\n\
        [mail]\nqueue = 'mail'\nafter = ['ship', 'refund']\n";
    for result in ["refund", r#"["refund"]"#, r#"{"next": "refund", "sum": 7}"#, "\"refund\""] {
        let mut plane = Plane::new(definition);
        plane.start("1", "");
        plane.work("q", result);
        let expected = "check done, refund running, ship skipped, mail waiting, running";
        assert_eq!(plane.steps("1"), expected, "{result}");
        plane.work("refund", "");
        plane.work("mail", "");
        assert_eq!(plane.show("1").state, "done");
    }
    let mut plane = Plane::new(definition);
    plane.start("1", "");
    plane.work("q", "refnd");
    let why = plane.show("1").stuck.expect("it is stuck");
    assert!(why.contains("'refnd', which is no step after it: there are refund, ship"), "{why}");
}

#[test]
fn a_failure_quotes_only_the_start_of_a_wrong_result() {
    let result = format!("\"{}\"", "x".repeat(60_000));
    for rest in ["choose = true\n[b]\nafter = ['a']", "[b]\neach = 'a'"] {
        let mut plane = Plane::new(&format!("[a]\nqueue = 'q'\n{rest}\nqueue = 'q'"));
        plane.start("1", "");
        plane.work("q", &result);
        let why = plane.show("1").stuck.expect("it is stuck");
        assert!(why.contains("xxx") && why.len() < 400, "{why}");
    }
}

#[test]
fn a_list_gets_one_message_for_each_item() {
    let definition = "[list]\nqueue = 'q'\n[pack]\nqueue = 'pack'\neach = 'list'\n\
        [sum]\nqueue = 'sum'\ninput = 'pack'\n";
    let mut plane = Plane::new(definition);
    plane.start("1", "");
    plane.work("q", r#"["a", {"b": 2}]"#);
    let (a, b) = (plane.take("pack"), plane.take("pack"));
    assert_eq!((a.payload.as_str(), b.payload.as_str()), ("a", r#"{"b": 2}"#));
    plane.answer(&b, None, "2");
    plane.restart();
    assert_eq!(plane.show("1").steps[1].items, Some((2, 1)));
    plane.answer(&a, None, "first");
    assert_eq!(plane.take("sum").payload, r#"["first",2]"#);
    plane.start("none", "");
    plane.work("q", "[]");
    assert_eq!(plane.take("sum").payload, "[]");
    plane.start("bad", "");
    plane.work("q", "no list");
    assert_eq!(plane.steps("bad"), "list done, pack failed, sum waiting, failed");
    let numbers: Vec<u32> = (0..=1_000).collect();
    plane.start("long", "");
    plane.work("q", &serde_json::to_string(&numbers).expect("numbers"));
    assert!(plane.show("long").stuck.expect("it is stuck").contains("more than 1000 items"));
}

#[test]
fn failures_are_tried_again_with_pauses() {
    let mut plane = Plane::new("[a]\nqueue = 'q'\nretries = 2\npause = '1m'\ntimeout = '1h'\n");
    plane.start("1", "");
    let first = plane.take("q");
    plane.answer(&first, Some("failed"), "no luck");
    plane.answer(&first, Some("failed"), "said twice");
    plane.wait(59_999);
    plane.restart();
    assert!(plane.jobs.is_empty(), "the pause continues after a restart");
    plane.wait(1);
    plane.wait(3_599_999);
    assert_eq!(plane.jobs[0].correlation, "1/a/2/0", "the pause does not count");
    plane.wait(1);
    assert!(plane.jobs.is_empty(), "the attempt that took too long is withdrawn");
    plane.wait(60_000);
    let third = plane.take("q");
    plane.answer(&third, Some("failed"), "no luck");
    let state = plane.show("1");
    assert_eq!((state.state.as_str(), state.stuck.as_deref()), ("failed", Some("a: no luck")));
    let retry = Retry { id: "1".into(), step: None };
    plane.ask(Ask::Retry(retry.clone())).expect("it has failed");
    let fourth = plane.jobs[0].clone();
    plane.answer(&first, None, "late");
    assert!(plane.jobs.is_empty(), "the fourth attempt is not needed");
    assert_eq!(plane.show("1").state, "done", "the work of the first attempt is done");
    plane.answer(&fourth, None, "later");
    assert_eq!(plane.show("1").result.as_deref(), Some("late"));
    assert_eq!(plane.ask(Ask::Retry(retry)).expect_err("it is done").code, Code::Conflict);
}

#[test]
fn signals_may_come_before_their_step() {
    let definition = "[a]\nqueue = 'q'\n[ok]\nsignal = true\nafter = 'a'\ntimeout = '2d'\n\
        [b]\nqueue = 'b'\nafter = 'ok'\n";
    let signal = |id: &str| {
        Ask::Signal(Step {
            id: id.into(),
            step: "ok".into(),
            result: Some("yes".into()),
            ..Step::default()
        })
    };
    let mut plane = Plane::new(definition);
    plane.start("early", "");
    plane.ask(signal("early")).expect("it waits for a signal");
    plane.restart();
    plane.work("q", "");
    assert_eq!(plane.steps("early"), "a done, ok done, b running, running");
    plane.start("late", "");
    plane.work("q", "");
    plane.ask(signal("late")).expect("it waits for a signal");
    plane.ask(signal("late")).expect("a repeated request");
    let other = Step { id: "late".into(), step: "ok".into(), ..Step::default() };
    assert_eq!(plane.ask(Ask::Signal(other)).expect_err("it has one").code, Code::Conflict);
    plane.start("never", "");
    plane.work("q", "");
    plane.wait(172_800_000);
    assert_eq!(plane.show("never").stuck.as_deref(), Some("ok: it took longer than 2days"));
    let a = Step { id: "never".into(), step: "a".into(), ..Step::default() };
    assert_eq!(plane.ask(Ask::Signal(a)).expect_err("no signal").code, Code::InvalidOption);
}

#[test]
fn a_full_queue_is_the_reason_until_it_has_room() {
    let mut plane = Plane::new("[a]\nqueue = 'q'\n");
    plane.full = Some("q".into());
    plane.start("1", "");
    assert_eq!(plane.show("1").stuck.as_deref(), Some("a: the queue is full"));
    let list = Ask::List(List { stuck: true, ..List::default() });
    let page = plane.ask(list.clone()).expect("a list");
    assert!(page.contains("\"stuck\":1") && page.contains("a: the queue is full"), "{page}");
    plane.full = None;
    plane.workflow.try_again(plane.now);
    plane.deliver();
    assert_eq!(plane.show("1").stuck, None);
    assert!(plane.ask(list).expect("a list").contains("\"stuck\":0"));
    plane.work("q", "");
}

#[test]
fn items_and_results_pass_unchanged() {
    let mut plane = Plane::new("[list]\nqueue = 'q'\n[pay]\nqueue = 'pay'\neach = 'list'\n");
    plane.start("1", "");
    let items = ["25000000000000000001", "1.10", r#"{"z":1e400,"a":-0.0}"#];
    plane.work("q", &format!("[{}]", items.join(" , ")));
    let jobs = items.map(|_| plane.take("pay"));
    assert_eq!(jobs.each_ref().map(|job| &*job.payload), items);
    jobs[..2].iter().for_each(|job| plane.answer(job, None, &job.payload));
    let value = jobs[2].correlation.as_bytes();
    plane.arrive(&[Attribute::Header { name: "ringway-correlation", value }], b"\xff");
    let expected = r#"[25000000000000000001,1.10,{"base64":"/w=="}]"#;
    assert_eq!(plane.show("1").result.as_deref(), Some(expected));
}

#[test]
fn results_without_room_in_the_record_follow_the_payload() {
    let parts =
        ["a", "b", "c", "d", "e"].map(|name| format!("[{name}]\nqueue = 'part'\n")).concat();
    let run = |more: &str, bytes: [usize; 5]| {
        let join = "[join]\nqueue = 'join'\nafter = ['a', 'b', 'c', 'd', 'e']\n";
        let mut plane = Plane::new(&format!("{parts}{join}{more}"));
        plane.start("1", "");
        bytes.into_iter().for_each(|bytes| plane.work("part", &"x".repeat(bytes)));
        let headers = plane.jobs.pop_front().into_iter().flat_map(|job| job.headers).skip(2);
        let names = headers.map(|(name, value)| match name.strip_prefix("ringway-result-") {
            Some(step) => step.to_owned(),
            None if name == "sqs:trailer" => "trailer".to_owned(),
            None => format!("{name}: {value}"),
        });
        plane.show("1").stuck.unwrap_or_else(|| names.collect::<Vec<_>>().join(" "))
    };
    assert_eq!(run("", [400; 5]), "a b c d e");
    assert_eq!(run("", [999, 2_000, 0, 60_000, 1]), "a c e trailer");
    assert_eq!(run("", [900; 5]), "a b c trailer");
    assert_eq!(run("input = 'b'", [0, 2_000, 0, 0, 0]), "a c d e ringway-omitted: b");
    assert_eq!(run("results = ['b', 'e']", [900; 5]), "b e");
}

#[test]
fn a_retry_sends_only_the_items_that_have_failed_or_vanished() {
    let definition = "[list]\nqueue = 'q'\n[each]\nqueue = 'each'\neach = 'list'\ntimeout = '1h'\n";
    let mut plane = Plane::new(definition);
    plane.start("1", "");
    plane.work("q", "[0, 1, 2, 3, 4]");
    plane.work("each", "done");
    for _ in 0..2 {
        let job = plane.take("each");
        plane.answer(&job, Some("failed"), "no luck");
    }
    plane.take("each");
    plane.inspect();
    plane.ask(Ask::Retry(Retry { id: "1".into(), step: None })).expect("it has failed");
    assert_eq!(
        plane.jobs.iter().map(|job| &*job.payload).collect::<Vec<_>>(),
        ["4", "1", "2", "3"]
    );
    plane.wait(3_600_000);
    assert!(plane.jobs.is_empty() && plane.workflow.wakes.is_empty(), "all have timed out");
}

#[test]
fn a_failed_step_is_stuck_while_others_run() {
    let mut plane = Plane::new("[a]\nqueue = 'q'\n[ok]\nsignal = true\n");
    plane.start("1", "");
    let job = plane.take("q");
    plane.answer(&job, Some("failed"), "no luck");
    let state = plane.show("1");
    assert_eq!((state.state.as_str(), state.stuck.as_deref()), ("running", Some("a: no luck")));
}

#[test]
fn a_new_definition_changes_only_new_instances() {
    let mut plane = Plane::new("[a]\nqueue = 'old'\n[b]\nqueue = 'b'\nafter = 'a'\n");
    (0..10).for_each(|id| plane.start(&id.to_string(), ""));
    plane.ask(Ask::Define("[c]\nqueue = 'new'\n".into())).expect("a valid definition");
    plane.start("new", "");
    plane.restart();
    assert_eq!(plane.show("new").version, 2);
    for _ in 0..10 {
        plane.work("old", "");
        plane.work("b", "");
    }
    assert_eq!(plane.workflow.versions.len(), 2);
    plane.wait(7 * 86_400_000);
    assert_eq!(plane.workflow.versions.len(), 1, "no instance needs the first version");
}

#[test]
fn a_cancelled_instance_ignores_results() {
    let mut plane = Plane::new(&ORDER.replace("'payments'", "'payments'\ntimeout = '1m'"));
    plane.start("1", "");
    let begun = plane.take("payments");
    plane.ask(Ask::Cancel(Cancel { id: "1".into(), stop: false })).expect("it runs");
    plane.answer(&begun, None, "paid");
    assert!(plane.jobs.is_empty());
    assert_eq!(plane.show("1").state, "cancelled");
    assert_eq!(plane.workflow.next_wake_ms(plane.now), Some(plane.now.ms + 7 * 86_400_000));
    let unknown =
        plane.ask(Ask::Cancel(Cancel { id: "2".into(), stop: false })).expect_err("there is none");
    assert_eq!(unknown.sentence, "the workflow has no instance '2'");
}

#[test]
fn a_delay_ignores_the_wall_clock_and_a_time_of_day_follows_it() {
    let mut plane = Plane::new(
        "[wait]\ndelay = '1h'\n[a]\nqueue = 'q'\ninput = 'wait'\n\
         [b]\nqueue = 'b'\nat = 1970-01-02T00:00:00Z\n",
    );
    plane.start("1", "in");
    plane.restart();
    assert!(plane.jobs.is_empty());
    plane.now.wall_ms += 86_400_000;
    plane.wait(0);
    plane.take("b");
    assert!(plane.jobs.is_empty());
    plane.wait(3_600_000);
    assert_eq!(plane.take("q").payload, "in");
}

const GRAPH: &str = "keep = '1h'\n[a]\nqueue = 'q'\nretries = 1\ntimeout = '10s'\n\
    [b]\nqueue = 'q'\nafter = 'a'\nchoose = true\n[c]\nqueue = 'q'\nafter = 'b'\neach = 'a'\n\
    [d]\nsignal = true\nafter = 'b'\n[e]\nqueue = 'q'\nafter = ['c', 'd']\n";

proptest! {
    /// After any history, the follower is equal, the tables agree with the instances, and every
    /// instance can be brought to its end.
    #[test]
    fn any_history_can_be_continued(
        steps in proptest::collection::vec((0u8..16, 0usize..6, 0u8..6), 1..120)
    ) {
        let mut plane = Plane::new(GRAPH);
        let results = ["[1,2]", "c", "d", "[\"c\",\"d\"]", "[]", "{}"];
        for (what, which, how) in steps {
            let id = (which % 3).to_string();
            let result = results[usize::from(how)];
            match what {
                0 | 1 => plane.start(&id, "in"),
                2..=5 if !plane.jobs.is_empty() => {
                    let at = which % plane.jobs.len();
                    let job = plane.jobs[at].clone();
                    if what != 3 { plane.jobs.remove(at); }
                    plane.answer(&job, (what == 5).then_some("failed"), result);
                }
                6 => plane.wait(u64::from(how) * 3_000),
                7 => plane.restart(),
                8 => {
                    let step = Step { id, step: "d".into(), ..Step::default() };
                    _ = plane.ask(Ask::Signal(step));
                }
                9 => _ = plane.ask(Ask::Retry(Retry { id, step: None })),
                10 => plane.full = (how == 0).then(|| "q".into()),
                11 => {
                    let step = ["a", "b", "c", "d", "e"][which % 5].into();
                    let result = Some(result.into());
                    _ = plane.ask(Ask::Complete(Step { id, step, result, ..Step::default() }));
                }
                12 if how == 0 => _ = plane.ask(Ask::Cancel(Cancel { id, stop: false })),
                13 => plane.inspect(),
                14 => _ = plane.jobs.pop_front(),
                15 => {
                    let free_bytes = u64::from(how / 4) << 30;
                    plane.workflow.set_room(Room { free_bytes, ..Room::default() });
                }
                _ => {}
            }
            let marks = |workflow: &Workflow| {
                let all = workflow.instances.iter();
                all.map(|(id, it)| (id.to_string(), Marks::of(id, it))).collect::<Vec<_>>()
            };
            let stuck = marks(&plane.workflow).iter().filter(|(_, marks)| marks.is_stuck).count();
            prop_assert_eq!(stuck, plane.workflow.stuck.len());
            let due = marks(&plane.workflow).iter().filter(|(_, marks)| marks.is_due).count();
            prop_assert_eq!(due, plane.workflow.due.len());
            let refused: BTreeSet<_> = plane.workflow.refused.values().flatten().collect();
            let instances = plane.workflow.instances.iter();
            let mut held = instances.filter(|(_, instance)| {
                instance.tasks().any(|(_, task)| task.progress == Progress::Refused)
            });
            prop_assert!(held.all(|(id, _)| refused.contains(id)));
        }
        plane.full = None;
        plane.workflow.try_again(plane.now);
        plane.deliver();
        for _ in 0..100 {
            plane.wait(1_000);
            plane.inspect();
            for id in ["0", "1", "2"] {
                _ = plane.ask(Ask::Retry(Retry { id: id.into(), step: None }));
                let step = Step { id: id.into(), step: "d".into(), ..Step::default() };
                _ = plane.ask(Ask::Signal(step));
            }
            for job in std::mem::take(&mut plane.jobs) {
                let result = if job.correlation.contains("/b/") { "[\"c\",\"d\"]" } else { "[7]" };
                plane.answer(&job, None, result);
            }
        }
        let ids: Vec<Rc<str>> = plane.workflow.instances.keys().cloned().collect();
        let states: Vec<State> = ids.iter().map(|id| plane.show(id)).collect();
        let stuck: Vec<&State> = states.iter().filter(|state| state.state == "failed").collect();
        // A list may be invalid for good: the result of step 'a' is fixed once it is done.
        prop_assert!(stuck.iter().all(|state| state.stuck.as_ref().is_some_and(|why|
            why.contains("no list"))), "{stuck:?}");
        plane.wait(3_600_000);
        prop_assert_eq!(plane.workflow.len(), stuck.len());
        prop_assert_eq!(plane.follower.instances.len(), stuck.len());
    }
}

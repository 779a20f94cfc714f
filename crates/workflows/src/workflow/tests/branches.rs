//! Steps that follow failures and timeouts, and the attributes of a step's messages.

use super::plane::Job;
use super::*;

const SAGA: &str = "[charge]\nqueue = 'charge'\n[pack]\nqueue = 'pack'\nafter = 'charge'\n\
    [ship]\nqueue = 'ship'\nafter = 'pack'\ntimeout = '1h'\n\
    [tell]\nqueue = 'tell'\nafter = ['charge', 'ship']\n\
    [undo]\nqueue = 'undo'\nafter = 'charge'\nafter_failure = ['pack', 'ship']\n";

const APPROVAL: &str = "[ok]\nsignal = true\ntimeout = '1d'\nretries = 1\n\
    [pay]\nqueue = 'pay'\nafter = 'ok'\n[remind]\nqueue = 'remind'\nafter_timeout = 'ok'\n";

fn header<'a>(job: &'a Job, name: &str) -> Option<&'a str> {
    job.headers.iter().find(|it| it.0 == name).map(|it| it.1.as_str())
}

/// Returns an instance of a saga whose first step is done. Its caller waits in `replies`.
fn charged(definition: &str) -> Plane {
    let mut plane = Plane::new(definition);
    let caller = Attribute::Header { name: "ringway-reply-to", value: b"replies" };
    plane.arrive(&[Attribute::Key(b"1"), caller], "in");
    plane.work("charge", "paid");
    plane
}

#[test]
fn a_handler_is_skipped_if_nothing_fails() {
    let mut plane = charged(&format!("{SAGA}cancel = true"));
    ["pack", "ship", "tell"].into_iter().for_each(|queue| plane.work(queue, queue));
    let expected = "charge done, pack done, ship done, tell done, undo skipped, done";
    assert_eq!((&*plane.steps("1"), &*plane.take("replies").payload), (expected, "tell"));
}

#[test]
fn a_caught_failure_is_final_and_skips_the_steps_that_need_it() {
    for (more, end, answer) in
        [("", "done", "refunded"), ("cancel = true", "cancelled", "pack: no luck")]
    {
        let mut plane = charged(&format!("{SAGA}{more}"));
        let pack = plane.fail("pack");
        plane.restart();
        plane.answer(&pack, None, "late");
        assert_ne!(plane.give(Ask::Complete, "pack", "late"), "");
        assert!(plane.ask(Ask::Retry(Retry { id: "1".into(), step: None })).is_err());
        assert_eq!(plane.show("1").stuck, None);
        let undo = plane.take("undo");
        assert_eq!(header(&undo, "ringway-failure"), Some("pack: no luck"));
        assert_eq!(header(&undo, "ringway-result-charge"), Some("paid"));
        plane.answer(&undo, None, "refunded");
        let steps = "charge done, pack failed, ship skipped, tell skipped, undo done";
        assert_eq!(plane.steps("1"), format!("{steps}, {end}"));
        let reply = plane.take("replies");
        let has_failed = header(&reply, "ringway-part").is_some();
        assert_eq!((&*reply.payload, has_failed), (answer, end != "done"));
    }
}

#[test]
fn a_timeout_is_a_failure_and_a_failed_handler_waits_for_an_operator() {
    let mut plane = charged(SAGA);
    plane.work("pack", "");
    plane.wait(3_600_000);
    let undo = plane.fail("undo");
    assert_eq!(header(&undo, "ringway-failure"), Some("ship: it took longer than 1h"));
    assert_eq!(plane.show("1").stuck.as_deref(), Some("undo: no luck"));
}

#[test]
fn a_step_after_both_a_step_and_its_handler_runs_in_both_cases() {
    let definition = "[a]\nqueue = 'a'\n[b]\nqueue = 'b'\nafter_failure = 'a'\n\
        [c]\nqueue = 'c'\ninput = 'a'\nafter = 'b'\n";
    let mut plane = Plane::new(definition);
    plane.start("1", "");
    plane.fail("a");
    plane.work("b", "");
    assert_eq!(plane.take("c").payload, "", "an error is no result");
    plane.start("2", "");
    plane.work("a", "fine");
    assert_eq!(plane.take("c").payload, "fine");
}

#[test]
fn an_instance_is_not_done_if_the_handler_of_a_failure_is_skipped() {
    let definition = "[a]\nqueue = 'a'\n[b]\nqueue = 'b'\nchoose = true\n\
        [c]\nqueue = 'c'\nafter = 'b'\nafter_failure = 'a'\n";
    let mut plane = Plane::new(definition);
    plane.start("1", "");
    plane.fail("a");
    plane.work("b", "[]");
    assert_eq!(plane.steps("1"), "a failed, b done, c skipped, cancelled");
}

#[test]
fn the_handler_of_a_fan_out_waits_for_all_items() {
    let definition = "[list]\nqueue = 'q'\n[item]\nqueue = 'item'\neach = 'list'\n\
        [undo]\nqueue = 'undo'\nafter_failure = 'item'\n";
    let mut plane = Plane::new(definition);
    plane.start("1", "");
    plane.work("q", "[1, 2]");
    plane.fail("item");
    assert_eq!(plane.steps("1"), "list done, item running, undo waiting, running");
    plane.work("item", "");
    assert_eq!(plane.steps("1"), "list done, item failed, undo running, running");
}

#[test]
fn a_reminder_runs_once_while_its_step_goes_on_waiting() {
    for days in 0..3 {
        let mut plane = Plane::new(APPROVAL);
        plane.start("1", "");
        (0..days).for_each(|_| plane.wait(86_400_000));
        plane.restart();
        (0..days.min(1)).for_each(|_| plane.work("remind", "reminded"));
        assert_eq!(plane.show("1").state, if days < 2 { "running" } else { "failed" });
        assert_eq!(plane.give(Ask::Signal, "ok", "yes"), "");
        plane.work("pay", "paid");
        assert!(plane.jobs.is_empty());
        assert_eq!(plane.show("1").result.as_deref(), Some("paid"));
    }
}

#[test]
fn a_reminder_that_waits_for_another_step_remembers_its_timeout() {
    let mut plane = Plane::new(&format!("{APPROVAL}input = 'who'\n[who]\nqueue = 'who'\n"));
    plane.start("1", "");
    plane.wait(86_400_000);
    plane.restart();
    plane.work("who", "Ann");
    assert_eq!(plane.take("remind").payload, "Ann");
}

#[test]
fn a_step_gives_its_message_a_priority_a_time_limit_and_headers() {
    let definition = "[a]\nqueue = 'a'\npriority = 5\ntime_limit = '2s'\ntimeout = '1h'\n\
        stop = true\nheaders = { ringway-on-failure = 'alarm', ringway-attempts = 3, x = 'y' }\n\
        [b]\nqueue = 'b'\ntimeout = '1m'\nstop = true\n[c]\nqueue = 'c'\ntimeout = '1m'\n";
    let mut plane = Plane::new(definition);
    plane.start("1", "");
    let jobs = ["a", "b", "c"].map(|queue| plane.take(queue));
    let attributes = jobs.each_ref().map(|job| (job.priority, header(job, "ringway-timeout")));
    assert_eq!(attributes, [(5, Some("2000")), (0, Some("60000")), (0, None)]);
    let headers = ["ringway-on-failure", "ringway-attempts", "x"].map(|it| header(&jobs[0], it));
    assert_eq!(headers, ["alarm", "3", "y"].map(Some));
}

const GRAPH: &str = "[a]\nqueue = 'q'\n\
    [b]\nqueue = 'q'\neach = 'a'\ntolerate = 1\ntimeout = '10s'\n\
    [c]\nsignal = true\nafter = 'b'\ntimeout = '5s'\nretries = 1\n\
    [d]\nqueue = 'q'\nafter = ['a', 'c']\n[e]\nqueue = 'q'\nafter_timeout = ['b', 'c']\n\
    [f]\nqueue = 'q'\nafter = 'a'\nafter_failure = ['b', 'c']\ncancel = true\n";

proptest! {
    /// After any history, either the main steps or the compensation has run, in their order. The
    /// fan-out has a result for each item, and the sizes are those of a restored workflow.
    #[test]
    fn any_history_ends_with_a_result_or_its_compensation(
        events in proptest::collection::vec((0u8..10, 0usize..8, 0usize..4), 0..40)
    ) {
        let mut plane = Plane::new(GRAPH);
        plane.start("1", "");
        let ending = (0..10).flat_map(|_| [(9, 0, 0), (0, 0, 0), (7, 0, 0)]);
        for (what, which, how) in events.into_iter().chain(ending) {
            let result = ["[1,2,3]", "[1]", "[4,5,6]", "7"][how];
            match what {
                0..=3 if !plane.jobs.is_empty() => {
                    let at = which % plane.jobs.len();
                    let job = plane.jobs[at].clone();
                    if what != 1 { plane.jobs.remove(at); }
                    plane.answer(&job, (what == 3).then_some("failed"), result);
                }
                4 => plane.wait(how as u64 * 3_000),
                5 => plane.restart(),
                6 => {
                    let step = ["a", "b", "c", "d", "e", "f", "b.0", "b.2"][which];
                    plane.give(Ask::Complete, step, result);
                }
                7 => _ = plane.give(Ask::Signal, "c", result),
                8 => plane.inspect(),
                _ => _ = plane.ask(Ask::Retry(Retry { id: "1".into(), step: None })),
            }
            let steps = plane.show("1").steps;
            let has_begun = |at: usize| !["waiting", "skipped"].contains(&&*steps[at].state);
            prop_assert!(!(has_begun(3) && has_begun(5)), "{steps:?}");
            prop_assert!((1..4).all(|at| !has_begun(at) || steps[at - 1].state == "done"));
            let length = |at: usize| {
                let list = crate::results::list_in(steps[at].result.as_ref()?.as_bytes());
                list.ok().map(|list| list.len())
            };
            prop_assert!(steps[1].state != "done" || length(0) == length(1), "{steps:?}");
            let (own, copy) = (plane.workflow.size, plane.follower.size);
            prop_assert_eq!(own.checkpoint, copy.checkpoint);
        }
        let State { state, steps, .. } = plane.show("1");
        let last = if state == "cancelled" { 5 } else { 3 };
        prop_assert!(state != "running" && steps[last].state == "done", "{state}: {steps:?}");
    }
}

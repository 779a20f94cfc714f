//! Signals and `flow complete`, and the results of a fan-out.

use super::plane::Job;
use super::*;

const FAN: &str = "[list]\nqueue = 'q'\n[item]\nqueue = 'item'\neach = 'list'\n\
    [join]\nqueue = 'join'\ninput = 'item'\n";

impl Plane {
    /// Gives a step of the instance "1" a result. Returns the refusal, or an empty text.
    pub fn give(&mut self, ask: fn(Step) -> Ask, step: &str, result: &str) -> String {
        let step = Step::new("1".into(), step.into(), result.as_bytes());
        self.ask(ask(step)).err().map(|why| why.sentence).unwrap_or_default()
    }

    pub fn fail(&mut self, queue: &str) -> Job {
        let job = self.take(queue);
        self.answer(&job, Some("failed"), "no luck");
        job
    }
}

/// Returns an instance whose second item of three has failed.
fn with_failed_item(definition: &str) -> Plane {
    let mut plane = Plane::new(definition);
    plane.start("1", "");
    plane.work("q", "[0, 1, 2]");
    plane.work("item", "a");
    plane.fail("item");
    plane.work("item", "c");
    plane
}

#[test]
fn a_fan_out_is_completed_with_a_result_for_each_item() {
    let mut plane = with_failed_item(FAN);
    for wrong in ["null", "[]", "[1, 2]", "[[1, 2, 3]]", "text"] {
        assert!(plane.give(Ask::Complete, "item", wrong).contains("with 3 results"), "{wrong}");
    }
    for _ in 0..2 {
        assert_eq!(plane.give(Ask::Complete, "item", r#"["1", null, 1.10]"#), "");
    }
    assert_eq!(plane.take("join").payload, r#"["1",null,1.10]"#);
}

#[test]
fn one_item_is_completed_and_the_others_keep_their_results() {
    let mut plane = with_failed_item(FAN);
    assert_eq!(plane.show("1").stuck.as_deref(), Some("item: no luck (item item.1)"));
    for (name, why) in [("item.3", "3 items"), ("item.0", "another"), ("join.0", "no items")] {
        assert!(plane.give(Ask::Complete, name, "null").contains(why), "{name}");
    }
    for _ in 0..2 {
        assert_eq!(plane.give(Ask::Complete, "item.1", "null"), "");
    }
    assert_eq!(plane.take("join").payload, r#"["a",null,"c"]"#);
}

#[test]
fn a_fan_out_passes_as_many_failed_items_as_it_tolerates() {
    let definition = FAN.replace("each = 'list'", "each = 'list'\ntolerate = 1");
    let mut plane = with_failed_item(&definition);
    plane.restart();
    assert_eq!(plane.take("join").payload, r#"["a",{"error":"no luck"},"c"]"#);
    let state = plane.show("1");
    assert_eq!((state.stuck, state.steps[1].items), (None, Some((3, 2))));
    plane.start("2", "");
    plane.work("q", "[0, 1]");
    (0..2).for_each(|_| _ = plane.fail("item"));
    assert_eq!(plane.steps("2"), "list done, item failed, join waiting, failed");
}

#[test]
fn a_result_that_later_steps_cannot_use_is_refused_early_and_late() {
    let definition = "[a]\nqueue = 'q'\n[s]\nsignal = true\nafter = 'a'\n";
    let many = format!("{:?}", [0; 1_001]);
    for (more, wrong, right) in [
        ("choose = true\n[b]\nqueue = 'b'\nafter = 's'", "c", "b"),
        ("[b]\nqueue = 'b'\neach = 's'", "7", "[7]"),
        ("[b]\nqueue = 'b'\neach = 's'", &many, "[7]"),
        ("[b]\nqueue = 'b'\nat = 's'", "soon", "1970-01-01T00:00:01Z"),
    ] {
        for ask in [Ask::Signal, Ask::Complete] {
            let mut plane = Plane::new(&format!("{definition}{more}"));
            plane.start("1", "");
            assert_ne!(plane.give(ask, "s", wrong), "", "{more}");
            plane.work("q", "");
            assert_ne!(plane.give(ask, "s", wrong), "", "{more}");
            assert_eq!(plane.give(ask, "s", right), "");
            assert_eq!(plane.steps("1"), "a done, s done, b running, running");
        }
    }
}

#[test]
fn an_early_result_counts_only_when_its_step_is_reached() {
    let definition = "[a]\nqueue = 'q'\nchoose = true\n[b]\nqueue = 'b'\nafter = 'a'\n\
        [c]\nqueue = 'c'\nafter = 'a'\n[d]\nqueue = 'd'\ninput = 'b'\nafter = 'c'\n";
    for (choice, payload) in [("b,c", "early"), ("c", "")] {
        let mut plane = Plane::new(definition);
        plane.start("1", "");
        assert_eq!(["b", "c"].map(|step| plane.give(Ask::Complete, step, "early")), ["", ""]);
        assert_eq!(plane.steps("1"), "a running, b waiting, c waiting, d waiting, running");
        plane.restart();
        plane.work("q", choice);
        assert_eq!(plane.take("d").payload, payload);
        assert!(plane.jobs.is_empty());
    }
    let mut plane = Plane::new(FAN);
    plane.start("1", "");
    assert!(plane.give(Ask::Complete, "item", "[1]").contains("not known yet"));
}

#[test]
fn a_step_that_could_not_begin_takes_no_result_of_a_worker() {
    let mut plane = Plane::new(FAN);
    plane.start("1", "");
    let list = plane.take("q");
    plane.answer(&list, None, "no list");
    plane.answer(&Job { correlation: "1/item/1/0".into(), ..list }, None, "7");
    assert!(plane.give(Ask::Complete, "item.0", "7").contains("no list"));
    assert_eq!(plane.give(Ask::Complete, "item", "[]"), "");
    assert_eq!(plane.take("join").payload, "[]");
}

#[test]
fn an_instance_without_its_input_cannot_be_completed() {
    let mut plane = Plane::new("[a]\nsignal = true\n[b]\nqueue = 'q'\nafter_failure = 'a'\n");
    let blob = Attribute::Blob { id: ringway_protocol::BlobId(1), length: 70_000 };
    plane.arrive(&[Attribute::Key(b"1"), blob], "");
    for ask in [Ask::Signal, Ask::Complete] {
        assert!(plane.give(ask, "a", "").contains("start another instance"));
    }
    assert_eq!(plane.steps("1"), "a failed, b waiting, failed");
}

#[test]
fn a_join_gets_long_results_and_its_state_fits_a_frame() {
    for (items, bytes) in [(18, 60_000), (5, 60_000)] {
        let mut plane = Plane::new(FAN);
        plane.start("1", "");
        plane.work("q", &format!("{:?}", vec![0; items]));
        (0..items).for_each(|_| plane.work("item", &"\"".repeat(bytes)));
        assert_eq!(plane.jobs[0].payload.len(), items * (2 * bytes + 3) + 1);
        plane.work("join", "all");
        let state = plane.show("1");
        assert_eq!(state.result.as_deref(), Some("all"));
        assert_eq!(state.steps[1].reason.as_deref(), Some("its result is too long to be shown"));
    }
}

#[test]
fn a_withdrawal_counts_for_a_checkpoint_until_its_end_is_stored() {
    let mut plane = Plane::new(FAN);
    plane.start("1", "");
    plane.work("q", "[0, 1, 2]");
    let cancel = Ask::Cancel(Cancel { id: "1".into(), stop: false });
    plane.record(|it, now, record| it.ask("test", &cancel, now, record)).expect("it runs");
    let inquiries = plane.workflow.take_withdrawals("test.flow", plane.now);
    let questions = Vec::from_iter(inquiries.into_iter().flat_map(|it| it.questions));
    assert_eq!(questions.len(), 3);
    for question in questions {
        let gone = Some(crate::task::Trouble::Gone);
        plane.record(|it, now, record| it.found(&question, gone, now, record));
        assert_eq!(plane.workflow.checkpoint_bytes(), plane.follower.checkpoint_bytes());
    }
}

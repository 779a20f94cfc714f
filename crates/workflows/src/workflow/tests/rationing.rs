//! Steps that are held back for lack of room, and long payloads.

use super::*;

const CHAIN: &str = "[a]\nqueue = 'a'\ndelay = '1s'\n[b]\nqueue = 'b'\ninput = 'a'\n";
const JOIN: &str = "[list]\nqueue = 'q'\n[item]\nqueue = 'item'\neach = 'list'\n\
    [join]\nqueue = 'join'\ninput = 'item'\n";

impl Plane {
    fn recall_for(&mut self, free_bytes: u64) {
        self.workflow.set_room(Room { free_bytes, ..Room::default() });
        self.record(|workflow, now, record| workflow.recall(now, record));
    }

    fn count(&self, queue: &str) -> usize {
        self.jobs.iter().filter(|job| job.queue == queue).count()
    }

    /// Runs the items of one instance, with long results.
    fn fan_out(&mut self, items: usize) -> String {
        let result = "x".repeat(60_000);
        self.start("1", "");
        self.work("q", &format!("{:?}", vec![0; items]));
        (0..items).for_each(|_| self.work("item", &result));
        serde_json::to_string(&vec![result; items]).expect("texts")
    }
}

#[test]
fn without_room_one_instance_after_the_other_ends() {
    let mut plane = Plane::new(CHAIN);
    (0..20).for_each(|id| plane.start(&id.to_string(), ""));
    plane.wait(1_000);
    let begun = plane.take("a");
    plane.recall_for(0);
    plane.answer(&begun, None, "it still counts");
    assert!(plane.workflow.refuses_starts() && plane.count("a") <= 3, "{:?}", plane.jobs);
    let mut ran = 1;
    while let Some(job) = plane.jobs.pop_back() {
        plane.answer(&job, None, "");
        assert!(plane.count("b") <= 1);
        ran += 1;
    }
    assert_eq!((ran, plane.workflow.open_bytes()), (40, 0));
}

#[test]
fn recalled_steps_are_sent_once_after_a_restart_and_do_not_wait_again() {
    let mut plane = Plane::new(CHAIN);
    (0..20).for_each(|id| plane.start(&id.to_string(), ""));
    plane.wait(1_000);
    plane.recall_for(0);
    plane.restart();
    let places = BTreeSet::from_iter(plane.jobs.iter().map(|job| &job.correlation));
    assert_eq!((places.len(), plane.jobs.len()), (20, 20));
}

#[test]
fn a_join_is_written_only_when_its_queue_takes_it_and_in_short_pieces() {
    let mut plane = Plane::new(&format!("{JOIN}task = 'bind'\n"));
    plane.full = Some("join".into());
    let list = plane.fan_out(20);
    plane.workflow.try_again(plane.now);
    let allocated = allocation_counter::measure(|| plane.deliver()).bytes_total;
    assert!(allocated < 20_000 && plane.longest_piece == 0, "{allocated}");
    plane.full = None;
    plane.workflow.try_again(plane.now);
    plane.deliver();
    assert!(plane.take("join").payload == format!(r#"{{"task":"bind","args":[{list}]}}"#));
    assert!(plane.longest_piece < 200_000);
}

#[test]
fn a_page_of_instances_with_long_errors_fits_a_frame() {
    let mut plane = Plane::new("[a]\nqueue = 'a'\n");
    for id in 0..600 {
        plane.start(&id.to_string(), "");
        let job = plane.take("a");
        plane.answer(&job, Some("failed"), &"x".repeat(2_000));
    }
    let page = plane.ask(Ask::List(List { limit: 1_000, ..List::default() })).expect("listed");
    assert!(page.len() < 1_000_000 && page.ends_with(r#""more":true}"#));
}

#[test]
fn the_results_of_items_are_the_items_of_a_later_step() {
    let mut plane = Plane::new(&JOIN.replace("input", "each"));
    plane.fan_out(3);
    assert!(plane.count("join") == 3 && plane.take("join").payload == "x".repeat(60_000));
}

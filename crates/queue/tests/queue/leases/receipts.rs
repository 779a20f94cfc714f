//! Steps on one message of a delivery, as the receipts of SQS name it.

use ringway_protocol::request::{GroupFlags, Start};
use ringway_protocol::{LeaseId, QueueId, QueueOptions};
use ringway_requests::queues::{Delivered, Found, Step};

use super::stage::Stage;

fn give_back_first(stage: &mut Stage, queue: QueueId, lease: LeaseId) -> Found {
    let first =
        Delivered { lease: lease.0, sequence: 0, only_delivery: Some(1), step: Step::Extend(0) };
    stage.store.step_delivered(queue, &first, stage.now).unwrap().0
}

#[test]
fn a_receipt_acts_only_on_its_own_message_and_queue() {
    let mut stage = Stage::new();
    let [own, other] = ["own", "other"].map(|name| stage.declare(name, QueueOptions::default()));
    [own, other].into_iter().for_each(|queue| stage.put(queue, &["a", "b"]));
    let (lease, _) = stage.take(own, 2);
    assert!(matches!(give_back_first(&mut stage, other, lease), Found::Late));
    assert!(matches!(give_back_first(&mut stage, own, lease), Found::Done { .. }));
    assert_eq!(stage.payloads(own, 2), ["a"]);
}

#[test]
fn receipts_follow_a_default_group_that_was_created_again() {
    let mut stage = Stage::new();
    let queue = stage.declare("jobs", QueueOptions::default());
    let create = |stage: &mut Stage, name| {
        let flags = GroupFlags::default();
        stage.store.create_group(queue, name, Start::Earliest, flags, stage.now).unwrap().0
    };
    create(&mut stage, "audit");
    stage.store.delete_group(queue, "default").unwrap();
    // It gets the place of the deleted group.
    let other = create(&mut stage, "other");
    create(&mut stage, "default");
    stage.put(queue, &["a", "b"]);
    let (foreign, _) = stage.take_for_group(queue, other, 2);
    assert!(matches!(give_back_first(&mut stage, queue, foreign), Found::Late));
    let (lease, _) = stage.take(queue, 2);
    assert!(matches!(give_back_first(&mut stage, queue, lease), Found::Done { .. }));
    assert_eq!(stage.payloads(queue, 2), ["a"]);
}

//! Steps on one message of a delivery, as the receipts of SQS name it.

use ringway_jobs::queues::{Delivered, Found, Step};
use ringway_protocol::{LeaseId, QueueId, QueueOptions};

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

//! What a repair makes of the changes in and after a damaged place.

use ringway_protocol::{Level, QueueOptions};
use ringway_queue::partitions::Partitions;
use ringway_queue::{Loss, Salvage, StoreConfig};

use crate::leases::stage::Stage;

/// Returns the changes that declare `jobs`, and those that put six messages and delay three.
fn history(stage: &mut Stage) -> [Vec<u8>; 2] {
    let [mut declaration, mut work] = [Vec::new(), Vec::new()];
    stage.store.record_changes();
    stage.advance(60_000);
    let queue = stage.declare("jobs", QueueOptions::default());
    stage.store.append_changes(&mut declaration);
    stage.advance(1_000);
    stage.put(queue, &["x"; 6]);
    let (lease, _) = stage.take(queue, 3);
    stage.nack_with(queue, lease, &[(0, 3)], 1_000);
    stage.store.append_changes(&mut work);
    [declaration, work]
}

/// Repairs that history, of whose declaration only damaged bytes or none are left.
fn repair(has_bytes: bool) -> (Stage, Vec<Loss>) {
    let mut stage = Stage::durable();
    let [declaration, work] = history(&mut stage);
    let defaults = QueueOptions { level: Level::Durable, ..QueueOptions::default() };
    let mut salvage =
        Salvage::new(StoreConfig::for_checkpoints(defaults, 1), Partitions::new(1, 1));
    salvage.note_loss(if has_bytes { &declaration } else { &[] });
    salvage.apply(&work, drop);
    let (store, losses) = salvage.finish(&mut |_| Vec::new());
    (Stage { store, ..stage }, losses)
}

#[test]
fn a_queue_without_its_declaration_keeps_the_states_of_its_messages() {
    for (has_bytes, name) in [(true, "jobs"), (false, "recovered-1")] {
        let (stage, losses) = repair(has_bytes);
        assert_eq!(losses, [Loss::Declaration(name.into())]);
        let queue = stage.store.open(name).unwrap();
        assert_eq!(stage.figures(queue, ["ready", "delayed"]), [3, 3]);
    }
}

#[test]
fn a_new_id_is_not_ahead_of_the_clock_where_a_later_start_could_repeat_it() {
    let (stage, _) = repair(false);
    let id = stage.store.open("recovered-1").unwrap().0;
    let number = (id >> 32) << 24;
    assert!((1..=stage.now.ns / ringway_queue::ids::NS_PER_NUMBER).contains(&number), "{id:x}");
}

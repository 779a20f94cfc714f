//! After a crash, the parts of a spread queue have the same groups again.

use ringway_protocol::request::{GroupFlags, Start};
use ringway_protocol::{QueueId, QueueOptions};
use ringway_queue::{GroupsOfPart, Store};

use crate::blobs::stage::{declare, store};
use crate::support::at;

/// A part after these changes: a name creates a group, and `-` before it deletes the group.
fn part(changes: &[&str]) -> (Store, QueueId) {
    let mut store = store();
    let queue = declare(&mut store, "jobs", QueueOptions::default());
    for change in changes {
        match change.strip_prefix('-') {
            Some(name) => drop(store.delete_group(queue, name).expect("it is there")),
            None => {
                let flags = GroupFlags::default();
                store.create_group(queue, change, Start::Latest, flags, at(0)).expect("room");
            }
        }
    }
    (store, queue)
}

/// The names of the groups that two parts have after a crash. A group that is created later has the
/// same number in both.
fn after_crash(first: &[&str], second: &[&str]) -> Vec<String> {
    let mut parts = [part(first), part(second)];
    let before = parts.each_ref().map(|(store, queue)| store.groups_of_part(*queue));
    let [first, second] = before.map(|groups| groups.expect("the queue is there"));
    let common = GroupsOfPart::in_common(&[&first, &second]);
    let [first, second] = parts.each_mut().map(|(store, queue)| {
        store.restore_groups(*queue, &common, at(1)).expect("the queue is there");
        let (flags, start) = (GroupFlags::default(), Start::Latest);
        store.create_group(*queue, "next", start, flags, at(2)).expect("there is room");
        store.groups_of_part(*queue).expect("the queue is there").groups
    });
    assert_eq!(first, second);
    first.into_iter().map(|(_, name)| name.into()).collect()
}

#[test]
fn a_group_that_was_created_or_deleted_in_one_part_only_is_gone() {
    assert_eq!(after_crash(&["a", "b"], &["a", "b"]), ["default", "a", "b", "next"]);
    assert_eq!(after_crash(&["a", "b"], &["a"]), ["default", "a", "next"]);
    assert_eq!(after_crash(&["a"], &["a", "b"]), ["default", "a", "next"]);
    assert_eq!(after_crash(&["a", "b", "-a"], &["a", "b"]), ["default", "next", "b"]);
    assert_eq!(after_crash(&["a", "-a", "b"], &["a"]), ["default", "next"]);
}

#[test]
fn a_queue_whose_only_group_was_replaced_in_one_part_has_the_new_one() {
    assert_eq!(after_crash(&["a", "-default"], &[]), ["next", "a"]);
    assert_eq!(after_crash(&[], &["a", "-default"]), ["next", "a"]);
    let replaced_twice = ["a", "-default", "b", "-a"];
    assert_eq!(after_crash(&replaced_twice, &[]), ["b", "next"]);
}

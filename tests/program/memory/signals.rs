//! Signals that need more than the memory, if all of them are accepted when they arrive.

use super::*;
use crate::waiting::within;

/// Sends each instance of a chain its signals, step by step, and repeats the refused ones.
fn check_all_end(steps: usize, instances: usize, bytes: usize) {
    let server = Server::start(&["--shards=2", "--spin=0s", "--memory=64MiB"]);
    let (client, result) = (server.client(), vec![b'r'; bytes]);
    let step = |at: usize| {
        let after = at.checked_sub(1).map(|it| format!("after = 's{it}'\n")).unwrap_or_default();
        format!("[s{at}]\nsignal = true\n{after}")
    };
    let workflow = client.workflow("chain");
    workflow.define(&String::from_iter((0..steps).map(step))).expect("defined");
    (0..instances).for_each(|id| _ = workflow.start(&id.to_string(), b"").expect("started"));
    let mut left = Vec::from_iter((0..steps).flat_map(|at| (0..instances).map(move |id| (at, id))));
    let mut refusals = 0;
    let is_refused = |(at, id): &(usize, usize)| {
        let refusal = workflow.signal(&id.to_string(), &format!("s{at}"), &result).err();
        refusal.inspect(|it| assert_eq!(it.code(), Some(Code::Overloaded), "{it}")).is_some()
    };
    while let before @ 1.. = left.len() {
        within("another signal is accepted", PATIENCE, || {
            left.retain(is_refused);
            left.len() < before
        });
        refusals += left.len();
    }
    assert!(refusals > 0, "the memory has never been short");
    assert_eq!(workflow.instances(&Default::default()).expect("listed").counts.running, 0);
    assert_within_budget(&server, &client);
}

#[test]
fn long_signals_leave_room_for_those_that_end_their_instances() {
    check_all_end(3, 600, 60_000);
}

#[test]
fn short_signals_stay_within_the_memory() {
    check_all_end(10, 1_400, 4_000);
}

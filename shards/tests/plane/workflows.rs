//! Workflows on any number of shards: steps, results, dead letters, full and deleted queues.

use crate::peer::{Peer, batch, name_on, plane, take};
use crate::waiting::succeeds;
use ringway_protocol::Tag;
use ringway_protocol::request::{DEAD_LETTER, Put, Range, encode_transfer};
use ringway_protocol::{Attribute, Code, QueueId, Records, Reply, Request, record};
use std::thread::sleep;
use std::time::Duration;

fn ask(peer: &mut Peer, queue: QueueId, ask: &str) -> Result<String, (Code, String)> {
    match peer.ask(Request::Workflow { queue, ask }).reply() {
        Reply::Workflow(reply) => Ok(reply.to_owned()),
        Reply::Refused { code, sentence } => Err((code, sentence.to_owned())),
        other => panic!("{other:?}"),
    }
}

/// Waits until the state of an instance contains a text.
fn wait_for(peer: &mut Peer, queue: QueueId, id: &str, text: &str) -> String {
    succeeds(&format!("the state has '{text}'"), Duration::from_secs(10), || {
        let state = ask(peer, queue, &format!("{{\"show\":\"{id}\"}}")).expect("it is there");
        if state.contains(text) { Ok(state) } else { Err(state) }
    })
}

/// Takes the next message of a step, and returns its result to the workflow.
fn work(peer: &mut Peer, queue: QueueId, flow: QueueId, result: &[u8]) {
    let (lease, correlation) = succeeds("a message of the step", Duration::from_secs(10), || {
        let reply = peer.ask(Request::Take(take(queue, 1)));
        let Reply::Delivery(delivery) = reply.reply() else { panic!("{reply:?}") };
        let Some(record) = delivery.records.and_then(|records| records.iter().next()) else {
            return Err("an empty queue");
        };
        let correlation = record.headers().find(|(name, _)| *name == "ringway-correlation");
        Ok((delivery.lease, correlation.expect("a step has a correlation").1.to_vec()))
    });
    let mut answer = Vec::new();
    let header = Attribute::Header { name: "ringway-correlation", value: &correlation };
    record::write(&mut answer, &[header], result);
    let put = Put::new(flow, Records::parse(&answer, 1).expect("a record"));
    let (number, mut request) = (peer.number(), Vec::new());
    let ranges = [Range { first: 0, count: 1 }];
    encode_transfer((queue, lease), &ranges, &put, Tag::new(0, number), &mut request);
    peer.say(&request);
    assert_eq!(peer.next().code(), Code::Ok);
}

#[test]
fn steps_run_between_any_two_shards() {
    for shards in [1, 3] {
        let plane = plane(shards);
        let mut peer = Peer::connect(plane.address());
        for (flow, step) in (0..shards * shards).map(|pair| (pair % shards, pair / shards)) {
            let name = format!("{}.flow", name_on(flow, shards, "order"));
            // Over all pairs, workflow and step are on one shard or on two.
            let id = format!("{flow}/{step}");
            let (flow, payments) = (peer.declare(&name), name_on(step, shards, "payments"));
            let define = format!(
                "{{\"define\":\"[charge]\\nqueue='{payments}'\\n[ship]\\nqueue='{payments}'\\n\
                 after='charge'\\n\"}}"
            );
            ask(&mut peer, flow, &define).expect("a valid definition");
            let start = format!("{{\"start\":{{\"id\":\"{id}\",\"input\":\"seven\"}}}}");
            let started = ask(&mut peer, flow, &start).expect("it starts");
            assert_eq!(started, format!("{{\"id\":\"{id}\",\"started\":true}}"));
            wait_for(&mut peer, flow, &id, "\"attempts\":1");
            let payments = peer.declare(&payments);
            work(&mut peer, payments, flow, b"paid");
            work(&mut peer, payments, flow, b"sent");
            let state = wait_for(&mut peer, flow, &id, "\"state\":\"done\",\"started_ms\"");
            assert!(state.contains("\"result\":\"sent\""), "{state}");
            let again = ask(&mut peer, flow, &start).expect("it is there");
            assert!(again.contains("\"started\":false"), "{again}");
        }
    }
}

#[test]
fn a_dead_letter_fails_its_step() {
    for shards in [1, 2] {
        let plane = plane(shards);
        let mut peer = Peer::connect(plane.address());
        let (flow, jobs) = (peer.declare("order.flow"), peer.declare("jobs"));
        ask(&mut peer, flow, r#"{"define":"[a]\nqueue='jobs'"}"#).expect("a valid definition");
        ask(&mut peer, flow, r#"{"start":{"id":"1"}}"#).expect("it starts");
        wait_for(&mut peer, flow, "1", "\"attempts\":1");
        let taken = (0..500).map(|_| peer.take(jobs, 1)).find(|taken| taken.lease.0 != 0);
        peer.nack(jobs, taken.expect("the step").lease, 1, DEAD_LETTER);
        let state = wait_for(&mut peer, flow, "1", "\"state\":\"failed\"");
        assert!(state.contains("a: a worker rejected it"), "{state}");
        sleep(Duration::from_millis(100));
        let dead = peer.declare("jobs.dead");
        assert_eq!(peer.drain(dead).len(), 1, "it is a dead letter as well");
        ask(&mut peer, flow, r#"{"retry":{"id":"1"}}"#).expect("it has failed");
        work(&mut peer, jobs, flow, b"");
        wait_for(&mut peer, flow, "1", "\"state\":\"done\",\"started_ms\"");
    }
}

#[test]
fn a_paused_queue_delays_a_step_and_is_the_reason() {
    let plane = plane(2);
    let mut peer = Peer::connect(plane.address());
    let (flow, jobs) = (peer.declare("order.flow"), peer.declare("jobs"));
    ask(&mut peer, flow, r#"{"define":"[a]\nqueue='jobs'"}"#).expect("a valid definition");
    peer.ask(Request::Pause { queue: jobs, puts: true, takes: false });
    ask(&mut peer, flow, r#"{"start":{"id":"1"}}"#).expect("it starts");
    wait_for(&mut peer, flow, "1", "\"stuck\":\"a: ");
    peer.ask(Request::Delete { queue: jobs });
    let state = wait_for(&mut peer, flow, "1", "\"state\":\"running\",\"attempts\":1");
    let jobs = peer.declare("jobs");
    work(&mut peer, jobs, flow, b"the queue was made again");
    assert!(!state.contains("done"), "{state}");
    wait_for(&mut peer, flow, "1", "\"state\":\"done\",\"started_ms\"");
}

#[test]
fn a_message_in_the_queue_starts_an_instance() {
    let plane = plane(1);
    let mut peer = Peer::connect(plane.address());
    let (flow, jobs) = (peer.declare("order.flow"), peer.declare("jobs"));
    ask(&mut peer, flow, r#"{"define":"[a]\nqueue='jobs'"}"#).expect("a valid definition");
    let records = batch(&[b"one", b"two"]);
    let put = Put::new(flow, Records::parse(&records, 2).expect("two records"));
    assert_eq!(peer.ask(Request::Put(put)).code(), Code::Ok);
    assert_eq!(peer.drain(jobs), [b"one".to_vec(), b"two".to_vec()]);
}

#[test]
fn mistakes_are_explained() {
    let plane = plane(1);
    let mut peer = Peer::connect(plane.address());
    let (flow, plain) = (peer.declare("order.flow"), peer.declare("plain"));
    for (queue, request, code, expected) in [
        (flow, "{", Code::InvalidOption, "not understood"),
        (flow, r#"{"show":"1"}"#, Code::NoSuchInstance, "no instance '1'"),
        (flow, r#"{"start":{"id":"1"}}"#, Code::Conflict, "no definition"),
        (
            flow,
            r#"{"define":"[a]\nqueue='q'\nafter='b'"}"#,
            Code::InvalidOption,
            "'b', which is no step",
        ),
        (plain, r#"{"define":"[a]\nqueue='q'"}"#, Code::InvalidName, "ends with .flow"),
        (QueueId::new(9, 0, 9), r#"{"list":{}}"#, Code::NoSuchQueue, "no queue"),
    ] {
        let (refused, why) = ask(&mut peer, queue, request).expect_err(request);
        assert_eq!(refused, code, "{request}: {why}");
        assert!(why.contains(expected), "{request}: {why}");
    }
}

//! Takes that wait for the disk keep their order.

use ringway_client::{Options, Pipeline};
use ringway_protocol::request::Take;
use ringway_protocol::{GroupId, Reply, Request};

use super::Data;

/// More than a connection may have parked.
const TAKES: u32 = 100;

#[test]
fn takes_in_one_write_get_stored_messages_in_their_order() {
    let data = Data::new();
    let server = data.serve(&["--shards", "1"]);
    let queue = server.client().declare("jobs", None).expect("declared");
    server.client().put(queue, &["cold"; TAKES as usize]).expect("put");
    data.kill(server);

    let server = data.serve(&["--shards", "1"]);
    let mut pipeline = Pipeline::connect(&server.address, &Options::default()).expect("connected");
    let (group, bytes_max, wait_ms, lease_ms, acknowledged) = (GroupId::DEFAULT, 0, 0, 0, false);
    let take = Take { queue, messages_max: 1, bytes_max, wait_ms, lease_ms, group, acknowledged };
    (0..TAKES).for_each(|number| pipeline.outbox().request(&Request::Take(take), number));
    let mut seen = Vec::new();
    while seen.len() < TAKES as usize {
        pipeline.flush().expect("sent");
        pipeline.receive_blocking().expect("received");
        let read = pipeline.replies(|frame, _| {
            let Ok(Reply::Delivery(it)) = Reply::decode(frame) else { panic!("{frame:?}") };
            seen.push((frame.header.request, it.runs().next().expect("a message").first_sequence));
        });
        read.expect("they are valid");
    }
    assert_eq!(seen, Vec::from_iter((0..TAKES).zip(0..)));
}

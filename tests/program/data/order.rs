//! No request passes a take of its connection that waits for the disk.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use ringway_client::{Options, Pipeline};
use ringway_protocol::greeting::Greet;
use ringway_protocol::pattern::Pattern;
use ringway_protocol::request::{Binding, Publish, Put, Take};
use ringway_protocol::{
    Frame, GroupId, HEADER_BYTES, Header, QueueId, Records, Reply, Request, record,
};
use ringway_shards::limits::WAITLISTS_BYTES_MAX;

use super::Data;
use crate::command::Server;

/// More than a connection may have parked.
const TAKES: u32 = 100;
/// Longer than anything here takes on a busy host.
const PATIENCE: Duration = Duration::from_secs(60);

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

/// Returns a server with two shards and two queues on one of them, each with a message on the disk.
/// Connections go to the shards in turn, so one of the next two is forwarded.
fn cold_queues(data: &Data) -> (Server, [QueueId; 2]) {
    let flags = ["--shards", "2", "--partitions", "1"];
    let server = data.serve(&flags);
    let queues = ["one", "two"].map(|name| server.client().declare(name, None).expect("declared"));
    for queue in queues {
        server.client().put(queue, &["cold"]).expect("put");
        answers(send(&server, queue, "bind"), 1);
    }
    data.kill(server);
    (data.serve(&flags), queues)
}

/// Sends a request for each word, in one write on a new connection.
fn send(server: &Server, queue: QueueId, words: &str) -> TcpStream {
    let (mut bytes, name) = (Vec::new(), format!("topic{}", queue.0));
    Request::Greet(Greet::new(b"")).encode(0, 0, &mut bytes);
    for (word, number) in words.split(' ').zip(1..) {
        let (mut record, length) = (Vec::new(), if word == "long" { 1 << 15 } else { 1 });
        record::write(&mut record, &[], &vec![7; length]);
        let records = Records::parse(&record, 1).expect("one record");
        let (group, bytes_max, wait_ms, lease_ms) = (GroupId::DEFAULT, 0, 0, 600_000);
        let take = Take {
            queue,
            messages_max: 1,
            bytes_max,
            wait_ms,
            lease_ms,
            group,
            acknowledged: false,
        };
        let request = match word {
            "take" => Request::Take(take),
            "wait" => Request::Take(Take { wait_ms: 30_000, ..take }),
            "all" => Request::Take(Take { messages_max: 9, ..take }),
            "put" | "long" => Request::Put(Put::new(queue, records)),
            "publish" => Request::Publish(Publish { name: &name, records }),
            "purge" => Request::Purge { queue },
            "delete" => Request::Delete { queue },
            _ => Request::Bind(Binding { queue, pattern: Pattern::new(&name).expect("a name") }),
        };
        request.encode(0, number, &mut bytes);
    }
    let mut socket = TcpStream::connect(&server.address).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
    socket.write_all(&bytes).expect("the server reads");
    socket
}

/// Returns the sequences that the takes among so many requests have got.
fn answers(mut socket: TcpStream, requests: usize) -> Vec<Vec<u64>> {
    let mut taken = Vec::new();
    for _ in 0..=requests {
        let mut header = [0; HEADER_BYTES];
        socket.read_exact(&mut header).expect("a reply");
        let header = Header::decode(&header);
        let mut body = vec![0; header.length as usize];
        socket.read_exact(&mut body).expect("a whole reply");
        assert_eq!(header.code, 0, "{}", String::from_utf8_lossy(&body));
        if let Ok(Reply::Delivery(it)) = Reply::decode(Frame { header, body: &body }) {
            let sequences =
                it.runs().flat_map(|run| (run.first_sequence..).take(run.count as usize));
            taken.push(sequences.collect());
        }
    }
    taken
}

#[test]
fn later_requests_take_effect_after_the_take() {
    let beyond_waitlist = format!("all {}take", "long ".repeat((2 * WAITLISTS_BYTES_MAX) >> 15));
    let cases: [(&str, &[&[u64]]); 5] = [
        ("take purge", &[&[0]]),
        ("take delete", &[&[0]]),
        ("take take put put take", &[&[0], &[], &[1]]),
        ("all put all publish all", &[&[0], &[1], &[2]]),
        (&beyond_waitlist, &[&[0], &[1]]),
    ];
    for (words, expected) in cases {
        let data = Data::new();
        let (server, queues) = cold_queues(&data);
        for queue in queues {
            let taken = answers(send(&server, queue, words), words.split(' ').count());
            assert_eq!(taken, expected, "{words:.30}");
        }
    }
}

/// The replies are not checked, because a busy host may need more than their second.
#[test]
fn the_end_of_the_client_drops_no_request() {
    let data = Data::new();
    let (server, queues) = cold_queues(&data);
    for queue in queues {
        let mut socket = send(&server, queue, "all put");
        socket.shutdown(Shutdown::Write).expect("it is open");
        socket.read_to_end(&mut Vec::new()).expect("an orderly end");
    }
    for queue in queues {
        assert_eq!(answers(send(&server, queue, "wait"), 1), [[1]]);
    }
}

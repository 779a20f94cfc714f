//! A cancelled stream of HTTP/2 frees its wait, on whichever shard that is.

use crate::command::Server;
use crate::http2::*;

/// The error code of a cancelled stream.
const CANCEL: u32 = 8;

/// Begins and cancels more long waits than a connection has room for. None may be refused.
fn check(server: &Server, is_get: bool, path: &str, room: usize) {
    let (mut raw, mut streams) = (Raw::connect(server, &[]), (1..).step_by(2));
    raw.0.set_nodelay(true).expect("an option of every socket");
    raw.send(&frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes()));
    let mut begin = |raw: &mut Raw, wait_ms: u32| {
        let (mut headers, stream) = (post(&format!("{path}&wait_ms={wait_ms}")), streams.next());
        // In the static table of HPACK, GET stands before POST.
        headers[0] -= u8::from(is_get);
        raw.send(&frame(HEADERS, END_HEADERS | END_STREAM, stream.unwrap(), &headers));
        stream.unwrap()
    };
    // Clients also wait with many more takes than have room for a full reply.
    for together in std::iter::repeat_n(12, room / 12 + 2).chain([200]) {
        let waiting = Vec::from_iter((0..together).map(|_| begin(&mut raw, 600_000)));
        // When this one has ended, the others wait.
        begin(&mut raw, 1);
        let mut frames = std::iter::from_fn(|| raw.next());
        let answer = frames.find(|it| it.kind == DATA && !it.body.is_empty()).expect("an answer");
        let answer = String::from_utf8_lossy(&answer.body);
        assert!(!answer.contains("status"), "{path}: {answer}");
        let cancel = |stream| frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes());
        raw.send(&Vec::from_iter(waiting.into_iter().flat_map(cancel)));
    }
}

#[test]
fn takes_and_waits_for_jobs_end_with_their_streams() {
    let server = Server::start(&["--shards=2"]);
    for words in ["plain", "spread --spread=2", "jobs"] {
        let words = format!("declare --wait-max=10m {words}");
        server.queue(&Vec::from_iter(words.split(' '))).well();
    }
    server.queue(&["put", "jobs", "x", "--id=a"]).well();
    for (is_job, path, count) in [
        (false, "/v1/queues/plain/take?max=2", 32),
        (false, "/v1/queues/spread/take?max=2", 32),
        (true, "/v1/jobs/jobs?id=a", 2_048),
    ] {
        // The shards get connections in turn.
        (0..2).for_each(|_| check(&server, is_job, path, count));
    }
}

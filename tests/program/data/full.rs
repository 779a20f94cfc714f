//! The disk is full: puts are refused, consumers go on, and puts are accepted when there is room.

use std::fs;
use std::time::Duration;

use ringway_client::{Code, Error, TakeOptions};

use super::{Data, logs};
use crate::command::run;
use crate::waiting::{succeeds, within};

/// Longer than the server takes to notice a change of the disk.
const PATIENCE: Duration = Duration::from_secs(30);
/// More than a log file has.
const BYTES_MAX: usize = 200 << 20;
const PAYLOAD_BYTES: usize = 60_000;

#[test]
fn a_full_disk_refuses_puts_and_serves_consumers() {
    let data = Data::new();
    let server = data.serve(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    within("the second log file is created", PATIENCE, || logs(data.path()).len() >= 2);
    // The third log file cannot be created as long as this directory has its name.
    let third = data.path().join("log-0000000003-0.ringway.new");
    fs::create_dir(&third).expect("there is room");
    let payloads = vec![vec![7_u8; PAYLOAD_BYTES]; 12];
    let mut bytes = 0;
    let refused = loop {
        match client.put(queue, &payloads) {
            Ok(_) => bytes += payloads.len() * PAYLOAD_BYTES,
            Err(error) => break error,
        }
        assert!(bytes < BYTES_MAX, "{bytes} bytes fit into one log file");
    };
    let is_full =
        |error: &Error| matches!(error, Error::Refused { code: Code::ResourceExhausted, .. });
    assert!(is_full(&refused), "{refused:?}");
    let top = || run(&["top", "--address", &server.address, "--once", "--every", "100ms"]).well();
    assert!(top().starts_with("The disk is full: puts are refused."));
    let some = TakeOptions { messages_max: 4, ..TakeOptions::default() };
    for _ in 0..10 {
        let taken = client.take(queue, &some).expect("takes are served");
        let settled = client.ack(&taken, &[taken.all()]).expect("acknowledgements are stored");
        assert!(!taken.is_empty() && settled.settled == taken.count(), "{settled:?}");
    }
    fs::remove_dir(&third).expect("it is empty");
    succeeds("there is room again", PATIENCE, || {
        client.put(queue, &["small"]).inspect_err(|error| assert!(is_full(error), "{error:?}"))
    });
    assert!(!top().contains("The disk is full"));
}

//! `ringway usage`, and the refusals that follow from the accounts.

use ringway_client::{Attribute, Batch};

use super::*;

fn batch(
    numbers: std::ops::Range<u32>,
    attribute: fn(&[u8]) -> Attribute<'_>,
    payload: &[u8],
) -> Batch {
    let mut batch = Batch::default();
    for number in numbers {
        batch
            .push(&[attribute(format!("customer-{number}").as_bytes())], payload)
            .expect("it fits");
    }
    batch
}

#[test]
fn deduplication_that_fills_the_memory_stops_only_its_own_queues() {
    let server = Server::start(&["--shards=2", "--spin=0s", "--memory=64MiB"]);
    let client = server.client();
    // Each queue is far smaller than those that are refused for their size alone.
    let ids = batch(0..4_000, |id| Attribute::DeduplicationId(id), b"");
    let options = ringway_client::QueueOptions { dedup_ms: 3_600_000, ..Default::default() };
    let refusal = (0..2_000).find_map(|number| {
        let queue = client.declare(&format!("orders-{number}"), Some(options)).expect("made");
        let refusal = client.put_batch(queue, &ids).err();
        client.purge(queue).expect("purged");
        let first = client.open("orders-0").expect("it exists");
        refusal.or(client.put(first, &["x"]).err())
    });
    let refusal = refusal.expect("the memory is limited").to_string();
    assert!(refusal.contains("room for deduplication"), "{refusal}");
    let other = client.declare("other", None).expect("new queues are made");
    client.put(other, &["x"]).expect("other queues work");
    command(&server, "queue alter orders-0 --dedup 1ms").well();
    let first = client.open("orders-0").expect("it exists");
    wait("a shorter window helps", || client.put(first, &["x"]).is_ok());
}

#[test]
fn usage_names_the_kinds_and_the_queues() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = format!("--data={}", folder.path().display());
    let server = Server::start(&["--shards", "3", &data]);
    command(&server, "queue declare spread --spread 3").well();
    let client = server.client();
    let orders = client.declare("orders", None).expect("made");
    client
        .put_batch(orders, &batch(0..2_000, |key| Attribute::Key(key), &[7; 100]))
        .expect("stored");
    wait("the messages are counted", || {
        let kinds = &document(&server, "usage orders", 0)["kinds"];
        let bytes = |kind: &str, place: &str| kinds[kind][place].as_u64().unwrap_or(0);
        bytes("payloads", "disk_bytes") > 200_000
            && bytes("messages", "disk_bytes") > 40_000
            && bytes("keys", "memory_bytes") > 40_000
    });
    let usage = client.usage().expect("all pages");
    assert_eq!(
        Vec::from_iter(usage.queues.iter().map(|it| &it.name)),
        ["orders", "spread", "spread.dead"]
    );
    assert!(usage.host.is_some_and(|host| host.files.contains_key("logs")));
    let table = command(&server, "usage --top 1").well();
    assert!(["payloads", "orders", "and 2 more"].iter().all(|it| table.contains(it)), "{table}");
    says(&server, "usage none", 1, "none");
}

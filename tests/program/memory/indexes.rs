//! Requests that need far more memory than their own bytes: they are refused before they exceed
//! `--memory`, consumers continue, and the server starts again.

use ringway_client::{Batch, GroupId, NewMessage, Start};

use super::*;

fn serve(data: &tempfile::TempDir) -> Server {
    let data = format!("--data={}", data.path().display());
    Server::start(&["--shards=1", "--spin=0s", "--memory=64MiB", &data])
}

fn batch(numbers: std::ops::Range<u32>, make: impl Fn(u32) -> NewMessage<'static>) -> Batch {
    let mut batch = Batch::default();
    numbers.for_each(|number| batch.add(&make(number)).expect("it fits"));
    batch
}

fn keyed(number: u32) -> NewMessage<'static> {
    NewMessage::new("x").key(number.to_string())
}

fn of_tenant(number: u32) -> NewMessage<'static> {
    keyed(number).tenant((number % 5_000).to_string())
}

fn create(client: &Client, queue: QueueId, number: u32, start: Start) -> Result<GroupId, Error> {
    client.create_group(queue, &format!("group-{number}"), start, Default::default())
}

fn create_all(client: &Client, queue: QueueId, count: u32) -> Vec<GroupId> {
    Vec::from_iter((0..count).map(|it| create(client, queue, it, Start::Earliest).expect("made")))
}

/// Repeats a request until it is refused for lack of memory, and returns the earlier replies.
fn until_refused<T>(most: u32, ask: impl Fn(u32) -> Result<T, Error>) -> Vec<T> {
    let mut replies = Vec::new();
    for number in 0..most {
        match ask(number) {
            Ok(reply) => replies.push(reply),
            Err(Error::Refused { code: Code::Overloaded, sentence }) => {
                assert!(sentence.contains("short of memory"), "{sentence}");
                return replies;
            }
            Err(error) => panic!("request {number}: {error}"),
        }
    }
    panic!("none of {most} requests was refused");
}

/// Takes and acknowledges some messages of a group, and returns their number.
fn consume(client: &Client, queue: QueueId, group: GroupId) -> u32 {
    let taken =
        client.take(queue, &TakeOptions { messages_max: 4_096, group, ..Default::default() });
    let taken = taken.expect("takes are always served");
    if !taken.is_empty() {
        client.ack(&taken, &[taken.all()]).expect("acknowledgements are always served");
    }
    taken.count()
}

#[test]
fn groups_are_refused_before_their_indexes_fill_the_memory() {
    for start in [Start::Earliest, Start::Latest] {
        let data = tempfile::tempdir().expect("a temporary folder");
        let server = serve(&data);
        let client = server.client();
        let queue = client.declare("orders", None).expect("declared");
        for first in (0..100_000).step_by(2_000) {
            client.put_batch(queue, &batch(first..first + 2_000, of_tenant)).expect("stored");
        }
        let groups = until_refused(200, |number| create(&client, queue, number, start));
        assert!(!groups.is_empty());
        // The groups complete their indexes only now.
        _ = client.put_batch(queue, &batch(100_000..100_001, of_tenant));
        for group in groups.iter().filter(|_| start == Start::Earliest) {
            (0..8).for_each(|_| assert!(consume(&client, queue, *group) > 0));
        }
        assert_within_budget(&server, &client);
        drop((client, server));

        let server = serve(&data);
        let client = server.client();
        let queue = client.open("orders").expect("it is restored");
        assert!(consume(&client, queue, GroupId::default()) > 0);
        assert_within_budget(&server, &client);
        for number in 0..groups.len() {
            client.delete_group(queue, &format!("group-{number}")).expect("deleted");
        }
        until_there_is_memory(|| create(&client, queue, 0, start));
    }
}

#[test]
fn a_put_claims_the_indexes_of_all_groups() {
    let later = |number| keyed(number).delay(Duration::from_secs(1));
    for make in [keyed, of_tenant, later] {
        let data = tempfile::tempdir().expect("a temporary folder");
        let server = serve(&data);
        let client = server.client();
        let queue = client.declare("orders", None).expect("declared");
        let groups = create_all(&client, queue, 200);
        let put = |it| client.put_batch(queue, &batch(it * 1_000..(it + 1) * 1_000, make));
        let mut left = 1_000 * until_refused(100, put).len() as u32;
        assert!(left > 0);
        crate::waiting::until("a group gets all messages", || {
            left -= consume(&client, queue, groups[7]);
            left == 0
        });
        assert_within_budget(&server, &client);
    }
}

#[test]
fn the_first_tenant_claims_the_index_of_the_backlog() {
    let data = tempfile::tempdir().expect("a temporary folder");
    let server = serve(&data);
    let client = server.client();
    let queue = client.declare("orders", None).expect("declared");
    create_all(&client, queue, 40);
    (0..10).for_each(|_| _ = client.put(queue, &["x"; 10_000]).expect("stored"));
    let put = |_| client.put_batch(queue, &batch(0..1, of_tenant));
    assert!(until_refused(1, put).is_empty());
    client.purge(queue).expect("purged");
    until_there_is_memory(|| put(0));
}

#[test]
fn groups_that_look_for_a_free_key_stay_within_the_memory() {
    let data = tempfile::tempdir().expect("a temporary folder");
    let server = serve(&data);
    let client = server.client();
    let queue = client.declare("orders", None).expect("declared");
    let groups = create_all(&client, queue, 50);
    (0..10)
        .for_each(|_| _ = client.put_batch(queue, &batch(0..5_000, |it| keyed(it % 5))).unwrap());
    let last = client.put_batch(queue, &batch(9..10, keyed)).expect("stored").first_sequence;
    assert!(until_refused(1, |_| client.remove(queue, &[last])).is_empty());
    let take =
        |group| client.take(queue, &TakeOptions { messages_max: 9, group, ..Default::default() });
    let first = Vec::from_iter(groups.iter().map(|group| take(*group).expect("served")));
    for group in groups.iter().cycle().take(20 * groups.len()) {
        take(*group).expect("served");
    }
    assert_within_budget(&server, &client);
    for (group, taken) in groups.iter().zip(first) {
        client.ack(&taken, &[taken.all()]).expect("acknowledged");
        assert!(consume(&client, queue, *group) >= 5);
    }
}

#[test]
fn a_publish_claims_all_its_copies_and_bindings_are_refused_with_new_queues() {
    let server = Server::start(&["--shards=1", "--memory=64MiB"]);
    let client = server.client();
    let queues =
        Vec::from_iter((0..1_000).map(|it| client.declare(&format!("q{it}"), None).unwrap()));
    queues.iter().for_each(|queue| _ = client.bind(*queue, "news").expect("bound"));
    let long = Batch::of(&[[7; 60_000]]).expect("it fits");
    assert!(until_refused(1, |_| client.publish("news", &long)).is_empty());
    assert_within_budget(&server, &client);
    fill(&client, queues[0], 200);
    until_refused(1_000, |it| client.bind(queues[1], &format!("other.{it}")));
    assert!(!client.bind(queues[1], "news").expect("it is bound already"));
}

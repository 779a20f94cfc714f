//! Queues after a restart of the server, and after their deletion.

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ringway_client::{
    Batch, BrowseOptions, Client, Code, GroupFlags, Level, NewMessage, Options, QueueOptions,
    ScheduleRule, Start, SubscribeOptions, TakeOptions, tokio as tasks,
};
use ringway_shards::plane::{Plane, PlaneConfig};

use crate::waiting::succeeds;
use crate::{refusal, take, texts};

const PATIENCE: Duration = Duration::from_secs(20);

fn start(listen: Option<SocketAddr>, auto_declare: bool) -> Plane {
    let mut config = PlaneConfig { shards: 2, auto_declare, ..PlaneConfig::default() };
    config.listen = listen.unwrap_or(config.listen);
    // Each server chooses ids of its own.
    config.seed =
        SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later").as_nanos() as u64;
    Plane::start(config).expect("this host can")
}

/// Another server on the address of the first.
fn restart(plane: Plane) -> Plane {
    let address = plane.address();
    plane.stop().expect("no shard was lost");
    start(Some(address), false)
}

fn connect(plane: &Plane) -> Client {
    Client::connect(&plane.address().to_string(), &Options::default()).expect("it listens")
}

#[test]
fn ids_groups_and_bindings_outlive_the_server() {
    let plane = start(None, false);
    let client = connect(&plane);
    let options = QueueOptions { lease_ms: 7_000, ..QueueOptions::default() };
    let (orders, results) = (
        client.declare("orders", Some(options)).unwrap(),
        client.declare("results", None).unwrap(),
    );
    let audit = client.create_group(orders, "audit", Start::Latest, GroupFlags::default()).unwrap();
    client.bind(orders, "shop.>").unwrap();
    let sender = client.sender(orders);
    client.put(orders, &["old"]).unwrap();
    let old = take(&client, orders);
    assert_eq!(old.count(), 1);

    let plane = restart(plane);
    let observer = connect(&plane);
    client.put(orders, &["new"]).expect("the queue is declared again");
    let lost = client.ack(&old, &[old.all()]).unwrap_err().allow_late().expect("it is late");
    assert_eq!((lost.settled, lost.unknown), (0, 1));
    assert_eq!(refusal(client.extend(&old, PATIENCE)), Code::NoSuchLease);
    let batch = Batch::of(&["done"]).unwrap();
    assert_eq!(refusal(client.transfer(&old, &[old.all()], results, &batch)), Code::Stale);
    assert_eq!(client.describe(orders).unwrap().options.lease_ms, 7_000);
    sender.send(&NewMessage::new("sent")).unwrap();
    sender.flush().expect("a sender finds the queue, too");
    assert_eq!(client.publish("shop.eu", &batch).unwrap().stored, 1);

    let of_audit = TakeOptions { group: audit, messages_max: 10, ..TakeOptions::default() };
    assert_eq!(texts(&client.take(orders, &of_audit).unwrap()), ["new", "sent", "done"]);
    assert_eq!(client.browse(orders, &BrowseOptions::default()).unwrap().len(), 3);
    let new = take(&client, orders);
    assert_eq!(texts(&new), ["new", "sent", "done"]);
    let transferred = client.transfer(&new, &[new.all()], results, &batch).unwrap();
    assert_eq!(transferred.settlement.settled, 3);
    assert_eq!(observer.stat_queue(observer.open("results").unwrap()).unwrap().get(0, "ready"), 1);

    // The first ids also work after a second restart.
    let _plane = restart(plane);
    assert_eq!(client.stat_queue(orders).unwrap().get(0, "ready"), 0);
    client.put_long(results, &NewMessage::new(""), &[7; 100_000]).expect("long messages, too");
}

#[test]
fn schedules_and_workflows_are_restored_unless_another_program_was_first() {
    let rule = |name: &str, cron: &str| ScheduleRule {
        name: name.into(),
        cron: cron.into(),
        ..Default::default()
    };
    let definition = |queue| format!("[only]\nqueue = \"{queue}\"\n");
    let plane = start(None, false);
    let client = connect(&plane);
    let jobs = client.declare("jobs", None).unwrap();
    for name in ["kept", "removed", "replaced"] {
        client.set_schedule(jobs, &rule(name, "0 3 1 1 *")).unwrap();
    }
    client.remove_schedule(jobs, "removed").unwrap();
    let [kept, replaced] = ["kept", "replaced"].map(|name| client.workflow(name));
    for workflow in [&kept, &replaced] {
        workflow.define(&definition("old")).unwrap();
    }

    let plane = restart(plane);
    let other = connect(&plane);
    let queue = other.declare("jobs", None).unwrap();
    other.set_schedule(queue, &rule("replaced", "0 4 1 1 *")).unwrap();
    other.workflow("replaced").define(&definition("new")).unwrap();
    let rules = Vec::from_iter(client.schedules(jobs).unwrap().into_iter().map(|it| it.rule.cron));
    assert_eq!(rules, ["0 3 1 1 *", "0 4 1 1 *"]);
    assert_eq!(kept.definition().unwrap().definition, definition("old"));
    assert_eq!(replaced.definition().unwrap().definition, definition("new"));
}

#[test]
fn a_client_that_only_publishes_restores_its_bindings() {
    let (plane, batch) = (start(None, false), Batch::of(&["x"]).unwrap());
    let (client, other) = (connect(&plane), connect(&plane));
    other.declare("foreign", None).unwrap();
    for queue in [client.open("foreign"), client.declare("a", None), client.declare("b", None)] {
        client.bind(queue.unwrap(), "shop.>").unwrap();
    }
    assert_eq!(client.publish("shop.eu", &batch).unwrap().stored, 3);

    let _plane = restart(plane);
    // A publish on the old connection would have an unknown outcome.
    client.list("").unwrap();
    assert_eq!(client.publish("shop.eu", &batch).unwrap().stored, 2);
    assert!(matches!(client.publish("other", &batch), Err(ringway_client::Error::Unheard)));
}

/// One part of a program may open the queue again before another part uses its old id.
#[test]
fn an_old_id_works_after_the_name_was_declared_or_opened_again() {
    let plane = start(None, false);
    let client = connect(&plane);
    let [orders, invoices] = ["orders", "invoices"].map(|name| client.declare(name, None).unwrap());
    let audit =
        client.create_group(orders, "audit", Start::Earliest, GroupFlags::default()).unwrap();
    client.bind(invoices, "shop.>").unwrap();

    let plane = restart(plane);
    connect(&plane).declare("invoices", None).unwrap();
    let again = client.declare("orders", None).unwrap();
    assert_eq!(client.put(orders, &["x"]).expect("the old id works").first_sequence, 0);
    let of_audit = TakeOptions { group: audit, ..TakeOptions::default() };
    assert_eq!(texts(&client.take(again, &of_audit).expect("its group is there")), ["x"]);
    client.open("invoices").unwrap();
    client.publish("shop.eu", &Batch::of(&["y"]).unwrap()).unwrap();
    assert_eq!(texts(&take(&client, invoices)), ["y"]);
}

#[test]
fn a_paused_subscription_stays_paused_through_a_restart() {
    let plane = start(None, false);
    let client = connect(&plane);
    let queue = client.declare("orders", None).unwrap();
    let mut subscription = client.subscribe(queue, &SubscribeOptions::default()).unwrap();
    subscription.credit(0, 0).unwrap();
    let _plane = restart(plane);
    succeeds("the client has connected again", PATIENCE, || client.put(queue, &["new"]));
    succeeds("the subscription has noticed", PATIENCE, || {
        assert!(subscription.next(Duration::from_millis(50)).unwrap().is_none());
        subscription.id().map_or(Ok(()), |_| Err("it has an id"))
    });
    assert!(subscription.next(Duration::from_millis(50)).unwrap().is_none());
    subscription.credit(1, 0).unwrap();
    assert_eq!(texts(&subscription.next(PATIENCE).unwrap().expect("it was put")), ["new"]);
}

#[test]
fn a_waiting_take_and_a_subscription_go_on_after_a_restart() {
    let plane = start(None, false);
    let client = connect(&plane);
    let [taken_from, pushed_from] = ["taken", "pushed"].map(|name| client.queue(name));
    taken_from.declare(None).unwrap();
    pushed_from.declare(None).unwrap();
    let mut subscription = pushed_from.subscribe(&SubscribeOptions::default()).unwrap();
    std::thread::scope(|scope| {
        let wait = TakeOptions { wait: PATIENCE, ..TakeOptions::default() };
        let taker = scope.spawn(move || taken_from.take(&wait).unwrap());
        let consumer = scope.spawn(move || subscription.next(PATIENCE).unwrap());
        std::thread::sleep(Duration::from_millis(50));
        let plane = restart(plane);
        let producer = connect(&plane);
        for name in ["taken", "pushed"] {
            producer.put(producer.declare(name, None).unwrap(), &[name]).unwrap();
        }
        assert_eq!(texts(&taker.join().unwrap()), ["taken"]);
        assert_eq!(texts(&consumer.join().unwrap().expect("it is subscribed again")), ["pushed"]);
    });
}

#[test]
fn the_default_group_stays_deleted_until_it_is_created_again() {
    let plane = start(None, false);
    let client = connect(&plane);
    let queue = client.declare("orders", None).unwrap();
    let create = |name| client.create_group(queue, name, Start::Latest, GroupFlags::default());
    let names = || Vec::from_iter(client.groups(queue).unwrap().into_iter().map(|it| it.name));
    create("audit").unwrap();
    client.delete_group(queue, "default").unwrap();
    let plane = restart(plane);
    assert_eq!(names(), ["audit"]);
    create("default").unwrap();
    let _plane = restart(plane);
    assert_eq!(names(), ["default", "audit"]);
}

/// A program that polls must not get an error while the client is connecting.
#[test]
fn a_program_that_looks_without_waiting_goes_on_after_a_restart() {
    let plane = start(None, false);
    let client = connect(&plane);
    let queue = client.declare("jobs", None).unwrap();
    let mut subscription = client.subscribe(queue, &SubscribeOptions::default()).unwrap();
    let plane = restart(plane);
    let producer = connect(&plane);
    producer.put(producer.declare("jobs", None).unwrap(), &["job"]).unwrap();
    let delivery = succeeds("the job is delivered", PATIENCE, || {
        subscription.next(Duration::ZERO).expect("the server is there").ok_or("no delivery")
    });
    assert_eq!(texts(&delivery), ["job"]);
}

/// The connection is new, but the server was not restarted, so the queue must have been deleted.
#[test]
fn a_deleted_queue_is_not_made_again() {
    let plane = start(None, false);
    let idle = Options { idle_timeout: Duration::from_millis(100), ..Options::default() };
    let client = Client::connect(&plane.address().to_string(), &idle).unwrap();
    let queue = client.declare("orders", None).unwrap();
    let admin = connect(&plane);
    admin.delete(queue).unwrap();
    let (began, before) = (Instant::now(), admin.stat_plane().unwrap().sum("connections"));
    while admin.stat_plane().unwrap().sum("connections") == before && began.elapsed() < PATIENCE {
        std::thread::sleep(Duration::from_millis(20));
    }
    for _ in 0..2 {
        assert_eq!(refusal(client.put(queue, &["x"])), Code::NoSuchQueue);
    }
    assert!(admin.list("").unwrap().is_empty());
    // A restart does not restore it either.
    let plane = restart(plane);
    assert_eq!(refusal(client.put(queue, &["x"])), Code::NoSuchQueue);
    assert!(connect(&plane).list("").unwrap().is_empty());
}

/// A server with a data directory keeps its queues, so one that it does not know was deleted.
#[test]
fn a_stored_queue_keeps_its_id_and_a_deleted_one_is_not_made_again() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let start = |listen: Option<SocketAddr>| {
        let mut config = PlaneConfig { shards: 2, ..PlaneConfig::default() };
        config.listen = listen.unwrap_or(config.listen);
        config.data = Some(folder.path().join("data"));
        Plane::start(config).expect("this host can")
    };
    let plane = start(None);
    let client = connect(&plane);
    let options = QueueOptions { level: Level::Durable, ..QueueOptions::default() };
    let orders = client.declare("orders", Some(options)).unwrap();
    let gone = client.declare("gone", None).unwrap();
    let audit = client.create_group(orders, "audit", Start::Latest, GroupFlags::default()).unwrap();
    assert_eq!(client.put(orders, &["old"]).unwrap().level, Level::Durable);
    let old = take(&client, orders);

    let address = plane.address();
    plane.stop().expect("no shard was lost");
    let plane = start(Some(address));
    assert_eq!(client.put(orders, &["new"]).unwrap().first_sequence, 1);
    assert_eq!(client.ack(&old, &[old.all()]).expect("its lease is restored").settled, 1);
    assert_eq!(client.open("orders").unwrap(), orders);
    let of_audit = TakeOptions { group: audit, messages_max: 10, ..TakeOptions::default() };
    assert_eq!(texts(&client.take(orders, &of_audit).unwrap()), ["old", "new"]);
    let admin = connect(&plane);
    admin.delete(admin.open("gone").unwrap()).unwrap();
    assert_eq!(refusal(client.put(gone, &["x"])), Code::NoSuchQueue);
    assert_eq!(admin.list("").unwrap().len(), 1);
}

#[test]
fn a_queue_that_was_only_opened_is_opened_again() {
    let plane = start(None, true);
    let client = connect(&plane);
    let queue = client.open("made-when-used").unwrap();
    let address = plane.address();
    plane.stop().expect("no shard was lost");
    let plane = start(Some(address), true);
    client.put(queue, &["x"]).expect("the server declares it");
    let plane = restart(plane);
    assert_eq!(refusal(client.put(queue, &["x"])), Code::NoSuchQueue);
    connect(&plane).declare("made-when-used", None).unwrap();
    client.put(queue, &["x"]).expect("it is there again");
}

#[test]
fn a_name_finds_a_queue_that_was_deleted_and_made_again() {
    let plane = start(None, false);
    let (client, admin) = (connect(&plane), connect(&plane));
    let orders = client.queue("orders");
    assert_eq!(refusal(orders.put(&["x"])), Code::NoSuchQueue);
    assert!(admin.queue("orders").declare(None).unwrap());
    orders.put(&["x"]).unwrap();
    assert_eq!(admin.queue("orders").delete().unwrap(), 1);
    assert_eq!(refusal(orders.put(&["x"])), Code::NoSuchQueue);
    admin.queue("orders").declare(None).unwrap();
    assert_eq!(orders.put(&["x"]).unwrap().first_sequence, 0);
    assert_eq!(orders.stat().unwrap().get(0, "ready"), 1);
}

#[test]
fn the_async_client_restores_queues_after_a_restart() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let before = start(None, false);
    let address = before.address();
    runtime.block_on(async {
        let client = tasks::Client::connect(&address.to_string(), &Options::default()).await;
        let client = client.unwrap();
        let orders = client.queue("orders");
        orders.declare(None).await.unwrap();
        let id = orders.id().await.unwrap();
        let mut subscription = client.subscribe(id, &SubscribeOptions::default()).await.unwrap();
        before.stop().expect("no shard was lost");
        let _plane = start(Some(address), false);
        // The futures can move to other threads.
        let by_id = client.clone();
        tokio::spawn(async move { by_id.put(id, &["by id"]).await }).await.unwrap().unwrap();
        let by_name = orders.clone();
        tokio::spawn(async move { by_name.put(&["by name"]).await }).await.unwrap().unwrap();
        for text in ["by id", "by name"] {
            let next = subscription.next(PATIENCE).await.unwrap().expect("it was put");
            assert_eq!(texts(&next), [text]);
            assert_eq!(orders.ack(&next, &[next.all()]).await.unwrap().settled, 1);
        }
    });
}

//! Deliveries that are dropped, and the automatic credit of subscriptions.

use std::time::{Duration, Instant};

use ringway_client::{SubscribeOptions, TakeOptions, tokio as tasks};

use crate::waiting::until_async;
use crate::{connect, served, take, texts};

const PATIENCE: Duration = Duration::from_secs(20);

#[test]
fn a_loop_that_ends_early_keeps_no_message() {
    let (_plane, client) = served();
    let jobs = client.queue("jobs");
    jobs.declare(None).unwrap();
    jobs.put(&["done", "failed", "not begun"]).unwrap();
    let some = TakeOptions { messages_max: 3, ..TakeOptions::default() };
    let work = || -> Result<(), ringway_client::Error> {
        let taken = jobs.take(&some)?;
        for message in taken.messages() {
            // A failed job ends the loop with an error.
            if message.record.payload == b"failed" {
                client.open("missing")?;
            }
            jobs.ack(&taken, &[message.range()])?;
        }
        Ok(())
    };
    work().expect_err("a job fails");
    let again = jobs.take(&some).unwrap();
    assert_eq!(texts(&again), ["failed", "not begun"]);
    assert_eq!(again.message(0).unwrap().deliveries, 2);
    jobs.ack(&again, &[again.all()]).unwrap();
    drop(again);
    assert_eq!(jobs.stat().unwrap().get(0, "nacks"), 2, "what is settled is not given back");
}

#[test]
fn copies_and_kept_leases_stay_leased() {
    let (_plane, client) = served();
    let jobs = client.queue("jobs");
    jobs.declare(None).unwrap();
    jobs.put(&["copied", "kept"]).unwrap();
    let first = jobs.take(&TakeOptions::default()).unwrap();
    drop(first.clone());
    let leased = || jobs.stat().unwrap().get(0, "leased");
    assert_eq!(leased(), 1, "one copy is there");
    let second = jobs.take(&TakeOptions::default()).unwrap();
    second.keep_lease();
    let (queue, lease, all) = (second.queue, second.lease, second.all());
    drop(second);
    assert_eq!(leased(), 2);
    assert_eq!(client.ack_lease(queue, lease, &[all]).unwrap().settled, 1);
    // Deliveries that were taken by queue id stay leased when they are dropped.
    drop(first);
    let id = jobs.id().unwrap();
    assert_eq!(texts(&take(&client, id)), ["copied"]);
    assert_eq!(leased(), 1);
}

#[test]
fn a_subscription_by_name_gives_back_what_is_dropped() {
    let (plane, client) = served();
    let jobs = client.queue("jobs");
    jobs.declare(None).unwrap();
    jobs.put(&["job"]).unwrap();
    let mut subscription = jobs.subscribe(&SubscribeOptions::default()).unwrap();
    for deliveries in 1..4 {
        let delivery = subscription.next(PATIENCE).unwrap().expect("it comes back at once");
        assert_eq!(delivery.message(0).unwrap().deliveries, deliveries);
    }
    drop(subscription);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let address = plane.address().to_string();
        let client = tasks::Client::connect(&address, &Default::default()).await.unwrap();
        let jobs = client.queue("jobs");
        drop(jobs.take(&TakeOptions { wait: PATIENCE, ..TakeOptions::default() }).await.unwrap());
        let again = jobs.take(&TakeOptions { wait: PATIENCE, ..TakeOptions::default() }).await;
        // The subscription may have received the message once more before it ended.
        assert!((5..=6).contains(&again.unwrap().message(0).unwrap().deliveries));
    });
}

/// With default options a slow consumer has one job at a time, so free consumers get the rest.
#[test]
fn a_slow_consumer_has_few_messages_and_a_fast_one_many() {
    let (plane, client) = served();
    let queue = client.declare("jobs", None).unwrap();
    let numbers: Vec<_> = (0..20).map(|number| number.to_string()).collect();
    client.put(queue, &numbers).unwrap();
    let mut subscription = client.subscribe(queue, &SubscribeOptions::default()).unwrap();
    for _ in 0..3 {
        let delivery = subscription.next(PATIENCE).unwrap().expect("there are more");
        assert_eq!(delivery.count(), 1);
        std::thread::sleep(Duration::from_millis(120));
        assert_eq!(client.stat_queue(queue).unwrap().get(0, "leased"), 1);
        subscription.ack(&delivery, &[delivery.all()]).unwrap();
    }
    drop(subscription);
    assert_eq!(take(&connect(&plane), queue).count(), 17);

    let many = client.declare("many", None).unwrap();
    client.put(many, &vec!["x"; 3_000]).unwrap();
    let mut subscription = client.subscribe(many, &SubscribeOptions::default()).unwrap();
    let (mut left, mut largest) = (3_000, 0);
    while left > 0 {
        let delivery = subscription.next(PATIENCE).unwrap().expect("there are more");
        subscription.ack(&delivery, &[delivery.all()]).unwrap();
        (left, largest) = (left - delivery.count(), largest.max(delivery.count()));
    }
    assert!(largest > 100, "at most {largest} messages came together");
}

/// A program may collect several messages before it settles them, however slow it is.
#[test]
fn a_consumer_that_collects_messages_gets_them() {
    let (_plane, client) = served();
    let queue = client.declare("collected", None).unwrap();
    client.put(queue, &["x"; 10]).unwrap();
    let mut subscription = client.subscribe(queue, &SubscribeOptions::default()).unwrap();
    let (mut collected, began) = (Vec::new(), Instant::now());
    while collected.len() < 5 {
        collected.push(subscription.next(PATIENCE).unwrap().expect("there are more"));
        std::thread::sleep(Duration::from_millis(110));
    }
    assert!(began.elapsed() < PATIENCE);
    for delivery in &collected {
        assert!(client.ack(delivery, &[delivery.all()]).unwrap().settled > 0);
    }
}

/// The first job takes longer than the lease of the messages that arrived with it.
#[test]
fn messages_that_wait_in_the_client_keep_their_leases() {
    let (_plane, client) = served();
    let queue = client.declare("jobs", None).unwrap();
    client.put(queue, &["long", "second", "third"]).unwrap();
    let lease = Duration::from_millis(1_500);
    let options = SubscribeOptions { messages: 3, batch_max: 1, lease, ..Default::default() };
    let mut subscription = client.subscribe(queue, &options).unwrap();
    for job in ["long", "second", "third"] {
        let delivery = subscription.next(PATIENCE).unwrap().expect("they were pushed");
        assert_eq!(texts(&delivery), [job]);
        assert_eq!(delivery.message(0).unwrap().deliveries, 1);
        if job == "long" {
            client.extend(&delivery, PATIENCE).unwrap();
            std::thread::sleep(3 * lease);
        }
        assert_eq!(subscription.ack(&delivery, &[delivery.all()]).unwrap().settled, 1, "{job}");
    }
    assert_eq!(client.stat_queue(queue).unwrap().get(0, "expired_leases"), 0);
}

#[test]
fn a_dropped_take_ends_its_wait() {
    let (plane, client) = served();
    let queue = client.declare("idle", None).unwrap();
    let waiting = || client.stat_queue(queue).unwrap().get(0, "waiting_takes");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (address, options) = (plane.address().to_string(), Default::default());
        let other = tasks::Client::connect(&address, &options).await.unwrap();
        let wait = TakeOptions { wait: 2 * PATIENCE, ..TakeOptions::default() };
        let until = |takes| {
            until_async("so many takes wait", tokio::time::sleep, async move || waiting() == takes)
        };
        let taker = other.clone();
        let taking = tokio::spawn(async move { taker.take(queue, &wait).await.map(drop) });
        until(1).await;
        taking.abort();
        until(0).await;
    });
}

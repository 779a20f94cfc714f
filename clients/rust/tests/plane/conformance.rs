//! The cases that every client must pass, for the blocking and the async client, against a real
//! plane. `tests/cases/client/README.md` describes the steps.

use std::collections::HashMap;
use std::time::Duration;

use ringway_client::{
    Batch, BrowseOptions, Client, Error, GroupFlags, GroupId, MessageState, NewMessage, Options,
    QueueId, QueueOptions, Range, Retry, Start, SubscribeOptions, Subscription, TakeOptions, Taken,
    tokio as tasks,
};
use serde_json::{Value, json};

use crate::served;

/// The state of a case.
struct Case<C, S> {
    client: C,
    prefix: String,
    queues: HashMap<String, QueueId>,
    groups: HashMap<String, GroupId>,
    taken: Taken,
    subscription: Option<S>,
}

fn text(step: &Value, field: &str) -> String {
    step[field].as_str().unwrap_or_else(|| panic!("{step} has no text {field}")).to_owned()
}

fn number(step: &Value, field: &str) -> u64 {
    step[field].as_u64().unwrap_or(0)
}

fn options(step: &Value) -> Option<QueueOptions> {
    let given = step["options"].as_object()?;
    let mut options = QueueOptions::default();
    for (name, value) in given {
        let value = value.as_u64().expect("options are numbers");
        match name.as_str() {
            "lease_ms" => options.lease_ms = value as u32,
            "deliveries_max" => options.deliveries_max = value as u32,
            "dedup_ms" => options.dedup_ms = value as u32,
            "messages_max" => options.messages_max = value,
            _ => panic!("the option {name} is not known here"),
        }
    }
    Some(options)
}

fn batch(step: &Value) -> Result<Batch, Error> {
    let mut batch = Batch::default();
    for payload in step["payloads"].as_array().expect("a put has payloads") {
        let mut message = NewMessage::new(payload.as_str().expect("payloads are text"));
        if let Some(key) = step["key"].as_str() {
            message = message.key(key);
        }
        if let Some(id) = step["id"].as_str() {
            message = message.deduplication_id(id);
        }
        if number(step, "delay_ms") > 0 {
            message = message.delay(Duration::from_millis(number(step, "delay_ms")));
        }
        if number(step, "ttl_ms") > 0 {
            message = message.time_to_live(Duration::from_millis(number(step, "ttl_ms")));
        }
        for (name, value) in step["headers"].as_object().into_iter().flatten() {
            message = message.header(name.as_str(), value.as_str().expect("a header is text"));
        }
        batch.add(&message.priority(number(step, "priority") as u8))?;
    }
    Ok(batch)
}

fn ranges(indices: &Value) -> Vec<Range> {
    let indices = indices.as_array().expect("a list of indices").iter();
    indices.map(|index| Range { first: index.as_u64().unwrap() as u32, count: 1 }).collect()
}

fn retry(step: &Value) -> Retry {
    match &step["retry"] {
        Value::Null => Retry::BackOff,
        Value::String(_) => Retry::Never,
        ms => Retry::After(Duration::from_millis(ms.as_u64().expect("milliseconds"))),
    }
}

fn state(step: &Value) -> MessageState {
    match step["state"].as_str() {
        Some("ready") => MessageState::Ready,
        Some("leased") => MessageState::Leased,
        Some("delayed") => MessageState::Delayed,
        Some("scheduled") => MessageState::Scheduled,
        _ => panic!("{step} names no state"),
    }
}

fn payloads(taken: &Taken) -> Value {
    let text = |payload: &[u8]| String::from_utf8(payload.to_vec()).expect("cases put text");
    taken.messages().map(|message| text(message.record.payload)).collect()
}

fn delivered(taken: &Taken) -> Value {
    let deliveries = taken.messages().next().map_or(0, |message| message.deliveries);
    json!({"payloads": payloads(taken), "deliveries": deliveries})
}

/// Defines how a client runs the steps; `$wait` is `.await` for the async client.
macro_rules! runner {
    ($module:ident, $client:ty, $subscription:ty, $($wait:tt)*) => {
        mod $module {
            use super::*;

            impl Case<$client, $subscription> {
                fn queue(&self, step: &Value, verb: &str) -> QueueId {
                    let name = text(step, verb);
                    *self.queues.get(&name).unwrap_or_else(|| panic!("{name} was not declared"))
                }

                async fn open(&mut self, step: &Value, verb: &str) -> Result<QueueId, Error> {
                    let name = text(step, verb);
                    if !self.queues.contains_key(&name) {
                        let queue = self.client.open(&format!("{}{name}", self.prefix))$($wait)*?;
                        self.queues.insert(name.clone(), queue);
                    }
                    Ok(self.queues[&name])
                }

                /// Performs a step and returns its result.
                pub async fn step(&mut self, step: &Value) -> Result<Value, Error> {
                    let client = self.client.clone();
                    let verb = step.as_object().unwrap().keys().find(|key| {
                        ["declare", "put", "publish", "take", "ack", "nack", "extend", "transfer",
                         "subscribe", "next", "unsubscribe", "group", "bind", "browse", "stat",
                         "purge", "delete", "sleep"].contains(&key.as_str())
                            && !(*key == "group" && step.get("take").is_some())
                    });
                    Ok(match verb.expect("a step has a verb").as_str() {
                        "declare" => {
                            let name = text(step, "declare");
                            let full = format!("{}{name}", self.prefix);
                            let queue = client.declare(&full, options(step))$($wait)*?;
                            self.queues.insert(name, queue);
                            Value::Null
                        }
                        "put" => {
                            let queue = self.queue(step, "put");
                            let placed = client.put_batch(queue, &batch(step)?)$($wait)*?;
                            let known = placed.count_of(ringway_client::PutOutcome::Duplicate);
                            json!({"duplicates": known})
                        }
                        "publish" => {
                            let name = format!("{}{}", self.prefix, text(step, "publish"));
                            let published = client.publish(&name, &batch(step)?)$($wait)*?;
                            json!({"stored": published.stored})
                        }
                        "take" => {
                            let queue = self.open(step, "take").await?;
                            let group = match step["group"].as_str() {
                                None => GroupId::DEFAULT,
                                Some(name) => match self.groups.get(name) {
                                    Some(group) => *group,
                                    None => client.group(queue, name)$($wait)*?,
                                },
                            };
                            let options = TakeOptions {
                                messages_max: step["max"].as_u64().unwrap_or(100) as u32,
                                wait: Duration::from_millis(number(step, "wait_ms")),
                                group,
                                acknowledged: step["acknowledged"] == true,
                                ..TakeOptions::default()
                            };
                            let taken = client.take(queue, &options)$($wait)*?;
                            let outcome = delivered(&taken);
                            if !taken.is_empty() {
                                self.taken = taken;
                            }
                            outcome
                        }
                        "ack" => {
                            let done = client.ack(&self.taken, &ranges(&step["ack"]))$($wait)*;
                            let done = done.or_else(Error::allow_late)?;
                            json!({"settled": done.settled, "stale": done.stale})
                        }
                        "nack" => {
                            let ranges = ranges(&step["nack"]);
                            let done =
                                client.nack_with(&self.taken, &ranges, retry(step))$($wait)*;
                            let done = done.or_else(Error::allow_late)?;
                            json!({"settled": done.settled, "stale": done.stale})
                        }
                        "extend" => {
                            let lease = Duration::from_millis(number(step, "extend"));
                            let extended = client.extend(&self.taken, lease)$($wait)*?;
                            json!({"unsettled": extended.unsettled})
                        }
                        "transfer" => {
                            let (to, ranges) =
                                (self.queue(step, "transfer"), ranges(&step["indices"]));
                            let done = client
                                .transfer(&self.taken, &ranges, to, &batch(step)?)$($wait)*?;
                            json!({"settled": done.settlement.settled})
                        }
                        "subscribe" => {
                            let options = SubscribeOptions {
                                messages: number(step, "credit") as u32,
                                ..SubscribeOptions::default()
                            };
                            let queue = self.queue(step, "subscribe");
                            self.subscription = Some(client.subscribe(queue, &options)$($wait)*?);
                            Value::Null
                        }
                        "next" => {
                            let wait = Duration::from_millis(number(step, "next"));
                            let subscription = self.subscription.as_mut().expect("it subscribed");
                            match subscription.next(wait)$($wait)*? {
                                Some(taken) => {
                                    self.taken = taken;
                                    delivered(&self.taken)
                                }
                                None => json!({"payloads": []}),
                            }
                        }
                        "unsubscribe" => {
                            let subscription = self.subscription.take().expect("it subscribed");
                            json!({"returned": subscription.unsubscribe()$($wait)*?})
                        }
                        "group" => {
                            let (queue, name) = (self.queue(step, "group"), text(step, "name"));
                            let start = match step["start"].as_str() {
                                Some("latest") => Start::Latest,
                                _ => Start::Earliest,
                            };
                            let flags = GroupFlags::default();
                            let group =
                                client.create_group(queue, &name, start, flags)$($wait)*?;
                            self.groups.insert(name, group);
                            Value::Null
                        }
                        "bind" => {
                            let pattern = format!("{}{}", self.prefix, text(step, "pattern"));
                            let queue = self.queue(step, "bind");
                            json!({"changed": client.bind(queue, &pattern)$($wait)*?})
                        }
                        "browse" => {
                            let options =
                                BrowseOptions { state: state(step), ..BrowseOptions::default() };
                            let queue = self.queue(step, "browse");
                            let found = client.browse(queue, &options)$($wait)*?;
                            let text = |payload| String::from_utf8_lossy(payload).into_owned();
                            let payloads: Vec<_> =
                                found.iter().map(|it| text(it.record().payload)).collect();
                            json!({"payloads": payloads})
                        }
                        "stat" => {
                            let figures =
                                client.stat_queue(self.queue(step, "stat"))$($wait)*?;
                            json!({"figure": figures.get(0, &text(step, "column"))})
                        }
                        "purge" => {
                            let queue = self.queue(step, "purge");
                            json!({"messages": client.purge(queue)$($wait)*?})
                        }
                        "delete" => {
                            let queue = self.queue(step, "delete");
                            json!({"messages": client.delete(queue)$($wait)*?})
                        }
                        "sleep" => {
                            let time = Duration::from_millis(number(step, "sleep"));
                            ::tokio::time::sleep(time).await;
                            Value::Null
                        }
                        verb => unreachable!("{verb} is in the list above"),
                    })
                }

                pub async fn run(client: $client, name: &str, prefix: String, steps: &Value) {
                    let mut case = Self {
                        client,
                        prefix,
                        queues: HashMap::new(),
                        groups: HashMap::new(),
                        taken: Taken::default(),
                        subscription: None,
                    };
                    for step in steps.as_array().expect("a case has steps") {
                        let outcome = case.step(step).await;
                        check(name, step, outcome);
                    }
                }
            }
        }
    };
}

runner!(blocking, Client, Subscription,);
runner!(on_tokio, tasks::Client, tasks::Subscription, .await);

/// Compares a result with the fields that the step expects.
fn check(name: &str, step: &Value, outcome: Result<Value, Error>) {
    if let Some(code) = step["expect_error"].as_str() {
        let error = outcome.expect_err(&format!("{name}: {step} is refused"));
        let found = error.code().map(|code| format!("{code:?}"));
        return assert_eq!(found.as_deref(), Some(code), "{name}: {step}: {error}");
    }
    let outcome = outcome.unwrap_or_else(|error| panic!("{name}: {step}: {error}"));
    for (field, found) in outcome.as_object().into_iter().flatten() {
        if let Some(expected) = step.get(field) {
            // The payloads of a put are its input, and no expectation.
            let given = field == "payloads" && (step.get("put").is_some());
            assert!(given || found == expected, "{name}: {step}: {field} is {found}");
        }
    }
}

fn cases() -> Vec<Value> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/cases/client");
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .expect("the cases are in the repository")
        .map(|entry| entry.expect("a readable folder").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
        .collect();
    files.sort();
    let read = |path: std::path::PathBuf| -> Vec<Value> {
        let text = std::fs::read_to_string(&path).expect("a readable file");
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    };
    files.into_iter().flat_map(read).collect()
}

#[test]
fn both_clients_pass_every_case() {
    let (plane, threads) = served();
    let address = plane.address().to_string();
    let runtime = ::tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cases = cases();
    assert!(cases.len() > 10, "the cases were found");
    runtime.block_on(async {
        let tasks = tasks::Client::connect(&address, &Options::default()).await.unwrap();
        for (number, case) in cases.iter().enumerate() {
            let name = text(case, "name");
            let (steps, threads, tasks) = (&case["steps"], threads.clone(), tasks.clone());
            Case::<Client, _>::run(threads, &name, format!("threads{number}."), steps).await;
            Case::<tasks::Client, _>::run(tasks, &name, format!("tasks{number}."), steps).await;
        }
    });
}

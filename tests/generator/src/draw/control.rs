//! Draws the operations of job control. A test fails if a row of their table has no arm here.

use ringway_requests::definition::QueueOption;
use ringway_requests::survey::id_of;
use serde_json::{Value, json};

use super::Draw;
use crate::known::Held;

const STATES: [&str; 10] = [
    "scheduled",
    "waiting",
    "running",
    "retrying",
    "cancelling",
    "done",
    "dead",
    "cancelled",
    "expired",
    "removed",
];

impl Draw<'_> {
    pub(super) fn control(&mut self, name: &str) -> Value {
        if let Some(name) = name.strip_prefix("queue.") {
            return json!({ "queue": { name: self.of_queue(name) } });
        }
        let arguments = match name {
            "declare" => {
                let restores = self.chance.once_in(10);
                json!({ "name": self.queue.name, "options": self.patch(), "restores": restores })
            }
            "alter" | "update" => json!(self.patch()),
            "configure" => {
                let names = ["rate", "concurrency", "tenant_rate", "track_ms", "dead_letters"];
                let name = self.chance.pick(&names);
                json!({ name: self.value(QueueOption::named(name).expect("it is an option")) })
            }
            "options" | "controls" | "watch" | "history" | "summary" => json!({}),
            "show" | "cancel" | "retry" | "delete" => json!(self.id()),
            "withdraw" => json!({
                "reply_to": self.name(),
                "correlation": self.label(),
                "id": self.maybe(Self::id),
            }),
            "wait" => json!({
                "id": self.id(),
                "wait_ms": self.short_ms(),
                "token": self.maybe(Self::number),
                "found": self.chance.once_in(4),
            }),
            "wait_watch" => json!({
                "known": { "cancelling": [], "limited": self.chance.once_in(2) },
                "wait_ms": self.short_ms(),
            }),
            "jobs" => json!({
                "task": self.rarely(|_| "t0"),
                "state": self.maybe(|it| it.chance.pick(&STATES)),
                "tenant": self.rarely(Self::label),
                "after": self.rarely(Self::id),
                "limit": self.count().min(100),
            }),
            "move" => json!({
                "id": self.label(),
                "to": self.maybe(Self::name),
                "dead_letters": self.chance.once_in(2),
                "redrive": self.chance.once_in(2),
                "group": self.group().0,
                "header": self.rarely(|it| ("colour", it.label().into_bytes())),
                "messages_max": self.maybe(Self::count),
                "wait_ms": self.short_ms(),
            }),
            "set_schedule" => self.schedule(),
            "remove_schedule" | "pause_schedule" | "resume_schedule" | "run_schedule" => {
                json!(self.own_name())
            }
            "schedules" => self.schedule_list(),
            "dead_letters" => json!({
                "blocked": self.chance.once_in(2),
                "cursor": self.maybe(Self::sequence).unwrap_or(0),
                "group": self.rarely(Self::label),
            }),
            "begin" | "postpone" | "refuse" | "handlers" => self.of_leased_job(name),
            _ => self.of_partition(name),
        };
        json!({ name: arguments })
    }

    fn schedule(&mut self) -> Value {
        json!({
            "name": self.own_name(),
            "cron": self.chance.pick(&["* * * * * *", "* * * * * *", "@hourly", "0 0 30 2 *"]),
            "zone": self.rarely(|_| "Europe/Berlin"),
            "payload": self.text(self.plan.payload_bytes_max),
            "tenant": self.rarely(Self::label),
            "overlap": self.chance.once_in(2),
            "skip_missed": self.chance.once_in(2),
            "priority": self.rarely(|_| 3),
        })
    }

    fn schedule_list(&mut self) -> Value {
        let after = self.rarely(|it| format!("{}/{}", it.number(), it.own_name()));
        json!({ "name": self.rarely(Self::own_name), "after": after })
    }

    fn of_leased_job(&mut self, name: &str) -> Value {
        let Held { lease, index, .. } = self.held(name == "postpone");
        match name {
            "begin" => json!({
                "lease": lease.0,
                "index": index,
                "workers": self.count(),
                "attempts_max": self.chance.below(3),
                "late": self.chance.once_in(4),
                "running": self.chance.once_in(4),
                "moves_sessions": self.chance.once_in(4),
            }),
            "postpone" => json!({ "lease": lease.0, "index": index, "delay_ms": self.short_ms() }),
            "handlers" => {
                json!({ "lease": lease.0, "tasks": { "t0": self.chance.pick(&["", "t1"]) }})
            }
            _ => json!({ "lease": lease.0, "index": index }),
        }
    }

    fn of_partition(&mut self, name: &str) -> Value {
        if self.chance.once_in(2) {
            self.queue.id = id_of(self.chance.below(4) as u8);
        }
        let position = self.number() as u32;
        match name {
            "all_schedules" => self.schedule_list(),
            "usage" => json!({ "position": position }),
            "survey" => json!({
                "position": position,
                "sort": self.chance.pick(&["name", "ready", "oldest", "bytes"]),
                "queues": self.number() as u32,
                "entries": self.number() as u32,
            }),
            "consumers" | "connections" => json!(position),
            "close" => json!({ "peer": self.number(), "address": "none" }),
            _ => panic!("the operation {name} has no generator"),
        }
    }

    fn of_queue(&mut self, name: &str) -> Value {
        match name {
            "definition" | "lift" | "overdue" | "end_delays" | "clear" | "moves" => json!({}),
            "define" => self.definition_of_sqs(),
            "create" => json!([self.queue.name, self.definition_of_sqs()]),
            "deliveries" => {
                let Held { lease, sequence, deliveries, .. } = self.held(false);
                let steps = [json!("show"), json!("ack"), json!({ "extend": self.short_ms() - 1 })];
                json!([{
                    "lease": lease.0,
                    "sequence": sequence,
                    "only_delivery": self.maybe(|_| deliveries),
                    "step": steps[self.chance.below(steps.len())],
                }])
            }
            "extend_one" => {
                let Held { lease, index, .. } = self.held(false);
                json!({ "lease": lease.0, "index": index, "lease_ms": self.lease_ms() })
            }
            "attempt" => json!({ "id": self.label(), "lease_ms": self.lease_ms() }),
            "start_move" => json!({
                "id": self.own_name(),
                "to": self.maybe(Self::name),
                "origins": [self.name(), self.name()],
                "rate": self.maybe(|it| it.chance.pick(&[1, 500])),
            }),
            "cancel_move" => json!(self.own_name()),
            _ => panic!("the operation queue.{name} has no generator"),
        }
    }

    fn definition_of_sqs(&mut self) -> Value {
        json!({
            "lease_ms": self.short_ms(),
            "ttl_ms": self.rarely(Self::short_ms).unwrap_or(0),
            "deliveries_max": self.chance.below(3),
            "dedup_ms": self.rarely(Self::short_ms).unwrap_or(0),
            "settings": {
                "revision": self.known.revisions.get(&self.queue.id).unwrap_or(&0),
                "dead_letters": self.maybe(Self::name),
                "key_batches": self.chance.once_in(2),
                "retries_by_timeout": self.chance.once_in(2),
                "labels": { "tag": self.label() },
            },
        })
    }
}

//! Puts into words why a queue needs attention, and what helps.

use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::options::LEASE_MS_MAX;
use ringway_protocol::{QueueId, record};
use ringway_requests::attention::{Cause, Entry};
use ringway_values::several;
use ringway_workflows::SUFFIX;
use ringway_workflows::words::List;

use super::Sight;
use crate::clock::Now;
use crate::log::dead_letter::ERROR_HEADER;
use crate::log::failure_kind::FailureKind;
use crate::state::gauges::second_of;
use crate::state::groups::Group;
use crate::state::queue::Queue;
use crate::store::Store;

/// The groups or schedules of one queue that get entries of their own.
const SUBJECTS_MAX: usize = 4;

/// A queue with one cause.
struct Case<'a> {
    store: &'a Store,
    queue: &'a Queue,
    name: &'a str,
    cause: Cause,
    shows_jobs: bool,
    now: Now,
}

/// Returns the entries for a cause that has applied since a second.
pub(super) fn of(
    store: &Store,
    id: QueueId,
    cause: Cause,
    from_s: u32,
    sight: &dyn Sight,
    now: Now,
) -> Vec<Entry> {
    let Ok(queue) = store.catalog.get(id) else { return Vec::new() };
    let name = queue.name.as_str();
    let case = Case { store, queue, name, cause, shows_jobs: sight.shows_jobs(name), now };
    let groups = queue.groups.iter();
    let mut entries = match cause {
        Cause::Stuck => {
            groups.filter_map(|(at, it)| case.stuck(at, it)).take(SUBJECTS_MAX).collect()
        }
        Cause::ScheduleRefused => case.schedules(),
        Cause::WorkflowStuck => case.instances().into_iter().collect(),
        Cause::Paused => case.paused().into_iter().collect(),
        Cause::QueueFull => vec![case.full()],
        Cause::MessagesExpire => {
            let text = format!("Messages of {name} expire, and no consumer takes any.");
            vec![case.entry(&text, "Start a consumer or a pool")]
        }
        Cause::LeasesExpire => vec![case.slow()],
        Cause::DeadLetters => vec![case.letters()],
        Cause::WorkersFail => {
            vec![case.pool(&format!("The workers of a pool of {name} cannot start."))]
        }
        Cause::DeployFailed => {
            vec![
                case.pool(&format!("A pool of {name} cannot load its new code, and runs the old.")),
            ]
        }
        _ => vec![case.failing()],
    };
    for entry in &mut entries {
        entry.queue = Some(name.to_owned());
        if entry.since_ms == 0 {
            entry.since_ms = case.wall_ms(from_s);
        }
    }
    entries
}

impl Case<'_> {
    fn entry(&self, text: &str, remedy: &str) -> Entry {
        Entry::new(self.cause, &format!("queue {}", self.name), text, remedy)
    }

    /// A part of a spread queue knows only its own messages.
    fn amount(&self, count: u64, noun: &str) -> String {
        let bound = if self.queue.options.spread > 1 { "at least " } else { "" };
        format!("{bound}{}", several(count, noun))
    }

    fn wall_ms(&self, second: u32) -> u64 {
        let age_ms = self.now.ms().saturating_sub(u64::from(second - 1) * 1_000);
        self.now.wall_ms.saturating_sub(age_ms)
    }

    fn pool(&self, text: &str) -> Entry {
        let remedy = "Correct the error in the log of that pool. This shows its host and process";
        Entry::new(self.cause, &format!("pool of {}", self.name), text, remedy).run("work ls")
    }

    fn stuck(&self, index: usize, group: &Group) -> Option<Entry> {
        group.stuck_from_s().filter(|from_s| *from_s <= second_of(self.now.ms()))?;
        let (name, is_one_of_many) = (self.name, self.queue.groups.len() > 1);
        let subject = match is_one_of_many {
            true => format!("group {} of {name}", group.name()),
            false => format!("queue {name}"),
        };
        let waiting = self.queue.ready_for(index, group) + group.keys.blocked();
        let ready = self.amount(waiting, "waiting message");
        let entry = |why: &str, remedy: &str| {
            Entry::new(self.cause, &subject, &format!("The {subject} has {ready}, {why}."), remedy)
                .since(self.wall_ms(group.waiting.since_s))
        };
        Some(if group.leased > 0 || group.waits.subscriptions > 0 {
            let remedy = "Restart its consumers, or close their connections. This lists them";
            entry("and its consumers finish none", remedy).run_on(
                "connection ls",
                &[],
                &[("queue", name)],
            )
        } else if group.waiting.had_subscribers {
            let remedy = "Start them again. Their log says why they have ended";
            entry("and its pools or subscribers are gone", remedy)
        } else if is_one_of_many {
            let remedy = "Start a consumer. If nothing needs the group and its messages, delete it";
            let entry = entry("and no consumer takes them", remedy);
            entry.run_on("queue group delete", &[name, group.name()], &[])
        } else {
            entry("and no consumer takes them", "Start a consumer or a pool")
        })
    }

    fn full(&self) -> Entry {
        let (name, options, logs) = (self.name, &self.queue.options, &self.queue.logs);
        if self.queue.pause.takes {
            let text =
                format!("{name} is full and refuses messages, because its takes are paused.");
            return self.entry(&text, "Resume it").run_on("queue resume", &[name], &[]);
        }
        let share = |used: u64, most: u64| used as f64 / most as f64;
        let (flag, limit) = match share(logs.live() + 1, options.messages_max)
            > share(self.queue.held_bytes(), options.bytes_max)
        {
            true => ("messages-max", options.messages_max),
            false => ("bytes-max", options.bytes_max),
        };
        let held = self.amount(logs.live(), "message");
        let text = format!(
            "{name} has refused messages that did not fit. It has {held}, and --{flag} is {limit}."
        );
        let entry = self.entry(&text, "Add consumers, or give it more room");
        entry.run_on("queue alter", &[name], &[(flag, &limit.saturating_mul(2).to_string())])
    }

    fn slow(&self) -> Entry {
        let (name, lease_ms) = (self.name, self.queue.options.lease_ms);
        let text = format!("Leases of {name} run out before their messages are settled.");
        let remedy = "After a failover or a lost consumer, this ends by itself. The server's log \
            names slow consumers that are connected. If they do not choose their own lease, \
            lengthen that of the queue";
        let seconds = (lease_ms.div_ceil(1_000) * 4).clamp(30, LEASE_MS_MAX / 1_000);
        self.entry(&text, remedy).run_on(
            "queue alter",
            &[name],
            &[("lease", &format!("{seconds}s"))],
        )
    }

    fn failing(&self) -> Entry {
        let text = format!("Over a tenth of the attempts in {} fail, and are retried.", self.name);
        match self.queue.known_jobs() {
            Some(_) => self.entry(&text, "Read their errors").run_on(
                "job ls",
                &[self.name],
                &[("state", "retrying")],
            ),
            None => self.entry(&text, "Read the errors in the log of its consumers"),
        }
    }

    fn letters(&self) -> Entry {
        let (name, segments) = (self.name, &self.store.segments);
        if let pending @ 1.. = self.queue.pending_letters() {
            let text = format!(
                "{name} has {} for which {name}{DEAD_LETTER_SUFFIX} or the disk has no room.",
                self.amount(pending, "dead letter")
            );
            return self.entry(&text, "Retry or delete the earlier ones").run_on(
                "failed ls",
                &[name],
                &[],
            );
        }
        let letters = self
            .store
            .dead_letter_queue(self.queue)
            .filter(|it| it.logs.live() > 0)
            .unwrap_or(self.queue);
        let mut text = format!("{name} has {}.", self.amount(letters.logs.live(), "dead letter"));
        if let Some(to) =
            self.queue.known_featured().and_then(|it| it.features.dead_letters.as_ref())
        {
            text += &format!(" They move on to {to} when that queue exists and has room.");
        }
        let first = letters.messages_from(segments, 0).next().filter(|_| self.shows_jobs);
        if let Some(one) = first.filter(|one| segments[one.segment].has_record(one.sequence))
            && let Some((letter, _)) = record::first(segments[one.segment].record(one.offset))
        {
            let FailureKind { task, error, .. } = FailureKind::of(&letter);
            let task = if task.is_empty() { task } else { format!(", of the task {task},") };
            // Without an error, `error` is the reason of the dead letter.
            let end = match (letter.header(ERROR_HEADER), &*error) {
                (None, "deliveries") => "has used up its deliveries, and left no error.".to_owned(),
                (None, "expired") => "has expired.".to_owned(),
                (None, "rejected") => "was rejected without an error.".to_owned(),
                _ => format!("has failed with: {error}"),
            };
            text += &format!(" The first{task} {end}");
        }
        let remedy =
            "Correct their cause, and then retry or delete them. This shows them by task and error";
        self.entry(&text, remedy).run_on("failed ls", &[name], &[])
    }

    fn paused(&self) -> Option<Entry> {
        let (name, pause) = (self.name, self.queue.pause);
        let what = match (pause.puts, pause.takes) {
            (true, true) => "Puts and takes",
            (true, false) => "Puts",
            (false, true) => "Takes",
            (false, false) => {
                let group = self.queue.groups.iter().find(|(_, it)| it.paused)?.1.name();
                let text = format!("The group {group} of {name} is paused.");
                let entry = self.entry(&text, "Resume it");
                return Some(entry.run_on(
                    "queue group alter",
                    &[name, group],
                    &[("paused", "no")],
                ));
            }
        };
        let text = format!("{what} of {name} are paused.");
        Some(self.entry(&text, "Resume it").run_on("queue resume", &[name], &[]))
    }

    fn schedules(&self) -> Vec<Entry> {
        let name = self.name;
        if !self.shows_jobs {
            let text = format!("A schedule of {name} has left out its last run.");
            return vec![self.entry(&text, "Ask an administrator of the queue")];
        }
        let all = self.queue.control.iter().flat_map(|control| &control.schedules.all);
        let failing = all.filter(|(_, it)| it.is_failing()).take(SUBJECTS_MAX);
        let entries = failing.filter_map(|(schedule, it)| {
            let subject = format!("schedule {schedule} of {name}");
            let text = format!(
                "The {subject} has left out its last run: {}.",
                it.refused.as_ref()?.reason
            );
            let entry = |remedy| Entry::new(self.cause, &subject, &text, remedy);
            Some(match self.queue.pause.puts || self.queue.pause.takes {
                true => entry("Resume its queue").run_on("queue resume", &[name], &[]),
                false => entry("Remove that cause, and then make up for the run").run_on(
                    "schedule run",
                    &[schedule],
                    &[("queue", name)],
                ),
            })
        });
        entries.collect()
    }

    fn instances(&self) -> Option<Entry> {
        let flow = &self.store.workflows.all.get(&(self.queue.id.slot() as u32))?.workflow;
        let name = self.name.strip_suffix(SUFFIX)?;
        let first =
            flow.list(name, &List { stuck: true, limit: 1, ..List::default() }).instances.pop()?;
        let subject = format!("workflow {name}");
        let text = format!("The {subject} has {}.", several(flow.stuck() as u64, "stuck instance"));
        if !self.shows_jobs {
            return Some(Entry::new(
                self.cause,
                &subject,
                &text,
                "Ask an administrator of the workflow",
            ));
        }
        let text =
            format!("{text} The first is {}: {:.300}", first.id, first.stuck.unwrap_or_default());
        let entry = |remedy| Entry::new(self.cause, &subject, &text, remedy);
        Some(match &*first.state {
            "failed" => entry("Correct that cause, and then retry it").run_on(
                "flow retry",
                &[&first.id],
                &[("workflow", name)],
            ),
            _ => entry(
                "Correct that cause, and it continues. A step whose message has ended needs \
                 `flow retry`. This lists all of them",
            )
            .run_on("flow ls --stuck", &[name], &[]),
        })
    }
}

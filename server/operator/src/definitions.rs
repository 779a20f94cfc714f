//! Exports the definitions of queues as TOML, and applies such a file.
//!
//! Applying creates and changes what the file names, and deletes nothing that existed before. All
//! changes are planned first, so a mistake in the file changes nothing.

mod export;
mod options;

use std::collections::{BTreeMap, BTreeSet};

use ringway_protocol::limits::LIST_ENTRIES_MAX;
use ringway_protocol::pattern::Pattern;
use ringway_protocol::request::{Binding, ChangeGroup, GroupFlags, GroupOperation, Start};
use ringway_protocol::{Code, QueueId, QueueName, Reply, Request};
use ringway_requests::Recurrence;
use ringway_requests::definition::{CHOSEN_DELIVERIES, Definition, Patch, Value, is_choice};
use ringway_requests::queues::{self, CREATED, MODIFIED, Settings};
use ringway_requests::words::{
    Ask, Attributes, Defined, FullRule, FullSchedule, List, Page, Rule, to_json,
};
use ringway_workflows::{SUFFIX, words as flows};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

pub use self::export::{Document, Export, Pieces};
use crate::{Administered, ITEM_BYTES, Server, control, queues_with, workflow};

/// The group that a new queue has.
const DEFAULT_GROUP: &str = "default";

/// The memory that a parsed file and its changes need for each of its bytes.
const PARSED_PER_BYTE: usize = 48;

/// The patterns of some queues.
type Bindings = BTreeMap<QueueId, BTreeSet<String>>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    queues: BTreeMap<String, Queue>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Queue {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    bindings: BTreeSet<String>,
    workflow: Option<String>,
    #[serde(deserialize_with = "options::deserialize")]
    options: Patch,
    groups: BTreeMap<String, Group>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    schedules: BTreeMap<String, Schedule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sqs: Option<Sqs>,
    /// Whether a request has set `deliveries_max` to its built-in value.
    #[serde(skip)]
    has_chosen_deliveries: bool,
}

/// The settings that only SQS gives to a queue.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Sqs {
    retries_by_timeout: Option<bool>,
    /// Its attributes and tags, without the times that each server keeps for itself.
    labels: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Group {
    single_active: Option<bool>,
    /// An operator's pause is no part of the definition, and outlasts applying one.
    #[serde(skip)]
    paused: bool,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Schedule {
    cron: String,
    zone: Option<String>,
    payload: Option<String>,
    payload_base64: Option<String>,
    tenant: Option<String>,
    priority: Option<u8>,
    overlap: Option<bool>,
    skip_missed: Option<bool>,
    /// A schedule that is paused stays so, whatever the file says.
    paused: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
}

/// One change, with a sentence for the preview.
pub struct Change {
    queue: String,
    pub text: String,
    step: Step,
}

enum Step {
    Declare(Patch),
    Alter(Patch),
    Group(String, GroupOperation),
    Define(String),
    Bind(String),
    Control(Ask),
    Sqs(Sqs),
}

/// Returns the changes that a file would make, in their order.
pub async fn plan<S: Server>(server: &S, text: &str) -> Result<Vec<Change>, S::Error> {
    let wrong = |sentence| S::refusal(Code::InvalidOption, sentence);
    server.hold(PARSED_PER_BYTE * text.len())?;
    let file: File =
        ringway_values::file::read(&options::quote_large_numbers(text)).map_err(wrong)?;
    if file.queues.is_empty() {
        return Err(wrong("the file defines no queue: it needs a line like [queues.NAME]".into()));
    }
    let has_bindings = file.queues.values().any(|queue| !queue.bindings.is_empty());
    let existing = queues_with(server, "", |name| file.queues.contains_key(name)).await?;
    let mut bindings = match has_bindings {
        true => bindings(server, existing.values().copied()).await?,
        false => Bindings::new(),
    };
    let mut changes = Vec::new();
    for (name, wanted) in file.queues {
        let present = match existing.get(&name) {
            Some(id) => {
                let queue = read(server, &name, *id, &mut bindings).await?;
                Some(Queue {
                    schedules: Schedules::of(*id).named_in(server, &wanted).await?,
                    ..queue
                })
            }
            None => None,
        };
        let steps = wanted
            .steps_from(&name, present)
            .map_err(|why| wrong(format!("queue {name}: {why}")))?;
        changes.extend(steps.into_iter().map(|(text, step)| Change {
            queue: name.clone(),
            text,
            step,
        }));
    }
    // Messages begin to flow only when all queues and groups exist.
    changes.sort_by_key(|change| match &change.step {
        Step::Declare(it) | Step::Alter(it) => {
            u8::from(it.get("dead_letters").is_some_and(|to| *to != Value::from("")))
        }
        Step::Group(..) | Step::Define(_) | Step::Sqs(_) => 2,
        Step::Bind(_) | Step::Control(_) => 3,
    });
    Ok(changes)
}

impl Change {
    pub async fn apply<S: Administered>(&self, server: &S) -> Result<(), S::Error> {
        if let Step::Declare(options) = &self.step {
            return server.declare_or_update(&self.queue, options).await;
        }
        let opened =
            |reply: Reply<'_>| if let Reply::Opened { queue } = reply { Some(queue) } else { None };
        let queue = server.ask(Request::Open { name: &self.queue }, opened).await?;
        match &self.step {
            Step::Declare(_) => unreachable!("it needs no id"),
            Step::Alter(options) => {
                control(server, queue, &Ask::Alter(options.clone())).await.map(|IgnoredAny| ())
            }
            Step::Group(name, operation) => {
                server
                    .ask(Request::Group(ChangeGroup { queue, name, operation: *operation }), |_| {
                        Some(())
                    })
                    .await
            }
            Step::Bind(pattern) => {
                let pattern = Pattern::new(pattern).expect("the plan has checked it");
                server.ask(Request::Bind(Binding { queue, pattern }), |_| Some(())).await
            }
            Step::Define(text) => workflow(server, queue, &flows::Ask::Define(text.clone()))
                .await
                .map(|IgnoredAny| ()),
            Step::Control(ask) => control(server, queue, ask).await.map(|IgnoredAny| ()),
            Step::Sqs(Sqs { retries_by_timeout, labels }) => {
                let mut all = of_sqs(server, queue).await?;
                let settings = &mut all.settings;
                settings.labels.extend(labels.clone());
                settings.retries_by_timeout =
                    retries_by_timeout.unwrap_or(settings.retries_by_timeout);
                control(server, queue, &Ask::Queue(queues::Ask::Define(all))).await
            }
        }
    }
}

async fn of_sqs<S: Server>(server: &S, queue: QueueId) -> Result<queues::Definition, S::Error> {
    control(server, queue, &Ask::Queue(queues::Ask::Definition {})).await
}

/// Returns the patterns of these queues.
async fn bindings<S: Server>(
    server: &S,
    queues: impl IntoIterator<Item = QueueId>,
) -> Result<Bindings, S::Error> {
    let mut all = Bindings::from_iter(queues.into_iter().map(|id| (id, BTreeSet::new())));
    let mut cursor = 0;
    loop {
        let mut bytes = 0;
        let read = |reply: Reply<'_>| {
            let Reply::Bindings(page) = reply else { return None };
            for Binding { queue, pattern } in page.iter() {
                if let Some(patterns) = all.get_mut(&queue) {
                    // Writing a pattern copies it twice.
                    bytes += ITEM_BYTES + 3 * pattern.as_str().len();
                    patterns.insert(pattern.as_str().into());
                }
            }
            Some(page.next_cursor)
        };
        cursor = server.ask(Request::Bindings { cursor, limit: LIST_ENTRIES_MAX }, read).await?;
        server.hold(bytes)?;
        if cursor == 0 {
            return Ok(all);
        }
    }
}

/// Returns the definition of one queue, without its schedules.
async fn read<S: Server>(
    server: &S,
    name: &str,
    id: QueueId,
    bindings: &mut Bindings,
) -> Result<Queue, S::Error> {
    let Defined { options, .. } = control(server, id, &Ask::Options {}).await?;
    let groups = |reply: Reply<'_>| {
        let Reply::Groups(groups) = reply else { return None };
        let group = |GroupFlags { paused, single_active }| Group {
            single_active: Some(single_active),
            paused,
        };
        Some(groups.iter().map(|it| (it.name.to_owned(), group(it.flags))).collect())
    };
    let groups = server.ask(Request::Groups { queue: id }, groups).await?;
    let mut queue = Queue {
        bindings: bindings.remove(&id).unwrap_or_default(),
        options,
        groups,
        ..Queue::default()
    };
    // SQS does not serve spread queues.
    if !matches!(queue.options.get("spread"), Some(Value::Number(2..))) {
        let settings = of_sqs(server, id).await?.settings;
        queue.has_chosen_deliveries = settings.labels.contains_key(CHOSEN_DELIVERIES);
        queue.sqs = Sqs::of(settings);
    }
    if name.ends_with(SUFFIX) {
        let first = flows::Ask::List(flows::List { limit: 1, ..flows::List::default() });
        match workflow::<S, flows::Page>(server, id, &first).await {
            Ok(page) if page.version > 0 => {
                let defined: flows::Defined =
                    workflow(server, id, &flows::Ask::Definition {}).await?;
                queue.workflow = Some(defined.definition);
            }
            Err(why)
                if !matches!(
                    S::code_of(&why),
                    Some(Code::NoSuchQueue | Code::Conflict | Code::Unsupported)
                ) =>
            {
                return Err(why);
            }
            // A plain queue can have such a name.
            _ => {}
        }
    }
    Ok(queue)
}

/// The schedules of a queue that are left to read.
struct Schedules {
    queue: QueueId,
    list: Option<List>,
}

impl Schedules {
    fn of(queue: QueueId) -> Self {
        Self { queue, list: Some(List::default()) }
    }

    /// Returns the next page that is not empty.
    async fn next<S: Server>(
        &mut self,
        server: &S,
    ) -> Result<Option<BTreeMap<String, Schedule>>, S::Error> {
        while let Some(list) = self.list.take() {
            let page: Page = control(server, self.queue, &Ask::Schedules(list)).await?;
            self.list = page.next.map(|next| List { after: Some(next.after), name: None });
            if !page.schedules.is_empty() {
                return Ok(Some(page.schedules.into_iter().map(Schedule::of).collect()));
            }
        }
        Ok(None)
    }

    /// Returns those that a definition names.
    async fn named_in<S: Server>(
        mut self,
        server: &S,
        wanted: &Queue,
    ) -> Result<BTreeMap<String, Schedule>, S::Error> {
        let mut named = BTreeMap::new();
        while !wanted.schedules.is_empty()
            && let Some(mut page) = self.next(server).await?
        {
            page.retain(|name, _| wanted.schedules.contains_key(name));
            // A change of a schedule repeats its payload.
            server.hold(2 * to_json(&page).len())?;
            named.extend(page);
        }
        Ok(named)
    }
}

impl Queue {
    /// Checks this definition, and returns the steps that lead to it.
    fn steps_from(self, name: &str, present: Option<Self>) -> Result<Vec<(String, Step)>, String> {
        QueueName::new(name).map_err(|why| why.sentence)?;
        let (is_new, mut steps) = (present.is_none(), Vec::new());
        let new = || Self {
            groups: [(DEFAULT_GROUP.into(), Group::default())].into(),
            ..Self::default()
        };
        let present = present.unwrap_or_else(new);
        let wanted = Definition::default().patched(&present.options)?.patched(&self.options)?;
        if wanted.options.spread > 1 && (wanted.has_features() || self.sqs.is_some()) {
            return Err("a spread queue cannot have the options of job control or SQS".into());
        }
        let wanted = wanted.values();
        let differs = |option: &&str| wanted.get(option) != present.options.get(option);
        let changed = self.options.only(|option| differs(&option.name));
        if is_new {
            let is_volatile = self.options.get("level") == Some(&Value::from("memory"));
            let warning = if is_volatile { ", whose messages are only in memory" } else { "" };
            steps.push((
                format!("create queue {name}{warning}"),
                Step::Declare(self.options.clone()),
            ));
        } else if !changed.is_empty() {
            let text = format!("change queue {name}: {}", differences(&present.options, &wanted));
            steps.push((text, Step::Alter(changed)));
        }
        self.add_groups(name, &present, is_new, &mut steps);
        steps.extend(self.sqs.and_then(|it| it.step_from(name, present.sqs.unwrap_or_default())));
        if let Some(text) = self.workflow.filter(|it| Some(it) != present.workflow.as_ref()) {
            let flow =
                name.strip_suffix(SUFFIX).ok_or("the queue of a workflow ends with .flow")?;
            ringway_workflows::Definition::parse(&text)?;
            let verb = if present.workflow.is_some() { "add a version of" } else { "create" };
            steps.push((format!("{verb} workflow {flow}"), Step::Define(text)));
        }
        for pattern in self.bindings.difference(&present.bindings) {
            Pattern::new(pattern).map_err(|why| format!("{pattern}: {}", why.sentence))?;
            steps.push((format!("bind {name} to {pattern}"), Step::Bind(pattern.clone())));
        }
        for (schedule, wanted) in self.schedules {
            let (present, subject) =
                (present.schedules.get(&schedule), format!("schedule {schedule} of {name}"));
            let wanted = wanted.completed_by(present.cloned().unwrap_or_default());
            Recurrence::new(&wanted.cron, wanted.zone.as_deref())
                .map_err(|why| format!("{subject}: {why}"))?;
            let paused = present.is_some_and(|it| it.paused);
            let (pauses, wanted) = (wanted.paused && !paused, Schedule { paused, ..wanted });
            if present != Some(&wanted) {
                let text = match present {
                    Some(present) => format!("change {subject}: {}", differences(present, &wanted)),
                    None => format!("create {subject}: {}", wanted.cron),
                };
                steps.push((text, Step::Control(Ask::SetSchedule(wanted.rule(schedule.clone())))));
            }
            steps.extend(pauses.then(|| {
                (format!("pause {subject}"), Step::Control(Ask::PauseSchedule(schedule)))
            }));
        }
        Ok(steps)
    }

    fn add_groups(
        &self,
        name: &str,
        present: &Self,
        is_new: bool,
        steps: &mut Vec<(String, Step)>,
    ) {
        for (group, &Group { single_active, .. }) in &self.groups {
            let before = present.groups.get(group).copied().unwrap_or_default();
            let was_single = before.single_active == Some(true);
            let single_active = single_active.unwrap_or(was_single);
            let flags = GroupFlags { single_active, paused: before.paused };
            let (text, operation) = match present.groups.get(group) {
                Some(_) if was_single == single_active => continue,
                Some(_) => (
                    format!("change group {group} of {name}: single_active {single_active}"),
                    GroupOperation::Alter { flags },
                ),
                None => (
                    format!("create group {group} of {name}"),
                    GroupOperation::Create { start: Start::Earliest, flags },
                ),
            };
            steps.push((text, Step::Group(group.clone(), operation)));
        }
        if is_new && !self.groups.is_empty() && !self.groups.contains_key(DEFAULT_GROUP) {
            let text = format!("leave {name} without the group {DEFAULT_GROUP}");
            steps.push((text, Step::Group(DEFAULT_GROUP.into(), GroupOperation::Delete)));
        }
    }
}

impl Sqs {
    fn of(Settings { retries_by_timeout, mut labels, .. }: Settings) -> Option<Self> {
        labels.retain(|name, _| ![CREATED, MODIFIED].contains(&name.as_str()) && !is_choice(name));
        (retries_by_timeout || !labels.is_empty())
            .then_some(Self { retries_by_timeout: Some(retries_by_timeout), labels })
    }

    /// Returns the step that leads to these settings, unless the queue has them.
    fn step_from(mut self, name: &str, present: Self) -> Option<(String, Step)> {
        let retries = present.retries_by_timeout.unwrap_or_default();
        self.retries_by_timeout.take_if(|wanted| *wanted == retries);
        self.labels.retain(|label, wanted| present.labels.get(label) != Some(wanted));
        let flag = self.retries_by_timeout.map(|it| format!("retries_by_timeout {it}"));
        let labels = self.labels.iter().map(|(label, value)| format!("{label} {value:.80}"));
        let changes = Vec::from_iter(labels.chain(flag)).join(", ");
        (!changes.is_empty())
            .then(|| (format!("set for SQS in {name}: {changes}"), Step::Sqs(self)))
    }
}

impl Schedule {
    fn of(FullSchedule { schedule, attributes, .. }: FullSchedule) -> (String, Self) {
        let Rule { name, cron, zone, payload, payload_base64, tenant, overlap, skip_missed } =
            schedule.rule;
        let (Attributes { priority, headers, .. }, paused) = (attributes, schedule.paused);
        (
            name,
            Self {
                cron,
                zone,
                payload,
                payload_base64,
                tenant,
                priority,
                overlap: Some(overlap),
                skip_missed: Some(skip_missed),
                paused,
                headers,
            },
        )
    }

    /// Adds the settings that the file does not name.
    fn completed_by(mut self, present: Self) -> Self {
        if self.payload.is_none() && self.payload_base64.is_none() {
            (self.payload, self.payload_base64) = (present.payload, present.payload_base64);
        }
        Self {
            cron: if self.cron.is_empty() { present.cron } else { self.cron },
            zone: self.zone.or(present.zone),
            tenant: self.tenant.or(present.tenant),
            priority: self.priority.or(present.priority),
            overlap: self.overlap.or(present.overlap),
            skip_missed: self.skip_missed.or(present.skip_missed),
            headers: present.headers.into_iter().chain(self.headers).collect(),
            ..self
        }
    }

    fn rule(self, name: String) -> FullRule {
        let Self { cron, zone, payload, payload_base64, tenant, overlap, skip_missed, .. } = self;
        let [overlap, skip_missed] = [overlap, skip_missed].map(Option::unwrap_or_default);
        let mut attributes = Attributes::default();
        (attributes.priority, attributes.headers) = (self.priority, self.headers);
        FullRule {
            rule: Rule { name, cron, zone, payload, payload_base64, tenant, overlap, skip_missed },
            attributes,
        }
    }
}

/// Names the fields in which two values differ, with both values.
fn differences<T: Serialize>(old: &T, new: &T) -> String {
    let [old, new] = [old, new].map(|it| serde_json::json!(it));
    let names = BTreeSet::from_iter(
        [&old, &new].into_iter().flat_map(|it| it.as_object()).flat_map(|it| it.keys()),
    );
    let describe = |name: &String| {
        format!("{name} from {:.80} to {:.80}", old[name].to_string(), new[name].to_string())
    };
    Vec::from_iter(names.into_iter().filter(|name| old[*name] != new[*name]).map(describe))
        .join(", ")
}

//! Reads and checks the definition of a workflow: a table of TOML for each step.

use std::collections::BTreeMap;

use ringway_protocol::QueueName;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::record::{ATTEMPTS, TASK, TIMEOUT, check_label};
use ringway_values::{file, lookalike};
use serde::Deserialize;
use toml::Value;

use crate::headers::check_headers;
use crate::times::{moment_ms, stored_time_ms, time_ms};

/// Longest text of a definition.
pub const DEFINITION_BYTES_MAX: usize = 64 << 10;
/// Most steps of a workflow.
pub const STEPS_MAX: usize = 100;
/// Longest name of a step.
const STEP_NAME_BYTES_MAX: usize = 64;
/// The most urgent priority of a message.
pub(crate) const PRIORITY_MAX: u8 = 7;
/// How long finished instances can be looked up, unless the definition sets another time.
const KEEP_MS: u64 = 7 * 86_400_000;

/// The first and the longest pause before a further attempt, unless the step sets one.
const PAUSE_MS: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 30_000;

/// A valid definition.
#[derive(Clone, PartialEq, Debug)]
pub struct Definition {
    /// How long finished instances can be looked up.
    pub keep_ms: u64,
    /// The queue that gets each finished instance.
    pub finished: Option<String>,
    /// Each step follows those that it waits for.
    pub steps: Vec<Step>,
}

/// A step. Other steps are named by their index.
#[derive(Clone, PartialEq, Debug)]
pub struct Step {
    pub name: String,
    pub work: Work,
    /// The steps that end before this one begins.
    pub after: Vec<usize>,
    /// It runs only if one of these steps has failed for good.
    pub after_failure: Vec<usize>,
    /// It runs only if an attempt of one of these steps has taken too long.
    pub after_timeout: Vec<usize>,
    pub branch: Branch,
    /// Whether an instance in which it has run ends as cancelled.
    pub cancels: bool,
    /// How many of its items may fail without failing it.
    pub tolerates: u32,
    /// Whether texts among its items keep their quotes.
    pub has_json_items: bool,
    /// The step whose result is the payload, instead of the input of the instance.
    pub input: Option<usize>,
    /// The step whose result is a list; each item gets a message.
    pub each: Option<usize>,
    /// The steps whose results the message has as headers.
    pub results: Vec<usize>,
    /// Whether the definition lists them. Otherwise they are all steps in `after`.
    pub lists_results: bool,
    /// Whether the result names the steps that follow.
    pub chooses: bool,
    pub delay_ms: u64,
    pub at: Option<At>,
    /// How long an attempt may take; 0 for any time.
    pub timeout_ms: u64,
    /// Whether pools stop an attempt that is withdrawn, such as one that has taken too long.
    pub stops: bool,
    /// How often it is sent again. If this is given, each of its messages has one delivery.
    pub retries: Option<u32>,
    /// The pause before each further attempt.
    pub pause_ms: Option<u64>,
    /// The task of `ringway.Tasks` that it calls.
    pub task: Option<String>,
    /// The priority of its messages, instead of that of the instance.
    pub priority: Option<u8>,
    /// Further headers of its messages.
    pub headers: Vec<(String, String)>,
}

/// What has to happen for a step to run, or for all steps that it follows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Branch {
    Main,
    Failure,
    Timeout,
}

/// Who does the work of a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// The workers of this queue.
    Queue(String),
    /// A client that sends the result as a signal.
    Signal,
    /// The step is done when its delay is over.
    Time,
}

/// A time of day at which a step begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum At {
    /// In milliseconds since 1970.
    Ms(u64),
    /// The result of this step.
    Result(usize),
}

/// A step as it is written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    queue: Option<String>,
    #[serde(default)]
    signal: bool,
    #[serde(default)]
    after: Vec<String>,
    #[serde(default)]
    after_failure: Vec<String>,
    #[serde(default)]
    after_timeout: Vec<String>,
    #[serde(default)]
    cancel: bool,
    tolerate: Option<u32>,
    json_items: Option<bool>,
    input: Option<String>,
    each: Option<String>,
    results: Option<Vec<String>>,
    #[serde(default)]
    choose: bool,
    delay: Option<String>,
    at: Option<String>,
    timeout: Option<String>,
    #[serde(default)]
    stop: bool,
    retries: Option<u32>,
    pause: Option<String>,
    task: Option<String>,
    priority: Option<u32>,
    time_limit: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
}

/// Reads a length of time in milliseconds.
type ReadTime = fn(&str) -> Result<u64, String>;

impl Definition {
    /// Reads a definition, or says what is wrong with it.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::read(text, time_ms).map_err(|why| match lookalike(&why) {
            Some(name) if !why.contains(&name) => format!("{why} (the text has {name})"),
            _ => why,
        })
    }

    /// Reads a definition that this or an earlier version has accepted.
    pub(crate) fn restore(text: &str) -> Result<Self, String> {
        Self::read(text, stored_time_ms)
    }

    fn read(text: &str, time_ms: ReadTime) -> Result<Self, String> {
        if text.len() > DEFINITION_BYTES_MAX {
            return Err("a definition has at most 64 KiB".into());
        }
        let (mut keep_ms, mut finished, mut written) = (KEEP_MS, None, BTreeMap::new());
        for (name, value) in file::table(text)? {
            let placed = |why| format!("line {}: {name}: {why}", file::line_of(text, &[&name]));
            let string = |value| file::convert::<String>(value).map_err(|why| why.sentence);
            match (name.as_str(), value) {
                (_, step @ Value::Table(_)) => {
                    check_step_name(&name)?;
                    let step: Written = file::convert(step).map_err(|why| {
                        let names: Vec<_> = [&name].into_iter().chain(&why.names).collect();
                        format!("line {}: step '{name}': {why}", file::line_of(text, &names))
                    })?;
                    written.insert(name, step);
                }
                ("keep", keep) => {
                    keep_ms = string(keep).and_then(|keep| time_ms(&keep)).map_err(placed)?;
                }
                ("finished", queue) => {
                    finished = Some(string(queue).and_then(queue_name).map_err(placed)?);
                }
                _ => {
                    return Err(format!(
                        "'{name}' is neither a step, such as [{name}], nor keep = \"7d\" or \
                         finished = \"QUEUE\""
                    ));
                }
            }
        }
        if written.is_empty() || written.len() > STEPS_MAX {
            return Err(format!(
                "a workflow has 1 to {STEPS_MAX} steps, and this one {}",
                written.len()
            ));
        }
        let steps = place(written, time_ms)?;
        Ok(Self { keep_ms, finished, steps })
    }

    /// Returns the queues to which the steps and finished instances go.
    pub fn queues(&self) -> impl Iterator<Item = &str> {
        let steps = self.steps.iter().filter_map(|step| step.work.queue());
        steps.chain(self.finished.as_deref())
    }

    /// Returns true if another step follows the failure of this one.
    pub(crate) fn handles_failure_of(&self, at: usize) -> bool {
        self.steps.iter().any(|step| step.after_failure.contains(&at))
    }

    /// Refuses a definition that cannot work for the workflow with this name.
    pub(crate) fn check_for(&self, name: &str) -> Result<(), String> {
        if self.finished.as_deref().and_then(|it| it.strip_suffix(crate::SUFFIX)) == Some(name) {
            return Err("finished: each finished instance would start itself again".into());
        }
        let flaw = |step: &Step| {
            if step.work.queue().is_some_and(|it| it.ends_with(DEAD_LETTER_SUFFIX)) {
                Some("a queue of dead letters returns no results")
            } else if step.each.is_some_and(|list| self.steps[list].work == Work::Time) {
                Some("each: a step that only waits has no list as its result")
            } else {
                None
            }
        };
        let flawed = self.steps.iter().find_map(|step| Some((&step.name, flaw(step)?)));
        flawed.map_or(Ok(()), |(name, flaw)| Err(format!("step '{name}': {flaw}")))
    }

    /// Returns the index of a step.
    pub fn find(&self, name: &str) -> Option<usize> {
        self.steps.iter().position(|step| step.name == name)
    }
}

impl Work {
    /// Returns the queue whose workers do the step.
    pub fn queue(&self) -> Option<&str> {
        match self {
            Self::Queue(queue) => Some(queue),
            Self::Signal | Self::Time => None,
        }
    }
}

impl Step {
    /// Returns all steps that it follows: after their results, failures or timeouts.
    pub fn predecessors(&self) -> impl Iterator<Item = usize> {
        self.after.iter().chain(&self.after_failure).chain(&self.after_timeout).copied()
    }

    /// Returns true if it begins with its instance.
    pub fn is_first(&self) -> bool {
        self.predecessors().next().is_none()
    }

    /// Returns true if a client sends the result as a signal.
    pub fn is_signal(&self) -> bool {
        self.work == Work::Signal
    }

    /// Returns true if the step is sent again after this attempt has failed.
    pub fn is_repeated_after(&self, attempt: u32) -> bool {
        attempt <= self.retries.unwrap_or(0)
    }

    /// Returns the milliseconds before a further attempt. By default they double, like the pauses
    /// of other jobs.
    pub fn pause_before(&self, attempt: u32) -> u64 {
        self.pause_ms.unwrap_or((PAUSE_MS << attempt.saturating_sub(2).min(16)).min(PAUSE_MS_MAX))
    }

    /// Returns true if its messages start instances of another workflow.
    pub fn starts_workflow(&self) -> bool {
        self.work.queue().is_some_and(|queue| queue.ends_with(crate::SUFFIX))
    }

    /// Checks the failures or timeouts that it follows, and finds its branch.
    fn follow(self, earlier: &[Step]) -> Result<Self, String> {
        let mut timed = self.after_timeout.iter().map(|at| &earlier[*at]);
        if let Some(Step { name, .. }) = timed.find(|it| it.timeout_ms == 0) {
            return Err(format!("it follows the timeout of '{name}', so give '{name}' a timeout"));
        }
        let branch = match (self.after_failure.is_empty(), self.after_timeout.is_empty()) {
            (false, false) => {
                return Err("it has after_failure or after_timeout, not both".into());
            }
            (false, true) => Branch::Failure,
            (true, false) => Branch::Timeout,
            (true, true) => {
                self.after.iter().map(|at| earlier[*at].branch).min().unwrap_or(Branch::Main)
            }
        };
        Ok(Self { branch, ..self })
    }
}

fn check_step_name(name: &str) -> Result<(), String> {
    let is_fit = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if (1..=STEP_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_fit) {
        return Ok(());
    }
    Err(format!("'{name}' is no name for a step: use 1 to 64 letters, digits, '_' or '-'"))
}

fn queue_name(name: String) -> Result<String, String> {
    match QueueName::check(name.as_bytes()) {
        Ok(_) => Ok(name),
        Err(why) => Err(format!("'{name}' is no name for a queue: {}", why.sentence)),
    }
}

/// Sorts the steps so that each follows those that it waits for, and replaces names by indices.
fn place(mut written: BTreeMap<String, Written>, time_ms: ReadTime) -> Result<Vec<Step>, String> {
    let names: Vec<String> = written.keys().cloned().collect();
    let mut waits_for = BTreeMap::new();
    for (name, step) in &mut written {
        let mut after = std::mem::take(&mut step.after);
        // A result can only be used when it is there.
        after.extend(step.input.iter().chain(&step.each).cloned());
        after.extend(step.results.iter().flatten().cloned());
        if let Some(at) = &step.at
            && names.contains(at)
        {
            after.push(at.clone());
        }
        let watched = || step.after_failure.iter().chain(&step.after_timeout);
        if let Some(both) = watched().find(|watched| after.contains(watched)) {
            return Err(format!(
                "step '{name}' cannot follow both the result of '{both}' and its failure or timeout"
            ));
        }
        after.extend(watched().cloned());
        after.sort();
        after.dedup();
        if let Some(unknown) = after.iter().find(|after| !names.contains(after)) {
            return Err(format!(
                "step '{name}' waits for '{unknown}', which is no step: there are {}",
                names.join(", ")
            ));
        }
        waits_for.insert(name.clone(), after);
    }
    let (mut placed, mut steps) = (Vec::<String>::new(), Vec::new());
    while !written.is_empty() {
        let is_next = |name: &&String| waits_for[*name].iter().all(|name| placed.contains(name));
        let Some(name) = written.keys().find(is_next).cloned() else {
            return Err(format!("the steps {} wait for each other", cycle(&written, &waits_for)));
        };
        let (step, after) = (written.remove(&name).expect("it was found"), &waits_for[&name]);
        let index = |name: &String| placed.iter().position(|placed| placed == name);
        let is_watched = |it| step.after_failure.contains(it) || step.after_timeout.contains(it);
        let after = after.iter().filter(|it| !is_watched(it)).filter_map(index).collect();
        let step = step.check(&name, after, &placed, time_ms).and_then(|it| it.follow(&steps));
        steps.push(step.map_err(|why| format!("step '{name}': {why}"))?);
        placed.push(name);
    }
    Ok(steps)
}

/// Returns the names of steps that wait for each other.
fn cycle(left: &BTreeMap<String, Written>, waits_for: &BTreeMap<String, Vec<String>>) -> String {
    let mut path: Vec<&String> = left.keys().take(1).collect();
    loop {
        let last = path[path.len() - 1];
        let next = waits_for[last].iter().find(|name| left.contains_key(*name));
        let next = next.expect("a step that cannot be placed waits for another one");
        if let Some(start) = path.iter().position(|name| *name == next) {
            let names: Vec<&str> = path[start..].iter().map(|name| name.as_str()).collect();
            return names.join(", ");
        }
        path.push(next);
    }
}

impl Written {
    /// Checks a step whose predecessors are `after`. `placed` has the names of earlier steps.
    fn check(
        self,
        name: &str,
        after: Vec<usize>,
        placed: &[String],
        time_ms: ReadTime,
    ) -> Result<Step, String> {
        let index = |name: &String| placed.iter().position(|placed| placed == name);
        let span = |setting: &str, text: &Option<String>| {
            text.as_deref().map_or(Ok(0), time_ms).map_err(|why| format!("{setting}: {why}"))
        };
        let delay_ms = span("delay", &self.delay)?;
        let headers = self.headers(span("time_limit", &self.time_limit)?)?;
        let at = self.at.map(|at| match index(&at) {
            Some(step) => Ok(At::Result(step)),
            None => moment_ms(&at).map(At::Ms).map_err(|why| format!("at: {why}, or name a step")),
        });
        let at = at.transpose()?;
        let work = match (self.queue, self.signal) {
            (Some(_), true) => {
                return Err("it has a queue or waits for a signal, not both".into());
            }
            (Some(queue), false) => Work::Queue(queue_name(queue)?),
            (None, true) => Work::Signal,
            (None, false) if delay_ms > 0 || at.is_some() => Work::Time,
            (None, false) => {
                return Err(
                    "it needs queue = \"QUEUE\", signal = true, delay = \"1h\" or at".into()
                );
            }
        };
        if delay_ms > 0 && at.is_some() {
            return Err("it has a delay or a time, not both".into());
        }
        if work == Work::Signal && (delay_ms > 0 || at.is_some()) {
            return Err("a step that waits for a signal has no delay and no time".into());
        }
        if self.each.is_some() && !matches!(work, Work::Queue(_)) {
            return Err("only a step with a queue can have a message for each item".into());
        }
        if self.stop && !matches!(work, Work::Queue(_)) {
            return Err("only a step with a queue has work that can be stopped".into());
        }
        if self.each.is_some() && self.choose {
            return Err("a step with several results cannot choose the next steps".into());
        }
        if let Some(task) = &self.task {
            if work.queue().is_none_or(|queue| queue.ends_with(crate::SUFFIX)) {
                return Err("a step with a task needs the queue of the pool that runs it".into());
            }
            check_label(task.as_bytes()).or(Err("task: a name has 1 to 255 bytes of text"))?;
        }
        let is_wanted =
            |at: &usize| self.results.as_ref().is_none_or(|names| names.contains(&placed[*at]));
        Ok(Step {
            name: name.to_owned(),
            work,
            after_failure: self.after_failure.iter().filter_map(index).collect(),
            after_timeout: self.after_timeout.iter().filter_map(index).collect(),
            branch: Branch::Main,
            cancels: self.cancel,
            tolerates: self.tolerate.unwrap_or(0),
            has_json_items: self.json_items == Some(true),
            results: after.iter().copied().filter(is_wanted).collect(),
            lists_results: self.results.is_some(),
            after,
            input: self.input.as_ref().and_then(index),
            each: self.each.as_ref().and_then(index),
            chooses: self.choose,
            delay_ms,
            at,
            timeout_ms: span("timeout", &self.timeout)?,
            stops: self.stop,
            retries: self.retries,
            pause_ms: self.pause.is_some().then(|| span("pause", &self.pause)).transpose()?,
            task: self.task,
            priority: self.priority.map(|priority| priority as u8),
            headers,
        })
    }

    /// Checks the settings of its messages, and returns their headers.
    fn headers(&self, time_limit_ms: u64) -> Result<Vec<(String, String)>, String> {
        if self.json_items.is_some() && self.each.is_none() {
            return Err("json_items: only a step with each has items".into());
        }
        if self.tolerate.is_some() && self.each.is_none() {
            return Err("tolerate: only a step with each has items that may fail".into());
        }
        if self.priority.is_some_and(|it| it > PRIORITY_MAX.into() || self.queue.is_none()) {
            return Err("priority: it is 0 to 7, and only for a step with a queue".into());
        }
        let settings = [
            (TASK, "task", self.task.is_some()),
            (ATTEMPTS, "retries", self.retries.is_some()),
            (TIMEOUT, "time_limit", self.time_limit.is_some()),
        ];
        let mut twice = settings.iter().filter(|it| it.2 && self.headers.contains_key(it.0));
        if let Some((header, setting, _)) = twice.next() {
            return Err(format!("it has {setting} or the header {header}, not both"));
        }
        let mut headers = self.headers.clone();
        headers.extend((time_limit_ms > 0).then(|| (TIMEOUT.into(), time_limit_ms.to_string())));
        check_headers(&headers)?;
        if !headers.is_empty() && self.queue.as_ref().is_none_or(|it| it.ends_with(crate::SUFFIX)) {
            return Err("only a step for workers can have headers or a time_limit".into());
        }
        Ok(headers.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of the documentation.
    const ORDER: &str = r#"
        [charge]
        queue = "payments"
        [ship]
        queue = "shipping"
        after = ["charge"]
        [mail]
        queue = "mails"
        after = ["charge", "ship"]
        timeout = "2d"
    "#;

    #[test]
    fn steps_follow_those_that_they_wait_for() {
        let order = Definition::parse(ORDER).expect("a valid definition");
        let names: Vec<&str> = order.steps.iter().map(|step| step.name.as_str()).collect();
        assert_eq!(names, ["charge", "ship", "mail"]);
        assert_eq!(order.steps[2].after, [0, 1]);
        assert_eq!(order.steps[2].timeout_ms, 172_800_000);
        assert_eq!(order.queues().collect::<Vec<_>>(), ["payments", "shipping", "mails"]);
    }

    #[test]
    fn a_definition_may_come_from_any_editor() {
        let windows = format!("\u{feff}{}", ORDER.replace('\n', "\r\n"));
        assert_eq!(Definition::parse(&windows), Definition::parse(ORDER));
        let one = Definition::parse("[a]\nqueue = \"q\"\n[b]\nqueue = \"q\"\nafter = \"a\"\n");
        assert_eq!(one.expect("one name is no list").steps[1].after, [0]);
    }

    #[test]
    fn numbers_and_switches_may_be_quoted() {
        let plain = Definition::parse("[a]\nqueue = 'q'\nretries = 3\nchoose = true");
        let quoted = Definition::parse("[a]\nqueue = 'q'\nretries = '3'\nchoose = 'yes'");
        assert_eq!(quoted, Ok(plain.expect("a valid definition")));
    }

    #[test]
    fn a_stored_definition_keeps_a_time_that_is_ambiguous_now() {
        let stored = Definition::restore("keep = '1M'\n[a]\ndelay = '2M'");
        let clear = Definition::parse("keep = '1month'\n[a]\ndelay = '2months'");
        assert_eq!(stored, Ok(clear.expect("a valid definition")));
    }

    #[test]
    fn errors_say_what_is_wrong() {
        for (text, expected) in [
            ("", "1 to 100 steps"),
            ("[a", "line 1 is not TOML"),
            ("retries = 3\n[a]\nqueue='q'", "'retries' is neither a step"),
            (
                "[a]\nque = 'q'",
                "line 2: step 'a': que: unknown field `que`, expected one of `queue`",
            ),
            ("[a]\n", "step 'a': it needs queue"),
            ("[a]\nqueue = 'q'\nsignal = true", "not both"),
            ("[a]\nqueue = 'q'\nafter = ['b']", "waits for 'b', which is no step: there are a"),
            ("[a]\nqueue = 'q'\nafter = ['a']", "the steps a wait for each other"),
            (
                "[x]\nqueue='q'\nafter='b'\n[a]\nqueue='q'\nafter='b'\n[b]\nqueue='q'\nafter='a'",
                "the steps a, b wait for each other",
            ),
            ("[a]\nqueue = 'q q'", "'q q' is no name for a queue"),
            ("['a b']\nqueue = 'q'", "'a b' is no name for a step"),
            ("[a]\nqueue = 'q'\ntimeout = '5'", "step 'a': timeout: '5' is not a duration"),
            ("[a]\nqueue = 'q'\npause = '1M'", "step 'a': pause: '1M' is ambiguous"),
            ("keep = 7\n[a]\nqueue = 'q'", "line 1: keep: '7' is not a duration"),
            ("[a]\nqueue = 'q'\nretries = 'x'", "line 3: step 'a': retries: 'x' is not a whole"),
            ("[a]\nqueue =\u{a0}'q'", "line 2 is not TOML: it has a no-break space"),
            ("[a]\nqueue = 'q\u{a0}'", "the text has a no-break space"),
            ("[a]\nqueue = 'q'\ntimeout = '200 years'", "longer than 100 years"),
            ("[a]\nqueue = 'q'\nat = 2026-12-24T08:00:00", "write one with its zone"),
            ("[a]\nsignal = true\ntask = 'mail'", "a step with a task needs the queue"),
            ("[a]\nqueue = 'q'\ntask = ''", "task: a name has"),
            ("[a]\nqueue = 'q'\nat = 7", "at: '7' is not a time"),
            ("[a]\nqueue = 'q'\nafter_failure = 'b'", "waits for 'b', which is no step"),
            ("[a]\nqueue = 'q'\nafter_failure = 'a'", "the steps a wait for each other"),
            ("[a]\nqueue='q'\n[b]\nqueue='q'\ninput='a'\nafter_failure='a'", "cannot follow both"),
            ("[a]\nqueue = 'q'\n[b]\nqueue = 'q'\nafter_timeout = 'a'", "give 'a' a timeout"),
            ("[a]\nqueue = 'q'\ntolerate = 1", "only a step with each"),
            ("[a]\nqueue = 'q'\npriority = 8", "priority: it is 0 to 7"),
            ("[a]\nqueue = 'q.flow'\ntime_limit = '1s'", "only a step for workers"),
            ("[a]\nqueue = 'q'\nheaders.ringway-reply-to = 'x'", "is reserved for the server"),
            ("[a]\nqueue = 'q'\nheaders.ringway-timeout = '1s'", "number of milliseconds"),
            ("[a]\nqueue = 'q'\nretries = 1\nheaders.ringway-attempts = '2'", "not both"),
        ] {
            let why = Definition::parse(text).expect_err(text);
            assert!(why.contains(expected), "{text}: {why}");
        }
    }
}

//! `ringway queue ls`, `purge` and `rm`: what there is, and getting rid of it.

use clap::Args;
use ringway_client::{
    BrowseOptions, Client, Error, GroupId, Listed, ListedGroup, MessageState, QueueId,
    WORKFLOW_SUFFIX, WorkflowList,
};
use ringway_command::confirm::confirm;
use ringway_command::failure::Outcome;
use ringway_command::output::print_rows;
use ringway_command::text::several;
use serde_json::{Value, json};

use super::{Session, counted, failure};

const LIST_EXAMPLES: &str = "\
Examples:
  ringway queue ls                   every queue but the internal ones
  ringway queue ls ringway-          the internal ones: replies, and reports of pools
  ringway queue ls mail/             those whose name starts with mail/
  ringway queue ls 'orders.*.paid'   those that match: '*' is one piece of a name
  ringway queue ls 'orders.>'        a last '>' is one piece or more
  ringway queue ls --json | jq '.[] | select(.ready > 1000) | .queue'

Quote patterns: the shell reads '*' and '>', too. In a pipe the columns have tabs between them and \
no heading: queue, ready, leased.

Messages that wait for their time, a retry or their key are in neither column. \
`ringway queue stat` and `ringway top` count them.";

const PURGE_EXAMPLES: &str = "\
Examples:
  ringway queue purge jobs           leased messages stay with their leases
  ringway queue purge jobs --all     also those that wait for a retry or for their time
  ringway queue purge jobs --yes     without a question, as a script needs it";

/// Messages that `purge --all` lists and removes at once.
const PURGED_TOGETHER: usize = 1_024;

const REMOVE_EXAMPLES: &str = "\
Examples:
  ringway queue rm jobs              with its messages, groups and bindings
  ringway queue rm jobs --yes        without a question, as a script needs it
  ringway queue rm jobs.dead         its dead letters, which are a queue of their own
  ringway queue remove jobs 17       removes one message instead";

#[derive(Args)]
#[command(after_help = LIST_EXAMPLES)]
pub struct ListArguments {
    /// Only queues whose name starts so, or matches if there is a '*' or '>' in it
    #[arg(default_value = "", hide_default_value = true)]
    pattern: String,
}

pub fn list(session: &mut Session, arguments: &ListArguments) -> Outcome {
    let mut listed = session.client.list(&arguments.pattern).map_err(failure)?;
    listed.sort_by(|a, b| a.name.cmp(&b.name));
    session.warn_if_incomplete();
    if session.json {
        let entry = |listed: &Listed| {
            let Listed { name, queue, ready, leased } = listed;
            json!({ "queue": name, "id": queue.0.to_string(), "ready": ready, "leased": leased })
        };
        return session.document(&listed.iter().map(entry).collect::<Value>());
    }
    let rows = listed.iter().map(|listed| {
        vec![listed.name.clone(), listed.ready.to_string(), listed.leased.to_string()]
    });
    print_rows(&["queue", "ready", "leased"], 1, rows)
}

#[derive(Args)]
#[command(after_help = PURGE_EXAMPLES)]
pub struct PurgeArguments {
    /// Name of the queue
    name: String,
    /// Also drop the messages that wait for a retry, and the scheduled ones
    #[arg(long)]
    all: bool,
    /// Do not ask first
    #[arg(long)]
    yes: bool,
}

#[derive(Args)]
#[command(after_help = REMOVE_EXAMPLES)]
pub struct RemoveArguments {
    /// Name of the queue
    name: String,
    /// Do not ask first
    #[arg(long)]
    yes: bool,
}

pub fn purge(session: &mut Session, PurgeArguments { name, all, yes }: &PurgeArguments) -> Outcome {
    let queue = session.open(name)?;
    if !yes {
        let states = ["ready", "blocked", "delayed", "scheduled"];
        let messages = contents(session, queue, &states[..if *all { 4 } else { 2 }]);
        confirm(&format!("Drop {messages} of {name} for good?"), false)?;
    }
    let waiting = if *all { remove_waiting(&session.client, queue) } else { Ok(0) };
    let removed = waiting.map_err(failure)? + session.client.purge(queue).map_err(failure)?;
    report_removed(session, name, removed, "purged from")?;
    let remedy = if *all { "repeat the command" } else { "--all drops these too" };
    remark_later(session, queue, name, remedy);
    Ok(())
}

/// Describes the messages in these states, for each group if there are several. A user who may
/// destroy them need not be allowed to count them.
fn contents(session: &Session, queue: QueueId, states: &[&str]) -> String {
    let (Ok(groups), Ok(whole)) = (session.client.groups(queue), session.client.stat_queue(queue))
    else {
        return "the messages".into();
    };
    let of_group = |group: &ListedGroup| {
        let count = |state: &&str| match *state {
            "scheduled" => whole.sum(state),
            _ => group.figures.get(0, state),
        };
        let messages = counted(states.iter().map(count).sum());
        if groups.len() > 1 { format!("{messages} for {}", group.name) } else { messages }
    };
    Vec::from_iter(groups.iter().map(of_group)).join(", ")
}

/// Describes what a queue has besides its unfinished messages, each part followed by a comma.
fn others(session: &Session, queue: QueueId, name: &str) -> impl Iterator<Item = String> {
    let client = &session.client;
    let first = WorkflowList { limit: 1, ..WorkflowList::default() };
    let page = name.ends_with(WORKFLOW_SUFFIX).then(|| client.workflow(name).instances(&first));
    let counts = page.and_then(Result::ok).map(|page| page.counts).unwrap_or_default();
    [
        (counts.running, "running instance"),
        (counts.failed, "failed instance"),
        (client.schedules(queue).map_or(0, |all| all.len() as u64), "schedule"),
        (client.stat_queue(queue).map_or(0, |it| it.sum("kept_messages")), "kept message"),
    ]
    .into_iter()
    .filter(|(count, _)| *count > 0)
    .map(|(count, what)| format!("{}, ", several(count, what)))
}

/// Says that a command has left the delayed and scheduled messages of a queue.
fn remark_later(session: &Session, queue: QueueId, name: &str, remedy: &str) {
    // The command has succeeded, also if this request fails.
    let figures = session.client.stat_queue(queue).unwrap_or_default();
    if let left @ 1.. = figures.sum("delayed") + figures.sum("scheduled") {
        ringway_command::remark!("{name} still has {} for later: {remedy}", counted(left));
    }
}

/// Removes the delayed and scheduled messages of all groups, and returns their number.
fn remove_waiting(client: &Client, queue: QueueId) -> Result<u64, Error> {
    let delayed = client.groups(queue)?.into_iter().map(|it| (it.group, MessageState::Delayed));
    let mut removed = 0;
    for (group, state) in delayed.chain([(GroupId::DEFAULT, MessageState::Scheduled)]) {
        let options = BrowseOptions { group, state, messages_max: PURGED_TOGETHER };
        loop {
            let found = client.browse(queue, &options)?;
            let sequences = Vec::from_iter(found.iter().map(|it| it.standing.sequence));
            let count = u64::from(client.remove(queue, &sequences)?.removed);
            removed += count;
            if count == 0 || found.len() < PURGED_TOGETHER {
                break;
            }
        }
    }
    Ok(removed)
}

pub fn remove(session: &mut Session, arguments: &RemoveArguments) -> Outcome {
    let queue = session.open(&arguments.name)?;
    if !arguments.yes {
        let states = ["ready", "blocked", "delayed", "scheduled", "leased"];
        let (name, messages) = (&arguments.name, contents(session, queue, &states));
        let others = String::from_iter(others(session, queue, name));
        confirm(&format!("Remove {name} with its settings, {others}and {messages}?"), false)?;
    }
    let target = session.client.controls(queue).ok().and_then(|it| it.dead_letters);
    let removed = session.client.delete(queue).map_err(failure)?;
    report_removed(session, &arguments.name, removed, "removed with")?;
    if let Some(target) = target {
        ringway_command::remark!(
            "its dead letters in {target} stay, and a redrive can still return them"
        );
    }
    // Opening could declare the queue. The deletion has succeeded, also if this request fails.
    let name = format!("{}.dead", arguments.name);
    let listed = session.client.list(&name).unwrap_or_default();
    if let Some(dead) = listed.iter().find(|it| it.name == name && it.ready + it.leased > 0) {
        let letters = counted(dead.ready + dead.leased);
        ringway_command::remark!(
            "{name} stays, with {letters}: `ringway queue rm {name}` removes it"
        );
    }
    Ok(())
}

fn report_removed(session: &Session, name: &str, removed: u64, how: &str) -> Outcome {
    let document = json!({ "queue": name, "messages": removed });
    session.answer(&document, &format!("{} {how} {name}", counted(removed)))
}

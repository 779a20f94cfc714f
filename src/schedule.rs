//! `ringway schedule`: puts messages and starts workflows at the times of a calendar.

use std::ffi::OsString;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::{ArgGroup, Args, Subcommand};
use ringway_client::{
    Client, Code, Error, FullSchedule, QueueId, Schedule, ScheduleAttributes, ScheduleRule,
    WORKFLOW_SUFFIX,
};
use ringway_command::remedy::failure;
use ringway_command::units::{Span, count_within};
use ringway_protocol::limits::DURATION_MS_MAX;
use ringway_protocol::record::{ATTEMPTS, ON_FAILURE, TASK, TIMEOUT};
use ringway_shell::input::payload;
use ringway_shell::message::HeaderText;
use ringway_shell::moment::Moment;
use ringway_shell::{Session, SessionArguments, in_session};
use serde_json::json;

use crate::failure::{Failure, Outcome};
use crate::flow::no_workflow;
use crate::output::print_rows;
use crate::terminal;

const EXAMPLES: &str = "\
Examples:
  ringway schedule set nightly --cron '0 3 * * *' --zone Europe/Berlin --queue reports sales
  ringway schedule set billing --cron @monthly --flow invoices '{}'
  ringway schedule set poll --cron '*/10 * * * * *' --queue feeds      every ten seconds
  ringway schedule set sync --cron @hourly --queue api --task sync --attempts 3 --timeout 5m
  ringway schedule ls                   the next and the last run, and why one was refused
  ringway schedule run nightly          once now, in addition to its times
  ringway schedule pause nightly

A name is unique within its queue; if several queues have it, add --queue or --flow. Times are \
shown in UTC. docs/jobs.md describes missed times and daylight saving.
Exit codes: 0 done; 1 it failed; 2 wrong usage.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct ScheduleArguments {
    #[command(flatten)]
    session: SessionArguments,

    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create a schedule, or replace all of its settings
    Set(SetArguments),
    /// List schedules with their next and last run, and why one was refused
    Ls {
        /// Only schedules with this name
        name: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Run a schedule now, in addition to its times
    Run(Named),
    /// Leave out the times of a schedule
    Pause(Named),
    /// Let a schedule continue with its next time
    Resume(Named),
    /// Delete a schedule; its jobs stay
    #[command(visible_alias = "delete")]
    Rm(Named),
}

#[derive(Args)]
struct Target {
    /// Queue that gets the messages
    #[arg(long, value_name = "QUEUE", conflicts_with = "flow")]
    queue: Option<String>,
    /// Workflow that is started
    #[arg(long, value_name = "WORKFLOW")]
    flow: Option<String>,
}

#[derive(Args)]
struct Named {
    /// Name of the schedule
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
#[command(after_help = EXAMPLES, group(ArgGroup::new("to").args(["queue", "flow"]).required(true)))]
struct SetArguments {
    #[command(flatten)]
    schedule: Named,
    /// Payload of the message, or input of the workflow; `-` for stdin
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    payload: OsString,
    /// Minute, hour, day, month and weekday, optionally after a second; or a word such as @daily
    #[arg(long, value_name = "EXPRESSION")]
    cron: String,
    /// Time zone of the expression, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,
    /// Tenant of the messages
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// 0 to 7; 7 goes first [default: for a task the most used one of its queue, otherwise 0]
    #[arg(long, value_name = "PRIORITY", value_parser = count_within::<u8>(0..=7))]
    priority: Option<u8>,
    /// Task of the jobs; without a payload, it is called without arguments
    #[arg(long, value_name = "TASK")]
    task: Option<String>,
    /// How often a job runs at most
    #[arg(long, value_name = "COUNT", value_parser = count_within::<u32>(1..=u32::MAX.into()))]
    attempts: Option<u32>,
    /// Time limit of one attempt
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(1, DURATION_MS_MAX))]
    timeout: Option<Span>,
    /// Task that is called when a job has failed for good
    #[arg(long, value_name = "TASK")]
    on_failure: Option<String>,
    /// A named value for the consumer; may be given again
    #[arg(long, value_name = "NAME=VALUE")]
    header: Vec<HeaderText>,
    /// Run also if the previous job or instance is not finished
    #[arg(long)]
    overlap: bool,
    /// Leave out times that were missed by over a minute, instead of running once for them
    #[arg(long)]
    skip_missed: bool,
}

/// Carries out one verb.
pub fn run(arguments: ScheduleArguments) -> Outcome {
    let ScheduleArguments { session, verb } = arguments;
    in_session(session, |session| {
        let mut attributes = ScheduleAttributes::default();
        let schedule = match &verb {
            Verb::Ls { name, target } => return list(session, name.as_deref(), target),
            Verb::Set(arguments) => {
                let set = set(session, arguments)?;
                attributes = set.attributes;
                set.schedule
            }
            Verb::Run(named) => named.change(session, Client::run_schedule)?,
            Verb::Pause(named) => named.change(session, Client::pause_schedule)?,
            Verb::Resume(named) => named.change(session, Client::resume_schedule)?,
            Verb::Rm(named) => named.change(session, Client::remove_schedule)?,
        };
        let news = match (&verb, &schedule.last, schedule.next_ms) {
            (Verb::Rm(_), ..) => "is deleted".to_owned(),
            (Verb::Run(_), Some(run), _) => {
                session.print_id(&run.id)?;
                format!("has run as {}", run.id)
            }
            (.., Some(next_ms)) => format!("runs next at {}", moment(next_ms)),
            (.., None) => "is paused".to_owned(),
        };
        let sentence = format!("schedule {} of {} {news}", schedule.rule.name, schedule.queue);
        session.answer(&json!(FullSchedule::new(schedule, attributes)), &sentence)
    })
}

fn set(session: &mut Session, arguments: &SetArguments) -> Result<FullSchedule, Failure> {
    let Named { name, target } = &arguments.schedule;
    let text = match (payload(&arguments.payload)?, &arguments.task) {
        (payload, Some(task)) if payload.is_empty() => Ok(json!({ "task": task }).to_string()),
        (payload, _) => String::from_utf8(payload),
    };
    let rule = ScheduleRule {
        name: name.clone(),
        cron: arguments.cron.clone(),
        zone: arguments.zone.clone(),
        payload_base64: text.as_ref().err().map(|it| BASE64_STANDARD.encode(it.as_bytes())),
        payload: text.ok(),
        tenant: arguments.tenant.clone(),
        overlap: arguments.overlap,
        skip_missed: arguments.skip_missed,
    };
    let queue = target.open(session)?.expect("clap asks for it");
    let namesakes = session.client.all_schedules(Some(name)).map_err(failure)?;
    let schedule = session.client.set_schedule_with(queue, &rule, &arguments.attributes());
    let schedule = schedule.map_err(failure)?;
    for Schedule { queue, .. } in namesakes.iter().filter(|it| it.queue != schedule.queue) {
        let warning = format!(
            "{queue} also has a schedule {name}, which stays; to delete it: \
             ringway schedule rm {name} --queue {queue}"
        );
        ringway_command::remark!("ringway: {}", terminal::line(&warning));
    }
    Ok(schedule)
}

fn list(session: &mut Session, name: Option<&str>, target: &Target) -> Outcome {
    let found = match target.open(session)? {
        Some(queue) => session.client.full_schedules(Some(queue), None),
        None => session.client.full_schedules(None, name).inspect(|_| session.warn_if_incomplete()),
    };
    let mut found = found.map_err(failure)?;
    found.retain(|schedule| name.is_none_or(|name| name == schedule.rule.name));
    if session.json {
        return session.document(&json!(found));
    }
    let found = found.into_iter().map(|it| it.schedule);
    let rows = found.map(|Schedule { queue, rule, next_ms, last, refused, .. }| {
        vec![
            rule.name,
            queue,
            rule.cron,
            rule.zone.unwrap_or_else(|| "UTC".to_owned()),
            next_ms.map_or("paused".to_owned(), moment),
            last.map_or("-".to_owned(), |run| moment(run.at_ms)),
            refused.map_or("-".to_owned(), |it| format!("{}: {}", moment(it.at_ms), it.reason)),
        ]
    });
    let heading = ["schedule", "queue", "cron", "zone", "next run", "last run", "last refusal"];
    print_rows(&heading, heading.len(), rows)
}

fn moment(ms: u64) -> String {
    humantime::format_rfc3339_seconds(Moment::of_ms(ms).0).to_string()
}

impl SetArguments {
    fn attributes(&self) -> ScheduleAttributes {
        let mut attributes = ScheduleAttributes::default();
        attributes.priority = self.priority;
        let named = [
            (TASK, self.task.clone()),
            (ATTEMPTS, self.attempts.map(|attempts| attempts.to_string())),
            (TIMEOUT, self.timeout.map(|Span(it)| it.as_millis().max(1).to_string())),
            (ON_FAILURE, self.on_failure.clone()),
        ];
        let named = named.into_iter().filter_map(|(name, value)| Some((name.into(), value?)));
        let headers = self.header.iter().map(|it| (it.name.clone(), it.value.clone()));
        attributes.headers.extend(headers.chain(named));
        attributes
    }
}

impl Target {
    /// Opens the queue that the flags name, if they do.
    fn open(&self, session: &mut Session) -> Result<Option<QueueId>, Failure> {
        let Some(flow) = &self.flow else {
            return self.queue.as_ref().map(|name| session.open(name)).transpose();
        };
        let flow = flow.strip_suffix(WORKFLOW_SUFFIX).unwrap_or(flow);
        let queue = session.client.open(&format!("{flow}{WORKFLOW_SUFFIX}"));
        queue.map(Some).map_err(no_workflow(flow))
    }
}

impl Named {
    /// Finds the schedule, and sends a request about it.
    fn change(
        &self,
        session: &mut Session,
        request: fn(&Client, QueueId, &str) -> Result<Schedule, Error>,
    ) -> Result<Schedule, Failure> {
        let queue = self.target.open(session)?.map_or_else(|| self.only_queue(session), Ok)?;
        request(&session.client, queue, &self.name).map_err(|error| match error {
            Error::Refused { code: Code::Conflict, sentence } => {
                let remedy = "wait for it, cancel it, or set the schedule with --overlap";
                Failure::failed(sentence, remedy).named("Conflict")
            }
            error => failure(error),
        })
    }

    /// Opens the one queue that has a schedule of this name.
    fn only_queue(&self, session: &mut Session) -> Result<QueueId, Failure> {
        let name = &self.name;
        match &session.client.all_schedules(Some(name)).map_err(failure)?[..] {
            [only] => session.open(&only.queue),
            [] => {
                session.check_complete()?;
                let sentence = format!("no schedule is called {name}");
                Err(Failure::failed(sentence, "see `ringway schedule ls`").named("NoSuchSchedule"))
            }
            several => {
                let queues: Vec<&str> = several.iter().map(|it| it.queue.as_str()).collect();
                let sentence = format!("{} have a schedule {name}", queues.join(" and "));
                Err(Failure::usage(sentence, "name one with --queue or --flow"))
            }
        }
    }
}

//! `ringway job ls`: the jobs of a queue, by state, task and tenant.

use clap::Args;
use ringway_client::{JobList, JobState, LabelledJob};
use ringway_command::remedy::failure;
use ringway_shell::Session;
use ringway_shell::moment::Moment;
use serde_json::json;

use super::document;
use crate::failure::Outcome;
use crate::output::{one_line, print_rows};
use crate::units::count_within;

/// Characters of an error in the table.
const ERROR_CHARACTERS: usize = 80;

#[derive(Args)]
pub struct ListArguments {
    /// Name of the queue
    queue: String,
    /// Only jobs in this state, such as waiting, running, retrying, done or dead
    #[arg(long, value_name = "STATE")]
    state: Option<JobState>,
    /// Only jobs of this task
    #[arg(long, value_name = "NAME")]
    task: Option<String>,
    /// Only jobs of this tenant
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Most jobs to list
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100,
        value_parser = count_within::<u32>(1..=1_000_000))]
    count: u32,
}

pub fn run(session: &mut Session, arguments: &ListArguments) -> Outcome {
    let (queue, count) = (session.open(&arguments.queue)?, arguments.count as usize);
    let (mut wanted, mut jobs) = (JobList::default(), Vec::new());
    wanted.task.clone_from(&arguments.task);
    (wanted.state, wanted.tenant) = (arguments.state, arguments.tenant.clone());
    loop {
        let page = session.client.jobs(queue, &wanted).map_err(failure)?;
        jobs.extend(page.jobs);
        wanted.after = page.next;
        if wanted.after.is_none() || jobs.len() > count {
            break;
        }
    }
    let has_more = jobs.len() > count;
    jobs.truncate(count);
    if session.json {
        let jobs = Vec::from_iter(jobs.iter().map(|job| document(&arguments.queue, job)));
        return session.document(&json!({ "jobs": jobs, "more": has_more }));
    }
    let heading = ["job", "state", "task", "tenant", "attempts", "put or ended", "last error"];
    let notes = jobs.iter().map(note);
    if notes.clone().all(|note| note.is_none()) {
        print_rows(&heading, heading.len(), jobs.iter().map(row))?;
    } else {
        let heading = [&heading[..], &["note"]].concat();
        let noted = |(job, note): (_, Option<String>)| {
            [row(job), vec![note.unwrap_or("-".into())]].concat()
        };
        print_rows(&heading, heading.len(), jobs.iter().zip(notes).map(noted))?;
    }
    if has_more {
        ringway_command::remark!("more jobs follow: raise --count, or use --state and --tenant");
    }
    Ok(())
}

/// Tells the dead letters of one id apart.
fn note(job: &LabelledJob) -> Option<String> {
    let group = job.group.as_ref().map(|group| format!("group {}", one_line(group.as_bytes())));
    let notes = Vec::from_iter(group.into_iter().chain(job.replaced.then(|| "replaced".into())));
    (!notes.is_empty()).then(|| notes.join(", "))
}

fn row(job: &LabelledJob) -> Vec<String> {
    let text = |text: Option<&String>| text.map_or("-".to_owned(), |it| one_line(it.as_bytes()));
    let error = job.errors.last().map(|it| it.error.chars().take(ERROR_CHARACTERS).collect());
    vec![
        text(Some(&job.id)),
        job.state.as_str().to_owned(),
        text(job.task.as_ref()),
        text(job.tenant.as_ref()),
        job.attempts.to_string(),
        Moment::of_ms(job.ended_ms.unwrap_or(job.put_ms)).to_string(),
        text(error.as_ref()),
    ]
}

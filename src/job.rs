//! `ringway job`: lists jobs, and shows, cancels, retries, awaits and deletes one by its id.

mod list;

use clap::{Args, Subcommand};
use ringway_client::{Error, Job, JobState, LabelledJob, QueueId};
use ringway_command::remedy::failure;
use ringway_shell::moment::Moment;
use ringway_shell::{Session, SessionArguments, in_session};
use serde::Serialize;
use serde_json::{Value, json};

use crate::failure::{Failure, Outcome};
use crate::flow::{print_result, result};
use crate::output::{one_line, print_rows};
use crate::terminal;
use crate::units::Span;

const EXAMPLES: &str = "\
Examples:
  ringway queue declare api --track 1d            keeps the outcome of each job for a day
  ringway queue put api '{\"order\": 7}' --id order-7
  ringway job ls api --state dead --tenant acme
  ringway job show api order-7                    state, attempts, errors, progress, result
  ringway job wait api order-7 --timeout 1m       prints the result
  ringway job cancel api order-7
  ringway job retry api order-7                   replays its dead letter

Without --track a queue knows only its unfinished jobs. docs/jobs.md describes the states.
Exit codes: 0 done; 1 it failed, or the job has ended in another way; 2 wrong usage.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct JobArguments {
    #[command(flatten)]
    session: SessionArguments,

    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// List the unfinished jobs of a queue, and then the finished ones, the latest first
    Ls(list::ListArguments),
    #[command(flatten)]
    OfJob(JobVerb),
}

#[derive(Subcommand)]
enum JobVerb {
    /// Show the state of a job, with its attempts, errors, progress and result
    Show(Named),
    /// Wait until a job has ended, and print its result; code 1 unless it is done
    Wait {
        #[command(flatten)]
        job: Named,
        /// Longest time to wait
        #[arg(long, value_name = "DURATION", default_value = "1h")]
        timeout: Span,
        /// Print the result as it is, without a newline after it
        #[arg(long, conflicts_with = "json")]
        raw: bool,
    },
    /// Remove a waiting job, or tell its consumer to stop it; code 1 if it is too late
    Cancel(Named),
    /// Replay the dead letters of a job, or end its delay
    Retry(Named),
    /// Forget a finished job, and delete all dead letters with its id
    #[command(visible_alias = "rm")]
    Delete(Named),
}

#[derive(Args)]
struct Named {
    /// Name of the queue
    queue: String,
    /// Id of the job, as `ringway queue put` has printed it
    #[arg(allow_negative_numbers = true)]
    id: String,
}

/// Carries out one verb.
pub fn run(arguments: JobArguments) -> Outcome {
    let JobArguments { session, verb } = arguments;
    in_session(session, |session| match &verb {
        Verb::Ls(arguments) => list::run(session, arguments),
        Verb::OfJob(verb) => act(session, verb),
    })
}

fn act(session: &mut Session, verb: &JobVerb) -> Outcome {
    let (JobVerb::Show(named)
    | JobVerb::Wait { job: named, .. }
    | JobVerb::Cancel(named)
    | JobVerb::Retry(named)
    | JobVerb::Delete(named)) = verb;
    let (queue, id) = (session.open(&named.queue)?, &named.id);
    let client = &session.client;
    let answer =
        |job: &Job, news: &str| session.answer(&named.document(job), &format!("job {id} {news}"));
    match *verb {
        JobVerb::Show(_) => named.show(session, &client.labelled_job(queue, id).map_err(failure)?),
        JobVerb::Wait { timeout, raw, .. } => named.wait(session, queue, timeout, raw),
        JobVerb::Cancel(_) => {
            let job = client.cancel_job(queue, id).map_err(failure)?;
            match job.state {
                JobState::Cancelled => answer(&job, "is cancelled"),
                JobState::Cancelling => answer(&job, "is cancelling: a consumer still has it"),
                _ => named.fail(session, &job, "Conflict", " already"),
            }
        }
        JobVerb::Retry(_) => {
            let job = client.retry_job(queue, id).map_err(failure)?;
            answer(&job, &format!("is {}", job.state.as_str()))
        }
        JobVerb::Delete(_) => answer(&client.delete_job(queue, id).map_err(failure)?, "is deleted"),
    }
}

/// The sequence is a text, as in all documents of commands.
fn document(queue: &str, job: &impl Serialize) -> Value {
    let mut document = json!(job);
    document["queue"] = queue.into();
    if let Some(sequence) = document["sequence"].as_u64() {
        document["sequence"] = sequence.to_string().into();
    }
    document
}

impl Named {
    fn show(&self, session: &Session, job: &LabelledJob) -> Outcome {
        if session.json {
            return session.document(&self.document(job));
        }
        let moment = |ms| Moment::of_ms(ms).to_string();
        let standing = [
            ("id", Some(job.id.clone())),
            ("state", Some(job.state.as_str().to_owned())),
            ("attempts", Some(job.attempts.to_string())),
            ("task", job.task.as_ref().map(|it| one_line(it.as_bytes()))),
            ("tenant", job.tenant.clone()),
            ("owner", job.owner.clone()),
            ("group", job.group.clone()),
            ("replaced", job.replaced.then(|| "it was cancelled or put anew".to_owned())),
            (
                "other-letters",
                Some(job.other_letters).filter(|it| *it > 0).map(|it| it.to_string()),
            ),
            ("sequence", job.sequence.map(|it| it.to_string())),
            ("put", Some(moment(job.put_ms))),
            ("due", job.due_ms.map(moment)),
            ("ended", job.ended_ms.map(moment)),
        ];
        let errors = job.errors.iter().map(|it| {
            let (at, error) = (moment(it.at_ms), one_line(it.error.as_bytes()));
            ("error", Some(format!("attempt {} at {at}: {error}", it.attempt)))
        });
        let reports = [
            ("progress", job.progress.as_ref().map(|it| one_line(it.as_bytes()))),
            ("result", Some(result(&job.result, &job.result_base64)).filter(|it| !it.is_empty())),
            ("dropped-result-bytes", job.dropped_result_bytes.map(|it| it.to_string())),
        ];
        let rows = standing.into_iter().chain(errors).chain(reports);
        print_rows(&[], 2, rows.filter_map(|(name, value)| Some(vec![name.to_owned(), value?])))
    }

    fn wait(&self, session: &Session, queue: QueueId, timeout: Span, raw: bool) -> Outcome {
        let job = match session.client.wait_for_job(queue, &self.id, timeout.0) {
            Err(Error::NoAnswer { .. }) => session.client.job(queue, &self.id),
            finished => finished,
        };
        let job = job.map_err(failure)?;
        let fail = |code, detail: &str| self.fail(session, &job, code, detail);
        match (job.state, job.errors.last()) {
            (JobState::Done, _) if job.dropped_result_bytes.is_some() => {
                fail("TooLarge", ", but its result had over 64 KiB and was not kept")
            }
            (JobState::Done, _) if session.json => session.document(&self.document(&job)),
            (JobState::Done, _) => print_result(&job.result, &job.result_base64, raw),
            (JobState::Dead | JobState::Removed, Some(last)) => {
                fail("JobFailed", &format!(": {}", last.error))
            }
            (state, _) if state.is_finished() => fail("JobFailed", ""),
            _ => fail("NoAnswer", &format!(" after {timeout}")),
        }
    }

    /// Fails because of the state of a job. The document has both the job and the error.
    fn fail(&self, session: &Session, job: &Job, code: &str, detail: &str) -> Outcome {
        let Self { queue, id } = self;
        let sentence = terminal::line(&format!("job {id} is {}{detail}", job.state.as_str()));
        let remedy = match job.state {
            JobState::Dead => format!("`ringway queue redrive {queue}` runs dead jobs again"),
            JobState::Done if code == "TooLarge" => {
                "let the job store a long result elsewhere".to_owned()
            }
            JobState::Removed => "if it was moved, wait for it in its new queue".to_owned(),
            state if state.is_finished() => "put it again if it should run once more".to_owned(),
            _ => format!("see `ringway job show {queue} {id}`"),
        };
        let failure = Failure::failed(sentence, remedy).named(code);
        if session.json {
            let mut document = self.document(job);
            document["error"] = failure.document()["error"].take();
            session.document(&document)?;
        }
        Err(failure)
    }

    fn document(&self, job: &impl Serialize) -> Value {
        document(&self.queue, job)
    }
}

//! Decides which job a worker's line is about, and explains the lines that end no job.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ringway_client::Retry;
use ringway_client::pool::JobError;

use super::answer::Line;
use super::job::Job;
use super::pool::Pool;
use super::worker::{State, Verdict};

/// How often the log may repeat a hint.
const HINT_EVERY: Duration = Duration::from_secs(30);

const OTHER_FIELDS: &str = "the line above ends no job: an answer is a line with one JSON object \
    that has no other fields than those in docs/workers.md";
const NO_NUMBER: &str = "the line above ends no job: this program has printed such a line \
    before an answer with \"job\", so each answer needs that field";
const OTHER_JOB: &str = "the line above ends no job: it is not about a job that its worker has \
    read and not yet answered";
const SURPLUS: &str = "the line above is a second answer to a job, so each job gets a new process \
    from now on: add the field \"job\" to answers, and log to standard error";
const MIXED: &str = "a line with progress ends no job: write the result in a line of its own";
const EMPTY: &str =
    "the line above ends no job: an answer without a result needs the field \"job\"";

/// What is known about the answers of a program.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Manner {
    /// Nothing speaks against its answers without a number.
    #[default]
    Trusted,
    /// It has no numbers, and has been seen to do harmless work after an answer.
    Lingering,
    /// It has no numbers, and has answered a job twice. So a process gets only one job.
    Repeating,
    /// It has answered with its number a job that a line without one had ended. So such lines are
    /// its log.
    Numbered,
}

/// When each hint was last logged.
#[derive(Default)]
pub struct Hints(HashMap<&'static str, Instant>);

impl Hints {
    fn give(&mut self, hint: &'static str) {
        if self.0.get(hint).is_none_or(|at| at.elapsed() >= HINT_EVERY) {
            self.0.insert(hint, Instant::now());
            log::warn!("{hint}");
        }
    }
}

fn has_field(line: &[u8], names: &[&str]) -> bool {
    let has = |name: String| line.windows(name.len()).any(|part| part == name.as_bytes());
    names.iter().any(|name| has(format!("\"{name}\":")))
}

impl Pool {
    /// Handles a line of a worker's standard output.
    pub fn note_line(&mut self, number: usize, line: &[u8]) {
        let worker = &mut self.workers[number];
        let is_starting = worker.state == State::Starting;
        let is_numbered = worker.manner.get() == Manner::Numbered;
        let mut parsed = Line::parse(line);
        if let Line::Ready(limits) = &mut parsed
            && let Some(limits) = limits.take().filter(|_| is_starting && !worker.is_outdated)
        {
            self.attempts.set_task_limits(limits);
        }
        let hint = match parsed {
            Line::Answer(_, Err(failed)) if is_starting => {
                worker.verdict = Some(Verdict::Fault(failed.error));
                return;
            }
            Line::Ready(_) | Line::Answer(..) if is_starting => {
                self.code.works |= !worker.is_outdated;
                return worker.begin();
            }
            Line::Ready(_) => return,
            Line::Progress(meant, message) => {
                let is_meant = |job: &&Job| meant.is_none_or(|number| number == job.number);
                if let Some(job) = worker.jobs.iter().find(is_meant) {
                    if has_field(line, &["payload", "error"]) {
                        self.hints.give(MIXED);
                    }
                    return self.settler.progress(job, message);
                }
                None
            }
            Line::Answer(None, _) if is_numbered => Some(NO_NUMBER),
            Line::Answer(meant, outcome) => match self.note_answer(number, meant, outcome) {
                Ok(()) => return,
                Err(hint) => Some(hint),
            },
            Line::Broken(why)
                if worker.has_begun() && (!is_numbered || has_field(line, &["job"])) =>
            {
                return worker.condemn(Verdict::Fault(why));
            }
            Line::Log if line.trim_ascii_end() == b"{}" && !is_numbered => Some(EMPTY),
            Line::Broken(_) | Line::Log => {
                has_field(line, &["job", "payload", "result", "error"]).then_some(OTHER_FIELDS)
            }
        };
        self.workers[number].process.iter().for_each(|process| process.log.add_line(line));
        hint.into_iter().for_each(|hint| self.hints.give(hint));
    }

    /// Ends the job that an answer is about. Returns a hint if there is no such job.
    fn note_answer(
        &mut self,
        number: usize,
        meant: Option<u64>,
        outcome: Result<Vec<u8>, JobError>,
    ) -> Result<(), &'static str> {
        let worker = &mut self.workers[number];
        // The signal has caused this error, so the job fails for the reason of the signal.
        if outcome.is_err()
            && let Some((_, verdict)) = worker.warned.take()
        {
            worker.condemn(verdict);
            return Ok(());
        }
        // A log line that looks like an answer has ended the job before its real answer.
        if meant.is_some() && meant == worker.ended_without_number {
            worker.manner.set(Manner::Numbered);
        }
        let job = (meant.is_some() || worker.has_begun()).then(|| worker.answered(meant)).flatten();
        let Some(job) = job else {
            if meant.is_some() || worker.answers == 0 {
                return Err(OTHER_JOB);
            }
            worker.manner.set(Manner::Repeating);
            self.retire(number);
            return Err(SURPLUS);
        };
        self.code.works |= !worker.is_outdated;
        self.crashes = 0;
        let has_failed =
            outcome.as_ref().is_err_and(|error| !error.is_postponed && !error.is_refused);
        worker.figures.done += u64::from(outcome.is_ok());
        worker.figures.errors += u64::from(has_failed && !job.is_cancelled);
        if let Some(session) = &job.session {
            self.sessions.note_turn(session, (number, worker.start), outcome.is_ok());
        }
        if worker.manner.get() == Manner::Repeating {
            self.retire(number);
        }
        match outcome {
            Ok(result) => self.settler.finish(job.claim, Ok(result)),
            Err(error) if job.is_cancelled || !has_failed => self.fail(job, error),
            Err(error) => self.note_error(job, error),
        }
        Ok(())
    }

    fn note_error(&mut self, job: Job, error: JobError) {
        let now = Instant::now();
        // Python workers say whether a signal has reached the job.
        let may_be_signal = self.options.work.is_program() && self.has_just_got_signal(now);
        if error.retry == Retry::BackOff && (error.is_interrupted || may_be_signal) {
            self.interrupted.push((now, job, error));
            return self.settle_interrupted(now);
        }
        self.fail(job, error);
    }
}

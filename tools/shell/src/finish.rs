//! `ringway queue finish`: what became of a job that an earlier take printed.

use std::ffi::OsString;

use clap::{ArgGroup, Args};
use ringway_client::{
    Client, Error, Failed, LeaseId, Outcome as JobOutcome, Range, Settlement, Taken,
};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::units::Span;

use super::input::payload;
use super::settle::{LeaseArguments, report, retry};
use super::{Session, failure};

const EXAMPLES: &str = "\
Examples:
  ringway queue finish jobs 4294967296 0 --done 'receipt 12'
  ringway queue finish jobs 4294967296 0 --done - < small.jpg
  ringway queue finish jobs 4294967296 0 --failed 'no route' --delay 30s
  ringway queue finish jobs 4294967296 0 --failed 'no such user' --traceback - --reject < log
  ringway queue finish jobs 4294967296 0 --progress '40 %'
  ringway queue finish jobs 4294967296 0 --postpone 10m
  ringway queue finish jobs 4294967296 1-9 --not-begun

The server passes the result or the error on to the caller or workflow that waits for it, so the \
permission to take is enough. Code 1 if the lease has ended, or if the server refuses the result: \
then the job is still leased.";

#[derive(Args)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("outcome").required(true))]
pub struct FinishArguments {
    #[command(flatten)]
    messages: LeaseArguments,

    /// The job is done, with this result; `-` for stdin
    #[arg(long, value_name = "RESULT", group = "outcome", num_args = 0..=1,
        default_missing_value = "", allow_negative_numbers = true)]
    done: Option<OsString>,

    /// The job has failed with this error
    #[arg(long, value_name = "ERROR", group = "outcome")]
    failed: Option<OsString>,

    /// The jobs were not begun: they are ready again, and this delivery does not count
    #[arg(long, group = "outcome")]
    not_begun: bool,

    /// The job runs again after this time, and this delivery does not count
    #[arg(long, value_name = "DURATION", group = "outcome", allow_hyphen_values = true,
        value_parser = Span::within(0, u32::MAX.into()))]
    postpone: Option<Span>,

    /// The job continues, and its caller gets this message; `-` for stdin
    #[arg(long, value_name = "MESSAGE", group = "outcome", allow_negative_numbers = true)]
    progress: Option<OsString>,

    /// With --failed: where the error arose; `-` for stdin
    #[arg(long, value_name = "TEXT", conflicts_with_all = NO_FAILURE)]
    traceback: Option<OsString>,

    /// With --failed: how long until the next attempt [default: the queue's back-off, or 1s to 30s]
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        conflicts_with_all = NO_FAILURE, conflicts_with = "reject",
        value_parser = Span::within(0, u32::MAX.into()))]
    delay: Option<Span>,

    /// With --failed: do not try again, but make a dead letter
    #[arg(long, conflicts_with_all = NO_FAILURE)]
    reject: bool,
}

const NO_FAILURE: [&str; 4] = ["done", "not_begun", "postpone", "progress"];

pub fn run(session: &mut Session, arguments: &FinishArguments) -> Outcome {
    let LeaseArguments { name, lease, ranges } = &arguments.messages;
    if !arguments.not_begun && !matches!(ranges.0[..], [Range { count: 1, .. }]) {
        return Err(Failure::usage("this outcome is that of one message", "name one index"));
    }
    if let Some(Span(delay)) = arguments.postpone {
        let lease = (session.open(name)?, LeaseId(*lease));
        let settlement = session.client.postpone_lease(lease, ranges.0[0].first, delay);
        return report(
            session,
            settlement.or_else(Error::allow_late).map_err(failure)?,
            "postponed",
        );
    }
    let given = [&arguments.done, &arguments.progress, &arguments.traceback];
    let bytes = given.into_iter().flatten().next().map(|given| payload(given)).transpose()?;
    let bytes = bytes.unwrap_or_default();
    let error = arguments.failed.as_ref().map(|error| error.to_string_lossy());
    let traceback = String::from_utf8_lossy(&bytes);
    let (outcome, done) = match &error {
        Some(error) => {
            let retry = retry(arguments.delay, arguments.reject);
            let failed = Failed { error, traceback: &traceback, retry, ..Failed::default() };
            (JobOutcome::Failed(failed), "reported as failed")
        }
        None if arguments.not_begun => (JobOutcome::NotBegun, "given back"),
        None if arguments.done.is_some() => (JobOutcome::Done(&bytes), "done"),
        None => (JobOutcome::Progress(&bytes), "in progress"),
    };
    let lease = (session.open(name)?, LeaseId(*lease));
    let mut sum = Settlement { settled: 0, stale: 0, unknown: 0 };
    for &range in &ranges.0 {
        let settlement = session.client.finish_lease(lease, range, &outcome);
        let settlement = settlement.or_else(Error::allow_late).map_err(failure)?;
        sum.settled += settlement.settled;
        sum.stale += settlement.stale;
        sum.unknown += settlement.unknown;
    }
    report(session, sum, done)
}

/// Returns the messages of a delivery from `first` on, which the command has not handed over, so
/// that they use up no delivery. Returns how many went back.
pub fn give_back(client: &Client, taken: &Taken, first: u32) -> u32 {
    let range = Range { first, count: taken.count() - first };
    if range.count == 0 {
        return 0;
    }
    let settlement = client.finish(taken, range, &JobOutcome::NotBegun).or_else(Error::allow_late);
    settlement.map(|settlement| settlement.settled).unwrap_or_else(|error| {
        let error = ringway_command::terminal::line(&error.to_string());
        ringway_command::remark!(
            "messages that were not handed over return when their lease ends: {error}"
        );
        0
    })
}

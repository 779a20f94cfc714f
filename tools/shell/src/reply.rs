//! `ringway queue reply`: answers requests and steps of workflows, from scripts.

use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use ringway_client::{
    Client, Code, Error, Failed, Outcome as JobOutcome, REPLY_TO, Retry, Settlement, TakeOptions,
    Taken,
};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::terminal;
use ringway_command::units::{Span, count};
use ringway_protocol::options::WAIT_MS_MAX;
use serde_json::json;

use super::finish::give_back;
use super::relay::Relay;
use super::take::payloads;
use super::{Session, counted, failure};

/// The pause before an answer is sent again that the server refuses for the moment.
const PAUSE: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Examples:
  ringway queue reply prices 12.50                      answers the next request so
  ringway queue reply prices --exec ./price.sh --count 100
  ringway queue reply thumbnails --raw --exec 'convert - -resize 100 -' --wait 1m

With --exec the request is the command's stdin and its stdout is the answer. A command that fails \
answers nothing: its request is tried again after a pause, and its caller gets the error of the \
last attempt. A message that is no request goes to the dead letters, from where \
`ringway queue redrive` brings it back. Code 1 if a request was not answered.";

#[derive(Args)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("how").required(true))]
pub struct ReplyArguments {
    /// Name of the queue
    name: String,

    /// The answer
    #[arg(group = "how", allow_negative_numbers = true)]
    answer: Option<OsString>,

    /// Command of the shell that makes the answer
    #[arg(long, value_name = "COMMAND", group = "how")]
    exec: Option<OsString>,

    /// With --exec: the answer is all that the command prints, a newline at the end included
    #[arg(long, requires = "exec")]
    raw: bool,

    /// End after so many requests
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = count::<u64>)]
    count: u64,

    /// End when no request came for so long; at most the queue's --wait-max
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true, default_value = "30s",
        value_parser = Span::within(0, WAIT_MS_MAX.into()))]
    wait: Span,
}

pub fn run(session: &mut Session, arguments: &ReplyArguments) -> Outcome {
    let queue = session.open(&arguments.name)?;
    let options = TakeOptions { wait: arguments.wait.0, ..TakeOptions::default() };
    let (mut answered, mut failed) = (0_u64, 0_u64);
    while answered + failed < arguments.count {
        let taken = session.client.take(queue, &options).map_err(failure)?;
        if taken.is_empty() {
            break;
        }
        match answer(&session.client, &taken, arguments)? {
            true => answered += 1,
            false => failed += 1,
        }
    }
    let document = json!({ "queue": arguments.name, "answered": answered, "failed": failed });
    session.answer(&document, &format!("{} answered", counted(answered)))?;
    if failed > 0 || answered == 0 {
        return Err(Failure::said());
    }
    Ok(())
}

/// Answers the one request of a delivery; returns whether the server has accepted an answer.
fn answer(client: &Client, taken: &Taken, arguments: &ReplyArguments) -> Result<bool, Failure> {
    let Some(message) = taken.message(0) else { return Ok(false) };
    let fail = |error: &str, retry| {
        let failed = JobOutcome::Failed(Failed { error, retry, ..Failed::default() });
        let next = match retry {
            _ if !is_in_time(finish(client, taken, &failed).map_err(failure)?) => LATE,
            Retry::Never => "it goes to the dead letters",
            _ => "the request goes back",
        };
        ringway_command::remark!("{}; {next}", terminal::line(error));
        Ok(false)
    };
    if message.header(REPLY_TO).is_none() {
        let sequence = message.sequence;
        let error = format!("message {sequence} is no request: it has no header {REPLY_TO}");
        return fail(&error, Retry::Never);
    }
    let made = match (&arguments.answer, &arguments.exec) {
        (Some(answer), _) => Ok(Ok(answer.as_bytes().to_vec())),
        (None, Some(command)) => payloads(client, taken)
            .map_err(failure)
            .and_then(|input| make(command, &input[0], arguments.raw)),
        (None, None) => unreachable!("clap asks for one of them"),
    };
    let answer = match made.inspect_err(|_| _ = give_back(client, taken, 0))? {
        Ok(answer) => answer,
        Err(error) => return fail(&error, Retry::BackOff),
    };
    match finish(client, taken, &JobOutcome::Done(&answer)) {
        Ok(settlement) if is_in_time(settlement) => Ok(true),
        Ok(_) => {
            ringway_command::remark!(
                "the answer to message {} was not accepted; {LATE}",
                message.sequence
            );
            Ok(false)
        }
        Err(error) if is_permanent(&error) => {
            fail(&format!("the answer cannot be stored: {error}"), Retry::Never)
        }
        Err(error) => Err(failure(error)),
    }
}

const LATE: &str = "its lease had ended: see `ringway queue alter --lease`";

fn is_in_time(settlement: Settlement) -> bool {
    settlement.stale + settlement.unknown == 0
}

fn is_permanent(error: &Error) -> bool {
    matches!(error.code(), Some(Code::TooLarge | Code::Forbidden | Code::Conflict))
}

/// Reports an outcome. A refusal for the moment is tried again for as long as a lease lasts.
fn finish(client: &Client, taken: &Taken, outcome: &JobOutcome<'_>) -> Result<Settlement, Error> {
    use Code::{Overloaded, Paused, QueueFull, QuotaExceeded, ResourceExhausted};
    let deadline = Instant::now() + Duration::from_millis(taken.lease_ms.into());
    loop {
        match client.finish(taken, taken.all(), outcome) {
            Err(Error::Refused {
                code: Paused | QueueFull | QuotaExceeded | Overloaded | ResourceExhausted,
                ..
            }) if Instant::now() < deadline => thread::sleep(PAUSE),
            finished => return finished.or_else(Error::allow_late),
        }
    }
}

/// Runs a command with `input`. Returns what it prints, or how it has failed; the outer error means
/// that it has not begun.
fn make(command: &OsStr, input: &[u8], raw: bool) -> Result<Result<Vec<u8>, String>, Failure> {
    let (relay, stderr) = Relay::begin().map_err(|error| {
        Failure::failed(format!("cannot copy the command's stderr: {error}"), "raise the limits")
    })?;
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(command).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr);
    let command = command.display();
    let mut child = shell.spawn().map_err(|error| {
        Failure::failed(format!("cannot run '{command}': {error}"), "check that `sh` is in PATH")
    })?;
    let mut stdin = child.stdin.take().expect("it was piped above");
    let input = input.to_owned();
    // A command that reads nothing closes its stdin, which is no failure.
    let writer = thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output();
    relay.flush();
    writer.join().expect("writing does not panic");
    // The caller gets the error, and must not see the command: it may contain secrets.
    let mut answer = match output {
        Ok(output) if output.status.success() => output.stdout,
        Ok(output) => return Ok(Err(format!("the command ended with {}", output.status))),
        Err(error) => return Ok(Err(format!("the command's output cannot be read: {error}"))),
    };
    if !raw && answer.last() == Some(&b'\n') {
        answer.pop();
    }
    Ok(Ok(answer))
}

//! `ringway queue request`: a question and its answer, from scripts.

use clap::Args;
use ringway_client::Error;
use ringway_command::failure::{Failure, Outcome};
use ringway_command::output::print;
use ringway_command::terminal;
use ringway_command::units::Span;
use serde_json::json;

use super::input::{InputArguments, Sink};
use super::message::MessageArguments;
use super::take::lines;
use super::{Session, document, failure};

const REQUEST_EXAMPLES: &str = "\
Examples:
  ringway queue request prices 'what is 7 worth?'
  ringway queue request prices 7 --deadline 500ms
  ringway queue request thumbnails - --raw < photo.jpg > small.jpg

Puts a message with the headers ringway-reply-to and ringway-correlation and prints the answer. \
Code 1 and the error on stderr if the job has failed for good. Code 1 as well if no answer came \
before the deadline; a request that was not taken by then has expired.";

#[derive(Args)]
#[command(after_help = REQUEST_EXAMPLES)]
pub struct RequestArguments {
    /// Name of the queue
    name: String,

    #[command(flatten)]
    input: InputArguments,

    /// How long to wait for the answer
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true, default_value = "5s")]
    deadline: Span,

    #[command(flatten)]
    message: MessageArguments,
}

/// The one message of a request.
struct Only(Option<Vec<u8>>);

impl Sink for Only {
    fn add(&mut self, payload: &[u8]) -> Outcome {
        match self.0.replace(payload.to_owned()) {
            None => Ok(()),
            Some(_) => Err(Failure::usage("a request is one message", "send another for the next")),
        }
    }
}

pub fn run(session: &mut Session, arguments: &RequestArguments) -> Outcome {
    let RequestArguments { name, input, deadline, message } = arguments;
    let mut only = Only(None);
    input.read(&mut only)?;
    let Some(payload) = only.0 else {
        return Err(Failure::usage("there is no message to send", "put a line into stdin"));
    };
    let queue = session.open(name)?;
    let answer = session.client.request_message(queue, message.message(&payload), deadline.0);
    let answer = match answer {
        Err(Error::NoAnswer { .. }) => {
            let sentence = format!("no answer from {name} within {deadline}");
            let remedy = "start a consumer that replies, or give --deadline more time";
            return Err(Failure::failed(sentence, remedy).named("NoAnswer"));
        }
        Err(Error::JobFailed { error }) => {
            let sentence = format!("the job has failed: {}", terminal::line(&error));
            let remedy =
                format!("if a worker has failed, see `ringway queue browse {name}.dead --json`");
            return Err(Failure::failed(sentence, remedy).named("JobFailed"));
        }
        answer => answer.map_err(failure)?,
    };
    if session.json {
        let mut entry = json!({});
        document::record(&mut entry, &answer.message().record, answer.payload());
        return session.document(&entry);
    }
    print(&lines([answer.payload()].into_iter(), input.raw))
}

//! Outcomes of commands, which are compared between the store and the model, and with the text of
//! the cases.

use std::fmt::{self, Display, Formatter};

use super::words::sequence_text;

/// What happened to a message of a put.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PutStatus {
    Stored,
    Duplicate,
    Scheduled,
}

/// Messages of a put with consecutive sequences and the same status.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PutRun {
    pub first: u64,
    pub count: u64,
    pub status: PutStatus,
}

/// A message that was delivered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivered {
    pub sequence: u64,
    pub deliveries: u32,
    pub text: String,
    /// Whether it is the last one of its run. The model does not know runs.
    pub ends_run: bool,
}

/// The messages that a take or a subscription got.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Delivery {
    /// The number of the lease, counted from 1. `None` if the messages were acknowledged at once.
    pub lease: Option<usize>,
    pub messages: Vec<Delivered>,
    /// Messages of the group that were dropped since its last delivery.
    pub dropped: u64,
}

/// The outcome of one command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The text of any other outcome.
    Text(String),
    /// The name of the error code that refuses the command.
    Refused(String),
    Put(Vec<PutRun>),
    /// A put that waits for room.
    Held,
    /// The messages of a take, possibly none.
    Delivery(Delivery),
    /// Answers to waiting requests: the name of the client, the number of the request, and the
    /// outcome. Waiting takes, subscriptions and held puts are numbered together from 0.
    Answers(Vec<(String, usize, Outcome)>),
    /// The model cannot decide the outcome.
    Undecided,
}

impl Outcome {
    pub fn text(text: impl ToString) -> Self {
        Outcome::Text(text.to_string())
    }

    pub fn ok() -> Self {
        Outcome::text("ok")
    }

    pub fn refused(code: &str) -> Self {
        Outcome::Refused(code.into())
    }

    /// The outcome without the ends of runs, which the model does not know.
    pub fn without_runs(&self) -> Outcome {
        let mut outcome = self.clone();
        let clear = |outcome: &mut Outcome| {
            if let Outcome::Delivery(delivery) = outcome {
                delivery.messages.iter_mut().for_each(|message| message.ends_run = false);
            }
        };
        match &mut outcome {
            Outcome::Answers(answers) => answers.iter_mut().for_each(|(.., o)| clear(o)),
            outcome => clear(outcome),
        }
        outcome
    }

    /// Returns true if `expected`, the text in a case, describes this outcome. In the text, `?`
    /// stands for any word. `|`, the end of a run, is compared only if the text contains one and
    /// `knows_runs` is set.
    pub fn matches(&self, expected: &str, knows_runs: bool) -> bool {
        if *self == Outcome::Undecided {
            return true;
        }
        let text = self.to_string();
        let runs = knows_runs && expected.contains('|');
        let words = |text: &str| -> Vec<String> {
            let words = text.split_whitespace().filter(|word| runs || *word != "|");
            words.map(String::from).collect()
        };
        let (expected, found) = (words(expected), words(&text));
        let same = |(expected, found): (&String, &String)| {
            expected == found || expected == "?" || found == "?"
        };
        expected.len() == found.len() && expected.iter().zip(&found).all(same)
    }
}

impl Display for PutRun {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let status = match self.status {
            PutStatus::Stored => "",
            PutStatus::Duplicate => "duplicate ",
            PutStatus::Scheduled => "",
        };
        write!(f, "{status}{}", sequence_text(self.first))?;
        if self.count > 1 { write!(f, "+{}", self.count) } else { Ok(()) }
    }
}

impl Display for Delivery {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if let Some(lease) = self.lease {
            write!(f, "lease {lease}: ")?;
        } else if self.messages.is_empty() {
            return write!(f, "nothing");
        }
        for (at, message) in self.messages.iter().enumerate() {
            let space = if at > 0 { " " } else { "" };
            write!(f, "{space}{}", message.text)?;
            if message.deliveries != 1 {
                write!(f, "#{}", message.deliveries)?;
            }
            if message.ends_run && at + 1 < self.messages.len() {
                write!(f, " |")?;
            }
        }
        if self.dropped > 0 { write!(f, " ({} dropped)", self.dropped) } else { Ok(()) }
    }
}

impl Display for Outcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Text(text) | Outcome::Refused(text) => write!(f, "{text}"),
            // If all messages of a put are stored in one range, the text names only the first
            // sequence.
            Outcome::Put(runs) => match &runs[..] {
                [PutRun { first, status: PutStatus::Stored, .. }] => {
                    write!(f, "{}", sequence_text(*first))
                }
                runs => {
                    let runs: Vec<_> = runs.iter().map(PutRun::to_string).collect();
                    write!(f, "{}", runs.join(", "))
                }
            },
            Outcome::Held => write!(f, "held"),
            Outcome::Delivery(delivery) => write!(f, "{delivery}"),
            Outcome::Answers(answers) if answers.is_empty() => write!(f, "none"),
            Outcome::Answers(answers) => {
                let answer = |(client, _, outcome): &(String, usize, Outcome)| {
                    format!("{client}: {outcome}")
                };
                let answers: Vec<_> = answers.iter().map(answer).collect();
                write!(f, "{}", answers.join("; "))
            }
            Outcome::Undecided => write!(f, "not decided by the model"),
        }
    }
}

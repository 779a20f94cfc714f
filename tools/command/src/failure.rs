//! The message and the exit code of a command that fails.

use std::fmt::Display;
use std::process::ExitCode;

use serde_json::{Value, json};

use crate::{terminal, values};

/// Why a command ended without its result: a sentence, what to do about it, and the exit code.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    code: u8,
    text: String,
    /// What scripts call it.
    name: String,
    /// Whether stderr needs no further line.
    is_said: bool,
}

/// What every command returns.
pub type Outcome = Result<(), Failure>;

impl Failure {
    /// The operation failed, or a check found something: exit code 1.
    pub fn failed(sentence: impl Display, remedy: impl Display) -> Self {
        Self::new(1, sentence, remedy)
    }

    /// The command line, the environment or the configuration file is wrong: exit code 2.
    pub fn usage(sentence: impl Display, remedy: impl Display) -> Self {
        let sentence = sentence.to_string();
        // The sentence quotes a value that looks right.
        match values::lookalike(&sentence).filter(|name| !sentence.contains(name)) {
            Some(name) => Self::new(2, format!("{sentence} (the text has {name})"), remedy),
            None => Self::new(2, sentence, remedy),
        }
    }

    /// This host cannot run the server: exit code 78, as in sysexits' `EX_CONFIG`.
    pub fn unable(sentence: impl Display, remedy: impl Display) -> Self {
        Self::new(78, sentence, remedy)
    }

    /// There is no answer yet: exit code 3.
    pub fn undecided(sentence: impl Display, remedy: impl Display) -> Self {
        Self::new(3, sentence, remedy)
    }

    /// Exit code 1 after the command has already said what there is to say.
    pub fn said() -> Self {
        Self {
            is_said: true,
            ..Self::failed("the command has not done all of its work", "see stderr")
        }
    }

    /// Gives it another exit code.
    pub fn with_code(self, code: u8) -> Self {
        Self { code, ..self }
    }

    fn new(code: u8, sentence: impl Display, remedy: impl Display) -> Self {
        let name = if code == 2 { "Usage" } else { "Failed" };
        Self { code, text: format!("{sentence}; {remedy}"), name: name.to_owned(), is_said: false }
    }

    /// The same with exit code 1, after which a supervisor starts the program again.
    pub fn passing(self) -> Self {
        Self { code: 1, name: "Failed".to_owned(), ..self }
    }

    /// The same under a name of its own, such as that of the server's code.
    pub fn named(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Begins the sentence with the part of the work that was done before the failure.
    pub fn after(self, done: impl Display) -> Self {
        Self { text: format!("{done}: {}", self.text), ..self }
    }

    /// Returns true if the command line, the environment or a file is wrong.
    pub fn is_usage(&self) -> bool {
        self.code == 2
    }

    /// The failure for a script: its name and the line that is on stderr.
    pub fn document(&self) -> Value {
        json!({ "error": { "code": self.name, "sentence": self.text } })
    }

    /// Prints the one line on stderr and gives the code for `main` to return.
    pub fn report(&self) -> ExitCode {
        if !self.is_said {
            crate::remark!("ringway: {}", terminal::lines(&self.text));
        }
        ExitCode::from(self.code)
    }
}

impl Display for Failure {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.text)
    }
}

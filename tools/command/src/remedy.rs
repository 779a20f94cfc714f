//! Tells the user of a command what to do about an error of the client.

use std::io;

use ringway_client::{Code, Error};

use crate::failure::Failure;

/// An error of the client as a sentence with a remedy.
pub fn failure(error: Error) -> Failure {
    let name = match (error.code(), &error) {
        (Some(code), _) => format!("{code:?}"),
        (_, Error::Connect { .. }) => "NotConnected".to_owned(),
        (_, error) if error.fate_unknown() => "FateUnknown".to_owned(),
        _ => "Failed".to_owned(),
    };
    let remedy = match &error {
        Error::Connect { source, .. } if source.kind() == io::ErrorKind::InvalidData => {
            "see docs/security.md for --tls, --ca, --cert and --key"
        }
        Error::Connect { source, .. } if source.kind() == io::ErrorKind::Other => {
            "see docs/cluster.md"
        }
        Error::Connect { .. } => "start `ringway serve`, or name its address with --address",
        Error::NoGreeting { .. } => {
            "if its log says that it is restoring its queues, raise --connect-timeout"
        }
        Error::Refused { sentence, code } | Error::Goodbye { sentence, code } => {
            return refusal(*code, sentence).named(name);
        }
        Error::Invalid(rejection) => {
            let sentence = as_flags(rejection.sentence);
            return Failure::usage(sentence, rejection.code.remedy()).named(name);
        }
        Error::Protocol(_) => "name the address of a Ringway server with --address",
        error if error.fate_unknown() => "look with `ringway queue stat` before trying again",
        _ => "try again",
    };
    Failure::failed(&error, remedy).named(name)
}

/// What the server refused: as wrong usage where another value would have done.
pub fn refusal(code: Code, sentence: &str) -> Failure {
    match code {
        Code::InvalidOption | Code::InvalidName => {
            Failure::usage(as_flags(sentence), code.remedy())
        }
        code => Failure::failed(sentence, code.remedy()),
    }
}

/// Options of the protocol by the flags that set them: `lease_ms` is `--lease`.
pub fn as_flags(sentence: &str) -> String {
    let word = |word: &str| {
        let end = word.find(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
        let (option, rest) = word.split_at(end.unwrap_or(word.len()));
        if !option.contains('_') {
            return word.to_owned();
        }
        format!("--{}{rest}", option.trim_end_matches("_ms").replace('_', "-"))
    };
    sentence.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::as_flags;

    #[test]
    fn options_are_called_as_their_flags() {
        let sentence = "dedup_max needs a dedup_ms, bytes_max (none) does not";
        let flags = "--dedup-max needs a --dedup, --bytes-max (none) does not";
        assert_eq!(as_flags(sentence), flags);
    }
}

//! Plain English as a rule: standard terms in identifiers, and comments that name things.

use super::source::File;
use super::{complain, words};

/// Replaced terms with the standard ones. An identifier must not have one among its words.
const REPLACED: &[(&str, &str)] = &[
    ("door", "gateway"),
    ("doorkeeper", "acceptor"),
    ("hall", "executor"),
    ("lobby", "executor"),
    ("errand", "operation"),
    ("bury", "dead_letter"),
    ("buried", "dead_lettered"),
    ("burial", "dead_letter"),
    ("limbo", "pending_free"),
    ("sieve", "filter"),
    ("fate", "placement"),
    ("basket", "selection"),
    ("desk", "scratch"),
];

/// Replaced terms that have an ordinary meaning as well, such as the line of a text file. The path
/// of a message must not have them as a whole identifier, or at the start of a type's name.
const REPLACED_IN_QUEUES: &[(&str, &str)] = &[
    ("mail", "replies"),
    ("band", "priority"),
    ("line", "cursor"),
    ("letter", "dead_letter"),
    ("calendar", "timer_queue"),
];

/// Names that programs of users contain.
const PUBLIC: &[&str] = &["fate_unknown"];

/// Words that leave open which thing is meant.
const VAGUE: &[&str] = &["nobody", "somebody"];

/// Finds vague words in comments and documents, and replaced terms in Rust.
pub fn language(file: &File) -> Vec<String> {
    let text = if file.is_rust() { file.comments() } else { file.text.clone() };
    let is_vague = |word: &str| VAGUE.iter().any(|vague| word.eq_ignore_ascii_case(vague));
    let sentence = "does not name the thing that it is about".to_owned();
    let mut found = complain(file, &text, |line| words(line.trim()).any(is_vague), sentence);
    if file.is_rust() {
        found.extend(replaced_terms(file));
    }
    found
}

fn replaced_terms(file: &File) -> Vec<String> {
    let is_queue = file.is_on_the_path();
    let (code, mut found, mut seen) = (file.code(), Vec::new(), std::collections::HashSet::new());
    for (at, line) in code.lines().enumerate() {
        found.extend(
            words(line.trim()).filter(|name| !name.is_empty() && seen.insert(*name)).filter_map(
                |name| {
                    let standard = standard_term(name, is_queue)?;
                    Some(format!(
                        "{}: '{name}' is called '{standard}' now (line {})",
                        file.path,
                        at + 1
                    ))
                },
            ),
        );
    }
    found
}

/// The standard term for an identifier with a replaced one.
fn standard_term(name: &str, is_queue: bool) -> Option<&'static str> {
    let words = words_of(name);
    let is_type = name.starts_with(char::is_uppercase) && name.contains(char::is_lowercase);
    let first = if is_type || words.len() == 1 { &words[..words.len().min(1)] } else { &[] };
    let find = |terms: &[(&str, &'static str)], words: &[String]| {
        let has =
            |term: &str| words.iter().any(|word| word.strip_suffix('s').unwrap_or(word) == term);
        terms.iter().find(|(term, _)| has(term)).map(|(_, standard)| *standard)
    };
    let anywhere = if PUBLIC.contains(&name) { None } else { find(REPLACED, &words) };
    anywhere.or_else(|| find(REPLACED_IN_QUEUES, first).filter(|_| is_queue))
}

/// The words of an identifier in lower case: two of `timer_queue`, `TIMER_QUEUE` and `TimerQueue`.
fn words_of(name: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut before = '_';
    for letter in name.chars() {
        if letter == '_' || (letter.is_uppercase() && before.is_lowercase()) {
            words.push(String::new());
        }
        let word = words.last_mut().expect("there is always a last word");
        word.extend(letter.to_lowercase().filter(|letter| *letter != '_'));
        before = letter;
    }
    words.retain(|word| !word.is_empty());
    words
}

#[test]
fn replaced_terms_are_found_and_ordinary_words_are_not() {
    let found = |path, text| replaced_terms(&File::new(path, text)).len();
    for replaced in ["open_door", "DoorPorts", "ERRANDS_MAX", "fates"] {
        assert_eq!(found("src/a.rs", replaced), 1, "{replaced}");
    }
    for ordinary in ["doorbell", "error.fate_unknown()", "// a door", "line", "'s' \"desk\""] {
        assert_eq!(found("src/a.rs", ordinary), 0, "{ordinary}");
    }
    for replaced in ["line", "Lines", "BandState", "letter"] {
        assert_eq!(found("shards/src/path/a.rs", replaced), 1, "{replaced}");
    }
    for ordinary in ["CACHE_LINE_BYTES", "dead_letter", "DeadLetter", "visit_all", "LINE_BYTES"] {
        assert_eq!(found("shards/src/path/a.rs", ordinary), 0, "{ordinary}");
    }
}

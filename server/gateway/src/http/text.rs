//! Text as programs write it: bodies in UTF-8 or UTF-16, with or without a byte-order mark, and
//! parts of URLs with escapes.

use super::problem::Problem;
use encoding_rs::{UTF_8, UTF_16BE, UTF_16LE};
use percent_encoding::percent_decode_str;
use std::borrow::Cow;

/// Reads a part of a URL without its escapes.
pub fn unescape(part: &str) -> Cow<'_, str> {
    percent_decode_str(part).decode_utf8_lossy()
}

/// The pairs of a query.
pub fn pairs(query: &str) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    query.trim().split('&').filter(|part| !part.is_empty()).map(|part| {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        (unescape(name), unescape(value))
    })
}

/// The line on which a byte stands, counted from 1.
pub fn line_of(text: &[u8], at: usize) -> usize {
    let before = &text[..at.min(text.len())];
    1 + before.iter().filter(|byte| **byte == b'\n').count()
}

/// Reads a body as text. JSON begins with a character of ASCII, so UTF-16 needs no mark.
pub fn decode(body: &[u8]) -> Result<Cow<'_, str>, Problem> {
    let unmarked = match body {
        [1..=127, 0, ..] => UTF_16LE,
        [0, 1..=127, ..] => UTF_16BE,
        _ => UTF_8,
    };
    match unmarked.decode(body) {
        (text, _, false) => Ok(text),
        (text, encoding, true) => {
            let at = text.find(char::REPLACEMENT_CHARACTER).unwrap_or_default();
            let (line, name) = (line_of(text.as_bytes(), at), encoding.name());
            let sentence = format!("line {line} of the body is not {name}: save the text as UTF-8");
            Err(Problem::wrong(sentence))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_unicode_is_the_same_text() {
        let text = "{\"a\": \"ü€😀\"}\r\n";
        let units = || text.encode_utf16();
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        for (mark, bytes) in [
            (&b""[..], text.as_bytes()),
            (b"\xef\xbb\xbf", text.as_bytes()),
            (b"", &little),
            (b"\xff\xfe", &little),
            (b"", &big),
            (b"\xfe\xff", &big),
        ] {
            let body = [mark, bytes].concat();
            assert_eq!(decode(&body).ok().as_deref(), Some(text), "{mark:x?}");
        }
        assert_eq!(decode(b"").ok().as_deref(), Some(""));
    }

    #[test]
    fn other_encodings_are_refused_with_their_line() {
        for (body, words) in [
            (&b"{\n\"a\": \"\xfc\"}"[..], "line 2 of the body is not UTF-8"),
            (b"\xff\xfe{\0}", "not UTF-16"),
            (b"\xff\xfe\0\xd8", "not UTF-16"),
        ] {
            let problem = decode(body).expect_err("it is no text");
            let line = String::from_utf8(problem.line()).expect("JSON");
            assert!(line.contains(words) && line.contains("save the text as UTF-8"), "{line}");
        }
    }
}

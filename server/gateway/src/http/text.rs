//! Text as programs write it: bodies in UTF-8 or UTF-16, with or without a byte-order mark, and
//! parts of URLs with escapes.

use super::problem::Problem;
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

/// Reads a body as text. JSON begins with a character of ASCII, by which UTF-16 is recognised.
pub fn decode(body: &[u8]) -> Result<Cow<'_, str>, Problem> {
    let (unit, bytes): (fn([u8; 2]) -> u16, _) = match body {
        [0xef, 0xbb, 0xbf, rest @ ..] => return utf8(rest),
        [0xff, 0xfe, rest @ ..] => (u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => (u16::from_be_bytes, rest),
        [1..=127, 0, ..] => (u16::from_le_bytes, body),
        [0, 1..=127, ..] => (u16::from_be_bytes, body),
        _ => return utf8(body),
    };
    let (units, []) = bytes.as_chunks::<2>() else { return Err(unreadable("UTF-16", 1)) };
    let units: Vec<u16> = units.iter().map(|bytes| unit(*bytes)).collect();
    let text = String::from_utf16(&units).map_err(|_| unreadable("UTF-16", 1))?;
    Ok(Cow::Owned(text))
}

fn utf8(bytes: &[u8]) -> Result<Cow<'_, str>, Problem> {
    let wrong = |why: std::str::Utf8Error| unreadable("UTF-8", line_of(bytes, why.valid_up_to()));
    std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(wrong)
}

fn unreadable(encoding: &str, line: usize) -> Problem {
    Problem::wrong(format!("line {line} of the body is not {encoding}: save the text as UTF-8"))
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

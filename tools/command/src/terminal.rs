//! Makes text from clients and servers safe to show. A control character can rewrite the screen or
//! fill the clipboard, and a bidirectional control can reorder a line, so both are escaped.

use std::fmt::{Display, Write as _};
use std::io::{self, Write};

fn is_control(character: char) -> bool {
    let is_direction = matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    character.is_control() || is_direction || matches!(character, '\u{2028}' | '\u{2029}')
}

fn escape(text: &str, kept: &[char], shown: &mut String) {
    for character in text.chars() {
        match is_control(character) && !kept.contains(&character) {
            true => shown.extend(character.escape_default()),
            false => shown.push(character),
        }
    }
}

/// Text on one line.
pub fn line(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    escape(text, &[], &mut shown);
    shown
}

/// Text that keeps its lines and tabs.
pub fn lines(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    escape(&text.replace("\r\n", "\n"), &['\n', '\t'], &mut shown);
    shown
}

/// The same JSON, with escapes also for the controls that JSON allows in strings.
pub fn json(document: impl Display) -> String {
    let document = document.to_string();
    let mut shown = String::with_capacity(document.len());
    for character in document.chars() {
        match character > ' ' && is_control(character) {
            true => write!(shown, "\\u{:04x}", u32::from(character)).expect("a string has room"),
            false => shown.push(character),
        }
    }
    shown
}

/// Writes bytes as [`lines`] shows them, and `\xff` for those that are no text. A character may be
/// split between two writes.
#[derive(Debug)]
pub struct Escaped<W: Write> {
    output: W,
    /// The end of the last write, if the next one decides what it is.
    undecided: Vec<u8>,
}

impl<W: Write> Escaped<W> {
    /// Escapes all that is written to `output`.
    pub fn new(output: W) -> Self {
        Self { output, undecided: Vec::new() }
    }

    fn show(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut shown = String::new();
        for chunk in bytes.utf8_chunks() {
            shown += &lines(chunk.valid());
            shown.extend(chunk.invalid().escape_ascii().map(char::from));
        }
        self.output.write_all(shown.as_bytes())
    }
}

impl<W: Write> Write for Escaped<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut all = std::mem::take(&mut self.undecided);
        all.extend_from_slice(bytes);
        let invalid = all.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
        self.undecided = all.split_off(all.len() - invalid - usize::from(all.ends_with(b"\r")));
        self.show(&all).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let rest = std::mem::take(&mut self.undecided);
        self.show(&rest).and_then(|()| self.output.flush())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "grün\t\u{1b}[2J\u{9b}\u{7f}\u{202e}\r\u{7}\r\n";

    #[test]
    fn controls_become_escapes() {
        assert_eq!(line(TEXT), r"grün\t\u{1b}[2J\u{9b}\u{7f}\u{202e}\r\u{7}\r\n");
        assert_eq!(lines(TEXT), "grün\t\\u{1b}[2J\\u{9b}\\u{7f}\\u{202e}\\r\\u{7}\n");
    }

    #[test]
    fn a_document_keeps_its_meaning() {
        let document = serde_json::json!({ "text": TEXT });
        let shown = json(format_args!("{document:#}"));
        assert_eq!(lines(&shown), shown);
        assert_eq!(serde_json::from_str::<serde_json::Value>(&shown).ok(), Some(document));
    }

    #[test]
    fn bytes_may_arrive_in_any_pieces() {
        let bytes = [TEXT.as_bytes(), b"\x9b \xe2\x80"].concat();
        for size in 1..=bytes.len() {
            let mut escaped = Escaped::new(Vec::new());
            bytes.chunks(size).try_for_each(|piece| escaped.write_all(piece)).expect("room");
            escaped.flush().expect("room");
            assert_eq!(escaped.output, (lines(TEXT) + r"\x9b \xe2\x80").as_bytes(), "{size}");
        }
    }
}

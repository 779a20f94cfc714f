//! Where messages come from: arguments, lines of stdin, or all of stdin.

use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use ringway_command::failure::{Failure, Outcome};

/// Bytes of stdin that are read ahead.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// The messages of a command.
#[derive(Args)]
pub struct InputArguments {
    /// Messages. With '-', or without any, they are read from stdin, one a line
    #[arg(value_name = "MESSAGE", allow_negative_numbers = true)]
    messages: Vec<OsString>,

    /// All of stdin is one message, whatever bytes it has
    #[arg(long)]
    pub raw: bool,
}

/// Receives the messages.
pub trait Sink {
    /// Takes one more.
    fn add(&mut self, payload: &[u8]) -> Outcome;

    /// Takes one more, which is everything that a source has.
    fn add_all(&mut self, source: &mut dyn Read) -> Outcome {
        let mut payload = Vec::new();
        source.read_to_end(&mut payload).map_err(unreadable)?;
        self.add(&payload)
    }

    /// Nothing more is at hand: what was added need not wait.
    fn pause(&mut self) -> Outcome {
        Ok(())
    }
}

impl InputArguments {
    /// Whether there is exactly one message, before any is read.
    pub fn is_one(&self) -> bool {
        match self.reads_stdin() {
            true => self.raw,
            false => self.messages.len() == 1,
        }
    }

    pub fn reads_stdin(&self) -> bool {
        self.messages.is_empty() || self.messages == ["-"]
    }

    /// Gives every message to `sink`.
    pub fn read(&self, sink: &mut impl Sink) -> Outcome {
        let is_said = !self.messages.is_empty();
        let none = || {
            let remedy = "name one, or pipe them in: echo hello | ringway queue put jobs";
            Failure::usage("there is no message", remedy)
        };
        if !is_said && io::stdin().is_terminal() {
            return Err(none());
        }
        match (self.reads_stdin(), self.raw) {
            (true, true) => sink.add_all(&mut io::stdin().lock())?,
            (true, false) => {
                let input = BufReader::with_capacity(READ_AHEAD_BYTES, io::stdin().lock());
                if lines(input, sink)? == 0 && !is_said {
                    return Err(none());
                }
            }
            (false, true) => {
                return Err(Failure::usage(
                    "--raw reads stdin",
                    "put '-' for the message, or leave it out",
                ));
            }
            (false, false) => {
                self.messages.iter().try_for_each(|message| sink.add(message.as_bytes()))?;
            }
        }
        sink.pause()
    }
}

/// Returns the bytes of an argument, or all of stdin for `-`.
pub fn payload(argument: &OsStr) -> Result<Vec<u8>, Failure> {
    if argument != "-" {
        return Ok(argument.as_bytes().to_vec());
    }
    let mut bytes = Vec::new();
    io::stdin().lock().read_to_end(&mut bytes).map_err(unreadable)?;
    Ok(bytes)
}

/// Adds a message for each line, and returns how many there were. What is at hand travels together,
/// and nothing waits for a slow writer.
///
/// Lines may end as Windows writes them, and begin with its byte-order mark; UTF-16 becomes UTF-8.
/// The first line decides, so that a `\r` at the end of a later one is kept where others have none.
fn lines<R: Read>(mut reader: BufReader<R>, sink: &mut impl Sink) -> Result<u64, Failure> {
    let marked = Encoding::for_bom(reader.fill_buf().map_err(unreadable)?);
    if let Some((encoding, _)) = marked.filter(|(encoding, _)| *encoding != UTF_8) {
        let decoder = Some(encoding.new_decoder_without_bom_handling());
        let decoded: Box<dyn Read + '_> = Box::new(Decoded { reader, decoder });
        return lines(BufReader::with_capacity(READ_AHEAD_BYTES, decoded), sink);
    }
    let (mut line, mut count, mut ending) = (Vec::new(), 0, &b"\n"[..]);
    while reader.read_until(b'\n', &mut line).map_err(unreadable)? > 0 {
        let mut text = &line[..];
        if count == 0 {
            text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
            ending = if text.ends_with(b"\r\n") { b"\r\n" } else { b"\n" };
        }
        let end = text.strip_suffix(ending).or_else(|| text.strip_suffix(b"\n"));
        sink.add(end.unwrap_or(text))?;
        count += 1;
        line.clear();
        if !reader.buffer().contains(&b'\n') {
            sink.pause()?;
        }
    }
    Ok(count)
}

/// Text that is read as UTF-8. `encoding_rs_io` would replace malformed bytes without an error.
struct Decoded<R> {
    reader: BufReader<R>,
    /// `None` after the end of the text.
    decoder: Option<Decoder>,
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while let Some(decoder) = &mut self.decoder {
            let input = self.reader.fill_buf()?;
            let is_last = input.is_empty();
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(input, out, is_last);
            self.reader.consume(read);
            self.decoder.take_if(|_| is_last);
            match result {
                DecoderResult::Malformed(..) => return Err(no_utf16()),
                _ if written > 0 => return Ok(written),
                _ => {}
            }
        }
        Ok(0)
    }
}

fn no_utf16() -> io::Error {
    io::Error::other("it begins like UTF-16, but is no text (--raw sends any bytes)")
}

pub fn unreadable(error: io::Error) -> Failure {
    Failure::failed(format!("cannot read stdin: {error}"), "give it a readable pipe or file")
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Kept(Vec<Vec<u8>>);

    impl Sink for Kept {
        fn add(&mut self, payload: &[u8]) -> Outcome {
            self.0.push(payload.to_owned());
            Ok(())
        }
    }

    fn check(input: &[u8], messages: &[&str]) {
        let mut kept = Kept(Vec::new());
        let count = lines(BufReader::new(input), &mut kept).expect("a slice can be read");
        assert_eq!(kept.0, messages.iter().map(|text| text.as_bytes()).collect::<Vec<_>>());
        assert_eq!(count, messages.len() as u64);
    }

    #[test]
    fn lines_are_the_same_however_they_are_saved() {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            ["\u{feff}", text].concat().encode_utf16().flat_map(bytes).collect()
        };
        let (unix, windows) = ("grün\nzwei\n", "grün\r\nzwei\r\n");
        check(unix.as_bytes(), &["grün", "zwei"]);
        check(windows.as_bytes(), &["grün", "zwei"]);
        check("\u{feff}grün\r\nzwei".as_bytes(), &["grün", "zwei"]);
        check(&utf16(windows, u16::to_le_bytes), &["grün", "zwei"]);
        check(&utf16(unix, u16::to_be_bytes), &["grün", "zwei"]);
    }

    #[test]
    fn bytes_that_only_begin_like_utf16_are_not_changed_into_text() {
        for input in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8a\x00"] {
            assert!(lines(BufReader::new(input), &mut Kept(Vec::new())).is_err(), "{input:?}");
        }
    }

    #[test]
    fn bytes_that_mean_nothing_are_kept() {
        check(b"", &[]);
        check(b"\n\n", &["", ""]);
        check(b"one\ntwo\r\n", &["one", "two\r"]);
        check(b"\r\n\xef\xbb\xbfx", &["", "\u{feff}x"]);
    }
}

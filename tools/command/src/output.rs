//! What commands write to stdout: documents, and rows for people and for pipes.

use std::io::{self, BufWriter, IsTerminal, Write};

use serde_json::Value;

use crate::failure::{Failure, Outcome};
use crate::table::plain;
use crate::terminal::{self, Escaped};

/// Bytes that are gathered for stdout.
const PRINTED_BYTES: usize = 64 << 10;

/// Like `eprintln!`, which would panic if the reader of stderr has gone.
#[macro_export]
macro_rules! remark {
    ($($part:tt)*) => {{
        let _ = ::std::io::Write::write_fmt(
            &mut ::std::io::stderr(),
            format_args!("{}\n", format_args!($($part)*)),
        );
    }};
}

/// Prints one JSON document.
pub fn print_document(document: &Value) -> Outcome {
    print(terminal::json(format_args!("{document:#}\n")).as_bytes())
}

/// Passes a result on. With `as_json`, a failure is printed as the command's document.
pub fn documented<T>(result: Result<T, Failure>, as_json: bool) -> Result<T, Failure> {
    match result {
        Err(failure) if as_json => print_document(&failure.document()).and(Err(failure)),
        result => result,
    }
}

/// Writes to stdout, all of it, now.
pub fn print(bytes: &[u8]) -> Outcome {
    print_with(|stdout| stdout.write_all(bytes), cannot_write)
}

/// Writes to stdout piece by piece: to a pipe or a file unchanged, to a terminal with control
/// characters escaped. `explain` gets the errors of `write`.
pub fn print_with(
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    explain: impl FnOnce(io::Error) -> Failure,
) -> Outcome {
    let mut stdout = BufWriter::with_capacity(PRINTED_BYTES, io::stdout().lock());
    let stdout: &mut dyn Write =
        if io::stdout().is_terminal() { &mut Escaped::new(&mut stdout) } else { &mut stdout };
    write(stdout).and_then(|()| stdout.flush()).map_err(|error| failure_of(error, explain))
}

/// Writes a line that has no text from users, and may have colours.
pub fn print_line(line: impl std::fmt::Display) -> Outcome {
    writeln!(io::stdout(), "{line}").map_err(|error| failure_of(error, cannot_write))
}

fn failure_of(error: io::Error, explain: impl FnOnce(io::Error) -> Failure) -> Failure {
    match error.kind() {
        // The reader has closed the pipe, as in `ringway queue ls | head -1`: that is no failure.
        io::ErrorKind::BrokenPipe => Failure::said(),
        _ => explain(error),
    }
}

/// The failure of a write to stdout.
pub fn cannot_write(error: io::Error) -> Failure {
    Failure::failed(format!("cannot write to stdout: {error}"), "make room and try again")
}

/// Aligned columns with a heading for a person, values between tabs for a pipe. The first
/// `texts` columns are texts, the others numbers.
pub fn print_rows(
    heading: &[&str],
    texts: usize,
    rows: impl Iterator<Item = Vec<String>>,
) -> Outcome {
    if !std::io::stdout().is_terminal() {
        let cells = |row: Vec<String>| row.iter().map(|it| terminal::line(it)).collect::<Vec<_>>();
        let lines: String = rows.map(|row| cells(row).join("\t") + "\n").collect();
        return print(lines.as_bytes());
    }
    print(format!("{}\n", plain(heading, texts, rows)).as_bytes())
}

/// Bytes on one line: text as it is, with what would break the line escaped.
pub fn one_line(bytes: &[u8]) -> String {
    terminal::line(&String::from_utf8_lossy(bytes).replace('\\', "\\\\"))
}

#[cfg(test)]
mod tests {
    use super::one_line;

    #[test]
    fn a_line_stays_one_line() {
        assert_eq!(one_line(b"a\tb\nc\\ \x1b[1m"), "a\\tb\\nc\\\\ \\u{1b}[1m");
        assert_eq!(one_line("grün".as_bytes()), "grün");
        assert_eq!(one_line(&[0xff]), "\u{fffd}");
    }
}

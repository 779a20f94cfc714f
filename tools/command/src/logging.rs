//! What a server writes to standard error: text for people at a terminal, and one JSON document a
//! line for programs.

use std::collections::HashMap;
use std::fmt::Display;
use std::io::{IsTerminal, Write};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use log::{Level, LevelFilter, Log, Metadata, Record};
use serde_json::json;

use crate::failure::Failure;
use crate::terminal;

/// Lines of one place in the code within [`WINDOW`]. Further ones are counted.
const LINES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(10);

/// How lines are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// For people at a terminal.
    Text,
    /// A JSON document a line, for programs.
    Json,
}

impl Format {
    /// Reads the setting `log_format`.
    pub fn read(word: &str) -> Result<Self, Failure> {
        match word {
            "auto" if std::io::stderr().is_terminal() => Ok(Self::Text),
            "auto" | "json" => Ok(Self::Json),
            "text" => Ok(Self::Text),
            _ => Err(Failure::usage(
                format!("log_format: '{word}' is no format"),
                "write text, json, or auto for text on a terminal and JSON otherwise",
            )),
        }
    }
}

/// Reads the setting `log`.
pub fn level(word: &str) -> Result<LevelFilter, Failure> {
    word.parse().map_err(|_| {
        Failure::usage(
            format!("log: '{word}' is no level"),
            "write off, error, warn, info, debug or trace",
        )
    })
}

/// The format of this process, once it serves.
static FORMAT: OnceLock<Format> = OnceLock::new();

/// Logs from this level on.
pub fn begin(level: LevelFilter, format: Format) {
    FORMAT.get_or_init(|| format);
    let mut builder = env_logger::Builder::new();
    builder.filter_level(level);
    // glommio warns if it cannot lock buffers for files, which shards never read through it.
    builder.filter_module("glommio", level.min(LevelFilter::Error));
    if format == Format::Json {
        builder.format(|out, record| {
            let line = document(record.level().as_str(), record.target(), record.args());
            writeln!(out, "{line}")
        });
    }
    let logger = builder.build();
    log::set_max_level(logger.filter());
    let limited = Limited { logger: Escaping(logger), places: Mutex::default() };
    log::set_boxed_logger(Box::new(limited)).expect("there is one logger");
}

/// Logs every line as text with its time, from the level `info` on or that of `RUST_LOG`.
pub fn begin_unlimited() {
    let mut builder = env_logger::Builder::new();
    builder.format(|out, record| {
        let time = humantime::format_rfc3339_millis(SystemTime::now());
        // Further lines are indented, so that they cannot pass for records.
        let text = record.args().to_string().replace('\n', "\n    ");
        writeln!(out, "[{time} {:<5} {}] {text}", record.level(), record.target())
    });
    let logger = builder.filter_level(LevelFilter::Info).parse_default_env().build();
    log::set_max_level(logger.filter());
    log::set_boxed_logger(Box::new(Escaping(logger))).expect("there is one logger");
}

/// Writes a line that has to be seen whatever the level: what the server does, and what is lost.
pub fn notice(text: impl Display) {
    let line = match FORMAT.get() {
        Some(Format::Json) => document("NOTICE", "ringway", &format_args!("ringway: {text}")),
        _ => terminal::lines(&format!("ringway: {text}")),
    };
    // A server outlives its terminal, where `eprintln!` would panic.
    writeln!(std::io::stderr(), "{line}").ok();
}

fn document(level: &str, target: &str, message: &impl Display) -> String {
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    let message = message.to_string();
    terminal::json(json!({ "time": time, "level": level, "target": target, "message": message }))
}

/// Escapes the control characters in lines of text. JSON has its own escapes.
struct Escaping(env_logger::Logger);

impl Log for Escaping {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.0.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        if FORMAT.get() == Some(&Format::Json) || !self.enabled(record.metadata()) {
            return self.0.log(record);
        }
        // The logger indents further lines, so that they cannot pass for records.
        let text = terminal::lines(&record.args().to_string());
        let mut again = Record::builder();
        again.metadata(record.metadata().clone());
        self.0.log(&again.args(format_args!("{text}")).build());
    }

    fn flush(&self) {
        self.0.flush();
    }
}

/// Writes only the first lines of each place in the code, so that a fault which occurs with every
/// request fills no disk.
struct Limited<L> {
    logger: L,
    places: Mutex<HashMap<(&'static str, u32), Place>>,
}

/// The lines that a place has written lately.
struct Place {
    since: Instant,
    lines: u32,
}

impl<L: Log> Log for Limited<L> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.logger.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        // Whoever asks for this much wants all of it.
        if record.level() > Level::Info || !self.enabled(record.metadata()) {
            return self.logger.log(record);
        }
        let place = (record.file_static().unwrap_or_default(), record.line().unwrap_or_default());
        let mut places = self.places.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let seen = places.entry(place).or_insert(Place { since: now, lines: 0 });
        let mut left_out = 0;
        if now.duration_since(seen.since) >= WINDOW {
            left_out = seen.lines.saturating_sub(LINES_MAX);
            *seen = Place { since: now, lines: 0 };
        }
        seen.lines += 1;
        if seen.lines > LINES_MAX {
            return;
        }
        drop(places);
        if left_out == 0 {
            return self.logger.log(record);
        }
        let text = format!("{} ({left_out} more like this were left out)", record.args());
        let mut again = Record::builder();
        again.metadata(record.metadata().clone());
        self.logger.log(&again.args(format_args!("{text}")).build());
    }

    fn flush(&self) {
        self.logger.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Lines(Mutex<Vec<String>>);

    impl Log for Lines {
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }

        fn log(&self, record: &Record<'_>) {
            self.0.lock().expect("no thread has failed").push(record.args().to_string());
        }

        fn flush(&self) {}
    }

    #[test]
    fn a_fault_that_is_repeated_fills_no_disk() {
        let limited = Limited { logger: Lines::default(), places: Mutex::default() };
        let log = |line: u32, text: &str| {
            let mut record = Record::builder();
            record.level(Level::Warn).file_static(Some("a.rs")).line(Some(line));
            limited.log(&record.args(format_args!("{text}")).build());
        };
        (0..30).for_each(|_| log(1, "again"));
        log(2, "another");
        let written = || limited.logger.0.lock().expect("no thread has failed").clone();
        assert_eq!(written().len(), LINES_MAX as usize + 1);
        let mut places = limited.places.lock().expect("no thread has failed");
        places.values_mut().for_each(|place| place.since -= WINDOW);
        drop(places);
        log(1, "again");
        let last = written().pop();
        assert_eq!(last.as_deref(), Some("again (20 more like this were left out)"));
    }

    #[test]
    fn a_document_keeps_its_line_whatever_the_text() {
        let line = document("WARN", "ringway", &"two\nlines \"quoted\" \u{1b}[31m");
        assert_eq!(line.lines().count(), 1);
        let read: serde_json::Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!(read["message"], "two\nlines \"quoted\" \u{1b}[31m");
    }
}

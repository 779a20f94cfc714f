//! The meaning of a line that a worker writes to its standard output.
//!
//! Many programs log there, also in JSON. So a line is an answer only if it is an object that has
//! no other fields than those of an answer, and has a job's number, a result or an error.

use std::borrow::Cow;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringway_client::Retry;
use ringway_client::pool::JobError;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::attempts::TaskLimits;

/// A line of a worker. The numbers name jobs; without one, the current job is meant.
#[derive(PartialEq, Debug)]
pub enum Line {
    /// The worker can begin, and its tasks have these limits of attempts.
    Ready(Option<TaskLimits>),
    /// A message to the caller before the result.
    Progress(Option<u64>, Vec<u8>),
    /// The end of a job.
    Answer(Option<u64>, Result<Vec<u8>, JobError>),
    /// It begins like an answer and is no JSON, for this reason.
    Broken(String),
    /// It belongs in the log.
    Log,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields<'a> {
    #[serde(default, deserialize_with = "not_null")]
    job: Option<u64>,
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
    payload_base64: Option<String>,
    #[serde(borrow, default, deserialize_with = "also_null")]
    error: Option<&'a RawValue>,
    #[serde(borrow)]
    traceback: Option<&'a RawValue>,
    retry: Option<serde_json::Value>,
    deliveries_max: Option<u32>,
    #[serde(borrow, default, deserialize_with = "also_null")]
    progress: Option<&'a RawValue>,
    progress_base64: Option<String>,
    postpone: Option<f64>,
    ready: Option<bool>,
    task_attempts: Option<TaskLimits>,
    interrupted: Option<bool>,
}

fn not_null<'a, D: Deserializer<'a>>(value: D) -> Result<Option<u64>, D::Error> {
    u64::deserialize(value).map(Some)
}

fn also_null<'a, D: Deserializer<'a>>(value: D) -> Result<Option<&'a RawValue>, D::Error> {
    <&RawValue>::deserialize(value).map(Some)
}

impl Line {
    /// Reads a line without its line feed.
    pub fn parse(line: &[u8]) -> Self {
        let whole = String::from_utf8_lossy(line);
        let text = whole.trim_start_matches('\u{feff}');
        if !text.trim_start().starts_with('{') {
            return Self::Log;
        }
        let parsed = match serde_json::from_str::<Fields<'_>>(text) {
            // This is a part of a value that is printed on several lines.
            Ok(fields) if fields.job.is_none() && text.starts_with([' ', '\t']) => Self::Log,
            Ok(fields) => fields.meaning(),
            Err(error) if !error.is_data() && begins_like_an_answer(text) => {
                let begin: String = text.chars().take(80).collect();
                Self::Broken(format!("the worker's answer is not valid: {begin:?} ({error})"))
            }
            Err(_) => Self::Log,
        };
        match (parsed, whole) {
            (Self::Answer(job, Ok(_)), Cow::Owned(_)) => Self::Answer(job, Err(no_text())),
            (Self::Progress(..), Cow::Owned(_)) => Self::Log,
            (parsed, _) => parsed,
        }
    }
}

fn begins_like_an_answer(text: &str) -> bool {
    let rest = text[1..].trim_start();
    ["\"job\"", "\"payload", "\"error\""].iter().any(|name| rest.starts_with(name))
}

fn no_text() -> JobError {
    JobError::new("the result is no UTF-8 text: answer with payload_base64")
}

impl Fields<'_> {
    fn meaning(self) -> Line {
        let has_result = self.payload.is_some() || self.payload_base64.is_some();
        if self.ready == Some(true) {
            return Line::Ready(self.task_attempts);
        }
        let progress = self.progress.filter(|progress| progress.get() != "null");
        if progress.is_some() || self.progress_base64.is_some() {
            let progress = bytes(progress, self.progress_base64.as_deref());
            return progress.map_or(Line::Log, |progress| Line::Progress(self.job, progress));
        }
        if let Some(error) = self.error.filter(|error| error.get() != "null") {
            let error = JobError {
                traceback: self.traceback.map(readable).unwrap_or_default(),
                retry: self.retry.as_ref().map_or(Retry::BackOff, retry),
                deliveries_max: self.deliveries_max.unwrap_or(0),
                is_interrupted: self.interrupted == Some(true),
                is_refused: self.retry.as_ref().is_some_and(|it| it == "elsewhere"),
                ..JobError::new(readable(error))
            };
            return Line::Answer(self.job, Err(error));
        }
        if let Some(seconds) = self.postpone.filter(|_| !has_result) {
            let error = JobError::new("the job was postponed");
            let error = JobError { retry: after(seconds), is_postponed: true, ..error };
            return Line::Answer(self.job, Err(error));
        }
        let is_unclear = self.progress.is_some()
            || self.task_attempts.is_some()
            || self.ready.is_some()
            || self.traceback.is_some()
            || self.retry.is_some()
            || self.deliveries_max.is_some()
            || self.interrupted.is_some()
            || self.job.is_none();
        if is_unclear && !has_result {
            return Line::Log;
        }
        Line::Answer(self.job, bytes(self.payload, self.payload_base64.as_deref()))
    }
}

/// A text stands for its characters, any other JSON value for itself.
fn bytes(value: Option<&RawValue>, base64: Option<&str>) -> Result<Vec<u8>, JobError> {
    match (value.map(RawValue::get), base64) {
        (Some(text), None) if text.starts_with('"') => {
            serde_json::from_str(text).map(String::into_bytes).map_err(|_| no_text())
        }
        (Some(value), None) => Ok(value.as_bytes().to_vec()),
        (None, Some(text)) => BASE64_STANDARD.decode(text).map_err(|error| {
            JobError::new(format!("payload_base64 of the answer is not valid: {error}"))
        }),
        (None, None) => Ok(Vec::new()),
        (Some(_), Some(_)) => Err(JobError::new("the answer has payload and payload_base64")),
    }
}

/// A value for people. Errors about file names can have half surrogates, which stay escaped.
fn readable(value: &RawValue) -> String {
    let text = value.get();
    let escaped = || serde_json::from_str(&text.replace("\\ud", "\\\\ud"));
    serde_json::from_str(text).or_else(|_| escaped()).unwrap_or_else(|_| text.to_owned())
}

/// `false` stands for never, and a number for seconds.
fn retry(value: &serde_json::Value) -> Retry {
    match (value.as_bool(), value.as_f64()) {
        (Some(false), _) => Retry::Never,
        (_, Some(seconds)) => after(seconds),
        _ => Retry::BackOff,
    }
}

fn after(seconds: f64) -> Retry {
    Retry::After(Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_end_no_job() {
        for line in [
            "working on it",
            r#"{"level":30,"msg":"charging"}"#,
            r#"{"job":17,"event":"begun"}"#,
            r#"{"error":"slow disk","level":"warning"}"#,
            r#"{"error":null}"#,
            r#"{"job":null}"#,
            r#"{"job":null,"payload":"x"}"#,
            r#"{"job":"mail"}"#,
            r#"{"deliveries":1,"job":17,"payload":"cat","sequence":"5"}"#,
            r#"{"progress":null}"#,
            r#"{"retry":3}"#,
            r#"{"deliveries_max":3}"#,
            r#"{"ready":false}"#,
            "[]",
            "[17,null]",
            "{",
            "{}",
            r#"{"payload":null}"#,
            r#"  {"payload":"x"}"#,
        ] {
            assert_eq!(Line::parse(line.as_bytes()), Line::Log, "{line}");
        }
    }

    #[test]
    fn results_and_progress_pass_unchanged() {
        let done = |job, result: &[u8]| Line::Answer(job, Ok(result.to_vec()));
        for (line, meaning) in [
            (r#"{"job":3}"#, done(Some(3), b"")),
            (r#"{"payload":""}"#, done(None, b"")),
            ("\u{feff}{\"job\":1,\"payload\":\"a\"}\r", done(Some(1), b"a")),
            (r#"{"payload":[1.10,1e400],"error":null}"#, done(None, b"[1.10,1e400]")),
            (r#"{"payload_base64":"/wA=","progress":null}"#, done(None, b"\xff\0")),
            (r#"{"job":2,"progress_base64":"/w=="}"#, Line::Progress(Some(2), vec![0xff])),
            (r#"{"payload":"\udcff"}"#, Line::Answer(None, Err(no_text()))),
        ] {
            assert_eq!(Line::parse(line.as_bytes()), meaning, "{line}");
        }
        assert_eq!(Line::parse(b"{\"payload\":\"\xff\"}"), Line::Answer(None, Err(no_text())));
        assert!(matches!(Line::parse(br#"{"job":1,"payload":"a"b"}"#), Line::Broken(_)));
    }

    #[test]
    fn errors_say_when_to_retry() {
        for (line, error, retry) in [
            (r#"{"error":"no \udcff"}"#, r"no \udcff", Retry::BackOff),
            (r#"{"error":{"code":5}}"#, r#"{"code":5}"#, Retry::BackOff),
            (r#"{"error":"no","retry":false}"#, "no", Retry::Never),
            (r#"{"error":"no","retry":0.5}"#, "no", Retry::After(Duration::from_millis(500))),
        ] {
            let error = JobError { retry, ..JobError::new(error) };
            assert_eq!(Line::parse(line.as_bytes()), Line::Answer(None, Err(error)), "{line}");
        }
    }
}

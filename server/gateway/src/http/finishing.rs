//! `finish`: a worker reports what became of a job.

use super::fields::{Object, Wrong};
use super::json::object;
use super::message::{from_base64, payload};
use super::problem::Problem;
use super::settling::places;
use super::text;
use crate::leases::Named;
use crate::queues::{Queues, Refused, failed};
use crate::response::Body;
use ::http::{Response, StatusCode};
use ringway_protocol::request::Outcome;
use std::borrow::Cow;

const EXAMPLE: &str = r#"{"lease": "...", "outcome": "done", "result": "..."}"#;

/// Which outcome a body reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Done,
    Failed,
    NotBegun,
    Progress,
    Postponed,
}

impl Kind {
    pub const ALL: [Kind; 5] =
        [Kind::Done, Kind::Failed, Kind::NotBegun, Kind::Progress, Kind::Postponed];

    pub fn name(&self) -> &'static str {
        match self {
            Kind::Done => "done",
            Kind::Failed => "failed",
            Kind::NotBegun => "not_begun",
            Kind::Progress => "progress",
            Kind::Postponed => "postponed",
        }
    }

    /// The outcome to which a field belongs; `None` if it belongs to all.
    fn of_field(self, name: &str) -> Option<Self> {
        match name {
            "delay_ms" if self == Kind::Postponed => Some(self),
            "lease" | "messages" | "outcome" => None,
            "result" | "result_base64" => Some(Kind::Done),
            "progress" | "progress_base64" => Some(Kind::Progress),
            _ => Some(Kind::Failed),
        }
    }
}

const FIELDS: [&str; 12] = [
    "lease",
    "messages",
    "outcome",
    "result",
    "result_base64",
    "error",
    "traceback",
    "delay_ms",
    "dead_letter",
    "deliveries_max",
    "progress",
    "progress_base64",
];

/// The fields of a body.
#[derive(Debug)]
struct Report<'a> {
    kind: Kind,
    lease: Cow<'a, str>,
    messages: Option<Vec<u32>>,
    /// The result, or the message about the progress.
    bytes: Option<Cow<'a, [u8]>>,
    error: Cow<'a, str>,
    traceback: Cow<'a, str>,
    delay_ms: u32,
    dead_letter: bool,
    deliveries_max: u32,
}

/// Passes the outcome on, and answers like an ack.
pub async fn respond(queues: &Queues, name: &str, body: &[u8]) -> Result<Response<Body>, Problem> {
    let text = text::decode(body)?;
    let mut report = Report::read(&text)?;
    let lease = Named::read(&report.lease)?;
    let ranges = lease.ranges(report.messages.take())?;
    let it = match report.outcome()? {
        Some(outcome) => queues.finish((name, lease), &ranges, outcome).await?,
        None => queues.postpone(name, lease, &ranges, report.delay_ms).await?,
    };
    Ok(object!(StatusCode::OK, settled: it.settled, stale: it.stale, unknown: it.unknown))
}

impl<'a> Report<'a> {
    fn read(text: &'a str) -> Result<Self, Problem> {
        Self::of(&Object::of(text, EXAMPLE)?).map_err(|wrong| wrong.within(text))
    }

    fn of(object: &Object<'a>) -> Result<Self, Wrong> {
        let (mut kind, mut lease) = (None, None);
        object.each(&FIELDS, |name, field| {
            match name {
                "outcome" => kind = Some(field.word(&Kind::ALL, Kind::name)?),
                "lease" => lease = Some(field.text()?),
                _ => {}
            }
            Ok(())
        })?;
        let lease = lease.ok_or_else(|| object.missing("the lease of a take"))?;
        let kinds = "an outcome: write done, failed, not_begun, progress or postponed";
        let kind = kind.ok_or_else(|| object.missing(kinds))?;
        let (messages, bytes, error, traceback) = Default::default();
        let (delay_ms, dead_letter, deliveries_max) = Default::default();
        let mut it = Self {
            kind,
            lease,
            messages,
            bytes,
            error,
            traceback,
            delay_ms,
            dead_letter,
            deliveries_max,
        };
        object.each(&FIELDS, |name, field| {
            if let Some(other) = kind.of_field(name).filter(|other| *other != kind) {
                return Err(field.wrong(format!("only for the outcome {}", other.name())));
            }
            match name {
                "lease" | "outcome" => {}
                "messages" => it.messages = Some(places(field)?),
                "error" => it.error = field.text()?,
                "traceback" => it.traceback = field.text()?,
                // A delay of 0 means "at once" here, and "the queue decides" in the protocol.
                "delay_ms" => it.delay_ms = field.number::<u32>()?.max(1),
                "dead_letter" => it.dead_letter = field.flag()?,
                "deliveries_max" => it.deliveries_max = field.number()?,
                _ if it.bytes.is_some() => return Err(field.wrong("given in two forms")),
                "result" | "progress" => it.bytes = Some(payload(field)?),
                _ => it.bytes = Some(from_base64(field)?.into()),
            }
            Ok(())
        })?;
        if kind == Kind::Postponed && it.delay_ms == 0 {
            return Err(object.missing("the pause: write \"delay_ms\": 5000"));
        }
        Ok(it)
    }

    /// Returns `None` for a postponed job, which has a request of its own.
    fn outcome(&self) -> Result<Option<Outcome<'_>>, Refused> {
        let bytes = self.bytes.as_deref().unwrap_or_default();
        Ok(Some(match self.kind {
            Kind::Done => Outcome::Done(bytes),
            Kind::Failed => {
                let retry = (self.delay_ms, self.dead_letter);
                failed(&self.error, &self.traceback, retry, self.deliveries_max)?
            }
            Kind::NotBegun => Outcome::NotBegun,
            Kind::Progress => Outcome::Progress(bytes),
            Kind::Postponed => return Ok(None),
        }))
    }
}

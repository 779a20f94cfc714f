//! What a message means that has arrived in the queue of a workflow.

use ringway_protocol::record::{CORRELATION, FINAL, PART, REPLY_TO, RESTRICTED, RUN};
use ringway_protocol::{QueueName, Record};

use crate::messages::is_id;

/// The header [`PART`] of the offer that names the dead letter of a step.
pub const LETTER: &[u8] = b"letter";

/// A message that has arrived in the queue of a workflow.
#[derive(PartialEq, Eq, Debug)]
pub enum Arrived<'a> {
    /// Starts an instance.
    Start {
        /// The id that the producer has chosen.
        id: Option<&'a str>,
        /// Where the result goes, and its correlation.
        caller: Option<(&'a str, &'a [u8])>,
        /// `None` if it is longer than 64 KiB.
        input: Option<&'a [u8]>,
    },
    Result(Place<'a>, &'a [u8]),
    Failed(Place<'a>, String),
    /// The step was cancelled, rejected or removed, so it must not be sent again.
    Ended(Place<'a>, String),
    /// Progress reports, and answers that belong to nothing.
    Nothing,
}

/// The task to which an answer belongs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place<'a> {
    pub id: &'a str,
    pub step: &'a str,
    pub attempt: u32,
    pub task: usize,
}

impl<'a> Place<'a> {
    pub fn read(correlation: &'a [u8]) -> Option<Self> {
        let mut fields = std::str::from_utf8(correlation).ok()?.rsplitn(4, '/');
        let (task, attempt) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(Self { step: fields.next()?, id: fields.next()?, attempt, task })
    }
}

/// Returns the id of the instance that a message starts, if its producer has chosen one. Only
/// the step of another workflow has that in its key.
pub fn id_of_start<'a>(record: &Record<'a>) -> Option<&'a str> {
    let of_parent = record.header(RUN).and_then(|_| record.traits().key);
    let chosen = [record.own_id(), of_parent].into_iter().flatten();
    chosen.filter_map(|id| std::str::from_utf8(id).ok()).find(|id| is_id(id))
}

/// Returns true if a workflow would take the answer to this message for the result of a step.
pub fn names_step(record: &Record<'_>) -> bool {
    record.header(CORRELATION).and_then(Place::read).is_some()
}

/// Returns true if a message for a workflow ends a step, and starts no instance.
pub fn is_result(record: &Record<'_>) -> bool {
    names_step(record) && record.header(REPLY_TO).is_none()
}

impl<'a> Arrived<'a> {
    /// Finds out what a message means.
    pub fn read(record: &Record<'a>) -> Self {
        let find = |name| record.header(name);
        let (reply_to, correlation) = (find(REPLY_TO), find(CORRELATION));
        let place = correlation.and_then(Place::read);
        if let (Some(reason), Some(place)) = (find("ringway-reason"), place) {
            // Earlier versions reported a dead letter with a copy of it.
            let why = String::from_utf8_lossy(find("ringway-error").unwrap_or(reason));
            return Self::Failed(place, format!("it is a dead letter: {why}"));
        }
        if correlation.is_none() || reply_to.is_some() {
            let caller = reply_to.filter(|_| find(RESTRICTED).is_none());
            let caller = caller.and_then(|queue| QueueName::check(queue).ok());
            return Self::Start {
                id: id_of_start(record),
                caller: caller.map(|queue| (queue, correlation.unwrap_or_default())),
                input: record.blob().is_none().then_some(record.payload),
            };
        }
        let Some(place) = place else { return Self::Nothing };
        match find(PART) {
            None if record.blob().is_some() => {
                Self::Failed(place, "its result is longer than 64 KiB".into())
            }
            None => Self::Result(place, record.payload),
            Some(b"failed") => {
                let end = if find(FINAL).is_some() { Self::Ended } else { Self::Failed };
                end(place, String::from_utf8_lossy(record.payload).into_owned())
            }
            Some(_) => Self::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_protocol::{Attribute, Records, record};

    fn check(attributes: &[Attribute<'_>], expected: Arrived<'_>) {
        let mut bytes = Vec::new();
        record::write(&mut bytes, attributes, b"payload");
        let records = Records::parse(&bytes, 1).expect("a valid record");
        let record = records.iter().next().expect("one record");
        assert_eq!(Arrived::read(&record), expected, "{attributes:?}");
    }

    #[test]
    fn an_answer_finds_its_step_although_ids_may_have_slashes() {
        let header = |name, value| Attribute::Header { name, value };
        let correlation = header(CORRELATION, b"orders/47/charge/2/0");
        let place = Place { id: "orders/47", step: "charge", attempt: 2, task: 0 };
        check(&[correlation], Arrived::Result(place, b"payload"));
        check(&[correlation, header(PART, b"progress")], Arrived::Nothing);
        let failed = [correlation, header(PART, b"failed")];
        check(&failed, Arrived::Failed(place, "payload".into()));
        let dead =
            [header("ringway-reason", b"rejected"), correlation, header(REPLY_TO, b"x.flow")];
        check(&dead, Arrived::Failed(place, "it is a dead letter: rejected".into()));
        check(&[header(CORRELATION, b"else")], Arrived::Nothing);
    }

    #[test]
    fn any_other_message_starts_an_instance() {
        let start = |id, caller| Arrived::Start { id, caller, input: Some(b"payload") };
        check(&[], start(None, None));
        check(&[Attribute::Key(b"ann")], start(None, None));
        let header = |name, value| Attribute::Header { name, value };
        check(&[Attribute::Key(b"ann"), header(record::ID, b"4711")], start(Some("4711"), None));
        let call = [header(REPLY_TO, b"replies"), header(CORRELATION, b"7")];
        check(&call, start(None, Some(("replies", b"7"))));
        check(&[call[0], call[1], header(RESTRICTED, b"1")], start(None, None));
    }
}

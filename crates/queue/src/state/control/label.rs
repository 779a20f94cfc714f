//! What an outcome remembers of its message: the id, tenant, task and owner.
//!
//! Each of the four is stored after its length in one byte, and is empty if the message lacks it.

use ringway_protocol::Record;
use ringway_protocol::record::{OWNER, TASK};
use ringway_requests::words::LabelledJob;

/// The labels of a job.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Label<'a> {
    /// Empty if an earlier version has stored the outcome.
    pub id: &'a [u8],
    pub tenant: &'a [u8],
    pub task: &'a [u8],
    pub owner: &'a [u8],
}

impl<'a> Label<'a> {
    /// Returns the labels of a message.
    #[inline]
    pub fn of(record: &Record<'a>) -> Self {
        let cut = |text: Option<&'a [u8]>| text.map_or(&[][..], |it| &it[..it.len().min(255)]);
        let task = record.header(TASK).or_else(|| task_in(record.payload));
        let (id, tenant) = (cut(record.id()), cut(record.tenant()));
        Self { id, tenant, task: cut(task), owner: cut(record.header(OWNER)) }
    }

    /// Reads the labels at the front of some bytes, and returns the rest as well.
    pub fn read(mut bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut next = || {
            let (length, rest) = bytes.split_first()?;
            let text;
            (text, bytes) = rest.split_at_checked(usize::from(*length))?;
            Some(text)
        };
        let label = Self { id: next()?, tenant: next()?, task: next()?, owner: next()? };
        Some((label, bytes))
    }

    /// Appends the encoding.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) {
        let texts = [self.id, self.tenant, self.task, self.owner];
        out.reserve(texts.len() + texts.iter().map(|text| text.len()).sum::<usize>());
        for text in texts {
            out.push(text.len() as u8);
            out.extend_from_slice(text);
        }
    }

    /// Returns true if a later message with the same id is the same job again.
    pub fn is_same_job(&self, later: &Label<'_>) -> bool {
        (self.tenant, self.owner) == (later.tenant, later.owner)
            && (self.task.is_empty() || later.task.is_empty() || self.task == later.task)
    }

    /// Gives the description of a job its tenant, task and owner.
    pub fn describe(&self, shown: &mut LabelledJob) {
        let text =
            |bytes: &[u8]| (!bytes.is_empty()).then(|| String::from_utf8_lossy(bytes).into());
        (shown.job.tenant, shown.task, shown.owner) =
            (text(self.tenant), text(self.task), text(self.owner));
    }
}

/// Returns the task that a payload calls, if it names one in its first or last field. Only the
/// Python client sets the header.
#[inline]
fn task_in(payload: &[u8]) -> Option<&[u8]> {
    let fields = payload.strip_prefix(b"{")?.trim_ascii().strip_suffix(b"}")?.trim_ascii_end();
    let is_end = |byte: &u8| matches!(byte, b'"' | b'\\');
    if let Some(rest) = fields.strip_prefix(br#""task""#) {
        let rest =
            rest.trim_ascii_start().strip_prefix(b":")?.trim_ascii_start().strip_prefix(b"\"")?;
        let (name, rest) = rest.split_at(rest.iter().position(is_end)?);
        let rest = rest.strip_prefix(b"\"")?.trim_ascii_start();
        return (rest.is_empty() || has_arguments(rest.strip_prefix(b",")?)).then_some(name);
    }
    let rest = Some(fields).filter(|it| has_arguments(it))?.strip_suffix(b"\"")?;
    let (rest, name) = rest.split_at(rest.iter().rposition(is_end)? + 1);
    let rest = rest.strip_suffix(b"\"")?.trim_ascii_end().strip_suffix(b":")?;
    rest.trim_ascii_end().ends_with(br#""task""#).then_some(name)
}

fn has_arguments(fields: &[u8]) -> bool {
    let fields = fields.trim_ascii_start();
    fields.starts_with(br#""args""#) || fields.starts_with(br#""kwargs""#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_names_its_task_first_or_last() {
        for (payload, task) in [
            (r#"{"task":"mail"}"#, Some("mail")),
            ("{ \"task\" : \"mail\" ,\n \"kwargs\": {} }\r\n", Some("mail")),
            (r#"{"args":[{"task":"x"}],"task": "mail"}"#, Some("mail")),
            (r#"{"args":[],"kwargs":{"task":"x"}}"#, None),
            (r#"{"task":"buy milk","done":false}"#, None),
            (r#"{"task":"a\"b"}"#, None),
            (r#"{"task":7}"#, None),
            ("{", None),
        ] {
            assert_eq!(task_in(payload.as_bytes()), task.map(str::as_bytes), "{payload}");
        }
    }
}

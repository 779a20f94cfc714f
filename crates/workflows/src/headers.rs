//! The headers that a step or a schedule may give its messages.
//!
//! The server puts these messages itself, so the checks of a user's put do not see them. Of the
//! reserved headers, only those are allowed that concern nothing but the job.

use std::collections::BTreeMap;

use ringway_protocol::limits::{ATTRIBUTE_VALUE_BYTES_MAX, DURATION_MS_MAX};
use ringway_protocol::record::{ATTEMPTS, ON_FAILURE, TASK, TIMEOUT, check_label};
use ringway_protocol::trailer::RESERVED;
use serde::Deserialize;

/// Most bytes of such headers. The other half of a message's room is for those of the server.
const HEADERS_BYTES_MAX: usize = 2 << 10;
/// Bytes of a header besides its name and value.
pub(crate) const HEADER_BYTES: usize = 4;

/// Says what is wrong with the headers of a step or a schedule.
pub fn check_headers(headers: &BTreeMap<String, String>) -> Result<(), String> {
    for (name, value) in headers {
        let is_up_to = |most| value.parse().is_ok_and(|it: u64| (1..=most).contains(&it));
        let flaw = match name.as_str() {
            TASK | ON_FAILURE if check_label(value.as_bytes()).is_err() => {
                "is the name of a task: 1 to 255 bytes of text"
            }
            ATTEMPTS if !is_up_to(u32::MAX.into()) => "is a whole number from 1",
            TIMEOUT if !is_up_to(DURATION_MS_MAX) => "is a whole number of milliseconds from 1",
            TASK | ON_FAILURE | ATTEMPTS | TIMEOUT => continue,
            _ if name.starts_with(RESERVED) || name.starts_with("sqs:") => {
                "is reserved for the server: choose another name"
            }
            _ if check_label(name.as_bytes()).is_err() => "needs a name of 1 to 255 bytes of text",
            _ if name.len() + value.len() >= ATTRIBUTE_VALUE_BYTES_MAX => "is longer than 1 KiB",
            _ => continue,
        };
        return Err(format!("the header '{name:.255}' {flaw}"));
    }
    let bytes = headers.iter().map(|(name, value)| HEADER_BYTES + name.len() + value.len());
    if bytes.sum::<usize>() > HEADERS_BYTES_MAX {
        return Err("the headers have more than 2 KiB together".into());
    }
    Ok(())
}

/// Returns the name of the task that a payload such as `{"task": "report"}` calls.
pub fn task_of_call(payload: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Call {
        task: String,
    }
    // Serde would also take a list for a call.
    let object = payload.trim_ascii_start().starts_with(b"{").then_some(payload)?;
    let Call { task } = serde_json::from_slice(object).ok()?;
    check_label(task.as_bytes()).is_ok().then_some(task)
}

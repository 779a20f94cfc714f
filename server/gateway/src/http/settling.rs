//! The bodies of ack, nack and extend.

use super::fields::{Field, Object, Wrong};
use super::problem::Problem;
use super::text;
use crate::leases::Named;
use ringway_protocol::request::{BACK_OFF, DEAD_LETTER, Range};

/// What is acknowledged or given back.
#[derive(PartialEq, Eq, Debug)]
pub struct Settling {
    pub lease: Named,
    pub ranges: Vec<Range>,
    /// `None` for an acknowledgement.
    pub nack_after_ms: Option<u32>,
}

const EXAMPLE: &str = r#"{"lease": "..."} with the lease of a take"#;

/// Reads the body of an extend: the lease, one of its messages if any, and the time from now.
pub fn read_extension(body: &[u8]) -> Result<(Named, Option<u32>, u32), Problem> {
    let text = text::decode(body)?;
    let object = Object::of(&text, EXAMPLE)?;
    let (mut lease, mut message, mut lease_ms) = (None, None, 0);
    let read = object.each(&["lease", "message", "lease_ms"], |name, field| {
        match name {
            "lease" => lease = Some(field.text()?),
            "message" => message = Some(field.number()?),
            _ => lease_ms = field.number()?,
        }
        Ok(())
    });
    let lease = read.and_then(|()| lease.ok_or_else(|| object.missing("the lease of a take")));
    let lease = lease.map_err(|wrong| wrong.within(&text))?;
    Ok((Named::read(&lease)?, message, lease_ms))
}

/// Reads the body of an ack or a nack.
pub fn read(body: &[u8], is_nack: bool) -> Result<Settling, Problem> {
    let text = text::decode(body)?;
    let object = Object::of(&text, EXAMPLE)?;
    let (mut lease, mut messages, mut delay_ms, mut dead_letter) = (None, None, None, false);
    let read = object.each(&["lease", "messages", "delay_ms", "dead_letter"], |name, field| {
        match name {
            "lease" => lease = Some(field.text()?),
            "messages" => messages = Some(places(field)?),
            "delay_ms" => delay_ms = Some(field.number()?),
            _ => dead_letter = field.flag()?,
        }
        Ok(())
    });
    let lease = read.and_then(|()| lease.ok_or_else(|| object.missing("the lease of a take")));
    let lease = lease.map_err(|wrong| wrong.within(&text))?;
    let lease = Named::read(&lease)?;
    let ranges = lease.ranges(messages)?;
    let delay_ms = match (delay_ms, dead_letter) {
        (None, false) => BACK_OFF,
        (Some(delay_ms), false) => u32::min(delay_ms, DEAD_LETTER - 1),
        (None, true) => DEAD_LETTER,
        (Some(_), true) => return Err(Problem::wrong("a dead letter has no delay")),
    };
    if !is_nack && delay_ms != BACK_OFF {
        return Err(Problem::wrong("only a nack has a delay or makes dead letters"));
    }
    Ok(Settling { lease, ranges, nack_after_ms: is_nack.then_some(delay_ms) })
}

/// Which messages of a lease are meant, counted from 0.
pub fn places(field: &Field<'_>) -> Result<Vec<u32>, Wrong> {
    serde_json::from_str(field.json())
        .map_err(|_| field.unfit("places within the delivery, counted from 0, like [0, 2]"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_protocol::LeaseId;

    #[test]
    fn a_settlement_names_its_lease_and_messages() {
        let lease = Named { id: LeaseId(0xabc0_0000_0001), count: 5, follower: None };
        let body = |rest: &str| format!(r#"{{"lease": "{lease}"{rest}}}"#);
        let all =
            Settling { lease, ranges: vec![Range { first: 0, count: 5 }], nack_after_ms: None };
        assert_eq!(read(body("").as_bytes(), false).ok(), Some(all));
        let some = read(body(r#", "messages": [4, 1, 0, 1], "delay_ms": 9"#).as_bytes(), true);
        let ranges = vec![Range { first: 0, count: 2 }, Range { first: 4, count: 1 }];
        assert_eq!(some.ok(), Some(Settling { lease, ranges, nack_after_ms: Some(9) }));
    }

    #[test]
    fn what_names_no_lease_or_no_message_is_refused() {
        for wrong in [
            "",
            r#"{"lease": 7}"#,
            r#"{"lease": "7"}"#,
            r#"{"lease": "x-1"}"#,
            r#"{"lease": "1-0"}"#,
            r#"{"lease": "1-1", "messages": []}"#,
            r#"{"lease": "1-1", "delay_ms": 1}"#,
        ] {
            assert!(read(wrong.as_bytes(), false).is_err(), "{wrong}");
        }
    }
}

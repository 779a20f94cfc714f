//! beanstalkd: put, reserve, delete.
//!
//! It has no batches: a batch is as many commands, one after the other.
//!
//! Every connection uses and watches the tube `default`, since it names no other one.

use super::wire::{Answers, Wire, line, unexpected};
use super::{Counts, Early, Id, Once, Peer, PeerRun};
use ringway_measure::runner::figure::Failure;

/// Priority, delay and time to run of every job, seconds. Far longer than a run: no job times out.
const PUT_OPTIONS: &str = "0 0 3600";

/// beanstalkd with its text protocol, in the tube `default`.
pub(super) struct Beanstalk;

impl Peer for Beanstalk {
    fn open(wire: &mut Wire) -> Result<Self, Failure> {
        line(&mut wire.outgoing, format_args!("list-tube-used"));
        wire.send()?;
        wire.answers.expect("USING default")?;
        Ok(Self)
    }

    fn put(&mut self, out: &mut Vec<u8>, messages: &mut Once, count: u32) {
        for _ in 0..count {
            let payload = messages.next();
            line(out, format_args!("put {PUT_OPTIONS} {}", payload.len()));
            out.extend_from_slice(payload);
            out.extend_from_slice(b"\r\n");
        }
    }

    fn read(&mut self, answers: &mut Answers, early: &mut Early) -> Result<(), Failure> {
        let line = answers.line()?;
        let id = line.strip_prefix("INSERTED ").and_then(|id| id.parse::<u64>().ok());
        id.map(|_| early.confirmed += 1).ok_or_else(|| unexpected(line, "INSERTED and an id"))
    }

    fn take(&mut self, out: &mut Vec<u8>, count: u32) {
        (0..count).for_each(|_| line(out, format_args!("reserve")));
    }

    fn take_reply(
        &mut self,
        Wire { answers, .. }: &mut Wire,
        count: u32,
        mut on_message: impl FnMut(Id, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for _ in 0..count {
            let line = answers.line()?;
            let reserved = line.strip_prefix("RESERVED ").and_then(|rest| {
                let (id, length) = rest.split_once(' ')?;
                Some((id.parse().ok()?, length.parse().ok()?))
            });
            let Some((id, length)) = reserved else {
                return Err(unexpected(line, "RESERVED, an id and a length"));
            };
            on_message((id, 0), answers.body(length)?)?;
        }
        Ok(())
    }

    fn settle(&mut self, out: &mut Vec<u8>, ids: &[Id]) {
        ids.iter().for_each(|(id, _)| line(out, format_args!("delete {id}")));
    }

    fn settle_reply(&mut self, wire: &mut Wire, count: u32) -> Result<(), Failure> {
        (0..count).try_for_each(|_| wire.answers.expect("DELETED"))
    }

    fn check_end(&mut self, wire: &mut Wire, _: &PeerRun, counts: Counts) -> Result<(), Failure> {
        line(&mut wire.outgoing, format_args!("stats-tube default"));
        wire.send()?;
        let line = wire.answers.line()?;
        let length = line.strip_prefix("OK ").and_then(|length| length.parse().ok());
        let length = length.ok_or_else(|| unexpected(line, "OK and a length"))?;
        let told = String::from_utf8_lossy(wire.answers.body(length)?);
        check_counts(&told, counts)
    }
}

/// Whether the tube had so many jobs, and those that were not deleted are ready.
fn check_counts(told: &str, Counts { put, settled }: Counts) -> Result<(), Failure> {
    for (name, wanted) in [
        ("current-jobs-ready", put - settled),
        ("current-jobs-reserved", 0),
        ("current-jobs-delayed", 0),
        ("current-jobs-buried", 0),
        ("total-jobs", put),
        ("cmd-delete", settled),
    ] {
        let is_line = |line: &&str| line.split_once(':').is_some_and(|(first, _)| first == name);
        let wanted = format!("{name}: {wanted}");
        match told.lines().find(is_line) {
            Some(line) if line == wanted => {}
            line => return Err(unexpected(line.unwrap_or("nothing"), &wanted)),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_lines() {
        let mut out = Vec::new();
        Beanstalk.put(&mut out, &mut Once::new(8), 1);
        Beanstalk.take(&mut out, 2);
        Beanstalk.settle(&mut out, &[(7, 0), (8, 0)]);
        let wanted = "put 0 0 3600 8\r\n\0\0\0\0\0\0\0\0\r\n\
            reserve\r\nreserve\r\ndelete 7\r\ndelete 8\r\n";
        assert_eq!(String::from_utf8_lossy(&out), wanted);
    }

    #[test]
    fn replies_are_what_they_should_be_or_failures() {
        let mut seen = Vec::new();
        let mut taken = |reply| {
            Beanstalk.take_reply(&mut Wire::with_replies(reply), 2, |(id, _), payload| {
                seen.push((id, payload.to_vec()));
                Ok(())
            })
        };
        assert_eq!(taken("RESERVED 7 2\r\nhi\r\nRESERVED 8 0\r\n\r\n"), Ok(()));
        for wrong in ["DEADLINE_SOON\r\n", "RESERVED 7\r\n", "RESERVED 9 1\r\na\r\nTIMED_OUT\r\n"] {
            let told = taken(wrong).expect_err(wrong).to_string();
            assert!(told.contains("and not RESERVED"), "{told}");
        }
        assert_eq!(seen, [(7, b"hi".to_vec()), (8, Vec::new()), (9, b"a".to_vec())]);
        let put = |reply| Beanstalk.put_reply(&mut Wire::with_replies(reply), 1);
        assert!(put("INSERTED 1\r\n").is_ok() && put("BURIED 1\r\n").is_err());
        let settled = |reply| Beanstalk.settle_reply(&mut Wire::with_replies(reply), 1);
        assert!(settled("DELETED\r\n").is_ok() && settled("NOT_FOUND\r\n").is_err());
    }

    #[test]
    fn the_server_s_own_counts_have_to_agree() {
        let told = "---\nname: default\ncurrent-jobs-ready: 0\ncurrent-jobs-reserved: 0\n\
            current-jobs-delayed: 0\ncurrent-jobs-buried: 0\ntotal-jobs: 5\ncmd-delete: 5\n";
        let counts = |put, settled| Counts { put, settled };
        assert_eq!(check_counts(told, counts(5, 5)), Ok(()));
        assert!(check_counts(told, counts(6, 6)).is_err());
        assert!(check_counts(told, counts(5, 4)).is_err());
        let left = told.replace("reserved: 0", "reserved: 1");
        let failure =
            check_counts(&left, counts(5, 5)).expect_err("one was not deleted").to_string();
        assert!(failure.contains("\"current-jobs-reserved: 1\""), "{failure}");
        assert!(check_counts("---\n", counts(5, 5)).is_err());
    }
}

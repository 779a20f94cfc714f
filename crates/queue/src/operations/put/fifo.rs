//! What a queue named `NAME.fifo` promises to clients of SQS, however it was created: it forgets no
//! deduplication id early, and a repeated send can be told the id of the first message.

use ringway_protocol::{Code, Records, Rejection, Tags, record};
use ringway_requests::definition::FIFO_SUFFIX;
use ringway_requests::queues::{SENT, UNNUMBERED};

use crate::clock::Now;
use crate::state::placements::Scratch;
use crate::state::queue::Queue;

const TOO_MANY_IDS: Rejection = Rejection::new(
    Code::QuotaExceeded,
    "the FIFO queue has as many deduplication ids as it may: send fewer, or raise --dedup-max",
);

impl Queue {
    /// Checks and completes the gathered records of a batch with deduplication ids.
    pub(super) fn prepare_fifo(
        &mut self,
        records: Records<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<(), Rejection> {
        if !self.name.as_str().ends_with(FIFO_SUFFIX) {
            return Ok(());
        }
        let (new, _) = scratch.new_messages(records);
        if new > 0 && self.memory().window.lacks_room_for(new, now.ms()) {
            return Err(TOO_MANY_IDS);
        }
        let parts = scratch.parts.iter_mut().enumerate();
        for (priority, part) in
            parts.filter(|it| it.1.count > 0 && records.tags().meets(Tags::HEADER))
        {
            if part.bytes.is_empty() {
                part.bytes.extend_from_slice(records.as_bytes());
            }
            number(&mut part.bytes, self.logs.make(priority).next_sequence());
        }
        Ok(())
    }
}

/// Writes their sequences into the ids of the records that wait for one.
fn number(records: &mut [u8], mut sequence: u64) {
    let mut at = 0;
    while let Some((record, rest)) = record::first(&records[at..]) {
        let id = record.header(SENT).filter(|it| it.starts_with(UNNUMBERED.as_bytes()));
        let start = id.map(|it| it.as_ptr().addr() - records.as_ptr().addr());
        at = records.len() - rest.len();
        if let Some(start) = start {
            let digits = format!("{sequence:016x}");
            records[start..][..UNNUMBERED.len()].copy_from_slice(digits.as_bytes());
        }
        sequence += 1;
    }
}

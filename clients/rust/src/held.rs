//! The messages that the program holds. A put that repeats one of them would be lost when its job
//! ends. The server refuses that on any connection, if the put names the message in a header.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError, Weak};

use ringway_protocol::record::{Attribute, HOLDS};
use ringway_protocol::{QueueId, Record, Records, Tags};

use crate::batch::Batch;
use crate::error::Error;
use crate::taken::Taken;

/// In a program under `ringway work`, this variable has the path of a file that names its job.
pub const HOLDS_FILE_VARIABLE: &str = "RINGWAY_HOLDS_FILE";
/// Messages that are added before those of dropped deliveries are removed, beside as many as stay.
const ADDED_MIN: usize = 1_024;

#[cfg(feature = "tokio")]
tokio::task_local! {
    /// The value of the header for the job of a handler.
    pub(crate) static HELD: String;
}

/// Returns the value of the header for a message of a queue. All values are equally long.
pub(crate) fn value(sequence: u64, queue: QueueId) -> String {
    format!("{sequence:020} #{:020}", queue.0)
}

/// Returns the value for the job on which this handler or program works.
pub(crate) fn own_job() -> Option<String> {
    static FILE: LazyLock<Option<std::ffi::OsString>> =
        LazyLock::new(|| std::env::var_os(HOLDS_FILE_VARIABLE));
    #[cfg(feature = "tokio")]
    if let Ok(held) = HELD.try_with(String::clone) {
        return Some(held);
    }
    std::fs::read_to_string(FILE.as_ref()?).ok().filter(|held| !held.is_empty())
}

/// The messages with ids in the deliveries that a client has handed out.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    hasher: RandomState,
    delivered: Mutex<Delivered>,
}

#[derive(Debug, Default)]
struct Delivered {
    /// By the hash of an id and its queue: the sequence, and a token that the delivery owns. The
    /// server compares the ids, so equal hashes do no harm.
    messages: BTreeMap<(u64, u64), (u64, Weak<()>)>,
    /// How many have stayed when the others were removed.
    kept: usize,
}

impl Holdings {
    fn delivered(&self) -> MutexGuard<'_, Delivered> {
        self.delivered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn hashes(&self, record: &Record<'_>) -> impl Iterator<Item = u64> + use<> {
        let ids = [record.own_id(), record.first_deduplication_id()];
        ids.map(|id| id.map(|id| self.hasher.hash_one(id))).into_iter().flatten()
    }

    /// Notes the messages of a delivery, for as long as the returned token exists.
    pub fn add(&self, taken: &Taken) -> Option<Arc<()>> {
        let ids = taken.with_offsets().flat_map(|(message, _)| {
            self.hashes(&message.record).map(move |hash| (hash, message.sequence))
        });
        let mut ids = ids.peekable();
        ids.peek()?;
        let (token, Delivered { messages, kept }) = (Arc::new(()), &mut *self.delivered());
        if messages.len() > 2 * *kept + ADDED_MIN {
            messages.retain(|_, (_, token)| token.strong_count() > 0);
            *kept = messages.len();
        }
        for (hash, sequence) in ids {
            messages.insert((hash, taken.queue.0), (sequence, Arc::downgrade(&token)));
        }
        Some(token)
    }

    /// Returns a batch in which each message names the held ones with its ids.
    pub fn name_in<'a>(&self, batch: &'a Batch) -> Result<Cow<'a, Batch>, Error> {
        if !batch.has(Tags::ID | Tags::DEDUPLICATION) || self.delivered().messages.is_empty() {
            return Ok(Cow::Borrowed(batch));
        }
        let records = Records::parse(batch.as_bytes(), batch.count()).map_err(Error::Invalid)?;
        let delivered = self.delivered();
        let values_for = |record: Record<'_>| {
            let with_id = |hash| delivered.messages.range((hash, 0)..=(hash, u64::MAX));
            let held = self.hashes(&record).flat_map(with_id);
            let held = held.filter(|(_, (_, token))| token.strong_count() > 0);
            Vec::from_iter(held.map(|((_, queue), it)| value(it.0, QueueId(*queue))))
        };
        if records.iter().all(|record| values_for(record).is_empty()) {
            return Ok(Cow::Borrowed(batch));
        }
        let mut named = Batch::default();
        for record in records.iter() {
            let values = values_for(record);
            let headers =
                values.iter().map(|it| Attribute::Header { name: HOLDS, value: it.as_bytes() });
            named.push_exactly(
                &Vec::from_iter(record.attributes().chain(headers)),
                record.payload,
            )?;
        }
        Ok(Cow::Owned(named))
    }
}

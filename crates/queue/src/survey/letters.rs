//! Sums up dead letters by their task and kind of error.

use std::collections::BTreeMap;

use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{QueueId, Rejection, record};
use ringway_requests::survey::{FailureGroup, Letter, Letters, LettersPage};

use crate::clock::Now;
use crate::log::dead_letter::QUEUE_HEADER;
use crate::log::failure_kind::FailureKind;
use crate::state::control::label::Label;
use crate::store::Store;

/// The letters of a page. With the longest texts, they still fit a frame.
const LETTERS_MAX: u32 = 256;

impl Store {
    /// Returns a page of the dead letters in a queue. The caller parks it like a browse.
    pub fn sum_up_letters(
        &self,
        queue: QueueId,
        ask: &Letters,
        now: Now,
    ) -> Result<LettersPage, Rejection> {
        let found = self.catalog.get(queue)?;
        let group = found.groups.id(found.groups.iter().next().map_or(0, |(index, _)| index));
        let state = if ask.blocked { MessageState::Blocked } else { MessageState::Ready };
        let browse =
            Browse { queue, group, state, cursor: ask.cursor, limit: LETTERS_MAX, bytes_max: 0 };
        let (mut groups, mut letters) = (BTreeMap::<_, FailureGroup>::new(), Vec::new());
        let cursor = self.browse(&browse, now, |standing, bytes| {
            let Some((letter, _)) = record::first(bytes) else { return };
            // A job that was retried has this header too.
            let is_foreign = |home| home != found.name.as_str().as_bytes();
            if !found.name.is_dead_letter() && !letter.header(QUEUE_HEADER).is_some_and(is_foreign)
            {
                return;
            }
            let (failure, died_ms) = (FailureKind::of(&letter), standing.put_ms);
            let (id, FailureKind { task, kind, error }) = (failure.group(), failure);
            if ask.group.as_ref() == Some(&id) {
                let job = String::from_utf8_lossy(Label::of(&letter).id).into_owned();
                letters.push(Letter {
                    sequence: standing.sequence.to_string(),
                    job,
                    died_ms,
                    error: error.clone(),
                });
            }
            let sum = groups.entry(id.clone()).or_default();
            *sum = FailureGroup {
                id,
                task,
                kind,
                count: sum.count + 1,
                last_ms: died_ms,
                last_error: error,
            };
        })?;
        Ok(LettersPage {
            groups: groups.into_values().collect(),
            letters,
            cursor,
            parts: Vec::new(),
        })
    }
}

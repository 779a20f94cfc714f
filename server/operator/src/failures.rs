//! The dead letters of a queue by task and kind of error, and retrying or deleting some of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::request::HeaderFilter;
use ringway_protocol::{Code, QueueId};
use ringway_requests::survey::{FAILURE_GROUP, FailureGroup, Letter, Letters, LettersPage};
use ringway_requests::words::{Ask, Summary};
use serde::{Deserialize, Serialize};

use crate::{Administered, ITEM_BYTES, Server, control, queues_with};

/// The groups that are told apart, and those that are listed.
const GROUPS_MAX: usize = 10_000;
const LISTED_MAX: usize = 100;

#[derive(Debug, Default, Serialize)]
pub struct Failures {
    /// The number of all dead letters.
    pub total: u64,
    /// The largest first.
    pub groups: Vec<FailureGroup>,
    /// The oldest of the group that was asked for.
    pub letters: Vec<Letter>,
}

/// Some dead letters: those of a group, and single ones.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Selection {
    pub group: Option<String>,
    pub sequences: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
pub struct Mended {
    /// How many were retried or deleted.
    pub count: u64,
    /// How many of the selection were not.
    pub left: u64,
}

/// Sums up the dead letters of a queue, and lists up to `most` of one group.
pub async fn list<S: Server>(
    server: &S,
    queue: &str,
    group: Option<&str>,
    most: usize,
) -> Result<Failures, S::Error> {
    let mut pages = Pages::of(letters_of(server, queue).await?.1, group);
    let (mut all, mut groups) = (Failures::default(), BTreeMap::<_, FailureGroup>::new());
    while let Some(page) = pages.next(server).await? {
        all.letters.extend(page.letters.into_iter().take(most - all.letters.len()));
        for mut group in page.groups {
            all.total += group.count;
            let earlier = groups.remove(&group.id);
            group.count += earlier.as_ref().map_or(0, |earlier| earlier.count);
            if groups.len() < GROUPS_MAX {
                let texts = [&group.task, &group.kind, &group.last_error].map(String::len);
                let bytes = 3 * ITEM_BYTES + texts.iter().sum::<usize>();
                server.hold(if earlier.is_none() { bytes } else { 0 })?;
                groups.insert(group.id.clone(), group);
            }
        }
    }
    all.groups.extend(groups.into_values().filter(|it| group.is_none_or(|id| id == it.id)));
    all.groups.sort_by_key(|group| Reverse(group.count));
    all.groups.truncate(LISTED_MAX);
    Ok(all)
}

/// Returns dead letters to the queues in which they have died.
pub async fn retry<S: Administered>(
    server: &S,
    queue: &str,
    chosen: &Selection,
) -> Result<Mended, S::Error> {
    let (sequences, (name, id)) = (chosen.numbers::<S>()?, letters_of(server, queue).await?);
    let (mut count, mut all) = (0, sequences.len() as u64);
    for sequence in sequences.iter().map(u64::to_string) {
        count += server.redrive_with((&name, id), (HeaderFilter::OWN_SEQUENCE, &sequence)).await?;
    }
    if let Some(group) = &chosen.group {
        all += list(server, &name, Some(group), 0).await?.groups.first().map_or(0, |it| it.count);
        count += server.redrive_with((&name, id), (FAILURE_GROUP, group)).await?;
    }
    Ok(Mended { count, left: all.saturating_sub(count) })
}

pub async fn delete<S: Administered>(
    server: &S,
    queue: &str,
    chosen: &Selection,
) -> Result<Mended, S::Error> {
    let (mut sequences, (name, id)) = (chosen.numbers::<S>()?, letters_of(server, queue).await?);
    // A sequence alone would also name a live message of a queue that has no dead letters.
    if !name.ends_with(DEAD_LETTER_SUFFIX) && list(server, &name, None, 0).await?.total == 0 {
        return Ok(Mended { count: 0, left: sequences.len() as u64 });
    }
    let mut pages = Pages::of(id, chosen.group.as_deref());
    while chosen.group.is_some()
        && let Some(page) = pages.next(server).await?
    {
        server.hold(2 * size_of::<u64>() * page.letters.len())?;
        sequences.extend(page.letters.iter().filter_map(|it| it.sequence.parse::<u64>().ok()));
    }
    let mut count = 0;
    for some in sequences.chunks(256) {
        count += u64::from(server.remove_all(id, some).await?);
    }
    Ok(Mended { count, left: sequences.len() as u64 - count })
}

impl Selection {
    fn numbers<S: Server>(&self) -> Result<Vec<u64>, S::Error> {
        let wrong = |sentence: &str| S::refusal(Code::InvalidOption, sentence.into());
        if self.group.is_none() && self.sequences.is_empty() {
            return Err(wrong("name a group or some sequences"));
        }
        self.sequences
            .iter()
            .map(|it| it.parse().map_err(|_| wrong("a sequence is a whole number")))
            .collect()
    }
}

/// Returns the queue that has the dead letters of a queue. That can be the queue itself.
async fn letters_of<S: Server>(server: &S, queue: &str) -> Result<(String, QueueId), S::Error> {
    let is_wanted = |name: &str| ["", DEAD_LETTER_SUFFIX].contains(&&name[queue.len()..]);
    let mut found = queues_with(server, queue, is_wanted).await?;
    let own = found.remove_entry(queue);
    let letters = found.remove_entry(&format!("{queue}{DEAD_LETTER_SUFFIX}"));
    // Letters that cannot move on stay here.
    let first = match &letters {
        Some((_, id)) => Pages::of(*id, None).next(server).await?,
        None => None,
    };
    if let Some((_, id)) = &own
        && first.is_none_or(|page| page.groups.is_empty())
        && let Summary { dead_letters: Some(target), .. } =
            control(server, *id, &Ask::Summary {}).await?
    {
        let sentence = format!("its dead letters move on to {target}: name that queue");
        return Err(S::refusal(Code::Conflict, sentence));
    }
    letters.or(own).ok_or_else(|| S::refusal(Code::NoSuchQueue, "no queue has this name".into()))
}

/// The pages of dead letters that are left to read.
struct Pages {
    whole: QueueId,
    asks: Vec<(QueueId, Letters)>,
}

impl Pages {
    fn of(whole: QueueId, group: Option<&str>) -> Self {
        Self {
            whole,
            asks: vec![(whole, Letters { group: group.map(Into::into), ..Letters::default() })],
        }
    }

    async fn next<S: Server>(&mut self, server: &S) -> Result<Option<LettersPage>, S::Error> {
        let Some((part, ask)) = self.asks.pop() else { return Ok(None) };
        let page: LettersPage = control(server, part, &Ask::DeadLetters(ask.clone())).await?;
        if (part, ask.blocked, ask.cursor) == (self.whole, false, 0) {
            self.asks.extend(page.parts.iter().map(|part| (QueueId(*part), ask.clone())));
        }
        if page.cursor > 0 || !ask.blocked {
            self.asks.push((
                part,
                Letters { blocked: ask.blocked || page.cursor == 0, cursor: page.cursor, ..ask },
            ));
        }
        Ok(Some(page))
    }
}

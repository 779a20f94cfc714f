//! Queues as a page of a list, and one by itself with its options and figures.

use super::fields::whole;
use super::json::object;
use super::problem::Problem;
use super::{options, text};
use crate::queues::{Figures, Queues, Refused};
use crate::response::Body;
use ::http::{Response, StatusCode};
use ringway_protocol::Pattern;
use ringway_protocol::limits::LIST_ENTRIES_MAX;
use ringway_requests::words::{Ask, Defined};
use serde::{Serialize, Serializer};

/// Requests for one page: a pattern may match few of very many names.
const LOOKS_MAX: usize = 16;

/// Which queues are listed.
#[derive(Debug)]
pub struct Wanted {
    prefix: String,
    pattern: Option<String>,
    limit: u32,
    cursor: u64,
}

#[derive(Serialize)]
struct Listed {
    queue: String,
    ready: u64,
    leased: u64,
}

impl Wanted {
    pub fn of(query: &str) -> Result<Self, Problem> {
        let (prefix, pattern) = (String::new(), None);
        let mut wanted = Self { prefix, pattern, limit: LIST_ENTRIES_MAX, cursor: 0 };
        for (name, value) in text::pairs(query) {
            let number = || {
                whole(&value).ok_or_else(|| {
                    Problem::wrong(format!("'{name}' is {value}: write a whole number"))
                })
            };
            match &*name {
                "prefix" => wanted.prefix = value.into_owned(),
                "pattern" => wanted.pattern = Some(value.into_owned()),
                "limit" => match number()? {
                    limit @ 1..=1024 => wanted.limit = limit as u32,
                    _ => return Err(Problem::wrong("'limit' is 1 to 1024")),
                },
                "cursor" => wanted.cursor = number()?,
                _ => {
                    let names = "prefix, pattern, limit, cursor";
                    let sentence =
                        format!("'{name}' is unknown: the options of a list are {names}");
                    return Err(Problem::wrong(sentence));
                }
            }
        }
        Ok(wanted)
    }
}

/// A page of the queues. It is short where a pattern matches few names.
pub async fn list(queues: &Queues, wanted: &Wanted) -> Result<Response<Body>, Refused> {
    let pattern = wanted.pattern.as_deref().map(Pattern::new).transpose()?;
    let literal = pattern.map(|pattern| pattern.literal_prefix()).unwrap_or_default();
    // The longer of the two says more, and the other one is looked at here.
    let prefix = if literal.len() > wanted.prefix.len() { literal } else { &wanted.prefix };
    let (mut found, mut cursor) = (Vec::new(), wanted.cursor);
    for _ in 0..LOOKS_MAX {
        let left = wanted.limit - found.len() as u32;
        let page = queues.list(cursor, left, prefix).await?;
        let fits = |name: &str| {
            name.starts_with(&wanted.prefix) && pattern.is_none_or(|pattern| pattern.matches(name))
        };
        let fitting = page.queues.into_iter().filter(|queue| fits(&queue.name));
        found.extend(fitting.map(|queue| Listed {
            queue: queue.name,
            ready: queue.ready,
            leased: queue.leased,
        }));
        cursor = page.next_cursor;
        if cursor == 0 || found.len() as u32 == wanted.limit {
            break;
        }
    }
    // As text, since it may be over 2^53; `null` after the last page.
    let next_cursor = (cursor != 0).then(|| cursor.to_string());
    let why = queues.absence();
    Ok(object!(
        StatusCode::OK,
        queues: found,
        next_cursor: next_cursor,
        incomplete if (why.is_some()): why,
    ))
}

/// Figures as an object.
struct Named(Figures);

impl Serialize for Named {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().copied())
    }
}

#[derive(Serialize)]
struct Group {
    group: String,
    paused: bool,
    single_active: bool,
    /// The figure `position`, which is a sequence, for programs whose numbers end at 2^53.
    position_text: String,
    figures: Named,
}

/// A queue with all that is known of it.
pub async fn inspect(queues: &Queues, name: &str) -> Result<Response<Body>, Refused> {
    let seen = queues.on_existing(name, async |queue| {
        let described = queues.describe(queue).await?;
        let Defined { options, .. } = queues.control_of(queue, &Ask::Options {}).await?;
        Ok((described, options, queues.stat(queue).await?, queues.groups(queue).await?))
    });
    let ((_, paused, parts), options, figures, groups) = seen.await?;
    let groups = groups.into_iter().map(|(group, flags, figures)| {
        let position = figures.iter().find(|(name, _)| *name == "position");
        let position_text = position.map_or(0, |(_, position)| *position).to_string();
        let (paused, single_active) = (flags.paused, flags.single_active);
        Group { group, paused, single_active, position_text, figures: Named(figures) }
    });
    Ok(object!(
        StatusCode::OK,
        queue: name,
        options: options,
        puts_paused: paused.puts,
        takes_paused: paused.takes,
        parts: parts,
        figures: Named(figures),
        groups: groups.collect::<Vec<_>>(),
    ))
}

/// Changes the options and pauses of a queue that a body names.
pub async fn alter(queues: &Queues, name: &str, body: &[u8]) -> Result<(), Problem> {
    let seen =
        queues.on_existing(name, async |queue| Ok((queue, queues.describe(queue).await?))).await?;
    let (queue, (_, pauses, _)) = seen;
    let mut paused = pauses;
    let patch = options::patch(&text::decode(body)?, |_| true, Some(&mut paused))?;
    if !patch.is_empty() {
        queues.control_of::<Defined>(queue, &Ask::Alter(patch)).await?;
    }
    if paused != pauses {
        queues.pause(queue, paused).await?;
    }
    Ok(())
}

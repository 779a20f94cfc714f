//! Writes definitions piece by piece. A queue can have a million schedules, so a piece has at most
//! one page of them, and an export keeps none.

use std::collections::BTreeMap;
use std::collections::btree_map::IntoIter;

use ringway_protocol::name::is_internal;
use ringway_protocol::{Code, QueueId};
use ringway_requests::definition::{Definition, Value};
use ringway_requests::words::{Ask, to_json};
use serde::Serialize;
use serde::de::IgnoredAny;

use super::{Bindings, Schedules, Sqs, bindings, read};
use crate::{Server, control, queues_with};

/// A long text that is read from a server while it is written.
#[allow(async_fn_in_trait, reason = "its futures stay on their thread")]
pub trait Pieces {
    /// Returns the next piece, or `None` at the end.
    async fn next<S: Server>(&mut self, server: &S) -> Result<Option<String>, S::Error>;
}

/// The file for the queues with a prefix, as TOML. A queue that is deleted meanwhile is left out,
/// or ends early.
pub struct Export {
    queues: IntoIter<String, QueueId>,
    bindings: Bindings,
    begun: Option<Begun>,
}

/// The rest of a queue whose first piece is written.
struct Begun {
    name: String,
    schedules: Schedules,
    sqs: Option<Sqs>,
    may_see_payloads: bool,
}

impl Export {
    /// Finds the queues, unless there are more than `most`.
    pub async fn begin<S: Server>(server: &S, prefix: &str, most: usize) -> Result<Self, S::Error> {
        let mut count = 0;
        let is_wanted = |name: &str| {
            count += 1;
            count <= most && !is_internal(name)
        };
        let queues = queues_with(server, prefix, is_wanted).await?;
        let bindings = bindings(server, queues.values().copied()).await?;
        if count > most {
            let sentence =
                format!("there are over {most} queues: give a prefix, or run `ringway export`");
            return Err(S::refusal(Code::TooLarge, sentence));
        }
        Ok(Self { queues: queues.into_iter(), bindings, begun: None })
    }

    async fn begin_queue<S: Server>(
        &mut self,
        server: &S,
        name: String,
        id: QueueId,
    ) -> Result<String, S::Error> {
        let mut queue = read(server, &name, id, &mut self.bindings).await?;
        // A cluster needs no word for this, and a single server would refuse it.
        let is_usual = queue.options.get("level") == Some(&Value::from("replicated"));
        // Naming the built-in limit would make it a ceiling for the attempts of jobs.
        let built_in = Definition::default().values();
        let is_implicit = !queue.has_chosen_deliveries
            && queue.options.get("deliveries_max") == built_in.get("deliveries_max");
        queue.options = queue.options.only(|option| match option.name {
            "level" => !is_usual,
            "deliveries_max" => !is_implicit,
            _ => true,
        });
        let (schedules, sqs) = (Schedules::of(id), queue.sqs.take());
        let text = tables(&name, queue);
        self.begun = Some(Begun { name, schedules, sqs, may_see_payloads: false });
        Ok(text)
    }

    async fn continue_queue<S: Server>(
        &mut self,
        server: &S,
        mut begun: Begun,
    ) -> Result<String, S::Error> {
        let Some(page) = begun.schedules.next(server).await? else {
            let sqs = begun.sqs.map(|sqs| tables(&begun.name, BTreeMap::from([("sqs", sqs)])));
            return Ok(sqs.unwrap_or_default());
        };
        if !std::mem::replace(&mut begun.may_see_payloads, true) {
            // This refuses a user from whom their payloads were hidden.
            let IgnoredAny = control(server, begun.schedules.queue, &Ask::Watch {}).await?;
        }
        let text = tables(&begun.name, BTreeMap::from([("schedules", page)]));
        self.begun = Some(begun);
        Ok(text)
    }
}

impl Pieces for Export {
    async fn next<S: Server>(&mut self, server: &S) -> Result<Option<String>, S::Error> {
        loop {
            let piece = match self.begun.take() {
                Some(begun) => self.continue_queue(server, begun).await,
                None => match self.queues.next() {
                    Some((name, id)) => self.begin_queue(server, name, id).await,
                    None => return Ok(None),
                },
            };
            match piece {
                Err(error) if S::code_of(&error) == Some(Code::NoSuchQueue) => {}
                piece => return piece.map(Some),
            }
        }
    }
}

/// Returns some tables of a queue. TOML leaves out the header of a table that only has tables.
fn tables(queue: &str, tables: impl Serialize) -> String {
    let file = BTreeMap::from([("queues", BTreeMap::from([(queue, tables)]))]);
    toml::to_string(&file).expect("TOML has all its types") + "\n"
}

/// The definition of one queue, as a line of JSON.
pub struct Document {
    /// The object without its schedules and its end, until it is written.
    start: Option<String>,
    schedules: Option<Schedules>,
    has_schedules: bool,
}

impl Document {
    /// Reads all but the schedules.
    pub async fn begin<S: Server>(
        server: &S,
        name: &str,
        id: QueueId,
        with_bindings: bool,
    ) -> Result<Self, S::Error> {
        let mut bindings =
            if with_bindings { bindings(server, [id]).await? } else { Bindings::new() };
        let mut start = to_json(&read(server, name, id, &mut bindings).await?);
        start.pop();
        Ok(Self { start: Some(start), schedules: Some(Schedules::of(id)), has_schedules: false })
    }
}

impl Pieces for Document {
    async fn next<S: Server>(&mut self, server: &S) -> Result<Option<String>, S::Error> {
        let Some(schedules) = self.schedules.as_mut().filter(|_| self.start.is_none()) else {
            return Ok(self.start.take());
        };
        let Some(page) = schedules.next(server).await? else {
            self.schedules = None;
            return Ok(Some(if self.has_schedules { "}}\n" } else { "}\n" }.into()));
        };
        let is_first = !std::mem::replace(&mut self.has_schedules, true);
        let (before, json) = (if is_first { r#","schedules":{"# } else { "," }, to_json(&page));
        Ok(Some([before, &json[1..json.len() - 1]].concat()))
    }
}

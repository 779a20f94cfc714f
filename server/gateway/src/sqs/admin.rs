//! The actions that create, list, change, empty and delete queues.

use super::Call;
use super::attributes::{self, CREATED, Defined, FIFO, MODIFIED, Queue, REDRIVE};
use super::fault::{Fault, Kind};
use super::input::is_plain_name;
use super::message::is_text;
use super::output::Output;
use crate::queues::Figures;
use ringway_protocol::limits::LIST_ENTRIES_MAX;
use ringway_protocol::name::{DEAD_LETTER_SUFFIX, is_internal};
use ringway_protocol::request::DEFAULT_GROUP_NAME;
use ringway_protocol::{Code, QueueId};
use ringway_requests::definition::FIFO_SUFFIX;
use ringway_requests::queues::Ask;
use std::collections::BTreeSet;

/// Begins the label of a tag.
const TAG: &str = "tag:";
const TAGS_MAX: usize = 50;
/// The label with the time of the last purge, and the seconds until the next one.
const PURGED: &str = "PurgedTimestamp";
const PURGE_SECONDS: u64 = 60;
/// Repeats of a request, which are enough for 100 million messages that are not ready.
const REPEATS_MAX: usize = 50_000;
/// How often a change is tried while other clients change the queue too.
const CHANGES_MAX: usize = 16;
/// Queues of one page.
pub const PAGE_MAX: u32 = 1_000;

impl<'a> Call<'a> {
    pub(super) async fn create_queue(&self, out: &mut Output) -> Result<(), Fault> {
        let name = self.input.required("QueueName")?;
        let given = self.given_attributes()?;
        let is_fifo = given.iter().any(|it| it.0 == FIFO && it.1.eq_ignore_ascii_case("true"));
        let base = if is_fifo { name.strip_suffix(FIFO_SUFFIX) } else { Some(name) };
        if !base.is_some_and(is_plain_name) || name.len() > 80 {
            return Err(Kind::Parameter.with(
                "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in \
                 length. The name of a FIFO queue, and no other, must end with the .fifo suffix.",
            ));
        }
        let mut new = Defined::new(self.queues.session.partition_of(name), name);
        given.iter().try_for_each(|(name, value)| new.set(name, value))?;
        add_tags(&mut new, &self.input.text_map("tags", "Tag")?)?;
        [CREATED, MODIFIED].iter().for_each(|time| new.set_label(time, self.seconds()));
        // A user who may only use a queue can still create it again, as frameworks do.
        let mut found = self.find(name).await?;
        if found.is_none() {
            self.check_dead_letters(&new).await?;
            let create = Ask::Create(name.to_owned(), new.definition.clone());
            if !self.queues.ask_about::<bool>(new.id, create).await? {
                found = Some(self.look_up(name).await?);
            }
        }
        if found.as_ref().is_some_and(|old| old.definition.dedup_ms < new.definition.dedup_ms) {
            return Err(Kind::QueueExists.with(format!(
                "A queue already exists with the same name, and without the deduplication of a \
                 FIFO queue: run `ringway queue alter {name} --dedup 5m`"
            )));
        }
        if let Some(old) = found
            && let Some((name, _)) = given.iter().find(|it| !old.agrees_with(&new, it.0, self))
        {
            return Err(Kind::QueueExists.with(format!(
                "A queue already exists with the same name and a different value for attribute \
                 {name}"
            )));
        }
        out.text("QueueUrl", &self.url(name));
        Ok(())
    }

    pub(super) async fn get_queue_url(&self, out: &mut Output) -> Result<(), Fault> {
        let queue = self.look_up(self.input.required("QueueName")?).await?;
        out.text("QueueUrl", &self.url(queue.name));
        Ok(())
    }

    pub(super) async fn list_queues(&self, out: &mut Output) -> Result<(), Fault> {
        let prefix = self.input.text("QueueNamePrefix")?.unwrap_or_default();
        let names = self.names(prefix, async |_, _| Ok(true)).await?;
        self.write_page(names, "QueueUrls", out)
    }

    /// Returns the first wanted names after the token of the request, and one more than a page.
    pub(super) async fn names(
        &self,
        prefix: &str,
        is_wanted: impl AsyncFn(&str, QueueId) -> Result<bool, Fault>,
    ) -> Result<BTreeSet<String>, Fault> {
        let after = self.input.text("NextToken")?.unwrap_or_default();
        let (mut names, mut cursor) = (BTreeSet::new(), 0);
        loop {
            let (next, page) = self.queues.list_ids(cursor, LIST_ENTRIES_MAX, prefix).await?;
            for (name, id) in page {
                let suffixes = [DEAD_LETTER_SUFFIX, ringway_workflows::SUFFIX];
                let is_hidden = is_internal(&name) || suffixes.iter().any(|it| name.ends_with(it));
                if *name > *after && !is_hidden && is_wanted(&name, id).await? {
                    names.insert(name);
                }
                if names.len() > PAGE_MAX as usize + 1 {
                    names.pop_last();
                }
            }
            cursor = next;
            if cursor == 0 {
                return Ok(names);
            }
        }
    }

    pub(super) fn write_page(
        &self,
        names: BTreeSet<String>,
        list: &str,
        out: &mut Output,
    ) -> Result<(), Fault> {
        let most = self.input.number("MaxResults", 1..=PAGE_MAX)?.map(|most| most as usize);
        // Only the list of sources is a required field.
        if !names.is_empty() || list == "queueUrls" {
            out.begin_list(list);
            for name in names.iter().take(most.unwrap_or(PAGE_MAX as usize)) {
                out.text_item("QueueUrl", &self.url(name));
            }
            out.end_list();
        }
        let last = most.filter(|most| *most < names.len()).and_then(|it| names.iter().nth(it - 1));
        last.into_iter().for_each(|last| out.text("NextToken", last));
        Ok(())
    }

    /// Also deletes `NAME.dead`. It is hidden from SQS, and its letters would reappear with a new
    /// queue of this name.
    pub(super) async fn delete_queue(&self) -> Result<(), Fault> {
        let queue = self.look_up(self.queue_name()?).await?;
        self.queues.delete(queue.id).await?;
        if let Some(dead) = self.find(&[queue.name, DEAD_LETTER_SUFFIX].concat()).await? {
            self.queues.delete(dead.id).await?;
        }
        Ok(())
    }

    pub(super) async fn purge_queue(&self) -> Result<(), Fault> {
        let queue @ Defined { id, name, .. } = self.look_up(self.queue_name()?).await?;
        let last = queue.label(PURGED).and_then(|last| last.parse().ok());
        if last.is_some_and(|last| self.seconds().abs_diff(last) < PURGE_SECONDS) {
            return Err(Kind::Purging.with(format!(
                "Only one PurgeQueue operation on {name} is allowed every {PURGE_SECONDS} seconds."
            )));
        }
        // Messages can be taken until the first purge, and can return until the second one.
        self.queues.purge(id).await?;
        self.repeat(id, Ask::Clear {}).await?;
        self.queues.purge(id).await?;
        self.change(|queue| {
            queue.set_label(PURGED, self.seconds());
            Ok(())
        })
        .await
    }

    /// Repeats a request while its reply says that there may be more to do.
    async fn repeat(&self, queue: QueueId, ask: Ask) -> Result<(), Fault> {
        for _ in 0..REPEATS_MAX {
            if !self.queues.ask_about::<bool>(queue, ask.clone()).await? {
                break;
            }
        }
        Ok(())
    }

    pub(super) async fn get_attributes(&self, out: &mut Output) -> Result<(), Fault> {
        let queue = self.look_up(self.queue_name()?).await?;
        let figures = self.queues.stat(queue.id).await?;
        let groups = self.queues.groups(queue.id).await?;
        let own = groups.iter().find(|(name, ..)| name == DEFAULT_GROUP_NAME);
        let count = |names| own.map_or(0, |(.., figures)| sum(figures, names));
        // A message is visible after its last timeout too. Older hosts have no such messages.
        let overdue = match count(&["delayed"]) {
            0 => 0,
            most => self.queues.ask_about(queue.id, Ask::Overdue {}).await.unwrap_or(0).min(most),
        };
        let (visible, hidden) = (count(&["ready", "blocked"]), count(&["leased", "delayed"]));
        let time = |name| (name, Some(queue.label(name).unwrap_or("0").to_owned()));
        let mut all = vec![
            ("QueueArn", Some(self.arn(queue.name))),
            ("ApproximateNumberOfMessages", Some((visible + overdue).to_string())),
            ("ApproximateNumberOfMessagesNotVisible", Some((hidden - overdue).to_string())),
            ("ApproximateNumberOfMessagesDelayed", Some(sum(&figures, &["scheduled"]).to_string())),
            time(CREATED),
            time(MODIFIED),
        ];
        all.extend(attributes::settable().map(|name| (name, queue.get(name, self))));
        let wanted = self.input.texts("AttributeNames", "AttributeName")?;
        if let Some(name) =
            wanted.iter().find(|it| **it != "All" && all.iter().all(|known| known.0 != **it))
        {
            return Err(attributes::unknown(name));
        }
        all.retain(|(name, _)| wanted.contains(name) || wanted.contains(&"All"));
        let shown = Vec::from_iter(all.into_iter().filter_map(|(name, it)| Some((name, it?))));
        out.text_map(("Attribute", "Name"), &shown);
        Ok(())
    }

    pub(super) async fn set_attributes(&self) -> Result<(), Fault> {
        let given = self.given_attributes()?;
        self.change(|queue| {
            queue.set_label(MODIFIED, self.seconds());
            given.iter().try_for_each(|(name, value)| queue.set(name, value))
        })
        .await
    }

    pub(super) async fn list_tags(&self, out: &mut Output) -> Result<(), Fault> {
        out.text_map(("Tag", "Key"), &tags(&self.look_up(self.queue_name()?).await?));
        Ok(())
    }

    pub(super) async fn tag(&self) -> Result<(), Fault> {
        let given = self.input.text_map("Tags", "Tag")?;
        self.change(|queue| add_tags(queue, &given)).await
    }

    pub(super) async fn untag(&self) -> Result<(), Fault> {
        let keys = self.input.texts("TagKeys", "TagKey")?;
        self.change(|queue| {
            keys.iter().for_each(|key| queue.set_label(&[TAG, key].concat(), ""));
            Ok(())
        })
        .await
    }

    /// Changes the definition of the request's queue, without undoing a change of another client.
    pub(super) async fn change(
        &self,
        edit: impl Fn(&mut Defined<'a>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        for _ in 0..CHANGES_MAX {
            let mut queue = self.look_up(self.queue_name()?).await?;
            let (before, delay_seconds) = (queue.dead_letters(), Queue::of(&queue).delay_seconds);
            edit(&mut queue)?;
            if queue.dead_letters() != before {
                self.check_dead_letters(&queue).await?;
            }
            // Otherwise new messages would pass those that have the longer delay.
            let hurries = queue.is_fifo() && Queue::of(&queue).delay_seconds < delay_seconds;
            if hurries {
                self.repeat(queue.id, Ask::EndDelays {}).await?;
            }
            match self.queues.ask_about(queue.id, Ask::Define(queue.definition)).await {
                Err(why) if why.code == Code::Conflict => {}
                Ok(()) if hurries => return self.repeat(queue.id, Ask::EndDelays {}).await,
                done => return Ok(done?),
            }
        }
        Err(Kind::Throttled.with("Other clients keep changing the queue: try again."))
    }

    /// Like [`Call::look_up`], for a queue that need not exist.
    pub(super) async fn find<'n>(&self, name: &'n str) -> Result<Option<Defined<'n>>, Fault> {
        match self.look_up(name).await {
            Err(fault) if fault.kind == Kind::NoSuchQueue => Ok(None),
            found => found.map(Some),
        }
    }

    async fn check_dead_letters(&self, queue: &Defined<'_>) -> Result<(), Fault> {
        let Some(name) = &queue.definition.settings.dead_letters else { return Ok(()) };
        let missing =
            || Fault::value(REDRIVE, &self.arn(name), "Dead letter target does not exist");
        self.find(name).await?.map(drop).ok_or_else(missing)
    }

    fn seconds(&self) -> u64 {
        self.queues.session.executor().now().wall_ms / 1_000
    }
}

fn sum(figures: &Figures, names: &[&str]) -> u64 {
    figures.iter().filter(|(name, _)| names.contains(name)).map(|(_, figure)| figure).sum()
}

fn tags<'q>(queue: &'q Defined<'_>) -> Vec<(&'q str, &'q String)> {
    let labels = queue.definition.settings.labels.iter();
    labels.filter_map(|(name, value)| Some((name.strip_prefix(TAG)?, value))).collect()
}

fn add_tags(queue: &mut Defined<'_>, given: &[(&str, &str)]) -> Result<(), Fault> {
    let fits = |text: &str, most| text.chars().nth(most).is_none() && is_text(text);
    let labels = given.iter().map(|(key, value)| ([TAG, key].concat(), value.to_string()));
    queue.definition.settings.labels.extend(labels);
    let are_valid =
        given.iter().all(|(key, it)| !key.is_empty() && fits(key, 128) && fits(it, 256));
    (are_valid && tags(queue).len() <= TAGS_MAX).then_some(()).ok_or(Kind::Parameter.with(
        "A queue has at most 50 tags, with keys of 1 to 128 characters and values of up to 256.",
    ))
}

//! Carries out requests that are not on the path of a message: they create, find, list, describe,
//! change, empty and delete queues.

use std::rc::Rc;

use ringway_protocol::Tag;
use ringway_protocol::limits::REPORT_BYTES_MAX;
use ringway_protocol::name::{DEAD_LETTER_SUFFIX, REPORTS, is_internal};
use ringway_protocol::pattern::Pattern;
use ringway_protocol::reply::{
    self, GROUP_COLUMNS, ListEntry, QUEUE_COLUMNS, SHARD_COLUMNS, browse_entry,
};
use ringway_protocol::request::{Binding, Browse, ChangeGroup, GroupOperation, Sequences};
use ringway_protocol::{
    Attribute, Code, FullPolicy, Header, Kind, Level, Permission, QueueId, QueueOptions, Rejection,
    Request, copy, frame, record,
};
use ringway_workflows::words::with_field;

use super::finish::Sender;
use super::{Asker, Performed, Performer};
use crate::limits::{POOL_REPORT_MS, POOL_REPORTS_MAX};
use crate::origin::{Origin, UserId};
use crate::path::operations::spread::spread_over;
use crate::queue::{Posting, QUEUE_HEADER, listing, named_queue};
use crate::world::Outgoing;

const SECOND_GREETING: Rejection =
    Rejection::new(Code::InvalidOption, "a connection is greeted once");

impl Performer {
    /// Carries out a request that is not on the path of a message.
    #[cold]
    pub(super) fn administer(
        &mut self,
        asker: Asker,
        request: Request<'_>,
        out: &mut Outgoing,
    ) -> Result<Performed, Rejection> {
        let (kind, ids, out) = (request.kind(), asker.ids(), &mut out.bytes);
        self.check_disk_for(&request)?;
        match request {
            Request::Declare { name, options } => {
                self.may_declare(asker.origin, name)?;
                let (queue, created) = match options {
                    Some(options) => self.declare_whole(asker.origin.identity.user, name, options),
                    None => self.declare(name, None),
                }?;
                reply::declared(out, ids, queue, created);
            }
            Request::Open { name } => {
                let queue = match self.stores.open(name) {
                    // The queue of the reports is not created here, because the first report
                    // creates it with its own options. Monitors look for it all the time, which
                    // does not count as a refused request.
                    Err(why) if name == REPORTS => {
                        let why = Rejection { code: Code::NoSuchQueue, ..why };
                        reply::refused(out, kind, ids, why);
                        return Ok(Performed::Answered);
                    }
                    Err(why) if why.code == Code::NoSuchQueue && self.auto_declare => {
                        self.may_declare(asker.origin, name)?;
                        self.declare(name, None)?.0
                    }
                    opened => opened?,
                };
                self.update_queue_count();
                reply::number(out, kind, ids, queue.0);
            }
            Request::Purge { queue } => {
                let removed = self.stores.of(queue).purge(queue, asker.origin)?;
                let Some(removed) = removed else { return Ok(Performed::Waiting(0)) };
                reply::number(out, kind, ids, removed);
            }
            Request::Delete { queue } => {
                let removed = self.delete(queue)?;
                reply::number(out, kind, ids, removed);
            }
            Request::Stat { queue } => self.stat(ids, queue, out)?,
            Request::List { cursor, limit, prefix } => {
                self.list(asker, cursor, limit, prefix, out);
            }
            Request::Ping => {
                frame::write(out, Header::reply(kind, Code::Ok, ids.stream, ids.request), |_| ());
            }
            Request::Echo(body) => {
                let mut header = Header::reply(kind, Code::Ok, ids.stream, ids.request);
                header.length = body.len() as u32;
                out.extend_from_slice(&header.encode());
                copy::append(out, body);
            }
            Request::Bindings { cursor, limit } => {
                self.stores.partitions().check_whole()?;
                self.list_bindings(ids, cursor, limit, out);
            }
            Request::Greet(_) => return Err(SECOND_GREETING),
            Request::Put(_)
            | Request::Take(_)
            | Request::Ack(_)
            | Request::Nack(_)
            | Request::Transfer(_)
            | Request::Upload(_)
            | Request::Download(_) => unreachable!("a message's way does not lead here"),
            Request::Extend { queue, lease, lease_ms } => {
                let lasting = self.stores.of(queue).extend(queue, lease, lease_ms, self.now)?;
                reply::pair(out, kind, ids, lasting);
            }
            Request::Group(change) => self.change_group(ids, &change, out)?,
            Request::Groups { queue } => self.list_groups(ids, queue, out)?,
            Request::Browse(browse) => self.browse(asker, &browse, out)?,
            Request::Remove { queue, sequences } => self.remove(ids, queue, sequences, out)?,
            Request::Alter { queue, options } => {
                self.stores.of(queue).alter(queue, options, self.now)?;
                self.stores.of(queue).note_named(queue, None)?;
                self.choose_limits(asker.origin.identity.user, queue)?;
                self.note_altered(queue);
                reply::done(out, kind, ids);
            }
            Request::Pause { queue, puts, takes } => {
                self.stores.of(queue).pause(queue, puts, takes)?;
                reply::done(out, kind, ids);
            }
            Request::Describe { queue } => {
                let parts = self.spreads.get(queue).map_or(1, |spread| spread.parts.len());
                reply::described(out, ids, &self.stores.get(queue).describe(queue, parts as u16)?);
            }
            Request::Rename { queue, name } => {
                self.rename(queue, name)?;
                reply::number(out, kind, ids, queue.0);
            }
            Request::Subscribe(subscribe) => return self.subscribe(asker, &subscribe, out),
            Request::Credit(credit) => return self.credit(asker, &credit, out),
            Request::Unsubscribe { queue, subscription } => {
                return self.unsubscribe(asker, queue, subscription, out);
            }
            Request::Workflow { queue, ask } => return self.workflow(asker, queue, ask, out),
            Request::Control { queue, ask } => return self.control(asker, queue, ask, out),
            Request::Finish(finish) => return self.finish(asker, &finish, out),
            Request::Report { queue, json } => {
                self.report(queue, json)?;
                reply::done(out, kind, ids);
            }
            Request::Publish(_) | Request::Move(_) | Request::Bind(_) | Request::Unbind(_) => {
                let sentence = "what concerns several shards is carried out where it arrives";
                return Err(Rejection::new(Code::Unsupported, sentence));
            }
        }
        Ok(Performed::Answered)
    }

    /// Creates, changes or deletes a group.
    fn change_group(
        &mut self,
        ids: Tag,
        change: &ChangeGroup<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Rejection> {
        let ChangeGroup { queue, name, operation } = *change;
        // The parts of a spread queue must not differ.
        let _claim = if self.is_part(queue) { None } else { Some(self.claim_for_group(change)?) };
        let (group, changed) = match operation {
            GroupOperation::Create { start, flags } => {
                self.stores.of(queue).create_group(queue, name, start, flags, self.now)?
            }
            GroupOperation::Alter { flags } => {
                (self.stores.of(queue).alter_group(queue, name, flags)?, true)
            }
            GroupOperation::Delete => (self.stores.of(queue).delete_group(queue, name)?, true),
        };
        // A workflow whose group was missing gets its results again.
        self.await_results(queue);
        reply::group(out, ids, group, changed);
        Ok(())
    }

    fn list_groups(
        &mut self,
        ids: Tag,
        queue: QueueId,
        out: &mut Vec<u8>,
    ) -> Result<(), Rejection> {
        let (mut count, mut entries) = (0, Vec::new());
        self.stores.get(queue).groups(queue, |group, flags, name, figures| {
            count += 1;
            reply::group_entry(&mut entries, group, flags, name, figures);
        })?;
        reply::groups(out, ids, (count, GROUP_COLUMNS.len()), |out| {
            out.extend_from_slice(&entries)
        });
        Ok(())
    }

    /// Refuses to declare a queue that does not exist if the user may not create it. A user who may
    /// use a queue may also declare it again.
    pub fn may_declare(&self, origin: Origin, name: &str) -> Result<(), Rejection> {
        let checked = self.gate.check(origin.identity.user, Some(Permission::Administer), name);
        if self.stores.open(name).is_ok() { Ok(()) } else { checked }
    }

    /// Returns how many queues were renamed so far, on all shards.
    pub fn renames(&self) -> u64 {
        self.stats.iter().map(|stats| stats.renames.get()).sum()
    }

    /// Creates a queue on this shard, or finds it if it exists. Returns its id, and whether it was
    /// created. Refuses options that would spread the queue over several shards.
    pub fn declare(
        &mut self,
        name: &str,
        options: Option<QueueOptions>,
    ) -> Result<(QueueId, bool), Rejection> {
        if let Some(options) = &options
            && spread_over(options, self.stores.partitions()) > 1
        {
            let sentence = "a spread queue is declared over a connection";
            return Err(Rejection::new(Code::Unsupported, sentence));
        }
        self.may_make(name)?;
        let partition = self.stores.partitions().named(name);
        self.declare_part(partition, name, options, 0)
    }

    /// Creates a part of a spread queue in a partition of this shard, or finds it. Returns its id,
    /// and whether it was created. Part number 0 is a queue like any other.
    pub fn declare_part(
        &mut self,
        partition: usize,
        name: &str,
        options: Option<QueueOptions>,
        number: u8,
    ) -> Result<(QueueId, bool), Rejection> {
        let declared = self.stores.at(partition).declare_part(name, options, number)?;
        self.deleted.forget(name);
        self.update_queue_count();
        Ok(declared)
    }

    /// Renames a queue of this shard. The new name must belong to the same partition.
    fn rename(&mut self, queue: QueueId, name: &str) -> Result<(), Rejection> {
        if self.stores.get(queue).has_workflow(queue) {
            let sentence = "the messages of its steps name the queue of a workflow: define the \
                workflow under the new name";
            return Err(Rejection::new(Code::Conflict, sentence));
        }
        if self.stores.partitions().named(name) != queue.partition() {
            self.stores.get(queue).check_movable(queue, self.now)?;
            let sentence = "queues of that name live in another partition: declare, move, delete";
            return Err(Rejection::new(Code::OtherShard, sentence));
        }
        let dead_letters = format!("{}{DEAD_LETTER_SUFFIX}", self.stores.get(queue).name(queue)?);
        if self
            .stores
            .get(queue)
            .open(&dead_letters)
            .is_ok_and(|dead_letters| self.spreads.has(dead_letters))
        {
            let sentence = "its dead letters are spread, and their name places the parts";
            return Err(Rejection::new(Code::OtherShard, sentence));
        }
        self.stores.of(queue).rename(queue, name)?;
        self.stats().renames.add(1);
        self.update_queue_count();
        Ok(())
    }

    /// Returns the name of a queue of this shard.
    pub fn name_of(&self, queue: QueueId) -> Result<String, Rejection> {
        self.stores.get(queue).name(queue).map(str::to_owned)
    }

    /// Deletes a queue of this shard. Returns how many messages it held. The caller must remove the
    /// queue's bindings on all shards.
    pub fn delete(&mut self, queue: QueueId) -> Result<u64, Rejection> {
        let name = self.name_of(queue)?;
        let removed = self.stores.of(queue).delete(queue)?;
        self.deleted.note(name);
        self.update_queue_count();
        Ok(removed)
    }

    /// Publishes the number of queues.
    pub fn update_queue_count(&mut self) {
        self.stats().queues.set(self.stores.queues() as u64);
    }

    fn stat(
        &mut self,
        ids: Tag,
        queue: Option<QueueId>,
        out: &mut Vec<u8>,
    ) -> Result<(), Rejection> {
        let header = Header::reply(Kind::Stat, Code::Ok, ids.stream, ids.request);
        let (columns, rows) = match queue {
            Some(queue) => {
                (QUEUE_COLUMNS.len(), vec![self.stores.get(queue).stat(queue, self.now)?.to_vec()])
            }
            None => {
                let uptime_ms = self.now.ms() - self.started_ms;
                let created_ms = self.data_created_ms;
                let data_age_ms = created_ms.map_or(0, |at| self.now.ms().saturating_sub(at));
                // All shards have the same disk, and one that sleeps has not seen it change.
                let is_full =
                    self.not_stored.is_some_and(|why| why.code == Code::ResourceExhausted);
                let rows = self.stats.iter().enumerate().map(|(shard, stats)| {
                    let mut row = stats.row(shard, uptime_ms, data_age_ms);
                    row.push(is_full.into());
                    row
                });
                (SHARD_COLUMNS.len(), rows.collect())
            }
        };
        frame::write(out, header, |out| {
            reply::figures(out, columns, rows.into_iter());
        });
        Ok(())
    }

    /// Writes a page of the plane's bindings, which every shard knows.
    fn list_bindings(&mut self, ids: Tag, cursor: u64, limit: u32, out: &mut Vec<u8>) {
        let (page, next) = self.bindings.page(cursor, limit);
        let entries = page.into_iter().map(|(queue, pattern)| {
            let pattern = Pattern::new(pattern).expect("it was checked when it was bound");
            Binding { queue, pattern }
        });
        reply::bindings(out, ids, next, entries);
    }

    /// Writes a page of the queues of this shard that the user may see, and that are served.
    /// Internal queues need a prefix that asks for them.
    fn list(&mut self, asker: Asker, cursor: u64, limit: u32, prefix: &str, out: &mut Vec<u8>) {
        let Origin { identity, stream, request, .. } = asker.origin;
        let header = Header::reply(Kind::List, Code::Ok, stream, request);
        let gate = Rc::clone(&self.gate);
        let wants_wholes = cursor & listing::WHOLE_QUEUES != 0;
        let cursor = cursor & !listing::WHOLE_QUEUES;
        frame::write(out, header, |out| {
            let start = out.len();
            out.extend_from_slice(&[0; 12]);
            let mut count = 0u32;
            let spreads = &self.spreads;
            let mut visit = |entry: ListEntry<'_>| {
                let is_wanted = !is_internal(entry.name) || prefix.starts_with("ringway-");
                if !is_wanted || !gate.shows(identity.user, entry.name) {
                    return;
                }
                let whole = spreads.whole(entry.queue).unwrap_or(entry.queue);
                if self.check_named(entry.name).and(spreads.check_served(whole)).is_err() {
                    return;
                }
                // Clients see the id of the whole queue, not those of its parts.
                match spreads.whole(entry.queue) {
                    Some(_) if wants_wholes => return,
                    Some(queue) => ListEntry { queue, ..entry }.encode(out),
                    None if wants_wholes && spreads.has(entry.queue) => {
                        ListEntry { ready: listing::NOT_SUMMED, ..entry }.encode(out);
                    }
                    None => entry.encode(out),
                }
                count += 1;
            };
            let next = listing::page(&self.stores, (cursor, limit), prefix, &mut visit);
            out[start..start + 8].copy_from_slice(&next.to_le_bytes());
            out[start + 8..start + 12].copy_from_slice(&count.to_le_bytes());
        });
    }
}

/// Shows messages without taking them, and removes single messages.
impl Performer {
    /// Writes a page of those messages of a group that are in the requested state.
    fn browse(
        &mut self,
        asker: Asker,
        browse: &Browse,
        out: &mut Vec<u8>,
    ) -> Result<(), Rejection> {
        let (before, mut shown) = (out.len(), Ok(0));
        reply::browse_page(out, asker.ids(), |out| {
            let mut count = 0;
            shown = self.stores.get(browse.queue).browse(browse, self.now, |standing, record| {
                if self.shows_record(asker.origin.identity.user, browse.queue, record) {
                    browse_entry(out, standing, record);
                    count += 1;
                }
            });
            (*shown.as_ref().unwrap_or(&0), count)
        });
        // Removes the incomplete page, because a refusal is a frame of its own.
        shown.map(|_| ()).inspect_err(|_| out.truncate(before))
    }

    /// Removes the messages with these sequences, except those that are leased.
    fn remove(
        &mut self,
        ids: Tag,
        queue: QueueId,
        sequences: Sequences<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Rejection> {
        let _claim = self.stores.get(queue).claim_for_removal(queue, sequences.iter())?;
        let removal = self.stores.of(queue).remove(queue, sequences.iter())?;
        reply::pair(out, Kind::Remove, ids, (removal.removed, removal.missing));
        Ok(())
    }
}

/// Handles the reports of worker pools. The server puts them into one queue. A user sees only the
/// reports about queues that are visible to that user.
impl Performer {
    /// Puts the report of a worker pool of this queue into the queue of reports.
    fn report(&mut self, queue: QueueId, json: &str) -> Result<(), Rejection> {
        let name = self.stores.get(queue).name(queue)?;
        if json.len() > REPORT_BYTES_MAX {
            return Err(Rejection::new(Code::TooLarge, "a report has at most 60,000 bytes"));
        }
        // Set the name of the queue here, so that a pool cannot report for another queue.
        let report = with_field(json, "queue", name)
            .ok_or(Rejection::new(Code::InvalidOption, "a report is a JSON object"))?;
        let mut records = Vec::new();
        let header = Attribute::Header { name: QUEUE_HEADER, value: name.as_bytes() };
        record::write(&mut records, &[header], report.as_bytes());
        self.send(Posting { queue: REPORTS.to_owned(), records, count: 1 }, Sender::Pool);
        if let Some(cause) = ringway_requests::attention::cause_of_pool(json) {
            self.stores.of(queue).note_pool(queue, cause, self.now);
        }
        Ok(())
    }

    /// Returns true if a user that may browse a queue may see this record of it.
    fn shows_record(&self, user: UserId, queue: QueueId, record: &[u8]) -> bool {
        let is_of_all = |name| name != REPORTS || self.gate.may(user, Permission::Take, name);
        let of_pool = || record::first(record).and_then(|(record, _)| named_queue(&record));
        self.stores.get(queue).name(queue).is_ok_and(is_of_all)
            || of_pool().is_some_and(|name| self.gate.shows(user, name))
    }
}

/// Returns the options of the queue with the reports. It is kept only in memory, and drops old
/// reports.
pub(super) fn report_options() -> QueueOptions {
    QueueOptions {
        level: Level::OnlyMemory,
        messages_max: POOL_REPORTS_MAX,
        full_policy: FullPolicy::DropOldest,
        ttl_ms: POOL_REPORT_MS,
        ..QueueOptions::default()
    }
}

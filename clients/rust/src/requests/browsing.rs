//! Browsing messages without taking them, and removing messages by their sequences.

use ringway_protocol::frame::Kind;
use ringway_protocol::limits::{BROWSE_MESSAGES_MAX, REMOVE_SEQUENCES_MAX};
use ringway_protocol::record;
use ringway_protocol::reply::{BrowseEntry, Removal, Standing};
use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{GroupId, QueueId, Record, Reply, Request};

use super::restoring::is_unknown;
use crate::error::Error;
use crate::link::hub::{Again, To};
use crate::wire::mux::Call;
use crate::wire::outbox::Outbox;

/// Which messages to show. [`Default`] shows all that are ready for the group `default`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BrowseOptions {
    /// The group whose messages are shown. Scheduled messages are independent of groups.
    pub group: GroupId,
    /// Their state.
    pub state: MessageState,
    /// Most messages.
    pub messages_max: usize,
}

impl Default for BrowseOptions {
    fn default() -> Self {
        Self { group: GroupId::DEFAULT, state: MessageState::Ready, messages_max: usize::MAX }
    }
}

/// A message that was shown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Browsed {
    /// Its sequence, state, times and deliveries.
    pub standing: Standing,
    bytes: Vec<u8>,
}

impl Browsed {
    fn new(entry: &BrowseEntry<'_>) -> Self {
        let mut bytes = Vec::new();
        entry.record.write(&mut bytes);
        Self { standing: entry.standing, bytes }
    }

    /// Its payload and attributes.
    pub fn record(&self) -> Record<'_> {
        record::first(&self.bytes).expect("it was written whole").0.as_sent()
    }
}

client_methods! {
    /// Shows messages of one state, page by page, without changing them. Messages whose state
    /// changes meanwhile may be missing.
    ///
    /// ```no_run
    /// # use ringway_client::{BrowseOptions, Client, MessageState, Options};
    /// # let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// # let queue = client.open("orders")?;
    /// let scheduled = BrowseOptions { state: MessageState::Scheduled, ..Default::default() };
    /// for browsed in client.browse(queue, &scheduled)? {
    ///     println!("{} is due at {}", browsed.standing.sequence, browsed.standing.due_ms);
    /// }
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn browse(&self, queue: QueueId, options: &BrowseOptions) -> Result<Vec<Browsed>, Error> {
        let BrowseOptions { group, state, messages_max } = *options;
        let mut found: Vec<Browsed> = Vec::new();
        let limit = messages_max.min(BROWSE_MESSAGES_MAX as usize) as u32;
        if limit == 0 {
            return Ok(found);
        }
        let mut queue = self.directory.current(queue);
        loop {
            found.clear();
            let group = self.directory.current_group(queue, group);
            let browse = Browse { queue, group, state, cursor: 0, limit, bytes_max: 0 };
            let page = |cursor| Request::Browse(Browse { cursor, ..browse });
            let result = self.pages(page, |reply| {
                let Reply::Browsed(page) = reply else { return None };
                let room = messages_max - found.len();
                found.extend(page.iter().take(room).map(|entry| Browsed::new(&entry)));
                Some(if found.len() < messages_max { page.next_cursor } else { 0 })
            });
            let result = result.await;
            if !self.follow(&mut queue, is_unknown(&result), self.deadline()).await? {
                return result.map(|()| found);
            }
        }
    }

    /// The next messages that the group `default` would get, without taking them, by descending
    /// priority. Takes may have another order if priorities share by weight or the queue is spread.
    fn peek(&self, queue: QueueId, messages_max: usize) -> Result<Vec<Browsed>, Error> {
        self.browse(queue, &BrowseOptions { messages_max, ..BrowseOptions::default() }).await
    }

    /// Removes messages by their sequences, for example to cancel scheduled ones. The reply to a
    /// put contains the sequences. Leased messages stay and count as missing.
    fn remove(&self, queue: QueueId, sequences: &[u64]) -> Result<Removal, Error> {
        let (mut sum, queue) = (Removal::default(), self.directory.current(queue));
        for some in sequences.chunks(REMOVE_SEQUENCES_MAX as usize) {
            let write = |outbox: &mut Outbox, number| outbox.remove(queue, some, number);
            let call = Call { kind: Kind::Remove, queue, write: &write };
            let to = (To::queue(queue), Again::Harmless);
            let read = read!(Reply::Removal(removal) => removal);
            let removal = self.ask(to, &call, self.deadline(), read).await?;
            sum.removed += removal.removed;
            sum.missing += removal.missing;
        }
        Ok(sum)
    }
}

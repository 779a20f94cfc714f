//! Keeps the reply queues of users apart, and checks the queues that their messages name: those
//! for results, and those to which a redrive would return them.
//!
//! A client calls its reply queue `ringway-replies/NAME`. With users, the server places that name
//! below `ringway-replies/user-HASH/`, where the hash is that of the user's name. So a queue's name
//! says whose it is, on every shard and after every restart, and clients need not know their user.

use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::name::REPLIES_PREFIX;
use ringway_protocol::record::{self, REPLY_TO, RESTRICTED};
use ringway_protocol::request::{Publish, Put, Transfer};
use ringway_protocol::{
    Attribute, Code, Frame, HEADER_BYTES, Kind, Permission, Record, Records, Rejection, Request,
    Tags,
};
use ringway_requests::operations::key_of;
use ringway_requests::words::{Ask, from_json, to_json};
use ringway_workflows::{SUFFIX, names_step};

use super::{Gate, hash};
use crate::origin::UserId;
use crate::queue::QUEUE_HEADER;

/// Replaces [`QUEUE_HEADER`] where the producer could not have put the message itself.
const SOURCE_QUEUE: &str = "ringway-source-queue";
const FOLDER: &str = "user-";
/// Bytes of `user-HASH/`.
const FOLDER_BYTES: usize = FOLDER.len() + 17;

const NO_REPLY_PERMISSION: Rejection = Rejection::new(
    Code::Forbidden,
    "the user has no permission for the queue that the header ringway-reply-to names",
);
const NO_STEP_PERMISSION: Rejection = Rejection::new(
    Code::Forbidden,
    "the answer to this message would end a step of a workflow: that needs the permissions 'put' \
     and 'take' for the queue that the header ringway-reply-to names",
);
const NO_ROOM: Rejection =
    Rejection::new(Code::TooLarge, "the batch has no room for the full names of its reply queues");

/// Returns `user-HASH/` for the name of a user.
pub(super) fn folder_of(user: &str) -> String {
    let hash = u64::from_le_bytes(*hash(user.as_bytes()).first_chunk().expect("a hash is longer"));
    format!("{FOLDER}{hash:016x}/")
}

/// Returns the folder of a reply queue's user and the rest of the name, if the name has a folder.
pub(super) fn split_folder(name: &str) -> Option<(&str, &str)> {
    let (folder, rest) = name.strip_prefix(REPLIES_PREFIX)?.split_at_checked(FOLDER_BYTES)?;
    let hash = folder.strip_prefix(FOLDER)?.strip_suffix('/')?;
    hash.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some((folder, rest))
}

/// Returns true if [`Gate::place_replies`] has to see the message with this record.
#[inline]
pub(crate) fn names_queue(record: &[u8]) -> bool {
    record::first(record).is_some_and(|(record, _)| has_names(record))
}

#[inline]
fn has_names(record: Record<'_>) -> bool {
    record.header(REPLY_TO).is_some() || record.header(QUEUE_HEADER).is_some()
}

impl Gate {
    /// Returns the body that a request of this user has instead of its own, if it names reply
    /// queues. Refuses messages that ask for a result where the user has no permission.
    pub fn place_replies(
        &self,
        user: UserId,
        frame: Frame<'_>,
    ) -> Result<Option<Vec<u8>>, Rejection> {
        use Kind::{Declare, Open};
        let kind = Kind::from_number(frame.header.kind);
        if kind == Some(Kind::Control) {
            return Ok(self.place_in_control(user, frame));
        }
        if !matches!(kind, Some(Declare | Open | Kind::Put | Kind::Transfer | Kind::Publish)) {
            return Ok(None);
        }
        // A request that cannot be read is refused later.
        let Ok(request) = Request::decode(frame) else { return Ok(None) };
        let (name, records) = match request {
            Request::Declare { name, .. } | Request::Open { name } => {
                (self.place(user, name), None)
            }
            Request::Put(Put { records, .. })
            | Request::Transfer(Transfer { put: Put { records, .. }, .. })
            | Request::Publish(Publish { records, .. }) => {
                (None, self.place_all(user, records)?.map(|bytes| (bytes, records.count())))
            }
            _ => return Ok(None),
        };
        let records = records.as_ref().map(|(bytes, count)| Records::parse(bytes, *count));
        let placed = match (request, name.as_deref(), records.transpose().map_err(|_| NO_ROOM)?) {
            (Request::Declare { options, .. }, Some(name), _) => Request::Declare { name, options },
            (Request::Open { .. }, Some(name), _) => Request::Open { name },
            (Request::Put(put), _, Some(records)) => Request::Put(Put { records, ..put }),
            (Request::Transfer(Transfer { settle, put }), _, Some(records)) => {
                Request::Transfer(Transfer { settle, put: Put { records, ..put } })
            }
            (Request::Publish(Publish { name, .. }), _, Some(records)) => {
                Request::Publish(Publish { name, records })
            }
            _ => return Ok(None),
        };
        let mut bytes = Vec::new();
        placed.encode(0, 0, &mut bytes);
        bytes.drain(..HEADER_BYTES);
        if bytes.len() > FRAME_BYTES_MAX { Err(NO_ROOM) } else { Ok(Some(bytes)) }
    }

    /// Returns the body of a patched declaration or of a withdrawal, if it names a reply queue.
    fn place_in_control(&self, user: UserId, frame: Frame<'_>) -> Option<Vec<u8>> {
        key_of(frame).filter(|key| key == "declare" || key == "withdraw")?;
        let (id, json) = frame.body.split_at(8);
        let mut ask = from_json(str::from_utf8(json).ok()?).ok()?;
        let name = match &mut ask {
            Ask::Declare(declare) => &mut declare.name,
            Ask::Withdraw(call) => &mut call.reply_to,
            _ => return None,
        };
        *name = self.place(user, name)?;
        let body = [id, to_json(&ask).as_bytes()].concat();
        (body.len() <= FRAME_BYTES_MAX).then_some(body)
    }

    /// Returns the full name of a user's reply queue, or `None` if the name stays as it is.
    fn place(&self, user: UserId, name: &str) -> Option<String> {
        let rest = name.strip_prefix(REPLIES_PREFIX).filter(|_| split_folder(name).is_none())?;
        Some(format!("{REPLIES_PREFIX}{}{rest}", self.folder(user)))
    }

    /// Returns other records for a batch, unless it stays as it is.
    fn place_all(&self, user: UserId, records: Records<'_>) -> Result<Option<Vec<u8>>, Rejection> {
        if !records.tags().meets(Tags::HEADER) || !records.iter().any(has_names) {
            return Ok(None);
        }
        let mut bytes = Vec::with_capacity(records.as_bytes().len());
        for record in records.iter() {
            self.place_one(user, &record, &mut bytes)?;
        }
        Ok(Some(bytes).filter(|bytes| bytes != records.as_bytes()))
    }

    /// Returns true if a user's messages may reach a queue on the authority of the server, without
    /// the checks of a put.
    fn is_trusted_in(&self, user: UserId, queue: &str) -> bool {
        let may = |permission| self.may(user, permission, queue);
        may(Permission::Administer)
            || may(Permission::Put) && (may(Permission::Take) || !queue.ends_with(SUFFIX))
    }

    /// Appends a record with the full name of its reply queue. The server answers on its own
    /// authority only where the user could put, or in a queue of its own. If it can only take
    /// there, the record is marked, and needs a consumer that may put there.
    fn place_one(
        &self,
        user: UserId,
        record: &Record<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Rejection> {
        let (mut names, mut is_restricted) = (Vec::new(), false);
        for (_, value) in record.headers().filter(|(name, _)| *name == REPLY_TO) {
            let name = String::from_utf8_lossy(value);
            let placed = self.place(user, &name);
            let name = placed.as_deref().unwrap_or(&name);
            let may = |permission| self.may(user, permission, name);
            let folder = split_folder(name).map(|(folder, _)| folder);
            let is_own = folder.is_some_and(|it| it == self.folder(user))
                || may(Permission::Administer) && !name.ends_with(SUFFIX);
            if !(may(Permission::Put) || is_own && may(Permission::Take)) {
                if !may(Permission::Take) || name.ends_with(SUFFIX) {
                    return Err(NO_REPLY_PERMISSION);
                }
                is_restricted = record.header(RESTRICTED).is_none();
            }
            // The server puts the answer, so the workflow could not tell whose it is.
            if name.ends_with(SUFFIX) && names_step(record) && !self.is_trusted_in(user, name) {
                return Err(NO_STEP_PERMISSION);
            }
            names.push(placed);
        }
        let mut names = names.iter();
        let attributes = record.attributes().map(|attribute| match attribute {
            Attribute::Header { name: REPLY_TO, value } => {
                let placed = names.next().and_then(|name| name.as_deref());
                Attribute::Header { name: REPLY_TO, value: placed.map_or(value, str::as_bytes) }
            }
            Attribute::Header { name: QUEUE_HEADER, value }
                if !self.is_trusted_in(user, &String::from_utf8_lossy(value)) =>
            {
                Attribute::Header { name: SOURCE_QUEUE, value }
            }
            other => other,
        });
        let mark = is_restricted.then_some(Attribute::Header { name: RESTRICTED, value: b"1" });
        record::write(out, &attributes.chain(mark).collect::<Vec<_>>(), record.payload);
        Ok(())
    }
}

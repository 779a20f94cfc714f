//! Authenticates clients, and checks their permissions.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use ringway_protocol::name::{REPLIES_PREFIX, REPORTS};
use ringway_protocol::{Code, Frame, Kind, Permission, QueueId, Rejection};
use ringway_requests::operations::Operation;

use super::failures::Failures;
use super::replies::folder_of;
use super::table::{Account, NO_ROOM_FOR_OPTIONAL};
use super::{Audit, Event, Happened, Seat, Table, TokenHash, hash, is_same};
use crate::limits::LONG_TOKEN_BYTES;
use crate::origin::UserId;

const WRONG: Rejection = Rejection::new(Code::Unauthorized, "the token is missing or wrong");
const NO_USER: Rejection =
    Rejection::new(Code::Unauthorized, "the certificate's name is not that of a user");
const TOO_MANY_WRONG: Rejection = Rejection::new(
    Code::TooManyConnections,
    "too many wrong tokens have come from this address: wait a minute",
);
const REVOKED: Rejection =
    Rejection::new(Code::Unauthorized, "the user was removed or has expired");
/// Clients connect again after this code.
pub(crate) const CHANGED: Rejection =
    Rejection::new(Code::Draining, "the user has another token or other permissions now");

const NO_PERMISSION: Rejection =
    Rejection::new(Code::Forbidden, "the user has no permission for this queue");
const NOT_PUT: Rejection =
    Rejection::new(Code::Forbidden, "the user lacks the permission 'put' for this queue");
const NOT_TAKE: Rejection =
    Rejection::new(Code::Forbidden, "the user lacks the permission 'take' for this queue");
const NOT_ADMINISTER: Rejection =
    Rejection::new(Code::Forbidden, "the user lacks the permission 'administer' for this queue");
const NOT_CALLER: Rejection = Rejection::new(
    Code::Forbidden,
    "the user may not use this queue for results: a call needs the permissions 'take' and \
     'administer' for ringway-replies",
);
const NOT_CHANGE_CLUSTER: Rejection = Rejection::new(
    Code::Forbidden,
    "changing the cluster needs the permission 'operate', and 'administer' for all queues",
);
const NOT_ALL: Rejection = Rejection::new(
    Code::Forbidden,
    "this needs the permission 'operate', and 'administer' for all queues",
);
const NOT_OPERATE: Rejection =
    Rejection::new(Code::Forbidden, "the user lacks the permission 'operate'");
/// Names that a shard remembers; beyond that it begins anew.
const NAMES_MAX: usize = 16_384;

/// The credentials with which a client logs in.
#[derive(Clone, Copy, Debug, Default)]
pub struct Credentials<'a> {
    /// The token; empty for none.
    pub token: &'a [u8],
    /// The names in the certificate of the client, which was verified.
    pub names: &'a [String],
    /// The address of the client.
    pub address: Option<IpAddr>,
}

/// The users as one shard sees them.
#[derive(Debug, Default)]
pub struct Gate {
    /// The hash of the token that allows everything, if there is one.
    token: Option<TokenHash>,
    table: RefCell<Arc<Table>>,
    /// Whether clients must log in as users. Every request checks this.
    has_users: Cell<bool>,
    failures: RefCell<Failures>,
    names: RefCell<Names>,
    audit: Option<Audit>,
    now_ns: Cell<u64>,
    /// For each user number, the messages and bytes that were counted in advance and not put yet.
    advances: RefCell<Vec<[u64; 2]>>,
    /// Changes with the users and with the names of queues.
    version: Cell<u64>,
}

/// A permission for a queue that was checked, as long as users and names stay the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grant {
    queue: QueueId,
    user: UserId,
    permission: Option<Permission>,
    version: u64,
}

impl Gate {
    /// Creates the gate of a shard. `token` allows everything; it is empty if there is none.
    pub fn new(token: &[u8], table: Arc<Table>, audit: Option<Audit>) -> Self {
        let token = (!token.is_empty()).then(|| hash(token));
        let has_users = table.is_required.into();
        Self { token, has_users, table: table.into(), audit, ..Self::default() }
    }

    /// Sets the time of this turn, and the number of queues that were renamed so far.
    #[inline]
    pub fn begin_turn(&self, now_ns: u64, renames: impl FnOnce() -> u64) {
        self.now_ns.set(now_ns);
        if self.table.borrow().is_required {
            self.version.set(self.version.get() >> 32 << 32 | renames() & u64::from(u32::MAX));
        }
    }

    /// Returns the grant that a successful check of this permission gives.
    #[inline]
    pub fn grant(&self, queue: QueueId, user: UserId, permission: Option<Permission>) -> Grant {
        Grant { queue, user, permission, version: self.version.get() }
    }

    /// Returns true if every client is let in and may do everything.
    pub fn is_open(&self) -> bool {
        self.token.is_none() && !self.table.borrow().is_required
    }

    /// Returns true if the server has a table of users.
    #[inline]
    pub fn has_users(&self) -> bool {
        self.has_users.get()
    }

    /// Returns true if there is an audit log.
    #[inline]
    pub fn has_log(&self) -> bool {
        self.audit.is_some()
    }

    /// Returns true if the addresses of clients are needed.
    pub fn needs_addresses(&self) -> bool {
        self.audit.is_some() || !self.is_open()
    }

    /// Authenticates a client. The connection counts for the user until the seat is dropped.
    pub fn log_in(&self, shown: Credentials<'_>) -> Result<(UserId, Option<Seat>), Rejection> {
        self.admit(shown, false)
    }

    /// Like [`Gate::log_in`], for a connection that may be optional.
    pub(crate) fn admit(
        &self,
        shown: Credentials<'_>,
        is_optional: bool,
    ) -> Result<(UserId, Option<Seat>), Rejection> {
        if self.is_open() {
            return Ok((UserId::CLIENT, None));
        }
        let found = self.identify(shown);
        let user = found.unwrap_or(UserId::UNKNOWN);
        let seat = if is_optional { Account::optional_seat } else { Account::seat };
        let seat_of = |user| self.table.borrow().get(user).map(|it| seat(it)).transpose();
        let seated = found.and_then(|user| Ok((user, seat_of(user)?)));
        match seated {
            Ok(_) => self.record(Happened::Login, user, shown.address),
            // Clients repeat this attempt for as long as they run, and it harms none of them.
            Err(why) if why == NO_ROOM_FOR_OPTIONAL => {}
            Err(why) => self.record(Happened::LoginRefused(why), user, shown.address),
        }
        seated
    }

    /// Returns true if a token is short, and its address has tried too many.
    pub(crate) fn may_be_a_guess(&self, token: &[u8], address: Option<IpAddr>) -> bool {
        let is_blocked = |it| self.failures.borrow_mut().is_blocked((it, false), self.now_ns.get());
        (1..LONG_TOKEN_BYTES).contains(&token.len()) && address.is_some_and(is_blocked)
    }

    /// Counts a connection for a user, unless it has as many as it may have.
    pub(crate) fn seat(&self, user: UserId) -> Result<Option<Seat>, Rejection> {
        self.table.borrow().get(user).map(|account| account.seat()).transpose()
    }

    fn identify(&self, shown: Credentials<'_>) -> Result<UserId, Rejection> {
        let table = self.table.borrow();
        if shown.token.is_empty() {
            let mut names = shown.names.iter();
            let user = names.find_map(|name| table.with_certificate(name));
            return user.ok_or(if shown.names.is_empty() { WRONG } else { NO_USER });
        }
        let (token, is_long) = (hash(shown.token), shown.token.len() >= LONG_TOKEN_BYTES);
        let is_all = self.token.is_some_and(|known| is_same(&known, &token));
        let found = if is_all { Some(UserId::CLIENT) } else { table.with_token(&token) };
        let Some(address) = shown.address else { return found.ok_or(WRONG) };
        let (mut failures, now_ns) = (self.failures.borrow_mut(), self.now_ns.get());
        if failures.is_blocked((address, is_long), now_ns) {
            return found.filter(|_| is_long).ok_or(TOO_MANY_WRONG);
        }
        found.ok_or(WRONG).inspect_err(|_| failures.note((address, is_long), token, now_ns))
    }

    /// Replaces the users. Returns the earlier ones.
    pub fn replace(&self, table: Arc<Table>) -> Arc<Table> {
        self.version.set(self.version.get() + (1 << 32));
        self.has_users.set(table.is_required);
        self.table.replace(table)
    }

    /// Returns why the connections of a user end, if it was replaced.
    pub fn farewell(&self, before: &Table, user: UserId) -> Option<Rejection> {
        let (account, table) = (before.get(user)?, self.table.borrow());
        let is_known = table.has_name(&account.name);
        table.get(user).is_none().then_some(if is_known { CHANGED } else { REVOKED })
    }

    /// Returns true if this was a user that is gone.
    pub fn is_gone(&self, user: UserId) -> bool {
        user.number().is_some() && self.table.borrow().get(user).is_none()
    }

    /// Returns true if a request of this kind and user has to be examined before it is carried out.
    #[inline]
    pub fn examines(&self, user: UserId, kind: u8) -> bool {
        user != UserId::CLIENT || (self.audit.is_some() && may_be_audited(kind))
    }

    /// Returns true if a user may do this with the queue of this name.
    pub fn may(&self, user: UserId, permission: Permission, name: &str) -> bool {
        match user {
            UserId::CLIENT | UserId::PROCESS => true,
            _ => {
                let table = self.table.borrow();
                table.get(user).is_some_and(|account| account.allows(permission, name))
            }
        }
    }

    /// Returns the name under which a user is stored; `None` for a client that may do everything.
    pub(crate) fn name_of(&self, user: UserId) -> Option<String> {
        let name = self.table.borrow().get(user).map(|account| account.name.to_string());
        (![UserId::CLIENT, UserId::PROCESS].contains(&user)).then(|| name.unwrap_or_default())
    }

    /// Returns the user with such a name, or one without permissions if it is gone.
    pub(crate) fn user_named(&self, name: Option<&str>) -> UserId {
        let Some(name) = name else { return UserId::PROCESS };
        self.table.borrow().by_name().get(name).copied().unwrap_or(UserId::STRANGER)
    }

    /// Returns the folder of a user's reply queues. The token with all permissions has one too.
    pub(super) fn folder(&self, user: UserId) -> String {
        self.table.borrow().get(user).map_or_else(|| folder_of(""), |it| it.folder.clone())
    }

    /// Returns true if a user may know that there is a queue of this name.
    pub fn shows(&self, user: UserId, name: &str) -> bool {
        match user {
            UserId::CLIENT | UserId::PROCESS => true,
            _ => {
                let table = self.table.borrow();
                table.get(user).is_some_and(|account| account.shows(name))
            }
        }
    }

    /// Returns true if a user has the permission to watch this queue.
    pub(crate) fn watches(&self, user: UserId, name: &str) -> bool {
        self.table.borrow().get(user).is_some_and(|account| account.watches(name))
    }

    /// Returns true if a user may see the jobs of all users in this queue, if only to watch.
    pub fn shows_jobs(&self, user: UserId, name: &str) -> bool {
        let may = |permission| self.may(user, permission, name);
        may(Permission::Take) || may(Permission::Administer) || self.watches(user, name)
    }

    /// Refuses a user who may not both operate the server and administer all queues.
    pub(crate) fn check_all(&self, user: UserId) -> Result<(), Rejection> {
        let may = |permission| self.may(user, permission, "");
        (may(Permission::Operate) && may(Permission::Administer)).then_some(()).ok_or(NOT_ALL)
    }

    /// Refuses a user who lacks the permission for the queue of this name. `None` stands for any
    /// permission.
    pub fn check(
        &self,
        user: UserId,
        permission: Option<Permission>,
        name: &str,
    ) -> Result<(), Rejection> {
        let is_allowed = match permission {
            Some(permission) => self.may(user, permission, name),
            // A worker of an earlier version opens the reply queues of other users to put answers
            // there.
            None => {
                self.shows(user, name)
                    || self.may(user, Permission::Put, name)
                    || name == REPORTS && self.table.borrow().get(user).is_some()
            }
        };
        if is_allowed {
            return Ok(());
        }
        Err(match permission {
            None | Some(Permission::Take | Permission::Administer)
                if name.starts_with(REPLIES_PREFIX) =>
            {
                NOT_CALLER
            }
            None => NO_PERMISSION,
            Some(Permission::Put) => NOT_PUT,
            Some(Permission::Take) => NOT_TAKE,
            Some(Permission::Administer) => NOT_ADMINISTER,
            Some(Permission::Operate) => NOT_OPERATE,
        })
    }

    /// Returns true if a user's puts count against a rate.
    pub fn is_limited(&self, user: UserId) -> bool {
        self.table.borrow().get(user).is_some_and(|account| account.is_limited())
    }

    /// Counts a put, unless the user has reached a limit.
    pub fn pay(&self, user: UserId, messages: u32, bytes: usize) -> Result<(), Rejection> {
        let (table, Some(number)) = (self.table.borrow(), user.number()) else { return Ok(()) };
        let Some(account) = table.get(user).filter(|account| account.is_limited()) else {
            return Ok(());
        };
        let mut advances = self.advances.borrow_mut();
        if advances.len() <= number {
            advances.resize(number + 1, [0; 2]);
        }
        account.pay([messages.into(), bytes as u64], &mut advances[number], self.now_ns.get())
    }

    /// Returns the messages and bytes for which [`Gate::pay`] certainly succeeds.
    pub fn advance(&self, user: UserId) -> [u64; 2] {
        let table = self.table.borrow();
        let (Some(number), Some(account)) = (user.number(), table.get(user)) else {
            return [u64::MAX; 2];
        };
        account.certain(self.advances.borrow().get(number).copied().unwrap_or_default())
    }

    /// Refuses to show the cluster to a user without the permission `operate`. A change, which has
    /// a name for the audit log, also needs the permission to administer all queues.
    pub fn check_cluster(
        &self,
        user: UserId,
        address: Option<IpAddr>,
        change: Option<&'static str>,
    ) -> Result<(), Rejection> {
        let may_see = self.check(user, Some(Permission::Operate), "");
        let Some(change) = change else { return may_see };
        let refusal = self.check_all(user).err().map(|_| NOT_CHANGE_CLUSTER);
        self.record(Happened::Cluster(change, refusal), user, address);
        refusal.map_or(Ok(()), Err)
    }

    fn record(&self, what: Happened, user: UserId, address: Option<IpAddr>) {
        if self.has_log() {
            self.send(self.event(what, user, address));
        }
    }

    /// Logs an event that only the shard of its queue can see. That does not know the address.
    pub(crate) fn record_in(&self, queue: &str, what: Happened, user: UserId) {
        if self.has_log() {
            self.send(Event { queue: queue.to_owned(), ..self.event(what, user, None) });
        }
    }

    /// Returns an event without a queue.
    pub(crate) fn event(&self, what: Happened, user: UserId, address: Option<IpAddr>) -> Event {
        let user = self.table.borrow().get(user).map_or_else(|| "".into(), |it| it.name.clone());
        Event { what, user, address, queue: String::new() }
    }

    pub(super) fn send(&self, event: Event) {
        if let Some(audit) = &self.audit {
            audit.send(event);
        }
    }

    /// Looks up the name of another shard's queue in this shard's cache.
    pub fn name(&self, queue: QueueId, renames: u64) -> Name {
        self.names.borrow_mut().get(queue, renames)
    }

    /// Returns true if the shard of the queue was asked for its name and has not answered.
    pub fn awaits_name(&self, queue: QueueId) -> bool {
        self.names.borrow().is_asked(queue)
    }

    /// Notes that the shard of the queue was asked for its name.
    pub fn ask_name(&self, queue: QueueId) {
        self.names.borrow_mut().ask(queue);
    }

    /// Notes the answer.
    pub fn learn_name(&self, queue: QueueId, name: Option<&str>, renames: u64) {
        self.names.borrow_mut().learn(queue, name, renames);
    }
}

/// Returns true if requests of this kind can appear in the audit log although they are allowed.
#[inline]
pub(crate) fn may_be_audited(kind: u8) -> bool {
    Kind::from_number(kind).is_some_and(|kind| {
        matches!(kind, Kind::Browse | Kind::Workflow | Kind::Control)
            || kind.permissions().contains(&Permission::Administer)
    })
}

/// Returns the event of a request that appears in the audit log although it is allowed.
pub(crate) fn audited(kind: Kind, frame: Frame<'_>) -> Option<Happened> {
    if !may_be_audited(kind as u8) {
        return None;
    }
    match kind {
        Kind::Control => Operation::of(frame)?.audit.map(Happened::Control),
        Kind::Workflow => Operation::of(frame)?.audit.map(|_| Happened::Request(kind)),
        _ => Some(Happened::Request(kind)),
    }
}

/// Returns the refusal of a reply. Events have fixed sentences, so others become the code's remedy.
pub(super) fn refusal_with(code: Code, sentence: &[u8]) -> Rejection {
    let known = [NO_PERMISSION, NOT_PUT, NOT_TAKE, NOT_ADMINISTER, NOT_OPERATE, NOT_ALL];
    let found = known.into_iter().find(|why| sentence.ends_with(why.sentence.as_bytes()));
    found.unwrap_or(Rejection::new(code, code.remedy()))
}

/// The result of looking up the name of a queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Name {
    /// Nothing. Its shard must be asked.
    Unknown,
    /// The queue's shard was asked, and has not answered yet.
    Asked,
    /// The queue's shard has no such queue.
    None,
    /// The name.
    Known(Rc<str>),
}

/// The names that were asked for. They are valid until any queue is renamed.
#[derive(Debug, Default)]
pub(super) struct Names {
    names: HashMap<QueueId, Name>,
    renames: u64,
}

impl Names {
    /// Looks up a name. `renames` is the number of queues that were renamed so far on all shards.
    pub fn get(&mut self, queue: QueueId, renames: u64) -> Name {
        if self.renames != renames {
            self.renames = renames;
            self.names.retain(|_, name| *name == Name::Asked);
        }
        match self.names.get(&queue) {
            // The queue could be made later, so this is not remembered.
            Some(Name::None) => self.names.remove(&queue).unwrap_or(Name::None),
            Some(name) => name.clone(),
            None => Name::Unknown,
        }
    }

    /// Returns true if the answer has not arrived.
    pub fn is_asked(&self, queue: QueueId) -> bool {
        self.names.get(&queue) == Some(&Name::Asked)
    }

    /// Notes that a shard was asked.
    pub fn ask(&mut self, queue: QueueId) {
        if self.names.len() >= NAMES_MAX {
            self.names.retain(|_, name| *name == Name::Asked);
        }
        self.names.insert(queue, Name::Asked);
    }

    /// Notes the answer to a question that was asked after `renames` renames.
    pub fn learn(&mut self, queue: QueueId, name: Option<&str>, renames: u64) {
        if self.renames == renames {
            self.names.insert(queue, name.map_or(Name::None, |name| Name::Known(name.into())));
        } else {
            self.names.remove(&queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_believed_until_a_queue_is_renamed() {
        let (mut names, queue) = (Names::default(), QueueId(7));
        assert_eq!(names.get(queue, 1), Name::Unknown);
        names.ask(queue);
        assert!(names.is_asked(queue));
        names.learn(queue, Some("jobs"), 1);
        assert_eq!(names.get(queue, 1), Name::Known("jobs".into()));
        assert_eq!(names.get(queue, 2), Name::Unknown);
        names.ask(queue);
        assert_eq!(names.get(queue, 3), Name::Asked);
        names.learn(queue, Some("jobs"), 2);
        assert_eq!(names.get(queue, 3), Name::Unknown, "the answer may be older than the rename");
    }

    #[test]
    fn that_there_is_no_queue_is_said_once() {
        let (mut names, queue) = (Names::default(), QueueId(7));
        names.learn(queue, None, 0);
        assert_eq!(names.get(queue, 0), Name::None);
        assert_eq!(names.get(queue, 0), Name::Unknown);
    }

    #[test]
    fn names_do_not_gather_for_ever() {
        let mut names = Names::default();
        for number in 0..2 * NAMES_MAX as u64 {
            names.ask(QueueId(number));
            names.learn(QueueId(number), Some("jobs"), 0);
        }
        assert!(names.names.len() <= NAMES_MAX);
    }
}

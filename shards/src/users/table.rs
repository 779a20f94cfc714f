//! The users of a plane as its shards look them up, and their usage of their limits.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use ringway_protocol::name::REPLIES_PREFIX;
use ringway_protocol::{Code, Permission, Rejection};

use super::replies::{folder_of, split_folder};
use super::{Limits, Permissions, TokenHash, User, is_same};
use crate::origin::UserId;
use crate::queue::Quotas;

const TOO_MANY_CHANGES: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "this process has known 65,000 tokens and can learn no more: start it again",
);
const TOO_MANY_CONNECTIONS: Rejection =
    Rejection::new(Code::TooManyConnections, "the user has as many connections as it may have");
pub(crate) const NO_ROOM_FOR_OPTIONAL: Rejection = Rejection::new(
    Code::TooManyConnections,
    "half of the allowed connections are in use: use the connection that you have",
);
const TOO_FAST: Rejection = Rejection::new(
    Code::QuotaExceeded,
    "the user puts more messages or bytes a second than it may: wait before the next put",
);
const SECOND_NS: u64 = 1_000_000_000;
/// Unused allowance accumulates for this long.
const BURST_NS: u64 = SECOND_NS / 10;

/// A shard counts this fraction of a second's allowance in advance, so that it does not write to
/// shared memory with each request.
const ADVANCE_PER_SECOND: u64 = 1000;

/// A user, and its usage of its limits on all shards.
#[derive(Debug)]
pub(super) struct Account {
    pub name: Arc<str>,
    permissions: Permissions,
    /// The folder of its reply queues.
    pub folder: String,
    token: Option<TokenHash>,
    limits: Limits,
    usage: Arc<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    connections: AtomicU32,
    messages: Rate,
    bytes: Rate,
}

/// One of the connections that a user may have, until this is dropped.
#[derive(Debug)]
pub struct Seat(Arc<Usage>);

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Account {
    /// Returns true if the user may do this with the queue of this name.
    ///
    /// A permission for reply queues is for the user's own ones, by the names that the user knows.
    /// Only the permission to put, and those for all queues, reach the ones of other users.
    pub fn allows(&self, permission: Permission, name: &str) -> bool {
        let allows = |name: &str| self.permissions.allow(permission, name);
        if !name.starts_with(REPLIES_PREFIX) {
            return allows(name);
        }
        match split_folder(name).map(|(folder, rest)| (folder == self.folder, rest)) {
            Some((true, rest)) => allows(name) || allows(&format!("{REPLIES_PREFIX}{rest}")),
            _ => allows(if permission == Permission::Put { name } else { "" }),
        }
    }

    /// Returns true if the user may know that there is a queue of this name.
    pub fn shows(&self, name: &str) -> bool {
        if !name.starts_with(REPLIES_PREFIX) {
            return self.permissions.show(name);
        }
        self.allows(Permission::Take, name) || self.allows(Permission::Administer, name)
    }

    pub fn watches(&self, name: &str) -> bool {
        !name.starts_with(REPLIES_PREFIX) && self.permissions.watch(name)
    }

    /// Returns true if this user has not changed, apart from its limits.
    fn is(&self, user: &User) -> bool {
        *self.name == user.name && self.token == user.token && self.permissions == user.permissions
    }

    /// Returns true if puts are limited.
    pub fn is_limited(&self) -> bool {
        self.limits.messages_per_second > 0 || self.limits.bytes_per_second > 0
    }

    /// Counts the messages and bytes of a put, unless the user has reached a limit. `advance` is
    /// the amount that the shard has counted in advance.
    pub fn pay(&self, put: [u64; 2], advance: &mut [u64; 2], now_ns: u64) -> Result<(), Rejection> {
        let Limits { messages_per_second, bytes_per_second, .. } = self.limits;
        let rates =
            [(&self.usage.messages, messages_per_second), (&self.usage.bytes, bytes_per_second)];
        let mut each = rates.iter().zip(put).zip(&*advance);
        if !each.all(|(((rate, limit), put), advance)| rate.has_room(put, *limit, *advance, now_ns))
        {
            return Err(TOO_FAST);
        }
        for (((rate, limit), put), advance) in rates.iter().zip(put).zip(advance) {
            rate.add(put, *limit, advance, now_ns);
        }
        Ok(())
    }

    /// Returns the messages and bytes for which [`Account::pay`] succeeds with this advance.
    pub fn certain(&self, [messages, bytes]: [u64; 2]) -> [u64; 2] {
        let Limits { messages_per_second, bytes_per_second, .. } = self.limits;
        [(messages_per_second, messages), (bytes_per_second, bytes)]
            .map(|(limit, advance)| if limit == 0 { u64::MAX } else { advance })
    }

    /// Counts a connection, unless the user has as many as it may have.
    pub fn seat(&self) -> Result<Seat, Rejection> {
        let (limit, connections) = (self.limits.connections, &self.usage.connections);
        let seat = Seat(Arc::clone(&self.usage));
        // The seat counts itself out if there is no room for it.
        let before = connections.fetch_add(1, Ordering::Relaxed);
        if limit > 0 && before >= limit { Err(TOO_MANY_CONNECTIONS) } else { Ok(seat) }
    }

    /// Counts an optional connection, unless the user has half of those that it may have.
    pub(crate) fn optional_seat(&self) -> Result<Seat, Rejection> {
        let (limit, connections) = (self.limits.connections, &self.usage.connections);
        let count = |used| (limit == 0 || used < limit.div_ceil(2)).then_some(used + 1);
        let counted = connections.try_update(Ordering::Relaxed, Ordering::Relaxed, count);
        counted.map(|_| Seat(Arc::clone(&self.usage))).or(Err(NO_ROOM_FOR_OPTIONAL))
    }
}

/// The users of a plane at one time.
#[derive(Debug, Default)]
pub struct Table {
    /// Whether clients must log in, even if there is no user yet.
    pub(super) is_required: bool,
    /// By the number of the user. Users that are gone leave a gap, and their numbers are not used
    /// again.
    accounts: Vec<Option<Arc<Account>>>,
    by_name: HashMap<Arc<str>, UserId>,
    /// By the first bytes of the token's hash.
    by_token: HashMap<[u8; 8], UserId>,
    /// The quotas of the plane and those of its users.
    pub(crate) quotas: Option<Quotas>,
}

fn start(token: &TokenHash) -> [u8; 8] {
    *token.first_chunk().expect("a hash is longer")
}

impl Table {
    /// Returns a user; `None` if it is gone.
    #[inline]
    pub(super) fn get(&self, user: UserId) -> Option<&Arc<Account>> {
        self.accounts.get(user.number()?)?.as_ref()
    }

    /// Returns the users by their names.
    pub(crate) fn by_name(&self) -> &HashMap<Arc<str>, UserId> {
        &self.by_name
    }

    /// Returns the number and the name of each user. A user has a number for each of its tokens.
    pub(crate) fn names(&self) -> impl Iterator<Item = (usize, &str)> {
        let accounts = self.accounts.iter().enumerate();
        accounts.filter_map(|(number, account)| Some((number, &*account.as_ref()?.name)))
    }

    /// Returns true if there is a user of this name.
    pub(super) fn has_name(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Returns the user whose token has this hash.
    pub(super) fn with_token(&self, token: &TokenHash) -> Option<UserId> {
        let user = *self.by_token.get(&start(token))?;
        let known = self.get(user)?.token?;
        is_same(&known, token).then_some(user)
    }

    /// Returns the user whom a certificate with this name identifies.
    pub(super) fn with_certificate(&self, name: &str) -> Option<UserId> {
        let user = *self.by_name.get(name)?;
        self.get(user)?.token.is_none().then_some(user)
    }
}

/// Gives users their numbers, which stay the same while their tokens and permissions do.
#[derive(Debug)]
pub struct Registry {
    table: Arc<Table>,
    /// The quotas of the plane.
    quotas: Quotas,
}

impl Registry {
    /// Creates the registry of a plane with these quotas. Without `users`, every client that may
    /// connect may do everything.
    ///
    /// # Errors
    /// See [`Registry::replace`].
    pub fn new(users: Option<&[User]>, quotas: Quotas) -> Result<Self, Rejection> {
        let table = Arc::new(Table { quotas: Some(quotas.clone()), ..Table::default() });
        let mut registry = Self { table, quotas };
        if let Some(users) = users {
            registry.replace(users)?;
        }
        Ok(registry)
    }

    /// Returns the current users.
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.table)
    }

    /// Replaces the users. A user with the same name, token and permissions keeps its connections.
    /// The connections of all other users end, since they may wait for messages that the user may
    /// not take any more. A user with several tokens is listed once for each of them.
    ///
    /// # Errors
    /// The process has known too many tokens, or too many users have a limit for stored bytes.
    pub fn replace(&mut self, users: &[User]) -> Result<Arc<Table>, Rejection> {
        let before = &self.table;
        let mut table = Table { is_required: true, ..Table::default() };
        table.accounts.resize_with(before.accounts.len(), || None);
        let mut stored = Vec::new();
        for user in users {
            let known = match &user.token {
                Some(token) => before.with_token(token),
                None => before.with_certificate(&user.name),
            };
            let usage_in =
                |it: &Table| Some(Arc::clone(&it.get(*it.by_name.get(&*user.name)?)?.usage));
            let usage = usage_in(&table).or_else(|| usage_in(before)).unwrap_or_default();
            if user.limits.stored_bytes > 0 && !table.has_name(&user.name) {
                stored.push((user.permissions.put.clone(), user.limits.stored_bytes));
            }
            let id = match known {
                Some(id) if before.get(id).is_some_and(|account| account.is(user)) => id,
                _ => {
                    table.accounts.push(None);
                    UserId::numbered(table.accounts.len() - 1).ok_or(TOO_MANY_CHANGES)?
                }
            };
            let name: Arc<str> = user.name.as_str().into();
            let account = Account {
                name: Arc::clone(&name),
                permissions: user.permissions.clone(),
                folder: folder_of(&name),
                token: user.token,
                limits: user.limits,
                usage,
            };
            table.by_name.insert(name, id);
            table.by_token.extend(user.token.map(|token| (start(&token), id)));
            table.accounts[id.number().expect("it is a user's")] = Some(Arc::new(account));
        }
        let current = before.quotas.as_ref().unwrap_or(&self.quotas);
        table.quotas = Some(self.quotas.with_users(stored, current)?);
        self.table = Arc::new(table);
        Ok(self.table())
    }
}

/// Limits a user's messages or bytes per second, on all shards together.
///
/// The limit is reached when `paid_ns`, the time that everything so far takes at the allowed rate,
/// lies in the future. So one large batch passes, and the next one waits for it. A shard counts in
/// advance what the user may do in a millisecond.
#[derive(Debug, Default)]
pub(super) struct Rate {
    paid_ns: AtomicU64,
}

impl Rate {
    /// Returns true if this amount is in `advance`, or there is room for more. A rate of 0 means no
    /// limit.
    #[inline]
    pub fn has_room(&self, amount: u64, per_second: u64, advance: u64, now_ns: u64) -> bool {
        per_second == 0 || amount <= advance || self.paid_ns.load(Ordering::Relaxed) <= now_ns
    }

    /// Counts an amount, from `advance` if that is enough.
    #[inline]
    pub fn add(&self, amount: u64, per_second: u64, advance: &mut u64, now_ns: u64) {
        if per_second == 0 {
            return;
        }
        if amount > *advance {
            let more = (amount - *advance).max(per_second / ADVANCE_PER_SECOND);
            self.pay(more, per_second, now_ns);
            *advance += more;
        }
        *advance -= amount;
    }

    #[cold]
    fn pay(&self, amount: u64, per_second: u64, now_ns: u64) {
        let takes_ns = u128::from(amount) * u128::from(SECOND_NS) / u128::from(per_second);
        let takes_ns = u64::try_from(takes_ns).unwrap_or(u64::MAX);
        let earliest = now_ns.saturating_sub(BURST_NS);
        let pay = |paid: u64| Some(paid.max(earliest).saturating_add(takes_ns));
        let _ = self.paid_ns.try_update(Ordering::Relaxed, Ordering::Relaxed, pay);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::hash;

    #[test]
    fn a_second_has_as_many_as_it_may_whatever_the_size_of_the_batches() {
        for batch in [1, 7, 100] {
            let (rate, mut admitted, mut advance) = (Rate::default(), 0, 0);
            for now_ns in (SECOND_NS..11 * SECOND_NS).step_by(100_000) {
                if rate.has_room(batch, 1000, advance, now_ns) {
                    rate.add(batch, 1000, &mut advance, now_ns);
                    admitted += batch;
                }
            }
            assert!((10_000..=10_000 + 2 * 100 + batch).contains(&admitted), "{batch}: {admitted}");
        }
    }

    #[test]
    fn without_a_limit_nothing_is_counted() {
        let (rate, mut advance) = (Rate::default(), 0);
        rate.add(u64::MAX, 0, &mut advance, 5);
        assert!(rate.has_room(9, 0, 0, 5) && rate.has_room(9, 1, 0, 5));
        rate.add(u64::MAX, 1, &mut advance, 5);
        assert!(!rate.has_room(1, 1, advance, u64::MAX - 1));
    }

    fn user(name: &str, token: &str) -> User {
        User { name: name.into(), token: Some(hash(token.as_bytes())), ..User::default() }
    }

    fn registry(users: &[User]) -> Registry {
        let quotas = Quotas::new(&[], 1).expect("no quotas");
        Registry::new(Some(users), quotas).expect("users")
    }

    #[test]
    fn a_user_keeps_its_number_while_token_and_permissions_are_the_same() {
        let mut registry = registry(&[user("a", "one"), user("b", "two")]);
        let of = |table: &Table, token: &str| table.with_token(&hash(token.as_bytes()));
        let (a, b) = (of(&registry.table(), "one"), of(&registry.table(), "two"));
        assert!(a.is_some() && b.is_some() && a != b);
        let table = registry.replace(&[user("b", "two"), user("a", "three")]).expect("users");
        assert_eq!((of(&table, "two"), of(&table, "one")), (b, None));
        let mut changed = user("b", "two");
        changed.permissions.operate = true;
        let later = registry.replace(&[changed]).expect("users");
        assert_ne!(of(&later, "two"), b, "its permissions have changed");
        let new = of(&table, "three");
        assert!(new.is_some() && ![a, b].contains(&new), "the number of a stays that of its token");
        assert!(table.get(a.expect("it was there")).is_none());
    }

    #[test]
    fn connections_are_counted_until_they_end() {
        let mut one = user("a", "one");
        one.limits.connections = 2;
        let table = registry(&[one]).table();
        let account = table.get(table.with_token(&hash(b"one")).expect("a user")).expect("a user");
        let seats = [account.seat(), account.seat()];
        assert!(seats.iter().all(Result::is_ok));
        assert_eq!(account.seat().map(|_| ()), Err(TOO_MANY_CONNECTIONS));
        drop(seats);
        assert!(account.seat().is_ok());
    }

    #[test]
    fn a_name_is_no_token() {
        let certified = User { name: "c".into(), ..User::default() };
        let table = registry(&[user("a", "one"), certified]).table();
        assert!(table.with_certificate("c").is_some());
        assert!(table.with_certificate("a").is_none(), "a token identifies this user");
    }
}

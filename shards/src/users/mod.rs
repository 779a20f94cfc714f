//! Users: who may connect, what each of them may do, and how much.
//!
//! A program gives the plane its users, and can replace them while it serves. All shards have the
//! same [`Table`], and each of them its own [`Gate`], which looks users up without a lock.

mod failures;
mod gate;
mod replies;
mod table;
mod trail;

use std::net::IpAddr;
use std::sync::Arc;

use aws_lc_rs::{digest, rand};
use ringway_protocol::{Kind, Permission, Rejection};

use crate::reports::Reports;

pub(crate) use self::gate::{CHANGED, audited, may_be_audited};
pub use self::gate::{Credentials, Gate, Grant, Name};
pub(crate) use self::replies::names_queue;
pub(crate) use self::table::NO_ROOM_FOR_OPTIONAL;
pub use self::table::{Registry, Seat, Table};
pub(crate) use self::trail::{Pending, Trail, Visit};
pub use crate::queue::Scope;

/// The SHA-256 hash of a token. A token is long and random, so nothing slower is necessary.
pub type TokenHash = [u8; 32];

/// Computes the hash of a token.
pub fn hash(token: &[u8]) -> TokenHash {
    let hash = digest::digest(&digest::SHA256, token);
    hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Compares tokens or hashes in a time that depends on their lengths only.
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.iter().zip(other).fold(0, |acc, (a, b)| acc | (a ^ b)) == 0
}

/// Returns random bytes for a new token.
///
/// # Errors
/// The system has no random bytes.
pub fn random() -> Result<[u8; 32], &'static str> {
    let mut bytes = [0; 32];
    rand::fill(&mut bytes).map_err(|_| "the system has no random bytes")?;
    Ok(bytes)
}

/// The permissions of a user.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Permissions {
    /// Queues to which the user may put messages.
    pub put: Vec<Scope>,
    /// Queues from which the user may take messages.
    pub take: Vec<Scope>,
    /// Queues that the user may make, change, empty and delete.
    pub administer: Vec<Scope>,
    /// Whether the user may see figures of the whole server.
    pub operate: bool,
}

impl Permissions {
    /// Returns true if the user may do this with the queue of this name.
    pub fn allow(&self, permission: Permission, name: &str) -> bool {
        let scopes = match permission {
            Permission::Put => &self.put,
            Permission::Take => &self.take,
            Permission::Administer => &self.administer,
            Permission::Operate => return self.operate,
        };
        scopes.iter().any(|scope| !scope.is_watch_only() && scope.includes(name))
    }

    /// Returns true if one of `take` is [only for watching](Scope::watch_only) this queue.
    pub fn watch(&self, name: &str) -> bool {
        self.take.iter().any(|scope| scope.is_watch_only() && scope.includes(name))
    }

    /// Returns true if the user may do anything with the queue of this name. Other queues are
    /// hidden.
    pub fn show(&self, name: &str) -> bool {
        let scopes = self.put.iter().chain(&self.take).chain(&self.administer);
        { scopes }.any(|scope| scope.includes(name))
    }
}

/// How much a user may do. 0 means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Limits {
    /// Messages that the user puts per second.
    pub messages_per_second: u64,
    /// Bytes of the requests with which the user puts them, per second.
    pub bytes_per_second: u64,
    /// Bytes that the queues to which the user may put hold together.
    pub stored_bytes: u64,
    /// Connections at the same time.
    pub connections: u32,
}

/// A user of a plane.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct User {
    /// The name, which appears in the audit log.
    pub name: String,
    /// The hash of the user's token; `None` if a certificate identifies the user.
    pub token: Option<TokenHash>,
    /// The permissions of the user.
    pub permissions: Permissions,
    /// How much the user may do.
    pub limits: Limits,
}

/// The kind of an audit event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Happened {
    /// A client was accepted as this user.
    Login,
    /// A client has shown no valid token or certificate, or the user has too many connections.
    LoginRefused(Rejection),
    /// A request to change or look into queues was carried out, or its connection has ended first.
    Request(Kind),
    /// A request lacked a permission, or one that the log shows has failed for another reason.
    Refused(Kind, Rejection),
    /// A change of the cluster, which has this name, was allowed or refused.
    Cluster(&'static str, Option<Rejection>),
    /// A change of job control, which has this name, was carried out.
    Control(&'static str),
}

/// An event for the audit log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// The kind of the event.
    pub what: Happened,
    /// The name of the user; empty if it is not known.
    pub user: Arc<str>,
    /// The address of the client.
    pub address: Option<IpAddr>,
    /// The queue, pattern or published name that the request is about; empty for none. A
    /// second one, such as the target of a move, follows after a space.
    pub queue: String,
}

/// Where shards send events.
pub type Audit = Reports<Event>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_includes_what_is_below_a_queue_and_not_beside_it() {
        let scope = Scope::new("orders").expect("a scope");
        for (name, is_included) in [
            ("orders", true),
            ("orders.eu", true),
            ("orders/new", true),
            ("orders.dead", true),
            ("orders2", false),
            ("orders-eu", false),
            ("order", false),
            ("all.orders", false),
        ] {
            assert_eq!(scope.includes(name), is_included, "{name}");
        }
        assert!(Scope::new("*").expect("every queue").includes("orders"));
        let has = |scope, name| Scope::new(scope).expect("a prefix").includes(name);
        assert!(has("shop-*", "shop-mail.dead") && has("shop*", "shop") && !has("shop-*", "shop"));
        assert!(!has("ring*", "ringway-replies/a") && has("*", "ringway-replies/a"));
        for wrong in ["", "orders.", "orders/", "orders.*", "orders.>", "**", "a b"] {
            assert!(Scope::new(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_user_sees_queues_of_every_permission() {
        let scopes = |text| vec![Scope::new(text).expect("a scope")];
        let (put, take) = (scopes("a"), scopes("b"));
        let permissions = Permissions { put, take, ..Permissions::default() };
        assert!(permissions.show("a") && permissions.show("b.c") && !permissions.show("c"));
        let may_put = |name| permissions.allow(Permission::Put, name);
        assert!(may_put("a") && !may_put("b"));
        assert!(!permissions.allow(Permission::Operate, "a"));
    }

    #[test]
    fn the_hash_of_a_token_is_sha_256() {
        let start = [0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf, 0xea];
        assert_eq!(hash(b"abc")[..8], start, "the example of FIPS 180-2");
    }
}

//! Events that shards send to the audit log: logins, refusals, and changes of queues.

use crate::reports::Reports;
use ringway_protocol::{Kind, Rejection};
use std::net::IpAddr;
use std::sync::Arc;

/// What has happened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Happened {
    /// A client was accepted as this user.
    Login,
    /// A client has shown no valid token or certificate, or the user has too many connections.
    LoginRefused(Rejection),
    /// A request to change or look into queues was allowed. It may still fail.
    Request(Kind),
    /// A request was refused.
    Refused(Kind, Rejection),
    /// A change of the cluster, which has this name, was allowed or refused.
    Cluster(&'static str, Option<Rejection>),
}

/// An event for the audit log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// What has happened.
    pub what: Happened,
    /// The name of the user; empty if it is not known.
    pub user: Arc<str>,
    /// The address of the client.
    pub address: Option<IpAddr>,
    /// The queue, pattern or published name that the request is about; empty for none.
    pub queue: String,
}

/// Where shards send events.
pub type Audit = Reports<Event>;

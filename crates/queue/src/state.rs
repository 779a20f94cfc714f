//! The state of queues, groups, leases and waiting requests. Nothing here knows the store.

pub(crate) mod caller;
pub(crate) mod catalog;
pub(crate) mod control;
pub(crate) mod dedup;
pub(crate) mod delayed;
pub(crate) mod ending;
pub(crate) mod features;
pub(crate) mod free;
pub(crate) mod groups;
pub(crate) mod held;
pub(crate) mod kept;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod placements;
pub(crate) mod purges;
pub(crate) mod queue;
pub(crate) mod quota;
pub(crate) mod schedule;
pub(crate) mod selection;
pub(crate) mod sessions;
pub(crate) mod shrinking;
pub(crate) mod subscriptions;
pub(crate) mod waits;
pub(crate) mod weights;
pub(crate) mod workflows;

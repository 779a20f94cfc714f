//! Records the changes of a store, and applies them to another one.

pub(crate) mod apply;
pub(crate) mod lead;
pub(crate) mod passing;
pub(crate) mod payloads;
pub(crate) mod record;
pub(crate) mod repartition;
pub(crate) mod salvage;
pub(crate) mod series;
pub(crate) mod slices;
pub(crate) mod standby;

//! The ends of leases: messages are returned now or later, or become dead letters. Leases are also
//! extended, or settled together with a put.

mod bounded;
mod dead;
mod delays;
mod receipts;
pub mod stage;
mod transfer;

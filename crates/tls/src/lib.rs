//! What the server and the clients share of TLS: reading certificates and keys, and a sentence with
//! a remedy for each error.

mod files;
mod sentences;

pub use files::{CertificateError, authorities, identity};
pub use sentences::{Peer, explain};

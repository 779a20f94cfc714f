//! The protocol of a connection, without sockets, threads or clocks.
//!
//! | file | what it knows |
//! |---|---|
//! | `arrived` | a received frame, and how it is stored |
//! | `encryption` | TLS, for a socket of either client |
//! | `greeting` | the first exchange, which detects peers that are no Ringway server |
//! | `inbox` | received bytes, split into frames |
//! | `mux` | the requests in flight, and the assignment of replies to them |
//! | `outbox` | encoded requests that wait to be sent |
//! | `place` | the caller's memory for a chunk of a long payload |
//! | `socket` | a connection for programs that speak the protocol themselves |

pub(crate) mod arrived;
pub(crate) mod certificates;
pub(crate) mod encryption;
pub(crate) mod greeting;
pub(crate) mod inbox;
pub(crate) mod mux;
pub(crate) mod outbox;
pub(crate) mod place;
pub(crate) mod server;
pub(crate) mod socket;

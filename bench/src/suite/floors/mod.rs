//! Floors beside those of `ringway_measure`: rings, memory, and a server that keeps what it gets.
//!
//! | file | what |
//! |---|---|
//! | `keeper` | a server that keeps bodies and answers their chunks |
//! | `paced` | an open loop against an echo server |
//! | `puts` | a server that keeps and answers single puts |
//! | `relay` | an echo through a second thread |
//! | `spsc` | `rtrb` on one thread and across two cores |
//! | `ids` | a hash of an id, and a cache line written |
//! | `scattered` | records that come in one order and go in another, on one thread |

pub(super) mod ids;
pub(super) mod keeper;
pub(super) mod paced;
pub(super) mod puts;
pub(super) mod relay;
pub(super) mod scattered;
pub(super) mod spsc;

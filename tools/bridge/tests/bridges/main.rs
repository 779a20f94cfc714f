//! Bridges between real servers, and what happens when a side fails.
//!
//! `make bridge` runs these tests. They need the programs `nats-server` and `ringway`, and a broker
//! of Kafka's protocol, whose path is in `KAFKA_BROKER`.

mod copying;
mod faults;
mod gate;
mod kafka;
mod logins;
mod nats;
mod program;
mod refusals;
mod servers;
mod streams;
mod topics;
#[path = "../../../../tests/common/waiting.rs"]
mod waiting;

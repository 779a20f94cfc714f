//! The messages and services of gRPC in Rust, as `make proto` generates them from the files beside
//! this crate. The gateway serves them, the client and the benchmarks call them.
#![allow(missing_docs, clippy::doc_markdown)]

include!("../generated/ringway.v1.inc");

/// The files themselves, as a set of descriptors: what reflection shows.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");

/// Converts between [`Controls`] and the type of the native protocol, which has the same fields.
/// This crate does not depend on that type.
#[doc(hidden)]
#[macro_export]
macro_rules! convert_controls {
    ($from:ident => $to:path) => {{
        $to {
            rate: $from.rate,
            concurrency: $from.concurrency,
            tenant_rate: $from.tenant_rate,
            tenant_concurrency: $from.tenant_concurrency,
            track_ms: $from.track_ms,
            dead_letters: $from.dead_letters,
            key_batches: $from.key_batches,
        }
    }};
}

//! The sizes of the memory for messages.

/// The sizes of segments in bytes. A queue starts with small segments and gets larger ones as it
/// grows.
pub const SEGMENT_BYTES: [usize; 3] = [16 << 10, 128 << 10, 1 << 20];
/// Bytes of new segments after which a shard prepares the next one, unless it has freed one
/// meanwhile. Producers of smaller queues never wait for that.
pub const GROWING_FROM_BYTES: u64 = 8 << 20;
/// Bytes of pages that are prepared in one step, which takes 20 to 100 us.
pub const PAGES_STEP_BYTES: usize = 32 << 10;

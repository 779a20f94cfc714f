//! A data directory keeps its promises: it returns what was stored, or says which file is damaged.
//!
//! | file | what it tests |
//! |---|---|
//! | `stage` | shards without sockets, and a disk whose operations can fail |
//! | `image` | a log file whose bytes a test can change |
//! | `damage` | changed, lost and misplaced bytes of log files and checkpoints |
//! | `correction` | damaged bytes that a repair restores |
//! | `payloads` | payloads that stay in the log files, are copied forward, or are damaged |
//! | `directory` | directories that must not be opened, and other numbers of shards |
//! | `checkpoints` | a crash between any two steps of a checkpoint |
//! | `writes` | short and failed writes, and a full disk |
//! | `growth` | files that grow and shrink with the load |
//! | `power` | random work that ends with a power cut or an error of the disk |
//! | `series` | single takes and acknowledgements that are served and restored together |
//! | `times` | when messages come after a restart |
//! | `binding_memory` | the memory that a binding uses on each shard |

mod binding_memory;
mod blobs;
mod checkpoints;
mod correction;
mod damage;
mod directory;
mod growth;
mod image;
mod payloads;
mod power;
#[allow(dead_code, reason = "the tests of the queues use more of it")]
#[path = "../../../crates/queue/tests/queue/blobs/stage.rs"]
mod requests;
mod series;
mod stage;
#[allow(dead_code, reason = "the tests of the queues use more of it")]
#[path = "../../../crates/queue/tests/queue/support/mod.rs"]
mod support;
mod times;
mod writes;

//! Tests of the queues of one shard. They use the store directly, without I/O, and set its time.
//!
//! | file | what it tests |
//! |---|---|
//! | `cases` | the text cases in `tests/cases/queue`, with the store and with the model |
//! | `model` | random commands, compared with the model |
//! | `compaction` | compacting segments does not change their messages |
//! | `semantics`, `push`, `leases`, `blobs`, `keys`, `quotas`, `control` | one feature each |
//! | `suspects` | many messages that may crash their consumers are delivered quickly |
//! | `restarts` | ids from before a restart are not valid |
//! | `wear` | groups and sequences do not run out or repeat |
//! | `groups_of_parts` | the groups of a spread queue after a crash |
//! | `held`, `memory`, `idle`, `bounded` | memory and time that queues use |
//! | `emptied` | long queues are purged and deleted over several turns |
//! | `stores` | a turn visits only stores with work, and stores share the limits of their shard |
//! | `slices` | the memory that a checkpoint needs |
//! | `repartition` | queues are intact after a change of the number of partitions |

mod blobs;
mod bounded;
mod cases;
mod compaction;
mod control;
mod emptied;
mod expired;
mod groups_of_parts;
mod held;
mod history;
mod idle;
mod keys;
mod leases;
mod memory;
mod model;
mod push;
mod quotas;
mod repartition;
mod restarts;
mod salvage;
mod semantics;
mod slices;
mod stores;
mod support;
mod suspects;
mod wear;

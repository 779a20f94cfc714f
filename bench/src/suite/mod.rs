//! The suite: every target of the project, ours beside floors and peers.
//!
//! One table of scenarios (`scenarios`) says what is measured against what and which target it has
//! to meet. `ringway_measure::runner` measures them; `ringway bench` measures a smaller table with
//! the same code.
//!
//! | file | what |
//! |---|---|
//! | `scenarios` | the table: names, targets, settings |
//! | `subjects` | how the table names what is measured |
//! | `floors` | rings, memory, and a server that keeps what it gets |
//! | `in_process` | queues on one thread: no socket, no other process |
//! | `lanes` | messages from a thread of this process to a shard |
//! | `delayed` | ten million messages that are not due yet, on one thread |
//! | `stored` | synced writes, and restarts with stored messages |
//! | `cluster` | three hosts on this machine |
//! | `pools` | worker pools: threads and Python processes |
//! | `workflows` | the state and the steps of workflows |
//! | `engines` | workflow engines under the same load, if they are installed |
//! | `crowd` | our program with as many queues, connections and messages as it is to bear |
//! | `clients` | the client that programs use |
//! | `replaced` | figures of the systems that this replaces |
//! | `secured` | connections over TLS, and requests of users with permissions |
//! | `redis` | Redis under its own benchmark, if it is installed |
//! | `peers` | those with an acknowledgement for each message, under a load of ours |
//! | `gateways` | HTTP and gRPC on our shards, beside the same services on Tokio |

mod clients;
mod cluster;
mod crowd;
mod delayed;
mod engines;
mod floors;
mod gateways;
mod in_process;
mod lanes;
mod peers;
mod pools;
mod redis;
pub mod replaced;
pub mod scenarios;
mod secured;
mod stored;
mod subjects;
mod workflows;

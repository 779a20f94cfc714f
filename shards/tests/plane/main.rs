//! Whole planes in this process, with real threads and real sockets.
//!
//! | file | what it tries |
//! |---|---|
//! | `embedded` | requests and lanes on any number of shards |
//! | `together` | requests that arrive together |
//! | `administration` | looking into queues, changing and deleting them |
//! | `bindings`, `moving`, `redrive`, `transfer` | requests about several queues |
//! | `spread*`, `growing` | queues that are spread over several shards |
//! | `workflows` | steps, results and failures of workflows |
//! | `push` | deliveries without takes, puts that wait for room, one active consumer |
//! | `withdrawing` | requests whose callers have left |
//! | `blobs`, `blobs_of_others` | messages over 64 KiB |
//! | `gateway` | the interface for gateways |
//! | `anything` | any request in any state |
//! | `documented_limits` | that `docs/limits.md` has the real values |

mod administration;
mod anything;
mod bindings;
mod blobs;
mod blobs_of_others;
mod documented_limits;
mod embedded;
mod gateway;
mod growing;
mod moving;
mod peer;
mod push;
mod redrive;
mod spread;
mod spread_among;
mod spread_opening;
mod spread_push;
mod together;
mod transfer;
#[path = "../../../tests/common/waiting.rs"]
mod waiting;
mod withdrawing;
mod workflows;

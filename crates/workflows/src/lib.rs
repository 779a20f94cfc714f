//! Workflows: graphs of steps that are stored as data. This code does no I/O and reads no clock.
//!
//! A step is a message in the queue that the step names. The worker of that queue returns the
//! result of the step to the queue of the workflow, `NAME.flow`.
//!
//! | module | purpose |
//! |---|---|
//! | `words` | the requests of clients and the replies, as JSON |
//! | `definition` | reads and checks a definition |
//! | `times` | reads times as people write them |
//! | `instance` | the state of one run of a workflow, and its encoding |
//! | `task` | the state of one message of a step, and its encoding |
//! | `advance` | what results change |
//! | `branches` | which steps run after a choice, a failure or a timeout |
//! | `given` | the results that clients give: signals, and `flow complete` |
//! | `attempts` | what failures, timeouts, retries and cancellation change |
//! | `results` | the results of steps, as later steps and callers get them |
//! | `messages` | the messages that steps become |
//! | `earlier` | the results of earlier steps as headers |
//! | `long` | the payloads that are too long for a message |
//! | `headers` | the headers that a step or a schedule may give its messages |
//! | `arrived` | what the messages in the queue of a workflow mean |
//! | `workflow` | all instances of one workflow |
//! | `packed` | the index of finished instances that are only in the log |
//! | `size` | the bytes that instances need |
//! | `show` | describes instances to clients |

#[cfg(feature = "engine")]
mod advance;
#[cfg(feature = "engine")]
mod arrived;
#[cfg(feature = "engine")]
mod attempts;
#[cfg(feature = "engine")]
mod branches;
#[cfg(feature = "engine")]
mod definition;
#[cfg(feature = "engine")]
mod earlier;
#[cfg(feature = "engine")]
mod given;
#[cfg(feature = "engine")]
mod headers;
#[cfg(feature = "engine")]
mod instance;
#[cfg(feature = "engine")]
mod long;
#[cfg(feature = "engine")]
mod messages;
#[cfg(feature = "engine")]
mod packed;
#[cfg(feature = "engine")]
mod results;
#[cfg(feature = "engine")]
mod show;
#[cfg(feature = "engine")]
mod size;
#[cfg(feature = "engine")]
mod task;
#[cfg(feature = "engine")]
mod times;
pub mod words;
#[cfg(feature = "engine")]
mod workflow;

#[cfg(feature = "engine")]
pub use advance::Now;
#[cfg(feature = "engine")]
pub use arrived::{LETTER, id_of_start, is_result, names_step};
#[cfg(feature = "engine")]
pub use definition::{DEFINITION_BYTES_MAX, Definition};
#[cfg(feature = "engine")]
pub use headers::{check_headers, task_of_call};
#[cfg(feature = "engine")]
pub use instance::{Origin, Shed, replace_queues};
#[cfg(feature = "engine")]
pub use long::LongPayload;
#[cfg(feature = "engine")]
pub use messages::fingerprint;
#[cfg(feature = "engine")]
pub use packed::{RUN_BYTES, packed_ids};
#[cfg(feature = "engine")]
pub use size::{Size, tree_bytes};
#[cfg(feature = "engine")]
pub use task::{Stored, Trouble};
#[cfg(feature = "engine")]
pub use workflow::{
    Admission, Change, Crowd, Inquiry, Question, Refused, Room, SHED_BYTES_MIN, Send, Ticket,
    Workflow, part_hash,
};

/// The ending of the names of queues that belong to workflows.
pub const SUFFIX: &str = ".flow";

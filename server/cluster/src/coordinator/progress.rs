//! How far the request of an operator is.

use ringway_gateway::cluster::Refusal;
use ringway_protocol::Code;

/// Whether a request has taken effect.
pub type Progress = Result<bool, Refusal>;

pub fn conflict(sentence: impl Into<String>) -> Refusal {
    (Code::Conflict, sentence.into())
}

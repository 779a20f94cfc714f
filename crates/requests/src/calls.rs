//! The request with which a caller gives up its call.

use serde::{Deserialize, Serialize};

/// A call whose caller no longer waits.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Withdraw {
    /// Its header `ringway-reply-to`.
    pub reply_to: String,
    /// Its header `ringway-correlation`.
    pub correlation: String,
    /// The id of its job. Without one, the job stays in its queue until its turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

//! What a store does for jobs, schedules, workflows and moves.

pub(crate) mod history;
mod hooks;
pub(crate) mod letters;
pub(crate) mod limits;
pub(crate) mod listing;
pub(crate) mod moves;
pub(crate) mod repeats;
pub(crate) mod schedules;
pub(crate) mod single;
pub(crate) mod sleep;
pub(crate) mod steps;
pub(crate) mod tracking;
pub(crate) mod workflows;

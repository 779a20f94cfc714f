//! What a store does with queues and messages.

pub(crate) mod answers;
pub(crate) mod attempts;
pub(crate) mod blobs;
pub(crate) mod browse;
pub(crate) mod clear;
pub(crate) mod declare;
pub(crate) mod define;
pub(crate) mod deliveries;
pub(crate) mod expire;
pub(crate) mod groups;
pub(crate) mod lifetimes;
pub(crate) mod loading;
pub(crate) mod moving;
pub(crate) mod purge;
pub(crate) mod push;
pub(crate) mod put;
pub(crate) mod rationing;
pub(crate) mod receives;
pub(crate) mod remove;
pub(crate) mod scheduled;
pub(crate) mod series;
pub(crate) mod settle;
mod sleepers;
pub(crate) mod suspects;
pub(crate) mod take;
pub(crate) mod turns;
pub(crate) mod usage;

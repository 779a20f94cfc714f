//! Ringway's shards under a seed: network, clock and completion order are simulated, so a run can
//! be replayed.
//!
//! [`run`] plays one seed from start to verdict. [`network`] is everything outside the shards, with
//! the [`faults`] that the seed drew; [`world`] lets a shard see it as its own; [`scheduler`] gives
//! shards, kernels and clients their turns; [`ringway_checker`] has those clients and judges what
//! they saw; [`canary`] plants bugs that must be found. [`shards_under_test`] is the only place
//! that knows the shards themselves. They can also run on a [`cluster`].
//!
//! A swarm seed has only a few features. [`reach`] judges which fast paths such seeds have used in
//! which states, and [`compare`] runs one with and without these paths. [`year`] lets a plane
//! age.

mod backlog;
pub mod canary;
pub mod cluster;
pub mod compare;
mod disk;
pub mod faults;
pub mod network;
pub mod reach;
pub mod run;
pub mod scheduler;
pub mod shards_under_test;
mod swarm;
pub mod trace;
pub mod world;
pub mod year;

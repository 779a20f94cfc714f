//! Whole planes in a simulated world, and the simulated world itself. One program, because linking
//! one for each file takes longer than running most of them.

mod canaries;
#[path = "../../../common/night.rs"]
mod night;
mod requests;
mod rows;
mod rules;
mod seeds;
mod stepped;
mod swarm;
mod year;

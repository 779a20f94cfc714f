//! The program `ringway`: everything it does hangs on its command line.

mod audit;
mod bench;
mod cert;
mod cli;
mod cluster;
mod compare;
mod config;
mod data;
mod demo;
mod doctor;
mod drain;
mod flags;
mod flow;
mod html;
mod job;
mod load;
mod operate;
mod privileges;
mod renewal;
mod results;
mod revocations;
mod schedule;
mod secrets;
mod serve;
mod settings;
mod supervisor;
mod token;
mod top;
mod tune;
mod units;
mod usage;
mod users;
mod variables;

use ringway_command::{
    connect, failure, logging, output, patience, signals, terminal, text, values,
};
use ringway_shards::machine::spilling::Spilling;

#[global_allocator]
static ALLOCATOR: Spilling = Spilling;

fn main() -> std::process::ExitCode {
    ringway_shards::machine::names::use_no_plugins();
    cli::run()
}

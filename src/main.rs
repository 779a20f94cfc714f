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
mod job;
mod load;
mod patience;
mod privileges;
mod queue;
mod renewal;
mod schedule;
mod secrets;
mod serve;
mod settings;
mod signals;
mod spans;
mod supervisor;
mod token;
mod top;
mod tune;
mod units;
mod users;
mod variables;
mod work;

use ringway_command::{connect, failure, logging, output, terminal, text, values};

fn main() -> std::process::ExitCode {
    ringway_shards::machine::names::use_no_plugins();
    cli::run()
}

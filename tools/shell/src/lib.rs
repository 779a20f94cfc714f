//! `ringway queue`: queues by hand and from scripts, over one connection a command.
//!
//! What a command is asked for goes to stdout: a line a message or a queue, or one JSON document
//! with `--json`. What it has to say about that goes to stderr, one sentence with a remedy when it
//! fails. With `--json` there is always exactly one document (`subscribe` prints one a message):
//! where a command fails before it has one, the document is its error.

#![allow(missing_docs, reason = "only the program uses this crate")]

mod bindings;
mod browse;
mod declare;
mod describe;
mod document;
mod finish;
mod group;
pub mod input;
pub mod message;
pub mod moment;
mod moving;
mod options;
mod outlet;
mod pause;
mod put;
mod relay;
mod reply;
mod request;
mod session;
mod settle;
mod show;
mod stat;
mod subscribe;
mod take;
mod transfer;

use std::io::{self, Write};

use clap::{Args, Subcommand};
use ringway_client::Error;
use ringway_command::failure::Outcome;
use ringway_command::output;
use ringway_command::remedy::failure;
use ringway_command::text::several;

pub use self::session::{Session, SessionArguments, in_session};

const EXAMPLES: &str = "\
Examples:
  ringway queue declare jobs --lease 1m --deliveries-max 5
  ringway queue put jobs first second
  seq 1000 | ringway queue put jobs
  ringway queue take jobs --count 10 --ack
  ringway queue subscribe jobs --ack       prints what comes, until Ctrl-C
  ringway queue take jobs --json           shows ids, deliveries and the lease
  ringway queue ack jobs 4294967296 0-9    settles messages 0 to 9 of that lease
  ringway queue redrive jobs               brings back what was delivered too often
  ringway queue stat jobs

Each command has its own examples: ringway queue put --help
With --json stdout has one document in every case; for a failure it is \
{\"error\": {\"code\": ..., \"sentence\": ...}}. Ids, leases and sequences are texts: \
they pass 2^53.
Exit codes: 0 done; 1 it failed, or not all of it could be done; 2 wrong usage.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct QueueArguments {
    #[command(flatten)]
    session: SessionArguments,

    #[command(subcommand)]
    verb: Verb,
}

/// Keeps the compiler from merging all commands into one function, which takes long to optimize.
#[inline(never)]
fn apart(run: impl FnOnce() -> Outcome) -> Outcome {
    run()
}

/// Declares the commands: each with its arguments, and with what carries it out.
macro_rules! verbs {
    ($($(#[$($attribute:tt)*])* $verb:ident($arguments:ty) => $run:path;)*) => {
        #[derive(Subcommand)]
        enum Verb { $($(#[$($attribute)*])* $verb($arguments),)* }

        impl Verb {
            fn carry_out(&self, session: &mut Session) -> Outcome {
                match self { $(Self::$verb(arguments) => apart(|| $run(session, arguments)),)* }
            }
        }
    };
}

verbs! {
    /// Make a queue, or find that it is there with the given options
    Declare(declare::DeclareArguments) => declare::run;
    /// Change the options of a queue
    Alter(declare::AlterArguments) => declare::alter;
    /// Show what a queue is: its options, and what of it is paused
    #[command(visible_alias = "describe", after_help = describe::SHOW_EXAMPLES)]
    Show(NameArguments) => describe::run;
    /// List queues by a pattern or prefix, with how many messages are ready and leased
    Ls(show::ListArguments) => show::list;
    /// Show the figures of a queue, or of every shard
    Stat(stat::StatArguments) => stat::run;
    /// Put messages: arguments, or lines of stdin
    Put(put::PutArguments) => put::run;
    /// Take messages under a lease, or acknowledge them once they are printed
    Take(take::TakeArguments) => take::run;
    /// Print messages as they come, until Ctrl-C; with --ack, acknowledge them
    Subscribe(subscribe::SubscribeArguments) => subscribe::run;
    /// Acknowledge messages of a lease: they are done
    #[command(after_help = settle::ACK_EXAMPLES)]
    Ack(settle::LeaseArguments) => settle::ack;
    /// Give messages of a lease back, at once, later, or as dead letters
    Nack(settle::NackArguments) => settle::nack;
    /// Report what became of a job: its result, its error, its progress, or that it was not begun
    Finish(finish::FinishArguments) => finish::run;
    /// Make a lease last longer
    Extend(settle::ExtendArguments) => settle::extend;
    /// Acknowledge messages of a lease and put their results, together
    Transfer(transfer::TransferArguments) => transfer::run;
    /// Make, change, remove and list the groups of consumers of a queue
    Group(group::GroupArguments) => group::run;
    /// Print the next messages without taking them
    Peek(browse::PeekArguments) => browse::peek;
    /// Show messages by where they stand: ready, leased, scheduled, blocked, delayed
    Browse(browse::BrowseArguments) => browse::run;
    /// Remove messages by their sequences; cancels scheduled ones
    #[command(visible_alias = "cancel")]
    Remove(browse::RemoveArguments) => browse::remove;
    /// Move ready messages to another queue
    Move(moving::MoveArguments) => moving::run;
    /// Bring dead letters back to the queue that they came from
    Redrive(moving::RedriveArguments) => moving::redrive;
    /// Give a queue another name
    Rename(moving::RenameArguments) => moving::rename;
    /// Give a queue what is published under names that match a pattern
    Bind(bindings::BindArguments) => bindings::bind;
    /// Take a pattern back
    Unbind(bindings::BindArguments) => bindings::unbind;
    /// List bindings
    Bindings(bindings::BindingsArguments) => bindings::list;
    /// Put messages to every queue that is bound to a name
    Publish(bindings::PublishArguments) => bindings::publish;
    /// Put a request and print its answer
    Request(request::RequestArguments) => request::run;
    /// Answer requests, with a text or with what a command makes of them
    Reply(reply::ReplyArguments) => reply::run;
    /// Stop the puts of a queue, its takes, or both
    Pause(pause::PauseArguments) => pause::run;
    /// Let the puts and takes of a queue go on
    #[command(after_help = pause::EXAMPLES)]
    Resume(pause::PauseArguments) => pause::resume;
    /// Drop every ready message, and with --all the delayed and scheduled ones too
    Purge(show::PurgeArguments) => show::purge;
    /// Remove a queue and all its messages
    #[command(visible_alias = "delete")]
    Rm(show::RemoveArguments) => show::remove;
}

/// The arguments of commands that need nothing but a queue.
#[derive(Args)]
struct NameArguments {
    /// Name of the queue
    name: String,
}

/// Carries out one verb.
pub fn run(arguments: QueueArguments) -> Outcome {
    let QueueArguments { session, verb } = arguments;
    in_session(session, |session| verb.carry_out(session))
}

/// Writes to stdout what comes piece by piece, perhaps from the server.
fn print_with(write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Outcome {
    output::print_with(write, |error| match error.downcast::<Error>() {
        Ok(error) => failure(error),
        Err(error) => output::cannot_write(error),
    })
}

/// `1 message`, `2 messages`.
fn counted(count: u64) -> String {
    several(count, "message")
}

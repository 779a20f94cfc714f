//! The command line: which subcommand does what, and the exit codes.

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

use crate::failure::{Failure, Outcome};
use crate::{
    bench, cert, cluster, compare, data, demo, doctor, flow, job, load, operate, output, results,
    schedule, secrets, serve, token, top, tune, usage,
};

/// What follows the list of commands in `--help`.
const AFTER_HELP: &str = "\
Exit codes: 0 done; 1 the operation failed or a check found something; 2 wrong usage; \
3 `status` has warnings, or the runs of a comparison are too noisy; 78 this host cannot run it.

Start here:
  ringway serve                        serve queues on 127.0.0.1:7311
  ringway queue declare jobs           make a queue
  echo hello | ringway queue put jobs
  ringway queue take jobs --ack        print a message and acknowledge it";

const COMPLETIONS_HELP: &str = "\
Examples:
  source <(ringway completions bash)       in ~/.bashrc
  source <(ringway completions zsh)        in ~/.zshrc, after compinit
  ringway completions fish | source        in ~/.config/fish/config.fish";

/// The version, with the beginning of the commit that `build.rs` has found.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = include!(concat!(env!("OUT_DIR"), "/commit.rs")).trim();
    let commit = if commit.is_empty() { "unknown" } else { commit };
    format!("{} (commit {commit:.12})", env!("CARGO_PKG_VERSION"))
});

/// A message queue server for Linux, with leases, worker pools, workflows and clusters
#[derive(Parser)]
#[command(name = "ringway", version = VERSION.as_str(), propagate_version = true)]
#[command(after_help = AFTER_HELP)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Serve queues until SIGTERM or Ctrl-C, then drain
    Serve(Box<serve::ServeArguments>),
    /// Drive a server with load, and report throughput and latency
    Load(Box<load::LoadArguments>),
    /// Load servers with 1 to N shards on this host, and recommend --shards and --cpus
    Tune(Box<tune::TuneArguments>),
    /// Declare queues, put, take and acknowledge messages, by hand and from scripts
    Queue(Box<ringway_shell::QueueArguments>),
    /// Show, await, cancel, retry or delete one job by its id
    Job(job::JobArguments),
    /// Put messages or start workflows at the times of a cron expression
    Schedule(Box<schedule::ScheduleArguments>),
    /// Define workflows, whose steps are messages of queues, and start, show and repair them
    Flow(flow::FlowArguments),
    /// Run a function or a program for each message of a queue
    Work(Box<ringway_pool::WorkArguments>),
    /// Say what needs attention, and what to do about it
    Status(operate::status::StatusArguments),
    /// Show failed jobs by task and kind of error, and retry or delete some
    Failed(operate::failed::FailedArguments),
    /// List connections and consumers, or close one
    #[command(alias = "connections")]
    Connection(operate::connection::ConnectionArguments),
    /// Print the definitions of queues, groups, bindings, schedules and workflows
    Export(operate::definitions::ExportArguments),
    /// Create and change what a file of `export` defines, after a preview
    Apply(operate::definitions::ApplyArguments),
    /// Show queues, shards and workers, live
    Top(Box<top::TopArguments>),
    /// Show what uses the memory and the disk of a server, by kind and by queue
    Usage(usage::UsageArguments),
    /// List, check and copy the directory of `serve --data`, also while a server uses it
    Data(data::DataArguments),
    /// Create a cluster of three or five hosts, show its members and change them
    Cluster(cluster::ClusterArguments),
    /// Make certificates for TLS
    Cert(cert::CertificateArguments),
    /// Create and revoke the tokens of users, and say what each of them may do
    Token(token::TokenArguments),
    /// Say what this host allows, what is slow or blocked, and what mends it
    Doctor(doctor::DoctorArguments),
    /// Measure this build in a few minutes, beside references of the host, and save the figures
    Bench(bench::BenchArguments),
    /// Say whether one saved run of `load`, `tune` or `bench` is slower than another
    Compare(compare::CompareArguments),
    /// Show a saved run, or add up those of several load hosts
    #[command(alias = "merge")]
    Report(results::ReportArguments),
    /// Serve on loopback, drive it with load for some seconds, report, and leave nothing running
    Demo(demo::DemoArguments),
    /// Print the script with which a shell completes commands and flags
    #[command(after_help = COMPLETIONS_HELP)]
    Completions {
        /// The shell
        shell: Shell,
    },
}

/// Reads the command line and does what it says. Wrong usage ends here, with code 2.
pub fn run() -> ExitCode {
    let all = Cli::command();
    let matches = forgiving(all.clone()).try_get_matches().unwrap_or_else(|error| wrong(&error));
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| wrong(&error));
    if let Some(command) = matches.subcommand_name().and_then(|name| all.find_subcommand(name)) {
        crate::variables::warn_of_misspelt(&all, command);
    }
    secrets::hide();
    let outcome = match cli.command {
        Command::Serve(mut arguments) => {
            matches.subcommand().inspect(|(_, given)| arguments.flags.note_sources(given));
            serve::run(&arguments)
        }
        Command::Load(arguments) => load::run(*arguments),
        Command::Report(arguments) => results::run(&arguments),
        Command::Tune(arguments) => tune::run(&arguments),
        Command::Queue(arguments) => ringway_shell::run(*arguments),
        Command::Job(arguments) => job::run(arguments),
        Command::Schedule(arguments) => schedule::run(*arguments),
        Command::Flow(arguments) => flow::run(arguments),
        Command::Work(arguments) => ringway_pool::run(*arguments),
        Command::Usage(arguments) => usage::run(arguments),
        Command::Status(arguments) => operate::status::run(&arguments),
        Command::Failed(arguments) => operate::failed::run(arguments),
        Command::Connection(arguments) => operate::connection::run(arguments),
        Command::Export(arguments) => operate::definitions::export(arguments),
        Command::Apply(arguments) => operate::definitions::apply(arguments),
        Command::Top(arguments) => top::run(*arguments),
        Command::Data(arguments) => data::run(&arguments),
        Command::Cluster(arguments) => cluster::run(&arguments),
        Command::Cert(arguments) => cert::run(&arguments),
        Command::Token(arguments) => token::run(&arguments),
        Command::Doctor(arguments) => doctor::run(&arguments),
        Command::Bench(arguments) => bench::run(&arguments),
        Command::Compare(arguments) => compare::run(&arguments),
        Command::Demo(arguments) => demo::run(&arguments),
        Command::Completions { shell } => completions(shell),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if failure.is_usage() {
                name_lookalike();
            }
            failure.report()
        }
    }
}

fn completions(shell: Shell) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "ringway", &mut script);
    output::print(&script)
}

/// Words count in any letter case, and an empty variable of the environment as none: that is what
/// scripts and containers make of one that is not set. What protects a server is an error all the
/// same, or it would be open where its secret was not found.
fn forgiving(command: clap::Command) -> clap::Command {
    let protections: &[&str] = match command.get_name() {
        "serve" => &["token", "token_file", "users", "cert", "key", "client_ca", "audit_log"],
        _ => &["token"],
    };
    let is_empty = |argument: &clap::Arg| {
        let value = argument.get_env().and_then(std::env::var_os);
        value.is_some_and(|value| value.is_empty())
            && !protections.contains(&argument.get_id().as_str())
    };
    let forgive = |argument: clap::Arg| {
        let has_value = argument.get_action().takes_values();
        let argument = argument.ignore_case(has_value);
        if is_empty(&argument) { argument.env(None::<&str>) } else { argument }
    };
    with_usual_verbs(command.mut_args(forgive).mut_subcommands(forgiving))
}

/// Lets a command accept the verbs of other programs. `work list` stays the pool of a queue `list`.
fn with_usual_verbs(mut command: clap::Command) -> clap::Command {
    for (own, usual) in [
        ("ls", "list"),
        ("declare", "create"),
        ("define", "create"),
        ("set", "create"),
        ("init", "create"),
    ] {
        let found = command.find_subcommand(own).map(|it| it.get_name().to_owned());
        if let Some(own) = found
            .filter(|_| command.find_subcommand(usual).is_none() && command.get_name() != "work")
        {
            command = command.mut_subcommand(own, |it| it.alias(usual));
        }
    }
    command
}

/// Says what is wrong with the command line, or what `--help` asks for, and ends the program. A
/// script that asked for a document gets one.
fn wrong(error: &clap::Error) -> ! {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let mut flags = arguments.iter().take_while(|argument| *argument != "--");
    if error.use_stderr() && flags.any(|flag| flag == "--json") {
        let text = error.to_string();
        let sentence = text.split("\n\n").next().unwrap_or_default();
        let words: Vec<_> = sentence.trim_start_matches("error: ").split_whitespace().collect();
        let sentence = words.join(" ");
        let failure = Failure::usage(sentence, "see --help");
        let _ = output::print_document(&failure.document());
    }
    if error.use_stderr() {
        name_lookalike();
    }
    error.exit()
}

/// Points out a character of the command line that looks like another one.
fn name_lookalike() {
    let found = std::env::args_os().find_map(|it| crate::values::lookalike(&it.to_string_lossy()));
    if let Some(character) = found {
        ringway_command::remark!(
            "ringway: the command line has {character}: if it was copied, type it again"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::any::TypeId;

    use clap::CommandFactory;

    use super::{Cli, forgiving};

    #[test]
    fn the_command_line_is_consistent() {
        forgiving(Cli::command()).debug_assert();
    }

    #[test]
    fn every_number_may_have_underscores() {
        let numbers = [
            TypeId::of::<u8>(),
            TypeId::of::<u16>(),
            TypeId::of::<u32>(),
            TypeId::of::<u64>(),
            TypeId::of::<usize>(),
            TypeId::of::<f64>(),
        ];
        let (mut commands, mut count) = (vec![Cli::command()], 0);
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            for argument in command.get_arguments() {
                let parser = argument.get_value_parser();
                if numbers.iter().any(|number| parser.type_id() == *number) {
                    let alone = clap::Arg::new("number").value_parser(parser.clone());
                    let alone = clap::Command::new("a").arg(alone);
                    let reads = |text| alone.clone().try_get_matches_from(["a", text]).is_ok();
                    let name = format!("{} {}", command.get_name(), argument.get_id());
                    assert!(reads("0_1") || reads("0_2"), "{name}");
                    count += 1;
                }
            }
        }
        assert!(count > 30, "{count}");
    }

    #[test]
    fn every_command_on_queues_shows_examples() {
        let cli = Cli::command();
        let queue = cli.find_subcommand("queue").expect("it is there");
        for verb in queue.get_subcommands() {
            let examples = verb.get_after_help().map(ToString::to_string).unwrap_or_default();
            let own = examples.lines().filter(|line| line.contains("ringway queue")).count();
            assert!(own > 0 && examples.starts_with("Examples:"), "{}", verb.get_name());
            let wide = examples.lines().find(|line| line.chars().count() > 100);
            // Sentences are wrapped to the terminal, examples are not.
            let wide = wide.filter(|line| line.starts_with(' '));
            assert_eq!(wide, None, "{}", verb.get_name());
        }
    }
}

//! `ringway data`: lists, checks, copies, repairs and converts a data directory.

mod tar;

use std::io::{self, ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand, ValueEnum};
use ringway_cluster::backup::{self, check_groups, groups_in, split_of};
use ringway_cluster::checkpoint::roster_in;
use ringway_shards::limits::COMMAND_HEAP_BYTES;
use ringway_shards::machine::{heap, probe, spilling};
use ringway_shards::queue::Loss;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::format::{ALL, FileKind};
use ringway_shards::storage::groups::path_of;
use ringway_shards::storage::inspect::{Damage, OpenFile, Report, Snapshot};
use ringway_shards::storage::repair::{Repair, Repaired, Trust};
use ringway_shards::storage::repartition::repartition;
use ringway_shards::storage::replicated::CLUSTER;
use ringway_shell::moment::Moment;
use serde_json::{Value, json};

use crate::failure::{Failure, Outcome};
use crate::output::print_rows;
use crate::output::{print, print_document};
use crate::text::several;
use crate::units::{Size, Span, count_within};

/// The pause and the number of the looks whether a host of a split cluster has a cut: a minute.
const CUT_LOOK: Duration = Duration::from_millis(50);
const CUT_LOOKS: u32 = 1_200;
const WAITS_FOR_CUT: &str = "waiting up to a minute until all Raft groups are served, and until \
    backups have begun on hosts that have all groups together";
const WRITABLE: &str = "a backup writes to its target, for which the image has /backup, and in a \
    split cluster to the data directory";

const EXAMPLES: &str = "\
Examples:
  ringway data ls queues                     sizes, ages and the last checkpoint
  ringway data check queues                  reads every byte
  ringway data backup queues queues-backup   copies it; serve the copy with --data queues-backup
  ringway data repair queues --to repaired   copies all that is intact, and lists what is lost

The first three work while a server uses the directory.
Exit codes: 0 done; 1 it failed, or a damage remains; 2 wrong usage.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct DataArguments {
    /// Print one JSON document
    #[arg(long, global = true)]
    json: bool,

    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// List the files with their sizes and ages
    Ls {
        /// The directory of `ringway serve --data`
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Read every byte, and report what is damaged
    Check {
        /// The directory of `ringway serve --data`
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Copy the directory, and check the copy
    Backup {
        /// The directory of `ringway serve --data`
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Where the copy goes: an empty directory, or one that does not exist
        target: PathBuf,
        /// Write the copy to stdout as a tar archive; TARGET is any directory that has room for it
        /// meanwhile
        #[arg(long)]
        tar: bool,
    },
    /// Add the Raft groups of other hosts to a directory, for `ringway cluster recover`
    Merge {
        /// The directory of a stopped host of a split cluster, or its backup
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// The same of other hosts; they are not changed
        #[arg(value_name = "OTHER", required = true)]
        others: Vec<PathBuf>,
    },
    /// Correct small damage, write all that is intact to a new directory, and list what is lost
    Repair {
        /// The damaged directory of a stopped server; it is not changed
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Where the new one goes: an empty directory, or one that does not exist
        #[arg(long, value_name = "NEW")]
        to: PathBuf,
        /// The largest damage to correct by a checksum alone, which can rarely give wrong bytes
        #[arg(long, value_name = "SIZE", default_value = "nothing")]
        trust: Trusted,
    },
    /// Change the number of partitions of a stopped server's directory
    Repartition {
        /// The directory of `ringway serve --data`; its disk needs room for a copy of the messages
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// The new number, 1 to 256
        #[arg(long, value_name = "N", value_parser = count_within::<u16>(1..=256))]
        partitions: u16,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Trusted {
    Nothing,
    Bit,
    Byte,
}

/// Carries out one verb.
pub fn run(arguments: &DataArguments) -> Outcome {
    // All files are open at the same time. If the limit cannot be raised, it may still suffice.
    let _ = probe::raise_descriptor_limit();
    limit_memory(&arguments.verb);
    let json = arguments.json;
    let outcome = match &arguments.verb {
        Verb::Ls { directory } => list(directory, json),
        Verb::Check { directory } => check(directory, json),
        Verb::Backup { directory, target, tar: true } => stream(directory, target, json),
        Verb::Backup { directory, target, .. } => back_up(directory, target, json),
        Verb::Merge { directory, others } => merge(directory, others, json),
        Verb::Repair { directory, to, trust } => recover(directory, to, *trust, json),
        Verb::Repartition { directory, partitions } => convert(directory, *partitions, json),
    };
    outcome.unwrap_or_else(|failure| {
        if json {
            print_document(&failure.document())?;
        }
        Err(failure)
    })
}

/// Chooses the disk for the state that exceeds the memory of a command: that of its result, and
/// the disk of a running server only as the last resort.
fn limit_memory(verb: &Verb) {
    let (written, read) = match verb {
        Verb::Ls { directory } | Verb::Check { directory } => (None, directory),
        Verb::Merge { directory, .. } | Verb::Repartition { directory, .. } => {
            (Some(directory), directory)
        }
        Verb::Backup { directory, target, .. } | Verb::Repair { directory, to: target, .. } => {
            (Some(target), directory)
        }
    };
    // A target may not exist yet when the first file is read.
    let written = written.and_then(|path| std::path::absolute(path).ok());
    let temporary = std::env::temp_dir();
    let folders = written.iter().flat_map(|path| path.ancestors().take(2));
    let folders = Vec::from_iter(folders.chain([&temporary, Path::new("/var/tmp"), read]));
    heap::limit_free_memory();
    spilling::spill_beyond(COMMAND_HEAP_BYTES, &folders);
}

/// The outcome of a command that has printed its document, or why there is no document.
type Printed = Result<Outcome, Failure>;

fn open(directory: &Path) -> Result<Snapshot, Failure> {
    Snapshot::open(directory).map_err(|error| {
        if !is_of_kind(&error, ErrorKind::NotFound) {
            failure(error, "the directory was not changed")
        } else if directory.join("manifest").exists() {
            Failure::failed(error, "`ringway data repair DIR --to NEW` copies all that is intact")
        } else {
            Failure::usage(error, "name the directory of `ringway serve --data`")
        }
    })
}

fn is_of_kind(error: &StorageError, kind: ErrorKind) -> bool {
    matches!(error, StorageError::Io { source, .. } if source.kind() == kind)
}

fn failure(error: StorageError, remedy: &str) -> Failure {
    if matches!(error, StorageError::Damaged { .. }) {
        // Without the advice to check the directory.
        return Failure::failed(place(&Damage::from(error)), remedy);
    }
    Failure::failed(error, remedy)
}

fn place(damage: &Damage) -> String {
    let Damage { path, offset, what } = damage;
    format!("{}: damaged at byte {offset}: {what}", path.display())
}

fn list(directory: &Path, json: bool) -> Printed {
    let groups = 1..=split_of(directory).map_or(0, |split| split.count());
    let groups = groups.map(|group| path_of(directory, group)).filter(|path| path.exists());
    let all = [open(directory)].into_iter().chain(groups.map(|path| open(&path)));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    let files = Vec::from_iter(all.iter().flat_map(Snapshot::files));
    let now_ms = Moment(SystemTime::now()).ms();
    let checkpoints = files.iter().filter(|file| file.stored.header.kind == FileKind::Checkpoint);
    let last_ms = checkpoints.map(|file| file.stored.header.created_ms).max();
    let oldest_ms = files.iter().map(|file| file.stored.header.created_ms).min();
    let sum = |figure: fn(&OpenFile) -> u64| files.iter().copied().map(figure).sum::<u64>();
    let entries = sum(OpenFile::entries);
    let (used_bytes, bytes) = (sum(|file| file.end), sum(|file| file.stored.bytes));
    if json {
        print_document(&json!({
            "files": files.iter().map(|file| file_document(directory, file)).collect::<Vec<_>>(),
            "entries": entries,
            "used_bytes": used_bytes,
            "bytes": bytes,
            "oldest_ms": oldest_ms,
            "last_checkpoint_ms": last_ms,
        }))?;
    } else {
        let age = |since_ms: u64| {
            let seconds = now_ms.saturating_sub(since_ms) / 1000;
            Span::of_ms(1000 * seconds).to_string()
        };
        let row = |name: String, owner: String, figures: [u64; 3], since_ms: Option<u64>| {
            let [entries, used_bytes, bytes] = figures;
            let [used, all] = [used_bytes, bytes].map(|bytes| Size(bytes).to_string());
            let age = since_ms.map(age).unwrap_or_default();
            vec![name, owner, entries.to_string(), used, all, age]
        };
        let of_file = |file: &OpenFile| {
            let (kind, header) = (owner(file), file.stored.header);
            let of = if header.owner == CLUSTER {
                "cluster".to_owned()
            } else if header.owner == ALL {
                "all".to_owned()
            } else {
                format!("{kind} {}", header.owner)
            };
            let figures = [file.entries(), file.end, file.stored.bytes];
            row(name(directory, file), of, figures, Some(header.created_ms))
        };
        let mut rows: Vec<_> = files.iter().copied().map(of_file).collect();
        rows.push(row("total".into(), String::new(), [entries, used_bytes, bytes], oldest_ms));
        let last = last_ms.map_or("none".to_owned(), |ms| Moment::of_ms(ms).to_string());
        rows.push(vec!["last checkpoint".to_owned(), last]);
        print_rows(&["file", "of", "entries", "in use", "on disk", "age"], 2, rows.into_iter())?;
    }
    let damaged = all
        .iter()
        .flat_map(Snapshot::unreadable)
        .next()
        .map(|damage| Failure::failed(place(damage), "`ringway data check` lists all damage"));
    Ok(damaged.map_or(Ok(()), Err))
}

fn name(directory: &Path, file: &OpenFile) -> String {
    let name = file.stored.path.strip_prefix(directory).unwrap_or(&file.stored.path);
    name.to_string_lossy().into_owned()
}

/// What the number of the owner counts.
fn owner(file: &OpenFile) -> &'static str {
    if file.stored.header.kind == FileKind::Log { "shard" } else { "partition" }
}

fn file_document(directory: &Path, file: &OpenFile) -> Value {
    let header = file.stored.header;
    json!({
        "file": name(directory, file),
        (owner(file)): (![CLUSTER, ALL].contains(&header.owner)).then_some(header.owner),
        "number": header.number,
        "entries": file.entries(),
        "used_bytes": file.end,
        "bytes": file.stored.bytes,
        "created_ms": header.created_ms,
    })
}

fn check(directory: &Path, json: bool) -> Printed {
    let mut report = open(directory)?.check();
    if let Some(split) = split_of(directory) {
        report = check_groups(directory, &split, report);
    }
    if json {
        print_document(&report_document(&report))?;
    } else {
        print((report_text(&report) + &share_text(directory)).as_bytes())?;
    }
    let count = report.damages.len() as u64;
    Ok(if count == 0 {
        Ok(())
    } else {
        let remedy = "`ringway data repair DIR --to NEW` copies all that is intact";
        Err(Failure::failed(several(count, "damaged place"), remedy))
    })
}

fn report_document(report: &Report) -> Value {
    let partitions = report.partitions.iter().enumerate().map(|(number, it)| {
        json!({
            "partition": number,
            "entries": it.entries,
            "messages": it.messages,
            "whole": it.is_whole,
        })
    });
    json!({
        "damaged": damage_documents(&report.damages),
        "warnings": damage_documents(&report.warnings),
        "partitions": partitions.collect::<Vec<_>>(),
    })
}

fn damage_documents(damages: &[Damage]) -> Vec<Value> {
    let document = |it: &Damage| {
        let file = it.path.to_string_lossy();
        json!({ "file": file, "offset": it.offset, "what": it.what })
    };
    damages.iter().map(document).collect()
}

fn report_text(report: &Report) -> String {
    let mut text = String::new();
    for damage in &report.damages {
        text += &format!("{}\n", place(damage));
    }
    for Damage { path, what, .. } in &report.warnings {
        text += &format!("warning: {}: {what}\n", path.display());
    }
    let counts = |is_whole: bool| {
        let chosen = report.partitions.iter().filter(|it| it.is_whole == is_whole);
        Vec::from_iter(chosen.map(|it| (it.entries, it.messages)))
    };
    let (damaged, whole) = (counts(false), counts(true));
    if !damaged.is_empty() {
        let before = summary(damaged.into_iter());
        text += &format!("damage in {before} before it; a repair can often save more\n");
    }
    if !whole.is_empty() {
        text += &format!("no damage in {}\n", summary(whole.into_iter()));
    }
    text
}

/// `1 entry`, `2 entries`.
fn entries(count: u64) -> String {
    format!("{count} entr{}", if count == 1 { "y" } else { "ies" })
}

/// Says what some partitions have, from the numbers of their entries and messages.
fn summary(counts: impl Iterator<Item = (u64, u64)>) -> String {
    let (mut partitions, mut all, mut messages) = (0, 0, 0);
    for (of_entries, of_messages) in counts {
        (partitions, all, messages) = (partitions + 1, all + of_entries, messages + of_messages);
    }
    let (partitions, messages) = (several(partitions, "partition"), several(messages, "message"));
    format!("{partitions} with {} and {messages}", entries(all))
}

fn back_up(directory: &Path, target: &Path, json: bool) -> Printed {
    let report = copy(directory, target)?;
    if json {
        print_document(&report_document(&report))?;
    } else {
        let text = report_text(&report) + &share_text(target);
        print(format!("copied to {}: {text}", target.display()).as_bytes())?;
    }
    Ok(outcome_of_copy(&report))
}

fn stream(directory: &Path, room: &Path, json: bool) -> Printed {
    if json || io::stdout().is_terminal() {
        let remedy = "redirect it to a file, without --json and without a terminal (docker -t)";
        return Err(Failure::usage("--tar writes an archive to stdout", remedy));
    }
    let staging = tar::Staging::within(room).map_err(|why| {
        Failure::failed(
            format!("{}: {why}", room.display()),
            "name another directory; the image has /backup",
        )
    })?;
    let report = copy(directory, &staging.path)?;
    staging.write(&mut io::stdout().lock()).map_err(|why| {
        Failure::failed(format!("the archive is not complete: {why}"), "repeat the backup")
    })?;
    let text = report_text(&report) + &share_text(&staging.path);
    text.lines().for_each(|line| ringway_command::remark!("{line}"));
    Ok(outcome_of_copy(&report))
}

fn copy(directory: &Path, target: &Path) -> Result<Report, Failure> {
    let mut looks = 0..CUT_LOOKS;
    let wait = || {
        if looks.start == CUT_LOOKS / 12 {
            ringway_command::remark!("{WAITS_FOR_CUT}");
        }
        looks.next().map(|_| thread::sleep(CUT_LOOK)).is_some()
    };
    let copied = match split_of(directory) {
        Some(split) => backup::back_up(directory, &split, target, wait),
        None => open(directory)?.copy_to(target),
    };
    copied.map_err(|error| {
        if is_of_kind(&error, ErrorKind::DirectoryNotEmpty) {
            return Failure::usage(error, "name an empty one, or one that does not exist");
        }
        if [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem]
            .iter()
            .any(|it| is_of_kind(&error, *it))
        {
            return Failure::failed(error, WRITABLE);
        }
        failure(error, "the copy is not complete: delete it")
    })
}

fn outcome_of_copy(report: &Report) -> Outcome {
    let places = several(report.damages.len() as u64, "damaged place");
    let remedy = "the original has the same damage; the copy has all other messages";
    report.damages.first().map_or(Ok(()), |_| Err(Failure::failed(places, remedy)))
}

/// Returns a line if a directory has only some of the Raft groups of its cluster.
fn share_text(directory: &Path) -> String {
    let share = split_of(directory).map(|split| (groups_in(directory, &split), split.count()));
    share.filter(|(groups, all)| groups.len() < usize::from(*all)).map_or(
        String::new(),
        |(groups, all)| {
            format!("it has the Raft groups {groups:?} of {all}, and other hosts have the rest\n")
        },
    )
}

fn merge(directory: &Path, others: &[PathBuf], json: bool) -> Printed {
    let lost = backup::merge(directory, others).map_err(|error| match error {
        StorageError::InUse(_) => Failure::failed(error, "stop the server first"),
        _ => failure(error, "the command has lost nothing, and can be repeated"),
    })?;
    if json {
        print_document(&json!({ "missing_groups": lost }))?;
    } else if lost.is_empty() {
        let next = "start a host with it, and run `ringway cluster recover`";
        print(format!("{} has all Raft groups: {next}\n", directory.display()).as_bytes())?;
    }
    let why = format!("the Raft groups {lost:?} are still missing");
    Ok(lost
        .first()
        .map_or(Ok(()), |_| Err(Failure::failed(why, "add the directory of another host"))))
}

fn recover(directory: &Path, target: &Path, trust: Trusted, json: bool) -> Printed {
    let failed = |error| match error {
        StorageError::InUse(_) => Failure::failed(error, "stop the server first"),
        _ if is_of_kind(&error, ErrorKind::DirectoryNotEmpty) => {
            Failure::usage(error, "name an empty one, or one that does not exist")
        }
        _ if !directory.join("settings").exists() => {
            Failure::usage(error, "name the directory of `ringway serve --data`")
        }
        StorageError::Damaged { ref path, .. } if path.ends_with("settings") => {
            failure(error, "this file never changes, so copy it from any backup")
        }
        _ => failure(error, "the old directory was not changed"),
    };
    let trust = match trust {
        Trusted::Nothing => Trust::Nothing,
        Trusted::Bit => Trust::Bit,
        Trusted::Byte => Trust::Byte,
    };
    let repair = Repair::begin(directory, target, trust).map_err(failed)?;
    let corrected = repair.corrected();
    let Some(split) = split_of(corrected) else {
        let roster = roster_in(corrected).ok().flatten();
        let cluster = roster.map(|roster| (roster.partitions as usize, roster.seed));
        let repaired = repair.salvage(cluster).map_err(failed)?;
        return print_repair(&repaired, target, &several(repaired.queues, "queue"), json);
    };
    let files = repair.has_corrected().then(|| Snapshot::open(corrected).ok()).flatten();
    let report = files.map(|files| check_groups(corrected, &split, files.check()));
    let Some(report) = report.filter(|report| report.damages.is_empty()) else {
        let remedy = "if other hosts have the queues, join them with an empty directory; otherwise \
            try `--trust bit`, or repair each subdirectory group-N into a single server";
        return Err(Failure::usage("this is a host of a split cluster", remedy));
    };
    let mut repaired = repair.copy().map_err(failed)?;
    repaired.messages = report.partitions.iter().map(|it| it.messages).sum();
    print_repair(&repaired, target, "the whole host of a split cluster", json)
}

/// Prints the result of a repair. `content` says what the target has besides its messages.
fn print_repair(repaired: &Repaired, target: &Path, content: &str, json: bool) -> Printed {
    let Repaired { damages, corrected, losses, incomplete, queues, messages, .. } = repaired;
    let (sentences, lost): (Vec<_>, Vec<_>) = losses.iter().map(describe).unzip();
    let outcome = if losses.is_empty() && incomplete.is_empty() {
        Ok(())
    } else {
        let why = format!("{} was written, but not everything could be saved", target.display());
        Err(Failure::failed(why, "read the report before you serve it"))
    };
    if json {
        print_document(&json!({
            "damaged": damage_documents(damages),
            "corrected": damage_documents(corrected),
            "lost": lost,
            "incomplete_partitions": incomplete,
            "queues": split_of(target).is_none().then_some(queues),
            "messages": messages,
        }))?;
        return Ok(outcome);
    }
    let mut lines = Vec::from_iter(damages.iter().map(place).chain(sentences));
    if !incomplete.is_empty() {
        lines.push(
            "more may be lost than can be listed: check that no queue, group or schedule is \
             missing, and the numbers of messages; acknowledged ones may return"
                .to_owned(),
        );
    }
    if repaired.is_of_cluster {
        lines.push(
            "this was a host of a cluster, and the result is a single server: if other hosts have \
             the queues, join them with an empty directory instead"
                .to_owned(),
        );
    }
    let messages = several(*messages, "message");
    lines.push(format!("{} has {content} with {messages}\n", target.display()));
    print(lines.join("\n").as_bytes())?;
    Ok(outcome)
}

/// Returns a loss as a sentence and as a document.
fn describe(loss: &Loss) -> (String, Value) {
    match loss {
        Loss::Messages { queue, sequences } => {
            let (first, last) = (sequences.start, sequences.end - 1);
            let messages = several(last - first + 1, "message");
            (
                format!("lost: {messages} of {queue}, sequences {first} to {last}"),
                json!({ "what": "messages", "queue": queue, "first": first, "last": last }),
            )
        }
        Loss::Declaration(queue) => (
            format!("lost: the declaration of a queue; check the options and the name of {queue}"),
            json!({ "what": "declaration", "queue": queue }),
        ),
        Loss::Queue(queue) => {
            (format!("lost: the queue {queue}"), json!({ "what": "queue", "queue": queue }))
        }
        Loss::Group { queue, name } => (
            format!("lost: the group {name:?} of {queue}; create it before consumers start"),
            json!({ "what": "group", "queue": queue, "name": name }),
        ),
        Loss::Schedule { queue, name } => (
            format!("lost: the schedule {name:?} of {queue}"),
            json!({ "what": "schedule", "queue": queue, "name": name }),
        ),
        Loss::Outcome { queue, id } => (
            format!("lost: the result or the errors of the job {id:?} of {queue}"),
            json!({ "what": "outcome", "queue": queue, "id": id }),
        ),
        Loss::Instance { queue, id } => (
            format!("lost: the instance {id:?} of {queue}"),
            json!({ "what": "instance", "queue": queue, "id": id }),
        ),
    }
}

fn convert(directory: &Path, partitions: u16, json: bool) -> Printed {
    drop(open(directory)?);
    let before = repartition(directory, partitions.into()).map_err(|error| match error {
        StorageError::InUse(_) => Failure::failed(error, "stop the server first"),
        _ => failure(error, "the command has lost nothing, and can be repeated"),
    })?;
    if json {
        print_document(&json!({ "partitions": partitions, "partitions_before": before }))?;
    } else {
        let now = several(partitions.into(), "partition");
        print(format!("{} has {now}; it had {before}\n", directory.display()).as_bytes())?;
    }
    Ok(Ok(()))
}

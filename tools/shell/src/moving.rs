//! `ringway queue move`, `redrive` and `rename`: messages in other queues, queues with other names.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use clap::Args;
use ringway_client::{
    Client, Code, Error, HeaderFilter, JobList, JobState, MoveOptions, MovedAll, QueueId,
};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::units::count;
use serde_json::json;

use super::message::HeaderText;
use super::{Session, counted, failure};

const MOVE_EXAMPLES: &str = "\
Examples:
  ringway queue move jobs jobs-later                   all that is ready
  ringway queue move jobs jobs-later --count 100
  ringway queue move jobs mails --header kind=mail     only those with that header

Messages that arrive during the move stay. Ctrl-C stops the move. Otherwise the server finishes \
it, also after a crash.";

const REDRIVE_EXAMPLES: &str = "\
Examples:
  ringway queue redrive jobs                           from jobs.dead and its --dead-letters
  ringway queue redrive jobs --reason expired          only those that died so
  ringway queue redrive jobs --header kind=mail
  ringway queue redrive jobs --sequence 7              one, as `browse jobs.dead` numbers it
  ringway queue redrive --from failed --sequence 7     one in the queue of --dead-letters

A message goes back to the group in which it died, and to no other group of its queue. Reasons are \
deliveries, expired and rejected. Code 1 if any had to stay, because its queue is full, or because \
its queue or group is gone.";

const RENAME_EXAMPLES: &str = "\
Examples:
  ringway queue rename jobs tasks

Its dead letters become those of the new name. A name in another partition needs the \
queue to be declared there: its options, bindings and messages go along. Where something could \
not go along (groups other than default, messages that are leased, delayed, scheduled or kept, a \
window of deduplication, a spread queue) nothing is done.";

#[derive(Args)]
#[command(after_help = MOVE_EXAMPLES)]
pub struct MoveArguments {
    /// Name of the queue that loses the messages
    from: String,

    /// Name of the queue that gets them
    to: String,

    /// Most messages [default: as many as there are]
    #[arg(long, value_name = "N",
        value_parser = count::<u64>)]
    count: Option<u64>,

    /// Only messages with this header
    #[arg(long, value_name = "NAME=VALUE")]
    header: Option<HeaderText>,

    /// Group of consumers whose messages are moved [default: default]
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
}

#[derive(Args)]
#[command(after_help = REDRIVE_EXAMPLES)]
pub struct RedriveArguments {
    /// Name of the queue, or of its dead-letter queue NAME.dead
    #[arg(required_unless_present = "from")]
    name: Option<String>,

    /// In place of NAME: any queue with dead letters. Each returns to its own queue
    #[arg(long, value_name = "QUEUE", conflicts_with = "name")]
    from: Option<String>,

    /// Only messages with this header
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "reason")]
    header: Option<HeaderText>,

    /// Only messages that died so: deliveries, expired or rejected
    #[arg(long, value_name = "REASON", value_parser = ["deliveries", "expired", "rejected"])]
    reason: Option<String>,

    /// Only the dead letter with this sequence in NAME.dead
    #[arg(long, value_name = "N", conflicts_with_all = ["header", "reason"],
        value_parser = count::<u64>)]
    sequence: Option<u64>,
}

#[derive(Args)]
#[command(after_help = RENAME_EXAMPLES)]
pub struct RenameArguments {
    /// Name of the queue
    name: String,

    /// Its name from now on
    to: String,
}

fn filter(header: Option<&HeaderText>) -> Option<HeaderFilter<'_>> {
    header.map(|header| HeaderFilter { name: &header.name, value: header.value.as_bytes() })
}

pub fn run(session: &mut Session, arguments: &MoveArguments) -> Outcome {
    let [from, to] = [session.open(&arguments.from)?, session.open(&arguments.to)?];
    let group = session.group(from, arguments.group.as_deref())?;
    let options = MoveOptions {
        group,
        messages_max: arguments.count,
        filter: filter(arguments.header.as_ref()),
        redrive: false,
    };
    let dropped = || session.client.stat_queue(to).map(|it| it.get(0, "dropped")).ok();
    let before = dropped();
    let moved =
        stoppable(&session.client, |it| it.move_messages(from, to, &options)).map_err(failure)?;
    if let Some(count @ 1..) = dropped().zip(before).map(|(now, then)| now.saturating_sub(then)) {
        ringway_command::remark!("{} was full, and has dropped {}", arguments.to, counted(count));
    }
    report(session, moved, &format!("moved from {} to {}", arguments.from, arguments.to))?;
    if arguments.count.is_some() || arguments.header.is_some() {
        return Ok(());
    }
    // A user who may move messages need not be allowed to count them.
    let groups = session.client.groups(from).unwrap_or_default();
    let held = groups.iter().filter(|it| it.group == group).map(|it| &it.figures);
    let scheduled = session.client.stat_queue(from).unwrap_or_default().sum("scheduled");
    match scheduled + held.map(|it| it.get(0, "leased") + it.get(0, "delayed")).sum::<u64>() {
        0 => Ok(()),
        left => Err(Failure::failed(
            format!("{} still has {}, leased or for later", arguments.from, counted(left)),
            "only ready messages move: repeat this when the others are ready",
        )),
    }
}

pub fn redrive(session: &mut Session, arguments: &RedriveArguments) -> Outcome {
    let given = arguments.name.as_deref().unwrap_or_default();
    let name = match &arguments.from {
        Some(from) => from.clone(),
        None if given.ends_with(".dead") => given.to_owned(),
        None => format!("{given}.dead"),
    };
    let reason = arguments.reason.as_deref().map(str::to_lowercase);
    let reason = reason
        .as_ref()
        .map(|reason| HeaderFilter { name: "ringway-reason", value: reason.as_bytes() });
    let sequence = arguments.sequence.map(|sequence| sequence.to_string());
    let one = sequence
        .as_ref()
        .map(|it| HeaderFilter { name: HeaderFilter::OWN_SEQUENCE, value: it.as_bytes() });
    let filter = one.or(reason).or(filter(arguments.header.as_ref()));
    // Dead letters outlive their queue, and a user may have permission only for them.
    let queue = match (arguments.from.is_none() && name != given)
        .then(|| session.client.open(given))
    {
        Some(Err(why)) if matches!(why.code(), Some(Code::NoSuchQueue | Code::Forbidden)) => None,
        queue => queue.transpose().map_err(failure)?,
    };
    let controls = queue.map(|queue| super::options::controls(session, queue)).transpose()?;
    let target = controls.and_then(|it| it.dead_letters).filter(|target| *target != name);
    // The move would wait for a Raft group without a majority.
    let refusal = target.as_ref().and_then(|it| session.client.open(it).err());
    if let Some(why) = refusal.filter(|why| why.code() == Some(Code::Draining)) {
        return Err(failure(why));
    }
    let summary = queue.filter(|_| filter.is_none()).and_then(|it| session.client.summary(it).ok());
    let pending = summary.map_or(0, |it| it.pending_letters);
    let moved = match (queue, &target) {
        (_, Some(target)) if one.is_some() => {
            return Err(Failure::usage(
                format!("the dead letters of {given} go to {target}, which numbers them anew"),
                format!("select it there: ringway queue redrive --from {target} --sequence N"),
            ));
        }
        (Some(queue), _) => stoppable(&session.client, |it| it.redrive_into(queue, filter)),
        (None, _) => {
            // If both are missing, the error names the queue that was given.
            let dead = session.open(&name).map_err(|why| match arguments.from {
                Some(_) => why,
                None => session.open(given).err().unwrap_or(why),
            })?;
            stoppable(&session.client, |it| it.redrive(dead, filter))
        }
    };
    if let Some(target) = &target
        && session.client.list(target).is_ok_and(|all| all.iter().all(|it| it.name != *target))
        && moved.as_ref().is_ok_and(|it| it.moved == 0)
    {
        ringway_command::remark!(
            "{target} is missing, or hidden from this user: if it was renamed, alter \
             --dead-letters of {given}"
        );
    }
    let (moved, name) = (moved.map_err(failure)?, target.unwrap_or(name));
    if let Some(sequence) = &sequence
        && (moved.moved, moved.refused) == (0, 0)
    {
        return Err(Failure::failed(
            format!("{name} has no ready message {sequence}"),
            format!("it is gone, leased or delayed: see `ringway queue browse {name}`"),
        ));
    }
    // The letters of a queue can be in several places.
    let place = if queue.is_some() { format!("to {given}") } else { format!("from {name}") };
    let outcome = report(session, moved, &format!("brought back {place}"));
    if pending > 0 {
        return Err(Failure::failed(
            format!("{} could not be redriven yet: {given}.dead had no room", counted(pending)),
            "such letters follow within seconds once it has: repeat this command then",
        ));
    }
    let base = || session.client.open(name.strip_suffix(".dead")?).ok();
    if moved.refused > 0
        && filter.is_none()
        && queue.or_else(base).is_some_and(|it| has_replaced(&session.client, it, moved.refused))
    {
        let queue = if queue.is_some() { given } else { name.trim_end_matches(".dead") };
        return Err(Failure::failed(
            format!(
                "{} had to stay, whose jobs were cancelled or put again",
                counted(moved.refused)
            ),
            format!(
                "such letters never run: `ringway job ls {queue} --state dead` shows them as \
                 replaced, and `ringway job delete {queue} ID` removes them"
            ),
        ));
    }
    outcome
}

/// Returns true if a queue has at least so many replaced letters.
fn has_replaced(client: &Client, queue: QueueId, mut letters: u64) -> bool {
    let mut wanted = JobList::default();
    (wanted.state, wanted.limit) = (Some(JobState::Dead), JobList::LIMIT_MAX);
    while let Ok(page) = client.jobs(queue, &wanted) {
        letters = letters.saturating_sub(page.jobs.iter().filter(|it| it.replaced).count() as u64);
        wanted.after = page.next;
        if letters == 0 || wanted.after.is_none() {
            break;
        }
    }
    letters == 0
}

/// Runs a move, which Ctrl-C and SIGTERM stop in the server before they end this program.
fn stoppable(
    client: &Client,
    run: impl FnOnce(&Client) -> Result<MovedAll, Error>,
) -> Result<MovedAll, Error> {
    let (interrupted, is_over) =
        (ringway_command::signals::deferred().unwrap_or_default(), AtomicBool::new(false));
    let watch = || {
        while !is_over.load(Relaxed) && !interrupted.load(Relaxed) {
            thread::park_timeout(Duration::from_millis(10));
        }
        if is_over.load(Relaxed) {
            return;
        }
        ringway_command::remark!(
            "ringway: stopping the move; what has moved stays in its new queue"
        );
        // The first request can arrive before the move has begun.
        while let Ok(1..) = client.cancel_moves().inspect_err(|why| {
            ringway_command::remark!(
                "ringway: the move may continue: {}",
                ringway_command::terminal::lines(&why.to_string())
            )
        }) {
            thread::park_timeout(Duration::from_millis(10));
        }
        // The move says how far it came, unless the server is gone or too old to cancel it.
        if !is_over.load(Relaxed) {
            thread::park_timeout(Duration::from_millis(500));
        }
        std::process::exit(130);
    };
    thread::scope(|scope| {
        let watcher = scope.spawn(watch);
        let (running, has_ended) = mpsc::channel();
        scope.spawn(move || tell_of_absence(client, &has_ended));
        let outcome = run(client).or_else(Error::allow_partial);
        drop(running);
        if interrupted.load(Relaxed) {
            let told = match &outcome {
                Ok(all) => format!("{} moved", counted(all.moved)),
                Err(Error::Refused { sentence, .. }) => sentence.clone(),
                Err(error) => error.to_string(),
            };
            ringway_command::remark!("ringway: {}", ringway_command::terminal::lines(&told));
        }
        is_over.store(true, Relaxed);
        watcher.thread().unpark();
        outcome
    })
}

/// Says once that a Raft group is absent, if that happens before a move has ended.
fn tell_of_absence(client: &Client, has_ended: &Receiver<()>) {
    while has_ended.recv_timeout(Duration::from_secs(3)) == Err(RecvTimeoutError::Timeout) {
        if let Ok(Some(why)) = client.absence() {
            let why = ringway_command::terminal::line(&why);
            ringway_command::remark!(
                "{why}; this move may wait too, and stopping it can then leave its last batch in \
                 both queues"
            );
            return;
        }
    }
}

/// Says what was moved. What had to stay makes the command fail, after the document.
fn report(session: &Session, moved: MovedAll, how: &str) -> Outcome {
    let document = json!({ "moved": moved.moved, "refused": moved.refused });
    session.answer(&document, &format!("{} {how}", counted(moved.moved)))?;
    if moved.refused > 0 {
        let stayed = format!("{} had to stay", counted(moved.refused));
        if session.client.stat_plane().is_ok_and(|it| it.get(0, "disk_full") > 0) {
            return Err(Failure::failed(
                stayed,
                "the server's disk is full: make room, and repeat this",
            ));
        }
        return Err(Failure::failed(
            stayed,
            "their queue is full or paused, it or their group is gone, or an earlier message of \
             their key is leased or delayed: see `ringway queue stat` \
             and `ringway queue group ls`; a user needs permission for both queues, and no \
             job there with the same id may be unfinished; a redrive leaves messages that are no \
             dead letters, and those that `ringway job ls --state dead` shows as replaced",
        ));
    }
    Ok(())
}

pub fn rename(session: &mut Session, arguments: &RenameArguments) -> Outcome {
    let RenameArguments { name, to } = arguments;
    let queue = session.open(name)?;
    let renamed = session.client.rename_or_move(queue, to).map_err(|error| match error {
        ringway_client::Error::MoveRefused(_) => Failure::failed(
            format!("{error}, so {name} and {to} both exist"),
            format!("settle leased ones, then: ringway queue move {name} {to}"),
        ),
        error => failure(error),
    })?;
    let document = json!({
        "queue": to,
        "id": renamed.queue.0.to_string(),
        "moved": renamed.moved,
        "left": 0,
    });
    let sentence = match renamed.moved {
        0 => format!("{name} is {to} now"),
        moved => format!("{name} is {to} now, in another partition; {} moved", counted(moved)),
    };
    session.answer(&document, &sentence)
}

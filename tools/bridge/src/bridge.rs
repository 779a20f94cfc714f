//! The loop of a bridge: reads a batch, writes it, waits for all confirmations, and then settles
//! the batch at its source. It reads the next batch meanwhile.
//!
//! A batch that cannot be written is tried again until it can, so a bridge needs no more memory
//! while the other side is down. A batch that was written and not settled is read again, and both
//! queues and JetStream recognize its messages by their ids.

use std::fmt::Display;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{interval, sleep};

use crate::message::Message;
use crate::status::Status;

/// The pause after an error. Each further one is twice as long, up to the maximum.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often a source hears that its batch is still on its way.
const HOLD_EVERY: Duration = Duration::from_secs(5);
/// How long a source may send nothing although it has messages, before it is connected again.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// How often that is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Why a bridge cannot continue at the moment.
#[derive(Debug)]
pub struct Trouble {
    pub text: String,
    pub remedy: Remedy,
}

/// What helps against a trouble.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Remedy {
    /// To wait, as for a full queue.
    Wait,
    /// To connect again.
    Connect,
    /// Only other settings.
    Settings,
}

impl Trouble {
    pub fn wait(text: impl Display) -> Self {
        Self { text: text.to_string(), remedy: Remedy::Wait }
    }

    pub fn connect(text: impl Display) -> Self {
        Self { text: text.to_string(), remedy: Remedy::Connect }
    }

    pub fn settings(text: impl Display) -> Self {
        Self { text: text.to_string(), remedy: Remedy::Settings }
    }
}

/// What has become of a message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Verdict {
    /// It has to be written, perhaps again.
    #[default]
    Open,
    Written,
    /// The target had it already.
    Repeated,
    /// The target will never accept it, for this reason.
    Rejected(String),
}

/// Where messages come from. Dropping it returns its batches.
pub trait Source: Sized {
    type Receipt: Receipt;

    /// The next batch, which has at least one message.
    async fn next(&mut self) -> Result<(Vec<Message>, Self::Receipt), Trouble>;

    /// Ends the connection in an orderly way.
    async fn close(self) {}
}

/// What a source needs to know about a batch that is on its way.
pub trait Receipt {
    /// Keeps the batch for this bridge.
    async fn hold(&self) -> Result<(), Trouble>;

    /// Removes the batch from the source, which no message of it leaves before.
    async fn settle(self, verdicts: &[Verdict]) -> Result<(), Trouble>;
}

/// Where messages go.
pub trait Target {
    /// Writes all messages that are open, and notes their verdicts. If it fails, some may be open.
    async fn write(&mut self, batch: &[Message], verdicts: &mut [Verdict]) -> Result<(), Trouble>;
}

/// Copies messages until `stopped`. Connects again after errors; only wrong settings end it.
pub async fn run<S: Source, T: Target>(
    read: impl AsyncFn() -> Result<S, Trouble>,
    write: impl AsyncFn() -> Result<T, Trouble>,
    status: &Status,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), Trouble> {
    let mut pause = PAUSE;
    loop {
        let before = status.copied();
        match copy(&read, &write, status, &mut stopped).await {
            Ok(()) => return Ok(()),
            Err(trouble) if trouble.remedy == Remedy::Settings => return Err(trouble),
            Err(trouble) => status.note(&trouble.text),
        }
        if status.copied() > before {
            pause = PAUSE;
        }
        if rest(&mut pause, &mut stopped).await {
            return Ok(());
        }
    }
}

/// Waits for the pause, which gets longer. Returns true if the bridge has to stop.
async fn rest(pause: &mut Duration, stopped: &mut watch::Receiver<bool>) -> bool {
    let waited = *pause;
    *pause = (2 * *pause).min(PAUSE_MAX);
    tokio::select! {
        () = sleep(waited) => false,
        _ = stopped.wait_for(|stopped| *stopped) => true,
    }
}

/// Copies messages until `stopped`, or until the source fails.
async fn copy<S: Source, T: Target>(
    read: &impl AsyncFn() -> Result<S, Trouble>,
    write: &impl AsyncFn() -> Result<T, Trouble>,
    status: &Status,
    stopped: &mut watch::Receiver<bool>,
) -> Result<(), Trouble> {
    let connected = async { Ok((write().await?, read().await?)) };
    let (mut target, mut source) = tokio::select! {
        connected = connected => connected?,
        _ = stopped.wait_for(|stopped| *stopped) => return Ok(()),
    };
    status.connected();
    let mut batch = next(&mut source, status, stopped.clone()).await?;
    while let Some((messages, receipt)) = batch {
        let done = Notify::new();
        let ahead = async {
            let ahead = next(&mut source, status, stopped.clone()).await?;
            if let Some((_, receipt)) = &ahead {
                while_held(receipt, done.notified()).await?;
            }
            Ok(ahead)
        };
        let delivered = async {
            let mut stopped = stopped.clone();
            let delivered =
                deliver(messages, receipt, &mut target, write, status, &mut stopped).await;
            done.notify_one();
            delivered
        };
        let (delivered, ahead) = tokio::join!(delivered, ahead);
        delivered?;
        batch = ahead?;
    }
    source.close().await;
    Ok(())
}

/// Reads the next batch; `None` if the bridge has to stop.
async fn next<S: Source>(
    source: &mut S,
    status: &Status,
    mut stopped: watch::Receiver<bool>,
) -> Result<Option<(Vec<Message>, S::Receipt)>, Trouble> {
    tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => Ok(None),
        batch = source.next() => batch.map(Some),
        silence = silence(status) => Err(silence),
    }
}

/// Writes a batch, however often that fails, and settles it. Gives up when the bridge has to stop.
async fn deliver<T: Target>(
    messages: Vec<Message>,
    receipt: impl Receipt,
    target: &mut T,
    write: &impl AsyncFn() -> Result<T, Trouble>,
    status: &Status,
    stopped: &mut watch::Receiver<bool>,
) -> Result<(), Trouble> {
    status.begin(&messages);
    let (mut verdicts, mut pause) = (vec![Verdict::Open; messages.len()], PAUSE);
    let mut is_connected = true;
    loop {
        let written = async {
            if !is_connected {
                // The settings were right at the start, so each error here passes, too.
                (*target, is_connected) = (write().await?, true);
            }
            target.write(&messages, &mut verdicts).await
        };
        let Err(trouble) = while_held(&receipt, written).await? else { break };
        status.note(&trouble.text);
        if rest(&mut pause, stopped).await {
            return Ok(());
        }
        is_connected &= trouble.remedy == Remedy::Wait;
    }
    receipt.settle(&verdicts).await?;
    status.settle(&verdicts);
    Ok(())
}

/// Waits for the future, and keeps the batch at its source meanwhile.
async fn while_held<R>(
    receipt: &impl Receipt,
    written: impl Future<Output = R>,
) -> Result<R, Trouble> {
    let (mut written, mut ticks) = (std::pin::pin!(written), interval(HOLD_EVERY));
    ticks.reset();
    loop {
        tokio::select! {
            biased;
            written = &mut written => return Ok(written),
            _ = ticks.tick() => receipt.hold().await?,
        }
    }
}

/// Returns when the source has had messages for a while, and sent none.
async fn silence(status: &Status) -> Trouble {
    loop {
        sleep(LOOK_EVERY).await;
        if status.silent_for().is_some_and(|time| time > SILENT_MAX) {
            let text = "messages wait at the source, which sends none: connecting again";
            return Trouble::connect(text);
        }
    }
}

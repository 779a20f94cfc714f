//! `ringway-bridge`: copies messages between Ringway's queues and NATS or Kafka.
//!
//! | file | purpose |
//! |---|---|
//! | `settings` | the command line, and the file that describes several bridges |
//! | `place` | sources and targets as people write them |
//! | `bridge` | reads a batch, writes it, and settles it at its source |
//! | `message` | a message on its way |
//! | `queue/`, `nats/`, `kafka/` | how each system is read and written |
//! | `status`, `http` | what a bridge has done and what it waits for, and who can see that |

mod bridge;
mod http;
mod kafka;
mod message;
mod nats;
mod place;
mod queue;
mod settings;
mod status;

use std::io::IsTerminal;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ringway_command::failure::{Failure, Outcome};
use ringway_command::logging::{self, notice};
use ringway_command::output::one_line;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};

use self::bridge::{Trouble, run};
use self::place::Place;
use self::settings::{Bridge, Command};
use self::status::Status;

/// How long the batches on their way may take after a signal.
const DRAIN: Duration = Duration::from_secs(10);

fn main() -> std::process::ExitCode {
    let outcome = match settings::read() {
        Ok(Command::Run(run)) => serve(run),
        Ok(Command::List { address, json }) => http::list(&address, json),
        Err(failure) => Err(failure),
    };
    match outcome {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Runs all bridges until a signal.
fn serve(settings: settings::Run) -> Outcome {
    logging::begin(log::LevelFilter::Info, settings.log);
    kafka::silence_panics();
    let unable = |error| Failure::failed(format!("cannot start: {error}"), "raise the limits");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(unable)?.block_on(async {
        let mut signals = Signals::catch()?;
        let statuses: Vec<_> = settings.bridges.iter().map(Status::new).map(Arc::new).collect();
        http::serve(&settings.http, statuses.clone()).await?;
        let (stop, stopped) = watch::channel(false);
        let (ended, mut ends) = mpsc::unbounded_channel();
        for (bridge, status) in settings.bridges.into_iter().zip(&statuses) {
            notice(format_args!("{}: copies {} to {}", bridge.name, bridge.from, bridge.to));
            let (status, stopped, ended) = (Arc::clone(status), stopped.clone(), ended.clone());
            // Each bridge has a thread, so that a busy one does not delay the others.
            let begun = thread::Builder::new().name(bridge.name.clone()).spawn(move || {
                // After a bug the program ends, so that systemd starts it again.
                let outcome = catch_unwind(AssertUnwindSafe(|| copy(&bridge, &status, stopped)));
                let _ = ended.send(outcome.unwrap_or_else(|_| Err(Failure::said())));
            });
            begun.map_err(unable)?;
        }
        drop(ended);
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
        tokio::select! {
            // Only wrong settings end a bridge by itself.
            Some(outcome) = ends.recv() => return outcome,
            () = signals.stop() => {}
            () = end_of_stdin(), if settings.until_stdin_ends => {}
        }
        let _ = stop.send(true);
        notice("ends when the batches on their way are settled; a second signal ends it at once");
        let all = async { while ends.recv().await.is_some() {} };
        let second = async {
            // Some programs send the same signal twice, to the process and to its group.
            let repeats = async {
                loop {
                    signals.stop().await;
                }
            };
            let _ = tokio::time::timeout(Duration::from_millis(300), repeats).await;
            signals.stop().await;
        };
        let is_finished = tokio::select! {
            all = tokio::time::timeout(DRAIN, all) => all.is_ok(),
            _ = second => false,
        };
        if !is_finished {
            notice("a batch was not finished: its messages stay where they are");
        }
        Ok(())
    })
}

/// The signals that the program catches.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    has_terminal: bool,
}

impl Signals {
    fn catch() -> Result<Self, Failure> {
        let unable = |error| Failure::failed(format!("cannot catch signals: {error}"), "try again");
        Ok(Self {
            terminate: signal(SignalKind::terminate()).map_err(unable)?,
            interrupt: signal(SignalKind::interrupt()).map_err(unable)?,
            hangup: signal(SignalKind::hangup()).map_err(unable)?,
            has_terminal: std::io::stderr().is_terminal(),
        })
    }

    /// Waits for a signal that ends the program. SIGHUP does so only if it can come from a closed
    /// terminal: sent to a service, it asks for a reload.
    async fn stop(&mut self) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                _ = self.hangup.recv() => match self.has_terminal {
                    true => return,
                    false => notice("SIGHUP changes nothing: restart it to read new settings"),
                },
            }
        }
    }
}

async fn end_of_stdin() {
    let (close, mut closed) = mpsc::channel::<()>(1);
    thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        drop(close);
    });
    closed.recv().await;
}

/// Copies messages until `stopped`.
fn copy(bridge: &Bridge, status: &Arc<Status>, stopped: watch::Receiver<bool>) -> Outcome {
    let Bridge { from, to, .. } = bridge;
    // The connections have a thread of their own, beside the one that copies.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(error, "raise the limits"))?;
    let read_queue = async || queue::Source::connect(bridge, from.name(), status).await;
    let write_queue = async || queue::Target::connect(bridge, to.name(), status).await;
    let ended = runtime.block_on(async {
        // Wrong settings end the program at once, also while a server is down.
        match (from, to) {
            (Place::Kafka { .. }, _) | (_, Place::Kafka { .. }) => kafka::check(bridge)?,
            _ => nats::check(bridge)?,
        }
        match (from, to) {
            (Place::Queue(_), Place::Kafka { .. }) => {
                run(read_queue, async || kafka::Target::connect(bridge, status), status, stopped)
                    .await
            }
            (Place::Queue(_), Place::Nats { is_stored: true, .. }) => {
                let write = async || nats::StreamTarget::connect(bridge, status).await;
                run(read_queue, write, status, stopped).await
            }
            (Place::Queue(_), _) => {
                let write = async || nats::CoreTarget::connect(bridge, status).await;
                run(read_queue, write, status, stopped).await
            }
            (Place::Kafka { .. }, _) => {
                run(async || kafka::Source::connect(bridge, status), write_queue, status, stopped)
                    .await
            }
            (Place::Nats { is_stored: true, .. }, _) => {
                let read = async || nats::StreamSource::connect(bridge, status).await;
                run(read, write_queue, status, stopped).await
            }
            (Place::Nats { .. }, _) => {
                let read = async || nats::CoreSource::connect(bridge, status).await;
                run(read, write_queue, status, stopped).await
            }
        }
    });
    ended.map_err(|Trouble { text, .. }| {
        let text = one_line(text.as_bytes());
        Failure::usage(format!("{}: {text}", bridge.name), "change the settings of the bridge")
    })
}

//! How long a command waits for a server that is starting. Such a server refuses connections at
//! first. Then it accepts them, and is silent until it has restored its queues.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use clap::Args;
use ringway_client::{Code, Error, Options};
use ringway_protocol::code::GOING_DOWN;

use crate::terminal;
use crate::units::Span;

/// How long a server may take until it listens. It is short, since usually there is none.
const LISTENS_WITHIN: Duration = Duration::from_secs(1);
/// How long a server that restarts may take until it listens again.
const RETURNS_WITHIN: Duration = Duration::from_secs(10);
/// How long a server that listens may take until it answers.
const ANSWERS_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The pause after a host has refused, because its cluster does not serve yet.
const ASK_EVERY: Duration = Duration::from_millis(200);

#[derive(Args, Clone, Copy, Debug)]
#[allow(missing_docs, reason = "clap would print it as the purpose of each command")]
pub struct Patience {
    /// How long to wait for a server that is starting [default: 1s until it listens, 10s during
    /// a restart, 1m while it restores its queues]
    #[arg(long, global = true, value_name = "DURATION", env = "RINGWAY_CONNECT_TIMEOUT",
        help_heading = "Connection", value_parser = Span::within(1, 86_400_000))]
    connect_timeout: Option<Span>,
}

impl Patience {
    /// Returns the time that the user has chosen, or else `usual`.
    pub fn or(self, usual: Duration) -> Duration {
        self.connect_timeout.map_or(usual, |span| span.0)
    }

    /// Returns for how long refused connections are tried again.
    pub fn until_it_listens(self) -> Duration {
        self.or(LISTENS_WITHIN)
    }

    /// Returns for how long an error is tried again. Only a refused connection can mean that there
    /// is no server at all: a load balancer accepts connections and closes them during a restart.
    fn until_it_returns(self, error: ErrorKind, is_restarting: bool) -> Duration {
        let is_expected = is_restarting || error != ErrorKind::ConnectionRefused;
        if is_expected { self.or(RETURNS_WITHIN) } else { self.until_it_listens() }
    }

    /// Repeats an attempt to connect for as long as the server may be starting.
    pub fn connect<T>(
        self,
        options: &Options,
        mut attempt: impl FnMut(&Options) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (began, limit, mut has_told) = (Instant::now(), self.or(ANSWERS_WITHIN), false);
        let mut is_restarting = false;
        let connect_timeout = options.connect_timeout.min(limit);
        let options = Options { connect_timeout, ..options.clone() };
        loop {
            match attempt(&options) {
                Err(Error::Connect { source, .. })
                    if not_listening(source.kind())
                        && began.elapsed()
                            < self.until_it_returns(source.kind(), is_restarting) =>
                {
                    std::thread::sleep(LOOK_EVERY);
                }
                // The next server begins when this one has ended.
                Err(Error::Refused { sentence, .. } | Error::Goodbye { sentence, .. })
                    if sentence == GOING_DOWN.sentence
                        && began.elapsed() < self.or(RETURNS_WITHIN) =>
                {
                    is_restarting = true;
                    std::thread::sleep(LOOK_EVERY);
                }
                Err(Error::NoGreeting { address, .. }) if began.elapsed() >= limit => {
                    return Err(Error::NoGreeting { address, after: limit });
                }
                Err(Error::NoGreeting { address, .. }) => {
                    if !std::mem::replace(&mut has_told, true) {
                        crate::remark!(
                            "ringway: waiting up to {} for {}, which may be restoring its queues",
                            Span(limit),
                            terminal::line(&address),
                        );
                    }
                }
                // Only on request, since a cluster can be without a leader for long.
                Err(error)
                    if error.code() == Some(Code::Draining)
                        && began.elapsed() < self.or(Duration::ZERO) =>
                {
                    std::thread::sleep(ASK_EVERY);
                }
                connected => return connected,
            }
        }
    }
}

/// Whether no server listens yet. The kernel closes the socket of a killed server a moment after
/// the process has ended, and resets what has connected until then.
fn not_listening(kind: ErrorKind) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
    matches!(kind, ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof)
}

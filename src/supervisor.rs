//! Tells systemd how the server is: a unit with `Type=notify` waits until it serves, and one with
//! `WatchdogSec=` starts it again when a shard does not answer. Without systemd nothing happens.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use sd_notify::{NotifyState, notify};

/// Says that the server is in this state.
pub fn tell(state: NotifyState<'_>) {
    if let Err(error) = notify(&[state]) {
        log::warn!("systemd cannot be told about the server: {error}");
    }
}

/// Confirms to the watchdog that all shards answer, until `serve` returns.
pub fn watch<R>(answers: impl Fn(Duration) -> bool + Send, serve: impl FnOnce() -> R) -> R {
    let Some(time) = sd_notify::watchdog_enabled() else { return serve() };
    let (serving, ended) = channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            // A third leaves time for a shard that answers late.
            let pause = time / 3;
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                if answers(pause.max(Duration::from_millis(1))) {
                    tell(NotifyState::Watchdog);
                } else {
                    log::error!("a shard has not answered for {pause:?}");
                }
            }
        });
        let served = serve();
        drop(serving);
        served
    })
}

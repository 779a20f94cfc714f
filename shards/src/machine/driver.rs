//! Which driver the shards of this process use for sockets and files, and why.
//!
//! The choice holds for the whole process, as the host's permissions do. It is made once: by
//! [`choose`], or when the first plane starts. Then it is the driver that `RINGWAY_DRIVER` names,
//! or io_uring if a trial shows that it works, or epoll.

use std::fmt;
use std::sync::OnceLock;

use super::probe::{Probe, ProbeOptions};

const VARIABLE: &str = "RINGWAY_DRIVER";

static CHOICE: OnceLock<Choice> = OnceLock::new();
/// Set when the first shard has to use epoll although io_uring was chosen.
static FALLBACK: OnceLock<Choice> = OnceLock::new();

/// A way to use sockets and files. Both make the same promises.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Driver {
    /// One io_uring ring for each shard.
    IoUring,
    /// epoll for sockets, and threads for files.
    Epoll,
}

impl Driver {
    /// Reads `io_uring`, `epoll`, or `auto`, which gives `None`.
    ///
    /// # Errors
    /// A sentence that names the choices.
    pub fn parse(text: &str) -> Result<Option<Self>, &'static str> {
        match &*text.trim().to_lowercase().replace(['-', '_'], "") {
            "auto" => Ok(None),
            "iouring" => Ok(Some(Self::IoUring)),
            "epoll" => Ok(Some(Self::Epoll)),
            _ => Err("write auto, io_uring or epoll"),
        }
    }
}

impl fmt::Display for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        })
    }
}

/// A driver with the reason for it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Choice {
    /// The driver.
    pub driver: Driver,
    /// Why it was chosen, in a few words.
    pub reason: String,
    /// Whether the user has asked for it. Shards then fail instead of using the other one.
    pub is_requested: bool,
}

impl Choice {
    /// Insists on a driver.
    pub fn requested(driver: Driver) -> Self {
        Self { driver, reason: "as configured".to_owned(), is_requested: true }
    }

    pub(super) fn automatic(driver: Driver, reason: impl Into<String>) -> Self {
        Self { driver, reason: reason.into(), is_requested: false }
    }
}

/// The driver, and the reason in parentheses.
impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.driver, self.reason)
    }
}

/// Makes the choice for this process, unless it was made before. Returns the choice that holds.
pub fn choose(choice: Choice) -> &'static Choice {
    CHOICE.get_or_init(|| choice)
}

/// Returns the choice of this process, and makes it if necessary.
pub fn choice() -> &'static Choice {
    CHOICE.get_or_init(|| {
        let text = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty());
        let wanted = text.map_or(Ok(None), |text| Driver::parse(&text)).unwrap_or_else(|remedy| {
            log::error!("{VARIABLE} names no driver, and counts as auto: {remedy}");
            None
        });
        Probe::with_driver(&ProbeOptions::new(1, 0), wanted).1
    })
}

/// Returns the choice if it was made, and then epoll if a shard has had to fall back to it.
pub fn in_use() -> impl Iterator<Item = &'static Choice> {
    CHOICE.get().into_iter().chain(FALLBACK.get())
}

/// Reports that a shard uses epoll, because it got no ring.
pub(super) fn note_fallback(shard: usize, error: &dyn fmt::Display) {
    log::warn!("shard {shard} uses epoll: {error}");
    FALLBACK.get_or_init(|| Choice::automatic(Driver::Epoll, "some shards got no io_uring ring"));
}

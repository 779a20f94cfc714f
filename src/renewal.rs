//! Keeps the certificates and the users of a running server as their files have them.
//!
//! Tools that renew certificates rarely send a signal, and they write several files one after the
//! other or switch a link. So one thread looks at the files each second, and at once after SIGHUP.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime};

use ringway_gateway::resources::Monitor;
use ringway_protocol::Rejection;
use ringway_shards::encryption::Certificates;
use ringway_shards::users::User;

use crate::logging::notice;
use crate::revocations::Revocations;
use crate::settings::Settings;
use crate::text::several;
use crate::users::Users;

/// How often the files are looked at.
const LOOK: Duration = Duration::from_secs(1);
/// How often a host of a cluster looks for tokens that other hosts have revoked.
const LOOK_AT_CLUSTER: Duration = Duration::from_millis(100);
/// Stands for the users of a host that has no file of them.
const NO_USERS_HASH: u64 = 1;

/// What differs between two versions of a file: its device, inode, size and time of change. The
/// last one also shows new permissions.
type Version = (u64, u64, u64, i64, i64);

/// The files of the certificate, the key and the authorities of clients.
pub struct WatchedFiles {
    paths: Vec<PathBuf>,
    /// The versions at the last attempt to load them.
    tried: Vec<Option<Version>>,
    /// The versions at the last look.
    seen: Vec<Option<Version>>,
}

impl WatchedFiles {
    /// Call this before the files are read, so that no change is missed.
    pub fn new(settings: &Settings) -> Self {
        let paths = [&settings.cert, &settings.key, &settings.client_ca];
        let paths: Vec<_> = paths.into_iter().flatten().cloned().collect();
        let seen: Vec<_> = paths.iter().map(|path| version(path)).collect();
        Self { paths, tried: seen.clone(), seen }
    }

    /// Returns true if the files should be loaded now. Without a request, they must have rested
    /// since the last look: the beginning of a list of certificates is a valid file too.
    fn are_due(&mut self, is_requested: bool) -> bool {
        let now: Vec<_> = self.paths.iter().map(|path| version(path)).collect();
        let is_due = is_requested || (now != self.tried && now == self.seen);
        if is_due {
            self.tried.clone_from(&now);
        }
        self.seen = now;
        is_due
    }
}

/// Returns `None` for a missing file, and for a pipe, which can be read only once.
fn version(path: &Path) -> Option<Version> {
    let found = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    Some((found.dev(), found.ino(), found.size(), found.ctime(), found.ctime_nsec()))
}

/// All that a server reads again while it runs.
pub struct Renewal {
    pub files: WatchedFiles,
    pub certificates: Option<Certificates>,
    pub users: Option<Users>,
    /// It is told of files that cannot be loaded, since these would also prevent the next start.
    pub monitor: Monitor,
    /// Only a host of a cluster has these.
    pub revocations: Option<Revocations>,
}

impl Renewal {
    /// Follows the files until `serve` returns. That gets the function to call for SIGHUP.
    pub fn follow<R>(
        mut self,
        replace_users: impl Fn(&[User]) -> Result<(), Rejection> + Send,
        serve: impl FnOnce(&dyn Fn()) -> R,
    ) -> R {
        self.monitor.note_users_hash(NO_USERS_HASH);
        if self.certificates.is_none() && self.users.is_none() {
            return serve(&|| {
                notice(
                    "SIGHUP: there are no certificates or users to load; settings need a restart",
                )
            });
        }
        let (request, requests) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let (mut warned, mut looked) = (None, Instant::now());
                let pause = if self.revocations.is_some() { LOOK_AT_CLUSTER } else { LOOK };
                self.warn(&mut warned);
                loop {
                    self.share_revocations(&replace_users);
                    let woken = requests.recv_timeout(pause);
                    if woken == Err(RecvTimeoutError::Disconnected) {
                        return;
                    }
                    if woken.is_ok() || looked.elapsed() >= LOOK {
                        looked = Instant::now();
                        self.renew_certificates(woken.is_ok());
                        self.renew_users(woken.is_ok(), &replace_users);
                        self.warn(&mut warned);
                    }
                }
            });
            let served = serve(&|| _ = request.send(()));
            drop(request);
            served
        })
    }

    /// Says once why clients will refuse the certificate, also if that begins while it is in use.
    fn warn(&self, warned: &mut Option<String>) {
        let flaw = self.certificates.as_ref().and_then(|it| it.flaw(SystemTime::now()));
        if let Some(flaw) = flaw.as_ref().filter(|_| flaw != *warned) {
            log::warn!("{flaw}");
        }
        *warned = flaw;
    }

    fn renew_certificates(&mut self, is_requested: bool) {
        let Some(certificates) = &self.certificates else { return };
        if self.files.are_due(is_requested) {
            let reloaded = certificates.reload();
            self.monitor.note_certificates(reloaded.is_ok());
            match reloaded {
                Ok(()) => notice("new connections use the certificates that were loaded again"),
                Err(error) => log::error!("the earlier certificates stay in use: {error}"),
            }
        }
    }

    /// Tells the cluster the revocations of the file, and applies those of other hosts.
    fn share_revocations(&mut self, replace: impl Fn(&[User]) -> Result<(), Rejection>) {
        let (Some(users), Some(known)) = (&self.users, &mut self.revocations) else { return };
        self.monitor.note_users_hash(users.hash);
        self.monitor.note_revoked(users.revoked.iter().copied());
        let revoked = self.monitor.revoked();
        if revoked.len() > known.applied {
            if let Err(why) = replace(&users.without(&revoked)) {
                log::error!("revoked tokens stay valid on this host: {}", why.sentence);
            }
            known.applied = revoked.len();
            match known.store(&revoked) {
                Ok(()) => notice(format_args!(
                    "revoked for good: {}",
                    several(known.applied as u64, "token")
                )),
                Err(error) => log::error!("only the cluster can store the revoked tokens: {error}"),
            }
        }
    }

    fn renew_users(
        &mut self,
        is_requested: bool,
        replace: impl Fn(&[User]) -> Result<(), Rejection>,
    ) {
        let Some(users) = &mut self.users else { return };
        if is_requested || users.have_changed() {
            let replaced = users.read().and_then(|_| {
                let users = users.without(&self.monitor.revoked());
                replace(&users).map_err(|why| why.sentence.to_owned())?;
                Ok(several(users.chunk_by(|a, b| a.name == b.name).count() as u64, "user"))
            });
            self.monitor.note_users(replaced.is_ok());
            match replaced {
                Ok(count) => notice(format_args!("the users were read again: {count}")),
                Err(error) => log::error!("the earlier users stay: {error}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_loaded_once_after_it_has_rested() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let settings = Settings { cert: Some(file.path().to_owned()), ..Settings::default() };
        let mut files = WatchedFiles::new(&settings);
        assert!(!files.are_due(false) && files.are_due(true));
        for content in ["first", "first, second"] {
            fs::write(file.path(), content).expect("written");
            assert!(!files.are_due(false), "it is still being written");
        }
        assert!(files.are_due(false) && !files.are_due(false));
    }
}

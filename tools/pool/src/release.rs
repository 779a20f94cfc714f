//! A release: the place from which the user's code was loaded.
//!
//! A deploy usually switches a link such as `current`, or renames a directory. A release has
//! resolved such links, so workers still start from it if the next release turns out to be broken.

use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use tokio::process::Command;

/// The variables whose directories may belong to a release.
const PATH_VARIABLES: [&str; 3] = ["PATH", "PYTHONPATH", "NODE_PATH"];

/// The working directory, the command line and the search paths of one load.
#[derive(Debug)]
pub struct Release {
    folder: File,
    pub words: Vec<OsString>,
    variables: Vec<(&'static str, OsString)>,
    /// The files of the command line and the directories of the variables that were behind links.
    resolved: Vec<PathBuf>,
    /// The directory of such a file or module, if the working directory is not behind a link.
    place: Option<PathBuf>,
}

/// Returns where a directory really is, if its path leads through a link.
fn behind_link(folder: &Path) -> Option<PathBuf> {
    let given = std::path::absolute(folder).ok()?;
    folder.canonicalize().ok().filter(|real| *real != given)
}

impl Release {
    /// The release that is deployed now. `words` is the command line of a program.
    pub fn current(words: &[OsString], is_in_link: bool) -> io::Result<Self> {
        let folder = rustix::fs::open(".", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into();
        let (mut resolved, mut place, mut variables) = (Vec::new(), None, Vec::new());
        let mut words = words.to_vec();
        for word in &mut words {
            let path = Path::new(word);
            if let Some((folder, name)) = path.parent().zip(path.file_name())
                && let Some(real) = behind_link(folder).filter(|_| path.is_file())
            {
                *word = resolved.push_mut(real.join(name)).clone().into();
                // Many systems have links such as `/bin`.
                place = Some(real).filter(|it| !it.starts_with("/usr")).or(place);
            }
        }
        for (name, value) in PATH_VARIABLES.iter().filter_map(|it| Some((*it, env::var_os(it)?))) {
            let folders = env::split_paths(&value).map(|folder| {
                let Some(real) = behind_link(&folder) else { return folder };
                place = place.take().or_else(|| (name != "PATH").then(|| real.clone()));
                resolved.push_mut(real).clone()
            });
            variables.extend(env::join_paths(folders).ok().map(|value| (name, value)));
        }
        Ok(Self { folder, words, variables, resolved, place: place.filter(|_| !is_in_link) })
    }

    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.folder.as_raw_fd()).into()
    }

    /// Lets a process start in this release.
    pub fn enter(&self, command: &mut Command) {
        command.current_dir(self.path()).envs(self.variables.iter().cloned());
    }

    /// The directory by which users know it.
    pub fn name(&self) -> String {
        let folder = self.place.clone().or_else(|| self.path().read_link().ok());
        folder.unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Whether both have their files in the same places.
    pub fn shares_files_with(&self, other: &Self) -> bool {
        let inode = |it: &Self| it.folder.metadata().ok().map(|it| (it.dev(), it.ino()));
        inode(self) == inode(other) && self.resolved == other.resolved
    }

    /// Whether it was deleted.
    pub fn is_gone(&self) -> bool {
        self.folder.metadata().is_ok_and(|folder| folder.nlink() == 0)
            || !self.resolved.iter().all(|path| path.exists())
    }
}

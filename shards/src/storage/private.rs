//! Keeps files from other local users, whatever the umask and the mode of their directory.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::sync::Once;

use super::folder::SETTINGS;

/// Returns options that open a file for writing, and create it for its owner alone.
pub fn options() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    options
}

/// Opens a file of a data directory for reading and writing. If root creates it, it gets the owner
/// of the settings, whose server could not read it otherwise.
///
/// A file with another name belongs to a copy of the directory, so an empty one replaces it.
pub fn open_data(path: &Path) -> io::Result<File> {
    if is_linked(path) {
        std::fs::remove_file(path)?;
    }
    let file = match options().read(true).create_new(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return options().read(true).open(path);
        }
        created => created?,
    };
    if rustix::process::geteuid().is_root()
        && let Ok(settings) = path.with_file_name(SETTINGS).symlink_metadata()
        && settings.uid() != 0
        && let Err(error) = fchown(&file, Some(settings.uid()), Some(settings.gid()))
    {
        static WARNING: Once = Once::new();
        let (path, owner) = (path.display(), settings.uid());
        WARNING.call_once(|| log::warn!("user {owner} will not be able to read {path}: {error}"));
    }
    Ok(file)
}

/// Returns true if a file has further hard links.
pub(super) fn is_linked(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|it| it.is_file() && it.nlink() > 1)
}

/// Takes all permissions for a regular file from its group and from other users.
///
/// # Errors
/// If every user can still read it. Only the owner can change a mode, so a file that this process
/// uses through its group stays as it is.
pub fn restrict(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    let mode = metadata.mode();
    if !metadata.is_file() || mode & 0o077 == 0 {
        return Ok(());
    }
    let changed = file.set_permissions(Permissions::from_mode(mode & 0o700));
    if mode & 0o004 == 0 { Ok(()) } else { changed }
}

/// Restricts these files of a directory, and warns if one stays readable.
pub(super) fn restrict_all(folder: &Path, names: impl Iterator<Item = String>) {
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    let mut failure = None;
    // A file that cannot be opened is reported when it is needed.
    for file in names.flat_map(|name| options.open(folder.join(name))) {
        failure = failure.or(restrict(&file).err());
    }
    if let Some(error) = failure {
        let path = folder.display();
        log::warn!("other users can read files in {path} ({error}): run `chmod -R o= {path}`");
    }
}

/// Creates a directory for its owner alone, unless it exists.
pub(super) fn create_folder(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let path = std::path::absolute(path)?;
    let new = path.ancestors().take_while(|it| !it.exists()).count();
    path.parent().map_or(Ok(()), |it| DirBuilder::new().recursive(true).mode(0o755).create(it))?;
    DirBuilder::new().mode(0o700).create(&path)?;
    // A power failure must not take the new names, and with them all files. A directory that this
    // user may not read cannot be synced.
    let mut parents = path.ancestors().skip(1).take(new).flat_map(File::open);
    parents.try_for_each(|parent| parent.sync_all())
}

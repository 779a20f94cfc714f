//! Keeps the two files that reveal and outlast the loss of others: the
//! [manifest](crate::storage::manifest), and a copy or the parity of the checkpoint.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use super::{Archive, lock};
use crate::limits::{
    COPIED_CHECKPOINT_BYTES, COPIED_CHECKPOINT_DIVISOR, PARITY_BYTES, SYNC_STEP_BYTES,
};
use crate::storage::checkpoint::Checkpoint;
use crate::storage::extent::DataFile;
use crate::storage::folder::CHECKPOINT_COPY;
use crate::storage::manifest::Manifest;
use crate::storage::parity::Parity;
use crate::storage::private;

impl Archive {
    /// Notes in the manifest what has become durable.
    pub(in crate::storage) fn update_manifest(&self) {
        let mut written = lock(&self.manifest);
        let (checkpoint, logs) = (self.checkpoint(), self.logs());
        let own = checkpoint.file().map(|file| (file.stored.header.name(), file.length()));
        let logs = logs.iter().map(|log| (log.stored.header.name(), log.synced()));
        let (manifest, folder) = (Manifest::from_iter(logs.chain(own)), self.folder());
        // After a failure the earlier one stays true, and the next step tries again.
        if manifest != *written && manifest.write(folder.path(), folder.settings()).is_ok() {
            *written = manifest;
        }
    }

    /// Replaces the copy of the checkpoint. If it would take much of the room, writes the parity.
    pub(in crate::storage) fn copy_checkpoint(&self, checkpoint: &Checkpoint) {
        let path = self.folder.path().join(CHECKPOINT_COPY);
        // There may be none.
        let _ = fs::remove_file(&path);
        let (bytes, room) = (checkpoint.bytes(), self.measure());
        let bytes_max = COPIED_CHECKPOINT_BYTES.max(self.bytes() / COPIED_CHECKPOINT_DIVISOR);
        let margin = 2 * room.margin_bytes(checkpoint.is_of_cluster());
        let fits = |bytes: u64| bytes + margin <= room.free_bytes;
        let Some(file) = checkpoint.file() else { return };
        let written = if bytes <= bytes_max && fits(bytes) {
            private::open_data(&path).and_then(|mut to| copy(file, &mut to))
        } else if fits(PARITY_BYTES as u64) || PARITY_BYTES as u64 <= bytes.min(room.free_bytes) {
            // A full disk keeps it too, until a checkpoint needs the room.
            let open = file.open().map_err(io::Error::other);
            let parity = open.and_then(|it| Parity::of(&it, file.stored.header, file.length()));
            parity.and_then(|it| Parity::write(self.folder.path(), &[it])).map(drop)
        } else {
            Ok(())
        };
        if written.is_err() {
            let _ = fs::remove_file(&path);
        }
    }
}

/// Copies the bytes themselves, since a reflink would share the damage of a sector.
fn copy(from: &DataFile, to: &mut fs::File) -> io::Result<()> {
    let (file, length) = (from.open().map_err(io::Error::other)?, from.length() as usize);
    let mut buffer = vec![0; length.min(SYNC_STEP_BYTES)];
    for at in (0..length).step_by(SYNC_STEP_BYTES) {
        let step = &mut buffer[..SYNC_STEP_BYTES.min(length - at)];
        file.read_exact_at(step, at as u64)?;
        to.write_all(step)?;
        // Otherwise a sync of a log could wait for all of it.
        if step.len() == SYNC_STEP_BYTES {
            to.sync_data()?;
        }
    }
    Ok(())
}

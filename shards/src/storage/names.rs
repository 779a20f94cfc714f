//! Reserves room for the names of files.
//!
//! Even a rename fails on a full disk if the directory needs another block for the new name. A
//! directory of ext4 never shrinks, so names that exist for a moment leave their room behind.

use std::fs;
use std::path::Path;

use super::folder::{SUFFIX, unfinished};
use super::private;
use super::room::is_ext;

/// Bytes of the directory for each file: three times its name, since hashes fill blocks unevenly.
const FILE_BYTES: u64 = 120;
/// The files beside logs, records and checkpoints, including unfinished ones.
const OTHER_FILES: u64 = 8;
/// Digits of a passing name. With long ones, few are needed.
const DIGITS: usize = 100;

/// Enlarges a directory unless it has ample room for so many files. Without room on the disk, the
/// next call tries again.
pub(super) fn reserve(folder: &Path, files: u64) {
    let wanted = FILE_BYTES * (files + OTHER_FILES);
    let has_less = |bytes| folder.metadata().is_ok_and(|it| it.len() < bytes);
    // After a crash, a start deletes such names.
    let name = |number: usize| folder.join(unfinished(&format!("{number:0DIGITS$}{SUFFIX}")));
    if has_less(wanted) && is_ext(folder) && private::open_data(&name(0)).is_ok() {
        let link = |number| fs::hard_link(name(0), name(number)).is_ok();
        let links = (1..).take_while(|number| has_less(2 * wanted) && link(*number)).count();
        (0..=links).for_each(|number| _ = fs::remove_file(name(number)));
    }
}

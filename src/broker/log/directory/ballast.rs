//! Preallocated files that the node deletes when another program has filled its volume.
//!
//! Each file frees a little space and one inode, so a program that keeps writing gets only a part of
//! it. The files are the only state, which lets the metadata store use them before the directory opens.
//!
//! A copy-on-write file system frees a file's blocks late, and not at all while a snapshot has them.
//! One shortage can then use up the ballast, after which writes fail or wait as `space` describes.

use std::io;

use crate::fs::dir::{Dir, Open};

/// In the root of a log directory.
const BALLAST: &str = "ottla-ballast";
pub(crate) const FILES: u64 = 64;

/// The numbers of the files that exist.
fn files(dir: &dyn Dir) -> io::Result<Vec<u64>> {
    let entries = match dir.list(BALLAST) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?,
    };
    let files = entries.iter().filter(|entry| !entry.is_dir && entry.name.len() == 2);
    let numbers = files.filter_map(|entry| entry.name.parse().ok()).filter(|it| *it < FILES);
    Ok(numbers.collect())
}

fn path(number: u64) -> String {
    format!("{BALLAST}/{number:02}")
}

/// Deletes one file. Returns false if none is left.
pub fn release(dir: &dyn Dir) -> bool {
    let Some(last) = files(dir).ok().and_then(|mut files| files.pop()).map(path) else {
        return false;
    };
    // XFS frees a deleted file's blocks in the background (`xfs_inodegc_queue`), so a caller that
    // checks the free space would delete many more files. A truncation frees them immediately. If it
    // fails, the deletion still works. The length check protects the target of a symbolic link.
    if let Ok(file) = dir.open(&last, Open::Existing)
        && file.len_bytes().is_ok_and(|len_bytes| len_bytes == 0)
    {
        drop(file.set_len(0));
    }
    dir.remove_file(&last).is_ok()
}

/// Allocates the missing files, using at most `spare_bytes`, and returns whether all exist. With
/// `verifies`, it also allocates the existing ones, which have no blocks after a restore.
pub(crate) fn fill(
    dir: &dyn Dir,
    file_bytes: u64,
    mut spare_bytes: u64,
    verifies: bool,
) -> io::Result<bool> {
    let existing = files(dir)?;
    for number in (0..FILES).filter(|number| verifies || !existing.contains(number)) {
        if spare_bytes < file_bytes {
            return Ok(false);
        }
        dir.create_dir(BALLAST)?;
        let is_new = !existing.contains(&number);
        if let Err(error) = dir.allocate(&path(number), file_bytes) {
            if is_new {
                dir.remove_file(&path(number))?;
            }
            return Err(error);
        }
        spare_bytes -= if is_new { file_bytes } else { 0 };
    }
    Ok(true)
}

//! The modes of a node's data, which holds records and SCRAM keys.
//!
//! The group may read it, for backups. Existing files and directories keep their modes.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
};

/// The mode of a new file, before the umask.
pub const FILE_MODE: u32 = 0o640;
const DIRECTORY_MODE: u32 = 0o750;

/// Creates a directory whose parent exists.
///
/// # Errors
/// As [`fs::create_dir`].
pub fn create(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIRECTORY_MODE).create(path)
}

/// Creates a directory unless it exists. Missing parents get the usual mode, because other programs
/// may share them.
///
/// # Errors
/// As [`fs::create_dir_all`].
pub fn create_all(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

//! Opens a regular file inside an allowed directory.
//!
//! The sandbox resolves the path. Every later open walks the resolved path without following
//! symbolic links, so a link that replaces one of its components cannot lead elsewhere.

use std::{
    borrow::Cow,
    fmt,
    fs::{File, Metadata},
    io,
    os::{fd::OwnedFd, unix::fs::DirEntryExt},
    path::{Path, PathBuf},
};

use ottla_connect_api::{Config, Error, Problem, Result, Sandbox};
use ottla_core::base::run_blocking_inline;
use rustix::{
    fs::{CWD, Mode, OFlags, fsync, openat},
    io::Errno,
};

/// A path that the sandbox allowed, without symbolic links.
pub(super) struct ConfinedPath(PathBuf);

impl ConfinedPath {
    /// Resolves the config's `file`.
    pub(super) fn new(config: &Config, sandbox: &Sandbox) -> Result<Self> {
        run_blocking_inline(|| Self::resolve(config.text("file"), sandbox))
    }

    pub(super) fn resolve(file: &str, sandbox: &Sandbox) -> Result<Self> {
        let path = Self(sandbox.file(file)?);
        // Checked before the first open, because opening a device can have side effects.
        match path.0.symlink_metadata() {
            Ok(metadata) if !metadata.is_file() => Err(path.not_regular()),
            _ => Ok(path),
        }
    }

    pub(super) fn name(&self) -> Cow<'_, str> {
        self.0.file_name().unwrap_or_default().to_string_lossy()
    }

    /// The other regular files in the directory that the sandbox allows, and that `is_relevant`
    /// selects by name and inode. None if the directory is missing or may not be listed.
    pub(super) fn siblings(
        &self,
        sandbox: &Sandbox,
        is_relevant: impl Fn(&str, u64) -> bool,
    ) -> Result<Vec<(Self, Metadata)>> {
        use io::ErrorKind::{NotFound, PermissionDenied};
        let failed = |error| self.error("list the directory of", &error);
        let entries = match self.0.parent().unwrap_or(&self.0).read_dir() {
            Err(error) if matches!(error.kind(), NotFound | PermissionDenied) => {
                return Ok(Vec::new());
            }
            entries => entries.map_err(failed)?,
        };
        let mut siblings = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let path = entry.path();
            if path != self.0
                && is_relevant(&entry.file_name().to_string_lossy(), entry.ino())
                && let Some(metadata) = entry.metadata().ok().filter(Metadata::is_file)
                && let Some(Ok(path)) = path.to_str().map(|path| Self::resolve(path, sandbox))
            {
                siblings.push((path, metadata));
            }
        }
        Ok(siblings)
    }

    pub(super) fn validate(config: &Config, sandbox: &Sandbox) -> Vec<Problem> {
        Vec::from_iter(Self::new(config, sandbox).err().map(|error| Problem::new("file", error)))
    }

    /// Returns `None` if the file does not exist.
    pub(super) fn open_to_read(&self) -> Result<Option<File>> {
        match self.open(OFlags::RDONLY) {
            Err(Errno::NOENT) => Ok(None),
            opened => self.check(opened).map(|(_, file)| Some(file)),
        }
    }

    /// Creates the file if necessary, and makes its directory entry durable.
    pub(super) fn open_to_append(&self) -> Result<File> {
        let opened = self.open(OFlags::RDWR | OFlags::APPEND | OFlags::CREATE);
        let (directory, file) = self.check(opened)?;
        openat(directory, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
            .and_then(fsync)
            .map_err(|errno| self.error("sync the directory of", &errno.into()))?;
        Ok(file)
    }

    pub(super) fn error(&self, action: &str, error: &io::Error) -> Error {
        io_error(action, &self.0, error)
    }

    fn open(&self, access: OFlags) -> Result<(OwnedFd, File), Errno> {
        let always = OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = open_directory(self.0.parent().unwrap_or(&self.0))?;
        // Without NONBLOCK, opening a FIFO would wait for its other end.
        let flags = always | access | OFlags::NONBLOCK | OFlags::NOCTTY;
        let name = self.0.file_name().ok_or(Errno::ISDIR)?;
        let file = openat(&directory, name, flags, Mode::from_raw_mode(0o666))?;
        Ok((directory, file.into()))
    }

    fn check(&self, opened: Result<(OwnedFd, File), Errno>) -> Result<(OwnedFd, File)> {
        let (directory, file) = opened.map_err(|errno| match errno {
            Errno::LOOP | Errno::NOTDIR => Error::fatal(format!(
                "a symbolic link or a file has replaced a part of the path {self}; \
                 check the path and restart the task"
            )),
            Errno::ISDIR | Errno::NXIO => self.not_regular(),
            _ => self.error("open", &errno.into()),
        })?;
        let metadata = file.metadata().map_err(|error| self.error("inspect", &error))?;
        if metadata.is_file() { Ok((directory, file)) } else { Err(self.not_regular()) }
    }

    fn not_regular(&self) -> Error {
        Error::fatal(format!("{self} is not a regular file; give the path of one"))
    }
}

/// Opens a path that the sandbox has resolved, as a base for `openat`.
pub fn open_directory(resolved: &Path) -> Result<OwnedFd, Errno> {
    let search = OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::PATH | OFlags::DIRECTORY;
    let root = openat(CWD, "/", search, Mode::empty())?;
    resolved.iter().skip(1).try_fold(root, |base, name| openat(base, name, search, Mode::empty()))
}

pub fn io_error(action: &str, path: &Path, error: &io::Error) -> Error {
    let message = format!("cannot {action} '{}': {error}", path.display());
    match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            Error::fatal(format!("{message}; give the worker's user access to it"))
        }
        _ => Error::retriable(message),
    }
}

impl fmt::Display for ConfinedPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}'", self.0.display())
    }
}

//! Files in the worker's allowed directories.
//!
//! The sandbox resolves a directory, and every operation then starts from its open descriptor and
//! follows no symbolic link.

use std::{
    fs::File,
    io::{self, Read, Write},
    ops::Range,
    os::{fd::OwnedFd, unix::fs::FileExt as _},
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_connect_api::{Error, Result, Sandbox};
use ottla_connect_file::{io_error, open_directory};
use ottla_core::base::run_blocking_inline;
use rustix::{
    fs::{self, AtFlags, Dir, FileType, Mode, OFlags},
    io::Errno,
};

use super::{MAX_READ_BYTES, Storage, Upload, too_large, too_short};

/// The absolute path of a location such as `/a`, `file:/a` or `file:///a`.
pub(crate) fn local_path(location: &str) -> Option<&Path> {
    let path = ["file://", "file:"].iter().find_map(|scheme| location.strip_prefix(scheme));
    let path = Path::new(path.unwrap_or(location));
    (path.is_absolute() && !path.components().any(|it| it == Component::ParentDir)).then_some(path)
}

#[derive(Clone)]
pub(crate) struct LocalFiles(pub(crate) Arc<Sandbox>);

impl LocalFiles {
    /// Opens the longest part of `path` that exists, and returns the rest.
    fn open_existing<'a>(&self, path: &'a Path) -> Result<(Directory, &'a Path)> {
        let existing = path.ancestors().find(|it| it.symlink_metadata().is_ok()).unwrap_or(path);
        let real = self.0.file(&existing.to_string_lossy())?;
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let fd = open_directory(&real).and_then(|it| fs::openat(it, ".", flags, Mode::empty()));
        let fd = fd.map_err(|errno| match errno {
            Errno::NOTDIR => Error::fatal(format!("'{}' is not a directory", existing.display())),
            _ => io_error("open", existing, &errno.into()),
        })?;
        Ok((Directory { fd, path: existing.into() }, path.strip_prefix(existing).unwrap_or(path)))
    }

    /// `None` if it does not exist, but may be created.
    pub(crate) fn directory(&self, path: &Path) -> Result<Option<Directory>> {
        let (directory, missing) = self.open_existing(path)?;
        Ok(missing.as_os_str().is_empty().then_some(directory))
    }

    pub(crate) fn create_directory(&self, path: &Path) -> Result<Directory> {
        let (directory, missing) = self.open_existing(path)?;
        missing.iter().try_fold(directory, |parent, name| {
            let name = &*name.to_string_lossy();
            let create = || {
                ignore(Errno::EXIST, fs::mkdirat(&parent.fd, name, Mode::from_raw_mode(0o777)))?;
                fs::fsync(&parent.fd)?;
                parent.open(name, OFlags::RDONLY | OFlags::DIRECTORY)
            };
            let fd = parent.attempt("create", name, create)?.into();
            Ok(Directory { fd, path: parent.path.join(name) })
        })
    }

    /// The directory and the name of a file to read.
    fn find<'a>(&self, location: &'a str) -> Result<(Directory, &'a str)> {
        let (parent, name) = split(location)?;
        let missing = || Error::retriable(format!("cannot read '{location}': it is missing"));
        Ok((self.directory(parent)?.ok_or_else(missing)?, name))
    }

    fn create(&self, location: &str) -> Result<NewFile> {
        let (parent, name) = split(location)?;
        let directory = self.create_directory(parent)?;
        let file = directory.attempt("create", name, || directory.create(name))?;
        Ok(NewFile { directory, name: name.into(), file })
    }
}

fn path_of(location: &str) -> Result<&Path> {
    local_path(location).ok_or_else(|| {
        Error::fatal(format!(
            "'{location}' is not an absolute path; a table in a directory must have all of its \
             files in the worker's allowed directories"
        ))
    })
}

fn split(location: &str) -> Result<(&Path, &str)> {
    let path = path_of(location)?;
    let name = path.file_name().and_then(|name| name.to_str());
    path.parent().zip(name).ok_or_else(|| Error::fatal(format!("'{location}' names no file")))
}

/// Returns false if the operation failed with `expected`.
fn ignore(expected: Errno, result: Result<(), Errno>) -> io::Result<bool> {
    match result {
        Err(errno) if errno == expected => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}

pub(crate) struct Directory {
    fd: OwnedFd,
    path: PathBuf,
}

impl Directory {
    fn attempt<T>(
        &self,
        action: &str,
        name: &str,
        io: impl FnOnce() -> io::Result<T>,
    ) -> Result<T> {
        io().map_err(|error| io_error(action, &self.path.join(name), &error))
    }

    fn open(&self, name: &str, access: OFlags) -> io::Result<File> {
        // Without NONBLOCK, opening a FIFO would wait for its other end.
        let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
        Ok(fs::openat(&self.fd, name, access | flags, Mode::from_raw_mode(0o666))?.into())
    }

    fn create(&self, name: &str) -> io::Result<File> {
        self.open(name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
    }

    fn kind(&self, name: &str) -> io::Result<FileType> {
        Ok(FileType::from_raw_mode(fs::statat(&self.fd, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode))
    }

    fn entries(&self, wanted: FileType) -> Result<Vec<String>> {
        self.attempt("list", "", || {
            let mut names = Vec::new();
            for entry in Dir::read_from(&self.fd)? {
                let entry = entry?;
                let Ok(name) = entry.file_name().to_str() else { continue };
                let kind = Some(entry.file_type()).filter(|kind| *kind != FileType::Unknown);
                if !name.starts_with('.') && kind.or_else(|| self.kind(name).ok()) == Some(wanted) {
                    names.push(name.to_owned());
                }
            }
            Ok(names)
        })
    }

    pub(crate) fn files(&self) -> Result<Vec<String>> {
        self.entries(FileType::RegularFile)
    }

    pub(crate) fn subdirectories(&self) -> Result<Vec<String>> {
        self.entries(FileType::Directory)
    }

    fn open_regular(&self, name: &str) -> Result<File> {
        if self.attempt("read", name, || self.kind(name))? != FileType::RegularFile {
            let path = self.path.join(name);
            return Err(Error::fatal(format!("'{}' is not a regular file", path.display())));
        }
        self.attempt("read", name, || self.open(name, OFlags::RDONLY))
    }

    pub(crate) fn read(&self, name: &str, limit: usize) -> Result<Vec<u8>> {
        let (path, file, mut bytes) = (self.path.join(name), self.open_regular(name)?, Vec::new());
        self.attempt("read", name, || file.take(limit as u64 + 1).read_to_end(&mut bytes))?;
        if bytes.len() > limit { Err(too_large(&path.to_string_lossy(), limit)) } else { Ok(bytes) }
    }

    /// Writes a hidden file, and lets `install` give it its name.
    fn install<T>(
        &self,
        name: &str,
        bytes: &[u8],
        install: impl FnOnce(&str) -> io::Result<T>,
    ) -> Result<T> {
        let temporary = format!(".ottla-{}.tmp", uuid::Uuid::new_v4());
        let installed = self.attempt("write", name, || {
            let mut file = self.create(&temporary)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            install(&temporary)
        });
        self.delete(&temporary)?;
        installed
    }

    /// Creates a complete, durable file, or returns false if it exists.
    pub(crate) fn publish(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        self.install(name, bytes, |temporary| {
            let link = fs::linkat(&self.fd, temporary, &self.fd, name, AtFlags::empty());
            let is_new = ignore(Errno::EXIST, link)?;
            fs::fsync(&self.fd)?;
            Ok(is_new)
        })
    }

    pub(crate) fn replace(&self, name: &str, bytes: &[u8]) -> Result<()> {
        self.install(name, bytes, |temporary| {
            Ok(fs::renameat(&self.fd, temporary, &self.fd, name)?)
        })?;
        // Hadoop rejects a file whose checksum, which it keeps in this file, no longer matches.
        self.delete(&format!(".{name}.crc"))
    }

    pub(crate) fn delete(&self, name: &str) -> Result<()> {
        let unlink = || ignore(Errno::NOENT, fs::unlinkat(&self.fd, name, AtFlags::empty()));
        self.attempt("delete", name, unlink).map(drop)
    }
}

struct NewFile {
    directory: Directory,
    name: String,
    file: File,
}

impl Upload for NewFile {
    fn append(&mut self, part: Bytes) -> BoxFuture<'_, Result<()>> {
        blocking(move || self.directory.attempt("write", &self.name, || self.file.write_all(&part)))
    }

    fn complete(&mut self) -> BoxFuture<'_, Result<()>> {
        let sync = || self.file.sync_all().and_then(|()| Ok(fs::fsync(&self.directory.fd)?));
        let synced = run_blocking_inline(|| self.directory.attempt("sync", &self.name, sync));
        Box::pin(async { synced })
    }
}

fn blocking<'a, T>(job: impl FnOnce() -> T + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(async { run_blocking_inline(job) })
}

impl Storage for LocalFiles {
    fn read<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        blocking(move || {
            let (directory, name) = self.find(location)?;
            Ok(directory.read(name, MAX_READ_BYTES)?.into())
        })
    }

    fn read_range<'a>(
        &'a self,
        location: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes>> {
        blocking(move || {
            let (directory, name) = self.find(location)?;
            let mut bytes = vec![0; (range.end - range.start) as usize];
            match directory.open_regular(name)?.read_exact_at(&mut bytes, range.start) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    Err(too_short(location))
                }
                read => directory.attempt("read", name, || read).map(|()| bytes.into()),
            }
        })
    }

    fn write<'a>(&'a self, location: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut file = self.upload(location).await?;
            file.append(bytes).await?;
            file.complete().await
        })
    }

    fn upload<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Box<dyn Upload>>> {
        blocking(move || Ok(Box::new(self.create(location)?) as Box<dyn Upload>))
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Option<Vec<String>>>> {
        blocking(move || {
            self.directory(path_of(directory)?)?.map_or(Ok(Vec::new()), |it| it.files()).map(Some)
        })
    }

    fn delete<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<()>> {
        blocking(move || {
            let (parent, name) = split(location)?;
            self.directory(parent)?.map_or(Ok(()), |directory| directory.delete(name))
        })
    }
}

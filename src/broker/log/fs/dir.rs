//! The seam between the log and the disk: a directory tree and the files in it.
//!
//! [`StdDir`](crate::StdDir) is the machine's file system, [`SimDir`](crate::SimDir) one in memory
//! that loses and tears what was not synced. Paths are relative to the directory, parts separated
//! by `/`. Everything blocks; callers decide where it runs.

use std::{fmt, io, io::IoSlice, os::fd::BorrowedFd, sync::Arc};

use crate::directory::space::{Critical, is_no_space};

/// The alignment that direct I/O requires.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// Whether opening a file may create it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Open {
    /// The file must exist; it is opened for reading and writing.
    Existing,
    /// The file is created if it does not exist.
    OrCreate,
    /// The file is created, or emptied if it exists.
    Truncated,
}

/// One entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The last part of its path.
    pub name: String,
    /// Whether it is a directory itself.
    pub is_dir: bool,
    /// A file's length; 0 for a directory.
    pub len_bytes: u64,
}

/// The size and free space of the volume that holds a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The volume's size.
    pub total_bytes: u64,
    /// What may still be written.
    pub usable_bytes: u64,
}

impl Space {
    /// This part of a volume is kept free by whoever moves replicas.
    const KEPT_PART: u64 = 20;
    /// Stands for a volume that reports no size.
    pub(crate) const UNLIMITED: Self = Self { total_bytes: u64::MAX, usable_bytes: u64::MAX };

    /// Whether the volume has reported this size.
    pub const fn is_measured(&self) -> bool {
        self.total_bytes != Self::UNLIMITED.total_bytes
    }

    /// How much may be moved there.
    #[must_use]
    pub const fn room_bytes(&self) -> u64 {
        self.usable_bytes.saturating_sub(self.total_bytes / Self::KEPT_PART)
    }

    /// Like [`Self::room_bytes`], but also leaves the reserve free, given `ottla.log.reserve.bytes`.
    #[must_use]
    pub fn room_above_reserve(&self, configured_bytes: i64) -> u64 {
        let reserve = u64::try_from(configured_bytes)
            .unwrap_or_else(|_| crate::directory::reserve::default_bytes(self.total_bytes));
        self.room_bytes().min(self.usable_bytes.saturating_sub(reserve))
    }
}

/// The bytes and inodes of the volume that holds a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// The total and the free number, if the file system limits them.
    pub inodes: Option<(u64, u64)>,
}

/// A directory tree. A change to it survives a power cut once `sync_dir` returned for the
/// directory that holds the changed entry.
pub trait Dir: fmt::Debug + Send + Sync + 'static {
    /// Opens a file for reading and writing.
    fn open(&self, path: &str, open: Open) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file whose writes bypass the page cache, if the file system supports that.
    /// Their positions, lengths and memory addresses must be multiples of 4,096.
    fn open_direct(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.open(path, Open::Existing)
    }
    /// Creates a directory unless it exists. Its parent must exist.
    fn create_dir(&self, path: &str) -> io::Result<()>;
    /// Moves a file over another, or a directory to a name that is free.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file if it exists. Open handles stay readable.
    fn remove_file(&self, path: &str) -> io::Result<()>;
    /// Removes a directory with all that is in it.
    fn remove_dir(&self, path: &str) -> io::Result<()>;
    /// The entries of a directory (`""` is the root), ordered by name.
    fn list(&self, path: &str) -> io::Result<Vec<Entry>>;
    /// Makes the entries of a directory survive a power cut.
    fn sync_dir(&self, path: &str) -> io::Result<()>;
    /// Makes everything in the directory, as it is now, survive a power cut.
    fn sync_all(&self) -> io::Result<()>;
    /// Whether [`Self::sync_all`] is as durable as a sync of each file, and reports the same errors.
    /// Must not block.
    fn has_reliable_sync_all(&self) -> bool {
        false
    }
    /// Identifies the page cache of the volume. While the value stays the same, writes that were not
    /// synced have survived. `None` if that cannot be established.
    fn cache_id(&self) -> Option<u128> {
        None
    }
    /// The [`File::id`] and the length of the file at `path`. `None` if files have no IDs.
    fn identify(&self, _path: &str) -> io::Result<Option<(u128, u64)>> {
        Ok(None)
    }
    /// Claims the directory for this process, until the returned value is dropped.
    fn lock(&self) -> io::Result<Box<dyn Lock>>;
    /// The size and free space of the volume.
    fn space(&self) -> io::Result<Space>;
    /// Like [`Self::space`], with the inodes.
    fn capacity(&self) -> io::Result<Capacity> {
        let Space { total_bytes, usable_bytes } = self.space()?;
        Ok(Capacity { total_bytes, free_bytes: usable_bytes, inodes: None })
    }
    /// Whether [`Self::allocate`] is supported.
    fn can_allocate(&self) -> bool {
        false
    }
    /// Creates a file if it is missing, and makes it occupy `len_bytes`. Its content is unspecified.
    fn allocate(&self, _path: &str, _len_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// The process's open file limit, if there is one.
    fn open_files_max(&self) -> Option<u64> {
        None
    }
    /// The absolute path, as an operator knows it.
    fn location(&self) -> String;
}

/// An open file, at positions of the caller's choice.
pub trait File: fmt::Debug + Send + Sync + 'static {
    /// Writes all of `parts` one after the other from `position` on, in one call to the system
    /// where it takes that much.
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()>;
    /// Reads until `buffer` is full or the file ends; returns how much was read.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// The file's length.
    fn len_bytes(&self) -> io::Result<u64>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len_bytes: u64) -> io::Result<()>;
    /// Makes the file's content, as it is now, survive a power cut.
    fn sync_data(&self) -> io::Result<()>;
    /// Whether a read of `length` bytes from `position` on would probably not wait for a disk.
    fn is_cached(&self, position: u64, length: usize) -> bool;
    /// Fills `buffer` if that does not wait for a disk, and returns whether it did. After `false`,
    /// [`Self::read_at`] reads the bytes or reports the error.
    fn read_cached_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        let length = buffer.len();
        self.is_cached(position, length)
            && self.read_at(position, buffer).is_ok_and(|read| read == length)
    }
    /// Advises the system that the whole pages within the first `len_bytes` will not be read soon.
    fn release_cache(&self, _len_bytes: u64) {}
    /// When the file was last written, in milliseconds since the Unix epoch, if that is known.
    fn modified_ms(&self) -> Option<i64> {
        None
    }
    /// Differs from the ID of every other file while this one is open.
    fn id(&self) -> Option<u128> {
        None
    }
    /// The descriptor, for `sendfile`; none in the simulation.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

/// Holds a directory for one process; dropping it lets go.
pub trait Lock: fmt::Debug + Send + Sync {}

/// Reads exactly `buffer.len()` bytes.
pub(crate) fn read_exact_at(file: &dyn File, position: u64, buffer: &mut [u8]) -> io::Result<()> {
    if file.read_at(position, buffer)? == buffer.len() {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// False if `path` is known not to lead to `file`, or the file is shorter than `len_bytes`. An open
/// file exists even after its removal (unlink(2)), so no other one can have its inode number.
pub(crate) fn is_attached(dir: &dyn Dir, path: &str, file: &dyn File, len_bytes: u64) -> bool {
    match dir.identify(path) {
        Ok(Some((id, len))) => file.id().is_none_or(|open| open == id) && len >= len_bytes,
        Ok(None) => true,
        Err(error) => {
            !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
        }
    }
}

/// Whether an entry of the root is a symbolic link to a directory, or to nothing.
pub(crate) fn is_directory_link(dir: &dyn Dir, entry: &Entry) -> bool {
    !entry.is_dir
        && (dir.list(&entry.name).is_ok()
            || dir.identify(&entry.name).is_err_and(|it| it.kind() == io::ErrorKind::NotFound))
}

/// Reads a whole small file.
pub(crate) fn read_all(dir: &dyn Dir, path: &str) -> io::Result<Vec<u8>> {
    let file = dir.open(path, Open::Existing)?;
    let len = usize::try_from(file.len_bytes()?).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let mut content = vec![0; len];
    let read = file.read_at(0, &mut content)?;
    content.truncate(read);
    Ok(content)
}

/// Replaces a small file. A power cut leaves either the old or the new content.
pub(crate) fn replace(dir: &dyn Dir, path: &str, content: &[u8]) -> io::Result<()> {
    replace_all(dir, &[(path.to_owned(), content)])
}

/// [`replace`] for several files of one directory. All are synced before the first is renamed.
pub(crate) fn replace_all(dir: &dyn Dir, files: &[(String, &[u8])]) -> io::Result<()> {
    let written = files.iter().try_for_each(|(path, content)| {
        let file = dir.open(&format!("{path}.tmp"), Open::Truncated)?;
        file.write_at(0, &mut [IoSlice::new(content)])?;
        file.sync_data()
    });
    // The directory stays online after this error, so the partial files must not keep their space.
    if written.as_ref().is_err_and(is_no_space) {
        files.iter().try_for_each(|(path, _)| dir.remove_file(&format!("{path}.tmp")))?;
    }
    written?;
    // The files must not stay different while the node runs.
    let _critical = Critical::enter();
    files.iter().try_for_each(|(path, _)| dir.rename(&format!("{path}.tmp"), path))?;
    files.first().map_or(Ok(()), |(path, _)| dir.sync_dir(parent(path)))
}

/// Whether a read failed because the stored data is damaged.
pub(crate) fn is_media_error(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}

/// The directory that holds `path`.
pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

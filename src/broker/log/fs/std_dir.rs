//! The machine's file system behind the [`Dir`] seam.

use std::{
    fs, io,
    io::IoSlice,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::fs::{FileExt, MetadataExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use ottla_core::base::{data_dir, descriptors};
use rand::{Rng as _, SeedableRng as _, rngs::SmallRng};
use rustix::fs::{FallocateFlags, FlockOperation};

use super::dir::{BLOCK_BYTES, Capacity, Dir, Entry, File, Lock, Open, Space, is_media_error};
use crate::checkpoint::META_PROPERTIES;

/// The most parts that one vectored write takes on Linux.
const MAX_PARTS: usize = 1024;
/// As far as it matters here: with larger ones a page is looked up twice.
const PAGE_BYTES: u64 = 4096;
/// The distance of pages that are looked up in the page cache for a larger range.
const PROBE_STEP_BYTES: usize = 128 << 10;

/// A directory of the machine's file system.
#[derive(Debug)]
pub struct StdDir {
    root: PathBuf,
    is_writable: bool,
    /// The root, open since the directory was locked, if `syncfs` is reliable on it. `syncfs` reports
    /// the write errors since its descriptor was opened.
    volume: OnceLock<fs::File>,
    /// The lock of [`Self::locked`].
    held: Option<Arc<StdLock>>,
}

impl StdDir {
    /// The directory at `root`, which is created with its parents if it is missing.
    ///
    /// # Errors
    /// If it cannot be created or resolved.
    pub fn create(root: &Path) -> io::Result<Self> {
        let root = std::path::absolute(root)?;
        let missing = root.ancestors().take_while(|path| !path.exists()).count();
        data_dir::create_all(&root).map_err(|error| name_owner(&root, error))?;
        // Only a sync of its parent makes a new directory durable (fsync(2)). That needs read access.
        let mut parents = root.ancestors().skip(1).take(missing).flat_map(fs::File::open);
        parents.try_for_each(|parent| parent.sync_all())?;
        Ok(Self::at(&root.canonicalize()?))
    }

    /// The directory at `root`, which need not exist.
    #[must_use]
    pub fn at(root: &Path) -> Self {
        Self { root: root.to_owned(), is_writable: true, volume: OnceLock::new(), held: None }
    }

    /// The existing directory at `root`, locked until it is dropped. Creates and changes nothing.
    /// Fails with `WouldBlock` if it is in use. Unless `is_writable`, other readers are admitted.
    pub fn locked(root: &Path, is_writable: bool) -> io::Result<Self> {
        let root = root.canonicalize().map_err(|error| name_owner(root, error))?;
        let held = Some(Arc::new(StdLock::new(&root, is_writable)?));
        Ok(Self { is_writable, held, ..Self::at(&root) })
    }

    /// Like [`Self::at`], but opens files without write access.
    pub(crate) fn read_only(root: &Path) -> Self {
        Self { is_writable: false, ..Self::at(root) }
    }

    fn path(&self, path: &str) -> PathBuf {
        if path.is_empty() { self.root.clone() } else { self.root.join(path) }
    }
}

impl Dir for StdDir {
    fn open(&self, path: &str, open: Open) -> io::Result<Arc<dyn File>> {
        let path = self.path(path);
        let mut options = fs::OpenOptions::new();
        options.read(true).write(self.is_writable).mode(data_dir::FILE_MODE);
        options.create(open != Open::Existing).truncate(open == Open::Truncated);
        // Even with `relatime`, each read after an append would update the inode. Only a file's owner
        // may turn that off.
        let no_atime = rustix::fs::OFlags::NOATIME.bits().cast_signed();
        let file = match options.clone().custom_flags(no_atime).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => options.open(&path),
            opened => opened,
        };
        Ok(Arc::new(StdFile::new(file.map_err(|error| name_owner(&path, error))?)))
    }

    #[cfg(target_os = "linux")]
    fn open_direct(&self, path: &str) -> io::Result<Arc<dyn File>> {
        use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, statx};
        let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
        let is_usable = |file: BorrowedFd<'_>| {
            let status = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN);
            status.ok().is_none_or(|status| accepts_blocks(&status))
        };
        // Elsewhere the open may succeed although writes then fail or are not faster.
        match self.volume.get().map(|_| rustix::fs::open(self.path(path), flags, Mode::empty())) {
            Some(Ok(file)) if is_usable(file.as_fd()) => Ok(Arc::new(StdFile::new(file.into()))),
            _ => self.open(path, Open::Existing),
        }
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        match data_dir::create(&self.path(path)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result,
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove_file(&self, path: &str) -> io::Result<()> {
        match fs::remove_file(self.path(path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        fs::remove_dir_all(self.path(path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        // An entry that is added or removed meanwhile may or may not be listed (POSIX, `readdir`).
        let path = self.path(path);
        for entry in fs::read_dir(&path).map_err(|error| name_owner(&path, error))? {
            let entry = entry?;
            // A name that is not UTF-8 is listed too, so that its directory does not look empty.
            let name = entry.file_name().to_string_lossy().into_owned();
            let length = match length_of(&entry) {
                Ok(length) => length,
                // Replaced or removed meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            entries.push(Entry { name, is_dir: length.is_none(), len_bytes: length.unwrap_or(0) });
        }
        entries.sort_unstable();
        Ok(entries)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        fs::File::open(self.path(path))?.sync_all()
    }

    fn sync_all(&self) -> io::Result<()> {
        let Some(volume) = self.volume.get() else {
            return Ok(rustix::fs::syncfs(fs::File::open(&self.root)?)?);
        };
        // `syncfs` may leave data in the disk's cache: XFS flushes that only if it has metadata to
        // log, and ext4 without a journal writes metadata after its flush. The `fsync` of a regular
        // file always flushes it, but that of a directory does not (`xfs_dir_fsync`).
        let file = match fs::File::open(self.path(META_PROPERTIES)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_media_error(&error) => None,
            opened => Some(opened?),
        };
        rustix::fs::syncfs(volume)?;
        file.as_ref().unwrap_or(volume).sync_all()
    }

    fn has_reliable_sync_all(&self) -> bool {
        self.volume.get().is_some()
    }

    /// Combines the IDs of the boot and the mount.
    #[cfg(target_os = "linux")]
    fn cache_id(&self) -> Option<u128> {
        use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
        // `STATX_MNT_ID_UNIQUE`. Before Linux 6.8, a later mount can get the same ID.
        let wanted = StatxFlags::from_bits_retain(0x4000) | StatxFlags::MNT_ID;
        let mount = statx(CWD, &self.root, AtFlags::empty(), wanted).ok()?;
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let boot = uuid::Uuid::try_parse(boot.trim()).ok()?.as_u128();
        (mount.stx_mask & wanted.bits() != 0).then(|| boot ^ u128::from(mount.stx_mnt_id))
    }

    #[cfg(target_os = "linux")]
    fn identify(&self, path: &str) -> io::Result<Option<(u128, u64)>> {
        identify(rustix::fs::CWD, &self.path(path)).map(Some)
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        let lock = match &self.held {
            Some(lock) => Arc::clone(lock),
            None => Arc::new(StdLock::new(&self.root, true)?),
        };
        if lock.file.get().is_none() {
            lock.lock_file(&self.root, fs::OpenOptions::new().write(true).create(true))?;
        }
        let root = fs::File::open(&self.root)?;
        if is_reliable_volume(&root) {
            self.volume.get_or_init(|| root);
        }
        Ok(Box::new(lock))
    }

    fn space(&self) -> io::Result<Space> {
        let Capacity { total_bytes, free_bytes, .. } = self.capacity()?;
        Ok(Space { total_bytes, usable_bytes: free_bytes })
    }

    fn capacity(&self) -> io::Result<Capacity> {
        let volume = rustix::fs::statvfs(&self.root)?;
        // ramfs, an unlimited tmpfs and some FUSE file systems report zeros.
        if volume.f_blocks == 0 {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "the volume reports no size"));
        }
        Ok(Capacity {
            total_bytes: volume.f_blocks.saturating_mul(volume.f_frsize),
            free_bytes: volume.f_bavail.saturating_mul(volume.f_frsize),
            inodes: (volume.f_files > 0).then_some((volume.f_files, volume.f_favail)),
        })
    }

    fn can_allocate(&self) -> bool {
        self.is_writable
    }

    fn allocate(&self, path: &str, len_bytes: u64) -> io::Result<()> {
        let mut options = fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).open(self.path(path))?;
        // The length stays 0, so backups do not copy the blocks.
        match rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, len_bytes) {
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => {
                fill_unless_allocated(&file, path, len_bytes)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn open_files_max(&self) -> Option<u64> {
        descriptors::limit()
    }

    fn location(&self) -> String {
        self.root.display().to_string()
    }
}

/// Writes `len_bytes` to a file that occupies less. On ZFS, `fallocate` succeeds without allocating
/// anything (OpenZFS commit f734301d). `st_blocks` counts units of 512 bytes (inode(7)).
fn fill_unless_allocated(file: &fs::File, path: &str, len_bytes: u64) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.len().max(metadata.blocks() * 512) >= len_bytes {
        return Ok(());
    }
    // A file system that compresses would not store zeros.
    let mut content = vec![0; len_bytes as usize];
    SmallRng::seed_from_u64(crc32c::crc32c(path.as_bytes()).into()).fill_bytes(&mut content);
    file.write_all_at(&content, 0)
}

/// A file's device and inode, and its length. The times are not requested, because that can make the
/// next write update the inode.
#[cfg(target_os = "linux")]
fn identify(at: BorrowedFd<'_>, path: &Path) -> io::Result<(u128, u64)> {
    use rustix::fs::{AtFlags, StatxFlags, statx};
    let file = statx(at, path, AtFlags::EMPTY_PATH, StatxFlags::INO | StatxFlags::SIZE)?;
    let device = (u128::from(file.stx_dev_major) << 32) | u128::from(file.stx_dev_minor);
    Ok(((device << 64) | u128::from(file.stx_ino), file.stx_size))
}

/// Whether direct I/O that is aligned to [`BLOCK_BYTES`] works. On a disk with larger sectors, the
/// open succeeds, but reads and writes fail with `EINVAL` (`iomap_dio_bio_iter`). Linux reports the
/// alignment from 6.1 (statx(2)); with an earlier one, such a disk goes offline.
#[cfg(target_os = "linux")]
fn accepts_blocks(file: &rustix::fs::Statx) -> bool {
    file.stx_dio_mem_align.max(file.stx_dio_offset_align) as usize <= BLOCK_BYTES
}

/// The length of an entry, or `None` for a directory. A symbolic link never counts as a directory, and
/// has the length of its target.
fn length_of(entry: &fs::DirEntry) -> io::Result<Option<u64>> {
    // The type comes with the name, so only files need another system call.
    let kind = entry.file_type()?;
    if kind.is_symlink() {
        return Ok(Some(fs::metadata(entry.path()).map_or(0, |target| target.len())));
    }
    (!kind.is_dir()).then(|| Ok(entry.metadata()?.len())).transpose()
}

/// Whether `root` is on ext4 or XFS, and the kernel reports write errors from `syncfs` (Linux 5.8).
/// On FUSE, for example, `syncfs` does not reach the file system.
fn is_reliable_volume(root: &fs::File) -> bool {
    const EXT4: u32 = 0xEF53;
    const XFS: u32 = 0x5846_5342;
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().ok());
    let version = [numbers.next(), numbers.next()].map(|number| number.flatten().unwrap_or(0u32));
    let kind = rustix::fs::fstatfs(root).map(|volume| u32::try_from(volume.f_type));
    version >= [5, 8] && matches!(kind, Ok(Ok(EXT4 | XFS)))
}

/// Adds the owner of `path`, or of the directory that should hold it, to a lack of permission.
pub fn name_owner(path: &Path, error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    let user = rustix::process::geteuid().as_raw();
    let found =
        path.ancestors().find_map(|path| Some((path.display(), path.metadata().ok()?.uid())));
    let remedy = match found {
        Some((path, owner)) if owner != user => format!(
            "{path} belongs to user {owner}, but this process runs as user {user}. Run it as the \
             owner, or run `chown -R {user}` on the node's directories"
        ),
        Some((path, _)) => format!("check the mode of {path}"),
        None => return error,
    };
    io::Error::new(error.kind(), format!("{error}; {remedy}"))
}

/// Locks a directory twice. The lock on the directory itself needs no new file, and outlasts the
/// removal of `.lock`. The lock on that file excludes releases up to 0.4.0, and also works on NFS.
///
/// Both are `flock` locks, which belong to one open file. Unlike `fcntl` locks, they also exclude this
/// process, and stay if it closes another descriptor of the file (flock(2)). Kafka takes an `fcntl`
/// lock (the JDK's `lock0`), which neither sees these nor is seen, so the node rejects its data.
#[derive(Debug)]
struct StdLock {
    _directory: fs::File,
    file: OnceLock<fs::File>,
    operation: FlockOperation,
}

impl StdLock {
    /// Does not create `.lock`.
    fn new(root: &Path, is_exclusive: bool) -> io::Result<Self> {
        let operation = match is_exclusive {
            true => FlockOperation::NonBlockingLockExclusive,
            false => FlockOperation::NonBlockingLockShared,
        };
        let directory = fs::File::open(root).map_err(|error| name_owner(root, error))?;
        // Any other error means that the file system cannot lock a directory.
        if rustix::fs::flock(&directory, operation) == Err(rustix::io::Errno::WOULDBLOCK) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let lock = Self { _directory: directory, file: OnceLock::new(), operation };
        // On NFS, an exclusive lock needs write access.
        match lock.lock_file(root, fs::OpenOptions::new().read(!is_exclusive).write(is_exclusive)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(lock),
        }
    }

    fn lock_file(&self, root: &Path, options: &fs::OpenOptions) -> io::Result<()> {
        let path = root.join(".lock");
        let file = options.open(&path).map_err(|error| name_owner(&path, error))?;
        rustix::fs::flock(&file, self.operation)?;
        self.file.get_or_init(|| file);
        Ok(())
    }
}

impl Lock for Arc<StdLock> {}

#[derive(Debug)]
struct StdFile {
    file: fs::File,
    /// It never changes while the file is open, and the journal checks it before each commit.
    #[cfg(target_os = "linux")]
    id: OnceLock<u128>,
}

impl StdFile {
    const fn new(file: fs::File) -> Self {
        Self {
            file,
            #[cfg(target_os = "linux")]
            id: OnceLock::new(),
        }
    }
}

impl File for StdFile {
    fn write_at(&self, mut position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut rest = parts;
        // Drops leading empty parts, so that a write of no bytes is not taken for `WriteZero`.
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            let some = &rest[..rest.len().min(MAX_PARTS)];
            match rustix::io::pwritev(&self.file, some, position) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    position += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn read_at(&self, mut position: u64, mut buffer: &mut [u8]) -> io::Result<usize> {
        let mut total = 0;
        while !buffer.is_empty() {
            match self.file.read_at(buffer, position) {
                Ok(0) => break,
                Ok(read) => {
                    total += read;
                    position += read as u64;
                    buffer = &mut buffer[read..];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(total)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn modified_ms(&self) -> Option<i64> {
        let modified = self.file.metadata().ok()?.modified().ok()?;
        i64::try_from(modified.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis()).ok()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file.set_len(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        // Covers a new length and the writes through other descriptors, but not the name (fsync(2)).
        self.file.sync_data()
    }

    fn is_cached(&self, position: u64, length: usize) -> bool {
        let end = position + length as u64;
        let page = |position: u64| position / PAGE_BYTES;
        // Each probe is a system call, so a large range is only sampled, including its last page.
        let last = end.checked_sub(1).filter(|last| page(*last) != page(position));
        let probes = (position..end).step_by(PROBE_STEP_BYTES).chain(last);
        probes.into_iter().all(|position| is_cached(&self.file, position))
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        let length = buffer.len();
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        match rustix::io::preadv2(&self.file, &mut [io::IoSliceMut::new(buffer)], position, flags) {
            // Such a file system cannot tell, and `is_cached` also assumes the best.
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => {
                self.read_at(position, buffer).is_ok_and(|read| read == length)
            }
            read => read == Ok(length),
        }
    }

    #[cfg(target_os = "linux")]
    fn release_cache(&self, len_bytes: u64) {
        // A partial last page stays, or the next append would have to read it back.
        if let Some(len) = std::num::NonZeroU64::new(len_bytes - len_bytes % PAGE_BYTES) {
            // Only advice: a failure leaves the pages cached.
            let _ = rustix::fs::fadvise(&self.file, 0, Some(len), rustix::fs::Advice::DontNeed);
        }
    }

    #[cfg(target_os = "linux")]
    fn id(&self) -> Option<u128> {
        self.id.get().copied().or_else(|| {
            let (id, _) = identify(self.file.as_fd(), Path::new("")).ok()?;
            Some(*self.id.get_or_init(|| id))
        })
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }
}

/// Whether the page at `position` is in the page cache. True if the system cannot tell.
#[cfg(target_os = "linux")]
fn is_cached(file: &fs::File, position: u64) -> bool {
    let mut byte = [0];
    let buffers = &mut [io::IoSliceMut::new(&mut byte)];
    let read = rustix::io::preadv2(file, buffers, position, rustix::io::ReadWriteFlags::NOWAIT);
    read != Err(rustix::io::Errno::AGAIN)
}

#[cfg(not(target_os = "linux"))]
fn is_cached(_: &fs::File, _: u64) -> bool {
    true
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;
    use crate::fs::dir::replace;

    #[test]
    #[cfg(target_os = "linux")]
    fn a_volume_without_a_size_is_not_full() {
        let space = StdDir::read_only(Path::new("/proc")).space();
        assert_eq!(space.unwrap_err().kind(), io::ErrorKind::Unsupported);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_volume_sync_ends_with_the_sync_of_a_file() {
        let root = tempfile::tempdir().unwrap();
        let dir = StdDir::at(root.path());
        dir.volume.set(fs::File::open(root.path()).unwrap()).unwrap();
        dir.sync_all().unwrap();
        // `fsync` rejects this device, which shows that it was called.
        std::os::unix::fs::symlink("/dev/null", root.path().join(META_PROPERTIES)).unwrap();
        assert_eq!(dir.sync_all().unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn direct_io_needs_an_alignment_of_at_most_one_block() {
        use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
        let mut file = statx(CWD, "/", AtFlags::empty(), StatxFlags::DIOALIGN).unwrap();
        let accepted = [(0, 0), (512, 4096), (512, 8192), (8192, 512)].map(|(memory, offset)| {
            (file.stx_dio_mem_align, file.stx_dio_offset_align) = (memory, offset);
            accepts_blocks(&file)
        });
        assert_eq!(accepted, [true, true, false, false]);
    }

    #[test]
    fn a_file_that_got_no_blocks_is_filled_once() {
        let file = tempfile::tempfile().unwrap();
        let content = |path: &str| {
            fill_unless_allocated(&file, path, 8192).unwrap();
            let mut bytes = vec![0_u8; 8192];
            file.read_exact_at(&mut bytes, 0).unwrap();
            bytes
        };
        let first = content("00");
        assert_ne!(first, [0_u8; 8192]);
        assert_eq!(content("01"), first);
    }

    #[test]
    fn files_may_be_replaced_while_they_are_listed() {
        let root = tempfile::tempdir().unwrap();
        let dir = StdDir::create(root.path()).unwrap();
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Relaxed) {
                    replace(&dir, "checkpoint", b"1").unwrap();
                }
            });
            let listed = (0..20_000).try_for_each(|_| dir.list("").map(drop));
            is_over.store(true, Relaxed);
            listed.unwrap();
        });
    }
}

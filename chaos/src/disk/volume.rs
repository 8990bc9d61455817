//! Access to a node's files from outside the node, on a FUSE disk or in a plain directory.

use std::{
    collections::BTreeMap,
    fs, io,
    ops::Range,
    os::unix::fs::{FileExt as _, symlink},
    path::{Path, PathBuf},
};

use super::{
    Disk,
    content::Content,
    tree::{ROOT, Tree},
};

/// A log directory. Paths are relative to it, and changes survive a simulated power cut.
pub(crate) trait Volume {
    /// The content of each file, including its bad sectors.
    fn files(&self) -> BTreeMap<String, Vec<u8>>;

    /// Reads a file as the node would.
    fn read(&self, path: &str) -> io::Result<Vec<u8>>;

    /// Creates the file and its directories if necessary.
    fn write(&self, path: &str, position: usize, bytes: &[u8]) -> io::Result<()>;

    fn truncate(&self, path: &str, len: usize) -> io::Result<()>;

    /// Removes a file, a directory, or everything (`""`).
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Renames a file within its directory.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Moves a file, a directory, or everything (`""`) elsewhere, and leaves a symbolic link to it.
    fn link(&self, _path: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Replaces a symbolic link with its target.
    fn unlink(&self, _path: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn fail_reads(&self, _path: &str, _range: Range<usize>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn fail_next_sync(&self, _path: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn is_sync_failure_pending(&self) -> bool {
        false
    }

    /// Drops the pages that a failed sync did not write, and cancels a pending failure.
    fn evict(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Volume for PathBuf {
    fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let (mut files, mut left) = (BTreeMap::new(), vec![Self::new()]);
        // A running node may remove a file at any time.
        while let Some(path) = left.pop() {
            if let Ok(entries) = fs::read_dir(self.join(&path)) {
                left.extend(entries.flatten().map(|entry| path.join(entry.file_name())));
            } else if let Ok(content) = fs::read(self.join(&path)) {
                files.insert(path.display().to_string(), content);
            }
        }
        files
    }

    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        fs::read(self.join(path))
    }

    fn write(&self, path: &str, position: usize, bytes: &[u8]) -> io::Result<()> {
        let path = self.join(path);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let file = fs::File::options().write(true).create(true).truncate(false).open(path)?;
        file.write_all_at(bytes, position as u64)
    }

    fn truncate(&self, path: &str, len: usize) -> io::Result<()> {
        fs::File::options().write(true).open(self.join(path))?.set_len(len as u64)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.join(path);
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.join(from), self.join(to))
    }

    fn link(&self, path: &str) -> io::Result<()> {
        let target = self.with_extension(format!("linked-{}", path.replace('/', "-")));
        // The name of a link cannot end in a slash.
        let path: Self = self.join(path).components().collect();
        fs::rename(&path, &target)?;
        symlink(target, path)
    }

    fn unlink(&self, path: &str) -> io::Result<()> {
        let path = self.join(path);
        let target = fs::read_link(&path)?;
        fs::remove_file(&path)?;
        fs::rename(target, path)
    }
}

/// The inode at `path`. With `create`, a missing file is created with its directories.
fn resolve(tree: &mut Tree, path: &Path, create: bool) -> io::Result<u64> {
    let (mut inode, mut names) = (ROOT, path.iter().peekable());
    while let Some(name) = names.next() {
        if create && tree.lookup(inode, name).is_err() {
            tree.make(inode, name, names.peek().is_some())?;
            tree.sync_directory(inode)?;
        }
        inode = tree.lookup(inode, name)?.inode;
    }
    Ok(inode)
}

fn remove_all(tree: &mut Tree, path: &Path) -> io::Result<()> {
    let inode = resolve(tree, path, false)?;
    let is_directory = tree.attributes(inode)?.is_directory;
    if is_directory {
        tree.names(inode)?.iter().try_for_each(|(name, _)| remove_all(tree, &path.join(name)))?;
    }
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
    let parent = resolve(tree, parent, false)?;
    tree.remove(parent, name, is_directory)?;
    tree.sync_directory(parent)
}

impl Disk {
    /// Accesses a file, and then drops the kernel's cached pages of it.
    fn with_file<T>(
        &self,
        path: &str,
        create: bool,
        access: impl FnOnce(&mut Content) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut tree = self.shared.tree.lock();
        let inode = resolve(&mut tree, Path::new(path), create)?;
        let result = access(tree.file(inode)?);
        // The kernel waits for reads in flight, which need the lock.
        drop(tree);
        // It fails if the kernel does not know the file.
        let _ = self.session.notifier().inval_inode(fuser::INodeNo(inode), 0, 0);
        result
    }
}

impl Volume for &Disk {
    fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let mut tree = self.shared.tree.lock();
        let files = tree.files().into_iter().filter_map(|(path, inode)| {
            Some((path.display().to_string(), fs::read(tree.file(inode).ok()?.path()).ok()?))
        });
        files.collect()
    }

    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        self.with_file(path, false, |file| file.read(0, usize::MAX))
    }

    fn write(&self, path: &str, position: usize, bytes: &[u8]) -> io::Result<()> {
        self.with_file(path, true, |file| file.write(position as u64, bytes).map(|()| file.sync()))
    }

    fn truncate(&self, path: &str, len: usize) -> io::Result<()> {
        self.with_file(path, false, |file| file.set_len(len as u64).map(|()| file.sync()))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        remove_all(&mut self.shared.tree.lock(), Path::new(path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to, mut tree) = (Path::new(from), Path::new(to), self.shared.tree.lock());
        let parent = resolve(&mut tree, from.parent().unwrap_or(from), false)?;
        let (from, to) = from.file_name().zip(to.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        tree.rename([(parent, from), (parent, to)], true)?;
        tree.sync_directory(parent)
    }

    fn fail_reads(&self, path: &str, range: Range<usize>) -> io::Result<()> {
        self.with_file(path, false, |file| {
            file.fail_reads(range.start as u64..range.end as u64);
            Ok(())
        })
    }

    fn fail_next_sync(&self, path: &str) -> io::Result<()> {
        self.with_file(path, false, |file| {
            file.fails_next_sync = true;
            Ok(())
        })
    }

    fn is_sync_failure_pending(&self) -> bool {
        self.shared.tree.lock().contents().any(|file| file.fails_next_sync)
    }

    fn evict(&self) -> io::Result<()> {
        self.shared.tree.lock().contents().try_for_each(Content::evict)
    }
}

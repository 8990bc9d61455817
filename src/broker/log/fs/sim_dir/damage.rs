//! Damage to the files of a [`SimDir`]: what a bad disk or a mistaken operator does to synced data.
//!
//! Damage is durable immediately, is visible through open handles, and outlasts crashes. A method
//! that takes a path panics if it does not exist, so that a test cannot miss its target.

use std::{collections::BTreeMap, ops::Range};

use super::{BLOCK_BYTES, Inode, Node, SimDir, State};

/// A copy of everything in a [`SimDir`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SimBackup(
    /// The content by path; `None` for a directory.
    BTreeMap<String, Option<Vec<u8>>>,
);

impl SimBackup {
    /// The path and content of each file, ordered by path.
    pub fn files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.iter().filter_map(|(path, content)| Some((path.as_str(), content.as_deref()?)))
    }

    /// The content of a file.
    #[must_use]
    pub fn content(&self, path: &str) -> Option<&[u8]> {
        self.0.get(path)?.as_deref()
    }
}

/// Whether `path` is `root` or lies below it.
fn is_within(path: &str, root: &str) -> bool {
    let rest = path.strip_prefix(root);
    root.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn clamp(range: &Range<usize>, len: usize) -> Range<usize> {
    range.start.min(len)..range.end.min(len)
}

fn block_range(block: usize, len: usize) -> Range<usize> {
    clamp(&(block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES), len)
}

impl SimDir {
    /// Flips the bits of `mask` in one stored byte. Does nothing if that byte does not exist.
    pub fn corrupt(&self, path: &str, position: usize, mask: u8) {
        let mut state = self.0.lock();
        if let Some(Node::File(inode)) = state.live.get(path).copied() {
            let inode = &mut state.inodes[inode];
            for content in [&mut inode.live, &mut inode.durable] {
                if let Some(byte) = content.get_mut(position) {
                    *byte ^= mask;
                }
            }
        }
    }
}

impl SimDir {
    /// Overwrites the part of `range` that lies within the file with zeros.
    pub fn zero(&self, path: &str, range: Range<usize>) {
        let mut state = self.0.lock();
        let inode = state.inode_at(path);
        for content in [&mut inode.live, &mut inode.durable] {
            let range = clamp(&range, content.len());
            content[range].fill(0);
        }
    }

    /// Shortens a file to `len` bytes.
    pub fn truncate(&self, path: &str, len: usize) {
        let mut state = self.0.lock();
        let inode = state.inode_at(path);
        inode.live.truncate(len);
        inode.durable.truncate(len);
        inode.note_written(len..usize::MAX);
    }

    /// Removes a file, a directory, or everything (`""`). Open handles keep working.
    pub fn remove(&self, path: &str) {
        self.restore(&SimBackup::default(), path);
    }

    /// Removes every file whose path contains one of `parts`.
    pub(crate) fn remove_matching(&self, parts: &[&str]) {
        for (path, _) in self.backup().files() {
            if parts.iter().any(|part| path.contains(part)) {
                self.remove(path);
            }
        }
    }

    /// Removes every file of a stopped log directory that releases below metadata level 4 did not
    /// write. Their other files have today's formats.
    pub fn revert_to_old_layout(&self) {
        self.remove_matching(&["ottla-copy.", "ottla-receipts.", "ottla-manifest", "ottla-scrub"]);
    }

    /// Turns the part of `range` that lies within the file into bad sectors: a read that touches
    /// them fails with `EIO`, until they are overwritten or truncated. They follow a rename.
    pub fn fail_reads(&self, path: &str, range: Range<usize>) {
        let mut state = self.0.lock();
        let inode = state.inode_at(path);
        inode.unreadable.push(clamp(&range, inode.live.len()));
    }

    /// Copies everything, including unsynced writes, as a snapshot of the volume does.
    #[must_use]
    pub fn backup(&self) -> SimBackup {
        let state = self.0.lock();
        let content = |node: &Node| match node {
            Node::Dir => None,
            Node::File(inode) => Some(state.inodes[*inode].live.clone()),
        };
        SimBackup(state.live.iter().map(|(path, node)| (path.clone(), content(node))).collect())
    }

    /// Returns a file, a directory, or everything (`""`) to its state in `backup`, and removes what
    /// the backup lacks. Existing files are overwritten in place.
    pub fn restore(&self, backup: &SimBackup, path: &str) {
        let mut state = self.0.lock();
        let exists = state.live.contains_key(path) || backup.0.contains_key(path);
        assert!(exists || path.is_empty(), "{path} does not exist");
        state.commit_journal();
        state.live.retain(|key, _| !is_within(key, path) || backup.0.contains_key(key));
        let restored = |key: &str| is_within(key, path) || is_within(path, key);
        for (key, content) in backup.0.iter().filter(|(key, _)| restored(key)) {
            let node = content.as_ref().map_or(Node::Dir, |content| {
                let inode =
                    Inode { live: content.clone(), durable: content.clone(), ..Inode::default() };
                if let Some(Node::File(index)) = state.live.get(key).copied() {
                    state.inodes[index] = inode;
                    return Node::File(index);
                }
                state.inodes.push(inode);
                Node::File(state.inodes.len() - 1)
            });
            state.live.insert(key.clone(), node);
        }
        state.durable = state.live.clone();
    }

    /// Fails the next sync of unsynced writes to a file whose path contains this text, once, with
    /// `EIO`. As on Linux, the pages are then marked clean: they stay readable until
    /// [`Self::evict`], `release_cache` or a power cut, and later syncs succeed without writing
    /// them, unless they were written again.
    pub fn fail_next_sync(&self, path_contains: &str) {
        self.0.lock().failing_sync = Some(path_contains.to_owned());
    }

    /// Whether the failure of [`Self::fail_next_sync`] is still to come.
    #[must_use]
    pub fn is_sync_failure_pending(&self) -> bool {
        self.0.lock().failing_sync.is_some()
    }

    /// Drops clean pages from the page cache, which reveals what a failed sync did not write.
    pub fn evict(&self) {
        self.0.lock().inodes.iter_mut().for_each(|inode| inode.evict(usize::MAX));
    }
}

impl State {
    fn inode_at(&mut self, path: &str) -> &mut Inode {
        match self.live.get(path) {
            Some(Node::File(inode)) => &mut self.inodes[*inode],
            _ => unreachable!("{path} is not a file"),
        }
    }

    /// Applies [`SimDir::fail_next_sync`] if it matches one of the files that `is_synced` selects by
    /// inode, and returns whether it did.
    pub(super) fn fail_writeback(&mut self, is_synced: impl Fn(usize) -> bool) -> bool {
        let Some(text) = &self.failing_sync else { return false };
        let failing = self.live.iter().find_map(|(path, node)| match *node {
            Node::File(inode) if is_synced(inode) && self.inodes[inode].unsynced => {
                path.contains(text).then_some(inode)
            }
            _ => None,
        });
        let Some(inode) = failing else { return false };
        self.inodes[inode].mark_clean();
        self.failing_sync = None;
        true
    }
}

impl Inode {
    pub(super) fn is_readable(&self, range: &Range<usize>) -> bool {
        self.unreadable.iter().all(|bad| bad.start.max(range.start) >= bad.end.min(range.end))
    }

    /// A write or truncation dirties the pages in `range` and remaps its bad sectors.
    pub(super) fn note_written(&mut self, range: Range<usize>) {
        let blocks = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
        self.unwritten.retain(|block| !blocks.contains(block));
        let rest = self.unreadable.iter().flat_map(|bad| {
            [bad.start..bad.end.min(range.start), bad.start.max(range.end)..bad.end]
        });
        self.unreadable = rest.filter(|bad| !bad.is_empty()).collect();
    }

    /// Writes the dirty pages and the length to the disk.
    pub(super) fn write_back(&mut self) {
        if !std::mem::take(&mut self.unsynced) {
            return;
        }
        if self.unwritten.is_empty() {
            return self.durable.clone_from(&self.live);
        }
        let len = self.live.len();
        self.durable.resize(len, 0);
        for block in (0..len.div_ceil(BLOCK_BYTES)).filter(|b| !self.unwritten.contains(b)) {
            let range = block_range(block, len);
            self.durable[range.clone()].copy_from_slice(&self.live[range]);
        }
    }

    fn mark_clean(&mut self) {
        let len = self.live.len();
        let is_dirty = |block: &usize| {
            let range = block_range(*block, len);
            self.durable.get(range.clone()) != self.live.get(range)
        };
        self.unwritten.extend((0..len.div_ceil(BLOCK_BYTES)).filter(is_dirty));
    }

    /// Replaces the clean pages within the first `len` bytes by what is on the disk.
    pub(super) fn evict(&mut self, len: usize) {
        self.unwritten.retain(|block| {
            let range = block_range(*block, self.live.len());
            if range.end > len {
                return true;
            }
            for position in range {
                self.live[position] = self.durable.get(position).copied().unwrap_or(0);
            }
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use super::*;
    use crate::fs::dir::{Dir, Open, read_all, replace};

    fn write(dir: &SimDir, position: u64, bytes: &[u8]) -> std::io::Result<()> {
        let file = dir.open("a", Open::Existing)?;
        file.write_at(position, &mut [IoSlice::new(bytes)])?;
        file.sync_data()
    }

    #[test]
    fn a_failed_sync_leaves_readable_pages_that_only_a_rewrite_saves() {
        let releases: [fn(&SimDir); 3] = [
            SimDir::evict,
            |dir| dir.crash(1),
            |dir| {
                dir.open("a", Open::Existing).unwrap().release_cache(1536);
            },
        ];
        for release in releases {
            let dir = SimDir::new();
            replace(&dir, "a", &[1; 512]).unwrap();
            dir.fail_next_sync("a");
            write(&dir, 512, &[2; 1024]).unwrap_err();
            dir.kill();
            write(&dir, 1024, &[2; 512]).unwrap();
            dir.sync_all().unwrap();
            assert_eq!(read_all(&dir, "a").unwrap(), [[1; 512], [2; 512], [2; 512]].concat());
            release(&dir);
            assert_eq!(read_all(&dir, "a").unwrap(), [[1; 512], [0; 512], [2; 512]].concat());
        }
    }

    #[test]
    fn bad_sectors_outlast_a_crash_until_they_are_overwritten() {
        let dir = SimDir::new();
        replace(&dir, "a", &[1; 100]).unwrap();
        dir.fail_reads("a", 40..usize::MAX);
        dir.crash(1);
        assert_eq!(dir.open("a", Open::Existing).unwrap().read_at(0, &mut [0; 40]).unwrap(), 40);
        write(&dir, 41, &[2; 100]).unwrap();
        read_all(&dir, "a").unwrap_err();
        write(&dir, 40, &[2]).unwrap();
        read_all(&dir, "a").unwrap();
    }

    #[test]
    fn a_restore_is_durable_and_affects_only_its_path() {
        let dir = SimDir::new();
        dir.create_dir("d").unwrap();
        replace(&dir, "d/old", b"1").unwrap();
        let backup = dir.backup();
        for path in ["d/old", "d/new", "d2"] {
            replace(&dir, path, b"2").unwrap();
        }
        dir.restore(&backup, "d");
        dir.crash(1);
        let files: [(&str, &[u8]); 2] = [("d/old", b"1"), ("d2", b"2")];
        assert_eq!(dir.backup().files().collect::<Vec<_>>(), files);
    }
}

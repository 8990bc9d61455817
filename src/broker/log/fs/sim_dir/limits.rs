//! The limits of a simulated volume: its size, its inodes and a disk quota.

use std::io;

use super::{Node, SimDir, State};

impl SimDir {
    /// Bounds the volume: writes beyond it fail as on a full disk. `None` lifts the bound.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.lock().capacity_bytes = bytes;
    }

    /// Limits the number of files and directories.
    #[cfg(test)]
    pub(crate) fn set_inodes(&self, inodes: Option<u64>) {
        self.0.lock().capacity_inodes = inodes;
    }

    /// Like [`Self::set_capacity`], but the volume still reports free space.
    #[cfg(test)]
    pub(crate) fn set_quota(&self, bytes: Option<u64>) {
        self.0.lock().quota_bytes = bytes;
    }

    /// Makes the volume report no size, like ramfs.
    pub fn hide_size(&self) {
        self.0.lock().hides_size = true;
    }

    #[cfg(test)]
    pub(crate) fn ignore_sync_all(&self) {
        self.0.lock().ignores_sync_all = true;
    }

    #[cfg(test)]
    pub(crate) fn defer_freeing(&self) {
        self.0.lock().defers_freeing = true;
    }
}

impl State {
    pub(super) fn total_bytes(&self) -> io::Result<u64> {
        if self.hides_size {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(self.capacity_bytes.unwrap_or(1 << 40))
    }

    pub(super) fn used_bytes(&self) -> u64 {
        let durable = self.defers_freeing.then_some(&self.durable).into_iter().flatten();
        let removed = durable.filter(|(path, _)| !self.live.contains_key(*path));
        let files = self.live.iter().chain(removed).filter_map(|(_, node)| match node {
            Node::File(inode) => Some(&self.inodes[*inode]),
            Node::Dir => None,
        });
        files.map(|inode| inode.allocated_bytes.max(inode.live.len() as u64)).sum()
    }

    pub(super) fn writable_bytes(&self) -> u64 {
        let limit = self.capacity_bytes.into_iter().chain(self.quota_bytes).min();
        limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.used_bytes()))
    }

    pub(super) fn take_inode(&self) -> io::Result<()> {
        let is_full = self.capacity_inodes.is_some_and(|max| self.live.len() as u64 >= max);
        if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

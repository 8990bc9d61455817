//! Reads that bypass the page cache, so they test the disk and evict nothing.

use std::{io, sync::Arc};

use super::{
    dir::{BLOCK_BYTES, Dir, File},
    read_only::{ReadAt, ReadOnly},
};

const READ_MAX_BYTES: usize = 1 << 20;

/// A file that is opened for direct I/O, if its file system supports that, and read at any position.
#[derive(Debug)]
pub(in crate::log) struct Uncached(Arc<dyn File>);

impl Uncached {
    pub(in crate::log) fn open(dir: &dyn Dir, path: &str) -> io::Result<ReadOnly<Self>> {
        dir.open_direct(path).map(|file| ReadOnly(Arc::new(Self(file))))
    }
}

impl ReadAt for Uncached {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut memory = vec![0; buffer.len().min(READ_MAX_BYTES) + 3 * BLOCK_BYTES];
        let aligned = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        let skipped = (position % BLOCK_BYTES as u64) as usize;
        let mut total = 0;
        for part in buffer.chunks_mut(READ_MAX_BYTES) {
            let length = (skipped + part.len()).next_multiple_of(BLOCK_BYTES);
            let blocks = &mut memory[aligned..aligned + length];
            let read = read_blocks(&*self.0, position + total as u64 - skipped as u64, blocks)?;
            let read = read.saturating_sub(skipped).min(part.len());
            part[..read].copy_from_slice(&blocks[skipped..skipped + read]);
            total += read;
            if read < part.len() {
                break;
            }
        }
        Ok(total)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.0.len_bytes()
    }
}

/// Reads with one system call. `File::read_at` would continue after the short read at the end of the
/// file, from a position that direct I/O rejects.
fn read_blocks(file: &dyn File, position: u64, blocks: &mut [u8]) -> io::Result<usize> {
    let Some(descriptor) = file.descriptor() else { return file.read_at(position, blocks) };
    Ok(rustix::io::retry_on_intr(|| rustix::io::pread(descriptor, &mut *blocks, position))?)
}

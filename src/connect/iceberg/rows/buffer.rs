//! The cells that wait for a row group, in blocks that a task reuses.
//!
//! A task moves between threads, and the system's allocator keeps freed memory for the thread that
//! allocated it. Without reuse, a worker would hold a task's whole buffer once for each thread.

use std::sync::Arc;

use parking_lot::Mutex;

const BLOCK_BYTES: usize = 8 << 10;

/// A task's unused blocks. It never has more than the task has used at one time.
#[derive(Clone, Default)]
pub(crate) struct Pool(Arc<Mutex<Vec<Vec<u8>>>>);

impl Pool {
    fn take(&self, row_bytes: usize) -> Vec<u8> {
        let mut free = self.0.lock();
        if row_bytes <= BLOCK_BYTES {
            return free.pop().unwrap_or_else(|| Vec::with_capacity(BLOCK_BYTES));
        }
        // A larger row gets its own block, in place of unused ones.
        let kept = free.len().saturating_sub(row_bytes.div_ceil(BLOCK_BYTES));
        free.truncate(kept);
        Vec::with_capacity(row_bytes)
    }

    pub(crate) fn recycle(&self, Cells { mut blocks, .. }: Cells) {
        blocks.retain(|block| block.capacity() == BLOCK_BYTES);
        blocks.iter_mut().for_each(Vec::clear);
        self.0.lock().extend(blocks);
    }
}

#[derive(Default)]
pub(crate) struct Cells {
    /// Each has whole rows.
    pub(crate) blocks: Vec<Vec<u8>>,
    pub(crate) size: usize,
    pub(crate) memory: usize,
}

impl Cells {
    pub(crate) fn push(&mut self, row: &[u8], pool: &Pool) {
        self.size += row.len();
        match self.blocks.last_mut() {
            Some(block) if block.capacity() - block.len() >= row.len() => {
                block.extend_from_slice(row);
            }
            _ => {
                let mut block = pool.take(row.len());
                block.extend_from_slice(row);
                self.memory += block.capacity();
                self.blocks.push(block);
            }
        }
    }
}

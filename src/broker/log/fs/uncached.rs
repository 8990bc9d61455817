//! Reads that bypass the page cache, so they test the disk and evict nothing.

use std::{io, sync::Arc};

use super::{
    dir::{BLOCK_BYTES, Dir, File},
    read_only::{ReadAt, ReadOnly},
};

const READ_MAX_BYTES: usize = 1 << 20;

/// A file that is opened for direct I/O, if its file system supports that, and read at any position.
#[derive(Debug)]
pub(crate) struct Uncached(Arc<dyn File>);

impl Uncached {
    pub(crate) fn open(dir: &dyn Dir, path: &str) -> io::Result<ReadOnly<Self>> {
        dir.open_direct(path).map(|file| ReadOnly(Arc::new(Self(file))))
    }
}

impl ReadAt for Uncached {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        // Direct I/O needs an aligned address, position and length. Each can cost one more block.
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

fn read_blocks(file: &dyn File, position: u64, blocks: &mut [u8]) -> io::Result<usize> {
    let Some(descriptor) = file.descriptor() else { return file.read_at(position, blocks) };
    fill_aligned(blocks, |rest, skipped| {
        let read = || rustix::io::pread(descriptor, &mut *rest, position + skipped as u64);
        Ok(rustix::io::retry_on_intr(read)?)
    })
}

/// A short read is not always the end of the file (read(2)): the page cache returns the pages before
/// an unreadable one, and only the next read fails. A read that ends within a block is the end, and
/// direct I/O would reject a read from there (open(2)).
fn fill_aligned(
    blocks: &mut [u8],
    mut read: impl FnMut(&mut [u8], usize) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut total = 0;
    while total < blocks.len() && total.is_multiple_of(BLOCK_BYTES) {
        match read(&mut blocks[total..], total)? {
            0 => break,
            count => total += count,
        }
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(results: Vec<io::Result<usize>>) -> io::Result<usize> {
        let mut results = results.into_iter();
        fill_aligned(&mut vec![0; 3 * BLOCK_BYTES], |_, _| results.next().unwrap())
    }

    #[test]
    fn only_an_empty_or_unaligned_read_is_the_end_of_the_file() {
        assert_eq!(fill(vec![Ok(BLOCK_BYTES), Ok(2 * BLOCK_BYTES)]).unwrap(), 3 * BLOCK_BYTES);
        assert_eq!(fill(vec![Ok(BLOCK_BYTES), Ok(0)]).unwrap(), BLOCK_BYTES);
        assert_eq!(fill(vec![Ok(BLOCK_BYTES + 1)]).unwrap(), BLOCK_BYTES + 1);
        assert!(fill(vec![Ok(BLOCK_BYTES), Err(rustix::io::Errno::IO.into())]).is_err());
    }
}

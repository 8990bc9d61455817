//! Reuses the large buffers of exports.
//!
//! jemalloc returns a buffer of 8 MiB or more to the kernel when it is freed, so each export would
//! fault in every page again. That costs more than reading and verifying the records.

use bytes::Bytes;
use parking_lot::Mutex;

const LARGE_BYTES: usize = 8 << 20;

/// Has at most as many buffers as were in use at one time.
#[derive(Debug, Default)]
pub struct SpareBuffers(Mutex<Spare>);

#[derive(Debug, Default)]
struct Spare {
    buffers: Vec<Vec<u8>>,
    /// How many of the first buffers were not taken since the last trim.
    unused: usize,
}

impl SpareBuffers {
    /// A buffer of `len` bytes with any contents. A new one can later grow to `max_len`.
    pub(crate) fn take(&self, len: usize, max_len: usize) -> Vec<u8> {
        if len < LARGE_BYTES {
            return vec![0; len];
        }
        let mut spare = self.0.lock();
        let reused = spare.buffers.pop();
        // The buffers form a stack, so its lowest height shows how many were not needed.
        spare.unused = spare.unused.min(spare.buffers.len());
        // Allocating or freeing a large buffer is slow, so it happens outside the lock.
        drop(spare);
        let reused = reused.filter(|buffer| buffer.capacity() >= len);
        let mut buffer = reused.unwrap_or_else(|| vec![0; len.max(max_len)]);
        buffer.resize(len, 0);
        buffer
    }

    /// Keeps the buffer of `bytes`, unless that is small or still shared.
    pub fn put(&self, bytes: Bytes) {
        if let Some(unique) = bytes.try_into_mut().ok().filter(|it| it.len() >= LARGE_BYTES) {
            self.0.lock().buffers.push(unique.into());
        }
    }

    /// Frees the buffers that were not used since the previous call.
    pub fn trim(&self) {
        let mut spare = self.0.lock();
        let unused = spare.unused;
        spare.buffers.drain(..unused);
        spare.unused = spare.buffers.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_unless_it_is_shared_or_has_been_idle() {
        let spare = SpareBuffers::default();
        let fill = |len| {
            let mut buffer = spare.take(len, LARGE_BYTES + 1);
            let was_reused = std::mem::replace(&mut buffer[0], 1) == 1;
            assert_eq!(buffer.len(), len);
            (Bytes::from(buffer), was_reused)
        };
        spare.put(fill(LARGE_BYTES).0);
        spare.trim();
        let (shared, was_reused) = fill(LARGE_BYTES + 1);
        assert!(was_reused);
        spare.put(shared.clone());
        assert!(!fill(LARGE_BYTES).1);
        spare.put(shared);
        spare.trim();
        spare.trim();
        assert!(!fill(LARGE_BYTES).1);
    }
}

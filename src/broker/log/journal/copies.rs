//! Copies of small appends, kept until their commit so that it need not read them back.
//!
//! Invariant: a copy equals its segment from `position` on. A truncation drops it (`Durable`).

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// For more bytes, one read of the page cache is cheaper than copying them twice.
const LOG_MAX_BYTES: usize = 8 << 10;
const DIRECTORY_MAX_BYTES: usize = 8 << 20;

/// The size of all copies in a log directory.
pub(super) type CopiedBytes = Arc<AtomicUsize>;

/// What a log has appended since its last commit started.
#[derive(Debug)]
pub(in crate::log) struct AppendCopy {
    segment: u64,
    position: u32,
    bytes: Vec<u8>,
    directory_bytes: CopiedBytes,
}

impl AppendCopy {
    pub(super) fn new(segment: u64, position: u32, directory_bytes: &CopiedBytes) -> Self {
        Self { segment, position, bytes: Vec::new(), directory_bytes: Arc::clone(directory_bytes) }
    }

    /// Adds an append. Returns false if it does not continue the copy or exceeds a limit.
    pub(in crate::log) fn extend(
        &mut self,
        segment: u64,
        written: Range<u32>,
        parts: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> bool {
        let fits = segment == self.segment
            && self.position as usize + self.bytes.len() == written.start as usize
            && self.bytes.len() + written.len() <= LOG_MAX_BYTES
            && self.directory_bytes.load(Relaxed) < DIRECTORY_MAX_BYTES;
        if fits {
            self.directory_bytes.fetch_add(written.len(), Relaxed);
            self.bytes.reserve_exact(written.len());
            parts.for_each(|part| self.bytes.extend_from_slice(part.as_ref()));
        }
        fits
    }

    /// The bytes of `segment` in `range`, if the copy has all of them.
    pub(super) fn get(&self, segment: u64, range: &Range<u32>) -> Option<&[u8]> {
        let skipped = range.start.checked_sub(self.position)? as usize;
        self.bytes.get(skipped..skipped + range.len()).filter(|_| segment == self.segment)
    }
}

impl Drop for AppendCopy {
    fn drop(&mut self) {
        self.directory_bytes.fetch_sub(self.bytes.len(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::iter::once;

    use super::*;

    #[test]
    fn a_copy_serves_only_contiguous_bytes_of_its_segment() {
        let mut copy = AppendCopy::new(1, 10, &CopiedBytes::default());
        assert!(copy.extend(1, 10..13, [&b"a"[..], b"bc"].into_iter()));
        assert!(!copy.extend(1, 14..15, once(&b"x"[..])));
        assert!(!copy.extend(2, 13..14, once(&b"x"[..])));
        assert_eq!(copy.get(1, &(11..13)), Some(&b"bc"[..]));
        for (segment, range) in [(1, 9..13), (1, 10..14), (2, 10..13)] {
            assert_eq!(copy.get(segment, &range), None);
        }
    }

    #[test]
    fn copies_stay_within_their_limits() {
        let (total, data) = (CopiedBytes::default(), vec![0; LOG_MAX_BYTES]);
        let full = || {
            let mut copy = AppendCopy::new(1, 0, &total);
            copy.extend(1, 0..LOG_MAX_BYTES as u32, once(&data[..])).then_some(copy)
        };
        let end = LOG_MAX_BYTES as u32;
        assert!(!full().unwrap().extend(1, end..end + 1, once(&b"x"[..])));
        let copies: Vec<_> = std::iter::from_fn(full).take(1 << 20).collect();
        assert_eq!(copies.len() * LOG_MAX_BYTES, DIRECTORY_MAX_BYTES);
        drop(copies);
        assert_eq!(total.load(Relaxed), 0);
    }
}

//! Frames of a stream: a `u32` length (big-endian) and that many bytes.

use bytes::{Buf as _, Bytes, BytesMut};

use super::error::StreamError;

const LENGTH_BYTES: usize = 4;
/// Parts up to this size are copied. quinn scans its list of unacknowledged chunks for each chunk
/// that it puts in a packet, so many small chunks take quadratic time.
const COPY_MAX_BYTES: usize = 4 << 10;
/// If the chunks of a write are smaller than this on average, copying them into one costs less than
/// scanning them for every packet until they are acknowledged.
const MEAN_CHUNK_MIN_BYTES: usize = 16 << 10;
/// The size of the blocks that small parts are copied into.
const BLOCK_BYTES: usize = 32 << 10;
/// The most that a frame's length reserves before its bytes arrive. It fits a batch of Kafka's
/// default maximum size.
const RESERVE_MAX_BYTES: usize = 2 << 20;

/// The length prefix of a frame.
pub(super) fn length_prefix(bytes: usize) -> Result<[u8; LENGTH_BYTES], StreamError> {
    let length = u32::try_from(bytes).map_err(|_| StreamError::TooLarge(u32::MAX as usize))?;
    Ok(length.to_be_bytes())
}

/// Frames that are written together. Small parts are merged, and large ones are not copied.
#[derive(Debug, Default)]
pub struct FrameBatch {
    chunks: Vec<Bytes>,
    /// The bytes that follow `chunks`. Its spare capacity serves later batches.
    block: BytesMut,
    len_bytes: usize,
}

impl FrameBatch {
    /// Adds a frame that consists of `head` and `body`.
    pub fn push(&mut self, head: &[u8], body: &[Bytes]) -> Result<(), StreamError> {
        let bytes = head.len() + body.iter().map(Bytes::len).sum::<usize>();
        self.copy(&length_prefix(bytes)?);
        self.copy(head);
        for part in body {
            if part.len() <= COPY_MAX_BYTES {
                self.copy(part);
            } else {
                self.seal();
                self.chunks.push(part.clone());
            }
        }
        self.len_bytes += LENGTH_BYTES + bytes;
        Ok(())
    }

    pub const fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// All bytes in order. No chunk is empty.
    pub fn chunks(&mut self) -> &mut [Bytes] {
        self.seal();
        if self.chunks.len() > 2 && self.len_bytes < self.chunks.len() * MEAN_CHUNK_MIN_BYTES {
            self.chunks = vec![self.chunks.concat().into()];
        }
        &mut self.chunks
    }

    pub fn clear(&mut self) {
        self.chunks.clear();
        self.block.clear();
        self.len_bytes = 0;
    }

    fn copy(&mut self, bytes: &[u8]) {
        if self.block.capacity() - self.block.len() < bytes.len() {
            self.seal();
            self.block.reserve(BLOCK_BYTES);
        }
        self.block.extend_from_slice(bytes);
    }

    fn seal(&mut self) {
        if !self.block.is_empty() {
            self.chunks.push(self.block.split().freeze());
        }
    }
}

/// Reassembles frames from the chunks that quinn delivers, one per packet.
#[derive(Debug, Default)]
pub(super) struct FrameDecoder {
    prefix: [u8; LENGTH_BYTES],
    prefix_bytes: usize,
    /// The start of a frame that spans chunks.
    partial: Vec<u8>,
}

impl FrameDecoder {
    /// Consumes `chunk` up to the end of the next frame. A frame within one chunk is a slice of it.
    /// Any other is copied once, into a buffer of its size.
    pub(super) fn decode(
        &mut self,
        chunk: &mut Bytes,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, StreamError> {
        let taken = chunk.len().min(LENGTH_BYTES - self.prefix_bytes);
        chunk.copy_to_slice(&mut self.prefix[self.prefix_bytes..][..taken]);
        self.prefix_bytes += taken;
        if self.prefix_bytes < LENGTH_BYTES {
            return Ok(None);
        }
        let bytes = usize::try_from(u32::from_be_bytes(self.prefix)).unwrap_or(usize::MAX);
        if bytes > max_bytes {
            return Err(StreamError::TooLarge(max_bytes));
        }
        if self.partial.is_empty() && chunk.len() >= bytes {
            self.prefix_bytes = 0;
            return Ok(Some(chunk.split_to(bytes)));
        }
        let missing = bytes - self.partial.len();
        let taken = chunk.len().min(missing);
        if self.partial.capacity() - self.partial.len() < taken {
            self.partial.reserve_exact(missing.min(RESERVE_MAX_BYTES.max(self.partial.len())));
        }
        self.partial.extend_from_slice(&chunk[..taken]);
        chunk.advance(taken);
        if taken < missing {
            return Ok(None);
        }
        self.prefix_bytes = 0;
        Ok(Some(std::mem::take(&mut self.partial).into()))
    }

    /// Whether a frame has started and is incomplete.
    pub(super) const fn is_within_frame(&self) -> bool {
        self.prefix_bytes > 0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn frames_survive_any_division_into_packets(
            sizes in prop::collection::vec(prop_oneof![0..8usize, 0..3 * COPY_MAX_BYTES], 0..20),
            packet_bytes in prop_oneof![3..9usize, 9..9000usize],
        ) {
            let frames: Vec<Bytes> =
                sizes.iter().zip(0u8..).map(|(size, fill)| vec![fill; *size].into()).collect();
            let mut batch = FrameBatch::default();
            for frame in &frames {
                let head = frame.len().min(2);
                batch.push(&frame[..head], &[frame.slice(head..)]).unwrap();
            }
            let stream = batch.chunks().concat();
            prop_assert_eq!(stream.len(), batch.len_bytes());
            let (mut decoder, mut decoded) = (FrameDecoder::default(), Vec::new());
            for mut packet in stream.chunks(packet_bytes).map(Bytes::copy_from_slice) {
                while !packet.is_empty() {
                    decoded.extend(decoder.decode(&mut packet, usize::MAX).unwrap());
                }
            }
            prop_assert!(!decoder.is_within_frame());
            prop_assert_eq!(decoded, frames);
        }
    }

    #[test]
    fn small_parts_are_merged_and_large_ones_are_not_copied() {
        let (small, large) = (Bytes::from(vec![1; 100]), Bytes::from(vec![2; 1 << 20]));
        let mut batch = FrameBatch::default();
        for _ in 0..1000 {
            batch.push(b"head", std::slice::from_ref(&small)).unwrap();
        }
        batch.push(b"head", std::slice::from_ref(&large)).unwrap();
        assert_eq!(batch.chunks().len(), 5);
        assert_eq!(batch.chunks()[4].as_ptr(), large.as_ptr());
    }

    #[test]
    fn a_write_of_many_medium_parts_is_one_chunk() {
        let chunks = |part_bytes| {
            let mut batch = FrameBatch::default();
            for _ in 0..8 {
                batch.push(b"head", &[vec![1; part_bytes].into()]).unwrap();
            }
            batch.chunks().len()
        };
        assert_eq!([10 << 10, 64 << 10].map(chunks), [1, 16]);
    }

    #[test]
    fn a_frame_is_a_slice_of_its_packet_or_is_allocated_once() {
        let mut decoder = FrameDecoder::default();
        let packet = Bytes::from_static(b"\0\0\0\x02ab\0\x10\0\0c");
        let mut rest = packet.clone();
        let small = decoder.decode(&mut rest, 1 << 20).unwrap().unwrap();
        assert_eq!(small.as_ptr(), packet[LENGTH_BYTES..].as_ptr());
        assert_eq!(decoder.decode(&mut rest, 1 << 20), Ok(None));
        let buffer = decoder.partial.as_ptr();
        let large = std::iter::repeat_n(Bytes::from(vec![0; 1452]), 1000)
            .find_map(|mut packet| decoder.decode(&mut packet, 1 << 20).unwrap())
            .unwrap();
        assert_eq!((large.len(), large.as_ptr()), (1 << 20, buffer));
    }

    #[test]
    fn a_length_reserves_a_bounded_amount() {
        let huge = Bytes::from_static(b"\x7f\0\0\0a");
        let mut decoder = FrameDecoder::default();
        assert_eq!(decoder.decode(&mut huge.clone(), usize::MAX), Ok(None));
        assert_eq!(decoder.partial.capacity(), RESERVE_MAX_BYTES);
        let rejected = FrameDecoder::default().decode(&mut { huge }, 100);
        assert_eq!(rejected, Err(StreamError::TooLarge(100)));
    }
}

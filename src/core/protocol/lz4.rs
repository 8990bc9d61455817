//! Decompresses LZ4 batches for validation, without allocating or copying the output.
//!
//! Each thread keeps one decoder with 128 KiB of buffers. Other frames get a decoder of their own.

use std::{
    cell::Cell,
    io::{self, BufRead, Cursor, Read},
};

use bytes::Bytes;
use lz4_flex::frame::FrameDecoder;

use super::compression::too_large;

/// The position of a frame's block descriptor, and its value for blocks of 64 KiB. Kafka's Java
/// client and librdkafka write those.
const SMALL_BLOCKS: (usize, u8) = (5, 0x40);

type Decoder = FrameDecoder<Cursor<Bytes>>;

thread_local! {
    /// A decoder for small blocks that has reached the end of its frame.
    static SPARE: Cell<Option<Decoder>> = const { Cell::new(None) };
}

/// The output of one frame. It fails once that exceeds a limit.
pub(super) struct Blocks {
    decoder: Decoder,
    has_small_blocks: bool,
    left_bytes: usize,
    limit: usize,
}

impl Blocks {
    /// `frame` must have passed `check_framing`.
    pub(super) fn new(frame: Bytes, limit: usize) -> Self {
        let has_small_blocks = frame.get(SMALL_BLOCKS.0) == Some(&SMALL_BLOCKS.1);
        let spare = has_small_blocks.then(|| SPARE.take()).flatten();
        let mut decoder = spare.unwrap_or_else(|| Decoder::new(Cursor::default()));
        *decoder.get_mut() = Cursor::new(frame);
        Self { decoder, has_small_blocks, left_bytes: limit, limit }
    }

    /// Keeps the buffers for the next frame. Call it only after the output has ended without error.
    pub(super) fn recycle(mut self) {
        let input = std::mem::take(self.decoder.get_mut());
        // The output also ends at an empty block, which leaves the decoder within its frame.
        if self.has_small_blocks && input.position() == input.get_ref().len() as u64 {
            SPARE.set(Some(self.decoder));
        }
    }
}

impl BufRead for Blocks {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let block = self.decoder.fill_buf()?;
        if block.len() > self.left_bytes { Err(too_large(self.limit)) } else { Ok(block) }
    }

    fn consume(&mut self, bytes: usize) {
        self.left_bytes = self.left_bytes.saturating_sub(bytes);
        self.decoder.consume(bytes);
    }
}

impl Read for Blocks {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(out)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

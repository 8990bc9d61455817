//! A chunk: an immutable object with the batches of one offset range, exactly as in the log.
//!
//! The batches are followed by a [`Footer`], and that by its length as a `u32`, so that an object
//! can be read without its manifest. The footer divides the batches into blocks. A block's checksum
//! also covers the offsets and leader epochs, which a batch's own CRC does not.

use std::ops::Range;

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset, TopicPartition},
    protocol::batch::Header,
};
use ottla_log::{AbortedTxn, EpochStart};

use super::{
    cipher::{Key, NONCE_BYTES},
    codec::{self, Field, FormatError, Trailing, fields, require},
    keys::ObjectId,
};

const MAGIC: [u8; 4] = *b"OTCF";
/// A block ends with the batch that reaches this size.
const BLOCK_BYTES: u32 = 256 << 10;
pub(super) const FOOTER_BYTES_MAX: u32 = 256 << 20;

/// A manifest's entry for a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chunk {
    pub object: ObjectId,
    /// The revision of the manifest that first listed it.
    pub(crate) revision: u64,
    /// Compaction may have removed the first records, and the first batch may start earlier.
    pub start_offset: Offset,
    /// Below the footer's if the log was truncated. Batches from here on must not be served.
    pub end_offset: Offset,
    /// The size of the batches, which is also the footer's position.
    pub bytes: u64,
    pub(crate) footer_bytes: u32,
    pub(crate) footer_crc: u32,
    /// -1 if no batch has a timestamp. Only an upper bound if the log was truncated.
    pub(crate) max_timestamp_ms: i64,
    /// The time from which `retention.ms` counts.
    pub newest_ms: i64,
    pub(crate) uploaded_ms: i64,
    /// Whether `end_offset` was lowered, and a branch may need the rest. It is then never deleted.
    pub(crate) is_shortened: bool,
}

fields!(Chunk {
    object,
    revision,
    start_offset,
    end_offset,
    bytes,
    footer_bytes,
    footer_crc,
    max_timestamp_ms,
    newest_ms,
    uploaded_ms,
    is_shortened,
});

impl Chunk {
    pub fn offsets(&self) -> Range<Offset> {
        self.start_offset..self.end_offset
    }

    pub(crate) fn footer_range(&self) -> Range<u64> {
        self.bytes..self.bytes + u64::from(self.footer_bytes)
    }

    /// The size of the whole object, which ends with the footer's length.
    pub fn object_bytes(&self) -> u64 {
        self.footer_range().end + size_of::<u32>() as u64
    }

    /// The entry and the verified footer of an object of `size` bytes that no manifest lists.
    pub(super) fn describe(
        object: ObjectId,
        size: u64,
        bytes: &[u8],
        now_ms: i64,
    ) -> Result<(Self, Footer), FormatError> {
        let chunk = Self::of(object, &codec::open(MAGIC, bytes, Field::take)?, bytes, now_ms);
        check_entries(&[chunk])?;
        require(chunk.object_bytes() == size, "size")?;
        Ok((chunk, chunk.decode_footer(bytes)?))
    }

    /// A new entry for the object with this footer, which is `encoded`.
    fn of(object: ObjectId, footer: &Footer, encoded: &[u8], now_ms: i64) -> Self {
        let blocks = footer.blocks.iter();
        let max_timestamp_ms = blocks.clone().map(|it| it.max_timestamp_ms).max().unwrap_or(-1);
        let stamped_ms = if max_timestamp_ms < 0 { now_ms } else { max_timestamp_ms };
        Self {
            object,
            revision: 0,
            start_offset: footer.start_offset,
            end_offset: footer.end_offset,
            bytes: blocks.map(|block| u64::from(block.bytes)).sum(),
            footer_bytes: encoded.len() as u32,
            footer_crc: codec::stored_checksum(encoded),
            max_timestamp_ms,
            newest_ms: footer.arrived_ms.0.map_or(stamped_ms, |ms| ms.max(max_timestamp_ms)),
            uploaded_ms: now_ms,
            is_shortened: false,
        }
    }

    /// Verifies and decodes the bytes of [`Self::footer_range`].
    pub(crate) fn decode_footer(&self, bytes: &[u8]) -> Result<Footer, FormatError> {
        if codec::stored_checksum(bytes) != self.footer_crc {
            return Err(FormatError::Checksum);
        }
        let footer: Footer = codec::open(MAGIC, bytes, Field::take)?;
        let is_listed =
            footer.start_offset == self.start_offset && footer.end_offset >= self.end_offset;
        require(is_listed, "offset range")?;
        codec::check_ranges(footer.blocks.iter().map(|it| it.start_offset..it.end_offset))?;
        codec::check_epochs(&footer.epochs)?;
        let follow = |end, block: &Block| {
            (block.position == end && block.bytes > 0).then(|| end + u64::from(block.bytes))
        };
        require(footer.blocks.iter().try_fold(0, follow) == Some(self.bytes), "index")?;
        require([0, footer.blocks.len()].contains(&footer.seals.len()), "number of seals")?;
        Ok(footer)
    }
}

/// Consecutive whole batches that can be verified on their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block {
    pub(crate) position: u64,
    pub(crate) bytes: u32,
    pub(crate) crc: u32,
    /// The base offset of its first batch.
    pub start_offset: Offset,
    /// The offset after its last batch.
    pub(crate) end_offset: Offset,
    pub(crate) max_timestamp_ms: i64,
}

fields!(Block { position, bytes, crc, start_offset, end_offset, max_timestamp_ms });

impl Block {
    pub fn range(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.bytes)
    }

    /// The associated data of its encryption, so that it cannot be moved.
    fn identity(&self, id: TopicPartition) -> Vec<u8> {
        let mut out = Vec::new();
        (id, (self.start_offset, self.end_offset)).put(&mut out);
        out
    }

    pub(crate) fn verify(&self, bytes: &[u8]) -> Result<(), FormatError> {
        let is_intact = bytes.len() == self.bytes as usize && codec::checksum(bytes) == self.crc;
        if is_intact { Ok(()) } else { Err(FormatError::Checksum) }
    }
}

/// What a reader or a restore needs besides the batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Footer {
    pub(crate) id: TopicPartition,
    pub(crate) start_offset: Offset,
    pub end_offset: Offset,
    pub blocks: Vec<Block>,
    /// The leader epochs of the batches.
    pub epochs: Vec<EpochStart>,
    /// The aborted transactions that overlap the range, wherever their markers are. Read them
    /// through [`super::Manifest::aborted`], because a truncation can remove a marker.
    pub(crate) aborted: Vec<AbortedTxn>,
    /// The producer state at `end_offset`, in the log's format. Empty in a copy.
    pub producers: Bytes,
    /// The nonce and the tag of each block of an encrypted copy. Empty in any other chunk.
    pub(crate) seals: Vec<Bytes>,
    /// The time by which the records had arrived, from metadata level 7. A rebuilt manifest needs it.
    pub(crate) arrived_ms: Trailing<i64>,
}

fields!(Footer {
    id,
    start_offset,
    end_offset,
    blocks,
    epochs,
    aborted,
    producers,
    seals,
    arrived_ms,
});

impl Footer {
    /// Verifies the checksum of a footer that no manifest describes, and returns its end offset.
    pub(super) fn end_in(bytes: &[u8]) -> Result<Offset, FormatError> {
        codec::open(MAGIC, bytes, Field::take).map(|footer: Self| footer.end_offset)
    }

    /// The index of the first block with a batch that ends after `offset`, or the number of blocks.
    pub fn block_at(&self, offset: Offset) -> usize {
        self.blocks.partition_point(|block| block.end_offset <= offset)
    }

    /// How many blocks from the one at `index` on start below the offset `end`, and within `max_bytes`.
    pub fn blocks_within(&self, index: usize, end: Offset, max_bytes: u64) -> usize {
        let blocks = &self.blocks[index..];
        blocks.partition_point(|it| {
            it.start_offset < end && it.position - blocks[0].position < max_bytes
        })
    }

    /// Decrypts the verified bytes of consecutive blocks.
    pub fn decrypt(&self, key: &Key, blocks: &[Block], bytes: Bytes) -> Result<Bytes, FormatError> {
        let mut batches = Vec::with_capacity(bytes.len());
        for block in blocks {
            let body = bytes.get(batches.len()..batches.len() + block.bytes as usize);
            let opened = self.seals.get(self.block_at(block.start_offset)).zip(body);
            let opened = opened.and_then(|(seal, body)| {
                let (nonce, tag) = seal.split_at_checked(NONCE_BYTES)?;
                key.decrypt(&block.identity(self.id), nonce, [body, tag].concat())
            });
            batches.extend(opened.ok_or(FormatError::Invalid("authentication tag"))?);
        }
        Ok(batches.into())
    }
}

/// Indexes batches as they are read from the log, without copying them.
#[derive(Debug)]
pub struct ChunkBuilder {
    id: TopicPartition,
    start_offset: Offset,
    end_offset: Offset,
    parts: Vec<Bytes>,
    blocks: Vec<Block>,
    epochs: Vec<EpochStart>,
    seals: Vec<Bytes>,
    arrived_ms: Option<i64>,
    is_dense: bool,
}

/// What the log knows about a range besides its batches.
#[derive(Debug, Clone, Default)]
pub struct Trailer {
    /// At or after the end of the last batch.
    pub end_offset: Offset,
    pub aborted: Vec<AbortedTxn>,
    pub producers: Bytes,
}

/// A chunk that is ready to upload.
#[derive(Debug, Clone)]
pub struct Sealed {
    /// Its `revision` is set when a manifest lists it.
    pub chunk: Chunk,
    pub body: Vec<Bytes>,
    /// Whether every offset has a record, so that compaction has removed none.
    pub is_dense: bool,
}

impl ChunkBuilder {
    pub fn new(id: TopicPartition, start_offset: Offset) -> Self {
        let (parts, blocks, epochs, seals) = Default::default();
        Self {
            id,
            start_offset,
            end_offset: start_offset,
            parts,
            blocks,
            epochs,
            seals,
            arrived_ms: None,
            is_dense: true,
        }
    }

    /// The offset after the last batch.
    #[cfg(test)]
    pub(crate) fn end_offset(&self) -> Offset {
        self.end_offset
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.blocks.last().map_or(0, |block| block.range().end)
    }

    /// Adds whole batches that the log has verified. After an error the builder must be dropped.
    pub fn push(&mut self, batches: Bytes) -> Result<(), FormatError> {
        let (mut position, mut summed) = (0, 0);
        while position < batches.len() {
            let header = Header::parse(&batches[position..]).ok();
            let header = header.filter(|it| it.size_bytes() <= batches.len() - position);
            let header = header.ok_or(FormatError::Invalid("batch"))?;
            if self.blocks.last().is_some_and(|block| block.bytes >= BLOCK_BYTES) {
                self.sum(&batches[summed..position]);
                summed = position;
            }
            self.index(&header)?;
            position += header.size_bytes();
        }
        self.sum(&batches[summed..]);
        self.parts.push(batches);
        Ok(())
    }

    fn sum(&mut self, bytes: &[u8]) {
        if let Some(block) = self.blocks.last_mut().filter(|_| !bytes.is_empty()) {
            block.crc = match block.crc {
                0 => codec::checksum(bytes),
                crc => crc32c::crc32c_append(crc, bytes),
            };
        }
    }

    fn index(&mut self, header: &Header) -> Result<(), FormatError> {
        let (base, next) = (header.base_offset, header.next_offset());
        // DeleteRecords can leave the log start offset inside the first batch.
        let follows = base >= self.end_offset || self.blocks.is_empty();
        require(follows && base.0 >= 0 && next > self.end_offset.max(base), "batch offset")?;
        self.is_dense &= base <= self.end_offset && i64::from(header.count) == next.since(base);
        let epoch = header.leader_epoch;
        if epoch > self.epochs.last().map_or(LeaderEpoch::NONE, |last| last.epoch) {
            self.epochs.push(EpochStart { epoch, start_offset: self.end_offset });
        }
        let (bytes, max_timestamp_ms) =
            (header.size_bytes() as u32, header.max_timestamp_ms.max(-1));
        match self.blocks.last_mut().filter(|block| block.bytes < BLOCK_BYTES) {
            Some(block) => {
                block.bytes += bytes;
                block.end_offset = next;
                block.max_timestamp_ms = block.max_timestamp_ms.max(max_timestamp_ms);
            }
            None => self.blocks.push(Block {
                position: self.bytes(),
                bytes,
                crc: 0,
                start_offset: base,
                end_offset: next,
                max_timestamp_ms,
            }),
        }
        self.end_offset = next;
        Ok(())
    }

    /// Makes `retention.ms` count from the records' arrival, if that is after their timestamps.
    pub const fn set_arrival(&mut self, arrived_ms: Option<i64>) {
        self.arrived_ms = arrived_ms;
    }

    /// Encrypts each block, after the last batch. The checksums then cover the ciphertext, so that an
    /// object can be verified without the key.
    pub fn encrypt(&mut self, key: &Key) {
        let mut body = match <[Bytes; 1]>::try_from(std::mem::take(&mut self.parts)) {
            // Without a copy, if the buffer is not shared.
            Ok([only]) => Vec::from(only),
            Err(parts) => parts.concat(),
        };
        for block in &mut self.blocks {
            let bytes = &mut body[block.position as usize..][..block.bytes as usize];
            let (nonce, tag) = key.encrypt(&block.identity(self.id), bytes);
            block.crc = codec::checksum(bytes);
            self.seals.push([nonce, tag].concat().into());
        }
        self.parts.push(body.into());
    }

    /// Adds the footer. A chunk has no batches if compaction has emptied its range.
    pub fn finish(
        self,
        object: ObjectId,
        trailer: Trailer,
        now_ms: i64,
    ) -> Result<Sealed, FormatError> {
        let Trailer { end_offset, aborted, producers } = trailer;
        require(end_offset >= self.end_offset && end_offset > self.start_offset, "offset range")?;
        let is_dense = self.is_dense && end_offset == self.end_offset;
        let Self { id, start_offset, parts: mut body, blocks, epochs, seals, arrived_ms, .. } =
            self;
        let arrived_ms = Trailing(arrived_ms);
        let footer = Footer {
            id,
            start_offset,
            end_offset,
            blocks,
            epochs,
            aborted,
            producers,
            seals,
            arrived_ms,
        };
        let encoded = codec::seal(MAGIC, |out| footer.put(out));
        require(encoded.len() <= FOOTER_BYTES_MAX as usize, "footer size")?;
        let chunk = Chunk::of(object, &footer, &encoded, now_ms);
        body.extend([encoded, Bytes::copy_from_slice(&chunk.footer_bytes.to_be_bytes())]);
        Ok(Sealed { chunk, body, is_dense })
    }
}

/// Checks the entries of a page or a manifest.
pub(super) fn check_entries(chunks: &[Chunk]) -> Result<(), FormatError> {
    codec::check_ranges(chunks.iter().map(Chunk::offsets))?;
    codec::check_sizes(chunks.iter().map(|chunk| chunk.bytes))?;
    require(
        chunks.iter().all(|it| (1..=FOOTER_BYTES_MAX).contains(&it.footer_bytes)),
        "footer size",
    )
}

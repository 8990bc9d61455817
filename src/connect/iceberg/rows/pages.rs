//! Reads a Parquet file in ranges: its footer, and then one page of a column at a time.
//!
//! The library decodes synchronously, and its own asynchronous reader holds whole row groups, whose
//! size another engine chooses. Here, it decodes what has arrived, and reports what it lacks.

use std::{
    fmt,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::{Buf as _, Bytes};
use ottla_connect_api::{Error, Result};
use ottla_core::base::{contain_panic, run_blocking_inline};
use parquet::{
    basic::Compression,
    column::page::{Page, PageReader as _},
    errors::{ParquetError, Result as ParquetResult},
    file::{
        metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader},
        reader::{ChunkReader, Length},
        serialized_reader::SerializedPageReader,
    },
    schema::types::ColumnDescPtr,
};

use crate::catalog::Storage;

/// A file up to this size takes one request.
const SMALL_FILE_BYTES: u64 = 1 << 20;
/// Most footers are shorter.
const TAIL_BYTES: u64 = 64 << 10;
const MAX_FOOTER_BYTES: u64 = 32 << 20;
const MAX_PAGE_BYTES: usize = 128 << 20;
/// A file ends with the length of its footer, and this.
const MAGIC: &[u8] = b"PAR1";
const TRAILER_BYTES: u64 = 8;

pub(super) struct Source {
    storage: Arc<dyn Storage>,
    path: String,
    /// The end of the file, and where that starts.
    tail: (Bytes, u64),
}

impl Source {
    pub(super) async fn open(
        storage: &Arc<dyn Storage>,
        path: &str,
        size: u64,
    ) -> Result<(Self, ParquetMetaData)> {
        let mut file =
            Self { storage: storage.clone(), path: path.into(), tail: (Bytes::new(), size) };
        let start = if size <= SMALL_FILE_BYTES { 0 } else { size - TAIL_BYTES };
        file.tail = (file.read(start..size).await?, start);
        let length = file.tail.0.strip_suffix(MAGIC).and_then(<[u8]>::last_chunk);
        let length = length.map(|it| u64::from(u32::from_le_bytes(*it)));
        let end = size.saturating_sub(TRAILER_BYTES);
        let Some(length) = length.filter(|it| *it <= MAX_FOOTER_BYTES.min(end)) else {
            let limit = MAX_FOOTER_BYTES >> 20;
            return Err(file.failed(format!("it has no Parquet footer of at most {limit} MiB")));
        };
        let footer = file.read(end - length..end).await?;
        let footer = file.decode(|| ParquetMetaDataReader::decode_metadata(&footer))?;
        Ok((file, footer))
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        let (tail, start) = &self.tail;
        if range.end > start + tail.len() as u64 {
            return Err(self.failed("a column extends beyond its end"));
        }
        match range.start.checked_sub(*start) {
            Some(offset) => Ok(tail.slice(offset as usize..(range.end - start) as usize)),
            None => self.storage.read_range(&self.path, range).await,
        }
    }

    /// A damaged file can make the library panic.
    pub(super) fn decode<T>(&self, work: impl FnOnce() -> ParquetResult<T>) -> Result<T> {
        let result = run_blocking_inline(|| contain_panic(work));
        result.map_err(|_| self.failed("the file is damaged"))?.map_err(|error| self.failed(error))
    }

    pub(super) fn failed(&self, why: impl fmt::Display) -> Error {
        Error::fatal(format!("cannot read '{}': {why}", self.path))
    }
}

/// The remaining pages of a column chunk.
pub(super) struct Pages {
    column: ColumnDescPtr,
    compression: Compression,
    /// Starts with the next page.
    buffer: Bytes,
    /// The part of the chunk after `buffer`.
    rest: Range<u64>,
    /// The size that `buffer` must reach for the next page.
    wanted: usize,
}

impl Pages {
    pub(super) fn new(chunk: &ColumnChunkMetaData) -> Self {
        let (start, length) = chunk.byte_range();
        let (column, compression) = (chunk.column_descr_ptr(), chunk.compression());
        Self { column, compression, buffer: Bytes::new(), rest: start..start + length, wanted: 1 }
    }

    pub(super) fn is_done(&self) -> bool {
        self.buffer.is_empty() && self.rest.is_empty()
    }

    pub(super) fn needs_fetch(&self) -> bool {
        self.buffer.len() < self.wanted && !self.rest.is_empty()
    }

    /// Reads what the next page lacks, and `ahead` bytes more.
    pub(super) async fn fetch(&mut self, file: &Source, ahead: usize) -> Result<()> {
        if self.wanted > MAX_PAGE_BYTES {
            return Err(file.failed(too_large()));
        }
        let length = (self.wanted - self.buffer.len() + ahead) as u64;
        let end = self.rest.end.min(self.rest.start + length);
        let more = file.read(self.rest.start..end).await?;
        self.rest.start = end;
        self.buffer = if self.buffer.is_empty() {
            more
        } else {
            [&self.buffer[..], &more[..]].concat().into()
        };
        Ok(())
    }

    /// `None` if it is done, or needs a fetch.
    pub(super) fn next(&mut self) -> ParquetResult<Option<Page>> {
        if self.is_done() || self.needs_fetch() {
            return Ok(None);
        }
        if let Compression::BROTLI(_) | Compression::LZO = self.compression {
            return Err(ParquetError::General(format!(
                "the sink cannot decompress {}; set the table property \
                 write.parquet.compression-codec=zstd, and rewrite all data files with another engine",
                if self.compression == Compression::LZO { "LZO" } else { "Brotli" }
            )));
        }
        // The library would allocate that much.
        if uncompressed_size(&self.buffer).is_some_and(|size| size > MAX_PAGE_BYTES as u64) {
            return Err(ParquetError::General(too_large()));
        }
        // A page reader cannot resume after missing bytes, so each page gets its own.
        let size = self.buffer.len() as u64 + (self.rest.end - self.rest.start);
        let chunk = (ColumnChunkMetaData::builder(self.column.clone()).set_data_page_offset(0))
            .set_compression(self.compression)
            .set_total_compressed_size(size.cast_signed())
            .build()?;
        let window = Arc::new(Window { bytes: self.buffer.clone(), page_end: 0.into() });
        let page = SerializedPageReader::new(window.clone(), &chunk, 0, None)?.get_next_page();
        match (&page, window.page_end.load(Ordering::Relaxed)) {
            (Ok(Some(_)), end) => (self.buffer, self.wanted) = (self.buffer.slice(end..), 1),
            (Ok(None), _) => (self.buffer, self.rest) = Default::default(),
            (Err(_), _) if self.rest.is_empty() => {}
            // The header is incomplete.
            (Err(_), 0) => self.wanted = 2 * self.buffer.len(),
            (Err(_), end) => self.wanted = end,
        }
        if page.is_err() && self.needs_fetch() { Ok(None) } else { page }
    }
}

fn too_large() -> String {
    format!("a page exceeds {} MiB; rewrite the file with smaller pages", MAX_PAGE_BYTES >> 20)
}

/// The second field of a page's header, which the library does not expose. In Thrift's compact
/// protocol, 0x15 precedes each consecutive 32-bit field, which is a zigzag varint.
fn uncompressed_size(header: &[u8]) -> Option<u64> {
    let [0x15, _page_type, 0x15, rest @ ..] = header else { return None };
    let length = rest.iter().take(5).position(|byte| *byte < 0x80)? + 1;
    Some(rest[..length].iter().rev().fold(0, |size, byte| size << 7 | u64::from(byte & 0x7f)) >> 1)
}

/// The bytes that have arrived. It notes where the page that is requested ends.
struct Window {
    bytes: Bytes,
    page_end: AtomicUsize,
}

impl Length for Window {
    fn len(&self) -> u64 {
        self.bytes.len() as u64
    }
}

impl ChunkReader for Window {
    type T = bytes::buf::Reader<Bytes>;

    fn get_read(&self, start: u64) -> ParquetResult<Self::T> {
        Ok(self.bytes.slice(self.bytes.len().min(start as usize)..).reader())
    }

    fn get_bytes(&self, start: u64, length: usize) -> ParquetResult<Bytes> {
        let end = start as usize + length;
        self.page_end.store(end, Ordering::Relaxed);
        if end > self.bytes.len() {
            return Err(ParquetError::EOF("a page is incomplete".into()));
        }
        Ok(self.bytes.slice(start as usize..end))
    }
}

#[cfg(test)]
mod tests {
    use parquet::schema::{parser::parse_message_type, types::SchemaDescriptor};

    use super::*;

    /// Reads a page with one integer, and the checksum of a zero.
    fn read(uncompressed_size: &[u8], value: u8) -> ParquetResult<Option<Page>> {
        read_with(Compression::UNCOMPRESSED, uncompressed_size, value)
    }

    fn read_with(
        compression: Compression,
        uncompressed_size: &[u8],
        value: u8,
    ) -> ParquetResult<Option<Page>> {
        let schema = parse_message_type("message m { required int32 a; }")?;
        let sizes = [&[0x15, 0, 0x15], uncompressed_size, &[0x15, 8]].concat();
        let checksum = [0x15, 0xb8, 0xfc, 0xa6, 0x94, 0x04];
        let encodings = [0x1c, 0x15, 2, 0x15, 0, 0x15, 6, 0x15, 6, 0, 0];
        let mut pages = Pages {
            column: SchemaDescriptor::new(schema.into()).column(0),
            compression,
            buffer: [&sizes[..], &checksum, &encodings, &[value, 0, 0, 0]].concat().into(),
            rest: 0..0,
            wanted: 1,
        };
        pages.next()
    }

    #[test]
    fn a_damaged_page_and_one_that_expands_too_far_are_rejected() {
        assert!(read(&[8], 0).unwrap().is_some());
        assert!(read(&[8], 1).unwrap_err().to_string().contains("CRC"));
        let error = read(&[0x82, 0x80, 0x80, 0x80, 0x01], 0).unwrap_err().to_string();
        assert!(error.contains("exceeds 128 MiB"), "{error}");
    }

    #[test]
    fn a_missing_codec_is_named_with_the_remedy() {
        let brotli = Compression::BROTLI(parquet::basic::BrotliLevel::default());
        for (codec, name) in [(brotli, "Brotli"), (Compression::LZO, "LZO")] {
            let error = read_with(codec, &[8], 0).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains("rewrite all data files"), "{error}");
        }
    }
}

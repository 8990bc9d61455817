//! Avro's object container files: a header, and compressed blocks of encoded records.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
};

use flate2::{Compression, Crc, read::DeflateDecoder, write::DeflateEncoder};
use ottla_connect_api::{Error, Result};
use ottla_data::converter::avro::{write_bytes, write_long};
use ottla_schema::avro::{Blocks, Mismatch, Reader};
use ring::rand::{SecureRandom, SystemRandom};

const MAGIC: &[u8] = b"Obj\x01";
const BLOCK_BYTES: usize = 128 << 10;
/// The most that a block of another writer may have after decompression.
const MAX_BLOCK_BYTES: usize = 64 << 20;

#[derive(Debug, Clone, Copy)]
pub enum Codec {
    Null,
    Deflate,
    Snappy,
    Zstandard,
}

impl Codec {
    pub fn new(name: &str) -> Self {
        let all = [Self::Deflate, Self::Snappy, Self::Zstandard];
        all.into_iter().find(|codec| codec.name() == name).unwrap_or(Self::Null)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Deflate => "deflate",
            Self::Snappy => "snappy",
            Self::Zstandard => "zstandard",
        }
    }

    fn compress(self, block: Vec<u8>) -> io::Result<Vec<u8>> {
        match self {
            Self::Null => Ok(block),
            Self::Deflate => {
                let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
                encoder.write_all(&block)?;
                encoder.finish()
            }
            Self::Snappy => {
                let mut checksum = Crc::new();
                checksum.update(&block);
                let mut compressed = snap::raw::Encoder::new().compress_vec(&block)?;
                compressed.extend(checksum.sum().to_be_bytes());
                Ok(compressed)
            }
            Self::Zstandard => zstd::bulk::compress(&block, zstd::DEFAULT_COMPRESSION_LEVEL),
        }
    }

    /// Returns at most `limit` bytes.
    fn decompress(self, block: &[u8], limit: usize) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        let mut decoder: Box<dyn Read> = match self {
            Self::Null => Box::new(block),
            Self::Deflate => Box::new(DeflateDecoder::new(block)),
            Self::Zstandard => Box::new(zstd::Decoder::new(block)?),
            Self::Snappy => {
                let block = &block[..block.len().saturating_sub(size_of::<u32>())];
                if snap::raw::decompress_len(block)? > limit {
                    return Err(io::ErrorKind::FileTooLarge.into());
                }
                return Ok(snap::raw::Decoder::new().decompress_vec(block)?);
            }
        };
        decoder.by_ref().take(limit as u64 + 1).read_to_end(&mut output)?;
        if output.len() > limit { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(output) }
    }
}

pub struct FileWriter {
    codec: Codec,
    sync_marker: [u8; 16],
    /// The caller encodes a record into it, and then calls [`Self::end_record`].
    pub block: Vec<u8>,
    block_records: i64,
    /// The caller may take these bytes at any time.
    pub output: Vec<u8>,
}

impl FileWriter {
    pub fn new(schema: &str, codec: Codec, metadata: &[(&str, String)]) -> Result<Self> {
        // Random, so that no record can imitate it to a reader that splits the file.
        let mut sync_marker = [0; 16];
        (SystemRandom::new().fill(&mut sync_marker))
            .map_err(|_| Error::retriable("the system's random number generator failed"))?;
        let mut output = MAGIC.to_vec();
        write_long(&mut output, 2 + metadata.len() as i64);
        let others = metadata.iter().flat_map(|(key, value)| [*key, value]);
        for text in ["avro.schema", schema, "avro.codec", codec.name()].into_iter().chain(others) {
            write_bytes(&mut output, text.as_bytes());
        }
        write_long(&mut output, 0);
        output.extend(sync_marker);
        Ok(Self { codec, sync_marker, block: Vec::new(), block_records: 0, output })
    }

    pub fn end_record(&mut self) -> Result<()> {
        self.block_records += 1;
        if self.block.len() >= BLOCK_BYTES { self.write_block() } else { Ok(()) }
    }

    pub fn finish(mut self) -> Result<Vec<u8>> {
        if self.block_records > 0 {
            self.write_block()?;
        }
        Ok(self.output)
    }

    fn write_block(&mut self) -> Result<()> {
        let block = (self.codec.compress(std::mem::take(&mut self.block)))
            .map_err(|error| Error::fatal(format!("cannot compress an Avro block: {error}")))?;
        write_long(&mut self.output, std::mem::take(&mut self.block_records));
        write_bytes(&mut self.output, &block);
        self.output.extend(self.sync_marker);
        Ok(())
    }
}

pub struct FileReader<'a> {
    pub schema: &'a [u8],
    codec: Codec,
    sync_marker: [u8; 16],
    rest: Reader<'a>,
}

impl<'a> FileReader<'a> {
    pub fn new(file: &'a [u8]) -> Result<Self> {
        let file =
            file.strip_prefix(MAGIC).ok_or_else(|| Error::fatal("it is not an Avro file"))?;
        let (mut rest, mut blocks) = (Reader::new(file), Blocks::default());
        let mut metadata = BTreeMap::new();
        while blocks.has_item(&mut rest).map_err(malformed)? {
            metadata.insert(rest.string().map_err(malformed)?, rest.bytes().map_err(malformed)?);
        }
        let name = String::from_utf8_lossy(metadata.get("avro.codec").unwrap_or(&&b"null"[..]));
        let codec = Codec::new(&name);
        if codec.name() != name {
            return Err(Error::fatal("its codec is not deflate, snappy or zstandard"));
        }
        let schema = metadata.get("avro.schema").copied().unwrap_or_default();
        Ok(Self { schema, codec, sync_marker: rest.array().map_err(malformed)?, rest })
    }

    /// Returns the next block with its number of records, which is at most its length.
    pub fn next_block(&mut self) -> Result<Option<(Vec<u8>, usize)>> {
        // Only the end of the file has no first byte.
        let Ok([mut byte]) = self.rest.array() else { return Ok(None) };
        let mut count = vec![byte];
        while byte >= 0x80 && count.len() < 10 {
            [byte] = self.rest.array().map_err(malformed)?;
            count.push(byte);
        }
        let records = Reader::new(&count).long().map_err(malformed)?;
        let block = self.codec.decompress(self.rest.bytes().map_err(malformed)?, MAX_BLOCK_BYTES);
        let block = block.map_err(|error| Error::fatal(format!("a block is invalid: {error}")))?;
        let is_marked = self.rest.array().map_err(malformed)? == self.sync_marker;
        match usize::try_from(records) {
            Ok(records) if is_marked && records <= block.len() => Ok(Some((block, records))),
            _ => Err(Error::fatal("a block has a wrong count or sync marker")),
        }
    }
}

pub fn malformed(mismatch: Mismatch) -> Error {
    Error::fatal(format!("its Avro encoding is invalid: {}", mismatch.problem()))
}

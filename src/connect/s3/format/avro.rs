//! Avro object container files.

use std::io::{self, Write};

use flate2::{Compression, Crc, write::DeflateEncoder};
use ring::rand::{SecureRandom, SystemRandom};

use super::Encoder;
use crate::{
    api::{Data, Error, Result, SchemaRef},
    converter::avro::{self, Options, write_bytes, write_long},
};

const BLOCK_BYTES: usize = 128 << 10;
/// An estimate of a parsed schema's memory for each byte of its text.
const SCHEMA_EXPANSION: usize = 8;

#[derive(Debug, Clone, Copy)]
pub(super) enum Codec {
    Null,
    Deflate,
    Snappy,
    Zstandard,
}

impl Codec {
    pub(super) fn new(name: &str) -> Self {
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
}

pub(super) struct AvroEncoder {
    values: avro::Encoder,
    codec: Codec,
    sync_marker: [u8; 16],
    block: Vec<u8>,
    block_records: i64,
    output: Vec<u8>,
}

impl AvroEncoder {
    pub(super) fn new(schema: Option<&SchemaRef>, codec: Codec, options: Options) -> Result<Self> {
        let values = avro::Encoder::new(schema, options)?;
        // Random, so that no record can imitate it to a reader that splits the file.
        let mut sync_marker = [0; 16];
        (SystemRandom::new().fill(&mut sync_marker))
            .map_err(|_| Error::retriable("the system's random number generator failed"))?;
        let mut output = b"Obj\x01".to_vec();
        write_long(&mut output, 2);
        for text in ["avro.schema", values.schema_json(), "avro.codec", codec.name()] {
            write_bytes(&mut output, text.as_bytes());
        }
        write_long(&mut output, 0);
        output.extend(sync_marker);
        Ok(Self { values, codec, sync_marker, block: Vec::new(), block_records: 0, output })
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

impl Encoder for AvroEncoder {
    fn check(&self, data: &Data) -> Result<()> {
        self.values.write(&mut Vec::new(), &data.value)
    }

    fn append(&mut self, data: &Data) -> Result<()> {
        self.values.write(&mut self.block, &data.value)?;
        self.block_records += 1;
        if self.block.len() >= BLOCK_BYTES { self.write_block() } else { Ok(()) }
    }

    fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    fn memory(&self) -> usize {
        self.values.schema_json().len() * SCHEMA_EXPANSION + self.block.len() + self.output.len()
    }

    fn finish(mut self: Box<Self>) -> Result<Vec<u8>> {
        if self.block_records > 0 {
            self.write_block()?;
        }
        Ok(self.output)
    }
}

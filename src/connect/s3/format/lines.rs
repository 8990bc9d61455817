//! JSON Lines and raw values with a separator, optionally in gzip.

use std::{io::Write, sync::Arc};

use flate2::{Compression, write::GzEncoder};
use ottla_connect_api::{Data, Error, Result, Value};
use ottla_data::converter::json::{self, Style};

use super::Encoder;

/// How much is buffered before it is compressed.
const CHUNK_BYTES: usize = 128 << 10;
const COMPRESSOR_BYTES: usize = 512 << 10;

/// The form of a value, and the separator that follows it.
#[derive(Clone)]
pub(super) enum Line {
    Json(Style, Arc<str>),
    Bytes(Arc<str>),
}

impl Line {
    /// After an error, `out` is unchanged.
    fn write(&self, out: &mut Vec<u8>, data: &Data) -> Result<()> {
        match (self, &data.value) {
            (Self::Json(style, _), _) => json::write_value(out, data, *style)?,
            (_, Value::Bytes(bytes)) => out.extend_from_slice(bytes),
            (_, Value::String(text)) => out.extend_from_slice(text.as_bytes()),
            (_, Value::Null) => {
                return Err(Error::data("ByteArrayFormat cannot hold a null; use another format"));
            }
            _ => return Err(Error::data("ByteArrayFormat needs the ByteArrayConverter")),
        }
        let (Self::Json(_, separator) | Self::Bytes(separator)) = self;
        out.extend_from_slice(separator.as_bytes());
        Ok(())
    }
}

pub(super) struct LineEncoder {
    line: Line,
    gzip: Option<Compression>,
    plain: Vec<u8>,
    /// Created with the first chunk, so that a small file needs little memory.
    compressor: Option<GzEncoder<Vec<u8>>>,
    compressed: Vec<u8>,
}

impl LineEncoder {
    pub(super) const fn new(line: Line, gzip: Option<Compression>) -> Self {
        Self { line, gzip, plain: Vec::new(), compressor: None, compressed: Vec::new() }
    }

    fn compress(&mut self, level: Compression) -> Result<()> {
        let compressor = self.compressor.get_or_insert_with(|| GzEncoder::new(Vec::new(), level));
        compressor.write_all(&std::mem::take(&mut self.plain)).map_err(Error::fatal)?;
        self.compressed.append(compressor.get_mut());
        Ok(())
    }
}

impl Encoder for LineEncoder {
    fn check(&self, data: &Data) -> Result<()> {
        self.line.write(&mut Vec::new(), data)
    }

    fn append(&mut self, data: &Data) -> Result<()> {
        self.line.write(&mut self.plain, data)?;
        match self.gzip {
            Some(level) if self.plain.len() >= CHUNK_BYTES => self.compress(level),
            _ => Ok(()),
        }
    }

    fn output(&mut self) -> &mut Vec<u8> {
        if self.gzip.is_some() { &mut self.compressed } else { &mut self.plain }
    }

    fn memory(&self) -> usize {
        let compressor = if self.compressor.is_some() { COMPRESSOR_BYTES } else { 0 };
        self.plain.len() + compressor + self.compressed.len()
    }

    fn finish(mut self: Box<Self>) -> Result<Vec<u8>> {
        let Some(level) = self.gzip else { return Ok(self.plain) };
        self.compress(level)?;
        if let Some(compressor) = self.compressor {
            self.compressed.extend(compressor.finish().map_err(Error::fatal)?);
        }
        Ok(self.compressed)
    }
}

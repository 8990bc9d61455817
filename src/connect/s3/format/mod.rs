//! File formats: encoders that turn values into the bytes of one object.

mod avro;
mod columns;
mod lines;
mod parquet;
#[cfg(test)]
pub(super) mod tests;

use ::parquet::basic::{Compression, GzipLevel, ZstdLevel};
use ottla_connect_api::{Config, Data, Error, Part, Result, SchemaRef};
use ottla_connect_file::avro_file::Codec;
use ottla_data::converter::{
    avro::Options,
    json::{DecimalFormat, Style},
};

use self::{
    avro::AvroEncoder,
    lines::{Line, LineEncoder},
    parquet::ParquetEncoder,
};
use super::keys::{HEADERS_FORMAT, KEYS_FORMAT};

/// Encodes values of one schema.
pub(super) trait Encoder: Send {
    /// Fails if [`Self::append`] would reject `data`.
    fn check(&self, data: &Data) -> Result<()>;

    /// After [`Error::Data`], the file is unchanged.
    fn append(&mut self, data: &Data) -> Result<()>;

    /// The bytes that are ready. The caller may remove some from the front.
    fn output(&mut self) -> &mut Vec<u8>;

    /// An estimate of the memory in use, including the output.
    fn memory(&self) -> usize;

    /// Returns the remaining output, which completes the file.
    fn finish(self: Box<Self>) -> Result<Vec<u8>>;
}

enum Kind {
    Parquet(Compression),
    Avro(Codec, Options),
    Lines(Line, Option<flate2::Compression>),
}

/// How one part of the records is stored.
pub(super) struct Format {
    part: Part,
    kind: Kind,
    pub(super) extension: String,
}

impl Format {
    pub(super) fn new(config: &Config, part: Part) -> Self {
        let (class, infix) = match part {
            Part::Value => ("format.class", ""),
            Part::Key => (KEYS_FORMAT, ".keys"),
            Part::Header => (HEADERS_FORMAT, ".headers"),
        };
        let lines = |line, extension: &str| {
            let level = u32::try_from(config.number("s3.compression.level"));
            let gzip = (config.choice("s3.compression.type") == "gzip")
                .then(|| level.map(flate2::Compression::new).unwrap_or_default());
            let extension = format!("{extension}{}", if gzip.is_some() { ".gz" } else { "" });
            (Kind::Lines(line, gzip), extension)
        };
        let (kind, extension) = match config.choice(class).rsplit('.').next() {
            Some("ParquetFormat") => {
                let (compression, extension) = match config.choice("parquet.codec") {
                    "snappy" => (Compression::SNAPPY, ".snappy.parquet"),
                    "gzip" => (Compression::GZIP(GzipLevel::default()), ".gz.parquet"),
                    "zstd" => (Compression::ZSTD(ZstdLevel::default()), ".zstd.parquet"),
                    _ => (Compression::UNCOMPRESSED, ".parquet"),
                };
                (Kind::Parquet(compression), extension.to_owned())
            }
            Some("AvroFormat") => {
                let options = Options {
                    connect_metadata: config.flag("connect.meta.data"),
                    enhanced: config.flag("enhanced.avro.schema.support"),
                    replace_null_with_default: false,
                    ..Options::default()
                };
                (Kind::Avro(Codec::new(config.choice("avro.codec")), options), ".avro".to_owned())
            }
            Some("JsonFormat") => {
                let decimals = match config.choice("json.decimal.format") {
                    "NUMERIC" => DecimalFormat::Numeric,
                    _ => DecimalFormat::Base64,
                };
                let style = Style { decimals, replace_null_with_default: false };
                lines(Line::Json(style, "\n".into()), ".json")
            }
            _ => {
                // Not trimmed, because it is usually white space.
                let separator = config.raw().get("format.bytearray.separator");
                let separator = unescape(separator.map_or("\n", String::as_str));
                let line = match part {
                    // A list of headers has no raw form.
                    Part::Header => Line::Json(Style::default(), separator.into()),
                    _ => Line::Bytes(separator.into()),
                };
                lines(line, config.text("format.bytearray.extension"))
            }
        };
        Self { part, kind, extension: format!("{infix}{extension}") }
    }

    /// Whether a file has one schema for all its rows.
    pub(super) const fn has_schema(&self) -> bool {
        !matches!(self.kind, Kind::Lines(..))
    }

    /// Names the part in an encoder's error, unless it is the value.
    pub(super) fn explain(&self, error: Error) -> Error {
        match self.part {
            Part::Value => error,
            Part::Key => error.context(format_args!("cannot store the key with {KEYS_FORMAT}")),
            Part::Header => {
                error.context(format_args!("cannot store the headers with {HEADERS_FORMAT}"))
            }
        }
    }

    pub(super) fn encoder(&self, schema: Option<&SchemaRef>) -> Result<Box<dyn Encoder>> {
        Ok(match &self.kind {
            Kind::Parquet(compression) => {
                let schema = schema.ok_or_else(|| {
                    Error::data("Parquet needs values with a schema; use a converter that has one")
                })?;
                let column = match self.part {
                    Part::Value => schema.fields().is_empty().then_some("value"),
                    Part::Key => Some("key"),
                    Part::Header => Some("headers"),
                };
                Box::new(ParquetEncoder::new(schema, column, *compression)?)
            }
            Kind::Avro(codec, options) => Box::new(AvroEncoder::new(schema, *codec, *options)?),
            Kind::Lines(line, gzip) => Box::new(LineEncoder::new(line.clone(), *gzip)),
        })
    }
}

/// Resolves Java's escapes. An invalid one stays as it is.
fn unescape(mut text: &str) -> String {
    let mut resolved = String::new();
    while let Some((before, after)) = text.split_once('\\') {
        let code = after.get(1..5).and_then(|hex| u32::from_str_radix(hex, 16).ok());
        let (c, length) = match (after.chars().next(), code.and_then(char::from_u32)) {
            (Some('n'), _) => ('\n', 1),
            (Some('r'), _) => ('\r', 1),
            (Some('t'), _) => ('\t', 1),
            (Some('\\'), _) => ('\\', 1),
            (Some('u'), Some(c)) => (c, 5),
            _ => ('\\', 0),
        };
        resolved.extend(before.chars().chain([c]));
        text = &after[length..];
    }
    resolved + text
}

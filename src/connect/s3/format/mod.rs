//! File formats: encoders that turn values into the bytes of one object.

mod avro;
mod columns;
mod lines;
mod parquet;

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

#[cfg(test)]
pub(super) mod tests {
    //! Reads the encoders' output back with independent readers.

    use std::{io::Read, sync::Arc};

    use ::parquet::file::reader::{FileReader, SerializedFileReader};
    use bigdecimal::BigDecimal;
    use bytes::Bytes;
    use ottla_connect_api::{Data, Error, Field, Part, Schema, Type, Value, logical};
    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

    use super::Format;
    use crate::tests::{config, event, format};

    /// Encodes values, and takes the output after each, as uploads of parts do.
    fn encode(keys: &[(&str, &str)], values: &[Data]) -> (String, Bytes) {
        let format = Format::new(&config(keys), Part::Value);
        let (mut encoder, mut file) =
            (format.encoder(values[0].schema.as_ref()).unwrap(), Vec::new());
        for value in values {
            encoder.append(value).unwrap();
            file.append(encoder.output());
        }
        file.extend(encoder.finish().unwrap());
        (format.extension, file.into())
    }

    pub(crate) fn parquet_rows(file: Bytes) -> Vec<String> {
        let reader = SerializedFileReader::new(file).unwrap();
        reader.get_row_iter(None).unwrap().map(|row| row.unwrap().to_string()).collect()
    }

    fn structure<const N: usize>(fields: [(&str, Schema); N]) -> Schema {
        Schema::new(Type::Struct(fields.map(|(name, schema)| Field::new(name, schema)).into()))
    }

    /// A row with every type, and one with nulls and empty collections.
    pub(crate) fn nested_values() -> [Data; 2] {
        let (of, optional) = (Schema::new, |schema: Schema| schema.with_optional(true));
        let decimal =
            |digits| optional(logical::decimal(2).with_parameter(logical::PRECISION, digits));
        let point =
            || structure([("x", of(Type::Int8)), ("in", structure([("y", of(Type::Int16))]))]);
        let list = || of(Type::Array(optional(point()).into()));
        let schema = Arc::new(structure([
            ("flag", of(Type::Boolean).with_default(Value::Boolean(false))),
            ("real", optional(of(Type::Float32))),
            ("raw", optional(of(Type::Bytes))),
            ("day", optional(logical::date())),
            ("time", optional(logical::time())),
            ("at", optional(logical::timestamp())),
            ("small", decimal("4")),
            ("wide", decimal("50")),
            ("huge", decimal("200")),
            ("point", optional(point())),
            ("list", list()),
            ("map", optional(of(Type::Map { key: of(Type::String).into(), value: list().into() }))),
        ]));
        let point = || Value::Struct(vec![Value::Int8(1), Value::Struct(vec![Value::Int16(2)])]);
        let negative = || Value::Bytes(vec![0xfb, 0x2e].into());
        let full = vec![
            Value::Boolean(true),
            Value::Float32(1.5),
            Value::Bytes(vec![7].into()),
            Value::Int32(1),
            Value::Int32(1000),
            Value::Int64(1000),
            negative(),
            negative(),
            negative(),
            point(),
            Value::Array(vec![Value::Null, point()]),
            Value::Map(vec![("k".into(), Value::Array(vec![point()]))]),
        ];
        let mut empty = vec![Value::Null; full.len()];
        empty[0] = Value::Boolean(false);
        empty[10] = Value::Array(Vec::new());
        [full, empty].map(|values| Data::new(schema.clone(), Value::Struct(values)))
    }

    #[test]
    fn parquet_holds_nested_and_logical_types_with_every_codec() {
        let expected = [
            "{flag: true, real: 1.5, raw: [7], day: 1970-01-02, time: 00:00:01.000, \
         at: 1970-01-01 00:00:01.000 +00:00, small: -12.34, wide: -12.34, huge: \"-12.34\", \
         point: {x: 1, in: {y: 2}}, list: [null, {x: 1, in: {y: 2}}], \
         map: {\"k\" -> [{x: 1, in: {y: 2}}]}}",
            "{flag: false, real: null, raw: null, day: null, time: null, at: null, small: null, \
         wide: null, huge: null, point: null, list: [], map: null}",
        ];
        for (codec, prefix) in
            [("none", ""), ("snappy", ".snappy"), ("gzip", ".gz"), ("zstd", ".zstd")]
        {
            let keys = [("format.class", &*format("parquet.Parquet")), ("parquet.codec", codec)];
            let (extension, file) = encode(&keys, &nested_values());
            assert_eq!(extension, format!("{prefix}.parquet"));
            assert_eq!(parquet_rows(file), expected);
        }
    }

    #[test]
    fn parquet_rejects_single_records_and_unusable_schemas() {
        let parquet =
            Format::new(&config(&[("format.class", &format("parquet.Parquet"))]), Part::Value);
        let schema = logical::decimal(0).with_parameter(logical::PRECISION, "2");
        let schema = schema.with_default(Value::Bytes(vec![1].into())).into();
        let mut encoder = parquet.encoder(Some(&schema)).unwrap();
        let bytes = |bytes: &[u8]| Value::Bytes(bytes.to_vec().into());
        for value in [bytes(&[100]), bytes(&[1; 33]), Value::Int32(1), Value::Null] {
            assert!(matches!(encoder.append(&Data::schemaless(value)), Err(Error::Data(_))));
        }
        encoder.append(&Data::schemaless(bytes(&[99]))).unwrap();
        assert_eq!(parquet_rows(encoder.finish().unwrap().into()).len(), 1);

        let nest = |depth| {
            (0..depth).fold(Data::new(Schema::new(Type::Int8), Value::Int8(1)), |inner, _| {
                Data::new(
                    Schema::new(Type::Array(inner.schema.unwrap())),
                    Value::Array(vec![inner.value]),
                )
            })
        };
        let (_, deepest) = encode(&[("format.class", &format("parquet.Parquet"))], &[nest(32)]);
        assert!(deepest.ends_with(b"PAR1"));
        for schema in [None, Some(structure([]).into()), nest(33).schema] {
            assert!(matches!(parquet.encoder(schema.as_ref()), Err(Error::Data(_))));
        }
    }

    #[test]
    fn parquet_streams_row_groups_of_a_large_file() {
        let value =
            |byte| Data::new(Schema::new(Type::Bytes), Value::Bytes(vec![byte; 1 << 20].into()));
        let keys = [("format.class", &*format("parquet.Parquet")), ("parquet.codec", "none")];
        let (_, file) = encode(&keys, &Vec::from_iter((0..18).map(value)));
        let reader = SerializedFileReader::new(file).unwrap();
        assert_eq!(reader.num_row_groups(), 2);
        let firsts = reader.get_row_iter(None).unwrap().map(|row| {
            ::parquet::record::RowAccessor::get_bytes(&row.unwrap(), 0).unwrap().data()[0]
        });
        assert!(firsts.eq(0..18));
    }

    #[test]
    fn decimals_keep_their_scale_and_every_digit() {
        let mut random = SmallRng::seed_from_u64(1);
        let digits = |random: &mut SmallRng| random.random::<i128>() >> random.random_range(2..128);
        for scale in [0, 2, 20] {
            let numbers =
                [u64::MAX.into(), 0].into_iter().chain((0..50).map(|_| digits(&mut random)));
            let numbers =
                Vec::from_iter(numbers.map(|it: i128| BigDecimal::new(it.into(), scale.into())));
            let schema = Arc::new(logical::decimal(scale));
            let value =
                |number| Data::new(schema.clone(), logical::from_decimal(number, scale).unwrap());
            let values = Vec::from_iter(numbers.iter().map(value));
            let (_, lines) = encode(&[], &values);
            let read =
                str::from_utf8(&lines).unwrap().lines().map(|it| it.parse::<BigDecimal>().unwrap());
            assert_eq!(Vec::from_iter(read), numbers);

            let (_, file) = encode(&[("format.class", &format("parquet.Parquet"))], &values);
            let reader = SerializedFileReader::new(file).unwrap();
            let read = reader.get_row_iter(None).unwrap().map(|row| {
                let number =
                    ::parquet::record::RowAccessor::get_decimal(&row.unwrap(), 0).unwrap().clone();
                logical::to_decimal(number.data(), number.scale()).unwrap()
            });
            assert_eq!(Vec::from_iter(read), numbers);
        }
    }

    #[test]
    fn avro_files_have_several_blocks() {
        let text = |index| Value::String(format!("{index:01000}").into());
        let values =
            Vec::from_iter((0..200).map(|i| Data::new(Schema::new(Type::String), text(i))));
        for codec in ["null", "deflate"] {
            let (_, file) =
                encode(&[("format.class", &format("avro.Avro")), ("avro.codec", codec)], &values);
            let read = apache_avro::Reader::new(&file[..]).unwrap().map(Result::unwrap);
            assert!(read.eq((0..200).map(|index| format!("{index:01000}").into())), "{codec}");
        }
    }

    #[test]
    fn lines_are_separated_and_compressed() {
        let values = Vec::from_iter((0..9000).map(|offset| event(0, offset).record.value));
        let (extension, file) = encode(&[("s3.compression.type", "gzip")], &values);
        let mut text = String::new();
        flate2::read::GzDecoder::new(&file[..]).read_to_string(&mut text).unwrap();
        assert_eq!((&*extension, text.lines().count()), (".json.gz", 9000));
        assert!(text.ends_with("{\"id\":8999,\"group\":2}\n"));

        let keys = [
            ("format.class", &*format("bytearray.ByteArray")),
            ("format.bytearray.separator", r" \t\u0021\"),
        ];
        let values = [Value::Bytes(vec![0].into()), "a".into()].map(Data::schemaless);
        assert_eq!(encode(&keys, &values), (".bin".into(), "\0 \t!\\a \t!\\".into()));
    }
}

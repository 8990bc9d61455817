//! The objects that hold the values, the keys and the headers of the same records.
//!
//! Readers join siblings by position, so a record is in all of them or in none. They are part of
//! one commit, so a crash cannot separate them permanently.

use std::sync::LazyLock;

use ottla_connect_api::{Data, Error, Field, Header, Result, Schema, SchemaRef, Type, Value};
use ottla_core::base::run_blocking_inline;
use ottla_data::converter::text;

use super::{
    commit::{Committer, Upload, Uploaded},
    format::{Encoder, Format},
    projection::is_same,
};

/// Well below the 5 GiB that S3 copies in one request.
const MAX_OBJECT_BYTES: usize = 1 << 30;
/// What an open file counts for besides its encoder.
const FILE_BYTES: usize = 4 << 10;

static OPTIONAL_TEXT: LazyLock<SchemaRef> =
    LazyLock::new(|| Schema::new(Type::String).with_optional(true).into());

static HEADERS: LazyLock<SchemaRef> = LazyLock::new(|| {
    let key = Field::new("key", Schema::new(Type::String));
    let header = Type::Struct(vec![key, Field::new("value", OPTIONAL_TEXT.clone())]);
    Schema::new(Type::Array(Schema::new(header).into())).into()
});

/// What one record adds to one of the siblings.
pub(super) struct Row<'a> {
    pub(super) format: &'a Format,
    pub(super) data: Data,
}

impl<'a> Row<'a> {
    pub(super) fn key(format: &'a Format, mut data: Data) -> Self {
        if data.value.is_null() && !data.schema.as_ref().is_some_and(|schema| schema.optional) {
            data.schema = Some(OPTIONAL_TEXT.clone());
        }
        Self { format, data }
    }

    /// A list, because names can repeat. Values are text, so that all records have one schema.
    pub(super) fn headers(format: &'a Format, headers: &[Header]) -> Result<Self> {
        let entry = |Header { name, data }: &Header| {
            let value = match &data.value {
                Value::Null => Value::Null,
                value => text::convert_to_string(data.schema.as_deref(), value)?[..].into(),
            };
            Ok(Value::Struct(vec![name[..].into(), value]))
        };
        let entries = headers.iter().map(entry).collect::<Result<_>>()?;
        Ok(Self { format, data: Data::new(HEADERS.clone(), Value::Array(entries)) })
    }
}

pub(super) struct OpenFile {
    schema: Option<SchemaRef>,
    encoder: Box<dyn Encoder>,
    upload: Upload,
    uploaded_bytes: usize,
}

impl OpenFile {
    /// Never returns [`Error::Data`].
    pub(super) async fn finish(self) -> Result<Uploaded> {
        let rest = run_blocking_inline(|| self.encoder.finish()).map_err(Error::fatal)?;
        self.upload.finish(rest).await
    }

    pub(super) async fn abort(self) -> Result<()> {
        self.upload.abort().await
    }

    fn memory(&self) -> usize {
        FILE_BYTES + self.encoder.memory()
    }
}

/// One file for each of a record's rows, in their order.
pub(super) struct Siblings(Vec<OpenFile>);

impl Siblings {
    /// Opens files with their first record. `name` returns the name of a format's object.
    pub(super) fn open(
        rows: &[Row<'_>],
        committer: &mut Committer,
        name: impl Fn(&Format) -> Result<String>,
    ) -> Result<Self> {
        let open = |Row { format, data }: &Row<'_>| {
            let encoder = format.encoder(data.schema.as_ref()).map_err(|e| format.explain(e))?;
            let upload = committer.stage(name(format)?)?;
            Ok(OpenFile { schema: data.schema.clone(), encoder, upload, uploaded_bytes: 0 })
        };
        let mut siblings = Self(rows.iter().map(open).collect::<Result<_>>()?);
        siblings.append(rows)?;
        Ok(siblings)
    }

    pub(super) fn memory(&self) -> usize {
        self.0.iter().map(OpenFile::memory).sum()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.iter().any(|file| file.uploaded_bytes + file.memory() >= MAX_OBJECT_BYTES)
    }

    /// Whether each file can hold the schema of its row.
    pub(super) fn accepts(&self, rows: &[Row<'_>]) -> bool {
        self.0.iter().zip(rows).all(|(file, Row { format, data })| {
            !format.has_schema() || is_same(file.schema.as_ref(), data.schema.as_ref())
        })
    }

    /// After [`Error::Data`], every file is unchanged.
    pub(super) fn append(&mut self, rows: &[Row<'_>]) -> Result<()> {
        assert_eq!(self.0.len(), rows.len(), "a record needs a row in each sibling");
        // The first file needs no check, because nothing has changed when it rejects its row.
        for (file, Row { format, data }) in self.0.iter().zip(rows).skip(1) {
            file.encoder.check(data).map_err(|error| format.explain(error))?;
        }
        for (index, (file, Row { format, data })) in self.0.iter_mut().zip(rows).enumerate() {
            let result = file.encoder.append(data).map_err(|error| format.explain(error));
            result.map_err(|error| if index == 0 { error } else { Error::fatal(error) })?;
        }
        Ok(())
    }

    /// Uploads the output that fills whole parts.
    pub(super) async fn upload_parts(&mut self, part_bytes: usize) -> Result<()> {
        for file in &mut self.0 {
            while file.encoder.output().len() >= part_bytes {
                let rest = file.encoder.output().split_off(part_bytes);
                file.upload.put_part(std::mem::replace(file.encoder.output(), rest)).await?;
                file.uploaded_bytes += part_bytes;
            }
        }
        Ok(())
    }

    pub(super) fn into_files(self) -> Vec<OpenFile> {
        self.0
    }
}

#[cfg(test)]
pub(super) mod tests {
    //! Keys, headers and tombstones, through a task on an in-memory store.

    use std::{collections::BTreeMap, io::Read};

    use bytes::Bytes;
    use ottla_connect_api::*;

    use crate::{
        format::tests::parquet_rows,
        tests::{Fixture, contents, event, format, partitioner, put_all, record, with_field},
    };

    const JSON: &str = "io.confluent.connect.s3.format.json.JsonFormat";

    /// Stores every part of every record as JSON.
    pub(crate) const ARCHIVE: [(&str, &str); 5] = [
        ("store.kafka.keys", "true"),
        ("store.kafka.headers", "true"),
        ("keys.format.class", JSON),
        ("headers.format.class", JSON),
        ("behavior.on.null.values", "write"),
    ];

    const NO_HEADERS: (&str, &str) = ("store.kafka.headers", "false");

    fn text(text: &str) -> Data {
        Data::new(Schema::new(Type::String).with_optional(true), text.into())
    }

    fn keyed(key: Data, mut record: SinkRecord) -> SinkRecord {
        record.record.key = key;
        record
    }

    pub(crate) fn put(offset: i64, key: &str) -> SinkRecord {
        keyed(text(key), record(0, offset, text(&format!("v{offset}"))))
    }

    pub(crate) fn delete(offset: i64, key: &str) -> SinkRecord {
        keyed(text(key), record(0, offset, Data::default()))
    }

    /// An object's rows, as an independent reader of its format returns them.
    fn rows(name: &str, file: Bytes) -> String {
        let mut lines = String::new();
        match name.rsplit('.').next().unwrap() {
            "parquet" => return parquet_rows(file).join(" "),
            "avro" => {
                for value in apache_avro::Reader::new(&file[..]).unwrap() {
                    lines += &format!("{}\n", serde_json::Value::try_from(value.unwrap()).unwrap());
                }
            }
            "gz" => {
                flate2::read::GzDecoder::new(&file[..]).read_to_string(&mut lines).unwrap();
            }
            _ => lines += str::from_utf8(&file).unwrap(),
        }
        lines.trim_end().replace('\n', " ")
    }

    /// Returns each object as `name rows` with single quotes, and the errors by offset.
    async fn store(
        keys: &[(&str, &str)],
        records: Vec<SinkRecord>,
    ) -> (Vec<String>, BTreeMap<i64, String>) {
        let fixture = Fixture::default();
        let keys = [&ARCHIVE[..], &[("filename.offset.zero.pad.width", "0")], keys].concat();
        let rejected = put_all(&mut fixture.open(&keys, 1).await.0, records).await;
        let describe = |(name, file): (String, Bytes)| {
            let name = name.strip_prefix("topics/t/")?.trim_start_matches("partition=0/");
            Some(format!("{name} {}", rows(name, file).replace('"', "'")))
        };
        let objects = contents(&*fixture.0).await.into_iter().filter_map(describe).collect();
        (objects, rejected.iter().map(|it| (it.origin.offset, it.error.to_string())).collect())
    }

    #[tokio::test]
    async fn every_format_stores_keys_headers_and_tombstones() {
        let mut records = vec![put(0, "a"), delete(1, "b"), put(2, "c")];
        let values = [Value::Int8(7), Value::Null, Value::Bytes(vec![0xff].into())];
        records[0].record.headers =
            values.map(|value| Header { name: "h".into(), data: Data::schemaless(value) }).into();
        let list =
            "[{'key':'h','value':'7'},{'key':'h','value':null},{'key':'h','value':'/w=='}] []";
        let json = ["'v0' 'v2'", "'a' 'c'", list, "'b'", "[]"];
        let parquet = [
            "{value: 'v0'} {value: 'v2'}",
            "{key: 'a'} {key: 'c'}",
            "{headers: [{key: 'h', value: '7'}, {key: 'h', value: null}, {key: 'h', value: '/w=='}]} \
         {headers: []}",
            "{key: 'b'}",
            "{headers: []}",
        ];
        for (class, compression, extension, rows) in [
            ("json.Json", "none", "json", json),
            ("json.Json", "gzip", "json.gz", json),
            ("avro.Avro", "none", "avro", json),
            ("parquet.Parquet", "none", "snappy.parquet", parquet),
            ("bytearray.ByteArray", "none", "bin", ["v0 v2", "a c", list, "b", "[]"]),
        ] {
            let class = format(class);
            let keys = [
                ("format.class", &*class),
                ("keys.format.class", &class),
                ("headers.format.class", &class),
                ("s3.compression.type", compression),
            ];
            let names =
                "t+0+0 t+0+0.keys t+0+0.headers tombstone/t+0+1.keys tombstone/t+0+1.headers";
            let objects = names.split(' ').zip(rows);
            let mut expected =
                Vec::from_iter(objects.map(|(name, rows)| format!("{name}.{extension} {rows}")));
            expected.sort();
            assert_eq!(store(&keys, records.clone()).await, (expected, BTreeMap::new()));
        }
    }

    #[tokio::test]
    async fn keys_and_headers_are_independent_and_avro_by_default() {
        for part in ["keys", "headers"] {
            let (fixture, key) = (Fixture::default(), format!("store.kafka.{part}"));
            let (mut task, _) = fixture.open(&[(&key, "true"), ("flush.size", "1")], 1).await;
            task.put(vec![put(0, "a")], false).await.unwrap();
            let stem = "topics/t/partition=0/t+0+0000000000";
            let mut expected = [format!("{stem}.json"), format!("{stem}.{part}.avro")];
            expected.sort();
            let objects = contents(&*fixture.0).await.split_off("topics");
            assert_eq!(Vec::from_iter(objects.into_keys()), expected);
        }
    }

    #[tokio::test]
    async fn a_record_that_one_sibling_rejects_is_in_none() {
        let invalid = || Data { value: Value::Int8(1), ..text("") };
        for (class, keys_object) in [
            ("json.Json", "t+0+1.keys.json 'a' 'c'"),
            ("avro.Avro", "t+0+1.keys.avro 'a' 'c'"),
            ("parquet.Parquet", "t+0+1.keys.snappy.parquet {key: 'a'} {key: 'c'}"),
            ("bytearray.ByteArray", "t+0+1.keys.bin a c"),
        ] {
            let records = vec![
                keyed(invalid(), put(0, "")),
                put(1, "a"),
                keyed(invalid(), put(2, "")),
                keyed(text("b"), record(0, 3, invalid())),
                keyed(invalid(), delete(4, "")),
                put(5, "c"),
            ];
            let keys = [("keys.format.class", &*format(class)), ("flush.size", "2")];
            let (objects, errors) = store(&keys, records).await;
            assert_eq!(objects, ["t+0+1.headers.json [] []", "t+0+1.json 'v1' 'v5'", keys_object]);
            let blames_key =
                errors.iter().map(|(at, text)| (*at, text.contains("keys.format.class")));
            assert_eq!(Vec::from_iter(blames_key), [(0, true), (2, true), (3, false), (4, true)]);
        }
    }

    #[tokio::test]
    async fn null_keys_and_other_key_schemas_are_stored() {
        let keys = [text("a"), Data::default(), event(0, 7).record.value];
        let records = Vec::from_iter((0..).zip(keys).map(|(at, key)| keyed(key, put(at, ""))));
        let expected = ["t+0+0.json 'v0' 'v1' 'v2'", "t+0+0.keys.json 'a' null {'id':7,'group':1}"];
        assert_eq!(store(&[NO_HEADERS], records.clone()).await.0, expected);

        let with = async |class| {
            store(&[NO_HEADERS, ("keys.format.class", &format(class))], records.clone()).await
        };
        let expected = [
            "t+0+0.json 'v0' 'v1'",
            "t+0+0.keys.snappy.parquet {key: 'a'} {key: null}",
            "t+0+2.json 'v2'",
            "t+0+2.keys.snappy.parquet {key: {id: 7, group: 1}}",
        ];
        assert_eq!(with("parquet.Parquet").await.0, expected);
        assert_eq!(
            with("avro.Avro").await.0[1..3],
            ["t+0+0.keys.avro 'a' null", "t+0+2.json 'v2'"]
        );
        assert!(with("bytearray.ByteArray").await.1[&1].contains("cannot hold a null"));
    }

    #[tokio::test]
    async fn start_offsets_order_the_writes_and_deletions_of_a_key() {
        let records = vec![
            delete(0, "x"),
            put(1, "a"),
            delete(2, "a"),
            put(3, "b"),
            delete(4, "b"),
            put(5, "a"),
        ];
        let expected = [
            "t+0+1.json 'v1' 'v3'",
            "t+0+1.keys.json 'a' 'b'",
            "t+0+5.json 'v5'",
            "t+0+5.keys.json 'a'",
            "tombstone/t+0+0.keys.json 'x'",
            "tombstone/t+0+2.keys.json 'a' 'b'",
        ];
        assert_eq!(store(&[NO_HEADERS, ("flush.size", "6")], records).await.0, expected);
    }

    #[tokio::test]
    async fn a_tombstone_needs_no_field_and_may_share_a_directory_with_values() {
        let keys = [
            NO_HEADERS,
            ("partitioner.class", &partitioner("Field")),
            ("partition.field.name", "timestamp"),
            ("timestamp.extractor", "RecordField"),
            ("rotate.interval.ms", "10"),
            ("tombstone.encoded.partition", "timestamp=1"),
            ("flush.size", "99"),
        ];
        let at =
            |offset, time| keyed(text("a"), with_field(offset, "timestamp", Value::Int64(time)));
        let expected = [
            "timestamp=1/t+0+0.keys.json 'x' 'y'",
            "timestamp=1/t+0+1.json {'timestamp':1}",
            "timestamp=1/t+0+1.keys.json 'a'",
        ];
        let records = vec![delete(0, "x"), at(1, 1), delete(2, "y"), at(3, 11)];
        assert_eq!(store(&keys, records).await.0, expected);
    }

    #[tokio::test]
    async fn keys_count_against_the_limits_of_memory_and_files() {
        let keys = [NO_HEADERS, ("flush.size", "9999"), ("ottla.buffer.bytes", "1048576")];
        let large = (0..2).map(|offset| put(offset, &"k".repeat(600_000)));
        assert_eq!(store(&keys, large.collect()).await.0[0], "t+0+0.json 'v0' 'v1'");

        let alternating = (0..400).flat_map(|pair| [put(2 * pair, "k"), delete(2 * pair + 1, "k")]);
        assert_eq!(store(&keys[..2], alternating.collect()).await.0.len(), 999);
    }
}

//! Turns keys, values and headers into text, and says why when a format does not apply.
//!
//! JSON stays text throughout, so large integers, duplicate members and member order survive.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc, time::Duration};

use axum::http::StatusCode;
use bytes::Bytes;
use ottla_core::{
    protocol::batch::Record,
    security::masking::{Path, Visible},
};
use ottla_schema::{
    format::{self, plain::JsonStyle},
    wire::{Frame, FrameError, Part, SchemaId},
};
use ottla_search::{Content, hex, integer, json};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{mask, wire_fields};
use crate::{
    ApiError,
    call::Call,
    tools::{Decoded, GroupRecords},
};

/// Larger data is not decoded with a schema or as Protobuf fields.
const DECODE_BYTES: usize = 4 << 20;
/// Larger data is not decoded as a record of the group coordinator.
const GROUP_RECORD_BYTES: usize = 2 << 20;
const OFFSETS_TOPIC: &str = "__consumer_offsets";
const DECODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The cost of a record or a header besides its text.
const OVERHEAD_BYTES: usize = 128;
/// The text that a column gets even if the earlier ones have used up their shared limit.
const COLUMN_BYTES: usize = 256;
/// The only note of a masked view. A cause could quote hidden data, or tell what kind of data it is.
const NOTHING_VISIBLE: &str = "the data cannot be decoded, or has no visible field";

/// The format that the caller requests.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Format {
    #[default]
    Auto,
    Text,
    Json,
    Avro,
    Protobuf,
    /// Avro's JSON encoding or Protobuf's JSON mapping, instead of plain JSON.
    Standard,
    Hex,
    Int16,
    Int32,
    Int64,
    ConsumerOffsets,
}

/// The registry's result for a key or a value. `None` if it was not consulted.
pub(super) type Lookup = Option<Result<Decoded, String>>;

#[derive(Debug, Default)]
pub(super) struct Lookups {
    pub(super) key: Lookup,
    pub(super) value: Lookup,
}

/// A key, a value or a part of a header.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Payload {
    pub(super) format: &'static str,
    pub(super) text: String,
    pub(super) size_bytes: usize,
    pub(super) truncated: bool,
    schema_id: Option<i32>,
    /// Why the requested format was not used.
    note: Option<String>,
}

impl Payload {
    pub(super) fn is_json(&self) -> bool {
        !self.truncated && !matches!(self.format, "text" | "hex" | "masked")
    }
}

#[derive(Debug, Serialize)]
pub(super) struct HeaderView {
    pub(super) name: Payload,
    pub(super) value: Option<Payload>,
}

/// A field that the query chose.
#[derive(Debug, Serialize)]
pub(super) struct ColumnView {
    name: String,
    /// `None` if the record lacks the field.
    pub(super) value: Option<Payload>,
}

#[derive(Debug, Serialize)]
pub(super) struct RecordView {
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) timestamp_ms: i64,
    pub(super) key: Option<Payload>,
    pub(super) value: Option<Payload>,
    pub(super) headers: Vec<HeaderView>,
    header_count: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) columns: Vec<ColumnView>,
    /// Kept only for a download or a copy, because it holds its whole batch in memory.
    #[serde(skip)]
    pub(super) raw: Option<Record>,
}

impl RecordView {
    fn payloads(&self) -> impl Iterator<Item = &Payload> {
        let headers = self.headers.iter().flat_map(|it| std::iter::once(&it.name).chain(&it.value));
        let columns = self.columns.iter().flat_map(|it| &it.value);
        self.key.iter().chain(&self.value).chain(headers).chain(columns)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let names: usize = self.columns.iter().map(|it| OVERHEAD_BYTES + it.name.len()).sum();
        OVERHEAD_BYTES
            + names
            + self.payloads().map(|it| OVERHEAD_BYTES + it.text.len()).sum::<usize>()
    }

    pub(super) fn is_truncated(&self) -> bool {
        self.headers.len() < self.header_count || self.payloads().any(|it| it.truncated)
    }
}

/// The whole of some data in the format that applies. `text` is `None` for hexadecimal.
#[derive(Debug)]
pub(super) struct Reading<'a> {
    pub(super) format: &'static str,
    pub(super) text: Option<Cow<'a, str>>,
    schema_id: Option<i32>,
    note: Option<String>,
}

impl<'a> Reading<'a> {
    pub(super) fn new(data: &'a [u8], format: Format, lookup: &'a Lookup) -> Self {
        let fallback = |note: &str| Self { note: Some(note.to_owned()), ..Self::detect(data) };
        let integer = |name, size: usize| match integer(data).filter(|_| data.len() == size) {
            Some(number) => Self::of(name, Some(number.to_string().into())),
            None => fallback(&format!(
                "not a {}-bit integer: it has {} byte(s) instead of {size}",
                8 * size,
                data.len()
            )),
        };
        match (format, lookup) {
            (_, Some(Ok(decoded))) => {
                let is_other = matches!(
                    (format, decoded.format),
                    (Format::Avro, "protobuf" | "json-schema")
                        | (Format::Protobuf, "avro" | "json-schema")
                );
                let (id, actual) = (decoded.schema_id, decoded.format);
                let note = is_other.then(|| format!("schema {id} has the type {actual}"));
                Self {
                    schema_id: Some(id),
                    note,
                    ..Self::of(actual, Some(decoded.json.as_str().into()))
                }
            }
            (_, Some(Err(cause))) => fallback(cause),
            (Format::Auto, None) => Self::detect(data),
            // Only `Renderer` decodes the latter, because a value's format depends on its key.
            (Format::Hex | Format::ConsumerOffsets, None) => Self::of("hex", None),
            (Format::Int16, None) => integer("int16", 2),
            (Format::Int32, None) => integer("int32", 4),
            (Format::Int64, None) => integer("int64", 8),
            (Format::Text, None) => match std::str::from_utf8(data) {
                Ok(text) => Self::of("text", Some(text.into())),
                Err(error) => fallback(&format!("not text: {error}")),
            },
            (Format::Json, None) => match json::validate(data) {
                Ok(text) => Self::of("json", Some(text.into())),
                Err(cause) => fallback(&format!("not JSON: {cause}")),
            },
            (Format::Avro, None) => fallback("not decoded as Avro: the data has no schema ID"),
            (Format::Standard, None) => fallback("not decoded: the data has no schema ID"),
            (Format::Protobuf, None) if data.len() > DECODE_BYTES => {
                fallback(&too_large(DECODE_BYTES))
            }
            (Format::Protobuf, None) => match wire_fields::to_json(data) {
                Some(json) => Self::of("protobuf-wire", Some(json.into())),
                None => fallback("not Protobuf: no schema ID and no valid wire format"),
            },
        }
    }

    /// What a search sees of `data`, of which this is the reading.
    pub(super) fn content<'b>(&'b self, data: &'b [u8]) -> Content<'b> {
        match (self.format, self.text.as_deref()) {
            (_, None) => Content::Binary(data),
            ("text" | "masked", Some(text)) => Content::Text(text),
            ("int16" | "int32" | "int64", Some(text)) => Content::Integer(text),
            (_, Some(json)) => Content::Json(json),
        }
    }

    /// Whether listed fields were looked for in vain.
    pub(super) fn lacks_visible_fields(&self) -> bool {
        self.note.as_deref() == Some(NOTHING_VISIBLE)
    }

    const fn of(format: &'static str, text: Option<Cow<'a, str>>) -> Self {
        Self { format, text, schema_id: None, note: None }
    }

    fn detect(data: &'a [u8]) -> Self {
        match Content::detect(data) {
            Content::Text(text) => Self::of("text", Some(text.into())),
            Content::Json(json) => Self::of("json", Some(json.into())),
            _ => Self::of("hex", None),
        }
    }

    fn into_payload(self, data: &[u8], limit: usize) -> Payload {
        let (text, truncated) = match &self.text {
            Some(text) => {
                let end = (0..=limit.min(text.len())).rfind(|at| text.is_char_boundary(*at));
                (text[..end.unwrap_or(0)].to_owned(), text.len() > limit)
            }
            None => (hex(&data[..data.len().min(limit / 2)]), data.len() > limit / 2),
        };
        let Self { format, schema_id, note, .. } = self;
        Payload { format, text, size_bytes: data.len(), truncated, schema_id, note }
    }
}

fn too_large(limit_bytes: usize) -> String {
    format!("not decoded: larger than {} MiB", limit_bytes >> 20)
}

const fn data_of(record: &Record, part: Part) -> Option<&Bytes> {
    match part {
        Part::Key => record.key.as_ref(),
        Part::Value => record.value.as_ref(),
    }
}

/// The data, if it is a JSON object or array that is small enough to mask.
fn json_of(data: &[u8]) -> Option<Cow<'_, str>> {
    mask::repair(Some(data).filter(|data| data.len() <= DECODE_BYTES)?)
}

/// A key or value that names a schema.
pub(super) struct Framed<'a> {
    /// An error if the header is malformed.
    id: Result<SchemaId, FrameError>,
    header: Option<Bytes>,
    data: &'a Bytes,
}

impl<'a> Framed<'a> {
    /// `None` also if `format` does not use the registry.
    fn of(record: &'a Record, part: Part, format: Format) -> Option<Self> {
        Self::new(data_of(record, part)?, format, || part.header(record.headers.iter()))
    }

    /// The payload as JSON, without a check against its schema.
    fn json(&self) -> Option<String> {
        let frame = Frame::read(self.header.as_deref(), self.data).ok()?;
        let payload = frame.payload(format::Format::Json).ok()?;
        json_of(&payload).or_else(|| json::validate(&payload).ok().map(Cow::from)).map(String::from)
    }

    fn new(
        data: &'a Bytes,
        format: Format,
        header: impl FnOnce() -> Option<Bytes>,
    ) -> Option<Self> {
        use Format::{Auto, Avro, Json, Protobuf, Standard};
        let header = matches!(format, Auto | Json | Avro | Protobuf | Standard).then(header)?;
        let id = Frame::read(header.as_deref(), data).map(|frame| frame.id);
        let is_other_data = header.is_none() && matches!(id, Err(_) | Ok(SchemaId::Id(..=0)));
        (!is_other_data).then_some(Self { id, header, data })
    }
}

#[derive(Debug, Clone)]
pub(super) struct Renderer {
    key: Format,
    value: Format,
    /// All that a masked view shows. Nothing, until the topic's list has been read.
    pub(super) visible: Option<Arc<Visible>>,
    /// The most text of the key, of the value, of all headers together, and of all columns together.
    pub(super) text_bytes: usize,
    pub(super) keeps_raw: bool,
    group_records: Arc<dyn GroupRecords>,
}

impl Renderer {
    pub(super) fn new(call: &Call, topic: &str, formats: [Format; 2], text_bytes: usize) -> Self {
        let [key, value] = formats.map(|format| match format {
            Format::Auto if topic == OFFSETS_TOPIC => Format::ConsumerOffsets,
            other => other,
        });
        let group_records = Arc::clone(&call.shared.tools.group_records);
        let visible = call.is_masked().then(Arc::default);
        Self { key, value, visible, text_bytes, keeps_raw: false, group_records }
    }

    fn format(&self, part: Part) -> Format {
        if part == Part::Key { self.key } else { self.value }
    }

    /// The listed paths of a part. `None` if the caller may see all of it.
    fn paths(&self, part: Part) -> Option<&[Path]> {
        let visible = self.visible.as_ref()?;
        let paths = if part == Part::Key { &visible.key } else { &visible.value };
        (!paths.iter().any(Vec::is_empty)).then_some(paths)
    }

    /// The part, if reading it needs the registry.
    pub(super) fn framed<'a>(&self, record: &'a Record, part: Part) -> Option<Framed<'a>> {
        let is_read = self.paths(part).is_none_or(|paths| !paths.is_empty());
        Framed::of(record, part, self.format(part)).filter(|_| is_read)
    }

    /// What the caller may see of a part's bytes, and its reading. `None` if it is null.
    pub(super) fn read<'a>(
        &self,
        record: &'a Record,
        part: Part,
        lookups: &'a Lookups,
    ) -> Option<(&'a [u8], Reading<'a>)> {
        let lookup = if part == Part::Key { &lookups.key } else { &lookups.value };
        let (paths, format) = (self.paths(part), self.format(part));
        let hidden = Reading::of("masked", Some(mask::HIDDEN.into()));
        if paths.is_some_and(<[_]>::is_empty) {
            return Some((&[], hidden));
        }
        let data = data_of(record, part)?;
        let reading = match (format, part) {
            (Format::ConsumerOffsets, Part::Key) => self.read_group_record(data, |it| it.key(data)),
            (Format::ConsumerOffsets, Part::Value) => self.read_group_record(data, |codecs| {
                codecs.value(record.key.as_ref().ok_or("the record has no key")?, data)
            }),
            _ => Reading::new(data, format, lookup),
        };
        let Some(paths) = paths else { return Some((data, reading)) };
        let json = match (reading.format, Framed::of(record, part, format)) {
            // Only the schema tells JSON from Avro that has JSON in a hidden string.
            ("text" | "hex" | "json", Some(_)) => None,
            ("text" | "hex" | "json", None) => json_of(data),
            _ => reading.text.as_deref().map(Cow::from),
        };
        let masked = match json.and_then(|json| mask::apply(&json, paths)) {
            Some(json) => Reading::of("masked-json", Some(json.into())),
            None => Reading { note: Some(NOTHING_VISIBLE.to_owned()), ..hidden },
        };
        Some((&[], masked))
    }

    fn read_group_record<'a>(
        &self,
        data: &'a [u8],
        decode: impl FnOnce(&dyn GroupRecords) -> Result<String, String>,
    ) -> Reading<'a> {
        let json = if data.len() > GROUP_RECORD_BYTES {
            Err(too_large(GROUP_RECORD_BYTES))
        } else {
            decode(&*self.group_records)
                .map_err(|cause| format!("not decoded as a record of {OFFSETS_TOPIC}: {cause}"))
        };
        match json {
            Ok(json) => Reading::of("consumer-offsets", Some(json.into())),
            Err(note) => Reading { note: Some(note), ..Reading::detect(data) },
        }
    }

    pub(super) fn render(&self, partition: i32, record: &Record, lookups: &Lookups) -> RecordView {
        let payload =
            |(data, reading): (&[u8], Reading<'_>)| reading.into_payload(data, self.text_bytes);
        RecordView {
            partition,
            offset: record.offset.0,
            timestamp_ms: record.timestamp_ms,
            key: self.read(record, Part::Key, lookups).map(payload),
            value: self.read(record, Part::Value, lookups).map(payload),
            headers: self.header_views(record),
            header_count: self.headers(record).count(),
            columns: Vec::new(),
            raw: (self.keeps_raw && self.visible.is_none()).then(|| record.clone()),
        }
    }

    /// Takes the name and the text of each column.
    pub(super) fn columns(
        &self,
        cells: impl Iterator<Item = (String, Option<String>)>,
    ) -> Vec<ColumnView> {
        let mut left = self.text_bytes;
        let mut payload = |text: String| {
            let reading = Reading::of("text", Some(text.as_str().into()));
            let payload = reading.into_payload(text.as_bytes(), left.max(COLUMN_BYTES));
            left = left.saturating_sub(payload.text.len());
            payload
        };
        cells.map(|(name, text)| ColumnView { name, value: text.map(&mut payload) }).collect()
    }

    /// The headers that the caller may see.
    pub(super) fn headers(&self, record: &Record) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        record.headers.iter().filter(|(name, _)| {
            self.visible.as_ref().is_none_or(|it| it.headers.iter().any(|it| name == it.as_bytes()))
        })
    }

    fn header_views(&self, record: &Record) -> Vec<HeaderView> {
        let (mut left, mut views) = (self.text_bytes, Vec::new());
        for (name, value) in self.headers(record) {
            if left == 0 {
                break;
            }
            let mut payload = |data: Bytes| {
                let payload = Reading::detect(&data).into_payload(&data, left);
                left = left.saturating_sub(payload.text.len() + OVERHEAD_BYTES);
                payload
            };
            views.push(HeaderView { name: payload(name), value: value.map(payload) });
        }
        views
    }
}

/// Decodes through the registry as the caller, and remembers its failures for one page.
#[derive(Debug)]
pub(super) struct Decoder {
    call: Call,
    /// The schemas that are missing or forbidden.
    rejected: BTreeMap<SchemaId, String>,
    outage: Option<String>,
}

impl Decoder {
    pub(super) const fn new(call: Call) -> Self {
        Self { call, rejected: BTreeMap::new(), outage: None }
    }

    /// A warning if the registry failed, since filters then miss records.
    pub(super) fn outage(&self) -> Option<String> {
        let cause = self.outage.as_ref().filter(|_| !self.call.is_masked())?;
        Some(format!("some records were not decoded, and filters may miss them: {cause}"))
    }

    pub(super) async fn decode(&mut self, record: &Record, renderer: &Renderer) -> Lookups {
        let mut lookups = Lookups::default();
        for (part, lookup) in [(Part::Key, &mut lookups.key), (Part::Value, &mut lookups.value)] {
            *lookup = self.look_up(record, part, renderer).await;
            if let Some(Err(cause)) = lookup.as_mut().filter(|_| self.call.is_masked()) {
                NOTHING_VISIBLE.clone_into(cause);
            }
        }
        lookups
    }

    async fn look_up(&mut self, record: &Record, part: Part, renderer: &Renderer) -> Lookup {
        let framed = renderer.framed(record, part)?;
        let Framed { id, header, data } = &framed;
        let id = match id {
            Ok(id) => *id,
            Err(error) => return Some(Err(format!("not decoded: {error}"))),
        };
        let failed = |cause: &str| Some(Err(format!("not decoded with schema {id}: {cause}")));
        if data.len() > DECODE_BYTES {
            return Some(Err(too_large(DECODE_BYTES)));
        }
        if let Some(cause) = self.outage.as_ref().or_else(|| self.rejected.get(&id)) {
            return failed(cause);
        }
        let is_standard = renderer.format(part) == Format::Standard;
        let style = if is_standard { JsonStyle::Standard } else { JsonStyle::Plain };
        let schemas = &self.call.shared.tools.schemas;
        let decoding =
            schemas.decode_as(&self.call.caller, header.clone(), Bytes::clone(data), style);
        let result = timeout(DECODE_TIMEOUT, decoding).await.unwrap_or_else(|_| {
            Err(ApiError::unavailable("the Schema Registry did not respond in time"))
        });
        let error = match result {
            // The schema could reject a hidden value, which the view would then reveal.
            Ok(Some(decoded)) if self.call.is_masked() && decoded.format == "json-schema" => {
                let Some(json) = framed.json() else { return failed("the payload is not JSON") };
                return Some(Ok(Decoded { json, ..decoded }));
            }
            Ok(decoded) => return decoded.map(Ok),
            Err(error) => error,
        };
        match error.status() {
            StatusCode::NOT_FOUND | StatusCode::FORBIDDEN | StatusCode::NOT_IMPLEMENTED => {
                self.rejected.insert(id, error.to_string());
            }
            status if status.is_server_error() => self.outage = Some(error.to_string()),
            _ => {}
        }
        failed(&error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(data: &[u8], format: Format, limit: usize) -> Payload {
        Reading::new(data, format, &None).into_payload(data, limit)
    }

    #[test]
    fn detection_keeps_the_data_as_it_is() {
        let json = r#"{"b": 12345678901234567890123, "a": 1.0}"#;
        for (data, format, text) in [
            (json.as_bytes(), "json", json),
            (b"", "text", ""),
            (b"{oops", "text", "{oops"),
            (b"\xff\x00", "hex", "ff00"),
        ] {
            let shown = show(data, Format::Auto, 100);
            assert_eq!((shown.format, shown.text.as_str(), shown.note), (format, text, None));
        }
    }

    #[test]
    fn a_format_that_does_not_apply_falls_back_with_a_note() {
        for format in [Format::Text, Format::Json, Format::Avro, Format::Protobuf] {
            let shown = show(b"\xff", format, 100);
            assert_eq!((shown.format, shown.note.is_some()), ("hex", true));
        }
    }

    #[test]
    fn an_integer_keeps_every_digit_and_needs_its_exact_size() {
        let data = Bytes::copy_from_slice(&9_007_199_254_740_993_i64.to_be_bytes());
        let shown = show(&data, Format::Int64, 100);
        assert_eq!((shown.format, shown.text.as_str()), ("int64", "9007199254740993"));
        let note = show(&data, Format::Int32, 100).note.unwrap();
        assert_eq!(note, "not a 32-bit integer: it has 8 byte(s) instead of 4");
        // Its first bytes look like a schema ID.
        assert!(Framed::new(&data, Format::Auto, || None).is_some());
        assert!(Framed::new(&data, Format::Int64, || None).is_none());
    }

    #[test]
    fn truncation_keeps_whole_characters_and_the_real_size() {
        let shown = show("aéé".as_bytes(), Format::Auto, 4);
        assert_eq!((shown.text.as_str(), shown.truncated, shown.size_bytes), ("aé", true, 5));
    }
}

//! Parses one line of `consume --records`, `consume --output json` or the console's export.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, de::IgnoredAny};
use serde_json::value::RawValue;

use super::{error::RecordError, marker::ExportStart};

/// The console truncates text at the last character that fits into 32 MiB.
const CONSOLE_TEXT_BYTES: usize = (32 << 20) - 3;

pub(super) type RawHeader = (Bytes, Option<Bytes>);

#[derive(Debug)]
pub(super) enum Line {
    Blank,
    Start(ExportStart),
    End,
    Record(Parsed),
}

#[derive(Debug)]
pub(super) struct Parsed {
    pub(super) partition: Option<i32>,
    pub(super) timestamp_ms: Option<i64>,
    pub(super) key: Data,
    pub(super) value: Data,
    pub(super) headers: Vec<RawHeader>,
    /// The offset, if the line is from the console.
    pub(super) console_offset: Option<i64>,
    pub(super) may_have_changed_headers: bool,
}

/// A key or a value.
#[derive(Debug)]
pub(super) struct Data {
    pub(super) bytes: Option<Bytes>,
    pub(super) form: Form,
}

/// How the bytes in a line relate to those of the original record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Exact,
    /// JSON from the console, which does not keep line breaks.
    OneLineJson,
    /// JSON that must be encoded with a schema again.
    Decoded,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Fields {
    partition: Option<i32>,
    timestamp_ms: Option<i64>,
    #[serde(deserialize_with = "even_if_null")]
    key: Option<Box<RawValue>>,
    #[serde(deserialize_with = "even_if_null")]
    value: Option<Box<RawValue>>,
    headers: Option<Vec<HeaderFields>>,
    key_base64: Option<String>,
    value_base64: Option<String>,
    headers_base64: Option<Vec<(String, Option<String>)>>,
    key_format: Option<String>,
    value_format: Option<String>,
    key_schema_id: Option<i32>,
    value_schema_id: Option<i32>,
    offset: Option<i64>,
    #[serde(rename = "topic")]
    _topic: IgnoredAny,
    #[serde(rename = "delivery_count")]
    _delivery_count: IgnoredAny,
    #[serde(rename = "key_error")]
    _key_error: IgnoredAny,
    #[serde(rename = "value_error")]
    _value_error: IgnoredAny,
    export_start: Option<ExportStart>,
    export_end: bool,
    export_incomplete: Option<String>,
}

/// Serde reads a struct from an array too, so this is also `[NAME, VALUE]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a header as [NAME, VALUE]")]
struct HeaderFields {
    name: String,
    value: Box<RawValue>,
    #[serde(default)]
    format: Option<String>,
}

impl HeaderFields {
    /// The console replaces line breaks in JSON with spaces, and does not mark a name in hex.
    fn may_have_changed(&self) -> bool {
        let Some(format) = self.format.as_deref() else { return false };
        (format == "json" && self.value.get().contains(' '))
            || from_hex(&self.name).is_some_and(|name| !name.iter().all(u8::is_ascii_graphic))
    }
}

fn even_if_null<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(field).map(Some)
}

pub(super) fn parse(line: &[u8]) -> Result<Line, RecordError> {
    let line = str::from_utf8(line).map_err(|error| match error.error_len() {
        Some(_) => RecordError::NotUtf8,
        None => RecordError::Unfinished,
    })?;
    // Concatenated files can have a byte order mark on any line.
    let line = line.trim_start_matches('\u{feff}').trim_end();
    if line.is_empty() {
        return Ok(Line::Blank);
    }
    if !line.trim_start().starts_with('{') {
        return Err(RecordError::NotAnObject { start: line.chars().take(60).collect() });
    }
    let fields: Fields = serde_json::from_str(line).map_err(|error| {
        if error.is_eof() {
            RecordError::Unfinished
        } else if line.contains('\r') {
            RecordError::CarriageReturn
        } else {
            RecordError::Json(error)
        }
    })?;
    if let Some(cause) = fields.export_incomplete {
        return Err(RecordError::Incomplete(cause));
    }
    if let Some(start) = fields.export_start {
        return Ok(Line::Start(start));
    }
    if fields.export_end {
        return Ok(Line::End);
    }
    if fields.value.is_none() && fields.value_base64.is_none() {
        return Err(RecordError::NoValue);
    }
    let key_format = fields.key_schema_id.map(|_| "schema").or(fields.key_format.as_deref());
    let value_format = fields.value_schema_id.map(|_| "schema").or(fields.value_format.as_deref());
    Ok(Line::Record(Parsed {
        partition: fields.partition,
        timestamp_ms: fields.timestamp_ms,
        key: data("key", fields.key.as_deref(), key_format, fields.key_base64.as_deref())?,
        value: data(
            "value",
            fields.value.as_deref(),
            value_format,
            fields.value_base64.as_deref(),
        )?,
        console_offset: fields.value_format.as_ref().and(fields.offset),
        may_have_changed_headers: fields
            .headers
            .iter()
            .flatten()
            .any(HeaderFields::may_have_changed),
        headers: headers(fields.headers, fields.headers_base64)?,
    }))
}

fn data(
    part: &'static str,
    json: Option<&RawValue>,
    format: Option<&str>,
    base64: Option<&str>,
) -> Result<Data, RecordError> {
    let shown = json.map(|json| from_json(part, json.get(), format)).transpose()?;
    let bytes = base64.map(|text| from_base64(part, text)).transpose()?;
    match shown {
        Some(shown) if bytes.is_none() => Ok(shown),
        Some(shown) if shown.bytes != bytes.as_ref().map(lossy) => Err(RecordError::Differs(part)),
        _ => Ok(Data { bytes, form: Form::Exact }),
    }
}

fn headers(
    shown: Option<Vec<HeaderFields>>,
    base64: Option<Vec<(String, Option<String>)>>,
) -> Result<Vec<RawHeader>, RecordError> {
    let is_shown = shown.is_some();
    let (mut texts, mut exact) = (Vec::<RawHeader>::new(), Vec::<RawHeader>::new());
    for HeaderFields { name, value, format } in shown.into_iter().flatten() {
        texts.push((name.into(), from_json("header", value.get(), format.as_deref())?.bytes));
    }
    let Some(base64) = base64 else { return Ok(texts) };
    for (name, value) in base64 {
        let value = value.map(|text| from_base64("header", &text)).transpose()?;
        exact.push((from_base64("header", &name)?, value));
    }
    let expected = exact.iter().map(|(name, value)| (lossy(name), value.as_ref().map(lossy)));
    if is_shown && expected.ne(texts) {
        return Err(RecordError::Differs("headers"));
    }
    Ok(exact)
}

/// The text that `consume` prints beside the Base64 of these bytes.
fn lossy(bytes: &Bytes) -> Bytes {
    String::from_utf8_lossy(bytes).into_owned().into()
}

fn from_base64(part: &'static str, text: &str) -> Result<Bytes, RecordError> {
    let bytes = STANDARD.decode(text).map(Bytes::from);
    bytes.map_err(|_| RecordError::Encoding { part, encoding: "Base64" })
}

/// `format` is the console's name for the form of `json`, or `schema` if `consume` decoded it.
fn from_json(part: &'static str, json: &str, format: Option<&str>) -> Result<Data, RecordError> {
    let invalid = |encoding| RecordError::Encoding { part, encoding };
    let verbatim = |form| Ok(Data { bytes: Some(Bytes::copy_from_slice(json.as_bytes())), form });
    let text = json.starts_with('"').then(|| serde_json::from_str::<String>(json));
    let text = text.transpose().map_err(|_| invalid("Unicode"))?;
    let bytes: Vec<u8> = match (format, text) {
        (Some(format), Some(text)) if text.len() >= CONSOLE_TEXT_BYTES => {
            return Err(RecordError::Lossy { part, format: format!("truncated {format}") });
        }
        (Some("schema" | "avro" | "protobuf" | "json-schema"), _) => {
            return verbatim(Form::Decoded);
        }
        (Some("json"), _) => return verbatim(Form::OneLineJson),
        _ if json == "null" => return Ok(Data { bytes: None, form: Form::Exact }),
        (None | Some("text" | "null"), Some(text)) => text.into_bytes(),
        (None | Some("text" | "null"), None) => return verbatim(Form::Exact),
        (Some("hex"), text) => text.as_deref().and_then(from_hex).ok_or(invalid("hexadecimal"))?,
        (Some("int16"), _) => {
            json.parse::<i16>().map_err(|_| invalid("int16"))?.to_be_bytes().into()
        }
        (Some("int32"), _) => {
            json.parse::<i32>().map_err(|_| invalid("int32"))?.to_be_bytes().into()
        }
        (Some("int64"), _) => {
            json.parse::<i64>().map_err(|_| invalid("int64"))?.to_be_bytes().into()
        }
        (Some(format), _) => return Err(RecordError::Lossy { part, format: format.to_owned() }),
    };
    Ok(Data { bytes: Some(bytes.into()), form: Form::Exact })
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| Some((digit(pair.first()?)? << 4 | digit(pair.get(1)?)?) as u8);
    text.as_bytes().chunks(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_value_gives_its_bytes() {
        let cases: [(&str, Option<&[u8]>); 10] = [
            (r#""value":null"#, None),
            (r#""value":"""#, Some(b"")),
            (r#""value":"null\n""#, Some(b"null\n")),
            (r#""value": {"b": 1.10, "a":1e400} "#, Some(br#"{"b": 1.10, "a":1e400}"#)),
            (r#""value_base64":"/w==""#, Some(b"\xff")),
            (r#""value":"\ufffd","value_base64":"/w==""#, Some(b"\xff")),
            (r#""value":"00fF","value_format":"hex""#, Some(b"\0\xff")),
            (r#""value":-2,"value_format":"int16""#, Some(b"\xff\xfe")),
            (r#""value":null,"value_format":"json""#, Some(b"null")),
            (r#""value":"a","value_schema_id":1"#, Some(b"\"a\"")),
        ];
        for (members, expected) in cases {
            match parse(format!("{{{members}}}").as_bytes()) {
                Ok(Line::Record(it)) => {
                    assert_eq!(it.value.bytes.as_deref(), expected, "{members}");
                }
                other => panic!("{members}: {other:?}"),
            }
        }
    }

    #[test]
    fn headers_that_the_console_may_have_changed_are_marked() {
        for (header, expected) in [
            (r#"{"name":"fffe","value":"a","format":"text"}"#, true),
            (r#"{"name":"id","value":[ 1],"format":"json"}"#, true),
            (r#"{"name":"id","value":"a b","format":"text"}"#, false),
            (r#"["fffe","a"]"#, false),
        ] {
            let line = format!(r#"{{"value":null,"headers":[{header}]}}"#);
            let Ok(Line::Record(record)) = parse(line.as_bytes()) else { panic!("{line}") };
            assert_eq!(record.may_have_changed_headers, expected, "{line}");
        }
    }

    #[test]
    fn a_line_that_could_be_misread_is_rejected() {
        for (line, expected) in [
            (r#"[{"value":"a"}]"#, "not a JSON object"),
            (r#"{"value":"a"#, "in the middle"),
            (r#"{"value":"a"}{"value":"b"}"#, "trailing characters at column 14"),
            ("{\"value\":1}\r{\"value\":2}", "contains a CR"),
            (r#"{"key":"a"}"#, "no \"value\""),
            (r#"{"value":"a","timestamp":1}"#, "unknown field `timestamp`"),
            (r#"{"value":"a","value":"b"}"#, "duplicate field"),
            (r#"{"value":"a","timestamp_ms":1.5}"#, "invalid type"),
            (r#"{"value":"\ud800"}"#, "not valid Unicode"),
            (r#"{"value_base64":"!"}"#, "not valid Base64"),
            (r#"{"value":"edited","value_base64":"/w=="}"#, "differ"),
            (r#"{"value":null,"value_base64":"/w=="}"#, "differ"),
            (r#"{"value":"","headers":[],"headers_base64":[["/w==",null]]}"#, "differ"),
            (r#"{"value":"","headers":["a","b"]}"#, "[NAME, VALUE]"),
            (r#"{"value":"abc","value_format":"hex"}"#, "not valid hexadecimal"),
            (r#"{"value":{},"value_format":"protobuf-wire"}"#, "all of its bytes"),
            (r#"{"export_incomplete":"stopped"}"#, "incomplete"),
        ] {
            let error = parse(line.as_bytes()).expect_err(line).to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}

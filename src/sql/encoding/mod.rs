//! The stable binary form of rows, keys and shuffled events.
//!
//! Changelogs and repartition topics contain these bytes, and keys are partitioned by them, so they
//! must never change. `src/sql/README.md` describes them. Values carry their own tags, so
//! decoding needs no schema.

mod reader;

use bytes::Bytes;
use ottla_client::Header;
use ottla_core::base::varint;
pub(crate) use reader::Reader;

use crate::model::{Event, Headers, Result, Row, Value, Window};

/// The first byte of every encoded row and event, and of every value in a task's store.
pub(crate) const VERSION: u8 = 1;

mod tag {
    pub(super) const NULL: u8 = 0;
    pub(super) const FALSE: u8 = 1;
    pub(super) const TRUE: u8 = 2;
    pub(super) const INTEGER: u8 = 3;
    pub(super) const BIGINT: u8 = 4;
    pub(super) const DOUBLE: u8 = 5;
    pub(super) const DECIMAL: u8 = 6;
    pub(super) const STRING: u8 = 7;
    pub(super) const BYTES: u8 = 8;
    pub(super) const DATE: u8 = 9;
    pub(super) const TIME: u8 = 10;
    pub(super) const TIMESTAMP: u8 = 11;
    pub(super) const ARRAY: u8 = 12;
    pub(super) const MAP: u8 = 13;
    pub(super) const STRUCT: u8 = 14;
}

const HAS_WINDOW: u8 = 1;
const HAS_ROW: u8 = 2;
const HAS_OLD: u8 = 4;
const CANONICAL_NAN: u64 = 0x7ff8_0000_0000_0000;

/// A row with its version.
#[must_use]
pub(crate) fn encode_row(row: &[Value]) -> Vec<u8> {
    let mut out = vec![VERSION];
    write_row(row, &mut out);
    out
}

pub(crate) fn decode_row(bytes: &[u8]) -> Result<Row> {
    let mut reader = Reader::versioned(bytes)?;
    let row = reader.row()?;
    reader.finish().map(|()| row)
}

/// The bytes that identify and partition a key. See [`write_key`].
#[must_use]
pub(crate) fn encode_key(key: &[Value]) -> Vec<u8> {
    let mut out = Vec::new();
    write_key(key, &mut out);
    out
}

/// The value of a record in a repartition topic: the whole event, including its key and timestamp.
#[must_use]
pub(crate) fn encode_event(event: &Event) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    write_event(event, &mut out);
    out
}

/// Appends what [`encode_event`] returns.
pub(crate) fn write_event(event: &Event, out: &mut Vec<u8>) {
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    out.push(VERSION);
    out.push(
        flag(event.window.is_some(), HAS_WINDOW)
            | flag(event.row.is_some(), HAS_ROW)
            | flag(event.old.is_some(), HAS_OLD),
    );
    write_signed(event.timestamp_ms, out);
    write_row(&event.key, out);
    if let Some(window) = event.window {
        write_signed(window.start_ms, out);
        write_signed(window.end_ms, out);
    }
    for row in event.row.iter().chain(&event.old) {
        write_row(row, out);
    }
}

pub(crate) fn decode_event(bytes: &[u8]) -> Result<Event> {
    let mut reader = Reader::versioned(bytes)?;
    let flags = reader.byte()?;
    let mut event =
        Event { timestamp_ms: reader.signed()?, key: reader.row()?, ..Event::default() };
    if flags & HAS_WINDOW != 0 {
        event.window = Some(Window { start_ms: reader.signed()?, end_ms: reader.signed()? });
    }
    if flags & HAS_ROW != 0 {
        event.row = Some(reader.row()?);
    }
    if flags & HAS_OLD != 0 {
        event.old = Some(reader.row()?);
    }
    reader.finish().map(|()| event)
}

/// Appends a version and a row with each header's name and value, unless there are no headers.
///
/// They are stored apart from their event, so that a release without them can read the event.
pub(crate) fn write_headers(headers: &[Header], out: &mut Vec<u8>) {
    if headers.is_empty() {
        return;
    }
    out.push(VERSION);
    varint::write(out, 2 * headers.len() as u64);
    for Header { name, value } in headers {
        write_bytes(tag::STRING, name.as_bytes(), out);
        match value {
            Some(value) => write_bytes(tag::BYTES, value, out),
            None => out.push(tag::NULL),
        }
    }
}

pub(crate) fn decode_headers(bytes: &[u8]) -> Result<Headers> {
    if bytes.is_empty() {
        return Ok(Headers::default());
    }
    let header = |pair: &[Value]| match pair {
        [Value::String(name), Value::Null] => Ok(Header { name: name.clone(), value: None }),
        [Value::String(name), Value::Bytes(value)] => {
            Ok(Header { name: name.clone(), value: Some(Bytes::copy_from_slice(value)) })
        }
        _ => Err(reader::corrupt("a header is malformed")),
    };
    decode_row(bytes)?.chunks(2).map(header).collect::<Result<_>>().map(Headers::new)
}

/// Appends a row without a version. [`Reader::row`] reads it.
pub(crate) fn write_row(row: &[Value], out: &mut Vec<u8>) {
    write_values::<false>(row, out);
}

/// Appends a key. [`Reader::row`] reads it.
///
/// Equal keys have equal bytes, whatever the order of a map's entries. No key is a prefix of another.
/// The order of the bytes is not the order of the values.
pub(crate) fn write_key(key: &[Value], out: &mut Vec<u8>) {
    write_values::<true>(key, out);
}

/// Appends eight bytes whose order is that of the numbers. [`Reader::ordered`] reads them.
pub(crate) fn write_ordered(number: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(&(number ^ i64::MIN).to_be_bytes());
}

/// Appends a zigzag varint. [`Reader::signed`] reads it.
pub(crate) fn write_signed(number: i64, out: &mut Vec<u8>) {
    varint::write_long(out, number);
}

fn write_bytes(tag: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(tag);
    varint::write(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn write_values<const IS_KEY: bool>(values: &[Value], out: &mut Vec<u8>) {
    varint::write(out, values.len() as u64);
    for value in values {
        write_value::<IS_KEY>(value, out);
    }
}

fn write_value<const IS_KEY: bool>(value: &Value, out: &mut Vec<u8>) {
    fn number(tag: u8, number: impl Into<i64>, out: &mut Vec<u8>) {
        out.push(tag);
        write_signed(number.into(), out);
    }
    match value {
        Value::Null => out.push(tag::NULL),
        Value::Boolean(false) => out.push(tag::FALSE),
        Value::Boolean(true) => out.push(tag::TRUE),
        Value::Integer(integer) => number(tag::INTEGER, *integer, out),
        Value::Bigint(integer) => number(tag::BIGINT, *integer, out),
        Value::Double(double) => {
            let bits = if double.is_nan() { CANONICAL_NAN } else { double.to_bits() };
            out.push(tag::DOUBLE);
            out.extend_from_slice(&bits.to_be_bytes());
        }
        Value::Decimal { unscaled, scale } => {
            let zigzag = ((unscaled << 1) ^ (unscaled >> 127)).cast_unsigned();
            out.extend_from_slice(&[tag::DECIMAL, *scale]);
            varint::write(out, zigzag as u64);
            varint::write(out, (zigzag >> 64) as u64);
        }
        Value::String(text) => write_bytes(tag::STRING, text.as_bytes(), out),
        Value::Bytes(data) => write_bytes(tag::BYTES, data, out),
        Value::Date(days) => number(tag::DATE, *days, out),
        Value::Time(time_ms) => number(tag::TIME, *time_ms, out),
        Value::Timestamp(timestamp_ms) => number(tag::TIMESTAMP, *timestamp_ms, out),
        Value::Array(elements) => {
            out.push(tag::ARRAY);
            write_values::<IS_KEY>(elements, out);
        }
        Value::Map(entries) => write_map::<IS_KEY>(entries, out),
        Value::Struct(fields) => {
            out.push(tag::STRUCT);
            write_values::<IS_KEY>(fields, out);
        }
    }
}

fn write_map<const IS_KEY: bool>(entries: &[(Value, Value)], out: &mut Vec<u8>) {
    let write_entry = |(key, value): &(Value, Value), out: &mut Vec<u8>| {
        write_value::<IS_KEY>(key, out);
        write_value::<IS_KEY>(value, out);
    };
    out.push(tag::MAP);
    varint::write(out, entries.len() as u64);
    if IS_KEY {
        let mut encoded = vec![Vec::new(); entries.len()];
        entries.iter().zip(&mut encoded).for_each(|(entry, out)| write_entry(entry, out));
        encoded.sort_unstable();
        out.extend(encoded.into_iter().flatten());
    } else {
        entries.iter().for_each(|entry| write_entry(entry, out));
    }
}

#[cfg(test)]
mod tests {
    //! Pins the bytes of the encoding, and feeds the decoder corrupt input.

    use proptest::prelude::*;

    use super::*;
    use crate::model::ErrorKind;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn examples() -> Vec<(Value, &'static str)> {
        vec![
            (Value::Null, "00"),
            (Value::Boolean(false), "01"),
            (Value::Boolean(true), "02"),
            (Value::Integer(-65), "038101"),
            (Value::Bigint(i64::MIN), "04ffffffffffffffffff01"),
            (Value::Double(1.5), "053ff8000000000000"),
            (Value::Decimal { unscaled: -150, scale: 2 }, "0602ab0200"),
            (Value::Decimal { unscaled: 1 << 64, scale: 0 }, "06000002"),
            ("é".into(), "0702c3a9"),
            (Value::Bytes([0, 255].into()), "080200ff"),
            (Value::Date(1), "0902"),
            (Value::Time(2), "0a04"),
            (Value::Timestamp(-2), "0b03"),
            (Value::Array(vec![Value::Null]), "0c0100"),
            (
                Value::Map(vec![("b".into(), Value::Null), ("a".into(), Value::Null)]),
                "0d020701620007016100",
            ),
            (Value::Struct(vec![Value::Boolean(true), Value::Null]), "0e020200"),
        ]
    }

    fn example_event() -> Event {
        Event {
            key: vec!["k".into()],
            window: Some(Window { start_ms: 1, end_ms: 2 }),
            row: Some(examples().into_iter().map(|(value, _)| value).collect()),
            old: Some(Vec::new()),
            timestamp_ms: 3,
        }
    }

    #[test]
    fn bytes_do_not_change() {
        for (value, expected) in examples() {
            let row = vec![value];
            let bytes = encode_row(&row);
            assert_eq!(hex(&bytes), format!("0101{expected}"));
            assert_eq!(decode_row(&bytes).unwrap(), row);
        }
        let event = Event { row: Some(vec![Value::Null]), ..example_event() };
        assert_eq!(hex(&encode_event(&event)), "0107060107016b0204010000");
        for event in [event, example_event(), Event::default()] {
            assert_eq!(decode_event(&encode_event(&event)).unwrap(), event);
        }
        let mut ordered = Vec::new();
        [-1, 1].into_iter().for_each(|number| write_ordered(number, &mut ordered));
        assert_eq!(hex(&ordered), "7fffffffffffffff8000000000000001");
    }

    #[test]
    fn the_bytes_of_headers_do_not_change() {
        let header =
            |value: Option<&'static str>| Header { name: "h".into(), value: value.map(Into::into) };
        let headers = Headers::new(vec![header(Some("x")), header(None), header(Some(""))]);
        for (headers, expected) in
            [(headers, "0106070168080178070168000701680800"), (Headers::default(), "")]
        {
            let mut bytes = Vec::new();
            write_headers(&headers, &mut bytes);
            assert_eq!(hex(&bytes), expected);
            assert_eq!(decode_headers(&bytes), Ok(headers));
        }
        assert_eq!(decode_headers(&encode_row(&["h".into()])).unwrap_err().kind, ErrorKind::Fatal);
    }

    #[test]
    fn equal_keys_have_equal_bytes() {
        let map = |keys: [&str; 2]| Value::Map(keys.map(|key| (key.into(), Value::Null)).into());
        let one = encode_key(&[map(["a", "b"]), Value::Double(f64::NAN)]);
        assert_eq!(one, encode_key(&[map(["b", "a"]), Value::Double(-f64::NAN)]));
        assert_eq!(hex(&one), "020d020701610007016200057ff8000000000000");
    }

    #[test]
    fn corrupt_input_is_rejected() {
        let bytes = encode_event(&example_event());
        for length in 0..bytes.len() {
            assert_eq!(decode_event(&bytes[..length]).unwrap_err().kind, ErrorKind::Fatal);
        }
        let deep = [&[VERSION, 1][..], &[tag::ARRAY, 1].repeat(100_000)].concat();
        for (bytes, cause) in [
            (&[2, 0][..], "version 2"),
            (&[VERSION, 0, 0], "trailing bytes"),
            (&[VERSION, 1, 99], "unknown tag"),
            (&[VERSION, 1, tag::STRING, 1, 0xff], "not UTF-8"),
            (&[VERSION, 0xff, 0xff, 0xff, 0xff, 0x7f], "truncated"),
            (&deep, "nested too deeply"),
        ] {
            let error = decode_row(bytes).unwrap_err();
            assert!(error.message.contains(cause), "{error}");
        }
    }

    proptest! {
        #[test]
        fn numbers_round_trip(integer: i32, bigint: i64, unscaled: i128) {
            let decimal = Value::Decimal { unscaled, scale: 3 };
            let row = vec![Value::Integer(integer), Value::Bigint(bigint), decimal];
            prop_assert_eq!(decode_row(&encode_row(&row)).unwrap(), row);
        }

        #[test]
        fn a_changed_byte_causes_no_panic(index: prop::sample::Index, byte: u8) {
            let mut bytes = encode_event(&example_event());
            *index.get_mut(&mut bytes) = byte;
            prop_assert!(decode_event(&bytes).err().is_none_or(|error| error.kind == ErrorKind::Fatal));
        }
    }
}

//! The formats without a registry.

mod exactness;
mod servers;

use std::sync::Arc;

use bytes::Bytes;
use futures::executor::block_on;
use ottla_client::{ConsumedRecord, Header, Record, partition_for_key};
use proptest::prelude::*;

use super::*;
use crate::model::{
    Event, HeaderColumn, SourceKind, SqlType, TimestampColumn, Window, WindowKind, Windowing,
};
use FormatKind::{Delimited, Json, Kafka};

pub(super) const MONEY: SqlType = SqlType::Decimal { precision: 6, scale: 2 };

pub(super) fn columns(columns: &[(&str, SqlType)]) -> Vec<Column> {
    columns.iter().map(|(name, sql_type)| Column::new(*name, sql_type.clone())).collect()
}

pub(super) fn source(key: (FormatKind, Vec<Column>), value: (FormatKind, Vec<Column>)) -> Source {
    let format = |kind, part, columns: &[Column]| Format {
        is_unwrapped: is_unwrapped(kind, part, columns.len(), None).unwrap(),
        ..Format::of(kind)
    };
    Source {
        name: "PAGE_VIEWS".into(),
        kind: SourceKind::Stream,
        topic: "t".into(),
        partitions: 1,
        key_format: format(key.0, Part::Key, &key.1),
        value_format: format(value.0, Part::Value, &value.1),
        keys: key.1,
        values: value.1,
        headers: Vec::new(),
        window: None,
        timestamp: None,
        is_read_only: false,
        statement: String::new(),
    }
}

fn keyless(kind: FormatKind, values: &[(&str, SqlType)]) -> Source {
    source((Kafka, Vec::new()), (kind, columns(values)))
}

pub(super) fn consumed(record: Record) -> ConsumedRecord {
    let Record { key, value, headers, timestamp_ms } = record;
    ConsumedRecord { offset: 7, timestamp_ms, key, value, headers }
}

pub(super) fn with_value(value: impl AsRef<[u8]>) -> Record {
    Record {
        value: Some(Bytes::copy_from_slice(value.as_ref())),
        timestamp_ms: 5,
        ..Record::default()
    }
}

fn decoder(source: &Source) -> Decoder {
    Decoder::new(source.clone().into(), &Registry::default()).unwrap()
}

fn decode(decoder: &mut Decoder, record: Record) -> Result<Event, String> {
    let mut out = Vec::new();
    block_on(decoder.decode(3, &[consumed(record)], &[], &mut out)).unwrap();
    out.remove(0).map_err(|rejected| {
        assert_eq!(rejected.origin, Some(("t".into(), 3, 7)));
        rejected.error.message
    })
}

fn encode(source: &Source, event: &Event) -> Result<Record, String> {
    let (mut out, source) = (Vec::new(), Arc::new(source.clone()));
    let mut encoder = Encoder::new(source, &Registry::default()).unwrap();
    block_on(encoder.encode(std::slice::from_ref(event), &mut out)).unwrap();
    out.remove(0).map_err(|rejected| rejected.error.message)
}

pub(super) fn text(columns: &[Column], row: &[Value]) -> String {
    let mut out = Vec::new();
    json::write_row(&mut out, columns, row);
    String::from_utf8(out).unwrap()
}

/// The value columns as the REST API shows them, or the cause of the rejection.
fn read(decoder: &mut Decoder, source: &Source, value: impl AsRef<[u8]>) -> String {
    match decode(decoder, with_value(value)) {
        Ok(event) => event.row.map_or("tombstone".into(), |row| text(&source.values, &row)),
        Err(message) => message.split_once(": ").unwrap().1.to_owned(),
    }
}

/// A column of every type, with a row as `/inserts-stream` takes it.
pub(super) fn every_type() -> (Vec<Column>, Vec<Value>) {
    use SqlType::*;
    let inner = Struct(columns(&[("N", Integer), ("L", Array(String.into()))]));
    let all = columns(&[
        ("B", Boolean),
        ("I", Integer),
        ("L", Bigint),
        ("F", Double),
        ("M", MONEY),
        ("S", String),
        ("Y", Bytes),
        ("D", Date),
        ("T", Time),
        ("TS", Timestamp),
        ("A", Array(inner.clone().into())),
        ("P", Map(String.into(), inner.clone().into())),
        ("R", inner),
    ]);
    let row = r#"{"b":true,"i":-1,"l":9007199254740993,"f":1e10,"m":-0.5,"s":"é,\"","y":"AP8=",
        "d":"1969-12-31","t":"01:02:03.004","ts":"2020-01-02T03:04:05+01:00",
        "a":[{"n":1,"l":["x"]}],"p":{"k":{"n":2,"l":[]}},"`R`":{"n":3,"l":["y","z"]}}"#;
    let row = json::read_row(row.as_bytes(), &all).unwrap();
    (all, row)
}

#[test]
fn every_type_has_ksqldbs_text() {
    let (all, row) = every_type();
    assert_eq!(
        text(&all, &row),
        r#"[true,-1,9007199254740993,1.0E10,-0.50,"é,\"","AP8=","1969-12-31","01:02:03.004","2020-01-02T02:04:05.000",[{"N":1,"L":["x"]}],{"k":{"N":2,"L":[]}},{"N":3,"L":["y","z"]}]"#
    );
    let json = r#"{"B":true,"I":-1,"L":9007199254740993,"F":1.0E10,"M":-0.50,"S":"é,\"","Y":"AP8=","D":-1,"T":3723004,"TS":1577930645000,"A":[{"N":1,"L":["x"]}],"P":{"k":{"N":2,"L":[]}},"R":{"N":3,"L":["y","z"]}}"#;
    let delimited = r#"true,-1,9007199254740993,1.0E10,-0.50,"é,""",AP8=,-1,3723004,1577930645000"#;
    for (kind, width, expected) in [(Json, 13, json), (Delimited, 10, delimited)] {
        let source = source((kind, all[..2].to_vec()), (kind, all[..width].to_vec()));
        let event =
            Event { key: row[..2].to_vec(), row: Some(row[..width].to_vec()), ..Event::default() };
        let record = encode(&source, &event).unwrap();
        assert_eq!(
            record.key.as_ref().unwrap(),
            if kind == Json { r#"{"B":true,"I":-1}"# } else { "true,-1" }
        );
        assert_eq!(record.value.as_ref().unwrap(), expected);
        let decoded = decode(&mut decoder(&source), record).unwrap();
        assert_eq!((decoded.key, &decoded.row.unwrap()[2..][..width]), (event.key, &row[..width]));
    }
    for (object, error) in [
        (r#"{"x":1}"#, "no column or field is named x"),
        (r#"{"`i`":1}"#, "no column or field is named `i`"),
        (r#"{"i":1.5}"#, "field I: it is not a valid INTEGER"),
        (r#"{"s":1}"#, "field S: it is not a valid STRING"),
        ("null", "it is not a JSON object"),
    ] {
        assert_eq!(json::read_row(object.as_bytes(), &all).unwrap_err().message, error);
    }
}

#[test]
fn json_values_are_coerced_or_rejected_without_their_contents() {
    use SqlType::*;
    let map = Map(String.into(), Integer.into());
    for (sql_type, value, expected) in [
        (Integer, r#""12""#, "[12]"),
        (Integer, "-1.0", "[-1]"),
        (
            Integer,
            "-1.9",
            "field V: it has a fraction; declare it as DECIMAL or DOUBLE, or accept the loss with \
             ottla.sql.match.ksqldb",
        ),
        (Integer, "2147483648", "it is not a valid INTEGER"),
        (Bigint, "1.5e3", "[1500]"),
        (Bigint, "1e999999999", "it is not a valid BIGINT"),
        (Bigint, r#""secret""#, "it is not a valid BIGINT"),
        (Double, r#""NaN""#, r#"["NaN"]"#),
        (Double, "0.001", "[0.001]"),
        (Double, "true", "it is not a valid DOUBLE"),
        (Boolean, "1", "it is not a valid BOOLEAN"),
        (MONEY, "1234.560", "[1234.56]"),
        (MONEY, "0e999999999", "[0.00]"),
        (MONEY, "1.234", "it does not fit DECIMAL(6, 2)"),
        (MONEY, "10000", "it does not fit DECIMAL(6, 2)"),
        (String, "1.10", r#"["1.10"]"#),
        (String, r#"{ "a" : [1, "\" \\"] }"#, r#"["{\"a\":[1,\"\\\" \\\\\"]}"]"#),
        (String, r#""\u00e9\n""#, r#"["é\n"]"#),
        (Bytes, "1234", "it is not a valid BYTES"),
        (Time, "86400000", "it is not a valid TIME"),
        (Timestamp, "9223372036854775807", r#"["9223372036854775807"]"#),
        (Array(Integer.into()), r#""secret""#, "it is not a valid ARRAY"),
        (Array(Integer.into()), "[1,null]", "[[1,null]]"),
        (map.clone(), r#"{"a":1,"b":2}"#, r#"[{"a":1,"b":2}]"#),
        (map, "[]", "it is not a valid MAP"),
        (Integer, "null", "tombstone"),
    ] {
        let mut source = keyless(Json, &[("V", sql_type)]);
        source.value_format.is_unwrapped = true;
        assert_eq!(read(&mut decoder(&source), &source, value), expected, "{value}");
    }
}

#[test]
fn json_members_match_by_name_and_nesting_is_bounded() {
    let wide: Vec<_> = (0..1000).map(|n| Column::new(n.to_string(), SqlType::Integer)).collect();
    let wide = SqlType::Array(SqlType::Struct(wide).into());
    let source = keyless(Json, &[("ID", SqlType::Integer), ("low", SqlType::Integer), ("W", wide)]);
    let mut reader = decoder(&source);
    for (value, expected) in [
        (r#"{"id":1,"LOW":2,"other":[{}]}"#, "[1,null,null]"),
        (r#"{"low":2,"\u0069d":1}"#, "[1,2,null]"),
        (r#"{"ID":1,"id":2}"#, "[1,null,null]"),
        (r#"{"id":2,"ID":1}"#, "[1,null,null]"),
        ("\0\0\0\0\x01{\"id\":4}", "[4,null,null]"),
        (r#"{"w":[{"7":"secret"}]}"#, "field W: field 7: it is not a valid INTEGER"),
        (r#""secret""#, "it is not a JSON object"),
        (r#"{"id":1} x"#, "it is not valid JSON at line 1, column 10"),
        ("null", "tombstone"),
        (&format!(r#"{{"x":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000)), "[null,null,null]"),
        (
            &format!(r#"{{"w":[{}{{}}]}}"#, "{},".repeat(100)),
            "field W: it expands to too many struct fields",
        ),
    ] {
        assert_eq!(read(&mut reader, &source, value), expected);
    }
    let mut masked = reader.with_mask(&[false, true, false]);
    assert_eq!(read(&mut masked, &source, r#"{"id":"x","low":2,"w":[]}"#), "[null,2,null]");
}

#[test]
fn a_repeated_json_name_fails_the_queries_that_use_it() {
    use SqlType::*;
    let inner = Struct(columns(&[("N", Integer)]));
    let all =
        [("A", Integer), ("S", inner), ("M", Map(String.into(), Integer.into())), ("T", String)];
    let mut source = keyless(Json, &all);
    let is_rejected = |read: std::string::String| read.contains("two members with the same name");
    let mut reader = decoder(&source);
    for (value, is_repeated) in [
        (r#"{"A":1,"A":2}"#, true),
        (r#"{"a":null,"x":0,"a":2}"#, true),
        (r#"{"s":{"n":1,"n":2}}"#, true),
        (r#"{"m":{"k":1,"l":2,"k":3}}"#, true),
        (r#"{"a":1,"s":{"n":1},"x":1,"x":2}"#, false),
    ] {
        assert_eq!(is_rejected(read(&mut reader, &source, value)), is_repeated, "{value}");
    }
    assert!(is_rejected(json::read_row(br#"{"a":1,"a":2}"#, &source.values).unwrap_err().message));
    let text = r#"[null,null,null,"{\"k\":1,\"k\":2}"]"#;
    assert_eq!(read(&mut reader, &source, r#"{"t":{"k":1,"k":2}}"#), text);
    let mut masked = reader.with_mask(&[false, true, true, true]);
    assert!(!is_rejected(read(&mut masked, &source, r#"{"A":1,"A":2}"#)));

    let mut enveloped = source.clone();
    enveloped.value_format.codec = Codec::ConnectJson;
    let envelope = r#"{"schema":null,"payload":{"A":1,"A":2}}"#;
    assert!(is_rejected(read(&mut decoder(&enveloped), &enveloped, envelope)));
    source.set_lossy();
    assert_eq!(read(&mut decoder(&source), &source, r#"{"A":1,"A":2}"#), "[2,null,null,null]");
}

#[test]
fn a_repeated_json_name_fails_its_inferred_column() {
    let wide = String::from_iter((0..200).map(|index| format!(r#""m{index}":1,"#)));
    for (value, is_repeated) in [
        (r#"{"a":1,"b":2,"a":3}"#.to_owned(), true),
        (r#"{"o":{"a":null,"a":1}}"#.to_owned(), true),
        (r#"{"a":1,"o":[{"a":1},{"a":2}]}"#.to_owned(), false),
        (format!(r#"{{{wide}"m150":2}}"#), true),
        (format!(r#"{{{wide}"m200":2}}"#), false),
    ] {
        let mut inference = json::Inference::default();
        inference.add(value.as_bytes(), |_| true);
        let places = Vec::from_iter((0..inference.columns().len()).map(Some));
        let mut row = vec![Value::Null; places.len()];
        let found = inference.read(value.as_bytes(), &places, |_| true, &mut row);
        assert_eq!(matches!(found, json::Found::Invalid(_)), is_repeated, "{value}");
    }
}

#[test]
fn delimited_follows_rfc_4180() {
    let mut source = keyless(Delimited, &[("S", SqlType::String), ("N", SqlType::Integer)]);
    for (value, expected) in [
        ("a b, 1\r\n", r#"["a b",1]"#),
        (",", "[null,null]"),
        ("\"a\"\",\nb\" ,\"2\"", r#"["a\",\nb",2]"#),
        ("a", "it has 1 fields instead of 2"),
        ("a,1,", "it has 3 fields instead of 2"),
        ("\"a\"\"", "a quote is not closed"),
        ("\"a\"b,1", "a quoted field is followed by other text"),
        ("a,1.5", "field N: it is not a valid INTEGER"),
    ] {
        assert_eq!(read(&mut decoder(&source), &source, value), expected);
    }
    source.value_format.codec = Codec::Delimited(Some('¦'));
    for (first, expected) in [("a,b", "a,b¦"), ("a¦", "\"a¦\"¦"), ("", "\"\"¦"), ("#", "\"#\"¦")]
    {
        let event = Event { row: Some(vec![first.into(), Value::Null]), ..Event::default() };
        assert_eq!(encode(&source, &event).unwrap().value.unwrap(), expected);
    }
}

#[test]
fn keys_have_the_bytes_and_windows_of_kafka_streams() {
    let window = Window { start_ms: 1, end_ms: 3 };
    let time = |ms: i64| ms.to_be_bytes().to_vec();
    for (sql_type, key, bytes) in [
        (SqlType::Integer, Value::Integer(-2), vec![255, 255, 255, 254]),
        (SqlType::Bigint, Value::Bigint(2), time(2)),
        (SqlType::Double, Value::Double(1.0), vec![0x3f, 0xf0, 0, 0, 0, 0, 0, 0]),
        (SqlType::String, "".into(), Vec::new()),
    ] {
        for (kind, suffix) in [
            (WindowKind::Tumbling { size_ms: 2 }, time(1)),
            (WindowKind::Session { gap_ms: 0 }, [time(3), time(1)].concat()),
        ] {
            let key_column = columns(&[("K", sql_type.clone())]);
            let mut source =
                source((Kafka, key_column), (Kafka, columns(&[("V", SqlType::String)])));
            source.window = Some(Windowing { kind, grace_ms: None, retention_ms: None });
            let tombstone =
                Event { key: vec![key.clone()], window: Some(window), ..Event::default() };
            let record = encode(&source, &tombstone).unwrap();
            assert_eq!(record.key.as_ref().unwrap(), &[bytes.clone(), suffix].concat());
            let encoder = Encoder::new(source.clone().into(), &Registry::default()).unwrap();
            assert_eq!(encoder.partition(&record, 97), Some(partition_for_key(&bytes, 97)));
            assert_eq!(decode(&mut decoder(&source), record.clone()), Ok(tombstone));
            let row = decode(&mut decoder(&source), Record { key: record.key, ..with_value("v") });
            assert_eq!(
                text(&source.row_columns()[1..], &row.unwrap().row.unwrap()[1..]),
                r#"["v",5,3,7,1,3]"#
            );
            let short = Record { key: Some("abc".into()), ..Record::default() };
            assert!(decode(&mut decoder(&source), short).unwrap_err().contains("too short"));
            let nulls =
                Event { key: vec![Value::Null], row: Some(vec![Value::Null]), ..Event::default() };
            assert_eq!(encode(&source, &nulls), Ok(Record::default()));
        }
    }
}

#[test]
fn headers_and_the_timestamp_column_fill_the_row() {
    let mut source = keyless(Json, &[("AT", SqlType::String)]);
    let pattern = Some("yyyy-MM-dd HH:mm:ssX".to_owned());
    source.timestamp = Some(TimestampColumn { name: "AT".into(), pattern });
    let entry = SqlType::Struct(columns(&[("KEY", SqlType::String), ("VALUE", SqlType::Bytes)]));
    source.headers = vec![
        HeaderColumn { column: Column::new("ALL", SqlType::Array(entry.into())), header: None },
        HeaderColumn { column: Column::new("H", SqlType::Bytes), header: Some("h".into()) },
    ];
    let header =
        |value: Option<&'static str>| Header { name: "h".into(), value: value.map(Into::into) };
    let headers = vec![header(None), header(Some("b"))];
    let record = Record { headers, ..with_value(r#"{"at":"1970-01-01 01:00:02+01"}"#) };
    let mut reader = decoder(&source).with_mask(&[false]);
    let event = decode(&mut reader, record).unwrap();
    assert_eq!(
        text(&source.row_columns(), event.row.as_ref().unwrap()),
        r#"["1970-01-01 01:00:02+01",[{"KEY":"h","VALUE":null},{"KEY":"h","VALUE":"Yg=="}],"Yg==",2000,3,7]"#
    );
    for (value, reason) in [
        ("{}", "is null"),
        (r#"{"at":"secret"}"#, "does not match its TIMESTAMP_FORMAT"),
        (r#"{"at":"1969-01-01 00:00:00Z"}"#, "is before 1970"),
    ] {
        assert_eq!(
            decode(&mut reader, with_value(value)),
            Err(format!("the TIMESTAMP column AT {reason}"))
        );
    }
    assert_eq!(decode(&mut reader, with_value("null")).unwrap().timestamp_ms, 5);
    let event = Event { row: Some(event.row.unwrap()[..1].to_vec()), ..Event::default() };
    assert_eq!(encode(&source, &event).unwrap().timestamp_ms, 2000);
    assert!(check_source(&source).unwrap_err().message.contains("read the same header"));
    source.headers.pop();
    assert_eq!(check_source(&source), Ok(()));
}

#[test]
fn a_format_rejects_the_columns_that_it_cannot_hold() {
    let map =
        |key: SqlType| SqlType::Array(SqlType::Map(key.into(), SqlType::Integer.into()).into());
    for (kind, part, types, error) in [
        (Kafka, Part::Key, vec![SqlType::Integer; 2], "only one column"),
        (Kafka, Part::Value, vec![SqlType::Boolean], "no serializer"),
        (Delimited, Part::Value, vec![map(SqlType::String)], "no nested types"),
        (Json, Part::Key, vec![map(SqlType::String)], "cannot contain a map"),
        (Json, Part::Value, vec![map(SqlType::Integer)], "must be strings"),
        (FormatKind::None, Part::Key, vec![SqlType::Integer], "allows no key column"),
        (FormatKind::None, Part::Value, vec![], "only for keys"),
    ] {
        let columns: Vec<_> = types.into_iter().map(|it| Column::new("C", it)).collect();
        let message =
            check_columns(&keyless(kind, &[]).value_format, part, &columns).unwrap_err().message;
        assert!(message.contains(error), "{message}");
    }
    let unwraps = |kind, columns, wraps| is_unwrapped(kind, Part::Value, columns, wraps).ok();
    assert_eq!(
        [None, Some(true), Some(false)].map(|it| unwraps(Json, 1, it)),
        [Some(false), Some(false), Some(true)]
    );
    assert_eq!([unwraps(Json, 2, Some(false)), unwraps(Kafka, 1, Some(true))], [None; 2]);
    let avro = keyless(FormatKind::Avro, &[("V", SqlType::String)]);
    let error = Decoder::new(avro.into(), &Registry::default()).err().unwrap();
    assert!(error.message.contains("ksql.schema.registry.url"));
}

fn inferred(samples: &[impl AsRef<[u8]>]) -> Vec<Column> {
    let mut inference = json::Inference::default();
    for sample in samples {
        inference.add(sample.as_ref(), |_| false);
    }
    inference.columns()
}

#[test]
fn columns_are_inferred_from_samples() {
    let infer = |samples: &[&str]| SqlType::Struct(inferred(samples)).to_string();
    let samples = [
        r#"{"z":1,"n":1,"c":1,"o":{"a":[]},"u":null}"#,
        r#"{"n":1.5,"c":{},"o":{"a":[true]}}"#,
        "{",
    ];
    assert_eq!(
        infer(&samples),
        "STRUCT<`z` BIGINT, `n` DOUBLE, `c` STRING, `o` STRUCT<`a` ARRAY<BOOLEAN>>, `u` STRING>"
    );
    let deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(10_000), "]".repeat(10_000));
    assert_eq!(infer(&[&deep]).matches("ARRAY").count(), 16);
}

#[test]
fn an_inferred_type_keeps_every_number() {
    for (numbers, expected) in [
        ("1 -9223372036854775808 -0", "BIGINT"),
        ("1 9223372036854775808", "DECIMAL(38, 0)"),
        ("1 1.0", "DOUBLE"),
        ("9007199254740992 0.30000000000000004 1e308 5e-324 100000000000000000000", "DOUBLE"),
        ("9007199254740993 1.250", "DECIMAL(38, 2)"),
        ("1.00000000000000001 25e-20", "DECIMAL(38, 20)"),
        ("9007199254740993 1e37", "DECIMAL(38, 0)"),
        ("9007199254740993 1e38", "STRING"),
        ("1 1e400", "STRING"),
        ("1 1e-400", "STRING"),
    ] {
        let records = Vec::from_iter(numbers.split(' ').map(|it| format!(r#"{{"n":{it}}}"#)));
        assert_eq!(inferred(&records)[0].sql_type.to_string(), expected, "{numbers}");
    }
}

#[test]
fn a_record_is_a_misfit_exactly_if_it_would_change_a_column() {
    let values = r#"null true 1 1.5 1e2 9007199254740993 18446744073709551615 0.1234567890123456789
        1e400 {} {"a":null} {"a":1} {"a":1.5} {"b":1} [] [1] [1.5] [{"a":1}] [[]] "x""#;
    let records = Vec::from_iter(values.split_whitespace().map(|it| format!(r#"{{"n":{it}}}"#)));
    for (first, second) in
        records.iter().flat_map(|it| records.iter().map(move |other| (it, other)))
    {
        let mut inference = json::Inference::default();
        inference.add(first.as_bytes(), |_| false);
        let read = |inference: &json::Inference| {
            let found = inference.read(second.as_bytes(), &[Some(0)], |_| true, &mut [Value::Null]);
            matches!(found, json::Found::Fields)
        };
        let (fits, columns) = (read(&inference), inference.columns());
        inference.add(second.as_bytes(), |_| false);
        assert!(read(&inference), "{first} {second}");
        // Text needs no other type, but one that only stood in for a missing type does.
        let had_no_type = columns[0].sql_type.to_string().contains("STRING");
        let is_unchanged = columns == inference.columns();
        assert!(fits == is_unchanged || (is_unchanged && had_no_type), "{first} {second}");
    }
}

#[test]
fn a_field_beyond_the_limit_of_columns_is_inferred_if_it_is_wanted() {
    let members = Vec::from_iter((0..2010).map(|index| format!(r#""f{index}":1"#)));
    let mut inference = json::Inference::default();
    inference.add(format!("{{{}}}", members.join(",")).as_bytes(), |name| name == "f2005");
    let columns = inference.columns();
    assert_eq!((columns.len(), &*columns[2000].name, inference.is_full), (2001, "f2005", true));
}

#[test]
fn the_printer_narrows_its_guess() {
    let print = |records: &[&[u8]]| {
        let mut printer = Printer::new("t", Part::Key, &Registry::default());
        let mut print =
            |bytes: &&[u8]| block_on(printer.print(Some(&Bytes::copy_from_slice(bytes)), None));
        let texts: Vec<_> = records.iter().map(&mut print).collect();
        format!("{}: {}", printer.formats(), texts.join(" "))
    };
    assert_eq!(print(&[b"{}"]), "JSON or KAFKA_STRING: {}");
    assert_eq!(print(&[b"abcd", b"\0\0\0\x01", b"abcd"]), "KAFKA_INT: abcd 1 1633837924");
    assert_eq!(
        print(&[b"k\0\0\0\0\0\0\0\x09"]),
        "HOPPING(KAFKA_STRING) or TUMBLING(KAFKA_STRING): [k@9/-]"
    );
    assert_eq!(print(&[b"\xff", b"a"]), r"unknown, or a mix of formats: \xff a");
}

proptest! {
    #[test]
    fn values_round_trip_and_no_input_panics(
        string in "[ -~\r\né😀]{1,12}",
        double in any::<f64>(),
        unscaled in 1 - 10_i128.pow(38)..10_i128.pow(38),
        scale in 0..=38_u8,
        noise in r#"[-0-9e.,:"\\{}\[\]sfm é]{0,24}"#,
    ) {
        let decimal = SqlType::Decimal { precision: 38, scale };
        let row = vec![string.as_str().into(), Value::Double(double), Value::Decimal { unscaled, scale }];
        for kind in [Json, Delimited] {
            let source = keyless(kind, &[("S", SqlType::String), ("F", SqlType::Double), ("M", decimal.clone())]);
            let record = encode(&source, &Event { row: Some(row.clone()), ..Event::default() }).unwrap();
            let mut reader = decoder(&source);
            prop_assert_eq!(&decode(&mut reader, record).unwrap().row.unwrap()[..3], &row[..]);
            for value in [noise.clone(), format!(r#"{{"m":"{noise}"}}"#), format!(",,{noise}")] {
                let _ = decode(&mut reader, with_value(value));
            }
        }
    }
}

pub(super) fn without_registry(source: Source) -> Source {
    let codec = Codec::ProtobufNosr(source.value_format.codec.nullable());
    Source { value_format: Format { codec, ..source.value_format }, ..source }
}

#[test]
fn protobuf_without_a_registry_follows_the_wire_format() {
    use SqlType::*;
    let pair = Struct(columns(&[("A", Integer), ("B", String)]));
    for (sql_type, value, expected) in [
        (Integer, &b"\x08\x96\x01"[..], "[150]"),
        (Integer, b"", "[0]"),
        (Integer, b"\x08\x01\x12\x01x\x1d\0\0\0\0\x08\x02", "[2]"),
        (Integer, b"\x08\x80\x80\x80\x80\x10", "field V: it is not a valid INTEGER"),
        (Integer, b"\x0a\x01x", "field V: it is not a valid INTEGER"),
        (Double, b"\x0d\0\0\x20\x40", "[2.5]"),
        (String, b"\x0a\x01\xff", "field V: it is not a valid STRING"),
        (String, b"\x0a\x05x", "the data ends in the middle of a value"),
        (Array(Bigint.into()), b"\x08\x01\x0a\x02\x02\x03", "[[1,2,3]]"),
        (pair.clone(), b"\x0a\x02\x08\x01\x0a\x03\x12\x01x", r#"[{"A":1,"B":"x"}]"#),
        (pair, b"", "[null]"),
        (MONEY, b"\x0a\x05\x0a\x01\x0f\x18\x01", "[1.50]"),
        (MONEY, b"\x0a\x05\x0a\x01\x0f\x18\x03", "field V: it does not fit DECIMAL(6, 2)"),
        (Date, b"\x0a\x06\x08\x01\x10\x0d\x18\x01", "field V: it is not a valid DATE"),
    ] {
        let source = without_registry(keyless(FormatKind::Protobuf, &[("V", sql_type)]));
        assert_eq!(read(&mut decoder(&source), &source, value), expected, "{value:?}");
    }
    let nested = keyless(FormatKind::Protobuf, &[("V", Array(Array(Integer.into()).into()))]);
    assert!(
        check_source(&without_registry(nested))
            .unwrap_err()
            .message
            .contains("no arrays of arrays")
    );
}

proptest! {
    #[test]
    fn a_changed_protobuf_byte_causes_no_panic(index: prop::sample::Index, byte: u8) {
        let (all, row) = every_type();
        let source = without_registry(source((Kafka, Vec::new()), (FormatKind::Protobuf, all)));
        let event = Event { row: Some(row.clone()), ..Event::default() };
        let (mut value, mut decoder) = (encode(&source, &event).unwrap().value.unwrap().to_vec(), decoder(&source));
        prop_assert_eq!(read(&mut decoder, &source, &value), text(&source.values, &row));
        *index.get_mut(&mut value) = byte;
        read(&mut decoder, &source, &value);
    }
}

#[test]
fn a_field_that_a_header_marks_as_inexact_rejects_a_query_that_uses_it() {
    let row =
        |field| SqlType::Struct(columns(&[("ID", SqlType::Double), (field, SqlType::Double)]));
    for (column, is_used, fields, is_rejected) in [
        (("AFTER", row("N")), true, None, true),
        (("AFTER", row("N")), true, Some(&[0, 1][..]), true),
        (("AFTER", row("N")), true, Some(&[0]), false),
        (("N", SqlType::Double), true, None, true),
        (("AFTER", row("N")), false, None, false),
        (("AFTER", row("OTHER")), true, None, false),
        (("BEFORE", row("N")), true, None, false),
    ] {
        let mut source = keyless(Json, &[column]);
        fields.inspect(|fields| source.set_used_fields(0, fields));
        for name in ["__ottla.exact.n", "__ottla.unchanged.n", "__ottla.missing.n"] {
            let mut record = with_value(r#"{"n": null, "after": {"n": null}}"#);
            record.headers.push(Header { name: name.into(), value: Some("true".into()) });
            let error = decode(&mut decoder(&source).with_mask(&[is_used]), record).err();
            assert_eq!(error.is_some_and(|it| it.contains(name)), is_rejected, "{name} {source:?}");
        }
    }
}

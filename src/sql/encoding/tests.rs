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

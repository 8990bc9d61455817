use serde_json::{Value, json};

use super::*;
use crate::format::limits;

const ORDER: &str = r#"{"type":"record","name":"Order","namespace":"shop","fields":[
    {"name":"id","type":"long"},
    {"name":"note","type":["null","string"],"default":null},
    {"name":"state","type":{"type":"enum","name":"State","symbols":["NEW","PAID"]},"default":"NEW"},
    {"name":"lines","default":[],"type":{"type":"array","items":["null",
        {"type":"record","name":"Line","fields":[{"name":"count","type":"int"}]}]}}]}"#;

fn encode_error(text: &str, value: &Value) -> String {
    schema(text).encode(value, None).unwrap_err().message
}

#[test]
fn values_convert_in_both_directions() {
    let cases: &[(&str, Value, &[u8])] = &[
        (r#""null""#, json!(null), b""),
        (r#""boolean""#, json!(true), b"\x01"),
        (r#""int""#, json!(-64), b"\x7f"),
        (r#""int""#, json!(i32::MIN), b"\xff\xff\xff\xff\x0f"),
        (r#""long""#, json!(i64::MAX), b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        (r#""float""#, json!(0.1), b"\xcd\xcc\xcc\x3d"),
        (r#""float""#, json!("-Infinity"), b"\0\0\x80\xff"),
        (r#""double""#, json!("NaN"), b"\0\0\0\0\0\0\xf8\x7f"),
        (r#""string""#, json!("é"), b"\x04\xc3\xa9"),
        (r#""bytes""#, json!("\u{0}\u{ff}"), b"\0\xff"),
        (r#"["bytes"]"#, json!({"bytes": "\u{ff}"}), b"\0\x02\xff"),
        (r#"{"type":"fixed","name":"F","size":2}"#, json!("a\u{80}"), b"a\x80"),
        (r#"{"type":"map","values":"int"}"#, json!({"a": 1}), b"\x02\x02a\x02\0"),
        (r#"{"type":"array","items":"null"}"#, json!([null, null]), b"\x04\0"),
        (
            ORDER,
            json!({"id": 1, "note": {"string": "x"}, "state": "PAID", "lines": [{"shop.Line": {"count": 3}}]}),
            b"\x02\x02\x02x\x02\x02\x02\x06\0",
        ),
    ];
    for (text, value, payload) in cases {
        let schema = schema(text);
        assert_eq!(schema.encode(value, None).as_deref(), Ok(*payload), "{text}");
        assert_eq!(schema.decode(payload).as_ref(), Ok(value), "{text}");
        assert_eq!(schema.validate(payload), Ok(()), "{text}");
    }
}

#[test]
fn blocks_may_state_their_size() {
    let schema = schema(r#"{"type":"array","items":"int"}"#);
    assert_eq!(schema.decode(b"\x03\x04\x02\x04\x02\x06\0"), Ok(json!([1, 2, 3])));
}

#[test]
fn invalid_payloads_are_rejected_with_their_path() {
    let cases: &[(&str, &[u8], &str)] = &[
        (ORDER, b"", "at /id: the payload ends"),
        (ORDER, b"\x02\x04", "at /note: the index is 2, but the union has 2"),
        (ORDER, b"\x02\x02\x02\xff", "at /note: a string is not valid UTF-8"),
        (ORDER, b"\x02\x02\x01", "at /note: the length -1 is negative"),
        (ORDER, b"\x02\x02\xfe\xff\xff\xff\xff\xff\xff\xff\x7f", "at /note: the payload ends"),
        (ORDER, b"\x02\0\x01", "at /state: the index is -1"),
        (
            ORDER,
            b"\x02\0\0\x04\0\x02\xff\xff\xff\xff\x1f",
            "at /lines/1/count: an integer has more than 32",
        ),
        (ORDER, b"\x02\0\0\x01\x04\0\0", "at /lines: a block's size"),
        (ORDER, b"\x02\0\0\0!!", "at /: the value ends 2 bytes before"),
        (r#""long""#, &[0x80; 11], "at /: an integer has more than 64"),
        (
            r#"{"type":"map","values":"boolean"}"#,
            b"\x02\x06a/\n\x02",
            "at /a~1\\n: a boolean must be",
        ),
    ];
    for (text, payload, message) in cases {
        let error = schema(text).validate(payload).unwrap_err();
        assert!(error.message.starts_with(message), "{error}");
        assert_eq!(schema(text).decode(payload), Err(error));
    }
}

#[test]
fn encoding_fills_in_defaults_and_infers_branches() {
    let order = schema(ORDER);
    let payload = order.encode(&json!({"id": 1, "note": "x", "lines": [null, {"count": 3}]}), None);
    assert_eq!(
        order.decode(&payload.unwrap()).unwrap(),
        json!({"id": 1, "note": {"string": "x"}, "state": "NEW", "lines": [null, {"shop.Line": {"count": 3}}]})
    );
    let numbers = schema(&record("R", r#"{"name":"f","type":["null","int","long"],"default":1}"#));
    assert_eq!(numbers.encode(&json!({}), None).unwrap(), b"\x02\x02");
    assert_eq!(numbers.encode(&json!({"f": 1_i64 << 31}), None).unwrap()[0], 4);
    // The key names a branch, but the value fits only the map.
    let map = schema(r#"["string",{"type":"map","values":"int"}]"#);
    assert_eq!(map.encode(&json!({"string": 1}), None).unwrap(), b"\x02\x02\x0cstring\x02\0");
}

#[test]
fn invalid_values_are_rejected_with_their_path() {
    let cases = [
        (ORDER, json!({}), "at /id: the field is missing"),
        (ORDER, json!({"id": 1, "ID": 2}), "at /: the record has no field \"ID\""),
        (ORDER, json!({"id": 1.5}), "at /id: expected long, but found 1.5"),
        (ORDER, json!({"id": 1, "note": 5}), "at /note: no branch of the union matches 5"),
        (ORDER, json!({"id": 1, "state": "OLD"}), "at /state: enum shop.State has no symbol"),
        (
            ORDER,
            json!({"id": 1, "lines": [{"count": 1_i64 << 31}]}),
            "at /lines/0/count: expected int",
        ),
        (r#"["int","long"]"#, json!(1), "at /: the value matches both int and long"),
        (r#""float""#, json!(1e300), "at /: expected float"),
        (r#""double""#, json!("1"), "at /: expected double"),
        (r#""bytes""#, json!("€"), "at /: bytes must be"),
        (r#"{"type":"fixed","name":"F","size":2}"#, json!("a"), "at /: expected 2 bytes"),
    ];
    for (text, value, message) in cases {
        let error = encode_error(text, &value);
        assert!(error.starts_with(message), "{error}");
    }
}

#[test]
fn nesting_is_bounded() {
    let list = schema(&record("L", &field("next", r#"["null","L"]"#)));
    let payload = |links| [vec![2; links], vec![0]].concat();
    let deepest = list.decode(&payload(limits::DEPTH - 1)).unwrap();
    assert_eq!(list.encode(&deepest, None).unwrap(), payload(limits::DEPTH - 1));
    assert!(
        list.encode(&json!({"next": deepest}), None).unwrap_err().message.contains("nests more")
    );
    assert!(list.validate(&payload(1 << 20)).unwrap_err().message.contains("nests more"));
    let endless = schema(&record("R", &field("f", "\"R\"")));
    assert!(endless.decode(b"").unwrap_err().message.contains("nests more"));
}

#[test]
fn values_that_occupy_no_bytes_are_bounded() {
    let nulls = schema(r#"{"type":"array","items":"null"}"#);
    let countless = b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01\0";
    assert!(nulls.validate(countless).unwrap_err().message.contains("more than 1024 values"));
    assert!(nulls.decode(countless).is_err());
    assert!(nulls.encode(&Value::Array(vec![Value::Null; 2_000]), None).is_err());
    let doubling = chain(60, "", |previous| [field("a", previous), field("b", previous)].join(","));
    let error = parse_with("\"T59\"", &doubling).unwrap().validate(b"").unwrap_err();
    assert!(error.message.contains("more than 1024 values"));
}

#[test]
fn decoded_size_is_bounded() {
    let item = record("R", &field(&"f".repeat(1_000), "\"boolean\""));
    let items = schema(&format!(r#"{{"type":"array","items":{item}}}"#));
    let payload = [b"\x80\x80\x10".to_vec(), vec![0; (1 << 17) + 1]].concat();
    assert_eq!(items.validate(&payload), Ok(()));
    assert!(items.decode(&payload).unwrap_err().message.contains("read the record as binary"));
}

#[test]
fn the_search_for_untagged_branches_is_bounded() {
    let fields = [field("text", "\"string\""), field("next", r#"["A","B"]"#)].join(",");
    let text = format!("[{},{}]", record("A", &fields), record("B", &fields));
    let link = |next, _| json!({"text": "x".repeat(10_000), "next": next});
    let error = encode_error(&text, &(0..60).fold(Value::Null, link));
    assert!(error.contains("too complex to encode"), "{error}");
}

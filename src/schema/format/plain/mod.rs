//! Plain JSON: values as people read and type them.
//!
//! Each format translates between plain JSON and its own JSON encoding, so payloads pass the same
//! codecs and limits in both styles. Plain JSON is text throughout: numbers keep every digit, and
//! fields keep the schema's order.
//!
//! Invariant: encoding the plain JSON of a payload gives the same value again.

pub(super) mod calendar;
pub(super) mod decimal;
mod tree;

use std::cmp::Ordering;

use decimal::Decimal;

use super::{Parsed, PayloadError, Schema, guarded};

/// The longest plain JSON of one payload, which repeats names that the payload does not hold.
pub(super) const OUTPUT_BYTES: usize = 128 << 20;

/// The JSON form of a payload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum JsonStyle {
    /// Avro's JSON encoding, or Protobuf's JSON mapping.
    #[default]
    Standard,
    Plain,
}

/// Why JSON text cannot become a payload.
#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    #[error(transparent)]
    Mismatch(#[from] PayloadError),
}

impl Schema {
    /// Converts a payload to one line of JSON.
    pub fn to_json(&self, payload: &[u8], style: JsonStyle) -> Result<String, PayloadError> {
        let convert = || match (style, &self.parsed) {
            (JsonStyle::Standard, _) => self.decode(payload).map(|value| value.to_string()),
            (JsonStyle::Plain, Parsed::Avro(schema)) => schema.decode_plain(payload),
            (JsonStyle::Plain, Parsed::Protobuf(schema)) => schema.decode_plain(payload),
            (JsonStyle::Plain, Parsed::Json(schema)) => {
                schema.validate(payload).map(|()| compact_json(&String::from_utf8_lossy(payload)))
            }
        };
        guarded(convert).map_err(PayloadError::new)?
    }

    /// Converts JSON to a payload. `message` selects a Protobuf message other than the first.
    pub fn encode_json(
        &self,
        json: &[u8],
        style: JsonStyle,
        message: Option<&str>,
    ) -> Result<Vec<u8>, JsonError> {
        if style == JsonStyle::Standard {
            return Ok(self.encode(&serde_json::from_slice(json)?, message)?);
        }
        let convert = || {
            let raw = serde_json::from_slice(json)?;
            let value = tree::read(raw)?;
            Ok(match &self.parsed {
                Parsed::Avro(schema) => schema.encode_plain(&value)?,
                Parsed::Protobuf(schema) => schema.encode_plain(&value, message)?,
                Parsed::Json(schema) => {
                    let payload = compact_json(raw.get()).into_bytes();
                    schema.validate(&payload).map(|()| payload)?
                }
            })
        };
        guarded(convert).map_err(PayloadError::new)?
    }

    /// Like [`Self::encode_json`], with a warning if valid JSON probably does not mean what was typed.
    pub fn encode_typed_json(
        &self,
        json: &[u8],
        style: JsonStyle,
        message: Option<&str>,
    ) -> Result<(Vec<u8>, Option<String>), JsonError> {
        let (JsonStyle::Standard, Parsed::Avro(schema)) = (style, &self.parsed) else {
            return Ok((self.encode_json(json, style, message)?, None));
        };
        let value = serde_json::from_slice(json)?;
        Ok(guarded(|| schema.encode_with_warning(&value)).map_err(PayloadError::new)??)
    }
}

/// Removes the white space between the tokens of valid JSON. Numbers and the order of members stay
/// as they are.
#[must_use]
pub fn compact_json(json: &str) -> String {
    let (mut in_string, mut is_escaped) = (false, false);
    let is_kept = |c: &char| {
        let is_kept = in_string || !c.is_ascii_whitespace();
        in_string ^= *c == '"' && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        is_kept
    };
    json.chars().filter(is_kept).collect()
}

/// The exact order of two decimal numbers. `None` if a text is not one.
#[must_use]
pub fn compare_decimals(left: &str, right: &str) -> Option<Ordering> {
    Some(Decimal::parse(left)?.compare(&Decimal::parse(right)?))
}

/// Fails if an unscaled value, in big-endian two's complement, has more than `precision` digits.
pub fn check_precision(unscaled: &[u8], precision: u64) -> Result<(), PayloadError> {
    decimal::check_precision(unscaled, precision).map_err(PayloadError::new)
}

/// Appends `text` as a JSON string.
pub(super) fn push_string(out: &mut String, text: &str) {
    out.push_str(&serde_json::to_string(text).unwrap_or_default());
}

/// Appends the comma before an item or a member, unless it is the first.
pub(super) fn push_separator(out: &mut String) {
    if !out.ends_with(['[', '{']) {
        out.push(',');
    }
}

/// Appends the name of an object's next member.
pub(super) fn push_name(out: &mut String, name: &str) {
    push_separator(out);
    push_string(out, name);
    out.push(':');
}

pub(super) fn too_long() -> String {
    format!("the JSON exceeds {} MiB; read the record as binary", OUTPUT_BYTES >> 20)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{JsonStyle::*, calendar::Temporal, *};
    use crate::format::Format;

    const AMOUNT: &str = r#"{"type":"bytes","logicalType":"decimal","precision":10,"scale":2}"#;

    fn avro(text: &str) -> Schema {
        Schema::parse(Format::Avro, text, &[]).unwrap()
    }

    fn logical(kind: &str, name: &str) -> String {
        format!(r#"{{"type":"{kind}","logicalType":"{name}"}}"#)
    }

    fn fixed(size: usize, rest: &str) -> String {
        format!(r#"{{"type":"fixed","name":"F","size":{size},"logicalType":{rest}}}"#)
    }

    fn encode(schema: &Schema, json: &str, style: JsonStyle) -> Result<Vec<u8>, String> {
        schema.encode_json(json.as_bytes(), style, None).map_err(|error| error.to_string())
    }

    /// Checks that `typed` is stored as `standard` is, and that it is shown as `shown`, which is too.
    #[track_caller]
    fn assert_converts(schema: &Schema, typed: &str, standard: &str, shown: &str) {
        let payload = encode(schema, typed, Plain).unwrap();
        assert_eq!(Ok(&payload), encode(schema, standard, Standard).as_ref(), "{typed}");
        assert_eq!(schema.to_json(&payload, Plain).unwrap(), shown);
        assert_eq!(encode(schema, shown, Plain), Ok(payload), "{shown}");
    }

    #[track_caller]
    fn assert_rejected(schema: &Schema, json: &str, style: JsonStyle, cause: &str) {
        let error = encode(schema, json, style).unwrap_err();
        assert!(error.contains(cause), "{json}: {error}");
    }

    #[test]
    fn an_order_is_typed_and_shown_as_people_write_it() {
        let schema = avro(&format!(
            r#"{{"type":"record","name":"Order","fields":[
            {{"name":"note","type":["null","string"],"default":null}},
            {{"name":"amount","type":{AMOUNT}}}]}}"#
        ));
        let (stored, shown) = (r#"{"amount":"\u0007Ï"}"#, r#"{"note":null,"amount":19.99}"#);
        assert_converts(&schema, r#"{"amount":19.99}"#, stored, shown);
        assert_converts(&schema, r#"{"amount":"19.99"}"#, stored, shown);
        let gift = r#"{"note":"gift","amount":19.99}"#;
        assert_converts(&schema, gift, r#"{"amount":"\u0007Ï","note":{"string":"gift"}}"#, gift);
        assert_rejected(
            &schema,
            r#"{"amount":"19.99"}"#,
            Standard,
            "/amount: the decimal has more than the 10",
        );
        for (json, cause) in [
            (r#"{"amount":19.999}"#, "at /amount: the decimal has more than 2 digits after"),
            (r#"{"amount":100000000}"#, "10 digits of its precision"),
            (r#"{"amount":1e999999999}"#, "10 digits of its precision"),
            (r#"{"amount":"1,5"}"#, "expected a decimal"),
            (r#"{"amount":1,"amount":2}"#, "is repeated"),
            (r#"{"amount":1,"extra":2}"#, "no field \"extra\""),
            ("{}", "at /amount: the field is missing"),
            (&format!("{}{}", "[".repeat(5_000), "]".repeat(5_000)), "levels deep"),
        ] {
            assert_rejected(&schema, json, Plain, cause);
        }
    }

    #[test]
    fn the_standard_encoding_checks_every_decimal() {
        let small = fixed(2, r#""decimal","precision":2"#);
        for (schema, json) in [
            (AMOUNT, r#""19.99""#),
            (&format!(r#"["null",{AMOUNT}]"#), r#"{"bytes":"19.99"}"#),
            (&small, r#""\u0000d""#),
            (&small, r#""ÿ\u009c""#),
        ] {
            assert_rejected(&avro(schema), json, Standard, "of its precision");
        }
        assert_converts(&avro(&small), "99", r#""\u0000c""#, "99");
        assert_converts(&avro(&small), "-99", r#""ÿ\u009d""#, "-99");
    }

    #[test]
    fn a_number_that_becomes_the_bytes_of_a_decimal_gets_a_warning() {
        let warning = |schema: &str, json: &str, style| {
            avro(schema).encode_typed_json(json.as_bytes(), style, None).unwrap().1
        };
        let record = |name: &str, fields: &str| {
            format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#)
        };
        let optional = format!(r#"["null",{AMOUNT}]"#);
        for (schema, json) in [
            (AMOUNT, r#""9.99""#),
            (&optional, r#"{"bytes":"9.99"}"#),
            (&format!(r#"{{"type":"array","items":{optional}}}"#), r#"["","9.99","1"]"#),
            (&fixed(4, r#""decimal","precision":9,"scale":2"#), r#""9.99""#),
        ] {
            assert!(
                warning(schema, json, Standard).unwrap().contains("mean 9593306.17"),
                "{schema}"
            );
        }
        assert!(warning(AMOUNT, r#""9,99""#, Standard).is_some());
        assert!(warning(&logical("bytes", "big-decimal"), r#""9.99""#, Standard).is_some());
        let with_default = record("D", &format!(r#"{{"name":"a","type":{AMOUNT},"default":"1"}}"#));
        let unmatched =
            record("U", &format!(r#"{{"name":"a","type":{AMOUNT}}},{{"name":"b","type":"int"}}"#));
        for (schema, json, style) in [
            (AMOUNT, r#""\u0007Ï""#, Standard),
            // Its unscaled value is the character 5.
            (AMOUNT, "0.53", Plain),
            (r#""bytes""#, r#""9.99""#, Standard),
            (&with_default, "{}", Standard),
            (
                &format!(r#"[{unmatched},{{"type":"map","values":"string"}}]"#),
                r#"{"a":"9.99"}"#,
                Standard,
            ),
        ] {
            assert_eq!(warning(schema, json, style), None, "{schema}");
        }
        for schema in [AMOUNT, &optional] {
            assert_rejected(&avro(schema), "9.99", Standard, "use plain JSON");
        }
    }

    #[test]
    fn protobuf_rejects_input_that_it_would_drop() {
        let text = r#"syntax = "proto3";
        import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";
        message M {
            int32 order_id = 1; map<int32, string> names = 2; map<string, string> tags = 3;
            google.protobuf.Timestamp at = 4; google.protobuf.Duration took = 5;
        }"#;
        let schema = Schema::parse(Format::Protobuf, text, &[]).unwrap();
        for (json, cause) in [
            (r#"{"order_id":1,"orderId":2}"#, "is repeated"),
            (r#"{"names":{"1":"a","01":"b"}}"#, "is repeated"),
            (r#"{"at":"2026-01-31T12:00:00.1234567891Z"}"#, "M.at: expected at most 9 digits"),
            (r#"{"took":"0.0000000001s"}"#, "M.took: expected at most 9 digits"),
        ] {
            assert_rejected(&schema, json, Plain, cause);
        }
        let valid =
            r#"{"names":{"1":"a","2":"a"},"tags":{"1":"a","01":"b"},"took":"0.123456789s"}"#;
        encode(&schema, valid, Plain).unwrap();
    }

    #[test]
    fn avro_logical_types_convert_both_ways() {
        let uuid = r#""41414141-4141-4141-4141-414141414141""#;
        let duration = r#"{"months":1,"days":2,"milliseconds":3}"#;
        let of_long = |name| logical("long", name);
        for (schema, plain, standard) in [
            (logical("int", "date"), r#""1969-12-31""#, "-1"),
            (logical("int", "date"), "2147483647", "2147483647"),
            (logical("int", "time-millis"), r#""01:00:00.001""#, "3600001"),
            (of_long("time-micros"), r#""00:00:01.000000""#, "1000000"),
            (of_long("timestamp-millis"), r#""2026-01-31T12:00:00.500Z""#, "1769860800500"),
            (of_long("timestamp-micros"), r#""1969-12-31T23:59:59.999999Z""#, "-1"),
            (of_long("local-timestamp-nanos"), r#""1970-01-01T00:00:00.000000001""#, "1"),
            (of_long("unknown"), "9007199254740993", "9007199254740993"),
            (logical("string", "uuid"), uuid, uuid),
            (fixed(16, r#""uuid""#), uuid, r#""AAAAAAAAAAAAAAAA""#),
            (
                fixed(12, r#""duration""#),
                duration,
                r#""\u0001\u0000\u0000\u0000\u0002\u0000\u0000\u0000\u0003\u0000\u0000\u0000""#,
            ),
            (logical("bytes", "big-decimal"), "-0.010", r#""\u0002ö\u0006""#),
            (logical("bytes", "decimal"), r#""aGk=""#, r#""hi""#),
            (r#""float""#.to_owned(), "0.1", "0.1"),
        ] {
            assert_converts(&avro(&schema), plain, standard, plain);
        }
        let timestamp = avro(&of_long("timestamp-millis"));
        assert_converts(
            &timestamp,
            r#""1970-01-01T01:00:00+01:00""#,
            "0",
            r#""1970-01-01T00:00:00.000Z""#,
        );
        for text in
            ["2026-01-31T12:00:00", "2026-01-31T12:00:00.0001Z", "2026-02-30T12:00:00Z", "é-"]
        {
            assert_rejected(
                &timestamp,
                &format!("\"{text}\""),
                Plain,
                "expected a timestamp such as",
            );
        }
        assert_rejected(&avro(&logical("string", "uuid")), r#""4141""#, Plain, "expected a UUID");
        assert_rejected(&avro(r#""long""#), "1.5", Plain, "expected long");
    }

    #[test]
    fn a_union_is_bare_unless_its_value_could_select_another_branch() {
        let text_or_amount = format!(r#"["string",{AMOUNT}]"#);
        let map = r#"["string",{"type":"map","values":"string"}]"#;
        for (schema, typed, standard, shown) in [
            (&*text_or_amount, r#""0.01""#, r#"{"string":"0.01"}"#, r#""0.01""#),
            (&text_or_amount, "0.01", r#"{"bytes":"\u0001"}"#, "0.01"),
            (r#"["int","long"]"#, "5000000000", r#"{"long":5000000000}"#, r#"{"long":5000000000}"#),
            (r#"["null","double"]"#, r#""NaN""#, r#"{"double":"NaN"}"#, r#""NaN""#),
            (
                r#"["string","double"]"#,
                r#"{"double":"NaN"}"#,
                r#"{"double":"NaN"}"#,
                r#"{"double":"NaN"}"#,
            ),
            (map, r#"{"a":"b"}"#, r#"{"map":{"a":"b"}}"#, r#"{"a":"b"}"#),
            (map, r#"{"string":"b"}"#, r#"{"string":"b"}"#, r#""b""#),
            (
                map,
                r#"{"map":{"string":"b"}}"#,
                r#"{"map":{"string":"b"}}"#,
                r#"{"map":{"string":"b"}}"#,
            ),
        ] {
            assert_converts(&avro(schema), typed, standard, shown);
        }
        assert_rejected(
            &avro(r#"["int","long"]"#),
            "5",
            Plain,
            r#"both int and long; write it as {"int""#,
        );
        assert_rejected(&avro(r#"["null","long"]"#), "true", Plain, "no branch of the union");
        assert_rejected(&avro(&format!(r#"["null",{AMOUNT}]"#)), r#""0.001""#, Plain, "round it");
    }

    #[test]
    fn no_avro_value_changes_its_path_or_another_field_in_partial_json() {
        let or_record =
            |own: &str| format!(r#"[{own},{{"type":"record","name":"B","fields":[]}}]"#);
        let marker = r#""(undecodable)""#;
        for (kind, bytes, shown) in [
            (or_record(r#""double""#), &b"\0\0\0\0\0\0\0\xf8\x7f"[..], r#""NaN""#),
            (
                or_record(&logical("long", "timestamp-millis")),
                b"\0\xfe\xff\xff\xff\xff\xff\x7f",
                "281474976710655",
            ),
            (
                r#"["null",{"type":"map","values":"int"}]"#.into(),
                b"\x02\x02\x08null\0\0",
                r#"{"null":0}"#,
            ),
            (r#""boolean""#.into(), b"\x02", marker),
            (r#"{"type":"enum","name":"E","symbols":["X"]}"#.into(), b"\x02", marker),
            (r#"{"type":"enum","name":"E","symbols":["X"]}"#.into(), b"\0", r#""X""#),
            (logical("bytes", "big-decimal"), b"\x02\x7e", marker),
        ] {
            let fields = format!(r#"{{"name":"a","type":{kind}}},{{"name":"id","type":"int"}}"#);
            let schema = avro(&format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#));
            let json = crate::to_partial_json(&schema, &[bytes, b"\x0e"].concat());
            assert_eq!(json.unwrap(), format!(r#"{{"a":{shown},"id":7}}"#));
        }
    }

    #[test]
    fn partial_json_replaces_only_the_values_that_the_mapping_rejects() {
        let text = r#"syntax = "proto3";
        import "google/protobuf/timestamp.proto"; import "google/protobuf/any.proto";
        import "google/protobuf/struct.proto"; import "google/type/date.proto";
        message M {
            int32 id = 1; google.protobuf.Timestamp at = 2; google.protobuf.Any any = 3;
            google.protobuf.Struct free = 4; map<int32, M> more = 5;
            optional string text = 6; google.type.Date day = 7;
        }"#;
        let schema = Schema::parse(Format::Protobuf, text, &[]).unwrap();
        let field = |number: u8, body: &[u8]| [&[number << 3 | 2, body.len() as u8], body].concat();
        let any =
            |url: &str, body: &[u8]| field(3, &[field(1, url.as_bytes()), field(2, body)].concat());
        let far_future = field(2, &[8, 255, 255, 255, 255, 255, 255, 127]);
        let nan = field(2, &[&[17][..], &f64::NAN.to_le_bytes()].concat());
        for (body, expected) in [
            (far_future.clone(), r#""at":?,"more":{}"#),
            (field(6, b"M\xfcller"), r#""more":{},"text":?"#),
            (
                field(5, &[vec![8, 3], field(2, &field(6, b"\xfc"))].concat()),
                r#""more":{"3":{"id":0,"more":{},"text":?}}"#,
            ),
            (any("a/Other", &[]), r#""any":?,"more":{}"#),
            (any("a/M", &[255]), r#""any":?,"more":{}"#),
            (
                any("type.googleapis.com/M", &far_future),
                r#""any":{"@type":"type.googleapis.com/M","id":0,"at":?,"more":{}},"more":{}"#,
            ),
            (field(4, &field(1, &[field(1, b"a"), nan].concat())), r#""free":{"a":?},"more":{}"#),
            (
                field(5, &[vec![8, 3], field(2, &far_future)].concat()),
                r#""more":{"3":{"id":0,"at":?,"more":{}}}"#,
            ),
        ] {
            let payload = [vec![0, 8, 7], body].concat();
            assert!(schema.to_json(&payload, Plain).is_err(), "{expected}");
            let expected = format!(r#"{{"id":7,{}}}"#, expected.replace('?', r#""(undecodable)""#));
            assert_eq!(crate::to_partial_json(&schema, &payload).unwrap(), expected);
        }
        let february_30 = [vec![0], field(7, &[8, 99, 16, 2, 24, 30])].concat();
        let json = crate::to_partial_json(&schema, &february_30).unwrap();
        assert_eq!(json, r#"{"id":0,"more":{},"day":"(undecodable)"}"#);
        let map = avro(r#"{"type":"map","values":"string"}"#);
        let json = crate::to_partial_json(&map, b"\x04\x02a\x02\xfc\x02\xfc\x02b\x00").unwrap();
        assert_eq!(json, r#"{"(undecodable)":"b","a":"(undecodable)"}"#);
    }

    #[test]
    fn protobuf_has_decimals_dates_and_the_declared_order() {
        let text = r#"syntax = "proto3";
        import "confluent/meta.proto"; import "confluent/type/decimal.proto";
        import "google/type/date.proto"; import "google/type/timeofday.proto";
        import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
        import "google/protobuf/any.proto"; import "google/protobuf/struct.proto";
        message Order {
            int64 order_id = 9;
            confluent.type.Decimal amount = 1 [(confluent.field_meta) = {
                params: [{key: "precision", value: "10"}, {key: "scale", value: "2"}]}];
            repeated confluent.type.Decimal rates = 2;
            google.type.Date day = 3; google.type.TimeOfDay time = 4;
            google.protobuf.Timestamp at = 5; google.protobuf.UInt64Value count = 6;
            google.protobuf.Any any = 7; google.protobuf.Struct free = 8; optional float ratio = 10;
        }
        message Line { map<string, confluent.type.Decimal> prices = 1; }"#;
        let schema = Schema::parse(Format::Protobuf, text, &[]).unwrap();
        let amount = r#"{"amount":{"value":"B8Y=","precision":10,"scale":2}}"#;
        assert_converts(
            &schema,
            r#"{"amount":"19.9"}"#,
            amount,
            r#"{"orderId":0,"amount":19.90,"rates":[]}"#,
        );
        let plain = compact_json(
            r#"{"orderId":9007199254740993,"rates":[0.010,1e3],"day":"2026-01-31","time":"12:30:00.5",
        "at":"2026-01-31T12:00:00Z","count":18446744073709551615,
        "any":{"@type":"a/Line","prices":{"x":-1}},"free":{"a":[1.5]},"ratio":0.1}"#,
        );
        let standard = r#"{"orderId":"9007199254740993","at":"2026-01-31T12:00:00Z",
        "rates":[{"value":"Cg==","scale":3},{"value":"AQ==","scale":-3}],
        "day":{"year":2026,"month":1,"day":31},"time":{"hours":12,"minutes":30,"nanos":500000000},
        "count":"18446744073709551615","any":{"@type":"a/Line","prices":{"x":{"value":"/w=="}}},
        "free":{"a":[1.5]},"ratio":0.1}"#;
        let (plain, standard) = (
            plain.replace("a/", "type.googleapis.com/"),
            standard.replace("a/", "type.googleapis.com/"),
        );
        assert_converts(&schema, &plain, &standard, &plain);
        assert_converts(&schema, &standard, &standard, &plain);
        let payload = encode(&schema, &plain, Plain).unwrap();
        assert_eq!(crate::to_partial_json(&schema, &payload).unwrap(), plain);
        let birthday = r#"{"orderId":0,"rates":[],"day":{"year":0,"month":2,"day":29}}"#;
        assert_converts(&schema, birthday, birthday, birthday);
        for (json, style, cause) in [
            (r#"{"amount":0.001}"#, Plain, "Order.amount: the decimal has more than 2 digits"),
            (r#"{"amount":1e8}"#, Plain, "10 digits of its precision"),
            (
                r#"{"amount":{"value":"MTkuOTk=","scale":2}}"#,
                Standard,
                "10 digits of its precision",
            ),
            (
                r#"{"rates":[{"value":"ZA==","precision":2}]}"#,
                Standard,
                "2 digits of its precision",
            ),
            (r#"{"day":"31.01.2026"}"#, Plain, "Order.day: expected a date"),
            (r#"{"orderId":0.5}"#, Plain, "Order.orderId: 0.5 does not fit"),
            (r#"{"other":1}"#, Plain, "other"),
        ] {
            assert_rejected(&schema, json, style, cause);
        }
    }

    #[test]
    fn json_schema_keeps_digits_and_order() {
        let schema = Schema::parse(Format::Json, r#"{"required":["b"]}"#, &[]).unwrap();
        let json = r#"{"b":12345678901234567890.10,"a":" "}"#;
        assert_eq!(encode(&schema, &json.replace(':', " :\n"), Plain).unwrap(), json.as_bytes());
        assert_eq!(schema.to_json(json.replace(':', " :\n").as_bytes(), Plain).unwrap(), json);
        assert_rejected(&schema, "{}", Plain, "required");
    }

    proptest! {
        #[test]
        fn decimals_are_exact(left: i128, right: i128, scale in -3..150_i32) {
            let text = |n: i128| Decimal::from_unscaled(&n.to_be_bytes(), scale).unwrap().to_string();
            let bytes = Decimal::parse(&text(left)).unwrap().unscaled(scale, None).unwrap();
            prop_assert_eq!(bytes, bigdecimal::num_bigint::BigInt::from(left).to_signed_bytes_be());
            prop_assert_eq!(compare_decimals(&text(left), &text(right)), Some(left.cmp(&right)));
            let digits = left.unsigned_abs().to_string().len() as u64;
            prop_assert!(check_precision(&left.to_be_bytes(), digits).is_ok());
            prop_assert_eq!(check_precision(&left.to_be_bytes(), digits - 1).is_ok(), left == 0);
        }

        #[test]
        fn times_parse_to_their_counts(count: i64, shift in 0..63) {
            let count = count >> shift;
            for kind in [Temporal::Date, Temporal::Time(6), Temporal::Timestamp(3), Temporal::LocalTimestamp(9)] {
                if let Some(text) = kind.format(count) {
                    prop_assert_eq!(kind.parse(&text), Some(count), "{}", text);
                }
            }
        }
    }
}

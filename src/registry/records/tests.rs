use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::{base::Offset, protocol::batch::Record, security::Principal};
use ottla_schema::{
    format::{Format, Schema},
    wire::{self, SchemaId::Id},
};
use serde_json::{Value, json};

use super::{
    render::{Renderer, Schemas, View, without_excess},
    sessions::Sessions,
    slots::Slots,
    tail::Cursor,
    text::{compact_json, format_time, parse_time},
};
use crate::testing::{FakeHost, caller};

#[test]
fn compact_json_keeps_strings_numbers_and_order() {
    let json = "{ \"z\" : \"a \\\" b\\\\\" ,\r\n\t\"a\": [ 1.10, 123456789012345678901234 ] }";
    assert_eq!(compact_json(json), r#"{"z":"a \" b\\","a":[1.10,123456789012345678901234]}"#);
}

#[test]
fn times_follow_rfc_3339() {
    let noon = 1_769_860_800_000;
    for (text, expected) in [
        ("2026-01-31T12:00:00Z", noon),
        ("2026-01-31t13:30:00.5+01:30", noon + 500),
        ("2026-01-31T11:00:00.123456789-01:00", noon + 123),
    ] {
        assert_eq!(parse_time(text), Some(expected), "{text}");
    }
    assert_eq!(format_time(noon + 5).unwrap(), "2026-01-31T12:00:00.005Z");
    for time in ["12:00:00", "24:00:00Z", "12:00Z", "12:00:00.Z", "12:00:00+9999:00", "é:0:0Zé"] {
        assert_eq!(parse_time(&format!("2026-01-31T{time}")), None, "{time}");
    }
    for date in ["2026-02-30", "1969-12-31", "60000-01-01", ""] {
        assert_eq!(parse_time(&format!("{date}T12:00:00Z")), None, "{date}");
    }
}

#[test]
fn an_event_id_parses_to_itself() {
    assert_eq!(Cursor::parse("id/0:5,2:0").unwrap().to_string(), "id/0:5,2:0");
    for text in ["", "id", "id/", "id/0", "id/0:x", "id/0:1,"] {
        assert_eq!(Cursor::parse(text), None, "{text}");
    }
}

#[test]
fn slots_are_bounded_for_each_principal_and_in_total() {
    let slots = Slots::new("tails", 3, 2);
    let take = |name| slots.take(&Principal::user(name));
    let mut held = vec![take("a").unwrap(), take("a").unwrap()];
    assert!(take("a").unwrap_err().message.starts_with("User:a has 2"));
    held.push(take("b").unwrap());
    assert!(take("c").unwrap_err().message.starts_with("This node has 3"));
    held.remove(0);
    take("a").unwrap();
}

#[tokio::test(start_paused = true)]
async fn sessions_are_separate_bounded_and_expire() {
    let sessions = Sessions::new(Arc::new(FakeHost::default()));
    let of = |name: &str| {
        let mut caller = caller();
        caller.identity.principal = Principal::user(name);
        Arc::downgrade(&sessions.of(&caller).unwrap())
    };
    let first = of("first");
    assert!(first.ptr_eq(&of("first")));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let others: Vec<_> = (0..128).map(|number| of(&number.to_string())).collect();
    assert_eq!(first.strong_count(), 0);
    assert!(others.iter().all(|other| other.strong_count() == 1));
    tokio::time::sleep(Duration::from_secs(80)).await;
    assert!(others.iter().all(|other| other.strong_count() == 0));
}

fn render(view: View, value: &[u8]) -> Value {
    let schema = Arc::new(Schema::parse(Format::Avro, r#""int""#, &[]).unwrap());
    let schemas = Schemas::from([(Id(1), Ok((1, schema))), (Id(2), Err("denied".to_owned()))]);
    let record = without_excess(Record {
        offset: Offset(7),
        offset_delta: 0,
        timestamp_ms: 9,
        key: None,
        value: Some(Bytes::copy_from_slice(value)),
        headers: Default::default(),
        size_bytes: value.len(),
    });
    let line = Renderer { topic: "t".into(), key: view, value: view }.render(3, &record, &schemas);
    assert!(!line.contains(['\n', '\r']), "{line}");
    serde_json::from_str(&line).unwrap()
}

#[test]
fn each_view_renders_one_line() {
    let expected = json!({
        "topic": "t", "partition": 3, "offset": 7, "timestamp": 9,
        "key": null, "value": "YQ==", "headers": [],
    });
    assert_eq!(render(View::Binary, b"a"), expected);
    assert_eq!(render(View::Text, b"a\n\ndata: b")["value"], "a\n\ndata: b");
    assert_eq!(render(View::Json, b"{\r\n\"a\": 1}\n")["value"], json!({ "a": 1 }));
    let decoded = render(View::Schema, &wire::join(1, &[4]));
    assert_eq!((&decoded["value"], &decoded["value_schema_id"]), (&json!(2), &json!(1)));
}

#[test]
fn a_record_that_does_not_fit_is_reported() {
    for (view, value, cause) in [
        (View::Text, &b"\xff"[..], "not UTF-8"),
        (View::Json, br#"1,"offset":8"#, "not JSON"),
        (View::Schema, b"text", "zero byte"),
        (View::Schema, &wire::join(1, &[]), ""),
        (View::Schema, &wire::join(2, &[4]), "denied"),
    ] {
        let record = render(view, value);
        assert!(record["value_error"].as_str().unwrap().contains(cause), "{record}");
        assert_eq!(record["value_base64"], render(View::Binary, value)["value"]);
    }
    let large = render(View::Binary, &vec![0; 9 << 20]);
    assert!(large["error"].is_string() && large.get("value").is_none());
}

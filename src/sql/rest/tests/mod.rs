//! The bytes of responses and the parsing of requests, without a cluster.

mod servers;

use std::convert::Infallible;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, header},
};
use futures::{StreamExt as _, stream};

use super::{
    DELIMITED, JSON, KSQL_JSON,
    inserts::Lines,
    request::negotiate,
    rows::{Shape, Writer},
};
use crate::{
    engine::{Batch, Ending, QueryKind, ResultRow, Rows},
    model::{Column, Error, Result, SqlType, Value},
};

fn chunks(shape: Shape, is_http2: bool, last: Result<Batch>) -> Vec<String> {
    let rows = Rows {
        id: "q".to_owned(),
        kind: QueryKind::Push,
        columns: vec![Column::new("K", SqlType::String), Column::new("N", SqlType::Integer)],
        keys: vec!["K".to_owned()],
        batches: stream::empty().boxed(),
    };
    let mut writer = Writer::new(shape, &rows, is_http2);
    let row =
        |value: Value| ResultRow { is_tombstone: value.is_null(), values: vec!["a".into(), value] };
    assert!(!writer.write(Ok(Batch::Rows(vec![row(Value::Integer(1)), row(Value::Null)]))));
    assert!(writer.write(last));
    writer.take().iter().map(|chunk| String::from_utf8(chunk.to_vec()).unwrap()).collect()
}

#[test]
fn each_shape_has_its_header_rows_and_end() {
    const HEADER: &str =
        r#"{"queryId":"q","columnNames":["K","N"],"columnTypes":["STRING","INTEGER"]}"#;
    const ERROR: &str = r#"{"@type":"generic_error","error_code":50000,"message":"failed"}"#;
    const MESSAGES: &str = r#"[{"header":{"queryId":"q","schema":"`K` STRING KEY, `N` INTEGER"}},
{"row":{"columns":["a",1]}},
{"row":{"columns":["a",null],"tombstone":true}},
"#;
    let (limit, failed) = (|| Ok(Batch::End(Ending::LimitReached)), || Err(Error::fatal("failed")));
    for (shape, last, expected) in [
        (Shape::Delimited, limit(), format!("{HEADER}\n[\"a\",1]\n[\"a\",null]\n")),
        (Shape::Delimited, failed(), format!("{HEADER}\n[\"a\",1]\n[\"a\",null]\n{ERROR}\n")),
        (Shape::Array, limit(), format!(r#"[{HEADER},["a",1],["a",null]]"#)),
        (Shape::Array, failed(), format!(r#"[{HEADER},["a",1],["a",null],{ERROR}]"#)),
        (Shape::Messages, limit(), format!("{MESSAGES}{{\"finalMessage\":\"Limit Reached\"}}]\n")),
        (Shape::Messages, failed(), format!("{MESSAGES}{{\"errorMessage\":{ERROR}}}]\n")),
    ] {
        assert_eq!(chunks(shape, false, last), [expected]);
    }
    let frames = chunks(Shape::Delimited, true, limit());
    assert_eq!(frames, [&format!("{HEADER}\n"), "[\"a\",1]\n", "[\"a\",null]\n"]);
}

#[test]
fn the_accept_header_selects_by_weight_and_exactness() {
    for (accept, expected) in [
        (None, Some(DELIMITED)),
        (Some("*/*"), Some(DELIMITED)),
        (Some("Application/JSON; charset=utf-8"), Some(JSON)),
        (Some("*/*, application/json"), Some(JSON)),
        (Some("application/json; q=0.5, application/vnd.ksql.v1+json; q=0.9"), Some(KSQL_JSON)),
        (Some("application/json;q=0"), None),
        (Some("text/html"), None),
    ] {
        let accept = accept.map(|accept| (header::ACCEPT, HeaderValue::from_static(accept)));
        let headers = HeaderMap::from_iter(accept);
        assert_eq!(
            negotiate(&headers, &[DELIMITED, JSON, KSQL_JSON]).ok(),
            expected,
            "{headers:?}"
        );
    }
}

#[tokio::test]
async fn lines_span_chunks_and_have_a_limit() {
    let body = |chunks: Vec<String>| {
        Lines::new(Body::from_stream(stream::iter(chunks).map(Ok::<_, Infallible>)))
    };
    let mut lines = body(["a", "b\n\r\n\nc\r", "\n", "", "d"].map(String::from).into());
    for expected in ["ab\n", "c\r\n", "d"] {
        assert_eq!(lines.next().await.unwrap().unwrap(), expected);
    }
    assert_eq!(lines.next().await.unwrap(), None);
    let error = body(vec!["x".repeat(1 << 19); 3]).next().await.unwrap_err();
    assert_eq!(error.body["error_code"], 41300);
}

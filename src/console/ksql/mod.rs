//! ksqlDB's protocol as a client sees it. The console's SQL page and `ottla sql` share it.
//!
//! It finds the boundaries of statements and reads responses. Only the server parses SQL.

mod entities;
mod results;
mod statements;

pub use self::{
    entities::{Block, SOURCES, Source, blocks, sources},
    results::{Column, Item, ROWS_TYPE, ReadError, Rejection, Results, text},
    statements::{Action, Position, Statement, Variables, is_complete, quote, split},
};

#[cfg(test)]
mod tests {
    //! Tests of the splitter and of the readers of responses.

    use serde_json::json;

    use super::*;

    #[test]
    fn statements_end_at_semicolons_outside_quotes_and_comments() {
        let text = "-- a;\n; SELECT 'é;''', `b;` /* c; */;\n  SHOW\nTABLES -- d";
        let statements = split(text);
        let texts = Vec::from_iter(statements.iter().map(|it| it.text));
        assert_eq!(texts, ["SELECT 'é;''', `b;` /* c; */;", "SHOW\nTABLES"]);
        assert_eq!(Position::of(text, statements[1].offset), Position { line: 3, column: 3 });
        for (offset, _) in text.char_indices() {
            assert_eq!(Position::of(text, offset).offset(text), offset);
        }
        assert_eq!(Position { line: 9, column: 0 }.offset(text), text.len());
        assert!(["", "a;", "a; -- b", "a; /* b */"].into_iter().all(is_complete));
        assert!(!["a", "a ';", "a; /* b;", "a -- b;", "a `b``;"].into_iter().any(is_complete));
    }

    #[test]
    fn every_line_end_ends_a_comment_and_counts_once() {
        let create =
            "CREATE STREAM b (n INT) WITH (KAFKA_TOPIC='b', PARTITIONS=1, VALUE_FORMAT='JSON');";
        for end in ["\n", "\r\n", "\r"] {
            let text = format!("-- orders{end}{create}{end}{end} SHOW -- it's{end}TABLES;{end}");
            let statements = split(&text);
            assert_eq!((statements.len(), statements[0].text), (2, create));
            assert_eq!(Position::of(&text, statements[1].offset), Position { line: 4, column: 2 });
            for offset in 0..=text.len() {
                assert_eq!(Position::of(&text, offset).offset(&text), offset);
            }
            assert!(is_complete(&text) && !is_complete(&format!("-- a{end}SHOW")));
        }
    }

    #[test]
    fn special_statements_are_recognized() {
        let variables = Variables::from([("V".to_owned(), "x".to_owned())]);
        let destroy = |name: &str| Action::Destroy(name.to_owned());
        for (text, expected) in [
            ("select 'EMIT' from t;", Action::Query { is_live: false }),
            ("SELECT * FROM t emit changes", Action::Query { is_live: true }),
            ("set 'k'='it''s';", Action::Set { key: "k".into(), value: Some("it's".into()) }),
            (
                "DEFINE a = '${v}${w}'",
                Action::Define { name: "A".into(), value: Some("x${w}".into()) },
            ),
            ("DEFINE a = 'b''", Action::Other),
            ("RUN SCRIPT '${v}.sql';", Action::RunScript("x.sql".into())),
            ("/* a */ drop stream if exists s delete topic;", destroy("S")),
            ("DROP TABLE IF EXISTS topic", destroy("TOPIC")),
            ("DROP TABLE `a``b`;", destroy("a`b")),
            ("TERMINATE ${v};", destroy("X")),
            ("CREATE TABLE t AS SELECT 1;", Action::Other),
        ] {
            assert_eq!(split(text)[0].action(&variables), expected, "{text}");
        }
    }

    #[tokio::test]
    async fn values_keep_their_digits_and_a_late_error_is_reported() {
        let body = r#"[{"header":{"queryId":"q","schema":"`A,` DECIMAL(30, 2) KEY, `B` MAP<STRING, INT>"}},
{"row":{"columns":[12345678901234567890123.10,null],"tombstone":true}},
{"errorMessage":{"error_code":40001,"message":"line 1:2: no","line":1,"column":2}}]"#;
        let mut results = Results::new(axum::http::Response::new(body).into());
        let mut items = Vec::new();
        while let Some(more) = results.read().await.unwrap() {
            items.extend(more);
        }
        let [Item::Columns(columns), Item::Row { values, is_deleted: true }, Item::Failed(error)] =
            &items[..]
        else {
            panic!("{items:?}");
        };
        let columns = Vec::from_iter(columns.iter().map(|it| (&*it.name, &*it.sql_type)));
        assert_eq!(columns, [("A,", "DECIMAL(30, 2)"), ("B", "MAP<STRING, INT>")]);
        assert_eq!(text(&values[0]).unwrap(), "12345678901234567890123.10");
        assert_eq!((text(&values[1]), error.message()), (None, "no"));
    }

    #[test]
    fn a_description_lists_nested_types_and_keys() {
        let tags = json!({ "type": "ARRAY", "memberSchema": { "type": "STRING" } });
        let source = json!({ "name": "S", "fields": [
        { "name": "K", "type": "KEY", "schema": { "type": "BIGINT" } },
        { "name": "V", "schema": { "type": "STRUCT", "fields": [{ "name": "T", "schema": tags }] } },
    ] });
        let shown = blocks(&json!({ "@type": "sourceDescription", "sourceDescription": source }));
        let Block::Table { rows, .. } = &shown[1] else { panic!("{shown:?}") };
        assert_eq!(*rows, [["K", "BIGINT KEY"], ["V", "STRUCT<T ARRAY<STRING>>"]]);
    }

    #[tokio::test]
    async fn the_final_message_updates_the_skipped_records() {
        let response =
            axum::http::Response::builder().header("warning", r#"299 - "skipped at least 1""#);
        let body = r#"{"finalMessage":"Query Completed. Warning: skipped 2"}]"#;
        let mut results = Results::new(response.body(body).unwrap().into());
        assert_eq!((results.warnings().len(), results.skipped()), (0, Some("skipped at least 1")));
        while results.read().await.unwrap().is_some() {}
        assert_eq!(results.skipped(), Some("skipped 2"));
    }

    #[test]
    fn warnings_are_unquoted() {
        let response = axum::http::Response::builder()
            .header("warning", r#"299 - "a \"b\" \\c" "Tue, 29 Dec 2026 16:00:00 GMT""#)
            .header("warning", "malformed")
            .header("warning", r#"299 - "d""#);
        assert_eq!(
            Results::new(response.body("").unwrap().into()).warnings(),
            [r#"a "b" \c"#, "d"]
        );
    }

    #[test]
    fn a_connectors_description_has_its_tasks_and_sources() {
        let task = json!({ "id": 0, "state": "FAILED", "worker_id": "w:1", "trace": "no\n\tat x" });
        let own = json!({ "state": "RUNNING", "worker_id": "w:2" });
        let shown = blocks(&json!({
            "@type": "connector_description",
            "connectorClass": "C",
            "status": { "name": "c", "type": "source", "connector": own, "tasks": [task] },
            "topics": ["a", "b"],
            "sources": [{ "name": "S", "type": "STREAM", "topic": "a" }],
        }));
        let [
            Block::Text(facts),
            Block::Table { rows: tasks, .. },
            Block::Table { rows: sources, .. },
        ] = &shown[..]
        else {
            panic!("{shown:?}");
        };
        let expected =
            "Name:   c\nClass:  C\nType:   source\nState:  RUNNING\nWorker: w:2\nTopics: a, b";
        assert_eq!(facts, expected);
        assert_eq!(*tasks, [["0", "FAILED", "w:1", "no at x"]]);
        assert_eq!(*sources, [["S", "STREAM", "a"]]);
    }

    #[test]
    fn a_listing_tells_an_ad_hoc_query_from_a_push_query() {
        let queries = json!([{ "queryType": "PUSH", "kind": "AD_HOC" }, { "queryType": "PUSH" }]);
        let shown = blocks(&json!({ "@type": "queries", "queries": queries }));
        let [Block::Table { rows, .. }] = &shown[..] else { panic!("{shown:?}") };
        assert_eq!([&rows[0][1], &rows[1][1]], ["AD_HOC", "PUSH"]);
    }
}

//! Topics that differ from their sample.

use serde_json::json;

use super::*;

impl Fixture {
    /// A partition with `middle` between 300 records like `usual` on each side.
    async fn sandwich(&self, usual: &str, middle: &[&str]) -> String {
        let side = || std::iter::repeat_n(usual, 300);
        let values = side().chain(middle.iter().copied()).chain(side());
        self.topic(values.map(|value| (0, record("", value, 0)))).await
    }

    fn take_offsets(&self) -> Vec<i64> {
        self.rejected.lock().drain(..).map(|it| it.origin.unwrap().2).collect()
    }
}

#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn a_type_widens_for_the_records_outside_the_sample() {
    let fixture = fixture();
    let topic = fixture.sandwich(r#"{"p":1}"#, &[r#"{"p":1.9}"#; 400]).await;
    fixture
        .check_on(
            &topic,
            &[
                ("SELECT ROUND(SUM(p), 6) s FROM @", "S [1360.0]"),
                ("SELECT COUNT(*) n FROM @ WHERE p > 1", "N [400]"),
                // Only the records that the query reads count.
                ("SELECT SUM(p) s FROM @ WHERE ROWOFFSET < 300", "S [300]"),
                ("SELECT p FROM @ LIMIT 1 OFFSET 300", "p [1.9]"),
            ],
        )
        .await;

    let topic = fixture.sandwich(r#"{"id":1}"#, &[r#"{"id":"A7"}"#; 400]).await;
    let cases = [
        ("SELECT COUNT(*) a, COUNT(id) b FROM @", "A,B [1000,1000]"),
        ("SELECT DISTINCT id FROM @ ORDER BY id", r#"id ["1"] ["A7"]"#),
        // With the sample's type, the cast of the string fails before the scan has a row.
        ("SELECT COUNT(*) n FROM @ WHERE id = 'A7'", "N [400]"),
        ("SELECT COUNT(*) n FROM (SELECT 'x' || value s FROM range(1)) JOIN @ ON s = id", "N [0]"),
        ("SELECT SUM(id) FROM @", "! offset 300 in partition 0 of topic 'adhoc_"),
    ];
    fixture.check_on(&topic, &cases).await;

    let huge = [r#"{"a":18446744073709551615}"#, r#"{"a":18446744073709551614}"#];
    let cases = [("SELECT COUNT(DISTINCT a) n, MAX(a) m FROM @", "N,M [2,18446744073709551615]")];
    let sampled = fixture.topic(huge.map(|value| (0, record("", value, 0)))).await;
    fixture.check_on(&sampled, &cases).await;
    fixture.check_on(&fixture.sandwich(r#"{"a":null}"#, &huge).await, &cases).await;

    let usual = r#"{"o":{"n":1,"e":{}},"l":[1],"s":[{"a":1}],"u":null}"#;
    let rare = r#"{"o":{"n":0.5,"e":{"x":true}},"l":[2,"x"],"s":[{"b":2}],"u":5}"#;
    let cases = [
        ("SELECT MIN(o->n) m FROM @", "M [0.5]"),
        ("SELECT COUNT(o->e->x) c, SUM(u) t FROM @", "C,T [1,5]"),
        (
            "SELECT COUNT(t.l[1]) c FROM @ t WHERE COALESCE(t.u, t.o->n) IN (SELECT x.o->n FROM @ x)",
            "C [600]",
        ),
        ("SELECT l, s FROM @ WHERE ROWOFFSET = 300", r#"l,s [["2","x"],[{"a":null,"b":2}]]"#),
    ];
    fixture.check_on(&fixture.sandwich(usual, &[rare]).await, &cases).await;
    assert_eq!(*fixture.rejected.lock(), []);
}

#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn fields_keys_and_other_values_outside_the_sample_are_found() {
    let fixture = fixture();
    let topic = fixture.sandwich(r#"{"n":1}"#, &[r#"{"n":2,"err":"x"}"#; 3]).await;
    let cases = [
        ("SELECT COUNT(err) c FROM @", "C [3]"),
        ("SELECT DISTINCT * FROM @ ORDER BY n", r#"n,err [1,null] [2,"x"]"#),
        ("SELECT MAX(ROWVAL) v FROM @", r#"V ["{\"n\":2,\"err\":\"x\"}"]"#),
        ("SELECT COUNT(err) FROM @ a, (SELECT 'y' err) b", "! Ambiguous"),
        ("SELECT COUNT(typo) FROM @", "! No field named"),
    ];
    fixture.check_on(&topic, &cases).await;

    let topic = fixture.sandwich(r#"{"n":1}"#, &["[7]", r#"{"n":5"#, "null"]).await;
    let all = r#"n,ROWVAL [1,"{\"n\":1}"] [null,"[7]"] [null,"null"]"#;
    for (query, expected, skipped) in [
        ("SELECT DISTINCT * FROM @ ORDER BY 1, 2", all, &[301][..]),
        ("SELECT COUNT(*) c FROM @", "C [602]", &[301]),
        (
            "SELECT COUNT(*) c, COUNT(a.n) d FROM @ a JOIN @ b ON a.ROWOFFSET = b.ROWOFFSET",
            "C,D [602,600]",
            &[301],
        ),
        ("SELECT n, ROWVAL FROM @ WHERE ROWOFFSET = 301", r#"n,ROWVAL [null,"{\"n\":5"]"#, &[]),
    ] {
        fixture.check_on(&topic, &[(query, expected)]).await;
        assert_eq!(fixture.take_offsets(), skipped, "{query}");
    }

    let topic = fixture.sandwich("text", &[r#"{"n":4}"#]).await;
    let cases = [
        ("SELECT DISTINCT * FROM @ ORDER BY 1", r#"ROWVAL ["text"] ["{\"n\":4}"]"#),
        ("SELECT COUNT(*) c, SUM(n) s FROM @", "C,S [601,4]"),
    ];
    fixture.check_on(&topic, &cases).await;

    let binary = || Some(Bytes::from_static(b"\xff"));
    let odd = Record { key: binary(), value: binary(), ..record("", "", 0) };
    let records = (0..601).map(|at| (0, if at == 300 { odd.clone() } else { record("", "a", 0) }));
    let cases = [
        ("SELECT DISTINCT * FROM @ ORDER BY 1", r#"ROWKEY,ROWVAL ["/w==","/w=="] [null,"YQ=="]"#),
        ("SELECT MAX(ROWKEY) k FROM @", r#"K ["/w=="]"#),
        ("SELECT MAX(ROWVAL) v FROM @", r#"V ["/w=="]"#),
    ];
    fixture.check_on(&fixture.topic(records).await, &cases).await;
    assert_eq!(*fixture.rejected.lock(), []);
}

#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn a_misfit_after_the_first_rows_fails_with_its_offset() {
    let mut fixture = fixture();
    fixture.limits.memory_bytes = 64 << 20;
    let padding = "x".repeat(2000);
    let value = |at| format!(r#"{{"p":{},"s":"{padding}"}}"#, if at == 4000 { "1.5" } else { "1" });
    let topic = fixture.topic((0..4300).map(|at| (1, record("", &value(at), 0)))).await;
    let text = format!("SELECT p, s FROM {topic}");
    let error = fixture.run(&text).await.unwrap_err().message;
    let record = format!("offset 4000 in partition 1 of topic '{topic}'");
    assert!(
        error.contains(&record) && error.contains("`p`") && error.contains(SAMPLE_ALL),
        "{error}"
    );

    let choices = Choices { samples_all: true, ..Choices::default() };
    let response =
        query(fixture.request(&text), choices, Warnings::default(), (), std::future::pending())
            .await;
    let rows = response.unwrap().rows.try_concat().await.unwrap();
    assert_eq!((rows.len(), &rows[4000][0]), (4300, &Value::Double(1.5)));
}

#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn a_subquery_prefers_its_own_field_outside_the_sample_to_an_outer_column() {
    let fixture = fixture();
    let topic = fixture.sandwich(r#"{"k":1}"#, &[r#"{"k":1,"p":7}"#]).await;
    let from = "FROM (VALUES (1, 1), (2, 1)) o(p, q)";
    let cases = [
        (&*format!("SELECT COUNT(*) n {from} WHERE EXISTS (SELECT 1 FROM @ WHERE p = 7)"), "N [2]"),
        (&format!("SELECT COUNT(*) n {from} WHERE EXISTS (SELECT 1 FROM @ WHERE p = 2)"), "N [0]"),
        (&format!("SELECT COUNT(*) n {from}, LATERAL (SELECT k FROM @ WHERE p = 7) i"), "N [2]"),
        (
            &format!("SELECT COUNT(*) n {from} WHERE EXISTS (SELECT 1 FROM @ WHERE o.p = k)"),
            "N [1]",
        ),
        (&format!("SELECT COUNT(*) n {from} WHERE EXISTS (SELECT 1 FROM @ WHERE q = k)"), "N [2]"),
    ];
    fixture.check_on(&topic, &cases).await;
}

/// A survey would have found the fraction in `q`.
#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn a_topic_is_surveyed_only_if_the_query_reads_a_misfit() {
    let fixture = fixture();
    let topic = fixture.sandwich(r#"{"p":1,"q":1}"#, &[r#"{"p":2,"q":1.5,"r":1}"#]).await;
    let query = "SELECT SUM(p) s, (SELECT q FROM @ WHERE ROWOFFSET = 0) f FROM @";
    fixture.check_on(&topic, &[(query, "S,F [602,1]")]).await;
}

#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn the_latest_schema_does_not_truncate_an_older_record() {
    let mut fixture = fixture();
    let topic = fixture.topic([]).await;
    let declared = fixture.declare("UNUSED", SourceKind::Stream, &topic, FormatKind::Avro);
    let values = vec![Column::new("N", SqlType::Double)];
    let source = Arc::new(Source { values, ..Source::clone(&declared) });
    fixture.registry.register(&source, false).await.unwrap();
    let event = |number| Event {
        key: vec!["k".into()],
        row: Some(vec![Value::Double(number)]),
        ..Event::default()
    };
    let (mut encoder, mut encoded) = (Encoder::new(source, &fixture.registry).unwrap(), Vec::new());
    encoder.encode(&[event(1.9), event(5.0)], &mut encoded).await.unwrap();
    fixture.produce(&topic, encoded.into_iter().map(|record| (0, record.unwrap()))).await;

    drop(ottla_core::tls::crypto_provider().install_default());
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let url = env::var("OTTLA_TEST_REGISTRY").unwrap();
    let integers = r#"{"type":"record","name":"R","fields":[{"name":"N","type":"int"}]}"#;
    for (request, body) in [
        (http.put(format!("{url}/config/{topic}-value")), json!({ "compatibility": "NONE" })),
        (
            http.post(format!("{url}/subjects/{topic}-value/versions")),
            json!({ "schema": integers }),
        ),
    ] {
        let request = request.header("content-type", "application/json").body(body.to_string());
        request.send().await.unwrap().error_for_status().unwrap();
    }
    let fixture = super::fixture();
    fixture.check_on(&topic, &[("SELECT n FROM @", "N [5]")]).await;
    assert_eq!(fixture.take_offsets(), [0]);
}

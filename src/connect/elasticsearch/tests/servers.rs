//! Tests against the Elasticsearch at `OTTLA_TEST_ELASTICSEARCH`, or else the OpenSearch at
//! `OTTLA_TEST_OPENSEARCH`. Those that need one of the two have its name at their end.

use ottla_connect_api::{Data, Field, Header, Report, Sandbox, Schema, Type, Value, logical};
use reqwest::Method;
use serde_json::{Value as Json, json};

use super::{config, offsets, records, task};
use crate::*;

/// The server, and a name that no other test uses.
struct Index {
    url: String,
    /// The keys of a user with all rights.
    login: &'static str,
    name: String,
}

impl Index {
    fn new() -> Self {
        let (url, login) = match std::env::var("OTTLA_TEST_ELASTICSEARCH") {
            Ok(url) => (url, "connection.username=superuser connection.password=hunter2"),
            Err(_) => {
                (std::env::var("OTTLA_TEST_OPENSEARCH").expect("set OTTLA_TEST_OPENSEARCH"), "")
            }
        };
        Self { url, login, name: format!("t{}", rand::random::<u64>()) }
    }

    /// `$` in `keys` is the name.
    fn task(&self, keys: &str) -> Task {
        task(&self.url, &format!("{} {}", self.login, keys.replace('$', &self.name)))
    }

    async fn call(&self, method: Method, path: &str, body: Option<Json>) -> Json {
        let (task, path) = (self.task(""), path.replace('$', &self.name));
        task.client.call(method, &path, body.as_ref()).await.unwrap().json().unwrap()
    }

    /// The documents of every index whose name has this one's, by ID.
    async fn documents(&self) -> Json {
        self.call(Method::POST, "*$*/_refresh", None).await;
        let found = self.call(Method::GET, "*$*/_search?size=10000", None).await;
        let hits = found["hits"]["hits"].as_array().unwrap().iter();
        hits.map(|hit| (hit["_id"].as_str().unwrap(), hit["_source"].clone())).collect()
    }

    async fn put(&self, task: &mut Task, first: i64, pairs: &[&str]) -> Vec<i64> {
        offsets(&task.put(records(&self.name, first, pairs), true).await.unwrap())
    }
}

#[tokio::test]
#[ignore = "needs OpenSearch"]
async fn a_plain_config_is_valid_on_opensearch() {
    let index = Index::new();
    let config = config(&index.url, &format!("connection.compression=true topics={}", index.name));
    assert_eq!(validate::review(&config, &Sandbox::default()).await, Validation::default());
}

#[tokio::test]
#[ignore = "needs OpenSearch"]
async fn documents_follow_their_keys_after_a_repetition_and_in_a_new_log() {
    let index = Index::new();
    let keys = "behavior.on.null.values=delete connection.compression=true";
    let pairs = [
        r#"a={"n":1}"#,
        r#"b"/é={"n":2}"#,
        r#"c={"n":"hunter2"}"#,
        r#"a={"n":3}"#,
        r#"d={"n":4}"#,
        "d=",
    ];
    for superseded in [0, 2] {
        let mut task = index.task(keys);
        let rejected = task.put(records(&index.name, 0, &pairs), true).await.unwrap();
        let message = rejected[0].error.to_string();
        assert!(
            offsets(&rejected) == [2]
                && message.contains("'n' of type long")
                && !message.contains("hunter2"),
            "{rejected:?}"
        );
        index.put(&mut task, 0, &[]).await;
        let report = task.report.clone();
        assert_eq!((report.skipped_total(), report.problems()), (superseded, [].into()));
        assert_eq!(index.documents().await, json!({"a": {"n": 3}, "b\"/é": {"n": 2}}));
    }

    // As after the topic was created again, or its keys have moved to a new partition.
    let mut task = index.task(&format!("{keys} max.retries=0"));
    let pairs = [r#"a={"n":5}"#, r#"d={"n":6}"#, r#"a={"n":7}"#, r#"a={"n":"no"}"#];
    assert_eq!(index.put(&mut task, 0, &pairs).await, [3]);
    assert_eq!(index.put(&mut task, 0, &[r#"b"/é="#]).await, [0; 0]);
    assert_eq!(index.documents().await, json!({"a": {"n": 7}, "d": {"n": 6}}));
    assert!(task.report.problems().is_empty());
}

#[tokio::test]
#[ignore = "needs OpenSearch"]
async fn a_deleted_index_stops_the_task_until_a_user_accepts_each_loss() {
    let (index, report) = (Index::new(), Report::default());
    let partition = ottla_client::Partition::new(&*index.name, 0);
    let start = async |committed| {
        let config = config(&index.url, index.login);
        let mut task = Task::new(&config, &Sandbox::default(), report.clone()).unwrap();
        task.open(&[(partition.clone(), committed)]).await.unwrap();
        task
    };
    let write = async |task: &mut Task| {
        task.put(records(&index.name, 1, &["a={}"]), true).await?;
        task.pre_commit(&[(partition.clone(), 2)].into()).await
    };
    let mut task = start(None).await;
    write(&mut task).await.unwrap();
    for case in ["deleted", "replaced", "stopped"] {
        index.call(Method::DELETE, "$", None).await;
        match case {
            "replaced" => drop(index.call(Method::PUT, "$", None).await),
            "stopped" => task = start(Some(1)).await,
            _ => {}
        }
        assert!(matches!(write(&mut task).await, Err(Error::Fatal(_))), "{case}");
        assert!(report.problems().values().all(|it| it.contains("was deleted")));
        // A restart does not accept the loss.
        report.follow(&report);
        assert!(matches!(write(&mut start(Some(1)).await).await, Err(Error::Fatal(_))), "{case}");
        report.dismiss_all();
        task = start(Some(1)).await;
        write(&mut task).await.unwrap();
        assert_eq!(index.documents().await, json!({"a": {}}));
        assert!(!report.take_loss_changes().resolved.is_empty(), "{case}");
        report.offer_losses(&[].into());
    }
    index.call(Method::DELETE, "$", None).await;
    write(&mut start(None).await).await.unwrap();
}

#[tokio::test]
#[ignore = "needs OpenSearch"]
async fn a_task_that_starts_finds_a_routed_index_deleted_or_replaced() {
    let index = Index::new();
    let id = ottla_connect_api::TaskId { connector: index.name.clone(), task: 0 };
    let environment =
        Environment { sandbox: Arc::default(), clock: Arc::new(ottla_core::base::SystemClock) };
    let context = TaskContext::unstored(id, config(&index.url, index.login), environment);
    let (partition, report) = (ottla_client::Partition::new("t", 0), &context.report);
    let run = async |committed| {
        let sink = ElasticsearchSink { is_aiven: false };
        let mut task = sink.start(context.clone(), History::default()).await?;
        task.open(&[(partition.clone(), committed)]).await?;
        let mut routed = records(&index.name, 1, &["a={}"]);
        routed[0].origin.partition = partition.clone();
        task.put(routed, true).await?;
        task.pre_commit(&[(partition.clone(), 2)].into()).await.map(drop)
    };
    // The router may choose a new name long after the first commit.
    for _ in 0..2 {
        assert_eq!(run(Some(1)).await, Ok(()));
    }
    for is_replaced in [false, true] {
        index.call(Method::DELETE, "$", None).await;
        if is_replaced {
            index.call(Method::PUT, "$", None).await;
        }
        assert!(matches!(run(Some(1)).await, Err(Error::Fatal(_))), "{is_replaced}");
        assert!(report.problems().values().any(|it| it.contains("was deleted")));
        report.dismiss_all();
        assert_eq!(run(Some(1)).await, Ok(()));
        assert!(!report.take_loss_changes().resolved.is_empty());
        report.offer_losses(&[].into());
        assert_eq!(run(Some(1)).await, Ok(()));
    }
    // The offsets were reset.
    index.call(Method::DELETE, "$", None).await;
    assert_eq!(run(None).await, Ok(()));
}

#[tokio::test]
#[ignore = "needs OpenSearch"]
async fn a_document_that_a_pipeline_drops_is_counted_on_opensearch() {
    for method in ["insert", "upsert"] {
        let index = Index::new();
        let pipeline = json!({"processors": [{"drop": {"if": "ctx.debug == true"}}]});
        index.call(Method::PUT, "_ingest/pipeline/$", Some(pipeline)).await;
        index
            .call(Method::PUT, "$", Some(json!({"settings": {"default_pipeline": index.name}})))
            .await;
        let mut task = index.task(&format!("write.method={method}"));
        let pairs = [r#"a={"debug":true}"#, r#"b={"debug":true}"#, r#"a={"n":1}"#];
        assert_eq!(index.put(&mut task, 0, &pairs).await, [0; 0]);
        assert_eq!(index.documents().await, json!({"a": {"n": 1}}), "{method}");
        assert_eq!(task.report.skipped(), [("dropped_by_pipeline", 2)].into(), "{method}");
    }
}

mod long {
    use super::*;

    fn row(fields: Vec<(&str, Schema, Value)>) -> Data {
        let (fields, values) = fields
            .into_iter()
            .map(|(name, schema, value)| (Field::new(name, schema), value))
            .unzip();
        Data::new(Schema::new(Type::Struct(fields)), Value::Struct(values))
    }

    async fn put_row(index: &Index, task: &mut Task, offset: i64, key: Data, value: Data) {
        let mut all = records(&index.name, offset, &["="]);
        (all[0].record.key, all[0].record.value) = (key, value);
        assert_eq!(task.put(all, false).await, Ok(vec![]));
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn an_alias_that_rolls_over_is_a_problem_for_keys() {
        let existing = "external.resource.usage=ALIAS_INDEX topic.to.external.resource.mapping=$:$";
        for (keys, count) in [("", 1), (existing, 1), ("key.ignore=true", 0)] {
            let index = Index::new();
            let aliases = json!({"aliases": {&index.name: {"is_write_index": true}}});
            index.call(Method::PUT, "$-1", Some(aliases)).await;
            let mut task = index.task(keys);
            for expected in [0, count] {
                index.put(&mut task, 0, &["a={}"]).await;
                index.put(&mut task, 0, &[]).await;
                assert_eq!(task.report.problems().len(), expected, "{keys}");
                index.call(Method::POST, "$/_rollover", None).await;
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn an_ingest_pipeline_rejects_one_document_on_opensearch() {
        let index = Index::new();
        let processors = json!([
            {"fail": {"if": "ctx.fail != null", "message": "hunter2"}},
            {"script": {"source": "ctx.n = ctx.o.n"}},
            {"convert": {"field": "n", "type": "long"}},
        ]);
        index
            .call(Method::PUT, "_ingest/pipeline/$", Some(json!({ "processors": processors })))
            .await;
        index
            .call(Method::PUT, "$", Some(json!({"settings": {"default_pipeline": index.name}})))
            .await;
        let pairs =
            [r#"a={"fail":1}"#, "b={}", r#"c={"o":{"n":"hunter2"}}"#, r#"d={"o":{"n":"1"}}"#];
        let rejected = index.task("").put(records(&index.name, 0, &pairs), true).await.unwrap();
        assert_eq!(offsets(&rejected), [0, 1, 2]);
        assert!(!format!("{rejected:?}").contains("hunter2"));
        assert_eq!(index.documents().await, json!({"d": {"o": {"n": "1"}, "n": 1}}));
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn an_index_that_accepts_no_record_fails_the_task() {
        let (routed, piped) =
            (json!({"_routing": {"required": true}}), json!({"default_pipeline": "missing"}));
        for (definition, is_closed) in [
            (json!({ "mappings": routed }), false),
            (json!({ "settings": piped }), false),
            (json!({}), true),
        ] {
            let index = Index::new();
            index.call(Method::PUT, "$", Some(definition)).await;
            if is_closed {
                index.call(Method::POST, "$/_close", None).await;
            }
            let result = index.task("").put(records(&index.name, 0, &["a={}"]), true).await;
            assert!(matches!(result, Err(Error::Fatal(_))), "{result:?}");
        }
    }

    #[tokio::test]
    #[ignore = "needs Elasticsearch"]
    async fn a_time_series_needs_generated_ids_on_elasticsearch() {
        let index = Index::new();
        let host = json!({"type": "keyword", "time_series_dimension": true});
        let definition = json!({
            "settings": {"mode": "time_series", "routing_path": ["host"]},
            "mappings": {"properties": {"@timestamp": {"type": "date"}, "host": host}},
        });
        index.call(Method::PUT, "$", Some(definition)).await;
        let pairs = [r#"a={"host":"h","@timestamp":1700000000000}"#, r#"b={"@timestamp":1}"#];
        for keys in ["", "key.ignore=true", "write.method=upsert"] {
            let result = index.task(keys).put(records(&index.name, 0, &pairs), true).await;
            assert!(
                matches!(&result, Err(Error::Fatal(it)) if it.contains("use.autogenerated.ids")),
                "{result:?}"
            );
        }
        assert_eq!(index.put(&mut index.task("use.autogenerated.ids=true"), 0, &pairs).await, [1]);
    }

    #[tokio::test]
    #[ignore = "needs Elasticsearch"]
    async fn a_user_who_cannot_read_settings_has_a_problem_on_elasticsearch() {
        let index = Index::new();
        for (user, count) in [("writer", 1), ("viewer", 0)] {
            let mut task = index.task(&format!("connection.username={user}"));
            assert_eq!(index.put(&mut task, 0, &["a={}"]).await, [0; 0]);
            index.put(&mut task, 0, &[]).await;
            let problems = task.report.problems().into_values();
            let names_right = problems.map(|it| it.contains("view_index_metadata"));
            assert_eq!(Vec::from_iter(names_right), vec![true; count], "{user}");
        }
    }

    fn decimal(text: &str) -> Value {
        logical::from_decimal(&text.parse().unwrap(), 2).unwrap()
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn schemas_give_the_mapping_and_extend_it_unless_a_user_defined_it() {
        let (int, text) = (|| Schema::new(Type::Int32), || Schema::new(Type::String));
        let first = row(vec![
            ("at", logical::timestamp(), Value::Int64(2024)),
            ("price", logical::decimal(2), decimal("-1.25")),
            ("text", text(), "2024-01-01".into()),
            ("null", int().with_optional(true).with_default(Value::Int32(1)), Value::Null),
            (
                "map",
                Schema::new(Type::Map { key: int().into(), value: text().into() }),
                Value::Map(vec![(Value::Int32(1), "a".into())]),
            ),
        ]);
        let second = row(vec![
            ("null", Schema::new(Type::Int64), Value::Int64(i64::MAX)),
            ("bytes", Schema::new(Type::Bytes), Value::Bytes(b"\xff"[..].into())),
        ]);
        let keys = [
            row(vec![("id", int(), Value::Int32(7))]),
            row(vec![("id", int(), Value::Int32(7)), ("b", text(), "x".into())]),
        ];
        for is_defined in [false, true] {
            let index = Index::new();
            if is_defined {
                index.call(Method::PUT, "$", Some(json!({"mappings": {"dynamic": false}}))).await;
            }
            let mut task = index.task("");
            put_row(&index, &mut task, 0, keys[0].clone(), first.clone()).await;
            put_row(&index, &mut task, 1, keys[1].clone(), second.clone()).await;
            let expected = json!({
                "7": {"at": 2024, "price": -1.25, "text": "2024-01-01", "null": null, "map": [{"key": 1, "value": "a"}]},
                r#"{"id":7,"b":"x"}"#: {"null": i64::MAX, "bytes": "/w=="},
            });
            assert_eq!((index.documents().await, task.report.problems()), (expected, [].into()));
            let mapping = index.call(Method::GET, "$/_mapping", None).await;
            let fields = &mapping[&index.name]["mappings"]["properties"];
            let types = ["at", "price", "text", "bytes"]
                .map(|name| fields[name]["type"].as_str().unwrap_or_default());
            assert_eq!(
                types,
                if is_defined { [""; 4] } else { ["date", "double", "text", "binary"] }
            );
            let early = index
                .call(
                    Method::POST,
                    "$/_count",
                    Some(json!({"query": {"range": {"at": {"lt": "1971-01-01"}}}})),
                )
                .await;
            assert_eq!(early["count"], u8::from(!is_defined));
        }
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn upserts_merge_fields_and_reject_the_decimals_that_the_server_rounds() {
        let index = Index::new();
        let mut task = index.task("write.method=upsert behavior.on.null.values=delete");
        let pairs = [
            r#"a={"x":1}"#,
            r#"b={"x":1}"#,
            r#"a={"y":2}"#,
            "b=",
            r#"b={"y":3}"#,
            r#"a={"y":"no"}"#,
            "missing=",
        ];
        assert_eq!(index.put(&mut task, 0, &pairs).await, [5]);
        assert_eq!(index.documents().await, json!({"a": {"x": 1, "y": 2}, "b": {"y": 3}}));
        let mut lossy = index.task("write.method=upsert ottla.lossy.modes=round_numbers");
        for (text, count) in [("1.10", 0), ("12345678901234567890.12", 1)] {
            let mut all = records(&index.name, 9, &["a="]);
            all[0].record.value = row(vec![("d", logical::decimal(2), decimal(text))]);
            assert_eq!(task.put(all.clone(), true).await.unwrap().len(), count);
            assert_eq!(lossy.put(all, true).await, Ok(vec![]));
        }

        // A repeated name makes the server reject the whole request.
        let mut all = records(&index.name, 0, &["c={}", "d={}", "e={}"]);
        all[1].record.value.value = Value::Map(vec![("x".into(), Value::Null); 2]);
        assert_eq!(offsets(&task.put(all, true).await.unwrap()), [1]);
        assert_eq!(index.documents().await.as_object().unwrap().len(), 4);
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn a_task_that_stalls_before_any_request_overwrites_nothing_newer() {
        let (index, keys) = (Index::new(), "write.method=upsert behavior.on.null.values=delete");
        let (one, two) = (r#"a={"n":1}"#, r#"a={"n":2}"#);
        for (before, old, new) in [
            (two, one, two),
            (two, "a=", two),
            (two, one, "a="),
            ("a=", one, "a="),
            ("a=", one, two),
        ] {
            for stall in 0..if before == two { 2 } else { 4 } {
                let (mut stale, mut owner) =
                    (index.task(keys), index.task(&format!("{keys} max.retries=0")));
                index.put(&mut owner, 0, &[before]).await;
                let (sender, mut checks) = tokio::sync::mpsc::channel(1);
                stale.use_ownership(sender);
                let take_over = async {
                    for number in 0..=stall {
                        let check = checks.recv().await.unwrap();
                        if number == stall {
                            index.put(&mut owner, 1, &[old, new]).await;
                        }
                        check.send(Ok(())).unwrap();
                    }
                    drop(checks);
                };
                let (result, ()) =
                    tokio::join!(stale.put(records(&index.name, 1, &[old]), true), take_over);
                let expected = if new == two { json!({"a": {"n": 2}}) } else { json!({}) };
                assert_eq!(index.documents().await, expected, "{before} {old} {new} {stall}");
                assert!(matches!(result, Err(Error::Retriable(_))), "{result:?}");
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn a_busy_document_skips_only_the_upserts_that_a_stored_one_overwrites() {
        let index = Index::new();
        let mut task = index.task("write.method=upsert");
        index.put(&mut task, 0, &[r#"a={"n":0,"o":{"x":1}}"#]).await;
        let mut pairs = vec![r#"a={"n":1}"#; 20];
        pairs.extend([
            r#"a={"n":2}"#,
            r#"a={"n":"no"}"#,
            r#"a={"o":null}"#,
            r#"a={"o":{"y":1}}"#,
            r#"a={"o":{"z":1}}"#,
        ]);
        assert_eq!(index.put(&mut task, 1, &pairs).await, [22]);
        assert_eq!(index.documents().await, json!({"a": {"n": 2, "o": {"y": 1, "z": 1}}}));
        assert_eq!(task.report.skipped(), [("superseded", 20)].into());
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn ids_and_versions_come_from_offsets_headers_or_the_server() {
        for (keys, count) in [("key.ignore=true", 2), ("use.autogenerated.ids=true", 4)] {
            let index = Index::new();
            for _ in 0..2 {
                assert_eq!(index.put(&mut index.task(keys), 5, &["={}", "={}"]).await, [0; 0]);
            }
            let documents = index.documents().await;
            assert_eq!(documents.as_object().unwrap().len(), count);
            assert_eq!(documents[format!("{}+0+6", index.name)].is_object(), count == 2);
        }
        let index = Index::new();
        let mut all = records(&index.name, 0, &[r#"a={"n":1}"#, r#"a={"n":2}"#, r#"a={"n":3}"#]);
        for (record, version) in all.iter_mut().zip(["9", "8", "-1"]) {
            record
                .record
                .headers
                .push(Header { name: "v".into(), data: Data::schemaless(version.into()) });
        }
        let mut task = index.task("external.version.header=v");
        assert_eq!(offsets(&task.put(all, true).await.unwrap()), [2]);
        assert_eq!(
            (index.documents().await, task.report.skipped_total()),
            (json!({"a": {"n": 1}}), 1)
        );
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn a_data_stream_needs_a_template_and_gets_each_record_once_with_a_timestamp_on_opensearch()
     {
        let index = Index::new();
        let keys = format!(
            "data.stream.type=LOGS data.stream.dataset=app key.ignore=true topics={}",
            index.name
        );
        let errors =
            async || validate::review(&config(&index.url, &keys), &Sandbox::default()).await.errors;
        assert!(errors().await[0].message.contains("PUT /_index_template/"));
        let result = index.task(&keys).put(records(&index.name, 0, &["={}"]), true).await;
        assert!(
            matches!(&result, Err(Error::Fatal(it)) if it.contains("create an index template")),
            "{result:?}"
        );
        let template =
            json!({"index_patterns": [format!("logs-*-{}", index.name)], "data_stream": {}});
        index.call(Method::PUT, "_index_template/$", Some(template)).await;
        assert_eq!(errors().await, []);

        let mut task = index.task(&keys);
        for _ in 0..2 {
            assert_eq!(index.put(&mut task, 0, &[r#"={"@timestamp":1}"#]).await, [0; 0]);
        }
        assert_eq!(index.put(&mut task, 5, &["={}"]).await, [0; 0]);
        let mut task = index.task(&format!("{keys} data.stream.timestamp.field=a,b"));
        assert_eq!(
            index
                .put(
                    &mut task,
                    1,
                    &[
                        r#"={"a":null,"b":"2024-01-01"}"#,
                        "={}",
                        r#"={"a":"never"}"#,
                        r#"={"a":1,"@timestamp":2}"#
                    ]
                )
                .await,
            [2, 3, 4]
        );
        let id = |offset| format!("{}+0+{offset}", index.name);
        let expected = json!({id(0): {"@timestamp": 1}, id(5): {"@timestamp": 1_700_000_000_000_i64}, id(1): {"@timestamp": "2024-01-01", "a": null, "b": "2024-01-01"}});
        assert_eq!(index.documents().await, expected);

        let result = index
            .task("")
            .put(records(&format!("logs-app-{}", index.name), 0, &["a={}"]), true)
            .await;
        assert!(
            matches!(&result, Err(Error::Fatal(it)) if it.contains("is a data stream")),
            "{result:?}"
        );
    }

    #[tokio::test]
    #[ignore = "needs OpenSearch"]
    async fn an_existing_alias_is_used_and_an_error_of_the_index_is_no_dead_letter() {
        let index = Index::new();
        index.call(Method::PUT, "$-1", Some(json!({"aliases": {&index.name: {}}}))).await;
        let keys = "external.resource.usage=ALIAS_INDEX topic.to.external.resource.mapping=t:$ behavior.on.malformed.documents=warn";
        let mut task = index.task(keys);
        let all = || records("t", 0, &[r#"a={"n":1}"#, r#"b={"n":{}}"#, r#"c={"n":2}"#]);
        assert_eq!(task.put(all(), false).await, Ok(vec![]));
        assert_eq!(task.report.skipped(), [("malformed_document", 1)].into());
        assert_eq!(index.documents().await, json!({"a": {"n": 1}, "c": {"n": 2}}));

        index.call(Method::PUT, "$-1/_settings", Some(json!({"index.blocks.write": true}))).await;
        assert!(matches!(task.put(all(), true).await, Err(Error::Fatal(_))));
        index.call(Method::DELETE, "$-1", None).await;
        assert!(matches!(task.put(all(), true).await, Err(Error::Retriable(_))));
        assert!(matches!(index.task(keys).put(all(), true).await, Err(Error::Fatal(_))));
        assert_eq!(index.documents().await, json!({}));
    }
}

//! Tests against a model of the bulk API, for the faults that a real server does not have on demand.

mod servers;

use std::{collections::BTreeMap, io::Read as _, path::PathBuf};

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
};
use ottla_client::Partition;
use ottla_connect_api::{Data, Origin, Record, Rejected, Report, Sandbox, SinkRecord, Value};
use ottla_core::{security::Properties, tls};
use ottla_data::converter::json;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use serde_json::{Value as Json, json};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// `keys` are `name=value` pairs, separated by spaces.
pub(super) fn config(url: &str, keys: &str) -> Config {
    let text = format!("connection.url={url} retry.backoff.ms=0 {keys}");
    let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
    keys::definition()
        .parse(pairs.map(|(key, value)| (key.into(), value.into())).collect())
        .unwrap()
}

pub(super) fn task(url: &str, keys: &str) -> Task {
    Task::new(&config(url, keys), &Sandbox::default(), Report::default()).unwrap()
}

/// From `key=JSON` pairs, with offsets from `first`. An empty part is null.
pub(super) fn records(topic: &str, first: i64, pairs: &[impl AsRef<str>]) -> Vec<SinkRecord> {
    let record = |(offset, pair): (i64, &str)| {
        let (key, value) = pair.split_once('=').unwrap();
        let key = Data::schemaless(if key.is_empty() { Value::Null } else { key.into() });
        let value = Data::schemaless(if value.is_empty() {
            Value::Null
        } else {
            json::parse(value.as_bytes()).unwrap()
        });
        let record = Record {
            topic: topic.into(),
            key,
            value,
            timestamp_ms: Some(1_700_000_000_000),
            ..Record::default()
        };
        SinkRecord { origin: Origin { partition: Partition::new(topic, 0), offset }, record }
    };
    (first..).zip(pairs.iter().map(AsRef::as_ref)).map(record).collect()
}

pub(super) fn offsets(rejected: &[Rejected]) -> Vec<i64> {
    rejected.iter().map(|rejected| rejected.origin.offset).collect()
}

/// Applies actions in order.
#[derive(Default)]
struct Model {
    documents: BTreeMap<String, Json>,
    /// The version of each ID, which is also its sequence number.
    versions: BTreeMap<String, i64>,
    /// Whether requests time out at random, and arrive later.
    delays: bool,
    late: Vec<String>,
    /// Makes requests and items fail at random.
    faults: Option<SmallRng>,
    /// The response to every bulk request.
    response: Option<(u16, Json)>,
    max_bytes: Option<usize>,
    authorizations: Vec<String>,
    largest_request: usize,
    in_flight: usize,
    most_in_flight: usize,
}

impl Model {
    fn fails(&mut self, probability: f64) -> bool {
        self.faults.as_mut().is_some_and(|random| random.random_bool(probability))
    }

    fn apply(&mut self, operation: &str, id: &str, source: &Json) {
        match operation {
            "delete" => drop(self.documents.remove(id)),
            "update" => {
                let document = self.documents.entry(id.into()).or_default();
                source["doc"]
                    .as_object()
                    .unwrap()
                    .iter()
                    .for_each(|(name, value)| document[name] = value.clone());
            }
            _ => drop(self.documents.insert(id.into(), source.clone())),
        }
    }

    fn item(&mut self, operation: &str, meta: &Json, source: &Json) -> Json {
        let id = meta["_id"].as_str().unwrap();
        let (exists, mut version) =
            (self.documents.contains_key(id), *self.versions.get(id).unwrap_or(&0));
        if operation == "update" && !exists {
            return json!({"status": 404, "error": {"type": "document_missing_exception"}});
        }
        if meta["if_seq_no"].as_i64().is_some_and(|it| it != version)
            || meta["version_type"] == "external"
                && meta["version"].as_i64() <= self.versions.get(id).copied()
        {
            return json!({"status": 409, "error": {"reason": format!("current version [{version}]")}});
        }
        let before = self.documents.get(id).cloned();
        self.apply(operation, id, source);
        version +=
            i64::from(source["detect_noop"] == false || self.documents.get(id) != before.as_ref());
        version = meta["version"].as_i64().unwrap_or(version);
        self.versions.insert(id.into(), version);
        let status = if exists { 200 } else { 201 };
        json!({"status": status, "_version": version, "_seq_no": version, "_primary_term": 1})
    }

    fn bulk(&mut self, body: &str) -> (u16, Json) {
        if let Some(response) = self.response.clone() {
            return response;
        }
        if self.max_bytes.is_some_and(|max| body.len() > max) {
            return (413, Json::Null);
        }
        if self.delays && self.fails(0.2) {
            self.late.push(body.into());
            return (504, Json::Null);
        }
        if self.fails(0.1)
            && let Some(late) = self.late.pop()
        {
            self.bulk(&late);
        }
        let (mut lines, mut items) =
            (body.lines().map(|line| line.parse::<Json>().unwrap()), Vec::new());
        while let Some(line) = lines.next() {
            let (operation, meta) = line.as_object().unwrap().iter().next().unwrap();
            let source = if operation == "delete" { Json::Null } else { lines.next().unwrap() };
            let item = if self.fails(0.1) {
                json!({"status": 429})
            } else {
                self.item(operation, meta, &source)
            };
            items.push(json!({ operation: item }));
        }
        self.largest_request = self.largest_request.max(items.len());
        // As from a proxy that has lost the response.
        if self.fails(0.1) { (502, Json::Null) } else { (200, json!({ "items": items })) }
    }
}

/// It runs until the test's runtime ends.
async fn serve(model: Model) -> (String, Arc<Mutex<Model>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, model) =
        (format!("http://{}", listener.local_addr().unwrap()), Arc::new(Mutex::new(model)));
    let handle =
        async |model: State<Arc<Mutex<Model>>>, uri: Uri, headers: HeaderMap, body: Bytes| {
            if uri.path() != "/_bulk" {
                return (StatusCode::OK, json!({"version": {"number": "8.1.0"}}).to_string());
            }
            let mut text = String::new();
            match headers.get("content-encoding") {
                Some(_) => flate2::read::GzDecoder::new(&*body).read_to_string(&mut text),
                None => (&*body).read_to_string(&mut text),
            }
            .unwrap();
            model.lock().in_flight += 1;
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
            let mut model = model.lock();
            model.most_in_flight = model.most_in_flight.max(model.in_flight);
            model.in_flight -= 1;
            model
                .authorizations
                .extend(headers.get("authorization").map(|it| it.to_str().unwrap().into()));
            let (status, json) = model.bulk(&text);
            (StatusCode::from_u16(status).unwrap(), json.to_string())
        };
    let router = Router::new().fallback(handle).with_state(model.clone());
    tokio::spawn(async { axum::serve(listener, router).await });
    (url, model)
}

#[tokio::test]
async fn each_document_ends_as_its_records_in_order_leave_it_despite_retries_and_delays() {
    for seed in 0..10 {
        let (mut random, mut expected, mut pairs) =
            (SmallRng::seed_from_u64(seed), Model::default(), Vec::new());
        let (method, operation) = [("insert", "index"), ("upsert", "update")][seed as usize % 2];
        for number in 0..200 {
            let id = random.random_range(0..25).to_string();
            let source = json!({ format!("field{}", random.random_range(0..3)): number });
            if random.random_bool(0.2) {
                expected.apply("delete", &id, &source);
                pairs.push(format!("{id}="));
            } else {
                pairs.push(format!("{id}={source}"));
                expected.apply(
                    operation,
                    &id,
                    &if method == "upsert" { json!({ "doc": source }) } else { source },
                );
            }
        }
        // Another log has written these versions, as before a topic was created again.
        let versions = (0..25).map(|id| (id.to_string(), random.random_range(0..400))).collect();
        let (url, model) =
            serve(Model { faults: Some(random), delays: true, versions, ..Model::default() }).await;
        let keys = format!(
            "write.method={method} behavior.on.null.values=delete batch.size=20 max.in.flight.requests=3 max.retries=100"
        );
        assert_eq!(task(&url, &keys).put(records("t", 0, &pairs), false).await, Ok(vec![]));
        let mut model = model.lock();
        model.faults = None;
        while let Some(late) = model.late.pop() {
            model.bulk(&late);
        }
        assert_eq!(model.documents, expected.documents, "seed {seed}");
        // A request has only one upsert of each document.
        let sizes = if method == "upsert" { 2..=20 } else { 20..=20 };
        assert!(sizes.contains(&model.largest_request) && model.most_in_flight <= 3, "seed {seed}");
    }
}

#[tokio::test]
async fn a_request_that_is_too_large_is_halved_until_only_its_document_is_rejected() {
    let (url, model) = serve(Model { max_bytes: Some(400), ..Model::default() }).await;
    let pairs = Vec::from_iter(
        (0..9).map(|id| format!(r#"{id}={{"a":"{}"}}"#, "x".repeat(if id == 4 { 400 } else { 1 }))),
    );
    let rejected = task(&url, "").put(records("t", 0, &pairs), true).await.unwrap();
    assert_eq!((offsets(&rejected), model.lock().documents.len()), (vec![4], 8));
}

#[tokio::test]
async fn only_an_error_about_one_document_rejects_a_record() {
    let item = |status: u16, kind: &str, reason: &str| {
        (
            200,
            json!({"items": [{"index": {"status": status, "error": {"type": kind, "reason": reason}}}]}),
        )
    };
    let preview = "[1:9] failed to parse field [n] of type [long] in document with id 'k'. Preview: 'hunter2'";
    let time_series = "[1:42] failed to parse: _id must be unset or set to [x] but was [hunter2]";
    let append_only = "Validation Failed: 1: Operation [INDEX] is not allowed with a custom document \
                       id hunter2 as setting `index.append_only.enabled` is enabled for this index: t;";
    let closed = json!({"type": "index_closed_exception", "reason": "closed", "index": "t"});
    for (response, expected) in [
        (item(400, "document_parsing_exception", preview), "rejected: field 'n' of type long"),
        (
            item(400, "illegal_argument_exception", "no write index is defined"),
            "fatal: no write index",
        ),
        (item(400, "script_exception", "hunter2"), "rejected: script_exception"),
        (item(400, "future_exception", "hunter2"), "rejected: future_exception"),
        (item(500, "fail_processor_exception", "field [hunter2]"), "rejected: fail_processor"),
        (
            item(400, "illegal_argument_exception", "bad [hunter2 no write index]"),
            "rejected: illegal",
        ),
        (item(400, "document_parsing_exception", time_series), "fatal: use.autogenerated.ids"),
        (
            (200, json!({"items": [{"index": {"status": 400, "error": closed}}]})),
            "fatal: index_closed_exception",
        ),
        ((200, json!({"items": [{"index": {"status": 400}}]})), "fatal: 400"),
        (item(400, "validation_exception", append_only), "fatal: use.autogenerated.ids"),
        (item(400, "validation_exception", "a future limit"), "fatal: a future limit"),
        (item(400, "routing_missing_exception", "for [t]/[hunter2]"), "fatal: _routing.required"),
        (item(500, "find_match", "against source: field [hunter2]"), "rejected: find_match"),
        (item(500, "class_cast_exception", "hunter2"), "rejected: class_cast_exception"),
        (item(500, "illegal_state_exception", "non-existent pipeline"), "retriable: illegal_state"),
        (item(403, "security_exception", "action is unauthorized"), "fatal: grant the user"),
        (item(429, "cluster_block_exception", "flood-stage watermark"), "retriable: flood-stage"),
        (item(500, "exception", "hunter2"), "retriable: 500"),
        (item(404, "index_not_found_exception", "no such index"), "retriable: no such index"),
        ((401, Json::Null), "fatal: connection.password"),
        ((400, json!({"error": "from a proxy"})), "fatal: 400"),
        ((200, json!({"items": []})), "fatal: does not respond like"),
        ((200, json!({"items": [{"delete": {"status": 200}}]})), "fatal: does not respond like"),
    ] {
        let (url, _) = serve(Model { response: Some(response), ..Model::default() }).await;
        let (kind, message) = match task(&url, "").put(records("t", 0, &["k={}"]), true).await {
            Ok(rejected) => ("rejected", rejected[0].error.to_string()),
            Err(Error::Retriable(message)) => ("retriable", message),
            Err(error) => ("fatal", error.to_string()),
        };
        let (expected_kind, part) = expected.split_once(": ").unwrap();
        assert!(
            kind == expected_kind && message.contains(part) && !message.contains("hunter2"),
            "{kind}: {message}"
        );
    }
}

#[tokio::test]
async fn a_record_that_cannot_be_a_document_stops_the_task_or_is_accounted_for() {
    let long_key = format!("{}={{}}", "k".repeat(513));
    let pairs = ["a={}", "={}", "b=[1]", &long_key, "c={}"];
    for (keys, tolerates, rejected, stored, skipped) in [
        ("", false, &[1][..], 1, 0),
        ("", true, &[1, 2, 3], 2, 0),
        ("drop.invalid.message=true", false, &[], 2, 3),
        ("drop.invalid.message=true", true, &[1, 2, 3], 2, 0),
        ("topic.key.ignore=t", true, &[2], 4, 0),
    ] {
        let (url, model) = serve(Model::default()).await;
        let mut task = task(&url, keys);
        assert_eq!(
            offsets(&task.put(records("t", 0, &pairs), tolerates).await.unwrap()),
            rejected,
            "{keys}"
        );
        let report = task.report.clone();
        assert_eq!(
            (model.lock().documents.len(), report.skipped_total()),
            (stored, skipped),
            "{keys}"
        );
        assert_eq!(report.problems().is_empty(), skipped == 0);
    }
    let (url, _) = serve(Model::default()).await;
    for (topic, pair) in [("t", "a="), ("_all", "a={}")] {
        let result = task(&url, "").put(records(topic, 0, &[pair]), true).await;
        assert!(matches!(result, Err(Error::Fatal(_))), "{result:?}");
    }
}

#[tokio::test]
async fn requests_reach_a_trusted_node_with_their_credentials_while_another_is_down() {
    let fixtures = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../core/tls/fixtures");
    let path = |name| fixtures.join(name).display().to_string();
    let identity =
        [("ssl.keystore.location", path("server.crt")), ("ssl.key.location", path("server.key"))];
    let acceptor = tokio_rustls::TlsAcceptor::from(
        tls::server_config(&Properties::from_iter(identity)).unwrap().config,
    );
    let (plain, model) = serve(Model::default()).await;
    let (up, down) = (
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
    );
    let urls = format!("https://{},{}", down.local_addr().unwrap(), up.local_addr().unwrap());
    tokio::spawn(async move { while down.accept().await.is_ok() {} });
    tokio::spawn(async move {
        while let Ok((socket, _)) = up.accept().await {
            let Ok(mut secure) = acceptor.accept(socket).await else { continue };
            let mut inner = TcpStream::connect(&plain["http://".len()..]).await.unwrap();
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut secure, &mut inner).await },
            );
        }
    });
    let sandbox = Sandbox { directories: vec![fixtures.clone()], ..Sandbox::default() };
    for (store, keys, header) in [
        ("ca.crt", "connection.username=u connection.password=p", Some("Basic dTpw")),
        ("ca.crt", "api.key.value=u:p connection.compression=true", Some("ApiKey dTpw")),
        ("ca.crt", "auth.type=API_KEY api.key.value=dTpw", Some("ApiKey dTpw")),
        ("self-signed.crt", "api.key.value=dTpw", None),
    ] {
        let tls = "elastic.security.protocol=SSL elastic.https.ssl.truststore.location";
        let config = config(
            &urls,
            &format!("max.retries=0 connection.timeout.ms=600000 {tls}={} {keys}", path(store)),
        );
        let result = Task::new(&config, &sandbox, Report::default())
            .unwrap()
            .put(records("t", 0, &["a={}"]), false)
            .await;
        assert_eq!(
            (result.is_ok(), std::mem::take(&mut model.lock().authorizations).pop().as_deref()),
            (header.is_some(), header),
            "{result:?}"
        );
        let found = validate::review(&config, &sandbox).await;
        assert_eq!(
            (found.errors.len(), found.warnings.len()),
            if header.is_some() { (0, 1) } else { (2, 0) },
            "{found:?}"
        );
    }
}

#[tokio::test]
async fn validation_names_each_key_that_is_wrong_or_has_no_effect() {
    let (url, _) = serve(Model::default()).await;
    let (stream, existing) = (
        "data.stream.type=logs data.stream.dataset=a",
        "external.resource.usage=index topic.to.external.resource.mapping",
    );
    for (keys, error, warning) in [
        ("topics=A.b,c", "", ""),
        ("topics=_a", "topics", ""),
        (&*format!("connection.url={}", url.replace("//", "//u:hunter2@")), "connection.url", ""),
        ("elastic.security.protocol=SSL", "connection.url", ""),
        ("auth.type=BASIC connection.username=u", "connection.password", ""),
        ("data.stream.type=logs", "data.stream.dataset", ""),
        (&format!("{stream}*"), "data.stream.dataset", ""),
        (&format!("{stream} write.method=UPSERT"), "write.method", ""),
        (&format!("{stream} topics=t"), "data.stream.type", ""),
        ("topic.to.external.resource.mapping=a:b", "external.resource.usage", ""),
        (&format!("{existing}=a:b/../c"), keys::RESOURCES, ""),
        (&format!("{existing}=a:missing"), keys::RESOURCES, ""),
        ("connection.username=u", "", "connection.username"),
        ("elastic.https.ssl.truststore.location=/a", "", "elastic.https.ssl.truststore.location"),
        ("write.method=upsert external.version.header=v", "", "external.version.header"),
        ("key.ignore=true behavior.on.null.values=delete", "", "behavior.on.null.values"),
    ] {
        let found = validate::review(&config(&url, keys), &Sandbox::default()).await;
        let names = |all: &[Problem]| all.iter().map(|it| &*it.key).collect::<String>();
        assert_eq!(
            (&*names(&found.errors), &*names(&found.warnings)),
            (error, warning),
            "{keys}: {found:?}"
        );
        assert!(!format!("{found:?}").contains("hunter2"));
    }
    let elsewhere = Sandbox { hosts: Some(vec!["localhost".into()]), ..Sandbox::default() };
    assert_eq!(
        Task::new(&config(&url, ""), &elsewhere, Report::default()).err().unwrap().key,
        keys::URL
    );
}

#[tokio::test]
async fn an_unchanged_value_stays_in_its_document_or_its_record_is_bad() {
    let pairs = [r#"a={"big":"x","n":1}"#, r#"a={"big":"__debezium_unavailable_value","n":2}"#];
    for (keys, rejected, expected) in [
        ("", &[1][..], json!({"big": "x", "n": 1})),
        ("write.method=upsert", &[], json!({"big": "x", "n": 2})),
        ("ottla.lossy.modes=drop_fields", &[], json!({"n": 2})),
    ] {
        let (url, model) = serve(Model::default()).await;
        let result = task(&url, keys).put(records("t", 0, &pairs), true).await.unwrap();
        assert_eq!((&*offsets(&result), &model.lock().documents["a"]), (rejected, &expected));
    }
}

#[tokio::test]
async fn a_field_that_a_header_marks_as_unchanged_is_never_stored() {
    let mut marked = records("t", 0, &[r#"a={"big":"x","n":1}"#, r#"a={"big":null,"n":2}"#]);
    marked[1].record.headers.push(ottla_connect_api::headers::missing("big"));
    for (keys, rejected, n) in [
        ("write.method=upsert", &[][..], 2),
        ("write.method=upsert key.ignore=true", &[1], 1),
        ("key.ignore=true", &[1], 1),
    ] {
        let (url, model) = serve(Model::default()).await;
        let result = task(&url, keys).put(marked.clone(), true).await.unwrap();
        assert_eq!(offsets(&result), rejected, "{keys}");
        assert!(model.lock().documents.values().eq([&json!({"big": "x", "n": n})]), "{keys}");
    }
}

#[tokio::test]
async fn an_upsert_rejects_a_decimal_whose_double_has_other_digits() {
    use ottla_connect_api::{Field, Schema, Type, logical};

    let schema = Schema::new(Type::Struct(vec![Field::new("n", logical::decimal(2))]));
    let mut all = records("t", 0, &["a=", "b="]);
    for (it, number) in all.iter_mut().zip(["99999999999999.98", "99999999999999.99"]) {
        let value = logical::from_decimal(&number.parse().unwrap(), 2).unwrap();
        it.record.value = Data::new(schema.clone(), Value::Struct(vec![value]));
    }
    let (url, _) = serve(Model::default()).await;
    assert_eq!(offsets(&task(&url, "write.method=upsert").put(all, true).await.unwrap()), [1]);
}

#[tokio::test]
async fn the_offsets_of_a_recreated_topic_replace_no_documents() {
    let (url, model) = serve(Model::default()).await;
    let (mut task, id) = (task(&url, "key.ignore=true"), uuid::Uuid::from_u128(7));
    task.put(records("t", 0, &[r#"={"n":1}"#]), false).await.unwrap();
    task.identify_recreated_topic("t", ottla_core::base::TopicId(id));
    for _ in 0..2 {
        task.put(records("t", 0, &[r#"={"n":2}"#]), false).await.unwrap();
    }
    assert!(model.lock().documents.values().eq(&[json!({"n": 1}), json!({"n": 2})]));
}

#[tokio::test]
async fn a_truncate_event_is_a_bad_record_unless_events_are_the_documents() {
    let (url, _) = serve(Model::default()).await;
    let truncate = || records("t", 7, &[r#"={"op":"t","source":{},"after":null}"#]);
    let rejected = task(&url, "").put(truncate(), false).await.unwrap();
    let message = rejected[0].error.to_string();
    assert!(message.contains("was truncated") && message.ends_with("offset to 8"), "{message}");
    assert_eq!(task(&url, "key.ignore=true").put(truncate(), false).await, Ok(vec![]));
}

#[test]
fn only_documents_by_key_stay_after_a_repair() {
    for (keys, expected) in [
        ("", OnRepair::KeepsRows),
        ("write.method=upsert", OnRepair::KeepsRows),
        ("key.ignore=true", OnRepair::Appends),
        ("use.autogenerated.ids=true", OnRepair::Appends),
        ("data.stream.type=logs data.stream.dataset=app", OnRepair::Appends),
    ] {
        let config = config("http://127.0.0.1:9200", keys);
        assert_eq!(ElasticsearchSink { is_aiven: false }.on_repair(&config), expected, "{keys}");
    }
}

#[tokio::test]
async fn aivens_classes_keep_their_defaults_and_reject_what_would_write_elsewhere() {
    let (url, _) = serve(Model::default()).await;
    let mut catalog = Catalog::default();
    register(&mut catalog);
    let parse = |class: &str, name: &str, value: &str| {
        let raw = [(keys::URL, &*url), (name, value)].map(|(key, it)| (key.into(), it.into()));
        catalog.connector(class).unwrap().connector().definition().parse(raw.into())
    };
    for class in [
        "io.aiven.connect.elasticsearch.ElasticsearchSinkConnector",
        "io.aiven.kafka.connect.opensearch.OpensearchSinkConnector",
        "io.aiven.kafka.connect.opensearch.OpenSearchSinkConnector",
    ] {
        let config = parse(class, "index.write.method", "upsert").unwrap();
        assert_eq!(config.choice("write.method"), "upsert");
        let mut task = Task::new(&config, &Sandbox::default(), Report::default()).unwrap();
        assert_eq!(task.put(records("t", 0, &["a="]), false).await, Ok(vec![]));
        let report = parse(class, "behavior.on.malformed.documents", "report").unwrap();
        assert!(keys::check_aiven(&report).unwrap_err().message.contains("errors.tolerance=all"));
        let connector = catalog.connector(class).unwrap().connector();
        for (ignored, strategy, is_accepted) in [
            (("key.ignore", "false"), "none", true),
            (("key.ignore", "true"), "topic.partition.offset", true),
            (("key.ignore", "true"), "none", false),
            (("topic.key.ignore", "t"), "record.key", false),
        ] {
            let raw = [(keys::URL, &*url), ignored, (keys::ID_STRATEGY, strategy)];
            let raw = raw.map(|(key, value)| (key.into(), value.into()));
            let config = connector.definition().parse(raw.into()).unwrap();
            assert_eq!(keys::check_aiven(&config).is_ok(), is_accepted, "{ignored:?}");
        }
        for (name, harmless, harmful) in [
            ("topic.index.map", "", "a:b"),
            ("behavior.on.version.conflict", "warn", "report"),
            ("data.stream.enabled", "false", "true"),
            ("existing.resource.type", "none", "index"),
            ("routing.type", "none", "key"),
            ("connection.ssl.keystore.location", "", "/a"),
            ("aws.access_key_id", "", "a"),
        ] {
            assert_eq!(
                [harmless, harmful].map(|it| parse(class, name, it).is_ok()),
                [true, false],
                "{name}"
            );
            // Release 0.4.0 accepts these keys under Confluent's class.
            assert!(parse("ElasticsearchSinkConnector", name, harmful).is_ok(), "{name}");
        }
    }
}

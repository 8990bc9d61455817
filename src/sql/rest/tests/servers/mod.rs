//! The routes over HTTP, against a cluster.

mod connectors;

use std::{sync::Arc, time::Duration};

use ottla_core::{
    http::{Caller, Credentials, Event, Guard, HttpError, LoginError, Policy, Server, Streaming},
    security::CallerIdentity,
};
use ottla_service::process::Socket;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::yield_now,
};

use crate::engine::tests::servers;
use crate::rest::{DELIMITED, JSON, OPEN_BODIES, Options, routes};

struct Open;

impl Guard for Open {
    type Right = ();

    async fn policy(&self, (): ()) -> Result<Policy, HttpError> {
        Ok(Policy::Open)
    }

    async fn authenticate(&self, _: &Credentials) -> Result<CallerIdentity, LoginError> {
        Ok(CallerIdentity::anonymous())
    }

    fn authorize(&self, _: &Caller, (): ()) -> Result<(), HttpError> {
        Ok(())
    }

    fn audit(&self, _: Event) {}
}

struct Api {
    address: String,
    client: reqwest::Client,
}

impl Api {
    async fn serve(server: &servers::Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        drop(ottla_core::tls::crypto_provider().install_default());
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let api = Self { address: listener.local_addr().unwrap().to_string(), client };
        let options = Options { engine: server.engine.clone(), metrics: Arc::new(String::new) };
        let streaming = Streaming {
            streams: 8,
            stall_timeout: Duration::from_secs(60),
            open_bodies: OPEN_BODIES,
        };
        let routes = routes(Arc::new(Open), options);
        tokio::spawn(Server::default().serve_streaming(
            Socket(listener),
            routes,
            streaming,
            std::future::pending(),
        ));
        api
    }

    async fn call(&self, path: &str, body: Option<String>) -> (u16, Value) {
        let url = format!("http://{}{path}", self.address);
        let request = match body {
            Some(body) => self.client.post(url).body(body),
            None => self.client.get(url),
        };
        let response = request.header("accept", JSON).send().await.unwrap();
        let status = response.status().as_u16();
        (status, serde_json::from_slice(&response.bytes().await.unwrap()).unwrap())
    }

    async fn get(&self, path: &str) -> Value {
        self.call(path, None).await.1
    }

    async fn post(&self, path: &str, body: Value) -> (u16, Value) {
        self.call(path, Some(body.to_string())).await
    }

    /// Starts a request whose body stays open, with one line.
    async fn open(&self, path: &str, line: &Value) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: localhost\r\naccept: {DELIMITED}\r\n\
             transfer-encoding: chunked\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        send(&mut stream, &format!("{line}\n")).await;
        stream
    }
}

async fn send(stream: &mut TcpStream, chunk: &str) {
    stream.write_all(format!("{:x}\r\n{chunk}\r\n", chunk.len()).as_bytes()).await.unwrap();
}

async fn read_until(stream: &mut TcpStream, part: &str) {
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(part) {
        let count = stream.read_buf(&mut received).await.unwrap();
        assert!(count > 0, "no {part} in {}", String::from_utf8_lossy(&received));
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn the_routes_have_ksqldbs_shapes() {
    let server = servers::Server::start().await;
    let api = Api::serve(&server).await;

    assert_eq!(api.get("/info").await["KsqlServerInfo"]["ksqlServiceId"], server.prefix);
    assert_eq!(api.get("/healthcheck").await["isHealthy"], true);
    assert_eq!(api.get("/nothing").await["error_code"], 40400);

    let create = "CREATE STREAM s (k STRING KEY, d DECIMAL(4, 1)) WITH (KAFKA_TOPIC='${topic}', \
                  VALUE_FORMAT='JSON', PARTITIONS=1);";
    let body = json!({
        "ksql": format!("{create}\n  DESCRIBE t;"),
        "sessionVariables": { "topic": server.prefix },
    });
    let (status, error) = api.post("/ksql", body).await;
    let expected = json!({
        "@type": "statement_error",
        "error_code": 40001,
        "message": "line 2:12: stream or table T does not exist; SHOW STREAMS and SHOW TABLES list them",
        "statementText": "DESCRIBE t;",
        "line": 2,
        "column": 12,
        "entities": [{
            "@type": "currentStatus",
            "statementText": create.replace("${topic}", &server.prefix),
            "commandId": "stream/`S`/create",
            "commandStatus": { "status": "SUCCESS", "message": "Stream created", "queryId": null },
            "commandSequenceNumber": 1,
            "warnings": [],
        }],
    });
    assert_eq!((status, error), (400, expected));
    assert_eq!(api.get("/status/stream/S/create").await["message"], "Stream created");
    let (_, described) =
        api.post("/ksql", json!({ "ksql": "DESCRIBE s;", "commandSequenceNumber": 1 })).await;
    let fields = &described[0]["sourceDescription"]["fields"];
    assert_eq!(fields[0]["type"], "KEY");
    assert_eq!(fields[1]["schema"]["parameters"], json!({ "precision": 4, "scale": 1 }));
    for (path, body, code) in [
        ("/ksql", json!({ "ksql": "SELECT * FROM s;" }), 40002),
        (
            "/ksql",
            json!({ "ksql": "SHOW TYPES;", "streamsProperties": { "state.dir": "/" } }),
            40000,
        ),
        ("/ksql", json!({}), 40000),
        ("/query-stream", json!({ "sql": "SHOW STREAMS;" }), 40001),
        ("/inserts-stream", json!({ "target": "`s`" }), 40001),
        ("/close-query", json!({ "queryId": "none" }), 40001),
    ] {
        let (status, error) = api.post(path, body).await;
        assert_eq!((status, &error["error_code"]), (400, &json!(code)), "{error}");
    }
    let cross_site = api.client.post(format!("http://{}/ksql", api.address));
    let cross_site = cross_site.header("sec-fetch-site", "cross-site").send().await.unwrap();
    assert_eq!(cross_site.status(), 403);

    // Each row is acknowledged and pushed while the request's body is still open.
    let mut push =
        api.open("/query-stream", &json!({ "sql": "SELECT * FROM s EMIT CHANGES;" })).await;
    send(&mut push, "").await;
    read_until(&mut push, r#""columnTypes":["STRING","DECIMAL(4, 1)"]}"#).await;
    let mut inserts = api.open("/inserts-stream", &json!({ "target": "s" })).await;
    send(&mut inserts, "{\"k\": \"a\", \"D\": 1.5}\n").await;
    read_until(&mut inserts, r#"{"status":"ok","seq":0}"#).await;
    read_until(&mut push, "[\"a\",1.5]\n").await;
    send(&mut inserts, "{\"unknown\": 1}\n").await;
    read_until(&mut inserts, r#""status":"error""#).await;

    let listed = &api.get("/queries").await["queries"][0];
    assert_eq!((&listed["kind"], &listed["records"]), (&json!("PUSH"), &json!(1)));
    drop(push);
    while api.get("/queries").await["queries"] != json!([]) {
        yield_now().await;
    }

    let rows = "{\"target\": \"S\"}\n{\"k\": \"b\"}\n{\"k\": \"c\"}".to_owned();
    let acks = json!([{ "status": "ok", "seq": 0 }, { "status": "ok", "seq": 1 }]);
    assert_eq!(api.call("/inserts-stream", Some(rows)).await, (200, acks));
    let header = json!({ "queryId": null, "columnNames": ["K"], "columnTypes": ["STRING"] });
    let pulled = api.post("/query-stream", json!({ "sql": "SELECT k FROM s;" })).await;
    assert_eq!(pulled, (200, json!([header, ["a"], ["b"], ["c"]])));
    let (_, pushed) =
        api.post("/query", json!({ "ksql": "SELECT k FROM s EMIT CHANGES LIMIT 1;" })).await;
    assert_eq!(pushed[0]["header"]["schema"], "`K` STRING");
    assert_eq!(pushed[1], json!({ "row": { "columns": ["a"] } }));
    assert_eq!(pushed[2], json!({ "finalMessage": "Limit Reached" }));
    check_statistics(&api, &server.prefix).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_warning_about_a_query_is_a_header() {
    let server = servers::Server::start().await;
    let api = Api::serve(&server).await;
    let request = api.client.post(format!("http://{}/query-stream", api.address));
    let response = request.body(r#"{"sql":"SELECT ROUND(-2.5);"}"#).send().await.unwrap();
    let warning = response.headers()["warning"].to_str().unwrap();
    assert!(warning.starts_with(r#"299 - "ROUND has DataFusion's meaning"#), "{warning}");
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn the_response_of_a_pull_or_push_query_has_its_skipped_records() {
    let server = servers::Server::start().await;
    let api = Api::serve(&server).await;
    let with =
        format!("WITH (KAFKA_TOPIC='{}s', VALUE_FORMAT='JSON', PARTITIONS=1)", server.prefix);
    let ksql = format!(
        "CREATE STREAM texts (n STRING) {with}; CREATE STREAM s (n INT) {with};
         INSERT INTO texts VALUES ('x'), ('1');"
    );
    assert_eq!(api.post("/ksql", json!({ "ksql": ksql })).await.0, 200);
    for (clause, ending) in [("", "Query Completed"), ("EMIT CHANGES LIMIT 1", "Limit Reached")] {
        let (_, items) =
            api.post("/query", json!({ "ksql": format!("SELECT * FROM s {clause};") })).await;
        let message = items[2]["finalMessage"].as_str().unwrap();
        assert!(message.starts_with(&format!("{ending}. Warning: skipped 1 record")), "{message}");
    }
    let request = api.client.post(format!("http://{}/query-stream", api.address));
    let response = request.body(r#"{"sql":"SELECT * FROM s;"}"#).send().await.unwrap();
    let warning = response.headers()["warning"].to_str().unwrap();
    assert!(warning.starts_with(r#"299 - "skipped "#) && warning.contains("1 record"), "{warning}");
    server.stop().await;
}

/// Stream S has three records.
async fn check_statistics(api: &Api, topic: &str) {
    let run = async |text: &str| {
        let (status, mut entities) = api.post("/ksql", json!({ "ksql": text })).await;
        assert_eq!(status, 200, "{entities}");
        entities[0].take()
    };
    run(&format!(
        "INSERT INTO s (d) VALUES (1.0);
         CREATE TABLE t (k STRING PRIMARY KEY, d DOUBLE) WITH (KAFKA_TOPIC='{topic}', \
             VALUE_FORMAT='JSON');
         CREATE TABLE u AS SELECT * FROM t;"
    ))
    .await;
    while api.get("/queries").await["queries"][0]["records"] != 4 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for (source, text, list, name, value) in [
        ("t", "statistics", "clusterStatistics", "consumer-total-messages", 4),
        ("t", "statistics", "clusterStatistics", "consumer-total-bytes", 41),
        ("t", "errorStats", "clusterErrorStats", "consumer-failed-messages", 1),
        ("u", "statistics", "clusterStatistics", "total-messages", 3),
        ("u", "statistics", "clusterStatistics", "total-bytes", 32),
        ("u", "errorStats", "clusterErrorStats", "failed-messages", 1),
        ("u", "errorStats", "clusterErrorStats", "late-messages", 0),
    ] {
        let described = &run(&format!("DESCRIBE {source} EXTENDED;")).await["sourceDescription"];
        let text = format!(" {} ", described[text].as_str().unwrap());
        assert!(text.contains(&format!(" {name}: {value} ")), "{name} in {text}");
        let entry = described[list].as_array().unwrap().iter().find(|it| it["name"] == name);
        assert_eq!(entry.unwrap()["value"], value);
        assert_eq!(entry.unwrap()["host"], "localhost");
    }
    let query = &run("SHOW QUERIES EXTENDED;").await["queryDescriptions"][0];
    assert_eq!(query["ksqlHostQueryStatus"], json!({ "localhost": "RUNNING" }));
    let partition = json!({ "topic": topic, "partition": 0 });
    let offsets =
        json!({ "topicPartitionEntity": partition, "endOffset": 4, "committedOffset": 4 });
    assert_eq!(query["tasksMetadata"], json!([{ "taskId": "0_0", "topicOffsets": [offsets] }]));
}

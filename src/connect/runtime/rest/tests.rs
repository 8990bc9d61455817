//! Tests of whole workers, through HTTP.

use std::time::Duration;

use futures::future::BoxFuture;
use metrics_exporter_prometheus::PrometheusBuilder;
use ottla_connect_api::{
    self as api, Config, ConfigDef, ConnectorKind, Key, KeyType, Problem, TaskContext, Validation,
};
use reqwest::{Method, header::HeaderMap};
use serde_json::{Value, json};
use tokio::{net::TcpListener, sync::oneshot, task::JoinHandle, time::sleep};

use super::*;
use crate::{
    settings::Settings,
    worker::{Worker, WorkerError},
};

const POLLS_MAX: usize = 1200;

/// A sink that quotes its password wherever it can, as a careless plugin might.
struct Careless;

impl api::Connector for Careless {
    fn classes(&self) -> &'static [&'static str] {
        &["test.CarelessConnector"]
    }

    fn definition(&self) -> ConfigDef {
        let keys = [Key::new("pin", KeyType::Password, ""), Key::new("host", KeyType::String, "")];
        ConfigDef::default().group("Test", keys)
    }

    fn validate<'a>(&'a self, config: &'a Config, _: &'a Environment) -> BoxFuture<'a, Validation> {
        Box::pin(async move {
            assert_ne!(config.text("host"), "panic");
            let problem = Problem::new("pin", format!("{} is wrong", config.text("pin")));
            let errors = Vec::from_iter((config.text("pin") != "hunter2").then_some(problem));
            Validation { errors, warnings: Vec::new() }
        })
    }
}

impl api::SinkConnector for Careless {
    fn start(
        &self,
        task: TaskContext,
        _: api::History,
    ) -> BoxFuture<'static, api::Result<Box<dyn api::SinkTask>>> {
        Box::pin(
            async move { Err(api::Error::fatal(format!("{} expired", task.config.text("pin")))) },
        )
    }
}

struct Running {
    url: String,
    stop: oneshot::Sender<()>,
    done: JoinHandle<Result<(), WorkerError>>,
}

struct Response {
    status: u16,
    headers: HeaderMap,
    body: Value,
}

async fn bind(entries: &[&str]) -> Result<Worker, WorkerError> {
    let settings = Settings::of(&[&["listeners=http://127.0.0.1:0"], entries].concat()).unwrap();
    let mut catalog = ottla_connect_plugins::catalog();
    catalog.connectors.push(ConnectorKind::Sink(Arc::new(Careless)));
    let metrics = PrometheusBuilder::new().build_recorder().handle();
    Worker::bind(settings, catalog, Loggers::default(), metrics).await
}

impl Running {
    async fn start(entries: &[&str]) -> Self {
        let (worker, (stop, stopped)) = (bind(entries).await.unwrap(), oneshot::channel());
        let url = worker.url();
        Self { url, stop, done: tokio::spawn(worker.run(async { drop(stopped.await) })) }
    }

    async fn stop(self) {
        drop(self.stop);
        self.done.await.unwrap().unwrap();
    }

    /// `request` is a method and a path.
    async fn send(&self, request: &str, headers: &[(&str, &str)], body: String) -> Response {
        let (method, path) = request.split_once(' ').unwrap();
        let roots = rustls::RootCertStore::empty();
        let tls =
            rustls::ClientConfig::builder_with_provider(ottla_core::tls::crypto_provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots)
                .with_no_client_auth();
        let client = reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy();
        let (client, method) = (client.build().unwrap(), method.parse::<Method>().unwrap());
        let mut request = client.request(method, format!("{}{path}", self.url)).body(body);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = request.timeout(Duration::from_secs(120)).send().await.unwrap();
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let text = response.text().await.unwrap();
        assert!(!text.contains("hunter"), "{text}");
        Response { status, headers, body: serde_json::from_str(&text).unwrap_or_default() }
    }

    async fn expect(&self, status: u16, request: &str, body: Value) -> Value {
        let response = self.send(request, &[], body.to_string()).await;
        assert_eq!(response.status, status, "{request}: {}", response.body);
        assert!(status < 400 || response.body["error_code"] == status, "{}", response.body);
        response.body
    }

    async fn until(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let mut body = Value::Null;
        for _ in 0..POLLS_MAX {
            body = self.send(&format!("GET {path}"), &[], String::new()).await.body;
            if condition(&body) {
                return body;
            }
            sleep(Duration::from_millis(25)).await;
        }
        panic!("{path} stays {body}");
    }
}

/// Returns the `bootstrap.servers` entry of a port that closes every connection.
async fn broken_broker() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let entry = format!("bootstrap.servers={}", listener.local_addr().unwrap());
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    entry
}

#[tokio::test]
async fn a_secured_worker_without_a_cluster_reports_that_and_admits_nobody() {
    let worker = Running::start(&[
        &broken_broker().await,
        "security.protocol=SASL_PLAINTEXT",
        "sasl.mechanism=PLAIN",
        "sasl.username=worker",
        "sasl.password=hunter2",
        "ottla.connect.secret.key=0123456789abcdef0123456789abcdef",
    ])
    .await;
    let status =
        async |request, header| worker.send(request, &[header], String::new()).await.status;
    let (with_password, health) = tokio::join!(
        status("GET /connector-plugins", ("authorization", "Basic YTpi")),
        worker.until("/health", |body| body["message"].to_string().contains("cannot reach")),
    );
    assert_eq!((with_password, &health["status"]), (503, &json!("starting")));
    for request in
        ["GET /", "GET /metrics", "GET /connectors/", "POST /connectors", "PUT /admin/loggers/a"]
    {
        worker.expect(401, request, json!({})).await;
    }
    assert_eq!(status("GET /connectors", (peers::FORWARDED, "true")).await, 401);
    assert_eq!(status("GET /connectors", (peers::CALLER, "0 Alter VXNlcjph AAAA")).await, 403);
    assert_eq!(status("GET /health", ("sec-fetch-site", "cross-site")).await, 403);
    worker.stop().await;
}

#[tokio::test]
async fn a_port_in_use_and_an_unusable_setting_fail_the_start() {
    let (taken, broker) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), broken_broker().await);
    let listener = format!("listeners=http://{}", taken.local_addr().unwrap());
    for (entry, expected) in [
        (&*listener, "cannot listen on http://127.0.0.1:"),
        ("listeners=https://127.0.0.1:0", "cannot serve HTTPS"),
        ("value.converter=Missing", "there is no converter Missing"),
        ("key.converter.schemas.enable=maybe", "the worker's key.converter is invalid"),
        ("bootstrap.servers=nowhere", "expected HOST:PORT"),
    ] {
        let message = bind(&[&broker, entry]).await.err().unwrap().to_string();
        assert!(message.contains(expected), "{message}");
    }
}

mod servers {
    use super::*;

    const NONE: Value = Value::Null;

    async fn worker(group: &str) -> Running {
        let bootstrap = std::env::var("OTTLA_TEST_BOOTSTRAP").unwrap();
        let worker = Running::start(&[
            &format!("bootstrap.servers={bootstrap}"),
            &format!("group.id={group}"),
            "ottla.connect.secret.key=0123456789abcdef0123456789abcdef",
            "heartbeat.interval.ms=50",
            "offset.storage.partitions=1",
            "status.storage.partitions=1",
        ])
        .await;
        worker.until("/health", |body| body["status"] == "healthy").await;
        worker
    }

    fn unique() -> String {
        format!("rest-{}", uuid::Uuid::new_v4())
    }

    fn careless(changes: Value) -> Value {
        let mut config = json!({ "connector.class": "Careless", "topics": "t", "pin": "hunter2" });
        config.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        config
    }

    #[tokio::test]
    #[ignore = "needs a broker"]
    async fn bad_requests_and_invalid_configs_get_kafkas_errors() {
        let worker = worker(&unique()).await;
        for (status, request, body, expected) in [
            (404, "GET /nothing", NONE, "HTTP 404 Not Found"),
            (405, "DELETE /connectors", NONE, "HTTP 405 Method Not Allowed"),
            (404, "GET /connectors/x/status", NONE, "No status found for connector x"),
            (404, "PUT /connectors/x/pause", NONE, "Unknown connector x"),
            (404, "PATCH /connectors/x/config", json!({}), "Connector x not found"),
            (400, "GET /connectors/%FF", NONE, "the URL is malformed"),
            (400, "POST /connectors", json!(["hunter2"]), "must be a JSON object"),
            (400, "PUT /connectors/x/config", json!({}), "contains no connector type"),
            (400, "PUT /connectors/x/config", careless(json!({ "name": "y" })), "doesn't match"),
            (400, "PUT /connectors/x/config", careless(json!({ "a": null })), "Null value"),
            (400, "PUT /connectors/x/config", careless(json!({ "host": "panic" })), "panicked"),
            (
                400,
                "PUT /connectors/x/config",
                careless(json!({ "pin": "${env:A}" })),
                "does not list",
            ),
            (
                400,
                "PUT /connectors/x/config",
                careless(json!({ "pin": "hunter3" })),
                "[hidden] is wrong",
            ),
            (400, "PATCH /connectors/x/offsets", json!({ "offsets": [] }), "need to be provided"),
            (404, "PUT /admin/loggers/root", json!({ "level": "loud" }), "invalid log level"),
        ] {
            let error = worker.expect(status, request, body).await;
            assert!(error["message"].as_str().unwrap().contains(expected), "{error}");
        }
        for (header, status) in [
            (("host", "localhost:1"), 400),
            (("host", "rebound.test"), 403),
            (("origin", "http://other.test"), 403),
            (("content-type", "text/plain"), 415),
        ] {
            assert_eq!(
                worker.send("POST /connectors", &[header], "{}".into()).await.status,
                status
            );
        }

        let config =
            careless(json!({ "name": "n", "tasks.max": 2, "pin": "hunter3", "hots": true }));
        let found =
            worker.expect(200, "PUT /connector-plugins/Careless/config/validate", config).await;
        let pin =
            found["configs"].as_array().unwrap().iter().find(|it| it["value"]["name"] == "pin");
        assert_eq!(
            (&found["error_count"], &found["warnings"][0]["name"]),
            (&json!(1), &json!("hots"))
        );
        assert_eq!(pin.unwrap()["value"]["value"], "[hidden]");
        assert_eq!(pin.unwrap()["definition"]["type"], "PASSWORD");
        worker.stop().await;
    }

    #[tokio::test]
    #[ignore = "needs a broker"]
    async fn a_follower_manages_a_connector_without_ever_showing_its_secret() {
        let group = unique();
        let (leader, follower) = (worker(&group).await, worker(&group).await);
        let (name, path) = (format!("{group} /é"), format!("/connectors/{group}%20%2F%C3%A9"));
        let config = careless(json!({ "host": "a", "topics": group, "ho\"\nt": 1 }));
        let body = json!({ "name": name, "config": config, "initial_state": "stopped" });
        follower.expect(409, "POST /connectors?forward=false", body.clone()).await;
        let created = follower.send("POST /connectors/", &[], body.to_string()).await;
        assert_eq!((created.status, &created.body["type"]), (201, &json!("sink")));
        assert_eq!(created.headers["location"], format!("{}{path}", follower.url));
        let warning = r#"299 - "ho\"?t is unknown, and is ignored; did you mean host?""#;
        assert_eq!(created.headers["warning"], warning);
        follower.expect(409, "POST /connectors", body).await;

        let masked = follower.expect(200, &format!("GET {path}/config"), NONE).await;
        assert_eq!(masked["pin"], "[hidden]");
        follower.expect(200, &format!("PUT {path}/config"), masked).await;
        let patch = format!("PATCH {path}/config");
        let moved = follower.expect(400, &patch, json!({ "host": "b" })).await;
        assert!(moved["message"].to_string().contains("host has changed"), "{moved}");
        let patched = follower.expect(200, &patch, json!({ "host": null, "pin": "hunter2" })).await;
        assert_eq!(patched["config"].get("host"), None);

        follower.expect(202, &format!("PUT {path}/resume"), NONE).await;
        let has_failed = |status: &Value| status["tasks"][0]["state"] == "FAILED";
        let status = follower.until(&format!("{path}/status"), has_failed).await;
        assert!(status["tasks"][0]["trace"].to_string().contains("[hidden] expired"), "{status}");
        follower.expect(200, &format!("GET {path}/tasks"), NONE).await;
        follower.expect(400, &format!("DELETE {path}/offsets"), NONE).await;
        let restart = format!("POST {path}/restart?includeTasks=true&onlyFailed=true");
        assert_eq!(follower.expect(202, &restart, NONE).await["tasks"][0]["state"], "RESTARTING");

        follower
            .expect(204, "PUT /admin/loggers/a?scope=cluster", json!({ "level": "debug" }))
            .await;
        assert_eq!(leader.expect(200, "GET /admin/loggers/a", NONE).await["level"], "DEBUG");
        leader.stop().await;
        follower.expect(204, &format!("DELETE {path}"), NONE).await;
        assert_eq!(follower.expect(200, "GET /connectors", NONE).await, json!([]));
        follower.stop().await;
    }
}

//! Kafka Connect's REST API.
//!
//! Paths, bodies, status codes and the wording of errors are those of Kafka Connect 4.4, which tools
//! match. `docs/connect/overview.md` lists the differences. A read needs Describe on the cluster,
//! and a change or a validation needs Alter.

mod admin;
mod call;
mod configs;
mod connectors;
mod error;
mod gate;
mod mirrors;
mod peers;
mod plugins;

use std::{sync::Arc, time::Duration};

use axum::routing::MethodFilter as Method;
use metrics_exporter_prometheus::PrometheusHandle;
use ottla_connect_api::{Catalog, Environment};
use ottla_core::http::{Access, Routes};
use ottla_service::logging::Loggers;
use tokio::{sync::watch, time::timeout};

use self::error::{ApiError, Reply};
pub(crate) use self::{mirrors::Comparisons, peers::Peers};
use crate::{
    distributed::Herder,
    security::{Right, Security},
};

pub(crate) const BODY_MAX_BYTES: usize = 1 << 20;
/// How long a request waits for a worker that is starting.
const STARTUP_WAIT: Duration = Duration::from_secs(10);
/// The version of the worker and of each of its plugins.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The progress of the worker's start.
#[derive(Clone)]
pub(crate) enum Startup {
    /// With the cause of the last failed attempt.
    Waiting(Option<String>),
    Done {
        herder: Herder,
        cluster_id: Option<Arc<str>>,
    },
}

/// The state of the handlers.
pub(crate) struct App {
    pub(crate) startup: watch::Sender<Startup>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) environment: Environment,
    pub(crate) security: Arc<Security>,
    pub(crate) peers: Peers,
    pub(crate) comparisons: Comparisons,
    pub(crate) loggers: Loggers,
    pub(crate) metrics: PrometheusHandle,
    /// The advertised URL.
    pub(crate) url: String,
    /// The host names under which an open API is served.
    pub(crate) hosts: Vec<String>,
    pub(crate) exactly_once: bool,
}

impl App {
    /// Waits briefly for the start, and returns the herder and the cluster's ID.
    async fn started(&self) -> Result<(Herder, Option<Arc<str>>), ApiError> {
        let mut startup = self.startup.subscribe();
        let is_done = |startup: &Startup| matches!(startup, Startup::Done { .. });
        drop(timeout(STARTUP_WAIT, startup.wait_for(is_done)).await);
        match self.startup.borrow().clone() {
            Startup::Done { herder, cluster_id } => Ok((herder, cluster_id)),
            Startup::Waiting(cause) => {
                Err(ApiError::unavailable(admin::starting(cause.as_deref())))
            }
        }
    }

    async fn herder(&self) -> Result<Herder, ApiError> {
        Ok(self.started().await?.0)
    }
}

/// The routes of one listener. As in Kafka Connect, each path may end with a slash.
pub(crate) fn routes(app: &Arc<App>, is_https: bool) -> Routes<Security> {
    const READ: Access<Right> = Access::Needs(Right::Describe);
    const CHANGE: Access<Right> = Access::Needs(Right::Alter);
    let mut routes =
        Routes::new(Arc::clone(&app.security)).route(Method::GET, "/", READ, admin::root);
    macro_rules! table {
        ($($method:ident $path:literal $access:expr => $handler:expr;)*) => {$(
            for path in [$path, concat!($path, "/")] {
                routes = routes.route(Method::$method, path, $access, $handler);
            }
        )*};
    }
    table! {
        GET "/health" Access::Public => admin::health;
        GET "/metrics" READ => admin::metrics;
        GET "/admin/loggers" READ => admin::loggers;
        GET "/admin/loggers/{logger}" READ => admin::logger;
        PUT "/admin/loggers/{logger}" CHANGE => admin::set_level;
        GET "/connector-plugins" READ => plugins::list;
        GET "/connector-plugins/{plugin}/config" READ => plugins::keys;
        PUT "/connector-plugins/{plugin}/config/validate" CHANGE => plugins::validate;
        PUT "/connector-plugins/{plugin}/config/tables" CHANGE => mirrors::tables;
        GET "/connectors" READ => connectors::list;
        POST "/connectors" CHANGE => configs::create;
        GET "/connectors/{name}" READ => connectors::describe;
        DELETE "/connectors/{name}" CHANGE => connectors::delete;
        GET "/connectors/{name}/config" READ => connectors::config;
        PUT "/connectors/{name}/config" CHANGE => configs::put;
        PATCH "/connectors/{name}/config" CHANGE => configs::patch;
        GET "/connectors/{name}/status" READ => connectors::status;
        GET "/connectors/{name}/metrics" READ => connectors::metrics;
        POST "/connectors/{name}/restart" CHANGE => connectors::restart;
        PUT "/connectors/{name}/pause" CHANGE => connectors::pause;
        PUT "/connectors/{name}/resume" CHANGE => connectors::resume;
        PUT "/connectors/{name}/stop" CHANGE => connectors::stop;
        GET "/connectors/{name}/tasks" READ => connectors::tasks;
        GET "/connectors/{name}/tasks/{task}/status" READ => connectors::task_status;
        POST "/connectors/{name}/tasks/{task}/restart" CHANGE => connectors::restart_task;
        GET "/connectors/{name}/topics" READ => connectors::topics;
        PUT "/connectors/{name}/topics/reset" CHANGE => connectors::reset_topics;
        DELETE "/connectors/{name}/topics/{topic}" CHANGE => connectors::forget_topic;
        GET "/connectors/{name}/problems" READ => connectors::problems;
        DELETE "/connectors/{name}/problems" CHANGE => connectors::dismiss;
        DELETE "/connectors/{name}/problems/{id}" CHANGE => connectors::dismiss;
        GET "/connectors/{name}/review" READ => connectors::review;
        PUT "/connectors/{name}/review/{digest}" CHANGE => connectors::approve;
        GET "/connectors/{name}/snapshot" READ => mirrors::snapshot;
        GET "/connectors/{name}/backlog" READ => mirrors::backlog;
        PUT "/connectors/{name}/comparisons/{id}" CHANGE => mirrors::compare;
        GET "/connectors/{name}/offsets" READ => connectors::offsets;
        PATCH "/connectors/{name}/offsets" CHANGE => connectors::alter_offsets;
        DELETE "/connectors/{name}/offsets" CHANGE => connectors::reset_offsets;
    }
    let shared = Arc::clone(app);
    (routes.with_state(Arc::clone(app)))
        .wrap(move |request, next| gate::pass(Arc::clone(&shared), is_https, request, next))
}

#[cfg(test)]
mod tests {
    //! Tests of whole workers, through HTTP.

    use std::time::Duration;

    use futures::future::BoxFuture;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use ottla_connect_api::{
        self as api, Config, ConfigDef, ConnectorKind, Key, KeyType, Problem, TaskContext,
        Validation,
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
            let keys =
                [Key::new("pin", KeyType::Password, ""), Key::new("host", KeyType::String, "")];
            ConfigDef::default().group("Test", keys)
        }

        fn validate<'a>(
            &'a self,
            config: &'a Config,
            _: &'a Environment,
        ) -> BoxFuture<'a, Validation> {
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
            Box::pin(async move {
                Err(api::Error::fatal(format!("{} expired", task.config.text("pin"))))
            })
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
        let settings =
            Settings::of(&[&["listeners=http://127.0.0.1:0"], entries].concat()).unwrap();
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
            let tls = rustls::ClientConfig::builder_with_provider(
                ottla_core::tls::crypto_provider().into(),
            )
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
        for request in [
            "GET /",
            "GET /metrics",
            "GET /connectors/",
            "POST /connectors",
            "PUT /admin/loggers/a",
        ] {
            worker.expect(401, request, json!({})).await;
        }
        assert_eq!(status("GET /connectors", (peers::FORWARDED, "true")).await, 401);
        assert_eq!(status("GET /connectors", (peers::CALLER, "0 Alter VXNlcjph AAAA")).await, 403);
        assert_eq!(status("GET /health", ("sec-fetch-site", "cross-site")).await, 403);
        worker.stop().await;
    }

    #[tokio::test]
    async fn a_port_in_use_and_an_unusable_setting_fail_the_start() {
        let (taken, broker) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), broken_broker().await);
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
            let mut config =
                json!({ "connector.class": "Careless", "topics": "t", "pin": "hunter2" });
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
                (
                    400,
                    "PUT /connectors/x/config",
                    careless(json!({ "name": "y" })),
                    "doesn't match",
                ),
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
                (
                    400,
                    "PATCH /connectors/x/offsets",
                    json!({ "offsets": [] }),
                    "need to be provided",
                ),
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
            let patched =
                follower.expect(200, &patch, json!({ "host": null, "pin": "hunter2" })).await;
            assert_eq!(patched["config"].get("host"), None);

            follower.expect(202, &format!("PUT {path}/resume"), NONE).await;
            let has_failed = |status: &Value| status["tasks"][0]["state"] == "FAILED";
            let status = follower.until(&format!("{path}/status"), has_failed).await;
            assert!(
                status["tasks"][0]["trace"].to_string().contains("[hidden] expired"),
                "{status}"
            );
            follower.expect(200, &format!("GET {path}/tasks"), NONE).await;
            follower.expect(400, &format!("DELETE {path}/offsets"), NONE).await;
            let restart = format!("POST {path}/restart?includeTasks=true&onlyFailed=true");
            assert_eq!(
                follower.expect(202, &restart, NONE).await["tasks"][0]["state"],
                "RESTARTING"
            );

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
}

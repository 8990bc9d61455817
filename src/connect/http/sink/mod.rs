//! `HttpSinkConnector`: sends values to an HTTP endpoint, at least once and in order.
//!
//! A task has one request in flight, and buffers nothing between calls. Errors name only the
//! endpoint's origin and the status, because a URL or a response may hold secrets.

mod client;
mod keys;
mod request;

use std::sync::Arc;

use futures::future::BoxFuture;
use ottla_connect_api::{
    Catalog, ChangedDefault, Config, ConfigDef, Connector, ConnectorKind, Environment, Error,
    History, Problem, RawConfig, Rejected, Report, Result, Sandbox, SinkConnector, SinkOffsets,
    SinkRecord, SinkTask, TaskContext, Validation,
};
use ottla_core::base::run_blocking_inline;

use self::{
    client::Client,
    request::{Batch, Template},
};
use crate::{self as http, is_denial};

/// The key of the problem that the endpoint accepts no record.
const SKIPPING: &str = "skipping";

pub fn register(catalog: &mut Catalog) {
    catalog.connectors.push(ConnectorKind::Sink(Arc::new(HttpSink)));
}

struct HttpSink;

impl Connector for HttpSink {
    fn classes(&self) -> &'static [&'static str] {
        &["io.confluent.connect.http.HttpSinkConnector"]
    }

    fn definition(&self) -> ConfigDef {
        keys::definition()
    }

    fn changed_defaults(&self, config: &RawConfig) -> Vec<ChangedDefault> {
        let format = config.get("request.body.format");
        let is_json = format.is_some_and(|it| it.trim().eq_ignore_ascii_case("json"));
        Vec::from_iter(is_json.then_some(ChangedDefault {
            key: keys::DECIMAL_FORMAT,
            former: "BASE64",
            effect: "a decimal is a JSON number, because Base64 omits its scale",
            changes_schema: true,
        }))
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            // The endpoint itself gets no request, because any could have an effect.
            let problem = match Task::new(config, &environment.sandbox, Report::default()) {
                Ok(mut task) => task.client.authorization().await.err().map(|error| match error {
                    Error::Retriable(message) => Problem::new("oauth2.token.url", message),
                    error => Problem::new("oauth2.client.secret", error),
                }),
                Err(problem) => Some(problem),
            };
            Validation { errors: Vec::from_iter(problem), warnings: keys::ignored(config) }
        })
    }
}

impl SinkConnector for HttpSink {
    fn start(
        &self,
        context: TaskContext,
        _: History,
    ) -> BoxFuture<'static, Result<Box<dyn SinkTask>>> {
        Box::pin(async move {
            let task = Task::new(&context.config, &context.environment.sandbox, context.report);
            let task: Box<dyn SinkTask> = Box::new(task.map_err(|it| Error::fatal(it.message))?);
            Ok(task)
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnError {
    Fail,
    Log,
    Ignore,
}

struct Task {
    template: Template,
    client: Client,
    on_error: OnError,
    report: Report,
}

impl Task {
    fn new(config: &Config, sandbox: &Sandbox, report: Report) -> Result<Self, Problem> {
        let on_error = match config.choice("behavior.on.error") {
            "log" => OnError::Log,
            "ignore" => OnError::Ignore,
            _ => OnError::Fail,
        };
        let reporter = "reporter.error.topic.name";
        if on_error != OnError::Fail && config.raw().get(reporter).is_some_and(|it| !it.is_empty())
        {
            let advice = "use behavior.on.error=fail with errors.deadletterqueue.topic.name";
            return Err(Problem::new(reporter, format!("{reporter} is not supported: {advice}")));
        }
        let template = Template::new(config, sandbox)?;
        let client = run_blocking_inline(|| Client::new(config, sandbox))?;
        Ok(Self { template, client, on_error, report })
    }

    /// Returns the records that the endpoint rejected.
    async fn send(&mut self, batch: Batch) -> Result<Vec<Rejected>> {
        let (method, url, body, origins) = self.template.finish(batch);
        let status = self.client.send(&method, &url, body).await?;
        let message = || format!("{} returned {status}", http::origin(&url));
        if status.is_success() {
            self.report.clear_problem(SKIPPING);
        } else if self.template.is_wrong_endpoint(status) {
            let advice = "check http.api.url and request.method";
            let problem = format!("{}, and records are skipped; {advice}", message());
            match self.on_error {
                // The runtime fails on these records, or handles them by errors.tolerance.
                OnError::Fail => self.report.set_problem(SKIPPING, problem),
                _ => self.report.set_past_problem(SKIPPING, problem),
            }
        }
        if !status.is_success() && self.on_error != OnError::Fail {
            self.report.add_skipped("http_error", origins.len() as u64);
            // Such a status concerns every record, so the whole topic is being discarded.
            if http::is_transient(status) || status.is_redirection() || is_denial(status) {
                let advice = "correct the endpoint or the config, or set behavior.on.error=fail";
                let problem = format!("{}, and records are skipped; {advice}", message());
                self.report.set_past_problem(SKIPPING, problem);
            }
        }
        match self.on_error {
            _ if status.is_success() => {}
            OnError::Ignore => {}
            OnError::Log => {
                let (count, first) = (origins.len(), &origins[0]);
                let (partition, offset) = (&first.partition, first.offset);
                tracing::warn!(count, %partition, offset, "skipped records: {}", message());
            }
            OnError::Fail if http::is_transient(status) => {
                return Err(Error::retriable(message()));
            }
            // These concern every record, so they must not drain the topic into dead letters.
            OnError::Fail if is_denial(status) => {
                return Err(Error::fatal(message() + "; check auth.type and the credentials"));
            }
            OnError::Fail if status.is_redirection() => {
                return Err(Error::fatal(message() + "; set http.api.url to the final location"));
            }
            OnError::Fail => {
                let error = Error::Data(message());
                let reject = |origin| Rejected { origin, error: error.clone() };
                return Ok(origins.into_iter().map(reject).collect());
            }
        }
        Ok(Vec::new())
    }
}

impl SinkTask for Task {
    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>> {
        Box::pin(async move {
            let (mut rejected, mut open) = (Vec::new(), None::<Batch>);
            for SinkRecord { origin, record } in records {
                let next = self.template.batch_of_one(&origin, &record);
                let next = match (next, &mut open) {
                    (Ok(None), _) => {
                        self.report.add_skipped("null_value", 1);
                        continue;
                    }
                    (Ok(Some(next)), Some(batch)) if self.template.can_merge(batch, &next) => {
                        batch.merge(next);
                        continue;
                    }
                    (next, _) => next,
                };
                if let Some(batch) = open.take() {
                    rejected.extend(self.send(batch).await?);
                }
                match next {
                    Ok(next) => open = next,
                    Err(error @ Error::Data(_)) => rejected.push(Rejected { origin, error }),
                    Err(error) => return Err(error),
                }
                if !tolerates_errors && !rejected.is_empty() {
                    return Ok(rejected);
                }
            }
            if let Some(batch) = open {
                rejected.extend(self.send(batch).await?);
            }
            Ok(rejected)
        })
    }

    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async { Ok(consumed.clone()) })
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the HTTP sink against a server on loopback.

    use std::{collections::VecDeque, path::PathBuf};

    use axum::{
        Router,
        extract::State,
        http::{HeaderMap, Method, StatusCode, Uri},
    };
    use ottla_client::Partition;
    use ottla_connect_api::{Data, Origin, Record, Value};
    use ottla_core::{base::SystemClock, security::Properties, tls};
    use parking_lot::Mutex;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[derive(Default)]
    struct Log {
        /// The statuses of the next responses. After them it is 200.
        statuses: VecDeque<u16>,
        requests: Vec<String>,
        headers: Vec<HeaderMap>,
    }

    struct Server {
        url: String,
        log: Arc<Mutex<Log>>,
    }

    impl Server {
        /// It runs until the test's runtime ends.
        async fn start(statuses: &[u16]) -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let log =
                Arc::new(Mutex::new(Log { statuses: statuses.to_vec().into(), ..Log::default() }));
            let handle = async |log: State<Arc<Mutex<Log>>>,
                                method: Method,
                                uri: Uri,
                                headers,
                                body: String| {
                let mut log = log.lock();
                log.requests.push(format!("{method} {uri} {body}"));
                log.headers.push(headers);
                let status = StatusCode::from_u16(log.statuses.pop_front().unwrap_or(200)).unwrap();
                let token = format!(r#"{{"access_token":"token{}"}}"#, log.requests.len());
                (status, [("location", "/moved")], token)
            };
            let router = Router::new().fallback(handle).with_state(log.clone());
            tokio::spawn(async { axum::serve(listener, router).await });
            Self { url, log }
        }

        fn task(&self, path: &str, keys: &[(&str, &str)]) -> Task {
            Task::new(
                &config(&format!("{}{path}", self.url), keys),
                &Sandbox::default(),
                Report::default(),
            )
            .unwrap()
        }

        fn requests(&self) -> Vec<String> {
            std::mem::take(&mut self.log.lock().requests)
        }

        fn header(&self, name: &str) -> Vec<String> {
            self.log.lock().headers.iter().map(|all| all[name].to_str().unwrap().into()).collect()
        }
    }

    fn config(url: &str, keys: &[(&str, &str)]) -> Config {
        let defaults = [("http.api.url", url), ("retry.backoff.ms", "0"), ("max.retries", "2")];
        let raw = defaults.iter().chain(keys).map(|&(key, value)| (key.into(), value.into()));
        keys::definition().parse(raw.collect()).unwrap()
    }

    /// From `key=value` pairs. An empty part is null.
    fn records(pairs: &[&str]) -> Vec<SinkRecord> {
        let data =
            |text: &str| Data::schemaless(if text.is_empty() { Value::Null } else { text.into() });
        let record = |(offset, pair): (i64, &&str)| {
            let (key, value) = pair.split_once('=').unwrap();
            let record = Record {
                topic: "t".into(),
                key: data(key),
                value: data(value),
                ..Record::default()
            };
            SinkRecord { origin: Origin { partition: Partition::new("t", 0), offset }, record }
        };
        (0..).zip(pairs).map(record).collect()
    }

    fn offsets(rejected: Result<Vec<Rejected>>) -> Vec<i64> {
        rejected.unwrap().iter().map(|rejected| rejected.origin.offset).collect()
    }

    #[tokio::test]
    async fn batches_keep_the_order_and_keys_cannot_change_the_path() {
        let server = Server::start(&[]).await;
        let keys = [
            ("request.method", "put"),
            ("batch.max.size", "2"),
            ("batch.prefix", "<"),
            ("batch.separator", " "),
            ("behavior.on.null.values", "delete"),
        ];
        let all = records(&["a=1", "a=2", "a=3", "../é?#=4", "a=", "a=", "..=5", "=6", "a=7"]);
        assert_eq!(offsets(server.task("/${topic}/${key}", &keys).put(all, true).await), [6, 7]);
        let expected = [
            "PUT /t/a <1 2",
            "PUT /t/a <3",
            "PUT /t/..%2F%C3%A9%3F%23 <4",
            "DELETE /t/a ",
            "DELETE /t/a ",
            "PUT /t/a <7",
        ];
        assert_eq!(server.requests(), expected);
    }

    #[tokio::test]
    async fn json_bodies_headers_and_basic_authentication() {
        let server = Server::start(&[]).await;
        let keys = [
            ("request.body.format", "json"),
            ("batch.max.size", "9"),
            ("batch.key.pattern", "${key}"),
            ("headers", "X-A: b:c | X-D:e"),
            ("auth.type", "BASIC"),
            ("connection.user", "u"),
            ("connection.password", "p"),
        ];
        server.task("/", &keys).put(records(&["a=\"", "a=", "a=2", "=3"]), false).await.unwrap();
        assert_eq!(server.requests(), [r#"POST / ["\"","2"]"#, r#"POST / ["3"]"#]);
        let headers =
            ["x-a", "authorization", "content-type"].map(|name| server.header(name).remove(0));
        assert_eq!(headers, ["b:c", "Basic dTpw", "application/json"]);

        let keys = [keys[0], ("batch.json.as.array", "false"), ("behavior.on.null.values", "fail")];
        let result = server.task("/", &keys).put(records(&["a=1", "a="]), true).await;
        assert!(matches!(result, Err(Error::Fatal(_))));
        assert_eq!(server.requests(), [r#"POST / "1""#]);
    }

    #[tokio::test]
    async fn statuses_are_retried_and_then_classified() {
        let run = async |statuses: &[u16], on_error, tolerates_errors| {
            let server = Server::start(statuses).await;
            let keys = [("retry.on.status.codes", "429,500-"), ("behavior.on.error", on_error)];
            let mut task = server.task("/?secret", &keys);
            let outcome = match task.put(records(&["=a", "=b"]), tolerates_errors).await {
                Err(error) if error.to_string().contains("secret") => panic!("{error}"),
                Err(Error::Retriable(_)) => "retriable".into(),
                Err(_) => "fatal".into(),
                rejected => format!("{:?}", offsets(rejected)),
            };
            format!("{} {outcome}", server.requests().concat().replace("POST /?secret ", ""))
        };
        assert_eq!(run(&[503, 429], "fail", false).await, "aaab []");
        assert_eq!(run(&[503; 3], "fail", true).await, "aaa retriable");
        assert_eq!(run(&[400], "fail", false).await, "a [0]");
        assert_eq!(run(&[400], "fail", true).await, "ab [0]");
        assert_eq!(run(&[400], "log", false).await, "ab []");
        assert_eq!(run(&[403], "fail", true).await, "a fatal");
        assert_eq!(run(&[307], "fail", true).await, "a fatal");
    }

    #[tokio::test]
    async fn a_request_without_a_response_is_never_skipped() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/?secret", silent.local_addr().unwrap());
        let keys = [("behavior.on.error", "ignore"), ("http.request.timeout.ms", "10")];
        let mut task =
            Task::new(&config(&url, &keys), &Sandbox::default(), Report::default()).unwrap();
        let error = task.put(records(&["=a"]), true).await.unwrap_err();
        assert!(matches!(&error, Error::Retriable(text) if !text.contains("secret")), "{error}");
    }

    #[tokio::test]
    async fn a_token_is_reused_until_the_endpoint_rejects_it() {
        let (server, issuer) =
            (Server::start(&[200, 401]).await, Server::start(&[200, 200, 401]).await);
        let keys = [
            ("auth.type", "OAUTH2"),
            ("oauth2.token.url", &issuer.url),
            ("oauth2.client.id", "id"),
            ("oauth2.client.secret", "s&"),
            ("oauth2.client.auth.mode", "url"),
            ("max.retries", "0"),
        ];
        assert_eq!(
            server.task("/", &keys).put(records(&["=a", "=b"]), false).await,
            Ok(Vec::new())
        );
        assert_eq!(
            server.header("authorization"),
            ["Bearer token1", "Bearer token1", "Bearer token2"]
        );
        let request =
            "POST / grant_type=client_credentials&scope=any&client_id=id&client_secret=s%26";
        assert_eq!(issuer.requests(), [request; 2]);

        let environment = Environment { sandbox: Arc::default(), clock: Arc::new(SystemClock) };
        let problems =
            HttpSink.validate(&config(&server.url, &keys[..4]), &environment).await.errors;
        assert_eq!(problems[0].key, "oauth2.client.secret");
        assert_eq!(issuer.log.lock().headers[2]["authorization"], "Basic aWQ6cyY=");
    }

    fn fixtures() -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../core/tls/fixtures")
    }

    #[tokio::test]
    async fn only_a_trusted_server_receives_records() {
        let path = |name| fixtures().join(name).to_str().unwrap().to_owned();
        let identity = [
            ("ssl.keystore.location", path("server.crt")),
            ("ssl.key.location", path("server.key")),
        ];
        let server = tls::server_config(&Properties::from_iter(identity)).unwrap().config;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let acceptor = tokio_rustls::TlsAcceptor::from(server);
            while let Ok((socket, _)) = listener.accept().await {
                let Ok(mut stream) = acceptor.accept(socket).await else { continue };
                while stream.read_u8().await.unwrap() != b'!' {}
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                stream.shutdown().await.unwrap();
            }
        });
        let sandbox = Sandbox { directories: vec![fixtures()], ..Sandbox::default() };
        for (store, is_trusted) in [("ca.crt", true), ("self-signed.crt", false)] {
            let config = config(&url, &[("https.ssl.truststore.location", &path(store))]);
            let result = Task::new(&config, &sandbox, Report::default())
                .unwrap()
                .put(records(&["=!"]), false)
                .await;
            assert_eq!(result.is_ok(), is_trusted, "{result:?}");
        }
    }

    #[test]
    fn invalid_settings_name_their_key_and_no_secret() {
        let sandbox = Sandbox { hosts: Some(vec!["localhost".into()]), ..Sandbox::default() };
        let ca = fixtures().join("ca.crt");
        let cases: [&[(&str, &str)]; 10] = [
            &[("http.api.url", "http://127.0.0.1/")],
            &[("http.api.url", "http://localhost:${key}/")],
            &[("http.api.url", "http://localhost/${field}")],
            &[("http.api.url", "http://user:hunter2@localhost/")],
            &[("headers", "a:hunter2\nb")],
            &[("headers", "Host:hunter2")],
            &[("connection.password", ""), ("auth.type", "BASIC"), ("connection.user", "u")],
            &[("oauth2.client.id", ""), ("auth.type", "OAUTH2")],
            &[("https.ssl.truststore.location", ca.to_str().unwrap())],
            &[("reporter.error.topic.name", "errors"), ("behavior.on.error", "log")],
        ];
        for keys in cases {
            let problem =
                Task::new(&config("http://localhost/", keys), &sandbox, Report::default())
                    .err()
                    .unwrap();
            assert_eq!(problem.key, keys[0].0);
            assert!(!problem.message.contains("hunter2"), "{problem:?}");
        }
        assert_eq!(
            keys::status_ranges("404, -200,500-"),
            Ok(vec![404..=404, 0..=200, 500..=u16::MAX])
        );
        assert!(keys::status_ranges("5xx").is_err());
    }

    #[tokio::test]
    async fn skipped_records_are_counted_and_an_outage_stays_a_problem() {
        let server = Server::start(&[400, 503]).await;
        let keys = [("behavior.on.error", "ignore"), ("max.retries", "0"), ("batch.max.size", "2")];
        let mut task = server.task("/", &keys);
        let report = task.report.clone();
        for (pairs, problems) in [(&["a=1", "a=", "a=2"][..], 0), (&["a=3"], 1), (&["a=4"], 1)] {
            task.put(records(pairs), false).await.unwrap();
            assert_eq!(report.problems().len(), problems, "{pairs:?}");
        }
        assert_eq!(report.skipped(), [("http_error", 3), ("null_value", 1)].into());
    }

    #[tokio::test]
    async fn skipping_because_of_a_wrong_url_or_method_is_a_problem() {
        for (path, status, problems) in [("/", 404, 1), ("/${key}", 405, 1), ("/${key}", 404, 0)] {
            for behavior in ["fail", "ignore"] {
                let server = Server::start(&[status]).await;
                let mut task =
                    server.task(path, &[("behavior.on.error", behavior), ("max.retries", "0")]);
                for expected in [problems, if behavior == "fail" { 0 } else { problems }] {
                    task.put(records(&["a=1"]), true).await.unwrap();
                    assert_eq!(
                        task.report.problems().len(),
                        expected,
                        "{path} {status} {behavior}"
                    );
                }
            }
        }
    }

    #[tokio::test]
    async fn a_key_without_effect_is_a_warning() {
        let basic = "auth.type=BASIC connection.user=u connection.password=p";
        for (keys, expected) in [
            ("batch.max.size=2 batch.prefix=< batch.separator=; batch.key.pattern=${key}", ""),
            ("request.body.format=json batch.json.as.array=false", ""),
            ("request.body.format=json batch.prefix=< batch.suffix=>", "batch.prefix batch.suffix"),
            (
                "request.body.format=json batch.max.size=2 batch.json.as.array=false",
                "batch.json.as.array",
            ),
            ("batch.json.as.array=true", "batch.json.as.array"),
            ("batch.key.pattern=${key} batch.separator=;", "batch.key.pattern batch.separator"),
            ("batch.max.size=2 batch.key.pattern=${id}", "batch.key.pattern"),
            ("connection.user=u oauth2.client.id=c", "connection.user oauth2.client.id"),
            (basic, ""),
            (&format!("{basic} headers=a:b|AUTHORIZATION:c"), "headers"),
            ("headers=authorization:c", ""),
            ("headers=id:${key}", "headers"),
            ("https.host.verifier.enabled=true", "https.host.verifier.enabled"),
            ("max.retries=0", "retry.backoff.ms"),
        ] {
            let pairs: Vec<_> = keys.split(' ').filter_map(|pair| pair.split_once('=')).collect();
            let environment = Environment { sandbox: Arc::default(), clock: Arc::new(SystemClock) };
            // Validation sends no request to the endpoint.
            let found = HttpSink.validate(&config("http://127.0.0.1/", &pairs), &environment).await;
            let names: Vec<_> = found.warnings.iter().map(|it| &*it.key).collect();
            assert_eq!((found.errors, &*names.join(" ")), (vec![], expected), "{keys}");
        }
    }

    #[tokio::test]
    async fn a_decimal_in_json_is_a_number_unless_the_config_asks_for_base64() {
        let server = Server::start(&[]).await;
        let json = ("request.body.format", "json");
        for (keys, body) in
            [(&[json][..], "[1.50]"), (&[json, ("json.decimal.format", "BASE64")], r#"["AJY="]"#)]
        {
            let mut all = records(&["k=v"]);
            let unscaled = Value::Bytes(vec![0, 150].into());
            all[0].record.value = Data::new(ottla_connect_api::logical::decimal(2), unscaled);
            assert_eq!(server.task("/", keys).put(all, false).await, Ok(Vec::new()));
            assert_eq!(server.requests(), [format!("POST / {body}")]);
        }
    }
}

//! The operator HTTP endpoint of `ottla server`: who may use each route, and TLS.

mod bundle;
mod console;
mod console_records;
mod defaults;
mod doctor;
mod forwarding;
mod kafka_metrics;
mod masked_responses;
mod masked_right;
mod renewal;

use std::{fs, path::Path, process::Stdio};

use ottla_core::{security::Properties, tls};
use reqwest::{Client, RequestBuilder};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};

use super::oauth::{Key, jwks};
use crate::common::{LONG, eventually, secure::*};

type Settings<'a> = &'a [(&'a str, &'a str)];

const AUTHORIZER: (&str, &str) =
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
/// The tests manage ACLs through the plaintext listener.
const ANONYMOUS_SUPERUSER: (&str, &str) = ("super.users", "User:ANONYMOUS");
const JAAS: &str = "listener.name.sasl_plaintext.plain.sasl.jaas.config";
const WITH_SASL: (&str, &str) =
    ("listeners", "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0");

/// Each guarded route with a body, its right, and its status in a cluster with the one voter 1.
const ROUTES: [(&str, &str, &str, u16); 10] = [
    ("GET /metrics", "", "DESCRIBE", 200),
    ("GET /loglevel", "", "DESCRIBE", 200),
    ("GET /cluster", "", "DESCRIBE", 200),
    ("GET /cluster/status", "", "DESCRIBE", 200),
    ("GET /quorum", "", "DESCRIBE", 200),
    ("GET /node/can-stop?accept_downtime=true", "", "DESCRIBE", 200),
    ("GET /logs", "", "ALTER_CONFIGS", 200),
    ("PUT /loglevel", "info", "ALTER_CONFIGS", 200),
    ("POST /cluster/bootstrap", r#"{"voters":[1]}"#, "ALTER", 409),
    ("POST /quorum/voters", r#"{"change":"add","node":9}"#, "ALTER", 409),
];

/// `ottla server`, with its files in a directory that outlives it.
struct Server<'a> {
    process: Child,
    directory: &'a Path,
    id: u32,
    url: String,
    client: Client,
    kafka: String,
}

fn ottla(directory: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.current_dir(directory).env_remove("OTTLA_LOG").kill_on_drop(true);
    command
}

async fn run(command: &mut Command) {
    let output = timeout(LONG, command.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Writes a config file and returns the command that serves it. Later settings win.
fn server_command(directory: &Path, id: u32, settings: Settings<'_>) -> Command {
    let (node, data, file) = (id.to_string(), format!("data-{id}"), format!("{id}.toml"));
    let defaults = [
        ("node.id", &*node),
        ("log.dirs", &*data),
        ("listeners", "PLAINTEXT://127.0.0.1:0"),
        ("ottla.cluster.listener", "127.0.0.1:0"),
        ("ottla.http.listener", "127.0.0.1:0"),
        ("ottla.log.format", "json"),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("connection.failed.authentication.delay.ms", "0"),
    ];
    let settings: Properties = defaults.iter().chain(settings).copied().collect();
    let lines: Vec<_> =
        settings.iter().map(|(key, value)| format!("{key:?} = {value:?}")).collect();
    fs::write(directory.join(&file), lines.join("\n")).unwrap();
    let mut command = ottla(directory);
    command.args(["server", "--config", &file]);
    command
}

fn client(ca: &TestCa, key_store: Option<&str>) -> Client {
    let mut settings = Properties::from_iter([("ssl.truststore.location", ca.trust_store())]);
    if let Some(key_store) = key_store {
        settings.insert("ssl.keystore.location", key_store);
    }
    let config = rustls::ClientConfig::clone(&tls::client_config(&settings).unwrap());
    Client::builder().no_proxy().timeout(LONG).tls_backend_preconfigured(config).build().unwrap()
}

async fn send(request: RequestBuilder) -> (u16, String) {
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    assert_eq!(response.headers().contains_key("www-authenticate"), status == 401);
    (status, response.text().await.unwrap())
}

#[track_caller]
fn assert_error((status, body): (u16, String), expected: u16, part: &str) {
    let json: Value = serde_json::from_str(&body).unwrap_or_default();
    let has_part = json["error"].as_str().is_some_and(|error| error.contains(part));
    assert!(status == expected && has_part, "expected {expected} {part:?}: {status} {body}");
}

impl<'a> Server<'a> {
    async fn start(directory: &'a Path, id: u32, settings: Settings<'_>) -> Self {
        let log = fs::File::create(directory.join(format!("{id}.log"))).unwrap();
        let mut command = server_command(directory, id, settings);
        let process = command.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let (url, kafka, client) = (String::new(), String::new(), client(&TestCa::new(), None));
        let mut server = Self { process, directory, id, url, client, kafka };
        server.url = format!("http://{}", server.logged_address("serving health").await);
        server
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.join(format!("{}.log", self.id))).unwrap()
    }

    /// Waits for a log line.
    async fn logged(&self, part: &str) -> Value {
        eventually(part, || {
            let log = self.log();
            assert!(log.lines().all(|line| !line.starts_with("error")), "{log}");
            serde_json::from_str(log.lines().find(|line| line.contains(part))?).ok()
        })
        .await
    }

    async fn logged_address(&self, part: &str) -> String {
        let line = self.logged(part).await;
        line.get("fields").unwrap_or(&line)["address"].as_str().unwrap().to_owned()
    }

    async fn until_ready(&mut self) {
        let mut lines = BufReader::new(self.process.stdout.as_mut().unwrap()).lines();
        let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap();
        let line = line.unwrap_or_else(|| panic!("the node exited: {}", self.log()));
        let servers = line.strip_prefix("ready: bootstrap servers ").unwrap();
        self.kafka = servers.split(',').next().unwrap().to_owned();
    }

    async fn bootstrap(&mut self, user: Option<&str>) {
        let (status, body) = self.call(user, "POST /cluster/bootstrap", r#"{"voters":[1]}"#).await;
        assert_eq!(status, 200, "{body}");
        self.until_ready().await;
    }

    fn request(&self, route: &str, body: &str) -> RequestBuilder {
        let (method, path) = route.split_once(' ').unwrap();
        let request = self.client.request(method.parse().unwrap(), format!("{}{path}", self.url));
        request.header("content-type", "application/json").body(body.to_owned())
    }

    /// Sends a request as `user`, whose password is `NAME-secret`. Waits while the node starts.
    async fn call(&self, user: Option<&str>, route: &str, body: &str) -> (u16, String) {
        let served = async {
            loop {
                let mut request = self.request(route, body);
                if let Some(user) = user {
                    request = request.basic_auth(user, Some(format!("{user}-secret")));
                }
                let response = send(request).await;
                if response.0 == 200 || !response.1.contains("the node is starting") {
                    return response;
                }
            }
        };
        timeout(LONG, served).await.unwrap()
    }

    /// Runs a command against the plaintext listener.
    async fn admin(&self, command: &str, last: &[&str]) {
        let mut ottla = ottla(self.directory);
        run(ottla.env("OTTLA_BOOTSTRAP", &self.kafka).args(command.split(' ')).args(last)).await;
    }
}

#[tokio::test]
async fn a_stop_check_counts_hidden_topics_without_naming_them() {
    let directory = TempDir::new().unwrap();
    let superusers = ("super.users", "User:ANONYMOUS;User:admin");
    let settings = [WITH_SASL, (JAAS, PLAIN_USERS), AUTHORIZER, superusers];
    let mut server = Server::start(directory.path(), 1, &settings).await;
    server.bootstrap(Some("admin")).await;
    for topic in ["hidden", "visible"] {
        server.admin("topic create --partitions 1", &[topic]).await;
    }
    server.admin("acl add User:alice --cluster --operation describe", &[]).await;
    server.admin("acl add User:alice --topic visible --operation describe", &[]).await;

    let (status, body) = server.call(Some("alice"), "GET /node/can-stop", "").await;
    let blocker = &serde_json::from_str::<Value>(&body).unwrap()["blockers"][0];
    assert_eq!((status, &blocker["partitions"]), (409, &json!(["visible-0"])), "{body}");
    assert!(blocker["partition_count"].as_u64() >= Some(2), "{body}");
}

#[tokio::test]
async fn every_route_of_a_secured_node_needs_credentials_and_its_right() {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("password"), "root-secret\n").unwrap();
    let settings = [
        WITH_SASL,
        (JAAS, PLAIN_USERS),
        AUTHORIZER,
        ANONYMOUS_SUPERUSER,
        ("allow.everyone.if.no.acl.found", "true"),
        ("ottla.bootstrap.superuser.name", "root"),
        ("ottla.bootstrap.superuser.password.file", "password"),
    ];
    let mut server = Server::start(directory.path(), 1, &settings).await;

    // Before the bootstrap, the lack of ACLs allows nothing.
    assert_eq!(server.call(Some("root"), "GET /cluster/status", "").await.0, 200);
    for (route, body, right, _) in ROUTES {
        assert_error(server.call(Some("alice"), route, body).await, 403, right);
    }
    let wrong = server.request("GET /cluster", "").basic_auth("root", Some("wrong-secret"));
    assert_error(send(wrong).await, 401, "Invalid username or password");
    assert_eq!(server.call(None, "GET /healthz", "").await.0, 200);
    assert_eq!(server.call(None, "GET /readyz", "").await.0, 503);
    assert_eq!(server.call(None, "GET /servingz", "").await.0, 503);
    server.bootstrap(Some("root")).await;
    assert_eq!(server.call(None, "GET /readyz", "").await.0, 200);
    assert_eq!(server.call(None, "GET /servingz", "").await.0, 200);
    assert_eq!(server.call(Some("alice"), "GET /cluster", "").await.0, 200);

    server.admin("acl add User:other --cluster --operation all", &[]).await;
    for (route, body, _, status) in ROUTES {
        assert_error(server.call(None, route, body).await, 401, "needs authentication");
        let wrong = server.request(route, body).basic_auth("admin", Some("wrong-secret"));
        let unknown = server.call(Some("nobody"), route, body).await;
        assert_eq!(send(wrong).await, unknown);
        assert_error(unknown, 401, "Invalid username or password");
        assert_eq!(send(server.request(route, body).bearer_auth("token-secret")).await.0, 401);
        assert_eq!(server.call(Some("root"), route, body).await.0, status, "{route}");
    }
    let mut granted = Vec::new();
    for next in [Some("DESCRIBE"), Some("ALTER_CONFIGS"), Some("ALTER"), None] {
        for (route, body, right, status) in ROUTES {
            let response = server.call(Some("alice"), route, body).await;
            if granted.contains(&right) {
                assert_eq!(response.0, status, "{route}");
            } else {
                assert_error(response, 403, &format!("User:alice needs an ACL for {right} "));
            }
        }
        if let Some(right) = next {
            let operation = right.to_lowercase().replace('_', "-");
            server.admin("acl add User:alice --cluster --operation", &[&operation]).await;
            granted.push(right);
        }
    }

    let forged = server.request("PUT /loglevel", "off").basic_auth("root", Some("root-secret"));
    assert_error(send(forged.header("origin", "https://other.test")).await, 403, "another origin");
    assert_eq!(server.call(Some("root"), "GET /loglevel", "").await.1, "info\n");

    let metrics = server.call(Some("root"), "GET /metrics", "").await.1;
    assert!(metrics.contains("ottla_http_rejections_total{reason=\"login\"} 31\n"), "{metrics}");
    server.logged("a login failed").await;

    // The password file no longer counts, whatever happens to the user.
    fs::write(directory.path().join("new-password"), "new-secret\n").unwrap();
    server.admin("user set-password root --password-file new-password", &[]).await;
    let with_new =
        || send(server.request("GET /cluster", "").basic_auth("root", Some("new-secret")));
    assert_eq!(server.call(Some("root"), "GET /cluster", "").await.0, 401);
    assert_eq!(with_new().await.0, 200);
    server.admin("user delete root", &[]).await;
    assert_eq!(server.call(Some("root"), "GET /cluster", "").await.0, 401);
    assert_eq!(with_new().await.0, 401);
    assert!(!server.log().contains("-secret"), "{}", server.log());
}

#[tokio::test]
async fn a_listener_that_is_added_at_run_time_secures_the_endpoint() {
    let directory = TempDir::new().unwrap();
    let settings = [(JAAS, PLAIN_USERS), ("ottla.http.metrics.anonymous", "true")];
    let mut server = Server::start(directory.path(), 1, &settings).await;
    server.bootstrap(None).await;
    for (route, body, _, status) in ROUTES {
        assert_eq!(server.call(Some("nobody"), route, body).await.0, status, "{route}");
    }

    server.admin("config set --broker 1", &[&format!("listeners={}", WITH_SASL.1)]).await;
    for (route, body, _, status) in ROUTES {
        let anonymous = if route == "GET /metrics" { 200 } else { 401 };
        assert_eq!(server.call(None, route, body).await.0, anonymous, "{route}");
        assert_eq!(server.call(Some("alice"), route, body).await.0, status, "{route}");
    }

    // A password that was verified a moment ago expires with its user.
    let without_alice = PLAIN_USERS.replace("user_alice", "user_bob");
    server.admin("config set --broker 1", &[&format!("{JAAS}={without_alice}")]).await;
    assert_eq!(server.call(Some("alice"), "GET /cluster", "").await.0, 401);

    // The listener is only in the metadata, and there is no gap while the node reads that.
    server.process.kill().await.unwrap();
    let server = Server::start(directory.path(), 1, &settings).await;
    assert_eq!(server.call(None, "PUT /loglevel", "info").await.0, 401);
}

#[tokio::test]
async fn a_bearer_token_is_checked_like_an_oauthbearer_login() {
    let (directory, key) = (TempDir::new().unwrap(), Key::new("one"));
    let keys = directory.path().join("keys.json");
    fs::write(&keys, jwks(&[&key])).unwrap();
    let url = format!("file://{}", keys.display());
    let settings = [
        WITH_SASL,
        AUTHORIZER,
        ("super.users", "User:alice"),
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("sasl.oauthbearer.jwks.endpoint.url", &*url),
        ("sasl.oauthbearer.expected.issuer", "issuer"),
        ("sasl.oauthbearer.expected.audience", "kafka"),
    ];
    let server = Server::start(directory.path(), 1, &settings).await;
    assert_eq!(server.call(None, "GET /cluster", "").await.0, 401);
    for (key, claims, status) in [
        (&key, json!({}), 200),
        (&key, json!({ "sub": "bob" }), 403),
        (&key, json!({ "exp": 1 }), 401),
        (&key, json!({ "aud": "other" }), 401),
        (&Key::new("one"), json!({}), 401),
    ] {
        let request = server.request("GET /loglevel", "").bearer_auth(key.token_with(&claims));
        let (found, body) = send(request).await;
        assert_eq!(found, status, "{claims}: {body}");
    }
}

#[tokio::test]
async fn without_a_leader_the_stored_acls_decide() {
    let directory = TempDir::new().unwrap();
    let directory = directory.path();
    run(ottla(directory).args(["cert", "ca", "--dir", "ca"])).await;
    let start = async |id: u32, more: Settings<'_>| {
        let files = ["ca.crt", "node.crt", "node.key"].map(|name| format!("ca/node-{id}/{name}"));
        let settings = [
            ("ottla.cluster.tls.ca", &*files[0]),
            ("ottla.cluster.tls.cert", &*files[1]),
            ("ottla.cluster.tls.key", &*files[2]),
            AUTHORIZER,
        ];
        Server::start(directory, id, &[&settings[..], more].concat()).await
    };
    for id in ["1", "2"] {
        run(ottla(directory).args(["cert", "node", "--ca", "ca", "--node", id])).await;
    }

    // With only plaintext listeners, a request without credentials is `User:ANONYMOUS`.
    let mut first = start(1, &[ANONYMOUS_SUPERUSER]).await;
    first.bootstrap(None).await;
    first.admin("acl add User:ANONYMOUS --cluster --operation describe", &[]).await;
    let seed = first.logged_address("listening for other nodes").await;
    let mut second = start(2, &[("ottla.seeds", &*seed)]).await;
    second.until_ready().await;
    let add = r#"{"change":"add","node":2,"timeout_ms":60000}"#;
    assert_error(second.call(None, "POST /quorum/voters", add).await, 401, "ACL for ALTER ");
    assert_eq!(first.call(None, "POST /quorum/voters", add).await, (200, "{}".to_owned()));

    // A suspended process keeps its port.
    let pid = Pid::from_raw(second.process.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    first.process.kill().await.unwrap();
    let first = start(1, &[]).await;
    let (status, body) = first.call(None, "GET /cluster", "").await;
    assert!(status == 200 && body.contains(r#""leader":null"#), "{status} {body}");
    assert_eq!(first.call(None, "GET /metrics", "").await.0, 200);
    assert_error(first.call(None, "PUT /loglevel", "info").await, 401, "ACL for ALTER_CONFIGS");
}

#[tokio::test]
async fn tls_maps_client_certificates_and_reloads_its_files() {
    let (ca, foreign) = (TestCa::new(), TestCa::new());
    let (key_store, trust_store) = (ca.key_store("server"), ca.trust_store());
    let settings = [
        WITH_SASL,
        (JAAS, PLAIN_USERS),
        AUTHORIZER,
        ("super.users", "User:ops"),
        ("ottla.http.tls.enable", "true"),
        ("ssl.keystore.location", "overridden.pem"),
        ("listener.name.ottla_http.ssl.keystore.location", &*key_store),
        ("listener.name.ottla_http.ssl.client.auth", "requested"),
        ("listener.name.ottla_http.ssl.truststore.location", &*trust_store),
        ("listener.name.ottla_http.ssl.principal.mapping.rules", "RULE:^CN=(ops|guest)$/$1/"),
    ];
    let mut server = Server::start(ca.directory(), 1, &settings).await;
    assert_error(server.call(None, "GET /healthz", "").await, 400, "use https://");
    server.logged("the client sent plaintext").await;
    server.url = server.url.replace("http:", "https:");
    assert!(server.request("GET /healthz", "").send().await.is_err(), "the CA is not trusted");
    server.client = client(&ca, Some(&foreign.key_store("ops")));
    assert!(server.request("GET /cluster", "").send().await.is_err(), "its issuer is foreign");

    for (name, status, message) in [
        (None, 401, "needs authentication"),
        (Some("unmapped"), 401, "ssl.principal.mapping.rules"),
        (Some("guest"), 403, "User:guest needs DESCRIBE"),
    ] {
        server.client = client(&ca, name.map(|name| ca.key_store(name)).as_deref());
        assert_eq!(server.call(None, "GET /healthz", "").await.0, 200);
        assert_error(server.call(None, "GET /cluster", "").await, status, message);
    }
    let ops = ca.key_store("ops");
    server.client = client(&ca, Some(&ops));
    server.bootstrap(None).await;
    // The header takes precedence, even if it is wrong.
    assert_error(server.call(Some("alice"), "GET /cluster", "").await, 403, "User:alice");
    assert_eq!(server.call(Some("nobody"), "GET /cluster", "").await.0, 401);

    let renewed = foreign.key_store_with("server", |certificate| {
        certificate.not_after = rcgen::date_time_ymd(2100, 1, 1);
    });
    fs::copy(renewed, key_store).unwrap();
    server.logged("reloaded the TLS files").await;
    server.client = client(&foreign, Some(&ops));
    let metrics = server.call(None, "GET /metrics", "").await.1;
    assert!(metrics.contains("_seconds{listener=\"OTTLA_HTTP\"} 4102444800\n"), "{metrics}");
    let is_reported = |line: &str| line.contains("has no effect") && line.contains("ssl.");
    assert!(!server.log().lines().any(is_reported), "{}", server.log());
}

#[tokio::test]
async fn a_node_does_not_start_without_the_tls_that_its_file_requests() {
    let directory = TempDir::new().unwrap();
    for (setting, message) in [
        (("ottla.http.tls.enable", "true"), "ssl.keystore.location"),
        (("listener.name.ottla_http.ssl.client.auth", "required"), "ottla.http.tls.enable=true"),
    ] {
        let output = server_command(directory.path(), 1, &[setting]).output();
        let output = timeout(LONG, output).await.expect("the node started").unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && text.contains(message), "{text}");
        assert!(!directory.path().join("data-1").exists());
    }
}

#[tokio::test]
async fn broker_loggers_and_the_log_level_route_change_the_same_filter() {
    let directory = TempDir::new().unwrap();
    let settings = [("ottla.audit.destination", "log")];
    let mut server = Server::start(directory.path(), 1, &settings).await;
    server.bootstrap(None).await;
    let config = async |arguments: &str| {
        let mut command = ottla(server.directory);
        command.env("OTTLA_BOOTSTRAP", &server.kafka).arg("config").args(arguments.split(' '));
        let output = timeout(LONG, command.output()).await.unwrap().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let directives = async || server.call(None, "GET /loglevel", "").await.1;

    for (change, expected) in [
        ("set --broker-loggers 1 ottla.net=DEBUG --dry-run", "nothing changed"),
        ("set --broker-loggers 1 ottla.net=DEBUG missing=INFO", "missing does not exist"),
        ("set --broker-loggers 1 ottla.net=debug", "not a log level"),
        ("set --broker-loggers 1 ottla.net=DEBUG --append", "can only be set"),
        ("unset --broker-loggers 1 root", "cannot be removed"),
    ] {
        let output = config(change).await;
        assert!(output.contains(expected), "{change}: {output}");
    }
    assert_eq!(directives().await, "info\n");

    config("set --broker-loggers 1 ottla.quorum=WARN").await;
    assert_eq!(directives().await, "ottla::quorum=warn,info\n");
    server.logged("set ottla.quorum=WARN").await;
    config("unset --broker-loggers 1 ottla.quorum").await;
    assert_eq!(directives().await, "info\n");

    assert_eq!(server.call(None, "PUT /loglevel", "info,ottla::log=error").await.0, 200);
    let described = config("get --broker-loggers 1 ottla.log").await;
    assert!(described.contains("ERROR"), "{described}");
}

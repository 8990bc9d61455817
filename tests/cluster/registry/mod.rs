//! The Schema Registry in whole nodes, through its HTTP listener.

mod admin;
mod budgets;
mod cli;
mod consumers;
mod dev;
pub(crate) mod host;
mod mirror;
mod mirrored;
mod nodes;
mod records;
mod security;
mod store;
mod streams;
mod validation;

use std::{io, net::SocketAddr};

use ottla_core::{http::Accept, service::ServiceName};
use ottla_registry::service::Registry;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{Duration, sleep, timeout},
};

use crate::common::{LONG, TestNode, secure::TestCa};

/// The settings of a node that runs the registry. The internal topics are small, for speed.
pub(crate) const ENABLED: [(&str, &str); 3] = [
    ("ottla.registry.enabled", "true"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("transaction.state.log.num.partitions", "1"),
];

struct Loopback(TcpListener);

impl Accept for Loopback {
    type Stream = TcpStream;

    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        self.0.accept().await
    }
}

/// An HTTP client of one node's registry.
#[derive(Clone)]
pub(crate) struct TestRegistry {
    url: String,
    client: Client,
    /// A user name and a password.
    login: Option<(String, String)>,
}

impl TestRegistry {
    /// Starts the registry in `node`, on a free port. It stops with the node.
    pub(crate) async fn start(node: &TestNode) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let start = |host| Registry::start(host, Loopback(listener), None, false);
        node.node.start_service(ServiceName::Registry, start);
        Self::at(&url, &TestCa::new().trust_store())
    }

    /// A client of a running registry, which trusts the CA in the PEM file `ca`.
    fn at(url: &str, ca: &str) -> Self {
        let settings = [("ssl.truststore.location", ca)].into_iter().collect();
        let tls = rustls::ClientConfig::clone(&ottla_core::tls::client_config(&settings).unwrap());
        let client = Client::builder().no_proxy().timeout(LONG).tls_backend_preconfigured(tls);
        Self { url: url.to_owned(), client: client.build().unwrap(), login: None }
    }

    fn with_login(&self, user: &str, password: &str) -> Self {
        Self { login: Some((user.to_owned(), password.to_owned())), ..self.clone() }
    }

    /// `route` is a method and a path, such as `GET /subjects`.
    fn request(&self, route: &str) -> RequestBuilder {
        let (method, path) = route.split_once(' ').unwrap();
        let request = self.client.request(method.parse().unwrap(), format!("{}{path}", self.url));
        match &self.login {
            Some((user, password)) => request.basic_auth(user, Some(password)),
            None => request,
        }
    }

    /// Sends `body` unless it is null. Retries on a 5xx status, as Confluent's clients do.
    async fn call(&self, route: &str, body: Value) -> Reply {
        let mut last = None;
        let retried = timeout(LONG, async {
            loop {
                let mut request = self.request(route);
                if !body.is_null() {
                    request =
                        request.header("content-type", "application/json").body(body.to_string());
                }
                let reply = Reply::to(request).await;
                if reply.status < 500 {
                    return reply;
                }
                last = Some(reply);
                sleep(Duration::from_millis(50)).await;
            }
        });
        let reply = retried.await;
        reply.unwrap_or_else(|_| panic!("{route} kept failing: {last:?}"))
    }

    async fn get(&self, path: &str) -> Reply {
        self.call(&format!("GET {path}"), Value::Null).await
    }

    /// The path of the cluster in version 3 of the REST Proxy's API.
    async fn cluster_path(&self) -> String {
        let id = self.get("/v3/clusters").await.ok()["data"][0]["cluster_id"].take();
        format!("/v3/clusters/{}", id.as_str().unwrap())
    }

    /// Registers an Avro schema.
    async fn register(&self, subject: &str, schema: &str) -> Reply {
        self.call(&format!("POST /subjects/{subject}/versions"), json!({ "schema": schema })).await
    }
}

/// A JSON response.
#[derive(Debug)]
#[must_use]
struct Reply {
    status: u16,
    body: Value,
}

impl Reply {
    async fn to(request: RequestBuilder) -> Self {
        let response = request.send().await.unwrap();
        let status = response.status().as_u16();
        assert_eq!(response.headers().contains_key("www-authenticate"), status == 401);
        let text = if status == 204 { "null".to_owned() } else { response.text().await.unwrap() };
        Self {
            status,
            body: serde_json::from_str(&text).unwrap_or_else(|_| panic!("{status}: {text}")),
        }
    }

    #[track_caller]
    fn ok(self) -> Value {
        assert_eq!(self.status, 200, "{}", self.body);
        self.body
    }

    #[track_caller]
    fn no_content(self) {
        assert_eq!(self.status, 204, "{}", self.body);
    }

    /// Asserts an error in Confluent's format, whose message contains `part`.
    #[track_caller]
    fn assert_error(&self, status: u16, part: &str) {
        let has_code = self.body["error_code"].to_string().starts_with(&status.to_string());
        let has_part = self.body["message"].as_str().is_some_and(|text| text.contains(part));
        assert!(self.status == status && has_code && has_part, "{self:?}");
    }
}

/// An Avro record type without fields.
fn avro_record(name: &str) -> String {
    json!({ "type": "record", "name": name, "fields": [] }).to_string()
}

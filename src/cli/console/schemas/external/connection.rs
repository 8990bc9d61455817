//! Requests to the external registry. No function here receives a caller, so only the configured
//! login can reach the registry.

use std::{fmt::Display, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::{
    ClientSecurity,
    http::{RequestError, ServiceClient},
};
use ottla_console::ApiError;
use ottla_core::{
    config::{NodeConfig, Value},
    security::Secret,
};
use ottla_schema::{
    client::{Http, RegistryClient, RegistryError},
    error::code,
};
use ottla_service::rest::{self, Resend, Servers};
use reqwest::{Method, StatusCode, Url};
use serde::Deserialize;
use tokio::time::timeout;

use crate::common::failure::Failure;

const URLS: &str = "ottla.console.registry.urls";
const CA_FILE: &str = "ottla.console.registry.ca.file";
const USERNAME: &str = "ottla.console.registry.username";
const PASSWORD: &str = "ottla.console.registry.password";

/// After this time without a response, the next server is tried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
/// A request with its retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES: usize = 4 << 20;

/// One server, with limits that suit a node.
#[derive(Debug)]
struct Server(ServiceClient);

impl Http for Server {
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        json: Vec<u8>,
    ) -> BoxFuture<'a, Result<(StatusCode, Vec<u8>), RequestError>> {
        Box::pin(async move {
            let request = self.0.request(method, path, json, RESPONSE_BYTES);
            timeout(ATTEMPT_TIMEOUT, request).await.unwrap_or(Err(RequestError::TimedOut))
        })
    }
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) client: RegistryClient,
    servers: Servers<Arc<Server>>,
    /// For messages.
    urls: String,
}

fn invalid(key: &str, cause: impl Display) -> Failure {
    Failure::usage(format!("{key}: {cause}"))
}

impl Connection {
    /// `None` if no external registry is configured. Reads the CA file, and sends nothing.
    pub(super) fn configure(config: &NodeConfig) -> Result<Option<Self>, Failure> {
        let value = |key: &str| config.layers(&(), &()).find(key).value;
        let text =
            |key: &str| value(key).as_ref().map(Value::to_property).filter(|it| !it.is_empty());
        let urls = value(URLS).map(|value| value.as_list().to_vec()).unwrap_or_default();
        if urls.is_empty() {
            return Ok(None);
        }
        let trust = text(CA_FILE).map(|path| {
            [("ssl.truststore.type", "PEM".to_owned()), ("ssl.truststore.location", path)]
        });
        let security = ClientSecurity::from_settings(trust.into_iter().flatten());
        let mut security = security.map_err(|error| invalid(CA_FILE, error))?;
        if let Some((user, password)) = text(USERNAME).zip(text(PASSWORD)) {
            let login = security.with_password(None, &user, &Secret::new(password));
            security = login.ok_or_else(|| invalid(PASSWORD, "the login must not contain NUL"))?;
        }
        let mut nodes = Vec::new();
        for url in &urls {
            let url = Url::parse(url).map_err(|error| {
                invalid(URLS, format!("{error}; write URLs such as https://registry1:8081"))
            })?;
            let client = ServiceClient::new(url.clone(), &security, ATTEMPT_TIMEOUT);
            let server = Arc::new(Server(client.map_err(|it| invalid(CA_FILE, it))?));
            nodes.push((url, server));
        }
        let erased = nodes.iter().cloned().map(|(url, server)| (url, server as Arc<dyn Http>));
        Ok(Some(Self {
            client: RegistryClient::with_http(erased.collect(), REQUEST_TIMEOUT),
            servers: Servers::new(nodes, REQUEST_TIMEOUT),
            urls: urls.join(","),
        }))
    }

    /// The subjects that have a schema. Empty if the registry does not reveal them.
    pub(super) async fn subjects_of(&self, id: i32) -> Result<Vec<String>, ApiError> {
        #[derive(Deserialize)]
        struct Use {
            subject: String,
        }
        // Older registries have this route, but not the one that lists only the subjects.
        let path = format!("/schemas/ids/{id}/versions?deleted=true");
        let attempt = |server: Arc<Server>, path: String| async move {
            server.send(Method::GET, &path, Vec::new()).await.map(rest::reply)
        };
        let reply = self.servers.send(&path, true, attempt, |_, failure| (failure, Resend::Never));
        let uses: Option<Vec<Use>> = match reply.await {
            Ok(body) => serde_json::from_slice(&body).ok(),
            Err(rest::Failure::Status(status, _)) if matches!(status.as_u16(), 403..=405 | 501) => {
                Some(Vec::new())
            }
            Err(_) => None,
        };
        let uses =
            uses.ok_or_else(|| self.outage(format!("did not list the subjects of schema {id}")))?;
        Ok(uses.into_iter().map(|it| it.subject).collect())
    }

    pub(super) fn outage(&self, problem: impl Display) -> ApiError {
        let urls = &self.urls;
        ApiError::unavailable(format!(
            "the Schema Registry at {urls} {problem}; check that it is running, and check {URLS}"
        ))
    }

    /// The status is never 401, which would end the user's session.
    pub(super) fn explain(&self, error: RegistryError) -> ApiError {
        let (status, problem) = match error {
            RegistryError::Unreachable { reason, .. } => {
                return self.outage(format!("is unreachable: {reason}"));
            }
            RegistryError::Tls { source, .. } => {
                let problem = format!("failed the TLS handshake: {source}; check {CA_FILE}");
                (StatusCode::BAD_GATEWAY, problem)
            }
            RegistryError::Rejected(error) => match error.status() {
                StatusCode::UNAUTHORIZED => {
                    let problem = format!("rejected the login; check {USERNAME} and {PASSWORD}");
                    (StatusCode::BAD_GATEWAY, problem)
                }
                StatusCode::FORBIDDEN => (
                    StatusCode::FORBIDDEN,
                    format!("denied access; let {USERNAME} read the subject"),
                ),
                StatusCode::NOT_FOUND if error.code != code::NO_ROUTE => {
                    (StatusCode::NOT_FOUND, format!("returned: {error}"))
                }
                StatusCode::UNPROCESSABLE_ENTITY => {
                    (StatusCode::BAD_REQUEST, format!("returned: {error}"))
                }
                _ => return self.outage(format!("returned error {}: {error}", error.code)),
            },
            _ => {
                let limit = RESPONSE_BYTES >> 20;
                return self.outage(format!("sent an invalid response, or one over {limit} MiB"));
            }
        };
        ApiError::new(status, format!("the Schema Registry at {} {problem}", self.urls))
    }
}

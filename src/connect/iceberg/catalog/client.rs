//! Sends authenticated requests to a catalog: with a token, OAuth, a password or SigV4.

use std::{fmt::Display, sync::Arc, time::Duration};

use bytes::Bytes;
use object_store::{
    StaticCredentialProvider,
    aws::{AwsAuthorizer, AwsCredentialProvider},
    client::HttpRequest,
};
use ottla_connect_api::{Error, Problem, Result, Sandbox};
use ottla_connect_http::{OAuth2, basic, exchange, is_denial, is_transient, origin, sensitive};
use ottla_connect_s3::client::{http_client, worker_credentials};
use ottla_core::security::Secret;
use reqwest::{
    Method, StatusCode, Url,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue},
};
use serde_json::Value as Json;
use tokio::sync::Mutex;

use super::{
    MAX_METADATA_BYTES,
    properties::{DELEGATION, PREFIX, Properties, TRUSTED, problem},
    storage::{access_keys, region},
};

const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_MESSAGE_CHARS: usize = 400;
/// The message of a denial may quote these headers.
const TOKEN_HEADERS: [&str; 3] =
    ["authorization", "original-authorization", "x-amz-security-token"];
/// Names the operation in AWS's JSON protocol.
const TARGET: HeaderName = HeaderName::from_static("x-amz-target");
const RESERVED_HEADERS: [&str; 4] = ["host", "content-length", "transfer-encoding", "connection"];

pub(super) struct Signer {
    credentials: AwsCredentialProvider,
    service: String,
    region: String,
}

pub(super) struct Client {
    pub(super) http: reqwest::Client,
    headers: HeaderMap,
    oauth: Option<Mutex<OAuth2>>,
    signer: Option<Signer>,
    /// What an error message from the catalog must not repeat.
    secrets: Vec<Secret>,
    /// The keys to check after a denial.
    advice: &'static str,
}

pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) json: Json,
    /// What it means if the caller does not expect this status.
    pub(super) error: Error,
}

impl Response {
    pub(super) fn success(self) -> Result<Json> {
        if self.status.is_success() { Ok(self.json) } else { Err(self.error) }
    }

    /// As [`Self::success`], for a caller that needs the status of a rejection.
    pub(super) fn checked(self) -> Result<Json, Failure> {
        let status = Some(self.status);
        self.success().map_err(|error| Failure { error, status })
    }
}

/// An error, with the status if the catalog has rejected the request.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) error: Error,
    status: Option<StatusCode>,
}

impl Failure {
    /// For a name that the catalog would reject.
    pub(super) const fn bad_request(error: Error) -> Self {
        Self { error, status: Some(StatusCode::BAD_REQUEST) }
    }

    pub(crate) fn is_bad_request(&self) -> bool {
        self.status == Some(StatusCode::BAD_REQUEST)
    }

    /// Prepends `context` to the message.
    pub(crate) fn context(self, context: impl Display) -> Self {
        Self { error: self.error.context(context), status: self.status }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { error, status: None }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}

impl Client {
    pub(super) fn new(
        properties: &Properties,
        uri: &Url,
        sandbox: &Sandbox,
    ) -> Result<Self, Problem> {
        let http = http_client(&format!("{PREFIX}{TRUSTED}"), properties.get(TRUSTED), sandbox)?;
        let mut headers = headers(properties)?;
        let ((method, is_signed), mut oauth) = (properties.authentication()?, None);
        match method {
            "basic" => {
                let user = properties.required("rest.auth.basic.username")?;
                let password = properties.required("rest.auth.basic.password")?;
                headers.insert(AUTHORIZATION, basic(user, password));
            }
            "oauth2" if properties.get("credential").is_some() => {
                oauth = Some(Mutex::new(client_credentials(properties, uri, &headers, sandbox)?));
            }
            "oauth2" if properties.get("token").is_some() => {
                let header =
                    bearer(properties).ok_or_else(|| problem("token", "the token is invalid"));
                headers.insert(AUTHORIZATION, header?);
            }
            _ => {}
        }
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let signer = is_signed.then(|| Signer::for_rest(properties, &http, sandbox)).transpose()?;
        let advice = match signer {
            Some(_) => "the access keys, rest.signing-name and rest.signing-region",
            None => "credential, scope or token",
        };
        Ok(Self { http, headers, oauth, signer, secrets: secrets(properties), advice })
    }

    /// A client for [`Self::call`].
    pub(super) fn for_aws(
        properties: &Properties,
        sandbox: &Sandbox,
        advice: &'static str,
        signer: impl FnOnce(&reqwest::Client) -> Result<Signer, Problem>,
    ) -> Result<Self, Problem> {
        let http = http_client(&format!("{PREFIX}{TRUSTED}"), properties.get(TRUSTED), sandbox)?;
        let json = HeaderValue::from_static("application/x-amz-json-1.1");
        let (headers, signer) =
            (HeaderMap::from_iter([(CONTENT_TYPE, json)]), Some(signer(&http)?));
        Ok(Self { http, headers, oauth: None, signer, secrets: secrets(properties), advice })
    }

    /// Sends a request of AWS's JSON protocol.
    pub(super) async fn call(&self, url: &Url, target: &str, body: &Json) -> Result<Response> {
        let mut headers = self.headers.clone();
        headers.insert(TARGET, HeaderValue::from_str(target).map_err(Error::fatal)?);
        self.exchange(url, headers, Some(body.to_string().into())).await
    }

    /// `token` replaces the catalog's authorization, unless the catalog rejects it.
    pub(super) async fn send(
        &self,
        url: &Url,
        body: Option<&Json>,
        token: Option<HeaderValue>,
    ) -> Result<Response> {
        self.send_with(&self.headers, url, body, token).await
    }

    /// Loads a table, and requests credentials for its files.
    pub(super) async fn load_with_credentials(&self, url: &Url) -> Result<Response> {
        let mut headers = self.headers.clone();
        headers.insert(DELEGATION, HeaderValue::from_static("vended-credentials"));
        self.send_with(&headers, url, None, None).await
    }

    async fn send_with(
        &self,
        headers: &HeaderMap,
        url: &Url,
        body: Option<&Json>,
        token: Option<HeaderValue>,
    ) -> Result<Response> {
        let (body, has_token) = (body.map(|json| Bytes::from(json.to_string())), token.is_some());
        let response = self.attempt(headers.clone(), url, body.clone(), token).await?;
        // Iceberg's specification uses 419 for an expired token.
        if !matches!(response.status.as_u16(), 401 | 419) || !has_token && self.oauth.is_none() {
            return Ok(response);
        }
        if let Some(oauth) = &self.oauth {
            oauth.lock().await.forget();
        }
        self.attempt(headers.clone(), url, body, None).await
    }

    async fn attempt(
        &self,
        mut headers: HeaderMap,
        url: &Url,
        body: Option<Bytes>,
        mut token: Option<HeaderValue>,
    ) -> Result<Response> {
        if let (None, Some(oauth)) = (&token, &self.oauth) {
            token = Some(oauth.lock().await.header(&self.http).await?);
        }
        headers.extend(token.map(|token| (AUTHORIZATION, token)));
        self.exchange(url, headers, body).await
    }

    async fn exchange(
        &self,
        url: &Url,
        mut headers: HeaderMap,
        body: Option<Bytes>,
    ) -> Result<Response> {
        let is_aws = headers.contains_key(TARGET);
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let body = body.unwrap_or_default();
        if let Some(signer) = &self.signer {
            headers = signer.sign(&method, url, headers, body.clone()).await?;
        }
        let sent_tokens = TOKEN_HEADERS.map(|name| headers.get(name).cloned());
        let request = self.http.request(method, url.clone()).headers(headers).timeout(TIMEOUT);
        let request = if body.is_empty() { request } else { request.body(body) };
        let (status, body) = exchange(request, url, MAX_METADATA_BYTES).await?;
        let json: Json = serde_json::from_slice(&body).unwrap_or_default();
        // In AWS's protocol, a result without members may have no body.
        let is_valid = json.is_object() || is_aws && body.is_empty();
        if status.is_success() && !is_valid {
            let key = if is_aws { "glue.endpoint" } else { "uri" };
            return Err(Error::retriable(format!(
                "the response of {} is not a JSON object of at most {MAX_METADATA_BYTES} bytes; \
                 check {PREFIX}{key}",
                origin(url)
            )));
        }
        let error = self.error(url, status, &json, &sent_tokens);
        Ok(Response { status, json, error })
    }

    fn error(
        &self,
        url: &Url,
        status: StatusCode,
        json: &Json,
        tokens: &[Option<HeaderValue>],
    ) -> Error {
        let tokens = tokens.iter().flatten().filter_map(|it| it.to_str().ok()?.rsplit(' ').next());
        let secrets =
            self.secrets.iter().map(Secret::expose).chain(tokens).filter(|it| !it.is_empty());
        // Gateways and AWS reject a request in their own format.
        let messages = [&json["error"]["message"], &json["message"], &json["Message"]];
        let message = messages.into_iter().find_map(Json::as_str);
        let message = message.unwrap_or("no message").to_owned();
        let message = secrets.fold(message, |message, secret| message.replace(secret, "[hidden]"));
        let message = String::from_iter(message.chars().take(MAX_MESSAGE_CHARS));
        let returned = format!("the catalog {} returned {status}: {message}", origin(url));
        if is_denial(status) || status.as_u16() == 419 {
            return self.denial(&returned);
        }
        if is_transient(status) { Error::retriable(returned) } else { Error::fatal(returned) }
    }

    pub(super) fn denial(&self, cause: &impl Display) -> Error {
        let keys = self.advice;
        Error::fatal(format!("{cause}; check {keys} under iceberg.catalog, and the user's rights"))
    }
}

fn secrets(properties: &Properties) -> Vec<Secret> {
    let secret = |value: &str| Secret::new(value.rsplit([':', ' ']).next().unwrap_or(value));
    properties.secrets().map(secret).collect()
}

pub(super) fn bearer(properties: &Properties) -> Option<HeaderValue> {
    sensitive(&format!("Bearer {}", properties.get("token")?))
}

fn headers(properties: &Properties) -> Result<HeaderMap, Problem> {
    let mut headers = HeaderMap::new();
    for (key, value) in properties.0.iter().filter(|(_, value)| !value.is_empty()) {
        let Some(name) = key.strip_prefix("header.") else { continue };
        let name = name.parse::<HeaderName>().ok();
        let name =
            name.filter(|name| value.is_ascii() && !RESERVED_HEADERS.contains(&name.as_str()));
        let added =
            name.zip(sensitive(value)).and_then(|(name, it)| headers.try_insert(name, it).ok());
        added.ok_or_else(|| {
            problem(key, format!("{PREFIX}{key} is not a header that can be set"))
        })?;
    }
    Ok(headers)
}

fn client_credentials(
    properties: &Properties,
    uri: &Url,
    headers: &HeaderMap,
    sandbox: &Sandbox,
) -> Result<OAuth2, Problem> {
    let default = format!("{}/v1/oauth/tokens", uri.as_str().trim_end_matches('/'));
    let url = sandbox.url(properties.get("oauth2-server-uri").unwrap_or(&default));
    let url = url.map_err(|error| problem("oauth2-server-uri", error))?;
    let credential = properties.required("credential")?;
    let (id, secret) =
        credential.split_once(':').map_or((None, credential), |it| (Some(it.0), it.1));
    let form = [
        ("grant_type", Some("client_credentials")),
        ("client_id", id),
        ("client_secret", Some(secret)),
        ("scope", properties.get("scope").or(Some("catalog"))),
        ("audience", properties.get("audience")),
        ("resource", properties.get("resource")),
    ];
    let form = form.into_iter().filter_map(|(name, value)| Some((name, Secret::new(value?))));
    let advice = "check credential, scope and oauth2-server-uri under iceberg.catalog";
    Ok(OAuth2::new(url, headers.clone(), form.collect(), "access_token", advice))
}

impl Signer {
    fn for_rest(
        properties: &Properties,
        http: &reqwest::Client,
        sandbox: &Sandbox,
    ) -> Result<Self, Problem> {
        let service = region(properties, &["rest.signing-name"])?.unwrap_or("execute-api");
        let region = region(properties, &["rest.signing-region", "client.region"])?;
        let region = region.map_or_else(|| properties.required("rest.signing-region"), Ok)?;
        Self::new(properties, &["rest", "s3"], (service, region), http, sandbox)
    }

    /// Signs with the access keys of the first of `groups` that has any, or else with the worker's.
    pub(super) fn new(
        properties: &Properties,
        groups: &[&str],
        (service, region): (&str, &str),
        http: &reqwest::Client,
        sandbox: &Sandbox,
    ) -> Result<Self, Problem> {
        let keys = groups.iter().map(|group| access_keys(properties, group));
        let (keys, group) = (keys.collect::<Result<Vec<_>, _>>()?, groups[0]);
        let id = format!("{group}.access-key-id");
        let credentials = match keys.into_iter().flatten().next() {
            Some(keys) => Arc::new(StaticCredentialProvider::new(keys)),
            None if sandbox.cloud_credentials => {
                worker_credentials(region, http, 3).map_err(|error| problem(&id, error))?
            }
            None => {
                let advice = format!(
                    "SigV4 needs {PREFIX}{id} and {PREFIX}{group}.secret-access-key, or \
                     ottla.connect.cloud.credentials.enable=true on the worker"
                );
                return Err(problem(&id, advice));
            }
        };
        Ok(Self { credentials, service: service.into(), region: region.into() })
    }

    async fn sign(
        &self,
        method: &Method,
        url: &Url,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<HeaderMap> {
        let failed = |why: &str| Error::retriable(format!("cannot sign a catalog request: {why}"));
        let credential = self.credentials.get_credential().await;
        let credential = credential.map_err(|_| failed("the worker has no AWS credentials"))?;
        // The signature takes the header's place, so Iceberg's servers look for a token here.
        if let Some(token) = headers.remove(AUTHORIZATION) {
            headers.insert("original-authorization", token);
        }
        let mut request = HttpRequest::new(body.into());
        *request.uri_mut() = url.as_str().parse().map_err(|_| failed("its URL is invalid"))?;
        (*request.method_mut(), *request.headers_mut()) = (method.clone(), headers);
        let authorizer = AwsAuthorizer::new(&credential, &self.service, &self.region);
        authorizer.try_authorize(&mut request, None).map_err(|it| failed(&it.to_string()))?;
        Ok(request.into_parts().0.headers)
    }
}

//! Creates the S3 client within the sandbox's limits, and classifies its errors.

use std::{sync::Arc, time::Duration};

use axum::http::{Method, StatusCode, header::ETAG};
use futures::{StreamExt, future::BoxFuture};
use object_store::{
    BackoffConfig, ClientOptions, Error as StoreError, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider},
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
    path::Path,
};
use ottla_connect_api::{Config, Error, Problem, Sandbox};
use ottla_core::{
    security::{Properties, Secret},
    tls,
};
use reqwest::{Client, Url};

use super::keys::{ACCESS_KEY, BUCKET, SECRET_KEY, SESSION_TOKEN, STORE_URL, TRUSTED};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough to copy the largest object.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(180);
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const NO_CODE: &str = "no error code";
const ADVICE: Advice = Advice {
    endpoint: "check s3.region, store.url and the encryption keys",
    bucket: "create the bucket, or correct s3.bucket.name",
};
const MAX_ERROR_CHARS: usize = 400;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Credentials {
    Keys {
        id: Secret,
        secret: Secret,
        token: Option<Secret>,
    },
    /// The worker's environment variables, web identity or instance metadata.
    Worker,
}

impl Credentials {
    pub(super) fn choose(config: &Config, sandbox: &Sandbox) -> Result<Self, Problem> {
        let secret = |key| config.get(key).map(Secret::new);
        match (secret(ACCESS_KEY), secret(SECRET_KEY), secret(SESSION_TOKEN)) {
            (Some(id), Some(secret), token) => Ok(Self::Keys { id, secret, token }),
            (None, None, None) if sandbox.cloud_credentials => Ok(Self::Worker),
            (id, ..) => Err(Problem::new(
                if id.is_some() { SECRET_KEY } else { ACCESS_KEY },
                format!(
                    "set both {ACCESS_KEY} and {SECRET_KEY}; to use the worker's own credentials, \
                     set no key here, and ottla.connect.cloud.credentials.enable=true on the worker"
                ),
            )),
        }
    }
}

/// Where a bucket is.
pub struct Address<'a> {
    pub bucket: &'a str,
    pub region: &'a str,
    /// `None` is AWS.
    pub url: Option<&'a str>,
    pub is_path_style: bool,
}

impl<'a> Address<'a> {
    fn of(config: &'a Config) -> Self {
        Self {
            bucket: config.text(BUCKET),
            region: config.text("s3.region"),
            url: config.get(STORE_URL),
            is_path_style: config.flag("s3.path.style.access.enabled"),
        }
    }

    /// The URL that requests start with. In the virtual-hosted style its host contains the bucket.
    pub fn endpoint(&self, key: &str, sandbox: &Sandbox) -> Result<Url, Problem> {
        let region = self.region;
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let default = format!("https://s3.{region}.{domain}");
        let mut text = self.url.unwrap_or(&default).to_owned();
        if !self.is_path_style {
            text = text.replacen("://", &format!("://{}.", self.bucket), 1);
        }
        plain_url(&text, key, sandbox)
    }

    /// A client that lacks only credentials. Longer outages than its retries cover are the
    /// runtime's job, which reports them in the task's status.
    pub fn builder(&self, endpoint: &Url, http: &Client, retries: usize) -> AmazonS3Builder {
        (configure(AmazonS3Builder::new(), self.region, http, retries))
            .with_bucket_name(self.bucket)
            .with_allow_http(true)
            .with_endpoint(endpoint.as_str().trim_end_matches('/'))
            .with_virtual_hosted_style_request(!self.is_path_style)
            .with_disable_bulk_delete(true)
    }
}

pub fn plain_url(text: &str, key: &str, sandbox: &Sandbox) -> Result<Url, Problem> {
    let url = sandbox.url(text).map_err(|error| Problem::new(key, error))?;
    // `object_store` panics on a URL that is not also a valid URI.
    if url.as_str().contains(['@', '?', '#']) || url.as_str().parse::<axum::http::Uri>().is_err() {
        let rule = format!("{key} must be a plain URL without a user, query or fragment");
        return Err(Problem::new(key, rule));
    }
    Ok(url)
}

pub fn retry_config(retries: usize) -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig::default(),
        max_retries: retries,
        retry_timeout: Duration::from_secs(30),
    }
}

fn configure(s3: AmazonS3Builder, region: &str, http: &Client, retries: usize) -> AmazonS3Builder {
    let s3 = s3.with_region(region).with_retry(retry_config(retries));
    s3.with_http_connector(BoundedClient(http.clone()))
}

/// Takes only credentials from the worker's environment, so that it cannot change an endpoint.
pub fn worker_credentials(
    region: &str,
    http: &Client,
    retries: usize,
) -> object_store::Result<AwsCredentialProvider> {
    let builder = configure(AmazonS3Builder::from_env(), region, http, retries);
    Ok(builder.with_bucket_name("unused").build()?.credentials().clone())
}

/// `trusted` is the value of `key`: the CAs in PEM format that replace the system's.
pub fn http_client(key: &str, trusted: Option<&str>, sandbox: &Sandbox) -> Result<Client, Problem> {
    let trust = trusted.map(|pem| ("ssl.truststore.certificates", pem));
    let tls = tls::client_config(&Properties::from_iter(trust))
        .map_err(|error| Problem::new(key, error))?;
    (sandbox.http_client(Arc::unwrap_or_clone(tls)))
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
        .build()
        .map_err(|error| Problem::new(key, error))
}

pub(super) fn endpoint(config: &Config, sandbox: &Sandbox) -> Result<Url, Problem> {
    Address::of(config).endpoint(STORE_URL, sandbox)
}

/// Creates a client without sending a request.
pub(super) fn connect(config: &Config, sandbox: &Sandbox) -> Result<Arc<dyn ObjectStore>, Problem> {
    let credentials = Credentials::choose(config, sandbox)?;
    let (address, endpoint) = (Address::of(config), endpoint(config, sandbox)?);
    let http = http_client(TRUSTED, config.get(TRUSTED), sandbox)?;
    let retries = config.count("s3.part.retries");
    let invalid = |error| Problem::new(BUCKET, format!("cannot create the S3 client: {error}"));
    let mut builder = address.builder(&endpoint, &http, retries);
    builder = match credentials {
        Credentials::Keys { id, secret, token } => {
            let builder =
                builder.with_access_key_id(id.expose()).with_secret_access_key(secret.expose());
            token.iter().fold(builder, |builder, token| builder.with_token(token.expose()))
        }
        Credentials::Worker => builder
            .with_credentials(worker_credentials(address.region, &http, retries).map_err(invalid)?),
    };
    Ok(Arc::new(encrypt(builder, config)?.build().map_err(invalid)?))
}

pub(super) fn encrypt(
    builder: AmazonS3Builder,
    config: &Config,
) -> Result<AmazonS3Builder, Problem> {
    let (kms_key, own_key) = (config.get("s3.sse.kms.key.id"), config.get("s3.sse.customer.key"));
    with_encryption(builder, config.choice("s3.ssea.name"), kms_key, own_key)
}

/// `algorithm` is empty, or a value of the header `x-amz-server-side-encryption`.
pub fn with_encryption(
    builder: AmazonS3Builder,
    algorithm: &str,
    kms_key: Option<&str>,
    own_key: Option<&str>,
) -> Result<AmazonS3Builder, Problem> {
    match (algorithm, kms_key, own_key) {
        ("", None, None) => Ok(builder),
        ("" | "AES256", None, Some(key)) => Ok(builder.with_ssec_encryption(key)),
        ("aws:kms", Some(key), None) => Ok(builder.with_sse_kms_encryption(key)),
        (_, None, None) => {
            let key = "aws_server_side_encryption".parse::<AmazonS3ConfigKey>();
            Ok(builder.with_config(key.expect("object_store has this key"), algorithm))
        }
        _ => Err(Problem::new(
            "s3.ssea.name",
            "s3.sse.kms.key.id needs s3.ssea.name=aws:kms, and s3.sse.customer.key needs AES256",
        )),
    }
}

/// Lists a directory, to find wrong keys and a missing bucket without writing.
pub(super) async fn check_access(store: &dyn ObjectStore, directory: &Path) -> Option<Problem> {
    let mut objects = store.list(Some(directory));
    let Ok(first) = tokio::time::timeout(VALIDATION_TIMEOUT, objects.next()).await else {
        return Some(Problem::new(STORE_URL, "the object store does not respond; check its URL"));
    };
    let error = first?.err()?;
    let key = match Response::find(&describe(&error)) {
        Some(Response { code: "SignatureDoesNotMatch", .. }) => SECRET_KEY,
        Some(Response { status: 401 | 403, .. }) => ACCESS_KEY,
        Some(Response { status: 404, .. }) => BUCKET,
        Some(Response { status: 301 | 400, .. }) => "s3.region",
        _ => STORE_URL,
    };
    Some(Problem::new(key, store_error("list", directory, &error)))
}

/// The parts of an error response that are safe to show. Its body may repeat the request's
/// headers, which include the session token and the encryption key.
struct Response<'a> {
    status: u16,
    code: &'a str,
}

impl<'a> Response<'a> {
    /// `object_store` exposes the status only as text.
    fn find(text: &'a str) -> Option<Self> {
        let status = match text.split_once("non-2xx status code: ") {
            Some((_, rest)) => rest.get(..3)?.parse().ok()?,
            None if text.contains("Received redirect without LOCATION") => 301,
            None if text.contains("Server returned error response") => 500,
            None => return None,
        };
        let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
        let code = code.map(|(code, _)| code).filter(|code| code.len() <= 64);
        Some(Self { status, code: code.unwrap_or(NO_CODE) })
    }
}

/// The error with its root cause.
fn describe(error: &StoreError) -> String {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let (text, cause) = (error.to_string(), causes.last().map(ToString::to_string));
    match cause.filter(|cause| !text.contains(cause)) {
        Some(cause) => format!("{text}: {cause}"),
        None => text,
    }
}

/// The next steps after an error, in terms of one connector's keys.
pub struct Advice {
    pub endpoint: &'static str,
    pub bucket: &'static str,
}

pub(super) fn store_error(action: &str, path: &Path, error: &StoreError) -> Error {
    classify(action, path.as_ref(), error, &ADVICE)
}

pub fn classify(action: &str, path: &str, error: &StoreError, advice: &Advice) -> Error {
    let text = describe(error);
    let Some(Response { status, code }) = Response::find(&text) else {
        let text: String = text.chars().take(MAX_ERROR_CHARS).collect();
        return Error::retriable(format!("cannot {action} '{path}': {text}"));
    };
    let message = format!("cannot {action} '{path}': the store returned {status} ({code})");
    let advice = match (status, code) {
        (_, "RequestTimeout" | "RequestTimeTooSkewed" | "IncompleteBody")
        | (_, "ExpiredToken" | "TokenRefreshRequired") => {
            return Error::retriable(message);
        }
        // The response to HEAD has no body, so it may be one of the above.
        (400, NO_CODE) => {
            return Error::retriable(format!("{message}; if that persists, {}", advice.endpoint));
        }
        (401 | 403, _) => "check the access keys and the bucket's policy",
        (404, "NoSuchBucket" | "ContainerNotFound") => advice.bucket,
        (301 | 307 | 400 | 405 | 501, _) => advice.endpoint,
        _ => return Error::retriable(message),
    };
    Error::fatal(format!("{message}; {advice}"))
}

/// The name of the root element of an XML body. S3 may send white space before and after the
/// declaration, to keep the connection open.
fn root_element(body: &[u8]) -> Option<&[u8]> {
    let mut body = body.trim_ascii_start();
    if body.starts_with(b"<?") {
        body = body[body.iter().position(|byte| *byte == b'>')? + 1..].trim_ascii_start();
    }
    body.strip_prefix(b"<")?.split(|byte| !byte.is_ascii_alphanumeric()).next()
}

/// The sandbox's HTTP client, with a limit on the size of responses.
///
/// It turns an error with status 200 into one with status 500. `object_store` would take it for a
/// finished copy or delete, or for an empty listing.
#[derive(Debug, Clone)]
pub struct BoundedClient(pub Client);

impl HttpConnector for BoundedClient {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for BoundedClient {
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let is_lookup = request.method() == Method::HEAD;
            let (mut head, body) = HttpService::call(&self.0, request).await?.into_parts();
            let (mut chunks, mut body) = (body.bytes_stream(), Vec::new());
            while let Some(chunk) = chunks.next().await {
                body.extend_from_slice(&chunk?);
                if body.len() > MAX_RESPONSE_BYTES {
                    let reason = format!("the response is larger than {MAX_RESPONSE_BYTES} bytes");
                    return Err(HttpError::new_boxed(HttpErrorKind::Decode, reason.into()));
                }
            }
            // The response to HEAD has no body, but every object has an ETag.
            let is_error = root_element(&body) == Some(b"Error")
                || is_lookup && !head.headers.contains_key(ETAG);
            if is_error && head.status.is_success() {
                head.status = StatusCode::INTERNAL_SERVER_ERROR;
            } else if root_element(&body) == Some(b"CompleteMultipartUploadResult") {
                // `object_store` takes these words for an error, even in a topic's name.
                let text = String::from_utf8_lossy(&body);
                body = text.replace("InternalError", "").replace("SlowDown", "").into_bytes();
            }
            Ok(HttpResponse::from_parts(head, body.into()))
        })
    }
}

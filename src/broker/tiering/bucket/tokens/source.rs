//! What all providers' credentials need: the settings, their files, and requests to token services.

use std::{path::PathBuf, time::Duration};

use axum::http::Request;
use jiff::{Timestamp, fmt::temporal::Pieces};
use object_store::client::{HttpErrorKind, HttpRequest, HttpService};
use ottla_core::{base::calendar::EPOCH, security::Properties};
use parking_lot::Mutex;
use reqwest::Url;
use serde_json::Value;
use tracing::info;

use crate::bucket::{
    BucketError, ErrorKind, SetupError,
    credentials::{Settings, is_header},
    http::{Route, receive},
    location::Cloud,
    rejection::{Rejection, cause, code_in, root_cause},
};

/// A token service, by its name in errors.
#[derive(Debug, Clone, Copy)]
pub(super) enum Service {
    /// Reached like the store.
    Public(&'static str),
    /// A service of the host, which is never reached through a proxy.
    Metadata(&'static str),
}

/// Where a node's credentials come from.
pub(crate) struct Source {
    pub(super) cloud: Cloud,
    pub(super) settings: Settings,
    /// The settings as they were last read.
    last: Mutex<Properties>,
    pub(super) public: Route,
    direct: Route,
}

impl Source {
    pub(crate) fn new(
        cloud: &Cloud,
        settings: &Settings,
        public: &Route,
    ) -> Result<Self, SetupError> {
        let direct = match cloud.option("proxy") {
            Some(_) => Route::new(cloud, settings, &[])?,
            None => public.clone(),
        };
        let (cloud, last) = (cloud.clone(), Mutex::new(settings.values.clone()));
        Ok(Self { cloud, settings: settings.clone(), last, public: public.clone(), direct })
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.settings.values.get(name)
    }

    /// The settings with the keys that their files have now.
    pub(super) async fn reload(&self) -> Result<Properties, BucketError> {
        let Settings { values, files, .. } = self.settings.clone();
        let values = blocking(move || files.read(&values).map_err(|it| it.to_string())).await?;
        let before = std::mem::replace(&mut *self.last.lock(), values.clone());
        if !before.iter().eq(values.iter()) {
            info!("read a new access key for the object store");
        }
        Ok(values)
    }

    pub(super) async fn call(
        &self,
        service: Service,
        request: HttpRequest,
    ) -> Result<Response, BucketError> {
        let (name, route) = match service {
            Service::Public(name) => (name, &self.public),
            Service::Metadata(name) => (name, &self.direct),
        };
        let name = format!("{name} at {}", request.uri().host().unwrap_or_default());
        let mut sent = HttpService::call(&route.system, request.clone()).await;
        // The store's CA may also have signed the service's certificate, as in MinIO and Ceph.
        if sent.as_ref().is_err_and(|error| error.kind() == HttpErrorKind::Connect)
            && let Some(private) = &route.private
        {
            sent = HttpService::call(private, request).await.or(sent);
        }
        let error = match async { receive(sent?).await }.await {
            Ok((_, body)) => {
                return Ok(Response { name, text: String::from_utf8_lossy(&body).into_owned() });
            }
            Err(error) => error,
        };
        let Some(rejection) = cause::<Rejection>(&error) else {
            let reason = format!("no response from {name}: {}", root_cause(&error));
            return Err(BucketError::new(ErrorKind::Unavailable, reason));
        };
        let (kind, advice) = if is_temporary(rejection) {
            (ErrorKind::Unavailable, "")
        } else {
            (ErrorKind::Denied, "; check this node's identity, and that its role trusts it")
        };
        Err(rejection.label(BucketError::new(kind, format!("{name} returned {rejection}{advice}"))))
    }
}

/// Azure's metadata service returns 410 during an update.
fn is_temporary(rejection: &Rejection) -> bool {
    matches!(rejection.status, 408 | 410 | 500..)
        || rejection.is_throttling()
        || rejection.code == "IDPCommunicationError"
}

/// A token service's successful response.
pub(super) struct Response {
    name: String,
    pub(super) text: String,
}

impl Response {
    /// Fails if `parse` finds no token in the text, or in the text as JSON.
    pub(super) fn parse<T>(
        &self,
        parse: impl FnOnce(&str, &Value) -> Option<T>,
    ) -> Result<T, BucketError> {
        parse(&self.text, &serde_json::from_str(&self.text).unwrap_or_default()).ok_or_else(|| {
            let code = code_in(&self.text).map(|code| format!(" ({code})")).unwrap_or_default();
            let reason = format!("{} returned no valid token{code}", self.name);
            BucketError::new(ErrorKind::Unavailable, reason)
        })
    }

    /// An OAuth access token and its lifetime. Azure's metadata service has numbers in strings.
    pub(super) fn access_token(&self) -> Result<(String, Duration), BucketError> {
        self.parse(|_, json| {
            let number =
                |name: &str| json[name].as_u64().or_else(|| json[name].as_str()?.parse().ok());
            let lifetime = match number("expires_on") {
                Some(expiry) => until(expiry.try_into().ok()?),
                None => Duration::from_secs(number("expires_in")?),
            };
            Some((secret(json["access_token"].as_str())?, lifetime))
        })
    }
}

/// A value that fits a header. `object_store` panics on another.
pub(super) fn secret(text: Option<&str>) -> Option<String> {
    text.filter(|text| !text.is_empty() && is_header(text)).map(str::to_owned)
}

pub(super) fn denied(reason: impl Into<String>) -> BucketError {
    BucketError::new(ErrorKind::Denied, reason)
}

pub(super) fn request(
    method: &str,
    url: &str,
    headers: &[(&str, &str)],
    body: String,
) -> Result<HttpRequest, BucketError> {
    let malformed = || denied("the URL of the token service, or a header for it, is malformed");
    let url = Url::parse(url).map_err(|_| malformed())?;
    let start = Request::builder().method(method).uri(url.as_str());
    let request =
        headers.iter().fold(start, |request, (name, value)| request.header(*name, *value));
    request.body(body.into()).map_err(|_| malformed())
}

pub(super) fn get(url: &str, headers: &[(&str, &str)]) -> Result<HttpRequest, BucketError> {
    request("GET", url, headers, String::new())
}

pub(super) fn form(url: &str, fields: &[(&str, &str)]) -> Result<HttpRequest, BucketError> {
    request("POST", url, &[("content-type", "application/x-www-form-urlencoded")], encode(fields))
}

pub(super) fn encode(fields: &[(&str, &str)]) -> String {
    let url = Url::parse_with_params("form:", fields).expect("a constant URL");
    url.query().unwrap_or_default().to_owned()
}

/// Reads a token's file, which the platform replaces before the token expires.
pub(super) async fn read(path: &str) -> Result<String, BucketError> {
    let path = PathBuf::from(path);
    blocking(move || match std::fs::read_to_string(&path) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    })
    .await
}

#[expect(clippy::disallowed_methods, reason = "a cloud's client is never simulated")]
async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, BucketError> {
    let result = tokio::task::spawn_blocking(read).await;
    result.map_err(|it| BucketError::new(ErrorKind::Unavailable, it.to_string()))?.map_err(denied)
}

fn until(unix_seconds: i64) -> Duration {
    let left = unix_seconds.saturating_sub(Timestamp::now().as_second());
    Duration::from_secs(left.try_into().unwrap_or(0))
}

/// The time left until a time in the format of RFC 3339.
pub(super) fn lifetime(expiry: &str) -> Option<Duration> {
    // Not a `Timestamp`, which lacks 9999-12-31.
    let pieces = Pieces::parse(expiry).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?).duration_since(EPOCH);
    Some(until(local.as_secs() - i64::from(pieces.to_numeric_offset()?.seconds())))
}

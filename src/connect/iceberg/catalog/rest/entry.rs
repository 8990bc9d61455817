//! One table in a REST catalog: its metadata, its commits and the credentials for its files.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use ottla_connect_api::{Error, Result};
use ottla_core::base::{Clock, SystemClock};
use parking_lot::Mutex;
use reqwest::{StatusCode, Url, header::HeaderValue};
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use super::Rest;
use crate::{
    catalog::{
        Failure, Outcome, TableCatalog,
        client::{Response, bearer},
        properties::Properties,
        storage::{Access, AccessSource},
    },
    spec::{Change, TableMetadata},
};

/// Credentials are renewed after half of their lifetime, and at the latest after this time, because
/// not every catalog states when they expire.
const MAX_CREDENTIAL_AGE: Duration = Duration::from_secs(300);

/// What came with the table's latest metadata.
#[derive(Clone)]
struct Grant {
    access: Arc<Access>,
    token: Option<HeaderValue>,
    renew_at: Instant,
}

impl Grant {
    fn new(catalog: &Properties, response: &Json) -> Self {
        let config = Properties::of_json(&response["config"]);
        let table = catalog.overlay(&config);
        let vended = response["storage-credentials"].as_array().into_iter().flatten();
        let vended = vended.filter_map(|entry| {
            let prefix = entry["prefix"].as_str()?.to_owned();
            Some((prefix, table.overlay(&Properties::of_json(&entry["config"]))))
        });
        let mut access = BTreeMap::from([(String::new(), table.clone())]);
        access.extend(vended);
        let ages = access.values().filter_map(|properties| {
            let lifetime = properties.expiry_ms()?.saturating_sub(SystemClock.wall_ms());
            Some(Duration::from_millis(lifetime.max(0).cast_unsigned() / 2))
        });
        let renew_at = Instant::now() + ages.fold(MAX_CREDENTIAL_AGE, Duration::min);
        Self { access: Arc::new(Access(access)), token: bearer(&config), renew_at }
    }
}

pub(super) struct Entry {
    catalog: Arc<Rest>,
    url: Url,
    grant: Mutex<Option<Grant>>,
    requests_credentials: AtomicBool,
}

impl Entry {
    pub(super) fn new(catalog: Arc<Rest>, url: Url) -> Self {
        let requests_credentials = catalog.configured.needs_vended_credentials().into();
        Self { catalog, url, grant: Mutex::default(), requests_credentials }
    }

    /// A catalog may reject the whole request if it cannot vend credentials, as Polaris does with 400,
    /// or if the user may not have them. The table may still be usable with the worker's own.
    async fn request(&self) -> Result<Response> {
        let (client, url) = (&self.catalog.client, &self.url);
        if !self.requests_credentials.load(Ordering::Relaxed) {
            return client.send(url, None, None).await;
        }
        let vended = client.load_with_credentials(url).await?;
        // Once a catalog has accepted the request, a rejection means that access has ended.
        let is_first = self.grant.lock().is_none();
        if !is_first || !matches!(vended.status, StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN) {
            return Ok(vended);
        }
        let plain = client.send(url, None, None).await?;
        if plain.status.is_success() {
            tracing::info!(reason = %vended.error, "using a table without vended credentials");
            self.requests_credentials.store(false, Ordering::Relaxed);
        }
        Ok(plain)
    }

    /// Returns `None` if the table does not exist. Also renews the grant.
    pub(super) async fn fetch(&self) -> Result<Option<TableMetadata>, Failure> {
        let response = self.request().await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let mut json = response.checked()?;
        let grant = Grant::new(&self.catalog.session().await?.properties, &json);
        *self.grant.lock() = Some(grant);
        Ok(Some(TableMetadata::parse(json["metadata"].take())?))
    }
}

impl TableCatalog for Entry {
    fn load(&self) -> BoxFuture<'_, Result<Option<TableMetadata>>> {
        Box::pin(async { self.fetch().await.map_err(Error::from) })
    }

    fn commit<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            let token = self.grant.lock().as_ref().and_then(|grant| grant.token.clone());
            let result =
                match self.catalog.client.send(&self.url, Some(&json!(change)), token).await {
                    Ok(response) if response.status == StatusCode::CONFLICT => {
                        // A conflict that the table does not explain may be a permanent rejection.
                        let is_race = |table| change.apply(&table, 0).is_none();
                        return Ok(match self.load().await?.is_none_or(is_race) {
                            true => Outcome::Conflict,
                            false => Outcome::Unknown(response.error),
                        });
                    }
                    response => response.and_then(|response| response.success()),
                };
            match result.map(|mut json| TableMetadata::parse(json["metadata"].take())) {
                Ok(Ok(metadata)) => Ok(Outcome::Applied(metadata.into())),
                Ok(Err(error)) | Err(error @ Error::Retriable(_)) => Ok(Outcome::Unknown(error)),
                Err(error) => Err(error),
            }
        })
    }
}

impl AccessSource for Entry {
    fn access(&self) -> BoxFuture<'_, Result<Arc<Access>>> {
        Box::pin(async {
            let is_due = self.grant.lock().as_ref().is_none_or(|it| it.renew_at <= Instant::now());
            if is_due {
                self.load()
                    .await
                    .map_err(|it| it.context("cannot renew the store's credentials"))?;
            }
            let access = self.grant.lock().as_ref().map(|grant| grant.access.clone());
            access.ok_or_else(|| Error::retriable("the table no longer exists"))
        })
    }
}

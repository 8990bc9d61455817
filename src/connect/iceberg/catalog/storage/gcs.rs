//! The client for Google Cloud Storage.

use std::sync::Arc;

use object_store::{
    ObjectStore,
    gcp::{GcpCredential, GoogleCloudStorageBuilder},
};
use ottla_connect_api::Problem;
use ottla_connect_s3::client::{BoundedClient, plain_url, retry_config};

use super::{RETRIES, access::Target};
use crate::catalog::properties::{PREFIX, Properties, problem};

pub(super) const ADVICE: &str = "check the table's location, and iceberg.catalog.gcs.service.host";
const HOST: &str = "gcs.service.host";
const TOKEN: &str = "gcs.oauth2.token";
const ENCRYPTION_KEY: &str = "gcs.encryption-key";

fn credential(properties: &Properties) -> Result<Option<GcpCredential>, Problem> {
    Ok(properties.header_text(TOKEN)?.map(|token| GcpCredential { bearer: token.into() }))
}

pub(super) fn connect(target: &Target<'_>) -> Result<Arc<dyn ObjectStore>, Problem> {
    if target.properties.get(ENCRYPTION_KEY).is_some() {
        let message = format!("the catalog sets {ENCRYPTION_KEY}, which is not supported");
        return Err(problem(ENCRYPTION_KEY, message + "; write to another table"));
    }
    let url = target.properties.get(HOST).unwrap_or("https://storage.googleapis.com");
    let url = plain_url(url, &format!("{PREFIX}{HOST}"), target.sandbox)?;
    let credentials = target.credentials(credential)?.ok_or_else(|| {
        problem(TOKEN, format!("the catalog vends no credentials; set {PREFIX}{TOKEN}"))
    })?;
    let builder = (GoogleCloudStorageBuilder::new().with_bucket_name(target.authority))
        .with_base_url(url.as_str().trim_end_matches('/'))
        .with_credentials(credentials)
        .with_http_connector(BoundedClient(target.http.clone()))
        .with_retry(retry_config(RETRIES));
    Ok(Arc::new(builder.build().map_err(|error| problem(HOST, error))?))
}

//! The client for S3 and compatible stores.

use std::sync::Arc;

use object_store::{Error as StoreError, ObjectStore, aws::AwsCredential};
use ottla_connect_api::Problem;
use ottla_connect_s3::client::{Address, with_encryption, worker_credentials};

use super::{RETRIES, access::Target, is_host_label};
use crate::catalog::properties::{PREFIX, Properties, problem};

pub(super) const ADVICE: &str =
    "check client.region, s3.endpoint and s3.path-style-access under iceberg.catalog";

/// The keys whose names start with `group`, which is `s3` or `rest`.
pub(crate) fn access_keys(
    properties: &Properties,
    group: &str,
) -> Result<Option<AwsCredential>, Problem> {
    let names = ["access-key-id", "secret-access-key", "session-token"];
    let [id, secret, token] = names.map(|name| format!("{group}.{name}"));
    properties.header_text(&id)?;
    if [&id, &secret, &token].iter().all(|key| properties.get(key).is_none()) {
        return Ok(None);
    }
    Ok(Some(AwsCredential {
        key_id: properties.required(&id)?.into(),
        secret_key: properties.required(&secret)?.into(),
        token: properties.header_text(&token)?.map(String::from),
    }))
}

/// The first of `keys` that is set, which becomes part of host names and headers.
pub(crate) fn region<'a>(
    properties: &'a Properties,
    keys: &[&str],
) -> Result<Option<&'a str>, Problem> {
    match keys.iter().find_map(|key| Some((key, properties.get(key)?))) {
        Some((key, name)) if !is_host_label(name) => {
            Err(problem(key, format!("{key} may have only letters, digits and hyphens")))
        }
        found => Ok(found.map(|(_, name)| name)),
    }
}

pub(super) fn connect(target: &Target<'_>) -> Result<Arc<dyn ObjectStore>, Problem> {
    let Target { authority: bucket, properties, http, sandbox, .. } = *target;
    let invalid = |error: StoreError| problem("s3.endpoint", error);
    let address = Address {
        bucket,
        region: region(properties, &["client.region", "s3.region"])?.unwrap_or("us-east-1"),
        url: properties.get("s3.endpoint"),
        is_path_style: properties.flag("s3.path-style-access") || bucket.contains('.'),
    };
    let credentials = match target.credentials(|it| access_keys(it, "s3"))? {
        Some(keys) => keys,
        None if sandbox.cloud_credentials => {
            worker_credentials(address.region, http, RETRIES).map_err(invalid)?
        }
        None => {
            let advice = format!(
                "the catalog vends no credentials, and remote signing is not supported; set \
                 {PREFIX}s3.access-key-id and {PREFIX}s3.secret-access-key, or \
                 ottla.connect.cloud.credentials.enable=true on the worker"
            );
            return Err(problem("s3.access-key-id", advice));
        }
    };
    let endpoint = address.endpoint(&format!("{PREFIX}s3.endpoint"), sandbox)?;
    let builder = address.builder(&endpoint, http, RETRIES).with_credentials(credentials);
    let builder = match properties.choice("s3.sse.type", &["none", "s3", "kms", "custom"])? {
        Some("s3") => with_encryption(builder, "AES256", None, None),
        Some("kms") => with_encryption(builder, "aws:kms", properties.get("s3.sse.key"), None),
        Some("custom") => {
            with_encryption(builder, "", None, Some(properties.required("s3.sse.key")?))
        }
        _ => Ok(builder),
    };
    Ok(Arc::new(builder?.build().map_err(invalid)?))
}

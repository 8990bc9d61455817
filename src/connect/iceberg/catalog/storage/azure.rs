//! The client for Azure Storage. It uses the Blob API, which Data Lake Storage accounts also serve.

use std::sync::Arc;

use object_store::{
    ObjectStore,
    azure::{AzureAccessKey, AzureAuthorizer, AzureCredential, MicrosoftAzureBuilder, split_sas},
    client::{HttpRequest, HttpRequestBody},
    path::Path,
};
use ottla_connect_api::{Error, Problem, Result};
use ottla_connect_http::{exchange, is_denial};
use ottla_connect_s3::client::{BoundedClient, plain_url, retry_config};
use reqwest::{Method, StatusCode, Url};

use super::{RETRIES, access::Target};
use crate::catalog::properties::{PREFIX, Properties, problem};

pub(super) const ADVICE: &str =
    "check the table's location, and iceberg.catalog.adls.connection-string.*";
pub(super) const SCHEMES: [&str; 4] = ["abfs", "abfss", "wasb", "wasbs"];
const ENDPOINT: &str = "adls.connection-string";
const MAX_ERROR_BYTES: usize = 4096;
const ACCOUNT_NAME: &str = "adls.auth.shared-key.account.name";
const ACCOUNT_KEY: &str = "adls.auth.shared-key.account.key";

fn account(host: &str) -> &str {
    host.split_once('.').map_or(host, |(account, _)| account)
}

/// The value of a key that ends with an account's host, or else with its name.
fn for_host<'a>(properties: &'a Properties, key: &str, host: &str) -> Option<&'a str> {
    [host, account(host)].iter().find_map(|suffix| properties.get(&format!("{key}.{suffix}")))
}

/// In the Java library's order of precedence. Errors omit their cause, which may quote a secret.
fn credential(properties: &Properties, host: &str) -> Result<Option<AzureCredential>, Problem> {
    let malformed = |key| problem(key, format!("{key} is malformed; copy it from Azure again"));
    if let Some(token) = for_host(properties, "adls.sas-token", host) {
        let pairs = split_sas(token).map_err(|_| malformed("adls.sas-token"))?;
        return Ok(Some(AzureCredential::SASToken(pairs)));
    }
    if properties.get(ACCOUNT_NAME).or_else(|| properties.get(ACCOUNT_KEY)).is_some() {
        if properties.required(ACCOUNT_NAME)? != account(host) {
            let message = format!("{PREFIX}{ACCOUNT_NAME} must name the table's account");
            return Err(problem(ACCOUNT_NAME, message));
        }
        let key = AzureAccessKey::try_new(properties.required(ACCOUNT_KEY)?);
        return Ok(Some(AzureCredential::AccessKey(key.map_err(|_| malformed(ACCOUNT_KEY))?)));
    }
    Ok(properties.header_text("adls.token")?.map(|it| AzureCredential::BearerToken(it.into())))
}

/// The container, the account's host and its URL.
fn address<'a>(target: &Target<'a>) -> Result<(&'a str, &'a str, Url), Problem> {
    let parts = target.authority.split_once('@');
    let (container, host) =
        parts.ok_or_else(|| problem("warehouse", "it must start with CONTAINER@HOST"))?;
    let default = format!("https://{host}");
    let url = for_host(target.properties, ENDPOINT, host).unwrap_or(&default);
    let key = format!("{PREFIX}{ENDPOINT}.{host}");
    Ok((container, host, plain_url(&url.replacen(".dfs.", ".blob.", 1), &key, target.sandbox)?))
}

pub(super) fn connect(target: &Target<'_>) -> Result<Arc<dyn ObjectStore>, Problem> {
    let (container, host, url) = address(target)?;
    let own_host = host.to_owned();
    let credentials =
        target.credentials(move |it| credential(it, &own_host))?.ok_or_else(|| {
            let keys = format!("adls.sas-token.{host} or {ACCOUNT_KEY} under iceberg.catalog");
            problem(ACCOUNT_KEY, format!("the catalog vends no credentials; set {keys}"))
        })?;
    let builder = (MicrosoftAzureBuilder::new().with_account(account(host)))
        .with_container_name(container)
        .with_endpoint(url.as_str().trim_end_matches('/').into())
        .with_credentials(credentials)
        .with_http_connector(BoundedClient(target.http.clone()))
        .with_retry(retry_config(RETRIES));
    Ok(Arc::new(builder.build().map_err(|error| problem(ENDPOINT, error))?))
}

/// `object_store` deletes only in batches, and Azurite fails a batch that has a SAS.
pub(super) async fn delete(target: &Target<'_>, path: &Path) -> Result<()> {
    let invalid = |problem: Problem| Error::fatal(problem.message);
    let (container, host, mut url) = address(target).map_err(invalid)?;
    let credential = credential(target.properties, host).map_err(invalid)?;
    let credential =
        credential.ok_or_else(|| Error::retriable("the catalog no longer vends keys"))?;
    (url.path_segments_mut().map_err(|()| Error::fatal(ADVICE))?)
        .pop_if_empty()
        .push(container)
        .extend(path.parts());
    let mut signed = HttpRequest::new(HttpRequestBody::empty());
    *signed.method_mut() = Method::DELETE;
    *signed.uri_mut() = url.as_str().parse().map_err(Error::fatal)?;
    AzureAuthorizer::new(&credential, account(host))
        .try_authorize(&mut signed)
        .map_err(Error::fatal)?;
    let request = target.http.delete(signed.uri().to_string()).headers(signed.headers().clone());
    match exchange(request, &url, MAX_ERROR_BYTES).await?.0 {
        status if status.is_success() || status == StatusCode::NOT_FOUND => Ok(()),
        status if is_denial(status) => {
            Err(Error::fatal(format!("the store returned {status}; grant the right to delete")))
        }
        status => Err(Error::retriable(format!("the store returned {status}"))),
    }
}

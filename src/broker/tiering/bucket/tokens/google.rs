//! Credentials for GCS: a service account's key, a user, an external account (Google's AIP-4117), or
//! the instance's service account.

use std::{path::Path, sync::Arc, time::Duration};

use object_store::{
    StaticCredentialProvider,
    gcp::{GcpCredential, GcpCredentialProvider, GoogleCloudStorageBuilder},
};
use ottla_core::config::RemoteCredentials;
use serde_json::{Value, json};

use super::{
    Cache, Source, Token,
    source::{Service, denied, form, get, lifetime, read, request, secret},
};
use crate::bucket::{
    BucketError, SetupError,
    credentials::KEY,
    http::{Client, Signer},
};

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";

/// The content of a JSON file with credentials.
enum Account {
    /// Signs its own tokens.
    Service(GcpCredentialProvider),
    User(Value),
    External(Value),
}

pub(crate) fn cache(source: Source) -> Result<Cache<GcpCredentialProvider>, SetupError> {
    let text = match file(&source) {
        Some(path) => Some(std::fs::read_to_string(&path).map_err(|error| {
            // The path is left out, because users paste the key in its place.
            source.settings.invalid(format!("the file with the credentials is unreadable: {error}"))
        })?),
        None => source.variable(KEY).map(str::to_owned),
    };
    let key = match text.map(|text| parse(&source, &text)).transpose() {
        Ok(Some(Account::Service(key))) => Some(key),
        Ok(_) => None,
        Err(error) => return Err(source.settings.invalid(error.message)),
    };
    Ok(Cache::new(source, |source| Box::pin(fetch(source)), key))
}

fn file(source: &Source) -> Option<String> {
    let of_gcloud = |home| format!("{home}/.config/gcloud/application_default_credentials.json");
    (source.variable("GOOGLE_APPLICATION_CREDENTIALS").map(str::to_owned))
        .or_else(|| source.variable("HOME").map(of_gcloud).filter(|path| Path::new(path).exists()))
}

/// Errors leave out the cause, because it may quote the secret.
fn parse(source: &Source, text: &str) -> Result<Account, BucketError> {
    let json: Value = serde_json::from_str(text).unwrap_or_default();
    let has =
        |paths: &[&str]| paths.iter().all(|it| json.pointer(it).is_some_and(Value::is_string));
    let is_aws = has(&["/credential_source/environment_id"]);
    let has_subject = has(&["/credential_source/file"]) || has(&["/credential_source/url"]);
    let account = match json["type"].as_str().unwrap_or("service_account") {
        "service_account" => {
            let builder = (GoogleCloudStorageBuilder::new().with_bucket_name(&source.cloud.bucket))
                .with_http_connector(Client::new(source.public.clone(), Signer::None))
                .with_service_account_key(text);
            builder.build().ok().map(|store| Account::Service(Arc::clone(store.credentials())))
        }
        "authorized_user" => has(&["/client_id", "/client_secret", "/refresh_token"])
            .then(|| Account::User(json.clone())),
        "external_account" if has_subject && !is_aws => {
            has(&["/audience", "/subject_token_type", "/token_url"])
                .then(|| Account::External(json.clone()))
        }
        _ => {
            return Err(denied(
                "this type of credentials is unsupported; use service_account, authorized_user, or \
                 external_account with a token in a file or at a URL, not from AWS or a program",
            ));
        }
    };
    account
        .ok_or_else(|| denied("the credentials are malformed; expected the JSON from Google Cloud"))
}

async fn fetch(source: &Source) -> Result<Token<GcpCredentialProvider>, BucketError> {
    let account = match file(source) {
        Some(path) => Some(parse(source, &read(&path).await?)?),
        None if source.settings.source == RemoteCredentials::Instance => None,
        None => Some(parse(source, source.reload().await?.get(KEY).unwrap_or_default())?),
    };
    let (bearer, lifetime) = match account {
        Some(Account::Service(key)) => return Ok((key, None)),
        Some(Account::User(json)) => user(source, &json).await?,
        Some(Account::External(json)) => external(source, &json).await?,
        None => instance(source).await?,
    };
    Ok((Arc::new(StaticCredentialProvider::new(GcpCredential { bearer })), Some(lifetime)))
}

fn field<'a>(json: &'a Value, name: &'a str) -> (&'a str, &'a str) {
    (name, json[name].as_str().unwrap_or_default())
}

async fn user(source: &Source, json: &Value) -> Result<(String, Duration), BucketError> {
    let mut fields = vec![("grant_type", "refresh_token")];
    fields.extend(["client_id", "client_secret", "refresh_token"].map(|name| field(json, name)));
    let url = json["token_uri"].as_str().unwrap_or("https://accounts.google.com/o/oauth2/token");
    source.call(Service::Public("Google OAuth"), form(url, &fields)?).await?.access_token()
}

async fn external(source: &Source, json: &Value) -> Result<(String, Duration), BucketError> {
    let subject = subject(source, &json["credential_source"]).await?;
    let mut fields = vec![
        ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
        ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
        ("scope", SCOPE),
        ("subject_token", &subject),
    ];
    fields.extend(["audience", "subject_token_type"].map(|name| field(json, name)));
    let exchange = form(field(json, "token_url").1, &fields)?;
    let federated = source.call(Service::Public("Google STS"), exchange).await?.access_token()?;
    let Some(url) = json["service_account_impersonation_url"].as_str() else {
        return Ok(federated);
    };
    let seconds = json["service_account_impersonation"]["token_lifetime_seconds"].as_u64();
    let body = json!({"scope": [SCOPE], "lifetime": format!("{}s", seconds.unwrap_or(3_600))});
    let bearer = format!("Bearer {}", federated.0);
    let headers = [("authorization", &*bearer), ("content-type", "application/json")];
    let request = request("POST", url, &headers, body.to_string())?;
    source.call(Service::Public("Google IAM"), request).await?.parse(|_, json| {
        Some((secret(json["accessToken"].as_str())?, lifetime(json["expireTime"].as_str()?)?))
    })
}

/// The token of the external identity.
async fn subject(source: &Source, from: &Value) -> Result<String, BucketError> {
    let text = if let Some(path) = from["file"].as_str() {
        read(path).await?
    } else {
        let names = from["headers"].as_object().into_iter().flat_map(|headers| headers.keys());
        let headers = Vec::from_iter(names.map(|name| field(&from["headers"], name)));
        let request = get(field(from, "url").1, &headers)?;
        source.call(Service::Metadata("the external account's token source"), request).await?.text
    };
    if from["format"]["type"] != "json" {
        return Ok(text.trim().to_owned());
    }
    let name = field(&from["format"], "subject_token_field_name").1;
    let json: Value = serde_json::from_str(&text).unwrap_or_default();
    let lacks = || denied(format!("the external account's token lacks the field {name:?}"));
    json[name].as_str().map(str::to_owned).ok_or_else(lacks)
}

async fn instance(source: &Source) -> Result<(String, Duration), BucketError> {
    let host =
        source.variable("GCE_METADATA_HOST").or_else(|| source.variable("GCE_METADATA_ROOT"));
    // The address serves hosts whose DNS lacks the name.
    let address = source.variable("GCE_METADATA_IP");
    let (first, second) = match host.or(address) {
        Some(first) => (first, host.and(address)),
        None => ("metadata.google.internal", Some("169.254.169.254")),
    };
    match (metadata(source, first).await, second) {
        (Err(_), Some(second)) => metadata(source, second).await,
        (result, _) => result,
    }
}

async fn metadata(source: &Source, host: &str) -> Result<(String, Duration), BucketError> {
    let url = format!("http://{host}/computeMetadata/v1/instance/service-accounts/default/token");
    let request = get(&url, &[("metadata-flavor", "Google")])?;
    source.call(Service::Metadata("Google's metadata server"), request).await?.access_token()
}

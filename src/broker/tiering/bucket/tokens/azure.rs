//! Credentials for Azure: an account key, a SAS token, an application, or a managed identity.

use std::sync::Arc;

use futures::future::BoxFuture;
use object_store::{
    CredentialProvider,
    azure::{AzureAccessKey, AzureCredential, split_sas},
};
use ottla_core::{config::RemoteCredentials, security::Properties};

use super::{
    Cache, Source, Token,
    source::{Response, Service, denied, encode, form, get, read},
};
use crate::bucket::{BucketError, SetupError, credentials::KEY};

pub(crate) fn cache(source: Source) -> Result<Cache<AzureCredential>, SetupError> {
    let has_key = source.settings.source != RemoteCredentials::Instance
        && source.variable("AZURE_TENANT_ID").is_none();
    let key = has_key.then(|| key(&source.settings.values)).transpose();
    let key = key.map_err(|error| source.settings.invalid(error.message))?;
    Ok(Cache::new(source, |source| Box::pin(fetch(source)), key))
}

fn key(values: &Properties) -> Result<AzureCredential, BucketError> {
    let key = match values.get(KEY).or_else(|| values.get("AZURE_STORAGE_ACCOUNT_KEY")) {
        Some(key) => AzureAccessKey::try_new(key).ok().map(AzureCredential::AccessKey),
        None => (values.get("AZURE_STORAGE_SAS_TOKEN").and_then(|it| split_sas(it).ok()))
            .map(AzureCredential::SASToken),
    };
    // The cause is left out, because it may quote the secret.
    key.ok_or_else(|| {
        denied("the credentials are malformed; expected an account key in base 64, or a SAS token")
    })
}

async fn fetch(source: &Source) -> Result<Token<AzureCredential>, BucketError> {
    let response = match source.variable("AZURE_TENANT_ID") {
        Some(tenant) => application(source, tenant).await?,
        None if source.settings.source == RemoteCredentials::Instance => managed(source).await?,
        None => return Ok((key(&source.reload().await?)?, None)),
    };
    let (token, lifetime) = response.access_token()?;
    Ok((AzureCredential::BearerToken(token), Some(lifetime)))
}

async fn application(source: &Source, tenant: &str) -> Result<Response, BucketError> {
    let mut fields = vec![
        ("grant_type", "client_credentials"),
        ("scope", "https://storage.azure.com/.default"),
        ("client_id", source.variable("AZURE_CLIENT_ID").unwrap_or_default()),
    ];
    let assertion;
    if let Some(file) = source.variable("AZURE_FEDERATED_TOKEN_FILE") {
        assertion = read(file).await?;
        fields.extend([
            ("client_assertion_type", "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"),
            ("client_assertion", &*assertion),
        ]);
    }
    fields.extend(source.variable("AZURE_CLIENT_SECRET").map(|secret| ("client_secret", secret)));
    let host =
        source.variable("AZURE_AUTHORITY_HOST").unwrap_or("https://login.microsoftonline.com");
    let request = form(&format!("{host}/{tenant}/oauth2/v2.0/token"), &fields)?;
    source.call(Service::Public("Microsoft Entra ID"), request).await
}

async fn managed(source: &Source) -> Result<Response, BucketError> {
    let mut query = vec![("api-version", "2019-08-01"), ("resource", "https://storage.azure.com")];
    query.extend(source.variable("AZURE_CLIENT_ID").map(|id| ("client_id", id)));
    let mut headers = vec![("metadata", "true")];
    headers.extend(source.variable("IDENTITY_HEADER").map(|value| ("x-identity-header", value)));
    let default = "http://169.254.169.254/metadata/identity/oauth2/token";
    let url =
        format!("{}?{}", source.variable("IDENTITY_ENDPOINT").unwrap_or(default), encode(&query));
    source.call(Service::Metadata("the managed identity service"), get(&url, &headers)?).await
}

impl CredentialProvider for Cache<AzureCredential> {
    type Credential = AzureCredential;

    fn get_credential<'a, 'future>(
        &'a self,
    ) -> BoxFuture<'future, object_store::Result<Arc<AzureCredential>>>
    where
        'a: 'future,
        Self: 'future,
    {
        let wrap = |error| object_store::Error::Generic { store: "Azure", source: Box::new(error) };
        Box::pin(async move { self.get().await.map_err(wrap) })
    }
}

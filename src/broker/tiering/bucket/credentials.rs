//! Chooses the credentials for the object store.
//!
//! Invariant: unless `ottla.remote.credentials` is `instance`, the settings name complete
//! credentials. Without any, `object_store` would turn to the cloud's metadata service.

use std::fmt;

use super::location::{Location, Provider, SetupError, plain_url};
use crate::config::{RemoteCredentials, RemoteStoreConfig};

pub(super) const SOURCE: &str = "ottla.remote.credentials";
pub(super) const KEY: &str = "ottla.remote.access.key";
const KEY_ID: &str = "ottla.remote.access.key.id";

/// Reads an environment variable.
pub(super) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Settings of `object_store`'s builders, under its names.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) values: Vec<(&'static str, String)>,
    /// The key to blame if they are invalid.
    pub(super) key: &'static str,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.values.iter().map(|(name, _)| name)).finish()
    }
}

/// Variables and the settings that they give: the required ones, then the optional ones.
type Group = [&'static [(&'static str, &'static str)]; 2];

const S3_ENVIRONMENT: &[Group] = &[
    [
        &[("AWS_ACCESS_KEY_ID", "access_key_id"), ("AWS_SECRET_ACCESS_KEY", "secret_access_key")],
        &[("AWS_SESSION_TOKEN", "token")],
    ],
    [
        &[("AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity_token_file"), ("AWS_ROLE_ARN", "role_arn")],
        &[("AWS_ROLE_SESSION_NAME", "role_session_name")],
    ],
];
const S3_INSTANCE: &[Group] = &[
    [&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "container_credentials_relative_uri")], &[]],
    [
        &[
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "container_credentials_full_uri"),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "container_authorization_token_file"),
        ],
        &[],
    ],
    [&[], &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", "metadata_endpoint")]],
];
const CLIENT: (&str, &str) = ("AZURE_CLIENT_ID", "client_id");
const TENANT: (&str, &str) = ("AZURE_TENANT_ID", "tenant_id");
const AUTHORITY: (&str, &str) = ("AZURE_AUTHORITY_HOST", "authority_host");
const AZURE_ENVIRONMENT: &[Group] = &[
    [&[("AZURE_STORAGE_ACCOUNT_KEY", "access_key")], &[]],
    [&[("AZURE_STORAGE_SAS_TOKEN", "sas_token")], &[]],
    [&[("AZURE_FEDERATED_TOKEN_FILE", "federated_token_file"), CLIENT, TENANT], &[AUTHORITY]],
    [&[("AZURE_CLIENT_SECRET", "client_secret"), CLIENT, TENANT], &[AUTHORITY]],
];
const AZURE_INSTANCE: &[Group] = &[[&[], &[CLIENT, ("IDENTITY_ENDPOINT", "msi_endpoint")]]];
const GOOGLE_ENVIRONMENT: &[Group] =
    &[[&[("GOOGLE_APPLICATION_CREDENTIALS", "google_application_credentials")], &[]]];
const GOOGLE_INSTANCE: &[Group] = &[[&[], &[]]];

pub(super) fn choose(
    location: &Location,
    config: &RemoteStoreConfig,
    variable: Variables<'_>,
) -> Result<Settings, SetupError> {
    use RemoteCredentials::{Config, Environment, Instance};
    let provider = match location {
        Location::Cloud(cloud) => Some(&cloud.provider),
        Location::Directory(_) => None,
    };
    let id = config.access_key_id.as_deref().map(str::trim);
    let key = config.access_key.as_ref().map(|key| key.expose().trim());
    let uses_keys = config.credentials == Config && provider.is_some();
    let uses_id = uses_keys && provider == Some(&Provider::S3);
    for (name, value, is_used) in [(KEY_ID, id, uses_id), (KEY, key, uses_keys)] {
        if is_used && value.is_none_or(str::is_empty) {
            return Err(invalid(
                name,
                format!("is required; or choose another source in {SOURCE}"),
            ));
        }
        if !is_used && value.is_some() {
            return Err(invalid(name, format!("is unused with this URL and {SOURCE}; remove it")));
        }
    }
    let (id, key) = (id.unwrap_or_default(), key.unwrap_or_default());
    let given = |values: &[(&'static str, &str)]| {
        let values = values.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        Ok(Settings { values, key: KEY })
    };
    let find = |groups| from_variables(groups, variable);
    let unsigned = ("skip_signature", "true");
    match (provider, config.credentials) {
        (None, Environment | Instance) => Err(invalid(SOURCE, "a directory needs no credentials")),
        (None, _) => given(&[]),
        (Some(Provider::S3), Config) if !is_header(id) => {
            Err(invalid(KEY_ID, "must have only visible ASCII characters"))
        }
        (Some(Provider::S3), Config) => given(&[("access_key_id", id), ("secret_access_key", key)]),
        (Some(Provider::S3), Environment) => find(S3_ENVIRONMENT),
        (Some(Provider::S3), Instance) => find(S3_INSTANCE),
        (Some(Provider::S3), _) => {
            given(&[unsigned, ("access_key_id", "none"), ("secret_access_key", "none")])
        }
        (Some(Provider::Azure { .. }), Config) => given(&[("access_key", key)]),
        (Some(Provider::Azure { .. }), Environment) => find(AZURE_ENVIRONMENT),
        (Some(Provider::Azure { .. }), Instance) => find(AZURE_INSTANCE),
        (Some(Provider::Google), Config) => given(&[("service_account_key", key)]),
        (Some(Provider::Google), Environment) => find(GOOGLE_ENVIRONMENT),
        (Some(Provider::Google), Instance) => find(GOOGLE_INSTANCE),
        (Some(_), _) => given(&[unsigned, ("bearer_token", "")]),
    }
}

/// The settings of the first group whose required variables are set.
fn from_variables(groups: &[Group], variable: Variables<'_>) -> Result<Settings, SetupError> {
    let read =
        |name: &str| variable(name).map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
    let is_complete = |group: &&Group| group[0].iter().all(|(name, _)| read(name).is_some());
    let Some(group) = groups.iter().find(is_complete) else {
        let names = |group: &Group| Vec::from_iter(group[0].iter().map(|it| it.0)).join(" and ");
        let choices = Vec::from_iter(groups.iter().map(names)).join(", or ");
        return Err(invalid(SOURCE, format!("the environment has no credentials; set {choices}")));
    };
    let mut values = Vec::new();
    for (name, setting) in group.concat() {
        let Some(value) = read(name) else { continue };
        // `object_store` panics on a value that does not fit its header or URL.
        let value = match setting {
            "access_key_id" | "token" | "tenant_id" | "container_credentials_relative_uri" => {
                is_header(&value).then_some(value)
            }
            "metadata_endpoint" | "msi_endpoint" | "authority_host" => plain_url(&value),
            "container_credentials_full_uri" => plain_url(&value),
            _ => Some(value),
        };
        let malformed = || invalid(SOURCE, format!("the variable {name} is malformed"));
        values.push((setting, value.ok_or_else(malformed)?));
    }
    Ok(Settings { values, key: SOURCE })
}

fn is_header(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn invalid(key: &'static str, reason: impl Into<String>) -> SetupError {
    SetupError { key, reason: reason.into() }
}

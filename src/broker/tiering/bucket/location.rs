//! Parses `ottla.remote.url`, and opens the store that it names.
//!
//! Errors never repeat the URL or an option's value, because users paste secrets into both.

use std::{collections::BTreeMap, env, fmt, path::PathBuf, sync::Arc};

use ottla_core::{
    config::{REMOTE_URL, RemoteStoreConfig},
    security::Properties,
    tls::FileValues,
};
use reqwest::Url;

use super::{SharedBucket, cloud, credentials, directory::DirectoryBucket, is_name};

const FORMS: &str = "use s3://BUCKET/PREFIX, az://ACCOUNT/CONTAINER/PREFIX, gs://BUCKET/PREFIX \
                     or file:///DIRECTORY";
/// Leaves enough of S3's 1,024 bytes for the keys below the prefix.
const PREFIX_MAX_BYTES: usize = 512;

/// An invalid setting of the object store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct SetupError {
    pub(super) key: &'static str,
    pub(super) reason: String,
}

impl SetupError {
    pub(super) fn url(reason: impl Into<String>) -> Self {
        Self { key: REMOTE_URL, reason: reason.into() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Provider {
    S3,
    Azure { account: String },
    Google,
}

/// A prefix in a bucket of a cloud provider or a compatible server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cloud {
    pub(super) provider: Provider,
    pub(super) bucket: String,
    /// Empty, or ends with a slash.
    pub(super) prefix: String,
    options: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Location {
    Cloud(Cloud),
    Directory(PathBuf),
}

/// The validated settings of an object store. It displays as its URL without the options.
#[derive(Debug, Clone)]
pub struct Store {
    pub(super) location: Location,
    pub(super) credentials: credentials::Settings,
}

impl Store {
    /// `None` if no URL is set. Sends no request.
    pub fn from_config(config: &RemoteStoreConfig) -> Result<Option<Self>, SetupError> {
        Self::with_variables(config, &|name| env::var(name).ok())
    }

    pub(super) fn with_variables(
        config: &RemoteStoreConfig,
        variable: credentials::Variables<'_>,
    ) -> Result<Option<Self>, SetupError> {
        let Some(url) = &config.url else {
            if config.access_key.is_some() || config.access_key_id.is_some() {
                return Err(SetupError::url("is required, because ottla.remote.access.key is set"));
            }
            return Ok(None);
        };
        let location = Location::parse(url.trim())?;
        let credentials = credentials::choose(&location, config, variable)?;
        Ok(Some(Self { location, credentials }))
    }

    /// Makes the client read the access key again from its files among `files`, after a rotation.
    #[must_use]
    pub fn reloading(mut self, files: &FileValues) -> Self {
        let select = |names: &[&str]| files.select(|key| names.contains(&key).then_some(key));
        let stamp = |names: &[&str]| select(names).stamp(&Properties::default());
        let mut keys = vec![credentials::KEY, credentials::KEY_ID];
        keys.retain(|key| self.credentials.values.get(key).is_some());
        // One half of a new key would not match the other half of the old one.
        if keys.iter().all(|key| stamp(&[*key]) != stamp(&[])) {
            self.credentials.files = select(&keys);
        }
        self
    }

    /// Creates the client. Sends no request, and writes nothing.
    pub fn open(&self) -> Result<SharedBucket, SetupError> {
        Ok(match &self.location {
            Location::Cloud(location) => Arc::new(cloud::open(location, &self.credentials)?),
            Location::Directory(root) => {
                let bucket = DirectoryBucket::new(root.clone());
                Arc::new(bucket.map_err(|error| SetupError::url(error.to_string()))?)
            }
        })
    }

    /// A short hash of the URL without its options.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        format!("{:08x}", crc32c::crc32c(self.to_string().as_bytes()))
    }

    /// A warning if records reach another machine unencrypted.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let Location::Cloud(cloud) = &self.location else { return None };
        let endpoint = Url::parse(cloud.option("endpoint")?).ok()?;
        let host = endpoint.host_str()?.trim_matches(['[', ']']);
        let is_local =
            host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
        (endpoint.scheme() == "http" && !is_local).then(|| {
            format!("{REMOTE_URL}: records are sent to {host} unencrypted; use an https endpoint")
        })
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cloud { provider, bucket, prefix, .. } = match &self.location {
            Location::Directory(root) => return write!(f, "file://{}", root.display()),
            Location::Cloud(cloud) => cloud,
        };
        match provider {
            Provider::S3 => write!(f, "s3://{bucket}/{prefix}"),
            Provider::Azure { account } => write!(f, "az://{account}/{bucket}/{prefix}"),
            Provider::Google => write!(f, "gs://{bucket}/{prefix}"),
        }
    }
}

impl Location {
    fn parse(text: &str) -> Result<Self, SetupError> {
        let invalid = |reason: &str| SetupError::url(format!("{reason}; {FORMS}"));
        let url = Url::parse(text).map_err(|_| invalid("is not a URL"))?;
        if has_user(&url) {
            return Err(SetupError::url(
                "must not contain credentials; set ottla.remote.access.key",
            ));
        }
        if url.fragment().is_some() {
            return Err(invalid("must not contain '#'"));
        }
        if url.port().is_some() {
            return Err(SetupError::url("names the bucket, not the server; add ?endpoint=URL"));
        }
        if url.scheme() == "file" {
            let path = url.to_file_path().ok().filter(|_| text.starts_with("file:///"));
            return match path {
                Some(_) if url.query().is_some() => Err(invalid("a directory has no options")),
                Some(path) => Ok(Self::Directory(path.components().collect())),
                None => Err(invalid("a directory needs an absolute path")),
            };
        }
        // Not the parsed path, in which `..` has been resolved.
        let path = text.split_once("://").and_then(|(_, rest)| rest.split('?').next());
        let path = path.unwrap_or_default();
        let mut names = path.strip_suffix('/').unwrap_or(path).split('/');
        let mut next = || names.next().unwrap_or_default().to_owned();
        let provider = match url.scheme() {
            "s3" => Provider::S3,
            "az" => Provider::Azure { account: next() },
            "gs" => Provider::Google,
            _ => return Err(invalid("has an unknown scheme")),
        };
        let bucket = next();
        let is_account =
            |name: &str| !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric());
        if matches!(&provider, Provider::Azure { account } if !is_account(account)) {
            return Err(invalid("the account must have only letters and digits"));
        }
        if !is_name(&bucket) || bucket.contains('=') {
            return Err(invalid("the bucket or container is missing or invalid"));
        }
        let prefix: String = names.flat_map(|name| [name, "/"]).collect();
        if prefix.len() > PREFIX_MAX_BYTES || !prefix.split_terminator('/').all(is_name) {
            return Err(SetupError::url(format!(
                "the prefix must have at most {PREFIX_MAX_BYTES} bytes, and its names only \
                 letters, digits and -_.= without a leading dot"
            )));
        }
        let options = options(&provider, &url)?;
        Ok(Self::Cloud(Cloud { provider, bucket, prefix, options }))
    }
}

impl Cloud {
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    pub(super) fn region(&self) -> &str {
        self.option("region").unwrap_or("us-east-1")
    }

    /// The URL of one of Amazon's services in the region.
    pub(super) fn amazon_endpoint(&self, service: &str) -> String {
        let region = self.region();
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        format!("https://{service}.{region}.{domain}")
    }
}

fn has_user(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

fn options(provider: &Provider, url: &Url) -> Result<BTreeMap<String, String>, SetupError> {
    let known: &[&str] = match provider {
        Provider::S3 => &[
            "endpoint",
            "ca",
            "proxy",
            "region",
            "style",
            "checksum",
            "kms_key",
            "role_arn",
            "external_id",
        ],
        Provider::Azure { .. } | Provider::Google => &["endpoint", "ca", "proxy"],
    };
    let mut options = BTreeMap::new();
    for (name, value) in url.query_pairs() {
        if !known.contains(&&*name) {
            let name = if is_name(&name) && name.len() <= 16 { &*name } else { "…" };
            let reason = format!("unknown option '{name}'; the options are {}", known.join(", "));
            return Err(SetupError::url(reason));
        }
        let value = check_option(&name, &value)
            .map_err(|expected| SetupError::url(format!("the option {name} must be {expected}")))?;
        if options.insert(name.to_string(), value).is_some() {
            return Err(SetupError::url(format!("the option {name} is given twice")));
        }
    }
    if *provider == Provider::S3
        && !["region", "endpoint"].iter().any(|it| options.contains_key(*it))
    {
        let reason = "add ?region=REGION for Amazon S3, or ?endpoint=URL for another server";
        return Err(SetupError::url(reason));
    }
    if options.contains_key("external_id") && !options.contains_key("role_arn") {
        return Err(SetupError::url("the option external_id needs the option role_arn"));
    }
    Ok(options)
}

/// The normalized value, or what it must be.
fn check_option(name: &str, value: &str) -> Result<String, &'static str> {
    let is_word = |extra: &[u8]| {
        !value.is_empty()
            && value.bytes().all(|it| it.is_ascii_alphanumeric() || extra.contains(&it))
    };
    let (is_valid, expected) = match name {
        "endpoint" => {
            return plain_url(value).ok_or("an http or https URL without a user or a query");
        }
        "proxy" if value == "environment" => return Ok(value.to_owned()),
        "proxy" => {
            let expected = "an http or https URL without a user; for a password, use \
                            proxy=environment and HTTPS_PROXY";
            return plain_url(value).ok_or(expected);
        }
        "role_arn" => (value.starts_with("arn:") && is_word(b"-_:/+=,.@"), "a role's ARN"),
        "external_id" => (is_word(b"-_:/+=,.@"), "letters, digits and -_:/=,.@, with %2B for +"),
        "region" => (is_word(b"-_"), "a region's name"),
        "style" => (["path", "virtual"].contains(&value), "path or virtual"),
        "checksum" => (["crc64", "sha256"].contains(&value), "crc64 or sha256"),
        "kms_key" => (is_word(b"-_:/"), "the ID, ARN or alias of a KMS key"),
        _ => (value.starts_with('/'), "the absolute path of a PEM file"),
    };
    if is_valid { Ok(value.to_owned()) } else { Err(expected) }
}

/// An HTTP URL without its trailing slash. `object_store` panics on one that is not also a URI.
pub(super) fn plain_url(text: &str) -> Option<String> {
    let url = Url::parse(text).ok().filter(|url| ["http", "https"].contains(&url.scheme()))?;
    let text = url.as_str().trim_end_matches('/');
    let is_plain = !text.contains(['@', '?', '#']) && text.parse::<axum::http::Uri>().is_ok();
    is_plain.then(|| text.to_owned())
}

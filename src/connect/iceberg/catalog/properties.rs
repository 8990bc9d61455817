//! A catalog's keys, which are those of Iceberg's Java library.

use std::{collections::BTreeMap, fmt};

use ottla_connect_api::Problem;
use serde_json::Value as Json;

pub(crate) const PREFIX: &str = "iceberg.catalog.";
pub(super) const TRUSTED: &str = "ssl.truststore.certificates";
/// The header that requests credentials for a table's files.
pub(super) const DELEGATION: &str = "x-iceberg-access-delegation";
const SECRET_KEYS: &[&str] = &[
    "credential",
    "token",
    "rest.auth.basic.password",
    "rest.secret-access-key",
    "rest.session-token",
    "glue.secret-access-key",
    "glue.session-token",
    "client.secret-access-key",
    "client.session-token",
    "s3.session-token",
    "s3.sse.key",
    "header.*",
];
/// Each of these secrets gives access to a store.
const STORE_KEYS: &[&str] = &[
    "s3.secret-access-key",
    "adls.auth.shared-key.account.key",
    "adls.sas-token.*",
    "adls.token",
    "gcs.oauth2.token",
];
/// When vended credentials expire, in milliseconds since 1970.
const EXPIRY_KEYS: &[&str] = &[
    "s3.session-token-expires-at-ms",
    "adls.sas-token-expires-at-ms.*",
    "gcs.oauth2.token-expires-at",
];
const COMMON_KEYS: &[&str] = &["type", "catalog-impl", "warehouse"];
const REST_KEYS: &[&str] = &[
    "uri",
    "credential",
    "token",
    "header.*",
    "prefix",
    "oauth2-server-uri",
    "scope",
    "audience",
    "resource",
    "rest.auth.type",
    "rest.auth.basic.username",
    "rest.auth.sigv4.delegate-auth-type",
    "rest.sigv4-enabled",
    "rest.signing-region",
    "rest.signing-name",
    "rest.access-key-id",
    "rest.secret-access-key",
    "rest.session-token",
    "rest.auth.basic.password",
];
const GLUE_KEYS: &[&str] = &[
    "glue.id",
    "glue.endpoint",
    "glue.region",
    "glue.skip-archive",
    "glue.skip-name-validation",
    "glue.access-key-id",
    "glue.secret-access-key",
    "glue.session-token",
    "client.access-key-id",
    "client.secret-access-key",
    "client.session-token",
    LOCKS,
];
const LOCKS: &str = "lock-impl";
/// The keys of both kinds of remote catalog, other than secrets.
const REMOTE_KEYS: &[&str] = &[
    "client.region",
    "s3.region",
    "s3.endpoint",
    "s3.path-style-access",
    "s3.access-key-id",
    "s3.sse.type",
    "adls.auth.shared-key.account.name",
    "adls.connection-string.*",
    "gcs.service.host",
    TRUSTED,
];
const SIGNING_KEYS: &[&str] =
    &["rest.signing-*", "rest.access-key-id", "rest.secret-access-key", "rest.session-token"];
/// Settings of the Java library that change who accesses the data, or how it is encrypted. It would not
/// be safe to ignore them.
const PROTECTING_KEYS: &[&str] = &[
    "client.assume-role.*",
    "client.credentials-provider*",
    "client.factory",
    "encryption.*",
    "glue.lakeformation-enabled",
    "rest.auth.*",
    "s3.access-grants.enabled",
    "s3.access-points.*",
    "s3.acl",
    "s3.client-factory-impl",
    "s3.remote-signing-enabled",
    "adls.token-credential-provider*",
    "gcs.decryption-key",
    "gcs.encryption-key",
    "gcs.impersonate.*",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CatalogType {
    Rest,
    Glue,
    Directory,
}

/// The values of `type` and `catalog-impl`.
const CATALOGS: [(&str, &str, CatalogType); 3] = [
    ("rest", "org.apache.iceberg.rest.RESTCatalog", CatalogType::Rest),
    ("glue", "org.apache.iceberg.aws.glue.GlueCatalog", CatalogType::Glue),
    ("hadoop", "org.apache.iceberg.hadoop.HadoopCatalog", CatalogType::Directory),
];
const HIVE: &str = "Hive's Thrift API is not supported, but Hive 4.1 and later have a REST endpoint \
    for the same tables; set metastore.catalog.servlet.port on the metastore, and here \
    iceberg.catalog.type=rest and iceberg.catalog.uri=http://HOST:PORT/iceberg";
const OTHER: &str = "this catalog is not supported; set iceberg.catalog.type to rest, glue or \
    hadoop. Reach another catalog, such as JDBC or Nessie, through a REST catalog server";

fn is_delegation(key: &str) -> bool {
    key.strip_prefix("header.").is_some_and(|name| name.eq_ignore_ascii_case(DELEGATION))
}

fn is_used(key: &str) -> bool {
    let all = [COMMON_KEYS, REST_KEYS, GLUE_KEYS, REMOTE_KEYS, SECRET_KEYS, STORE_KEYS];
    all.iter().any(|keys| is_listed(key, keys))
}

fn is_listed(key: &str, patterns: &[&str]) -> bool {
    patterns.iter().any(|pattern| {
        pattern.strip_suffix('*').map_or(key == *pattern, |prefix| key.starts_with(prefix))
    })
}

pub(super) fn problem(key: &str, message: impl fmt::Display) -> Problem {
    Problem::new(format!("{PREFIX}{key}"), message)
}

/// Warnings about the keys that have no effect.
pub(crate) fn unused_keys(given: &BTreeMap<String, String>) -> Vec<Problem> {
    let Ok(properties) = Properties::new(given) else { return Vec::new() };
    let kind = properties.catalog_type().unwrap_or(CatalogType::Rest);
    let (is_directory, is_glue) = (kind == CatalogType::Directory, kind == CatalogType::Glue);
    let Ok((method, is_signed)) = properties.authentication() else { return Vec::new() };
    let encryption = properties.choice("s3.sse.type", &["kms", "custom"]);
    let warn = |key: &String| {
        let reason = match key.as_str() {
            _ if !is_used(key) => "Ottla has no such key",
            _ if is_directory && !is_listed(key, COMMON_KEYS) => "the catalog is a directory",
            _ if is_glue && is_listed(key, REST_KEYS) => "the catalog is Glue",
            _ if !is_glue && is_listed(key, GLUE_KEYS) => "the catalog's type is not glue",
            "token" if properties.get("credential").is_some() => "credential gets the tokens",
            "token" | "credential" if method != "oauth2" => "rest.auth.type is not oauth2",
            "scope" | "audience" | "resource" | "oauth2-server-uri"
                if properties.get("credential").is_none() =>
            {
                "credential is not set"
            }
            _ if key.starts_with("rest.auth.basic.") && method != "basic" => {
                "rest.auth.type is not basic"
            }
            _ if is_listed(key, SIGNING_KEYS) && !is_signed => "SigV4 is not enabled",
            "s3.sse.key" if !matches!(encryption, Ok(Some(_))) => {
                "s3.sse.type is neither kms nor custom"
            }
            _ => return None,
        };
        Some(problem(key, format!("{PREFIX}{key} has no effect, because {reason}")))
    };
    given.iter().filter(|(_, value)| !value.trim().is_empty()).filter_map(|it| warn(it.0)).collect()
}

/// It has no `Debug`, because it holds secrets.
#[derive(Clone, Default)]
pub(crate) struct Properties(pub(super) BTreeMap<String, String>);

impl Properties {
    pub(super) fn new(given: &BTreeMap<String, String>) -> Result<Self, Problem> {
        let given = given.iter().map(|(key, value)| (key.clone(), value.trim().to_owned()));
        let given = given.filter(|(key, value)| !value.is_empty() || is_delegation(key));
        let (used, unused): (BTreeMap<_, _>, _) = given.partition(|(key, _)| is_used(key));
        for (key, value) in unused {
            if is_listed(&key, PROTECTING_KEYS) && !value.eq_ignore_ascii_case("false") {
                let reason = "is not supported, and would change access or encryption; remove it";
                return Err(problem(&key, format!("{PREFIX}{key} {reason}")));
            }
        }
        let properties = Self(used);
        for key in ["rest.sigv4-enabled", "s3.path-style-access"] {
            properties.choice(key, &["true", "false"])?;
        }
        properties.choice("s3.sse.type", &["none", "s3", "kms", "custom"])?;
        Ok(properties)
    }

    /// The strings of an object in a catalog's response.
    pub(super) fn of_json(json: &Json) -> Self {
        let pairs = json.as_object().into_iter().flatten();
        Self(pairs.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.into()))).collect())
    }

    /// These properties, replaced by `other`'s. Access keys are replaced together with their token.
    pub(super) fn overlay(&self, other: &Self) -> Self {
        let mut merged = self.clone();
        if other.get("s3.access-key-id").is_some() {
            merged.0.retain(|key, _| !key.starts_with("s3.session-token"));
        }
        merged.0.extend(other.0.clone());
        merged
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn required(&self, key: &str) -> Result<&str, Problem> {
        self.get(key).ok_or_else(|| problem(key, format!("this catalog needs {PREFIX}{key}")))
    }

    /// A value that a store's client puts in a header. It would panic on other text.
    pub(super) fn header_text(&self, key: &str) -> Result<Option<&str>, Problem> {
        match self.get(key) {
            Some(text) if !text.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Err(problem(key, format!("{key} has a character that no key has")))
            }
            text => Ok(text),
        }
    }

    fn values(&self, patterns: &'static [&str]) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(key, _)| is_listed(key, patterns)).map(|(_, value)| &**value)
    }

    pub(super) fn secrets(&self) -> impl Iterator<Item = &str> {
        self.values(SECRET_KEYS).chain(self.values(STORE_KEYS))
    }

    /// Whether the config has neither a secret for a store nor its own header, which may be empty.
    pub(super) fn needs_vended_credentials(&self) -> bool {
        self.values(STORE_KEYS).next().is_none() && !self.0.keys().any(|key| is_delegation(key))
    }

    pub(super) fn expiry_ms(&self) -> Option<i64> {
        self.values(EXPIRY_KEYS).filter_map(|value| value.parse().ok()).min()
    }

    pub(super) fn flag(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub(super) fn choice(
        &self,
        key: &str,
        choices: &[&'static str],
    ) -> Result<Option<&'static str>, Problem> {
        let find = |value: &str| {
            let found = choices.iter().copied().find(|choice| choice.eq_ignore_ascii_case(value));
            found.ok_or_else(|| {
                problem(key, format!("{PREFIX}{key} must be {}", choices.join(" or ")))
            })
        };
        self.get(key).map(find).transpose()
    }

    /// The method, and whether requests are also signed with SigV4.
    pub(super) fn authentication(&self) -> Result<(&'static str, bool), Problem> {
        let chosen = self.choice("rest.auth.type", &["none", "basic", "oauth2", "sigv4"])?;
        let delegate =
            self.choice("rest.auth.sigv4.delegate-auth-type", &["none", "basic", "oauth2"])?;
        let method = chosen.filter(|kind| *kind != "sigv4").or(delegate).unwrap_or("oauth2");
        Ok((method, chosen == Some("sigv4") || self.flag("rest.sigv4-enabled")))
    }

    pub(super) fn catalog_type(&self) -> Result<CatalogType, Problem> {
        let named = |key: &str, is_class: bool| {
            let Some(value) = self.get(key) else { return Ok(None) };
            let found = CATALOGS.iter().find(|(name, class, _)| {
                value.eq_ignore_ascii_case(if is_class { class } else { name })
            });
            let advice = if value.to_ascii_lowercase().contains("hive") { HIVE } else { OTHER };
            found.map(|it| Some(it.2)).ok_or_else(|| problem(key, advice))
        };
        let (class, kind) = (named("catalog-impl", true)?, named("type", false)?);
        if class.zip(kind).is_some_and(|(class, kind)| class != kind) {
            return Err(problem(
                "type",
                "type and catalog-impl name different catalogs; remove one",
            ));
        }
        match (class.or(kind), self.get("uri")) {
            // Hive is the Java library's default.
            (None | Some(CatalogType::Rest), Some(uri)) if uri.starts_with("thrift:") => {
                Err(problem("uri", HIVE))
            }
            (Some(CatalogType::Glue), _) if self.get(LOCKS).is_some() => {
                let message = format!(
                    "{PREFIX}{LOCKS} is not supported, and a writer with a lock could overwrite \
                     this sink's commits; remove it from all writers, so that they use Glue's versions"
                );
                Err(problem(LOCKS, message))
            }
            (Some(kind), _) => Ok(kind),
            (None, Some(_)) => Ok(CatalogType::Rest),
            (None, None) => Ok(CatalogType::Directory),
        }
    }
}

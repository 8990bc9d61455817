//! Kafka's `ssl.*` keys behind a connector's prefix, and the TLS settings that they give.

use std::{path::Path, sync::Arc};

use ottla_connect_api::{Config, Key, Problem, Sandbox};
use ottla_core::{security::Properties, tls};

/// The keys of the trust store, the key store and the protocol, each after the literal `$prefix`.
#[macro_export]
macro_rules! tls_keys {
    ($prefix:literal) => {{
        use ottla_connect_api::KeyType::{List, Password, String as Text};
        [
            (
                concat!($prefix, "ssl.truststore.location"),
                Text,
                "A trust store in an allowed directory.",
            ),
            (concat!($prefix, "ssl.truststore.password"), Password, "The trust store's password."),
            (
                concat!($prefix, "ssl.truststore.type"),
                Text,
                "Ignored, because the type is detected.",
            ),
            (
                concat!($prefix, "ssl.truststore.certificates"),
                Text,
                "The trusted CAs in PEM format.",
            ),
            (
                concat!($prefix, "ssl.keystore.location"),
                Text,
                "A key store in an allowed directory.",
            ),
            (concat!($prefix, "ssl.keystore.password"), Password, "The key store's password."),
            (concat!($prefix, "ssl.keystore.type"), Text, "Ignored, because the type is detected."),
            (concat!($prefix, "ssl.keystore.key"), Password, "The client's key in PEM format."),
            (
                concat!($prefix, "ssl.keystore.certificate.chain"),
                Text,
                "Its certificates in PEM format.",
            ),
            (concat!($prefix, "ssl.key.password"), Password, "The key's password."),
            (concat!($prefix, "ssl.enabled.protocols"), List, "The TLS versions."),
            (concat!($prefix, "ssl.cipher.suites"), List, "The cipher suites."),
            (
                concat!($prefix, "ssl.endpoint.identification.algorithm"),
                Text,
                "Empty skips the name check.",
            ),
        ]
        .map(|(name, kind, doc)| ottla_connect_api::Key::new(name, kind, doc))
    }};
}

/// Reads those of `keys` that start with `prefix` and `ssl.`. Other keys could name files, and are
/// not read. It blocks while it reads the stores.
pub fn tls_config(
    config: &Config,
    sandbox: &Sandbox,
    prefix: &str,
    keys: &[Key],
    verifies_host: bool,
) -> Result<rustls::ClientConfig, Problem> {
    let mut properties = Properties::default();
    let mut files = tls::FileValues::default();
    let mut first_key = None;
    for key in keys.iter().map(|key| key.name) {
        let name = key.strip_prefix(prefix).filter(|name| name.starts_with("ssl."));
        let (Some(name), Some(mut value)) = (name, config.raw().get(key).cloned()) else {
            continue;
        };
        if key.ends_with(".location") && !value.trim().is_empty() {
            let path = sandbox.tls_store(name, value.trim(), &mut files);
            value = path.map_err(|error| Problem::new(key, error))?;
            if !Path::new(&value).is_file() {
                return Err(Problem::new(key, format!("{key} is not a file")));
            }
        }
        first_key.get_or_insert(key);
        properties.insert(name, value);
    }
    if !verifies_host {
        properties.insert("ssl.endpoint.identification.algorithm", "");
    }
    let failed = |error| Problem::new(first_key.unwrap_or("connector.class"), error);
    tls::reloading_client_config(&properties, &files).map(Arc::unwrap_or_clone).map_err(failed)
}

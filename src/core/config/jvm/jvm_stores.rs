//! The trust store that `-Djavax.net.ssl.trustStore` names. As in Java, it replaces the system's CAs
//! for every connection that has no trust store of its own.
//!
//! Differs from Java, which trusts the default CAs if the file is missing. Here that is an error.

use super::{SystemProperties, jaas_file::KEY as JAAS};
use crate::{
    config::{jvm, subsystems::tls::TRUST_STORE as LOCATION},
    security::{
        Properties,
        jaas::{JaasEntry, format_entry},
    },
};

pub(in crate::config) const PROPERTY: &str = "javax.net.ssl.trustStore";
const PASSWORD_PROPERTY: &str = "javax.net.ssl.trustStorePassword";
const KEY_STORE_PROPERTY: &str = "javax.net.ssl.keyStore";

/// The settings that give a client the JVM's trust store. `lookup` returns the value of a variable.
#[must_use]
pub fn client_settings(
    settings: &Properties,
    lookup: impl Fn(&str) -> Option<String>,
) -> Properties {
    let store = trust_store(&jvm::system_properties(lookup));
    let mut added = Properties::default();
    if uses_tls(settings) && !has_trust_store(settings) {
        added.clone_from(&store);
    }
    let has_endpoint_ca = has_any(settings, &["https.ca.location", "https.ca.pem"]);
    if is_https(settings, "sasl.oauthbearer.token.endpoint.url")
        && !has_endpoint_ca
        && let Some(entry) = settings.get(JAAS).and_then(|text| extend_entry(text, &store))
    {
        added.insert(JAAS, entry);
    }
    added
}

/// A warning if only a JVM option names the client's key store. Kafka's clients do not read it.
#[must_use]
pub fn client_warning(
    settings: &Properties,
    lookup: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    const KEYS: [&str; 4] =
        ["ssl.keystore.location", "ssl.keystore.key", "ssl.key.location", "ssl.key.pem"];
    let variable = jvm::system_properties(lookup).get(KEY_STORE_PROPERTY)?.variable;
    (uses_tls(settings) && !has_any(settings, &KEYS)).then(|| {
        format!(
            "-D{KEY_STORE_PROPERTY} in {variable} is ignored, as in Kafka's clients; set \
             ssl.keystore.location"
        )
    })
}

/// The JVM's trust store as `ssl.truststore.*` settings; none if no option names one.
pub(in crate::config) fn trust_store(properties: &SystemProperties) -> Properties {
    let get = |name: &str| {
        Some(jvm::trim_quotes(&properties.get(name)?.value)).filter(|value| !value.is_empty())
    };
    let mut store = Properties::default();
    if let Some(path) = get(PROPERTY) {
        // A profile is used from other working directories.
        let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
        store.insert(LOCATION, path.to_string_lossy());
        if let Some(password) = get(PASSWORD_PROPERTY) {
            store.insert("ssl.truststore.password", password);
        }
    }
    store
}

/// Adds `store` to an OAUTHBEARER entry, whose options configure the connection to the issuer.
/// Returns `None` if the entry is malformed or stays as it is.
pub(in crate::config) fn extend_entry(text: &str, store: &Properties) -> Option<String> {
    let entry = JaasEntry::parse(text).ok()?;
    let own: Properties = entry.options().collect();
    let options: Properties = own.iter().chain(store.iter()).collect();
    (has_trust_store(store) && !has_trust_store(&own))
        .then(|| format_entry(entry.login_module(), options.iter()))
}

pub(in crate::config) fn has_trust_store(settings: &Properties) -> bool {
    has_any(settings, &[LOCATION, "ssl.truststore.certificates", "ssl.ca.location", "ssl.ca.pem"])
}

pub(in crate::config) fn is_https(settings: &Properties, key: &str) -> bool {
    settings.get(key).is_some_and(|url| url.to_ascii_lowercase().starts_with("https:"))
}

fn has_any(settings: &Properties, keys: &[&str]) -> bool {
    keys.iter().any(|key| settings.get(key).is_some())
}

fn uses_tls(settings: &Properties) -> bool {
    settings.get("security.protocol").unwrap_or_default().to_ascii_uppercase().ends_with("SSL")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TLS: (&str, &str) = ("security.protocol", "sasl_ssl");

    fn lookup(name: &str) -> Option<String> {
        let options = format!("-D{PROPERTY}=/ca -D{PASSWORD_PROPERTY}=p -D{KEY_STORE_PROPERTY}=k");
        (name == "KAFKA_OPTS").then_some(options)
    }

    fn added(settings: &[(&str, &str)]) -> Properties {
        client_settings(&settings.iter().copied().collect(), lookup)
    }

    #[test]
    fn a_client_without_a_trust_store_gets_the_jvms() {
        let expected = [(LOCATION, "/ca"), ("ssl.truststore.password", "p")];
        assert_eq!(Vec::from_iter(added(&[TLS]).iter()), expected);
        for own in [(LOCATION, "/b"), ("ssl.ca.pem", "b"), ("security.protocol", "PLAINTEXT")] {
            assert_eq!(added(&[TLS, own]), Properties::default());
        }
        assert_eq!(client_settings(&[TLS].into_iter().collect(), |_| None), Properties::default());
    }

    #[test]
    fn a_token_endpoint_without_a_trust_store_gets_the_jvms() {
        let url = ("sasl.oauthbearer.token.endpoint.url", "https://issuer.example");
        let settings = added(&[url, (JAAS, "M required clientId=a;")]);
        let entry = JaasEntry::parse(settings.get(JAAS).unwrap()).unwrap();
        assert_eq!((entry.option("clientId"), entry.option(LOCATION)), (Some("a"), Some("/ca")));
        let own = (JAAS, "M required ssl.truststore.location=\"/b\";");
        assert_eq!(added(&[url, own]), Properties::default());
    }

    #[test]
    fn the_jvms_key_store_is_reported_as_ignored() {
        let warning = |more| client_warning(&[TLS, more].into_iter().collect(), lookup);
        assert!(warning(TLS).unwrap().contains("keyStore in KAFKA_OPTS is ignored"));
        assert_eq!(warning(("ssl.keystore.location", "/k")), None);
    }
}

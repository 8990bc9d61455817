//! The `ssl.*` settings of client listeners.

use crate::{
    config::{
        BrokerLayers, Layer, Listener, ListenerSet, Scope, SecurityProtocol,
        definition::definitions,
        keys::{definition, listener_of},
    },
    security::Properties,
    tls::FileValues,
};

definitions! {
    /// The keys that a TLS listener reads.
    DEFINITIONS:
    "ssl.allow.dn.changes": Boolean = Some("false"), Any, Low, ReadOnly,
        "Allow a keystore update to change the distinguished name";
    "ssl.allow.san.changes": Boolean = Some("false"), Any, Low, ReadOnly,
        "Allow a keystore update to change the subject alternative names";
    "ssl.cipher.suites": List = Some(""), List { may_be_empty: true }, Medium, PerBroker,
        "Enabled cipher suites; empty uses the library's defaults";
    "ssl.client.auth" as CLIENT_AUTH: String =
        Some("none"), OneOf(&["required", "requested", "none"]), Medium, PerBroker,
        "Whether a client certificate is required, requested or not used";
    "ssl.enabled.protocols": List = Some("TLSv1.2,TLSv1.3"),
        List { may_be_empty: true }, Medium, PerBroker,
        "Enabled TLS versions";
    "ssl.key.password": Password = None, Any, Medium, PerBroker,
        "Password of the private key";
    "ssl.keystore.certificate.chain": Password = None, Any, Medium, PerBroker,
        "Certificate chain in PEM form";
    "ssl.keystore.key": Password = None, Any, Medium, PerBroker,
        "Private key in PEM form";
    "ssl.keystore.location": String = None, Any, Medium, PerBroker,
        "File with the private key and its certificates";
    "ssl.keystore.password": Password = None, Any, Medium, PerBroker,
        "Password of the key store";
    "ssl.principal.mapping.rules" as MAPPING_RULES: String = Some("DEFAULT"), Any, Low, ReadOnly,
        "Rules that turn distinguished names into short names";
    "ssl.truststore.certificates": Password = None, Any, Medium, PerBroker,
        "Trusted certificates in PEM form";
    "ssl.truststore.location" as TRUST_STORE: String = None, Any, Medium, PerBroker,
        "File with the trusted certificates";
    "ssl.truststore.password": Password = None, Any, Medium, PerBroker,
        "Password of the trust store";
}

/// Whether a broker key, with or without a listener prefix, is a TLS setting.
#[must_use]
pub fn is_tls_key(name: &str) -> bool {
    definition(Scope::Broker, name).is_some_and(|key| key.name.starts_with("ssl."))
}

impl Listener {
    /// Whether a broker key is one of this listener's TLS settings.
    #[must_use]
    pub fn uses_tls_key(&self, name: &str) -> bool {
        let applies = match listener_of(name) {
            Some(listener) => listener.eq_ignore_ascii_case(&self.name),
            // Existing SASL clients have no certificate, so a SASL listener must opt in (KIP-684).
            None => name != CLIENT_AUTH || self.protocol == SecurityProtocol::Ssl,
        };
        applies && self.protocol.has_tls() && is_tls_key(name)
    }
}

impl BrokerLayers<'_> {
    /// The `ssl.*` settings of a listener, or `None` if it does not use TLS.
    #[must_use]
    pub fn listener_tls_properties(&self, listener: &Listener) -> Option<Properties> {
        let mut names = [self.broker, self.cluster_default, self.file]
            .into_iter()
            .flat_map(|layer| layer.names());
        let has_client_auth =
            names.any(|name| name.ends_with(CLIENT_AUTH) && listener.uses_tls_key(name));
        let all = self.listener_properties(&listener.name, None);
        let own = all.iter().filter(|(key, _)| match *key {
            CLIENT_AUTH => has_client_auth,
            _ => key.starts_with("ssl."),
        });
        listener.protocol.has_tls().then(|| own.collect())
    }

    /// Those of a node's `files` that give a listener its settings, without the listener's prefix.
    #[must_use]
    pub fn listener_tls_files(&self, listener: &str, files: &FileValues) -> FileValues {
        let prefix = format!("listener.name.{listener}.");
        let layers = [self.broker, self.cluster_default, self.file];
        let is_set = |name: &str, layers: &[&dyn Layer]| {
            layers.iter().any(|layer| layer.names().any(|own| own.eq_ignore_ascii_case(name)))
        };
        files.select(|name| match name.split_at_checked(prefix.len()) {
            // A dynamic setting replaces the file's.
            _ if is_set(name, &layers[..2]) => None,
            Some((start, key)) if start.eq_ignore_ascii_case(&prefix) => Some(key),
            _ if is_set(&format!("{prefix}{name}"), &layers[..]) => None,
            _ => name.starts_with("ssl.").then_some(name),
        })
    }
}

/// Why a TLS setting has no effect, if no client listener uses it.
pub(in crate::config) fn unused(layers: BrokerLayers<'_>, name: &str) -> Option<&'static str> {
    if !is_tls_key(name) {
        return None;
    }
    let set = ListenerSet::resolve(layers).ok()?;
    let is_used = set.listeners.iter().any(|listener| listener.uses_tls_key(name));
    (!is_used).then_some(match name {
        CLIENT_AUTH => {
            "this node has no SSL listener, and a SASL_SSL listener needs the key with its prefix"
        }
        _ => "it applies to no listener that uses TLS",
    })
}

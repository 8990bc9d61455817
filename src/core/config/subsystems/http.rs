//! The settings of a node's HTTP listeners. They come from the node's file only, because the
//! listeners are bound before the metadata is read.

use crate::{
    config::{
        Layer, Listener, NodeConfig, SecurityProtocol, definition::definitions, keys::listener_of,
    },
    security::Properties,
};

/// The operator endpoint's name in `listener.name.NAME.` prefixes, metrics and audit events.
pub const HTTP_LISTENER: &str = "OTTLA_HTTP";

definitions! {
    DEFINITIONS:
    "ottla.http.metrics.anonymous" as ANONYMOUS_METRICS: Boolean =
        Some("false"), Any, Medium, ReadOnly,
        "Serve /metrics without credentials or ACLs on a secured node";
    "ottla.http.listener" as OPERATOR_ADDRESS: String = Some("127.0.0.1:9644"), Any, High, ReadOnly,
        "Listen address for health, readiness and metrics, as HOST:PORT; empty disables it";
    "ottla.http.tls.enable" as OPERATOR_TLS: Boolean = Some("false"), Any, High, ReadOnly,
        "Serve HTTPS on ottla.http.listener, with the file's ssl.* keys; the prefix \
         listener.name.ottla_http. overrides them";
    "ottla.registry.enabled" as REGISTRY_ENABLED: Boolean = Some("false"), Any, High, ReadOnly,
        "Run the Schema Registry and the HTTP API for records on this node";
    "ottla.registry.listener" as REGISTRY_ADDRESS: String =
        Some("127.0.0.1:8081"), Any, High, ReadOnly,
        "Listen address of the Schema Registry, as HOST:PORT";
    "ottla.registry.protobuf.count.map.entries" as COUNT_MAP_ENTRIES: Boolean =
        Some("false"), Any, Low, ReadOnly,
        "Count each map field as a nested message in Protobuf message indexes, as Ottla 0.2.0 \
         did; set it alike on all nodes";
    "ottla.registry.tls.enable" as REGISTRY_TLS: Boolean = Some("false"), Any, High, ReadOnly,
        "Serve HTTPS on ottla.registry.listener, with the file's ssl.* keys; the prefix \
         listener.name.ottla_registry. overrides them";
}

/// The name and the keys of an HTTP listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HttpListener {
    /// Its name in `listener.name.NAME.` prefixes, metrics and audit events.
    pub name: &'static str,
    pub address_key: &'static str,
    pub tls_key: &'static str,
}

impl HttpListener {
    pub const OPERATOR: Self =
        Self { name: HTTP_LISTENER, address_key: OPERATOR_ADDRESS, tls_key: OPERATOR_TLS };
    pub const REGISTRY: Self =
        Self { name: "OTTLA_REGISTRY", address_key: REGISTRY_ADDRESS, tls_key: REGISTRY_TLS };

    /// It takes its TLS settings as a `SASL_SSL` listener does. Only a prefixed `ssl.client.auth`
    /// applies, so the setting of an SSL listener does not break health checks.
    fn as_listener(self) -> Listener {
        let (name, protocol) = (self.name.to_owned(), SecurityProtocol::SaslSsl);
        Listener { name, host: String::new(), port: 0, protocol }
    }

    fn is_client_auth(self, key: &str) -> bool {
        listener_of(key).is_some_and(|listener| listener.eq_ignore_ascii_case(self.name))
            && key.ends_with(".ssl.client.auth")
    }
}

/// The file requests client certificates for a listener without TLS.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key} needs {tls_key}=true; set that key, or remove this one")]
pub struct HttpTlsDisabled {
    key: String,
    tls_key: &'static str,
}

impl NodeConfig {
    /// The listener's `ssl.*` settings, if it uses TLS.
    ///
    /// # Errors
    /// If it does not, but is configured to verify client certificates.
    pub fn http_tls_properties(
        &self,
        listener: HttpListener,
    ) -> Result<Option<Properties>, HttpTlsDisabled> {
        let tls_key = listener.tls_key;
        if is_enabled(&self.settings, tls_key) {
            return Ok(self.layers(&(), &()).listener_tls_properties(&listener.as_listener()));
        }
        let client_auth = self.settings.iter().find(|(name, text)| {
            listener.is_client_auth(name) && !text.trim().eq_ignore_ascii_case("none")
        });
        client_auth.map_or(Ok(None), |(key, _)| Err(HttpTlsDisabled { key: key.clone(), tls_key }))
    }

    /// The listener's own `ssl.client.auth`, if the file states it.
    #[must_use]
    pub fn http_client_auth(&self, listener: HttpListener) -> Option<&str> {
        let found = self.settings.iter().find(|(name, _)| listener.is_client_auth(name));
        found.map(|(_, text)| text.trim())
    }

    /// Whether `/metrics` needs no credentials on a secured node.
    #[must_use]
    pub fn http_allows_anonymous_metrics(&self) -> bool {
        is_enabled(&self.settings, ANONYMOUS_METRICS)
    }
}

/// Whether an HTTP listener uses the TLS key `name` of the file.
pub(in crate::config) fn uses_tls_key(file: &dyn Layer, name: &str) -> bool {
    [HttpListener::OPERATOR, HttpListener::REGISTRY].into_iter().any(|listener| {
        // Also without TLS, `none` decides which logins suffice.
        listener.is_client_auth(name)
            || is_enabled(file, listener.tls_key) && listener.as_listener().uses_tls_key(name)
    })
}

pub(in crate::config) fn is_enabled(file: &dyn Layer, key: &str) -> bool {
    file.value(key).is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}

//! The security settings of the operator HTTP endpoint. They come from the node's file only, because
//! the endpoint starts before the metadata is read.

use super::{Layer, Listener, NodeConfig, SecurityProtocol, keys::listener_of};
use crate::security::Properties;

/// The endpoint's name in `listener.name.NAME.` prefixes, metrics and audit events.
pub const HTTP_LISTENER: &str = "OTTLA_HTTP";

pub(super) const TLS_ENABLE: &str = "ottla.http.tls.enable";
pub(super) const ANONYMOUS_METRICS: &str = "ottla.http.metrics.anonymous";

/// The file requests client certificates for an endpoint without TLS.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0} needs {TLS_ENABLE}=true; set that key, or remove this one")]
pub struct HttpTlsDisabled(String);

impl NodeConfig {
    /// The endpoint's `ssl.*` settings, if it uses TLS.
    ///
    /// # Errors
    /// If it does not, but is configured to verify client certificates.
    #[doc(hidden)]
    pub fn http_tls_properties(&self) -> Result<Option<Properties>, HttpTlsDisabled> {
        if is_enabled(&self.settings, TLS_ENABLE) {
            return Ok(self.layers(&(), &()).listener_tls_properties(&as_listener()));
        }
        let client_auth = self.settings.iter().find(|(name, text)| {
            has_own_prefix(name)
                && name.ends_with(".ssl.client.auth")
                && !text.trim().eq_ignore_ascii_case("none")
        });
        client_auth.map_or(Ok(None), |(name, _)| Err(HttpTlsDisabled(name.clone())))
    }

    /// Whether `/metrics` needs no credentials on a secured node.
    #[doc(hidden)]
    #[must_use]
    pub fn http_allows_anonymous_metrics(&self) -> bool {
        is_enabled(&self.settings, ANONYMOUS_METRICS)
    }
}

/// Whether the endpoint's TLS uses the key `name` of the file.
pub(super) fn uses_tls_key(file: &dyn Layer, name: &str) -> bool {
    is_enabled(file, TLS_ENABLE) && as_listener().uses_tls_key(name)
}

/// The endpoint takes its TLS settings as a `SASL_SSL` listener does. Only a prefixed
/// `ssl.client.auth` applies, so the setting of an SSL listener does not break health checks.
fn as_listener() -> Listener {
    let (name, protocol) = (HTTP_LISTENER.to_owned(), SecurityProtocol::SaslSsl);
    Listener { name, host: String::new(), port: 0, protocol }
}

fn has_own_prefix(name: &str) -> bool {
    listener_of(name).is_some_and(|listener| listener.eq_ignore_ascii_case(HTTP_LISTENER))
}

fn is_enabled(file: &dyn Layer, key: &str) -> bool {
    file.value(key).is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}

//! Collects, for `ottla config check`, the warnings that a starting node logs about its key stores,
//! trust stores and principal rules.

use ottla_core::{
    config::{BrokerLayers, HttpListener, NodeConfig},
    kerberos::ShortNames,
    security::{Mechanism, Properties, jaas::JaasEntry},
    tls::server_warnings,
};

pub(super) fn collect(config: &NodeConfig) -> Vec<String> {
    let layers = config.layers(&(), &());
    let mut warnings = Vec::new();
    for listener in &config.listeners {
        let properties = layers.listener_properties(&listener.name, None);
        let mut own =
            ShortNames::warnings(&properties.list("sasl.kerberos.principal.to.local.rules"));
        own.extend(layers.listener_tls_properties(listener).iter().flat_map(server_warnings));
        own.extend(jwks_stores(layers, &listener.name).iter().flat_map(server_warnings));
        warnings.extend(own.iter().map(|warning| format!("listener {}: {warning}", listener.name)));
    }
    for listener in [HttpListener::OPERATOR, HttpListener::REGISTRY] {
        if let Ok(Some(properties)) = config.http_tls_properties(listener) {
            let own = server_warnings(&properties);
            warnings.extend(own.iter().map(|warning| format!("{}: {warning}", listener.tls_key)));
        }
    }
    warnings
}

/// The stores for the JWKS endpoint, as the settings of a server that uses both.
fn jwks_stores(layers: BrokerLayers<'_>, listener: &str) -> Option<Properties> {
    let properties = layers.listener_properties(listener, Some(Mechanism::OAuthBearer));
    let jaas = JaasEntry::parse(properties.get("sasl.jaas.config")?).ok()?;
    let mut stores: Properties = jaas.options().collect();
    stores.insert("ssl.client.auth", "required");
    Some(stores)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_warning_names_its_listener_and_key() {
        let store =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../core/tls/stores/fixtures/shared.jks");
        let jaas = format!("Module required ssl.truststore.location=\"{store}\";");
        let settings = [
            ("node.id", "1"),
            ("log.dirs", "/data"),
            ("ottla.seeds", "localhost:9192"),
            ("listeners", "SSL://localhost:9093,SASL_SSL://localhost:9094"),
            ("ssl.keystore.location", store),
            ("ssl.keystore.password", "changeit"),
            ("ssl.truststore.location", store),
            ("ssl.client.auth", "required"),
            ("listener.name.ssl.ssl.principal.mapping.rules", "RULE:^CN=(.*)+$/$1/"),
            (
                "listener.name.sasl_ssl.sasl.kerberos.principal.to.local.rules",
                "RULE:[1:$1]s/(.*)+/$1/",
            ),
            ("listener.name.sasl_ssl.oauthbearer.sasl.jaas.config", &jaas),
        ];
        let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let warnings = collect(&NodeConfig::from_settings(settings.into()).unwrap());
        let start = |warning: &String| warning.split(' ').take(3).collect::<Vec<_>>().join(" ");
        assert_eq!(
            warnings.iter().map(start).collect::<Vec<_>>(),
            [
                "listener SSL: ssl.truststore.location",
                "listener SSL: ssl.principal.mapping.rules:",
                "listener SASL_SSL: sasl.kerberos.principal.to.local.rules:",
                "listener SASL_SSL: ssl.truststore.location",
            ]
        );
    }
}

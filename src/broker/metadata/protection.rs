//! How well a broker's client listeners keep strangers out. The weakest listener decides.

use std::collections::BTreeMap;

use ottla_core::config::{BrokerLayers, ListenerSet, SecurityProtocol};

use super::{Broker, CLUSTER_LISTENER, ConfigResource, MetadataImage, features::METADATA_VERSION};

/// The feature of a broker whose file requires a client certificate on all `SSL` listeners, which
/// their endpoints do not show.
pub(super) const REQUIRES_CERTIFICATES: &str = "ottla.requires.certificates";
/// Releases that lack this metadata level do not register that feature.
const FEATURE_LEVEL: i32 = 7;
const CLIENT_AUTH: &str = "ssl.client.auth";

/// What a client needs to connect, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Protection {
    /// A `PLAINTEXT` listener.
    #[error("nothing")]
    None,
    /// An `SSL` listener that admits clients without a certificate.
    #[error("TLS")]
    Tls,
    /// SASL, or a client certificate.
    #[error("a login or a client certificate")]
    Login,
}

impl Protection {
    /// That of the listeners which these settings open.
    pub fn configured(layers: BrokerLayers<'_>) -> Self {
        let set = ListenerSet::resolve(layers).unwrap_or_default();
        let protocols = set.listeners.iter().map(|listener| listener.protocol.wire().into());
        Self::weakest(protocols, requires_certificates(layers)).unwrap_or(Self::None)
    }

    /// That of a registration alone. `None` if it has no client listener.
    pub(super) fn registered(broker: &Broker) -> Option<Self> {
        let protocols = client_listeners(broker).map(|(_, protocol)| protocol);
        Self::weakest(protocols, broker.has_feature(REQUIRES_CERTIFICATES))
    }

    /// Like [`Self::registered`], with the dynamic configs that override the broker's file.
    pub(super) fn current(broker: &Broker, image: &MetadataImage) -> Option<Self> {
        let ssl = i32::from(SecurityProtocol::Ssl.wire());
        let is_earlier_release = broker.features.iter().any(|feature| {
            feature.name == METADATA_VERSION && feature.max_supported_version < FEATURE_LEVEL
        });
        // With only `SSL` listeners, a topic's creator had a name only if it had a certificate.
        let has_seen_certificates = is_earlier_release
            && client_listeners(broker).all(|(_, protocol)| protocol == ssl)
            && image.has_named_owner();
        let is_required = broker.has_feature(REQUIRES_CERTIFICATES) || has_seen_certificates;
        let value = if is_required { "required" } else { "none" };
        let file = BTreeMap::from([(CLIENT_AUTH.to_owned(), value.to_owned())]);
        let [own, common] = [ConfigResource::broker(broker.id), ConfigResource::all_brokers()]
            .map(|resource| image.config_map(&resource));
        let layers = BrokerLayers { broker: &own, cluster_default: &common, file: &file };
        let requires_certificates = client_listeners(broker)
            .all(|(name, protocol)| protocol != ssl || requires_certificate(layers, name));
        Self::weakest(client_listeners(broker).map(|(_, protocol)| protocol), requires_certificates)
    }

    /// `protocols` are Kafka's numbers.
    fn weakest(protocols: impl Iterator<Item = i32>, requires_certificates: bool) -> Option<Self> {
        let of_protocol = |number: i32| {
            if number == i32::from(SecurityProtocol::Plaintext.wire()) {
                Self::None
            } else if number == i32::from(SecurityProtocol::Ssl.wire()) && !requires_certificates {
                Self::Tls
            } else {
                Self::Login
            }
        };
        protocols.map(of_protocol).min()
    }
}

/// Whether there are `SSL` listeners, and each requires a client certificate.
pub(super) fn requires_certificates(layers: BrokerLayers<'_>) -> bool {
    let mut listeners = ListenerSet::resolve(layers).unwrap_or_default().listeners;
    listeners.retain(|listener| listener.protocol == SecurityProtocol::Ssl);
    !listeners.is_empty() && listeners.iter().all(|it| requires_certificate(layers, &it.name))
}

fn requires_certificate(layers: BrokerLayers<'_>, listener: &str) -> bool {
    let properties = layers.listener_properties(listener, None);
    properties.get(CLIENT_AUTH).is_some_and(|own| own.eq_ignore_ascii_case("required"))
}

/// The name and the protocol's number of each.
fn client_listeners(broker: &Broker) -> impl Iterator<Item = (&str, i32)> {
    let listeners = broker.endpoints.iter().filter(|one| one.name != CLUSTER_LISTENER);
    listeners.map(|endpoint| (&*endpoint.name, endpoint.security_protocol))
}

#[cfg(test)]
mod tests {
    use ottla_core::config::NodeConfig;

    use super::*;

    #[test]
    fn the_weakest_listener_decides() {
        let mutual = "ssl.client.auth = 'required'";
        for (listeners, line, expected) in [
            ("PLAINTEXT://h:1,SASL_SSL://h:2", "", Protection::None),
            ("PLAINTEXT://h:1,SSL://h:2", mutual, Protection::None),
            ("SSL://h:1,SASL_SSL://h:2", "", Protection::Tls),
            ("SSL://h:1", "ssl.client.auth = 'requested'", Protection::Tls),
            ("SSL://h:1,SASL_PLAINTEXT://h:2", mutual, Protection::Login),
            ("SASL_PLAINTEXT://h:1", "", Protection::Login),
        ] {
            let file = format!(
                "node.id = 1\nlisteners = '{listeners}'\nsasl.enabled.mechanisms = 'PLAIN'\n{line}"
            );
            let config = NodeConfig::from_toml(&file).unwrap();
            assert_eq!(Protection::configured(config.layers(&(), &())), expected, "{file}");
        }
    }
}

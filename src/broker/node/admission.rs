//! Stops a starting node if a missing setting would change who can reach the cluster.
//!
//! The metadata shows what the cluster and this node required so far, also after a restore. Any stated
//! value passes, so an operator can always decide otherwise.
//!
//! The node checks itself, because the rules then hold under a controller of any release, and need
//! no feature level. A running node is never stopped, so that a rolling restart can secure a cluster.

use std::collections::BTreeMap;

use ottla_cluster::is_loopback;
use ottla_core::{
    base::NodeId,
    config::{HttpListener, NO_AUTHORIZER, NodeConfig, SecurityProtocol, Source},
};
use ottla_metadata::{
    CLUSTER_LISTENER, ConfigResource, MetadataImage, features::METADATA_VERSION,
    protection::Protection, security::Evidence,
};

/// Releases that lack this level accept an HTTP login without the client listeners' certificate.
const LOGIN_FACTORS_LEVEL: i32 = 7;

/// A setting that the node needs before it may serve.
#[derive(Debug, thiserror::Error)]
pub enum MissingSetting {
    /// The node would be a way around the cluster's ACLs or logins.
    #[error(
        "authorizer.class.name is not set, but {0}, so this node could open a secured cluster to \
         any client. Give it the cluster's security settings. To run it without ACLs, set \
         authorizer.class.name to {NO_AUTHORIZER}"
    )]
    Authorizer(Evidence),
    /// The default would apply to every broker, and lock out the clients without ACLs.
    #[error(
        "allow.everyone.if.no.acl.found is not set, but node {0} has true, and the default would \
         deny access to resources without ACLs on every node. Set the key to true, or to false if \
         that is intended"
    )]
    AllowIfNoAcl(NodeId),
    /// The default listener would lock the node's clients out.
    #[error(
        "listeners is not set, so only this machine could connect, but this node last served clients \
         as {0}. Set listeners: PLAINTEXT://:9092 admits every machine without a login, and \
         PLAINTEXT://127.0.0.1:9092 only this one"
    )]
    Listeners(String),
    /// The upgrade would lock out the clients of an HTTP listener.
    #[error(
        "listener.name.{0}.ssl.client.auth is not set, so that HTTP listener would reject every \
         login: a login now needs a client certificate, as on the Kafka listeners. Set the key to \
         requested, with TLS, or to none to accept a login alone"
    )]
    HttpClientAuth(String),
}

pub(super) fn check(config: &NodeConfig, image: &MetadataImage) -> Result<(), MissingSetting> {
    check_authorizer(config, image)?;
    check_allow_if_no_acl(config, image)?;
    check_listeners(config, image)?;
    check_http_logins(config, image)
}

/// The node's own earlier registration counts too, because its file may have lost the key.
pub(super) fn check_authorizer(
    config: &NodeConfig,
    image: &MetadataImage,
) -> Result<(), MissingSetting> {
    if !config.omits_authorizer() {
        return Ok(());
    }
    let [own, common] = overrides(config, image);
    let protection = Protection::configured(config.layers(&own, &common));
    let evidence = image.security_evidence(config.node_id, protection);
    evidence.map_or(Ok(()), |evidence| Err(MissingSetting::Authorizer(evidence)))
}

fn check_allow_if_no_acl(config: &NodeConfig, image: &MetadataImage) -> Result<(), MissingSetting> {
    let denies_by_default = config.allows_if_no_acl().is_none()
        && config.authorizer().is_some()
        && !config.is_controller_only();
    match image.lenient_broker(config.node_id) {
        Some(node) if denies_by_default => Err(MissingSetting::AllowIfNoAcl(node)),
        _ => Ok(()),
    }
}

fn check_listeners(config: &NodeConfig, image: &MetadataImage) -> Result<(), MissingSetting> {
    let own = image.config_map(&ConfigResource::broker(config.node_id));
    let is_default = config.layers(&own, &()).find("listeners").source == Source::Default;
    let mut previous = image.broker(config.node_id).into_iter().flat_map(|own| &own.endpoints);
    match previous.find(|one| one.name != CLUSTER_LISTENER && !is_loopback(&one.host)) {
        Some(one) if is_default => Err(MissingSetting::Listeners(one.host.clone())),
        _ => Ok(()),
    }
}

fn check_http_logins(config: &NodeConfig, image: &MetadataImage) -> Result<(), MissingSetting> {
    let mut previous = image.broker(config.node_id).into_iter().flat_map(|own| &own.features);
    let is_upgrade = previous
        .any(|one| one.name == METADATA_VERSION && one.max_supported_version < LOGIN_FACTORS_LEVEL)
        || image.has_lost_brokers() && image.metadata_version() < LOGIN_FACTORS_LEVEL;
    let [own, common] = overrides(config, image);
    let factors = config.layers(&own, &common).login_factors();
    let has_passwords = image.scram_users().next().is_some()
        || config.listeners.iter().any(|one| one.protocol == SecurityProtocol::SaslSsl);
    let locks_out =
        factors.token_needs_certificate || factors.password_needs_certificate && has_passwords;
    let operator = config.http_listener.as_ref().map(|_| HttpListener::OPERATOR);
    let registry = config.registry_listener().map(|_| HttpListener::REGISTRY);
    let mut served = operator.into_iter().chain(registry);
    match served.find(|listener| config.http_client_auth(*listener).is_none()) {
        Some(listener) if is_upgrade && locks_out => {
            Err(MissingSetting::HttpClientAuth(listener.name.to_lowercase()))
        }
        _ => Ok(()),
    }
}

/// The dynamic configs of this node, and those of all brokers.
fn overrides(config: &NodeConfig, image: &MetadataImage) -> [BTreeMap<String, String>; 2] {
    [ConfigResource::broker(config.node_id), ConfigResource::all_brokers()]
        .map(|resource| image.config_map(&resource))
}

#[cfg(test)]
mod tests {
    use ottla_metadata::{
        Batch,
        records::{BootstrapSuperuserRecord, BrokerEndpoint, RegisterBrokerRecord},
    };

    use super::*;

    fn config(lines: &str) -> NodeConfig {
        NodeConfig::from_toml(&format!("node.id = 1\n{lines}")).unwrap()
    }

    /// An image in which node 1 has advertised `host` to its clients.
    fn registered_at(host: &str) -> MetadataImage {
        let endpoint = |name: &str, host: &str| BrokerEndpoint {
            name: name.to_owned(),
            host: host.to_owned(),
            port: 9092,
            security_protocol: 0,
        };
        let end_points = vec![endpoint(CLUSTER_LISTENER, "node1"), endpoint("PLAINTEXT", host)];
        let record = RegisterBrokerRecord { broker_id: 1, end_points, ..Default::default() };
        MetadataImage::default().apply(1, &Batch::new(vec![record.into()])).0
    }

    #[test]
    fn a_restore_of_the_last_releases_backup_is_an_upgrade() {
        let user = BootstrapSuperuserRecord { name: "admin".to_owned() };
        let restored = MetadataImage::default().apply(1, &Batch::new(vec![user.into()])).0;
        let lines = "listeners = 'SASL_SSL://h:1'\nauthorizer.class.name = 'none'\n\
                     listener.name.sasl_ssl.ssl.client.auth = 'required'";
        let error = check(&config(lines), &restored).unwrap_err();
        assert!(matches!(error, MissingSetting::HttpClientAuth(_)), "{error}");
    }

    #[test]
    fn a_node_that_served_other_machines_needs_its_listeners_stated() {
        let error = check(&config(""), &registered_at("node1")).unwrap_err();
        assert!(matches!(error, MissingSetting::Listeners(host) if host == "node1"));
        for lines in [
            "listeners = 'PLAINTEXT://127.0.0.1:9092'",
            "advertised.listeners = 'PLAINTEXT://node1:9092'",
        ] {
            check(&config(lines), &registered_at("node1")).unwrap();
        }
        check(&config(""), &registered_at("127.0.0.1")).unwrap();
        check(&config(""), &MetadataImage::default()).unwrap();
    }
}

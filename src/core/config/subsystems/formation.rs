//! The settings with which nodes form a cluster automatically: its secret, voters and topics.

use std::collections::BTreeSet;

use crate::{
    base::NodeId,
    config::{ClusterSecrets, NodeConfig, Value, Violation, definition::definitions},
};

definitions! {
    DEFINITIONS:
    "ottla.cluster.secret" as SECRET: Password = None, ClusterSecret, High, ReadOnly,
        "Shared secret from which nodes issue their own certificates, in place of \
         ottla.cluster.tls.*; list the old and the new one during a rotation";
    "ottla.create.topics" as TOPICS: String = None, Any, Medium, ReadOnly,
        "Topics that the node creates at startup unless they exist, as \
         NAME:PARTITIONS:REPLICAS:KEY=VALUE,…; only the name is required";
    "ottla.bootstrap.voters" as VOTERS: List = Some(""), NodeIds, High, ReadOnly,
        "Node ids of the initial voters; the cluster bootstraps automatically once all of them \
         report that they are unused";
    "ottla.migration.absent.nodes" as ABSENT_NODES: List = Some(""), NodeIds, Low, ReadOnly,
        "Ids of the stopped nodes for which the migration of data below ottla.metadata.version 6 \
         does not wait; set it on one node";
}

/// Parses an element of a list of node IDs.
pub(in crate::config) fn node_id(text: &str) -> Option<NodeId> {
    u32::try_from(text.parse::<i32>().ok()?).ok().map(NodeId)
}

impl NodeConfig {
    /// `ottla.cluster.secret`.
    #[must_use]
    pub fn cluster_secrets(&self) -> Option<ClusterSecrets> {
        // The key's validator has rejected a value that does not parse.
        self.settings.get(SECRET)?.parse().ok()
    }

    /// `ottla.bootstrap.voters`; empty if the cluster is bootstrapped by a command.
    #[must_use]
    pub fn bootstrap_voters(&self) -> BTreeSet<NodeId> {
        self.node_ids(VOTERS)
    }

    /// `ottla.migration.absent.nodes`.
    #[must_use]
    pub fn migration_absent_nodes(&self) -> BTreeSet<NodeId> {
        self.node_ids(ABSENT_NODES)
    }

    fn node_ids(&self, key: &str) -> BTreeSet<NodeId> {
        let value = self.layers(&(), &()).find(key).value;
        value.iter().flat_map(Value::as_list).filter_map(|text| node_id(text)).collect()
    }
}

/// Rejects combinations with which the node could never form its cluster.
pub(in crate::config) fn check(config: &NodeConfig) -> Result<(), Violation> {
    let (has_secret, has_files) =
        (config.settings.contains_key(SECRET), config.cluster_tls.is_some());
    if has_secret && has_files {
        return Err(Violation::SecretAndCertificate);
    }
    if config.is_controller_only() && !has_secret && !has_files {
        return Err(Violation::ControllerWithoutCredentials);
    }
    let needs_peers = config.bootstrap_voters().iter().any(|voter| *voter != config.node_id);
    if needs_peers && !has_secret && !has_files {
        return Err(Violation::VotersWithoutCredentials);
    }
    if needs_peers && config.seeds.is_empty() {
        return Err(Violation::VotersWithoutSeeds);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{LoadError, check_startup};

    const GOOD: &str = "ottla1.AAAAAAAAAAAAAAAAAAAAAQ.BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc";

    fn load(settings: &[(&str, &str)]) -> Result<NodeConfig, LoadError> {
        let settings = [("node.id", "1")].into_iter().chain(settings.iter().copied());
        let settings = settings.map(|(name, text)| (name.to_owned(), text.to_owned()));
        NodeConfig::from_settings(settings.collect())
    }

    #[test]
    fn invalid_values_are_rejected_without_showing_the_secret() {
        let error = load(&[(SECRET, &GOOD[..60])]).unwrap_err().to_string();
        assert!(error.contains("ottla cert secret") && !error.contains("Bwc"), "{error}");
        for voters in ["1,two", "-1", "1,,2", "1,1", "1@host:9192", "2147483648"] {
            assert!(load(&[(VOTERS, voters)]).is_err(), "{voters}");
        }
    }

    #[test]
    fn voters_need_credentials_and_seeds_unless_the_node_is_alone() {
        let violations = |settings: &[(&str, &str)]| check_startup(&load(settings).unwrap());
        let (secret, voters, seeds) = ((SECRET, GOOD), (VOTERS, "3, 1,2"), ("ottla.seeds", "a:1"));
        assert_eq!(violations(&[(VOTERS, "1")]), []);
        assert_eq!(violations(&[secret, voters, seeds]), []);
        assert_eq!(violations(&[voters, seeds]), [Violation::VotersWithoutCredentials]);
        assert_eq!(violations(&[secret, voters]), [Violation::VotersWithoutSeeds]);
        let both = [
            secret,
            ("ottla.cluster.tls.ca", "a"),
            ("ottla.cluster.tls.cert", "b"),
            ("ottla.cluster.tls.key", "c"),
        ];
        assert_eq!(violations(&both), [Violation::SecretAndCertificate]);
        assert_eq!(load(&[voters]).unwrap().bootstrap_voters(), [1, 2, 3].map(NodeId).into());
    }
}

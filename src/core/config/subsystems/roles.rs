//! The roles that follow from `process.roles` and the listeners of a node's file.

use crate::config::{BrokerLayers, Layer, ListenerSet, NodeConfig, definition::definitions};

definitions! {
    DEFINITIONS:
    "process.roles" as ROLES: List = Some("broker,controller"),
        ListOf { allowed: &["broker", "controller"], may_be_empty: false }, High, ReadOnly,
        "Roles of this process: broker, controller or both",
        differs "optional; a controller with a client listener is also a broker, and a broker can \
                 be made a voter";
}

/// What a node does in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessRoles {
    /// It hosts replicas, serves clients and may vote.
    Combined,
    /// It hosts replicas and serves clients, and leaves voting to any controller-only nodes.
    BrokerOnly,
    /// It may vote, but hosts no replicas and is hidden from clients.
    ControllerOnly,
}

impl ProcessRoles {
    /// The roles as a value of `process.roles`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Combined => "broker,controller",
            Self::BrokerOnly => "broker",
            Self::ControllerOnly => "controller",
        }
    }

    pub(in crate::config) fn of_file(file: &dyn Layer) -> Self {
        let Some(roles) = file.value(ROLES) else { return Self::Combined };
        let has = |role: &str| roles.split(',').any(|one| one.trim() == role);
        let has_no_client_listener = || {
            let layers = BrokerLayers { file, ..BrokerLayers::DEFAULTS };
            ListenerSet::parse(layers).is_ok_and(|set| set.listeners.is_empty())
        };
        match (has("broker"), has("controller")) {
            (true, false) => Self::BrokerOnly,
            // Differs from Kafka, which rejects a controller with a client listener. Earlier
            // releases run such a node as a broker, so it may have replicas.
            (false, true) if has_no_client_listener() => Self::ControllerOnly,
            _ => Self::Combined,
        }
    }
}

impl NodeConfig {
    /// The roles in effect.
    #[must_use]
    pub fn roles(&self) -> ProcessRoles {
        ProcessRoles::of_file(&self.settings)
    }

    /// Whether `process.roles` is `controller`, and the node has no client listener.
    #[must_use]
    pub fn is_controller_only(&self) -> bool {
        self.roles() == ProcessRoles::ControllerOnly
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::{Violation, audit_broker, check_startup};

    const CONTROLLER: &str = "process.roles = 'controller'\nlisteners = 'CONTROLLER://:9192'";

    fn node(lines: &str) -> NodeConfig {
        NodeConfig::from_toml(&format!("node.id = 1\n{lines}")).unwrap()
    }

    #[test]
    fn only_a_controller_without_a_client_listener_is_controller_only() {
        for (lines, roles) in [
            ("", ProcessRoles::Combined),
            ("process.roles = 'controller, broker'", ProcessRoles::Combined),
            ("process.roles = 'controller'", ProcessRoles::Combined),
            ("process.roles = 'broker'", ProcessRoles::BrokerOnly),
            (CONTROLLER, ProcessRoles::ControllerOnly),
        ] {
            assert_eq!(node(lines).roles(), roles, "{lines}");
        }
        assert_eq!(check_startup(&node(CONTROLLER)), [Violation::ControllerWithoutCredentials]);
    }

    #[test]
    fn a_controller_reports_the_listeners_and_the_registry_that_it_does_not_open() {
        let config = node(&format!("{CONTROLLER}\nottla.registry.enabled = true"));
        assert_eq!(config.registry_listener(), None);
        let unused: Vec<_> = config.warnings.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(unused, ["ottla.registry.enabled"]);

        let stored = BTreeMap::from([("listeners".to_owned(), "PLAINTEXT://h:1".to_owned())]);
        let layers = config.layers(&stored, &());
        assert!(ListenerSet::resolve(layers).unwrap().listeners.is_empty());
        assert_eq!(audit_broker(layers).len(), 1);
    }
}

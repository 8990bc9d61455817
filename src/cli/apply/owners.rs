//! Decides what belongs to the cluster, a service, a link or a tenant rather than to a file.
//!
//! Each rule returns its reason, which the commands print. `--prune` keeps everything that `export`
//! omits, so an exported file has an empty plan with it too.

use std::collections::BTreeSet;

use ottla_core::{
    config::ListenerSet,
    link::is_followed_config,
    security::{
        Resource,
        acl::{Acl, ResourceType},
        quota::Entity,
        tenant,
    },
    service::ServiceName,
};

use super::model::{Holder, Prefix};
use crate::{
    cluster::doctor::state_topics,
    placement::{balance::DRAIN, replication_factor::MIN_ISR},
};

const OF_TENANT: &str = "it belongs to a tenant";
const OF_LINK: &str = "a cluster link manages it";

#[derive(Debug, Default)]
pub(super) struct Owners {
    services: BTreeSet<String>,
    pub(super) mirrors: BTreeSet<String>,
    pub(super) tenants: BTreeSet<String>,
    /// Whether the links or the tenants could not be listed.
    pub(super) is_incomplete: bool,
}

impl Owners {
    pub(super) fn find_services(&mut self, topics: &BTreeSet<&str>) {
        let used = topics.iter().filter(|name| state_topics::user_of(name, topics).is_some());
        self.services = used.map(|name| (*name).to_owned()).collect();
    }

    /// Why `export` omits a topic, and `apply` neither creates it nor adds partitions to it.
    pub(super) fn manages_topic(&self, name: &str) -> Option<&'static str> {
        if name.starts_with("__") {
            Some("it is internal")
        } else if self.services.contains(name)
            || ServiceName::user_of(Resource::topic(name)).is_some()
            || ["_ottla", "_confluent"].iter().any(|start| name.starts_with(start))
        {
            Some("a service keeps its state in it")
        } else {
            self.mirrors.contains(name).then_some(OF_LINK)
        }
    }

    /// Why `--prune` keeps a topic. A prefix within a tenant's own selects that tenant's topics.
    pub(super) fn keeps_topic(&self, name: &str, prefix: Prefix<'_>) -> Option<&'static str> {
        const STREAMS_ENDINGS: [&str; 4] = [
            "-changelog",
            "-repartition",
            "-subscription-registration-topic",
            "-subscription-response-topic",
        ];
        let is_of_streams = STREAMS_ENDINGS.iter().any(|end| name.ends_with(end))
            || name.contains("-KTABLE-FK-JOIN-SUBSCRIPTION-");
        let is_of_tenant =
            |name: &str| tenant::owner(name).is_some_and(|one| self.tenants.contains(one));
        self.manages_topic(name)
            .or(is_of_streams.then_some("it is named like a Kafka Streams internal topic"))
            .or((is_of_tenant(name) && !prefix.0.is_some_and(is_of_tenant)).then_some(OF_TENANT))
    }

    /// Why `--prune` keeps a config.
    pub(super) fn keeps_config(
        &self,
        holder: &Holder,
        key: &str,
        value: Option<&str>,
    ) -> Option<&'static str> {
        omits_config(key, value).or_else(|| match holder {
            Holder::Cluster if key == MIN_ISR => Some("the cluster cannot remove its value"),
            Holder::Topic(name) if self.mirrors.contains(name) => {
                is_followed_config(key).then_some(OF_LINK)
            }
            Holder::Topic(name) => {
                self.manages_topic(name).map(|_| "the topic's owner relies on it")
            }
            _ => affects_connections(key).then_some("clients may need it to connect"),
        })
    }

    /// Why `--prune` keeps an ACL. The cluster does not report which ACLs a link has copied.
    pub(super) fn keeps_acl(&self, acl: &Acl) -> Option<&'static str> {
        let user = acl.principal.name();
        if self.tenants.contains(user) && *acl.resource_name == *tenant::prefix(user) {
            return Some(OF_TENANT);
        }
        let is_copied = |mirror: &String| {
            acl.resource_type == ResourceType::Group || acl.names(Resource::topic(mirror))
        };
        self.mirrors.iter().any(is_copied).then_some("a cluster link may have copied it")
    }

    /// Why `--prune` keeps the quotas of an entity.
    pub(super) fn keeps_quotas(&self, entity: &Entity) -> Option<&'static str> {
        tenant::name_of(entity).is_some_and(|name| self.tenants.contains(name)).then_some(OF_TENANT)
    }
}

/// Why `export` omits a config.
pub(super) fn omits_config(key: &str, value: Option<&str>) -> Option<&'static str> {
    if key == DRAIN || key.contains(".replication.throttled.") {
        Some("reassignments and drains manage it")
    } else {
        value.is_none().then_some("the cluster hides its value")
    }
}

pub(super) fn affects_connections(key: &str) -> bool {
    ListenerSet::KEYS.contains(&key)
        || ["listener.name.", "ssl.", "sasl."].iter().any(|start| key.starts_with(start))
}

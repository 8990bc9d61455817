//! The principals that topics and the configs of groups are charged to.
//!
//! A topic's owner pays for its partitions, replicas and configs until the topic is deleted. A group
//! has an owner for as long as it has configs.

use imbl::OrdMap;
use ottla_core::{base::NodeId, security::Principal, service::ServiceName};
use ottla_limits::budget::{Owner, Usage};

use super::{
    ConfigResource, ConfigResourceType, MetadataDelta, MetadataImage, Record, Write,
    records::{ConfigRecord, PartitionRecord, encode_record},
    store::OWNER,
    usage::{PARTITION_BYTES, REPLICA_BYTES, TOPIC_BYTES},
};

/// The key of the config that stores an [`OwnerRecord`]. No topic or group can have such a config.
const OWNER_KEY: &str = "#owner";

/// Sets the owner of a topic, or of a group that has configs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerRecord {
    pub resource: ConfigResource,
    pub owner: Owner,
}

impl OwnerRecord {
    pub(super) fn to_config(&self) -> ConfigRecord {
        ConfigRecord {
            resource_type: i32::from(self.resource.kind.wire()),
            resource_name: self.resource.name.to_string(),
            name: OWNER_KEY.to_owned(),
            value: Some(format!("{:016x}", self.owner.0)),
        }
    }

    pub(super) fn is_stored_in(config: &ConfigRecord) -> bool {
        let kinds = [ConfigResourceType::Topic, ConfigResourceType::Group];
        config.name == OWNER_KEY
            && config.value.is_some()
            && kinds.iter().any(|kind| i32::from(kind.wire()) == config.resource_type)
    }

    /// Parses a config for which [`Self::is_stored_in`] holds.
    pub(super) fn from_config(config: &ConfigRecord) -> Option<Self> {
        let owner = Owner(u64::from_str_radix(config.value.as_ref()?, 16).ok()?);
        Some(Self { resource: ConfigResource::of(config), owner })
    }
}

/// The owners, and the memory of their topics.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Owners {
    by_resource: OrdMap<ConfigResource, Owner>,
    /// Derived: what the topics and partitions cost every node.
    topics: Usage,
    /// Derived: what the replicas cost their nodes. Holds no empty usage.
    replicas: OrdMap<NodeId, Usage>,
}

impl Owners {
    pub(super) fn resources(&self) -> impl Iterator<Item = &ConfigResource> {
        self.by_resource.keys()
    }

    fn transfer_replica(&mut self, node: NodeId, from: Option<Owner>, to: Option<Owner>) {
        let usage = self.replicas.entry(node).or_default();
        usage.replace(from.zip(Some(REPLICA_BYTES)), to.zip(Some(REPLICA_BYTES)));
        if usage.total() == 0 {
            self.replicas.remove(&node);
        }
    }
}

impl MetadataImage {
    pub fn owner(&self, resource: &ConfigResource) -> Option<Owner> {
        self.owners.by_resource.get(resource).copied()
    }

    /// Whether a client that had logged in owns a topic or the configs of a group.
    pub(super) fn has_named_owner(&self) -> bool {
        let services = ServiceName::ALL.map(|it| Principal::service(it.coordination_id()));
        let without_login = services.into_iter().chain([Principal::anonymous()]);
        let mut unnamed = Vec::from_iter(without_login.map(|it| Owner::named(it.as_str())));
        unnamed.push(Owner::UNKNOWN);
        self.owners.by_resource.values().any(|owner| !unnamed.contains(owner))
    }

    /// [`Self::partition_bytes`] by owner.
    pub fn partition_usage(&self, node: NodeId) -> Usage {
        let mut usage = self.owners.topics.clone();
        if let Some(replicas) = self.owners.replicas.get(&node) {
            usage.add(replicas);
        }
        usage.resize(Owner::UNKNOWN, 0, self.partition_bytes(node).saturating_sub(usage.total()));
        usage
    }

    pub(super) fn charge_new_partition(&mut self, topic: &str, record: &PartitionRecord) {
        let Some(owner) = self.owner(&ConfigResource::topic(topic)) else { return };
        self.owners.topics.resize(owner, 0, PARTITION_BYTES);
        for node in &record.replicas {
            self.owners.transfer_replica(NodeId(*node), None, Some(owner));
        }
    }

    pub(super) fn charge_reassignment(&mut self, topic: &str, before: &[NodeId], after: &[NodeId]) {
        let Some(owner) = self.owner(&ConfigResource::topic(topic)) else { return };
        after.iter().for_each(|node| self.owners.transfer_replica(*node, None, Some(owner)));
        before.iter().for_each(|node| self.owners.transfer_replica(*node, Some(owner), None));
    }

    pub(super) fn write_owner(&self, resource: &ConfigResource) -> Write {
        let key = [&[OWNER, resource.kind.wire() as u8][..], resource.name.as_bytes()].concat();
        let record =
            self.owner(resource).map(|owner| OwnerRecord { resource: resource.clone(), owner });
        (key, record.map(|record| encode_record(Record::Owner(record))))
    }
}

impl MetadataDelta {
    /// Transfers all that `resource` is charged.
    pub(super) fn set_owner(&mut self, resource: ConfigResource, owner: Option<Owner>) {
        let image = &mut self.after;
        let former = image.owner(&resource);
        if former == owner {
            return;
        }
        let configs_before = image.config_charge(&resource);
        match owner {
            Some(owner) => image.owners.by_resource.insert(resource.clone(), owner),
            None => image.owners.by_resource.remove(&resource),
        };
        let configs_after = image.config_charge(&resource);
        image.usage.replace(configs_before, configs_after);
        if resource.kind == ConfigResourceType::Topic
            && let Some(topic) = image.topic_by_name(&resource.name).cloned()
        {
            let bytes = Some(TOPIC_BYTES + PARTITION_BYTES * topic.partitions.len() as u64);
            image.owners.topics.replace(former.zip(bytes), owner.zip(bytes));
            for node in topic.partitions.values().flat_map(|partition| &partition.replicas) {
                image.owners.transfer_replica(*node, former, owner);
            }
        }
        self.owners.insert(resource);
    }
}
